//! `/metrics`: the Prometheus exposition, and the same metrics as JSON.
//!
//! Nearly all values come from the gauges that shards publish, so a scrape costs the shards little.
//! Besides Velodrome's own metric names, those of redis_exporter and memcached_exporter are exported so
//! that existing dashboards work. Some of these violate Prometheus naming rules, and
//! `prometheus-client` supports neither summaries nor counters without `_total`, so the format is
//! written by hand.

mod family;
mod health;
mod http;

use crossbeam_utils::CachePadded;
use serde::Serialize;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use velodrome_config::Config;
use velodrome_metrics::calls::{DELETES, SETS};
use velodrome_metrics::gauges::{Gauges, Snapshot};
use velodrome_process::clock::wall_ms;
use velodrome_process::usage::Process;
use velodrome_protocol::REDIS_VERSION;
use velodrome_protocol::command::{Spec, flags};

use self::family::Kind::{Histogram, Summary};
use self::family::{Families, Family, Labels};
pub use self::http::HttpCounters;
use self::http::HttpTotals;
use crate::by_command::{CommandStats, called_or_rejected};
use crate::delays::Cause;
use crate::health::Health;
use crate::observation::ClusterHealth;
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
    /// The alerts, and the state of the disk and the network.
    pub health: &'a Health,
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
    let exported = families(scrape).into_iter().filter(|family| family.kind != Histogram);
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
    let (cpu_s, cores) = (user_s + system_s, scrape.gauges.len());
    let legacy_fields = [
        ("http", json!({ "count": count, "average_time_ms": average_ms, "errors": failed })),
        ("system", json!({ "memory_bytes": resident_bytes, "cpu_seconds": cpu_s, "cores": cores })),
        ("request_count", json!(count)),
        ("error_count", json!(failed)),
        ("avg_response_time_ms", json!(average_ms)),
        ("uptime", json!(uptime_s(scrape) as f64)),
        ("timestamp", json!(wall_ms())),
    ];
    all.extend(legacy_fields.map(|(name, values)| (name.to_owned(), values)));
    all.into()
}

/// All Prometheus metric families of one scrape.
fn families(scrape: &Scrape<'_>) -> Vec<Family> {
    let sum = Snapshot::sum(scrape.reading.shards.iter().copied());
    let attempted: Vec<CommandStats> = called_or_rejected(scrape.gauges).collect();
    let called: Vec<_> = attempted.iter().filter(|command| command.calls > 0).cloned().collect();
    let mut all = Families::default();
    add_node(&mut all, scrape, &sum);
    add_shards(&mut all, &scrape.reading.shards);
    add_commands(&mut all, &sum, &called);
    add_failures(&mut all, scrape, &attempted);
    health::add(&mut all, scrape, &sum);
    scrape.http_counters.export(&mut all);
    add_queues(&mut all, scrape);
    add_backup(&mut all, scrape);
    add_legacy(&mut all, scrape, &sum, &called);
    if scrape.config.metrics_redis_names {
        add_redis(&mut all, scrape, &sum, &called);
        add_memcached(&mut all, scrape, &sum, &called);
    }
    all.0.into_iter().filter(|family| !family.points.is_empty()).collect()
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

fn uptime_s(scrape: &Scrape<'_>) -> u64 {
    scrape.reading.at_ms.saturating_sub(scrape.identity.started_ms) / 1000
}

/// An unlabelled series, if its value is known.
fn if_known(value: Option<u64>) -> Option<(Labels, f64)> {
    value.map(|value| (Vec::new(), value as f64))
}

/// One series for database 0 and each non-empty database, labelled with `prefix` and its number.
fn by_db(values: &[u64], prefix: &str) -> impl Iterator<Item = (Labels, f64)> {
    let used = values.iter().enumerate().filter(|(db, items)| *db == 0 || **items > 0);
    used.map(move |(db, items)| (vec![("db", format!("{prefix}{db}"))], *items as f64))
}

/// Pairs each command with a label that carries its name.
fn by_name<'a>(label: &'static str, all: &'a [CommandStats]) -> Vec<(Labels, &'a CommandStats)> {
    all.iter().map(|it| (vec![(label, it.spec.full_name.to_owned())], it)).collect()
}

/// Labels a key with its name or, if names are hidden, with its rank.
fn key_label(scrape: &Scrape<'_>, key: &str, rank: u32) -> (&'static str, String) {
    if scrape.config.metrics_key_names {
        ("key", key.to_owned())
    } else {
        ("rank", rank.to_string())
    }
}

