//! The table of all settings, grouped as in `--help`.
//!
//! Flags, environment variables, file keys, `--help` and `--check-config` all come from this table.
//! Each field of `Config` has exactly one row (each threshold, for `alerts`), and no two rows share a
//! name.

use velodrome_engine::Codec;
use velodrome_tuning::limits::SHARDS_MAX;

use super::address::{
    Address, parse_announce, parse_bind, parse_cores, parse_name, parse_origins, parse_peers,
    parse_port, show_bind, show_peers,
};
use super::choice::{
    self, ClientCertificates, ClusterMode, CompressionChoice, Consistency, DamageChoice,
    DriverChoice, LogFormat, LogLevel, ReadPreference, SyncChoice,
};
use super::events::EventClasses;
use super::save::SaveRules;
use super::setting::{Alias, Kind, Setting, plain};
use super::size::{self, MemoryLimit};
use super::size::{parse_ms, show_seconds};
use super::thresholds::{parse_fine_ms, parse_share, show_fine_ms, show_share};

/// The kernel polls a network card for no longer.
const BUSY_POLL_US_MAX: u32 = 10_000;

/// A heading in `--help` and its settings.
pub type Group = (&'static str, &'static [Setting]);

/// All groups in the order of `--help`.
pub const GROUPS: [Group; 9] = [
    ("Network", &NETWORK),
    ("Encryption", &TLS),
    ("HTTP", &HTTP),
    ("Clients", &CLIENTS),
    ("Memory and items", &MEMORY),
    ("Processors", &PROCESSORS),
    ("Cluster", &CLUSTER),
    ("Files", &FILES),
    ("Logs, alerts and metrics", &LOGS),
];

/// All settings with their headings.
pub fn all() -> impl Iterator<Item = (&'static str, &'static Setting)> {
    GROUPS.iter().flat_map(|(heading, settings)| settings.iter().map(move |s| (*heading, s)))
}

/// The setting with this flag or file key (with dashes), and the unit of its bare numbers.
pub fn find(name: &str) -> Option<(&'static Setting, &'static str)> {
    all().find_map(|(_, setting)| setting.unit_of(name).map(|unit| (setting, unit)))
}

const NETWORK: [Setting; 6] = [
    Setting::new(
        "bind",
        "ADDR",
        "Addresses to listen on, separated by commas; * means all. Addresses other than loopback \
         need --requirepass or --insecure",
        |c, text| parse_bind(text).map(|bind| c.bind = bind),
        |c| show_bind(&c.bind, ","),
    )
    .kind(Kind::List),
    Setting::new(
        "resp-port",
        "PORT",
        "Port for Redis clients; 0 turns it off",
        |c, text| parse_port(text).map(|port| c.resp_port = port),
        |c| c.resp_port.to_string(),
    ),
    Setting::new(
        "memcached-port",
        "PORT",
        "Port for memcached clients; 0 turns it off",
        |c, text| parse_port(text).map(|port| c.memcached_port = port),
        |c| c.memcached_port.to_string(),
    ),
    Setting::new(
        "http-port",
        "PORT",
        "Port for HTTP, dashboard and metrics, also written --port; 0 turns it off",
        |c, text| parse_port(text).map(|port| c.http_port = port),
        |c| c.http_port.to_string(),
    )
    .also(&[plain("port")])
    .env(&[plain("PORT")]),
    Setting::new(
        "unix-socket",
        "PATH",
        "Also listen for Redis clients on this Unix socket, created with mode 0600",
        |c, text| path(text).map(|path| c.unix_socket = path),
        |c| show_path(&c.unix_socket),
    )
    .also(&[plain("unixsocket")]),
    Setting::new(
        "insecure",
        "",
        "Listen on addresses other than loopback although there is no password",
        |c, text| switch(text).map(|on| c.insecure = on),
        |c| if c.insecure { "yes".into() } else { "no".into() },
    )
    .kind(Kind::Switch),
];

