//! Per-item memory overhead beyond key and value, as accounted by the engine.
//!
//! These datasets have fewer slots and items than a large one, but as many items per slot, which is
//! what matters.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::limits::COMPACT_WAIT_MS_MAX;
use velodrome_engine::{Config, Engine, ExpiryUpdate, Limits, Policy, Write};
use velodrome_ids::Slot;
use velodrome_sample::sample;

use crate::support::{self, START_MS, check_bounds, config, seed};

/// A twentieth of all slots, for a twentieth of a few million items.
const SLOTS: u64 = 819;
const KEY_LEN: usize = 24;
const DAY_MS: u64 = 86_400_000;
const VALUE: [u8; 1000] = [7; 1000];
/// Allowed overhead in bytes, without and with a TTL. With so few TTLs, half-filled chunks of the
/// timing wheel add a quarter of a byte per item; in a large dataset they add nothing.
const FRESH_MAX: [f64; 2] = [32.0, 38.0];
const TURNED_OVER_MAX: [f64; 2] = [40.0, 46.0];
/// Enough items that walks prefetch, even after a fifth of them is deleted.
const THINNED_OUT: u64 = 150_000;
/// Keys that are prefetched together.
const BATCH: usize = 64;

fn slot_of(key: &[u8]) -> Slot {
    let hash = key.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    });
    Slot::from_low_bits((hash ^ (hash >> 29)) % SLOTS)
}

fn key(number: u64) -> [u8; KEY_LEN] {
    let mut key = [b'0'; KEY_LEN];
    key[16..].copy_from_slice(&number.to_be_bytes());
    key
}

struct Cache {
    engine: Engine<()>,
    rng: SmallRng,
    with_ttl: bool,
}

impl Cache {
    fn new(with_ttl: bool) -> Self {
        let config = Config { slot_of, segment_len: 64 << 10, ..config(1 << 30, None) };
        let engine = Engine::new(config, ()).expect("starts");
        Self { engine, rng: SmallRng::seed_from_u64(seed(41)), with_ttl }
    }

    fn set(&mut self, number: u64, value_len: usize) {
        let bytes = key(number);
        let key = self.engine.hasher().key(0, slot_of(&bytes), &bytes);
        let mut write = Write::plain(&VALUE[..value_len]);
        if self.with_ttl {
            let expires_at_ms = START_MS + self.rng.random_range(1000..DAY_MS);
            write.expiry = ExpiryUpdate::At(NonZeroU64::new(expires_at_ms).expect("set"));
        }
        self.engine.set(&key, write, START_MS).expect("stores");
        self.engine.maintain(START_MS, 1);
    }

    /// Overlaps the cache misses of the next operations, which otherwise dominate the run time.
    fn prefetch(&self, numbers: [u64; BATCH]) {
        let bytes = numbers.map(key);
        let keys = bytes.each_ref().map(|bytes| self.engine.hasher().key(0, slot_of(bytes), bytes));
        self.engine.prefetch(keys.iter());
    }

    fn delete(&mut self, number: u64) {
        let bytes = key(number);
        let key = self.engine.hasher().key(0, slot_of(&bytes), &bytes);
        assert!(self.engine.delete(&key, START_MS));
    }

    /// Bytes per item in addition to its key and value.
    fn overhead(&self, payload: u64) -> f64 {
        check_bounds(&self.engine);
        let stats = self.engine.stats();
        let idle = self.engine.accounted_bytes() - payload - stats.items * KEY_LEN as u64;
        idle as f64 / stats.items as f64
    }
}

/// Fills a cache and replaces all items ten times. Returns the overhead before and after.
fn turn_over(count: u64, value_len: usize, with_ttl: bool) -> (f64, f64) {
    let mut cache = Cache::new(with_ttl);
    (0..count).for_each(|number| cache.set(number, value_len));
    let payload = count * value_len as u64;
    let fresh = cache.overhead(payload);
    let mut stored: Vec<u64> = (0..count).collect();
    for first in (count..count * 11).step_by(BATCH) {
        let positions = [(); BATCH].map(|()| cache.rng.random_range(0..stored.len()));
        cache.prefetch(positions.map(|position| stored[position]));
        cache.prefetch(std::array::from_fn(|offset| first + offset as u64));
        for (number, position) in (first..count * 11).zip(positions) {
            cache.delete(stored[position]);
            cache.set(number, value_len);
            stored[position] = number;
        }
    }
    let copied = cache.engine.stats().copied_bytes;
    assert_eq!(copied, 0, "records of equal length are reused");
    (fresh, cache.overhead(payload))
}