/// The calls of all commands that `is_counted` accepts.
fn calls(commands: &[CommandStats], is_counted: impl Fn(&Spec) -> bool) -> u64 {
    commands.iter().filter(|it| is_counted(it.spec)).map(|it| it.calls).sum()
}

fn add_node(all: &mut Families, scrape: &Scrape<'_>, sum: &Snapshot) {
    let Scrape { identity, cluster, reading, process, .. } = scrape;
    let info = vec![
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("node", identity.name.to_owned()),
        ("driver", identity.driver.to_owned()),
        ("eviction", scrape.config.eviction.name().to_owned()),
    ];
    all.gauge("velodrome_info", "Version and configuration of the node, in labels; always 1")
        .series([(info, 1.0)]);
    all.gauge("velodrome_uptime_seconds", "Time since the node started").set(uptime_s(scrape));
    all.gauge("velodrome_memory_limit_bytes", "Memory limit for the node's data")
        .set(reading.memory_max_bytes);
    all.gauge("velodrome_resident_memory_bytes", "Resident memory of the process")
        .set(process.resident_bytes);
    all.gauge("velodrome_database_items", "Items in a database").series(by_db(&sum.keys, ""));
    all.gauge("velodrome_database_expiring_items", "Items with a TTL in a database")
        .series(by_db(&sum.expires, ""));
    all.gauge("velodrome_database_bytes", "Memory of a database's items, including replicas")
        .series(by_db(&sum.database_bytes, ""));
    all.counter("velodrome_database_evicted_items_total", "Items evicted from a database")
        .series(by_db(&sum.database_evicted, ""));
    all.counter("velodrome_database_hits_total", "Reads of a database that found their key")
        .series(by_db(&sum.database_hits, ""));
    all.counter("velodrome_database_misses_total", "Reads of a database that did not")
        .series(by_db(&sum.database_misses, ""));
    all.gauge("velodrome_database_reserve_bytes", "Memory below which a database is not evicted")
        .series(by_db(&scrape.config.reserve_bytes(reading.memory_max_bytes), ""));
    let seconds = |(user, us): (&String, &u64)| (vec![("user", user.clone())], *us as f64 / 1e6);
    all.counter("velodrome_user_command_seconds_total", "Estimated time of a user's commands")
        .series(reading.user_us.iter().map(seconds));
    all.gauge("velodrome_kept_bytes", "Memory of the kept databases").set(sum.kept_bytes);
    all.gauge("velodrome_kept_limit_bytes", "Memory limit of the kept databases")
        .set(scrape.config.kept_bytes_max(reading.memory_max_bytes));
    all.gauge("velodrome_compressed_raw_bytes", "Size of compressed values before compression")
        .set(sum.packed_raw_bytes);
    all.gauge("velodrome_compressed_stored_bytes", "Size of compressed values as stored")
        .set(sum.packed_stored_bytes);
    all.gauge("velodrome_replication_lag_writes", "Writes not yet acknowledged by enough replicas")
        .set(sum.unconfirmed_effects);
    let help = "Age of the oldest write that no quorum has acknowledged";
    all.gauge("velodrome_replication_lag_seconds", help)
        .set_f64(sum.replication_lag_ms as f64 / 1000.0);
    all.counter("velodrome_evicted_queues_total", "Lists and streams evicted to free memory")
        .set(sum.evicted_queues);
    all.gauge("velodrome_nodes", "Nodes in the cluster, up or down").set(cluster.nodes as u64);
    all.gauge("velodrome_nodes_down", "Cluster nodes that are down").set(cluster.down.len() as u64);
    all.gauge("velodrome_groups_misplaced", "Slot groups waiting to be migrated to another node")
        .set(cluster.misplaced as u64);
    let help = "When the TLS certificate expires, as Unix time in seconds";
    all.gauge("velodrome_certificate_expires_timestamp_seconds", help)
        .series(if_known(scrape.certificate_expires_s));
    let hot_keys = scrape.hot_keys.iter().zip(1..).map(|(hot, rank)| {
        (vec![key_label(scrape, &hot.key, rank), ("db", hot.db.to_string())], hot.share)
    });
    let help = "Fraction of all accesses that go to a hot key, from 0 to 1";
    all.gauge("velodrome_hot_key_share", help).series(hot_keys);
    let doublings = scrape.sizes.by_bytes.iter().filter(|point| point.size.is_power_of_two());
    let sizes =
        doublings.map(|it| (vec![("memory_bytes", it.size.to_string())], it.hit_ratio.into()));
    let help = "Predicted hit ratio of recent reads at this memory limit, from 0 to 1";
    all.gauge("velodrome_predicted_hit_ratio", help).series(sizes);
}

