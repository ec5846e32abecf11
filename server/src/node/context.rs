//! What all threads of a node are built from.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use velodrome_acl::new_secret;
use velodrome_acl::users::LatestUsers;
use velodrome_config::{Address, Config, MovingAddress};
use velodrome_control::default_name;
use velodrome_control::platform::Platform;
use velodrome_control::registry::{IndexRegistry, Registry, ScriptRegistry};
use velodrome_engine::KeyHasher;
use velodrome_http::SOCKET_PAIRS_PER_THREAD;
use velodrome_monitoring::sample::MetricsReading;
use velodrome_process::capacity;
use velodrome_process::clock::Clock;
use velodrome_process::descriptors::{DescriptorReserve, Shortage};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::colocation::Colocation;
use velodrome_storage::saved;
use velodrome_tls::Certificates;
use velodrome_tuning::{Host, Plan};

use crate::durability::aof::Aof;
use crate::durability::last_backup::LastBackup;
use crate::mail::mailbox::Mailboxes;
use crate::mail::routes::Routes;
use crate::node::compression_worker::CompressionWorker;
use crate::node::pacing::CpuSharing;
use crate::node::watchdog::Watchdog;
use crate::shard::loans::Lending;
use crate::shard::node_state::NodeState;

/// Digits in a generated node name, and in the id of a run.
const NAME_LEN: usize = 8;
const RUN_ID_LEN: usize = 40;

/// What a node is built from.
pub(crate) struct Setup {
    pub(crate) config: Config,
    pub(crate) config_file: String,
    pub(crate) platform: Arc<dyn Platform>,
    pub(crate) host: Host,
    pub(crate) plan: Plan,
    pub(crate) http_threads: usize,
    /// The name under which the node has restarted itself.
    pub(crate) new_name: Option<String>,
    pub(crate) stored: StoredState,
}

/// What the data directory has beside the keys and the Raft log.
#[derive(Default)]
pub(crate) struct StoredState {
    scripts: ScriptRegistry,
    indexes: IndexRegistry,
    last_backup: LastBackup,
    /// When the latest snapshot was written.
    snapshot_at_ms: Option<u64>,
}

impl StoredState {
    pub(super) fn load(directory: Option<&Path>) -> Result<Self, String> {
        let snapshot_at_ms = |directory| {
            let (written_at, _) = saved::state(directory).ok()?;
            Some(written_at?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
        };
        Ok(Self {
            scripts: Registry::load(directory)?,
            indexes: Registry::load(directory)?,
            last_backup: LastBackup::load(directory),
            snapshot_at_ms: directory.and_then(snapshot_at_ms),
        })
    }
}

/// The node as it has started. The control thread and the HTTP thread reach the shards through it.
pub(crate) struct NodeContext {
    pub(crate) config: Config,
    pub(super) platform: Arc<dyn Platform>,
    pub(super) plan: Plan,
    pub(crate) node_state: Arc<NodeState>,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(super) compression: Arc<CompressionWorker>,
    pub(super) routes: Arc<Routes>,
    pub(super) clock: Clock,
    pub(super) hasher: KeyHasher,
    pub(super) lending: Arc<Lending>,
    pub(super) cpu_sharing: Option<CpuSharing>,
    pub(super) memory_bytes_max: u64,
    /// When the snapshot that the node has started with was written.
    pub(super) loaded_snapshot_at_ms: Option<u64>,
    pub(super) watchdog: Mutex<Watchdog>,
    /// The name under which the node restarts, because another has its own.
    pub(super) next_name: OnceLock<String>,
}

impl NodeContext {
    /// Builds the state that all shards share, and validates the memory limit and the password rules.
    pub(crate) fn new(setup: Setup) -> Result<Self, String> {
        let Setup { config, config_file, platform, host, plan, http_threads, new_name, stored } =
            setup;
        let shards = plan.shard_cpus.len();
        let clock = Clock::anchored(platform.wall_ms(), platform.boot_ns());
        let memory_default = capacity::memory_default(&host, &config, shards as u64);
        let machine_bytes = host.memory_bytes.unwrap_or(memory_default);
        let usable_memory = capacity::usable_memory(&host);
        let memory_bytes_max =
            config.memory_bytes_max(usable_memory.unwrap_or(machine_bytes), memory_default);
        let node_id = config.node_id.clone().or_else(|| member_name(&config, &platform, new_name));
        let node_id = node_id.map_or_else(|| new_secret(NAME_LEN), Ok)?;
        let node = NodeId::of_name(&node_id);
        let mut node_state = NodeState::new(shards, clock.ms_at(platform.boot_ns()));
        // A second thread on a CPU adds no capacity: it only halves the batches, and costs a context
        // switch for each.
        let connection_shards = config.connection_shards.unwrap_or(plan.cpu_count()).min(shards);
        node_state.connection_shards = connection_shards;
        if plan.pinned && config.busy_poll_us > 0 {
            node_state.polling_cpus.clone_from(&plan.shard_cpus);
        }
        node_state.certificates.configure(&config)?;
        check_moving_address(&config, &node_state.certificates);
        node_state.run_id = new_secret(RUN_ID_LEN)?;
        node_state.node_id = crate::cluster::long_id(node);
        (node_state.node, node_state.name) = (node, node_id);
        if config.is_clustered() {
            node_state.spread_client_ids(platform.random());
        }
        node_state.resp_port = config.resp_port;
        node_state.config_file = config_file;
        config.excessive_reserves(memory_bytes_max).map_or(Ok(()), Err)?;
        node_state.machine_memory_bytes = machine_bytes;
        node_state.usable_memory_bytes = usable_memory.unwrap_or(u64::MAX);
        let client_bytes = node_state.client_memory_bytes_max(&config, memory_bytes_max);
        capacity::check(memory_bytes_max, client_bytes, usable_memory, shards as u64)?;
        if let Some(count) = host.kernel.max_map_count {
            node_state.mappings_max = count as usize;
        }
        node_state.descriptors =
            DescriptorReserve::new(&config, shards, http_threads, SOCKET_PAIRS_PER_THREAD);
        node_state.executable =
            std::env::current_exe().map_or(String::new(), |p| p.display().to_string());
        node_state.memory_bytes_max = memory_bytes_max.into();
        node_state.set_config(&config);
        node_state.startup_config.clone_from(&config);
        node_state.startup_memory_bytes_max = memory_bytes_max;
        node_state.users = LatestUsers::of(&config)?.into();
        node_state.script_store = stored.scripts.into();
        node_state.indexes = stored.indexes.into();
        node_state.last_backup = stored.last_backup.into();
        node_state.users.get().refuse_exposure(&config)?;
        let mailboxes = Arc::new(Mailboxes::new(shards));
        if config.is_durable() {
            let aof =
                Aof::new(shards, config.appendfsync, mailboxes.clone(), platform.boot_clock());
            aof.set_on(config.appendonly);
            node_state.attach_files(aof, mailboxes.clone());
        }
        // All nodes of a cluster must use the same hash function, since they exchange hash ranges.
        let (secrets, routes) = match config.is_clustered() {
            true => (config.cluster_secrets().hash_seed(), Routes::unserved(shards as u16)),
            false => {
                let mut routes = Routes::standalone(shards as u16);
                routes.colocation = Colocation::of(config.colocate_databases.iter().collect());
                ([platform.random(), platform.random()], routes)
            }
        };
        let control_cpu = plan.pinned.then_some(plan.control_cpu);
        Ok(Self {
            config,
            node_state: Arc::new(node_state),
            compression: CompressionWorker::new(shards, control_cpu, mailboxes.clone()),
            mailboxes,
            routes: Arc::new(routes),
            clock,
            lending: Arc::new(Lending::new(shards)),
            cpu_sharing: CpuSharing::of(&plan.shard_cpus[..connection_shards], !plan.shared),
            hasher: KeyHasher::new(secrets),
            watchdog: Mutex::default(),
            next_name: OnceLock::new(),
            memory_bytes_max,
            loaded_snapshot_at_ms: stored.snapshot_at_ms,
            platform,
            plan,
        })
    }

