//! CONFIG: settings read and changed while the node runs.
//!
//! Every shard has its own copy of the configuration and applies a change itself, all at the same
//! time. They must all accept or all reject a change; a rejected change has no effect. Those that
//! belong to the cluster state arrive from there (`cluster_settings.rs`).

use std::fmt::Display;
use std::sync::atomic::Ordering;

use velodrome_config::{Config, MemoryLimit, redis_names};
use velodrome_control::Operation;
use velodrome_engine::Policy;
use velodrome_engine::limits::MEMORY_BYTES_MIN;
use velodrome_metrics::calls::Calls;
use velodrome_process::descriptors::Shortage;
use velodrome_process::{capacity, logging};
use velodrome_protocol::command::Keys;
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Args, Encoder};

use crate::mail::batch::Scope;
use crate::shard::node_state::NodeState;
use crate::shard::{Shard, kept};

/// CONFIG GET.
pub(crate) fn get(shard: &Shard, patterns: Args<'_>, out: &mut Encoder<'_>) {
    let bytes = shard.env.node_state.memory_bytes_max.load(Ordering::Relaxed);
    // As in Redis, a limit set to 0 reads back as 0; INFO shows the effective limit.
    let max_memory = match shard.env.config.max_memory {
        MemoryLimit::Bytes(0) => MemoryLimit::Bytes(0),
        _ => MemoryLimit::Bytes(bytes),
    };
    let config = Config { max_memory, ..with_shard_count(shard) };
    let is_glob = |pattern: &&[u8]| pattern.iter().any(|byte| b"*?[\\".contains(byte));
    let (globs, names): (Vec<&[u8]>, Vec<&[u8]>) = patterns.iter().partition(is_glob);
    let mut found = redis_names::get(&config, &mut |name| {
        names.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
            || globs.iter().any(|it| glob::matches_ignore_case(it, name.as_bytes()))
    });
    let flags = patterns.iter().filter_map(|name| std::str::from_utf8(name).ok());
    found.extend(flags.filter_map(|name| redis_names::get_flag(&config, name)));
    found.sort_unstable();
    out.map(found.len());
    for (name, value) in found {
        out.field(name).bulk_str(&value);
    }
}

/// The shard's configuration with the number of shards as CONFIG GET reports it.
fn with_shard_count(shard: &Shard) -> Config {
    Config { shards: Some(shard.env.node_state.shard_count()), ..shard.env.config.clone() }
}

/// The operation for CONFIG REWRITE from a client that sees this part of the cluster, or its error reply.
pub(crate) fn rewrite_config(shard: &Shard, scope: Scope) -> Result<Operation, String> {
    if shard.env.node_state.config_file.is_empty() {
        return Err("ERR The server is running without a config file".into());
    }
    Ok(Operation::Rewrite { is_cluster_wide: scope == Scope::Cluster })
}

/// Runs this shard's part of CONFIG SET.
pub(crate) fn set(shard: &mut Shard, pairs: Keys<'_>, out: &mut Encoder<'_>) {
    let applied = changed_config(shard, pairs).and_then(|config| {
        let certificates = &shard.env.node_state.certificates;
        certificates.configure(&config).map_err(|it| failure("tls-cert-file", it))?;
        listen(shard, &config)?;
        apply(shard, config).inspect_err(|_| _ = listen(shard, &shard.env.config))
    });
    match applied {
        Ok(()) => out.ok(),
        Err(reason) => out.error(&reason),
    }
}

/// Listens on the addresses of `bind`. The first shard does so for all.
fn listen(shard: &Shard, config: &Config) -> Result<(), String> {
    let node_state = &shard.env.node_state;
    let mailboxes = &shard.env.mailboxes;
    let mut addresses = node_state.added_addresses.lock();
    let configured = addresses.configure((&node_state.startup_config, config), mailboxes);
    configured.map_err(|it| failure("bind", it))
}

