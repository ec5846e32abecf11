//! A mutable collection.

use crate::batch::rewrite_hash;
use crate::defragment::ARC_HEADER_LEN;
use crate::edit::Edit;
use crate::intset::{is_integer, sorted_intset};
use crate::page::PageOp;
use crate::row::{Kind, Layout, Row, Rows, SCORES_ROW_LEN};
use crate::tree::{Order, PAGE_LEN_MAX, Seek, Tree, TreeConfig, hash};
use crate::view::View;

/// Longest collection that is stored flat, inline in its record.
pub const FLAT_LEN_MAX: usize = 1024;
/// The most that an edit can add to a collection apart from its rows: a few pages and branches.
const GROWTH_BYTES_MAX: u64 = 16 << 10;
/// Memory of a collection without its trees: its `Arc`, and its entry in the owner's table.
const BASE_BYTES: u64 = (ARC_HEADER_LEN + size_of::<Collection>() + 48) as u64;

/// Redis would encode the collection as a "listpack".
const LISTPACK: u8 = 1;
/// Redis would encode it as a "hashtable" or a "skiplist". As in Redis, it never converts back.
pub(crate) const TABLE: u8 = 2;
/// Redis would encode this set as an "intset".
pub(crate) const INTSET: u8 = 3;
/// A flag combined with the above: some fields of the hash have a TTL, or once had one.
pub(crate) const HAS_EXPIRY: u8 = 0x10;
/// Maximum rows of a "listpack", and the longest name or value in one.
pub(crate) const COMPACT_ROWS_MAX: u64 = 128;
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
        self.view().pages().for_each(|rows| out.extend_from_slice(rows));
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
    pub fn apply(&mut self, mut edits: &[u8]) {
        if self.kind == Kind::Hash
            && self.form & !HAS_EXPIRY != TABLE
            && let Some((form, page)) = rewrite_hash(self.view(), self.form, edits)
        {
            let tree = Tree::of(tree_config(self.kind, form, self.seed), &page);
            *self = Self::of_trees(self.kind, form, self.seed, tree, None);
            return;
        }
        while let Some((edit, rest)) = Edit::take(self.kind, edits) {
            edits = rest;
            match edit {
                Edit::Put(row) => self.put(row),
                Edit::Remove(name) => self.remove(name),
                Edit::Insert(rank, row) => {
                    let seek = Seek::Before(rank.min(self.len()));
                    self.tree.change(self.config(), seek, PageOp::Insert(0, row));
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

    /// Inserts or replaces a member or field, as for `SADD`, `HSET` or `ZADD`, and updates the
    /// secondary index and the encoding.
    fn put(&mut self, row: Row<'_>) {
        let config = self.config();
        if self.kind == Kind::Hash && (self.form & HAS_EXPIRY != 0 || row.score > 0.0) {
            self.put_with_expiry(row);
        } else if self.kind == Kind::Sorted {
            let old = self.view().get(row.name).map(|old| Row { score: old.score, ..row });
            match old {
                Some(old) if old.score == row.score => return,
                Some(old) => _ = self.tree.change(config, Seek::Row(old), PageOp::Remove(old)),
                None => {}
            }
            self.tree.change(config, Seek::Row(row), PageOp::Put(row));
            if let Some(scores) = &mut self.scores {
                let hash = hash(self.seed, row.name);
                let name = &hash.to_le_bytes();
                let op = match old {
                    Some(old) => PageOp::Replace(Row { name, ..old }, Row { name, ..row }),
                    None => PageOp::Put(Row { name, ..row }),
                };
                scores.change(scores_config(self.kind, self.seed), Seek::Hash(hash), op);
            }
        } else {
            self.tree.change(config, config.seek_to(row), PageOp::Put(row));
        }
        let form = form_with(self.kind, self.form, &row, self.len());
        if core::mem::replace(&mut self.form, form) != form {
            self.split_long_page();
        }
    }

    /// Splits the single page of a set or a hash that has outgrown its listpack or intset.
    #[cold]
    fn split_long_page(&mut self) {
        let config = self.config();
        if self.tree.root.is_page() && self.tree.bytes > config.page_len_max as u64 {
            self.tree = Tree::of(config, self.tree.root.rows_at(config, Seek::Rank(0)));
        }
    }

    /// Writes a field of a hash that has field TTLs.
    fn put_with_expiry(&mut self, row: Row<'_>) {
        let config = self.config();
        if self.form & HAS_EXPIRY == 0 && !self.tree.root.is_page() {
            // This is the first field with a TTL, so the index starts empty and no scan is needed.
            self.scores = Some(Tree::of(scores_config(self.kind, self.seed), b""));
        }
        self.unindex_expiry(row.name);
        self.tree.change(config, config.seek_to(row), PageOp::Put(row));
        if let Some(scores) = self.scores.as_mut().filter(|_| row.score > 0.0) {
            let hash = hash(self.seed, row.name).to_le_bytes();
            let (config, row) =
                (scores_config(self.kind, self.seed), Row::scored(&hash, row.score));
            scores.change(config, config.seek_to(row), PageOp::Put(row));
        }
    }

    fn set_expiry(&mut self, field: &[u8], expires_at_ms: u64) {
        let found = self.view().get(field).filter(|_| self.kind == Kind::Hash);
        if let Some(value) = found.map(|row| row.value.to_vec()) {
            self.put(Row::with_expiry(field, &value, expires_at_ms));
        }
    }

    /// Removes a hash field from the index of field expiry times, if it is there.
    fn unindex_expiry(&mut self, field: &[u8]) {
        if self.scores.is_some()
            && let Some(score) = self.view().get(field).map(|old| old.score)
        {
            self.unindex_score(&Row::scored(field, score));
        }
    }

    fn remove(&mut self, name: &[u8]) {
        let (config, row) = (self.config(), Row::named(name));
        if self.kind != Kind::Sorted {
            self.unindex_expiry(name);
            self.tree.change(config, config.seek_to(row), PageOp::Remove(row));
        } else if let Some(score) = self.view().get(name).map(|old| old.score) {
            self.remove_scored(&Row { score, ..row });
        }
    }

    fn remove_scored(&mut self, row: &Row<'_>) {
        self.tree.change(self.config(), Seek::Row(*row), PageOp::Remove(*row));
        self.unindex_score(row);
    }

    /// Removes the secondary index entry for a sorted-set member's score or a hash field's expiry
    /// time.
    fn unindex_score(&mut self, row: &Row<'_>) {
        let is_indexed_row = self.kind == Kind::Sorted || row.score > 0.0;
        if let Some(scores) = self.scores.as_mut().filter(|_| is_indexed_row) {
            let hash = hash(self.seed, row.name).to_le_bytes();
            let (config, row) = (scores_config(self.kind, self.seed), Row { name: &hash, ..*row });
            scores.change(config, config.seek_to(row), PageOp::Remove(row));
        }
    }

    /// Removes up to `count` elements starting at `rank`, as for `LTRIM` or `ZREMRANGEBYRANK`.
    fn cut(&mut self, rank: u64, count: u64) {
        let mut left = count.min(self.len().saturating_sub(rank));
        while left > 0 {
            let (found, seek) = self.tree.root.page(self.config(), Seek::Rank(rank));
            let Seek::Rank(first) = seek else { return };
            let page_rows =
                Rows { layout: self.kind.into(), rest: found.rows }.skip(first as usize);
            let page_rows = page_rows.take(left as usize);
            let (count, names) = match &self.scores {
                None => (page_rows.count(), Vec::new()),
                Some(_) => {
                    let names: Vec<(Vec<u8>, f64)> =
                        page_rows.map(|row| (row.name.to_vec(), row.score)).collect();
                    (names.len(), names)
                }
            };
            if count == 0 {
                return;
            }
            self.tree.change(self.config(), Seek::Rank(rank), PageOp::Cut(0, count));
            for (name, score) in &names {
                self.unindex_score(&Row { name, value: b"", score: *score });
            }
            left -= count as u64;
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
            }
            let mut bytes = Vec::with_capacity(scores.len() * SCORES_ROW_LEN);
            for (hash, score) in &scores {
                Row::scored(hash, *score).push(Layout::Scores, &mut bytes);
            }
            Some(Tree::of(config, &bytes))
        };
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
        (Kind::Set, 0 | INTSET) if is_integer(row.name) => {
            if rows <= INTSET_LEN_MAX {
                INTSET
            } else {
                TABLE
            }
        }
        (_, TABLE) => TABLE,
        _ => {
            if is_compact {
                LISTPACK
            } else {
                TABLE
            }
        }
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
