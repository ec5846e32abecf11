//! The configuration of a node.
//!
//! Flags override the environment, which overrides the file, which overrides the defaults. A loaded
//! configuration has passed every check that does not depend on the machine. Only
//! `Config::load_here` reads from the process and its files; everything else gets them as
//! arguments.

mod address;
mod args;
mod choice;
mod error;
mod events;
mod file;
mod load;
mod memcached_flags;
mod redis_conf;
pub mod redis_names;
pub mod rules;
mod save;
mod sections;
mod setting;
pub mod settings;
pub mod size;
mod thresholds;
mod tls;

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use velodrome_engine::{Codec, Compression};

pub use address::ANY_ORIGIN;
pub use address::Address;
pub use address::{parse_bind, parse_peers, show_peers};
pub use choice::{
    ClientCertificates, ClusterMode, CompressionChoice, Consistency, DamageChoice, DriverChoice,
    LogFormat, LogLevel, ReadPreference, SyncChoice,
};
pub use error::{ConfigError, Origin};
pub use error::{distance, nearest};
pub use events::EventClasses;
pub use load::{Action, INVITATION, Loaded};
pub use save::{SaveRule, SaveRules};
pub use settings::DATABASES_MAX;
pub use size::MemoryLimit;
pub use thresholds::Thresholds;
pub use tls::TlsFiles;

/// Memory that a node needs for itself, and the system for its connections.
pub const RESERVE_BYTES: u64 = 32 << 20;

/// The port for other nodes, unless something else follows from the settings.
const PEER_PORT: u16 = 7946;

/// The port for other nodes of a node that serves HTTP on this one.
const fn peer_port_beside(http_port: u16) -> u16 {
    match http_port.checked_add(10_000) {
        Some(port) => port,
        None => http_port - 10_000,
    }
}

