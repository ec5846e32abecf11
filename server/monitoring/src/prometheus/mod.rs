//! `/metrics`: the Prometheus exposition, and the same metrics as JSON.
//!
//! Nearly all values come from the gauges that shards publish, so a scrape costs the shards little.
//! Besides Velodrome's own metric names, those of redis_exporter and memcached_exporter are exported so
//! that existing dashboards work. Some of these violate Prometheus naming rules, and
//! `prometheus-client` supports neither summaries nor counters without `_total`, so the format is
//! written by hand.

mod family;
mod http;
mod queues;

use crossbeam_utils::CachePadded;
use serde::Serialize;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use velodrome_config::Config;
use velodrome_metrics::calls::{DELETES, SETS};
use velodrome_metrics::gauges::Gauges;
use velodrome_metrics::gauges::Snapshot;
use velodrome_process::clock::wall_ms;
use velodrome_process::usage::Process;
use velodrome_protocol::REDIS_VERSION;
use velodrome_protocol::command::flags;

use self::family::Kind::{Counter, Gauge, Histogram, Summary};
use self::family::{Family, Kind, Labels};
pub use self::http::HttpCounters;
use self::http::HttpTotals;
use crate::alerts::ClusterHealth;
use crate::by_command::{CommandStats, called_or_rejected};
use crate::queues::Queue;
use crate::sample::MetricsReading;
use crate::sizes::SizingReport;

/// The content type of the text exposition format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What identifies a running node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Identity<'a> {
    /// The node's name in its cluster.
    pub name: &'a str,
    /// 40 hexadecimal digits, random at each start.
    pub run_id: &'a str,
    /// The start time, as Unix time in milliseconds.
    pub started_ms: u64,
    /// The port for Redis clients; 0 if there is none.
    pub resp_port: u16,
    /// The I/O driver in use: io_uring or epoll.
    pub driver: &'a str,
    /// Why the preferred driver is not in use; empty if it is.
    pub driver_fallback_reason: &'a str,
}

/// The inputs of one scrape.
pub struct Scrape<'a> {
    /// The node being scraped.
    pub identity: Identity<'a>,
    /// The published gauges, indexed by shard.
    pub gauges: &'a [CachePadded<Gauges>],
    /// When the TLS certificate expires, as Unix time in seconds.
    pub certificate_expires_s: Option<u64>,
    /// The current settings.
    pub config: &'a Config,
    /// The current metrics of all shards.
    pub reading: &'a MetricsReading,
    /// The cluster as this node sees it.
    pub cluster: &'a ClusterHealth,
    /// The process's resource usage.
    pub process: &'a Process,
    /// The most frequently accessed keys.
    pub hot_keys: &'a [HotKey],
    /// The longest queues that this node is the primary of.
    pub queues: &'a [Queue],
    /// The hit-ratio curve.
    pub sizes: &'a SizingReport,
    /// The HTTP request counters.
    pub http_counters: &'a HttpCounters,
    /// The state of the snapshot and the append-only log.
    pub persistence: PersistenceState,
}

/// The state of the files in the data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct PersistenceState {
    /// When the latest snapshot was written, as Unix time in seconds.
    pub snapshot_at_s: Option<u64>,
    /// The size of the append-only log, if it is enabled.
    pub aof_bytes: Option<u64>,
}

/// A key that receives a disproportionate share of accesses.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct HotKey {
    /// The key's name.
    pub key: String,
    /// The key's database.
    pub db: u64,
    /// Estimated accesses in the last minute.
    pub accesses: u64,
    /// Its share of all accesses, 0 to 1.
    pub share: f64,
}

/// Renders the body of `GET /metrics`.
pub fn text(scrape: &Scrape<'_>) -> String {
    let mut text = String::with_capacity(64 << 10);
    families(scrape).iter().for_each(|family| family.write(&mut text));
    text
}

