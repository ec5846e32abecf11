//! Collections in the engine: their effects, memory accounting and replication.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_collections::{Edits, Kind, Row, Rows};
use velodrome_engine::aof;
use velodrome_engine::{
    Effects, Engine, EngineError, ExpiryUpdate, Item, LongValue, ValueBuilder, ValueRef, Version,
    Write,
};

use crate::support::{
    self, EffectRecorder, Model, START_MS, check_bounds, content, engine, expected, key, seed, take,
};

const MEMORY: u64 = 8 << 20;

/// Adds or removes some random rows.
fn edit(
    engine: &mut Engine<impl Effects>,
    rng: &mut SmallRng,
    now_ms: u64,
) -> Result<(), EngineError> {
    let number = rng.random_range(0..40_u8);
    let kind = Kind::ALL[usize::from(number) % 4];
    let mut edits = Edits::new(kind);
    for _ in 0..rng.random_range(1..40) {
        let name = rng.random_range(0..50_000_u32).to_le_bytes();
        let adds = rng.random_bool(0.7);
        match kind {
            Kind::List if adds => edits.insert(rng.random_range(0..500), &name),
            Kind::List => edits.cut(rng.random_range(0..500), 1),
            _ if adds => {
                let value: &[u8] = if kind == Kind::Hash { &name } else { b"" };
                let score = if kind == Kind::Sorted { name[0].into() } else { 0.0 };
                edits.put(&Row { name: &name, value, score });
            }
            _ => edits.remove(&name),
        }
    }
    let name = [b'c', number];
    let key = key(engine.hasher(), 0, &name);
    engine.edit(&key, &edits, ExpiryUpdate::Never, now_ms).map(drop)
}

/// The rows of each collection. Their order in a set or a hash does not matter.
fn rows(content: BTreeMap<Vec<u8>, support::ModelItem>) -> Vec<(Vec<u8>, u64, Vec<String>)> {
    let of = |(name, stored): (Vec<u8>, support::ModelItem)| {
        let kind = Kind::of(stored.tag).expect("a collection");
        let mut rows: Vec<String> =
            Rows::of(kind, &stored.value).map(|row| format!("{row:?}")).collect();
        if matches!(kind, Kind::Hash | Kind::Set) {
            rows.sort();
        }
        (name, stored.version.0, rows)
    };
    content.into_iter().map(of).collect()
}

#[test]
fn replaying_effects_reproduces_collections() {
    let mut rng = SmallRng::seed_from_u64(seed(3));
    let mut primary = engine(MEMORY, None, EffectRecorder::default());
    let mut replica = engine(4 * MEMORY, None, ());
    let (mut model, mut now_ms, mut late) = (Model::default(), START_MS, Vec::new());
    for round in 0..3_000 {
        now_ms += 1;
        edit(&mut primary, &mut rng, now_ms).expect("others are evicted");
        primary.maintain(now_ms, 1);
        check_bounds(&primary);
        for effect in take(&mut primary) {
            model.apply_effect(&effect.borrow(), now_ms);
            replica.apply(&effect.borrow(), now_ms).expect("fits");
            // Replaying an effect twice is idempotent.
            if rng.random_bool(0.1) {
                late.push(effect);
            }
        }
        if round % 100 == 0 {
            late.drain(..)
                .for_each(|effect| replica.apply(&effect.borrow(), now_ms).expect("fits"));
            let found = rows(content(&mut primary, 0, now_ms));
            assert_eq!(found, rows(expected(&model, 0, now_ms)));
            assert_eq!(found, rows(content(&mut replica, 0, now_ms)));
        }
    }
    assert!(model.stored.values().any(|stored| stored.value.len() > 4_000));
}

#[test]
fn an_intset_from_an_earlier_release_is_sorted() {
    let mut engine = engine(MEMORY, None, ());
    let key = key(engine.hasher(), 0, b"ids");
    let value = ValueRef::Inline(b"\x03\x0230\x02-1\x015");
    let (version, tag) = (Version(1), Kind::Set.tag());
    let item = Item { value, version, expires_at_ms: None, client_flags: 0, tag };
    engine.apply(&item.written(&key), START_MS).expect("fits");
    let stored = engine.peek(&key, START_MS).expect("exists").value.as_bytes();
    assert!(Rows::of(Kind::Set, &stored).map(|row| row.name).eq([&b"-1"[..], b"5", b"30"]));
}

#[test]
fn collections_are_evicted_whole() {
    let mut rng = SmallRng::seed_from_u64(seed(4));
    let mut engine = engine(MEMORY, None, EffectRecorder::default());
    let mut evicted = 0;
    for number in 0..3_000_u32 {
        let mut edits = Edits::new(Kind::Set);
        for _ in 0..rng.random_range(1..1_500) {
            edits.put(&Row::named(&rng.random::<u64>().to_le_bytes()));
        }
        let name = number.to_le_bytes();
        let key = key(engine.hasher(), 0, &name);
        engine.edit(&key, &edits, ExpiryUpdate::Never, START_MS).expect("others are evicted");
        assert!(engine.peek(&key, START_MS).is_some());
        engine.maintain(START_MS, 1);
        check_bounds(&engine);
        evicted += take(&mut engine).len() - 1;
    }
    assert!(evicted > 1_000, "{evicted}");
    let used = engine.stats().large_bytes;
    assert!(used > MEMORY / 2, "{used} bytes are used");
    engine.flush(None);
    while engine.maintain(START_MS, 1).more {}
    assert_eq!(engine.stats().large_bytes, 0);
}

