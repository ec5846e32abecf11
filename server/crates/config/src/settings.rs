//! The table of all settings, in the sections of `--help`.
//!
//! Flags, environment variables, file keys, `--help` and `--check-config` all come from this table.
//! Each field of `Config` that can be set has exactly one row (each threshold, for `alerts`), and no
//! two rows share a name.

use velodrome_engine::{Codec, Policy};
use velodrome_tuning::limits::SHARDS_MAX;

use super::address::{
    MovingAddress, parse_announce, parse_bind, parse_cores, parse_name, parse_origins, parse_peers,
    parse_port, show_bind, show_peers,
};
use super::choice::{
    self, CertificateUser, ClientCertificates, ClusterMode, CompressionChoice, Consistency,
    DriverChoice, FsyncPolicy, LogFormat, LogLevel, OnUncertain, PrimariesChoice, ReadPreference,
    RecoveryMode, UncleanFailover,
};
use super::events::EventClasses;
use super::kept;
use super::save::SaveRules;
use super::secrets::ClusterSecrets;
use super::setting::{Alias, Kind, Setting, field, plain};
use super::size::{self, MemoryLimit, parse_ms, show_seconds};
use super::thresholds::{parse_fractional_ms, parse_ratio, show_fractional_ms, show_ratio};
use super::tls::TlsProtocols;

/// The kernel's upper limit on the busy-poll timeout.
const BUSY_POLL_US_MAX: u32 = 10_000;
/// The kernel's upper limit on the idle time before a keepalive probe.
const KEEPALIVE_S_MAX: u16 = 32_767;
/// Only the node's own user can connect to its Unix socket.
pub(crate) const SOCKET_MODE_DEFAULT: u32 = 0o600;

/// The headings of `--help` in order, each with its settings.
pub(crate) const HELP_SECTIONS: [(&str, &[Setting]); 10] = [
    ("Network", &NETWORK),
    ("TLS", &TLS),
    ("HTTP", &HTTP),
    ("Clients and authentication", &CLIENTS),
    ("Memory, eviction and compression", &MEMORY),
    ("Bloom filters", &super::bloom::SETTINGS),
    ("CPU and I/O", &CPU),
    ("Cluster and replication", &CLUSTER),
    ("Persistence", &PERSISTENCE),
    ("Logging, alerts and metrics", &OBSERVABILITY),
];

/// All settings with their headings.
pub fn all() -> impl Iterator<Item = (&'static str, &'static Setting)> {
    HELP_SECTIONS.iter().flat_map(|(heading, settings)| settings.iter().map(move |s| (*heading, s)))
}

/// Looks up a setting by flag or file key (with dashes). Also returns the unit that this name
/// implies for a bare number.
pub fn find(name: &str) -> Option<(&'static Setting, &'static str)> {
    all().find_map(|(_, setting)| Some((setting, setting.names().find(|it| it.name == name)?.unit)))
}

/// The setting with this flag, which must exist.
pub(crate) fn named(name: &str) -> &'static Setting {
    find(name).expect("the setting exists").0
}

const NETWORK: [Setting; 10] = [
    Setting::new(
        "bind",
        "ADDR",
        "Comma-separated addresses to listen on; * means all interfaces. Non-loopback addresses \
         require --requirepass or --insecure",
        field!(bind, parse_bind, |it: Vec<_>| show_bind(&it, ",")),
    )
    .kind(Kind::List),
    Setting::new(
        "resp-port",
        "PORT",
        "TCP port for the Redis protocol (RESP); 0 disables it",
        field!(resp_port, parse_port),
    ),
    Setting::new(
        "memcached-port",
        "PORT",
        "TCP port for the memcached protocol; 0 disables it",
        field!(memcached_port, parse_port),
    ),
    Setting::new(
        "memcached-database",
        "N",
        "The only database that memcached clients can reach; the same on every node",
        field!(memcached_database, |text| parse_integer(text, 0, DATABASES_MAX - 1)),
    ),
    Setting::new(
        "memcached-user",
        "NAME",
        "ACL user as whom memcached clients act without logging in, even if there is a password. \
         Anyone who reaches a memcached port then has that user's rights in --memcached-database",
        field!(memcached_user, parse_memcached_user, show_optional),
    ),
    Setting::new(
        "http-port",
        "PORT",
        "TCP port for the REST API, the dashboard and Prometheus metrics (alias: --port); 0 \
         disables it",
        field!(http_port, parse_port),
    )
    .aliases(&[plain("port")])
    .env(&[plain("PORT")]),
    Setting::new(
        "unix-socket",
        "PATH",
        "Also accept Redis clients on this Unix socket",
        field!(unix_socket, path, show_path),
    )
    .aliases(&[plain("unixsocket")]),
    Setting::new(
        "unix-socket-mode",
        "OCTAL",
        "Permissions of the Unix socket, such as 770 to admit its group",
        field!(unix_socket_mode, socket_mode, |mode| format!("{mode:o}")),
    )
    .aliases(&[plain("unixsocketperm")]),
    Setting::new(
        "tcp-keepalive",
        "SECONDS",
        "Send TCP keepalive probes on Redis and memcached connections that have been silent for \
         this long; 0 disables them",
        field!(tcp_keepalive_s, |text| parse_integer(text, 0, KEEPALIVE_S_MAX)),
    ),
    Setting::new(
        "insecure",
        "",
        "Allow listening on non-loopback addresses without a password, like protected-mode no in \
         Redis",
        field!(insecure, parse_bool, show_bool),
    )
    .kind(Kind::Switch),
];

