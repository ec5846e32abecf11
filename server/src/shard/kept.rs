//! Kept databases and spared job data on a shard: their node-wide limits, and the quota that they need.
//!
//! Every shard publishes its kept bytes to the pool after each turn, so the limit may be exceeded by
//! what the other shards write in one turn.
//!
//! One queue is one key, so one shard may have most of the kept memory. Like a busy collection
//! (`memory_pool.rs`), kept and spared items have a margin of free or evictable memory, for which the other
//! shards evict. If a write comes before that memory, it may exceed the quota for a moment.

use std::sync::atomic::Ordering;

use velodrome_engine::{DatabaseSet, JOB_DATA_SHARE, Limits, Policy};
use velodrome_ring::NodeId;

use crate::limits::{KEPT_OVERDRAFT_BYTES_MAX, REPLICA_HEADROOM_SHARE, TIGHT_BYTES};
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::memory_pool::margin_of;

/// The margins of all shards take at most 1/N of the memory that is always the cache's.
const MARGINS_SHARE: u64 = 4;
/// If kept items leave less than 1/N of a node, the reserves of its shards may take all of that.
const CACHE_SHARE_MIN: u64 = 4;
/// Primaries do not evict for a replica whose limit is more than this many times too small.
pub(crate) const UNDERSIZED_FACTOR: u64 = 8;

/// Applies `keep-databases`, `keep-memory-max`, `reserve-databases` and the sparing of queues. Their limits depend on `maxmemory`.
pub(crate) fn configure(engine: &mut Engine, env: &Env) {
    update_limit(engine, env);
    engine.set_kept_databases(env.config.keep_databases, env.ctx.now_ms);
    let kept_bytes = engine.kept_charge_bytes();
    let memory = &mut engine.effects_mut().memory;
    memory.node_bytes = env.node_state.memory_bytes_max.load(Ordering::Relaxed);
    memory.publish_kept_bytes(kept_bytes);
}

/// Sets the limits so that the cache keeps its share on every node. Replicas cannot refuse a write.
pub(crate) fn update_limit(engine: &mut Engine, env: &Env) {
    let node_bytes = env.node_state.memory_bytes_max.load(Ordering::Relaxed);
    let kept_bytes_max = lowest_limit(env, node_bytes, |bytes| env.config.kept_bytes_max(bytes));
    let sparing_node_bytes =
        if env.config.spares_queues() { lowest_limit(env, node_bytes, |bytes| bytes) } else { 0 };
    if engine.has_reserves() || !env.config.reserves.is_empty() {
        let reserve =
            |db: usize| lowest_limit(env, node_bytes, |bytes| env.config.reserve_bytes(bytes)[db]);
        engine.set_reserves(std::array::from_fn(reserve));
    }
    let kept_item_bytes_min = env.config.max_items.map_or(0, |items| node_bytes / items.max(1));
    engine.effects_mut().memory.is_undersized = is_undersized(env, env.node_state.node, node_bytes);
    let limits =
        Limits { kept_bytes_max, kept_item_bytes_min, sparing_node_bytes, ..*engine.limits() };
    if limits != *engine.limits() {
        engine.set_limits(limits).expect("the other limits are unchanged");
    }
}

/// The lowest of this node's limit and those of the nodes with less memory, scaled to the number of
/// groups on this one. `limit_of` gives a node's limit for its memory.
fn lowest_limit(env: &Env, node_bytes: u64, limit_of: impl Fn(u64) -> u64) -> u64 {
    let smaller = env.node_state.vitals().with_less_memory(node_bytes);
    let groups_on = |node| {
        let groups = env.routes.cluster.iter().flat_map(|it| &it.groups);
        groups.filter(|it| it.configuration.copies.iter().any(|it| it.node == node)).count() as u64
    };
    let others = smaller
        .into_iter()
        .filter(|(node, bytes)| *node != env.node_state.node && !is_undersized(env, *node, *bytes));
    let limits = others.filter_map(|(node, bytes)| {
        let scaled = limit_of(bytes).saturating_mul(groups_on(env.node_state.node));
        scaled.checked_div(groups_on(node)).filter(|it| *it > 0)
    });
    limits.fold(limit_of(node_bytes), u64::min)
}