/// All settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Number of shards; `None` lets the node decide.
    pub shards: Option<usize>,
    /// CPUs of the shards in the notation of `CpuSet`; `None` means all that the process may use.
    pub cores: Option<String>,
    /// The kernel interface for network I/O.
    pub driver: DriverChoice,
    /// How long an idle shard polls the network card before it sleeps; 0 turns that off.
    pub busy_poll_us: u32,

    /// Addresses to listen on; never empty.
    pub bind: Vec<IpAddr>,
    /// Port of RESP; 0 turns it off.
    pub resp_port: u16,
    /// Port of memcached; 0 turns it off.
    pub memcached_port: u16,
    /// Port of HTTP; 0 turns it off.
    pub http_port: u16,
    /// Port of RESP over TLS; 0 turns it off.
    pub tls_port: u16,
    /// Port of memcached over TLS; 0 turns it off.
    pub memcached_tls_port: u16,
    /// Port of HTTP over TLS; 0 turns it off.
    pub http_tls_port: u16,
    /// Whether the nodes of a cluster encrypt what they tell each other.
    pub tls_cluster: bool,
    /// Certificates for all of them.
    pub tls: TlsFiles,
    /// Path of the Unix socket for RESP.
    pub unix_socket: Option<PathBuf>,
    /// Allow listening beyond loopback without a password.
    pub insecure: bool,

    /// Websites whose pages may send HTTP requests.
    pub cors_origins: Vec<String>,
    /// HTTP requests that one address may send in a second; 0 means any number.
    pub http_rate_max: u32,
    /// Longest body of an HTTP request in bytes.
    pub http_body_max: u64,

    /// Password of the default user.
    pub requirepass: Option<String>,
    /// File with the users.
    pub acl_file: Option<PathBuf>,
    /// Most connections at the same time.
    pub maxclients: usize,
    /// Milliseconds after which an idle connection is closed; 0 means never.
    pub timeout_ms: u64,
    /// Limit on the buffers of all connections; see `client_memory_bytes_max`.
    pub client_memory: MemoryLimit,
    /// Under which name clients of Sentinel look for this node.
    pub sentinel_master: String,
    /// Number of databases for SELECT, 1 to 16.
    pub databases: u8,
    /// Threshold of the slow log in microseconds; 0 logs all commands, -1 none.
    pub slowlog_slower_than_us: i64,
    /// Most entries in the slow log.
    pub slowlog_entries_max: usize,
    /// Turns and commands that take at least this many milliseconds are recorded as spikes; 0 means
    /// never.
    pub latency_threshold_ms: u64,
    /// Most keys whose readers are remembered for CLIENT TRACKING; 0 means any number.
    pub tracking_keys_max: usize,
    /// Which events of keys subscribers are told.
    pub keyspace_events: EventClasses,

    /// Limit on memory for data; see `memory_bytes_max`.
    pub max_memory: MemoryLimit,
    /// Most items on the whole node.
    pub max_items: Option<u64>,
    /// What is evicted when a limit is reached.
    pub eviction: velodrome_engine::Policy,
    /// How values are compressed.
    pub compression: CompressionChoice,
    /// The codec's level; `None` means the codec's default.
    pub compression_level: Option<u8>,
    /// Values longer than this are compressed.
    pub compression_threshold: usize,
    /// Time to live of items written without one, in milliseconds; 0 means forever.
    pub default_ttl_ms: u64,
    /// Longest value in bytes.
    pub value_len_max: usize,

    /// The nodes that start a cluster together; see `peer_addresses`.
    pub peers: Vec<Address>,
    /// Nodes of a running cluster that this one joins; see `join_addresses`.
    pub join: Vec<Address>,
    /// Port for the other nodes; 0 keeps the node alone. See `peer_port`.
    pub peer_port: Option<u16>,
    /// What the nodes of a cluster prove to each other that they know.
    pub cluster_secret: Option<String>,
    /// Where `cluster_secret` was read from, if it was a file.
    pub cluster_secret_file: Option<PathBuf>,
    /// The node's name.
    pub node_id: Option<String>,
    /// Copies of each key, the primary's included.
    pub replicas: usize,
    /// How many copies must have a write before it is answered.
    pub consistency: Consistency,
    /// Who answers reads at `Consistency::One`.
    pub read_preference: ReadPreference,
    /// Nodes in the same zone are expected to fail together.
    pub zone: Option<String>,
    /// The address that cluster clients are told.
    pub announce: Option<Address>,
    /// Whether cluster clients are served, too.
    pub cluster_mode: ClusterMode,
    /// Port for cluster clients; `None` derives it from `resp_port`. See `cluster_port`.
    pub cluster_client_port: Option<u16>,
    /// Each core also listens on a port of its own; see `core_ports`.
    pub port_per_core: bool,
    /// The first core's port; `None` derives it from `resp_port`.
    pub core_port: Option<u16>,
    /// Virtual nodes on the ring for each node.
    pub virtual_nodes: u32,
    /// Milliseconds between health checks of other nodes.
    pub health_check_interval_ms: u64,

    /// Directory for files that survive a restart.
    pub data_dir: Option<PathBuf>,
    /// Whether all changes are logged there.
    pub appendonly: bool,
    /// When the log is brought to the disk.
    pub appendfsync: SyncChoice,
    /// When a snapshot is written there.
    pub save: SaveRules,
    /// What to do if the log is damaged.
    pub recover: DamageChoice,
    /// How log lines look.
    pub log_format: LogFormat,
    /// The least severe message that is logged.
    pub log_level: LogLevel,
    /// When the node alerts its operators.
    pub alerts: Thresholds,
    /// `/metrics` also has the names of redis_exporter and memcached_exporter.
    pub metrics_redis_names: bool,
    /// Labels in `/metrics` may have the names of keys.
    pub metrics_key_names: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            shards: None,
            cores: None,
            driver: DriverChoice::Auto,
            busy_poll_us: 0,
            bind: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
            resp_port: 6379,
            memcached_port: 11211,
            http_port: 8080,
            tls_port: 0,
            memcached_tls_port: 0,
            http_tls_port: 0,
            tls_cluster: false,
            tls: TlsFiles::default(),
            unix_socket: None,
            insecure: false,
            cors_origins: Vec::new(),
            http_rate_max: 0,
            http_body_max: 10 << 20,
            requirepass: None,
            acl_file: None,
            maxclients: 10_000,
            timeout_ms: 0,
            client_memory: MemoryLimit::Auto,
            sentinel_master: "mymaster".into(),
            databases: settings::DATABASES_MAX,
            slowlog_slower_than_us: 10_000,
            slowlog_entries_max: 128,
            latency_threshold_ms: 0,
            tracking_keys_max: 1_000_000,
            keyspace_events: EventClasses::default(),
            max_memory: MemoryLimit::Auto,
            max_items: None,
            eviction: velodrome_engine::Policy::Lru,
            compression: CompressionChoice::None,
            compression_level: None,
            compression_threshold: settings::COMPRESSION_THRESHOLD_DEFAULT,
            default_ttl_ms: 0,
            value_len_max: settings::VALUE_LEN_DEFAULT as usize,
            peers: Vec::new(),
            join: Vec::new(),
            peer_port: None,
            cluster_secret: None,
            cluster_secret_file: None,
            node_id: None,
            replicas: 3,
            consistency: Consistency::Quorum,
            read_preference: ReadPreference::Primary,
            zone: None,
            announce: None,
            cluster_mode: ClusterMode::Forward,
            cluster_client_port: None,
            port_per_core: false,
            core_port: None,
            virtual_nodes: 150,
            health_check_interval_ms: 300,
            data_dir: None,
            appendonly: false,
            appendfsync: SyncChoice::EverySec,
            save: SaveRules::default(),
            recover: DamageChoice::Refuse,
            log_format: LogFormat::Auto,
            log_level: LogLevel::Info,
            alerts: Thresholds::default(),
            metrics_redis_names: true,
            metrics_key_names: true,
        }
    }
}

