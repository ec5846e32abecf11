//! Dictionaries: short values are compressed instead of being evicted or rejected.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{
    Compressor, Config, DictionaryMode, Engine, Policy, SavedValues, ValueRef, Write,
};
use velodrome_ids::SlotRange;

use crate::support::{START_MS, check_bounds, config, content, hasher, key, record, seed};

const MEMORY: u64 = 4 << 20;
/// About this many raw records fit.
const RAW_ITEMS: u64 = 15_000;
/// More than the time between two trainings.
const LATER_MS: u64 = 700_000;

/// An engine with its worker and its clock.
struct Cache {
    engine: Engine<()>,
    rng: SmallRng,
    now_ms: u64,
    written: u64,
}

impl Cache {
    fn new(policy: Policy, dictionary_mode: DictionaryMode) -> Self {
        let config = Config { policy, dictionary_mode, ..config(MEMORY, None) };
        let engine = Engine::new(config, ()).expect("starts");
        Self { engine, rng: SmallRng::seed_from_u64(seed(81)), now_ms: START_MS, written: 0 }
    }

    /// Writes a new key. Returns whether it was accepted.
    fn set(&mut self, value: &[u8]) -> bool {
        let name = self.written.to_le_bytes();
        let stored = self.engine.set(&key(&hasher(), 0, &name), Write::plain(value), self.now_ms);
        self.written += u64::from(stored.is_ok());
        stored.is_ok()
    }

    /// Writes records of a schema, or random bytes, with background work in between.
    fn fill(&mut self, count: u64, schema: Option<u64>) {
        for number in 0..count {
            let value = match schema {
                Some(schema) => record(&mut self.rng, schema),
                None => (0..200).map(|_| self.rng.random()).collect(),
            };
            if !self.set(&value) {
                break;
            }
            if number % 64 == 0 {
                self.work();
            }
        }
        self.work();
    }

    fn work(&mut self) {
        while self.engine.maintain(self.now_ms, 8).more {}
        while let Some(job) = self.engine.next_compression_job(self.now_ms) {
            self.engine.finish_compression(job.run(&mut Compressor::default(), || 0), self.now_ms);
        }
        check_bounds(&self.engine);
    }

    fn is_compressed(&self, number: u64) -> bool {
        let item = self.engine.peek(&key(&hasher(), 0, &number.to_le_bytes()), self.now_ms);
        matches!(item.expect("exists").value, ValueRef::Compressed(_))
    }

    fn ratio(&self) -> f64 {
        let stats = self.engine.stats();
        stats.compressed_raw_bytes as f64 / stats.compressed_stored_bytes as f64
    }
}

#[test]
fn nearly_twice_as_many_items_fit_under_every_kind_of_policy() {
    for policy in [Policy::Lru, Policy::Lfu, Policy::Fifo, Policy::S3Fifo, Policy::NoEviction] {
        let [raw, compressed] = [DictionaryMode::Off, DictionaryMode::NearLimit].map(|mode| {
            let mut cache = Cache::new(policy, mode);
            cache.fill(if mode == DictionaryMode::Off { 2 } else { 4 } * RAW_ITEMS, Some(0));
            cache.engine.len(0)
        });
        println!("{policy:?}: {compressed} instead of {raw}");
        assert!(compressed * 10 >= raw * 18, "{policy:?}: {compressed} instead of {raw}");
    }
}

#[test]
fn a_cache_that_fits_compresses_nothing() {
    let mut cache = Cache::new(Policy::Lru, DictionaryMode::NearLimit);
    cache.fill(RAW_ITEMS * 8 / 10, Some(0));
    let stats = cache.engine.stats();
    assert_eq!((stats.compressions, stats.copied_bytes), (0, 0));
}

#[test]
fn hot_values_stay_raw_and_become_raw_again() {
    let mut cache = Cache::new(Policy::Lru, DictionaryMode::NearLimit);
    let read = |cache: &mut Cache, number: u64| {
        let item = cache.engine.get(&key(&hasher(), 0, &number.to_le_bytes()), START_MS);
        item.map(|it| (it.value.as_bytes().into_owned(), it.version)).expect("exists")
    };
    while cache.written < RAW_ITEMS * 3 / 2 {
        cache.fill(50, Some(0));
        read(&mut cache, 0);
    }
    assert_eq!(cache.engine.stats().decompressions, 0);
    assert!(cache.is_compressed(1));
    let before = read(&mut cache, 1);
    assert!((0..1000).all(|_| read(&mut cache, 1) == before));
    assert!(!cache.is_compressed(1));
}