fn add_backup(all: &mut Families, scrape: &Scrape<'_>) {
    let backup = &scrape.health.observation.backup;
    all.gauge("velodrome_backup_age_seconds", "Time since the last complete backup")
        .series(if_known(backup.age_s(wall_ms())));
    let help = "Age at which the last backup is overdue; 0 for never";
    all.gauge("velodrome_backup_max_age_seconds", help).set(backup.max_age_s);
    all.gauge("velodrome_backup_failed", "1 if the last attempt to back up has failed")
        .set(backup.error.is_some().into());
}

fn add_shards(all: &mut Families, shards: &[Snapshot]) {
    let labels = (0_u32..).map(|core| vec![("core", core.to_string())]);
    let shards: &Vec<_> = &labels.zip(shards).collect();
    all.counter("velodrome_commands_total", "Commands received from a shard's clients")
        .each(shards, |it| it.commands as f64);
    let help = "Commands from a shard's clients that were forwarded to another shard";
    all.counter("velodrome_crossed_commands_total", help).each(shards, |it| it.crossed as f64);
    let help = "Attempts of transactions that were rolled back and begun again";
    all.counter("velodrome_transaction_restarts_total", help)
        .each(shards, |it| it.transaction_restarts as f64);
    let help = "Commits across replication groups; one may be shared by many transactions";
    all.counter("velodrome_atomic_commits_total", help).each(shards, |it| it.atomic_commits as f64);
    all.counter("velodrome_hits_total", "Keyspace hits: reads of existing keys")
        .each(shards, |it| it.hits as f64);
    all.counter("velodrome_misses_total", "Keyspace misses: reads of missing keys")
        .each(shards, |it| it.misses as f64);
    all.counter("velodrome_evicted_items_total", "Items evicted to free memory")
        .each(shards, |it| it.evicted as f64);
    all.counter("velodrome_expired_items_total", "Items removed because they expired")
        .each(shards, |it| it.expired as f64);
    let help = "Subscribers that were disconnected because a pub/sub message may have been lost";
    all.counter("velodrome_pubsub_loss_disconnections_total", help)
        .each(shards, |it| it.lost_subscribers as f64);
    all.counter("velodrome_received_bytes_total", "Bytes received from clients")
        .each(shards, |it| it.input_bytes as f64);
    all.counter("velodrome_sent_bytes_total", "Bytes sent to clients")
        .each(shards, |it| it.output_bytes as f64);
    all.counter("velodrome_accepted_connections_total", "Client connections accepted")
        .each(shards, |it| it.accepted as f64);
    let help = "Connections rejected because maxclients was reached";
    all.counter("velodrome_rejected_connections_total", help).each(shards, |it| it.rejected as f64);
    all.counter("velodrome_cpu_seconds_total", "CPU time used by a shard's thread")
        .each(shards, |it| seconds(it.cpu_us));
    all.counter("velodrome_queued_seconds_total", "Time that requests spent queued for a shard")
        .each(shards, |it| seconds(it.queued_us));
    all.gauge("velodrome_connections", "Open client connections of a shard")
        .each(shards, |it| it.sessions as f64);
    all.gauge("velodrome_items", "Items stored by a shard, including replicas")
        .each(shards, |it| it.items as f64);
    let help = "Memory of a shard that counts towards the node's memory limit";
    all.gauge("velodrome_memory_bytes", help).each(shards, |it| it.accounted_bytes as f64);
    all.gauge("velodrome_memory_quota_bytes", "A shard's share of the node's memory limit")
        .each(shards, |it| it.quota_bytes as f64);
    all.gauge("velodrome_index_bytes", "Memory used by a shard's key index")
        .each(shards, |it| it.index_bytes as f64);
    all.gauge("velodrome_client_memory_bytes", "Memory used by a shard's client buffers")
        .each(shards, |it| it.client_bytes as f64);
}

/// Bucket strides: two boundaries per power of two in the overall histograms, one in the per-command
/// histograms.
const STEP_ALL: usize = 2;
const STEP_EACH: usize = 4;

const QUANTILES: [(&str, f64); 4] =
    [("0.5", 0.5), ("0.95", 0.95), ("0.99", 0.99), ("0.999", 0.999)];
