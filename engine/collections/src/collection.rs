//! A mutable collection.

use crate::batch::{Rewrite, join_inserts};
use crate::defragment::ARC_HEADER_LEN;
use crate::edit::Edit;
use crate::intset::{is_integer, sorted_intset};
use crate::page::PageOp;
use crate::row::{EncodedRow, ExpiryPrefix, IndexEntry, Kind, Layout, Row, SCORES_ROW_LEN};
use crate::tree::{Order, PAGE_LEN_MAX, Seek, Tree, TreeConfig, hash};
use crate::view::View;

/// Longest collection that is stored flat, inline in its record.
pub const FLAT_LEN_MAX: usize = 1024;
/// The most that an edit can add to a collection apart from its rows: a few pages and branches.
const GROWTH_BYTES_MAX: u64 = 16 << 10;
/// Memory of a collection without its trees: its `Arc`, and its entry in the owner's table.
const BASE_BYTES: u64 = (ARC_HEADER_LEN + size_of::<Collection>() + 48) as u64;

/// Redis would encode the collection as a "listpack".
pub(crate) const LISTPACK: u8 = 1;
/// Redis would encode it as a "hashtable" or a "skiplist". As in Redis, it never converts back.
pub(crate) const TABLE: u8 = 2;
/// Redis would encode this set as an "intset".
pub(crate) const INTSET: u8 = 3;
/// A flag combined with the above: some fields of the hash have a TTL, or once had one.
pub(crate) const HAS_EXPIRY: u8 = 0x10;
/// Maximum rows of a "listpack", and the longest name or value in one.
const COMPACT_ROWS_MAX: u64 = 128;
const COMPACT_LEN_MAX: usize = 64;
/// Longest page of a "listpack" or an "intset": all rows, each with its lengths and an expiry time.
pub(crate) const COMPACT_PAGE_LEN_MAX: usize =
    COMPACT_ROWS_MAX as usize * (2 * COMPACT_LEN_MAX + 14);
/// Maximum members of an "intset".
pub(crate) const INTSET_LEN_MAX: u64 = 512;
/// Longest "listpack" of a list.
const COMPACT_LIST_BYTES_MAX: u64 = 8 << 10;

/// A collection of any length.
#[derive(Clone, Debug)]
pub struct Collection {
    kind: Kind,
    /// The encoding that Redis would use. This is the first byte of the flat form, and never a
    /// digit, so a collection cannot be mistaken for a number.
    form: u8,
    seed: u64,
    pub(crate) tree: Tree,
    /// Secondary index, present once there are several pages. In a sorted set it maps member hashes
    /// to scores. In a hash with field TTLs it orders field hashes by expiry time.
    pub(crate) scores: Option<Tree>,
}

impl Collection {
    /// Parses a collection from its flat form; empty input gives an empty collection. `seed` must
    /// be secret.
    #[must_use]
    pub fn read(kind: Kind, seed: u64, flat: &[u8]) -> Self {
        let sorted = (kind == Kind::Set).then(|| sorted_intset(flat)).flatten();
        let (form, rows) = sorted.as_deref().unwrap_or(flat).split_first().unwrap_or((&0, b""));
        let tree = Tree::of(tree_config(kind, *form, seed), rows);
        Self::of_trees(kind, *form, seed, tree, None)
    }

    pub(crate) fn of_trees(
        kind: Kind,
        form: u8,
        seed: u64,
        tree: Tree,
        scores: Option<Tree>,
    ) -> Self {
        let scores = scores.filter(|_| is_indexed(kind, form));
        let mut collection = Self { kind, form, seed, tree, scores };
        collection.index();
        collection
    }

    /// The encoding that Redis would use, as stored in the first byte of the flat form.
    #[must_use]
    pub fn form(&self) -> u8 {
        self.form
    }