#[test]
fn item_overhead_is_bounded_initially_and_after_ten_turnovers() {
    let cases = [(185_000, 32), (250_000, 32), (350_000, 100), (250_000, 216)];
    for with_ttl in [false, true] {
        for (count, value_len) in sample(cases) {
            let (fresh, turned) = turn_over(count, value_len, with_ttl);
            println!("{count} of {value_len} B, TTL {with_ttl}: {fresh:.1} B, then {turned:.1} B");
            let at = usize::from(with_ttl);
            assert!(fresh <= FRESH_MAX[at] && turned <= TURNED_OVER_MAX[at]);
        }
    }
}

/// A cache from which every fifth item was deleted, and the time at which its maintenance is next
/// due.
fn thinned_out() -> (Cache, Option<u64>) {
    let mut cache = Cache::new(false);
    (0..THINNED_OUT).for_each(|number| cache.set(number, 100));
    (0..THINNED_OUT).step_by(5).for_each(|number| cache.delete(number));
    let due_ms = cache.engine.maintain(START_MS, usize::MAX).next_due_ms;
    (cache, due_ms)
}

fn is_compact(cache: &mut Cache, now_ms: u64) -> bool {
    cache.engine.maintain(now_ms, usize::MAX);
    let stats = cache.engine.stats();
    stats.dead_bytes * 9 <= stats.live_bytes + stats.live_bytes / 100
}

#[test]
fn prompt_rewrites_reuse_dead_records_without_compaction() {
    let (mut cache, _) = thinned_out();
    (0..THINNED_OUT).step_by(5).for_each(|number| cache.set(number, 100));
    assert_eq!(cache.engine.maintain(START_MS, usize::MAX).next_due_ms, None);
    let stats = cache.engine.stats();
    assert!(stats.copied_bytes == 0 && stats.dead_bytes < stats.live_bytes / 1000, "{stats:?}");
}

#[test]
fn unreused_dead_records_are_compacted_after_the_delay() {
    let (mut cache, due_ms) = thinned_out();
    assert_eq!(due_ms, Some(START_MS + COMPACT_WAIT_MS_MAX));
    assert!(!is_compact(&mut cache, START_MS + COMPACT_WAIT_MS_MAX - 1));
    assert!(is_compact(&mut cache, START_MS + COMPACT_WAIT_MS_MAX));
}

#[test]
fn compaction_is_not_delayed_under_memory_pressure_or_on_request() {
    let (mut cache, _) = thinned_out();
    let before = cache.engine.accounted_bytes();
    (THINNED_OUT..THINNED_OUT + 2000).for_each(|number| cache.set(number, 500));
    assert!(cache.engine.accounted_bytes() < before + (256 << 10), "a megabyte of other lengths");

    let (mut cache, _) = thinned_out();
    let memory_bytes_max = cache.engine.accounted_bytes() + (2 << 20);
    cache.engine.set_limits(Limits { memory_bytes_max, ..*cache.engine.limits() }).expect("fits");
    cache.engine.maintain(START_MS, usize::MAX);
    let headroom = memory_bytes_max - cache.engine.accounted_bytes();
    // These dead bytes include the unused tails of segments.
    let dead = cache.engine.stats().dead_bytes;
    assert!(dead < headroom + (64 << 10), "{dead} bytes are dead and {headroom} free");

    let (mut cache, _) = thinned_out();
    cache.engine.compact_now();
    assert!(is_compact(&mut cache, START_MS));
}

