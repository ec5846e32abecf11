//! Many fields, members or elements in one command.
//!
//! The only page of a collection is not sorted by name, so each name costs a pass over it, and a
//! command may name all its rows. Applications usually name them in the order in which they were
//! added, so the row after the last one found is tried first. If that fails, the page is indexed
//! once for the command. It is rewritten once.
//!
//! In a sorted set of several pages, each member costs two searches. A command that names a large
//! share of the members indexes all pages instead.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::iter::Peekable;

use hashbrown::HashTable;

use crate::collection::{Collection, HAS_EXPIRY, INTSET, LISTPACK, form_with, tree_config};
use crate::edit::Edit;
use crate::intset::sorted_intset;
use crate::members::{BATCH_LEN, Found};
use crate::row::{EncodedRow, ExpiryPrefix, Kind, Row, Rows, expiry_prefix_len, names_equal};
use crate::tree::{PAGE_LEN_MAX, Tree, wide_hash};
use crate::view::View;

/// For fewer names, the passes cost less than an index.
pub(crate) const NAMES_MIN: usize = 12;
/// A sorted set is indexed if it has at most this many rows and bytes for each name.
const INDEXED_ROWS_PER_NAME_MAX: u64 = 4;
const INDEXED_BYTES_PER_NAME_MAX: u64 = 256;
/// The most rows that are indexed for a command, which does not pause.
const INDEXED_ROWS_MAX: u64 = 8192;
/// More edits are applied one by one, which needs no memory for each.
const REWRITE_EDITS_MAX: usize = 8192;
/// List elements are inserted together up to this length.
const JOINED_LEN_MAX: usize = 1024;

/// Looks up the rows of one command.
#[derive(Debug)]
pub struct Lookup<'a> {
    view: View<'a>,
    /// The rows of the only page after those that were named in order. `None` if each name is
    /// looked up by itself.
    expected: Option<Cell<Rows<'a>>>,
    index: OnceCell<HashTable<Row<'a>>>,
}

impl<'a> Lookup<'a> {
    /// Prepares for `names` calls of [`Lookup::get`].
    #[inline]
    #[must_use]
    pub fn new(view: View<'a>, names: usize) -> Self {
        let expected = (names >= NAMES_MIN).then(|| expected_rows(&view, names as u64)).flatten();
        Self { view, expected: expected.map(Cell::new), index: OnceCell::new() }
    }

    /// Like [`View::get`].
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Row<'a>> {
        let Some(expected) = &self.expected else { return self.view.get(name) };
        let mut rows = expected.get();
        if self.index.get().is_none()
            && let Some(row) = rows.next().filter(|row| names_equal(row.name, name))
        {
            expected.set(rows);
            return self.view.is_visible(&row).then_some(row);
        }
        let index = self.index.get_or_init(|| index_of(&self.view));
        index.find(wide_hash(self.view.seed(), name), |row| names_equal(row.name, name)).copied()
    }

    /// Visits what [`Lookup::get`] gives for each name. In a large sorted set this is faster.
    pub fn for_each<'n>(
        &self,
        mut names: impl Iterator<Item = &'n [u8]>,
        mut visit: impl FnMut(Option<Row<'a>>),
    ) {
        let Some(trees) = self.view.sorted_trees().filter(|_| self.expected.is_none()) else {
            return names.for_each(|name| visit(self.get(name)));
        };
        let mut batch = [&b""[..]; BATCH_LEN];
        while let len @ 1.. = batch.iter_mut().zip(&mut names).map(|(at, it)| *at = it).count() {
            trees.find_each(&batch[..len], |member, found| match found {
                Found::Row(row) => visit(Some(row)),
                Found::Nothing => visit(None),
                Found::Collision => visit(self.view.get(member)),
            });
        }
    }
}

/// The rows to try in order before an index is built. `None` if an index does not pay.
fn expected_rows<'a>(view: &View<'a>, names: u64) -> Option<Rows<'a>> {
    if let Some(rows) = view.only_page() {
        return (!rows.rest.is_empty()).then_some(rows);
    }
    let names = names.min(INDEXED_ROWS_MAX / INDEXED_ROWS_PER_NAME_MAX);
    let is_dense = view.kind() == Kind::Sorted
        && view.stored_len() <= names * INDEXED_ROWS_PER_NAME_MAX
        && view.rows_len() <= names * INDEXED_BYTES_PER_NAME_MAX;
    is_dense.then(Rows::default)
}

fn index_of<'a>(view: &View<'a>) -> HashTable<Row<'a>> {
    let mut index = HashTable::with_capacity(view.stored_len() as usize);
    let hash = |row: &Row<'_>| wide_hash(view.seed(), row.name);
    for row in view.rows() {
        index.insert_unique(hash(&row), row, hash);
    }
    index
}

/// A set or a hash of one page after many edits. It refers to the old rows and to the edits.
pub(crate) struct Rewrite<'a> {
    kind: Kind,
    form: u8,
    seed: u64,
    rows: Vec<NewRow<'a>>,
    /// How many of the rows have been removed.
    removed: usize,
    /// The position after that of the row last found.
    expected: usize,
    /// The positions of the rows before some point, by name.
    index: HashTable<usize>,
    /// An upper bound for the length of the flat form.
    flat_len_max: usize,
}

