//! Eviction of individual items: under an item limit, for large values, and in small datasets.
//!
//! With at most `EXACT_ITEMS_MAX` items, the lowest-scored one is found exactly. In a larger
//! dataset, sampling finds one of the lowest.

use core::cmp::Ordering;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::change::{Cause, Effects};
use crate::databases::DatabaseSet;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::index::{Directory, Index};
use crate::key::KeyHash;
use crate::limits::{EVICTION_POOL_MAX, EVICTION_SAMPLES, EXACT_ITEMS_MAX, STEP_ITEMS_MAX};
use crate::memory::{Address, LongValue};
use crate::stats::Work;

/// Maximum evictions per insertion after the item limit was lowered.
const EVICTIONS_PER_INSERTION_MAX: usize = 8;
/// Attempts to find an item with a TTL by sampling.
const TTL_SAMPLE_TRIES_MAX: usize = 8;
/// Large values compared when one of them must be evicted.
const LARGE_SAMPLES: usize = 8;
/// Draws made to find that many evictable large values.
const LARGE_DRAWS_MAX: usize = 64;
/// Items evicted per step on behalf of a replica that is low on memory.
const EVICTIONS_FOR_REPLICA_MAX: usize = 8;
/// With fewer segments of records, each one references too many out-of-line values to be the unit
/// of eviction.
const COARSE_SEGMENTS_MAX: u64 = 8;
/// While items are evicted individually, a segment is compacted once 1/N of it is dead.
const COARSE_DEAD_SHARE: usize = 8;

/// An eviction candidate.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    hash: KeyHash,
    at: Address,
    /// Items with a lower score are evicted sooner.
    score: u64,
}

/// The eviction pool, as in Redis: the lowest-scored items sampled so far, with the lowest last. An
/// item may have changed since it was sampled, so it is revalidated when it is taken.
#[derive(Debug, Default)]
pub(crate) struct Pool(Vec<Candidate>);

impl Pool {
    fn add_candidate(&mut self, candidate: Candidate) {
        self.0.retain(|other| other.at != candidate.at);
        let index = self.0.partition_point(|other| other.score >= candidate.score);
        self.0.insert(index, candidate);
        if self.0.len() > EVICTION_POOL_MAX {
            self.0.remove(0);
        }
    }
}

impl<E: Effects> Engine<E> {
    /// Evicts as needed to admit one more item under the item limit.
    #[inline]
    pub(crate) fn reserve_item(&mut self, now_ms: u64) -> Result<(), EngineError> {
        let Some(items_max) = self.limits.items_max else { return Ok(()) };
        for _ in 0..EVICTIONS_PER_INSERTION_MAX {
            if self.index.items() < items_max {
                break;
            }
            if !self.evict_any_one(now_ms) {
                return Err(EngineError::TooManyItems { items_max });
            }
        }
        Ok(())
    }

    /// Whether there are few enough items to compare all of them.
    pub(super) fn is_small_dataset(&self) -> bool {
        self.index.count(self.policy.skipped_physical_dbs(), Directory::len) <= EXACT_ITEMS_MAX
    }

    /// Whether segments are too coarse a unit of eviction because most memory is out of line: one
    /// segment can contain the records of all collections.
    pub(super) fn are_segments_coarse(&self) -> bool {
        let record_bytes = self.segments.totals().live_bytes;
        let are_few = record_bytes < COARSE_SEGMENTS_MAX * self.segments.segment_len() as u64;
        self.large.count() > 0
            && (are_few
                || self.is_mostly_large_values() && self.large.stored_bytes() > record_bytes)
    }

    fn is_mostly_large_values(&self) -> bool {
        2 * self.large.count() as u64 >= self.index.items()
    }

    /// Evicts one item, or starts to compact the records left by earlier evictions. Returns whether
    /// it did either.
    pub(super) fn reclaim_by_item(&mut self, now_ms: u64) -> bool {
        let dead_min = self.segments.segment_len() / COARSE_DEAD_SHARE;
        let is_wasteful = self.segments.totals().dead_bytes() >= dead_min as u64;
        is_wasteful && (self.compact_most_dead(dead_min) || self.compact_unsealed(dead_min))
            || !self.is_small_dataset()
                && !self.is_mostly_large_values()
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
        let victim =
            if self.is_small_dataset() { self.lowest_scored() } else { self.lowest_sampled() };
        let Some(at) = victim else { return false };
        self.evict(self.hash_at(at), at, now_ms);
        true
    }

    /// `evict_one` for when samples have found nothing. It reads all items that are neither kept nor
    /// reserved, unless their counts show that all are spared.
    pub(super) fn evict_lowest_of_all(&mut self, now_ms: u64) -> bool {
        let victim = if self.can_evict_unspared() { self.lowest_scored() } else { None };
        let Some(at) = victim else { return false };
        self.evict(self.hash_at(at), at, now_ms);
        true
    }

    /// Removes the record at `at` as evicted, or as expired if it has expired and may expire.
    fn evict(&mut self, hash: KeyHash, at: Address, now_ms: u64) {
        let expired = self.segments.record(at).is_expired(now_ms)
            && self.effects.may_expire(hash.slot, now_ms);
        let cause = if expired { Cause::Expired } else { Cause::Evicted };
        self.remove(hash, at, cause, None);
    }

