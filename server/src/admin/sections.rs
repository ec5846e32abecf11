//! INFO: the lines of each section.
//!
//! Monitoring tools expect Redis's field names. Fields that do not apply have neutral values
//! (nothing saved, no replicas). Velodrome adds fields of its own.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use velodrome_config::kept::show_databases;
use velodrome_config::version;
use velodrome_metrics::buckets::Buckets;
use velodrome_monitoring::by_command::{CommandStats, called_or_rejected};
use velodrome_monitoring::names::write_report_line;
use velodrome_process::usage::cpu_times_s;
use velodrome_protocol::REDIS_VERSION;
use velodrome_ring::NodeId;

use crate::admin::cluster::reported_cluster;
use crate::admin::discovery::is_cluster_enabled;
use crate::admin::sentinel::SentinelView;
use crate::durability::aof::Aof;
use crate::durability::snapshot::{LastSnapshot, SnapshotHost, Snapshots};
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::key_counts::KeyCounts;
use crate::shard::node_state::Sums;

/// The data from which sections are written.
pub(crate) struct InfoContext<'a> {
    pub(crate) shard: &'a Shard,
    /// `None` if the client is not at hand.
    pub(crate) session: Option<&'a Session>,
    /// The database that the client has selected.
    pub(crate) db: u8,
    /// The client has asked as metrics exporters do.
    pub(crate) is_for_exporter: bool,
    pub(crate) sum: Sums<'a>,
    /// What other nodes' shards have just reported, if the client sees their keys.
    pub(crate) peer_keys: Option<&'a [(NodeId, KeyCounts)]>,
    /// See [`InfoContext::commands`].
    pub(crate) commands: OnceCell<Vec<CommandStats>>,
}

impl InfoContext<'_> {
    pub(super) fn is_on_sentinel_port(&self) -> bool {
        self.session.is_some_and(|it| it.profile().is_on_sentinel_port)
    }

    fn sentinel(&self) -> Option<SentinelView<'_>> {
        self.session.map(|it| SentinelView::of(&self.shard.env, it))
    }

    /// Error replies by error code.
    fn errors(&self) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for of_shard in &self.shard.env.node_state.error_counts {
            for (code, count) in &*of_shard.lock() {
                *sums.entry(code.clone()).or_default() += count;
            }
        }
        sums
    }

    /// The statistics of the commands that were called or rejected.
    fn commands(&self) -> &[CommandStats] {
        self.commands
            .get_or_init(|| called_or_rejected(&self.shard.env.node_state.gauges).collect())
    }
}

fn field(text: &mut String, name: &str, value: impl Display) {
    write_report_line(text, format_args!("{name}:{value}"));
    text.push_str("\r\n");
}

/// Writes a number of bytes twice: exact and human-readable.
fn bytes(text: &mut String, name: &str, bytes: u64) {
    field(text, name, bytes);
    field(text, &format!("{name}_human"), human(bytes));
}

/// Formats bytes like `1.50M`.
fn human(bytes: u64) -> String {
    let mut amount = bytes as f64;
    for unit in ["B", "K", "M", "G"] {
        if amount < 1024.0 {
            return if unit == "B" { format!("{bytes}B") } else { format!("{amount:.2}{unit}") };
        }
        amount /= 1024.0;
    }
    format!("{amount:.2}T")
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", 100.0 * part as f64 / whole.max(1) as f64)
}

