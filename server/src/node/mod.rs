//! A node: its shards, their threads and their listeners, from start to stop.
//!
//! Either every shard starts and listens, or the process ends with one line that says what to do.

pub(crate) mod compression_worker;
mod context;
mod dataset;
mod drain;
mod drivers;
mod http;
mod invitation;
mod listeners;
mod monitor;
mod pacing;
mod periodic;
mod redis_data;
pub(crate) mod replay;
mod shutdown;
pub(crate) mod turn;
mod watchdog;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_utils::sync::WaitGroup;
use sd_notify::NotifyState;
use velodrome_config::settings::CLIENTS_MAX;
use velodrome_config::{Config, DriverChoice, Loaded, Origin as ConfigOrigin, cluster_wide};
use velodrome_control::{self as control, Control, ControlConfig, ControlHandle, NodeMemory};
use velodrome_engine::{Limits as EngineLimits, Policy};
use velodrome_http::Http;
use velodrome_ids::{ShardId, Slot, SlotRange};
use velodrome_monitoring::sample::MetricsReading;
use velodrome_monitoring::totals::Report;
use velodrome_net::{Driver, DriverConfig, DriverKind, Limits};
use velodrome_process::failure::{Failure, UNUSABLE};
use velodrome_process::signals::StopSignals;
use velodrome_process::{capacity, signals};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Layout, NodeInfo, core_in_order};
use velodrome_ring::planner::REPLACE_AFTER_MS;
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::{ClusterVitals, Sickness, Vitals};
use velodrome_storage::direct::DirectDataDir;
use velodrome_storage::disk::DataDir;
use velodrome_storage::recovery::Recovered;
use velodrome_storage::writer::Writer;
use velodrome_tuning::{self as tuning, Host, Plan};

use crate::allocator::malloc;
use crate::allocator::survey::ShardHeap;
use crate::durability::aof::threads::AofThreads;
use crate::durability::positions;
use crate::durability::positions::LoggedPosition;
use crate::limits::{
    AOF_FILE_BYTES_MAX, ITEMS_PER_SHARD_MIN, MEMORY_PER_SHARD_MIN, REPLICA_HEADROOM_SHARE, TICK_MS,
};
use crate::mail::event::ShardEvent;
use crate::node::context::{NodeContext, random_u64};
use crate::node::drivers::DriverReport;
use crate::node::listeners::Listener;
use crate::node::monitor::Monitor;
use crate::node::periodic::Periodic;
use crate::node::replay::{NodeUsage, Reader, Replay, ReplayInput};
use crate::node::turn::{BlockingTask, Turn};
use crate::shard::Shard;
use crate::shard::node_state::NodeState;

/// A running node.
pub struct Node {
    context: Arc<NodeContext>,
    threads: Vec<JoinHandle<()>>,
    /// `None` on a standalone node.
    control: Option<Control>,
    /// `None` if it has no port.
    http: Option<Http>,
    monitor: Periodic,
    /// `None` without certificates.
    _certificates: Option<Periodic>,
    signals: StopSignals,
    /// Keeps the data directory locked.
    _data_dir: Option<DataDir>,
}

/// Within this time every shard begins a turn and publishes its metrics.
const METRICS_WAIT: Duration = Duration::from_millis(3 * TICK_MS);

/// What one shard's thread starts with.
struct ShardStart {
    id: ShardId,
    cpu: Option<usize>,
    listeners: Vec<Listener>,
    drivers: DriverReport,
    replay: Option<ReplayInput>,
    /// All shards wait for each other at the end of the replay.
    replayed: WaitGroup,
    control: Option<ControlHandle>,
    blocking_tasks: Option<Sender<BlockingTask>>,
}

