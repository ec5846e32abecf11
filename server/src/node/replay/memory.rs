//! The node's memory during a replay.
//!
//! The files are a history of states that were all within the memory limit, but their replay is not: a
//! snapshot has keys from different times, the shards are at different places in the files, and a
//! standalone node does not log expiry. Nor do the files say which shard had how much of the memory.
//! So the limit only guides a replay, which may take what the machine has:
//!
//! | the node's usage | what happens |
//! |---|---|
//! | above its limit | shards compact their segments, and compress values |
//! | 1/8 above it | the reading thread has the keys removed that expired first |
//! | [`NodeUsage::bytes_max`] | shards evict; if they cannot, the node does not start |
//!
//! At the end, the shards divide the limit by what each of them needs.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crossbeam_utils::CachePadded;
use velodrome_engine::limits::MEMORY_BYTES_MIN;
use velodrome_engine::{ExpiredRun, Limits};
use velodrome_ids::ShardId;

use crate::limits::REPLAY_SLACK_SHARE;
use crate::shard::consumers::Engine;
use crate::shard::node_state::NodeState;

/// The share of a limit at which expired keys are removed, and the share at which that stops. Keys that
/// were within the limit together stay below both.
const FULLNESS_MAX: f64 = 9.0 / 8.0;
const FULLNESS_AFTER_EXPIRY: f64 = 17.0 / 16.0;
/// A search for expired keys reads all records, so usage must grow by this much between two.
const FULLNESS_GROWTH_MIN: f64 = 1.0 / 32.0;

/// What all shards have loaded so far, and the node's limits at its start.
#[derive(Debug)]
pub(crate) struct NodeUsage {
    shards: Box<[CachePadded<ShardUsage>]>,
    limit_bytes: u64,
    limit_items: Option<u64>,
    /// The most that the machine has for data.
    bytes_max: u64,
}

#[derive(Debug, Default)]
struct ShardUsage {
    used_bytes: AtomicU64,
    /// The used memory without dead records.
    needed_bytes: AtomicU64,
    items: AtomicU64,
}

impl NodeUsage {
    pub(crate) fn new(node: &NodeState, limit_items: Option<u64>) -> Self {
        let limit_bytes = node.memory_bytes_max.load(Relaxed);
        let machine_bytes = node.machine_memory_bytes.min(node.usable_memory_bytes);
        Self {
            shards: (0..node.shard_count()).map(|_| CachePadded::default()).collect(),
            limit_bytes,
            limit_items,
            bytes_max: with_slack(limit_bytes).max(machine_bytes / 4 * 3),
        }
    }

    pub(super) fn publish(&self, shard: ShardId, engine: &Engine) {
        let own = &self.shards[shard.index()];
        own.used_bytes.store(engine.limit_for_usage(), Relaxed);
        own.needed_bytes.store(engine.limit_for_items(), Relaxed);
        own.items.store(engine.stats().items, Relaxed);
    }

    /// Publishes a shard's usage, and gives it the memory that the others leave. Returns whether it may
    /// exceed that, because the machine has more.
    pub(super) fn adjust_limit(&self, shard: ShardId, engine: &mut Engine, now_ms: u64) -> bool {
        self.publish(shard, engine);
        let others_bytes = self.used_bytes() - engine.limit_for_usage();
        let left_bytes = self.limit_bytes.saturating_sub(others_bytes);
        if engine.limit_for_usage() > left_bytes {
            engine.compact_sparse(left_bytes, now_ms);
        }
        let wanted_bytes = left_bytes.max(engine.limit_for_usage() + engine.working_bytes());
        let allowed_bytes = self.bytes_max.saturating_sub(others_bytes);
        let memory_bytes_max =
            wanted_bytes.min(allowed_bytes).clamp(MEMORY_BYTES_MIN, engine.address_space_bytes());
        let limits = Limits { memory_bytes_max, items_max: None, ..*engine.limits() };
        engine.set_limits(limits).expect("the limit is within the engine's bounds");
        wanted_bytes <= allowed_bytes
    }

    /// Whether a shard that can evict nothing must fail, instead of waiting for the others to evict.
    pub(super) fn is_exhausted(&self) -> bool {
        self.used_bytes() > self.bytes_max + self.bytes_max / 8
    }

