//! Full engines whose policy protects some or all items from eviction.
//!
//! Deleting items frees memory for new ones. Protected items are never evicted, and others only if
//! that frees usable memory. The tests take a few seconds.

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Config, Engine, EngineError, ExpiryUpdate, Limits, Policy, Write};

use crate::support::{START_MS, check_bounds, config, key, seed};

const VALUE_LEN: usize = 500;

fn with_ttl() -> ExpiryUpdate {
    ExpiryUpdate::At((START_MS + 1_000_000).try_into().expect("not zero"))
}

fn write(engine: &mut Engine<()>, number: u64, len: usize) -> Result<(), EngineError> {
    let (hasher, name) = (engine.hasher().clone(), number.to_le_bytes());
    let value = vec![7; len];
    let stored = engine.set(&key(&hasher, 0, &name), Write::plain(&value), START_MS);
    check_bounds(engine);
    stored.map(|_| ())
}

fn delete(engine: &mut Engine<()>, number: u64) {
    let (hasher, name) = (engine.hasher().clone(), number.to_le_bytes());
    assert!(engine.delete(&key(&hasher, 0, &name), START_MS));
    check_bounds(engine);
}

/// A full engine, and its number of items. None of them has a TTL.
fn full(policy: Policy, memory: u64) -> (Engine<()>, u64) {
    let config = Config { policy, ..config(memory, None) };
    let mut engine = Engine::new(config, ()).expect("starts");
    let count = (0..).take_while(|number| write(&mut engine, *number, VALUE_LEN).is_ok()).count();
    assert!(engine.accounted_bytes() > memory / 100 * 97, "{:?}", engine.stats());
    (engine, count as u64)
}

/// `drawn` random numbers of items below `count`.
fn drawn(rng: &mut SmallRng, count: u64, drawn: usize) -> Vec<u64> {
    let mut numbers: Vec<u64> = (0..count).collect();
    numbers.shuffle(rng);
    numbers.truncate(drawn);
    numbers
}

#[test]
fn deleting_an_item_frees_memory_for_one_of_the_same_size() {
    let mut rng = SmallRng::seed_from_u64(seed(51));
    for policy in [Policy::NoEviction, Policy::VolatileLru] {
        for memory in [8 << 20, 160 << 20] {
            let (mut engine, count) = full(policy, memory);
            for number in drawn(&mut rng, count, 300) {
                delete(&mut engine, number);
                assert_eq!(write(&mut engine, number, VALUE_LEN), Ok(()), "as long as before");
                assert!(write(&mut engine, count, VALUE_LEN).is_err(), "nothing is left");
            }
            assert_eq!((engine.stats().items, engine.stats().evicted), (count, 0));
        }
    }
}

#[test]
fn deleting_items_frees_memory_for_items_of_any_size() {
    let mut rng = SmallRng::seed_from_u64(seed(52));
    for policy in [Policy::NoEviction, Policy::VolatileTtl] {
        for len in [60, 480, 900, 7000, 200_000] {
            let (mut engine, count) = full(policy, 16 << 20);
            let gone = drawn(&mut rng, count, 2000);
            gone.iter().for_each(|number| delete(&mut engine, *number));
            // Every value has an overhead of about 34 bytes.
            let fit = gone.len() * (VALUE_LEN + 34) / (len + 34);
            let taken = (count..).take_while(|number| write(&mut engine, *number, len).is_ok());
            let taken = taken.count();
            println!("{} {len}: {taken} of {fit}", policy.name());
            assert!(taken * 10 >= fit * 8, "{taken} of {fit}");
            assert_eq!(engine.stats().evicted, 0);
        }
    }
}

#[test]
fn a_full_engine_accepts_ttls() {
    let mut rng = SmallRng::seed_from_u64(seed(53));
    for memory in [4 << 20, 160 << 20] {
        let (mut engine, count) = full(Policy::NoEviction, memory);
        let hasher = engine.hasher().clone();
        let ExpiryUpdate::At(expires_at_ms) = with_ttl() else {
            unreachable!("has an expiry time")
        };
        for number in drawn(&mut rng, count, 2000) {
            let name = number.to_le_bytes();
            let expiry_changed =
                engine.set_expiry(&key(&hasher, 0, &name), Some(expires_at_ms), START_MS);
            assert_eq!(expiry_changed, Ok(true));
            check_bounds(&engine);
        }
        assert_eq!((engine.stats().items, engine.stats().items_with_ttl), (count, 2000));
        // Now some items may be evicted.
        engine.set_policy(Policy::VolatileRandom);
        (0..300).for_each(|at| write(&mut engine, count + at, VALUE_LEN).expect("fits"));
        println!("{} evicted for 300", engine.stats().evicted);
    }
}

#[test]
fn a_full_engine_accepts_ttls_for_all_items() {
    for (policy, memory) in [(Policy::NoEviction, 4 << 20), (Policy::NoEviction, 32 << 20)] {
        let (mut engine, count) = full(policy, memory);
        let hasher = engine.hasher().clone();
        let ExpiryUpdate::At(expires_at_ms) = with_ttl() else {
            unreachable!("has an expiry time")
        };
        let full_bytes = engine.accounted_bytes();
        // Allows for all expiry times, their wheel entries, and temporarily dead records.
        let allowed_bytes = full_bytes + count * 24 + memory / 8;
        for number in 0..count {
            let name = number.to_le_bytes();
            let expiry_changed =
                engine.set_expiry(&key(&hasher, 0, &name), Some(expires_at_ms), START_MS);
            assert_eq!(expiry_changed, Ok(true), "{number} of {count}");
            assert!(engine.accounted_bytes() <= allowed_bytes, "{:?}", engine.stats());
        }
        assert_eq!(engine.stats().items_with_ttl, count);
        let (new, later_ms) = ((count + 1).to_le_bytes(), expires_at_ms.get() + 1000);
        let plain = Write::plain(&[7; VALUE_LEN]);
        assert!(engine.set(&key(&hasher, 0, &new), plain, START_MS).is_err(), "it is still full");
        while engine.maintain(later_ms, 8).more {}
        assert!(engine.set(&key(&hasher, 0, &new), plain, later_ms).is_ok());
        check_bounds(&engine);
    }
}

