//! A scan visits every key that exists throughout exactly once, whatever else happens.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Cursor, Engine, SLOT_COUNT, Search, Write};

use crate::support::{self, START_MS, engine, key, seed};

fn set(engine: &mut Engine<()>, text: &str, len: usize) {
    let key = key(&support::hasher(), 1, text.as_bytes());
    engine.set(&key, Write::plain(&vec![1; len]), START_MS).expect("stores");
}

/// Scans to the end while `churn` changes all other keys.
fn scan(
    engine: &mut Engine<()>,
    count: usize,
    churn: &mut dyn FnMut(&mut Engine<()>),
) -> BTreeMap<Vec<u8>, u32> {
    let mut seen = BTreeMap::new();
    let mut cursor = Some(Cursor::default());
    while let Some(at) = cursor {
        let mut visited = 0;
        cursor = engine.scan(1, at, count, START_MS, &mut |key, item, _| {
            assert!(!item.value.is_empty());
            *seen.entry(key.to_vec()).or_default() += 1;
            visited += 1;
        });
        assert!(visited <= count.max(1) + 1, "{visited} at once");
        assert!(cursor.is_none_or(|next| next > at));
        churn(engine);
    }
    seen
}

#[test]
fn no_steady_key_is_missed_or_repeated_under_churn() {
    let mut rng = SmallRng::seed_from_u64(seed(41));
    for (steady, tag, count) in [(3000, "{t}", 50), (3000, "", 200), (300, "", 1), (0, "", 10)] {
        let mut engine = engine(64 << 20, None, ());
        for number in 0..steady {
            set(&mut engine, &format!("{tag}steady:{number}"), 20);
        }
        let seen = scan(&mut engine, count, &mut |engine| {
            for _ in 0..200 {
                let text = format!("{tag}churn:{}", rng.random_range(0..20_000));
                set(engine, &text, rng.random_range(1..300));
                let text = format!("{tag}churn:{}", rng.random_range(0..20_000));
                engine.delete(&key(&support::hasher(), 1, text.as_bytes()), START_MS);
                // The records of steady keys move, but the keys always exist.
                if steady > 0 {
                    let text = format!("{tag}steady:{}", rng.random_range(0..steady));
                    set(engine, &text, rng.random_range(1..300));
                }
            }
            engine.maintain(START_MS, 10);
        });
        for number in 0..steady {
            let text = format!("{tag}steady:{number}").into_bytes();
            assert_eq!(seen.get(&text), Some(&1), "steady:{number}");
        }
    }
}

#[test]
fn any_cursor_is_accepted() {
    let mut engine = engine(16 << 20, None, ());
    (0..500).for_each(|number| set(&mut engine, &format!("key:{number}"), 5));
    for at in [u64::MAX, 1 << 63, (SLOT_COUNT as u64) << 30, 12345, (77 << 30) | 5] {
        let mut cursor = Some(Cursor(at));
        while let Some(from) = cursor {
            cursor = engine.scan(1, from, usize::MAX, START_MS, &mut |_, _, _| ());
        }
    }
    assert_eq!(engine.scan(9, Cursor::default(), 10, START_MS, &mut |_, _, _| ()), None);
}

#[test]
fn random_keys_are_about_equally_likely() {
    let mut engine = engine(16 << 20, None, ());
    (0..50).for_each(|number| set(&mut engine, &format!("key:{number}"), 5));
    (0..50).for_each(|number| set(&mut engine, &format!("{{t}}{number}"), 5));
    let mut drawn = BTreeMap::new();
    for _ in 0..20_000 {
        let key = engine.random_key(1, START_MS).expect("there are some").to_vec();
        *drawn.entry(key).or_insert(0) += 1;
    }
    assert_eq!(drawn.len(), 100);
    assert!(drawn.values().all(|count| (20..2000).contains(count)), "{drawn:?}");
    assert_eq!(engine.random_key(0, START_MS), None);
    let mut listed = 0;
    let slot = support::slot_of(b"{t}");
    engine.slot_keys(1, slot, 7, START_MS, &mut |key| listed += usize::from(key.starts_with(b"{")));
    assert_eq!(listed, 7);
}

#[test]
fn sampling_keys_select_engines_in_proportion_to_their_items() {
    let mut engines = [10, 30].map(|items| {
        let mut engine = engine(4 << 20, None, ());
        (0..items).for_each(|number| set(&mut engine, &format!("key:{number}"), 5));
        engine
    });
    // Engines with the same seed draw the same keys. On a node, each engine has its own seed.
    (0..1000).for_each(|_| _ = engines[0].sampling_key(1));
    let [few, many] = &mut engines;
    let drawn = (0..20_000).filter(|_| few.sampling_key(1) < many.sampling_key(1)).count();
    assert!((4_700..5_300).contains(&drawn), "{drawn} of 20000, not a quarter");
}

/// The two kinds of scan take turns with one cursor, while tables grow.
#[test]
fn a_filtered_scan_finds_what_the_plain_one_does() {
    let mut rng = SmallRng::seed_from_u64(seed(42));
    for (tag, wanted, units_max) in
        [("{t}", 7, 500), ("", 1, 16_384), ("", 1000, 100), ("{t}", usize::MAX, 1)]
    {
        let (mut engine, prefix) = (engine(64 << 20, None, ()), format!("{tag}a"));
        for number in 0..6000 {
            set(&mut engine, &format!("{tag}{}:{number}", ["a", "ab", "b", ""][number % 4]), 5);
        }
        let is_match = |key: &[u8]| key.starts_with(prefix.as_bytes()) && !key.ends_with(b"0");
        let mut expected: Vec<_> =
            scan(&mut engine, 100, &mut |_| {}).into_keys().filter(|it| is_match(it)).collect();
        let (mut cursor, mut found) = (Some(Cursor::default()), Vec::new());
        while let Some(at) = cursor {
            let matches = &|key: &[u8], _: &velodrome_engine::Item<'_>| !key.ends_with(b"0");
            let mut search =
                Search { prefix: prefix.as_bytes(), matches, wanted, units: 0, units_max };
            let before = found.len();
            cursor = match rng.random_bool(0.8) {
                true => {
                    engine.scan_filtered(1, (at, SLOT_COUNT), &mut search, START_MS, &mut |key| {
                        found.push(key.to_vec())
                    })
                }
                false => engine.scan(1, at, 1, START_MS, &mut |key, _, _| {
                    found.extend(is_match(key).then(|| key.to_vec()))
                }),
            };
            assert!(
                found.len() - before <= wanted.saturating_add(1)
                    && cursor.is_none_or(|next| next > at)
            );
            (0..5).for_each(|_| {
                set(&mut engine, &format!("{tag}new:{}", rng.random_range(0..20_000)), 5)
            });
        }
        found.sort();
        expected.sort();
        assert!(found == expected && found.len() > 2000, "{tag} {wanted}: {} keys", found.len());
    }
}
