//! Node-wide state: identity, addresses, and the metrics that the shards publish.
//!
//! It is shared by all threads. Apart from the counters it rarely changes, and ordinary requests do
//! not need it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, RwLock};
use velodrome_acl::users::LatestUsers;
use velodrome_commands::MemcachedStats;
use velodrome_config::Config;
use velodrome_control::registry::{IndexRegistry, ScriptRegistry};
use velodrome_control::status;
use velodrome_engine::DATABASES_MAX;
use velodrome_ids::ShardId;
use velodrome_metrics::gauges::{Gauges, Snapshot, Totals};
use velodrome_metrics::latency_events::LatencyEvents;
use velodrome_metrics::slow_log::SlowLog;
use velodrome_monitoring::health::Health;
use velodrome_monitoring::http_clients::HttpClients;
use velodrome_monitoring::sample::MetricsReading;
use velodrome_monitoring::totals::REPORT_AGE_MS_MAX;
use velodrome_process::descriptors::DescriptorReserve;
use velodrome_process::usage::Process;
use velodrome_protocol::command::Shutdown;
use velodrome_ring::cluster::{Cluster, NodeInfo};
use velodrome_ring::colocation::Colocation;
use velodrome_ring::planner::is_settled;
use velodrome_ring::replication::{BacklogPool, Member};
use velodrome_ring::vitals::{ClusterVitals, Lag};
use velodrome_ring::{GROUP_COUNT, NodeId};
use velodrome_tls::Certificates;

use crate::allocator::survey::HeapSurvey;
use crate::durability::aof::Aof;
use crate::durability::last_backup::LastBackup;
use crate::durability::snapshot::{SnapshotHost, Snapshots};
use crate::limits::{
    BACKLOG_POOL_BYTES, MAPPINGS_DEFAULT, NO_QUORUM_WAIT_MS_MAX, RETRY_WAIT_MS_MAX, TICK_MS,
};
use crate::log::handle::NodeLog;
use crate::log::large_writes::Flow;
use crate::mail::batch::Ticket;
use crate::mail::mailbox::Mailboxes;
use crate::mail::remote::CLIENT_BITS;
use crate::pubsub::counts::{RemoteCounts, SubscriberCounts};
use crate::sentinel::referrals::Referrals;
use crate::sentinel::topology::Topology;
use crate::shard::added_addresses::AddedAddresses;
use crate::shard::client_budget::ClientUsage;
use crate::shard::drain::Drain;
use crate::shard::memory_pool::Pool;
use crate::shard::scripts::ScriptSources;
use crate::transaction::busy::BusyScripts;
use crate::transaction::waiters::AwaitedSlots;

/// The reply of a node that has not joined its cluster yet. It ends with [`status::WAITING`].
pub(crate) const AWAITS_CLUSTER: &str =
    "LOADING this node is still waiting for its cluster: see the server log";

/// The sums of the metrics that a node's shards have published.
pub(crate) type Sums<'a> = Totals<'a, CachePadded<Gauges>>;