#[test]
fn a_full_engine_accepts_ttls_while_a_large_value_is_freed() {
    const SMALL: u64 = 250_000;
    const LARGE: (u64, usize) = (u64::MAX, 40 << 20);
    let config = Config { policy: Policy::NoEviction, ..config(256 << 20, None) };
    let mut engine = Engine::new(config, ()).expect("starts");
    write(&mut engine, LARGE.0, LARGE.1).expect("fits");
    (0..SMALL).for_each(|number| write(&mut engine, number, 60).expect("fits"));
    let long = (SMALL..).take_while(|number| write(&mut engine, *number, 66_000).is_ok()).count();
    let hasher = engine.hasher().clone();
    let ExpiryUpdate::At(expires_at_ms) = with_ttl() else { unreachable!("has an expiry time") };
    for number in 0..SMALL {
        if number == SMALL / 2 {
            assert!(engine.delete(&key(&hasher, 0, &LARGE.0.to_le_bytes()), START_MS));
        }
        let name = number.to_le_bytes();
        let expiry_changed =
            engine.set_expiry(&key(&hasher, 0, &name), Some(expires_at_ms), START_MS);
        assert_eq!(expiry_changed, Ok(true), "{number}");
    }
    while engine.maintain(expires_at_ms.get() + 1000, 8).more {}
    // No memory is lost.
    let all = (0..).take_while(|number| write(&mut engine, SMALL + number, 66_000).is_ok()).count();
    assert!(all > long + (LARGE.1 / 66_000), "{all}, before {long}");
}

#[test]
fn scarce_evictable_items_are_not_evicted_needlessly() {
    let mut rng = SmallRng::seed_from_u64(seed(54));
    let (mut engine, count) = full(Policy::NoEviction, 32 << 20);
    let hasher = engine.hasher().clone();
    let ExpiryUpdate::At(expires_at_ms) = with_ttl() else { unreachable!("has an expiry time") };
    for number in drawn(&mut rng, count, 3000) {
        let name = number.to_le_bytes();
        let key = key(&hasher, 0, &name);
        engine.set_expiry(&key, Some(expires_at_ms), START_MS).expect("fits");
    }
    engine.set_policy(Policy::VolatileLru);
    for at in 0..1000 {
        let len = rng.random_range(VALUE_LEN - 100..VALUE_LEN);
        write(&mut engine, count + at, len).expect("others are evicted");
    }
    // At least as many as the writes needed, and at most as many again for dead records that could
    // not be reused.
    let evicted = engine.stats().evicted;
    println!("{evicted} evicted for 1000");
    assert!((800..1000 + 1000).contains(&evicted), "{evicted}");
}

#[test]
fn under_a_lowered_limit_writes_are_rejected_until_enough_is_deleted() {
    let mut rng = SmallRng::seed_from_u64(seed(55));
    for policy in [Policy::NoEviction, Policy::VolatileLru] {
        let (mut engine, count) = full(policy, 32 << 20);
        let limits = Limits { memory_bytes_max: 20 << 20, ..*engine.limits() };
        engine.set_limits(limits).expect("valid limits");
        let hasher = engine.hasher().clone();
        let numbers = drawn(&mut rng, count, count as usize);
        for (at, number) in numbers.iter().enumerate() {
            let name = number.to_le_bytes();
            let new = engine.set(&key(&hasher, 1, b"new"), Write::plain(&[7; VALUE_LEN]), START_MS);
            if new.is_ok() {
                assert!(engine.accounted_bytes() <= 20 << 20, "{at} were deleted");
                break;
            }
            assert!(engine.delete(&key(&hasher, 0, &name), START_MS));
            while engine.maintain(START_MS, 8).more {}
        }
        let left = engine.stats().items as usize * 20 / count as usize;
        println!("{}: {left} twentieths are left", policy.name());
        assert!(left >= 12, "{left} twentieths, not five eighths");
    }
}

/// Keys get longer and then shorter again, so extra memory is needed only temporarily.
#[test]
fn a_full_engine_accepts_renames() {
    let mut rng = SmallRng::seed_from_u64(seed(57));
    for policy in [Policy::NoEviction, Policy::VolatileLru] {
        let (mut engine, count) = full(policy, 8 << 20);
        for number in drawn(&mut rng, count, 2000) {
            let (old, new) = (number.to_le_bytes(), (number + count).to_le_bytes());
            let longer = [new, new].concat();
            for (from, to) in [(&old[..], &longer[..]), (&longer, &new), (&new, &old)] {
                let [from, to] = [from, to].map(|name| key(engine.hasher(), 0, name));
                assert_eq!(engine.rename(&from, &to, START_MS), Ok(true));
                check_bounds(&engine);
            }
        }
        assert_eq!((engine.stats().items, engine.stats().evicted), (count, 0));
    }
}
