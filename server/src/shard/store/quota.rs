//! Quotas: each shard's part of the node's limits. `memory_pool.rs` moves memory between them.
//!
//! Item quota moves by messages. A shard that has used up its quota requests some from the shard
//! with the most unused. If it would otherwise have to reject writes, it requests earlier and more.
//!
//! When the node's limits change, every shard scales its own quota, so a growing shard never takes
//! what another still uses. All quotas plus the unassigned amount never exceed the node's limits,
//! except while a change is propagating, when they may reach the higher of the two limits. A limit
//! below what the shards need leaves each with its minimum.

use std::collections::VecDeque;

use velodrome_engine::limits::MEMORY_BYTES_MIN;
use velodrome_ids::ShardId;

use crate::limits::LIMIT_CHANGES_MAX;
use crate::mail::batch::{Message, Quota};
use crate::shard::env::Env;
use crate::shard::memory_pool::Scale;
use crate::shard::store::Store;

/// The node's limits as this shard knows them, and the latest changes to the item limit.
#[derive(Debug)]
pub(crate) struct NodeLimits {
    memory_bytes: u64,
    items: Option<u64>,
    item_generation: u32,
    /// Newest first.
    item_changes: VecDeque<Scale>,
}

impl NodeLimits {
    /// The node's memory and item limits at startup.
    pub(super) fn new(memory_bytes: u64, items: Option<u64>) -> Self {
        Self { memory_bytes, items, item_generation: 0, item_changes: VecDeque::new() }
    }

    /// Whether an item quota from another shard derives from a `--max-items` value that this shard
    /// has not seen yet.
    fn is_behind(&self, quota: Quota) -> bool {
        quota.generation.wrapping_sub(self.item_generation).cast_signed() > 0
    }

    /// Converts an item quota sent by another shard to a number of items under the current
    /// `--max-items`; 0 if it is too many changes old.
    fn rescale(&self, quota: Quota) -> u64 {
        let behind = self.item_generation.wrapping_sub(quota.generation) as usize;
        if behind > self.item_changes.len() {
            return 0;
        }
        let missed = self.item_changes.iter().take(behind).rev();
        missed.fold(quota.items, |items, scale| scale.apply(items))
    }

    fn record_change(&mut self, scale: Scale) {
        self.item_changes.truncate(LIMIT_CHANGES_MAX - 1);
        self.item_changes.push_front(scale);
        self.item_generation = self.item_generation.wrapping_add(1);
    }
}

impl Store {
    /// Lets the coordinators on all shards know whether this one rejects writes, and how much its
    /// kept items take.
    #[inline]
    pub(crate) fn publish_fullness(&mut self, env: &Env) {
        let is_full = self.can_reject_writes() && {
            let kept_bytes = self.engine.kept_charge_bytes();
            self.engine.effects_mut().memory.publish_kept_bytes(kept_bytes);
            self.is_full()
        };
        let below = if is_full { env.node_state.memory_pool.spare_bytes() as usize + 1 } else { 0 };
        if env.node_state.full_below.of(self.id) != below {
            env.node_state.full_below.set(self.id, below);
        }
    }

    /// Whether the memory limit is below what the shards need to work at all.
    pub(super) fn is_below_minimum(&self, env: &Env) -> bool {
        self.node_limits.memory_bytes < env.node_state.shard_count() as u64 * MEMORY_BYTES_MIN
    }

    /// Evicts towards a limit that is too low for quotas. Returns whether there may be more to do.
    pub(crate) fn evict_below_minimum(&mut self, env: &Env) -> bool {
        // A transaction that has lowered the limit keeps its keys until it ends.
        self.is_below_minimum(env)
            && self.node_limits.memory_bytes > 0
            && !self.engine.effects().transactions.has_locks()
            && self.engine.evict_down_to(
                self.node_limits.memory_bytes / env.node_state.shard_count() as u64,
                env.ctx.now_ms,
            )
    }

    /// This shard's quota if the node's limit were `memory_bytes`, but at least its minimum. All
    /// shards must agree on whether their engines accept a limit.
    pub(crate) fn memory_quota(&self, env: &Env, memory_bytes: u64) -> u64 {
        let shards = env.node_state.shard_count() as u64;
        let scale =
            Scale::new(shards, MEMORY_BYTES_MIN, self.node_limits.memory_bytes, memory_bytes);
        if scale.from == 0 || scale.to == 0 {
            return (memory_bytes / shards).max(MEMORY_BYTES_MIN);
        }
        scale.quota(self.engine.limits().memory_bytes_max)
    }

    /// This shard's quota of items if the node's limit were `items`. It is 0 on every shard if
    /// there are fewer items than shards.
    pub(crate) fn item_quota(&self, env: &Env, items: Option<u64>) -> Option<u64> {
        let shards = env.node_state.shard_count() as u64;
        let id = u64::from(env.id.number());
        let items = items?;
        if items < shards {
            return Some(0);
        }
        let even_share = items / shards + u64::from(id < items % shards);
        let Some(before) = self.node_limits.items.filter(|before| *before > shards) else {
            return Some(even_share);
        };
        let scale = Scale::new(shards, 1, before, items);
        self.engine.limits().items_max.map(|quota| scale.quota(quota))
    }