impl Config {
    /// The memory limit for data in bytes. `default_bytes` applies if the node decides; percentages
    /// such as `50%` refer to `machine_bytes`.
    pub fn memory_bytes_max(&self, machine_bytes: u64, default_bytes: u64) -> u64 {
        self.max_memory.bytes(machine_bytes).unwrap_or(default_bytes)
    }

    /// What the engines compress, and how.
    pub fn compression(&self) -> Compression {
        let level = |own| self.compression_level.unwrap_or(own);
        let codec = match self.compression {
            CompressionChoice::None => Codec::None,
            CompressionChoice::Lz4 => Codec::Lz4,
            CompressionChoice::Zstd => Codec::Zstd(level(settings::ZSTD_LEVEL_DEFAULT)),
            CompressionChoice::Gzip => Codec::Gzip(level(settings::GZIP_LEVEL_DEFAULT)),
        };
        Compression { codec, threshold_bytes: self.compression_threshold }
    }

    /// The memory limit for all connections' buffers if the data may take `memory_bytes` of the `room_bytes` that
    /// there are.
    pub fn client_memory_bytes_max(&self, memory_bytes: u64, room_bytes: u64) -> u64 {
        let left_bytes = room_bytes.saturating_sub(memory_bytes).saturating_sub(RESERVE_BYTES);
        let auto_bytes = (memory_bytes / 10).max(64 << 20).min(left_bytes.max(8 << 20));
        self.client_memory.bytes(memory_bytes).unwrap_or(auto_bytes)
    }

    /// When to alert operators. A cache that may evict is meant to be full.
    pub fn alert_thresholds(&self) -> Thresholds {
        let memory_permille = if self.eviction.refuses() { self.alerts.memory_permille } else { 0 };
        Thresholds { memory_permille, ..self.alerts }
    }

    /// Whether the node belongs to a cluster. Otherwise it stays alone and needs no peer port.
    pub fn is_clustered(&self) -> bool {
        self.peer_port != Some(0) && !(self.peers.is_empty() && self.join.is_empty())
    }

    /// The port for the other nodes. Nodes on one machine that know each other by URL each need another,
    /// which follows from the port for HTTP.
    pub fn peer_port(&self) -> u16 {
        let nodes = || self.peers.iter().chain(&self.join);
        // Beside nodes elsewhere, this node's own URL tells of no neighbour.
        let is_apart = nodes().any(|node| !node.is_local())
            && nodes().all(|node| !node.is_local() || node.http_port == Some(self.http_port));
        let has_neighbours =
            self.http_port != 0 && !is_apart && nodes().any(|node| node.http_port.is_some());
        match self.peer_port {
            Some(port) => port,
            None if has_neighbours => peer_port_beside(self.http_port),
            None => PEER_PORT,
        }
    }

    /// How many nodes run on this machine, as far as the settings tell.
    pub fn nodes_here(&self) -> u64 {
        let nodes = self.peers.iter().chain(&self.join);
        let is_other = |node: &&Address| node.http_port.is_some_and(|port| port != self.http_port);
        1 + nodes.filter(is_other).count() as u64
    }

    /// This node as others on its machine find it.
    pub fn own_peer(&self) -> Address {
        let host = self.bind.iter().find(|ip| ip.is_loopback());
        let host = host.map_or("localhost".into(), IpAddr::to_string);
        Address { host, port: Some(self.peer_port()), http_port: None }
    }

    /// Where another node listens for this one.
    pub fn peer_address(&self, node: &Address) -> String {
        match node.http_port {
            Some(port) if port != self.http_port => node.with_port(peer_port_beside(port)),
            _ => node.with_port(self.peer_port()),
        }
    }

    /// Whether every client is told that this is a cluster, also one that only wonders. A node alone is one
    /// for everybody if its cores have ports of their own, which only cluster clients find.
    pub fn is_openly_clustered(&self) -> bool {
        self.cluster_mode != ClusterMode::Off && (self.is_clustered() || self.port_per_core)
    }

    /// `--peers` as `HOST:PORT`. This node may be among them.
    pub fn peer_addresses(&self) -> Vec<String> {
        self.peers.iter().map(|peer| self.peer_address(peer)).collect()
    }

    /// `--join` as `HOST:PORT`.
    pub fn join_addresses(&self) -> Vec<String> {
        self.join.iter().map(|node| self.peer_address(node)).collect()
    }

