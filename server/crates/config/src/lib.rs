//! The configuration of a node.
//!
//! Flags override the environment, which overrides the file, which overrides the defaults. A loaded
//! configuration has passed every check that does not depend on the host. Only
//! `Config::load_from_process`, `Config::from_environment`, `ClusterSecrets::read`, `rewrite_file` and a
//! switch for tests use the process's state and files; everything else takes them as arguments.
//!
//! A new setting is a field of `Config` and a row in `settings.rs`, from which its flag, variable,
//! file key and help derive. For `CONFIG SET`, add a row to `redis_names.rs` and apply the change
//! in the server's `admin/settings.rs`. If it governs the keyspace, list it in `cluster_wide.rs`.
//! Then regenerate the reference.

mod address;
mod args;
mod bloom;
mod choice;
pub mod cluster_wide;
mod error;
mod events;
mod file;
pub mod human;
mod inert;
pub mod kept;
mod key_words;
mod load;
mod memcached_flags;
mod output_limits;
mod ports;
mod redis_conf;
mod redis_directives;
mod redis_files;
pub mod redis_names;
mod reserves;
pub mod retention;
mod rewrite;
pub mod rules;
mod save;
mod secrets;
mod sections;
mod setting;
pub mod settings;
pub mod size;
mod thresholds;
mod tls;
mod unknown;
pub mod version;

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use velodrome_engine::limits::DICTIONARY_VALUE_BYTES_MAX;
use velodrome_engine::{Codec, Compression, DatabaseSet, DictionaryMode};

pub use address::{ANY_ORIGIN, Address, MovingAddress, parse_bind, parse_peers, show_peers};
pub use bloom::BloomConfig;
pub use choice::{
    CertificateUser, ChannelDefault, ClientCertificates, ClusterMode, CompressionChoice,
    Consistency, DriverChoice, FsyncPolicy, LogFormat, LogLevel, OnUncertain, PrimariesChoice,
    ReadPreference, RecoveryMode, UncleanFailover,
};
pub use error::{ConfigError, Origin, distance, nearest};
pub use events::EventClasses;
pub use inert::InertValues;
pub use load::{Action, FORBID_ROUTES_VAR, INVITATION_VAR, Loaded, RENAMED_VAR};
pub use output_limits::{OutputLimit, OutputLimits};
pub use ports::LoopbackPorts;
pub use redis_files::RedisFiles;
pub use rewrite::rewrite_file;
pub use save::{SaveRule, SaveRules};
pub use secrets::ClusterSecrets;
pub use settings::DATABASES_MAX;
pub use size::MemoryLimit;
pub use thresholds::Thresholds;
pub use tls::{TlsFiles, TlsProtocols};

/// Memory reserved for the process itself and for the kernel's socket buffers.
pub const RESERVE_BYTES: u64 = 32 << 20;

/// The default peer port.
const PEER_PORT: u16 = 7946;

/// Derives a node's peer port from its HTTP port.
const fn peer_port_from_http(http_port: u16) -> u16 {
    match http_port.checked_add(10_000) {
        Some(port) => port,
        None => http_port - 10_000,
    }
}