    /// The node time.
    pub(super) fn now_ms(&self) -> u64 {
        self.clock.ms_at(self.platform.boot_ns())
    }

    /// Raises the limit on file descriptors, and warns if clients below `--maxclients` may lack one.
    pub(super) fn reserve_descriptors(&self) {
        let maxclients = self.node_state.config().maxclients;
        if let Err(Shortage { available, needed }) =
            self.node_state.descriptors.raise_limit(maxclients)
        {
            tracing::warn!(
                descriptors = available,
                needed,
                maxclients,
                "fewer file descriptors than --maxclients needs"
            );
        }
    }

    /// Reserves descriptors for the links to the other nodes: one for each shard of the larger node.
    pub(super) fn reserve_links(&self, cluster: &Cluster) {
        let shards = self.node_state.shard_count() as u16;
        let peers = cluster.nodes.iter().filter(|(id, _)| **id != self.node_state.node);
        if self.node_state.descriptors.set_peers(peers.map(|(_, peer)| peer.info.cores.max(shards)))
        {
            self.reserve_descriptors();
        }
    }

    /// The latest metrics of this node or of another.
    pub(super) fn reading_of(&self, node: NodeId) -> Option<MetricsReading> {
        match node == self.node_state.node {
            true => Some(self.node_state.read_metrics(self.now_ms())),
            false => self.node_state.peer_metrics_of(node),
        }
    }
}

/// The name of a cluster's member that was given none.
fn member_name(
    config: &Config,
    platform: &Arc<dyn Platform>,
    new_name: Option<String>,
) -> Option<String> {
    if !config.is_clustered() {
        return None;
    }
    let others = [config.peer_addresses(), config.join_addresses()].concat();
    let directory = config.data_dir.as_deref();
    new_name
        .or_else(|| default_name(platform, directory, &config.bind, config.peer_port(), &others))
}

/// Warns if TLS clients would reject the node's certificate at `--moving-address`.
fn check_moving_address(config: &Config, certificates: &Certificates) {
    if let MovingAddress::Proxy(Address { host, .. }) = &config.moving_address
        && config.tls_port != 0
        && !certificates.has_name(host)
    {
        tracing::warn!(
            "moving-address: the certificate in tls-cert-file is not valid for {host}, so a stopping \
             node closes TLS clients without a notice: add that name to the certificate"
        );
    }
}
