//! Eviction weighs a collection by its memory, not by its short record, under every policy.

use std::num::NonZeroU64;

use velodrome_collections::{Edits, Kind, Row};
use velodrome_engine::{
    Config, Engine, EngineError, ExpiryUpdate, HeapMap, HeapPage, Limits, Policy, ValueRef, Write,
};

use crate::support::{START_MS, check_bounds, config, content, key};

const MEMORY: u64 = 8 << 20;
const ROW_LEN: usize = 1000;
const LATER: ExpiryUpdate =
    ExpiryUpdate::At(NonZeroU64::new(START_MS + 1_000_000).expect("not zero"));

fn evicting_policies() -> impl Iterator<Item = Policy> {
    Policy::ALL.into_iter().filter(|policy| *policy != Policy::NoEviction)
}

fn engine(policy: Policy) -> Engine<()> {
    Engine::new(Config { policy, ..config(MEMORY, None) }, ()).expect("starts")
}

/// Adds the rows with these numbers to a collection.
fn add(
    engine: &mut Engine<()>,
    name: &[u8],
    kind: Kind,
    rows: std::ops::Range<u64>,
) -> Result<(), EngineError> {
    let mut edits = Edits::new(kind);
    for number in rows {
        let name = [&number.to_be_bytes()[..], &[b'x'; ROW_LEN - 8]].concat();
        match kind {
            Kind::List => edits.insert(number, &name),
            _ => edits.put(&Row::named(&name)),
        }
    }
    engine.edit(&key(engine.hasher(), 0, name), &edits, LATER, START_MS).map(drop)
}

fn len(engine: &Engine<()>, name: &[u8]) -> u64 {
    match engine.peek(&key(engine.hasher(), 0, name), START_MS).map(|item| item.value) {
        Some(ValueRef::Collection(collection)) => collection.len(),
        _ => 0,
    }
}

fn set_strings(engine: &mut Engine<()>, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let write = Write { expiry: LATER, ..Write::plain(&[b's'; 2000]) };
        let name = number.to_le_bytes();
        engine.set(&key(engine.hasher(), 0, &name), write, START_MS).expect("others are evicted");
    }
}

fn run_maintenance(engine: &mut Engine<()>) {
    assert!((0..100_000).any(|_| !engine.maintain(START_MS, 16).more));
}

#[test]
fn a_lower_limit_evicts_only_what_does_not_fit() {
    let cases = evicting_policies().zip(Kind::ALL.into_iter().cycle());
    for ((policy, kind), strings) in cases.flat_map(|case| [(case, 0), (case, 1500)]) {
        let mut engine = engine(policy);
        // Long keys fill several segments, each with the records of many collections.
        for number in 0..1000 {
            add(&mut engine, format!("{number:0200}").as_bytes(), kind, 0..4).expect("fits");
        }
        set_strings(&mut engine, 0..strings);
        let memory_bytes_max = 3 << 20;
        engine.set_limits(Limits { memory_bytes_max, ..*engine.limits() }).expect("valid limits");
        run_maintenance(&mut engine);
        check_bounds(&engine);
        let used = engine.accounted_bytes();
        assert!(used > memory_bytes_max / 10 * 9, "{policy:?}, {kind:?}, {strings}: {used} bytes");
    }
}

#[test]
fn a_collection_grows_until_all_others_are_evicted_and_is_then_rejected_intact() {
    for (policy, kind) in evicting_policies().zip(Kind::ALL.into_iter().cycle().skip(1)) {
        let mut engine = engine(policy);
        set_strings(&mut engine, 0..4500);
        let mut rows = 0;
        while add(&mut engine, b"busy", kind, rows..rows + 4).is_ok() {
            rows += 4;
            assert_eq!(len(&engine, b"busy"), rows, "{policy:?}, {kind:?}");
            check_bounds(&engine);
        }
        assert_eq!((len(&engine, b"busy"), engine.len(0)), (rows, 1), "{policy:?}, {kind:?}");
        let used = engine.stats().large_bytes;
        assert!(used > MEMORY / 10 * 9, "{policy:?}, {kind:?}: {used} bytes");
    }
}

#[test]
fn a_collection_above_the_limit_is_rejected_as_out_of_memory() {
    let mut engine = engine(Policy::NoEviction);
    let (key, element) = (key(engine.hasher(), 0, b"list"), vec![b'x'; MEMORY as usize]);
    let flat = velodrome_collections::flat(Kind::List, [Row::named(&element)].into_iter());
    let error = engine.set_collection(&key, Kind::List, &flat, LATER, START_MS);
    assert!(matches!(error, Err(EngineError::OutOfMemory { .. })), "{error:?}");
}