    /// The collection's type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// A read-only view.
    #[inline]
    #[must_use]
    pub fn view(&self) -> View<'_> {
        let Self { kind, form, seed, tree, scores } = self;
        View::of_tree(*kind, *form, *seed, &tree.root, scores.as_ref().map(|scores| &scores.root))
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.tree.root.rows
    }

    /// Whether it has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Length of the flat form.
    #[must_use]
    pub fn flat_len(&self) -> usize {
        1 + self.tree.bytes as usize
    }

    /// Appends the flat form.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        out.reserve(self.flat_len());
        out.push(self.form);
        self.tree.root.copy_pages(0, usize::MAX, out);
    }

    /// Memory usage in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        BASE_BYTES + self.tree.memory + self.scores.as_ref().map_or(0, |scores| scores.memory)
    }

    /// Like `memory`, but recomputed by visiting all pages.
    #[doc(hidden)]
    #[must_use]
    pub fn recount_memory(&self) -> u64 {
        let tree_memory = |tree: &Tree| tree.root.sizes().1;
        BASE_BYTES + tree_memory(&self.tree) + self.scores.as_ref().map_or(0, tree_memory)
    }

    /// The most that edits of this length can add to the memory.
    #[must_use]
    pub fn growth_max(edits_len: usize) -> u64 {
        GROWTH_BYTES_MAX + 2 * edits_len as u64
    }

    /// Frees about `bytes` of a collection that has no readers left. Returns the number of bytes
    /// freed; 0 when nothing is left.
    pub fn free_step(&mut self, bytes: usize) -> usize {
        match self.tree.free_step(bytes) {
            0 => self.scores.as_mut().map_or(0, |scores| scores.free_step(bytes)),
            freed => freed,
        }
    }

    /// Applies encoded edits, stopping at the first malformed one.
    pub fn apply(&mut self, edits: &[u8]) {
        if let Some(rewritten) = Rewrite::of(self.view(), edits) {
            *self = rewritten.to_collection();
            return;
        }
        let mut edits = Edit::all(self.kind, edits).peekable();
        while let Some(edit) = edits.next() {
            match edit {
                Edit::Put(row) => self.put(&row),
                Edit::Remove(name) => self.remove(name),
                Edit::Insert(rank, row) => {
                    let seek = Seek::Before(rank.min(self.len()));
                    let rows = if rank <= self.len() {
                        join_inserts(rank, row, &mut edits)
                    } else {
                        row.into()
                    };
                    self.tree.change(self.config(), seek, PageOp::Insert(0, &rows));
                }
                Edit::Cut(rank, count) => self.cut(rank, count),
                Edit::Expire(expires_at_ms, field) => self.set_expiry(field, expires_at_ms),
            }
            self.index();
        }
    }

    fn config(&self) -> TreeConfig {
        tree_config(self.kind, self.form, self.seed)
    }

    /// Applies an operation to the page of a row. Returns the change in the number of rows.
    fn change(&mut self, row: &Row<'_>, op: PageOp<'_>) -> i64 {
        let config = self.config();
        self.tree.change(config, config.seek_to(row), op)
    }

    /// Inserts or replaces a member or field, as for `SADD`, `HSET` or `ZADD`, and updates the
    /// secondary index and the encoding.
    fn put(&mut self, new: &EncodedRow<'_>) {
        let Row { name, score, .. } = new.row;
        let old_score = if self.kind == Kind::Sorted {
            self.take_member(name)
        } else {
            self.indexed_expiry(name)
        };
        self.reindex(name, old_score, Some(score));
        self.change(&new.row, PageOp::Put(new));
        let form = form_with(self.kind, self.form, &new.row, self.len());
        if core::mem::replace(&mut self.form, form) != form {
            self.split_long_page();
        }
    }

    /// Splits the single page of a set or a hash that has outgrown its listpack or intset.
    #[cold]
    fn split_long_page(&mut self) {
        let config = self.config();
        if self.tree.root.is_page() && self.tree.bytes > config.page_len_max as u64 {
            self.tree = Tree::of(config, self.tree.root.rows_at(config, Seek::Rank(0)).rows);
        }
    }

    fn set_expiry(&mut self, name: &[u8], expires_at_ms: u64) {
        let Some(old_score) = self.view().get(name).map(|old| old.score) else { return };
        self.reindex(name, Some(old_score), Some(expires_at_ms as f64));
        let (field, prefix) = (Row::named(name), ExpiryPrefix::new(expires_at_ms));
        self.change(&field, PageOp::SetExpiry(&field, prefix.as_bytes()));
        self.form |= if expires_at_ms > 0 { HAS_EXPIRY } else { 0 };
    }

    fn remove(&mut self, name: &[u8]) {
        let old_score = if self.kind == Kind::Sorted {
            self.take_member(name)
        } else {
            let (expiry, old) = (self.indexed_expiry(name), Row::named(name));
            self.change(&old, PageOp::Remove(&old));
            expiry
        };
        self.reindex(name, old_score, None);
    }

    /// Removes up to `count` elements starting at `rank`, as for `LTRIM` or `ZREMRANGEBYRANK`.
    fn cut(&mut self, rank: u64, count: u64) {
        let mut left = count.min(self.len().saturating_sub(rank));
        if let Some(mut scores) = self.scores.take() {
            let config = scores_config(self.kind, self.seed);
            for row in self.view().rows_from(rank).take(left as usize) {
                update_index(&mut scores, config, row.name, [Some(row.score), None]);
            }
            self.scores = Some(scores);
        }
        while left > 0 {
            let cut = PageOp::Cut(0, left as usize);
            let removed = self.tree.change(self.config(), Seek::Rank(rank), cut).unsigned_abs();
            left = if removed == 0 { 0 } else { left - removed };
        }
    }

    /// Removes the row of a sorted set's member, but not its index entry. Returns its score.
    fn take_member(&mut self, name: &[u8]) -> Option<f64> {
        let mut tried = 0;
        loop {
            let old = Row::scored(name, self.view().candidate_scores(name).nth(tried)?);
            if self.change(&old, PageOp::Remove(&old)) < 0 {
                return Some(old.score);
            }
            tried += 1;
        }
    }

    /// The expiry time of a field, if it exists and the hash has an index of these.
    fn indexed_expiry(&self, name: &[u8]) -> Option<f64> {
        self.scores.as_ref().and_then(|_| self.view().get(name)).map(|row| row.score)
    }

    /// Updates the secondary index for a row whose score or expiry time changes.
    fn reindex(&mut self, name: &[u8], old: Option<f64>, new: Option<f64>) {
        let is_first_ttl =
            self.kind == Kind::Hash && self.form & HAS_EXPIRY == 0 && new > Some(0.0);
        if is_first_ttl && !self.tree.root.is_page() {
            // The index starts empty, so no scan is needed.
            self.scores = Some(Tree::of(scores_config(self.kind, self.seed), b""));
        }
        if let Some(scores) = &mut self.scores {
            update_index(scores, scores_config(self.kind, self.seed), name, [old, new]);
        }
    }

    /// Builds or drops the secondary index, which exists exactly while there are several pages.
    fn index(&mut self) {
        if !is_indexed(self.kind, self.form) || self.tree.root.is_page() != self.scores.is_some() {
            return;
        }
        self.scores = if self.scores.is_some() {
            None
        } else {
            let config = scores_config(self.kind, self.seed);
            let rows = self.view().rows();
            let rows = rows.filter(|row| self.kind == Kind::Sorted || row.score > 0.0);
            let mut scores: Vec<([u8; 4], f64)> =
                rows.map(|row| (hash(self.seed, row.name).to_le_bytes(), row.score)).collect();
            if config.order == Order::Score {
                scores.sort_by(|one, other| {
                    one.1.total_cmp(&other.1).then_with(|| one.0.cmp(&other.0))
                });
            } else {
                scores.sort_unstable_by_key(|(hash, _)| u32::from_le_bytes(*hash));
            }
            let mut bytes = Vec::with_capacity(scores.len() * SCORES_ROW_LEN);
            for (hash, score) in &scores {
                Row::scored(hash, *score).push(Layout::Scores, &mut bytes);
            }
            Some(Tree::of(config, &bytes))
        };
    }
}

