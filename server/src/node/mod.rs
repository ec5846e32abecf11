//! A node: its shards, their threads and their listeners, from start to stop.
//!
//! Either every shard starts and listens, or the process ends with one line that says what to do.

pub(crate) mod compression_worker;
pub(crate) mod dataset;
mod http;
mod listeners;
mod pacing;
mod redis_data;
pub(crate) mod replay;
pub(crate) mod turn;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use sd_notify::NotifyState;
use sha2::{Digest, Sha256};
use velodrome_access::users::LatestUsers;
use velodrome_config::settings::CLIENTS_MAX;
use velodrome_config::{Config, DriverChoice, Loaded, Origin as ConfigOrigin, rules};
use velodrome_control::scripts::ScriptStore;
use velodrome_control::{self as control, Control, ControlConfig, ControlHandle, NodeMemory};
use velodrome_engine::{KeyHasher, Policy, SLOT_COUNT};
use velodrome_http::Http;
use velodrome_monitoring::sample::MetricsReading;
use velodrome_monitoring::totals::Report;
use velodrome_net::{Driver, DriverConfig, DriverKind, Limits};
use velodrome_process::clock::Clock;
use velodrome_process::failure::{Failure, UNUSABLE};
use velodrome_process::signals::StopSignals;
use velodrome_process::{capacity, signals};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Layout, NodeInfo, core_in_order, group_of};
use velodrome_ring::replication::Member;
use velodrome_storage::direct::DirectDataDir;
use velodrome_storage::disk::DataDir;
use velodrome_storage::recovery::Recovered;
use velodrome_storage::writer::Writer;
use velodrome_tls::CertificateWatcher;
use velodrome_tuning::{self as tuning, Host, Plan};

use crate::allocator::survey::ShardHeap;
use crate::durability::aof::Aof;
use crate::durability::positions;
use crate::durability::positions::LoggedPosition;
use crate::durability::snapshot::Snapshots;
use crate::limits::{
    AOF_FILE_BYTES_MAX, HAND_OVER_MAX, ITEMS_PER_SHARD_MIN, LINGER, MEMORY_PER_SHARD_MIN,
    REPLACE_AFTER_MS, REPLICA_HEADROOM_SHARE, TICK_MS,
};
use crate::mail::event::ShardEvent;
use crate::mail::mailbox::Mailboxes;
use crate::mail::routes::Routes;
use crate::node::compression_worker::CompressionWorker;
use crate::node::dataset::DatasetParams;
use crate::node::http::HttpBackend;
use crate::node::listeners::Listener;
use crate::node::pacing::CpuSharing;
use crate::node::replay::{Replay, ReplayEvent};
use crate::node::turn::{BlockingTask, Turn};
use crate::shard::Shard;
use crate::shard::loans::Lending;
use crate::shard::node_state::NodeState;

/// A running node.
pub struct Node {
    mailboxes: Arc<Mailboxes>,
    compression: Arc<CompressionWorker>,
    node_state: Arc<NodeState>,
    threads: Vec<JoinHandle<()>>,
    /// `None` on a standalone node.
    control: Option<Control>,
    /// `None` if it has no port.
    http: Option<Http>,
    /// `None` without certificates.
    _certificates: Option<CertificateWatcher>,
    signals: StopSignals,
    /// The file of the Unix socket, which is removed at the end.
    unix_socket: Option<PathBuf>,
    /// Keeps the data directory locked.
    _data_dir: Option<DataDir>,
}

/// Within this time every shard begins a turn and publishes its metrics.
const METRICS_WAIT: Duration = Duration::from_millis(3 * TICK_MS);
/// Digits in a generated node name.
const NAME_LEN: usize = 8;

