//! An item that is used many times in each turnover is never evicted, as under exact LRU and LFU.

use velodrome_engine::{DatabaseSet, Engine, ExpiryUpdate, Policy, Write};
use velodrome_ids::{Slot, SlotRange};
use velodrome_sample::sample;

use crate::support::exact::{Exact, Order, Ranked};
use crate::support::{START_MS, engine, key};

const MEMORY_BYTES: u64 = 4 << 20;
const TURNOVERS: u64 = 4;
const USES_PER_TURNOVER: u64 = 12;

/// The items that are used all the time, and those that are written once.
#[derive(Clone, Copy, Debug)]
struct Load {
    hot_items: u64,
    hot_len: usize,
    cold_len: usize,
}

const LOADS: [Load; 6] = [
    // The first records of a segment.
    Load { hot_items: 40, hot_len: 1, cold_len: 1_000 },
    Load { hot_items: 300, hot_len: 300, cold_len: 300 },
    // Many adjacent segments, and most of the items.
    Load { hot_items: 8_000, hot_len: 100, cold_len: 1_000 },
    Load { hot_items: 200, hot_len: 6_000, cold_len: 200 },
    // Values outside the segments.
    Load { hot_items: 10, hot_len: 40_000, cold_len: 500 },
    Load { hot_items: 40, hot_len: 10, cold_len: 20_000 },
];

/// What else decides how the engine finds its victims.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    Plain,
    ItemLimit,
    KeptDatabase,
    ReplicaSlots,
}

fn write(engine: &mut Engine<()>, number: u64, len: usize) {
    let (bytes, value) = (number.to_le_bytes(), vec![7; len]);
    let expiry = ExpiryUpdate::At((START_MS + 3_600_000).try_into().expect("not 0"));
    let write = Write { expiry, ..Write::plain(&value) };
    engine.set(&key(engine.hasher(), 0, &bytes), write, START_MS).expect("stores");
}

/// The number of misses on hot items. The exact policy has none, even in two thirds of the memory.
fn misses(policy: Policy, setup: Setup, load: Load) -> u64 {
    let Load { hot_items, hot_len, cold_len } = load;
    let cold_items = (MEMORY_BYTES - hot_items * (hot_len as u64 + 50)) / (cold_len as u64 + 50);
    let items_max =
        (setup == Setup::ItemLimit).then_some(hot_items + cold_items.max(2 * hot_items));
    let mut engine =
        engine(if items_max.is_some() { 64 << 20 } else { MEMORY_BYTES }, items_max, ());
    let cold_items = items_max.map_or(cold_items, |items| items - hot_items);
    engine.set_policy(policy);
    match setup {
        Setup::KeptDatabase => engine.set_kept_databases(DatabaseSet::from_iter([1]), START_MS),
        // No hot item has this slot.
        Setup::ReplicaSlots => {
            engine.set_replica(SlotRange::with_len(Slot::LAST, 1), true, START_MS)
        }
        Setup::Plain | Setup::ItemLimit => {}
    }
    let weight = |len: usize| if items_max.is_some() { 1 } else { len as u64 + 50 };
    let order = if policy.counts_uses() { Order::Lfu } else { Order::Lru };
    let mut exact = Ranked::new(order, items_max.unwrap_or(MEMORY_BYTES) * 2 / 3);
    (0..hot_items).for_each(|number| write(&mut engine, number, hot_len));
    let (mut cold, mut misses) = (hot_items.., 0);
    for pass in 0..TURNOVERS * USES_PER_TURNOVER {
        for number in 0..hot_items {
            assert!(pass < 2 || exact.by_key.contains_key(&number), "the load is too large");
            exact.access(number, weight(hot_len));
            let bytes = number.to_le_bytes();
            let key = key(engine.hasher(), 0, &bytes);
            // Half of them only get writes that change nothing.
            let is_found = engine.peek(&key, START_MS).is_some();
            match number % 2 {
                0 => _ = engine.get(&key, START_MS),
                _ => engine.touch_for_write(&key),
            }
            if !is_found {
                misses += 1;
                write(&mut engine, number, hot_len);
            }
        }
        for number in cold.by_ref().take((cold_items / USES_PER_TURNOVER) as usize) {
            exact.access(number, weight(cold_len));
            write(&mut engine, number, cold_len);
        }
    }
    assert!(engine.evictions()[0] > 2 * cold_items, "the cache has turned over");
    misses
}

#[test]
fn items_in_constant_use_are_never_evicted() {
    let mut failures = Vec::new();
    for policy in [Policy::Lru, Policy::Lfu, Policy::VolatileLru, Policy::VolatileLfu] {
        for setup in
            sample([Setup::Plain, Setup::ItemLimit, Setup::KeptDatabase, Setup::ReplicaSlots])
        {
            for load in LOADS {
                let misses = misses(policy, setup, load);
                failures.extend(
                    (misses > 0).then(|| format!("{misses}: {policy:?} {setup:?} {load:?}")),
                );
            }
        }
    }
    assert!(failures.is_empty(), "misses:\n{}", failures.join("\n"));
}
