//! A log-linear latency histogram, with buckets at most 25 % wide.
//!
//! A shard publishes cumulative counts. The difference between two readings gives the percentiles
//! of that interval without querying the shard.

use serde::{Deserialize, Serialize};

/// Buckets per doubling of the time, as a power of two.
const STEP_BITS: u32 = 2;
/// Number of buckets. The last one begins at 14.7 s and is unbounded.
pub const BUCKET_COUNT: usize = 92;

/// Call counts by duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<u64>", from = "Vec<u64>")]
pub struct Buckets(pub [u64; BUCKET_COUNT]);

/// Omits the trailing empty buckets, of which there are many.
impl From<Buckets> for Vec<u64> {
    fn from(buckets: Buckets) -> Self {
        let filled = buckets.0.iter().rposition(|calls| *calls > 0).map_or(0, |last| last + 1);
        buckets.0[..filled].to_vec()
    }
}

impl From<Vec<u64>> for Buckets {
    fn from(calls: Vec<u64>) -> Self {
        Self(std::array::from_fn(|at| calls.get(at).copied().unwrap_or(0)))
    }
}

impl Default for Buckets {
    fn default() -> Self {
        Self([0; BUCKET_COUNT])
    }
}

impl Buckets {
    /// Records `calls` calls with a latency of `us` microseconds each.
    pub fn add(&mut self, us: u64, calls: u64) {
        self.0[bucket_of(us)] += calls;
    }

    /// The calls in all buckets.
    pub fn calls(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The total duration of all calls, estimated from the bucket midpoints.
    pub fn sum_us(&self) -> u64 {
        let middle_us = |at| (lower_bound_us(at) + lower_bound_us(at + 1)) / 2;
        self.0.iter().enumerate().map(|(at, calls)| middle_us(at) * calls).sum()
    }

    /// The histogram of the calls recorded since the earlier reading `before`.
    pub fn since(&self, before: &Self) -> Self {
        Self(std::array::from_fn(|at| counter_delta(before.0[at], self.0[at])))
    }

    /// Adds the calls of another shard.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own += other);
    }

    /// The quantile `share` (0 to 1) of the durations, interpolated linearly within a bucket.
    pub fn quantile_us(&self, share: f64) -> u64 {
        let rank = (self.calls() as f64 * share).ceil().max(1.0) as u64;
        let mut before = 0;
        for (at, calls) in self.0.iter().enumerate() {
            if before + calls >= rank {
                let (low, next) = (lower_bound_us(at), lower_bound_us(at + 1));
                return low + (next - low) * (rank - before) / (calls + 1);
            }
            before += calls;
        }
        0
    }
}

/// The increase of a counter between two readings, allowing for a reset by CONFIG RESETSTAT.
pub fn counter_delta(before: u64, now: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

fn bucket_of(us: u64) -> usize {
    let octave = us.max(1).ilog2();
    if octave < STEP_BITS {
        return us as usize;
    }
    let shift = octave - STEP_BITS;
    let at = (shift << STEP_BITS) as usize + (us >> shift) as usize;
    at.min(BUCKET_COUNT - 1)
}

/// The lower bound of a bucket.
pub fn lower_bound_us(bucket: usize) -> u64 {
    let shift = (bucket >> STEP_BITS).saturating_sub(1);
    ((bucket - (shift << STEP_BITS)) as u64) << shift
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_duration_is_within_its_buckets_bounds() {
        for us in (0..5_000).chain([9_999_999, 10_000_000, 14_680_064]) {
            let at = bucket_of(us);
            assert!(lower_bound_us(at) <= us && us < lower_bound_us(at + 1), "{us} in {at}");
        }
        assert_eq!(bucket_of(14_680_063) + 1, bucket_of(14_680_064));
        assert_eq!(bucket_of(u64::MAX), BUCKET_COUNT - 1);
        let widest =
            (4..BUCKET_COUNT).map(|at| lower_bound_us(at + 1) as f64 / lower_bound_us(at) as f64);
        assert!(widest.fold(0.0, f64::max) <= 1.25);
    }

    #[test]
    fn quantiles_are_accurate() {
        let mut buckets = Buckets::default();
        assert_eq!(buckets.quantile_us(0.5), 0);
        (1..=10_000).for_each(|us| buckets.add(us, 1));
        for (share, truth) in [(0.5, 5_000.0), (0.95, 9_500.0), (0.99, 9_900.0)] {
            let error = buckets.quantile_us(share) as f64 / truth - 1.0;
            assert!(error.abs() < 0.06, "{share}: {error}");
        }
        let mut one = Buckets::default();
        one.add(1, 1_000);
        assert_eq!((one.quantile_us(0.0), one.quantile_us(1.0)), (1, 1));
    }

    #[test]
    fn a_reset_between_two_readings_loses_only_earlier_calls() {
        let (mut before, mut now) = (Buckets::default(), Buckets::default());
        before.add(5, 100);
        now.add(5, 3);
        now.add(9, 2);
        assert_eq!(now.since(&before), now);
        let mut later = now;
        later.add(9, 7);
        assert_eq!(later.since(&now).calls(), 7);
    }
}
