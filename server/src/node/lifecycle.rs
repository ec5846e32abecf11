//! The life of a node, from the start of its threads to their end. A real node and a simulated one run
//! this code, each on its own [`Machine`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::sleep;
use velodrome_config::{INVITATION_VAR, RENAMED_VAR};
use velodrome_control::{Control, ControlHandle, LoadedAof};
use velodrome_http::Http;
use velodrome_process::failure::{Failure, UNUSABLE};
use velodrome_storage::disk::Disk;
use velodrome_storage::history::history_id;
use velodrome_storage::recovery::Recovered;
use velodrome_storage::writer::Writer;

use crate::durability::aof::threads::{AofThreads, RunningAof, SharedDisk};
use crate::limits::TICK_MS;
use crate::node::context::NodeContext;
use crate::node::monitor::Monitor;
use crate::node::periodic::Periodic;
use crate::node::replay::{NodeUsage, Reader, ReplayInput};
use crate::node::shutdown::save_or_stay;
use crate::node::{control, drain, invitation, listeners, redis_data};
use crate::shard::node_state::NodeState;

/// Within this time every shard begins a turn and publishes its metrics.
const METRICS_WAIT: Duration = Duration::from_millis(3 * TICK_MS);

/// What runs a node's shards, and has their files. All else comes from its `Platform`.
pub(crate) trait Machine: 'static {
    type Disk: SharedDisk;
    type SnapshotDisk: Disk + 'static;
    /// The size at which the append-only log begins a new file.
    const AOF_FILE_BYTES_MAX: u64;
    /// By how many chunks the reading of the data may be ahead of the shards.
    const REPLAY_LEAD_CHUNKS: usize;

    /// The data directory, if there is one.
    fn disk(&self) -> Option<Self::Disk>;
    /// The same directory, for the snapshot thread, which calls this.
    fn snapshot_disk(context: &NodeContext, disk: Self::Disk) -> Self::SnapshotDisk;
    /// The file of Redis's to load, if any.
    fn find_redis_data(&self, has_own_data: bool) -> Result<Option<PathBuf>, Failure>;
    /// Starts the shards. Each replays its input, if there are any.
    fn start_shards(
        &mut self,
        control: Option<ControlHandle>,
        replays: Vec<ReplayInput>,
    ) -> Result<(), Failure>;
    /// Starts the HTTP threads, if the node has a port for them.
    fn start_http(&mut self) -> Result<Option<Http>, String>;
    /// Returns once all shards have started, and replayed all that was read.
    fn finish_loading(&mut self) -> Result<(), Failure>;
    /// Lets the shards serve.
    fn release_shards(&mut self);
    /// Whether a stop signal has arrived.
    fn is_stop_pending(&mut self) -> bool;
    /// Waits for a stop signal, and returns its name.
    async fn wait_for_stop(&mut self) -> &'static str;
    /// Waits for the end of the shards, and returns how many have failed.
    async fn wait_for_shards(&mut self) -> usize;
}

/// The environment variable with which a stopped node executes itself again, to join its cluster.
pub struct Restart {
    /// Its name.
    pub variable: &'static str,
    /// Its value.
    pub value: String,
}

/// Starts a node, and runs it until it is stopped.
pub(crate) async fn run<M: Machine>(
    context: &Arc<NodeContext>,
    machine: &mut M,
) -> Result<Option<Restart>, Failure> {
    let mut node = Node::start(context, machine).await?;
    let stop = node.wait_for_stop().await;
    node.stop(stop).await
}

/// A running node.
struct Node<'a, M: Machine> {
    context: &'a Arc<NodeContext>,
    machine: &'a mut M,
    /// `None` on a standalone node.
    control: Option<Control>,
    /// `None` if it has no port.
    http: Option<Http>,
    /// `None` without persistence.
    aof: Option<RunningAof<M::Disk>>,
    monitor: Periodic,
    /// `None` without certificates.
    _certificates: Option<Periodic>,
}

/// The decision to stop.
struct Stop {
    signal: &'static str,
    /// The peers of the cluster that the node restarts for.
    invitation: Option<String>,
    /// The outcome of the last snapshot, if that came first.
    saved: Option<Result<(), String>>,
}

impl<'a, M: Machine> Node<'a, M> {
    async fn start(context: &'a Arc<NodeContext>, machine: &'a mut M) -> Result<Self, Failure> {
        let NodeContext { config, node_state, .. } = &**context;
        let control = match config.is_clustered() {
            true => Some(control::start(context).await?),
            false => None,
        };
        let usage = NodeUsage::new(node_state, config.max_items);
        let new_reader = || Reader::new(node_state.shard_count(), usage, M::REPLAY_LEAD_CHUNKS);
        let (reader, replays) = node_state.snapshots.is_some().then(new_reader).unzip();
        node_state.loading.in_progress.store(reader.is_some(), Ordering::Release);
        let handle = control.as_ref().map(Control::handle);
        machine.start_shards(handle.clone(), replays.unwrap_or_default())?;
        let monitor = Monitor::start(context, handle)?;
        let http = machine.start_http()?;
        let mut node =
            Self { context, machine, control, http, aof: None, monitor, _certificates: None };
        let loaded_aof = node.load(reader).await?;
        node.control.iter().for_each(|control| control.start_joining(loaded_aof));
        announce(context);
        node._certificates = watch_certificates(context)?;
        notify_systemd(NotifyState::Ready);
        Ok(node)
    }

