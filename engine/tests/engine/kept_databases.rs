//! Kept databases: never evicted, limited by themselves, and no burden for the cache beside them.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Config, DatabaseSet, Engine, EngineError, Limits, Policy, Write};

use crate::support::{
    EffectRecorder, START_MS, check_bounds, config, engine, hasher, key, seed, take,
};

const MEMORY: u64 = 4 << 20;
const VALUE: &[u8] = &[7; 500];
/// This many items take about 30 % of the memory.
const JOBS: u64 = 2400;
const EVICTING: [Policy; 6] =
    [Policy::Lru, Policy::Lfu, Policy::Fifo, Policy::Random, Policy::Ttl, Policy::S3Fifo];

/// An engine that keeps database 1 within half of its memory.
fn keeping(policy: Policy) -> Engine<()> {
    let mut config = Config { policy, ..config(MEMORY, None) };
    config.kept_databases = DatabaseSet::from_iter([1]);
    config.limits.kept_bytes_max = MEMORY / 2;
    Engine::new(config, ()).expect("starts")
}

fn write(engine: &mut Engine<()>, db: u8, number: u64) -> Result<(), EngineError> {
    let name = number.to_le_bytes();
    let stored = engine.set(&key(engine.hasher(), db, &name), Write::plain(VALUE), START_MS);
    assert!(engine.accounted_bytes() <= engine.limits().memory_bytes_max);
    stored.map(drop)
}

/// Writes `times` the memory to a database.
fn flood(engine: &mut Engine<()>, db: u8, times: u64) {
    let count = times * MEMORY / VALUE.len() as u64;
    (JOBS..JOBS + count).for_each(|number| write(engine, db, number).expect("evicts"));
    check_bounds(engine);
}

fn is_used_up(engine: &Engine<()>) -> bool {
    let stats = engine.stats();
    stats.live_bytes + stats.index_bytes > MEMORY * 7 / 8
}

#[test]
fn a_flood_evicts_no_kept_item_and_copies_none() {
    for policy in EVICTING {
        let mut engine = keeping(policy);
        for number in 0..10 * JOBS {
            write(&mut engine, 0, number).expect("evicts");
            write(&mut engine, 1, number / 10).expect("the cache makes room");
        }
        engine.reset_stats();
        flood(&mut engine, 0, 2);
        let stats = engine.stats();
        assert_eq!((engine.len(1), engine.evictions()[0]), (JOBS, stats.evicted), "{policy:?}");
        assert!(is_used_up(&engine), "the cache has the rest: {stats:?}");
        assert!(stats.copied_bytes < stats.written_bytes / 20, "{policy:?}: {stats:?}");
    }
}

#[test]
fn the_cache_hits_as_often_as_alone_in_the_memory_that_is_left() {
    for policy in [Policy::Lru, Policy::Fifo, Policy::S3Fifo] {
        let hits = |mut engine: Engine<()>| {
            let mut rng = SmallRng::seed_from_u64(seed(71));
            for _ in 0..50_000 {
                let number = (rng.random::<f64>().powi(4) * 4e4) as u64;
                if engine.get(&key(&hasher(), 0, &number.to_le_bytes()), START_MS).is_none() {
                    write(&mut engine, 0, number).expect("evicts");
                }
            }
            engine.stats().hits
        };
        let mut shared = keeping(policy);
        (0..JOBS).for_each(|number| write(&mut shared, 1, number).expect("fits"));
        let left = MEMORY - shared.accounted_bytes();
        let alone = Engine::new(Config { policy, ..config(left, None) }, ()).expect("starts");
        let (shared, alone) = (hits(shared), hits(alone));
        assert!(shared * 100 >= alone * 97, "{policy:?}: {shared} hits instead of {alone}");
    }
}

