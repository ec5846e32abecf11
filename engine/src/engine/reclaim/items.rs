//! Eviction of individual items: under an item limit, for large values, and in small datasets.

use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::KeyHash;
use crate::memory::{Address, LongValue};
use crate::stats::Work;

/// Maximum evictions per insertion after the item limit was lowered.
const EVICTIONS_PER_INSERTION_MAX: usize = 8;
/// Items evicted per step on behalf of a replica that is low on memory.
const EVICTIONS_FOR_REPLICA_MAX: usize = 8;
/// While items are evicted individually, a segment is compacted once 1/N of it is dead.
const COARSE_DEAD_SHARE: usize = 8;

impl<E: Effects> Engine<E> {
    /// Evicts as needed to admit one more item under the item limit.
    #[inline]
    pub(crate) fn reserve_item(&mut self, now_ms: u64) -> Result<(), EngineError> {
        let Some(items_max) = self.budget.limits().items_max else { return Ok(()) };
        for _ in 0..EVICTIONS_PER_INSERTION_MAX {
            if self.dataset.index.items() < items_max {
                break;
            }
            if !self.evict_any_one(now_ms) {
                return Err(EngineError::TooManyItems { items_max });
            }
        }
        Ok(())
    }

    /// Evicts one item, or starts to compact the records left by earlier evictions. Returns whether
    /// it did either.
    pub(super) fn reclaim_by_item(&mut self, now_ms: u64) -> bool {
        let dead_min = self.dataset.segments.segment_len() / COARSE_DEAD_SHARE;
        let is_wasteful = self.dataset.segments.totals().dead_bytes() >= dead_min as u64;
        is_wasteful
            && (self.victim_search().compact_most_dead(dead_min)
                || self.victim_search().compact_unsealed(dead_min))
            || !self.policy.is_small_dataset(&self.dataset)
                && !self.dataset.is_mostly_large_values()
                && self.evict_cold_large(now_ms)
            || self.evict_one(now_ms)
    }

    /// Evicts about `bytes` bytes of items in one bounded step, because one of their replicas is
    /// low on memory. Returns the number of bytes evicted.
    pub fn evict_bytes(&mut self, bytes: u64, now_ms: u64) -> u64 {
        let before = self.stored_bytes();
        let mut evicted_bytes = 0;
        for _ in 0..EVICTIONS_FOR_REPLICA_MAX {
            let left = bytes.saturating_sub(evicted_bytes);
            let has_excess = left > 0 && self.evict_excess(left, now_ms);
            if left == 0 || !(has_excess && self.stored_bytes() < before || self.evict_one(now_ms))
            {
                break;
            }
            evicted_bytes = before.saturating_sub(self.stored_bytes());
        }
        self.enforce_limit(now_ms);
        evicted_bytes
    }

    /// Evicts the lowest-scored item, or one of the lowest. Returns whether there was one.
    pub(crate) fn evict_one(&mut self, now_ms: u64) -> bool {
        if self.policy.walks_queues() && self.evict_in_queue_order(now_ms) {
            return true;
        }
        if !self.can_evict_any() {
            return false;
        }
        let victim = if self.policy.is_small_dataset(&self.dataset) {
            self.pool.lowest_scored(&self.dataset, &self.policy, &mut self.counters, &mut self.rng)
        } else {
            self.pool.lowest_sampled(&self.dataset, &self.policy, &mut self.counters, &mut self.rng)
        };
        let Some(at) = victim else { return false };
        self.evict(self.dataset.hash_at(at), at, now_ms);
        true
    }

    /// `evict_one` for when samples have found nothing. It reads all items that are neither kept nor
    /// reserved, unless their counts show that all are spared.
    pub(super) fn evict_lowest_of_all(&mut self, now_ms: u64) -> bool {
        let victim = if self.can_evict_unspared() {
            self.pool.lowest_scored(&self.dataset, &self.policy, &mut self.counters, &mut self.rng)
        } else {
            None
        };
        let Some(at) = victim else { return false };
        self.evict(self.dataset.hash_at(at), at, now_ms);
        true
    }

    /// Removes the record at `at` as evicted, or as expired if it has expired and may expire.
    fn evict(&mut self, hash: KeyHash, at: Address, now_ms: u64) {
        let expired = self.dataset.segments.record(at).is_expired(now_ms)
            && self.effects.may_expire(hash.slot, now_ms);
        let cause = if expired { Cause::Expired } else { Cause::Evicted };
        self.remove(hash, at, cause, None);
    }

    /// Evicts a large value if its score is below the cutoff for segment eviction. One exactly at
    /// the cutoff is left to be evicted with its segment. Returns whether it evicted one.
    pub(super) fn evict_cold_large(&mut self, now_ms: u64) -> bool {
        if self.dataset.large.count() == 0 {
            return false;
        }
        let mut work = Work::default();
        let cutoff = self.policy.cutoff(&mut work, &self.dataset, &mut self.rng);
        self.counters.record_step(work);
        cutoff > 0 && self.evict_large(cutoff - 1, |_| true, now_ms)
    }

    /// Samples large values that satisfy `qualifies`, and evicts the lowest-scored one if its score
    /// is at most `score_max`. Returns whether it did.
    pub(super) fn evict_large(
        &mut self,
        score_max: u64,
        qualifies: fn(&LongValue) -> bool,
        now_ms: u64,
    ) -> bool {
        let Some((score, at)) =
            self.pool.lowest_large(qualifies, &self.dataset, &self.policy, &mut self.rng)
        else {
            return false;
        };
        if score > score_max {
            return false;
        }
        let hash = self.dataset.hash_at(at);
        if self.dataset.index.contains(hash, at) {
            self.evict(hash, at, now_ms);
        } else {
            self.dataset.discard_flushed(at);
        }
        true
    }
}
