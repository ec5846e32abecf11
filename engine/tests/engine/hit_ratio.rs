//! Compares the hit-ratio curves with caches that really have the other size.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Engine, ExpiryUpdate, Write};

use crate::support::exact::exact;
use crate::support::{START_MS, engine, hasher, key, seed};

fn cache(items_max: u64) -> Engine<()> {
    let mut engine = engine(64 << 20, Some(items_max), ());
    engine.maintain(START_MS, 1);
    engine
}

/// Reads a key, and on a miss writes it with a TTL of one minute.
fn fetch(engine: &mut Engine<()>, name: &str, len: usize, now_ms: u64) {
    let key = key(&hasher(), 0, name.as_bytes());
    if engine.get(&key, now_ms).is_none() {
        let expiry = ExpiryUpdate::At(NonZeroU64::new(now_ms + 60_000).unwrap());
        engine.set(&key, Write { expiry, ..Write::plain(&vec![7; len]) }, now_ms).unwrap();
    }
}

fn ratio_with(engine: &mut Engine<()>, items: u64) -> f32 {
    let hit_ratio_curves = engine.hit_ratio_curves();
    hit_ratio_curves.by_items.at(items as f32) / hit_ratio_curves.reads
}

#[test]
fn curves_are_close_to_smaller_and_larger_caches() {
    let mut rng = SmallRng::seed_from_u64(seed(61));
    let trace: Vec<u64> =
        (0..400_000).map(|_| (rng.random::<f64>().powi(3) * 6e4) as u64).collect();
    let mut engine = cache(12_000);
    trace.iter().for_each(|number| fetch(&mut engine, &number.to_string(), 20, START_MS));
    for items in [6_000, 12_000, 24_000, 60_000] {
        let mut real = exact("lru", items).unwrap();
        let hits = trace.iter().filter(|number| real.access(**number, 1)).count();
        let (found, real) = (ratio_with(&mut engine, items), hits as f32 / trace.len() as f32);
        assert!((found - real).abs() < 0.03, "{items} items: {found} instead of {real}");
    }
}

#[test]
fn more_memory_only_recovers_misses_caused_by_eviction() {
    let names = || (0..1000).map(|number| number.to_string());
    let ratio_after = |later_ms: u64, meanwhile: &dyn Fn(&mut Engine<()>)| {
        let mut engine = cache(200);
        names().for_each(|name| fetch(&mut engine, &name, 20, START_MS));
        meanwhile(&mut engine);
        engine.reset_stats();
        names().for_each(|name| fetch(&mut engine, &name, 20, START_MS + later_ms));
        ratio_with(&mut engine, 2000)
    };
    let delete = |engine: &mut Engine<()>| {
        for name in names() {
            engine.delete(&key(&hasher(), 0, name.as_bytes()), START_MS);
        }
    };
    assert_eq!(ratio_after(0, &|_| ()), 1.0);
    assert_eq!(ratio_after(61_000, &|_| ()), 0.0, "they would have expired");
    assert_eq!(ratio_after(0, &delete), 0.0);
    assert_eq!(ratio_after(0, &|engine| engine.flush(None)), 0.0);
}

#[test]
fn a_nonexistent_hot_key_misses_at_any_size() {
    let mut engine = cache(100_000);
    for number in 0..200_000 {
        fetch(&mut engine, &(number % 50_000).to_string(), 20, START_MS);
        engine.get(&key(&hasher(), 0, b"nobody"), START_MS);
    }
    assert!((ratio_with(&mut engine, 1_000_000) - 0.375).abs() < 0.01);
}

#[test]
fn tracking_pauses_after_its_budget_for_the_minute() {
    let mut engine = cache(100);
    (0..400_000).for_each(|_| fetch(&mut engine, "only", 20, START_MS));
    let seen = engine.hit_ratio_curves().reads;
    assert!(seen < 140_000.0, "{seen}");
    engine.maintain(START_MS + 60_000, 1);
    (0..50_000).for_each(|_| fetch(&mut engine, "only", 20, START_MS + 60_000));
    assert!(engine.hit_ratio_curves().reads > seen);
}

#[test]
fn prefixes_report_memory_and_hits_after_many_insignificant_ones() {
    let (mut engine, now_ms) = (cache(100_000), START_MS + 60_000);
    (0..500).for_each(|number| fetch(&mut engine, &format!("{number}:x"), 1, now_ms));
    engine.maintain(now_ms, 1);
    for number in 0..20_000 {
        fetch(&mut engine, &format!("page:{number}"), 1000, now_ms);
        fetch(&mut engine, &format!("flag:{}", number % 3), 1, now_ms);
    }
    let prefixes = engine.hit_ratio_curves().prefixes;
    let [pages, flags] = ["page:", "flag:"].map(|name| prefixes.iter().find(|it| it.name == name));
    let (pages, flags) = (pages.unwrap(), flags.unwrap());
    assert!(pages.hits == 0.0 && (19_000_000..23_000_000).contains(&pages.bytes), "{pages:?}");
    assert!((17e3..23e3).contains(&flags.hits) && flags.bytes < 2000, "{flags:?}");
}

#[test]
fn a_reserve_keeps_its_hits_and_takes_memory_from_the_other_databases() {
    let mut engine = cache(1000);
    engine.set_reserves(std::array::from_fn(|db| if db == 1 { 1 << 20 } else { 0 }));
    let (hasher, sessions) = (hasher(), || (0..400_u32).map(u32::to_le_bytes));
    for name in sessions() {
        engine.set(&key(&hasher, 1, &name), Write::plain(b"session"), START_MS).unwrap();
    }
    // These would fit without the reserve.
    let crawl = |engine: &mut Engine<()>| {
        (0..800).for_each(|number| fetch(engine, &number.to_string(), 20, START_MS));
    };
    crawl(&mut engine);
    engine.reset_stats();
    crawl(&mut engine);
    sessions().for_each(|name| assert!(engine.get(&key(&hasher, 1, &name), START_MS).is_some()));
    let curves = engine.hit_ratio_curves();
    let measured = curves.hits / curves.reads;
    let [same, more] = [1025, 1400].map(|items| ratio_with(&mut engine, items));
    assert!(measured < 0.9 && (same - measured).abs() < 0.03, "{same} instead of {measured}");
    assert!(more > 0.99, "{more}");
}
