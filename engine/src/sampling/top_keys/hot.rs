//! Hot keys: the keys with the most accesses in the last minute.
//!
//! ```text
//!       now − 60 s          now − 30 s                        now
//!  ├─ oldest, weighted by ┼─ previous ────────┼─ current ──────┤     HOT_INTERVAL_MS each,
//!  │  its remaining share │                   │                │     except the current one
//! ```
//!
//! Each interval has its own set-associative Space-Saving sketch. A key without a counter replaces
//! the smallest one in its set, and that counter's old value becomes the key's error. So the count
//! reported for a key never exceeds its sampled accesses.
//!
//! Accesses are sampled at random distances, so that no request pattern can hide a key. In each
//! interval, all of the first `HOT_SAMPLES_PER_STAGE_MAX` accesses are sampled, then half of them, and so on
//! down to one in `HOT_SAMPLE_DISTANCE_MAX` on average. With `n` accesses in total, a key with one percent
//! of them is counted with a standard error of √(12800 / n), which is 11 % for a million. With
//! little traffic, most accesses are counted.

use std::collections::BTreeMap;

use crate::key::{Key, KeyHash};
use crate::limits::{
    HOT_INTERVAL_MS, HOT_NAME_BYTES_MAX, HOT_SAMPLE_DISTANCE_MAX, HOT_SAMPLES_PER_STAGE_MAX,
    HOT_SHARE_MIN,
};

/// Intervals of the window: two complete half minutes and the current, incomplete one.
const INTERVALS: usize = 3;
/// Sets per sketch, a power of two.
const SETS: usize = 32;
/// Counters per set.
const WAYS: usize = 8;
/// Once a sample represents this many accesses, a key's name is stored only on its second sample.
/// Keys sampled once per interval do not reach `HOT_SHARE_MIN` anyway.
const LATE_NAME_WEIGHT: u32 = 8;

// Before samples reach this weight, an interval has taken `HOT_SAMPLES_PER_STAGE_MAX` samples of each lower
// weight.
const _: () = assert!(
    HOT_SAMPLES_PER_STAGE_MAX as u64 * (LATE_NAME_WEIGHT as u64 - 1)
        > LATE_NAME_WEIGHT as u64 * HOT_SHARE_MIN
);

/// The hottest keys of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotKeys {
    /// Accesses to all keys in the window.
    pub accesses: u64,
    /// The hottest keys, hottest first.
    pub keys: Vec<HotKey>,
}

/// A key with its number of accesses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// Database number.
    pub db: u8,
    /// The key.
    pub key: Vec<u8>,
    /// Estimated accesses in the window.
    pub accesses: u64,
}

/// A key that may be one of the hottest.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) hash: KeyHash,
    /// The key's name, if it was stored.
    pub(crate) name: Option<Vec<u8>>,
    pub(crate) accesses: u64,
}

/// The counter of one sampled key, or a free one.
#[derive(Clone, Debug, Default)]
struct Counter {
    hash: KeyHash,
    /// Counted accesses, and how many of them may belong to other keys.
    count: u64,
    error: u64,
    /// Empty if the key is too long to be stored or was sampled too rarely.
    name: Vec<u8>,
}

/// The sketch for one interval of the window.
#[derive(Debug, Default)]
struct Interval {
    counters: Vec<Counter>,
    samples: u32,
    accesses: u64,
}

/// The accesses of the last minute.
///
/// Hot-key and big-key tracking is always on, because it takes less than 1 % of an operation's
/// instructions in the engine.
#[derive(Debug)]
pub(crate) struct Sketches {
    /// Accesses until the next sample.
    countdown: u32,
    /// The distance to the next sample, and the average distance when it was drawn.
    distance: u32,
    weight: u32,
    random: u64,
    /// End of the current interval; 0 before the first access.
    ends_ms: u64,
    /// The current interval comes first.
    intervals: [Interval; INTERVALS],
}

impl Sketches {
    /// An empty sketch, which allocates nothing yet.
    pub(crate) fn new(seed: u64) -> Self {
        let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let intervals = Default::default();
        Self { countdown: 1, distance: 1, weight: 1, random, ends_ms: 0, intervals }
    }

    /// Counts an access to a key.
    #[inline]
    pub(crate) fn access(&mut self, key: &Key<'_>, now_ms: u64) {
        if self.is_sample() {
            self.sample(key.hash(), key.bytes, now_ms);
        }
    }

    /// Counts an access. Returns whether it must be sampled.
    #[inline]
    pub(crate) fn is_sample(&mut self) -> bool {
        self.countdown -= 1;
        self.countdown == 0
    }

    /// How many accesses the last one represents, if it was selected as a hot-key sample.
    pub(crate) fn sample_weight(&self) -> Option<u32> {
        (self.countdown == 0).then_some(self.weight)
    }