/// What every shard is built from.
#[derive(Clone)]
struct ShardParams {
    config: Config,
    node_state: Arc<NodeState>,
    mailboxes: Arc<Mailboxes>,
    compression: Arc<CompressionWorker>,
    routes: Arc<Routes>,
    clock: Clock,
    hasher: KeyHasher,
    lending: Arc<Lending>,
    cpu_sharing: Option<Arc<CpuSharing>>,
    memory_bytes_max: u64,
    control_handle: Option<ControlHandle>,
    blocking_tasks: Option<Sender<BlockingTask>>,
}

impl Node {
    /// Starts a node.
    ///
    /// # Errors
    /// Returns one line for the operator: what is wrong and what to do.
    pub fn start(loaded: Loaded) -> Result<Self, Failure> {
        let may_change_port =
            |setting: &str| loaded.origin(setting) == Some(&ConfigOrigin::Default);
        let mut config = loaded.config.clone();
        let mut signals = StopSignals::install().map_err(|error| format!("signals: {error}"))?;
        let host = Host::read_current();
        // The kernel's mode `always` would give huge pages to every heap and stack: mimalloc's
        // `no_thp` only keeps it from requesting them.
        let are_allowed = host.kernel.huge_pages != Some(tuning::HugePages::Always);
        if let Err(error) = tuning::allow_huge_pages(are_allowed) {
            tracing::info!(%error, are_allowed, "transparent huge pages could not be configured");
        }
        let data_dir = config.data_dir.as_deref().map(DataDir::open).transpose()?;
        let plan = plan(&config, &host)?;
        listeners::drop_unavailable(&mut config.bind);
        let listeners = listeners::bind(&mut config, &may_change_port, plan.shard_cpus.len())?;
        let mut shard_params = shard_params(config, loaded.file, &host, &plan)?;
        let control = match shard_params.config.is_clustered() {
            true => Some(start_control(&shard_params)?),
            false => None,
        };
        shard_params.control_handle = control.as_ref().map(Control::handle);
        let blocking_tasks = match control {
            Some(_) => None,
            None => Some(start_blocking_thread(&mut shard_params)?),
        };
        let (readers, replay_rx) = match shard_params.node_state.snapshots {
            Some(_) => replay::channels(plan.shard_cpus.len()),
            None => Default::default(),
        };
        let loading = &shard_params.node_state.loading;
        loading.in_progress.store(!readers.is_empty(), Ordering::Release);
        let mut replay_rx = replay_rx.into_iter();
        let mut starting = Vec::new();
        for ((id, cpu), listeners) in plan.shard_cpus.iter().enumerate().zip(listeners.shards) {
            let cpu = plan.pinned.then_some(*cpu);
            let shard_params = shard_params.clone();
            starting.push(start_shard(id as u16, cpu, shard_params, listeners, replay_rx.next())?);
        }
        let http = match listeners.http.is_empty() {
            true => None,
            false => Some(start_http(&shard_params, &plan, listeners.http)?),
        };
        let recovered = match &data_dir {
            Some(data_dir) if !readers.is_empty() => {
                // In a cluster, other nodes have replicas of whatever is truncated here.
                let truncates = shard_params.config.truncates_corrupt_aof() || control.is_some();
                let read = replay::read(data_dir, truncates, &readers, loading, &mut || {
                    signals.is_pending()
                });
                if read.is_err() {
                    remove_socket(shard_params.config.unix_socket.as_deref());
                }
                Some(read?)
            }
            _ => None,
        };
        let has_own_data =
            recovered.as_ref().is_some_and(|it| it.snapshot_bytes + it.aof_bytes > 0);
        let redis_file = redis_data::find(&shard_params.config, has_own_data);
        loading.is_importing.store(redis_file.is_some(), Ordering::Release);
        let mut threads = Vec::new();
        for (thread, ready) in starting {
            ready.recv().map_err(|_| "a shard failed during startup".to_owned())??;
            threads.push(thread);
        }
        threads.extend(blocking_tasks);
        if let Some((data_dir, recovered)) = data_dir.as_ref().zip(recovered) {
            start_persistence(&shard_params.node_state, data_dir, &recovered)?;
            let items = shard_params.node_state.totals().items;
            let Recovered { snapshot_bytes, aof_bytes, .. } = recovered;
            tracing::info!(items, snapshot_bytes, aof_bytes = aof_bytes, "the data is loaded");
        }
        loading.in_progress.store(false, Ordering::Release);
        threads.iter().for_each(|thread| thread.thread().unpark());
        if let (Some(path), Some(data_dir), Some(snapshots)) =
            (redis_file, &data_dir, &shard_params.node_state.snapshots)
        {
            let loaded = redis_data::load(
                &path,
                data_dir.path(),
                &shard_params.mailboxes,
                snapshots,
                &mut || signals.is_pending(),
            );
            loaded.inspect_err(|_| remove_socket(shard_params.config.unix_socket.as_deref()))?;
            loading.is_importing.store(false, Ordering::Release);
        }
        control.iter().for_each(Control::start_joining);
        announce(&shard_params, &plan);
        let certificates = &shard_params.node_state.certificates;
        let certificates = certificates
            .identity()
            .ok()
            .map(|_| CertificateWatcher::start(certificates.clone()))
            .transpose()?;
        notify_systemd(NotifyState::Ready);
        let unix_socket = shard_params.config.unix_socket.clone();
        let ShardParams { mailboxes, compression, node_state, .. } = shard_params;
        Ok(Self {
            mailboxes,
            compression,
            node_state,
            threads,
            control,
            http,
            _certificates: certificates,
            signals,
            unix_socket,
            _data_dir: data_dir,
        })
    }