const TLS: [Setting; 8] = [
    Setting::new(
        "tls-port",
        "PORT",
        "Port for Redis clients over TLS; 0 turns it off. Set --resp-port 0 to refuse all others",
        |c, text| parse_port(text).map(|port| c.tls_port = port),
        |c| c.tls_port.to_string(),
    ),
    Setting::new(
        "memcached-tls-port",
        "PORT",
        "Port for memcached clients over TLS; 0 turns it off",
        |c, text| parse_port(text).map(|port| c.memcached_tls_port = port),
        |c| c.memcached_tls_port.to_string(),
    ),
    Setting::new(
        "http-tls-port",
        "PORT",
        "Port for HTTPS; 0 turns it off",
        |c, text| parse_port(text).map(|port| c.http_tls_port = port),
        |c| c.http_tls_port.to_string(),
    ),
    Setting::new(
        "tls-cert-file",
        "FILE",
        "Certificate of this node in PEM, followed by those between it and its authority. The node reads \
         it and the files below again when they change",
        |c, text| path(text).map(|path| c.tls.certificate = path),
        |c| show_path(&c.tls.certificate),
    ),
    Setting::new(
        "tls-key-file",
        "FILE",
        "Private key of the certificate in PEM, without a password",
        |c, text| path(text).map(|path| c.tls.key = path),
        |c| show_path(&c.tls.key),
    ),
    Setting::new(
        "tls-ca-cert-file",
        "FILE",
        "Certificates in PEM of the authorities that sign those of clients and other nodes",
        |c, text| path(text).map(|path| c.tls.authorities = path),
        |c| show_path(&c.tls.authorities),
    ),
    Setting::new(
        "tls-auth-clients",
        "CHOICE",
        "Whether clients over TLS must show a certificate: yes, no, optional, or auto for yes with \
         --tls-ca-cert-file",
        |c, text| {
            optional(text, ClientCertificates::parse).map(|choice| c.tls.auth_clients = choice)
        },
        |c| c.tls.auth_clients.map_or("auto", ClientCertificates::name).into(),
    ),
    Setting::new(
        "tls-cluster",
        "CHOICE",
        "yes encrypts what the nodes of a cluster tell each other. All of them need certificates of \
         --tls-ca-cert-file",
        |c, text| switch(text).map(|on| c.tls_cluster = on),
        |c| if c.tls_cluster { "yes".into() } else { "no".into() },
    ),
];

const HTTP: [Setting; 3] = [
    Setting::new(
        "cors-origins",
        "ORIGIN",
        "Websites that may send requests from a browser, such as https://app.example, separated by \
         commas; * allows all",
        |c, text| parse_origins(text).map(|origins| c.cors_origins = origins),
        |c| c.cors_origins.join(","),
    )
    .kind(Kind::List),
    Setting::new(
        "http-rate-max",
        "N",
        "Requests that one address may send in a second; 0 means any number",
        |c, text| count(text, 0, u32::MAX).map(|n| c.http_rate_max = n),
        |c| c.http_rate_max.to_string(),
    ),
    Setting::new(
        "http-body-max",
        "SIZE",
        "Longest body of an HTTP request, at most 64mb",
        |c, text| body_max(text).map(|bytes| c.http_body_max = bytes),
        |c| size::show(c.http_body_max),
    ),
];