/// All settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Number of shards; `None` derives it from the available CPUs.
    pub shards: Option<usize>,
    /// Maximum number of shards that are given connections; `None` means one per CPU.
    pub connection_shards: Option<usize>,
    /// The shards' CPUs in `CpuSet` notation; `None` means every CPU available to the process.
    pub cores: Option<String>,
    /// The network I/O backend.
    pub driver: DriverChoice,
    /// How long an idle shard busy-polls the NIC before it sleeps; 0 disables busy polling.
    pub busy_poll_us: u32,

    /// Addresses to listen on; never empty. See `addresses_of`.
    pub bind: Vec<IpAddr>,
    /// The ports to which `bind` does not apply.
    pub loopback_ports: LoopbackPorts,
    /// RESP port; 0 disables it.
    pub resp_port: u16,
    /// memcached port; 0 disables it.
    pub memcached_port: u16,
    /// HTTP port; 0 disables it.
    pub http_port: u16,
    /// TLS port for RESP; 0 disables it.
    pub tls_port: u16,
    /// TLS port for memcached; 0 disables it.
    pub memcached_tls_port: u16,
    /// HTTPS port; 0 disables it.
    pub http_tls_port: u16,
    /// Whether node-to-node traffic uses TLS.
    pub tls_cluster: bool,
    /// Certificate files, shared by all TLS listeners and by node-to-node TLS.
    pub tls: TlsFiles,
    /// Path of the Unix socket for RESP.
    pub unix_socket: Option<PathBuf>,
    /// Its permission bits.
    pub unix_socket_mode: u32,
    /// Seconds of silence after which a TCP connection is probed; 0 means never.
    pub tcp_keepalive_s: u16,
    /// Whether non-loopback addresses may be bound without a password.
    pub insecure: bool,

    /// Origins allowed to make CORS requests.
    pub cors_origins: Vec<String>,
    /// Rate limit in HTTP requests per second per client address; 0 means unlimited.
    pub http_rate_max: u32,
    /// Maximum size of an HTTP request body, in bytes.
    pub http_body_max: u64,
    /// `None` means `auto`; see `http_port_serves_only_probes`.
    pub http_probes_only: Option<bool>,

    /// Password of the default user.
    pub requirepass: Option<String>,
    /// Path of the ACL file.
    pub acl_file: Option<PathBuf>,
    /// The channels that a new user or selector may use.
    pub acl_pubsub_default: ChannelDefault,
    /// Maximum number of entries in ACL LOG.
    pub acl_log_entries_max: usize,
    /// Maximum number of concurrent client connections.
    pub maxclients: usize,
    /// Milliseconds after which an idle connection is closed; 0 means never.
    pub timeout_ms: u64,
    /// Limit on the buffers of all connections; see `client_memory_bytes_max`.
    pub client_memory: MemoryLimit,
    /// Limits on one connection's unread output.
    pub output_limits: OutputLimits,
    /// The master name reported to Sentinel clients.
    pub sentinel_master: String,
    /// The port on which the node is only a Sentinel; 0 disables it.
    pub sentinel_port: u16,
    /// The same with TLS.
    pub sentinel_tls_port: u16,
    /// Number of databases for SELECT, 1 to 16.
    pub databases: u8,
    /// Threshold of the slow log in microseconds; 0 logs all commands, -1 none.
    pub slowlog_slower_than_us: i64,
    /// Maximum number of slow log entries.
    pub slowlog_entries_max: usize,
    /// Larger requests go into the command log; -1 disables it.
    pub large_request_bytes: i64,
    /// The maximum length of that log.
    pub large_request_entries_max: usize,
    /// The same for replies.
    pub large_reply_bytes: i64,
    /// The maximum length of that log.
    pub large_reply_entries_max: usize,
    /// The latency monitor records turns and commands that take at least this many milliseconds; 0
    /// disables it.
    pub latency_threshold_ms: u64,
    /// Whether INFO and LATENCY HISTOGRAM report the latency of each command.
    pub latency_tracking: bool,
    /// Clients get `BUSY` while a script has run for this many milliseconds; 0 disables that.
    pub busy_reply_threshold_ms: u64,
    /// The time limit of searches without `TIMEOUT`; 0 means none.
    pub search_timeout_ms: u64,
    /// The most entries in a block of approximate stream trimming; 0 means no limit.
    pub stream_node_entries_max: u16,
    /// The properties of Bloom filters that are created without any.
    pub bloom: BloomConfig,
    /// Maximum number of keys in the CLIENT TRACKING table; 0 means unlimited.
    pub tracking_keys_max: usize,
    /// Which keyspace notifications are published.
    pub keyspace_events: EventClasses,

    /// Limit on memory for data; see `memory_bytes_max`.
    pub max_memory: MemoryLimit,
    /// Maximum number of items across all shards of the node.
    pub max_items: Option<u64>,
    /// The eviction policy.
    pub eviction: velodrome_engine::Policy,
    /// Whether that policy was named, unlike `auto`.
    pub is_eviction_named: bool,
    /// The databases whose keys are never evicted.
    pub keep_databases: DatabaseSet,
    /// The databases in which keys without a hash tag share a slot.
    pub colocate_databases: DatabaseSet,
    /// The memory limit of the kept databases; see `kept_bytes_max`.
    pub keep_memory: MemoryLimit,
    /// The memory below which a database is not evicted.
    pub reserves: reserves::Reserves,
    /// The database of the memcached ports.
    pub memcached_database: u8,
    /// As whom their clients act until they log in.
    pub memcached_user: Option<String>,
    /// The compression codec.
    pub compression: CompressionChoice,
    /// The codec's level; `None` means the codec's default.
    pub compression_level: Option<u8>,
    /// Values longer than this are compressed.
    pub compression_threshold: usize,
    /// TTL of items written without one, in milliseconds; 0 means no expiry.
    pub default_ttl_ms: u64,
    /// Maximum size of a value, in bytes.
    pub value_len_max: usize,

    /// The nodes that bootstrap a new cluster; see `peer_addresses`.
    pub peers: Vec<Address>,
    /// Seed nodes of an existing cluster to join; see `join_addresses`.
    pub join: Vec<Address>,
    /// Port for node-to-node traffic; 0 forces standalone mode. See `peer_port`.
    pub peer_port: Option<u16>,
    /// Shared secret with which cluster nodes authenticate each other; see `cluster_secrets`.
    pub cluster_secret: Option<String>,
    /// The file that `cluster_secret` was read from, if any.
    pub cluster_secret_file: Option<PathBuf>,
    /// The node's name.
    pub node_id: Option<String>,
    /// The replication factor, including the primary.
    pub replicas: usize,
    /// Where a new cluster places its primaries.
    pub primaries: PrimariesChoice,
    /// Whether a failover may lose writes rather than wait for nodes that are down.
    pub unclean_failover: UncleanFailover,
    /// How many replicas must acknowledge a write before the client gets its reply.
    pub consistency: Consistency,
    /// Writes are refused while a key has fewer live replicas beside its primary.
    pub min_replicas_to_write: usize,
    /// Where reads at `Consistency::One` are served.
    pub read_preference: ReadPreference,
    /// What a plain client gets when the outcome of its request is unknown.
    pub on_uncertain: OnUncertain,
    /// The failure domain: nodes in one zone are assumed to fail together.
    pub zone: Option<String>,
    /// The address advertised to cluster clients.
    pub announce: Option<Address>,
    /// Where a stopping node sends its clients.
    pub moving_address: MovingAddress,
    /// Whether Redis Cluster clients are supported.
    pub cluster_mode: ClusterMode,
    /// Port for cluster clients; `None` derives it from `resp_port`. See `cluster_port`.
    pub cluster_client_port: Option<u16>,
    /// Whether each shard also listens on its own port; see `core_ports`.
    pub port_per_core: bool,
    /// Shard 0's port; `None` derives it from `resp_port`.
    pub core_port: Option<u16>,
    /// Virtual nodes per node on the consistent-hashing ring.
    pub virtual_nodes: u32,
    /// Milliseconds between health checks of other nodes.
    pub health_check_interval_ms: u64,

    /// Directory for the append-only log, snapshots and cluster state.
    pub data_dir: Option<PathBuf>,
    /// The names of Redis's files in that directory.
    pub redis_files: RedisFiles,
    /// Whether the append-only log is enabled.
    pub appendonly: bool,
    /// The fsync policy of the append-only log.
    pub appendfsync: FsyncPolicy,
    /// The snapshot schedule.
    pub save: SaveRules,
    /// Whether writes are refused while scheduled snapshots fail.
    pub stop_writes_on_bgsave_error: bool,
    /// What to do if the append-only log is corrupt.
    pub recover: RecoveryMode,
    /// The server log's format.
    pub log_format: LogFormat,
    /// The server log's minimum severity.
    pub log_level: LogLevel,
    /// Alert thresholds.
    pub alerts: Thresholds,
    /// Whether `/metrics` also exports the metric names of redis_exporter and memcached_exporter.
    pub metrics_redis_names: bool,
    /// Whether labels in `/metrics` may contain key names.
    pub metrics_key_names: bool,
    /// Redis's parameters without effect.
    pub inert: InertValues,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            shards: None,
            connection_shards: None,
            cores: None,
            driver: DriverChoice::Auto,
            busy_poll_us: 0,
            bind: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
            loopback_ports: LoopbackPorts::default(),
            resp_port: 6379,
            memcached_port: 11211,
            http_port: 8080,
            tls_port: 0,
            memcached_tls_port: 0,
            http_tls_port: 0,
            tls_cluster: false,
            tls: TlsFiles::default(),
            unix_socket: None,
            unix_socket_mode: settings::SOCKET_MODE_DEFAULT,
            tcp_keepalive_s: 300,
            insecure: false,
            cors_origins: Vec::new(),
            http_rate_max: 0,
            http_body_max: 10 << 20,
            http_probes_only: None,
            requirepass: None,
            acl_file: None,
            acl_pubsub_default: ChannelDefault::None,
            acl_log_entries_max: 128,
            maxclients: 10_000,
            timeout_ms: 0,
            client_memory: MemoryLimit::Auto,
            output_limits: OutputLimits::default(),
            sentinel_master: "mymaster".into(),
            sentinel_port: 0,
            sentinel_tls_port: 0,
            databases: settings::DATABASES_MAX,
            slowlog_slower_than_us: 10_000,
            slowlog_entries_max: 128,
            large_request_bytes: 1 << 20,
            large_request_entries_max: 128,
            large_reply_bytes: 1 << 20,
            large_reply_entries_max: 128,
            latency_threshold_ms: 0,
            latency_tracking: true,
            busy_reply_threshold_ms: 0,
            search_timeout_ms: 0,
            stream_node_entries_max: 100,
            bloom: BloomConfig::default(),
            tracking_keys_max: 1_000_000,
            keyspace_events: EventClasses::default(),
            max_memory: MemoryLimit::Auto,
            max_items: None,
            eviction: velodrome_engine::Policy::Lru,
            is_eviction_named: false,
            keep_databases: DatabaseSet::NONE,
            colocate_databases: DatabaseSet::NONE,
            keep_memory: kept::LIMIT_DEFAULT,
            reserves: reserves::Reserves::new(),
            memcached_database: 0,
            memcached_user: None,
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
            primaries: PrimariesChoice::Together,
            unclean_failover: UncleanFailover::Auto,
            consistency: Consistency::Quorum,
            min_replicas_to_write: 0,
            read_preference: ReadPreference::Primary,
            on_uncertain: OnUncertain::Close,
            zone: None,
            announce: None,
            moving_address: MovingAddress::Off,
            cluster_mode: ClusterMode::Forward,
            cluster_client_port: None,
            port_per_core: false,
            core_port: None,
            virtual_nodes: 150,
            health_check_interval_ms: 300,
            data_dir: None,
            redis_files: RedisFiles::default(),
            appendonly: false,
            appendfsync: FsyncPolicy::EverySec,
            save: SaveRules::default(),
            stop_writes_on_bgsave_error: false,
            recover: RecoveryMode::Refuse,
            log_format: LogFormat::Auto,
            log_level: LogLevel::Info,
            alerts: Thresholds::default(),
            metrics_redis_names: true,
            metrics_key_names: true,
            inert: InertValues::default(),
        }
    }
}