    /// Runs until a signal or SHUTDOWN stops the node, then drains its connections. After CLUSTER
    /// JOIN, returns the peers to restart with.
    pub fn run(mut self) -> Result<Option<String>, Failure> {
        let (signal, invitation) = loop {
            let signal = self.signals.wait();
            let invitation = self.node_state.invitation.lock().take();
            if invitation.is_none() || self.close_if_empty() {
                break (signal, invitation);
            }
            tracing::warn!(
                "staying standalone: this node now has keys, which it would lose by joining the cluster"
            );
        };
        if invitation.is_none() {
            notify_systemd(NotifyState::Stopping);
        }
        self.http.take().into_iter().for_each(Http::stop);
        if let Some(control) = &self.control {
            tracing::info!(signal, "stopping: failing over to other nodes");
            control.hand_over(HAND_OVER_MAX);
            // Other nodes may still have stale routes. Requests that arrive meanwhile are
            // forwarded.
            std::thread::sleep(LINGER);
        }
        let snapshots = self.node_state.snapshots.as_ref();
        let snapshot_result =
            snapshots.map_or(Ok(()), |snapshots| snapshots.stop(&*self.node_state));
        tracing::info!(signal, "stopping: closing open connections after their last replies");
        self.mailboxes.stop();
        let failed = self.threads.into_iter().filter_map(|thread| thread.join().err()).count();
        self.compression.stop();
        let aof_result = self.node_state.aof.as_ref().map_or(Ok(()), |aof| aof.stop());
        self.control.into_iter().for_each(Control::stop);
        remove_socket(self.unix_socket.as_deref());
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
        self.node_state.join_error.get().map_or(Ok(invitation), |error| Err(error.clone().into()))
    }
}

impl Node {
    /// Prepares for CLUSTER JOIN: if the node has no keys, stops it from accepting commands on keys
    /// and returns true. Otherwise it keeps serving.
    fn close_if_empty(&self) -> bool {
        let is_closed = &self.node_state.loading.in_progress;
        is_closed.store(true, Ordering::Release);
        // By then every shard has seen the flag and published its item count.
        std::thread::sleep(METRICS_WAIT);
        let items = self.node_state.totals().items;
        if items > 0 {
            is_closed.store(false, Ordering::Release);
        }
        items == 0
    }
}