const TLS: [Setting; 10] = [
    Setting::new(
        "tls-port",
        "PORT",
        "TLS port for the Redis protocol; 0 disables it. Add --resp-port 0 to reject plaintext \
         Redis connections",
        field!(tls_port, parse_port),
    ),
    Setting::new(
        "memcached-tls-port",
        "PORT",
        "TLS port for the memcached protocol; 0 disables it",
        field!(memcached_tls_port, parse_port),
    ),
    Setting::new(
        "http-tls-port",
        "PORT",
        "HTTPS port; 0 disables it",
        field!(http_tls_port, parse_port),
    ),
    Setting::new(
        "tls-cert-file",
        "FILE",
        "The node's certificate (PEM), followed by any intermediate certificates. Certificate, \
         key and CA files are reloaded when they change",
        field!(tls.certificate, path, show_path),
    ),
    Setting::new(
        "tls-key-file",
        "FILE",
        "The certificate's private key (PEM, not encrypted)",
        field!(tls.key, path, show_path),
    ),
    Setting::new(
        "tls-ca-cert-file",
        "FILE",
        "CA certificates (PEM) used to verify clients and other nodes",
        field!(tls.ca_certificates, path, show_path),
    ),
    Setting::new(
        "tls-auth-clients",
        "CHOICE",
        "Require client certificates (mutual TLS): yes, no, optional, or auto, which means yes if \
         --tls-ca-cert-file is set",
        field!(tls.auth_clients, |text| auto_or(text, ClientCertificates::parse), show_auto),
    ),
    Setting::new(
        "tls-auth-clients-user",
        "FIELD",
        "Log a client in as the ACL user that its certificate names: CN for the common name, URI \
         for a subject alternative name, or off",
        field!(tls.auth_clients_user, CertificateUser::parse),
    ),
    Setting::new(
        "tls-protocols",
        "LIST",
        "TLS versions to accept: TLSv1.2, TLSv1.3 or both",
        field!(tls.protocols, TlsProtocols::parse, |it| TlsProtocols::name(it).into()),
    ),
    Setting::new(
        "tls-cluster",
        "CHOICE",
        "Use mutual TLS between cluster nodes: yes or no. Every node needs a certificate signed \
         by a CA in --tls-ca-cert-file",
        field!(tls_cluster, parse_bool, show_bool),
    ),
];

const HTTP: [Setting; 4] = [
    Setting::new(
        "cors-origins",
        "ORIGIN",
        "Comma-separated origins allowed to make cross-origin (CORS) requests, such as \
         https://app.example; * allows any",
        field!(cors_origins, parse_origins, |it: Vec<_>| it.join(",")),
    )
    .kind(Kind::List),
    Setting::new(
        "http-rate-max",
        "N",
        "Rate limit in requests per second per client address; 0 means unlimited",
        field!(http_rate_max, |text| parse_integer(text, 0, u32::MAX)),
    ),
    Setting::new(
        "http-body-max",
        "SIZE",
        "Maximum size of an HTTP request body, up to 64mb",
        field!(http_body_max, |text| size_between(text, 1, HTTP_BODY_MAX), size::show),
    ),
    Setting::new(
        "http-probes-only",
        "CHOICE",
        "Serve only health checks and metrics on --http-port: yes, no, or auto, which means yes \
         where that port would bypass client certificates",
        field!(http_probes_only, |text| auto_or(text, parse_bool), |it: Option<bool>| {
            show_auto(it.map(show_bool))
        }),
    ),
];

