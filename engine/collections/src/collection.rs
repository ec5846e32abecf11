//! A mutable collection.

use crate::defragment::ARC_HEADER_LEN;
use crate::edit::Edit;
use crate::intset::{is_integer, sorted_intset};
use crate::page::Step;
use crate::row::{Kind, Layout, Row, Rows, SCORES_ROW_LEN};
use crate::tree::{Order, PAGE_LEN_MAX, Rules, Tree, Way, hash};
use crate::view::View;

/// Longest collection that is stored flat, inline in its record.
pub const FLAT_LEN_MAX: usize = 1024;
/// The most that an edit can add to a collection apart from its rows: a few pages and branches.
const GROWTH_BYTES_MAX: u64 = 16 << 10;
/// Memory of a collection without its trees: its `Arc`, and its entry in the owner's table.
const OWN_BYTES: u64 = (ARC_HEADER_LEN + size_of::<Collection>() + 48) as u64;

/// Redis would encode the collection as a "listpack".
const COMPACT: u8 = 1;
/// Redis would encode it as a "hashtable" or a "skiplist". As in Redis, it never converts back.
pub(crate) const TABLE: u8 = 2;
/// Redis would encode this set as an "intset".
pub(crate) const INTEGERS: u8 = 3;
/// A flag combined with the above: some fields of the hash have a TTL, or once had one.
pub(crate) const DATED: u8 = 0x10;
/// Maximum rows of a "listpack", and the longest name or value in one.
const COMPACT_ROWS_MAX: u64 = 128;
const COMPACT_LEN_MAX: usize = 64;
/// Longest page of a "listpack" or an "intset": all rows, each with its lengths and an expiry time.
pub(crate) const COMPACT_PAGE_LEN_MAX: usize =
    COMPACT_ROWS_MAX as usize * (2 * COMPACT_LEN_MAX + 14);
