//! Facts about the whole node: identity, addresses, and what its shards publish.
//!
//! All threads share them. Apart from counters they are read-only, and ordinary requests do not
//! need them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use crossbeam_utils::CachePadded;
use velodrome_access::users::LatestUsers;
use velodrome_config::Config;
use velodrome_control::programs::LatestPrograms;
use velodrome_control::status;
use velodrome_metrics::gauges::Gauges;
use velodrome_monitoring::sample::Reading;
use velodrome_protocol::command::{COMMANDS, SPEC_COUNT, flags};
use velodrome_ring::cluster::{Cluster, NodeInfo};
use velodrome_ring::planner::is_settled;
use velodrome_ring::replication::Member;
use velodrome_ring::{GROUP_COUNT, NodeId};
use velodrome_tls::Certificates;

use crate::durability::log::Log;
use crate::durability::snapshot::{Owner, Snapshots};
use crate::limits::{DETOUR_MS_MAX, HOPELESS_MS_MAX, MAPPINGS_DEFAULT};
use crate::shard::memory_pool::Pool;
use crate::shard::scripts::Texts;

pub(crate) struct Facts {
    /// 40 hexadecimal digits, random at each start.
    pub(crate) run_id: String,
    /// 40 hexadecimal digits, derived from `--node-id` or random.
    pub(crate) node_id: String,
    /// The node's identity on the ring, and its name.
    pub(crate) node: NodeId,
    pub(crate) name: String,
    /// Wall time of the start in milliseconds since 1970.
    pub(crate) started_ms: u64,
    /// The cluster of a node that is alone; made when a client first asks.
    alone: OnceLock<Arc<Cluster>>,
    cluster: Mutex<Known>,
    /// The latest figures of other nodes, and whether the HTTP thread has yet to take them.
    reports: Mutex<BTreeMap<NodeId, (Vec<u8>, bool)>>,
    /// Some nodes do not answer, and too few are left to decide who takes over.
    is_undecided: AtomicBool,
    /// Why the cluster does not take this node, which then stops.
    pub(crate) refusal: OnceLock<String>,
    /// The nodes of a cluster that this node, which is in none, shall start again with.
    pub(crate) invitation: Mutex<Option<String>>,
    /// This node has had all its copies at some time since it started.
    has_settled: AtomicBool,
    /// The port for Redis clients; 0 if there is none.
    pub(crate) resp_port: u16,
    /// The kernel interface in use and why it is not the preferred one; set by the first shard that
    /// starts.
    driver: OnceLock<(&'static str, String)>,
    /// The CPU of each shard, if they are pinned and poll the network card; otherwise empty.
    pub(crate) polling_cpus: Vec<usize>,
    pub(crate) executable: String,
    pub(crate) config_file: String,
    pub(crate) machine_memory_bytes: u64,
    /// The memory that the node may use: the machine's, or less in a container.
    pub(crate) room_bytes: u64,
    /// Memory mappings that the process may have.
    pub(crate) mappings_max: usize,
    /// It may be off. `None` if there is no directory for it.
    pub(crate) log: Option<Arc<Log>>,
    pub(crate) loading: Loading,
    /// `None` if nothing survives a restart.
    pub(crate) snapshots: Option<Arc<Snapshots>>,
    pub(crate) users: Arc<LatestUsers>,
    /// Functions and loaded scripts.
    pub(crate) programs: Arc<LatestPrograms>,
    /// The scripts that clients have sent.
    pub(crate) scripts: Texts,
    /// What this node shows to clients over TLS.
    pub(crate) certificates: Arc<Certificates>,
    /// The node's memory limit for data, in bytes; CONFIG SET changes it.
    pub(crate) memory_bytes_max: AtomicU64,
    pub(crate) memory_pool: Arc<Pool>,
    /// As the node was started or CONFIG SET has changed it since. Shards have copies of their own.
    config: Mutex<Arc<Config>>,
    /// By shard.
    pub(crate) gauges: Vec<CachePadded<Gauges>>,
    /// Connections, counted by the shard that hands one over.
    pub(crate) connections: PerShard,
    /// Bytes of long requests and messages that a shard has sent to its siblings and that these have not
    /// processed yet.
    pub(crate) crossing_bytes: PerShard,
    /// Monitoring clients, by shard and in total.
    pub(crate) monitors: PerShard,
    monitors_all: AtomicU32,
    /// MONITOR output on its way to a shard.
    pub(crate) shown_bytes: PerShard,
    /// Clients with subscriptions.
    pub(crate) subscribers: PerShard,
    client_ids: AtomicU64,
    slow_ids: AtomicU64,
    /// How long requests have kept the shards busy in a cluster, by the group of their first key.
    pub(crate) group_ns: Box<[AtomicU64]>,
}

impl Facts {
    /// The facts of a node that started at `started_ms`; the other fields are empty.
    pub(crate) fn new(shards: usize, started_ms: u64) -> Self {
        Self {
            run_id: String::new(),
            node_id: String::new(),
            node: NodeId::default(),
            name: String::new(),
            started_ms,
            alone: OnceLock::new(),
            refusal: OnceLock::new(),
            invitation: Mutex::default(),
            cluster: Mutex::default(),
            reports: Mutex::default(),
            is_undecided: AtomicBool::new(false),
            has_settled: AtomicBool::new(false),
            resp_port: 0,
            driver: OnceLock::new(),
            polling_cpus: Vec::new(),
            executable: String::new(),
            config_file: String::new(),
            machine_memory_bytes: 0,
            room_bytes: u64::MAX,
            mappings_max: MAPPINGS_DEFAULT,
            log: None,
            loading: Loading::default(),
            snapshots: None,
            users: Arc::default(),
            programs: Arc::default(),
            scripts: Texts::default(),
            certificates: Arc::default(),
            memory_bytes_max: AtomicU64::new(0),
            memory_pool: Arc::default(),
            config: Mutex::default(),
            gauges: (0..shards).map(|_| CachePadded::default()).collect(),
            connections: PerShard::new(shards),
            crossing_bytes: PerShard::new(shards),
            monitors: PerShard::new(shards),
            monitors_all: AtomicU32::new(0),
            shown_bytes: PerShard::new(shards),
            subscribers: PerShard::new(shards),
            client_ids: AtomicU64::new(1),
            slow_ids: AtomicU64::new(0),
            group_ns: (0..GROUP_COUNT).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Records the kernel interface that a shard uses; all shards use the same.
    pub(crate) fn set_driver(&self, name: &'static str, fallback_reason: &str) {
        self.driver.get_or_init(|| (name, fallback_reason.to_owned()));
    }

    /// The kernel interface in use and why it is not the preferred one; both empty before the
    /// start.
    pub(crate) fn driver(&self) -> (&str, &str) {
        self.driver.get().map_or(("", ""), |(name, reason)| (name, reason))
    }

    /// The cluster of this node if it is alone.
    pub(crate) fn alone(&self, config: &Config) -> &Arc<Cluster> {
        self.alone.get_or_init(|| {
            let announced = config.announce.as_ref();
            let shards = self.shard_count();
            Arc::new(Cluster::alone(NodeInfo {
                name: self.name.clone(),
                member: Member { node: self.node, incarnation: 0 },
                peer_address: String::new(),
                client_host: announced.map_or("127.0.0.1".into(), |address| address.host.clone()),
                resp_port: announced
                    .and_then(|address| address.port)
                    .unwrap_or(config.client_port()),
                cluster_port: self.resp_port,
                cluster_tls_port: config.tls_port,
                memcached_port: config.memcached_port,
                http_port: config.announced_http_port(),
                core_ports: config.core_ports(shards),
                cores: shards as u16,
                is_durable: false,
                zone: config.zone.clone(),
            }))
        })
    }

    /// The limit on all connections' buffers beside `memory_bytes` of data.
    pub(crate) fn client_memory_bytes_max(&self, config: &Config, memory_bytes: u64) -> u64 {
        config.client_memory_bytes_max(memory_bytes, self.room_bytes)
    }

    /// The settings as they are now.
    pub(crate) fn config(&self) -> Arc<Config> {
        self.config.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_config(&self, config: &Config) {
        let mut known = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        // Every shard comes here with the same change. The first one brings it about.
        if known.requirepass != config.requirepass {
            self.users.set_password(config.requirepass.as_deref());
        }
        *known = Arc::new(config.clone());
    }

    /// The cluster as clients and operators are told. Nodes that do not answer are down here, even if nobody
    /// can commit that.
    pub(crate) fn cluster(&self, config: &Config) -> Arc<Cluster> {
        let told = self.known().told.clone();
        told.unwrap_or_else(|| self.alone(config).clone())
    }

    /// Whether the node has its place in a cluster. One that waits for others has none.
    pub(crate) fn is_member(&self) -> bool {
        self.known().agreed.is_some()
    }

    /// Keeps the figures that another node has sent, as long as it is a member.
    pub(crate) fn note_report(&self, node: NodeId, report: Vec<u8>) {
        let Some(cluster) = self.known().told.clone() else { return };
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        reports.insert(node, (report, true));
        reports.retain(|node, _| cluster.nodes.contains_key(node));
    }

    /// The figures that have arrived since the last call.
    pub(crate) fn take_reports(&self) -> BTreeMap<NodeId, Vec<u8>> {
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        let all = reports.iter_mut();
        all.filter_map(|(node, (it, is_new))| std::mem::take(is_new).then(|| (*node, it.clone())))
            .collect()
    }

    /// The latest figures of another node.
    pub(crate) fn report_of(&self, node: NodeId) -> Option<Vec<u8>> {
        let reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        reports.get(&node).map(|(report, _)| report.clone())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the node has loaded its data, joined its cluster and got its copies. That stays true: when keys
    /// move later, the node serves on.
    pub(crate) fn is_ready(&self, config: &Config) -> bool {
        !self.is_loading() && (!config.is_clustered() || self.has_settled.load(Ordering::Relaxed))
    }

    /// Whether a shard has not loaded its data yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_under_way.load(Ordering::Acquire)
    }

    /// The control thread knows a new state of the cluster. `me` is this node.
    pub(crate) fn set_cluster(&self, cluster: &Arc<Cluster>, me: Member) {
        if !self.has_settled.load(Ordering::Relaxed) && is_settled(cluster, me) {
            self.has_settled.store(true, Ordering::Relaxed);
        }
        let mut known = self.known();
        known.agreed = Some(cluster.clone());
        known.tell();
    }

    /// These nodes do not answer, and nobody can decide that they are down.
    pub(crate) fn set_silent(&self, silent: BTreeSet<NodeId>) {
        self.is_undecided.store(!silent.is_empty(), Ordering::Relaxed);
        let mut known = self.known();
        if known.silent != silent {
            known.silent = silent;
            known.tell();
        }
    }

    /// How long a request may wait for a key that nobody serves.
    pub(crate) fn patience_ms(&self) -> u64 {
        if self.is_undecided.load(Ordering::Relaxed) { HOPELESS_MS_MAX } else { DETOUR_MS_MAX }
    }

    /// The metrics that the shards have published.
    pub(crate) fn reading(&self, at_ms: u64) -> Reading {
        Reading::take(&self.gauges, self.memory_bytes_max.load(Ordering::Relaxed), at_ms)
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.gauges.len()
    }

    /// A client of this shard starts to monitor.
    pub(crate) fn monitor_came(&self, shard: u16) {
        self.monitors.add(shard, 1);
        self.monitors_all.fetch_add(1, Ordering::Relaxed);
    }

    /// A client of this shard stops monitoring.
    pub(crate) fn monitor_went(&self, shard: u16) {
        self.monitors.sub(shard, 1);
        self.monitors_all.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether any client of the node monitors.
    pub(crate) fn is_monitored(&self) -> bool {
        self.monitors_all.load(Ordering::Relaxed) > 0
    }

    /// The id for a new entry in the slow log, higher than all before.
    pub(crate) fn next_slow_id(&self) -> u64 {
        self.slow_ids.fetch_add(1, Ordering::Relaxed)
    }

    /// How many entries all slow logs have ever had.
    pub(crate) fn slow_ids(&self) -> u64 {
        self.slow_ids.load(Ordering::Relaxed)
    }

    /// An id for a client of this shard, higher than all before. It tells the shard.
    pub(crate) fn next_client_id(&self, shard: u16) -> u64 {
        let number = self.client_ids.fetch_add(1, Ordering::Relaxed);
        number * self.shard_count() as u64 + u64::from(shard)
    }

    /// The shard of the client with this id.
    pub(crate) fn shard_of_client(&self, id: u64) -> u16 {
        (id % self.shard_count() as u64) as u16
    }

    /// Whether there has ever been a client with this id.
    pub(crate) fn may_have_client(&self, id: u64) -> bool {
        id / (self.shard_count() as u64) < self.client_ids.load(Ordering::Relaxed)
    }
}

/// How far a node has loaded its data.
#[derive(Debug, Default)]
pub(crate) struct Loading {
    /// Clients have to wait.
    pub(crate) is_under_way: AtomicBool,
    /// What has been read.
    pub(crate) bytes: AtomicU64,
}

impl Owner for Facts {
    fn config(&self) -> Arc<Config> {
        Self::config(self)
    }

    fn changes(&self) -> u64 {
        let mut calls = vec![0; SPEC_COUNT];
        self.gauges.iter().for_each(|gauges| gauges.calls.add_to(&mut calls));
        let writes = COMMANDS.iter().filter(|spec| spec.flags.contains(flags::WRITE));
        writes.map(|spec| calls[usize::from(spec.id)]).sum()
    }
}

/// What the control thread knows of the cluster; nothing for a node alone.
#[derive(Default)]
struct Known {
    agreed: Option<Arc<Cluster>>,
    silent: BTreeSet<NodeId>,
    /// Follows from the two.
    told: Option<Arc<Cluster>>,
}

impl Known {
    fn tell(&mut self) {
        self.told = self.agreed.as_ref().map(|agreed| status::seen(agreed, &self.silent));
    }
}

/// A number for each shard that all threads may change.
pub(crate) struct PerShard(Vec<CachePadded<AtomicUsize>>);

impl PerShard {
    fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| CachePadded::default()).collect())
    }

    pub(crate) fn add(&self, shard: u16, number: usize) {
        self.0[usize::from(shard)].fetch_add(number, Ordering::Relaxed);
    }

    pub(crate) fn sub(&self, shard: u16, number: usize) {
        self.0[usize::from(shard)].fetch_sub(number, Ordering::Relaxed);
    }

    pub(crate) fn of(&self, shard: u16) -> usize {
        self.0[usize::from(shard)].load(Ordering::Relaxed)
    }
}