    /// Loads the node's own data, or else that of Redis, and starts to persist it.
    async fn load(&mut self, reader: Option<Reader>) -> Result<Option<LoadedAof>, Failure> {
        let NodeContext { config, node_state, mailboxes, .. } = &**self.context;
        let loading = &node_state.loading;
        let directory = self.machine.disk().zip(config.data_dir.as_deref());
        let recovered = directory.as_ref().zip(reader).map(|((disk, path), reader)| {
            // In a cluster, other nodes have replicas of whatever is truncated here.
            let truncates = config.truncates_corrupt_aof() || config.is_clustered();
            reader.read((disk, path), truncates, loading, &mut || self.machine.is_stop_pending())
        });
        let recovered = recovered.transpose()?;
        let has_own_data =
            recovered.as_ref().is_some_and(|it| it.snapshot_bytes + it.aof_bytes > 0);
        let redis_file = self.machine.find_redis_data(has_own_data)?;
        loading.is_importing.store(redis_file.is_some(), Ordering::Release);
        self.machine.finish_loading()?;
        let mut loaded_aof = None;
        if let Some(((disk, path), recovered)) = directory.as_ref().zip(recovered) {
            if config.is_clustered() && config.appendonly {
                loaded_aof = Some(describe_aof(disk, &recovered, self.context.platform.random()));
            }
            self.start_persistence(disk, path, &recovered)?;
            let items = node_state.totals().items;
            let Recovered { snapshot_bytes, aof_bytes, .. } = recovered;
            tracing::info!(items, snapshot_bytes, aof_bytes, "the data is loaded");
        }
        loading.in_progress.store(false, Ordering::Release);
        self.machine.release_shards();
        if loading.is_relocating.load(Ordering::Acquire) {
            tracing::info!("moving keys, because colocate-databases has changed");
            mailboxes.wake_all();
        }
        while loading.is_relocating.load(Ordering::Acquire) && !self.machine.is_stop_pending() {
            sleep(METRICS_WAIT).await;
        }
        if let (Some(file), Some((_, path)), Some(snapshots)) =
            (redis_file, directory, &node_state.snapshots)
        {
            let is_stopped = &mut || self.machine.is_stop_pending();
            redis_data::load(&file, path, mailboxes, snapshots, is_stopped)?;
            loading.is_importing.store(false, Ordering::Release);
        }
        Ok(loaded_aof)
    }

    /// Starts the append-only log and snapshot threads, continuing from the recovered state.
    fn start_persistence(
        &mut self,
        disk: &M::Disk,
        path: &Path,
        recovered: &Recovered,
    ) -> Result<(), String> {
        let NodeContext { node_state, platform, .. } = &**self.context;
        if let Some(aof) = &node_state.aof {
            let writer =
                Writer::new(disk.clone(), platform.random(), recovered.next, M::AOF_FILE_BYTES_MAX);
            let started = AofThreads::start(aof, writer, platform);
            let failed = |error| format!("cannot start the append-only log thread: {error}");
            self.aof = Some(started.map_err(failed)?);
        }
        if let Some(snapshots) = &node_state.snapshots {
            let space = platform.disk_space(path);
            let space =
                space.map_err(|error| format!("cannot read the size of the disk: {error}"))?;
            let (context, disk) = (self.context.clone(), disk.clone());
            let open = move || M::snapshot_disk(&context, disk);
            let started =
                snapshots.start(open, recovered, space.size_bytes, node_state.clone(), platform);
            started.map_err(|error| format!("cannot start the snapshot thread: {error}"))?;
        }
        Ok(())
    }

    /// Waits for a signal or SHUTDOWN. A standalone node then saves its data, and goes on if that fails.
    async fn wait_for_stop(&mut self) -> Stop {
        let NodeContext { node_state, mailboxes, .. } = &**self.context;
        loop {
            let signal = self.machine.wait_for_stop().await;
            let invitation = node_state.invitation.lock().take();
            if invitation.is_some() && !close_if_empty(node_state).await {
                tracing::warn!(
                    "staying standalone: this node now has keys, which it would lose by joining the cluster"
                );
            } else if self.control.is_some() {
                // Other nodes have its keys, so it saves later, and stops in any case.
                return Stop { signal, invitation, saved: None };
            } else if let Some(saved) =
                save_or_stay(node_state, mailboxes, invitation.is_none()).await
            {
                return Stop { signal, invitation, saved: Some(saved) };
            }
        }
    }