const CLIENTS: [Setting; 25] = [
    Setting::new(
        "requirepass",
        "PASSWORD",
        "Password of the default user. Prefer the configuration file or VELODROME_REQUIREPASS: the \
         process list shows a flag for an instant, before the node hides it",
        field!(requirepass, password, show_optional),
    )
    .kind(Kind::Secret),
    Setting::new(
        "aclfile",
        "FILE",
        "ACL file with users and their permissions, in the format of ACL LIST. ACL LOAD reloads \
         it and ACL SAVE rewrites it",
        field!(acl_file, path, show_path),
    ),
    Setting::new(
        "acl-pubsub-default",
        "RULE",
        "The pub/sub channels of a new ACL user or selector: resetchannels (none) or allchannels",
        field!(acl_pubsub_default, super::ChannelDefault::parse),
    ),
    Setting::new(
        "acllog-max-len",
        "N",
        "Maximum number of entries in ACL LOG",
        field!(acl_log_entries_max, |text| parse_integer(text, 0, 10_000)),
    ),
    Setting::new(
        "maxclients",
        "N",
        "Maximum number of concurrent client connections, and again of HTTP connections",
        field!(maxclients, |text| parse_integer(text, 1, CLIENTS_MAX)),
    )
    .aliases(&[plain("max-clients")]),
    Setting::new(
        "timeout",
        "SECONDS",
        "Close client connections that have been idle for this long; 0 disables the timeout",
        field!(timeout_ms, |text| parse_ms(text, 1000), show_seconds),
    ),
    Setting::new(
        "client-memory-max",
        "SIZE",
        "Memory limit for all client buffers together; beyond it, the heaviest clients \
         are disconnected if they stall. A size, a percentage of --max-memory such as 10%, or auto for the larger \
         of 64mb and 10%",
        field!(client_memory, client_memory, MemoryLimit::show),
    ),
    Setting::new(
        "client-output-buffer-limit",
        "LIMITS",
        "Unread output at which a client is disconnected, as in Redis: a class (normal or pubsub), \
         a hard limit, a soft limit, and the seconds that the soft limit may be exceeded, such as \
         'pubsub 64mb 16mb 60'. 0 means no limit",
        (
            |c, text| c.output_limits.with(text).map(|limits| c.output_limits = limits),
            |c| c.output_limits.show(),
        ),
    ),
    Setting::new(
        "sentinel-master",
        "NAME",
        "Master name reported to clients that discover their server through Redis Sentinel; the \
         same on every node",
        field!(sentinel_master, parse_name),
    ),
    Setting::new(
        "sentinel-port",
        "PORT",
        "Port on which the node is only a Sentinel, usually 26379. It reports addresses without \
         a password; 0 disables it",
        field!(sentinel_port, parse_port),
    ),
    Setting::new(
        "sentinel-tls-port",
        "PORT",
        "TLS counterpart of --sentinel-port; 0 disables it",
        field!(sentinel_tls_port, parse_port),
    ),
    Setting::new(
        "databases",
        "N",
        "Number of logical databases (SELECT), up to 16",
        field!(databases, |text| parse_integer(text, 1, DATABASES_MAX)),
    ),
    Setting::new(
        "slowlog-log-slower-than",
        "US",
        "Record commands slower than this many microseconds in the slow log (SLOWLOG); 0 records \
         every command, -1 disables it",
        field!(slowlog_slower_than_us, |text| parse_integer(text, -1, i64::MAX)),
    ),
    Setting::new(
        "slowlog-max-len",
        "N",
        "Maximum number of slow log entries",
        field!(slowlog_entries_max, |text| parse_integer(text, 0, SLOWLOG_ENTRIES_MAX)),
    ),
    Setting::new(
        "commandlog-request-larger-than",
        "SIZE",
        "Record commands with a larger request in the command log (COMMANDLOG); -1 disables it",
        field!(large_request_bytes, parse_threshold),
    ),
    Setting::new(
        "commandlog-large-request-max-len",
        "N",
        "Maximum number of entries in the log of large requests",
        field!(large_request_entries_max, |text| parse_integer(text, 0, SLOWLOG_ENTRIES_MAX)),
    ),
    Setting::new(
        "commandlog-reply-larger-than",
        "SIZE",
        "Record commands with a larger reply in the command log (COMMANDLOG); -1 disables it",
        field!(large_reply_bytes, parse_threshold),
    ),
    Setting::new(
        "commandlog-large-reply-max-len",
        "N",
        "Maximum number of entries in the log of large replies",
        field!(large_reply_entries_max, |text| parse_integer(text, 0, SLOWLOG_ENTRIES_MAX)),
    ),
    Setting::new(
        "latency-monitor-threshold",
        "MS",
        "Record commands and event-loop iterations slower than this many milliseconds in the \
         latency monitor (LATENCY); 0 disables it",
        field!(latency_threshold_ms, |text| parse_integer(text, 0, DURATION_MS_MAX)),
    ),
    Setting::new(
        "search-timeout",
        "MS",
        "Fail a search without TIMEOUT after this many milliseconds; 0 means never",
        field!(search_timeout_ms, |text| parse_integer(text, 0, DURATION_MS_MAX)),
    ),
    Setting::new(
        "latency-tracking",
        "yes|no",
        "Report the latency of each command in INFO latencystats and LATENCY HISTOGRAM. The \
         metrics always have it",
        field!(latency_tracking, parse_bool, show_bool),
    ),
    Setting::new(
        "busy-reply-threshold",
        "MS",
        "Reject the commands of Redis clients with BUSY while a script has run for this many \
         milliseconds. With 0, only requests for the script's keys wait, and all others are served",
        field!(busy_reply_threshold_ms, |text| parse_integer(text, 0, u64::MAX)),
    ),
    Setting::new(
        "stream-node-max-entries",
        "N",
        "XADD and XTRIM with ~ remove entries in blocks of at most this many, and of about 4 KiB \
         at most; 0 limits only the size",
        field!(stream_node_entries_max, stream_node_entries),
    ),
    Setting::new(
        "tracking-table-max-keys",
        "N",
        "Maximum number of keys tracked for client-side caching (CLIENT TRACKING); 0 means \
         unlimited. The table never uses more than a quarter of --client-memory-max",
        field!(tracking_keys_max, |text| parse_integer(text, 0, usize::MAX)),
    ),
    Setting::new(
        "notify-keyspace-events",
        "CLASSES",
        "Keyspace notifications to publish over pub/sub, with the same event classes as in Redis; \
         KEA enables the usual set",
        field!(keyspace_events, EventClasses::parse, EventClasses::show),
    ),
];