/// The quantile labels that redis_exporter uses.
const REDIS_QUANTILES: [(&str, f64); 3] = [("50", 0.5), ("99", 0.99), ("99.9", 0.999)];

/// Command latency histograms and quantiles, call counts and execution times.
fn add_commands(all: &mut Families, sum: &Snapshot, commands: &[CommandStats]) {
    let executed_s: f64 = commands.iter().map(|it| seconds(it.took_us)).sum();
    let commands = &by_name("command", commands);
    let help = "Time from the arrival of an application's request until its reply can be sent";
    let total = all.add("velodrome_request_duration_seconds", Histogram, help);
    total.histogram(&Vec::new(), &sum.total, seconds(sum.total_us), STEP_ALL);
    let delay = |(cause, us): (Cause, u64)| (vec![("cause", cause.name().to_owned())], seconds(us));
    let help = "Time of the requests that took longer than --alert-p99-ms, by what they waited for";
    all.counter("velodrome_slow_request_seconds_total", help)
        .series(sum.delays.by_cause().map(delay));
    let help = "Execution time of all commands, excluding queueing";
    let executed = all.add("velodrome_execution_duration_seconds", Histogram, help);
    executed.histogram(&Vec::new(), &sum.executed, executed_s, STEP_ALL);
    let help = "Time from the arrival of a command until its reply can be sent";
    let times = all.add("velodrome_command_duration_seconds", Histogram, help);
    for (labels, it) in commands {
        times.histogram(labels, &it.total, seconds(it.total.sum_us()), STEP_EACH);
    }
    let help = "Latency quantiles of a command, including waits, since startup or CONFIG RESETSTAT";
    let quantiles = all.add("velodrome_command_latency_seconds", Summary, help);
    for (labels, it) in commands {
        quantiles.summary(labels, &it.total, seconds(it.total.sum_us()), &QUANTILES);
    }
    all.counter("velodrome_command_calls_total", "Calls of a command")
        .each(commands, |it| it.calls as f64);
    let help = "Total execution time of a command, excluding queueing";
    all.counter("velodrome_command_seconds_total", help).each(commands, |it| seconds(it.took_us));
}

/// Counters of failed commands, rejected commands and HTTP 5xx responses.
fn add_failures(all: &mut Families, scrape: &Scrape<'_>, commands: &[CommandStats]) {
    let commands = &by_name("command", commands);
    let help = "Calls of a command that were executed and returned an error";
    all.counter("velodrome_command_failures_total", help).each(commands, |it| it.failed as f64);
    let help = "Calls of a command that were rejected before execution";
    all.counter("velodrome_command_rejections_total", help).each(commands, |it| it.rejected as f64);
    all.counter("velodrome_http_failures_total", "HTTP responses with a 5xx status")
        .set(scrape.http_counters.totals().failed);
}

fn add_queues(all: &mut Families, scrape: &Scrape<'_>) {
    let (mut queues, mut groups) = (Vec::new(), Vec::new());
    for (queue, rank) in scrape.queues.iter().zip(1..) {
        let key = key_label(scrape, &queue.key, rank);
        let labels = vec![key, ("db", queue.db.to_string()), ("type", queue.type_name.clone())];
        for group in &queue.groups {
            groups.push(([&labels[..], &[("group", group.name.clone())]].concat(), group));
        }
        queues.push((labels, queue));
    }
    all.gauge("velodrome_queue_length", "Elements of a list, or entries of a stream")
        .each(&queues, |it| it.length as f64);
    all.gauge("velodrome_queue_blocked_clients", "Clients blocked on a list or stream")
        .each(&queues, |it| it.blocked_clients as f64);
    all.gauge("velodrome_queue_group_lag", "Stream entries not yet delivered to a consumer group")
        .each(&groups, |it| it.lag as f64);
    let help = "Entries that a consumer group has not acknowledged";
    all.gauge("velodrome_queue_group_pending", help).each(&groups, |it| it.pending as f64);
    all.gauge("velodrome_queue_group_consumers", "Consumers in a consumer group")
        .each(&groups, |it| it.consumer_count as f64);
}

