//! Sets and hashes that Redis would encode as a listpack or an intset keep Redis's order, in every
//! form.

use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_collections::{Builder, Collection, Edits, Kind, Lookup, Row, Slices, View, flat};

const SEED: u64 = 7;

fn put(collection: &mut Collection, row: Row<'_>) {
    let mut edits = Edits::new(collection.kind());
    edits.put(&row);
    collection.apply(edits.as_bytes());
    assert_eq!(collection.memory(), collection.recount_memory());
}

fn names(view: View<'_>) -> Vec<Vec<u8>> {
    view.rows().map(|row| row.name.to_vec()).collect()
}

/// Checks the order in the collection, in a scan, in its flat form, after that is read, and after a
/// transfer in slices.
fn check(collection: &Collection, expected: &[Vec<u8>]) {
    let (kind, mut bytes, mut scanned) = (collection.kind(), Vec::new(), Vec::new());
    assert_eq!(names(collection.view()), expected);
    assert_eq!(collection.view().scan(0, 1, &mut |row| scanned.push(row.name.to_vec())), 0);
    assert_eq!(scanned, expected);
    collection.append_to(&mut bytes);
    assert_eq!(names(View::flat(kind, SEED, &bytes)), expected);
    assert_eq!(names(Collection::read(kind, SEED + 1, &bytes).view()), expected);
    let (mut slices, mut builder) =
        (Slices::of(Arc::new(collection.clone())), Builder::new(kind, SEED));
    bytes.clear();
    while let Some(in_index) = slices.read(1000, &mut bytes) {
        builder.push(in_index, &bytes);
        bytes.clear();
    }
    assert_eq!(names(builder.finish(collection.form()).expect("is well-formed").view()), expected);
}

#[test]
fn a_listpack_keeps_the_insertion_order() {
    let (value, latest_ms) = ([b'v'; 64], (1 << 48) - 1);
    for (kind, expires_at_ms) in [(Kind::Set, 0), (Kind::Hash, 0), (Kind::Hash, latest_ms)] {
        let mut expected: Vec<_> =
            (0..128).map(|n| format!("{:x<64}", n * 37 % 128).into_bytes()).collect();
        let mut collection = Collection::read(kind, SEED, b"");
        for name in expected.iter().chain(&expected[5..9]) {
            put(&mut collection, Row::with_expiry(name, &value, expires_at_ms));
        }
        check(&collection, &expected);
        let (mut edits, name) = (Edits::new(kind), expected.remove(3));
        edits.remove(&name);
        edits.put(&Row::pair(&name, b""));
        collection.apply(edits.as_bytes());
        expected.push(name);
        check(&collection, &expected);

        put(&mut collection, Row::pair(b"one more", b""));
        let view = collection.view();
        assert_eq!((view.encoding(), view.len()), ("hashtable", 129));
        assert!(expected.iter().all(|name| view.get(name).is_some()));
        assert_ne!(view.scan(0, 1, &mut |_| ()), 0, "it has several pages");
        assert_eq!(view.at(latest_ms).len(), if expires_at_ms == 0 { 129 } else { 2 });
    }
}

#[test]
fn an_intset_is_in_ascending_order() {
    let number = |n: i64| ((n - 256) * (i64::MAX / 256)).to_string().into_bytes();
    let expected: Vec<_> = (0..512).map(number).collect();
    let shuffled: Vec<_> = (0..512).map(|n| number(n * 37 % 512)).collect();
    let mut collection = Collection::read(Kind::Set, SEED, b"");
    shuffled.iter().chain(&expected).for_each(|name| put(&mut collection, Row::named(name)));
    check(&collection, &expected);
    let made = flat(Kind::Set, shuffled.iter().map(|name| Row::named(name)));
    assert_eq!(names(View::flat(Kind::Set, SEED, &made)), expected);

    // Earlier releases write the members in any order.
    let mut unsorted = vec![collection.form()];
    unsorted.extend(velodrome_collections::encode_strings(shuffled.iter().map(Vec::as_slice)));
    check(&Collection::read(Kind::Set, SEED, &unsorted), &expected);

    put(&mut collection, Row::named(b"1"));
    let view = collection.view();
    assert_eq!((view.encoding(), view.len()), ("hashtable", 513));
    assert!(expected.iter().all(|name| view.get(name).is_some()));
}

#[test]
fn many_edits_of_a_hash_at_once_do_what_each_does_alone() {
    let mut rng = SmallRng::seed_from_u64(1);
    // With the most names it outgrows its page.
    for names in [5, 60, 128, 400] {
        let mut together = Collection::read(Kind::Hash, SEED, b"");
        let mut alone = together.clone();
        for _ in 0..50 {
            let mut all = Vec::new();
            for _ in 0..rng.random_range(1..60) {
                let (name, mut edit) =
                    (rng.random_range(0..names).to_string(), Edits::new(Kind::Hash));
                let (value, at_ms) =
                    (vec![b'v'; rng.random_range(0..=64)], rng.random_range(0..3) * 1000);
                match rng.random_range(0..4) {
                    0 => edit.remove(name.as_bytes()),
                    1 => edit.set_expiry(name.as_bytes(), at_ms),
                    _ => edit.put(&Row::with_expiry(name.as_bytes(), &value, at_ms)),
                }
                alone.apply(edit.as_bytes());
                all.extend_from_slice(edit.as_bytes());
            }
            together.apply(&all);
            assert!(together.view().rows().eq(alone.view().rows()));
            assert_eq!(
                (together.form(), together.memory()),
                (alone.form(), together.recount_memory())
            );
            let view = together.view().at(1000);
            let lookup = Lookup::new(view, names);
            for name in (0..names).map(|name| name.to_string()) {
                assert_eq!(lookup.get(name.as_bytes()), view.get(name.as_bytes()));
            }
        }
    }
}