/// Renders the body of `GET /metrics/json`: a number for each metric or, if it has labels, a list. The
/// legacy fields `cache`, `http`, `system`, `uptime` and `timestamp` are included, and the HTTP totals.
pub fn json(scrape: &Scrape<'_>) -> Value {
    let exported = families(scrape).into_iter().filter(|family| family.kind != Kind::Histogram);
    let mut all: Map<String, Value> =
        exported.map(|family| (family.name.to_owned(), family.json())).collect();
    let cache = all.iter().filter_map(|(name, number)| {
        let name = name.strip_prefix("cache_")?;
        Some((name.trim_end_matches("_total").to_owned(), number.clone()))
    });
    let cache: Map<String, Value> = cache.collect();
    all.insert("cache".to_owned(), cache.into());
    let HttpTotals { requests: count, failed, took_us } = scrape.http_counters.totals();
    let average_ms = took_us as f64 / 1000.0 / count.max(1) as f64;
    let Process { resident_bytes, user_s, system_s, .. } = scrape.process;
    let legacy_fields = [
        ("http", json!({ "count": count, "average_time_ms": average_ms, "errors": failed })),
        (
            "system",
            json!({ "memory_bytes": resident_bytes, "cpu_seconds": user_s + system_s,
                "cores": scrape.gauges.len() }),
        ),
        ("request_count", json!(count)),
        ("error_count", json!(failed)),
        ("avg_response_time_ms", json!(average_ms)),
        ("uptime", json!(uptime_s(scrape))),
        ("timestamp", json!(wall_ms())),
    ];
    all.extend(legacy_fields.map(|(name, values)| (name.to_owned(), values)));
    all.into()
}

/// All Prometheus metric families of one scrape.
fn families(scrape: &Scrape<'_>) -> Vec<Family> {
    let sum = Snapshot::sum(scrape.reading.shards.iter().copied());
    let mut commands: Vec<CommandStats> = called_or_rejected(scrape.gauges).collect();
    let failures = failure_families(scrape, &commands);
    commands.retain(|command| command.calls > 0);
    let mut all = node_families(scrape, &sum);
    all.extend(shard_families(&scrape.reading.shards));
    all.extend(command_families(&sum, &commands));
    all.extend(failures);
    all.extend(scrape.http_counters.families());
    all.extend(queues::families(scrape.queues, scrape.config.metrics_key_names));
    all.extend(legacy_families(scrape, &sum, &commands));
    if scrape.config.metrics_redis_names {
        all.extend(redis_families(scrape, &sum, &commands));
        all.extend(memcached_families(scrape, &sum, &commands));
    }
    all.retain(|family| !family.points.is_empty());
    all
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

fn uptime_s(scrape: &Scrape<'_>) -> f64 {
    (scrape.reading.at_ms.saturating_sub(scrape.identity.started_ms) / 1000) as f64
}

/// One series for database 0 and each non-empty database, labelled with `label(db)`.
fn by_db<'a>(
    values: &'a [u64],
    label: impl Fn(usize) -> String + 'a,
) -> impl Iterator<Item = (Labels, f64)> + 'a {
    let used = values.iter().enumerate().filter(|(db, items)| *db == 0 || **items > 0);
    used.map(move |(db, items)| (vec![("db", label(db))], *items as f64))
}