const CLIENTS: [Setting; 12] = [
    Setting::new(
        "requirepass",
        "PASSWORD",
        "Password of the default user. Other users of the machine can see the command line, so \
         better set it in the file or in VELODROME_REQUIREPASS",
        |c, text| password(text).map(|password| c.requirepass = password),
        |c| c.requirepass.clone().unwrap_or_default(),
    )
    .kind(Kind::Secret),
    Setting::new(
        "aclfile",
        "FILE",
        "Users and their rights, as ACL LIST shows them. ACL LOAD reads the file again, ACL SAVE writes it",
        |c, text| path(text).map(|path| c.acl_file = path),
        |c| show_path(&c.acl_file),
    ),
    Setting::new(
        "maxclients",
        "N",
        "Most connections at the same time",
        |c, text| count(text, 1, CLIENTS_MAX).map(|n| c.maxclients = n),
        |c| c.maxclients.to_string(),
    )
    .also(&[plain("max-clients")]),
    Setting::new(
        "timeout",
        "SECONDS",
        "Close connections that are idle for this long; 0 never closes them",
        |c, text| parse_ms(text, 1000).map(|ms| c.timeout_ms = ms),
        |c| show_seconds(c.timeout_ms),
    ),
    Setting::new(
        "client-memory-max",
        "SIZE",
        "Memory for the buffers of all connections. When it is used up, clients that neither read nor \
         send are closed. A size, a share of --max-memory such as 10%, or auto for 64mb or 10%, \
         whichever is larger",
        |c, text| MemoryLimit::parse(text).map(|limit| c.client_memory = limit),
        |c| c.client_memory.show(),
    ),
    Setting::new(
        "sentinel-master",
        "NAME",
        "The master's name for clients that look for their server through Sentinel. Most accept any",
        |c, text| parse_name(text).map(|name| c.sentinel_master = name),
        |c| c.sentinel_master.clone(),
    ),
    Setting::new(
        "databases",
        "N",
        "Number of databases for SELECT, at most 16",
        |c, text| count(text, 1, DATABASES_MAX).map(|n| c.databases = n),
        |c| c.databases.to_string(),
    ),
    Setting::new(
        "slowlog-log-slower-than",
        "US",
        "Log commands that take longer than this many microseconds; 0 logs all, -1 none",
        |c, text| count(text, -1, i64::MAX).map(|n| c.slowlog_slower_than_us = n),
        |c| c.slowlog_slower_than_us.to_string(),
    ),
    Setting::new(
        "slowlog-max-len",
        "N",
        "Number of entries in the slow log",
        |c, text| count(text, 0, SLOWLOG_ENTRIES_MAX).map(|n| c.slowlog_entries_max = n),
        |c| c.slowlog_entries_max.to_string(),
    ),
    Setting::new(
        "latency-monitor-threshold",
        "MS",
        "Show commands and turns that take longer than this many milliseconds in LATENCY; 0 shows none",
        |c, text| count(text, 0, DURATION_MS_MAX).map(|n| c.latency_threshold_ms = n),
        |c| c.latency_threshold_ms.to_string(),
    ),
    Setting::new(
        "tracking-table-max-keys",
        "N",
        "Keys whose readers are remembered for CLIENT TRACKING, at most a quarter of --client-memory-max; \
         0 sets no other limit",
        |c, text| count(text, 0, usize::MAX).map(|n| c.tracking_keys_max = n),
        |c| c.tracking_keys_max.to_string(),
    ),
    Setting::new(
        "notify-keyspace-events",
        "LETTERS",
        "Tell subscribers what happens to keys, such as KEA for everything; the letters are those of \
         Redis",
        |c, text| EventClasses::parse(text).map(|classes| c.keyspace_events = classes),
        |c| c.keyspace_events.show(),
    ),
];

