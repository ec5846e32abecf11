//! Large values: pinned, replaced while they are pinned, and freed in steps.

use std::sync::Arc;

use velodrome_engine::{
    Condition, Engine, Item, LargeRequest, LargeValue, Limits, Stored, ValueRef, Version, Write,
};

use crate::support::{self, START_MS, check_bounds, engine, key};

const LEN: usize = 3 << 20;

fn set(engine: &mut Engine<()>, name: &[u8], byte: u8, len: usize) {
    let key = key(&support::hasher(), 0, name);
    engine.set(&key, Write::plain(&vec![byte; len]), START_MS).expect("stores");
    check_bounds(engine);
}

fn pin(engine: &mut Engine<()>, name: &[u8]) -> Arc<LargeValue> {
    let key = key(&support::hasher(), 0, name);
    match engine.get(&key, START_MS).expect("exists").value {
        ValueRef::Large(large) => Arc::clone(large),
        _ => panic!("it is large"),
    }
}

#[test]
fn a_pinned_value_stays_while_its_key_changes() {
    let mut engine = engine(32 << 20, None, ());
    let name = key(&support::hasher(), 0, b"big");
    set(&mut engine, b"big", 1, LEN);
    let pins: Vec<_> = (0..3).map(|_| pin(&mut engine, b"big")).collect();
    assert_eq!(engine.append(&name, b"tail", 0, START_MS), Ok(LEN + 4));
    assert_eq!(engine.set_range(&name, 10, b"middle", 0, START_MS), Ok(LEN + 4));
    set(&mut engine, b"other", 9, LEN);
    engine.set(&name, Write::plain(b"short"), START_MS).expect("stores");
    assert!(engine.delete(&name, START_MS));
    while engine.maintain(START_MS, 10).more {}
    assert!(pins.iter().all(|pin| pin.len() == LEN && pin.iter().all(|byte| *byte == 1)));
    let others = engine.stats().large_bytes;
    assert_eq!(others, LEN as u64, "pinned values are not accounted");
    drop(pins);
    while engine.maintain(START_MS, 10).more {}
    assert!(engine.stats().longest_step.bytes <= 64 << 10);
}

#[test]
fn renaming_a_large_value_does_not_copy_it() {
    // One such value fits, but not two.
    let mut engine = engine(LEN as u64 + (3 << 20), None, ());
    set(&mut engine, b"one", 1, LEN);
    let position = pin(&mut engine, b"one").as_ptr();
    for (from, to) in [(&b"one"[..], &b"other"[..]), (b"other", b"one"), (b"one", b"last")] {
        let [from, to] = [from, to].map(|name| key(engine.hasher(), 0, name));
        assert_eq!(engine.rename(&from, &to, START_MS), Ok(true));
        check_bounds(&engine);
    }
    assert_eq!(pin(&mut engine, b"last").as_ptr(), position);
    while engine.maintain(START_MS, 10).more {}
    let stats = engine.stats();
    assert_eq!((stats.items, stats.large_bytes, engine.pinned_bytes()), (1, LEN as u64, 0));
}

#[test]
fn keys_and_engines_share_a_string_until_one_changes_it_and_the_last_frees_it() {
    let [one, twin] = [&b"one"[..], b"twin"].map(|name| key(&support::hasher(), 0, name));
    let [mut first, mut second] = [(); 2].map(|()| engine(2 * LEN as u64 + (3 << 20), None, ()));
    set(&mut first, b"one", 1, LEN);
    let string = pin(&mut first, b"one");
    let (value, version) = (ValueRef::Large(&string), Version::default());
    let item = Item { value, version, expires_at_ms: None, client_flags: 0, tag: 0 };
    first.share(&twin, &item, START_MS).expect("fits");
    // It is stored again while it waits to be freed.
    assert!(first.delete(&one, START_MS) && first.delete(&twin, START_MS));
    for engine in [&mut first, &mut second] {
        [&one, &twin].into_iter().for_each(|key| engine.share(key, &item, START_MS).expect("fits"));
        assert!(Arc::ptr_eq(&pin(engine, b"twin"), &string));
    }
    assert_eq!(second.set_range(&twin, 0, b"x", 0, START_MS), Ok(LEN));
    assert_eq!((pin(&mut second, b"twin")[0], pin(&mut second, b"one")[0]), (b'x', 1));
    for engine in [&mut first, &mut second] {
        assert!(engine.delete(&one, START_MS) && engine.delete(&twin, START_MS), "none is evicted");
    }
    drop(string);
    for engine in [&mut first, &mut second] {
        while engine.maintain(START_MS, 10).more {}
        assert_eq!((engine.stats().large_bytes, engine.pinned_bytes()), (0, 0));
    }
}

