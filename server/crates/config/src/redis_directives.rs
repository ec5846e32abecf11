//! The directives of Redis 8.8, Valkey 9.1 and their predecessors that have no equivalent setting.
//!
//! A directive that is neither here nor in `redis_names` is judged by `unknown`. So one of a later release
//! needs a row only if that judgement would be wrong.

use super::rules::Requirement;

/// Directives that do not affect safety, data or what clients can rely on.
const WITHOUT_EFFECT: [&str; 9] = [
    // Encodings and memory management.
    "active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us
     active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower
     active-defrag-threshold-upper active-expire-effort activerehashing array-slice-size
     array-sparse-kmax array-sparse-kmin disable-thp hash-max-listpack-entries
     hash-max-listpack-value hash-max-ziplist-entries hash-max-ziplist-value hash-seed
     hll-sparse-max-bytes jemalloc-bg-thread lazyexpire-nested-arbitrary-keys lazyfree-lazy-eviction
     lazyfree-lazy-expire lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush
     lfu-decay-time lfu-log-factor list-compress-depth list-max-listpack-size
     list-max-ziplist-entries list-max-ziplist-size list-max-ziplist-value
     maxmemory-eviction-tenacity set-max-intset-entries set-max-listpack-entries
     set-max-listpack-value stream-node-max-bytes zset-max-listpack-entries zset-max-listpack-value
     zset-max-ziplist-entries zset-max-ziplist-value",
    // Threads and I/O. `io-threads` is like `shards`, which is better derived from the host.
    "aof-rewrite-cpulist aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist bio-cpulist bio_cpulist
     dynamic-hz events-per-io-thread io-threads io-threads-always-active io-threads-do-reads
     lookahead max-new-connections-per-cycle max-new-tls-connections-per-cycle
     min-io-threads-avoid-copy-reply min-string-size-avoid-copy-reply
     min-string-size-avoid-copy-reply-threaded mptcp prefetch-batch-max-size rdma-bind
     rdma-completion-vector rdma-rx-size server-cpulist server_cpulist
     vset-force-single-threaded-execution",
    // The process, its log and its statistics.
    "always-show-logo crash-log-enabled crash-memcheck-enabled
     extended-redis-compatibility hide-user-data-from-log ignore-warnings key-memory-histograms
     latency-tracking-info-percentiles log-timestamp-format oom-score-adj
     oom-score-adj-values pidfile proc-title-template set-proc-title shutdown-timeout
     slowlog-entry-max-argc slowlog-entry-max-string-len syslog-enabled syslog-facility syslog-ident",
    // How Redis writes and checks its own files.
    "aof-disable-auto-gc aof-integrity-check aof-load-corrupt-tail-max-size
     aof-offload-write-timeout aof-replication-offset aof-rewrite-incremental-fsync
     aof-timestamp-enabled aof-use-rdb-preamble auto-aof-rewrite-min-size auto-aof-rewrite-percentage
     loading-process-events-interval-bytes no-appendfsync-on-rewrite rdb-del-sync-files
     rdb-save-incremental-fsync rdb-version-check rdbchecksum rdbcompression sanitize-dump-payload",
    // They tune Redis's replication. `replicaof` stops the start.
    "dual-channel-replication-enabled lua-replicate-commands masterauth masteruser
     min-replicas-max-lag min-slaves-max-lag primaryauth primaryuser propagation-error-behavior
     repl-backlog-size repl-backlog-ttl repl-disable-tcp-nodelay repl-diskless-load
     repl-diskless-sync repl-diskless-sync-delay repl-diskless-sync-max-replicas repl-mptcp
     repl-ping-replica-period repl-ping-slave-period repl-rdb-channel repl-timeout replica-announced
     replica-full-sync-buffer-limit replica-ignore-disk-write-errors replica-ignore-maxmemory
     replica-lazy-flush replica-priority replica-serve-stale-data slave-ignore-maxmemory
     slave-lazy-flush slave-priority slave-serve-stale-data",
    // They matter only with `cluster-enabled`, which does too. Redis's `cluster-port` is its bus port.
    "cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down
     cluster-allow-replica-migration cluster-announce-bus-port cluster-announce-human-nodename
     cluster-blacklist-ttl cluster-compatibility-sample-ratio cluster-config-file
     cluster-config-save-behavior cluster-databases cluster-link-sendbuf-limit
     cluster-manual-failover-timeout cluster-message-gossip-perc cluster-migration-barrier
     cluster-node-timeout cluster-ping-interval cluster-port cluster-preferred-endpoint-type
     cluster-replica-no-failover cluster-replica-validity-factor cluster-require-full-coverage
     cluster-slave-no-failover cluster-slave-validity-factor
     cluster-slot-migration-handoff-max-lag-bytes cluster-slot-migration-log-max-len
     cluster-slot-migration-max-archived-tasks cluster-slot-migration-sync-buffer-drain-timeout
     cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled
     slot-migration-max-failover-repl-bytes",
    // Certificates are always reloaded, and key exchange never uses finite fields.
    "tls-auto-reload-interval tls-dh-params-file tls-prefer-server-ciphers tls-session-cache-size
     tls-session-cache-timeout",
    // They guard what a node does not have: DEBUG, MODULE LOAD, and CONFIG SET of `dir`.
    "enable-debug-command enable-module-command enable-protected-configs",
    // For Redis's developers.
    "debug-context enable-debug-assert key-load-delay rdb-key-save-delay req-res-logfile
     use-exit-on-panic watchdog-period",
];