fn node_families(scrape: &Scrape<'_>, sum: &Snapshot) -> Vec<Family> {
    let Scrape { identity, cluster, reading, .. } = scrape;
    let info = vec![
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("node", identity.name.to_owned()),
        ("driver", identity.driver.to_owned()),
        ("eviction", scrape.config.eviction.name().to_owned()),
    ];
    let hot_keys = scrape.hot_keys.iter().enumerate().map(|(at, hot)| {
        let label = match scrape.config.metrics_key_names {
            true => ("key", hot.key.clone()),
            false => ("rank", (at + 1).to_string()),
        };
        (vec![label, ("db", hot.db.to_string())], hot.share)
    });
    let sizes = (scrape.sizes.doublings())
        .map(|point| (vec![("memory_bytes", point.size.to_string())], f64::from(point.hit_ratio)));
    let one = |name, help, value: u64| Family::one(name, Gauge, help, value as f64);
    vec![
        Family::new(
            "velodrome_info",
            Gauge,
            "Version and configuration of the node, in labels; always 1",
        )
        .with([(info, 1.0)]),
        Family::one(
            "velodrome_uptime_seconds",
            Gauge,
            "Time since the node started",
            uptime_s(scrape),
        ),
        one(
            "velodrome_memory_limit_bytes",
            "Memory limit for the node's data",
            reading.memory_max_bytes,
        ),
        one(
            "velodrome_resident_memory_bytes",
            "Resident memory of the process",
            scrape.process.resident_bytes,
        ),
        Family::new("velodrome_database_items", Gauge, "Items in a database")
            .with(by_db(&sum.keys, |db| db.to_string())),
        Family::new("velodrome_database_expiring_items", Gauge, "Items with a TTL in a database")
            .with(by_db(&sum.expires, |db| db.to_string())),
        one(
            "velodrome_compressed_raw_bytes",
            "Size of compressed values before compression",
            sum.packed_raw_bytes,
        ),
        one(
            "velodrome_compressed_stored_bytes",
            "Size of compressed values as stored",
            sum.packed_stored_bytes,
        ),
        one(
            "velodrome_replication_lag_writes",
            "Writes not yet acknowledged by enough replicas",
            sum.unconfirmed_effects,
        ),
        Family::one(
            "velodrome_replication_lag_seconds",
            Gauge,
            "Age of the oldest write that a replica has not acknowledged",
            sum.replication_lag_ms as f64 / 1000.0,
        ),
        Family::one(
            "velodrome_evicted_queues_total",
            Counter,
            "Lists and streams evicted to free memory",
            sum.evicted_queues as f64,
        ),
        one("velodrome_nodes", "Nodes in the cluster, up or down", cluster.nodes as u64),
        one("velodrome_nodes_down", "Cluster nodes that are down", cluster.down.len() as u64),
        one(
            "velodrome_groups_misplaced",
            "Slot groups waiting to be migrated to another node",
            cluster.misplaced as u64,
        ),
        Family::new(
            "velodrome_certificate_expires_timestamp_seconds",
            Gauge,
            "When the TLS certificate expires, as Unix time in seconds",
        )
        .with(scrape.certificate_expires_s.map(|expires_s| (Vec::new(), expires_s as f64))),
        Family::new(
            "velodrome_hot_key_share",
            Gauge,
            "Fraction of all accesses that go to a hot key, from 0 to 1",
        )
        .with(hot_keys),
        Family::new(
            "velodrome_predicted_hit_ratio",
            Gauge,
            "Predicted hit ratio of recent reads at this memory limit, from 0 to 1",
        )
        .with(sizes),
    ]
}

/// A per-shard metric: name, type, help text and accessor.
type ShardMetric = (&'static str, Kind, &'static str, fn(&Snapshot) -> f64);

const SHARD_METRICS: [ShardMetric; 18] = [
    ("velodrome_commands_total", Counter, "Commands received from a shard's clients", |it| {
        it.commands as f64
    }),
    (
        "velodrome_crossed_commands_total",
        Counter,
        "Commands from a shard's clients that were forwarded to another shard",
        |it| it.crossed as f64,
    ),
    ("velodrome_hits_total", Counter, "Keyspace hits: reads of existing keys", |it| it.hits as f64),
    ("velodrome_misses_total", Counter, "Keyspace misses: reads of missing keys", |it| {
        it.misses as f64
    }),
    ("velodrome_evicted_items_total", Counter, "Items evicted to free memory", |it| {
        it.evicted as f64
    }),
    ("velodrome_expired_items_total", Counter, "Items removed because they expired", |it| {
        it.expired as f64
    }),
    ("velodrome_received_bytes_total", Counter, "Bytes received from clients", |it| {
        it.input_bytes as f64
    }),
    ("velodrome_sent_bytes_total", Counter, "Bytes sent to clients", |it| it.output_bytes as f64),
    ("velodrome_accepted_connections_total", Counter, "Client connections accepted", |it| {
        it.accepted as f64
    }),
    (
        "velodrome_rejected_connections_total",
        Counter,
        "Connections rejected because maxclients was reached",
        |it| it.rejected as f64,
    ),
    ("velodrome_cpu_seconds_total", Counter, "CPU time used by a shard's thread", |it| {
        seconds(it.cpu_us)
    }),
    (
        "velodrome_queued_seconds_total",
        Counter,
        "Time that requests spent queued for a shard",
        |it| seconds(it.queued_us),
    ),
    ("velodrome_connections", Gauge, "Open client connections of a shard", |it| it.sessions as f64),
    ("velodrome_items", Gauge, "Items stored by a shard, including replicas", |it| it.items as f64),
    (
        "velodrome_memory_bytes",
        Gauge,
        "Memory of a shard that counts towards the node's memory limit",
        |it| it.accounted_bytes as f64,
    ),
    ("velodrome_memory_quota_bytes", Gauge, "A shard's share of the node's memory limit", |it| {
        it.quota_bytes as f64
    }),
    ("velodrome_index_bytes", Gauge, "Memory used by a shard's key index", |it| {
        it.index_bytes as f64
    }),
    ("velodrome_client_memory_bytes", Gauge, "Memory used by a shard's client buffers", |it| {
        it.client_bytes as f64
    }),
];