/// A request `head value tail`, received around its value.
fn large_request(head: &[u8], value: &[u8], tail: &[u8]) -> LargeRequest {
    let mut large_request = LargeRequest::new(head.len()..head.len() + value.len()).expect("maps");
    let request = [head, value, tail].concat();
    for chunk in request.chunks(70_000) {
        let taken = large_request.extend(chunk);
        if taken < chunk.len() {
            large_request.reserve(request.len()).expect("maps");
            large_request.extend(&chunk[taken..]);
        }
    }
    assert_eq!(large_request.as_bytes(), request);
    large_request
}

#[test]
fn a_received_large_value_is_stored_zero_copy() {
    let mut engine = engine(64 << 20, None, ());
    let name = key(&support::hasher(), 0, b"big");
    let value: Vec<u8> = (0..LEN).map(|i| (i % 251) as u8).collect();
    for (tail_len, stays) in [(2, true), (40, true), (LEN / 2, false)] {
        let large_request = large_request(b"SET big ", &value, &vec![b'x'; tail_len]);
        let bytes = &large_request.as_bytes()[8..8 + LEN];
        engine.offer(&large_request);
        let unmet = Write { condition: Condition::Version(Version(0)), ..Write::plain(bytes) };
        let unmet = engine.set(&name, unmet, START_MS).expect("an unmet condition is not an error");
        assert!(matches!(unmet, Stored::Unmet { .. }));
        engine.set(&name, Write::plain(bytes), START_MS).expect("stores");
        engine.end_offer();
        check_bounds(&engine);
        let pinned = pin(&mut engine, b"big");
        assert_eq!((&pinned[..] == bytes, pinned.as_ptr() == bytes.as_ptr()), (true, stays));
        drop(pinned);
        engine.release_large(large_request);
        // When the value grows in place, the bytes received after it must not become visible.
        assert_eq!(engine.set_range(&name, LEN + 100, b"end", 0, START_MS), Ok(LEN + 103));
        let grown = pin(&mut engine, b"big");
        assert!(grown[..LEN] == value && grown[LEN..LEN + 100].iter().all(|byte| *byte == 0));
        drop(grown);
        assert_eq!(engine.append(&name, &value, 0, START_MS), Ok(2 * LEN + 103));
        assert!(pin(&mut engine, b"big")[LEN + 103..] == value);
        check_bounds(&engine);
    }
    engine.delete(&name, START_MS);
    while engine.maintain(START_MS, 10).more {}
    assert_eq!(engine.stats().large_bytes, 0);
    assert!(engine.stats().longest_step.bytes <= 64 << 10);
}

#[test]
fn an_unpinned_value_grows_in_place() {
    let mut engine = engine(64 << 20, None, ());
    let name = key(&support::hasher(), 0, b"big");
    set(&mut engine, b"big", 1, LEN);
    let mut want = vec![1; LEN];
    for round in 0..2000_usize {
        want.extend_from_slice(&round.to_le_bytes());
        assert_eq!(engine.append(&name, &round.to_le_bytes(), 0, START_MS), Ok(want.len()));
        want[round * 7..round * 7 + 3].copy_from_slice(b"abc");
        assert_eq!(engine.set_range(&name, round * 7, b"abc", 0, START_MS), Ok(want.len()));
    }
    assert_eq!(engine.set_range(&name, want.len() + 5, b"end", 0, START_MS), Ok(want.len() + 8));
    want.extend_from_slice(b"\0\0\0\0\0end");
    let item = engine.get(&name, START_MS).expect("exists");
    assert!(item.value.as_bytes() == want);
    assert!(engine.stats().large_bytes < LEN as u64 * 3);
}

#[test]
fn boundary_lengths_round_trip() {
    let mut engine = engine(256 << 20, None, ());
    let name = key(&support::hasher(), 0, b"key");
    let boundary = engine.inline_len_max();
    for len in [0, 1, 7, 8, boundary - 1, boundary, boundary + 1, 1 << 20, (1 << 20) + 1] {
        let value: Vec<u8> = (0..len).map(|i| (i % 249) as u8).collect();
        engine.set(&name, Write::plain(&value), START_MS).expect("stores");
        let item = engine.get(&name, START_MS).expect("exists");
        assert!(item.value.as_bytes() == value && item.value.len() == len);
        assert_eq!(matches!(item.value, ValueRef::Large(_)), len > boundary);
        assert_eq!(engine.append(&name, b"x", 0, START_MS), Ok(len + 1));
        set(&mut engine, b"key", 6, len);
        let item = engine.get(&name, START_MS).expect("exists");
        assert!(item.value.as_bytes().iter().all(|byte| *byte == 6) && item.value.len() == len);
        assert_eq!(matches!(item.value, ValueRef::Large(_)), len > boundary);
    }
}

