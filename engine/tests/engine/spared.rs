//! Job data is spared up to half of the memory, and never costs a write.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_collections::{Edits, Kind, Row};
use velodrome_engine::{
    Config, DatabaseSet, DictionaryMode, Effect, Effects, Engine, ExpiryUpdate, JobUsage, Limits,
    Policy, Write,
};
use velodrome_ids::{Slot, SlotRange};

use crate::support::{
    EffectRecorder, START_MS, check_bounds, config, hasher, key, record, seed, take,
};

const MEMORY: u64 = 8 << 20;
const PAGE: &[u8] = &[7; 1000];
/// With its record and its index entry, such a hash takes about 500 bytes.
const JOB_LEN: usize = 450;
const JOBS_IN_MEMORY: u64 = MEMORY / 500;
const LATER: Option<NonZeroU64> = NonZeroU64::new(START_MS + 1_000_000);

fn sparing<E: Effects>(effects: E, change: impl FnOnce(&mut Config)) -> Engine<E> {
    let mut config = config(MEMORY, None);
    config.limits.sparing_node_bytes = MEMORY;
    change(&mut config);
    Engine::new(config, effects).expect("starts")
}

fn add_row(engine: &mut Engine<impl Effects>, (db, name): (u8, &str), kind: Kind, row: &[u8]) {
    let mut edits = Edits::new(kind);
    match kind {
        Kind::List => edits.insert(0, row),
        _ => edits.put(&Row::named(row)),
    }
    let key = key(&hasher(), db, name.as_bytes());
    engine.edit(&key, &edits, ExpiryUpdate::Never, START_MS).expect("no write is refused");
}

fn add_jobs(engine: &mut Engine<impl Effects>, numbers: std::ops::Range<u64>, len: usize) {
    numbers.for_each(|it| add_row(engine, (0, &format!("job:{it}")), Kind::Hash, &vec![1; len]));
}

fn exists(engine: &Engine<impl Effects>, name: &str) -> bool {
    engine.peek(&key(&hasher(), 0, name.as_bytes()), START_MS).is_some()
}

fn jobs_left(engine: &Engine<impl Effects>, numbers: std::ops::Range<u64>) -> u64 {
    numbers.filter(|it| exists(engine, &format!("job:{it}"))).count() as u64
}

fn set(engine: &mut Engine<impl Effects>, name: &str, value: &[u8]) {
    let key = key(&hasher(), 0, name.as_bytes());
    engine.set(&key, Write::plain(value), START_MS).expect("no write is refused");
}

/// Writes twice the memory in strings without a TTL.
fn flood(engine: &mut Engine<impl Effects>, prefix: &str, value: &[u8]) {
    for number in 0..2 * MEMORY / value.len() as u64 {
        set(engine, &format!("{prefix}:{number}"), value);
    }
}

#[test]
fn a_flood_evicts_no_job_and_copies_each_once() {
    for (job_len, page_len) in [(JOB_LEN, 1000), (2000, 1000), (JOB_LEN, 200_000), (2000, 200_000)]
    {
        let (mut engine, jobs) = (sparing((), |_| {}), MEMORY / 4 / job_len as u64);
        add_jobs(&mut engine, 0..jobs, job_len);
        (0..500).for_each(|_| add_row(&mut engine, (0, "waiting"), Kind::List, &[2; 100]));
        engine.increment(&key(&hasher(), 0, b"id"), 1, START_MS).expect("fits");
        set(&mut engine, "number", b"1");
        flood(&mut engine, "first", &vec![7; page_len]);
        engine.reset_stats();
        flood(&mut engine, "second", &vec![7; page_len]);
        check_bounds(&engine);
        assert_eq!(jobs_left(&engine, 0..jobs), jobs, "{job_len} {page_len}");
        assert!(exists(&engine, "waiting") && exists(&engine, "id"), "{job_len} {page_len}");
        // Large values make room for each other, without evacuating a segment.
        assert!(!exists(&engine, "number") || page_len > 1000, "{job_len}: it is no counter");
        let stats = engine.stats();
        assert!(stats.copied_bytes < MEMORY / 8, "{job_len} {page_len}: {stats:?}");
        assert!(engine.stored_bytes() > MEMORY * 3 / 4, "the cache has the rest: {stats:?}");
    }
}