impl Config {
    /// The threshold and the maximum length of each command log: slow, large-request and large-reply.
    pub fn command_log_limits(&self) -> [(i64, usize); 3] {
        [
            (self.slowlog_slower_than_us, self.slowlog_entries_max),
            (self.large_request_bytes, self.large_request_entries_max),
            (self.large_reply_bytes, self.large_reply_entries_max),
        ]
    }

    /// The memory limit for data, in bytes. `auto` resolves to `default_bytes`; percentages such as
    /// `50%` are relative to `machine_bytes`.
    pub fn memory_bytes_max(&self, machine_bytes: u64, default_bytes: u64) -> u64 {
        self.max_memory.bytes(machine_bytes).unwrap_or(default_bytes)
    }

    /// Whether new ACL users and selectors may use all channels.
    pub fn grants_channels(&self) -> bool {
        self.acl_pubsub_default == ChannelDefault::All
    }

    /// Whether the policy is `auto`: LRU that spares what job queues are made of.
    pub fn spares_queues(&self) -> bool {
        !self.is_eviction_named && self.eviction == velodrome_engine::Policy::Lru
    }

    /// The compression settings for the engines.
    pub fn compression(&self) -> Compression {
        let level = |default_level| self.compression_level.unwrap_or(default_level);
        let codec = match self.compression {
            CompressionChoice::None => Codec::None,
            CompressionChoice::Lz4 => Codec::Lz4,
            CompressionChoice::Zstd | CompressionChoice::Dictionary => {
                Codec::Zstd(level(settings::ZSTD_LEVEL_DEFAULT))
            }
            CompressionChoice::Gzip => Codec::Gzip(level(settings::GZIP_LEVEL_DEFAULT)),
        };
        let has_dictionary = self.compression == CompressionChoice::Dictionary;
        let threshold_min = if has_dictionary { DICTIONARY_VALUE_BYTES_MAX } else { 0 };
        Compression { codec, threshold_bytes: self.compression_threshold.max(threshold_min) }
    }