impl Node {
    /// Starts a node.
    ///
    /// # Errors
    /// Returns one line for the operator: what is wrong and what to do.
    pub fn start(loaded: Loaded) -> Result<Self, Failure> {
        malloc::unmap_large_blocks();
        let may_change_port =
            |setting: &str| loaded.origin(setting) == Some(&ConfigOrigin::Default);
        let mut config = loaded.config.clone();
        invitation::restore(&mut config)?;
        let mut signals = StopSignals::install().map_err(|error| format!("signals: {error}"))?;
        let host = Host::read_current();
        // The kernel's mode `always` would give huge pages to every heap and stack: mimalloc's
        // `no_thp` only keeps it from requesting them.
        let are_allowed = host.kernel.huge_pages != Some(tuning::HugePages::Always);
        if let Err(error) = tuning::allow_huge_pages(are_allowed) {
            tracing::info!(%error, are_allowed, "transparent huge pages could not be configured");
        }
        if let Some(directory) = &config.data_dir {
            velodrome_cli::check_data_dir(directory, config.is_clustered())?;
        }
        let data_dir = config.data_dir.as_deref().map(DataDir::open).transpose()?;
        let plan = plan(&config, &host)?;
        listeners::drop_unavailable(&mut config.bind);
        let listeners = listeners::bind(&mut config, &may_change_port, plan.shard_cpus.len())?;
        let http_cpus = match listeners.http.is_empty() {
            true => Vec::new(),
            false => http_cpus(&config, &plan),
        };
        let context =
            Arc::new(NodeContext::new(config, loaded.file, &host, &plan, http_cpus.len())?);
        context.reserve_descriptors();
        let NodeContext { config, node_state, mailboxes, .. } = &*context;
        let control = config.is_clustered().then(|| start_control(&context)).transpose()?;
        let (blocking_tasks, blocking_thread) =
            control.is_none().then(start_blocking_thread).transpose()?.unzip();
        let usage = NodeUsage::new(node_state, config.max_items);
        let new_reader = || Reader::new(plan.shard_cpus.len(), usage);
        let (reader, replays) = node_state.snapshots.is_some().then(new_reader).unzip();
        let loading = &node_state.loading;
        loading.in_progress.store(reader.is_some(), Ordering::Release);
        let mut replays = replays.into_iter().flatten();
        let drivers = DriverReport::default();
        let replayed = WaitGroup::new();
        let mut starting = Vec::new();
        for ((id, cpu), listeners) in
            ShardId::all(plan.shard_cpus.len()).zip(&plan.shard_cpus).zip(listeners.shards)
        {
            let start = ShardStart {
                id,
                cpu: plan.pinned.then_some(*cpu),
                listeners,
                drivers: drivers.clone(),
                replay: replays.next(),
                replayed: replayed.clone(),
                control: control.as_ref().map(Control::handle),
                blocking_tasks: blocking_tasks.clone(),
            };
            starting.push(start_shard(context.clone(), start)?);
        }
        drop((drivers, replayed));
        let monitor = Monitor::start(
            node_state.clone(),
            control.as_ref().map(Control::handle),
            context.clock,
        )?;
        let http = match listeners.http.is_empty() {
            true => None,
            false => Some(start_http(&context, &http_cpus, listeners.http)?),
        };
        let is_stopped = &mut || signals.is_pending();
        let recovered = data_dir.as_ref().zip(reader).map(|(data_dir, reader)| {
            // In a cluster, other nodes have replicas of whatever is truncated here.
            let truncates = config.truncates_corrupt_aof() || control.is_some();
            reader.read(data_dir, truncates, loading, is_stopped)
        });
        let recovered = recovered.transpose().inspect_err(|_| remove_socket(config))?;
        let has_own_data =
            recovered.as_ref().is_some_and(|it| it.snapshot_bytes + it.aof_bytes > 0);
        let redis_file =
            redis_data::find(config, has_own_data).inspect_err(|_| remove_socket(config))?;
        loading.is_importing.store(redis_file.is_some(), Ordering::Release);
        let mut threads = Vec::new();
        for (thread, ready) in starting {
            ready.recv().map_err(|_| "a shard failed during startup".to_owned())??;
            threads.push(thread);
        }
        threads.extend(blocking_thread);
        if let Some((data_dir, recovered)) = data_dir.as_ref().zip(recovered) {
            start_persistence(node_state, data_dir, &recovered)?;
            let items = node_state.totals().items;
            let Recovered { snapshot_bytes, aof_bytes, .. } = recovered;
            tracing::info!(items, snapshot_bytes, aof_bytes, "the data is loaded");
        }
        loading.in_progress.store(false, Ordering::Release);
        threads.iter().for_each(|thread| thread.thread().unpark());
        if loading.is_relocating.load(Ordering::Acquire) {
            tracing::info!("moving keys, because colocate-databases has changed");
            mailboxes.wake_all();
        }
        while loading.is_relocating.load(Ordering::Acquire) && !is_stopped() {
            std::thread::sleep(METRICS_WAIT);
        }
        if let (Some(path), Some(data_dir), Some(snapshots)) =
            (redis_file, &data_dir, &node_state.snapshots)
        {
            redis_data::load(&path, data_dir.path(), mailboxes, snapshots, is_stopped)
                .inspect_err(|_| remove_socket(config))?;
            loading.is_importing.store(false, Ordering::Release);
        }
        control.iter().for_each(Control::start_joining);
        announce(&context, &plan);
        let certificates = node_state.certificates.clone();
        let watch = |_| Periodic::start("certificates", move || certificates.reload_if_changed());
        let watcher = node_state.certificates.identity().ok().map(watch).transpose();
        let _certificates = watcher
            .map_err(|error| format!("cannot start the certificate reload thread: {error}"))?;
        notify_systemd(NotifyState::Ready);
        Ok(Self {
            context,
            threads,
            control,
            http,
            monitor,
            _certificates,
            signals,
            _data_dir: data_dir,
        })
    }