pub(crate) fn server(text: &mut String, context: &InfoContext<'_>) {
    let Env { node_state, ctx, .. } = &context.shard.env;
    let up_s = ctx.now_ms.saturating_sub(node_state.started_ms) / 1000;
    let (driver, fallback) = node_state.driver();
    field(text, "redis_version", REDIS_VERSION);
    field(text, "redis_git_sha1", version::commit());
    field(text, "redis_git_dirty", 0);
    field(text, "redis_build_id", concat!("velodrome-", env!("CARGO_PKG_VERSION")));
    field(text, "velodrome_version", version::NUMBER);
    field(text, "velodrome_commit", version::commit());
    let is_sentinel = context.is_on_sentinel_port();
    field(text, "redis_mode", if is_sentinel { "sentinel" } else { "standalone" });
    field(text, "os", &node_state.process(ctx.now_ms).system);
    field(text, "arch_bits", usize::BITS);
    field(text, "multiplexing_api", driver);
    if !fallback.is_empty() {
        field(text, "multiplexing_fallback", fallback.replace(['\r', '\n'], " "));
    }
    field(text, "process_id", std::process::id());
    field(text, "process_supervised", "no");
    field(text, "run_id", &node_state.run_id);
    field(text, "node_id", &node_state.node_id);
    field(text, "tcp_port", node_state.resp_port);
    field(text, "server_time_usec", ctx.wall_ms() * 1000);
    field(text, "uptime_in_seconds", up_s);
    field(text, "uptime_in_days", up_s / 86_400);
    field(text, "hz", 10);
    field(text, "configured_hz", 10);
    field(text, "lru_clock", ctx.wall_ms() / 1000 % (1 << 24));
    field(text, "executable", &node_state.executable);
    field(text, "config_file", &node_state.config_file);
    field(text, "io_threads_active", u8::from(node_state.shard_count() > 1));
    field(text, "shards", node_state.shard_count());
    field(text, "availability_zone", context.shard.env.config.zone.as_deref().unwrap_or_default());
    if let Some(expires_s) = node_state.certificates.expires_s() {
        field(text, "tls_certificate_expires", expires_s);
    }
}

pub(crate) fn clients(text: &mut String, context: &InfoContext<'_>) {
    let Env { config, ctx, .. } = &context.shard.env;
    field(text, "connected_clients", context.sum.sessions());
    field(text, "cluster_connections", 0);
    field(text, "maxclients", config.maxclients);
    field(text, "blocked_clients", context.sum.blocked());
    field(text, "watching_clients", context.sum.watching());
    field(text, "tracking_clients", context.sum.tracking());
    field(text, "clients_in_timeout_table", 0);
    field(text, "pubsub_clients", context.sum.subscribers());
    field(text, "total_watched_keys", context.sum.watched_keys());
    field(text, "total_blocking_keys", context.sum.blocking_keys());
    field(text, "total_blocking_keys_on_nokey", context.sum.blocking_group_keys());
    let pause = context.shard.worker.clients().pause;
    let paused_ms = pause.until_ms.saturating_sub(ctx.now_ms);
    let (reason, actions) = match (paused_ms, pause.writes_only) {
        (0, _) => ("none", "none"),
        (_, true) => ("client_pause", "write"),
        (_, false) => ("client_pause", "all"),
    };
    field(text, "paused_reason", reason);
    field(text, "paused_actions", actions);
    field(text, "paused_timeout_milliseconds", paused_ms);
    field(text, "client_buffers_bytes", context.sum.client_bytes());
}