#[test]
fn a_collection_in_use_outlives_unused_keys() {
    for policy in
        [Policy::Lru, Policy::Lfu, Policy::S3Fifo, Policy::VolatileLru, Policy::VolatileLfu]
    {
        let mut engine = engine(policy);
        add(&mut engine, b"busy", Kind::List, 0..4).expect("fits");
        for round in 2..1500 {
            add(&mut engine, b"busy", Kind::List, 2 * round..2 * round + 2).expect("fits");
            set_strings(&mut engine, 3 * round as u32..3 * round as u32 + 3);
            add(&mut engine, format!("idle:{round}").as_bytes(), Kind::List, 0..4).expect("fits");
            engine.maintain(START_MS, 1);
        }
        assert_eq!(len(&engine, b"busy"), 3000, "{policy:?}");
    }
}

#[test]
fn collections_are_not_evicted_first_when_scores_are_equal() {
    for policy in [Policy::Random, Policy::Ttl, Policy::Lfu] {
        let mut engine = engine(policy);
        let names = || (0..200).map(|number| format!("list:{number}"));
        for (name, number) in names().zip(0..) {
            add(&mut engine, name.as_bytes(), Kind::List, 0..4).expect("fits");
            set_strings(&mut engine, 16 * number..16 * (number + 1));
        }
        set_strings(&mut engine, 3200..4200);
        let left = names().filter(|name| len(&engine, name.as_bytes()) > 0).count();
        assert!(engine.stats().evicted > 300 && left > 130, "{policy:?}: {left} lists are left");
    }
}

#[test]
fn defragmentation_moves_collections_and_changes_neither_rows_nor_accounting() {
    let mut engine = engine(Policy::Lru);
    let name = |number: usize| format!("c:{number}").into_bytes();
    for (number, kind) in Kind::ALL.into_iter().cycle().take(400).enumerate() {
        add(&mut engine, &name(number), kind, 0..if number < 395 { 4 } else { 500 }).expect("fits");
    }
    // This also renumbers the remaining collections.
    (0..380).for_each(|number| {
        assert!(engine.delete(&key(engine.hasher(), 0, &name(number)), START_MS))
    });
    let positions = |engine: &Engine<()>| -> (Vec<usize>, u64) {
        let (mut addresses, mut memory) = (Vec::new(), 0);
        for name in (380..400).map(name) {
            let item = engine.peek(&key(engine.hasher(), 0, &name), START_MS).expect("exists");
            let ValueRef::Collection(collection) = item.value else { panic!("is large") };
            addresses.extend(collection.view().rows().map(|row| row.name.as_ptr().addr()));
            memory += collection.recount_memory();
        }
        (addresses, memory)
    };
    let (rows, (addresses, memory)) = (content(&mut engine, 0, START_MS), positions(&engine));
    let all_memory =
        HeapPage { addresses: 0..1 << 56, resident_bytes: 1 << 56, used_bytes: 1 << 50 };
    engine.defragment(HeapMap::new(vec![all_memory]).into());
    run_maintenance(&mut engine);
    assert_eq!(content(&mut engine, 0, START_MS), rows);
    let after = positions(&engine);
    assert!(after.0.iter().zip(&addresses).all(|(new, old)| new != old), "every page has moved");
    assert_eq!((after.1, engine.stats().large_bytes), (memory, memory));
    check_bounds(&engine);
}

#[test]
fn a_renamed_and_deleted_busy_collection_is_fully_unaccounted() {
    let mut engine = engine(Policy::Lru);
    (0..20).for_each(|at| add(&mut engine, b"old", Kind::List, 100 * at..100 * (at + 1)).unwrap());
    assert!(engine.limit_for_busy_collections(START_MS).is_some());
    let [old, new] = [b"old", b"new"].map(|name| key(engine.hasher(), 0, name));
    assert_eq!(engine.rename(&old, &new, START_MS), Ok(true));
    assert_eq!(len(&engine, b"new"), 2000);
    assert!(engine.delete(&new, START_MS));
    run_maintenance(&mut engine);
    assert_eq!(
        (engine.stats().large_bytes, engine.limit_for_busy_collections(START_MS)),
        (0, None)
    );
}