    /// When the engines compress short values.
    pub fn dictionary_mode(&self) -> DictionaryMode {
        match self.compression {
            CompressionChoice::Dictionary if std::env::var_os(load::COMPRESS_ALL_VAR).is_some() => {
                DictionaryMode::Always
            }
            CompressionChoice::Dictionary => DictionaryMode::NearLimit,
            _ => DictionaryMode::Off,
        }
    }

    /// The memory limit for all client buffers, given the limit for data (`memory_bytes`) and the
    /// total available to the process (`available_bytes`).
    pub fn client_memory_bytes_max(&self, memory_bytes: u64, available_bytes: u64) -> u64 {
        let remaining_bytes =
            available_bytes.saturating_sub(memory_bytes).saturating_sub(RESERVE_BYTES);
        let auto_bytes = (memory_bytes / 10).max(64 << 20).min(remaining_bytes.max(8 << 20));
        self.client_memory.bytes(memory_bytes).unwrap_or(auto_bytes)
    }

    /// The effective alert thresholds. The memory alert is disabled if the policy can always evict,
    /// because such a cache is expected to be full.
    pub fn alert_thresholds(&self) -> Thresholds {
        let memory_permille =
            if self.eviction.can_reject_writes() { self.alerts.memory_permille } else { 0 };
        Thresholds { memory_permille, ..self.alerts }
    }

