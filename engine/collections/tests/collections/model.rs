//! Model-based tests: applies random edits to collections and compares them with simple models.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

use velodrome_collections::{
    Builder, Collection, Edits, FLAT_LEN_MAX, Kind, Lookup, Row, Slices, StreamCursor, View,
    edit_flat,
};
use velodrome_sample::sample;

const SEED: u64 = 7;

/// The expected rows: name, value and score, in the order of the collection's kind.
type Model = Vec<(Vec<u8>, Vec<u8>, f64)>;

fn row(row: &(Vec<u8>, Vec<u8>, f64)) -> Row<'_> {
    Row { name: &row.0, value: &row.1, score: row.2 }
}

fn name(rng: &mut SmallRng, names: usize) -> Vec<u8> {
    let number = rng.random_range(0..names);
    // Some are long, and many share a prefix.
    let len = if number % 97 == 0 { number % 5000 } else { number % 12 };
    format!("member:{number}{}", "x".repeat(len)).into_bytes()
}

/// Applies one random edit to the model and appends it to `edits`.
fn change(kind: Kind, names: usize, rng: &mut SmallRng, model: &mut Model, edits: &mut Edits) {
    let (choice, rank) = (rng.random_range(0..100), rng.random_range(0..=model.len()));
    let new = name(rng, names);
    let found = model.iter().position(|(other, ..)| *other == new);
    if choice == 0 && !matches!(kind, Kind::Hash | Kind::Set) {
        let count = rng.random_range(0..=model.len() / 40);
        edits.cut(rank as u64, count as u64);
        model.drain(rank..(rank + count).min(model.len()));
    } else if kind == Kind::List {
        let at = [0, rank, model.len()][rng.random_range(0..3)];
        if choice < 60 {
            edits.insert(at as u64, &new);
            model.insert(at, (new, Vec::new(), 0.0));
        } else if at < model.len() {
            edits.cut(at as u64, 1);
            model.remove(at);
        }
    } else if choice < 60 {
        let has_value = matches!(kind, Kind::Hash | Kind::Stream);
        let value = if has_value { name(rng, names) } else { Vec::new() };
        let score = match kind {
            Kind::Sorted => f64::from(rng.random_range(-9..9)),
            // Many fields expire together.
            Kind::Hash if names % 2 == 1 => f64::from(rng.random_range(0..40_u8) / 2 * 10),
            _ => 0.0,
        };
        edits.put(&Row { name: &new, value: &value, score });
        match found {
            Some(at) if kind != Kind::Sorted => model[at] = (new, value, score),
            found => {
                found.into_iter().for_each(|at| drop(model.remove(at)));
                model.push((new, value, score));
            }
        }
        if kind == Kind::Stream {
            model.sort_by(|one, other| one.0.cmp(&other.0));
        }
        if kind == Kind::Sorted {
            model.sort_by(|one, other| one.2.total_cmp(&other.2).then_with(|| one.0.cmp(&other.0)));
        }
    } else if kind == Kind::Hash && names % 2 == 1 && choice < 70 {
        let expires_at_ms = rng.random_range(0..20) * 10;
        edits.set_expiry(&new, expires_at_ms);
        found.into_iter().for_each(|at| model[at].2 = expires_at_ms as f64);
    } else {
        edits.remove(&new);
        found.into_iter().for_each(|at| drop(model.remove(at)));
    }
}