/// Maximum members of an "intset".
pub(crate) const INTEGERS_MAX: u64 = 512;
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
        let tree = Tree::of(rules_of(kind, *form, seed), rows);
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
        OWN_BYTES + self.tree.memory + self.scores.as_ref().map_or(0, |scores| scores.memory)
    }

    /// Like `memory`, but recomputed by visiting all pages.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_counted(&self) -> u64 {
        let below = |tree: &Tree| tree.root.sizes().1;
        OWN_BYTES + below(&self.tree) + self.scores.as_ref().map_or(0, below)
    }

    /// The most that edits of this length can add to the memory.
    #[must_use]
    pub fn growth_max(edits_len: usize) -> u64 {
        GROWTH_BYTES_MAX + 2 * edits_len as u64
    }

    /// Frees about `bytes` of a collection that has no readers left. Returns the number of bytes
    /// freed; 0 when nothing is left.
    pub fn shed(&mut self, bytes: usize) -> usize {
        match self.tree.shed(bytes) {
            0 => self.scores.as_mut().map_or(0, |scores| scores.shed(bytes)),
            shed => shed,
        }
    }

    /// Applies encoded edits, stopping at the first malformed one.
    pub fn apply(&mut self, mut edits: &[u8]) {
        while let Some((edit, rest)) = Edit::take(self.kind, edits) {
            edits = rest;
            match edit {
                Edit::Put(row) => self.put(row),
                Edit::Remove(name) => self.remove(name),
                Edit::Insert(place, row) => {
                    let way = Way::Before(place.min(self.len()));
                    self.tree.change(self.rules(), way, Step::Insert(0, row));
                }
                Edit::Cut(place, count) => self.cut(place, count),
                Edit::Date(deadline_ms, field) => self.date(field, deadline_ms),
            }
            self.index();
        }
    }

    fn rules(&self) -> Rules {
        rules_of(self.kind, self.form, self.seed)
    }

    fn put(&mut self, row: Row<'_>) {
        let rules = self.rules();
        if self.kind == Kind::Hash && (self.form & DATED != 0 || row.score > 0.0) {
            self.put_dated(row);
        } else if self.kind == Kind::Sorted {
            let old = self.view().get(row.name).map(|old| Row { score: old.score, ..row });
            match old {
                Some(old) if old.score == row.score => return,
                Some(old) => _ = self.tree.change(rules, Way::Row(old), Step::Remove(old)),
                None => {}
            }
            self.tree.change(rules, Way::Row(row), Step::Put(row));
            if let Some(scores) = &mut self.scores {
                let hash = hash(self.seed, row.name);
                let name = &hash.to_le_bytes();
                let step = match old {
                    Some(old) => Step::Replace(Row { name, ..old }, Row { name, ..row }),
                    None => Step::Put(Row { name, ..row }),
                };
                scores.change(scores_rules(self.kind, self.seed), Way::Hash(hash), step);
            }
        } else {
            self.tree.change(rules, rules.way_to(row), Step::Put(row));
        }
        let form = form_with(self.kind, self.form, &row, self.len());
        if core::mem::replace(&mut self.form, form) != form {
            self.split_long_page();
        }
    }

    /// Splits the single page of a set or a hash that has outgrown its listpack or intset.
    #[cold]
    fn split_long_page(&mut self) {
        let rules = self.rules();
        if self.tree.root.is_page() && self.tree.bytes > rules.page_len_max as u64 {
            self.tree = Tree::of(rules, self.tree.root.rows_at(rules, Way::Rank(0)));
        }
    }

    /// Writes a field of a hash that has field TTLs.
    fn put_dated(&mut self, row: Row<'_>) {
        let rules = self.rules();
        if self.form & DATED == 0 && !self.tree.root.is_page() {
            // This is the first field with a TTL, so the index starts empty and no scan is needed.
            self.scores = Some(Tree::of(scores_rules(self.kind, self.seed), b""));
        }
        self.forget_deadline(row.name);
        self.tree.change(rules, rules.way_to(row), Step::Put(row));
        if let Some(scores) = self.scores.as_mut().filter(|_| row.score > 0.0) {
            let hash = hash(self.seed, row.name).to_le_bytes();
            let (rules, row) = (scores_rules(self.kind, self.seed), Row::scored(&hash, row.score));
            scores.change(rules, rules.way_to(row), Step::Put(row));
        }
    }

    fn date(&mut self, field: &[u8], deadline_ms: u64) {
        let found = self.view().get(field).filter(|_| self.kind == Kind::Hash);
        if let Some(value) = found.map(|row| row.value.to_vec()) {
            self.put(Row::dated(field, &value, deadline_ms));
        }
    }

    fn forget_deadline(&mut self, field: &[u8]) {
        if self.scores.is_some()
            && let Some(score) = self.view().get(field).map(|old| old.score)
        {
            self.forget_score(&Row::scored(field, score));
        }
    }

    fn remove(&mut self, name: &[u8]) {
        let (rules, row) = (self.rules(), Row::named(name));
        if self.kind != Kind::Sorted {
            self.forget_deadline(name);
            self.tree.change(rules, rules.way_to(row), Step::Remove(row));
        } else if let Some(score) = self.view().get(name).map(|old| old.score) {
            self.remove_scored(&Row { score, ..row });
        }
    }

    fn remove_scored(&mut self, row: &Row<'_>) {
        self.tree.change(self.rules(), Way::Row(*row), Step::Remove(*row));
        self.forget_score(row);
    }

    fn forget_score(&mut self, row: &Row<'_>) {
        let is_there = self.kind == Kind::Sorted || row.score > 0.0;
        if let Some(scores) = self.scores.as_mut().filter(|_| is_there) {
            let hash = hash(self.seed, row.name).to_le_bytes();
            let (rules, row) = (scores_rules(self.kind, self.seed), Row { name: &hash, ..*row });
            scores.change(rules, rules.way_to(row), Step::Remove(row));
        }
    }

    /// Removes rows page by page.
    fn cut(&mut self, place: u64, count: u64) {
        let mut left = count.min(self.len().saturating_sub(place));
        while left > 0 {
            let (found, way) = self.tree.root.page(self.rules(), Way::Rank(place));
            let Way::Rank(first) = way else { return };
            let here = Rows { layout: self.kind.into(), rest: found.rows }.skip(first as usize);
            let here = here.take(left as usize);
            let (count, names) = match &self.scores {
                None => (here.count(), Vec::new()),
                Some(_) => {
                    let names: Vec<(Vec<u8>, f64)> =
                        here.map(|row| (row.name.to_vec(), row.score)).collect();
                    (names.len(), names)
                }
            };
            if count == 0 {
                return;
            }
            self.tree.change(self.rules(), Way::Rank(place), Step::Cut(0, count));
            for (name, score) in &names {
                self.forget_score(&Row { name, value: b"", score: *score });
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
            let rules = scores_rules(self.kind, self.seed);
            let rows = self.view().rows();
            let rows = rows.filter(|row| self.kind == Kind::Sorted || row.score > 0.0);
            let mut scores: Vec<([u8; 4], f64)> =
                rows.map(|row| (hash(self.seed, row.name).to_le_bytes(), row.score)).collect();
            if rules.order == Order::Score {
                scores.sort_by(|one, other| {
                    one.1.total_cmp(&other.1).then_with(|| one.0.cmp(&other.0))
                });
            }
            let mut bytes = Vec::with_capacity(scores.len() * SCORES_ROW_LEN);
            for (hash, score) in &scores {
                Row::scored(hash, *score).push(Layout::Scores, &mut bytes);
            }
            Some(Tree::of(rules, &bytes))
        };
    }
}