const MEMORY: [Setting; 12] = [
    Setting::new(
        "max-memory",
        "SIZE",
        "Memory limit for data: a size such as 512mb or 4gb, a percentage of RAM such as 50%, or \
         auto for 60% of RAM and at most 75% of a container's limit",
        field!(max_memory, max_memory, MemoryLimit::show),
    )
    .aliases(&[
        plain("maxmemory"),
        plain("max-size-bytes"),
        plain("max-memory-bytes"),
        Alias { name: "max-memory-mb", unit: "mb" },
    ])
    .env(&[Alias { name: "MAX_MEMORY_MB", unit: "mb" }]),
    Setting::new(
        "max-items",
        "N",
        "Maximum number of keys; 0 means unlimited",
        field!(max_items, max_items, |it: Option<u64>| it.unwrap_or(0).to_string()),
    )
    .aliases(&[plain("capacity"), plain("max-size")])
    .env(&[plain("MAX_SIZE")]),
    Setting::new(
        "eviction",
        "POLICY",
        "Eviction policy once --max-memory or --max-items is reached: auto, lru, lfu, fifo, random, \
         ttl, s3fifo, noeviction, or a Redis maxmemory-policy such as volatile-lru. auto is lru that \
         spares job queues, up to half of the memory",
        (
            |config, text| {
                let is_named = !text.trim().eq_ignore_ascii_case("auto");
                config.eviction = if is_named { choice::policy(text)? } else { Policy::Lru };
                config.is_eviction_named = is_named;
                Ok(())
            },
            |config| if config.spares_queues() { "auto" } else { config.eviction.name() }.into(),
        ),
    )
    .aliases(&[plain("eviction-policy"), plain("maxmemory-policy"), plain("policy")]),
    Setting::new(
        "colocate-databases",
        "LIST",
        "Databases whose keys without a hash tag share one slot, such as 1 for job queues. Their \
         transactions stay fast on any number of nodes, but each has only one shard and one node's memory",
        field!(colocate_databases, kept::parse_databases, kept::show_databases),
    )
    .kind(Kind::List),
    Setting::new(
        "keep-databases",
        "LIST",
        "Databases whose keys are never evicted, such as 1,2 for job queues and sessions. The \
         others are evicted by --eviction",
        field!(keep_databases, kept::parse_databases, kept::show_databases),
    )
    .kind(Kind::List),
    Setting::new(
        "keep-memory-max",
        "SIZE",
        "Memory limit for all --keep-databases together: a size, or a percentage of --max-memory. \
         At the limit their writes get OOM. What they do not use is the cache's",
        field!(keep_memory, kept::parse_limit, MemoryLimit::show),
    ),
    Setting::new(
        "reserve-databases",
        "LIST",
        "Memory below which a database is not evicted, such as 2=25%,3=1gb. Above it, the database is \
         evicted like any other. What it does not use is the others'",
        field!(reserves, crate::reserves::parse, crate::reserves::show),
    )
    .kind(Kind::List),
    Setting::new(
        "default-ttl",
        "SECONDS",
        "TTL of keys that are written without one, except collections and counters in \
         --keep-databases; 0 means no expiry",
        field!(default_ttl_ms, |text| parse_ms(text, 1000), show_seconds),
    )
    .env(&[plain("DEFAULT_TTL")]),
    Setting::new(
        "value-len-max",
        "SIZE",
        "Maximum size of a value, up to 512mb. With a redis.conf the default is 512mb",
        field!(value_len_max, value_len, |len| size::show(len as u64)),
    )
    .aliases(&[plain("proto-max-bulk-len")]),
    Setting::new(
        "compression",
        "CODEC",
        "Codec for values larger than --compression-threshold: lz4 (values up to 1 MiB), zstd (up \
         to 512 KiB), gzip (up to 128 KiB) or none. A value is stored compressed only if that \
         saves at least 12.5%. With dictionary, strings of 64 bytes to 8 KiB are compressed with a \
         trained dictionary instead of being evicted, and longer values with zstd",
        field!(compression, CompressionChoice::parse),
    ),
    Setting::new(
        "compression-level",
        "N",
        "Compression level: 1 to 19 for zstd, 1 to 9 for gzip, or auto for zstd 3 and gzip 6",
        field!(compression_level, compression_level, show_auto),
    ),
    Setting::new(
        "compression-threshold",
        "SIZE",
        "Compress only values larger than this",
        field!(compression_threshold, threshold, |len| size::show(len as u64)),
    ),
];

const CPU: [Setting; 5] = [
    Setting::new(
        "shards",
        "N",
        "Number of shards. Each is one thread that owns a partition of the keyspace; auto starts \
         one per CPU and, on a multi-core host, leaves one CPU free",
        field!(shards, shard_count, show_auto),
    ),
    Setting::new(
        "connection-shards",
        "N",
        "Maximum number of shards that serve client connections; auto uses every shard or, if \
         there are more shards than CPUs, one per CPU",
        field!(connection_shards, shard_count, show_auto),
    ),
    Setting::new(
        "cores",
        "LIST",
        "CPUs to run the shards on, such as 0,2-5; auto uses every CPU available to the process",
        field!(cores, |text| auto_or(text, parse_cores), show_auto),
    )
    .kind(Kind::List),
    Setting::new(
        "driver",
        "NAME",
        "Network I/O backend: io_uring, epoll, or auto for io_uring with a fallback to epoll",
        field!(driver, DriverChoice::parse),
    ),
    Setting::new(
        "busy-poll-us",
        "N",
        "Microseconds that an idle shard busy-polls the NIC before it sleeps, such as 50; 0 \
         disables busy polling. Requires io_uring and Linux 6.9 or later",
        field!(busy_poll_us, |text| parse_integer(text, 0, BUSY_POLL_US_MAX)),
    ),
];