pub(crate) fn memory(text: &mut String, context: &InfoContext<'_>) {
    let Env { node_state, config, .. } = &context.shard.env;
    let sum = &context.sum;
    let process = node_state.process(context.shard.env.ctx.now_ms);
    // As in Redis, the limit applies to this value minus `mem_not_counted_for_evict`.
    let used = sum.accounted_bytes() + sum.client_bytes();
    let limit = node_state.memory_bytes_max.load(Ordering::Relaxed);
    let overhead = sum.index_bytes() + sum.codec_bytes() + sum.search_bytes() + sum.client_bytes();
    bytes(text, "used_memory", used);
    bytes(text, "used_memory_rss", process.resident_bytes);
    bytes(text, "used_memory_peak", process.resident_bytes_peak.max(used));
    field(text, "used_memory_peak_perc", percent(used, process.resident_bytes_peak.max(used)));
    field(text, "used_memory_overhead", overhead);
    field(text, "used_memory_startup", 0);
    field(text, "used_memory_dataset", used.saturating_sub(overhead));
    field(text, "used_memory_dataset_perc", percent(used.saturating_sub(overhead), used));
    bytes(text, "total_system_memory", node_state.machine_memory_bytes);
    bytes(text, "maxmemory", limit);
    field(text, "maxmemory_clients", node_state.client_memory_bytes_max(config, limit));
    field(text, "maxmemory_policy", config.eviction_in(context.db).redis_name());
    field(text, "keep_databases", show_databases(config.keep_databases));
    bytes(text, "kept_memory", sum.kept_bytes());
    bytes(text, "keep_memory_max", context.shard.store.engine().limits().kept_bytes_max);
    let ratio = if used == 0 { 0.0 } else { process.resident_bytes as f64 / used as f64 };
    field(text, "mem_fragmentation_ratio", format_args!("{ratio:.2}"));
    field(text, "mem_fragmentation_bytes", process.resident_bytes.saturating_sub(used));
    field(text, "mem_not_counted_for_evict", sum.client_bytes());
    let scripts_bytes = node_state.scripts.len_bytes();
    let libraries_bytes = node_state.script_store.get().libraries.len_bytes();
    // Scripts and functions share an interpreter.
    let eval_bytes = sum.lua_bytes().saturating_sub(sum.lua_functions_bytes());
    bytes(text, "used_memory_lua", eval_bytes);
    field(text, "used_memory_vm_eval", eval_bytes);
    field(text, "used_memory_vm_functions", sum.lua_functions_bytes());
    bytes(text, "used_memory_vm_total", sum.lua_bytes());
    field(text, "used_memory_scripts_eval", scripts_bytes);
    field(text, "used_memory_functions", libraries_bytes);
    bytes(text, "used_memory_scripts", (scripts_bytes + libraries_bytes) as u64);
    field(text, "number_of_cached_scripts", node_state.scripts.count());
    let functions = context.shard.worker.host().functions().ok();
    field(text, "number_of_functions", functions.as_ref().map_or(0, |it| it.count()));
    field(text, "number_of_libraries", functions.map_or(0, |it| it.libraries().len()));
    field(text, "mem_replication_backlog", 0);
    field(text, "mem_clients_slaves", 0);
    field(text, "mem_clients_normal", sum.client_bytes());
    field(text, "mem_aof_buffer", 0);
    field(text, "mem_allocator", "segments, mimalloc");
    field(text, "active_defrag_running", 0);
    field(text, "lazyfree_pending_objects", 0);
    field(text, "lazyfreed_objects", 0);
    field(text, "segments", sum.segments());
    field(text, "segment_live_bytes", sum.live_bytes());
    field(text, "segment_dead_bytes", sum.dead_bytes());
    field(text, "index_bytes", sum.index_bytes());
    field(text, "large_value_bytes", sum.large_bytes());
    field(text, "codec_bytes", sum.codec_bytes());
    field(text, "search_index_bytes", sum.search_bytes());
}

