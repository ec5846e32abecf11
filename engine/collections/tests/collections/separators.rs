//! Searches through the branches of large collections.

use velodrome_collections::{Collection, Edits, Kind, Row};

const SEED: u64 = 7;
const KEYED_KINDS: [Kind; 4] = [Kind::Sorted, Kind::Stream, Kind::Set, Kind::Hash];

fn edit_each(collection: &mut Collection, rows: &[Row<'_>], edit: fn(&mut Edits, &Row<'_>)) {
    for row in rows {
        let mut edits = Edits::new(collection.kind());
        edit(&mut edits, row);
        collection.apply(edits.as_bytes());
    }
}

fn add(collection: &mut Collection, rows: &[Row<'_>]) {
    edit_each(collection, rows, Edits::put);
}

fn remove(collection: &mut Collection, rows: &[Row<'_>]) {
    edit_each(collection, rows, |edits, row| edits.remove(row.name));
}

fn collection_of(kind: Kind, names: &[String]) -> Collection {
    let mut collection = Collection::read(kind, SEED, b"");
    let rows: Vec<_> = names.iter().map(|name| Row::named(name.as_bytes())).collect();
    add(&mut collection, &rows);
    collection
}

fn count_missing(collection: &Collection, rows: &[Row<'_>]) -> usize {
    rows.iter().filter(|row| collection.view().get(row.name).is_none()).count()
}

/// Emptying the first page of a branch leaves a gap below the separator of its next page.
#[test]
fn rows_added_to_an_emptied_range_are_found_after_branches_merge() {
    let names: Vec<_> = (0..1500).map(|number| format!("{number:04}").repeat(100)).collect();
    for kind in KEYED_KINDS {
        let full = collection_of(kind, &names);
        let rows: Vec<_> = full.view().rows().collect();
        // A branch begins within some of these ranges.
        for start in (50..600).step_by(10) {
            let (mut collection, range) = (full.clone(), start..start + 20);
            remove(&mut collection, &rows[range.clone()]);
            add(&mut collection, &rows[range.clone()]);
            remove(&mut collection, &rows[range.end + 20..]);
            remove(&mut collection, &rows[..range.start - 20]);
            assert_eq!(count_missing(&collection, &rows[range]), 0, "{kind:?} from {start}");
        }
    }
}

#[test]
fn rows_are_found_however_long_their_common_prefix_is() {
    for (kind, prefix_len) in
        KEYED_KINDS.into_iter().flat_map(|it| (0..40).map(move |len| (it, len)))
    {
        let prefix = "p".repeat(prefix_len);
        let names: Vec<_> = (0..1000).map(|at| format!("{prefix}{}", at * 7 % 1000)).collect();
        let mut collection = collection_of(kind, &names);
        let rows: Vec<_> = names.iter().map(|name| Row::named(name.as_bytes())).collect();
        let (removed, kept) = rows.split_at(500);
        remove(&mut collection, removed);
        let missing = [removed, kept].map(|rows| count_missing(&collection, rows));
        assert_eq!(missing, [500, 0], "{kind:?} with a prefix of {prefix_len} bytes");
    }
}