/// Whether a collection of this form has a secondary index.
fn is_indexed(kind: Kind, form: u8) -> bool {
    kind == Kind::Sorted || kind == Kind::Hash && form & DATED != 0
}

/// The tree configuration for a collection's rows.
#[inline]
pub(crate) fn rules_of(kind: Kind, form: u8, seed: u64) -> Rules {
    let order = match kind {
        Kind::List => Order::Position,
        Kind::Hash | Kind::Set => Order::Hash,
        Kind::Sorted => Order::Score,
        Kind::Stream => Order::Name,
    };
    let is_compact = order == Order::Hash && form & !DATED != TABLE;
    let page_len_max = if is_compact { COMPACT_PAGE_LEN_MAX } else { PAGE_LEN_MAX };
    let is_intset = kind == Kind::Set && form == INTEGERS;
    Rules { layout: kind.into(), order, seed, page_len_max, is_intset }
}

/// The tree configuration for the secondary index of scores or expiry times.
pub(crate) fn scores_rules(kind: Kind, seed: u64) -> Rules {
    let order = if kind == Kind::Sorted { Order::Hash } else { Order::Score };
    Rules { layout: Layout::Scores, order, seed, page_len_max: PAGE_LEN_MAX, is_intset: false }
}

/// The form of a collection after `row` was written and it has `rows` rows. A new collection has
/// form 0.
pub(crate) fn form_with(kind: Kind, form: u8, row: &Row<'_>, rows: u64) -> u8 {
    if kind == Kind::Hash && (form & DATED != 0 || row.score > 0.0) {
        return form_with(kind, form & !DATED, &Row { score: 0.0, ..*row }, rows) | DATED;
    }
    let is_compact =
        rows <= COMPACT_ROWS_MAX && row.name.len().max(row.value.len()) <= COMPACT_LEN_MAX;
    match (kind, form) {
        (Kind::List | Kind::Stream, _) => COMPACT,
        (Kind::Set, 0 | INTEGERS) if is_integer(row.name) => {
            if rows <= INTEGERS_MAX {
                INTEGERS
            } else {
                TABLE
            }
        }
        (_, TABLE) => TABLE,
        _ => {
            if is_compact {
                COMPACT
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
        (Kind::Set, INTEGERS) => "intset",
        (Kind::Sorted, TABLE) => "skiplist",
        (Kind::Hash | Kind::Set, TABLE) => "hashtable",
        (Kind::Hash, _) if form == TABLE | DATED => "hashtable",
        (Kind::Hash, _) if form & DATED != 0 => "listpackex",
        _ => "listpack",
    }
}