    /// Drains the connections, and ends all threads.
    async fn stop(
        self,
        Stop { signal, invitation, saved }: Stop,
    ) -> Result<Option<Restart>, Failure> {
        let NodeContext { config, node_state, mailboxes, compression, .. } = &**self.context;
        let restart = if let Some(peers) = invitation {
            invitation::save(config, &peers);
            Some(Restart { variable: INVITATION_VAR, value: peers })
        } else if let Some(name) = self.context.next_name.get() {
            Some(Restart { variable: RENAMED_VAR, value: name.clone() })
        } else {
            notify_systemd(NotifyState::Stopping);
            None
        };
        if node_state.snapshots.as_ref().is_some_and(|it| it.is_final()) {
            // HTTP would wait in vain for writes that no longer run.
            mailboxes.stop();
        }
        match &self.control {
            Some(control) => {
                tracing::info!(
                    signal,
                    "stopping: failing over to other nodes, and draining the clients"
                );
                drain::run(self.context, control, self.http).await;
            }
            None => self.http.into_iter().for_each(Http::stop),
        }
        drop(self.monitor);
        let saved = match saved {
            Some(saved) => saved,
            None => save_or_stay(node_state, mailboxes, false).await.expect("it may not stay"),
        };
        if let Some(snapshots) = &node_state.snapshots {
            snapshots.stop().await;
        }
        tracing::info!(signal, "stopping: closing open connections after their last replies");
        mailboxes.stop();
        let failed = self.machine.wait_for_shards().await;
        compression.stop();
        node_state.log.close();
        let logged = match self.aof {
            Some(aof) => aof.stop().await.map_err(|error| error.to_string()),
            None => Ok(()),
        };
        if let Some(control) = self.control {
            control.stop().await;
        }
        if failed > 0 {
            return Err(format!("{failed} shards failed; see the log above").into());
        }
        saved.and(logged).map_err(|error| {
            let text =
                format!("the latest changes may not be on the disk: {error}; check the disk");
            Failure::new(UNUSABLE, text)
        })?;
        tracing::info!("stopped");
        // A stop signal that has arrived meanwhile takes precedence over the restart.
        let restart = restart.filter(|_| !self.machine.is_stop_pending());
        node_state.join_error.get().map_or(Ok(restart), |error| Err(error.clone().into()))
    }
}

/// Prepares for CLUSTER JOIN: if the node has no keys, stops it from accepting commands on keys and
/// returns true. Otherwise it keeps serving.
async fn close_if_empty(node_state: &NodeState) -> bool {
    let is_closed = &node_state.loading.in_progress;
    // CLUSTER JOIN ... REJOIN has given up the keys.
    if is_closed.swap(true, Ordering::AcqRel) {
        return true;
    }
    // By then every shard has seen the flag and published its item count.
    sleep(METRICS_WAIT).await;
    let is_empty = node_state.totals().items == 0;
    is_closed.store(is_empty, Ordering::Release);
    is_empty
}

/// What the cluster needs to tell whether this node still has the writes of its last incarnation.
fn describe_aof(disk: &impl Disk, recovered: &Recovered, new_id: u64) -> LoadedAof {
    // A node must start on a full disk too. An id that is not stored only ends the history again.
    let history_id = history_id(disk, new_id).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot store the id of the append-only log's history");
        new_id
    });
    let &Recovered { next: next_frame, may_lack_frames, .. } = recovered;
    LoadedAof { history_id, next_frame, may_lack_frames }
}

/// Starts the thread that reloads the node's certificates, if it has any.
fn watch_certificates(context: &NodeContext) -> Result<Option<Periodic>, String> {
    let certificates = context.node_state.certificates.clone();
    if certificates.identity().is_err() {
        return Ok(None);
    }
    Periodic::start(&*context.platform, "certificates", move || certificates.reload_if_changed())
        .map(Some)
        .map_err(|error| format!("cannot start the certificate reload thread: {error}"))
}

/// Writes the startup notices and the "is ready" line to the server log.
fn announce(context: &NodeContext) {
    let NodeContext { node_state, plan, .. } = context;
    tracing::info!("{}", plan.notes.join("; "));
    tracing::info!("{}", velodrome_config::retention::describe(&context.config));
    tracing::info!(
        shards = node_state.shard_count(),
        connection_shards =
            Some(node_state.connection_shards).filter(|count| *count < node_state.shard_count()),
        pinned_to = plan.pinned.then(|| format!("{:?}", plan.shard_cpus)),
        max_memory_mb = context.memory_bytes_max >> 20,
        listening = listeners::describe(&context.config),
        "Velodrome {} is ready",
        velodrome_config::version::text(),
    );
}

/// Sends a state to systemd. Does nothing unless it runs as a `Type=notify` service.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