/// The names of the caches that Velodrome replaces, for the dashboards built for them.
fn add_legacy(all: &mut Families, scrape: &Scrape<'_>, sum: &Snapshot, commands: &[CommandStats]) {
    let Scrape { cluster, reading, process, http_counters, .. } = scrape;
    let [sets, deletes] =
        [&SETS[..], &DELETES].map(|names| calls(commands, |it| names.contains(&it.full_name)));
    let items = sum.keys.iter().sum();
    all.counter("cache_hits_total", "Keyspace hits: reads of existing keys").set(sum.hits);
    all.counter("cache_misses_total", "Keyspace misses: reads of missing keys").set(sum.misses);
    all.counter("cache_sets_total", "Commands that store values, such as SET").set(sets);
    all.counter("cache_deletes_total", "Commands that delete keys, such as DEL").set(deletes);
    all.counter("cache_evictions_total", "Items evicted to free memory").set(sum.evicted);
    all.counter("cache_expirations_total", "Items removed because they expired").set(sum.expired);
    all.gauge("cache_entries_current", "Items stored on the node").set(items);
    all.gauge("cache_items_current", "Items stored on the node").set(items);
    all.gauge("cache_size_bytes", "Memory used by the node's data").set(sum.accounted_bytes);
    all.gauge("cache_memory_bytes", "Memory used by the node's data").set(sum.accounted_bytes);
    all.gauge("cache_memory_limit_bytes", "Memory limit for the node's data")
        .set(reading.memory_max_bytes);
    all.gauge("cache_hit_rate", "Keyspace hit ratio of all reads so far, from 0 to 1")
        .set_f64(sum.hits as f64 / (sum.hits + sum.misses).max(1) as f64);
    all.gauge("cluster_nodes_healthy", "Cluster nodes that are up")
        .set(cluster.nodes.saturating_sub(cluster.down.len()) as u64);
    all.gauge("cluster_nodes_total", "Nodes in the cluster, up or down").set(cluster.nodes as u64);
    all.counter("http_requests_total", "HTTP requests served").set(http_counters.totals().requests);
    all.gauge("system_memory_bytes", "Resident memory of the process").set(process.resident_bytes);
}

/// The names of redis_exporter.
fn add_redis(all: &mut Families, scrape: &Scrape<'_>, sum: &Snapshot, commands: &[CommandStats]) {
    let Scrape { identity, config, reading, cluster, process, .. } = scrape;
    let used = sum.accounted_bytes + sum.client_bytes;
    let info = vec![
        ("role", "master".to_owned()),
        ("redis_version", REDIS_VERSION.to_owned()),
        ("redis_mode", "standalone".to_owned()),
        ("os", process.system.clone()),
        ("maxmemory_policy", config.eviction.redis_name().to_owned()),
        ("tcp_port", identity.resp_port.to_string()),
        ("run_id", identity.run_id.to_owned()),
    ];
    all.gauge("redis_up", "Whether the node is up; always 1").set(1);
    all.gauge("redis_instance_info", "Version and configuration of the node, in labels; always 1")
        .series([(info, 1.0)]);
    all.gauge("redis_uptime_in_seconds", "Time since the node started").set(uptime_s(scrape));
    all.gauge("redis_connected_clients", "Open client connections").set(sum.sessions);
    all.gauge("redis_blocked_clients", "Client connections that are blocked").set(sum.blocked);
    all.gauge("redis_config_maxclients", "Maximum number of client connections")
        .set(config.maxclients as u64);
    all.gauge("redis_db_keys", "Items in a database").series(by_db(&sum.keys, "db"));
    all.gauge("redis_db_keys_expiring", "Items with a TTL in a database")
        .series(by_db(&sum.expires, "db"));
    all.gauge("redis_memory_max_bytes", "Memory limit for the node's data")
        .set(reading.memory_max_bytes);
    all.gauge("redis_memory_used_bytes", "Memory used by data and client buffers").set(used);
    all.gauge("redis_memory_used_rss_bytes", "Resident memory of the process")
        .set(process.resident_bytes);
    for name in ["redis_mem_fragmentation_ratio", "redis_memory_fragmentation_ratio"] {
        all.gauge(name, "Resident memory divided by used memory")
            .set_f64(process.resident_bytes as f64 / used.max(1) as f64);
    }
    all.gauge("redis_connected_slaves", "Other cluster nodes that are up")
        .set(cluster.nodes.saturating_sub(1 + cluster.down.len()) as u64);
    all.gauge("redis_master_repl_offset", "Writes that the node has replicated as a primary")
        .set(sum.replicated_effects);
    let help = "When the latest snapshot was written, as Unix time in seconds";
    all.gauge("redis_rdb_last_save_timestamp_seconds", help).series(if_known(scrape.snapshot_at_s));
    all.gauge("redis_aof_current_size_bytes", "Size of the append-only log")
        .series(if_known(scrape.aof_bytes));
    all.counter("redis_commands_processed_total", "Commands processed by the node")
        .set(sum.commands);
    all.counter("redis_keyspace_hits_total", "Keyspace hits: reads of existing keys").set(sum.hits);
    all.counter("redis_keyspace_misses_total", "Keyspace misses: reads of missing keys")
        .set(sum.misses);
    all.counter("redis_evicted_keys_total", "Items evicted to free memory").set(sum.evicted);
    all.counter("redis_expired_keys_total", "Items removed because they expired").set(sum.expired);
    all.counter("redis_net_input_bytes_total", "Bytes received from clients").set(sum.input_bytes);
    all.counter("redis_net_output_bytes_total", "Bytes sent to clients").set(sum.output_bytes);
    let help = "Connections rejected because maxclients was reached";
    all.counter("redis_rejected_connections_total", help).set(sum.rejected);
    all.counter("redis_total_reads_processed", "Read commands processed")
        .set(calls(commands, |it| it.flags.contains(flags::READONLY)));
    all.counter("redis_total_writes_processed", "Write commands processed")
        .set(calls(commands, |it| it.flags.contains(flags::WRITE)));
    let commands = &by_name("cmd", commands);
    all.counter("redis_commands_total", "Calls of a command").each(commands, |it| it.calls as f64);
    let help = "Total execution time of a command, excluding queueing";
    all.counter("redis_commands_duration_seconds_total", help)
        .each(commands, |it| seconds(it.took_us));
    let help = "Execution time of a command, in microseconds";
    let quantiles = all.add("redis_latency_percentiles_usec", Summary, help);
    for (labels, it) in commands {
        quantiles.summary(labels, &it.executed, it.took_us as f64, &REDIS_QUANTILES);
    }
    let times = all.add("redis_commands_latencies_usec", Histogram, help);
    for (labels, it) in commands {
        times.histogram(labels, &it.executed, it.took_us as f64, STEP_EACH);
    }
}