/// Compares every query of a view with the model.
fn compare(kind: Kind, view: &View<'_>, model: &Model, rng: &mut SmallRng) {
    if kind == Kind::Hash {
        compare_deadlines(view, model, rng);
    }
    let mut expected: Vec<Row<'_>> = model.iter().map(row).collect();
    let by_name = |one: &Row<'_>, other: &Row<'_>| one.name.cmp(other.name);
    assert_eq!(view.len(), model.len() as u64);
    let mut rows: Vec<_> = view.rows().collect();
    let backwards: Vec<_> = view.rows_before(view.len()).collect();
    assert!(backwards.iter().rev().eq(&rows));
    let rank = rng.random_range(0..=model.len());
    assert!(view.rows_from(rank as u64).eq(rows[rank..].iter().copied()));
    if matches!(kind, Kind::Hash | Kind::Set) {
        rows.sort_by(by_name);
        expected.sort_by(by_name);
    }
    assert_eq!(rows, expected);
    if kind == Kind::List {
        return;
    }
    for row in expected.iter().step_by(1 + expected.len() / 200) {
        assert_eq!(view.get(row.name), Some(*row));
        assert_eq!(view.get(&[row.name, b"!"].concat()), None);
    }
    // First in their order, then a missing one, and then again.
    let (lookup, in_order) = (Lookup::new(*view, usize::MAX), || view.rows().take(30));
    in_order().for_each(|row| assert_eq!(lookup.get(row.name), Some(row)));
    assert_eq!(lookup.get(b"!"), None);
    in_order().for_each(|row| assert_eq!(lookup.get(row.name), Some(row)));
    let names = expected[rank..]
        .iter()
        .take(10)
        .flat_map(|row| [row.name, &row.name[..row.name.len() - 1]]);
    let mut singly = names.clone().map(|name| view.get(name));
    Lookup::new(*view, 2).for_each(names.clone(), |row| assert_eq!(Some(row), singly.next()));
    assert_eq!(singly.next(), None);
    if kind == Kind::Stream {
        let cursor = StreamCursor::default();
        names.for_each(|name| assert_eq!(cursor.get(view, name), view.get(name)));
    }
    if matches!(kind, Kind::Sorted | Kind::Stream) {
        for (rank, row) in expected.iter().enumerate().step_by(7) {
            assert_eq!(view.rank(row.score, row.name), rank as u64);
            if kind == Kind::Sorted {
                assert_eq!(view.rank_of(row.name), Some((rank as u64, row.score)));
            }
        }
    }
    if kind == Kind::Stream {
        return;
    }
    let (mut scanned, mut cursor) = (Vec::new(), 0);
    loop {
        cursor = view.scan(cursor, 10, &mut |row| scanned.push(row));
        if cursor == 0 {
            break;
        }
    }
    scanned.sort_by(by_name);
    expected.sort_by(by_name);
    assert_eq!(scanned, expected);
}

/// Compares a hash's field TTLs with the model.
fn compare_deadlines(hash: &View<'_>, model: &Model, rng: &mut SmallRng) {
    let expiries = model.iter().map(|field| field.2 as u64).filter(|ms| *ms > 0);
    assert_eq!(hash.next_expiry_ms(), expiries.min());
    let now_ms = rng.random_range(0..220);
    let is_due = |field: &(_, _, f64)| field.2 > 0.0 && field.2 as u64 <= now_ms;
    let (due, left): (Model, Model) = model.iter().cloned().partition(is_due);
    let expired = hash.expired(now_ms, 50);
    assert_eq!(expired.is_empty(), due.is_empty());
    assert!(expired.iter().all(|name| due.iter().any(|field| field.0 == *name)));
    let now = hash.at(now_ms);
    assert_eq!((now.len(), now.hidden()), (left.len() as u64, due.len() as u64));
    let mut rows: Vec<_> = now.rows().collect();
    let mut scanned = Vec::new();
    let mut cursor = now.scan(0, 100, &mut |row| scanned.push(row));
    while cursor > 0 {
        cursor = now.scan(cursor, 100, &mut |row| scanned.push(row));
    }
    let mut expected: Vec<Row<'_>> = left.iter().map(row).collect();
    for rows in [&mut rows, &mut scanned, &mut expected] {
        rows.sort_by(|one, other| one.name.cmp(other.name));
    }
    assert_eq!((&rows, &scanned), (&expected, &expected));
    assert!(due.iter().take(9).all(|field| now.get(&field.0).is_none()));
}

/// The result of transferring a collection in slices of this length.
fn transferred(collection: &Collection, len: usize) -> Collection {
    let mut slices = Slices::of(Arc::new(collection.clone()));
    let (mut builder, mut rows) = (Builder::new(collection.kind(), SEED), Vec::new());
    while let Some(in_index) = slices.read(len, &mut rows) {
        builder.push(in_index, &rows);
        rows.clear();
    }
    builder.finish(collection.form()).expect("it is in order")
}