/// Directives that cannot be honoured: their names, the values that are harmless, and the alternative.
const UNSUPPORTED: &[(&[&str], &[&str], &str)] = &[
    (
        &["replicaof", "slaveof"],
        &["", "no one"],
        "a node cannot replicate from a Redis server: import its keys with `velodrome data import`, \
         and set VELODROME_PEERS for replication between nodes",
    ),
    (
        &["cluster-enabled"],
        &["no"],
        "clustering is configured with a peer list: remove this line and set VELODROME_PEERS",
    ),
    (
        &["sentinel"],
        &[],
        "a cluster fails over without Sentinels: for their clients, set sentinel-port and \
         sentinel-master",
    ),
    (
        &["rename-command"],
        &[],
        "commands cannot be renamed: restrict them with ACL rules in an aclfile",
    ),
    (&["user"], &[], "ACL users belong in a separate file: move these lines there and set aclfile"),
    (
        &["loadmodule"],
        &[],
        "modules cannot be loaded, but `MODULE LIST` shows those that are built in: remove this line",
    ),
    (
        &["preload-file"],
        &[""],
        "only the files in dir are loaded: remove this line, and load it with `velodrome data import`",
    ),
    (&["include"], &[], "it works only in a file: move it there"),
    (
        &["tls-ca-cert-dir"],
        &[""],
        "CA directories are not supported: concatenate the files and set tls-ca-cert-file",
    ),
    (
        &["tls-key-file-pass", "tls-client-key-file-pass"],
        &[""],
        "encrypted keys are not supported: decrypt with `openssl pkey`",
    ),
    (
        &["tls-ciphers", "tls-ciphersuites"],
        &[""],
        "the cipher suites are always ECDHE with AES-GCM or ChaCha20-Poly1305: remove this line, and \
         choose the versions with tls-protocols",
    ),
    (&["tls-session-caching"], &["yes"], "TLS sessions can always be resumed: remove this line"),
    (
        &["unixsocketgroup"],
        &[""],
        "remove this line, and give the socket's directory that group and the setgid bit",
    ),
    (
        &["socket-mark-id"],
        &["0"],
        "sockets are not marked: match the node's ports, user or control group in the firewall",
    ),
    (&["rdma-port"], &["0"], "RDMA is not supported: clients must use port or tls-port"),
    (&["gopher-enabled"], &["no"], "Gopher is not supported: use the HTTP API"),
    (&["client-default-resp"], &["2"], "clients must ask for RESP3 with HELLO 3"),
    (
        &["client-query-buffer-limit"],
        &["1gb", "1024mb", "1073741824"],
        "limit requests with proto-max-bulk-len, and client buffers with maxmemory-clients",
    ),
    (
        &["shutdown-on-sigint", "shutdown-on-sigterm"],
        &["default", "now", "failover"],
        "a signal acts like SHUTDOWN: set save for a snapshot at every stop, or send SHUTDOWN with \
         these options",
    ),
    (
        &["aof-load-truncated"],
        &["yes"],
        "an incomplete last write is always dropped: remove this line; other damage stops the start",
    ),
    (
        &["import-mode"],
        &["no"],
        "keys always expire: remove this line, and copy keys with `velodrome data import`",
    ),
    (
        &["locale-collate"],
        &["", "c", "c.utf-8", "c.utf8", "posix"],
        "SORT and scripts compare strings by their bytes: remove this line, and sort in the client",
    ),
    (
        &["lua-enable-deprecated-api", "lua-enable-insecure-api"],
        &["no"],
        "scripts never have getfenv, setfenv and newproxy: remove this line, and those calls",
    ),
    (
        &["stream-idmp-duration", "stream-idmp-maxsize"],
        &["100"],
        "the default is always 100: set it for each stream with XCFGSET",
    ),
];