#[test]
fn incompressible_values_are_neither_copied_nor_tried() {
    let mut cache = Cache::new(Policy::Lru, DictionaryMode::NearLimit);
    cache.fill(2 * RAW_ITEMS, None);
    let stats = cache.engine.stats();
    assert_eq!((stats.incompressible, stats.copied_bytes, stats.codec_bytes), (0, 0, 0));

    cache.now_ms += LATER_MS;
    cache.engine.flush(None);
    cache.fill(2 * RAW_ITEMS, Some(0));
    cache.engine.reset_stats();
    cache.fill(2 * RAW_ITEMS, None);
    assert!(cache.engine.stats().incompressible < RAW_ITEMS / 4, "only a sample is tried");
    cache.now_ms += LATER_MS;
    cache.fill(RAW_ITEMS, None);
    assert_eq!(cache.engine.stats().codec_bytes, 0, "a useless dictionary is dropped");
}

#[test]
fn new_dictionaries_follow_the_values_while_old_records_stay() {
    let mut cache = Cache::new(Policy::Lru, DictionaryMode::NearLimit);
    // Until it evicts, it compresses only as much as it must.
    cache.fill(3 * RAW_ITEMS, Some(0));
    // One value of each schema keeps its dictionary in use, until there are more than eight.
    let mut survivors: Vec<u64> = Vec::new();
    for schema in 0..10 {
        let compressed = (0..6).find_map(|round| {
            cache.now_ms += LATER_MS;
            cache.fill(RAW_ITEMS / 6, Some(schema));
            for number in &survivors {
                let name = number.to_le_bytes();
                assert!(cache.engine.touch(&key(&hasher(), 0, &name), cache.now_ms), "{number}");
            }
            println!("schema {schema}, round {round}: {:?}", cache.engine.stats());
            let first = cache.written - RAW_ITEMS / 8;
            (first..first + 100).all(|number| cache.is_compressed(number)).then_some(first)
        });
        survivors.push(compressed.expect("a dictionary follows within an hour"));
        assert!(cache.ratio() > 2.5, "schema {schema}: {}", cache.ratio());
    }
    assert_eq!(content(&mut cache.engine, 0, cache.now_ms).len() as u64, cache.engine.len(0));
}

#[test]
fn without_eviction_each_new_kind_of_value_gets_a_dictionary_at_once() {
    let mut cache = Cache::new(Policy::NoEviction, DictionaryMode::NearLimit);
    for (schema, count) in [(0, RAW_ITEMS), (1, RAW_ITEMS * 6 / 10)] {
        let expected = cache.written + count;
        cache.fill(count, Some(schema));
        assert_eq!(cache.written, expected, "schema {schema}");
    }
    assert!(cache.ratio() > 2.5, "{}", cache.ratio());
}

/// Neither background work nor a worker runs meanwhile.
#[test]
fn what_fitted_fits_into_a_replica_and_a_restarted_engine() {
    let mut full = Cache::new(Policy::NoEviction, DictionaryMode::NearLimit);
    let rng = &mut SmallRng::seed_from_u64(seed(82));
    while full.set(&record(rng, 0)) {}
    assert!(full.written > RAW_ITEMS * 18 / 10, "{}", full.written);
    for (policy, is_replica) in
        [(Policy::NoEviction, false), (Policy::Lru, false), (Policy::Lru, true)]
    {
        // A primary stops writing when a replica has a sixteenth left, and a replay has more.
        let config = config(MEMORY + MEMORY / 15, None);
        let config = Config { policy, dictionary_mode: DictionaryMode::NearLimit, ..config };
        let mut copy = Engine::new(config, ()).expect("starts");
        copy.set_replica(SlotRange::ALL, is_replica, START_MS);
        let mut from = Some(0);
        while let Some(at) = from {
            from = full.engine.export_range(SlotRange::ALL, at, 9000, 0, &mut |key, item| {
                copy.apply(&item.written(key), START_MS).expect("fits");
            });
        }
        copy.set_replica(SlotRange::ALL, false, START_MS);
        assert!(content(&mut copy, 0, START_MS) == content(&mut full.engine, 0, START_MS));
    }
}

#[test]
fn a_flush_drops_the_dictionary_but_not_a_saved_item() {
    let mut cache = Cache::new(Policy::Lru, DictionaryMode::NearLimit);
    cache.fill(RAW_ITEMS * 3 / 2, Some(0));
    let (name, mut values) = (1_u64.to_le_bytes(), SavedValues::default());
    let key = key(&hasher(), 0, &name);
    assert!(cache.is_compressed(1));
    let before = cache.engine.peek(&key, START_MS).expect("exists").value.as_bytes().into_owned();
    let saved = cache.engine.save_item(&key, &mut values).expect("exists");
    cache.engine.flush(None);
    cache.fill(1, Some(0));
    assert_eq!(cache.engine.stats().codec_bytes, 0);
    cache.engine.restore_saved(&key, &saved, &values, START_MS).expect("fits");
    assert!(cache.engine.peek(&key, START_MS).expect("exists").value.equals(&before));
}