/// State shared by all threads of a node.
#[derive(Default)]
pub(crate) struct NodeState {
    /// 40 hexadecimal digits, random at each start.
    pub(crate) run_id: String,
    /// 40 hexadecimal digits, derived from `--node-id` or random.
    pub(crate) node_id: String,
    /// The node's identity on the ring, and its name.
    pub(crate) node: NodeId,
    pub(crate) name: String,
    /// Start time in milliseconds since the Unix epoch.
    pub(crate) started_ms: u64,
    /// The single-node cluster that a standalone node reports; built on first use.
    standalone: OnceLock<Arc<Cluster>>,
    cluster: Mutex<ClusterView>,
    peer_metrics: Mutex<BTreeMap<NodeId, PeerMetrics>>,
    vitals: Mutex<Arc<ClusterVitals>>,
    /// By shard: the lags of the replicas that follow it.
    lags: Mutex<BTreeMap<ShardId, BTreeMap<Member, Lag>>>,
    /// Some nodes are unreachable, and too few remain to commit a failover.
    is_quorum_lost: AtomicBool,
    /// Why the cluster rejected this node, which then shuts down.
    pub(crate) join_error: OnceLock<String>,
    /// The peers of a cluster that this standalone node was invited to. It restarts to join them.
    pub(crate) invitation: Mutex<Option<String>>,
    /// All of this node's replicas have been in sync at some point since it started.
    has_synced: AtomicBool,
    /// The port for Redis clients; 0 if there is none.
    pub(crate) resp_port: u16,
    pub(crate) added_addresses: Mutex<AddedAddresses>,
    /// The I/O backend in use and, if it is a fallback, the reason.
    driver: OnceLock<(&'static str, String)>,
    /// The CPU of each shard, if they are pinned and poll the network card; otherwise empty.
    pub(crate) polling_cpus: Vec<usize>,
    /// Connections go to the first shards, this many.
    pub(crate) connection_shards: usize,
    pub(crate) executable: String,
    pub(crate) config_file: String,
    pub(crate) machine_memory_bytes: u64,
    /// The memory available to the node: the machine's, or the container's limit.
    pub(crate) usable_memory_bytes: u64,
    /// The maximum number of memory mappings for the process.
    pub(crate) mappings_max: usize,
    pub(crate) descriptors: DescriptorReserve,
    /// The append-only log, which may be disabled. `None` without a data directory.
    pub(crate) aof: Option<Arc<Aof>>,
    pub(crate) loading: Loading,
    /// `None` without persistence.
    pub(crate) snapshots: Option<Arc<Snapshots>>,
    /// The clients whose SHUTDOWN waits for the last snapshot.
    pub(crate) shutdown_requests: Mutex<Vec<ShutdownRequest>>,
    pub(crate) last_backup: Arc<LastBackup>,
    pub(crate) users: Arc<LatestUsers>,
    /// Functions and loaded scripts.
    pub(crate) script_store: Arc<ScriptRegistry>,
    /// The definitions of search indexes.
    pub(crate) indexes: Arc<IndexRegistry>,
    /// The scripts that clients have sent.
    pub(crate) scripts: ScriptSources,
    pub(crate) busy_scripts: Arc<BusyScripts>,
    /// The certificates presented to TLS clients.
    pub(crate) certificates: Arc<Certificates>,
    /// The node's memory limit for data, in bytes; CONFIG SET changes it.
    pub(crate) memory_bytes_max: AtomicU64,
    pub(crate) memory_pool: Arc<Pool>,
    pub(crate) backlog_pool: BacklogPool,
    pub(crate) log: Arc<NodeLog>,
    pub(crate) write_flow: Arc<Flow>,
    /// The startup configuration with all CONFIG SET changes. Each shard has its own copy.
    config: Mutex<Arc<Config>>,
    /// What the flags, the environment and the file gave.
    pub(crate) startup_config: Config,
    /// The memory limit that it gave, in bytes.
    pub(crate) startup_memory_bytes_max: u64,
    /// Indexed by shard.
    pub(crate) gauges: Vec<CachePadded<Gauges>>,
    /// By shard, and published with its gauges: error replies by code.
    pub(crate) error_counts: Vec<Mutex<BTreeMap<String, u64>>>,
    /// The same for memcached's `stats`.
    pub(crate) memcached_counts: Vec<Mutex<MemcachedStats>>,
    /// Changes about ten times a second while a shard turns.
    pub(crate) pulses: PerShard,
    /// Open connections, incremented by the accepting shard at handover.
    pub(crate) connections: PerShard,
    pub(crate) drain: Drain,
    pub(crate) http_clients: HttpClients,
    /// The time of each user's commands, as the shards have added it at their ticks.
    pub(crate) user_ns: Mutex<BTreeMap<Arc<str>, u64>>,
    /// Bytes of large requests and pub/sub messages that a shard has sent to other local shards and
    /// that they have not processed yet.
    pub(crate) cross_shard_bytes: PerShard,
    /// Requests of a shard's clients that wait for locks, on any shard of this node.
    pub(crate) lock_waiters: PerShard,
    pub(crate) client_usage: Arc<ClientUsage>,
    /// MONITOR clients, per shard.
    pub(crate) monitors: PerShard,
    /// The shards of other nodes that have some, each with the end of its lease.
    remote_monitors: Mutex<BTreeMap<ShardId, u64>>,
    /// The sum of both.
    monitors_total: AtomicU32,
    /// MONITOR output in transit to each shard.
    pub(crate) monitor_bytes: PerShard,
    /// Clients with subscriptions.
    pub(crate) subscribers: PerShard,
    /// The subscribers of all shards, for PUBSUB and INFO.
    pub(crate) subscriptions: RwLock<SubscriberCounts>,
    pub(crate) remote_subscribers: RwLock<RemoteCounts>,
    pub(crate) referrals: Mutex<Referrals>,
    health: Mutex<Arc<Health>>,
    /// The server log has warned that queues may be evicted.
    pub(crate) has_warned_of_queues: AtomicBool,
    /// A shard rejects writes while the spare memory is less than this.
    pub(crate) full_below: PerShard,
    pub(crate) awaited_slots: AwaitedSlots,
    pub(crate) heap_survey: HeapSurvey,
    client_ids: AtomicU64,
    /// Where that count began.
    first_client_number: u64,
    /// Slow and large commands, by `CommandLog`.
    pub(crate) command_logs: [Mutex<SlowLog>; 3],
    /// Spikes, for LATENCY.
    pub(crate) latency_events: Mutex<LatencyEvents>,
    /// The last reading of the process's usage, with its time.
    process: Mutex<Option<(u64, Arc<Process>)>>,
    /// In a cluster, the time spent executing requests, by the group of their first key.
    pub(crate) group_ns: Box<[AtomicU64]>,
    /// In a cluster, the writing transactions across groups, by database.
    pub(crate) cross_group_writes: [AtomicU64; DATABASES_MAX],
}

impl NodeState {
    /// The state of a node that started at `started_ms`, with all other fields empty.
    pub(crate) fn new(shards: usize, started_ms: u64) -> Self {
        let backlog_pool = BacklogPool::new(BACKLOG_POOL_BYTES);
        Self {
            started_ms,
            connection_shards: shards,
            usable_memory_bytes: u64::MAX,
            mappings_max: MAPPINGS_DEFAULT,
            log: Arc::new(NodeLog::new(shards, backlog_pool.clone(), None)),
            backlog_pool,
            gauges: (0..shards).map(|_| CachePadded::default()).collect(),
            error_counts: (0..shards).map(|_| Mutex::default()).collect(),
            memcached_counts: (0..shards).map(|_| Mutex::default()).collect(),
            pulses: PerShard::new(shards),
            connections: PerShard::new(shards),
            drain: Drain::new(shards),
            cross_shard_bytes: PerShard::new(shards),
            lock_waiters: PerShard::new(shards),
            monitors: PerShard::new(shards),
            monitor_bytes: PerShard::new(shards),
            subscribers: PerShard::new(shards),
            full_below: PerShard::new(shards),
            heap_survey: HeapSurvey::new(shards),
            client_ids: AtomicU64::new(1),
            first_client_number: 1,
            group_ns: (0..GROUP_COUNT).map(|_| AtomicU64::new(0)).collect(),
            ..Self::default()
        }
    }

