//! Versions, slot migration between engines, and changing limits.

use std::num::NonZeroU64;

use velodrome_engine::{
    Condition, Effects, Engine, EngineError, ExpiryUpdate, Stored, Version, Write,
};
use velodrome_ids::SlotRange;

use crate::support::{self, START_MS, check_bounds, config, content, engine, key, slot_of};

fn set<E: Effects>(engine: &mut Engine<E>, db: u8, bytes: &[u8], value: &[u8]) -> Version {
    let key = key(engine.hasher(), db, bytes);
    match engine.set(&key, Write::plain(value), START_MS).expect("stores") {
        Stored::Written { version, .. } => version,
        Stored::Unmet { .. } => panic!("there was no condition"),
    }
}

fn compare_and_swap<E: Effects>(engine: &mut Engine<E>, bytes: &[u8], version: Version) -> bool {
    let key = key(engine.hasher(), 0, bytes);
    let condition = Condition::Version(version);
    let write = Write { condition, ..Write::plain(b"swapped") };
    matches!(engine.set(&key, write, START_MS), Ok(Stored::Written { .. }))
}

#[test]
fn an_old_token_is_never_accepted_again() {
    let mut first = engine(16 << 20, None, ());
    let mut token = set(&mut first, 0, b"key", b"1");
    for _ in 0..100_000 {
        token = set(&mut first, 0, b"key", b"1");
    }
    drop(first);
    // A second later, the engine restarts empty, but its versions are far above those of the
    // previous run.
    let mut config = config(16 << 20, None);
    config.start = Version::at_start(START_MS + 1000);
    let mut second = Engine::new(config, ()).expect("starts");
    for _ in 0..3 {
        let fresh = set(&mut second, 0, b"key", b"2");
        assert!(fresh > token);
        assert!(!compare_and_swap(&mut second, b"key", token));
        assert!(compare_and_swap(&mut second, b"key", fresh));
        assert!(!compare_and_swap(&mut second, b"key", fresh));
        let key = key(&support::hasher(), 0, b"key");
        token = second.peek(&key, START_MS).expect("exists").version;
        second.flush(None);
        set(&mut second, 0, b"key", b"3");
        assert!(!compare_and_swap(&mut second, b"key", token), "a flush resets nothing");
        second.drop_slot(slot_of(b"key"));
        set(&mut second, 0, b"key", b"4");
        assert!(!compare_and_swap(&mut second, b"key", token), "a dropped slot resets nothing");
        assert!(second.delete(&key, START_MS));
    }
}

#[test]
fn a_slot_migrates_with_versions_and_ttls() {
    let mut from = engine(64 << 20, None, ());
    let big = vec![5; 300_000];
    for number in 0..3000 {
        set(&mut from, number as u8 % 3, format!("{{t}}{number}").as_bytes(), b"value");
        set(&mut from, 0, format!("other {number}").as_bytes(), b"value");
    }
    set(&mut from, 2, b"{t}big", &big);
    let with_ttl = key(from.hasher(), 0, b"{t}0");
    assert_eq!(from.set_expiry(&with_ttl, NonZeroU64::new(START_MS + 5000), START_MS), Ok(true));
    let slot = slot_of(b"{t}");
    let mut to = engine(64 << 20, None, ());
    let mut cursor = Some(0);
    let mut moved = 0;
    while let Some(at) = cursor {
        let mut visited = 0;
        cursor = from.export_range(
            SlotRange::with_len(slot, 1),
            at,
            1000,
            START_MS,
            &mut |key, item| {
                assert_eq!(to.import(key, item, START_MS), Ok(true));
                assert_eq!(to.import(key, item, START_MS), Ok(false), "it is not newer");
                visited += 1;
            },
        );
        assert!(visited <= 256);
        moved += visited;
    }
    assert_eq!((moved, to.slot_version(slot)), (3001, from.slot_version(slot)));
    for db in 0..3 {
        let mut sent = content(&mut from, db, START_MS);
        sent.retain(|key, _| slot_of(key) == slot);
        assert!(content(&mut to, db, START_MS) == sent);
    }
    from.drop_slot(slot);
    assert_eq!((from.slot_len(0, slot), from.len(2)), (0, 0));
    assert!(content(&mut from, 0, START_MS).keys().all(|key| slot_of(key) != slot));
    while from.maintain(START_MS, 10).more {}
    assert_eq!((from.stats().items, from.stats().large_bytes), (3000, 0));
    assert_eq!(from.len_with_ttl(0), 0);
}

