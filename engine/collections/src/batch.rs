//! Many fields, members or elements in one command.
//!
//! The only page of a collection is not sorted by name, so each name costs a pass over it, and a
//! command may name all its rows. Such a page is indexed once for the command, and rewritten once.

use std::borrow::Cow;
use std::iter::Peekable;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::collection::{HAS_EXPIRY, INTSET, LISTPACK, form_with};
use crate::edit::Edit;
use crate::intset::sorted_intset;
use crate::row::{ExpiryPrefix, Kind, Row, Rows, expiry_prefix_len, names_equal};
use crate::tree::{PAGE_LEN_MAX, wide_hash};
use crate::view::View;

/// For fewer names, the passes cost less than an index.
pub(crate) const NAMES_MIN: usize = 12;
/// Longer edits are applied one by one, which needs no second copy of them.
const REWRITTEN_LEN_MAX: usize = 64 << 10;
/// List elements are inserted together up to this length.
const JOINED_LEN_MAX: usize = 1024;

/// Looks up the rows of one command.
#[derive(Debug)]
pub struct Lookup<'a> {
    view: View<'a>,
    index: Option<HashTable<Row<'a>>>,
}

impl<'a> Lookup<'a> {
    /// Prepares for `names` calls of [`Lookup::get`].
    #[inline]
    #[must_use]
    pub fn new(view: View<'a>, names: usize) -> Self {
        let rows = (names >= NAMES_MIN).then(|| view.only_page()).flatten();
        Self { view, index: rows.map(|rows| index_of(&view, rows)) }
    }

    /// Like [`View::get`].
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Row<'a>> {
        let Some(index) = &self.index else { return self.view.get(name) };
        index.find(wide_hash(self.view.seed(), name), |row| names_equal(row.name, name)).copied()
    }
}

fn index_of<'a>(view: &View<'a>, rows: Rows<'a>) -> HashTable<Row<'a>> {
    let mut index = HashTable::with_capacity(view.stored_len() as usize);
    let hash = |row: &Row<'_>| wide_hash(view.seed(), row.name);
    for row in rows.filter(|row| view.is_visible(row)) {
        index.insert_unique(hash(&row), row, hash);
    }
    index
}

/// A row of a page that is being rewritten.
#[derive(Clone, Copy)]
struct NewRow<'a> {
    name: &'a [u8],
    /// Empty if the row has been removed.
    encoded: &'a [u8],
    /// The expiry time, if it is not the encoded one.
    expires_at_ms: Option<u64>,
}

/// The flat form of a set or a hash of one page, after many edits. `None` if they must be applied
/// one by one.
pub(crate) fn rewrite<'a>(view: View<'a>, encoded: &'a [u8]) -> Option<Vec<u8>> {
    let (kind, mut form) = (view.kind(), view.form());
    if !matches!(kind, Kind::Hash | Kind::Set) || encoded.len() > REWRITTEN_LEN_MAX {
        return None;
    }
    let (mut old, edits) = (view.only_page()?, Edit::all(kind, encoded));
    // One by one, a few long rows would split the page again and again.
    let count_min = if encoded.len() > PAGE_LEN_MAX.max(old.rest.len()) { 2 } else { NAMES_MIN };
    let edit_count = Some(edits.clone().count()).filter(|count| *count >= count_min)?;
    let (len_max, count_max) =
        (1 + old.rest.len() + encoded.len(), view.stored_len() as usize + edit_count);

    let mut rows: Vec<NewRow<'_>> = Vec::with_capacity(count_max);
    let mut index: HashTable<usize> = HashTable::with_capacity(count_max);
    let hash = |name| wide_hash(view.seed(), name);
    while let Some(row) = old.next_encoded() {
        index.insert_unique(hash(row.row.name), rows.len(), |at| hash(rows[*at].name));
        rows.push(NewRow { name: row.row.name, encoded: row.bytes, expires_at_ms: None });
    }
    for edit in edits {
        let name = edit.name()?;
        let is_named = |at: &usize| names_equal(rows[*at].name, name);
        match (edit, index.entry(hash(name), is_named, |at| hash(rows[*at].name))) {
            (Edit::Put(new), entry) => {
                let row = NewRow { name, encoded: new.bytes, expires_at_ms: None };
                match *entry.or_insert(rows.len()).get() {
                    at if at < rows.len() => rows[at] = row,
                    _ => rows.push(row),
                }
                let next_form = form_with(kind, form, &new.row, index.len() as u64);
                // The listpack would have to begin with the integers in ascending order.
                if (form, next_form) == (INTSET, LISTPACK) {
                    return None;
                }
                form = next_form;
            }
            (Edit::Expire(expires_at_ms, _), Entry::Occupied(entry)) => {
                rows[*entry.get()].expires_at_ms = Some(expires_at_ms);
                form |= if expires_at_ms > 0 { HAS_EXPIRY } else { 0 };
            }
            (Edit::Remove(_), Entry::Occupied(entry)) => {
                rows[entry.remove().0] = NewRow { name, encoded: b"", expires_at_ms: None };
            }
            _ => {}
        }
    }

    let mut flat = Vec::with_capacity(len_max);
    flat.push(form);
    for NewRow { mut encoded, expires_at_ms, .. } in rows {
        if let Some(expires_at_ms) = expires_at_ms {
            flat.extend_from_slice(ExpiryPrefix::new(expires_at_ms).as_bytes());
            encoded = &encoded[expiry_prefix_len(encoded)..];
        }
        flat.extend_from_slice(encoded);
    }
    Some((kind == Kind::Set).then(|| sorted_intset(&flat)).flatten().unwrap_or(flat))
}

/// Joins a list element that is inserted at `rank` with those that the next edits insert beside it.
pub(crate) fn join_inserts<'a>(
    rank: u64,
    first: &'a [u8],
    edits: &mut Peekable<impl Iterator<Item = Edit<'a>>>,
) -> Cow<'a, [u8]> {
    let (mut rows, mut end) = (Cow::Borrowed(first), rank + 1);
    while let Some(&Edit::Insert(at, row)) = edits.peek()
        && (at == rank || at == end)
        && rows.len() + row.len() <= JOINED_LEN_MAX
    {
        let joined = rows.to_mut();
        joined.reserve_exact(JOINED_LEN_MAX - joined.len());
        joined.extend_from_slice(row);
        if at == rank {
            joined.rotate_right(row.len());
        }
        end += 1;
        edits.next();
    }
    rows
}