#[test]
fn only_the_excess_is_evicted_and_the_coldest_first() {
    let (mut engine, jobs) = (sparing((), |_| {}), JOBS_IN_MEMORY * 4 / 5);
    add_jobs(&mut engine, 0..jobs, JOB_LEN);
    assert_eq!(jobs_left(&engine, 0..jobs), jobs, "the allowance is no limit");
    flood(&mut engine, "page", PAGE);
    assert!((MEMORY / 2 - 1000..=MEMORY / 2).contains(&engine.job_bytes()));
    // An excess that arises bit by bit takes the oldest jobs too.
    let later = jobs..jobs + JOBS_IN_MEMORY / 5;
    for number in later.clone() {
        add_jobs(&mut engine, number..number + 1, JOB_LEN);
        (0..8).for_each(|it| set(&mut engine, &format!("later:{number}:{it}"), PAGE));
    }
    check_bounds(&engine);
    let newest = later.end - JOBS_IN_MEMORY * 2 / 5..later.end;
    assert_eq!(jobs_left(&engine, newest.clone()), newest.end - newest.start);
    assert_eq!(jobs_left(&engine, 0..later.end - JOBS_IN_MEMORY * 3 / 5), 0);
}

#[test]
fn a_cache_of_hashes_is_evicted_as_under_plain_lru() {
    let stats = |sparing_node_bytes| {
        let mut engine = sparing((), |it| it.limits.sparing_node_bytes = sparing_node_bytes);
        let mut rng = SmallRng::seed_from_u64(seed(5));
        for _ in 0..80_000 {
            let number = (rng.random::<f64>().powi(3) * 1e5) as u64;
            let name = format!("job:{number}");
            if engine.get(&key(&hasher(), 0, name.as_bytes()), START_MS).is_none() {
                add_jobs(&mut engine, number..number + 1, JOB_LEN);
            }
        }
        engine.stats()
    };
    let plain = stats(0);
    assert!(plain.evicted > 10_000, "{plain:?}");
    assert_eq!(stats(MEMORY), plain);
}

#[test]
fn a_value_that_needs_the_memory_of_jobs_gets_it() {
    let (mut engine, jobs) = (sparing((), |_| {}), JOBS_IN_MEMORY * 2 / 5);
    add_jobs(&mut engine, 0..jobs, JOB_LEN);
    flood(&mut engine, "page", PAGE);
    set(&mut engine, "fits beside them", &vec![1; MEMORY as usize * 2 / 5]);
    assert_eq!(jobs_left(&engine, 0..jobs), jobs);
    set(&mut engine, "does not", &vec![1; MEMORY as usize * 7 / 10]);
    check_bounds(&engine);
    assert!((jobs / 4..jobs).contains(&jobs_left(&engine, 0..jobs)), "{:?}", engine.stats());
}

#[test]
fn a_ttl_decides_whenever_it_changes() {
    let mut engine = sparing((), |_| {});
    for name in ["expiring", "persisted", "renamed"] {
        add_row(&mut engine, (0, name), Kind::Hash, b"field");
        add_row(&mut engine, (0, &format!("{name} large")), Kind::List, &[3; 5000]);
        engine
            .increment(&key(&hasher(), 0, format!("{name} id").as_bytes()), 1, START_MS)
            .expect("fits");
    }
    flood(&mut engine, "first", PAGE);
    for suffix in ["", " large", " id"] {
        let names =
            ["expiring", "persisted", "renamed", "target"].map(|it| format!("{it}{suffix}"));
        let [expiring, persisted, from, to] =
            names.each_ref().map(|it| key(&hasher(), 0, it.as_bytes()));
        for (key, expiry) in [(&expiring, LATER), (&persisted, LATER), (&persisted, None)] {
            assert_eq!(engine.set_expiry(key, expiry, START_MS), Ok(true));
        }
        assert_eq!(engine.rename(&from, &to, START_MS), Ok(true));
    }
    flood(&mut engine, "second", PAGE);
    for suffix in ["", " large", " id"] {
        let left =
            ["expiring", "persisted", "target"].map(|it| exists(&engine, &format!("{it}{suffix}")));
        assert_eq!(left, [false, true, true], "{suffix}");
    }
}

