//! Expiry of hash fields.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_collections::{Edits, Kind, Row, Rows};
use velodrome_engine::{Effects, Engine, ExpiryUpdate, SLOT_COUNT, Write};
use velodrome_ids::{Slot, SlotRange};

use crate::support::{EffectRecorder, START_MS, check_bounds, engine, key, seed, take};

const MEMORY: u64 = 64 << 20;
const HASHES: u8 = 20;

/// The expiry time of each field, by key and field name; 0 means never.
type Fields = BTreeMap<(Vec<u8>, Vec<u8>), u64>;

fn edit(engine: &mut Engine<impl Effects>, name: &[u8], edits: &Edits, now_ms: u64) {
    let key = key(engine.hasher(), 0, name);
    engine.edit(&key, edits, ExpiryUpdate::Never, now_ms).expect("fits");
}

fn put(engine: &mut Engine<impl Effects>, name: &[u8], field: &[u8], at_ms: u64, now_ms: u64) {
    let mut edits = Edits::new(Kind::Hash);
    edits.put(&Row::with_expiry(field, b"value", at_ms));
    edit(engine, name, &edits, now_ms);
}

fn fields(engine: &Engine<impl Effects>, now_ms: u64) -> Fields {
    let mut fields = Fields::new();
    for name in (0..HASHES).map(|number| vec![b'h', number]) {
        let hash = engine.peek(&key(engine.hasher(), 0, &name), now_ms);
        let flat = hash.map_or_else(Vec::new, |hash| hash.value.as_bytes().to_vec());
        let of = |row: Row<'_>| ((name.clone(), row.name.to_vec()), row.expires_at_ms());
        fields.extend(Rows::of(Kind::Hash, &flat).map(of));
    }
    fields
}

#[test]
fn expired_fields_are_removed_promptly_and_replicated() {
    let mut rng = SmallRng::seed_from_u64(seed(5));
    let (mut primary, mut replica) =
        (engine(MEMORY, None, EffectRecorder::default()), engine(MEMORY, None, ()));
    replica.set_replica(SlotRange::ALL, true, START_MS);
    let (mut model, mut now_ms) = (Fields::new(), START_MS);
    for round in 0..2_000 {
        let number = rng.random_range(0..HASHES);
        let (name, mut edits) = (vec![b'h', number], Edits::new(Kind::Hash));
        // Some hashes are long.
        for _ in 0..rng.random_range(1..if number < 3 { 60 } else { 4 }) {
            let field = rng.random_range(0..2_000_u32).to_string().into_bytes();
            if rng.random_bool(0.2) {
                edits.remove(&field);
                model.remove(&(name.clone(), field));
            } else {
                let persists = rng.random_bool(0.3);
                let at_ms = if persists { 0 } else { now_ms + rng.random_range(1..20_000) };
                edits.put(&Row::with_expiry(&field, b"value", at_ms));
                model.insert((name.clone(), field), at_ms);
            }
        }
        edit(&mut primary, &name, &edits, now_ms);
        now_ms += rng.random_range(0..100);
        while primary.maintain(now_ms, 1).more {}
        model.retain(|_, at_ms| *at_ms == 0 || *at_ms > now_ms);
        check_bounds(&primary);
        for effect in take(&mut primary) {
            replica.apply(&effect.borrow(), now_ms).expect("fits");
        }
        replica.maintain(now_ms, 1);
        if round % 50 == 0 {
            assert_eq!(fields(&primary, now_ms), model);
            assert_eq!(fields(&replica, now_ms), model);
        }
    }
    // The replica removes nothing itself until it is promoted.
    now_ms += 30_000;
    while replica.maintain(now_ms, 1).more {}
    assert_eq!(fields(&replica, now_ms), model);
    replica.set_replica(SlotRange::ALL, false, now_ms);
    now_ms += 30_000;
    while replica.maintain(now_ms, 1).more {}
    model.retain(|_, at_ms| *at_ms == 0);
    assert_eq!(fields(&replica, now_ms), model);
}