fn shard_families(shards: &[Snapshot]) -> impl Iterator<Item = Family> {
    SHARD_METRICS.into_iter().map(|(name, kind, help, value)| {
        let points = shards.iter().enumerate();
        Family::new(name, kind, help)
            .with(points.map(|(core, it)| (vec![("core", core.to_string())], value(it))))
    })
}

/// Pairs each command with a label that carries its name.
fn by_name<'a>(
    label: &'static str,
    commands: &'a [CommandStats],
) -> impl Iterator<Item = (Labels, &'a CommandStats)> {
    commands.iter().map(move |it| (vec![(label, it.spec.full_name.to_owned())], it))
}

/// Bucket strides: two boundaries per power of two in the overall histograms, one in the per-command
/// histograms.
const STEP_ALL: usize = 2;
const STEP_EACH: usize = 4;

/// Command latency histograms and quantiles, call counts and execution times.
fn command_families(sum: &Snapshot, commands: &[CommandStats]) -> Vec<Family> {
    let executed_s: f64 = commands.iter().map(|it| seconds(it.took_us)).sum();
    let histogram = |name, help| Family::new(name, Histogram, help);
    let mut total = histogram(
        "velodrome_request_duration_seconds",
        "Server-side latency of all commands, including queueing",
    );
    total.add_histogram(&[], &sum.total, executed_s + seconds(sum.queued_us), STEP_ALL, 1e6);
    let mut executed = histogram(
        "velodrome_execution_duration_seconds",
        "Execution time of all commands, excluding queueing",
    );
    executed.add_histogram(&[], &sum.executed, executed_s, STEP_ALL, 1e6);
    let mut each = histogram(
        "velodrome_command_duration_seconds",
        "Server-side latency of a command, including queueing",
    );
    let mut quantiles = Family::new(
        "velodrome_command_latency_seconds",
        Summary,
        "Latency quantiles of a command, including queueing, since startup or CONFIG RESETSTAT",
    );
    for (labels, command) in by_name("command", commands) {
        let sum_s = seconds(command.total.sum_us());
        each.add_histogram(&labels, &command.total, sum_s, STEP_EACH, 1e6);
        quantiles.add_summary(&labels, &command.total, sum_s, &QUANTILES, 1e6);
    }
    let counter = |name, help, value: fn(&CommandStats) -> f64| {
        let points = by_name("command", commands).map(|(labels, it)| (labels, value(it)));
        Family::new(name, Counter, help).with(points)
    };
    vec![
        total,
        executed,
        each,
        quantiles,
        counter("velodrome_command_calls_total", "Calls of a command", |it| it.calls as f64),
        counter(
            "velodrome_command_seconds_total",
            "Total execution time of a command, excluding queueing",
            |it| seconds(it.took_us),
        ),
    ]
}

/// Counters of failed commands, rejected commands and HTTP 5xx responses.
fn failure_families(scrape: &Scrape<'_>, commands: &[CommandStats]) -> [Family; 3] {
    let each = |name, help, value: fn(&CommandStats) -> u64| {
        let points = by_name("command", commands).map(|(labels, it)| (labels, value(it) as f64));
        Family::new(name, Counter, help).with(points)
    };
    [
        each(
            "velodrome_command_failures_total",
            "Calls of a command that were executed and returned an error",
            |it| it.failed,
        ),
        each(
            "velodrome_command_rejections_total",
            "Calls of a command that were rejected before execution",
            |it| it.rejected,
        ),
        Family::one(
            "velodrome_http_failures_total",
            Counter,
            "HTTP responses with a 5xx status",
            scrape.http_counters.totals().failed as f64,
        ),
    ]
}

