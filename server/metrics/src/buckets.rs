//! How often commands took how long, in buckets that are at most 25 % wide.
//!
//! A shard publishes the counts since its start. Whoever reads them twice knows the percentiles of
//! the time in between without asking the shard.

use serde::{Deserialize, Serialize};

/// Buckets per doubling of the time, as a power of two.
const STEP_BITS: u32 = 2;
/// Number of buckets. The last one begins at 14.7 s and has everything that takes longer.
pub const BUCKET_COUNT: usize = 92;

/// Calls by the time that they took.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<u64>", from = "Vec<u64>")]
pub struct Buckets(pub [u64; BUCKET_COUNT]);

/// Without the empty buckets at the end, of which there are many.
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
    /// Adds `calls` that took this long each.
    pub fn add(&mut self, us: u64, calls: u64) {
        self.0[bucket_of(us)] += calls;
    }

    /// The calls in all buckets.
    pub fn calls(&self) -> u64 {
        self.0.iter().sum()
    }

    /// What all calls took together, if each took the middle of its bucket.
    pub fn sum_us(&self) -> u64 {
        let middle_us = |at| (least_us(at) + least_us(at + 1)) / 2;
        self.0.iter().enumerate().map(|(at, calls)| middle_us(at) * calls).sum()
    }

    /// The calls that came after an earlier reading of the same buckets.
    pub fn since(&self, before: &Self) -> Self {
        Self(std::array::from_fn(|at| risen(before.0[at], self.0[at])))
    }

    /// Adds the calls of another shard.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own += other);
    }

    /// The time within which this share (0 to 1) of all calls ended. Calls are taken to be spread
    /// evenly over their bucket.
    pub fn quantile_us(&self, share: f64) -> u64 {
        let rank = (self.calls() as f64 * share).ceil().max(1.0) as u64;
        let mut before = 0;
        for (at, calls) in self.0.iter().enumerate() {
            if before + calls >= rank {
                let (low, next) = (least_us(at), least_us(at + 1));
                return low + (next - low) * (rank - before) / (calls + 1);
            }
            before += calls;
        }
        0
    }
}

/// How much a counter rose between two readings. CONFIG RESETSTAT sets counters back to 0.
pub fn risen(before: u64, now: u64) -> u64 {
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

/// The shortest time in a bucket.
pub fn least_us(bucket: usize) -> u64 {
    let shift = (bucket >> STEP_BITS).saturating_sub(1);
    ((bucket - (shift << STEP_BITS)) as u64) << shift
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_is_in_the_bucket_that_begins_before_it() {
        for us in (0..5_000).chain([9_999_999, 10_000_000, 14_680_064]) {
            let at = bucket_of(us);
            assert!(least_us(at) <= us && us < least_us(at + 1), "{us} in {at}");
        }
        assert_eq!(bucket_of(14_680_063) + 1, bucket_of(14_680_064));
        assert_eq!(bucket_of(u64::MAX), BUCKET_COUNT - 1);
        let widest = (4..BUCKET_COUNT).map(|at| least_us(at + 1) as f64 / least_us(at) as f64);
        assert!(widest.fold(0.0, f64::max) <= 1.25);
    }

    #[test]
    fn quantiles_are_close_to_the_truth() {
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
    fn a_reset_between_two_readings_loses_only_what_came_before_it() {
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
