//! What transactions need of the engine: deferred expiry, admission and rollback.

use std::num::NonZeroU64;

use velodrome_collections::{Edits, Kind, Row};
use velodrome_engine::{
    Cause, Change, Effect, Effects, Engine, EngineError, ExpiryUpdate, Limits, Policy, SavedValues,
    Write, export_position, export_slot,
};
use velodrome_ids::{Slot, SlotRange};

use crate::support::{START_MS, config, hasher, key, slot_of};

const MEMORY: u64 = 4 << 20;
const LATER_MS: u64 = START_MS + 5000;

/// Locks all slots or none.
#[derive(Default)]
struct Locker {
    is_locked: bool,
    asked: u32,
    expired: u32,
}

impl Effects for Locker {
    fn emit(&mut self, effect: &Effect<'_>) {
        self.expired +=
            u32::from(matches!(effect.change, Change::Removed { cause: Cause::Expired, .. }));
    }

    fn may_expire(&mut self, _: Slot, _: u64) -> bool {
        self.asked += 1;
        !self.is_locked
    }
}

fn locked_engine(policy: Policy) -> Engine<Locker> {
    let mut config = config(MEMORY, None);
    (config.policy, config.address_space_bytes) = (policy, 16 * MEMORY);
    Engine::new(config, Locker { is_locked: true, ..Locker::default() }).expect("starts")
}

fn set(engine: &mut Engine<Locker>, number: u32, now_ms: u64) -> Result<(), EngineError> {
    let name = number.to_string();
    engine.set(&key(&hasher(), 0, name.as_bytes()), Write::plain(&[7; 500]), now_ms).map(|_| ())
}

fn set_expiring(engine: &mut Engine<Locker>) {
    let expiry = ExpiryUpdate::At(NonZeroU64::new(START_MS + 1).expect("not zero"));
    let write = Write { expiry, ..Write::plain(b"value") };
    engine.set(&key(&hasher(), 0, b"k"), write, START_MS).expect("fits");
}

fn fill(engine: &mut Engine<Locker>) -> u32 {
    (0..100_000).find(|number| set(engine, *number, START_MS).is_err()).expect("memory fills up")
}

/// Checks that active expiry leaves the only item alone while it is locked, and no longer.
fn check_deferred_expiry(engine: &mut Engine<Locker>) {
    for now_ms in [LATER_MS, LATER_MS + 10] {
        let progress = engine.maintain(now_ms, 100);
        assert!(!progress.more && progress.next_due_ms.is_some_and(|due| due > now_ms));
        assert!(progress.next_due_ms <= Some(now_ms + 10));
        assert_eq!(engine.len(0), 1);
    }
    engine.effects_mut().is_locked = false;
    engine.maintain(LATER_MS + 20, 100);
    assert_eq!(engine.len(0), 0);
}

#[test]
fn an_expired_key_stays_hidden_until_it_may_expire() {
    let (mut engine, key) = (locked_engine(Policy::NoEviction), key(&hasher(), 0, b"k"));
    set_expiring(&mut engine);
    assert!(engine.get(&key, START_MS).is_some());
    assert_eq!(engine.effects().asked, 0);
    assert!(engine.get(&key, LATER_MS).is_none());
    check_deferred_expiry(&mut engine);
    assert_eq!(engine.effects().expired, 1);
}

#[test]
fn expired_fields_stay_until_they_may_expire() {
    let (mut engine, key) = (locked_engine(Policy::NoEviction), key(&hasher(), 0, b"k"));
    let mut edits = Edits::new(Kind::Hash);
    edits.put(&Row::with_expiry(b"field", b"value", START_MS + 1));
    engine.edit(&key, &edits, ExpiryUpdate::Never, START_MS).expect("fits");
    assert_eq!((engine.expire_fields(&key, START_MS), engine.effects().asked), (0, 0));
    assert_eq!((engine.expire_fields(&key, LATER_MS), engine.effects().asked), (0, 1));
    check_deferred_expiry(&mut engine);
}