    /// Runs until a signal or SHUTDOWN stops the node, then drains its connections. A standalone node
    /// first saves its data, and goes on if that fails. After CLUSTER JOIN, returns the peers to
    /// restart with.
    pub fn run(mut self) -> Result<Option<String>, Failure> {
        let NodeContext { config, node_state, mailboxes, compression, .. } = &*self.context;
        let save_or_stay = |may_stay| shutdown::save_or_stay(node_state, mailboxes, may_stay);
        let (signal, invitation, saved) = loop {
            let signal = self.signals.wait();
            let invitation = node_state.invitation.lock().take();
            if invitation.is_some() && !close_if_empty(node_state) {
                tracing::warn!(
                    "staying standalone: this node now has keys, which it would lose by joining the cluster"
                );
            } else if self.control.is_some() {
                // Other nodes have its keys, so it saves later, and stops in any case.
                break (signal, invitation, None);
            } else if let Some(saved) = save_or_stay(invitation.is_none()) {
                break (signal, invitation, Some(saved));
            }
        };
        match &invitation {
            Some(peers) => invitation::save(config, peers),
            None => notify_systemd(NotifyState::Stopping),
        }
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
                drain::run(&self.context, control, self.http.take());
            }
            None => self.http.take().into_iter().for_each(Http::stop),
        }
        drop(self.monitor);
        let saved = saved.or_else(|| save_or_stay(false)).expect("it may not stay");
        let snapshot_result =
            saved.and(node_state.snapshots.as_ref().map_or(Ok(()), |it| it.stop()));
        tracing::info!(signal, "stopping: closing open connections after their last replies");
        mailboxes.stop();
        let failed = self.threads.into_iter().filter_map(|thread| thread.join().err()).count();
        compression.stop();
        node_state.log.close();
        let aof_result = node_state.aof.as_ref().map_or(Ok(()), |aof| aof.stop());
        self.control.into_iter().for_each(Control::stop);
        remove_socket(config);
        if failed > 0 {
            return Err(format!("{failed} shards failed; see the log above").into());
        }
        snapshot_result.and(aof_result.map_err(|error| error.to_string())).map_err(|error| {
            let text =
                format!("the latest changes may not be on the disk: {error}; check the disk");
            Failure::new(UNUSABLE, text)
        })?;
        tracing::info!("stopped");
        // A stop signal since the invitation takes precedence over the restart.
        let invitation = invitation.filter(|_| !self.signals.is_pending());
        node_state.join_error.get().map_or(Ok(invitation), |error| Err(error.clone().into()))
    }
}