const QUANTILES: [(&str, f64); 4] =
    [("0.5", 0.5), ("0.95", 0.95), ("0.99", 0.99), ("0.999", 0.999)];
/// The quantile labels that redis_exporter uses.
const REDIS_QUANTILES: [(&str, f64); 3] = [("50", 0.5), ("99", 0.99), ("99.9", 0.999)];

/// Metrics under the names of redis_exporter.
fn redis_families(scrape: &Scrape<'_>, sum: &Snapshot, commands: &[CommandStats]) -> Vec<Family> {
    let Scrape { identity, config, reading, cluster, process, persistence, .. } = scrape;
    let used = sum.accounted_bytes + sum.client_bytes;
    let fragmentation = process.resident_bytes as f64 / used.max(1) as f64;
    let db = |db| format!("db{db}");
    let info = vec![
        ("role", "master".to_owned()),
        ("redis_version", REDIS_VERSION.to_owned()),
        ("redis_mode", "standalone".to_owned()),
        ("os", process.system.clone()),
        ("maxmemory_policy", config.eviction.redis_name().to_owned()),
        ("tcp_port", identity.resp_port.to_string()),
        ("run_id", identity.run_id.to_owned()),
    ];
    let calls = |writes: bool| {
        let matches = |it: &&CommandStats| {
            it.spec.flags.contains(if writes { flags::WRITE } else { flags::READONLY })
        };
        commands.iter().filter(matches).map(|it| it.calls).sum::<u64>() as f64
    };
    let mut quantiles = Family::new(
        "redis_latency_percentiles_usec",
        Summary,
        "Execution time of a command, in microseconds",
    );
    let mut times = Family::new(
        "redis_commands_latencies_usec",
        Histogram,
        "Execution time of a command, in microseconds",
    );
    for (labels, command) in by_name("cmd", commands) {
        let (executed, sum_us) = (&command.executed, command.took_us as f64);
        quantiles.add_summary(&labels, executed, sum_us, &REDIS_QUANTILES, 1.0);
        times.add_histogram(&labels, executed, sum_us, STEP_EACH, 1.0);
    }
    let peers = cluster.nodes.saturating_sub(1 + cluster.down.len());
    let gauge = |name, help, value| Family::one(name, Gauge, help, value);
    let counter = |name, help, value: u64| Family::one(name, Counter, help, value as f64);
    let if_known = |name, help, value: Option<u64>| {
        Family::new(name, Gauge, help).with(value.map(|value| (Vec::new(), value as f64)))
    };
    let each = |name, help, value: fn(&CommandStats) -> f64| {
        let points = by_name("cmd", commands).map(|(labels, it)| (labels, value(it)));
        Family::new(name, Counter, help).with(points)
    };
    vec![
        gauge("redis_up", "Whether the node is up; always 1", 1.0),
        Family::new(
            "redis_instance_info",
            Gauge,
            "Version and configuration of the node, in labels; always 1",
        )
        .with([(info, 1.0)]),
        gauge("redis_uptime_in_seconds", "Time since the node started", uptime_s(scrape)),
        gauge("redis_connected_clients", "Open client connections", sum.sessions as f64),
        gauge("redis_blocked_clients", "Client connections that are blocked", sum.blocked as f64),
        gauge(
            "redis_config_maxclients",
            "Maximum number of client connections",
            config.maxclients as f64,
        ),
        Family::new("redis_db_keys", Gauge, "Items in a database").with(by_db(&sum.keys, db)),
        Family::new("redis_db_keys_expiring", Gauge, "Items with a TTL in a database")
            .with(by_db(&sum.expires, db)),
        gauge(
            "redis_memory_max_bytes",
            "Memory limit for the node's data",
            reading.memory_max_bytes as f64,
        ),
        gauge("redis_memory_used_bytes", "Memory used by data and client buffers", used as f64),
        gauge(
            "redis_memory_used_rss_bytes",
            "Resident memory of the process",
            process.resident_bytes as f64,
        ),
        gauge(
            "redis_mem_fragmentation_ratio",
            "Resident memory divided by used memory",
            fragmentation,
        ),
        gauge(
            "redis_memory_fragmentation_ratio",
            "Resident memory divided by used memory",
            fragmentation,
        ),
        gauge("redis_connected_slaves", "Other cluster nodes that are up", peers as f64),
        gauge(
            "redis_master_repl_offset",
            "Writes that the node has replicated as a primary",
            sum.replicated_effects as f64,
        ),
        if_known(
            "redis_rdb_last_save_timestamp_seconds",
            "When the latest snapshot was written, as Unix time in seconds",
            persistence.snapshot_at_s,
        ),
        if_known(
            "redis_aof_current_size_bytes",
            "Size of the append-only log",
            persistence.aof_bytes,
        ),
        counter("redis_commands_processed_total", "Commands processed by the node", sum.commands),
        counter("redis_keyspace_hits_total", "Keyspace hits: reads of existing keys", sum.hits),
        counter(
            "redis_keyspace_misses_total",
            "Keyspace misses: reads of missing keys",
            sum.misses,
        ),
        counter("redis_evicted_keys_total", "Items evicted to free memory", sum.evicted),
        counter("redis_expired_keys_total", "Items removed because they expired", sum.expired),
        counter("redis_net_input_bytes_total", "Bytes received from clients", sum.input_bytes),
        counter("redis_net_output_bytes_total", "Bytes sent to clients", sum.output_bytes),
        counter(
            "redis_rejected_connections_total",
            "Connections rejected because maxclients was reached",
            sum.rejected,
        ),
        Family::one(
            "redis_total_reads_processed",
            Counter,
            "Read commands processed",
            calls(false),
        ),
        Family::one(
            "redis_total_writes_processed",
            Counter,
            "Write commands processed",
            calls(true),
        ),
        each("redis_commands_total", "Calls of a command", |it| it.calls as f64),
        each(
            "redis_commands_duration_seconds_total",
            "Total execution time of a command, excluding queueing",
            |it| seconds(it.took_us),
        ),
        quantiles,
        times,
    ]
}