#[test]
fn values_that_fit_a_record_leave_enough_mappings_for_longer_ones() {
    const MEMORY: usize = 256 << 20;
    const RECORD_VALUE_MAX: usize = (128 << 10) - 1;
    let mut engine = engine(MEMORY as u64, None, ());
    let is_mapped_early = engine.inline_len_max() < RECORD_VALUE_MAX;
    let large_values_max = MEMORY / (RECORD_VALUE_MAX + 1) + 5;
    engine.set_limits(Limits { large_values_max, ..*engine.limits() }).expect("valid limits");
    let mut mapped = 0;
    for number in 0..10 {
        engine.maintain(START_MS, 1);
        let name = key(&support::hasher(), 0, std::slice::from_ref(&number));
        // As on a replica, which must not take more mappings than its primary.
        let value = Write::plain(&[7; RECORD_VALUE_MAX]);
        engine.without_limits(|engine| engine.set(&name, value, START_MS)).expect("stores");
        let item = engine.get(&name, START_MS).expect("exists");
        mapped += usize::from(matches!(item.value, ValueRef::Large(_)));
    }
    // With pages of 16 KiB or more, none is mapped.
    assert_eq!(mapped, 5 * usize::from(is_mapped_early));
}

#[test]
fn large_values_evict_and_are_evicted_within_the_limit() {
    let mut engine = engine(32 << 20, None, ());
    for number in 0..40_000_u32 {
        let bytes = number.to_le_bytes();
        let key = key(&support::hasher(), 0, &bytes);
        engine.set(&key, Write::plain(&[3; 500]), START_MS).expect("stores");
        if number % 2000 == 1999 {
            set(&mut engine, &[number as u8, 1, 2, 3, 4], 7, LEN);
        }
        check_bounds(&engine);
    }
    assert!(engine.stats().evicted > 1000);
    let last = pin(&mut engine, &[(39_999 % 256) as u8, 1, 2, 3, 4]);
    assert_eq!(last.len(), LEN, "the newest large value is still there");
}

#[test]
fn no_more_values_have_mappings_than_the_system_allows() {
    const VALUES_MAX: usize = 4;
    let mut engine = engine(64 << 20, None, ());
    let limits = Limits { large_values_max: VALUES_MAX, ..*engine.limits() };
    engine.set_limits(limits).expect("valid limits");
    set(&mut engine, b"small", 1, 10);
    for number in 0..10 {
        set(&mut engine, format!("large {number}").as_bytes(), 2, 1 << 20);
        set(&mut engine, format!("large {number}").as_bytes(), 3, 1 << 20);
        assert!(engine.stats().items as usize <= 1 + VALUES_MAX);
    }
    let key = |name| key(&support::hasher(), 0, name);
    assert!(engine.peek(&key(b"small"), START_MS).is_some(), "only large values are evicted");
    assert!(engine.peek(&key(b"large 9"), START_MS).is_some(), "the last one is there");
    assert!(engine.stats().items as usize >= VALUES_MAX, "no more were evicted than necessary");
}

#[test]
fn memory_for_a_large_value_is_freed_in_advance_in_bounded_steps() {
    let mut engine = engine(32 << 20, None, ());
    for number in 0..200_000_u32 {
        let name = number.to_string();
        let key = key(&support::hasher(), 0, name.as_bytes());
        engine.set(&key, Write::plain(&[7; 200]), START_MS).expect("stores");
    }
    let before = engine.stats();
    let mut calls = 0;
    while !engine.prepare_large_write(LEN, START_MS, 4) {
        calls += 1;
    }
    assert!(calls > 10, "{calls} calls of four steps");
    assert!(engine.stats().evicted > before.evicted);
    set(&mut engine, b"big", 1, LEN);
    assert_eq!(engine.stats().stalls, before.stalls, "the write did not stall");
    assert!(
        engine.prepare_large_write(100, START_MS, 0)
            && engine.prepare_large_write(usize::MAX, START_MS, 0)
    );
}
