//! Chooses an individual item to evict.
//!
//! With at most `EXACT_ITEMS_MAX` items, the lowest-scored one is found exactly. In a larger
//! dataset, sampling finds one of the lowest.

use core::cmp::Ordering;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::eviction::evictable::sample_unspared;
use crate::eviction::policy::PolicyState;
use crate::index::Index;
use crate::key::KeyHash;
use crate::limits::{EVICTION_POOL_MAX, EVICTION_SAMPLES, STEP_ITEMS_MAX};
use crate::memory::{Address, LongValue};
use crate::stats::Work;

/// Attempts to find an item with a TTL by sampling.
const TTL_SAMPLE_TRIES_MAX: usize = 8;
/// Large values compared when one of them must be evicted.
const LARGE_SAMPLES: usize = 8;
/// Draws made to find that many evictable large values.
const LARGE_DRAWS_MAX: usize = 64;

/// An eviction candidate.
#[derive(Clone, Copy, Debug)]
struct PoolEntry {
    hash: KeyHash,
    at: Address,
    /// Items with a lower score are evicted sooner.
    score: u64,
}

/// The eviction pool, as in Redis: the lowest-scored items sampled so far, with the lowest last. An
/// item may have changed since it was sampled, so it is revalidated when it is taken.
#[derive(Debug, Default)]
pub(crate) struct Pool(Vec<PoolEntry>);

impl Pool {
    fn add_candidate(&mut self, candidate: PoolEntry) {
        self.0.retain(|other| other.at != candidate.at);
        let index = self.0.partition_point(|other| other.score >= candidate.score);
        self.0.insert(index, candidate);
        if self.0.len() > EVICTION_POOL_MAX {
            self.0.remove(0);
        }
    }

    /// The lowest-scored item, found by reading all. Ties are broken at random.
    pub(crate) fn lowest_scored(
        &self,
        dataset: &Dataset,
        policy: &PolicyState,
        counters: &mut Counters,
        rng: &mut SmallRng,
    ) -> Option<Address> {
        let mut work = Work::default();
        let mut lowest_scored = None;
        let mut ties = 0;
        dataset.index.for_each(policy.skipped_physical_dbs(), |_, at| {
            work.items += 1;
            let record = dataset.segments.record(at);
            if !policy.can_evict(record) {
                return;
            }
            let score = policy.score(record);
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
        counters.record_step(work);
        lowest_scored.map(|(_, at)| at)
    }

    /// Chooses an item to evict by sampling, like Redis's approximated LRU: refills the eviction
    /// pool and takes its lowest-scored item.
    pub(crate) fn lowest_sampled(
        &mut self,
        dataset: &Dataset,
        policy: &PolicyState,
        counters: &mut Counters,
        rng: &mut SmallRng,
    ) -> Option<Address> {
        let kept = policy.skipped_physical_dbs();
        self.sample_into_pool(
            |index, rng, visit| {
                for _ in 0..2 {
                    index.sample(rng, kept, EVICTION_SAMPLES / 2, &mut *visit);
                }
            },
            dataset,
            policy,
            counters,
            rng,
        );
        if policy.is_mostly_spared(dataset) {
            self.sample_into_pool(
                |index, rng, visit| sample_unspared(index, rng, kept, visit),
                dataset,
                policy,
                counters,
                rng,
            );
        }
        let mut found = self.take_candidate(dataset, policy);
        for _ in 0..TTL_SAMPLE_TRIES_MAX {
            if found.is_some() || policy.can_evict_all() {
                break;
            }
            // Items with a TTL may be rare, so look only in slots that have some.
            self.sample_into_pool(
                |index, rng, visit| index.sample_with_ttl(rng, kept, STEP_ITEMS_MAX / 2, visit),
                dataset,
                policy,
                counters,
                rng,
            );
            found = self.take_candidate(dataset, policy);
        }
        found
    }

    /// Adds the items visited by `sample` to the pool, if they may be evicted.
    fn sample_into_pool(
        &mut self,
        sample: impl FnOnce(&Index, &mut SmallRng, &mut dyn FnMut(KeyHash, Address)),
        dataset: &Dataset,
        policy: &PolicyState,
        counters: &mut Counters,
        rng: &mut SmallRng,
    ) {
        let mut work = Work::default();
        let mut samples = Vec::with_capacity(EVICTION_SAMPLES);
        sample(&dataset.index, rng, &mut |hash, at| {
            dataset.segments.prefetch(at);
            samples.push((hash, at));
        });
        for (hash, at) in samples {
            work.items += 1;
            let record = dataset.segments.record(at);
            if policy.can_evict(record) {
                self.add_candidate(PoolEntry { hash, at, score: policy.score(record) });
            }
        }
        counters.record_step(work);
    }

    /// Pops the best candidate from the eviction pool, skipping those that were moved, removed or
    /// have gained score since they were sampled.
    fn take_candidate(&mut self, dataset: &Dataset, policy: &PolicyState) -> Option<Address> {
        while let Some(PoolEntry { hash, at, score }) = self.0.pop() {
            if dataset.index.contains(hash, at) {
                let record = dataset.segments.record(at);
                if policy.can_evict(record) && policy.score(record) <= score {
                    return Some(at);
                }
            }
        }
        None
    }

    /// The score and the record of the lowest-scored one in a sample of large values that satisfy `qualifies`.
    pub(crate) fn lowest_large(
        &self,
        qualifies: fn(&LongValue) -> bool,
        dataset: &Dataset,
        policy: &PolicyState,
        rng: &mut SmallRng,
    ) -> Option<(u64, Address)> {
        let mut lowest_scored: Option<(u64, Address)> = None;
        let mut left = LARGE_SAMPLES;
        for _ in 0..LARGE_DRAWS_MAX {
            let Some(at) = dataset.large.sample(rng).filter(|_| left > 0) else { break };
            let record = dataset.segments.record(at);
            let value = record.large_number().map(|number| dataset.large.get(number));
            if policy.can_evict_at(at, record, dataset) && value.is_some_and(qualifies) {
                let score = policy.score(record);
                lowest_scored =
                    lowest_scored.filter(|(lowest, _)| *lowest <= score).or(Some((score, at)));
                left -= 1;
            }
        }
        lowest_scored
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
            pool.add_candidate(PoolEntry { hash, at: Address(i), score: i * 37 % 200 });
        }
        let taken: Vec<_> = core::iter::from_fn(|| pool.0.pop()).map(|it| it.score).collect();
        assert_eq!(taken, (0..EVICTION_POOL_MAX as u64).collect::<Vec<_>>());
    }
}