#[test]
fn many_fields_are_removed_in_short_steps() {
    const COUNT: u32 = 100_000;
    let mut engine = engine(MEMORY, None, ());
    let mut edits = Edits::new(Kind::Hash);
    (0..COUNT)
        .for_each(|n| edits.put(&Row::with_expiry(&n.to_le_bytes(), b"value", START_MS + 500)));
    edit(&mut engine, b"h", &edits, START_MS);
    let due_ms = engine.maintain(START_MS, 1).next_due_ms;
    assert_eq!(due_ms, Some(START_MS + 500));
    let mut steps = 0;
    while engine.maintain(START_MS + 500, 1).more {
        steps += 1;
    }
    assert!(engine.len(0) == 0 && steps >= COUNT / 128, "{steps}");
    check_bounds(&engine);
}

#[test]
fn hints_count_against_the_memory_limit() {
    let mut engine = engine(4 << 20, None, ());
    for number in 0..100_000_u32 {
        let now_ms = START_MS + u64::from(number) / 10;
        let ttl_ms = u64::from(number.wrapping_mul(2_654_435_761) >> 20);
        put(&mut engine, &number.to_le_bytes(), b"field", now_ms + 1 + ttl_ms, now_ms);
        check_bounds(&engine);
        engine.maintain(now_ms, 1);
        check_bounds(&engine);
    }
    assert!(engine.len(0) > 10_000, "{:?}", engine.stats());
}

#[test]
fn fields_follow_the_wall_clock() {
    let mut engine = engine(MEMORY, None, ());
    put(&mut engine, b"h", b"field", START_MS + 10_000, START_MS);
    engine.on_clock_step(-5_000);
    assert_eq!(engine.maintain(START_MS + 10_000, 9).next_due_ms, Some(START_MS + 15_000));
    assert_eq!(engine.len(0), 1);
    engine.on_clock_step(6_000);
    while engine.maintain(START_MS + 10_000, 9).more {}
    assert_eq!(engine.len(0), 0);
}

#[test]
fn stale_hints_do_not_accumulate() {
    let mut engine = engine(MEMORY, None, ());
    engine.maintain(START_MS, 1);
    let before = engine.stats().index_bytes;
    for round in 0..100_000_u64 {
        // Each round moves one field's expiry earlier, and creates and deletes another hash.
        put(&mut engine, b"h", b"field", START_MS + 1_000_000 - round, START_MS);
        let name = round.to_be_bytes();
        put(&mut engine, &name, b"field", START_MS + 1_000_000, START_MS);
        let key = key(&engine.hasher().clone(), 0, &name);
        engine.delete(&key, START_MS);
        engine.maintain(START_MS, 1);
    }
    while engine.maintain(START_MS, 1).more {}
    let grown = engine.stats().index_bytes - before;
    assert!(grown < 500_000, "{grown}");
}

#[test]
fn what_expired_on_a_replica_is_removed_soon_after_its_promotion() {
    const COUNT: u64 = 1000;
    let mut engine = engine(MEMORY, None, ());
    let expires_at_ms = std::num::NonZeroU64::new(START_MS + 1).expect("not zero");
    for number in 0..COUNT {
        put(&mut engine, format!("hash:{number}").as_bytes(), b"f", START_MS + 1, START_MS);
        let write = Write { expiry: ExpiryUpdate::At(expires_at_ms), ..Write::plain(b"v") };
        let name = number.to_le_bytes();
        engine.set(&key(engine.hasher(), 0, &name), write, START_MS).expect("fits");
    }
    let (half, now_ms) = (Slot::from_index(SLOT_COUNT / 2), START_MS + 60_000);
    engine.set_replica(SlotRange::ALL, true, now_ms);
    assert!(!engine.maintain(now_ms, 10_000).more);
    assert_eq!(engine.stats().items, 2 * COUNT);
    for (slots, now_ms) in [
        (SlotRange::new(Slot::FIRST, half), now_ms + 100),
        (SlotRange::new(half, Slot::END), now_ms + 200),
    ] {
        engine.set_replica(slots, false, now_ms);
        assert!(!engine.maintain(now_ms, 10_000).more);
        assert_eq!(engine.stats().items, engine.stats().replica_items);
    }
    assert_eq!(engine.stats().items, 0);
}