const MEMORY: [Setting; 8] = [
    Setting::new(
        "max-memory",
        "SIZE",
        "Memory for data: 512mb, 4gb, a share of the machine such as 50%, or auto for a sensible \
         share",
        |c, text| max_memory(text).map(|limit| c.max_memory = limit),
        |c| c.max_memory.show(),
    )
    .also(&[
        plain("maxmemory"),
        plain("max-size-bytes"),
        plain("max-memory-bytes"),
        Alias { name: "max-memory-mb", unit: "mb" },
    ])
    .env(&[Alias { name: "MAX_MEMORY_MB", unit: "mb" }]),
    Setting::new(
        "max-items",
        "N",
        "Most items to keep; 0 sets no limit",
        |c, text| count(text, 0, u64::MAX).map(|n| c.max_items = Some(n).filter(|n| *n > 0)),
        |c| c.max_items.unwrap_or(0).to_string(),
    )
    .also(&[plain("capacity"), plain("max-size")])
    .env(&[plain("MAX_SIZE")]),
    Setting::new(
        "eviction",
        "POLICY",
        "What to evict when a limit is reached: lru, lfu, fifo, random, ttl, s3fifo, noeviction, or \
         a policy by its Redis name, such as volatile-lru",
        |c, text| choice::policy(text).map(|eviction| c.eviction = eviction),
        |c| c.eviction.name().into(),
    )
    .also(&[plain("eviction-policy"), plain("maxmemory-policy"), plain("policy")]),
    Setting::new(
        "default-ttl",
        "SECONDS",
        "Time to live of items that are written without one; 0 keeps them forever",
        |c, text| parse_ms(text, 1000).map(|ms| c.default_ttl_ms = ms),
        |c| show_seconds(c.default_ttl_ms),
    )
    .env(&[plain("DEFAULT_TTL")]),
    Setting::new(
        "value-len-max",
        "SIZE",
        "Longest value, at most 512mb",
        |c, text| value_len(text).map(|len| c.value_len_max = len),
        |c| size::show(c.value_len_max as u64),
    )
    .also(&[plain("proto-max-bulk-len")]),
    Setting::new(
        "compression",
        "CODEC",
        "Compress values longer than --compression-threshold if that saves an eighth or more: lz4 (up to \
         1 MiB), zstd (up to 512 KiB), gzip (up to 128 KiB) or none",
        |c, text| CompressionChoice::parse(text).map(|codec| c.compression = codec),
        |c| c.compression.name().into(),
    ),
    Setting::new(
        "compression-level",
        "N",
        "Compression level: 1 to 19 for zstd, 1 to 9 for gzip, or auto for 3 and 6",
        |c, text| compression_level(text).map(|level| c.compression_level = level),
        |c| c.compression_level.map_or("auto".into(), |level| level.to_string()),
    ),
    Setting::new(
        "compression-threshold",
        "SIZE",
        "Longest value that is never compressed",
        |c, text| threshold(text).map(|len| c.compression_threshold = len),
        |c| size::show(c.compression_threshold as u64),
    ),
];

const PROCESSORS: [Setting; 4] = [
    Setting::new(
        "shards",
        "N",
        "Number of shards, each with its own thread and data; auto makes one for each CPU but leaves \
         one of several free",
        |c, text| optional(text, |text| count(text, 1, SHARDS_MAX)).map(|n| c.shards = n),
        |c| c.shards.map_or("auto".into(), |n| n.to_string()),
    ),
    Setting::new(
        "cores",
        "LIST",
        "CPUs that run the shards, such as 0,2-5; auto takes all that the process may use",
        |c, text| optional(text, parse_cores).map(|cores| c.cores = cores),
        |c| c.cores.clone().unwrap_or("auto".into()),
    )
    .kind(Kind::List),
    Setting::new(
        "driver",
        "NAME",
        "Kernel interface: io_uring, epoll, or auto for io_uring if the host allows it",
        |c, text| DriverChoice::parse(text).map(|driver| c.driver = driver),
        |c| c.driver.name().into(),
    ),
    Setting::new(
        "busy-poll-us",
        "N",
        "Microseconds for which an idle shard polls the network card before it sleeps, such as 50; \
         0 waits for interrupts. Needs io_uring and Linux 6.9",
        |c, text| count(text, 0, BUSY_POLL_US_MAX).map(|us| c.busy_poll_us = us),
        |c| c.busy_poll_us.to_string(),
    ),
];