/// Prepares for CLUSTER JOIN: if the node has no keys, stops it from accepting commands on keys and
/// returns true. Otherwise it keeps serving.
fn close_if_empty(node_state: &NodeState) -> bool {
    let is_closed = &node_state.loading.in_progress;
    // CLUSTER JOIN ... REJOIN has given up the keys.
    if is_closed.swap(true, Ordering::AcqRel) {
        return true;
    }
    // By then every shard has seen the flag and published its item count.
    std::thread::sleep(METRICS_WAIT);
    let is_empty = node_state.totals().items == 0;
    is_closed.store(is_empty, Ordering::Release);
    is_empty
}

fn remove_socket(config: &Config) {
    if let Some(path) = &config.unix_socket
        && let Err(error) = std::fs::remove_file(path)
    {
        tracing::warn!(%error, path = %path.display(), "the Unix socket could not be removed");
    }
}

/// Starts the append-only log and snapshot threads, continuing from the recovered state.
fn start_persistence(
    node_state: &Arc<NodeState>,
    data_dir: &DataDir,
    recovered: &Recovered,
) -> Result<(), String> {
    if let Some(aof) = &node_state.aof {
        let run_id = random_u64()?;
        let writer = Writer::new(data_dir.clone(), run_id, recovered.next, AOF_FILE_BYTES_MAX);
        AofThreads::start(aof, writer)
            .map_err(|error| format!("cannot start the append-only log thread: {error}"))?;
    }
    if let Some(snapshots) = &node_state.snapshots {
        let has_io_uring = node_state.driver().0 == DriverKind::IoUring.name();
        let disk_bytes = data_dir
            .disk_bytes()
            .map_err(|error| format!("cannot read the size of the disk: {error}"))?;
        let data_dir = data_dir.clone();
        let open = move || DirectDataDir::new(data_dir, has_io_uring);
        let started = snapshots.start(open, recovered, disk_bytes, node_state.clone());
        started.map_err(|error| format!("cannot start the snapshot thread: {error}"))?;
    }
    Ok(())
}

impl control::Shards for NodeContext {
    fn count(&self) -> u16 {
        self.node_state.shard_count() as u16
    }

    fn notify(&self, shard: ShardId, event: control::ControlEvent) {
        if let control::ControlEvent::Cluster { cluster, me } = &event {
            self.node_state.set_cluster(cluster, *me);
            if shard == ShardId::FIRST {
                self.reserve_links(cluster);
            }
        }
        if self.mailboxes.notify(shard, ShardEvent::Control(event)).is_err() {
            tracing::error!(
                shard = shard.number(),
                "dropped a cluster event: a stalled shard's queue is full"
            );
        }
    }

    fn set_unreachable(&self, nodes: BTreeSet<NodeId>) {
        self.node_state.set_unreachable(nodes);
    }

    fn sample_vitals(&self, raft_write_time: Duration) -> Vitals {
        let node = &self.node_state;
        let sickness = self.watchdog.lock().examine(node, &self.mailboxes, raft_write_time);
        Vitals {
            sickness,
            is_recovering: false,
            offset: node.offset(),
            memory_bytes_max: node.memory_bytes_max.load(Ordering::Relaxed),
            // A stalled shard would repeat its last sample for ever.
            lags: if sickness == Some(Sickness::ShardStalled) { [].into() } else { node.lags() },
        }
    }

    fn set_vitals(&self, vitals: Arc<ClusterVitals>) {
        if self.node_state.set_vitals(vitals) {
            // A shard whose queue is full learns of it at its next tick.
            let shards = ShardId::all(self.node_state.shard_count());
            shards.for_each(|shard| _ = self.mailboxes.notify(shard, ShardEvent::MemoryLimits));
        }
        self.node_state.review_readiness();
    }