/// Replaces the index entry of a member or field, given its old and its new score or expiry time.
fn update_index(index: &mut Tree, config: TreeConfig, name: &[u8], scores: [Option<f64>; 2]) {
    if scores[0] == scores[1] {
        return;
    }
    let hash = hash(config.seed, name);
    let is_indexed = |score: &f64| config.order == Order::Hash || *score > 0.0;
    let entries = scores.map(|it| it.filter(is_indexed).map(|score| IndexEntry::new(hash, score)));
    match &entries.each_ref().map(|entry| entry.as_ref().map(IndexEntry::encoded)) {
        [Some(old), Some(new)] if config.order == Order::Hash => {
            index.change(config, Seek::Hash(hash), PageOp::Replace(&old.row, new.bytes));
        }
        [old, new] => {
            if let Some(old) = old {
                index.change(config, config.seek_to(&old.row), PageOp::Remove(&old.row));
            }
            if let Some(new) = new {
                index.change(config, config.seek_to(&new.row), PageOp::Put(new));
            }
        }
    }
}

/// Whether a collection of this form has a secondary index.
fn is_indexed(kind: Kind, form: u8) -> bool {
    kind == Kind::Sorted || kind == Kind::Hash && form & HAS_EXPIRY != 0
}

/// The tree configuration for a collection's rows.
#[inline]
pub(crate) fn tree_config(kind: Kind, form: u8, seed: u64) -> TreeConfig {
    let order = match kind {
        Kind::List => Order::Position,
        Kind::Hash | Kind::Set => Order::Hash,
        Kind::Sorted => Order::Score,
        Kind::Stream => Order::Name,
    };
    let is_compact = order == Order::Hash && form & !HAS_EXPIRY != TABLE;
    let page_len_max = if is_compact { COMPACT_PAGE_LEN_MAX } else { PAGE_LEN_MAX };
    let is_intset = kind == Kind::Set && form == INTSET;
    TreeConfig { layout: kind.into(), order, seed, page_len_max, is_intset }
}