/// Directives that matter only in a cluster, with what they then require unless they are off.
const FOR_CLUSTERS: &[(&[&str], Requirement)] = &[
    (&["tls-replication"], Requirement::ClusterTls),
    (
        &["tls-client-cert-file", "tls-client-key-file"],
        Requirement::Standalone("nodes present tls-cert-file to each other: remove this line"),
    ),
    (
        &["bind-source-addr"],
        Requirement::Standalone("the routing table chooses the source address: remove this line"),
    ),
    (
        &[
            "cluster-announce-client-ipv4",
            "cluster-announce-client-ipv6",
            "cluster-announce-client-port",
            "cluster-announce-client-tls-port",
            "cluster-announce-hostname",
            "cluster-announce-ip",
            "cluster-announce-port",
            "cluster-announce-tls-port",
            "replica-announce-ip",
            "replica-announce-port",
            "slave-announce-ip",
            "slave-announce-port",
        ],
        Requirement::Announce,
    ),
];

/// How a Redis directive is translated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Translation {
    /// Sets the named setting to this value.
    Sets(&'static str, String),
    /// Accepted if the configuration meets this requirement, but has no effect.
    Ignored(Option<Requirement>),
    /// Cannot be honoured, for this reason.
    Rejected(String),
    /// Neither a known directive nor one of our settings.
    Unknown,
}

/// The verdict on a directive with these values; `None` if it is not listed here.
pub(crate) fn verdict(name: &str, words: &[String]) -> Option<Translation> {
    let text = words.join(" ").to_ascii_lowercase();
    if let Some((_, harmless, advice)) = UNSUPPORTED.iter().find(|it| it.0.contains(&name))
        && !harmless.contains(&&*text)
    {
        return Some(Translation::Rejected((*advice).into()));
    }
    let is_on = !["", "0", "no"].contains(&&*text);
    let requirement = FOR_CLUSTERS.iter().find(|it| is_on && it.0.contains(&name)).map(|it| it.1);
    names().any(|it| it == name).then_some(Translation::Ignored(requirement))
}

/// The names of all directives that are listed here.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let listed = UNSUPPORTED.iter().map(|it| it.0).chain(FOR_CLUSTERS.iter().map(|it| it.0));
    WITHOUT_EFFECT.into_iter().flat_map(str::split_whitespace).chain(listed.flatten().copied())
}