    /// Whether the node belongs to a cluster. A standalone node opens no peer port.
    pub fn is_clustered(&self) -> bool {
        self.peer_port != Some(0) && !(self.peers.is_empty() && self.join.is_empty())
    }

    /// The secrets in `cluster_secret`: several during a rotation.
    pub fn cluster_secrets(&self) -> ClusterSecrets {
        ClusterSecrets::of(self.cluster_secret.as_deref().unwrap_or_default())
    }

    /// The port for node-to-node traffic. Nodes on one host that are listed by URL need distinct
    /// peer ports, so each derives it from its HTTP port.
    pub fn peer_port(&self) -> u16 {
        let nodes = || self.peers.iter().chain(&self.join);
        // If the only local URL is this node's own and the rest are remote, the host is not shared.
        let is_only_local_node = nodes().any(|node| !node.is_local())
            && nodes().all(|node| !node.is_local() || node.http_port == Some(self.http_port));
        let shares_host = self.http_port != 0
            && !is_only_local_node
            && nodes().any(|node| node.http_port.is_some());
        match self.peer_port {
            Some(port) => port,
            None if shares_host => peer_port_from_http(self.http_port),
            None => PEER_PORT,
        }
    }

    /// The number of nodes on this host, inferred from the local URLs in `peers` and `join`.
    pub fn local_node_count(&self) -> u64 {
        let nodes = self.peers.iter().chain(&self.join);
        let is_other = |node: &&Address| node.http_port.is_some_and(|port| port != self.http_port);
        1 + nodes.filter(is_other).count() as u64
    }

    /// The peer address at which other nodes on this host reach this node.
    pub fn local_peer_address(&self) -> Address {
        let host = self.bind.iter().find(|ip| ip.is_loopback());
        let host = host.map_or("localhost".into(), IpAddr::to_string);
        Address { host, port: Some(self.peer_port()), http_port: None }
    }

    /// The `HOST:PORT` of another node's peer listener.
    pub fn peer_address(&self, node: &Address) -> String {
        match node.http_port {
            Some(port) if port != self.http_port => node.with_port(peer_port_from_http(port)),
            _ => node.with_port(self.peer_port()),
        }
    }

    /// Whether the node has ports for Redis Cluster clients: as a member of a cluster, or with
    /// `--port-per-core`.
    pub fn advertises_cluster_mode(&self) -> bool {
        self.cluster_mode != ClusterMode::Off && (self.is_clustered() || self.port_per_core)
    }

    /// `--peers` as `HOST:PORT`. The list may include this node.
    pub fn peer_addresses(&self) -> Vec<String> {
        self.peers.iter().map(|peer| self.peer_address(peer)).collect()
    }

    /// `--join` as `HOST:PORT`.
    pub fn join_addresses(&self) -> Vec<String> {
        self.join.iter().map(|node| self.peer_address(node)).collect()
    }

    /// Whether the data is persisted. A cluster node also needs `appendonly` or `save` for that,
    /// because its data directory may be meant for the Raft state only.
    pub fn is_durable(&self) -> bool {
        let is_requested = !self.is_clustered() || self.appendonly || !self.save.0.is_empty();
        self.data_dir.is_some() && is_requested
    }

