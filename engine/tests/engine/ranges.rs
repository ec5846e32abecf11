//! Resynchronisation of slot ranges from one engine to another.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Effect, Effects, Engine, ExpiryUpdate, Write};
use velodrome_ids::{Slot, SlotRange};

use crate::support::{START_MS, content, engine, key, seed, slot_of};

const GROUP: SlotRange = SlotRange::with_len(Slot::new(32), 16);

/// Keys of the group's slots and of its neighbours, and many of a single slot.
fn names(rng: &mut SmallRng, count: usize) -> Vec<Vec<u8>> {
    let near = GROUP.start.index() - 2..GROUP.end.index() + 2;
    let tags: Vec<u32> = (0..200_000)
        .filter(|tag| near.contains(&slot_of(tag.to_string().as_bytes()).index()))
        .collect();
    let tag = |rng: &mut SmallRng| tags[rng.random_range(0..tags.len()) * rng.random_range(0..2)];
    (0..count).map(|number| format!("{{{}}}{number}", tag(rng)).into_bytes()).collect()
}

/// Randomly writes and deletes these keys.
fn fill(engine: &mut Engine<()>, rng: &mut SmallRng, names: &[Vec<u8>], count: usize) {
    for _ in 0..count {
        let name = &names[rng.random_range(0..names.len())];
        let key = key(engine.hasher(), rng.random_range(0..3), name);
        if rng.random_bool(0.2) {
            engine.delete(&key, START_MS);
            continue;
        }
        let len = [10, 100, 3000, 40_000][rng.random_range(0..40_usize).saturating_sub(36)];
        let at = NonZeroU64::new(START_MS + rng.random_range(1..5000)).expect("not zero");
        let expiry = if rng.random_bool(0.3) { ExpiryUpdate::At(at) } else { ExpiryUpdate::Never };
        let value = vec![rng.random(); len];
        let write = Write { expiry, ..Write::plain(&value) };
        engine.set(&key, write, START_MS).expect("stores");
    }
}

/// Resynchronises a group range by range. Returns the number of ranges.
fn resync<E: Effects>(from: &Engine<()>, to: &mut Engine<E>, bytes_max: usize, now_ms: u64) -> u32 {
    let (mut ranges, mut next) = (0, Some(0));
    while let Some(at) = next {
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        next = from.export_range(GROUP, at, bytes_max, now_ms, &mut |key, item| {
            item.written(key).encode(&mut bytes);
            ends.push(bytes.len());
        });
        assert!(ends.len() <= 300 && bytes.len() < bytes_max + 100_000);
        let items = ends.windows(2).map(|it| Effect::decode(&bytes[it[0]..it[1]]).expect("valid"));
        to.replace_range(GROUP, at, next, items, now_ms).expect("fits");
        ranges += 1;
    }
    ranges
}

#[test]
fn a_resynchronised_group_is_identical_whatever_it_contained() {
    let mut rng = SmallRng::seed_from_u64(seed(61));
    for bytes_max in [1, 20_000, 10 << 20] {
        let names = names(&mut rng, 4000);
        let mut engines = [engine(64 << 20, None, ()), engine(64 << 20, None, ())];
        // The order within a range does not depend on swapped databases.
        engines[0].swap(1, 2);
        engines[1].swap(0, 1);
        let [from, to] = &mut engines;
        fill(from, &mut rng, &names, 4000);
        fill(to, &mut rng, &names, 12_000);
        let now_ms = START_MS + 2000;
        let others = |engine: &mut Engine<()>| {
            let mut all = [0, 1, 2].map(|db| content(engine, db, now_ms));
            all.iter_mut().for_each(|db| db.retain(|key, _| !GROUP.contains(slot_of(key))));
            all
        };
        let before = others(to);
        let ranges = resync(from, to, bytes_max, now_ms);
        println!("{ranges} ranges");
        assert_eq!(others(to), before, "neighbours stay");
        for db in 0..3 {
            let stored = [&mut *from, &mut *to].map(|engine| {
                let mut stored = content(engine, db, now_ms);
                stored.retain(|key, _| GROUP.contains(slot_of(key)));
                stored
            });
            assert!(stored[0].len() > 300 && stored[0] == stored[1], "database {db}");
        }
        while to.maintain(now_ms, 10).more {}
    }
}