#[test]
fn a_full_engine_wastes_little_memory() {
    let hasher = support::hasher();
    let mut rng = SmallRng::seed_from_u64(seed(42));
    let cases = [(Policy::Lru, 2 << 20), (Policy::S3Fifo, 2 << 20), (Policy::Lru, 32 << 20)];
    for (policy, memory) in sample(cases) {
        let config = Config { policy, ..config(memory, None) };
        let mut engine = Engine::new(config, ()).expect("starts");
        let (mut used, mut samples) = (0, 0);
        for i in 0..memory / 200 {
            let name = (rng.random_range(0.0..1.0_f64).powi(2) * memory as f64 / 200.0) as u64;
            let name = name.to_le_bytes();
            let key = support::key(&hasher, 0, &name);
            if engine.get(&key, START_MS).is_none() {
                let len = 50 << rng.random_range(0..7);
                engine.set(&key, Write::plain(&vec![7; len]), START_MS).expect("fits");
            }
            if i > memory / 400 && i % 16 == 0 {
                let stats = engine.stats();
                used += stats.live_bytes + stats.index_bytes;
                samples += 1;
            }
        }
        assert!(engine.stats().evicted > 0);
        let idle = 1.0 - (used / samples) as f64 / memory as f64;
        println!("{} of {memory} bytes: {:.1} % idle", policy.name(), idle * 100.0);
        assert!(idle < 0.03, "{idle}");
    }
}

#[test]
fn changing_sizes_leave_little_dead_memory() {
    let mut cache = Cache::new(false);
    let count = 100_000_u64;
    let mut stored: Vec<(u64, usize)> = (0..count).map(|number| (number, 100)).collect();
    stored.iter().for_each(|(number, len)| cache.set(*number, *len));
    let (mut written, mut worst) = (0, 0.0_f64);
    for number in count..count * 10 {
        // The range of value lengths grows and shrinks again.
        let widest = 100 + 100 * (number / count).min(10 - number / count) as usize;
        let len = cache.rng.random_range(0..widest);
        let position = cache.rng.random_range(0..stored.len());
        cache.delete(stored[position].0);
        cache.set(number, len);
        stored[position] = (number, len);
        written += (len + KEY_LEN + 16) as u64;
        if number % 10_000 == 0 {
            let payload: u64 = stored.iter().map(|(_, len)| *len as u64).sum();
            // The documentation promises 32 bytes of overhead per item.
            let live = payload + count * (KEY_LEN as u64 + 32);
            worst = worst.max(cache.engine.accounted_bytes() as f64 / live as f64);
        }
    }
    let copied = cache.engine.stats().copied_bytes as f64 / written as f64;
    println!("at worst {worst:.3} of the live bytes, {copied:.2} bytes copied per byte written");
    assert!(worst <= 1.15 && copied < 2.0);
}

#[test]
fn overwrites_of_other_lengths_leave_little_dead_memory_under_every_policy() {
    const MEMORY: u64 = 16 << 20;
    let hasher = support::hasher();
    for policy in [Policy::Lru, Policy::S3Fifo, Policy::Fifo] {
        let config = Config { policy, ..config(MEMORY, None) };
        let mut engine = Engine::new(config, ()).expect("starts");
        let mut rng = SmallRng::seed_from_u64(seed(43));
        let (mut dead, mut samples) = (0, 0);
        for i in 0..1_000_000_u32 {
            let name = (200_000_f64.powf(rng.random()) as u64).to_le_bytes();
            let key = support::key(&hasher, 0, &name);
            if engine.get(&key, START_MS).is_none() || rng.random_ratio(1, 4) {
                let len = rng.random_range(0..600);
                engine.set(&key, Write::plain(&VALUE[..len]), START_MS).expect("fits");
            }
            if i % 16 == 0 {
                engine.maintain(START_MS, 1);
            }
            if i > 500_000 && i % 64 == 0 {
                dead += engine.stats().dead_bytes;
                samples += 1;
            }
        }
        check_bounds(&engine);
        let stats = engine.stats();
        let dead = (dead / samples) as f64 / MEMORY as f64;
        let copied = stats.copied_bytes as f64 / stats.written_bytes as f64;
        let name = policy.name();
        println!("{name}: {:.1} % dead, {copied:.2} bytes copied per byte written", dead * 100.0);
        assert!(stats.evicted > 0 && dead < 0.05 && copied < 0.5);
    }
}