    fn cross_group_writes(&self) -> Vec<u64> {
        self.node_state.cross_group_writes.iter().map(|it| it.load(Ordering::Relaxed)).collect()
    }

    /// The time spent on each replication group, in microseconds.
    fn costs_us(&self) -> Vec<u64> {
        self.node_state.group_ns.iter().map(|ns| ns.load(Ordering::Relaxed) / 1000).collect()
    }

    fn metrics(&self) -> Vec<u8> {
        let reading = self.node_state.read_metrics(self.clock.now_ms());
        let health = self.node_state.health().report();
        serde_json::to_vec(&Report { reading: reading.summed(), health }).unwrap_or_default()
    }

    fn record_metrics(&self, node: NodeId, metrics: Vec<u8>) {
        self.node_state.last_backup.merge(&metrics);
        self.node_state.record_peer_metrics(node, metrics, self.clock.now_ms());
    }

    fn memory_of(&self, node: NodeId) -> Option<control::NodeMemory> {
        memory_demand(&self.reading_of(node)?, &self.node_state.config())
    }

    fn memory_limit_of(&self, node: NodeId) -> Option<u64> {
        self.reading_of(node).map(|reading| reading.memory_max_bytes)
    }

    fn requests_of(&self, node: NodeId) -> Option<u64> {
        Some(self.reading_of(node)?.shards.iter().map(|shard| shard.commands).sum())
    }

    fn durability(&self) -> control::Durability {
        let config = self.node_state.config();
        match config.appendfsync {
            _ if !config.appendonly => control::Durability::Partial,
            velodrome_config::FsyncPolicy::Always => control::Durability::Synced,
            _ => control::Durability::Written,
        }
    }

    fn flush_scripts(&self) {
        self.node_state.scripts.clear();
    }

    fn settings(&self) -> Values {
        cluster_wide::compared(&self.node_state.config())
    }

    fn rewrite_config(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<(), String> {
        self.node_state.rewrite_config(is_wanted)
    }

    fn on_exit(&self, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => tracing::info!("this node has left the cluster"),
            Err(reason) => {
                tracing::error!("{reason}");
                let _ = self.node_state.join_error.set(reason);
            }
        }
        signals::request_stop();
    }
}

/// The node's unevictable and usable memory under these settings, for the control thread.
/// `None` if all keys may be evicted.
fn memory_demand(reading: &MetricsReading, config: &Config) -> Option<NodeMemory> {
    let policy = config.eviction;
    let keeps_databases = !config.keep_databases.is_empty();
    let sum = *reading.summed().shards.first()?;
    let unevictable_share = match policy {
        Policy::NoEviction => 1.0,
        _ if policy.can_reject_writes() => {
            1.0 - sum.expires.iter().sum::<u64>() as f64 / sum.items.max(1) as f64
        }
        _ => keeps_databases.then_some(0.0)?,
    };
    let unkept_bytes = sum.accounted_bytes.saturating_sub(sum.dead_bytes + sum.kept_bytes);
    Some(NodeMemory {
        unevictable_bytes: sum.kept_bytes + (unkept_bytes as f64 * unevictable_share) as u64,
        usable_bytes: reading.memory_max_bytes - reading.memory_max_bytes / REPLICA_HEADROOM_SHARE,
    })
}

/// The CPU of each HTTP thread, or `None` if it is not pinned: the control thread's CPU, and those of
/// the shards unless they poll.
fn http_cpus(config: &Config, plan: &Plan) -> Vec<Option<usize>> {
    let is_polling = plan.pinned && config.busy_poll_us > 0;
    let others = plan.shard_cpus[..plan.cpu_count()].iter().rev();
    let others = others.filter(|cpu| **cpu != plan.control_cpu && !is_polling);
    [&plan.control_cpu].into_iter().chain(others).map(|cpu| plan.pinned.then_some(*cpu)).collect()
}