#[test]
fn a_collection_is_unchanged_by_a_rejected_edit() {
    let mut engine = engine(MEMORY, None, ());
    engine.set_policy(velodrome_engine::Policy::NoEviction);
    let key = key(engine.hasher(), 0, b"list");
    let (mut count, element) = (0, [7; 1_000]);
    loop {
        let mut edits = Edits::new(Kind::List);
        edits.insert(count, &element);
        match engine.edit(&key, &edits, ExpiryUpdate::Never, START_MS) {
            Ok(_) => count += 1,
            Err(error) => break assert!(matches!(error, EngineError::OutOfMemory { .. })),
        }
        check_bounds(&engine);
    }
    let item = engine.peek(&key, START_MS).expect("exists");
    assert_eq!(Rows::of(Kind::List, &item.value.as_bytes()).count() as u64, count);
    assert!(count > 6_000, "{count}");
    let mut edits = Edits::new(Kind::List);
    edits.cut(0, count);
    engine.edit(&key, &edits, ExpiryUpdate::Never, START_MS).expect("removes");
    assert!(engine.peek(&key, START_MS).is_none());
    engine.set(&key, Write::plain(&element), START_MS).expect("fits");
}

#[test]
fn a_collection_may_be_longer_than_a_value() {
    let mut config = support::config(MEMORY, None);
    config.limits.value_len_max = 100_000;
    let [mut engine, mut replica] =
        [(); 2].map(|()| Engine::new(config.clone(), ()).expect("starts"));
    let key = key(engine.hasher(), 0, b"set");
    for first in (0..80_000_u32).step_by(1_000) {
        let mut edits = Edits::new(Kind::Set);
        (first..first + 1_000).for_each(|name| edits.put(&Row::named(&name.to_le_bytes())));
        engine.edit(&key, &edits, ExpiryUpdate::Never, START_MS).expect("fits");
    }
    let item = engine.peek(&key, START_MS).expect("exists");
    let write = item.written(&key);
    let later = write.long_value(item.value.len()).expect("is large");
    assert!(write.long_value(item.value.len() + 1).is_none());
    let [mut now, mut records] = [Vec::new(), Vec::new()];
    aof::push_effect(&write, &mut now);
    aof::push_effect_head(&write, &mut records);
    later.pieces().for_each(|piece| records.extend_from_slice(&piece));
    assert!(now == records && now.len() > 2 * config.limits.value_len_max);
    for effect in aof::effects(&records, |_| {}) {
        replica.apply(&effect.expect("is valid"), START_MS).expect("fits");
    }
    assert_eq!(rows(content(&mut engine, 0, START_MS)), rows(content(&mut replica, 0, START_MS)));
}

#[test]
fn a_large_collection_is_cloned_and_transferred_as_a_snapshot() {
    let [mut engine, mut other] = [(); 2].map(|()| engine(MEMORY, None, ()));
    let [set, twin] = [&b"set"[..], b"twin"].map(|name| key(engine.hasher(), 0, name));
    let add = |engine: &mut Engine<()>, names: std::ops::Range<u32>| {
        let mut edits = Edits::new(Kind::Set);
        names.for_each(|name| edits.put(&Row::named(&name.to_le_bytes())));
        engine.edit(&set, &edits, ExpiryUpdate::Never, START_MS).expect("fits");
    };
    let count = |engine: &Engine<()>, key| match engine.peek(key, START_MS).map(|item| item.value) {
        Some(ValueRef::Collection(collection)) => collection.len(),
        _ => 0,
    };
    add(&mut engine, 0..50_000);
    let item = engine.peek(&set, START_MS).expect("exists");
    let value = LongValue::of(item.value, 1).expect("is large");
    let version = Version::default();
    let tag = Kind::Set.tag();
    let item_of = |value| Item { value, version, expires_at_ms: None, client_flags: 0, tag };
    engine.share(&twin, &item_of(value.as_value()), START_MS).expect("fits");
    add(&mut engine, 50_000..60_000);
    assert_eq!((count(&engine, &set), count(&engine, &twin)), (60_000, 50_000));
    check_bounds(&engine);

    let (mut rows, mut slices) = (Vec::new(), value.slices());
    let mut pages = ValueBuilder::new(value.kind(), engine.collection_seed());
    while let Some(in_index) = slices.read(10_000, &mut rows) {
        assert!(rows.len() < 13_000);
        pages.push(in_index, &rows);
        rows.clear();
    }
    let arrived = pages.finish(value.form()).expect("is well-formed");
    assert_eq!((arrived.kind(), arrived.flat_len()), (value.kind(), value.flat_len()));
    other.share(&set, &item_of(arrived.as_value()), START_MS).expect("fits");
    let Some(ValueRef::Collection(sent)) = other.peek(&set, START_MS).map(|it| it.value) else {
        panic!("exists")
    };
    assert_eq!(sent.len(), 50_000);
    assert!((0..50_000_u32).all(|name| sent.view().get(&name.to_le_bytes()).is_some()));
    assert!(ValueBuilder::new(value.kind(), 1).finish(value.form()).is_none());

    // Shared pages are freed with their last owner.
    drop((value, arrived, slices));
    for key in [&set, &twin] {
        assert!(engine.delete(key, START_MS));
        while engine.maintain(START_MS, 16).more {}
    }
    assert_eq!(engine.stats().large_bytes, 0);
    check_bounds(&engine);
}