#[test]
fn the_item_limit_and_a_named_policy_spare_nothing() {
    let mut counted = sparing((), |it| it.limits.items_max = Some(1000));
    add_jobs(&mut counted, 0..100, JOB_LEN);
    flood(&mut counted, "page", PAGE);
    assert_eq!(jobs_left(&counted, 0..100), 0);

    for policy in [Policy::Lru, Policy::Fifo, Policy::S3Fifo] {
        let mut engine = sparing((), |_| {});
        add_jobs(&mut engine, 0..2000, JOB_LEN);
        flood(&mut engine, "first", PAGE);
        engine.set_limits(Limits { sparing_node_bytes: 0, ..*engine.limits() }).expect("valid");
        engine.set_policy(policy);
        while engine.maintain(START_MS, 100).more {}
        flood(&mut engine, "second", PAGE);
        // S3-FIFO leaves its main queue alone during a scan.
        assert!(jobs_left(&engine, 0..2000) == 0 || policy == Policy::S3Fifo, "{policy:?}");
        assert!(exists(&engine, &format!("second:{}", 2 * MEMORY / 1000 - 100)), "{policy:?}");
    }
}

#[test]
fn kept_databases_lower_the_allowance_and_do_not_count_towards_it() {
    let mut engine = sparing((), |it| it.kept_databases = DatabaseSet::from_iter([1]));
    (0..2000).for_each(|_| add_row(&mut engine, (1, "kept"), Kind::List, PAGE));
    assert_eq!(engine.job_bytes(), 0);
    add_jobs(&mut engine, 0..JOBS_IN_MEMORY / 2, JOB_LEN);
    flood(&mut engine, "page", PAGE);
    let allowed = (MEMORY - engine.kept_bytes()) / 2;
    assert!((allowed - 1000..=allowed).contains(&engine.job_bytes()), "{}", engine.job_bytes());
}

#[test]
fn a_promoted_replica_spares_what_it_has_received() {
    let (mut primary, mut replica) =
        (sparing(EffectRecorder::default(), |_| {}), sparing((), |_| {}));
    replica.set_replica(SlotRange::ALL, true, START_MS);
    add_jobs(&mut primary, 0..3000, JOB_LEN);
    primary.increment(&key(&hasher(), 0, b"id"), 1, START_MS).expect("fits");
    take(&mut primary).iter().for_each(|it| replica.apply(&it.borrow(), START_MS).expect("fits"));
    assert_eq!(replica.job_bytes(), primary.job_bytes());
    // It stays a replica of some slots, as when the primaries are spread.
    replica.set_replica(SlotRange::new(Slot::new(1), Slot::END), false, START_MS);
    for number in
        (0..20_000).filter(|it| key(&hasher(), 0, format!("{it}").as_bytes()).slot > Slot::FIRST)
    {
        set(&mut replica, &number.to_string(), PAGE);
    }
    while replica.evict_bytes(MEMORY, START_MS) > 0 {}
    assert_eq!((jobs_left(&replica, 0..3000), exists(&replica, "id")), (3000, true));
    assert!(replica.stats().items < 3100 && replica.can_evict_any(), "{:?}", replica.stats());
}

/// The other shards of a node.
#[derive(Default)]
struct Others {
    usage: JobUsage,
    overdraft_bytes: u64,
}