pub(crate) fn persistence(text: &mut String, context: &InfoContext<'_>) {
    let Env { node_state, ctx, .. } = &context.shard.env;
    let aof = node_state.aof.as_deref().filter(|aof| aof.is_on());
    let snapshots = node_state.snapshots.as_deref();
    let of_last = |counter: fn(&LastSnapshot) -> &AtomicU64| {
        snapshots.map_or(0, |snapshots| counter(&snapshots.last).load(Ordering::Relaxed))
    };
    let status = |has_failed| if has_failed { "err" } else { "ok" };
    let saved_ms = of_last(|last| &last.wall_ms);
    let took_s = if saved_ms > 0 { (of_last(|last| &last.took_ms) / 1000) as i64 } else { -1 };
    let saves = snapshots.is_some_and(Snapshots::is_running);
    let save_status = status(snapshots.is_some_and(Snapshots::has_failed));
    let started_ms = ctx.to_wall_ms(node_state.started_ms);
    let is_loading = node_state.is_loading() || !context.shard.env.routes.knows_keyspace();
    field(text, "loading", u8::from(is_loading));
    if is_loading {
        field(text, "loading_start_time", started_ms / 1000);
        field(text, "loading_loaded_bytes", node_state.loading.bytes.load(Ordering::Relaxed));
    }
    field(text, "async_loading", 0);
    let changes = snapshots.map_or_else(|| node_state.changes(), |it| it.changes(&**node_state));
    field(text, "rdb_changes_since_last_save", changes);
    field(text, "rdb_bgsave_in_progress", u8::from(saves));
    let saved_ms = if saved_ms > 0 { saved_ms } else { started_ms };
    field(text, "rdb_last_save_time", saved_ms / 1000);
    field(text, "rdb_last_bgsave_status", save_status);
    field(text, "rdb_last_bgsave_time_sec", took_s);
    field(text, "rdb_current_bgsave_time_sec", -1);
    field(text, "rdb_saves", of_last(|last| &last.count));
    field(text, "rdb_last_cow_size", 0);
    field(text, "aof_enabled", u8::from(aof.is_some()));
    // A snapshot is the equivalent of an AOF rewrite.
    let rewrites = aof.is_some_and(|aof| saves || aof.is_incomplete());
    field(text, "aof_rewrite_in_progress", u8::from(rewrites));
    field(text, "aof_rewrite_scheduled", 0);
    field(text, "aof_last_rewrite_time_sec", if aof.is_some() { took_s } else { -1 });
    field(text, "aof_current_rewrite_time_sec", -1);
    field(text, "aof_last_bgrewrite_status", save_status);
    field(text, "aof_last_write_status", status(aof.is_some_and(Aof::is_unwritable)));
    if let Some(aof) = aof {
        field(text, "aof_written_bytes", aof.written_bytes());
        field(text, "aof_buffer_length", aof.queued_bytes());
    }
    field(text, "snapshot_bytes", of_last(|last| &last.bytes));
    let backup = node_state.last_backup.status();
    let has_backed_up = backup.completed_ms.is_some() || backup.error.is_some();
    let backup_status = if has_backed_up { status(backup.error.is_some()) } else { "none" };
    field(text, "backup_last_time", backup.completed_ms.map_or(0, |at_ms| at_ms / 1000));
    field(text, "backup_age_sec", backup.age_s(ctx.wall_ms()).map_or(-1, u64::cast_signed));
    field(text, "backup_max_age_sec", backup.max_age_s);
    field(text, "backup_last_status", backup_status);
    if let Some(error) = &backup.error {
        field(text, "backup_last_error", error);
    }
}