    /// The sum of the metrics that the shards have published.
    pub(crate) fn totals(&self) -> Snapshot {
        Snapshot::sum(self.gauges.iter().map(|gauges| gauges.snapshot()))
    }

    /// Like [`NodeState::totals`], for a reader of few of them.
    pub(crate) fn sums(&self) -> Sums<'_> {
        Totals(&self.gauges)
    }

    /// The process's usage, at most a tick old as in Redis: reading it takes longer than any INFO.
    pub(crate) fn process(&self, now_ms: u64) -> Arc<Process> {
        let last = self.process.lock().clone();
        if let Some((_, process)) = last.filter(|(at_ms, _)| now_ms < at_ms + TICK_MS) {
            return process;
        }
        let process = Arc::new(Process::read());
        *self.process.lock() = Some((now_ms, process.clone()));
        process
    }

    /// Records the I/O backend and the reason for a fallback. Only the first call runs `init`.
    pub(crate) fn init_driver(&self, init: impl FnOnce() -> (&'static str, String)) {
        self.driver.get_or_init(init);
    }

    /// The I/O backend, which is epoll if any shard has fallen back to it, and the reason for that.
    /// Both are empty until all shards have their drivers.
    pub(crate) fn driver(&self) -> (&str, &str) {
        self.driver.get().map_or(("", ""), |(name, reason)| (name, reason))
    }

    /// What this node advertises while it is standalone. `--announce` overrides `host`.
    pub(crate) fn info(&self, config: &Config, host: &str) -> NodeInfo {
        let announced = config.announce.as_ref();
        NodeInfo {
            name: self.name.clone(),
            member: Member { node: self.node, incarnation: 0 },
            peer_address: String::new(),
            client_host: announced.map_or(host, |address| &address.host).to_owned(),
            resp_port: announced.and_then(|address| address.port).unwrap_or(config.client_port()),
            cluster_port: self.resp_port,
            cluster_tls_port: config.tls_port,
            memcached_port: config.memcached_port,
            http_port: config.announced_http_port(),
            core_ports: config.core_ports(self.shard_count()),
            cores: self.shard_count() as u16,
            is_durable: false,
            zone: config.zone.clone(),
        }
    }

    /// The limit on all connection buffers, given a limit of `memory_bytes` for data.
    pub(crate) fn client_memory_bytes_max(&self, config: &Config, memory_bytes: u64) -> u64 {
        config.client_memory_bytes_max(memory_bytes, self.usable_memory_bytes)
    }

    /// The current configuration.
    pub(crate) fn config(&self) -> Arc<Config> {
        self.config.lock().clone()
    }

    pub(crate) fn set_config(&self, config: &Config) {
        let mut current = self.config.lock();
        // Every shard calls this with the same change; only the first applies it.
        if current.requirepass != config.requirepass {
            self.users.set_password(config.requirepass.as_deref());
        }
        self.users.set_grants_channels(config.grants_channels());
        *current = Arc::new(config.clone());
    }

    /// Saves the wanted settings to the configuration file, if there is one. It blocks. Where
    /// `requirepass` is wanted, it also fails if a restart would change the users.
    pub(crate) fn rewrite_config(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<(), String> {
        if !self.config_file.is_empty() {
            let config = self.config();
            // The start drops the addresses that this host lacks, which must stay in the file.
            let is_wanted = |name: &str| {
                is_wanted(name) && (name != "bind" || config.bind != self.startup_config.bind)
            };
            let warnings = velodrome_config::rewrite_file(&config, &is_wanted);
            let warnings = warnings.map_err(|reason| format!("Rewriting config file: {reason}"))?;
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            if is_wanted("requirepass") {
                let next = Config::load_from_process().map_err(|error| error.to_string());
                next.and_then(|next| self.users.get().require_saved(&config, &next)).map_err(
                    |reason| format!("Rewriting config file: the settings are saved, but {reason}"),
                )?;
            }
        }
        Ok(())
    }

    /// The cluster as reported to clients and operators. Unreachable nodes appear as down, even if
    /// there is no quorum to commit that.
    pub(crate) fn cluster(&self, config: &Config) -> Arc<Cluster> {
        let reported = self.cluster.lock().reported.clone();
        let standalone = || {
            let colocation = Colocation::of(config.colocate_databases.iter().collect());
            Arc::new(Cluster { colocation, ..Cluster::alone(self.info(config, "127.0.0.1")) })
        };
        reported.unwrap_or_else(|| self.standalone.get_or_init(standalone).clone())
    }

    /// The cluster in Sentinel's terms; `None` unless the node has joined one.
    pub(crate) fn cluster_topology(&self) -> Option<Arc<Topology>> {
        self.cluster.lock().topology.clone()
    }

    /// The roles of the nodes. A standalone node is its own master.
    pub(crate) fn topology(&self, config: &Config) -> Arc<Topology> {
        self.cluster_topology()
            .unwrap_or_else(|| Arc::new(Topology::standalone(self.info(config, "127.0.0.1"))))
    }

    /// How many replicas every key has beside its primary that are neither down nor sick.
    pub(crate) fn live_replicas(&self) -> usize {
        let (Some(topology), vitals) = (self.cluster_topology(), self.vitals()) else { return 0 };
        let replicas = topology.replicas().iter();
        let sick = replicas.filter(|it| it.is_up() && vitals.is_sick(it.info.member));
        topology.replicas_min().saturating_sub(sick.count())
    }

    /// Whether the node has joined a cluster. False while it is still waiting for peers.
    pub(crate) fn is_member(&self) -> bool {
        self.cluster.lock().committed.is_some()
    }

    /// Stores the metrics that another node has sent, for as long as it is a member.
    pub(crate) fn record_peer_metrics(&self, node: NodeId, report: Vec<u8>, now_ms: u64) {
        let Some(cluster) = self.cluster.lock().reported.clone() else { return };
        let mut peer_metrics = self.peer_metrics.lock();
        peer_metrics.insert(node, PeerMetrics { report, arrived_ms: now_ms, is_new: true });
        peer_metrics.retain(|node, _| cluster.nodes.contains_key(node));
    }

    /// Takes the metrics that have arrived since the last call.
    pub(crate) fn take_peer_metrics(&self) -> BTreeMap<NodeId, Vec<u8>> {
        let mut peer_metrics = self.peer_metrics.lock();
        let all = peer_metrics.iter_mut();
        all.filter_map(|(node, it)| {
            std::mem::take(&mut it.is_new).then(|| (*node, it.report.clone()))
        })
        .collect()
    }

    /// The latest metrics of the nodes that are still sending them.
    pub(crate) fn recent_peer_metrics(&self, now_ms: u64) -> Vec<(NodeId, Vec<u8>)> {
        let peer_metrics = self.peer_metrics.lock();
        let recent =
            peer_metrics.iter().filter(|(_, it)| now_ms <= it.arrived_ms + REPORT_AGE_MS_MAX);
        recent.map(|(node, it)| (*node, it.report.clone())).collect()
    }

    /// The latest metrics of another node.
    pub(crate) fn peer_metrics_of(&self, node: NodeId) -> Option<MetricsReading> {
        let report = self.peer_metrics.lock().get(&node)?.report.clone();
        serde_json::from_slice(&report).ok()
    }

    /// What decides which replicas are in sync.
    pub(crate) fn vitals(&self) -> Arc<ClusterVitals> {
        self.vitals.lock().clone()
    }

    /// Returns whether that tells of other memory limits.
    pub(crate) fn set_vitals(&self, vitals: Arc<ClusterVitals>) -> bool {
        let limits = vitals.with_less_memory(u64::MAX);
        std::mem::replace(&mut *self.vitals.lock(), vitals).with_less_memory(u64::MAX) != limits
    }

    /// The lag of each replica that follows this node, as of its shards' last ticks.
    pub(crate) fn lags(&self) -> BTreeMap<Member, Lag> {
        let mut sums = BTreeMap::<Member, Lag>::new();
        for (member, lag) in self.lags.lock().values().flatten() {
            sums.entry(*member).and_modify(|it| *it = it.plus(*lag)).or_insert(*lag);
        }
        sums
    }

    pub(crate) fn set_lags(&self, shard: ShardId, lags: BTreeMap<Member, Lag>) {
        self.lags.lock().insert(shard, lags);
    }

    /// The writes that this node has replicated as a primary.
    pub(crate) fn offset(&self) -> u64 {
        self.gauges.iter().map(|it| it.replicated_effects.load(Ordering::Relaxed)).sum()
    }

    /// A node's replication offset: the master's, less what the node has not acknowledged. Lettuce takes
    /// a replica at 0 for one that is loading, so the offsets of a cluster begin at 1.
    pub(crate) fn offset_of(&self, member: Member) -> u64 {
        let Some(topology) = self.cluster_topology() else { return 0 };
        let master = topology.master().info.member;
        let vitals = self.vitals();
        let report = vitals.of(master);
        let offset =
            if master.node == self.node { Some(self.offset()) } else { report.map(|it| it.offset) };
        let lag = report.and_then(|it| it.lags.get(&member)).copied().unwrap_or_default();
        offset.unwrap_or(0).saturating_sub(lag.offset.max(lag.entries)).max(1)
    }

    /// The node's alerts and what they were derived from, at most a second old.
    pub(crate) fn health(&self) -> Arc<Health> {
        self.health.lock().clone()
    }

    pub(crate) fn set_health(&self, health: Health) {
        let health = Arc::new(health);
        *self.health.lock() = health;
    }

    /// Whether the node has loaded its data, joined its cluster and synchronised its replicas. It
    /// stays ready during later rebalancing.
    pub(crate) fn is_ready(&self, config: &Config) -> bool {
        !self.is_loading() && (!config.is_clustered() || self.has_synced.load(Ordering::Relaxed))
    }

    /// Whether clients cannot use the data yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.is_replaying()
            || self.loading.is_importing.load(Ordering::Acquire)
            || self.loading.is_relocating.load(Ordering::Acquire)
    }

    /// Whether a shard has not loaded its own data yet.
    pub(crate) fn is_replaying(&self) -> bool {
        self.loading.in_progress.load(Ordering::Acquire)
    }

    /// Stores a new cluster state from the control thread. `me` is this node.
    pub(crate) fn set_cluster(&self, cluster: &Arc<Cluster>, me: Member) {
        let mut view = self.cluster.lock();
        view.has_settled = view.has_settled || is_settled(cluster, me);
        view.committed = Some(cluster.clone());
        view.refresh();
        drop(view);
        self.review_readiness();
    }

    /// A node becomes ready only once it knows the memory of the others, which limits its writes.
    pub(crate) fn review_readiness(&self) {
        let vitals = self.vitals();
        let view = self.cluster.lock();
        let mut nodes = view.reported.iter().flat_map(|cluster| cluster.nodes.values());
        if view.has_settled && nodes.all(|it| it.is_down || vitals.of(it.info.member).is_some()) {
            self.has_synced.store(true, Ordering::Relaxed);
        }
    }

    /// Records the nodes that are unreachable while there is no quorum to mark them down.
    pub(crate) fn set_unreachable(&self, unreachable: BTreeSet<NodeId>) {
        self.is_quorum_lost.store(!unreachable.is_empty(), Ordering::Relaxed);
        let mut view = self.cluster.lock();
        if view.unreachable != unreachable {
            view.unreachable = unreachable;
            view.refresh();
        }
    }

    /// How long a request may wait for a key that has no reachable primary.
    pub(crate) fn retry_timeout_ms(&self) -> u64 {
        let is_quorum_lost = self.is_quorum_lost.load(Ordering::Relaxed);
        if is_quorum_lost { NO_QUORUM_WAIT_MS_MAX } else { RETRY_WAIT_MS_MAX }
    }

    /// The metrics that the shards have published.
    pub(crate) fn read_metrics(&self, at_ms: u64) -> MetricsReading {
        let memory_bytes_max = self.memory_bytes_max.load(Ordering::Relaxed);
        let reading = MetricsReading::take(&self.gauges, memory_bytes_max, at_ms);
        let user_us =
            self.user_ns.lock().iter().map(|(user, ns)| (user.to_string(), ns / 1000)).collect();
        MetricsReading { user_us, is_draining: self.drain.has_begun(), ..reading }
    }

    /// Whether the node drains, or writes its last snapshot.
    pub(crate) fn is_stopping(&self) -> bool {
        self.drain.has_begun() || self.snapshots.as_ref().is_some_and(|it| it.is_final())
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.gauges.len()
    }

    /// Counts a client of this shard that has started MONITOR.
    pub(crate) fn add_monitor(&self, shard: ShardId) {
        self.monitors.add(shard, 1);
        self.monitors_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a client of this shard that has left MONITOR.
    pub(crate) fn remove_monitor(&self, shard: ShardId) {
        self.monitors.sub(shard, 1);
        self.monitors_total.fetch_sub(1, Ordering::Relaxed);
    }

    /// Sends this node's commands to a shard of another node until this time.
    pub(crate) fn add_remote_monitor(&self, address: ShardId, until_ms: u64) {
        if self.remote_monitors.lock().insert(address, until_ms).is_none() {
            self.monitors_total.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The shards of other nodes that still want them.
    pub(crate) fn remote_monitors(&self, now_ms: u64) -> Vec<ShardId> {
        let mut all = self.remote_monitors.lock();
        let ended = all.extract_if(.., |_, until_ms| *until_ms <= now_ms).count();
        self.monitors_total.fetch_sub(ended as u32, Ordering::Relaxed);
        all.keys().copied().collect()
    }

    /// Whether any client monitors this node.
    pub(crate) fn is_monitored(&self) -> bool {
        self.monitors_total.load(Ordering::Relaxed) > 0
    }

    /// Gives the node snapshots and an append-only log, which may be disabled, before its shards start.
    pub(crate) fn attach_files(&mut self, aof: Arc<Aof>, mailboxes: Arc<Mailboxes>) {
        let snapshots = Snapshots::new(self.shard_count(), aof.clone(), mailboxes);
        let files = Some((aof.clone(), snapshots.feed().clone()));
        self.log = Arc::new(NodeLog::new(self.shard_count(), self.backlog_pool.clone(), files));
        (self.aof, self.snapshots) = (Some(aof), Some(snapshots));
    }

    /// Lets the ids of a cluster's node begin at a random number, so that no other node and no earlier
    /// run has them. Half of their range is left to count in, and JavaScript can represent all.
    pub(crate) fn spread_client_ids(&mut self, random: u64) {
        let first = 1 << 32 | random >> (u64::BITS - CLIENT_BITS + 1);
        self.first_client_number = first / self.shard_count() as u64;
        self.client_ids = AtomicU64::new(self.first_client_number);
    }

    /// Allocates the next client id. Ids increase, and encode the client's shard.
    pub(crate) fn next_client_id(&self, shard: ShardId) -> u64 {
        let number = self.client_ids.fetch_add(1, Ordering::Relaxed);
        number * self.shard_count() as u64 + u64::from(shard.number())
    }

    /// The shard of the client with this id.
    pub(crate) fn shard_of_client(&self, id: u64) -> ShardId {
        ShardId::new((id % self.shard_count() as u64) as u16)
    }

    /// Whether this id may have been assigned to a client.
    pub(crate) fn may_have_client(&self, id: u64) -> bool {
        let numbers = self.first_client_number..self.client_ids.load(Ordering::Relaxed);
        numbers.contains(&(id / self.shard_count() as u64))
    }
}

/// The latest metrics of another node.
struct PeerMetrics {
    report: Vec<u8>,
    arrived_ms: u64,
    /// The HTTP thread has yet to take them.
    is_new: bool,
}

/// Progress of loading the data at startup.
#[derive(Debug, Default)]
pub(crate) struct Loading {
    /// Clients must wait while this is set.
    pub(crate) in_progress: AtomicBool,
    /// The node is importing Redis's files. Its shards work as usual, but only for the importer.
    pub(crate) is_importing: AtomicBool,
    /// A standalone node is moving keys to the slots that `colocate-databases` gives them.
    pub(crate) is_relocating: AtomicBool,
    /// Bytes read so far.
    pub(crate) bytes: AtomicU64,
}

/// A client's SHUTDOWN, with the place of its reply.
pub(crate) struct ShutdownRequest {
    pub(crate) how: Shutdown,
    pub(crate) shard: ShardId,
    pub(crate) ticket: Ticket,
}

impl SnapshotHost for NodeState {
    fn config(&self) -> Arc<Config> {
        Self::config(self)
    }

    fn changes(&self) -> u64 {
        self.gauges.iter().map(|gauges| gauges.changes.load(Ordering::Relaxed)).sum()
    }
}

/// The control thread's view of the cluster; empty on a standalone node.
#[derive(Default)]
struct ClusterView {
    committed: Option<Arc<Cluster>>,
    /// This node has been in sync with its groups.
    has_settled: bool,
    unreachable: BTreeSet<NodeId>,
    /// `committed` with the `unreachable` nodes marked as down.
    reported: Option<Arc<Cluster>>,
    topology: Option<Arc<Topology>>,
}

impl ClusterView {
    fn refresh(&mut self) {
        let committed = self.committed.as_ref();
        self.reported = committed.map(|it| status::with_unreachable(it, &self.unreachable));
        let before = self.topology.as_deref();
        self.topology =
            committed.and_then(|it| Topology::of(it, &self.unreachable, before)).map(Arc::new);
    }
}

/// One atomic counter per shard, which any thread may update.
#[derive(Default)]
pub(crate) struct PerShard(Vec<CachePadded<AtomicUsize>>);

impl PerShard {
    fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| CachePadded::default()).collect())
    }

    pub(crate) fn add(&self, shard: ShardId, number: usize) {
        self.0[shard.index()].fetch_add(number, Ordering::Relaxed);
    }

    pub(crate) fn sub(&self, shard: ShardId, number: usize) {
        self.0[shard.index()].fetch_sub(number, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, shard: ShardId, number: usize) {
        self.0[shard.index()].store(number, Ordering::Relaxed);
    }

    pub(crate) fn of(&self, shard: ShardId) -> usize {
        self.0[shard.index()].load(Ordering::Relaxed)
    }

    /// The shards whose counters are above 0.
    pub(crate) fn nonzero(&self) -> impl Iterator<Item = ShardId> {
        ShardId::all(self.0.len()).filter(|shard| self.of(*shard) > 0)
    }
}