fn remove_socket(path: Option<&Path>) {
    if let Some(path) = path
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
        let run_id = Random::generate()?.secrets()[0];
        let writer = Writer::new(data_dir.clone(), run_id, recovered.next, AOF_FILE_BYTES_MAX);
        aof.start(writer)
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

/// The control thread's interface to the shards.
struct ShardNotifier {
    mailboxes: Arc<Mailboxes>,
    node_state: Arc<NodeState>,
    clock: Clock,
}

impl ShardNotifier {
    fn reading_of(&self, node: NodeId) -> Option<MetricsReading> {
        match node == self.node_state.node {
            true => Some(self.node_state.read_metrics(self.clock.now_ms())),
            false => serde_json::from_slice(&self.node_state.peer_metrics_of(node)?).ok(),
        }
    }
}

impl control::Shards for ShardNotifier {
    fn count(&self) -> u16 {
        self.node_state.shard_count() as u16
    }

    fn notify(&self, shard: u16, event: control::ControlEvent) {
        if let control::ControlEvent::Cluster { cluster, me } = &event {
            self.node_state.set_cluster(cluster, *me);
        }
        if self.mailboxes.notify(shard, ShardEvent::Control(event)).is_err() {
            tracing::error!(shard, "dropped a cluster event: a stalled shard's queue is full");
        }
    }

    fn set_unreachable(&self, nodes: BTreeSet<NodeId>) {
        self.node_state.set_unreachable(nodes);
    }

    /// The time spent on each replication group, in microseconds.
    fn costs_us(&self) -> Vec<u64> {
        self.node_state.group_ns.iter().map(|ns| ns.load(Ordering::Relaxed) / 1000).collect()
    }

    fn metrics(&self) -> Vec<u8> {
        let reading = self.node_state.read_metrics(self.clock.now_ms());
        let alerts = self.node_state.alerts.lock().clone();
        serde_json::to_vec(&Report { reading: reading.summed(), alerts }).unwrap_or_default()
    }

    fn record_metrics(&self, node: NodeId, metrics: Vec<u8>) {
        self.node_state.record_peer_metrics(node, metrics);
    }

    fn memory_of(&self, node: NodeId) -> Option<control::NodeMemory> {
        memory_demand(&self.reading_of(node)?, self.node_state.config().eviction)
    }

    fn memory_limit_of(&self, node: NodeId) -> Option<u64> {
        self.reading_of(node).map(|reading| reading.memory_max_bytes)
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

/// The node's unevictable and usable memory under this eviction policy, for the control thread.
/// `None` if all keys may be evicted.
fn memory_demand(reading: &MetricsReading, policy: Policy) -> Option<NodeMemory> {
    let sum = *reading.summed().shards.first().filter(|_| policy.can_reject_writes())?;
    let evictable = if policy == Policy::NoEviction { 0 } else { sum.expires.iter().sum() };
    let unevictable_share = 1.0 - evictable as f64 / sum.items.max(1) as f64;
    let used_bytes = sum.accounted_bytes.saturating_sub(sum.dead_bytes);
    Some(NodeMemory {
        unevictable_bytes: (used_bytes as f64 * unevictable_share) as u64,
        usable_bytes: reading.memory_max_bytes - reading.memory_max_bytes / REPLICA_HEADROOM_SHARE,
    })
}

/// Starts the HTTP thread, on the control thread's CPU and at low priority.
fn start_http(
    shard_params: &ShardParams,
    plan: &Plan,
    sockets: Vec<(OwnedFd, bool)>,
) -> Result<Http, String> {
    let cpu = plan.pinned.then_some(plan.control_cpu);
    let init_thread = move || {
        pin(cpu, "the HTTP thread");
        if let Err(error) = tuning::lower_priority() {
            tracing::warn!(%error, "the HTTP thread's priority could not be lowered");
        }
    };
    let ShardParams { config, node_state, mailboxes, clock, .. } = shard_params;
    let backend = Arc::new(HttpBackend::new(node_state.clone(), mailboxes.clone()));
    velodrome_http::start(config, backend, *clock, sockets, init_thread)
}

/// Starts the thread that runs the shards' blocking disk tasks in order. It exits after the shards.
fn start_blocking_thread(shard_params: &mut ShardParams) -> Result<JoinHandle<()>, String> {
    let (blocking_tasks, incoming) = channel::<BlockingTask>();
    shard_params.blocking_tasks = Some(blocking_tasks);
    let work = move || incoming.into_iter().for_each(|task| task());
    let thread = std::thread::Builder::new().name("blocking".to_owned()).spawn(work);
    thread.map_err(|error| format!("cannot start the thread for blocking tasks: {error}"))
}

/// Starts the control thread, which joins this node to its cluster.
fn start_control(shard_params: &ShardParams) -> Result<Control, String> {
    let ShardParams { config, node_state, mailboxes, .. } = shard_params;
    let shards = node_state.shard_count();
    let node = node_state.node;
    let host = config.bind.first().filter(|ip| !ip.is_unspecified());
    let host = host.map_or_else(hostname, |ip| match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    });
    let announced = config.announce.as_ref();
    let client_port = announced.and_then(|address| address.port);
    let info = NodeInfo {
        name: node_state.name.clone(),
        member: Member { node, incarnation: 0 },
        peer_address: format!("{host}:{}", config.peer_port()),
        client_host: announced.map_or_else(
            || host.trim_matches(['[', ']']).to_owned(),
            |address| address.host.clone(),
        ),
        resp_port: config.client_port(),
        cluster_port: client_port.unwrap_or(config.cluster_port()),
        cluster_tls_port: config.cluster_tls_port(),
        memcached_port: config.memcached_port,
        http_port: config.announced_http_port(),
        core_ports: config.core_ports(shards),
        cores: shards as u16,
        is_durable: config.is_durable(),
        zone: config.zone.clone(),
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
        secret: config.cluster_secret.clone().map(String::into_bytes),
        certificates: config.tls_cluster.then(|| node_state.certificates.clone()),
        layout: Layout { copies: config.replicas, virtual_nodes: config.virtual_nodes },
        data_dir: config.data_dir.clone(),
        users: node_state.users.clone(),
        scripts: node_state.script_store.clone(),
        replace_after_ms: REPLACE_AFTER_MS,
        probe_interval: Duration::from_millis(config.health_check_interval_ms),
    };
    let notifier = ShardNotifier {
        mailboxes: mailboxes.clone(),
        node_state: node_state.clone(),
        clock: shard_params.clock,
    };
    control::start(control_config, Arc::new(notifier))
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
    let requested_shards = plan.shard_cpus.len() as u64;
    let shards_max =
        config.max_items.map_or(requested_shards, |items| (items / ITEMS_PER_SHARD_MIN).max(1));
    if shards_max < requested_shards {
        plan.notes.push(format!(
            "{shards_max} instead of {requested_shards} shards: --max-items leaves fewer than \
             {ITEMS_PER_SHARD_MIN} items to each"
        ));
        plan.shard_cpus.truncate(shards_max as usize);
    }
    // A small container may run on a machine with many cores.
    let requested_shards = plan.shard_cpus.len() as u64;
    let default = capacity::memory_default(host, config, requested_shards);
    let memory_bytes =
        config.memory_bytes_max(capacity::usable_memory(host).unwrap_or(default), default);
    let shards_max = (memory_bytes / MEMORY_PER_SHARD_MIN).max(1);
    if config.shards.is_none() && shards_max < requested_shards {
        plan.notes.push(format!(
            "{shards_max} instead of {requested_shards} shards: each needs {} MiB of --max-memory",
            MEMORY_PER_SHARD_MIN >> 20
        ));
        plan.shard_cpus.truncate(shards_max as usize);
    }
    Ok(plan)
}

/// Builds the state that all shards share, and validates the memory limit and the password rules.
fn shard_params(
    config: Config,
    config_file: String,
    host: &Host,
    plan: &Plan,
) -> Result<ShardParams, String> {
    let shards = plan.shard_cpus.len();
    let clock = Clock::anchor();
    let memory_default = capacity::memory_default(host, &config, shards as u64);
    let machine_bytes = host.memory_bytes.unwrap_or(memory_default);
    let usable_memory = capacity::usable_memory(host);
    let memory_bytes_max =
        config.memory_bytes_max(usable_memory.unwrap_or(machine_bytes), memory_default);
    let random = Random::generate()?;
    let node_id = match &config.node_id {
        Some(name) => name.clone(),
        None => Random::generate()?.hex()[..NAME_LEN].to_owned(),
    };
    let node = NodeId::of_name(&node_id);
    let mut node_state = NodeState::new(shards, clock.now_ms());
    // A second thread on a CPU adds no capacity: it only halves the batches, and costs a context
    // switch for each.
    let connection_shards = config.connection_shards.unwrap_or(plan.cpu_count()).min(shards);
    node_state.connection_shards = connection_shards;
    if plan.pinned && config.busy_poll_us > 0 {
        node_state.polling_cpus.clone_from(&plan.shard_cpus);
    }
    node_state.certificates.configure(&config)?;
    node_state.run_id = random.hex();
    node_state.node_id = format!("{node}{node}{:.8}", node.to_string());
    (node_state.node, node_state.name) = (node, node_id);
    node_state.resp_port = config.resp_port;
    node_state.config_file = config_file;
    node_state.machine_memory_bytes = machine_bytes;
    node_state.usable_memory_bytes = usable_memory.unwrap_or(u64::MAX);
    let client_bytes = node_state.client_memory_bytes_max(&config, memory_bytes_max);
    capacity::check(memory_bytes_max, client_bytes, usable_memory, shards as u64)?;
    if let Some(count) = host.kernel.max_map_count {
        node_state.mappings_max = count as usize;
    }
    node_state.executable =
        std::env::current_exe().map_or(String::new(), |p| p.display().to_string());
    node_state.memory_bytes_max = memory_bytes_max.into();
    node_state.set_config(&config);
    node_state.users =
        LatestUsers::load(config.requirepass.as_deref(), config.acl_file.clone())?.into();
    node_state.script_store = ScriptStore::load(config.data_dir.as_deref())?.into();
    let has_password = node_state.users.get().anonymous_user().is_none();
    if let Some(reason) =
        rules::exposed_without_password(&config.bind, has_password, config.insecure)
    {
        return Err(reason);
    }
    let mailboxes = Arc::new(Mailboxes::new(shards));
    if config.is_durable() {
        let aof = Aof::new(shards, config.appendfsync, mailboxes.clone());
        aof.set_on(config.appendonly);
        node_state.aof = Some(aof);
        node_state.snapshots =
            Some(Snapshots::new(shards, node_state.aof.clone(), mailboxes.clone()));
    }
    // All nodes of a cluster must use the same hash function, since they exchange hash ranges.
    let (secrets, routes) = match config.is_clustered() {
        true => (
            shared_secrets(config.cluster_secret.as_deref().unwrap_or_default()),
            Routes::unserved(shards as u16),
        ),
        false => (random.secrets(), Routes::standalone(shards as u16)),
    };
    Ok(ShardParams {
        config,
        node_state: Arc::new(node_state),
        compression: CompressionWorker::new(
            shards,
            plan.pinned.then_some(plan.control_cpu),
            mailboxes.clone(),
        ),
        mailboxes,
        routes: Arc::new(routes),
        clock,
        lending: Arc::new(Lending::new(shards)),
        cpu_sharing: CpuSharing::of(&plan.shard_cpus[..connection_shards], !plan.shared)
            .map(Arc::new),
        hasher: KeyHasher::new(secrets),
        memory_bytes_max,
        control_handle: None,
        blocking_tasks: None,
    })
}

type Ready = Receiver<Result<(), Failure>>;

/// Starts one shard's thread, which reports whether the shard could be built.
fn start_shard(
    id: u16,
    cpu: Option<usize>,
    shard_params: ShardParams,
    listeners: Vec<Listener>,
    replay_rx: Option<Receiver<ReplayEvent>>,
) -> Result<(JoinHandle<()>, Ready), String> {
    let (ready_tx, ready) = channel();
    let body = move || run_shard(id, cpu, shard_params, listeners, replay_rx, &ready_tx);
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

/// The body of a shard's thread: builds the shard, reports the outcome on `ready_tx`, and runs the
/// event loop.
fn run_shard(
    id: u16,
    cpu: Option<usize>,
    shard_params: ShardParams,
    listeners: Vec<Listener>,
    replay_rx: Option<Receiver<ReplayEvent>>,
    ready_tx: &Sender<Result<(), Failure>>,
) {
    pin(cpu, "a shard's thread");
    let (turn, outcome) = match build(id, &shard_params, listeners, replay_rx) {
        Ok(turn) => (Some(turn), Ok(())),
        Err(error) => (None, Err(error)),
    };
    // If another shard has failed to start, the receiver is already gone.
    let _ = ready_tx.send(outcome);
    let Some(turn) = turn else { return };
    if let Err(error) = turn.run(shard_params.cpu_sharing.as_deref()) {
        tracing::error!(%error, shard = id, "a shard's event loop failed");
        signals::request_stop();
        panic!("shard {id}: {error}");
    }
}

/// Builds a shard with its engine, I/O driver and listeners, and loads its data from disk.
fn build(
    id: u16,
    shard_params: &ShardParams,
    listeners: Vec<Listener>,
    replay_rx: Option<Receiver<ReplayEvent>>,
) -> Result<Turn<Driver>, Failure> {
    let ShardParams {
        config,
        node_state,
        mailboxes,
        compression,
        routes,
        clock,
        hasher,
        control_handle,
        blocking_tasks,
        ..
    } = shard_params;
    let memory_bytes_max = &shard_params.memory_bytes_max;
    let params = DatasetParams { config, node_state, hasher, memory_bytes_max: *memory_bytes_max };
    let engine = dataset::engine(id, &params).map_err(|error| error.to_string())?;
    let mut driver = Driver::new(driver_config(config)).map_err(|error| error.to_string())?;
    if config.busy_poll_us > 0
        && let Err(error) = driver.enable_busy_poll(config.busy_poll_us)
        && id == 0
    {
        tracing::warn!("busy-poll-us has no effect: {error}");
    }
    if id == 0 {
        match driver.fallback_reason() {
            Some(reason) => tracing::warn!(reason, "epoll instead of io_uring"),
            None => tracing::info!(driver = driver.kind().name(), "I/O backend"),
        }
    }
    node_state.set_driver(driver.kind().name(), driver.fallback_reason().unwrap_or_default());
    let mut shard = Shard::new(
        id,
        engine,
        config.clone(),
        node_state.clone(),
        routes.clone(),
        (mailboxes.clone(), shard_params.lending.clone()),
    );
    let aof = node_state.aof.clone().filter(|aof| aof.is_on());
    shard.store.attach_aof(aof);
    shard.env.ctx.now_ms = clock.now_ms();
    shard.env.ctx.default_ttl_ms = config.default_ttl_ms;
    shard.env.set_client_memory_max(node_state.client_memory_bytes_max(config, *memory_bytes_max));
    // Other shards read these metrics when they need quota, even before this one has clients.
    shard.publish();
    let mut turn = Turn::new(shard, driver, compression.clone(), *clock);
    (turn.control, turn.blocking_tasks) = (control_handle.clone(), blocking_tasks.clone());
    turn.heap = Some(ShardHeap::default());
    mailboxes.set_waker(id, turn.wire.waker());
    for Listener { name, socket, kind } in listeners {
        let listening = turn.wire.listen(socket, kind.number());
        listening.map_err(|error| format!("{name}: {error}"))?;
    }
    if let Some(replay_rx) = replay_rx {
        load(id, shard_params, &mut turn, replay_rx)?;
    }
    Ok(turn)
}

/// Loads a shard's data from disk.
fn load(
    id: u16,
    shard_params: &ShardParams,
    turn: &mut Turn<Driver>,
    replay_rx: Receiver<ReplayEvent>,
) -> Result<(), Failure> {
    let ShardParams { config, node_state, routes, .. } = shard_params;
    let (has_aof, shards) = (turn.shard.store.aof().is_some(), node_state.shard_count() as u16);
    let routes = routes.clone();
    let owns_slot: Box<dyn Fn(u16) -> bool> = match config.is_clustered() {
        true => Box::new(move |slot| core_in_order(group_of(slot), shards) == id),
        false => Box::new(move |slot| routes.shard_of(slot) == id),
    };
    if config.is_clustered() {
        // As a replica, the shard evicts nothing until a primary does.
        let now_ms = turn.shard.env.ctx.now_ms;
        turn.shard.store.engine_mut().set_replica(0..SLOT_COUNT as u16, true, now_ms);
    }
    let replay = Replay::begin(turn.shard.store.engine_mut(), replay_rx, owns_slot, has_aof);
    let positions = turn.load(replay)?;
    turn.shard.publish();
    let engine = turn.shard.store.engine_mut();
    if !config.is_clustered() {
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

fn driver_config(config: &Config) -> DriverConfig {
    let choice = match config.driver {
        DriverChoice::Auto => velodrome_net::DriverChoice::Auto,
        DriverChoice::IoUring => velodrome_net::DriverChoice::IoUring,
        DriverChoice::Epoll => velodrome_net::DriverChoice::Epoll,
    };
    let shed_reply = b"-ERR max number of clients reached\r\n".to_vec();
    // One shard may get all clients, and CONFIG SET may raise their limit.
    let limits = Limits { connections_max: CLIENTS_MAX as u32, ..Limits::default() };
    DriverConfig { choice, shed_reply, limits, ..DriverConfig::default() }
}

/// Writes the startup notices and the "is ready" line to the server log.
fn announce(shard_params: &ShardParams, plan: &Plan) {
    let node_state = &shard_params.node_state;
    plan.notes.iter().for_each(|notice| tracing::info!("{notice}"));
    tracing::info!(
        shards = node_state.shard_count(),
        connection_shards =
            Some(node_state.connection_shards).filter(|count| *count < node_state.shard_count()),
        pinned_to = plan.pinned.then(|| format!("{:?}", plan.shard_cpus)),
        max_memory_mb = shard_params.memory_bytes_max >> 20,
        listening = listeners::describe(&shard_params.config),
        "Velodrome {} is ready",
        env!("CARGO_PKG_VERSION"),
    );
}

/// Sends a state to systemd. Does nothing unless it runs as a `Type=notify` service.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Derives the key hashing secrets from the cluster secret.
///
/// All nodes hash keys alike, so a hash range means the same keys everywhere and a full
/// resynchronisation can proceed in bounded steps.
fn shared_secrets(secret: &str) -> [u64; 2] {
    let digest = Sha256::new().chain_update("velodrome: hashes of keys").chain_update(secret);
    let digest = digest.finalize();
    let word = |at: usize| u64::from_le_bytes(digest[at..at + 8].try_into().expect("8 bytes"));
    [word(0), word(8)]
}

/// Cryptographically secure random bytes.
struct Random([u8; 20]);

impl Random {
    fn generate() -> Result<Self, String> {
        let mut bytes = [0; 20];
        getrandom::fill(&mut bytes).map_err(|error| format!("no random numbers: {error}"))?;
        Ok(Self(bytes))
    }

    fn hex(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn secrets(&self) -> [u64; 2] {
        let word = |at: usize| u64::from_le_bytes(self.0[at..at + 8].try_into().expect("8 bytes"));
        [word(0), word(8)]
    }
}