impl Effects for Others {
    fn emit(&mut self, _: &Effect<'_>) {}

    fn job_bytes_elsewhere(&self) -> u64 {
        self.usage.bytes
    }

    fn coldest_job_elsewhere_ms(&self) -> Option<u64> {
        self.usage.coldest_used_ms
    }

    fn overdraft_bytes_max(&self, _: u64) -> u64 {
        self.overdraft_bytes
    }
}

#[test]
fn an_excess_is_left_to_the_shard_with_the_coldest_job_data() {
    for (coldest_used_ms, left) in [(Some(START_MS - 60_000), 1000), (None, 0)] {
        let usage = JobUsage { bytes: MEMORY, coldest_used_ms };
        let mut engine = sparing(Others { usage, overdraft_bytes: 0 }, |_| {});
        engine.maintain(START_MS, 1);
        add_jobs(&mut engine, 0..1000, JOB_LEN);
        engine.maintain(START_MS + 1, 1);
        flood(&mut engine, "page", PAGE);
        assert_eq!(jobs_left(&engine, 0..1000), left);
    }
}

#[test]
fn a_shard_full_of_jobs_exceeds_its_quota_for_a_while() {
    let others = Others { overdraft_bytes: MEMORY / 8, ..Others::default() };
    let mut engine = sparing(others, |it| {
        (it.limits.sparing_node_bytes, it.address_space_bytes) = (4 * MEMORY, 4 * MEMORY);
    });
    add_jobs(&mut engine, 0..JOBS_IN_MEMORY, JOB_LEN);
    while engine.maintain(START_MS, 100).more {}
    assert!(engine.accounted_bytes() > MEMORY, "{:?}", engine.stats());
    assert_eq!(engine.stats().evicted, 0);
    add_jobs(&mut engine, JOBS_IN_MEMORY..JOBS_IN_MEMORY * 3 / 2, JOB_LEN);
    assert!(engine.accounted_bytes() < MEMORY * 5 / 4, "{:?}", engine.stats());
}

#[test]
fn job_data_is_counted_through_any_change() {
    let mut rng = SmallRng::seed_from_u64(seed(9));
    let mut engine = sparing((), |it| it.dictionary_mode = DictionaryMode::Always);
    for step in 0..60_000 {
        let (db, kind) = (rng.random_range(0..3), rng.random_range(0..3));
        let [name, other] = [0; 2].map(|_| format!("{kind}:{}", rng.random_range(0..2500)));
        let (one, now_ms) = (key(engine.hasher(), db, name.as_bytes()), START_MS + step);
        match rng.random_range(0..2000) {
            0 => engine.swap(0, db),
            1 => engine.set_kept_databases([2].into_iter().take(db.into()).collect(), now_ms),
            2 if step % 4 == 0 => engine.flush(Some(db)),
            3..20 => engine.drop_slot(one.slot),
            20..200 => _ = engine.maintain(now_ms, 4),
            200..400 => _ = engine.set_expiry(&one, LATER.filter(|_| rng.random()), now_ms),
            400..450 => _ = engine.delete(&one, now_ms),
            450..500 if name != other => {
                _ = engine.rename(&one, &key(engine.hasher(), db, other.as_bytes()), now_ms);
            }
            500..600 if kind == 0 => _ = engine.set(&one, Write::plain(b"123456789"), now_ms),
            600..650 if kind == 0 => _ = engine.retag(&one, 32, now_ms),
            _ if kind == 0 => _ = engine.increment(&one, 1, now_ms),
            _ => {
                let mut edits = Edits::new(Kind::List);
                edits.insert(0, &record(&mut rng, 0).repeat(if kind == 1 { 1 } else { 5 }));
                engine.edit(&one, &edits, ExpiryUpdate::Never, now_ms).expect("evicts");
            }
        }
        assert!(engine.job_bytes() <= engine.accounted_bytes() + MEMORY / 16);
    }
    assert!(engine.stats().evicted > 0, "{:?}", engine.stats());
    engine.set_kept_databases(DatabaseSet::NONE, START_MS);
    engine.flush(None);
    while engine.maintain(START_MS + 60_000, 100).more {}
    assert_eq!((engine.job_bytes(), engine.cache_items()), (0, 0));
}

#[test]
fn a_reserve_holds_under_every_policy_and_its_excess_competes() {
    const RESERVE: u64 = MEMORY / 4;
    for policy in Policy::ALL.into_iter().filter(|it| *it != Policy::NoEviction) {
        let mut engine = sparing((), |it| it.policy = policy);
        engine.set_reserves(std::array::from_fn(|db| if db == 2 { RESERVE } else { 0 }));
        let put = |engine: &mut Engine<()>, db: u8, numbers: std::ops::Range<u64>| {
            for number in numbers {
                let expiry = ExpiryUpdate::At(LATER.unwrap().saturating_add(number));
                let (name, now_ms) = (number.to_string(), START_MS + number / 10);
                let write = Write { expiry, ..Write::plain(PAGE) };
                engine
                    .set(&key(&hasher(), db, name.as_bytes()), write, now_ms)
                    .expect("no write is refused");
                engine.maintain(now_ms, 1);
            }
        };
        put(&mut engine, 2, 0..1500);
        put(&mut engine, 0, 1500..30_000);
        assert_eq!((engine.len(2), engine.evictions()[2]), (1500, 0), "{policy:?}");

        put(&mut engine, 2, 30_000..50_000);
        // The others need not prefer old keys to new ones that are just as unused.
        let evicts_old_keys =
            [Policy::Lru, Policy::Fifo, Policy::Ttl, Policy::VolatileLru].contains(&policy);
        assert!(
            engine.database_bytes(2) > if evicts_old_keys { MEMORY / 2 } else { RESERVE },
            "{policy:?}"
        );
        put(&mut engine, 0, 50_000..110_000);
        let share = engine.database_bytes(2) as f64 / RESERVE as f64;
        assert!((0.99..1.3).contains(&share), "{policy:?}: {share}");

        engine.set_reserves([0; 16]);
        put(&mut engine, 0, 110_000..170_000);
        assert!(
            !evicts_old_keys || engine.database_bytes(2) < RESERVE / 2,
            "{policy:?}: nothing stays spared"
        );
    }
}