/// The tree configuration for the secondary index of scores or expiry times.
pub(crate) fn scores_config(kind: Kind, seed: u64) -> TreeConfig {
    let order = if kind == Kind::Sorted { Order::Hash } else { Order::Score };
    TreeConfig { layout: Layout::Scores, order, seed, page_len_max: PAGE_LEN_MAX, is_intset: false }
}

/// The encoding (intset, listpack or table) after `row` was written and the collection has `rows`
/// elements, by Redis's conversion rules. `form` is the previous encoding, or 0 for a new
/// collection.
pub(crate) fn form_with(kind: Kind, form: u8, row: &Row<'_>, rows: u64) -> u8 {
    if kind == Kind::Hash && (form & HAS_EXPIRY != 0 || row.score > 0.0) {
        return form_with(kind, form & !HAS_EXPIRY, &Row { score: 0.0, ..*row }, rows) | HAS_EXPIRY;
    }
    let is_compact =
        rows <= COMPACT_ROWS_MAX && row.name.len().max(row.value.len()) <= COMPACT_LEN_MAX;
    match (kind, form) {
        (Kind::List | Kind::Stream, _) => LISTPACK,
        (Kind::Set, 0 | INTSET) if is_integer(row.name) => match rows {
            ..=INTSET_LEN_MAX => INTSET,
            _ => TABLE,
        },
        _ if is_compact && form != TABLE => LISTPACK,
        _ => TABLE,
    }
}

/// The `OBJECT ENCODING` that Redis reports for a collection of this form and length.
pub(crate) fn encoding(kind: Kind, form: u8, flat_len: u64) -> &'static str {
    match (kind, form) {
        (Kind::List, _) if flat_len > COMPACT_LIST_BYTES_MAX => "quicklist",
        (Kind::Stream, _) => "stream",
        (Kind::Set, INTSET) => "intset",
        (Kind::Sorted, TABLE) => "skiplist",
        (Kind::Hash | Kind::Set, TABLE) => "hashtable",
        (Kind::Hash, _) if form == TABLE | HAS_EXPIRY => "hashtable",
        (Kind::Hash, _) if form & HAS_EXPIRY != 0 => "listpackex",
        _ => "listpack",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::{Edits, Lookup};

    #[test]
    fn members_with_the_same_hash_are_kept_apart() {
        let mut seen = HashMap::new();
        let collision =
            |name: String| seen.insert(hash(7, name.as_bytes()), name.clone()).zip(Some(name));
        let (one, other) = (0..1 << 20).map(|it| format!("m{it}")).find_map(collision).unwrap();
        let mut sorted = Collection::read(Kind::Sorted, 7, b"");
        let mut edit = |name: &str, score: Option<f64>| {
            let mut edits = Edits::new(Kind::Sorted);
            match score {
                Some(score) => edits.put(&Row::scored(name.as_bytes(), score)),
                None => edits.remove(name.as_bytes()),
            }
            sorted.apply(edits.as_bytes());
            let (names, mut scores) = ([&one, &other].map(String::as_bytes), Vec::new());
            let ranks = names.map(|name| sorted.view().rank_of(name));
            Lookup::new(sorted.view(), 2)
                .for_each(names.into_iter(), |row| scores.push(row.map(|row| row.score)));
            assert_eq!(scores, ranks.map(|rank| rank.map(|(_, score)| score)));
            ranks
        };
        (0..1000).for_each(|number| _ = edit(&number.to_string(), Some(0.0)));
        assert_eq!(edit(&one, Some(1.0)), [Some((1000, 1.0)), None]);
        assert_eq!(edit(&other, None), [Some((1000, 1.0)), None]);
        assert_eq!(edit(&other, Some(2.0)), [Some((1000, 1.0)), Some((1001, 2.0))]);
        assert_eq!(edit(&one, Some(3.0)), [Some((1001, 3.0)), Some((1000, 2.0))]);
        assert_eq!(edit(&other, Some(-1.0)), [Some((1001, 3.0)), Some((0, -1.0))]);
        assert_eq!(edit(&one, None), [None, Some((0, -1.0))]);
    }
}