/// Whether a node with this memory limit is so much smaller than a quorum of each of its groups that
/// this must be a mistake. To fit it, the cluster would have to evict nearly all keys.
fn is_undersized(env: &Env, node: NodeId, bytes: u64) -> bool {
    let (Some(cluster), vitals) = (&env.routes.cluster, env.node_state.vitals()) else {
        return false;
    };
    let large_bytes = bytes.saturating_mul(UNDERSIZED_FACTOR);
    let limits = vitals.with_less_memory(u64::MAX);
    if env.config.eviction == Policy::NoEviction || limits.iter().all(|(_, it)| *it <= large_bytes)
    {
        return false;
    }
    let all = cluster.groups.iter().map(|it| &it.configuration.copies);
    let hosted = all.clone().filter(|copies| copies.iter().any(|it| it.node == node)).count();
    // A node with few groups needs less memory. One that is joining has none yet.
    let large_bytes =
        large_bytes.saturating_mul(cluster.groups.len().checked_div(hosted).unwrap_or(1) as u64);
    let is_large = |other: NodeId| {
        other != node && !limits.iter().any(|(it, limit)| *it == other && *limit <= large_bytes)
    };
    all.filter(|copies| hosted == 0 || copies.iter().any(|it| it.node == node))
        .all(|copies| copies.iter().filter(|it| is_large(it.node)).count() > copies.len() / 2)
}

#[inline]
pub(crate) fn is_enabled(engine: &Engine) -> bool {
    !engine.kept_databases().is_empty()
}

/// Whether there are kept databases, and any key of the others may be evicted for them.
pub(crate) fn is_beside_cache(engine: &Engine) -> bool {
    is_enabled(engine) && !engine.policy().can_reject_writes()
}

/// Whether any shard of the node may have items that eviction spares.
pub(crate) fn has_spared_items(engine: &Engine) -> bool {
    engine.has_reserves()
        || engine.spared_bytes() > 0
        || engine.effects().memory.job_bytes_elsewhere() > 0
}

/// The kept databases if they have reached their limit, and otherwise none.
#[inline]
pub(crate) fn full_databases(engine: &Engine) -> DatabaseSet {
    let is_full = is_enabled(engine) && engine.kept_headroom() == 0;
    if is_full { engine.kept_databases() } else { DatabaseSet::NONE }
}

/// Whether kept databases might make a write of this many bytes fail half way. A full cache does not.
#[inline(never)]
pub(crate) fn is_tight(engine: &Engine, db: Option<u8>, bytes: u64) -> bool {
    let limits = engine.limits();
    let memory = &engine.effects().memory;
    let is_near_limit =
        || limits.items_max.is_some() || engine.kept_headroom() < bytes + TIGHT_BYTES;
    let fills_quota = || {
        engine.limit_for_kept_items() + bytes + memory.step_bytes() / 2
            > limits.memory_bytes_max + memory.spare_bytes()
    };
    db.is_none_or(|db| engine.kept_databases().contains(db)) && is_near_limit()
        || engine.kept_bytes() > 0 && fills_quota()
}

/// The quota that the kept and the spared items need, and the margin on top of it.
#[inline(never)]
pub(crate) fn needed_quota(
    engine: &Engine,
    is_replicated: bool,
    now_ms: u64,
) -> Option<(u64, u64)> {
    let for_kept = is_enabled(engine).then(|| engine.limit_for_kept_databases(now_ms)).flatten();
    let for_spared = engine.limit_for_spared_items();
    let bytes = for_kept.max(for_spared)?;
    let memory = &engine.effects().memory;
    let kept_bytes_max = if is_enabled(engine) { engine.limits().kept_bytes_max } else { 0 };
    let unkept_bytes = memory.node_bytes.saturating_sub(kept_bytes_max);
    let cache_bytes = unkept_bytes - for_spared.map_or(0, |_| unkept_bytes / JOB_DATA_SHARE);
    let margin_max = (cache_bytes / MARGINS_SHARE / memory.shards).max(memory.step_bytes());
    let margin = margin_of(bytes).min(margin_max);
    // A replica reports a shortage before it is full.
    let headroom = (bytes + margin) / (REPLICA_HEADROOM_SHARE - 1);
    Some((bytes + if is_replicated { headroom } else { 0 }, margin))
}

/// Whether a write may exceed the quota of a shard that kept items or replicas have filled, because
/// other shards are about to free memory for it.
pub(crate) fn may_exceed_quota(engine: &Engine) -> bool {
    let memory = &engine.effects().memory;
    let has_donors = engine.kept_bytes() > 0 && memory.pool.donors.load(Ordering::Relaxed) > 0;
    // A shard that has just evicted its last item is no donor, and has not released the memory yet.
    (has_donors || is_cache_elsewhere(engine))
        && engine.accounted_bytes() < engine.limits().memory_bytes_max + KEPT_OVERDRAFT_BYTES_MAX
}

/// Whether much of the node is the cache's, but only in other shards or in replica slots.
pub(crate) fn is_cache_elsewhere(engine: &Engine) -> bool {
    let memory = &engine.effects().memory;
    is_beside_cache(engine)
        && !engine.can_evict_unspared()
        && (memory.shards > 1 || engine.unkept_items() > 0)
        && engine.node_kept_charge_bytes() < memory.node_bytes - memory.node_bytes / CACHE_SHARE_MIN
}