/// The configuration that CONFIG SET asks for, or its error reply.
pub(super) fn changed_config(shard: &Shard, pairs: Keys<'_>) -> Result<Config, String> {
    let text = |bytes| {
        str::from_utf8(bytes).map_err(|_| "ERR CONFIG SET failed - names and values must be UTF-8")
    };
    let texts =
        pairs.iter().map(|(name, value)| Ok((text(name)?, text(value.unwrap_or_default())?)));
    let texts = texts.collect::<Result<Vec<_>, &str>>()?;
    let mut config = with_shard_count(shard);
    redis_names::set(&mut config, &texts)?;
    let max_memory = as_configured(shard, config.max_memory);
    let config = Config { max_memory, shards: shard.env.config.shards, ..config };
    check(shard, &config).map(|()| config)
}

/// CONFIG GET reports `auto` and percentages in bytes. Writing these back restores the current limit or
/// that of the start, so that CONFIG REWRITE does not tie the file to this host.
fn as_configured(shard: &Shard, limit: MemoryLimit) -> MemoryLimit {
    let current = &shard.env.config;
    let node_state = &shard.env.node_state;
    let bytes = match limit {
        MemoryLimit::Bytes(bytes @ 1..) if limit != current.max_memory => bytes,
        _ => return limit,
    };
    let may_match = |config: &&Config| match config.max_memory {
        MemoryLimit::Bytes(_) => false,
        MemoryLimit::Percent(_) => true,
        // Resolving it reads the host's files, which other values need not wait for.
        MemoryLimit::Auto => bytes == node_state.startup_memory_bytes_max,
    };
    let mut candidates = [current, &node_state.startup_config].into_iter().filter(may_match);
    let found = candidates.find(|config| memory_bytes_max(node_state, config) == bytes);
    found.map_or(limit, |config| config.max_memory)
}

/// Checks that this node can run with a configuration.
fn check(shard: &Shard, config: &Config) -> Result<(), String> {
    let before = &shard.env.config;
    let node_state = &shard.env.node_state;
    let clients = config.maxclients;
    if clients != before.maxclients
        && let Err(Shortage { available, .. }) = node_state.descriptors.raise_limit(clients)
    {
        let reason =
            format!("{clients} clients need more than the {available} file descriptors available");
        return Err(failure("maxclients", reason));
    }
    if config.max_memory != before.max_memory {
        check_memory_limit(shard, config).map_err(|reason| failure("maxmemory", reason))?;
    }
    let shares = |it: &Config| (it.reserves.clone(), it.keep_databases, it.keep_memory);
    if shares(config) != shares(before) {
        let excess = config.excessive_reserves(memory_bytes_after(shard, config));
        excess.map_or(Ok(()), |reason| Err(failure("reserve-databases", reason)))?;
    }
    if config.bind != before.bind {
        node_state.users.get().refuse_exposure(config).map_err(|reason| failure("bind", reason))?;
    }
    if config.appendonly && !before.appendonly && node_state.aof.is_none() {
        let reason = "this node cannot enable the append-only log now: start it with --data-dir \
                      and --appendonly";
        return Err(failure("appendonly", reason));
    }
    if config.colocate_databases != before.colocate_databases && !config.is_clustered() {
        let reason =
            "a standalone node moves its keys when it starts: restart it with --colocate-databases";
        return Err(failure("colocate-databases", reason));
    }
    if config.requirepass != before.requirepass && config.is_clustered() {
        let reason =
            "all nodes of a cluster have the same users: ACL SETUSER default resetpass >PASSWORD";
        return Err(failure("requirepass", reason));
    }
    Ok(())
}

/// Refuses a limit that would evict all keys, such as a size without its unit. Test suites provoke OOM
/// errors and evictions that way, so it is allowed where it costs no key, or none that Redis would keep.
fn check_memory_limit(shard: &Shard, config: &Config) -> Result<(), String> {
    let bytes = memory_bytes_max(&shard.env.node_state, config);
    let bytes_min = shard.env.node_state.shard_count() as u64 * MEMORY_BYTES_MIN;
    let is_like_redis = !config.is_clustered() && !config.spares_queues();
    if bytes >= bytes_min || policy_of(config) == Policy::NoEviction || is_like_redis {
        return Ok(());
    }
    Err(format!(
        "a limit of {bytes} bytes would evict all keys: this node needs at least {}mb. A size needs \
         its unit, as in 512mb",
        bytes_min >> 20
    ))
}