#[test]
fn lowered_limits_are_reached_step_by_step() {
    let mut engine = engine(64 << 20, None, ());
    for number in 0..100_000_u32 {
        set(&mut engine, 0, &number.to_le_bytes(), &[1; 400]);
    }
    let mut limits = *engine.limits();
    (limits.memory_bytes_max, limits.items_max) = (16 << 20, Some(20_000));
    engine.set_limits(limits).expect("valid limits");
    let used_bytes = engine.accounted_bytes();
    for number in 0..1000_u32 {
        set(&mut engine, 0, &number.to_le_bytes(), &[2; 500]);
        assert!(engine.accounted_bytes() <= used_bytes + (3 << 20));
    }
    while engine.maintain(START_MS, 1).more {}
    check_bounds(&engine);
    assert!(engine.stats().items > 10_000);
    for number in 0..50_000_u32 {
        set(&mut engine, 0, &number.to_le_bytes(), &[3; 600]);
        check_bounds(&engine);
    }
    limits.memory_bytes_max = 1 << 40;
    let error = engine.set_limits(limits).expect_err("exceeds the address space").to_string();
    assert!(error.contains("restart with it"), "{error}");
}

#[test]
fn oversized_keys_and_values_are_rejected_with_their_sizes() {
    let mut engine = engine(4 << 20, None, ());
    let long = vec![b'k'; 100_000];
    let key_of = |bytes| key(&support::hasher(), 0, bytes);
    let error = engine.set(&key_of(&long), Write::plain(b""), START_MS);
    assert!(matches!(error, Err(EngineError::KeyTooLong { len: 100_000, .. })));
    let huge = vec![0; 5 << 20];
    let error = engine.set(&key_of(b"k"), Write::plain(&huge), START_MS).expect_err("huge");
    assert!(matches!(error, EngineError::ItemTooLong { len, max } if len > max), "{error}");
    assert!(error.to_string().contains(&huge.len().to_string()));
    set(&mut engine, 0, b"n", b"9223372036854775807");
    assert_eq!(engine.increment(&key_of(b"n"), 1, START_MS), Err(EngineError::Overflow));
    assert_eq!(engine.increment(&key_of(b"n"), -1, START_MS), Ok(i64::MAX - 1));
    set(&mut engine, 0, b"n", b"1.5");
    assert_eq!(engine.increment(&key_of(b"n"), 1, START_MS), Err(EngineError::NotAnInteger));
    assert_eq!(engine.increment(&key_of(b"new"), -7, START_MS), Ok(-7));
}

#[test]
fn a_key_is_not_readable_at_or_after_its_expiry_time() {
    let mut engine = engine(4 << 20, None, ());
    let expires_at_ms = START_MS + 1234;
    let write = |at| Write { expiry: ExpiryUpdate::At(at), ..Write::plain(b"v") };
    let at = NonZeroU64::new(expires_at_ms).expect("set");
    let key = key(&support::hasher(), 0, b"key");
    engine.set(&key, write(at), START_MS).expect("stores");
    assert!(
        engine.get(&key, expires_at_ms - 1).is_some() && engine.peek(&key, expires_at_ms).is_none()
    );
    assert_eq!(engine.len(0), 1);
    assert!(engine.get(&key, expires_at_ms).is_none() && engine.len(0) == 0);
    // An expiry time in the past deletes the existing item.
    engine.set(&key, Write::plain(b"v"), START_MS).expect("stores");
    let past = write(NonZeroU64::new(START_MS).expect("set"));
    let stored = engine.set(&key, past, START_MS).expect("stores");
    assert!(matches!(stored, Stored::Written { replaced: true, .. }));
    assert!(engine.peek(&key, START_MS).is_none());
    engine.set(&key, write(at), START_MS).expect("stores");
    assert_eq!(engine.set_expiry(&key, None, START_MS), Ok(true));
    assert!(engine.get(&key, expires_at_ms).is_some());
    assert_eq!(engine.set_expiry(&key, NonZeroU64::new(5), START_MS), Ok(true));
    assert_eq!(engine.set_expiry(&key, None, START_MS), Ok(false));
}