const CLUSTER: [Setting; 22] = [
    Setting::new(
        "peers",
        "LIST",
        "Bootstrap a new cluster from these nodes: comma-separated host or host:port. Every node \
         can use the same list. Nodes on one host can be listed by HTTP URL, such as \
         http://localhost:8080,http://localhost:8081",
        field!(peers, parse_peers, |it: Vec<_>| show_peers(&it)),
    )
    .kind(Kind::List)
    .aliases(&[plain("cache-nodes")])
    .env(&[plain("CACHE_NODES")]),
    Setting::new(
        "join",
        "LIST",
        "Join an existing cluster through these seed nodes: comma-separated host or host:port",
        field!(join, parse_peers, |it: Vec<_>| show_peers(&it)),
    )
    .kind(Kind::List),
    Setting::new(
        "peer-port",
        "PORT",
        "TCP and UDP port for node-to-node traffic, used only with --peers or --join; 0 forces \
         standalone mode. auto is 7946, or --http-port + 10000 if --peers lists local URLs",
        field!(peer_port, |text| auto_or(text, parse_port), show_auto),
    ),
    Setting::new(
        "cluster-secret",
        "SECRET",
        "Shared secret with which cluster nodes authenticate each other",
        field!(cluster_secret, cluster_secret, show_optional),
    )
    .kind(Kind::SecretWithoutFlag),
    Setting::new(
        "cluster-secret-file",
        "PATH",
        "File containing the shared secret with which cluster nodes authenticate each other (or \
         set VELODROME_CLUSTER_SECRET). Required when a cluster node listens on a non-loopback \
         address. It is reloaded when it changes",
        field!(cluster_secret_file, path, show_path),
    ),
    Setting::new(
        "node-id",
        "NAME",
        "Name of this node. In a cluster, the default follows from its peer address, and is kept \
         in its data directory",
        field!(node_id, |text| parse_name(text).map(Some), show_optional),
    )
    .env(&[plain("NODE_ID")]),
    Setting::new(
        "replicas",
        "N",
        "Replication factor: the number of nodes that store each key, including the primary; 1 to \
         7. Read when the cluster is bootstrapped; velodrome cluster replicas changes it later",
        field!(replicas, |text| parse_integer(text, 1, REPLICAS_MAX)),
    ),
    Setting::new(
        "primaries",
        "MODE",
        "together makes one node the primary of all keys while there are no more nodes than \
         replicas; spread gives every node a share, and is the default if the nodes are listed as \
         for another cache, such as by HTTP URL. Read when the cluster is bootstrapped; \
         velodrome cluster primaries changes it later",
        field!(primaries, PrimariesChoice::parse),
    ),
    Setting::new(
        "unclean-failover",
        "MODE",
        "yes serves keys again 30 s after most of their replicas went down, even if that loses \
         acknowledged writes; no waits until these return or are forgotten; auto is yes with \
         --replicas 1 and no persistence",
        field!(unclean_failover, UncleanFailover::parse),
    ),
    Setting::new(
        "consistency",
        "LEVEL",
        "Write consistency: how many replicas, counting the primary, must acknowledge a write \
         before the client gets its reply: one, quorum (a majority) or all",
        field!(consistency, Consistency::parse),
    ),
    Setting::new(
        "min-replicas-to-write",
        "N",
        "Refuse writes with NOREPLICAS while some key has fewer than N live replicas beside its \
         primary. A standalone node has none",
        field!(min_replicas_to_write, |text| parse_integer(text, 0, 1000)),
    )
    .aliases(&[plain("min-slaves-to-write")]),
    Setting::new(
        "read-preference",
        "MODE",
        "Where to serve reads that may be stale (at consistency one, or after READONLY): primary, \
         or nearest to use this node's replica if it has one",
        field!(read_preference, ReadPreference::parse),
    ),
    Setting::new(
        "on-uncertain",
        "ACTION",
        "What a client gets when a failover leaves the outcome of its request unknown: close to \
         close its connection, or error for the error UNCERTAIN",
        field!(on_uncertain, OnUncertain::parse),
    ),
    Setting::new(
        "zone",
        "NAME",
        "Failure domain of this node, such as a rack or an availability zone. Replicas are spread \
         across zones where possible",
        field!(zone, zone, show_optional),
    ),
    Setting::new(
        "announce",
        "HOST[:PORT]",
        "Address to advertise to Redis Cluster and Sentinel clients if they cannot reach the node's \
         own, for example behind Docker or NAT",
        field!(announce, parse_announce, show_optional),
    ),
    Setting::new(
        "moving-address",
        "HOST[:PORT]",
        "Address of the proxy or Service in front of the nodes, where a stopping node sends redis-py \
         and ioredis with a maintenance notification. auto sends redis-py to another node, which \
         it must be able to reach; off closes all connections between commands",
        field!(moving_address, MovingAddress::parse, |it: MovingAddress| it.show()),
    ),
    Setting::new(
        "cluster-mode",
        "MODE",
        "forward serves both Redis Cluster clients and standalone clients, whose requests any \
         node forwards to the key's primary. off rejects Redis Cluster clients",
        field!(cluster_mode, cluster_mode),
    ),
    Setting::new(
        "cluster-port",
        "PORT",
        "Port advertised to Redis Cluster clients, on which a node serves only its own slots. \
         auto is --resp-port + 10000; 0 advertises --resp-port instead",
        field!(cluster_client_port, |text| auto_or(text, parse_port), show_auto),
    ),
    Setting::new(
        "port-per-core",
        "",
        "Give each shard its own port and advertise it to Redis Cluster clients, which avoids \
         forwarding requests between shards",
        field!(port_per_core, parse_bool, show_bool),
    )
    .kind(Kind::Switch),
    Setting::new(
        "core-ports",
        "PORT",
        "First of the consecutive ports used by --port-per-core. auto is 27900 for --resp-port \
         6379, 28000 for 6380, and so on",
        field!(
            core_port,
            |text| auto_or(text, |text| parse_integer(text, 1, CORE_PORT_MAX)),
            show_auto
        ),
    ),
    Setting::new(
        "virtual-nodes",
        "N",
        "Virtual nodes per node on the consistent-hashing ring. Read when the cluster is \
         bootstrapped",
        field!(virtual_nodes, |text| parse_integer(text, 1, VIRTUAL_NODES_MAX)),
    )
    .env(&[plain("VIRTUAL_NODES")]),
    Setting::new(
        "health-check-interval",
        "MS",
        "Interval between failure-detection probes of other nodes. A longer interval delays \
         failover",
        field!(health_check_interval_ms, |text| parse_ms(text, 1)),
    )
    .env(&[plain("HEALTH_CHECK_INTERVAL")]),
];