    /// Samples an access. Takes the key's fields, because passing its address would spill it to the
    /// stack.
    #[cold]
    #[inline(never)]
    pub(crate) fn sample(&mut self, hash: KeyHash, key: &[u8], now_ms: u64) {
        self.advance_to(now_ms);
        let interval = &mut self.intervals[0];
        interval.accesses += u64::from(self.distance);
        interval.samples += 1;
        interval.count(hash, key, self.weight);
        let stage =
            (interval.samples / HOT_SAMPLES_PER_STAGE_MAX).min(HOT_SAMPLE_DISTANCE_MAX.ilog2());
        self.weight = 1 << stage;
        // A distance from 1 to twice the average. Uses the upper bits, since the low ones of this
        // generator are poor.
        self.random = self.random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        self.distance = 1 + ((self.random >> 33) as u32) % (2 * self.weight - 1);
        self.countdown = self.distance;
    }

    /// Moves the end of the window to `now_ms`.
    fn advance_to(&mut self, now_ms: u64) {
        if now_ms < self.ends_ms {
            return;
        }
        let passed = 1 + (now_ms - self.ends_ms) / HOT_INTERVAL_MS;
        for _ in 0..passed.min(INTERVALS as u64) {
            self.intervals.rotate_right(1);
            self.intervals[0].clear();
        }
        let ends_ms = self.ends_ms + passed * HOT_INTERVAL_MS;
        self.ends_ms = if self.ends_ms == 0 { now_ms + HOT_INTERVAL_MS } else { ends_ms };
    }

    /// The number of all accesses, and the keys with at least one in `HOT_SHARE_MIN` of them, in no
    /// particular order.
    pub(crate) fn candidates(&mut self, now_ms: u64) -> (u64, Vec<Candidate>) {
        self.advance_to(now_ms);
        let left_ms = self.ends_ms.saturating_sub(now_ms).min(HOT_INTERVAL_MS);
        let mut accesses = 0;
        let mut found: BTreeMap<KeyHash, (Option<Vec<u8>>, u64)> = BTreeMap::new();
        for (age, interval) in self.intervals.iter().enumerate() {
            let portion_ms = if age + 1 == INTERVALS { left_ms } else { HOT_INTERVAL_MS };
            let portion = |count: u64| count * portion_ms / HOT_INTERVAL_MS;
            accesses += portion(interval.accesses);
            for counter in interval.counters.iter().filter(|it| it.count > it.error) {
                let (name, sum) = found.entry(counter.hash).or_default();
                *sum += portion(counter.count - counter.error);
                if name.is_none() && !counter.name.is_empty() {
                    *name = Some(counter.name.clone());
                }
            }
        }
        let least = accesses.div_ceil(HOT_SHARE_MIN).max(1);
        let hot = found.into_iter().filter(|(_, (_, sum))| *sum >= least);
        let hot = hot.map(|(hash, (name, accesses))| Candidate { hash, name, accesses });
        (accesses, hot.collect())
    }
}

impl Interval {
    /// Resets the interval, but keeps the memory allocated for names.
    fn clear(&mut self) {
        self.counters.iter_mut().for_each(|it| (it.count, it.error) = (0, 0));
        self.samples = 0;
        self.accesses = 0;
    }