#[test]
fn collections_match_the_model() {
    let with_names = |names, seed| Kind::ALL.map(|kind| (kind, names, seed));
    let large = sample(with_names(3_000, 2).into_iter().chain(with_names(3_001, 3)));
    for (kind, names, seed) in with_names(21, 1).into_iter().chain(large) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut model, mut collection) = (Model::new(), Collection::read(kind, SEED, b""));
        let mut earlier = (collection.clone(), model.clone());
        for round in 0..200 {
            let mut edits = Edits::new(kind);
            for _ in 0..rng.random_range(1..if round < 150 { 60 } else { 300 }) {
                change(kind, names, &mut rng, &mut model, &mut edits);
            }
            collection.apply(edits.as_bytes());
            compare(kind, &collection.view(), &model, &mut rng);
            let mut flat = Vec::new();
            collection.append_to(&mut flat);
            assert_eq!(flat.len(), collection.flat_len());
            compare(kind, &View::flat(kind, SEED, &flat), &model, &mut rng);
            let read = Collection::read(kind, SEED, &flat);
            compare(kind, &read.view(), &model, &mut rng);
            assert_eq!(read.flat_len(), flat.len());
            if flat.len() > 4 * FLAT_LEN_MAX {
                let transferred = transferred(&collection, rng.random_range(0..20_000));
                compare(kind, &transferred.view(), &model, &mut rng);
                assert_eq!(transferred.memory(), transferred.recount_memory());
                assert_eq!(transferred.flat_len(), flat.len());
                // The transferred collection must behave like the original from here on.
                collection = transferred;
            }
            // A snapshot is unaffected by later edits.
            if round % 10 == 0 {
                compare(kind, &earlier.0.view(), &earlier.1, &mut rng);
                earlier = (collection.clone(), model.clone());
            }
        }
        println!("{kind:?}: {} rows, {} bytes", model.len(), collection.memory());
    }
}

#[test]
fn flat_edits_and_batches_give_the_bytes_of_single_edits() {
    let mut rng = SmallRng::seed_from_u64(4);
    for kind in Kind::ALL.repeat(150) {
        let (mut model, mut collection) = (Model::new(), Collection::read(kind, SEED, b""));
        let (mut flat, has_integers) = (Vec::new(), kind == Kind::Set && rng.random());
        for _ in 0..12 {
            let mut batch = Vec::new();
            for _ in 0..rng.random_range(1..20) {
                let mut edits = Edits::new(kind);
                match has_integers && rng.random_ratio(59, 60) {
                    true => {
                        edits.put(&Row::named(rng.random_range(-99..99).to_string().as_bytes()))
                    }
                    false => change(kind, 31, &mut rng, &mut model, &mut edits),
                }
                collection.apply(edits.as_bytes());
                batch.extend_from_slice(edits.as_bytes());
            }
            if let Some(grown) = edit_flat(kind, SEED, &mut flat, &batch) {
                assert!(grown.flat_len() > FLAT_LEN_MAX);
                assert!(grown.view().rows().eq(collection.view().rows()), "{kind:?}");
                break;
            }
            // Redis gives no order to a hash table.
            if collection.view().encoding() == "hashtable" {
                assert_eq!((flat[0], flat.len()), (collection.form(), collection.flat_len()));
                break;
            }
            let mut expected = Vec::new();
            collection.append_to(&mut expected);
            assert_eq!(flat, expected, "{kind:?}");
        }
    }
}

#[test]
fn a_batch_of_long_fields_is_paged_with_the_last_value_of_each() {
    let fields: Vec<_> = (0..100_u8).map(|at| ([at % 60], vec![at; 3000])).collect();
    let mut edits = Edits::new(Kind::Hash);
    edits.put_all(fields.iter().map(|(name, value)| Row::with_expiry(name, value, 500)));
    edits.remove(&[40]);
    let hash = edit_flat(Kind::Hash, SEED, &mut Vec::new(), edits.as_bytes()).unwrap();
    assert_eq!((hash.len(), hash.memory()), (59, hash.recount_memory()));
    assert!(hash.memory() <= Collection::growth_max(edits.as_bytes().len()));
    assert_eq!(hash.view().at(500).hidden(), 59);
    for (name, value) in &fields[41..] {
        assert_eq!(hash.view().get(name).map(|row| row.value), Some(&value[..]));
    }
}