    /// Whether the data survives a restart. A cluster's node needs a log or rules for snapshots, because its
    /// data directory also keeps what all nodes agree on.
    pub fn is_durable(&self) -> bool {
        let is_wanted = !self.is_clustered() || self.appendonly || !self.save.0.is_empty();
        self.data_dir.is_some() && is_wanted
    }

    /// Whether a damaged log ends where the damage begins. Otherwise the node does not start.
    pub fn cuts_damage(&self) -> bool {
        self.recover == DamageChoice::Truncate
    }

    /// The port that plain clients are told: the one for TLS if there is no other.
    pub fn client_port(&self) -> u16 {
        if self.resp_port == 0 { self.tls_port } else { self.resp_port }
    }

    /// The port that HTTP clients are told: the one for HTTPS if there is no other.
    pub fn announced_http_port(&self) -> u16 {
        if self.has_only_https() { self.http_tls_port } else { self.http_port }
    }

    /// Whether HTTP is served over TLS alone.
    pub fn has_only_https(&self) -> bool {
        self.http_port == 0 && self.http_tls_port != 0
    }

    /// The port that cluster clients are told. They ask each node for its own keys, while clients of
    /// `resp_port` see the keys of all nodes.
    pub fn cluster_port(&self) -> u16 {
        match self.cluster_client_port {
            Some(0) => self.resp_port,
            Some(port) => port,
            None if self.resp_port == 0 => 0,
            None => self.resp_port.checked_add(10_000).unwrap_or(self.resp_port),
        }
    }

    /// The same for clients over TLS.
    pub fn cluster_tls_port(&self) -> u16 {
        match self.cluster_client_port {
            None if self.tls_port != 0 => {
                self.tls_port.checked_add(10_000).unwrap_or(self.tls_port)
            }
            _ => self.tls_port,
        }
    }

    /// The port of each shard; empty without `--port-per-core`.
    pub fn core_ports(&self, shards: usize) -> Vec<u16> {
        if !self.port_per_core {
            return Vec::new();
        }
        // Nodes on one machine have neighbouring ports for clients: this leaves each of them 100
        // ports, below those that the system gives to outgoing connections.
        let first = self.core_port.unwrap_or(20_000 + self.resp_port % 100 * 100);
        (first..).take(shards).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_follows_the_machine_unless_told() {
        let mut config = Config::default();
        assert_eq!(config.memory_bytes_max(100 << 30, 60 << 30), 60 << 30);
        config.max_memory = MemoryLimit::Percent(50);
        assert_eq!(config.memory_bytes_max(100 << 30, 60 << 30), 50 << 30);
        assert_eq!(config.client_memory_bytes_max(1 << 30, 2 << 30), (1 << 30) / 10);
        assert_eq!(config.client_memory_bytes_max(64 << 20, 2 << 30), 64 << 20);
        assert_eq!(config.client_memory_bytes_max(80 << 20, 128 << 20), 16 << 20);
        assert_eq!(config.client_memory_bytes_max(1 << 40, 1 << 30), 8 << 20);
    }

    #[test]
    fn a_node_is_alone_unless_told_of_others() {
        let mut config = Config::default();
        assert!(!config.is_clustered());
        config.peers = address::parse_peers("a,b:7000").unwrap();
        assert!(config.is_clustered());
        assert_eq!(config.peer_addresses(), ["a:7946", "b:7000"]);
        config.peer_port = Some(0);
        assert!(!config.is_clustered());
    }

    #[test]
    fn nodes_on_one_machine_find_each_other_by_their_urls() {
        let peers = address::parse_peers("http://localhost:8080,http://localhost:8081").unwrap();
        let mut config = Config { peers, ..Config::default() };
        for http_port in [8080, 8081, 3000] {
            config.http_port = http_port;
            assert_eq!(config.peer_port(), http_port + 10_000);
            assert_eq!(config.peer_addresses(), ["localhost:18080", "localhost:18081"]);
        }
        assert_eq!(config.nodes_here(), 3);
        (config.http_port, config.peer_port) = (8080, Some(7000));
        assert_eq!(config.peer_addresses(), ["localhost:7000", "localhost:18081"]);
        config.peers = address::parse_peers("http://a:3001,http://b:3001").unwrap();
        config.peer_port = None;
        assert_eq!(config.peer_addresses(), ["a:7946", "b:7946"]);
    }

    #[test]
    fn neighbours_on_one_machine_share_no_port() {
        let mut config = Config::default();
        assert!(config.core_ports(4).is_empty());
        config.port_per_core = true;
        assert_eq!(config.core_ports(3), [27900, 27901, 27902]);
        config.resp_port = 6380;
        assert_eq!(config.core_ports(1), [28000]);
        config.core_port = Some(settings::CORE_PORT_MAX);
        assert_eq!(config.core_ports(velodrome_tuning::limits::SHARDS_MAX).len(), 256);
    }
}
