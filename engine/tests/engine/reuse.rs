//! The memory of expired items is reusable within seconds.
//!
//! The test simulates time and runs a fixed number of maintenance steps per millisecond.

use std::num::NonZeroU64;

use velodrome_engine::{Engine, ExpiryUpdate, Write};

use crate::support::{START_MS, check_bounds, engine, key};

const MEMORY: u64 = 64 << 20;
const VALUE: [u8; 100] = [7; 100];
/// Enough items to fill nine tenths of the memory.
const ITEMS: u64 = 400_000;
const END_MS: u64 = START_MS + 60_000;
/// Maintenance steps per millisecond. A shard does at least this many between requests: it spends a
/// third of its time on steps of a few microseconds while there is something to do.
const STEPS_PER_MS: usize = 8;
/// Longest time, in milliseconds, from an item's expiry until its memory can be used again.
const REUSED_MS_MAX: u64 = 5000;

fn write(engine: &mut Engine<()>, number: u64, expires_at_ms: Option<u64>, now_ms: u64) {
    let bytes = number.to_le_bytes();
    let key = key(engine.hasher(), 0, &bytes);
    let expiry =
        expires_at_ms.and_then(NonZeroU64::new).map_or(ExpiryUpdate::Never, ExpiryUpdate::At);
    engine.set(&key, Write { expiry, ..Write::plain(&VALUE) }, now_ms).expect("stores");
}

fn contains(engine: &Engine<()>, number: u64, now_ms: u64) -> bool {
    let bytes = number.to_le_bytes();
    engine.peek(&key(engine.hasher(), 0, &bytes), now_ms).is_some()
}

/// Fills the memory with items of which one in `each` expires, waits until they have, and writes as
/// many new ones. No other item may be evicted for them.
fn check(each: u64) {
    let mut engine = engine(MEMORY, None, ());
    for number in 0..ITEMS {
        let expires_at_ms = number.is_multiple_of(each).then_some(END_MS);
        write(&mut engine, number, expires_at_ms, START_MS);
        engine.maintain(START_MS, 1);
    }
    let full = engine.accounted_bytes();
    assert!(full > MEMORY / 10 * 8, "{full} bytes are not nearly the limit");
    assert_eq!(engine.stats().evicted, 0);
    assert!(contains(&engine, 0, END_MS - 1) && !contains(&engine, 0, END_MS));

    for now_ms in END_MS..END_MS + REUSED_MS_MAX {
        engine.maintain(now_ms, STEPS_PER_MS);
    }
    let now_ms = END_MS + REUSED_MS_MAX;
    let (ended, left) = (ITEMS / each, ITEMS - ITEMS / each);
    assert_eq!((engine.stats().expired, engine.len(0)), (ended, left));
    for number in ITEMS..ITEMS + ended {
        write(&mut engine, number, None, now_ms);
        engine.maintain(now_ms, 1);
    }
    check_bounds(&engine);
    assert_eq!((engine.stats().evicted, engine.len(0)), (0, ITEMS));
    let kept = (0..ITEMS).filter(|number| contains(&engine, *number, now_ms)).count() as u64;
    assert_eq!(kept, left, "unexpired items remain");
}

#[test]
fn memory_of_expired_items_is_reusable_within_five_seconds() {
    // All items expire, then every other one (so that live items are left in every segment), then
    // one in ten.
    for each in [1, 2, 10] {
        check(each);
    }
}