#[test]
fn eviction_does_not_expire_a_locked_key() {
    for items_max in [None, Some(10)] {
        let mut engine = locked_engine(Policy::default());
        engine.set_limits(config(MEMORY, items_max).limits).expect("valid");
        set_expiring(&mut engine);
        (0..20_000).for_each(|number| set(&mut engine, number, LATER_MS).expect("evicts"));
        assert!(engine.effects().asked > 0 && !engine.is_full());
        assert_eq!(engine.effects().expired, 0);
    }
}

#[test]
fn an_engine_is_full_while_it_rejects_writes() {
    for items_max in [None, Some(10)] {
        let mut engine = locked_engine(Policy::NoEviction);
        engine.set_limits(config(MEMORY, items_max).limits).expect("valid");
        assert!(!engine.is_full());
        let count = fill(&mut engine);
        assert!(engine.is_full());
        for name in (0..count / 2).map(|number| number.to_string()) {
            engine.delete(&key(&hasher(), 0, name.as_bytes()), START_MS);
        }
        assert!(!engine.is_full());
    }
}

#[test]
fn admitted_writes_exceed_the_memory_limit_but_not_the_value_limit() {
    let mut engine = locked_engine(Policy::NoEviction);
    let count = fill(&mut engine);
    let limits = Limits { value_len_max: 1 << 20, ..*engine.limits() };
    engine.set_limits(limits).expect("valid");
    for number in count..2 * count {
        engine.without_memory_limit(|engine| set(engine, number, START_MS)).expect("admitted");
    }
    assert!(engine.is_full() && set(&mut engine, 2 * count, START_MS).is_err());
    assert_eq!(engine.limits().memory_bytes_max, MEMORY);
    let key = key(&hasher(), 0, b"k");
    let long = engine.without_memory_limit(|it| it.set_range(&key, 2 << 20, b"x", 0, START_MS));
    assert!(matches!(long, Err(EngineError::ItemTooLong { .. })));
}

#[test]
fn lifting_the_limits_often_gives_ordinary_writes_no_extra_memory() {
    let mut engine = locked_engine(Policy::default());
    engine.without_limits(|it| (0..10_000).for_each(|n| set(it, n, START_MS).expect("unlimited")));
    let used_bytes = engine.accounted_bytes();
    for number in 10_000..10_100 {
        engine.without_limits(|_| ());
        (0..100).for_each(|at| set(&mut engine, number * 100 + at, START_MS).expect("evicts"));
    }
    assert!(engine.accounted_bytes() <= used_bytes);
}

#[test]
fn a_full_engine_restores_an_expired_item_with_its_version() {
    let (mut engine, key) = (locked_engine(Policy::NoEviction), key(&hasher(), 0, b"k"));
    set_expiring(&mut engine);
    let (before, mut values) = (format!("{:?}", engine.peek(&key, 0)), SavedValues::default());
    let saved = engine.save_item(&key, &mut values).expect("it exists");
    engine.delete(&key, LATER_MS);
    fill(&mut engine);
    engine.restore_saved(&key, &saved, &values, LATER_MS).expect("no limit applies");
    assert_eq!(format!("{:?}", engine.peek(&key, 0)), before);
    *engine.effects_mut() = Locker::default();
    engine.maintain(LATER_MS + 2000, 100);
    assert_eq!(engine.effects().expired, 1);
}

#[test]
fn an_export_can_start_at_any_slot() {
    let mut engine = locked_engine(Policy::NoEviction);
    set_expiring(&mut engine);
    let slot = slot_of(b"k");
    for (from, expected) in [(slot, 1), (slot.next(), 0)] {
        let (position, mut count) = (export_position(from), 0);
        engine.export_range(SlotRange::ALL, position, 100, START_MS, &mut |_, _| count += 1);
        assert_eq!((export_slot(position), count), (from, expected));
    }
    assert_eq!(export_slot(export_position(slot.next()) - 1), slot);
    assert_eq!(export_slot(u64::MAX), Slot::END);
}