pub(crate) fn stats(text: &mut String, context: &InfoContext<'_>) {
    let sum = &context.sum;
    field(text, "total_connections_received", sum.accepted());
    field(text, "total_commands_processed", sum.commands());
    field(
        text,
        "instantaneous_ops_per_sec",
        sum.recent_commands_per_s(context.shard.env.ctx.now_ms),
    );
    field(text, "total_net_input_bytes", sum.input_bytes());
    field(text, "total_net_output_bytes", sum.output_bytes());
    let kbps = |bytes_per_s: u64| format!("{:.2}", bytes_per_s as f64 / 1024.0);
    field(text, "instantaneous_input_kbps", kbps(sum.input_bytes_per_s()));
    field(text, "instantaneous_output_kbps", kbps(sum.output_bytes_per_s()));
    field(text, "rejected_connections", sum.rejected());
    field(text, "sync_full", 0);
    field(text, "sync_partial_ok", 0);
    field(text, "sync_partial_err", 0);
    field(text, "expired_subkeys", sum.expired_fields());
    field(text, "expired_fields", sum.expired_fields());
    field(text, "expired_keys", sum.expired());
    field(text, "evicted_keys", sum.evicted());
    field(text, "evicted_queues", sum.evicted_queues());
    field(text, "queue_reads", sum.queue_reads());
    field(text, "evicted_clients", sum.evicted_clients());
    field(text, "pubsub_loss_disconnections", sum.lost_subscribers());
    let closed = &context.shard.env.node_state.client_usage.output_limit_disconnections;
    field(text, "client_output_buffer_limit_disconnections", closed.load(Ordering::Relaxed));
    field(text, "keyspace_hits", sum.hits());
    field(text, "keyspace_misses", sum.misses());
    let [channels, patterns, shard_channels] =
        context.shard.env.node_state.subscriptions.read().name_counts();
    field(text, "pubsub_channels", channels);
    field(text, "pubsub_patterns", patterns);
    field(text, "pubsubshard_channels", shard_channels);
    field(text, "transaction_restarts", sum.transaction_restarts());
    field(text, "atomic_commits", sum.atomic_commits());
    field(text, "cross_slot_commands", sum.cross_slot_commands());
    field(text, "pubsub_messages_to_nodes", sum.published_to_nodes());
    field(text, "tracking_total_keys", context.sum.tracked_keys());
    field(text, "tracking_total_items", sum.tracked_reads());
    field(text, "tracking_total_prefixes", context.shard.store.consumers().readers.prefix_count());
    field(text, "latest_fork_usec", 0);
    field(text, "total_forks", 0);
    field(text, "migrate_cached_sockets", 0);
    field(text, "eventloop_cycles", sum.turns());
    field(text, "acl_access_denied_auth", sum.denied_logins());
    field(text, "acl_access_denied_cmd", sum.denied_commands());
    field(text, "acl_access_denied_key", sum.denied_keys());
    field(text, "acl_access_denied_channel", sum.denied_channels());

    field(text, "total_error_replies", context.errors().values().sum::<u64>());
    field(text, "compaction_copied_bytes", sum.copied_bytes());
    field(text, "written_bytes", sum.written_bytes());
    field(text, "write_stalls", sum.stalls());
    field(text, "waiting_for_slots", sum.waiting());
    field(text, "scattered_commands", sum.gathers());
}

pub(crate) fn compression(text: &mut String, context: &InfoContext<'_>) {
    let sum = &context.sum;
    let config = &context.shard.env.config;
    let ratio = sum.packed_raw_bytes() as f64 / sum.packed_stored_bytes().max(1) as f64;
    field(text, "compression", config.compression.name());
    field(text, "compression_threshold", config.compression_threshold);
    field(text, "compressed_items", sum.packed_items());
    field(text, "compressed_raw_bytes", sum.packed_raw_bytes());
    field(text, "compressed_stored_bytes", sum.packed_stored_bytes());
    field(text, "compression_ratio", format_args!("{ratio:.2}"));
    field(text, "values_packed", sum.packs());
    field(text, "values_unpacked", sum.unpacks());
    field(text, "values_not_worth_packing", sum.poor_packs());
    field(text, "values_left_raw", sum.pack_skips());
    field(text, "values_waiting_to_be_packed", sum.pack_waiting());
    field(text, "packing_us", sum.pack_us());
    field(text, "packing_worker_us", sum.worker_us());
    field(text, "unpacking_us", sum.unpack_us());
}

pub(crate) fn turns(text: &mut String, context: &InfoContext<'_>) {
    let sum = &context.sum;
    let mut turns = Buckets::default();
    context.shard.env.node_state.gauges.iter().for_each(|gauges| turns.merge(&gauges.turn_times()));
    field(text, "turns", sum.turns());
    for (name, share) in [("p50", 0.5), ("p99", 0.99), ("p999", 0.999), ("p9999", 0.9999)] {
        let us = turns.quantile_us(share).min(sum.longest_turn_us());
        field(text, &format!("turn_cpu_us_{name}"), us);
    }
    field(text, "turn_cpu_us_max", sum.longest_turn_us());
    field(text, "longest_step_items", sum.step_items());
    field(text, "longest_step_bytes", sum.step_bytes());
    field(text, "longest_step_tables", sum.step_tables());
    field(text, "longest_step_entries", sum.step_entries());
}