    fn used_bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.used_bytes.load(Relaxed)).sum()
    }

    /// The memory that each shard needs.
    pub(super) fn needed_bytes(&self) -> Vec<u64> {
        self.shards.iter().map(|shard| shard.needed_bytes.load(Relaxed)).collect()
    }

    /// The number of each shard's items.
    pub(super) fn items(&self) -> Vec<u64> {
        self.shards.iter().map(|shard| shard.items.load(Relaxed)).collect()
    }

    /// The share of the tighter limit that so much data takes.
    fn fullness_of(&self, bytes: u64, items: u64) -> f64 {
        let of_items = self.limit_items.map(|limit| items as f64 / limit as f64);
        of_items.into_iter().fold(bytes as f64 / self.limit_bytes as f64, f64::max)
    }

    fn fullness(&self) -> f64 {
        self.fullness_of(self.needed_bytes().iter().sum(), self.items().iter().sum())
    }
}

/// A limit with what a node may have beyond it.
pub(super) fn with_slack(limit: u64) -> u64 {
    limit.saturating_add(limit / REPLAY_SLACK_SHARE)
}

/// Decides when expired keys are removed during a replay, and which.
#[derive(Default)]
pub(super) struct ExpiryPlanner {
    /// The lowest fullness since the last removal.
    lowest_fullness: f64,
}

impl ExpiryPlanner {
    pub(super) fn is_due(&mut self, usage: &NodeUsage) -> bool {
        let fullness = usage.fullness();
        self.lowest_fullness = self.lowest_fullness.min(fullness);
        fullness > FULLNESS_MAX.max(self.lowest_fullness + FULLNESS_GROWTH_MIN)
    }

    /// The expiry time up to which keys must go. All shards must be at the same place in the files, and
    /// have listed their expired keys in `runs`.
    pub(super) fn cutoff_ms(
        &mut self,
        usage: &NodeUsage,
        mut runs: Vec<ExpiredRun>,
    ) -> Option<u64> {
        let mut bytes: u64 = usage.needed_bytes().iter().sum();
        let mut items: u64 = usage.items().iter().sum();
        let mut cutoff_ms = None;
        runs.sort_unstable();
        for run in runs {
            if usage.fullness_of(bytes, items) <= FULLNESS_AFTER_EXPIRY {
                break;
            }
            bytes = bytes.saturating_sub(run.bytes);
            items -= run.items;
            cutoff_ms = Some(run.until_ms);
        }
        self.lowest_fullness = usage.fullness_of(bytes, items);
        cutoff_ms
    }
}

/// A shard's part of a `limit`, of which each gets at least `minimum`. If the limit covers all `needs`, the
/// shards get equal parts of the rest. Otherwise each lacks the same share. The parts add up to the limit.
pub(super) fn quota(limit: u64, minimum: u64, needs: &[u64], shard: ShardId) -> u64 {
    let shard = shard.index();
    let shards = needs.len() as u64;
    let available = limit.saturating_sub(shards * minimum);
    let needed_before = |end: usize| needs[..end].iter().map(|it| it.saturating_sub(minimum)).sum();
    let needed: u64 = needed_before(needs.len());
    let given_before = |end: usize| match available.checked_sub(needed) {
        Some(rest) => needed_before(end) + rest * end as u64 / shards,
        None => {
            (u128::from(needed_before(end)) * u128::from(available) / u128::from(needed)) as u64
        }
    };
    minimum + given_before(shard + 1) - given_before(shard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_follow_the_needs_and_add_up_to_the_limit() {
        let quotas = |limit, needs: [u64; 3]| {
            [0, 1, 2].map(ShardId::new).map(|shard| quota(limit, 2, &needs, shard))
        };
        assert_eq!(quotas(100, [0, 0, 0]), [33, 33, 34]);
        assert_eq!(quotas(100, [90, 0, 2]), [92, 4, 4]);
        assert_eq!(quotas(100, [96, 1, 0]), [96, 2, 2]);
        assert_eq!(quotas(36, [42, 22, 0]), [22, 12, 2]);
        assert_eq!(quotas(5, [42, 22, 0]), [2, 2, 2]);
    }
}