#[derive(Clone, Copy)]
struct NewRow<'a> {
    name: &'a [u8],
    /// Empty if the row has been removed.
    encoded: &'a [u8],
    /// The expiry time, if it is not the encoded one.
    expires_at_ms: Option<u64>,
}

impl<'a> Rewrite<'a> {
    /// Applies encoded edits. `None` if they must be applied one by one.
    pub(crate) fn of(view: View<'a>, encoded: &'a [u8]) -> Option<Self> {
        let kind = Some(view.kind()).filter(|kind| matches!(kind, Kind::Hash | Kind::Set))?;
        let (mut old, edits) = (view.only_page()?, Edit::all(kind, encoded));
        // One by one, a few long rows would split the page again and again.
        let count_min =
            if encoded.len() > PAGE_LEN_MAX.max(old.rest.len()) { 2 } else { NAMES_MIN };
        let edit_count = edits.clone().take(REWRITE_EDITS_MAX + 1).count();
        if !(count_min..=REWRITE_EDITS_MAX).contains(&edit_count) {
            return None;
        }
        let mut rewrite = Self {
            kind,
            form: view.form(),
            seed: view.seed(),
            rows: Vec::with_capacity(view.stored_len() as usize + edit_count),
            removed: 0,
            expected: 0,
            index: HashTable::new(),
            flat_len_max: 1 + old.rest.len() + encoded.len(),
        };
        while let Some(EncodedRow { row, bytes }) = old.next_encoded() {
            rewrite.rows.push(NewRow { name: row.name, encoded: bytes, expires_at_ms: None });
        }
        for edit in edits {
            rewrite.apply(edit)?;
        }
        Some(rewrite)
    }

    /// The flat form.
    pub(crate) fn to_flat(&self) -> Vec<u8> {
        let mut flat = Vec::with_capacity(self.flat_len_max);
        flat.push(self.form);
        for &NewRow { mut encoded, expires_at_ms, .. } in &self.rows {
            if let Some(expires_at_ms) = expires_at_ms {
                flat.extend_from_slice(ExpiryPrefix::new(expires_at_ms).as_bytes());
                encoded = &encoded[expiry_prefix_len(encoded)..];
            }
            flat.extend_from_slice(encoded);
        }
        (self.kind == Kind::Set).then(|| sorted_intset(&flat)).flatten().unwrap_or(flat)
    }

    /// The collection. If it needs several pages, its rows are copied straight into them.
    pub(crate) fn to_collection(&self) -> Collection {
        let Self { kind, form, seed, .. } = *self;
        if !self.needs_pages() {
            return Collection::read(kind, seed, &self.to_flat());
        }
        let runs: Vec<&[u8]> = self.rows.iter().map(|row| row.encoded).collect();
        let tree = Tree::of_runs(tree_config(kind, form, seed), &runs);
        Collection::of_trees(kind, form, seed, tree, None)
    }

    /// Whether the rows are encoded as they will stay, and too long for one page.
    pub(crate) fn needs_pages(&self) -> bool {
        let len: usize = self.rows.iter().map(|row| row.encoded.len()).sum();
        len > tree_config(self.kind, self.form, self.seed).page_len_max
            && self.rows.iter().all(|row| row.expires_at_ms.is_none())
    }

    /// `None` if the edit cannot be part of a rewrite.
    #[inline(always)]
    fn apply(&mut self, edit: Edit<'a>) -> Option<()> {
        let name = edit.name()?;
        match (edit, self.position_of(name)) {
            (Edit::Put(new), position) => {
                let row = NewRow { name, encoded: new.bytes, expires_at_ms: None };
                match position {
                    Some(at) => self.rows[at] = row,
                    None => self.rows.push(row),
                }
                let len = (self.rows.len() - self.removed) as u64;
                let form = form_with(self.kind, self.form, &new.row, len);
                // The listpack would have to begin with the integers in ascending order.
                if (self.form, form) == (INTSET, LISTPACK) {
                    return None;
                }
                self.form = form;
            }
            (Edit::Expire(expires_at_ms, _), Some(at)) => {
                self.rows[at].expires_at_ms = Some(expires_at_ms);
                self.form |= if expires_at_ms > 0 { HAS_EXPIRY } else { 0 };
            }
            (Edit::Remove(_), Some(at)) => {
                self.rows[at] = NewRow { name, encoded: b"", expires_at_ms: None };
                self.removed += 1;
            }
            _ => {}
        }
        Some(())
    }

    #[inline(always)]
    fn position_of(&mut self, name: &[u8]) -> Option<usize> {
        let Self { rows, index, seed, .. } = self;
        let is_named = |row: &NewRow<'_>| names_equal(row.name, name) && !row.encoded.is_empty();
        if !rows.get(self.expected).is_some_and(is_named) {
            let hash_at = |at: &usize| wide_hash(*seed, rows[*at].name);
            index.reserve(rows.capacity() - index.len(), hash_at);
            for at in index.len()..rows.len() {
                index.insert_unique(hash_at(&at), at, hash_at);
            }
            self.expected = *index.find(wide_hash(*seed, name), |at| is_named(&rows[*at]))?;
        }
        self.expected += 1;
        Some(self.expected - 1)
    }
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