pub(crate) fn replication(text: &mut String, context: &InfoContext<'_>) {
    let env = &context.shard.env;
    let cluster = reported_cluster(context.shard);
    let sentinel = context.sentinel();
    let sentinel = sentinel.as_ref();
    let is_replica = sentinel.is_some_and(SentinelView::reports_replica);
    field(text, "role", if is_replica { "slave" } else { "master" });
    if let Some(primary) = cluster.sole_primary() {
        field(text, "primary_node", &primary.name);
        field(text, "primary_host", &primary.client_host);
        field(text, "primary_port", primary.resp_port);
    }
    // Redisson waits for this many, so a sick replica counts as little as a dead one.
    let replicas = if is_replica { 0 } else { env.node_state.live_replicas() };
    field(text, "connected_slaves", replicas);
    for (name, value) in sentinel.into_iter().flat_map(SentinelView::replication_fields) {
        field(text, &name, value);
    }
    field(text, "master_failover_state", "no-failover");
    field(text, "master_replid", &context.shard.env.node_state.run_id);
    field(text, "master_replid2", "0".repeat(40));
    let offset =
        sentinel.map_or_else(|| context.sum.replicated_effects(), SentinelView::own_offset);
    field(text, "master_repl_offset", offset);
    field(text, "unconfirmed_effects", context.sum.unconfirmed_effects());
    field(text, "replication_lag_ms", context.sum.replication_lag_ms());
    field(text, "second_repl_offset", -1);
    field(text, "repl_backlog_active", 0);
    field(text, "repl_backlog_size", 0);
    field(text, "repl_backlog_first_byte_offset", 0);
    field(text, "repl_backlog_histlen", 0);
}

pub(crate) fn sentinel(text: &mut String, context: &InfoContext<'_>) {
    field(text, "sentinel_masters", 1);
    field(text, "sentinel_tilt", 0);
    field(text, "sentinel_tilt_since_seconds", -1);
    field(text, "sentinel_running_scripts", 0);
    field(text, "sentinel_scripts_queue_length", 0);
    field(text, "sentinel_simulate_failure_flags", 0);
    if let Some(view) = context.sentinel() {
        field(text, "master0", view.master_summary());
    }
}

pub(crate) fn cpu(text: &mut String, _: &InfoContext<'_>) {
    let [user_s, system_s] = cpu_times_s();
    field(text, "used_cpu_sys", format_args!("{system_s:.6}"));
    field(text, "used_cpu_user", format_args!("{user_s:.6}"));
    field(text, "used_cpu_sys_children", "0.000000");
    field(text, "used_cpu_user_children", "0.000000");
}

pub(crate) fn modules(text: &mut String, _: &InfoContext<'_>) {
    for (name, version) in crate::admin::hello::modules() {
        let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
        field(text, "module", format_args!("name={name},ver={version},{rest}"));
    }
}