    /// The Space-Saving update: adds `weight` to the key's counter. A key without one takes over
    /// the smallest counter of its set, whose value becomes the key's error bound.
    fn count(&mut self, hash: KeyHash, key: &[u8], weight: u32) {
        let first = (hash.fragment ^ u32::from(hash.slot.number())) as usize % SETS * WAYS;
        self.counters.resize_with(SETS * WAYS, Counter::default);
        let set = &mut self.counters[first..first + WAYS];
        let existing = set.iter().position(|it| it.hash == hash && it.count > 0);
        let least = |set: &[Counter]| (0..WAYS).min_by_key(|way| set[*way].count).unwrap_or(0);
        let way = existing.unwrap_or_else(|| least(set));
        let counter = &mut set[way];
        if existing.is_none() {
            counter.hash = hash;
            counter.error = counter.count;
            counter.name.clear();
        }
        counter.count += u64::from(weight);
        let named = existing.is_some() || weight < LATE_NAME_WEIGHT;
        if named && counter.name.is_empty() && key.len() <= HOT_NAME_BYTES_MAX {
            counter.name.extend_from_slice(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use core::cmp::Reverse;

    use super::*;
    use crate::key::KeyHasher;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use velodrome_ids::Slot;

    const START_MS: u64 = 1_800_000_000_000;

    struct Traffic {
        hot: Sketches,
        hasher: KeyHasher,
    }

    impl Traffic {
        fn new() -> Self {
            Self { hot: Sketches::new(1), hasher: KeyHasher::new([1, 2]) }
        }

        fn access(&mut self, name: &str, now_ms: u64) {
            let key = self.hasher.key(0, Slot::new(7), name.as_bytes());
            self.hot.access(&key, now_ms);
        }

        /// The number of all accesses, and the hottest keys with theirs.
        fn hottest(&mut self, now_ms: u64) -> (u64, Vec<(String, u64)>) {
            let (accesses, mut candidates) = self.hot.candidates(now_ms);
            candidates.sort_by_key(|it| Reverse(it.accesses));
            let named = |it: Candidate| {
                (String::from_utf8(it.name.unwrap_or_default()).expect("text"), it.accesses)
            };
            (accesses, candidates.into_iter().map(named).collect())
        }
    }

    #[test]
    fn few_accesses_are_counted_exactly() {
        let mut traffic = Traffic::new();
        for number in 0..100 {
            traffic.access(if number % 4 == 0 { "quarter" } else { "rest" }, START_MS);
        }
        let expected = vec![("rest".to_string(), 75), ("quarter".to_string(), 25)];
        assert_eq!(traffic.hottest(START_MS), (100, expected));
    }

    #[test]
    fn hot_keys_stand_out_of_a_million_others() {
        let seed = 3;
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut traffic = Traffic::new();
        let accesses = 4_000_000_u64;
        let mut expected = [0_u64; 12];
        for at in 0..accesses {
            // Twelve keys with 1.3 to 3.5 percent each.
            let draw = rng.random_range(0..1000_u32);
            let hot = (0..12).find(|n| draw < (0..=*n).map(|n| 13 + 2 * n).sum());
            let name = match hot {
                Some(number) => format!("hot:{number}"),
                None => rng.random_range(0..1_000_000_u32).to_string(),
            };
            if let Some(number) = hot {
                expected[number as usize] += 1;
            }
            traffic.access(&name, START_MS + at * 29_000 / accesses);
        }
        let (total, found) = traffic.hottest(START_MS + 29_000);
        assert!(total.abs_diff(accesses) < 200, "{total}");
        assert_eq!(found.len(), 12, "{found:?}");
        for (name, count) in found {
            let number: usize = name.strip_prefix("hot:").expect("hot").parse().expect("number");
            let error = count.abs_diff(expected[number]) as f64 / expected[number] as f64;
            assert!(error < 0.16, "{name}: {count} instead of {}", expected[number]);
        }
    }

    #[test]
    fn no_pattern_of_requests_hides_a_key() {
        for period in [2, 16, 50, 64] {
            let mut traffic = Traffic::new();
            for at in 0..1_000_000_u64 {
                let name = if at % period == 0 { "regular".into() } else { at.to_string() };
                traffic.access(&name, START_MS);
            }
            let (_, found) = traffic.hottest(START_MS);
            let expected = 1_000_000 / period;
            let (name, count) = found.first().expect("one key is hot");
            assert_eq!((name.as_str(), found.len()), ("regular", 1), "period {period}");
            assert!(count.abs_diff(expected) * 4 < expected, "{count} of {expected}");
        }
    }

    #[test]
    fn a_hot_key_leaves_the_window_after_a_minute() {
        let mut traffic = Traffic::new();
        (0..600).for_each(|at| traffic.access("old", START_MS + at));
        let mut counts = Vec::new();
        for s in [1, 29, 31, 59, 75, 91] {
            traffic.access("new", START_MS + s * 1000);
            let (_, found) = traffic.hottest(START_MS + s * 1000);
            counts.push(found.iter().find(|(name, _)| name == "old").map_or(0, |it| it.1));
        }
        assert!(counts[..4].iter().all(|count| count.abs_diff(600) < 60), "{counts:?}");
        assert!((200..400).contains(&counts[4]), "half of its interval is left: {counts:?}");
        assert_eq!(counts[5], 0);
        // After a long idle period, the window is empty.
        assert_eq!(traffic.hottest(START_MS + 10_000_000), (0, Vec::new()));
    }

    #[test]
    fn uniform_traffic_has_no_hot_keys() {
        let mut traffic = Traffic::new();
        for at in 0..1_000_000_u64 {
            traffic.access(&(at * 7919 % 100_000).to_string(), START_MS);
        }
        assert_eq!(traffic.hottest(START_MS).1, []);
    }

    #[test]
    fn memory_for_names_is_bounded() {
        let mut traffic = Traffic::new();
        let long = "k".repeat(HOT_NAME_BYTES_MAX + 1);
        (0..100).for_each(|_| traffic.access(&long, START_MS));
        (0..100_000).for_each(|at| traffic.access(&format!("{at:0200}"), START_MS));
        let kept = |interval: &Interval| {
            interval.counters.iter().map(|it| it.name.capacity()).sum::<usize>()
        };
        let bytes: usize = traffic.hot.intervals.iter().map(kept).sum();
        assert!(bytes <= INTERVALS * SETS * WAYS * 2 * HOT_NAME_BYTES_MAX, "{bytes}");
        assert_eq!(traffic.hot.intervals[0].counters.len(), SETS * WAYS);
    }
}
