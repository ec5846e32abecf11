//! An estimate of what an engine would evict next, which lets the shards of a node evict as if they
//! were one cache.

use core::cmp::Reverse;

use rand::rngs::SmallRng;

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::eviction::evictable::{CUTOFF_SHARE, SAMPLE_RUN, sample_unspared};
use crate::eviction::policy::kind::Order;
use crate::eviction::policy::{PolicyState, s3fifo};
use crate::limits::CUTOFF_SAMPLES;
use crate::memory::Address;
use crate::stats::Work;

/// Idle times that differ by less than this plus 50 % count as equal: both are estimates, and
/// moving memory between shards costs evictions.
const TOLERANCE_MS: u64 = 1000;

/// Describes an engine's next eviction candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionEstimate {
    /// Their score apart from age. Lower scores are evicted first.
    pub score: u16,
    /// Their idle time or, if the policy does not track that, how long they have been stored.
    pub idle_ms: u64,
}

impl EvictionEstimate {
    /// The highest possible estimate.
    pub const BEST: Self = Self { score: u16::MAX, idle_ms: 0 };

    /// Whether an engine with this estimate should evict rather than one with `other`.
    pub fn is_clearly_below(&self, other: &Self) -> bool {
        let threshold_ms =
            other.idle_ms.saturating_add(other.idle_ms / 2).saturating_add(TOLERANCE_MS);
        self.score.saturating_add(1) < other.score
            || self.score == other.score && self.idle_ms > threshold_ms
    }
}

impl PolicyState {
    /// What would be evicted next, estimated from samples; `None` if there is nothing.
    pub(crate) fn eviction_estimate(
        &self,
        now_ms: u64,
        dataset: &Dataset,
        counters: &mut Counters,
        rng: &mut SmallRng,
    ) -> Option<EvictionEstimate> {
        let mut found = Vec::with_capacity(CUTOFF_SAMPLES);
        let mut visit = |_, at| {
            let can_evict = self.can_evict(dataset.segments.record(at));
            found.extend(can_evict.then(|| self.estimate_at(at, now_ms, dataset)));
        };
        for _ in 0..CUTOFF_SAMPLES / SAMPLE_RUN {
            dataset.index.sample(rng, self.skipped_physical_dbs(), SAMPLE_RUN, &mut visit);
        }
        if self.is_mostly_spared(dataset) {
            sample_unspared(&dataset.index, rng, self.skipped_physical_dbs(), &mut visit);
        }
        counters.record_step(Work { items: found.len(), ..Work::default() });
        found.sort_unstable_by_key(|it| (it.score, Reverse(it.idle_ms)));
        found.get(found.len() / CUTOFF_SHARE).copied()
    }

    /// The score and idle time of the item at `at`, on a scale that is comparable between shards.
    fn estimate_at(&self, at: Address, now_ms: u64, dataset: &Dataset) -> EvictionEstimate {
        let record = dataset.segments.record(at);
        let access = record.shape().access();
        let opened_ms = dataset.segments.segment(dataset.segments.locate(at).0).opened_ms;
        let resident_ms = now_ms.saturating_sub(opened_ms);
        let order = self.kind.order();
        let score = match order {
            Order::Frequency => self.lfu.counter(access) as u16,
            Order::Expiry => {
                // Each doubling of the remaining TTL adds one to the score.
                let left_ms = record.expires_at_ms().map(|it| it.get().saturating_sub(now_ms));
                left_ms.map_or(u64::BITS, |ms| u64::BITS - ms.leading_zeros()) as u16
            }
            _ => 0,
        };
        let idle_ms = match order {
            Order::Frequency => resident_ms,
            // Each counted access keeps an item for another pass through its queue.
            Order::Queues => resident_ms / (1 + u64::from(s3fifo::uses(access))),
            _ => self.idle_ms(access, now_ms),
        };
        EvictionEstimate { score, idle_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_estimates_within_the_tolerance_compare_as_equal() {
        let below = |[one, other]: [(u16, u64); 2]| {
            let [one, other] =
                [one, other].map(|(score, idle_ms)| EvictionEstimate { score, idle_ms });
            assert!(!(one.is_clearly_below(&other) && other.is_clearly_below(&one)));
            one.is_clearly_below(&other)
        };
        assert!(below([(0, 100_000), (0, 60_000)]) && !below([(0, 80_000), (0, 60_000)]));
        assert!(!below([(0, 900), (0, 0)]) && below([(0, 1100), (0, 0)]));
        assert!(below([(3, 0), (5, 90_000)]) && !below([(4, 90_000), (5, 0)]));
        assert!(below([(64, 1), (EvictionEstimate::BEST.score, 0)]));
    }
}