const PERSISTENCE: [Setting; 6] = [
    Setting::new(
        "data-dir",
        "PATH",
        "Directory for the append-only log, snapshots and cluster state. Only one node can use it \
         at a time",
        field!(data_dir, path, show_path),
    )
    .aliases(&[plain("dir")]),
    Setting::new(
        "appendonly",
        "",
        "Write every change to an append-only log (AOF) in --data-dir, and replay it on restart",
        field!(appendonly, parse_bool, show_bool),
    )
    .kind(Kind::Switch),
    Setting::new(
        "appendfsync",
        "POLICY",
        "When to fsync the append-only log: always (before replying to a write), everysec, or no \
         (left to the operating system)",
        field!(appendfsync, FsyncPolicy::parse),
    ),
    Setting::new(
        "save",
        "RULES",
        "Snapshot schedule as pairs of seconds and changes, such as '3600 1 300 100'; a snapshot \
         is also written on shutdown. Not needed with --appendonly",
        field!(save, SaveRules::parse, |it| SaveRules::show(&it)),
    ),
    Setting::new(
        "stop-writes-on-bgsave-error",
        "yes|no",
        "Refuse writes with MISCONF while the snapshots of --save fail. With a redis.conf the \
         default is yes",
        field!(stop_writes_on_bgsave_error, parse_bool, show_bool),
    ),
    Setting::new(
        "recover",
        "MODE",
        "What to do if the append-only log is corrupt: refuse (do not start) or truncate (discard \
         everything from the first corrupt frame). Cluster nodes always truncate",
        field!(recover, RecoveryMode::parse),
    ),
];

const OBSERVABILITY: [Setting; 12] = [
    Setting::new(
        "log-format",
        "FORMAT",
        "Server log format: pretty, json, or auto for pretty on a terminal and json otherwise",
        field!(log_format, LogFormat::parse),
    ),
    Setting::new(
        "log-level",
        "LEVEL",
        "Server log level: error, warn, info, debug, trace or off",
        field!(log_level, LogLevel::parse),
    ),
    Setting::new(
        "alert-hit-ratio",
        "RATIO",
        "Alert if the hit ratio falls below this value, such as 0.9 or 90%; 0 disables the alert",
        field!(alerts.hit_ratio_permille, parse_ratio, show_ratio),
    ),
    Setting::new(
        "alert-p99-ms",
        "MS",
        "Alert if p99 latency, until replies can be sent, exceeds this many milliseconds; 0 \
         disables the alert",
        field!(alerts.p99_us, parse_fractional_ms, show_fractional_ms),
    ),
    Setting::new(
        "alert-memory",
        "RATIO",
        "Alert if memory usage exceeds this fraction of --max-memory, under noeviction or a \
         volatile-* policy; 0 disables the alert",
        field!(alerts.memory_permille, parse_ratio, show_ratio),
    ),
    Setting::new(
        "alert-node-down",
        "SECONDS",
        "Alert if another node has been down for this long; 0 disables the alert",
        field!(alerts.node_down_ms, |text| parse_ms(text, 1000), show_seconds),
    ),
    Setting::new(
        "alert-rebalance",
        "SECONDS",
        "Alert if rebalancing has been running for this long; 0 disables the alert",
        field!(alerts.rebalance_ms, |text| parse_ms(text, 1000), show_seconds),
    ),
    Setting::new(
        "alert-queue-eviction",
        "yes|no",
        "Alert if keys are evicted while the node is used as a job queue",
        field!(alerts.queue_eviction, parse_bool, show_bool),
    ),
    Setting::new(
        "alert-round-trip-ms",
        "MS",
        "Alert if a round trip to another node takes longer than this; 0 disables the alert",
        field!(alerts.round_trip_us, parse_fractional_ms, show_fractional_ms),
    ),
    Setting::new(
        "alert-disk-write-ms",
        "MS",
        "Alert if writes to the data directory, with their fsync, take longer than this; 0 \
         disables the alert",
        field!(alerts.disk_write_us, parse_fractional_ms, show_fractional_ms),
    ),
    Setting::new(
        "metrics-redis-names",
        "yes|no",
        "Also export metrics under the names used by redis_exporter and memcached_exporter, for \
         existing dashboards",
        field!(metrics_redis_names, parse_bool, show_bool),
    ),
    Setting::new(
        "metrics-key-names",
        "yes|no",
        "Label hot-key metrics with key names; no labels them by rank instead",
        field!(metrics_key_names, parse_bool, show_bool),
    ),
];