/// Metrics under legacy names, for dashboards built for the caches that Velodrome replaces.
fn legacy_families(scrape: &Scrape<'_>, sum: &Snapshot, commands: &[CommandStats]) -> Vec<Family> {
    let calls = |names: &[&str]| {
        commands.iter().filter(|it| names.contains(&it.spec.full_name)).map(|it| it.calls).sum()
    };
    let counter = |name, help, value: u64| Family::one(name, Counter, help, value as f64);
    let gauge = |name, help, value: u64| Family::one(name, Gauge, help, value as f64);
    let (items, used) = (sum.keys.iter().sum(), sum.accounted_bytes);
    let nodes = scrape.cluster.nodes;
    let hit_rate = sum.hits as f64 / (sum.hits + sum.misses).max(1) as f64;
    vec![
        counter("cache_hits_total", "Keyspace hits: reads of existing keys", sum.hits),
        counter("cache_misses_total", "Keyspace misses: reads of missing keys", sum.misses),
        counter("cache_sets_total", "Commands that store values, such as SET", calls(&SETS)),
        counter("cache_deletes_total", "Commands that delete keys, such as DEL", calls(&DELETES)),
        counter("cache_evictions_total", "Items evicted to free memory", sum.evicted),
        counter("cache_expirations_total", "Items removed because they expired", sum.expired),
        gauge("cache_entries_current", "Items stored on the node", items),
        gauge("cache_items_current", "Items stored on the node", items),
        gauge("cache_size_bytes", "Memory used by the node's data", used),
        gauge("cache_memory_bytes", "Memory used by the node's data", used),
        gauge(
            "cache_memory_limit_bytes",
            "Memory limit for the node's data",
            scrape.reading.memory_max_bytes,
        ),
        Family::one(
            "cache_hit_rate",
            Gauge,
            "Keyspace hit ratio of all reads so far, from 0 to 1",
            hit_rate,
        ),
        gauge(
            "cluster_nodes_healthy",
            "Cluster nodes that are up",
            nodes.saturating_sub(scrape.cluster.down.len()) as u64,
        ),
        gauge("cluster_nodes_total", "Nodes in the cluster, up or down", nodes as u64),
        counter(
            "http_requests_total",
            "HTTP requests served",
            scrape.http_counters.totals().requests,
        ),
        gauge(
            "system_memory_bytes",
            "Resident memory of the process",
            scrape.process.resident_bytes,
        ),
    ]
}