/// Starts the HTTP threads. They have the shards' priority, so under overload each gets half of a CPU
/// that they share. At nice 10, health checks waited for up to 220 ms beside a busy shard.
fn start_http(
    context: &Arc<NodeContext>,
    cpus: &[Option<usize>],
    sockets: Vec<(OwnedFd, bool)>,
) -> Result<Http, String> {
    let init_thread = |&cpu: &Option<usize>| -> Box<dyn FnOnce() + Send> {
        Box::new(move || pin(cpu, "an HTTP thread"))
    };
    let init_threads = cpus.iter().map(init_thread).collect();
    velodrome_http::start(&context.config, context.clone(), context.clock, sockets, init_threads)
}

/// Starts the thread that runs the shards' blocking disk tasks in order. It exits after the shards.
fn start_blocking_thread() -> Result<(Sender<BlockingTask>, JoinHandle<()>), String> {
    let (blocking_tasks, incoming) = channel::<BlockingTask>();
    let work = move || incoming.into_iter().for_each(|task| task());
    let thread = std::thread::Builder::new().name("blocking".to_owned()).spawn(work);
    let failed = |error| format!("cannot start the thread for blocking tasks: {error}");
    Ok((blocking_tasks, thread.map_err(failed)?))
}

/// Starts the control thread, which joins this node to its cluster.
fn start_control(context: &Arc<NodeContext>) -> Result<Control, String> {
    let NodeContext { config, node_state, .. } = &**context;
    let host = config.bind.first().filter(|ip| !ip.is_unspecified());
    let host = host.map_or_else(hostname, |ip| match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    });
    let announced = config.announce.as_ref();
    let info = NodeInfo {
        peer_address: format!("{host}:{}", config.peer_port()),
        resp_port: config.client_port(),
        cluster_port: announced.and_then(|address| address.port).unwrap_or(config.cluster_port()),
        cluster_tls_port: config.cluster_tls_port(),
        is_durable: config.is_durable(),
        ..node_state.info(config, host.trim_matches(['[', ']']))
    };
    // On these ports, an IPv6 wildcard socket also accepts IPv4.
    let all = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let binds_all_addresses = all.iter().all(|ip| config.bind.contains(ip));
    let listen = if binds_all_addresses { vec![all[1]] } else { config.bind.clone() };
    let control_config = ControlConfig {
        info,
        listen,
        is_host_guessed: announced.is_none() && config.bind.iter().any(|ip| ip.is_unspecified()),
        peer_port: config.peer_port(),
        peers: config.peer_addresses(),
        join: config.join_addresses(),
        secrets: config.cluster_secrets(),
        secret_file: config.cluster_secret_file.clone(),
        flags: cluster_wide::flags(config),
        certificates: config.tls_cluster.then(|| node_state.certificates.clone()),
        layout: Layout { copies: config.replicas, virtual_nodes: config.virtual_nodes },
        primaries: config.primaries.into(),
        data_dir: config.data_dir.clone(),
        users: node_state.users.clone(),
        scripts: node_state.script_store.clone(),
        indexes: node_state.indexes.clone(),
        replace_after_ms: REPLACE_AFTER_MS,
        probe_interval: Duration::from_millis(config.health_check_interval_ms),
    };
    control::start(control_config, context.clone())
}

/// This machine's host name.
fn hostname() -> String {
    let name = rustix::system::uname();
    name.nodename().to_str().map_or_else(|_| "localhost".into(), str::to_owned)
}