/// Parses an integer in `min..=max`.
pub(super) fn parse_integer<N>(text: &str, min: N, max: N) -> Result<N, String>
where
    N: std::str::FromStr + PartialOrd + Copy + std::fmt::Display,
{
    match text.trim().parse::<N>() {
        Ok(number) if number >= min && number <= max => Ok(number),
        _ => Err(format!("'{text}' is invalid: expected an integer from {min} to {max}")),
    }
}

/// Parses a size in `min..=max`.
fn size_between(text: &str, min: u64, max: u64) -> Result<u64, String> {
    match size::parse(text)? {
        bytes if (min..=max).contains(&bytes) => Ok(bytes),
        _ => Err(format!("'{text}' is out of range: expected {min} to {}", size::show(max))),
    }
}

/// Parses the memory limit for data; rejects a limit too small to start a node.
fn max_memory(text: &str) -> Result<MemoryLimit, String> {
    match max_memory_without_minimum(text)? {
        MemoryLimit::Bytes(bytes @ 1..) if bytes < MEMORY_BYTES_MIN => Err(format!(
            "'{text}' is too small: expected at least {}",
            size::show(MEMORY_BYTES_MIN)
        )),
        limit => Ok(limit),
    }
}

/// Parses the memory limit for CONFIG SET. There is no minimum, because test suites set a tiny
/// limit to provoke OOM errors.
pub fn max_memory_without_minimum(text: &str) -> Result<MemoryLimit, String> {
    match MemoryLimit::parse(text)? {
        MemoryLimit::Bytes(bytes) if bytes > MEMORY_BYTES_MAX => {
            Err(format!("'{text}' is too large: expected at most 64tb"))
        }
        limit => Ok(limit),
    }
}

/// Parses the limit for client buffers. 0 is what CONFIG GET reports for `auto`.
fn client_memory(text: &str) -> Result<MemoryLimit, String> {
    match MemoryLimit::parse(text)? {
        MemoryLimit::Bytes(0) => Ok(MemoryLimit::Auto),
        limit => Ok(limit),
    }
}

fn shard_count(text: &str) -> Result<Option<usize>, String> {
    auto_or(text, |text| parse_integer(text, 1, SHARDS_MAX))
}

fn max_items(text: &str) -> Result<Option<u64>, String> {
    parse_integer(text, 0, u64::MAX).map(|count| (count > 0).then_some(count))
}

fn stream_node_entries(text: &str) -> Result<u16, String> {
    parse_integer(text, 0, u64::MAX).map(|entries| entries.try_into().unwrap_or(u16::MAX))
}

/// Parses `value-len-max` (Redis's `proto-max-bulk-len`).
fn value_len(text: &str) -> Result<usize, String> {
    size_between(text, 1, VALUE_LEN_MAX).map(|len| len as usize)
}

/// Parses a compression level. `rules` checks that the chosen codec supports it.
pub(super) fn compression_level(text: &str) -> Result<Option<u8>, String> {
    auto_or(text, |text| parse_integer(text, 1, *Codec::ZSTD_LEVELS.end()))
}

/// Parses the size above which values are compressed.
pub(super) fn threshold(text: &str) -> Result<usize, String> {
    size_between(text, 0, VALUE_LEN_MAX).map(|len| len as usize)
}

/// Returns `None` for `auto`, and parses anything else with `parse`.
fn auto_or<T>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text.trim().eq_ignore_ascii_case("auto") { Ok(None) } else { parse(text).map(Some) }
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err(format!("'{text}' is invalid: expected yes or no")),
    }
}

/// Parses `requirepass`; an empty string means no password.
pub(super) fn password(text: &str) -> Result<Option<String>, String> {
    if text.len() > PASSWORD_LEN_MAX {
        return Err(format!("the password is longer than {PASSWORD_LEN_MAX} bytes"));
    }
    // Bytes that are not UTF-8 have all become this character, so no client could send the password.
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err("the password is not valid UTF-8".into());
    }
    Ok(Some(text.to_string()).filter(|text| !text.is_empty()))
}