/// Metrics under the names of memcached_exporter.
fn memcached_families(
    scrape: &Scrape<'_>,
    sum: &Snapshot,
    commands: &[CommandStats],
) -> Vec<Family> {
    let sets = commands.iter().filter(|it| it.spec.name == "set").map(|it| it.calls).sum();
    let outcome = |(command, status, calls): (&str, &str, u64)| {
        (vec![("command", command.to_owned()), ("status", status.to_owned())], calls as f64)
    };
    let outcomes =
        [("get", "hit", sum.hits), ("get", "miss", sum.misses), ("set", "hit", sets)].map(outcome);
    let gauge = |name, help, value: u64| Family::one(name, Gauge, help, value as f64);
    vec![
        gauge("memcached_up", "Whether the node is up; always 1", 1),
        Family::new("memcached_commands_total", Counter, "Gets and sets, by hit or miss")
            .with(outcomes),
        gauge("memcached_current_items", "Items stored on the node", sum.items),
        gauge("memcached_current_bytes", "Memory used by the node's data", sum.accounted_bytes),
        gauge(
            "memcached_limit_bytes",
            "Memory limit for the node's data",
            scrape.reading.memory_max_bytes,
        ),
        gauge("memcached_current_connections", "Open client connections", sum.sessions),
        Family::one(
            "memcached_items_evicted_total",
            Counter,
            "Items evicted to free memory",
            sum.evicted as f64,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use velodrome_protocol::command::find;

    use super::*;
    use crate::sizes::SizePoint;
    use velodrome_metrics::calls::Calls;
    use velodrome_metrics::command_times::CommandTimes;

    /// Scrapes a two-shard node on which one shard has executed 30 GETs.
    fn scraped(redis_names: bool, inspect: impl FnOnce(&Scrape<'_>)) {
        let gauges: [CachePadded<Gauges>; 2] = Default::default();
        let (mut calls, mut times) = (Calls::default(), CommandTimes::default());
        let get = find(b"get").unwrap();
        (0..30).for_each(|_| calls.count(get));
        calls.rejected(find(b"set"), "NOPERM no");
        times.add(get, 8_000, 2_000, 30);
        let mut busy = Snapshot { commands: 30, hits: 20, misses: 10, ..Snapshot::default() };
        (busy.total, busy.executed) = (times.latencies.total, times.latencies.executed);
        busy.keys[3] = 7;
        gauges[0].publish(&busy, 5_000);
        gauges[0].publish_commands(&calls, &times);
        let by_bytes = vec![SizePoint { size: 1024, hit_ratio: 0.5 }];
        let hot = HotKey { key: "a \"b\\\n".into(), db: 0, accesses: 5, share: 0.25 };
        inspect(&Scrape {
            identity: Identity { started_ms: 1_000, ..Identity::default() },
            gauges: &gauges,
            certificate_expires_s: None,
            config: &Config { metrics_redis_names: redis_names, ..Config::default() },
            reading: &MetricsReading::take(&gauges, 0, 61_000),
            cluster: &ClusterHealth {
                nodes: 3,
                down: vec!["b".into()],
                misplaced: 2,
                queue_problem: None,
            },
            process: &Process::read(),
            queues: &[],
            hot_keys: &[hot],
            sizes: &SizingReport { by_bytes, ..SizingReport::default() },
            http_counters: &HttpCounters::default(),
            persistence: PersistenceState { snapshot_at_s: Some(1_700_000_000), aof_bytes: None },
        });
    }

    #[test]
    fn every_metric_is_named_typed_and_labelled() {
        scraped(true, |scrape| {
            let text = text(scrape);
            // For `promtool check metrics`.
            if let Some(path) = std::env::var_os("VELODROME_METRICS") {
                std::fs::write(path, &text).unwrap();
            }
            for line in [
                "velodrome_uptime_seconds 60",
                "velodrome_predicted_hit_ratio{memory_bytes=\"1024\"} 0.5",
                "velodrome_hits_total{core=\"0\"} 20",
                "velodrome_hits_total{core=\"1\"} 0",
                "velodrome_database_items{db=\"3\"} 7",
                "velodrome_nodes_down 1",
                "velodrome_hot_key_share{key=\"a \\\"b\\\\\\n\",db=\"0\"} 0.25",
                "velodrome_request_duration_seconds_bucket{le=\"0.000008\"} 0",
                "velodrome_request_duration_seconds_bucket{le=\"0.000012\"} 30",
                "velodrome_request_duration_seconds_bucket{le=\"+Inf\"} 30",
                "velodrome_command_calls_total{command=\"get\"} 30",
                "velodrome_command_rejections_total{command=\"set\"} 1",
                "velodrome_http_failures_total 0",
                "redis_commands_total{cmd=\"get\"} 30",
                "redis_latency_percentiles_usec{cmd=\"get\",quantile=\"99.9\"} 2",
                "redis_db_keys{db=\"db3\"} 7",
                "redis_connected_slaves 1",
                "redis_rdb_last_save_timestamp_seconds 1700000000",
                "cache_hits_total 20",
                "cache_entries_current 7",
                "cluster_nodes_healthy 2",
                "redis_total_reads_processed 30",
                "memcached_commands_total{command=\"get\",status=\"miss\"} 10",
            ] {
                assert!(text.lines().any(|known| known == line), "{line} is missing in\n{text}");
            }
            assert!(
                !text.contains("redis_aof_current_size_bytes"),
                "the append-only log is disabled"
            );
            let mut names = BTreeSet::new();
            for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
                assert!(names.insert(line.split(' ').next()), "{line} appears twice");
            }
        });
    }

    #[test]
    fn alert_rules_and_dashboard_use_only_existing_metrics() {
        let sources = [
            include_str!("../../../../deploy/prometheus/rules.yml"),
            include_str!("../../../../deploy/grafana/velodrome.json"),
        ];
        scraped(false, |scrape| {
            let text = text(scrape);
            let mut known: BTreeSet<&str> =
                text.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
            // Exported only by nodes with TLS.
            known.insert("velodrome_certificate_expires_timestamp_seconds");
            let referenced: BTreeSet<&str> = sources
                .iter()
                .flat_map(|file| file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
                .filter(|word| word.starts_with("velodrome_"))
                .collect();
            assert!(referenced.len() > 20, "{referenced:?}");
            for name in referenced {
                assert!(known.contains(name), "/metrics has no {name}");
            }
        });
    }

    #[test]
    fn exporter_compatible_names_can_be_disabled() {
        scraped(false, |scrape| {
            let text = text(scrape);
            assert!(!text.contains("redis_") && !text.contains("memcached_"), "{text}");
        });
    }

    #[test]
    fn key_names_can_be_hidden() {
        scraped(true, |scrape| {
            let config = &Config { metrics_key_names: false, ..Config::default() };
            let scrape = &Scrape { config, ..*scrape };
            assert!(!text(scrape).contains("key=\""));
            let hot_keys = &json(scrape)["velodrome_hot_key_share"];
            assert_eq!(*hot_keys, json!([{"rank": "1", "db": "0", "value": 0.25}]));
        });
    }

    /// Grafana and Prometheus show each help text in isolation.
    #[test]
    fn help_texts_are_self_contained() {
        scraped(true, |scrape| {
            for Family { name, help, .. } in families(scrape) {
                let refers = ["Those", "The same", " them"].iter().any(|it| help.contains(it));
                assert!(!refers && help.split(' ').count() >= 3, "{name}: {help}");
            }
        });
    }

    #[test]
    fn json_metrics_are_numbers_or_lists_of_labelled_series() {
        scraped(true, |scrape| {
            let values = json(scrape);
            assert_eq!(values["velodrome_nodes"], 3.0);
            assert_eq!((&values["cache"]["hits"], &values["uptime"]), (&json!(20.0), &json!(60.0)));
            assert_eq!(values["velodrome_hits_total"][0], json!({"core": "0", "value": 20.0}));
            assert!(values.get("velodrome_request_duration_seconds").is_none());
            assert!(values["velodrome_command_latency_seconds"][0]["value"].is_number());
        });
    }
}