#[test]
fn writes_stop_at_the_limit_and_deletions_make_room() {
    let mut engine = keeping(Policy::Lru);
    flood(&mut engine, 0, 1);
    let count = (0..MEMORY).take_while(|number| write(&mut engine, 1, *number).is_ok()).count();
    let full = Err(EngineError::KeptDatabasesFull { limit: MEMORY / 2 });
    assert_eq!(write(&mut engine, 1, count as u64), full);
    assert!((MEMORY / 2..MEMORY / 2 + 600).contains(&engine.kept_bytes()));
    let (job, cached) = (0_u64.to_le_bytes(), u64::MAX.to_le_bytes());
    write(&mut engine, 0, u64::MAX).expect("the cache still takes writes");
    assert_eq!(engine.append(&key(&hasher(), 1, &job), b"more", 0, START_MS).map(drop), full);
    let [from, to] = [0, 1].map(|db| key(&hasher(), db, &cached));
    assert_eq!(engine.rename(&from, &to, START_MS).map(drop), full);
    assert_eq!(engine.rename(&key(&hasher(), 1, &job), &to, START_MS), Ok(true));
    assert!(engine.delete(&to, START_MS));
    assert_eq!(write(&mut engine, 1, count as u64), Ok(()));

    engine.set_limits(Limits { kept_bytes_max: 1, ..*engine.limits() }).expect("valid limits");
    flood(&mut engine, 0, 1);
    assert_eq!(engine.len(1), count as u64, "a lower limit removes nothing");
    engine.set_limits(Limits { kept_bytes_max: 9000, ..*engine.limits() }).expect("valid limits");
    engine.flush(Some(1));
    assert_eq!((write(&mut engine, 1, 0), engine.kept_bytes() < 600), (Ok(()), true));
}

#[test]
fn replicated_writes_are_not_limited() {
    let mut primary = engine(MEMORY, None, EffectRecorder::default());
    let mut replica = keeping(Policy::Lru);
    replica.set_limits(Limits { kept_bytes_max: 1, ..*replica.limits() }).expect("valid limits");
    for name in [b"one", b"two"] {
        primary.set(&key(&hasher(), 1, name), Write::plain(VALUE), START_MS).expect("fits");
    }
    take(&mut primary).iter().for_each(|it| replica.apply(&it.borrow(), START_MS).expect("fits"));
    assert_eq!(replica.len(1), 2);
}

#[test]
fn a_full_engine_begins_to_keep_a_database() {
    for policy in EVICTING {
        let mut engine =
            Engine::new(Config { policy, ..config(MEMORY, None) }, ()).expect("starts");
        (0..4 * JOBS).for_each(|at| write(&mut engine, u8::from(at % 4 == 0), at).expect("evicts"));
        let jobs = engine.len(1);
        engine.set_kept_databases(DatabaseSet::from_iter([1]), START_MS);
        flood(&mut engine, 0, 2);
        assert_eq!(engine.len(1), jobs, "{policy:?}");
        assert!(is_used_up(&engine), "{policy:?}: {:?}", engine.stats());
    }
}

#[test]
fn the_rule_stays_with_the_number_after_a_swap() {
    for policy in [Policy::Lru, Policy::Fifo, Policy::Random] {
        let mut engine = keeping(policy);
        (0..JOBS).for_each(|number| write(&mut engine, 1, number).expect("fits"));
        (0..100).for_each(|number| write(&mut engine, 2, number).expect("fits"));
        engine.swap(1, 2);
        flood(&mut engine, 0, 3);
        assert_eq!(engine.len(1), 100, "{policy:?}");
        assert!(engine.len(2) < JOBS / 2, "{policy:?}: {} are no longer kept", engine.len(2));
    }
}

#[test]
fn few_evictable_items_are_found_among_many_kept_ones() {
    for policy in EVICTING {
        let mut engine = keeping(policy);
        let limits = Limits { kept_bytes_max: u64::MAX, ..*engine.limits() };
        engine.set_limits(limits).expect("valid limits");
        (0..200).for_each(|number| write(&mut engine, 0, number).expect("fits"));
        let count = (0..MEMORY).take_while(|number| write(&mut engine, 1, *number).is_ok()).count();
        check_bounds(&engine);
        assert_eq!((engine.len(0), engine.len(1)), (0, count as u64), "{policy:?}");
        assert!(engine.kept_bytes() > MEMORY * 3 / 4, "{policy:?}: {:?}", engine.stats());
    }
}

#[test]
fn the_hit_ratio_curve_promises_nothing_for_kept_memory() {
    let mut engine = keeping(Policy::Lru);
    (0..JOBS).for_each(|number| write(&mut engine, 1, number).expect("fits"));
    engine.maintain(START_MS, 1);
    for number in (0..1000_u64).cycle().take(10_000) {
        if engine.get(&key(&hasher(), 0, &number.to_le_bytes()), START_MS).is_none() {
            write(&mut engine, 0, number).expect("fits");
        }
    }
    let (curves, kept) = (engine.hit_ratio_curves(), engine.kept_bytes() as f32);
    let [without, with] = [0.9, 1.8].map(|share| curves.by_bytes.at(share * kept) / curves.reads);
    assert!(without < 0.1 && with > 0.8, "{without} {with}");
}