/// Parses the cluster secret, or those of a rotation.
pub(super) fn cluster_secret(text: &str) -> Result<Option<String>, String> {
    match text.trim() {
        "" => Ok(None),
        text => ClusterSecrets::of(text).check().map(|()| Some(text.into())),
    }
}

/// Parses the cluster mode. `emulated` is accepted as an alias of `forward`.
fn cluster_mode(text: &str) -> Result<ClusterMode, String> {
    match text.trim().eq_ignore_ascii_case("emulated") {
        true => Ok(ClusterMode::Forward),
        false => ClusterMode::parse(text),
    }
}

/// Parses permission bits. As in Redis, 0 means the default.
fn socket_mode(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text.trim().trim_start_matches("0o"), 8) {
        Ok(0) => Ok(SOCKET_MODE_DEFAULT),
        Ok(mode @ ..=0o777) => Ok(mode),
        _ => Err(format!("'{text}' is invalid: expected octal permissions, such as 770")),
    }
}

fn zone(text: &str) -> Result<Option<String>, String> {
    if text.trim().is_empty() { Ok(None) } else { parse_name(text).map(Some) }
}

fn path(text: &str) -> Result<Option<std::path::PathBuf>, String> {
    if text.contains('\0') {
        return Err("a path must not contain a NUL byte".into());
    }
    Ok(Some(std::path::PathBuf::from(text)).filter(|path| !path.as_os_str().is_empty()))
}

pub(super) fn show_bool(is_on: bool) -> String {
    if is_on { "yes" } else { "no" }.into()
}

fn show_auto(value: Option<impl ToString>) -> String {
    value.map_or("auto".into(), |value| value.to_string())
}

fn show_optional(value: Option<impl ToString>) -> String {
    value.as_ref().map(ToString::to_string).unwrap_or_default()
}

fn show_path(path: Option<std::path::PathBuf>) -> String {
    show_optional(path.as_deref().map(std::path::Path::display))
}

/// Maximum number of databases (`SELECT n`).
pub const DATABASES_MAX: u8 = velodrome_engine::DATABASES_MAX as u8;
/// Upper bound for `maxclients`.
pub const CLIENTS_MAX: usize = 1_000_000;
/// Minimum memory limit, in bytes. Start-up also checks that each shard gets at least 2 MiB.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Maximum memory limit, in bytes (64 TiB). Anything larger is a typo.
pub const MEMORY_BYTES_MAX: u64 = 1 << 46;
/// Upper bound for `value-len-max`, in bytes.
pub const VALUE_LEN_MAX: u64 = 512 << 20;
/// Upper bound for `http-body-max`, in bytes. Request bodies are buffered in memory.
const HTTP_BODY_MAX: u64 = 64 << 20;
/// Default limit on the length of a value, in bytes.
pub const VALUE_LEN_DEFAULT: u64 = 64 << 20;
/// Default length above which values are compressed, in bytes.
pub const COMPRESSION_THRESHOLD_DEFAULT: usize = 1 << 10;
/// Default Zstandard level.
pub const ZSTD_LEVEL_DEFAULT: u8 = 3;
/// Default gzip level.
pub const GZIP_LEVEL_DEFAULT: u8 = 6;
/// Maximum number of virtual nodes per node.
pub const VIRTUAL_NODES_MAX: u32 = velodrome_ring::limits::VIRTUAL_NODES_MAX;
/// Maximum TTL, timeout or interval, in milliseconds (100 years).
pub const DURATION_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;
/// Upper bound for `slowlog-max-len`.
pub const SLOWLOG_ENTRIES_MAX: usize = 100_000;
/// Maximum number of bind addresses.
pub const BIND_ADDRESSES_MAX: usize = 16;
/// Maximum number of peers.
pub const PEERS_MAX: usize = 1024;
/// Maximum length of a host name, in bytes.
pub const HOST_LEN_MAX: usize = 255;
/// Maximum replication factor.
pub const REPLICAS_MAX: usize = 7;
/// Upper bound for `core-ports`, so that every shard's port fits in 16 bits.
pub const CORE_PORT_MAX: u16 = u16::MAX - SHARDS_MAX as u16;
/// Minimum length of the cluster secret, in bytes.
pub const SECRET_LEN_MIN: usize = 16;
/// Maximum length of a node or zone name, in bytes.
pub const NODE_ID_LEN_MAX: usize = 64;
/// Maximum length of a password, in bytes.
pub const PASSWORD_LEN_MAX: usize = 512;
/// Maximum size of a configuration file, in bytes.
pub const FILE_LEN_MAX: usize = 1 << 20;
/// Maximum edit distance at which a known name is suggested for an unknown one.
pub const SUGGESTION_DISTANCE_MAX: usize = 3;

/// Parses a size, or -1 for none.
fn parse_threshold(text: &str) -> Result<i64, String> {
    if text.trim() == "-1" {
        Ok(-1)
    } else {
        size::parse(text).map(|bytes| bytes.try_into().unwrap_or(i64::MAX))
    }
}

fn parse_memcached_user(text: &str) -> Result<Option<String>, String> {
    match text.trim() {
        "default" => {
            Err("the user default would open everything: create one for these clients".into())
        }
        name => Ok((!name.is_empty()).then(|| name.into())),
    }
}