/// The names of memcached_exporter.
fn add_memcached(all: &mut Families, scrape: &Scrape<'_>, sum: &Snapshot, called: &[CommandStats]) {
    let sets = calls(called, |it| it.name == "set");
    let outcome = |(command, status, calls): (&str, &str, u64)| {
        (vec![("command", command.to_owned()), ("status", status.to_owned())], calls as f64)
    };
    let outcomes = [("get", "hit", sum.hits), ("get", "miss", sum.misses), ("set", "hit", sets)];
    all.gauge("memcached_up", "Whether the node is up; always 1").set(1);
    all.counter("memcached_commands_total", "Gets and sets, by hit or miss")
        .series(outcomes.map(outcome));
    all.gauge("memcached_current_items", "Items stored on the node").set(sum.items);
    all.gauge("memcached_current_bytes", "Memory used by the node's data").set(sum.accounted_bytes);
    all.gauge("memcached_limit_bytes", "Memory limit for the node's data")
        .set(scrape.reading.memory_max_bytes);
    all.gauge("memcached_current_connections", "Open client connections").set(sum.sessions);
    all.counter("memcached_items_evicted_total", "Items evicted to free memory").set(sum.evicted);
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
        times.add_request(get, 10_000, 30);
        let mut busy = Snapshot { commands: 30, hits: 20, misses: 10, ..Snapshot::default() };
        (busy.total, busy.executed) = (times.latencies.total, times.latencies.executed);
        busy.keys[3] = 7;
        busy.delays.add(Cause::Disk, 250_000);
        busy.errors = calls.known_errors;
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
                ..ClusterHealth::default()
            },
            health: &Health::default(),
            process: &Process::read(),
            queues: &[],
            hot_keys: &[hot],
            sizes: &SizingReport { by_bytes, ..SizingReport::default() },
            http_counters: &HttpCounters::default(),
            snapshot_at_s: Some(1_700_000_000),
            aof_bytes: None,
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
                "velodrome_slow_request_seconds_total{cause=\"disk\"} 0.25",
                "velodrome_http_failures_total 0",
                "velodrome_errors_total{code=\"NOPERM\"} 1",
                "velodrome_errors_total{code=\"MISCONF\"} 0",
                "velodrome_alert_firing{alert=\"disk-full\",severity=\"critical\"} 0",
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
            include_str!("../../../../../deploy/prometheus/rules.yml"),
            include_str!("../../../../../deploy/grafana/velodrome.json"),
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