const CLUSTER: [Setting; 17] = [
    Setting::new(
        "peers",
        "LIST",
        "The nodes that start a cluster together, as host or host:port, separated by commas. All of them \
         may get the same list. On one machine, such as http://localhost:8080,http://localhost:8081",
        |c, text| parse_peers(text).map(|peers| c.peers = peers),
        |c| show_peers(&c.peers),
    )
    .kind(Kind::List)
    .also(&[plain("cache-nodes")])
    .env(&[plain("CACHE_NODES")]),
    Setting::new(
        "join",
        "LIST",
        "Join a running cluster: one or more of its nodes, as host or host:port",
        |c, text| parse_peers(text).map(|nodes| c.join = nodes),
        |c| show_peers(&c.join),
    )
    .kind(Kind::List),
    Setting::new(
        "peer-port",
        "PORT",
        "Port for the other nodes, TCP and UDP. Not used without --peers or --join; 0 keeps the node \
         alone. auto is 7946, or --http-port plus 10000 if --peers has URLs of this machine",
        |c, text| optional(text, parse_port).map(|port| c.peer_port = port),
        |c| c.peer_port.map_or("auto".into(), |port| port.to_string()),
    ),
    Setting::new(
        "cluster-secret",
        "SECRET",
        "The secret that all nodes of a cluster share",
        |c, text| cluster_secret(text).map(|secret| c.cluster_secret = secret),
        |c| c.cluster_secret.clone().unwrap_or_default(),
    )
    .kind(Kind::SecretWithoutFlag),
    Setting::new(
        "cluster-secret-file",
        "PATH",
        "File with the secret that all nodes of a cluster share. It can also be set in \
         VELODROME_CLUSTER_SECRET. Needed when nodes run on different machines",
        |c, text| path(text).map(|path| c.cluster_secret_file = path),
        |c| show_path(&c.cluster_secret_file),
    ),
    Setting::new(
        "node-id",
        "NAME",
        "Name of this node; by default the node chooses one",
        |c, text| parse_name(text).map(|id| c.node_id = Some(id)),
        |c| c.node_id.clone().unwrap_or_default(),
    )
    .env(&[plain("NODE_ID")]),
    Setting::new(
        "replicas",
        "N",
        "Copies of each key on different nodes, the first one included; 1 to 7. The nodes that start the \
         cluster decide",
        |c, text| count(text, 1, REPLICAS_MAX).map(|n| c.replicas = n),
        |c| c.replicas.to_string(),
    ),
    Setting::new(
        "consistency",
        "LEVEL",
        "How many copies must have a write before it is answered: one, quorum (most of them) or all",
        |c, text| Consistency::parse(text).map(|level| c.consistency = level),
        |c| c.consistency.name().into(),
    ),
    Setting::new(
        "read-preference",
        "WHO",
        "Who answers reads that may be old, which are those at consistency one and after READONLY: the primary, or \
         nearest for this node if it has a copy",
        |c, text| ReadPreference::parse(text).map(|who| c.read_preference = who),
        |c| c.read_preference.name().into(),
    ),
    Setting::new(
        "zone",
        "NAME",
        "Where the node runs, such as a rack or a data centre. Copies are kept in different zones if \
         possible",
        |c, text| zone(text).map(|zone| c.zone = zone),
        |c| c.zone.clone().unwrap_or_default(),
    ),
    Setting::new(
        "announce",
        "HOST[:PORT]",
        "The address that cluster clients are told, if they cannot use the one this node sees, as behind \
         Docker or NAT",
        |c, text| parse_announce(text).map(|address| c.announce = address),
        |c| c.announce.as_ref().map(Address::to_string).unwrap_or_default(),
    ),
    Setting::new(
        "cluster-mode",
        "MODE",
        "forward serves cluster clients and plain ones: any node answers any key. off refuses cluster \
         clients",
        |c, text| cluster_mode(text).map(|mode| c.cluster_mode = mode),
        |c| c.cluster_mode.name().into(),
    ),
    Setting::new(
        "cluster-port",
        "PORT",
        "Port for cluster clients, which ask each node for its own keys. auto is --resp-port plus 10000; 0 \
         sends them to --resp-port",
        |c, text| optional(text, parse_port).map(|port| c.cluster_client_port = port),
        |c| c.cluster_client_port.map_or("auto".into(), |port| port.to_string()),
    ),
    Setting::new(
        "port-per-core",
        "",
        "Give each core a port of its own, which cluster clients use by themselves. Saves the way from \
         core to core",
        |c, text| switch(text).map(|on| c.port_per_core = on),
        |c| if c.port_per_core { "yes".into() } else { "no".into() },
    )
    .kind(Kind::Switch),
    Setting::new(
        "core-ports",
        "FIRST",
        "The first core's port; the others follow. auto takes 27900 for --resp-port 6379, 28000 for 6380, \
         and so on. Needs --port-per-core",
        |c, text| optional(text, |text| count(text, 1, CORE_PORT_MAX)).map(|n| c.core_port = n),
        |c| c.core_port.map_or("auto".into(), |port| port.to_string()),
    ),
    Setting::new(
        "virtual-nodes",
        "N",
        "Points of each node on the ring. The nodes that start the cluster decide",
        |c, text| count(text, 1, VIRTUAL_NODES_MAX).map(|n| c.virtual_nodes = n),
        |c| c.virtual_nodes.to_string(),
    )
    .env(&[plain("VIRTUAL_NODES")]),
    Setting::new(
        "health-check-interval",
        "MS",
        "Time between checks of the other nodes. A longer one notices a dead node later",
        |c, text| parse_ms(text, 1).map(|ms| c.health_check_interval_ms = ms),
        |c| c.health_check_interval_ms.to_string(),
    )
    .env(&[plain("HEALTH_CHECK_INTERVAL")]),
];