    /// Applies new limits of the node to this shard's quota.
    pub(crate) fn limits_changed(
        &mut self,
        env: &Env,
        memory_bytes: Option<u64>,
        items: Option<Option<u64>>,
    ) {
        let shards = env.node_state.shard_count() as u64;
        let node_limits = &mut self.node_limits;
        if let Some(memory_bytes) = memory_bytes {
            let scale =
                Scale::new(shards, MEMORY_BYTES_MIN, node_limits.memory_bytes, memory_bytes);
            self.engine.effects_mut().memory.scale(&scale, memory_bytes / shards);
            node_limits.memory_bytes = memory_bytes;
        }
        if let Some(items) = items {
            let from = node_limits.items.unwrap_or(0);
            let to = items.unwrap_or(0);
            node_limits.record_change(Scale::new(shards, 1, from, to));
            node_limits.items = items;
        }
    }

    /// Requests item quota from the shard with the most unused. Normally it requests an eighth of
    /// its own quota once that is used up. If the policy rejects writes, it requests earlier, for
    /// half of the difference, so that all shards fill up at the same time.
    pub(crate) fn balance_quota(&mut self, env: &mut Env) {
        let Some(items_max) = self.engine.limits().items_max else { return };
        let local_free = items_max.saturating_sub(self.engine.stats().items);
        let free_items = env.other_shards().map(|shard| {
            let published = env.node_state.gauges[shard.index()].snapshot();
            (published.quota_items.saturating_sub(published.items), shard)
        });
        let Some((donor_free, donor)) = free_items.max() else { return };
        let items = match self.can_reject_writes() {
            true if donor_free / 2 >= local_free => (donor_free - local_free) / 2,
            false if local_free == 0 && donor_free > 1 => items_max.div_ceil(8),
            _ => 0,
        };
        if items > 0 {
            let generation = self.node_limits.item_generation;
            env.send(donor, Message::QuotaRequest(Quota { items, generation }));
        }
    }

    /// Gives another shard what this one can spare.
    pub(crate) fn grant_quota(&mut self, env: &mut Env, from: ShardId, requested: Quota) {
        let mut limits = *self.engine.limits();
        let spare = limits.items_max.map_or(0, |max| max.saturating_sub(self.engine.stats().items));
        let items = self.node_limits.rescale(requested).min(spare / 2);
        limits.items_max = limits.items_max.map(|max| max - items);
        if items > 0 && self.engine.set_limits(limits).is_ok() {
            let generation = self.node_limits.item_generation;
            env.send(from, Message::QuotaGrant(Quota { items, generation }));
        }
        // The requester may have acted on stale metrics.
    }

    /// Adds quota granted by another shard. Sends it back if it derives from a limit that this
    /// shard has not seen yet.
    pub(crate) fn take_quota(&mut self, env: &mut Env, from: ShardId, granted: Quota) {
        if self.node_limits.is_behind(granted) {
            return env.send(from, Message::QuotaGrant(granted));
        }
        let mut limits = *self.engine.limits();
        let items = self.node_limits.rescale(granted);
        limits.items_max = limits.items_max.map(|max| max + items);
        if self.engine.set_limits(limits).is_err() {
            let generation = self.node_limits.item_generation;
            env.send(from, Message::QuotaGrant(Quota { items, generation }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn scaled_quotas_never_exceed_the_limit() {
        let cases = [
            ([26, 2, 2, 2], 32, 16),
            ([8, 8, 8, 8], 32, 33),
            ([5, 3, 17, 7], 32, 8),
            ([2, 2, 2, 26], 32, 1000),
        ];
        for (quotas, from, to) in cases {
            let scale = Scale::new(4, MEMORY_BYTES_MIN, from * MIB, to * MIB);
            let scaled: Vec<u64> = quotas.iter().map(|quota| scale.quota(quota * MIB)).collect();
            let sum: u64 = scaled.iter().sum();
            assert!(sum <= to * MIB && sum + 4 > to * MIB, "{scaled:?}");
            assert!(scaled.iter().all(|quota| *quota >= MEMORY_BYTES_MIN));
        }
    }

    #[test]
    fn quota_in_transit_is_rescaled_to_the_new_limit() {
        let mut node_limits = NodeLimits::new(64 * MIB, Some(402));
        let given = Quota { items: 40, generation: 0 };
        assert_eq!(node_limits.rescale(given), 40);
        assert!(node_limits.is_behind(Quota { generation: 1, ..given }));
        for (from, to) in [(402, 202), (202, 402), (402, 202)] {
            node_limits.record_change(Scale::new(2, 1, from, to));
        }
        assert_eq!(node_limits.rescale(given), 20, "half of the 400 beyond the minimum remain");
        for _ in 0..LIMIT_CHANGES_MAX {
            node_limits.record_change(Scale::new(2, 1, 3, 3));
        }
        assert_eq!(node_limits.rescale(given), 0, "a quota missed too many changes");
        assert_eq!(node_limits.item_changes.len(), LIMIT_CHANGES_MAX);
        assert!(!node_limits.is_behind(given));
    }
}