    /// Whether a corrupt append-only log is truncated at the corruption instead of failing
    /// start-up.
    pub fn truncates_corrupt_aof(&self) -> bool {
        self.recover == RecoveryMode::Truncate
    }

    /// The addresses on which one of the node's ports listens.
    pub fn addresses_of(&self, port: u16) -> Vec<IpAddr> {
        let LoopbackPorts { resp, memcached, http } = self.loopback_ports;
        let is_derived = self.cluster_client_port.is_none() && port == self.cluster_port();
        let is_confined = resp && (port == self.resp_port || is_derived)
            || memcached && port == self.memcached_port
            || http && port == self.http_port;
        if is_confined { ports::loopback_of(&self.bind) } else { self.bind.clone() }
    }

    /// Whether any port for clients uses TLS.
    pub fn has_tls_port(&self) -> bool {
        [self.tls_port, self.memcached_tls_port, self.http_tls_port] != [0; 3]
    }

    /// Whether there are TLS ports, and their clients must present a certificate (mutual TLS).
    pub fn requires_client_certificates(&self) -> bool {
        self.has_tls_port() && self.tls.client_certificates() == ClientCertificates::Yes
    }

    /// Whether the plaintext HTTP port serves only probes and metrics. By default it does where
    /// it would be a way around client certificates.
    pub fn http_port_serves_only_probes(&self) -> bool {
        let is_bypass = self.resp_port == 0 || self.loopback_ports.http;
        self.http_probes_only.unwrap_or(is_bypass && self.requires_client_certificates())
    }

    /// The port advertised to standalone clients: the TLS port if the plaintext port is disabled.
    pub fn client_port(&self) -> u16 {
        if self.resp_port == 0 { self.tls_port } else { self.resp_port }
    }

    /// Whether the node has a Sentinel port, with or without TLS.
    pub fn has_sentinel_port(&self) -> bool {
        self.sentinel_port != 0 || self.sentinel_tls_port != 0
    }

    /// The port advertised to HTTP clients: the HTTPS port if the plaintext port is disabled.
    pub fn announced_http_port(&self) -> u16 {
        if self.has_only_https() { self.http_tls_port } else { self.http_port }
    }

    /// Whether HTTP is served only over TLS.
    pub fn has_only_https(&self) -> bool {
        self.http_port == 0 && self.http_tls_port != 0
    }

    /// The port advertised to cluster clients. On it a node exposes only its own keys, whereas
    /// `resp_port` exposes the whole keyspace.
    pub fn cluster_port(&self) -> u16 {
        match self.cluster_client_port {
            Some(0) => self.resp_port,
            Some(port) => port,
            None if self.resp_port == 0 => 0,
            None => self.resp_port.checked_add(10_000).unwrap_or(self.resp_port),
        }
    }

    /// The TLS counterpart of `cluster_port`.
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
        // Nodes on one host usually have consecutive RESP ports. This gives each of them a block of
        // 100 ports below the ephemeral port range.
        let first = self.core_port.unwrap_or(20_000 + self.resp_port % 100 * 100);
        (first..).take(shards).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limits_default_to_a_fraction_of_ram() {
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
    fn a_node_without_peers_is_standalone() {
        let mut config = Config::default();
        assert!(!config.is_clustered());
        config.peers = address::parse_peers("a,b:7000").unwrap();
        assert!(config.is_clustered());
        assert_eq!(config.peer_addresses(), ["a:7946", "b:7000"]);
        config.peer_port = Some(0);
        assert!(!config.is_clustered());
    }

    #[test]
    fn local_urls_determine_peer_ports() {
        let peers = address::parse_peers("http://localhost:8080,http://localhost:8081").unwrap();
        let mut config = Config { peers, ..Config::default() };
        for http_port in [8080, 8081, 3000] {
            config.http_port = http_port;
            assert_eq!(config.peer_port(), http_port + 10_000);
            assert_eq!(config.peer_addresses(), ["localhost:18080", "localhost:18081"]);
        }
        assert_eq!(config.local_node_count(), 3);
        (config.http_port, config.peer_port) = (8080, Some(7000));
        assert_eq!(config.peer_addresses(), ["localhost:7000", "localhost:18081"]);
        config.peers = address::parse_peers("http://a:3001,http://b:3001").unwrap();
        config.peer_port = None;
        assert_eq!(config.peer_addresses(), ["a:7946", "b:7946"]);
    }

    #[test]
    fn per_shard_ports_of_colocated_nodes_do_not_overlap() {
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