/// `maxmemory 1` is how a Redis with its default policy is made to refuse all writes.
fn policy_of(config: &Config) -> Policy {
    let refuses_writes = config.max_memory == MemoryLimit::Bytes(1)
        && config.spares_queues()
        && !config.is_clustered();
    if refuses_writes { Policy::NoEviction } else { config.eviction }
}

/// Applies a configuration completely or not at all.
pub(super) fn apply(shard: &mut Shard, config: Config) -> Result<(), String> {
    let before = &shard.env.config;
    let node_state = shard.env.node_state.clone();
    let max_items_changed = config.max_items != before.max_items;
    let max_memory_changed = config.max_memory != before.max_memory;
    let memory_bytes = memory_bytes_after(shard, &config);
    let mut limits = *shard.store.engine().limits();
    limits.value_len_max = config.value_len_max;
    let mut setting_name = "proto-max-bulk-len";
    if max_items_changed {
        (limits.items_max, setting_name) =
            (shard.store.item_quota(&shard.env, config.max_items), "max-items");
    }
    if max_memory_changed {
        (limits.memory_bytes_max, setting_name) =
            (shard.store.memory_quota(&shard.env, memory_bytes), "maxmemory");
    }
    shard.store.engine_mut().set_limits(limits).map_err(|error| failure(setting_name, error))?;
    if max_memory_changed {
        shard.store.renew_overdraft();
    }
    shard.store.engine_mut().set_policy(policy_of(&config));
    shard.store.engine_mut().set_compression(config.compression());
    shard.store.engine_mut().set_dictionary_mode(config.dictionary_mode());
    node_state.memory_bytes_max.store(memory_bytes, Ordering::Relaxed);
    shard.env.ctx.default_ttl_ms = config.default_ttl_ms;
    shard.env.ctx.kept_databases = config.keep_databases;
    shard.env.ctx.stream_node_entries_max = config.stream_node_entries_max;
    shard.env.set_client_memory_max(node_state.client_memory_bytes_max(&config, memory_bytes));
    if config.log_level != shard.env.config.log_level {
        logging::set_level(config.log_level);
    }
    shard.store.set_aof_enabled(&mut shard.env, config.appendonly);
    shard.store.aof().inspect(|aof| aof.set_fsync_policy(config.appendfsync));
    shard.store.consumers_mut().events.classes = config.keyspace_events;
    shard.store.consumers_mut().refresh_listeners();
    node_state.set_config(&config);
    shard.env.config = config;
    shard.env.choose_timing();
    shard.env.review_peers();
    shard.store.configure_packed(&shard.env);
    let memory = max_memory_changed.then_some(memory_bytes);
    let items = max_items_changed.then_some(shard.env.config.max_items);
    shard.store.limits_changed(&shard.env, memory, items);
    kept::configure(shard.store.engine_mut(), &shard.env);
    shard.publish();
    shard.restrict();
    Ok(())
}

pub(super) fn failure(setting: &str, reason: impl Display) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{setting}') - {reason}")
}

/// The node's memory limit once `config` applies.
fn memory_bytes_after(shard: &Shard, config: &Config) -> u64 {
    match config.max_memory == shard.env.config.max_memory {
        true => shard.env.node_state.memory_bytes_max.load(Ordering::Relaxed),
        false => memory_bytes_max(&shard.env.node_state, config),
    }
}

/// The node's memory limit in bytes. `auto` gives the same limit as at startup.
pub(crate) fn memory_bytes_max(node_state: &NodeState, config: &Config) -> u64 {
    let machine_bytes = node_state.machine_memory_bytes.min(node_state.usable_memory_bytes);
    match config.max_memory {
        MemoryLimit::Auto | MemoryLimit::Bytes(0) => {
            let host = velodrome_tuning::Host::read_current();
            let shards = node_state.shard_count() as u64;
            config.memory_bytes_max(machine_bytes, capacity::memory_default(&host, config, shards))
        }
        _ => config.memory_bytes_max(machine_bytes, machine_bytes),
    }
}