const FILES: [Setting; 5] = [
    Setting::new(
        "data-dir",
        "PATH",
        "Directory for files that survive a restart. One node at a time can use it",
        |c, text| path(text).map(|path| c.data_dir = path),
        |c| show_path(&c.data_dir),
    )
    .also(&[plain("dir")]),
    Setting::new(
        "appendonly",
        "",
        "Log all changes in --data-dir, so that a restart brings them back",
        |c, text| switch(text).map(|on| c.appendonly = on),
        |c| if c.appendonly { "yes".into() } else { "no".into() },
    )
    .kind(Kind::Switch),
    Setting::new(
        "appendfsync",
        "WHEN",
        "When changes are on the disk: always (before a write is answered), everysec, or no (when the \
         system wants to)",
        |c, text| SyncChoice::parse(text).map(|sync| c.appendfsync = sync),
        |c| c.appendfsync.name().into(),
    ),
    Setting::new(
        "save",
        "RULES",
        "Write a snapshot after so many seconds with so many changes, such as '3600 1 300 100', and when the \
         node stops. --appendonly needs no rules",
        |c, text| SaveRules::parse(text).map(|rules| c.save = rules),
        |c| c.save.show(),
    ),
    Setting::new(
        "recover",
        "HOW",
        "What to do if the disk has lost a part of the log: refuse to start, or truncate the log there",
        |c, text| DamageChoice::parse(text).map(|how| c.recover = how),
        |c| c.recover.name().into(),
    ),
];

const LOGS: [Setting; 9] = [
    Setting::new(
        "log-format",
        "FORMAT",
        "pretty, json, or auto for pretty on a terminal and JSON otherwise",
        |c, text| LogFormat::parse(text).map(|format| c.log_format = format),
        |c| c.log_format.name().into(),
    ),
    Setting::new(
        "log-level",
        "LEVEL",
        "error, warn, info, debug, trace or off",
        |c, text| LogLevel::parse(text).map(|level| c.log_level = level),
        |c| c.log_level.name().into(),
    ),
    Setting::new(
        "alert-hit-ratio",
        "SHARE",
        "Alert if fewer reads than this find their key, such as 0.9 or 90%; 0 never",
        |c, text| parse_share(text).map(|share| c.alerts.hit_ratio_permille = share),
        |c| show_share(c.alerts.hit_ratio_permille),
    ),
    Setting::new(
        "alert-p99-ms",
        "MS",
        "Alert if one command in a hundred takes longer than this, waiting included; 0 never",
        |c, text| parse_fine_ms(text).map(|us| c.alerts.p99_us = us),
        |c| show_fine_ms(c.alerts.p99_us),
    ),
    Setting::new(
        "alert-memory",
        "SHARE",
        "Alert if more than this share of --max-memory is in use; 0 never",
        |c, text| parse_share(text).map(|share| c.alerts.memory_permille = share),
        |c| show_share(c.alerts.memory_permille),
    ),
    Setting::new(
        "alert-node-down",
        "SECONDS",
        "Alert if another node has been down for this long; 0 never",
        |c, text| parse_ms(text, 1000).map(|ms| c.alerts.node_down_ms = ms),
        |c| show_seconds(c.alerts.node_down_ms),
    ),
    Setting::new(
        "alert-rebalance",
        "SECONDS",
        "Alert if keys have been moving between nodes for this long; 0 never",
        |c, text| parse_ms(text, 1000).map(|ms| c.alerts.rebalance_ms = ms),
        |c| show_seconds(c.alerts.rebalance_ms),
    ),
    Setting::new(
        "metrics-redis-names",
        "YES|NO",
        "Whether /metrics also has the names of redis_exporter and memcached_exporter, for dashboards made \
         for these",
        |c, text| switch(text).map(|on| c.metrics_redis_names = on),
        |c| if c.metrics_redis_names { "yes".into() } else { "no".into() },
    ),
    Setting::new(
        "metrics-key-names",
        "YES|NO",
        "Whether /metrics labels hot keys with their names; otherwise it labels them with their ranks",
        |c, text| switch(text).map(|on| c.metrics_key_names = on),
        |c| if c.metrics_key_names { "yes".into() } else { "no".into() },
    ),
];