/// Decides which shards run on which CPUs, with notices for the server log.
fn plan(config: &Config, host: &Host) -> Result<Plan, String> {
    let cores = config.cores.as_deref().map(tuning::CpuSet::parse).transpose();
    let cores = cores.map_err(|error| format!("--cores: {error}"))?;
    let plan = tuning::plan_shards(host, cores.clone(), config.shards);
    let mut plan = plan.map_err(|error| error.to_string())?;
    if let Some(items) = config.max_items {
        let reason = format!("--max-items leaves fewer than {ITEMS_PER_SHARD_MIN} items to each");
        limit_shards(&mut plan, items / ITEMS_PER_SHARD_MIN, &reason);
    }
    // A small container may run on a machine with many cores.
    if config.shards.is_none() {
        let default = capacity::memory_default(host, config, plan.shard_cpus.len() as u64);
        let bytes =
            config.memory_bytes_max(capacity::usable_memory(host).unwrap_or(default), default);
        let reason = format!("each needs {} MiB of --max-memory", MEMORY_PER_SHARD_MIN >> 20);
        limit_shards(&mut plan, bytes / MEMORY_PER_SHARD_MIN, &reason);
    }
    Ok(plan)
}

fn limit_shards(plan: &mut Plan, shards_max: u64, reason: &str) {
    let shards_max = shards_max.max(1) as usize;
    let requested = plan.shard_cpus.len();
    if shards_max < requested {
        plan.notes.push(format!("{shards_max} instead of {requested} shards: {reason}"));
        plan.shard_cpus.truncate(shards_max);
    }
}

type Ready = Receiver<Result<(), Failure>>;

/// Starts one shard's thread, which reports whether the shard could be built and then runs its event
/// loop.
fn start_shard(
    context: Arc<NodeContext>,
    start: ShardStart,
) -> Result<(JoinHandle<()>, Ready), String> {
    let id = start.id;
    let (ready_tx, ready) = channel();
    let body = move || {
        pin(start.cpu, "a shard's thread");
        let built = build(&context, start);
        // If another shard has failed to start, the receiver is already gone.
        let _ = ready_tx.send(built.as_ref().map(drop).map_err(Failure::clone));
        let Ok(turn) = built else { return };
        context.watchdog.lock().watch(id);
        if let Err(error) = turn.run(context.cpu_sharing.as_ref()) {
            tracing::error!(%error, shard = id.number(), "a shard's event loop failed");
            signals::request_stop();
            panic!("shard {id}: {error}");
        }
    };
    let thread = std::thread::Builder::new().name(format!("shard-{id}")).spawn(body);
    Ok((thread.map_err(|error| format!("a shard's thread could not be started: {error}"))?, ready))
}

/// Pins the calling thread to a CPU, if it has one of its own.
fn pin(cpu: Option<usize>, thread_name: &str) {
    if let Some(cpu) = cpu
        && let Err(error) = tuning::pin_current_thread(cpu)
    {
        tracing::warn!(%error, cpu, "{thread_name} could not be pinned to its CPU");
    }
}

/// Builds a shard with its engine, I/O driver and listeners, and loads its data from disk.
fn build(context: &NodeContext, start: ShardStart) -> Result<Turn<Driver>, Failure> {
    let NodeContext { config, node_state, mailboxes, routes, clock, .. } = context;
    let id = start.id;
    let engine = dataset::engine(id, context).map_err(|error| error.to_string())?;
    let mut driver = Driver::new(driver_config(config)).map_err(|error| error.to_string())?;
    if config.busy_poll_us > 0
        && let Err(error) = driver.enable_busy_poll(config.busy_poll_us)
        && id == ShardId::FIRST
    {
        tracing::warn!("busy-poll-us has no effect: {error}");
    }
    start.drivers.add(&driver, node_state);
    let siblings = (mailboxes.clone(), context.lending.clone());
    let mut shard =
        Shard::new(id, engine, config.clone(), node_state.clone(), routes.clone(), siblings);
    let aof = node_state.aof.clone().filter(|aof| aof.is_on());
    shard.store.attach_aof(aof);
    shard.env.ctx.now_ms = clock.now_ms();
    shard.env.ctx.default_ttl_ms = config.default_ttl_ms;
    let client_bytes = node_state.client_memory_bytes_max(config, context.memory_bytes_max);
    shard.env.set_client_memory_max(client_bytes);
    // Other shards read these metrics when they need quota, even before this one has clients.
    shard.publish();
    let mut turn = Turn::new(shard, driver, context.compression.clone(), *clock);
    (turn.control, turn.blocking_tasks) = (start.control, start.blocking_tasks);
    turn.heap = Some(ShardHeap::default());
    mailboxes.set_waker(id, turn.wire.waker());
    for Listener { name, socket, kind } in start.listeners {
        let listening = turn.wire.listen(socket, kind.number());
        listening.map_err(|error| format!("{name}: {error}"))?;
    }
    if let Some(input) = start.replay {
        load(&mut turn, input, start.replayed)?;
    }
    Ok(turn)
}