#[test]
fn long_fields_share_pages() {
    // Each in a page of its own, they would take 1,350 bytes.
    for (count, batch_len) in [(5, 5), (50, 50), (500, 1)] {
        let (names, value): (Vec<_>, _) = ((0..count).map(u32::to_le_bytes).collect(), [7; 1000]);
        let mut hash = Collection::read(Kind::Hash, SEED, b"");
        for batch in names.chunks(batch_len) {
            let mut edits = Edits::new(Kind::Hash);
            edits.put_all(batch.iter().map(|name| Row::pair(name, &value)));
            hash.apply(edits.as_bytes());
        }
        assert!(hash.memory() / u64::from(count) < 1_100, "{count}: {}", hash.memory());
        assert!(names.iter().all(|name| hash.view().get(name) == Some(Row::pair(name, &value))));
    }
}

#[test]
fn a_scan_stops_within_a_page() {
    let names: Vec<String> = (0..5_000).map(|number| format!("m{number}")).collect();
    for kind in [Kind::Set, Kind::Sorted] {
        let rows = names.iter().zip(0..).map(|(name, at)| Row::scored(name.as_bytes(), at.into()));
        let collection = Collection::read(kind, SEED, &velodrome_collections::flat(kind, rows));
        let mut count = 0;
        assert!(collection.view().scan(1 << 31, 10, &mut |_| count += 1) > 1 << 31);
        assert_eq!(count, 10);
    }
}

#[test]
fn rows_behind_a_very_long_one_are_found() {
    for kind in [Kind::Hash, Kind::Stream] {
        let (mut collection, long) = (Collection::read(kind, SEED, b""), vec![7; 70_000]);
        let names: Vec<String> = (0..600).map(|number| format!("{number:04}")).collect();
        for (step, value) in [(1, &b"short"[..]), (37, &long), (1, b"")] {
            let mut edits = Edits::new(kind);
            names.iter().step_by(step).for_each(|it| edits.put(&Row::pair(it.as_bytes(), value)));
            collection.apply(edits.as_bytes());
            for (at, name) in names.iter().enumerate() {
                let found = collection.view().get(name.as_bytes()).expect("it was put");
                assert_eq!(found.value == value, at % step == 0);
            }
        }
        assert_eq!(collection.memory(), collection.recount_memory());
    }
}

#[test]
fn memory_is_counted_and_freed_in_steps() {
    for kind in Kind::ALL {
        let mut rng = SmallRng::seed_from_u64(9);
        let (mut model, mut collection) = (Model::new(), Collection::read(kind, SEED, b""));
        for _ in 0..20_000 {
            let mut edits = Edits::new(kind);
            change(kind, 8_001, &mut rng, &mut model, &mut edits);
            collection.apply(edits.as_bytes());
        }
        assert_eq!(collection.memory(), collection.recount_memory());
        assert!(collection.flat_len() > 20 * FLAT_LEN_MAX);
        let (before, mut freed) = (collection.memory(), 0);
        loop {
            let step = collection.free_step(10_000);
            freed += step as u64;
            assert!(step < 20_000 && freed <= before);
            if step == 0 {
                break;
            }
        }
        assert!(freed + 500 > before, "{freed} of {before}");
    }
}

#[test]
fn arbitrary_bytes_do_not_panic() {
    let mut rng = SmallRng::seed_from_u64(6);
    for _ in 0..20_000 {
        let any = [0, 1, 2, 3, 4, 5, 6, 7, 8, 0x11, 0x80];
        let mut bytes =
            || (0..rng.random_range(0..40)).map(|_| any[rng.random_range(0..any.len())]).collect();
        let (flat, edits): (Vec<u8>, Vec<u8>) = (bytes(), bytes());
        for kind in Kind::ALL {
            let mut collection = Collection::read(kind, SEED, &flat);
            collection.apply(&edits);
            assert_eq!(collection.view().rows().count() as u64, collection.len());
            _ = edit_flat(kind, SEED, &mut flat.clone(), &edits);
            View::flat(kind, SEED, &flat).scan(3, 5, &mut |_| ());
            let mut builder = Builder::new(kind, SEED);
            [(false, &flat), (true, &edits), (false, &edits), (true, &flat)]
                .into_iter()
                .for_each(|(in_index, rows)| builder.push(in_index, rows));
            if let Some(mut collection) = builder.finish(flat.first().copied().unwrap_or(0)) {
                collection.apply(&edits);
                assert_eq!(collection.view().rows().count() as u64, collection.len());
                collection.view().scan(3, 5, &mut |_| ());
                assert!(collection.view().at(3).expired(3, 5).len() <= 5);
            }
            assert!(collection.view().at(3).expired(3, 5).len() <= 5);
        }
    }
}