/// Reads a whole number from `least` to `most`.
pub(super) fn count<N>(text: &str, least: N, most: N) -> Result<N, String>
where
    N: std::str::FromStr + PartialOrd + Copy + std::fmt::Display,
{
    match text.trim().parse::<N>() {
        Ok(number) if number >= least && number <= most => Ok(number),
        _ => Err(format!("'{text}' is not possible: expected a whole number {least} to {most}")),
    }
}

/// Reads the length of a request's body, which is kept in memory as a whole.
fn body_max(text: &str) -> Result<u64, String> {
    match size::parse(text)? {
        bytes @ 1..=HTTP_BODY_MAX => Ok(bytes),
        _ => Err(format!("'{text}' is not possible: expected 1 to {}", size::show(HTTP_BODY_MAX))),
    }
}

/// Reads the memory limit for data; refuses less than a node needs.
fn max_memory(text: &str) -> Result<MemoryLimit, String> {
    match any_memory(text)? {
        MemoryLimit::Bytes(bytes @ 1..) if bytes < MEMORY_BYTES_MIN => Err(format!(
            "'{text}' is too little: expected {} or more",
            size::show(MEMORY_BYTES_MIN)
        )),
        limit => Ok(limit),
    }
}

/// Reads the memory limit for CONFIG SET. It accepts any size, because test suites set a tiny limit
/// to provoke refused writes.
pub fn any_memory(text: &str) -> Result<MemoryLimit, String> {
    match MemoryLimit::parse(text)? {
        MemoryLimit::Bytes(bytes) if bytes > MEMORY_BYTES_MAX => {
            Err(format!("'{text}' is more than a machine has"))
        }
        limit => Ok(limit),
    }
}

fn value_len(text: &str) -> Result<usize, String> {
    match size::parse(text)? {
        len @ 1..=VALUE_LEN_MAX => Ok(len as usize),
        _ => Err(format!("'{text}' is not possible: expected 1 to {}", size::show(VALUE_LEN_MAX))),
    }
}

/// Reads the level of a codec. Whether the codec has that level is checked by a rule.
pub(super) fn compression_level(text: &str) -> Result<Option<u8>, String> {
    optional(text, |text| count(text, 1, *Codec::ZSTD_LEVELS.end()))
}

/// Reads the length above which values are compressed.
pub(super) fn threshold(text: &str) -> Result<usize, String> {
    match size::parse(text)? {
        len @ 0..=VALUE_LEN_MAX => Ok(len as usize),
        _ => Err(format!("'{text}' is not possible: expected 0 to {}", size::show(VALUE_LEN_MAX))),
    }
}

fn optional<T>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text.trim().eq_ignore_ascii_case("auto") { Ok(None) } else { parse(text).map(Some) }
}

fn switch(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err(format!("'{text}' is not understood: expected yes or no")),
    }
}

pub(super) fn password(text: &str) -> Result<Option<String>, String> {
    if text.len() > PASSWORD_LEN_MAX {
        return Err(format!("the password is longer than {PASSWORD_LEN_MAX} bytes"));
    }
    Ok(Some(text.to_string()).filter(|text| !text.is_empty()))
}