/// Runs this shard's part of CONFIG RESETSTAT.
pub(crate) fn reset_stats(shard: &mut Shard, out: &mut Encoder<'_>) {
    shard.store.consumers_mut().queues.reset_evicted();
    shard.store.engine_mut().reset_stats();
    shard.env.metrics.calls = Calls::default();
    shard.env.metrics.turn_times.reset();
    shard.env.metrics.command_times.reset();
    shard.env.metrics.turns = 0;
    (shard.env.metrics.cross_shard_commands, shard.env.metrics.cross_slot_commands) = (0, 0);
    (shard.env.metrics.transaction_restarts, shard.env.metrics.atomic_commits) = (0, 0);
    shard.env.metrics.hot_transactions = Default::default();
    shard.worker.reset_stats();
    shard.env.node_state.client_usage.output_limit_disconnections.store(0, Ordering::Relaxed);
    shard.publish();
    out.ok();
}

#[cfg(test)]
mod tests {
    use super::MEMORY_BYTES_MIN;
    use crate::simulation::test_client::TestClient;

    #[test]
    fn config_get_uses_redis_names() {
        let mut conversation = TestClient::new();
        conversation.check(&[
            ("CONFIG GET databases", "*2 $9 databases $2 16"),
            ("CONFIG GET DATA* nope databases", "*2 $9 databases $2 16"),
            ("CONFIG GET timeout hz", "*4 $2 hz $2 10 $7 timeout $1 0"),
            ("CONFIG GET nope", "*0"),
            ("CONFIG GET max-memory", "*2 $10 max-memory $4 32mb"),
            ("CONFIG GET save", "*2 $4 save $0 "),
            ("CONFIG GET maxmemory", "*2 $9 maxmemory $8 33554432"),
            ("CONFIG REWRITE", "-ERR The server is running without a config file"),
        ]);
    }

    #[test]
    fn changes_take_effect_together_or_not_at_all() {
        let mut conversation = TestClient::new();
        conversation.check(&[
            ("CONFIG SET maxmemory 24mb timeout 30 default-ttl 5", "+OK"),
            ("CONFIG GET maxmemory", "*2 $9 maxmemory $8 25165824"),
            ("CONFIG SET proto-max-bulk-len 1000 max-items 100", "+OK"),
            (
                "CONFIG SET timeout 60 nope 1",
                "-ERR Unknown option or number of arguments for CONFIG SET - 'nope'",
            ),
            ("CONFIG GET timeout", "*2 $7 timeout $2 30"),
            ("CONFIG RESETSTAT", "+OK"),
        ]);
        let shard = &conversation.shard;
        assert_eq!(shard.store.engine().limits().memory_bytes_max, 24 << 20);
        assert_eq!(shard.store.engine().limits().items_max, Some(100));
        assert_eq!(shard.store.engine().limits().value_len_max, 1000);
        assert_eq!(shard.env.ctx.default_ttl_ms, 5000);
    }

    #[test]
    fn limit_below_minimum_leaves_a_shard_its_minimum() {
        let mut conversation = TestClient::new();
        conversation.check(&[
            (
                "CONFIG SET maxmemory 100",
                "-ERR CONFIG SET failed (possibly related to argument 'maxmemory') - a limit of 100 \
                 bytes would evict all keys: this node needs at least 2mb. A size needs its unit, as in 512mb",
            ),
            ("CONFIG SET maxmemory 100 maxmemory-policy allkeys-lru", "+OK"),
            ("CONFIG GET maxmemory", "*2 $9 maxmemory $3 100"),
        ]);
        assert_eq!(conversation.shard.store.engine().limits().memory_bytes_max, MEMORY_BYTES_MIN);
        conversation.check(&[("CONFIG SET maxmemory 32mb", "+OK")]);
        assert_eq!(conversation.shard.store.engine().limits().memory_bytes_max, 32 << 20);
    }

    #[test]
    fn spare_memory_is_scaled_with_the_limit() {
        let mut conversation = TestClient::new();
        assert!(conversation.shard.store.consumers().memory.give(4 << 20));
        // This leaves 15 of the 30 MiB that are beyond the shard's minimum.
        conversation.check(&[("CONFIG SET maxmemory 17mb", "+OK")]);
        let engine = conversation.shard.store.engine();
        assert_eq!(engine.limits().memory_bytes_max, 17 << 20);
        assert_eq!(engine.effects().memory.spare_bytes(), 2 << 20);
    }
}