/// Loads a shard's data from disk.
fn load(turn: &mut Turn<Driver>, input: ReplayInput, replayed: WaitGroup) -> Result<(), Failure> {
    let env = &turn.shard.env;
    let id = env.id;
    let routes = env.routes.clone();
    let is_clustered = env.config.is_clustered();
    let has_aof = turn.shard.store.aof().is_some();
    let shards = env.node_state.shard_count() as u16;
    let owns_slot: Box<dyn Fn(Slot) -> bool> = match is_clustered {
        true => Box::new(move |slot| core_in_order(slot.group(), shards) == id),
        false => Box::new(move |slot| routes.shard_of(slot) == id),
    };
    if is_clustered {
        // As a replica, the shard evicts nothing until a primary does.
        let now_ms = turn.shard.env.ctx.now_ms;
        turn.shard.store.engine_mut().set_replica(SlotRange::ALL, true, now_ms);
        // The values were written under the cluster's limit, which this node does not know yet.
        set_value_len_max(&mut turn.shard, usize::MAX)?;
    }
    let Shard { store, env, .. } = &mut turn.shard;
    let replay = Replay::begin(store.engine_mut(), env, input, owns_slot, has_aof);
    let positions = turn.load(replay, replayed)?;
    let value_len_max = turn.shard.env.config.value_len_max;
    set_value_len_max(&mut turn.shard, value_len_max)?;
    turn.shard.publish();
    if !is_clustered {
        turn.shard.find_displaced_keys();
    }
    let engine = turn.shard.store.engine_mut();
    if !is_clustered {
        if let Some(records) = &mut engine.effects_mut().aof_records {
            positions::push_standalone(&positions, records.bytes_mut());
        }
    } else if !positions.values().any(LoggedPosition::is_of_cluster) && engine.stats().items > 0 {
        let text = "--data-dir has the data of a standalone node. Choose an empty directory for \
                    this cluster, start the old node as before, and copy its keys with \
                    `velodrome data import`";
        return Err(Failure::new(UNUSABLE, text.into()));
    } else {
        turn.shard.store.replication_mut().recovered = positions;
    }
    Ok(())
}

fn set_value_len_max(shard: &mut Shard, value_len_max: usize) -> Result<(), String> {
    let engine = shard.store.engine_mut();
    let limits = EngineLimits { value_len_max, ..*engine.limits() };
    engine.set_limits(limits).map_err(|error| error.to_string())
}

fn driver_config(config: &Config) -> DriverConfig {
    let choice = match config.driver {
        DriverChoice::Auto => velodrome_net::DriverChoice::Auto,
        DriverChoice::IoUring => velodrome_net::DriverChoice::IoUring,
        DriverChoice::Epoll => velodrome_net::DriverChoice::Epoll,
    };
    let shed_reply = b"-ERR max number of clients reached\r\n".to_vec();
    // One shard may get all clients, and CONFIG SET may raise their limit.
    let limits = Limits {
        connections_max: CLIENTS_MAX as u32,
        keepalive_s: config.tcp_keepalive_s,
        ..Limits::default()
    };
    DriverConfig { choice, shed_reply, limits, ..DriverConfig::default() }
}

/// Writes the startup notices and the "is ready" line to the server log.
fn announce(context: &NodeContext, plan: &Plan) {
    let node_state = &context.node_state;
    plan.notes.iter().for_each(|notice| tracing::info!("{notice}"));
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