/// Reads the cluster's secret. Who can listen on the network could guess a short one.
pub(super) fn cluster_secret(text: &str) -> Result<Option<String>, String> {
    match text.trim() {
        "" => Ok(None),
        secret if (SECRET_LEN_MIN..=PASSWORD_LEN_MAX).contains(&secret.len()) => {
            Ok(Some(secret.into()))
        }
        _ => Err(format!(
            "the secret must have {SECRET_LEN_MIN} to {PASSWORD_LEN_MAX} bytes: \
             `openssl rand -hex 32` makes a good one"
        )),
    }
}

/// Reads the mode. `emulated` was the name of `forward` for a node alone.
fn cluster_mode(text: &str) -> Result<ClusterMode, String> {
    match text.trim().eq_ignore_ascii_case("emulated") {
        true => Ok(ClusterMode::Forward),
        false => ClusterMode::parse(text),
    }
}

fn zone(text: &str) -> Result<Option<String>, String> {
    if text.trim().is_empty() { Ok(None) } else { parse_name(text).map(Some) }
}

fn path(text: &str) -> Result<Option<std::path::PathBuf>, String> {
    if text.contains('\0') {
        return Err("a path holds no zero byte".into());
    }
    Ok(Some(std::path::PathBuf::from(text)).filter(|path| !path.as_os_str().is_empty()))
}

fn show_path(path: &Option<std::path::PathBuf>) -> String {
    path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
}

/// Most databases (`SELECT n`).
pub const DATABASES_MAX: u8 = velodrome_engine::DATABASES_MAX as u8;
/// Most connections of all clients together.
pub const CLIENTS_MAX: usize = 1_000_000;
/// Smallest memory limit that is accepted, in bytes. Each shard needs 2 MiB and refuses to start
/// with less.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Largest memory limit that is accepted, in bytes (64 TiB). Anything above it is a typo.
pub const MEMORY_BYTES_MAX: u64 = 1 << 46;
/// Longest value that may be configured, in bytes.
pub const VALUE_LEN_MAX: u64 = 512 << 20;
/// Longest body of an HTTP request, bytes.
const HTTP_BODY_MAX: u64 = 64 << 20;
/// Default limit on the length of a value, in bytes.
pub const VALUE_LEN_DEFAULT: u64 = 64 << 20;
/// Default length above which values are compressed, in bytes.
pub const COMPRESSION_THRESHOLD_DEFAULT: usize = 1 << 10;
/// Default level of Zstandard.
pub const ZSTD_LEVEL_DEFAULT: u8 = 3;
/// Default level of gzip.
pub const GZIP_LEVEL_DEFAULT: u8 = 6;
/// Most virtual nodes on the ring for each node.
pub const VIRTUAL_NODES_MAX: u32 = velodrome_ring::limits::VIRTUAL_NODES_MAX;
/// Longest time to live, idle time or interval, in milliseconds (100 years).
pub const DURATION_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;
/// Most entries in the slow log.
pub const SLOWLOG_ENTRIES_MAX: usize = 100_000;
/// Most addresses to listen on.
pub const BIND_ADDRESSES_MAX: usize = 16;
/// Most peers.
pub const PEERS_MAX: usize = 1024;
/// Longest host name, in bytes.
pub const HOST_LEN_MAX: usize = 255;
/// Most copies of a key.
pub const REPLICAS_MAX: usize = 7;
/// Highest port of a first core: the others follow.
pub const CORE_PORT_MAX: u16 = u16::MAX - SHARDS_MAX as u16;
/// Shortest secret of a cluster, in bytes.
pub const SECRET_LEN_MIN: usize = 16;
/// Longest name of a node or a zone, in bytes.
pub const NODE_ID_LEN_MAX: usize = 64;
/// Longest password, in bytes.
pub const PASSWORD_LEN_MAX: usize = 512;
/// Longest configuration file that is read, in bytes.
pub const FILE_LEN_MAX: usize = 1 << 20;
/// Largest edit distance at which a known name is suggested for an unknown one.
pub const SUGGESTION_DISTANCE_MAX: usize = 3;