    /// The lowest-scored item, found by reading all. Ties are broken at random.
    fn lowest_scored(&mut self) -> Option<Address> {
        let mut work = Work::default();
        let mut rng = self.rng.clone();
        let mut lowest_scored = None;
        let mut ties = 0;
        self.index.for_each(self.policy.skipped_physical_dbs(), |_, at| {
            work.items += 1;
            let record = self.segments.record(at);
            if !self.policy.can_evict(record) {
                return;
            }
            let score = self.policy.score(record);
            let order = lowest_scored.map_or(Ordering::Less, |(lowest, _)| score.cmp(&lowest));
            ties = match order {
                Ordering::Less => 1,
                Ordering::Equal => ties + 1,
                Ordering::Greater => return,
            };
            if rng.random_range(0..ties) == 0 {
                lowest_scored = Some((score, at));
            }
        });
        self.rng = rng;
        self.counters.longest_step.record_max(work);
        lowest_scored.map(|(_, at)| at)
    }

    /// Chooses an item to evict by sampling, like Redis's approximated LRU: refills the eviction
    /// pool and takes its lowest-scored item.
    fn lowest_sampled(&mut self) -> Option<Address> {
        let kept = self.policy.skipped_physical_dbs();
        self.sample_into_pool(|index, rng, visit| {
            for _ in 0..2 {
                index.sample(rng, kept, EVICTION_SAMPLES / 2, &mut *visit);
            }
        });
        if self.is_mostly_spared() {
            self.sample_into_pool(|index, rng, visit| sample_unspared(index, rng, kept, visit));
        }
        let mut found = self.take_candidate();
        for _ in 0..TTL_SAMPLE_TRIES_MAX {
            if found.is_some() || self.policy.can_evict_all() {
                break;
            }
            // Items with a TTL may be rare, so look only in slots that have some.
            self.sample_into_pool(|index, rng, visit| {
                index.sample_with_ttl(rng, kept, STEP_ITEMS_MAX / 2, visit)
            });
            found = self.take_candidate();
        }
        found
    }

    /// Whether an ordinary sample would have too few items that are not spared.
    pub(super) fn is_mostly_spared(&self) -> bool {
        let kept = self.policy.skipped_physical_dbs();
        self.is_sparing()
            && 2 * self.index.job_items(kept).0 > self.index.count(kept, Directory::len)
    }

    /// Adds the items visited by `sample` to the pool, if they may be evicted.
    fn sample_into_pool(
        &mut self,
        sample: impl FnOnce(&Index, &mut SmallRng, &mut dyn FnMut(KeyHash, Address)),
    ) {
        let mut work = Work::default();
        let mut samples = Vec::with_capacity(EVICTION_SAMPLES);
        sample(&self.index, &mut self.rng, &mut |hash, at| {
            self.segments.prefetch(at);
            samples.push((hash, at));
        });
        for (hash, at) in samples {
            work.items += 1;
            let record = self.segments.record(at);
            if self.policy.can_evict(record) {
                self.pool.add_candidate(Candidate { hash, at, score: self.policy.score(record) });
            }
        }
        self.counters.longest_step.record_max(work);
    }

    /// Pops the best candidate from the eviction pool, skipping those that were moved, removed or
    /// have gained score since they were sampled.
    fn take_candidate(&mut self) -> Option<Address> {
        while let Some(Candidate { hash, at, score }) = self.pool.0.pop() {
            if self.index.contains(hash, at) {
                let record = self.segments.record(at);
                if self.policy.can_evict(record) && self.policy.score(record) <= score {
                    return Some(at);
                }
            }
        }
        None
    }

    /// Evicts a large value if its score is below the cutoff for segment eviction. One exactly at
    /// the cutoff is left to be evicted with its segment. Returns whether it evicted one.
    pub(super) fn evict_cold_large(&mut self, now_ms: u64) -> bool {
        if self.large.count() == 0 {
            return false;
        }
        let mut work = Work::default();
        let cutoff = self.cutoff(&mut work);
        self.counters.longest_step.record_max(work);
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
        let mut lowest_scored: Option<(u64, Address)> = None;
        let mut left = LARGE_SAMPLES;
        for _ in 0..LARGE_DRAWS_MAX {
            let Some(at) = self.large.sample(&mut self.rng).filter(|_| left > 0) else { break };
            let record = self.segments.record(at);
            let value = record.large_number().map(|number| self.large.get(number));
            if self.can_evict(at, record) && value.is_some_and(qualifies) {
                let score = self.policy.score(record);
                lowest_scored =
                    lowest_scored.filter(|(lowest, _)| *lowest <= score).or(Some((score, at)));
                left -= 1;
            }
        }
        let Some((score, at)) = lowest_scored else { return false };
        if score > score_max {
            return false;
        }
        let hash = self.hash_at(at);
        if self.index.contains(hash, at) {
            self.evict(hash, at, now_ms);
        } else {
            self.discard_flushed(at);
        }
        true
    }
}

/// Samples the slots that have items which are not job data.
pub(super) fn sample_unspared(
    index: &Index,
    rng: &mut SmallRng,
    kept: DatabaseSet,
    visit: &mut dyn FnMut(KeyHash, Address),
) {
    for _ in 0..EVICTION_SAMPLES / 2 {
        index.sample_beside_jobs(rng, kept, EVICTION_SAMPLES, visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_keeps_the_lowest_scores() {
        let mut pool = Pool::default();
        for i in 0..200_u64 {
            let hash = KeyHash::default();
            pool.add_candidate(Candidate { hash, at: Address(i), score: i * 37 % 200 });
        }
        let taken: Vec<_> = core::iter::from_fn(|| pool.0.pop()).map(|it| it.score).collect();
        assert_eq!(taken, (0..EVICTION_POOL_MAX as u64).collect::<Vec<_>>());
    }
}