pub(crate) fn errorstats(text: &mut String, context: &InfoContext<'_>) {
    for (code, count) in context.errors() {
        field(text, &format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

pub(crate) fn commandstats(text: &mut String, context: &InfoContext<'_>) {
    for &CommandStats { spec, calls, failed, rejected, took_us, .. } in context.commands() {
        let mean_us = took_us as f64 / calls.max(1) as f64;
        let value = format!(
            "calls={calls},usec={took_us},usec_per_call={mean_us:.2},rejected_calls={rejected},\
             failed_calls={failed}"
        );
        field(text, &format!("cmdstat_{}", spec.full_name), value);
    }
}

pub(crate) fn latencystats(text: &mut String, context: &InfoContext<'_>) {
    for CommandStats { spec, calls, executed, total, .. } in context.commands() {
        if *calls == 0 || executed.calls() == 0 || !context.shard.env.config.latency_tracking {
            continue;
        }
        // Redis's field is execution time only; `total_` includes all waits.
        for (prefix, times) in [("", executed), ("total_", total)] {
            if times.calls() == 0 {
                continue;
            }
            let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|share| times.quantile_us(share));
            let value = format_args!("p50={p50}.000,p99={p99}.000,p99.9={p999}.000");
            field(text, &format!("{prefix}latency_percentiles_usec_{}", spec.full_name), value);
        }
    }
}

/// It has no field that Redis lacks, because programs that probe for a cluster parse all of it.
pub(crate) fn cluster(text: &mut String, context: &InfoContext<'_>) {
    let is_enabled = |session| is_cluster_enabled(&context.shard.env.config, session);
    field(text, "cluster_enabled", u8::from(context.session.is_some_and(is_enabled)));
}

pub(crate) fn nodes(text: &mut String, context: &InfoContext<'_>) {
    let cluster = reported_cluster(context.shard);
    let nodes = cluster.nodes.values();
    field(text, "cluster_state", if cluster.unserved_groups() == 0 { "ok" } else { "fail" });
    field(text, "cluster_known_nodes", nodes.len());
    field(text, "cluster_nodes_down", nodes.filter(|node| node.is_down).count());
}

pub(crate) fn keyspace(text: &mut String, context: &InfoContext<'_>) {
    let Env { node_state, ctx, .. } = &context.shard.env;
    let mut counts = KeyCounts::published(&node_state.gauges, ctx.now_ms);
    if let Some(reported) = context.peer_keys {
        counts = counts.with_peers(node_state, &reported_cluster(context.shard), reported);
    }
    let KeyCounts { keys, expires, ttl_sum_ms, hashes_with_field_ttl } = counts;
    for db in (0..keys.len()).filter(|db| keys[*db] > 0) {
        let keys = keys[db];
        let expires = expires[db];
        let hashes = hashes_with_field_ttl[db];
        let mut value =
            format!("keys={keys},expires={expires},avg_ttl={}", ttl_sum_ms[db] / expires.max(1));
        // Redis's name, and Valkey's. Most exporters reject a fifth field, and old ones a fourth.
        match context.is_for_exporter {
            true if hashes == 0 => {}
            true => value += &format!(",subexpiry={hashes}"),
            false => value += &format!(",subexpiry={hashes},keys_with_volatile_items={hashes}"),
        }
        field(text, &format!("db{db}"), value);
    }
    // Some tools take any line of this section for a database.
    let config = &context.shard.env.config;
    let sum = &context.sum;
    if config.keep_databases.is_empty()
        && config.colocate_databases.is_empty()
        && config.reserves.is_empty()
    {
        return;
    }
    for (db, reserve) in context.shard.store.engine().reserves().into_iter().enumerate() {
        let bytes = sum.database_bytes(db);
        let kept = u8::from(config.keep_databases.contains(db as u8));
        let evicted = sum.database_evicted(db);
        let hits = sum.database_hits(db);
        let misses = sum.database_misses(db);
        if bytes > 0 || reserve > 0 {
            let value = format!(
                "bytes={bytes},evicted={evicted},kept={kept},reserve={reserve},hits={hits},misses={misses}"
            );
            field(text, &format!("memory_db{db}"), value);
        }
    }
}

pub(crate) fn shards(text: &mut String, context: &InfoContext<'_>) {
    for (id, it) in context.shard.env.node_state.gauges.iter().enumerate() {
        let [sessions, items, bytes, quota_bytes, commands, turns] = [
            &it.sessions,
            &it.items,
            &it.accounted_bytes,
            &it.quota_bytes,
            &it.commands,
            &it.turns,
        ]
        .map(|gauge| gauge.load(Ordering::Relaxed));
        let value = format_args!(
            "connections={sessions},keys={items},bytes={bytes},quota={quota_bytes},\
             commands={commands},turns={turns}"
        );
        field(text, &format!("shard{id}"), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_human_readable() {
        for (bytes, shown) in
            [(0, "0B"), (1023, "1023B"), (1536, "1.50K"), (5 << 40, "5.00T"), (1 << 20, "1.00M")]
        {
            assert_eq!(human(bytes), shown);
        }
    }
}
