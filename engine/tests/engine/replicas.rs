//! Engines that have both replica slots and primary slots.

use std::num::NonZeroU64;
use std::time::Instant;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{
    Change, Config, Effect, Effects, Engine, EngineError, ExpiryUpdate, Policy, ValueRef, Version,
    Write,
};
use velodrome_ids::{Slot, SlotRange};
use velodrome_sample::sample;

use crate::support::{START_MS, check_bounds, config, content, key, seed, slot_of};

const GROUP: u16 = 16;
const MEMORY: u64 = 32 << 20;

/// This node is the primary for one group in three.
fn is_primary(slot: Slot) -> bool {
    (slot.number() / GROUP).is_multiple_of(3)
}

fn set_roles<E: Effects>(engine: &mut Engine<E>, now_ms: u64) {
    for first in Slot::all().step_by(GROUP.into()) {
        engine.set_replica(SlotRange::with_len(first, GROUP), !is_primary(first), now_ms);
    }
}

fn node(policy: Policy) -> Engine<()> {
    let mut engine = Engine::new(Config { policy, ..config(MEMORY, None) }, ()).expect("starts");
    set_roles(&mut engine, START_MS);
    engine
}

/// Keys in primary slots or in replica slots.
fn names(primary: bool) -> impl Iterator<Item = [u8; 8]> {
    (0_u64..).map(u64::to_le_bytes).filter(move |name| is_primary(slot_of(name)) == primary)
}

fn written<'a>(name: &'a [u8], value: &'a [u8], version: u64) -> Effect<'a> {
    let (slot, version) = (slot_of(name), Version(version));
    let expires_at_ms = NonZeroU64::new(START_MS + 1_000_000);
    let value = ValueRef::Inline(value);
    let change = Change::Written { key: name, value, expires_at_ms, client_flags: 0, tag: 0 };
    Effect { slot, db: 0, version, change }
}

fn set(engine: &mut Engine<()>, name: &[u8], value: &[u8]) -> Result<(), EngineError> {
    let at = NonZeroU64::new(START_MS + 1_000_000).expect("not zero");
    let write = Write { expiry: ExpiryUpdate::At(at), ..Write::plain(value) };
    engine.set(&key(engine.hasher(), 0, name), write, START_MS).map(|_| ())
}

#[test]
fn only_primary_items_are_evicted_even_for_replicated_writes() {
    let mut rng = SmallRng::seed_from_u64(seed(71));
    for policy in sample(Policy::ALL.into_iter().filter(|policy| *policy != Policy::NoEviction)) {
        for value_len in [100, 600] {
            let value = |rng: &mut SmallRng| vec![1; value_len + rng.random_range(0..20) * 2];
            let (mut engine, start) = (node(policy), Instant::now());
            let (mut replicas, mut primary) = (names(false), names(true));
            let mut stored = Vec::new();
            while engine.accounted_bytes() < MEMORY * 2 / 3 {
                let name = replicas.next().expect("there are more");
                engine.apply(&written(&name, &value(&mut rng), 1), START_MS).expect("fits");
                stored.push(name);
            }
            let count = 3 * stored.len();
            for name in primary.by_ref().take(count) {
                set(&mut engine, &name, &value(&mut rng)).expect("primary items are evicted");
                check_bounds(&engine);
            }
            let stats = engine.stats();
            assert_eq!(stats.replica_items, stored.len() as u64);
            println!(
                "{:15} {value_len}: {} replica, {} primary, copied {:.1} times as much as written, {:?}",
                policy.name(),
                stats.replica_items,
                engine.len(0),
                stats.copied_bytes as f64 / stats.written_bytes as f64,
                start.elapsed()
            );
            assert!(engine.len(0) as usize > stored.len() / 3, "{} primary", engine.len(0));
            // Now replicated writes arrive until no primary item is left.
            let error = replicas.by_ref().find_map(|name| {
                let value = value(&mut rng);
                let error = engine.apply(&written(&name, &value, 1), START_MS).err();
                check_bounds(&engine);
                stored.extend(error.is_none().then_some(name));
                error
            });
            assert!(matches!(error, Some(EngineError::OutOfMemory { .. })), "{error:?}");
            println!(
                "{} replica and {} primary items at the end",
                engine.stats().replica_items,
                engine.len(0)
            );
            assert_eq!((engine.stats().replica_items, engine.len(0)), (stored.len() as u64, 0));
            assert!(engine.accounted_bytes() > MEMORY / 100 * 90);
            assert!(set(&mut engine, &primary.next().expect("one"), &[1; 3000]).is_err());
            while engine.maintain(START_MS, 10).more {}
            for name in &stored {
                assert!(engine.peek(&key(engine.hasher(), 0, name), START_MS).is_some());
            }
        }
    }
}

#[test]
fn a_full_node_becomes_a_replica_with_little_eviction() {
    for policy in [Policy::Lru, Policy::S3Fifo, Policy::Random] {
        let mut engine =
            Engine::new(Config { policy, ..config(MEMORY, None) }, ()).expect("starts");
        let all = (0_u64..100_000).map(u64::to_le_bytes);
        all.for_each(|name| set(&mut engine, &name, &[1; 500]).expect("fits"));
        let before = engine.stats().items;
        set_roles(&mut engine, START_MS);
        let replicas = engine.stats().replica_items;
        for name in names(true).take(1000) {
            set(&mut engine, &name, &[1; 500]).expect("primary items are evicted");
            check_bounds(&engine);
        }
        let stats = engine.stats();
        println!("{}: {before} items, then {}", policy.name(), stats.items);
        assert!(stats.replica_items == replicas && stats.items > before / 100 * 90);
    }
}

#[test]
fn replica_items_are_readable_but_neither_counted_nor_expired() {
    let mut engine = node(Policy::Lru);
    let [primary, replica] = [true, false].map(|primary| names(primary).next().expect("one"));
    set(&mut engine, &primary, b"value").expect("fits");
    engine.apply(&written(&replica, b"value", 1), START_MS).expect("fits");
    let hasher = engine.hasher().clone();
    let [primary, replica] = [&primary, &replica].map(|name| key(&hasher, 0, name));
    assert!(engine.get(&replica, START_MS).is_some() && engine.touch(&replica, START_MS));
    assert_eq!((engine.len(0), engine.len_with_ttl(0), engine.stats().items), (1, 1, 2));
    assert!(content(&mut engine, 0, START_MS).keys().eq([primary.bytes]));
    assert_eq!(engine.random_key(0, START_MS), Some(primary.bytes));
    engine.flush(None);
    assert_eq!((engine.len(0), engine.stats().items), (0, 1));
    // Once expired it is hidden, but stays until its primary removes it.
    let late_ms = START_MS + 2_000_000;
    while engine.maintain(late_ms, 10).more {}
    assert!(engine.get(&replica, late_ms).is_none() && !engine.touch(&replica, late_ms));
    assert_eq!(engine.stats().items, 1);
    engine.set_replica(SlotRange::with_len(replica.slot, 1), false, late_ms);
    while engine.maintain(late_ms + 20_000, 10).more {}
    assert_eq!(engine.stats().items, 0);
}
