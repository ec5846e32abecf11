//! Read access to collections in either form, flat or tree.

use std::collections::BTreeMap;

use crate::collection::{COMPACT_PAGE_LEN_MAX, HAS_EXPIRY, encoding, scores_config, tree_config};
use crate::page::{count_before, find, scores_of};
use crate::row::{Kind, Layout, Row, Rows, names_equal};
use crate::tree::{Child, FoundPage, Order, Seek, TreeConfig, hash, score_sort_key, stored_hash};

/// A borrowed, read-only view of a collection.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    kind: Kind,
    form: u8,
    config: TreeConfig,
    storage: Storage<'a>,
    scores: Option<&'a Child>,
    /// Hash fields that have expired by this time are hidden; 0 hides nothing.
    now: f64,
}

#[derive(Clone, Copy, Debug)]
enum Storage<'a> {
    Flat(&'a [u8]),
    Tree(&'a Child),
}

impl<'a> View<'a> {
    /// A view of a flat collection; empty input gives an empty collection.
    #[must_use]
    pub fn flat(kind: Kind, seed: u64, flat: &'a [u8]) -> Self {
        let (form, rows) = flat.split_first().unwrap_or((&0, b""));
        let (config, storage) = (tree_config(kind, *form, seed), Storage::Flat(rows));
        Self { kind, form: *form, config, storage, scores: None, now: 0.0 }
    }

    pub(crate) fn of_tree(
        kind: Kind,
        form: u8,
        seed: u64,
        root: &'a Child,
        scores: Option<&'a Child>,
    ) -> Self {
        let (config, storage) = (tree_config(kind, form, seed), Storage::Tree(root));
        Self { kind, form, config, storage, scores, now: 0.0 }
    }

    /// This view without the fields that have expired by `wall_ms`, in Unix milliseconds. Ranks
    /// still count them.
    #[must_use]
    pub fn at(self, wall_ms: u64) -> Self {
        Self { now: if self.has_expiries() { wall_ms as f64 } else { 0.0 }, ..self }
    }

    /// Whether fields of the hash may expire.
    fn has_expiries(&self) -> bool {
        self.kind == Kind::Hash && self.form & HAS_EXPIRY != 0
    }

    #[inline]
    fn is_visible(&self, row: &Row<'_>) -> bool {
        self.now == 0.0 || row.score == 0.0 || row.score > self.now
    }

    /// Number of hash fields that have expired but are not yet removed. Reads skip them.
    #[must_use]
    pub fn hidden(&self) -> u64 {
        match self.scores {
            _ if self.now == 0.0 => 0,
            Some(scores) => {
                let (row, config) = (Row::scored(b"", self.now + 1.0), self.scores_config());
                let found = scores.page(config, Seek::Row(row)).0;
                found.before + count_before(config, found.rows, &row)
            }
            None => self.rows_from(0).filter(|row| !self.is_visible(row)).count() as u64,
        }
    }

    /// The ranks of all elements except expired hash fields.
    #[must_use]
    pub fn visible_ranks(&self) -> Vec<u64> {
        let ranks = self.rows_from(0).zip(0..).filter(|(row, _)| self.is_visible(row));
        ranks.map(|(_, rank)| rank).collect()
    }

    /// The earliest expiry time of the hash's fields, in Unix milliseconds. It may be in the past.
    #[must_use]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        if !self.has_expiries() {
            return None;
        }
        let first = match self.scores {
            Some(scores) => scores.first(Layout::Scores).expires_at_ms(),
            None => {
                let expiries = self.rows_from(0).map(|row| row.expires_at_ms());
                expiries.filter(|ms| *ms > 0).min().unwrap_or(0)
            }
        };
        Some(first).filter(|ms| *ms > 0)
    }

    /// Up to `count` fields that have expired by `wall_ms`. Empty only if there are none.
    #[must_use]
    pub fn expired(&self, wall_ms: u64, count: usize) -> Vec<&'a [u8]> {
        let (view, is_due) =
            (*self, |row: &Row<'_>| row.score > 0.0 && row.score <= wall_ms as f64);
        if !view.has_expiries() {
            return Vec::new();
        }
        let Some(scores) = view.scores else {
            return view.rows_from(0).filter(is_due).take(count).map(|row| row.name).collect();
        };
        let found = scores.page(view.scores_config(), Seek::Rank(0)).0;
        let due = Rows { layout: Layout::Scores, rest: found.rows }.take_while(is_due).take(count);
        let mut due: Vec<(u32, f64)> = due.map(|row| (stored_hash(&row), row.score)).collect();
        // Two fields may have the same hash and expiry time, and are found together.
        due.dedup();
        let named = |(hash, expiry): (u32, f64)| {
            let rows = view.read(view.page(Seek::Hash(hash)).0.rows);
            rows.filter(move |row| row.score == expiry && view.config.hash_of(row) == hash)
        };
        due.into_iter().flat_map(named).map(|row| row.name).collect()
    }

    fn scores_config(&self) -> TreeConfig {
        scores_config(self.kind, self.config.seed)
    }

    /// The collection's type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The `OBJECT ENCODING` that Redis would report.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        let len = match self.storage {
            Storage::Flat(rows) => rows.len() as u64,
            Storage::Tree(root) if self.kind == Kind::List => root.sizes().0,
            Storage::Tree(_) => 0,
        };
        encoding(self.kind, self.form, len)
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> u64 {
        let total = match self.storage {
            Storage::Flat(rows) => self.read(rows).count() as u64,
            Storage::Tree(root) => root.rows,
        };
        total.saturating_sub(self.hidden())
    }

    /// Whether it has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn is_one_page(&self) -> bool {
        match self.storage {
            Storage::Flat(rows) => rows.len() <= COMPACT_PAGE_LEN_MAX,
            Storage::Tree(root) => root.is_page(),
        }
    }

    fn read(&self, rows: &'a [u8]) -> Rows<'a> {
        Rows { layout: self.config.layout, rest: rows }
    }

    /// The page that `seek` selects, and the rank within it if `seek` is by rank.
    fn page(&self, seek: Seek<'_>) -> (FoundPage<'a>, usize) {
        let (found, seek) = match self.storage {
            Storage::Flat(rows) => (FoundPage { rows, before: 0, next: None }, seek),
            Storage::Tree(root) => root.page(self.config, seek),
        };
        let (Seek::Rank(rank) | Seek::Before(rank)) = seek else { return (found, 0) };
        (found, rank as usize)
    }

    /// The row of a member or a field.
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Row<'a>> {
        if matches!(self.config.order, Order::Hash | Order::Name) {
            return self.find(Row::named(name)).filter(|row| self.is_visible(row));
        }
        let Some(scores) = self.scores else {
            return self
                .pages()
                .flat_map(|rows| self.read(rows))
                .find(|row| names_equal(row.name, name));
        };
        let hash = hash(self.config.seed, name);
        // Other members may have the same hash.
        scores_of(hash, scores.rows_at(self.scores_config(), Seek::Hash(hash)))
            .find_map(|(row, _)| self.find(Row { name, ..row }))
    }

    /// The stored row that matches `row`.
    #[inline]
    fn find(&self, row: Row<'_>) -> Option<Row<'a>> {
        let rows = match self.storage {
            Storage::Flat(rows) => rows,
            Storage::Tree(root) => root.rows_at(self.config, self.config.seek_to(row)),
        };
        self.read(&rows[find(self.config.layout, rows, &row)?]).next()
    }

    /// The number of rows of a sorted set that precede this score and member, which need not exist.
    /// In a stream, the number that precede a name.
    #[must_use]
    pub fn rank(&self, score: f64, member: &[u8]) -> u64 {
        let row = Row { name: member, value: b"", score };
        let found = self.page(Seek::Row(row)).0;
        found.before + count_before(self.config, found.rows, &row)
    }

    /// All rows in their order.
    pub fn rows(&self) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let (view, mut rows) = (*self, self.rows_from(0));
        std::iter::from_fn(move || match view.now {
            // Fast path: most collections have no field TTLs.
            0.0 => rows.next(),
            _ => rows.find(|row| view.is_visible(row)),
        })
    }

    /// The rows starting at this rank, including hidden ones.
    pub fn rows_from(&self, rank: u64) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let view = *self;
        let (found, first) = view.page(Seek::Rank(rank));
        let mut next = found.before;
        let mut rows = view.read(found.rows);
        for _ in 0..first {
            next += u64::from(rows.next().is_some());
        }
        std::iter::from_fn(move || {
            let row = rows.next().or_else(|| {
                let (found, _) = view.page(Seek::Rank(next));
                // The page that has just ended was the last one.
                rows = view.read(if found.before == next { found.rows } else { b"" });
                rows.next()
            });
            next += u64::from(row.is_some());
            row
        })
    }

    /// The rows before this rank, in reverse order.
    pub fn rows_before(&self, rank: u64) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let (view, mut next, mut rows) = (*self, rank, Vec::new());
        std::iter::from_fn(move || {
            if rows.is_empty() && next > 0 {
                let (found, first) = view.page(Seek::Rank(next - 1));
                rows = view.read(found.rows).take(first + 1).collect();
                next = found.before;
            }
            rows.pop()
        })
    }

    /// The rows of each page.
    pub(crate) fn pages(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (view, mut next) = (*self, Some(0));
        std::iter::from_fn(move || {
            let (found, _) = view.page(Seek::Rank(next?));
            next = match view.storage {
                Storage::Flat(_) => None,
                Storage::Tree(root) => {
                    let after = found.before + view.read(found.rows).count() as u64;
                    (after < root.rows).then_some(after)
                }
            };
            Some(found.rows)
        })
    }

    /// Visits about `count` rows starting at `cursor`, which is 0 at first; a flat collection is
    /// visited in full. Returns the next cursor; 0 at the end. A row that exists throughout the
    /// scan is visited exactly once, regardless of concurrent edits.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(Row<'a>)) -> u64 {
        let Ok(from) = u32::try_from(cursor) else { return 0 };
        match (self.storage, self.scores) {
            (Storage::Tree(root), _) if self.config.order == Order::Hash => {
                let is_next =
                    |row: &Row<'a>| self.config.hash_of(row) >= from && self.is_visible(row);
                let rows = |row: Row<'a>| is_next(&row).then(|| visit(row));
                pages_from(root, self.config, from, count, rows)
            }
            (Storage::Tree(_), Some(scores)) => self.scan_scores(scores, from, count, visit),
            _ => {
                let hash_of = |row: &Row<'_>| hash(self.config.seed, row.name);
                self.rows().filter(|row| from == 0 || hash_of(row) >= from).for_each(visit);
                0
            }
        }
    }

    /// `ZSCAN`: visits members in hash order, through the member-to-score index. That index stores
    /// only hashes, so all members with a matching score must be examined. The more ties there are,
    /// the more members one call visits.
    fn scan_scores(
        &self,
        scores: &'a Child,
        from: u32,
        count: usize,
        visit: &mut dyn FnMut(Row<'a>),
    ) -> u64 {
        let config = self.scores_config();
        let (mut runs, mut rows, mut examined, mut next) = (BTreeMap::new(), 0, 0, from);
        loop {
            let after = pages_from(scores, config, next, 1, |row| {
                (config.hash_of(&row) >= next).then(|| {
                    rows += 1;
                    runs.entry(score_sort_key(row.score)).or_insert_with(|| {
                        let start = self.rank(row.score, b"");
                        let end = match row.score.next_up() {
                            above if above > row.score => self.rank(above, b""),
                            _ => self.len(),
                        };
                        examined += end - start;
                        start..end
                    });
                })
            });
            next = after as u32;
            if next == 0 || rows >= count as u64 && examined <= EXAMINED_PER_ROW_MAX * rows {
                break;
            }
        }
        for run in runs.into_values() {
            for row in self.rows_from(run.start).take((run.end - run.start) as usize) {
                let hash = hash(self.config.seed, row.name);
                if hash >= from && (next == 0 || hash < next) {
                    visit(row);
                }
            }
        }
        next.into()
    }
}

/// Rows of a sorted set that a scan may examine per row that it visits.
const EXAMINED_PER_ROW_MAX: u64 = 64;

/// Visits pages in hash order until `visit` has accepted `count` rows. Returns the hash at which
/// the next page begins; 0 at the end.
fn pages_from<'a>(
    root: &'a Child,
    config: TreeConfig,
    mut from: u32,
    count: usize,
    mut visit: impl FnMut(Row<'a>) -> Option<()>,
) -> u64 {
    let mut visited = 0;
    loop {
        let (found, _) = root.page(config, Seek::Hash(from));
        let rows = Rows { layout: config.layout, rest: found.rows };
        visited += rows.filter_map(&mut visit).count();
        // Pages that another node has sent may be in any order.
        match found.next.filter(|next| *next > from) {
            Some(next) if visited < count => from = next,
            next => return next.unwrap_or(0).into(),
        }
    }
}
