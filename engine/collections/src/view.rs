//! Read access to collections in either form, flat or tree.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::collection::{COMPACT_PAGE_LEN_MAX, HAS_EXPIRY, encoding, scores_config, tree_config};
use crate::members::Trees;
use crate::page::PageView;
use crate::row::{Kind, Layout, Row, Rows};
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
    #[inline]
    #[must_use]
    pub fn flat(kind: Kind, seed: u64, flat: &'a [u8]) -> Self {
        let (form, rows) = flat.split_first().unwrap_or((&0, b""));
        let (config, storage) = (tree_config(kind, *form, seed), Storage::Flat(rows));
        Self { kind, form: *form, config, storage, scores: None, now: 0.0 }
    }

    #[inline]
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
    #[inline]
    #[must_use]
    pub fn at(self, wall_ms: u64) -> Self {
        Self { now: if self.has_expiries() { wall_ms as f64 } else { 0.0 }, ..self }
    }

    /// Whether fields of the hash may expire.
    fn has_expiries(&self) -> bool {
        self.kind == Kind::Hash && self.form & HAS_EXPIRY != 0
    }

    #[inline]
    pub(crate) fn is_visible(&self, row: &Row<'_>) -> bool {
        self.now == 0.0 || row.score == 0.0 || row.score > self.now
    }

    /// Number of hash fields that have expired but are not yet removed. Reads skip them.
    #[must_use]
    pub fn hidden(&self) -> u64 {
        match self.scores {
            _ if self.now == 0.0 => 0,
            Some(scores) => {
                let (row, config) = (Row::scored(b"", self.now + 1.0), self.scores_config());
                let found = scores.page(config, config.seek_to(&row)).0;
                found.before + found.page.lower_bound(config, &row).rank as u64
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
                let expiries = self.read(self.page(Seek::Rank(0)).0.page.rows).map(|row| row.score);
                expiries.filter(|ms| *ms > 0.0).min_by(f64::total_cmp)? as u64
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
        let due = found.page.rows_from(Layout::Scores, 0).take_while(is_due).take(count);
        let mut due: Vec<(u32, f64)> = due.map(|row| (stored_hash(&row), row.score)).collect();
        // Two fields may have the same hash and expiry time, and are found together.
        due.dedup();
        let named = |(hash, expiry): (u32, f64)| {
            let rows = view.read(view.page(Seek::Hash(hash)).0.page.rows);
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

    pub(crate) fn form(&self) -> u8 {
        self.form
    }

    pub(crate) fn seed(&self) -> u64 {
        self.config.seed
    }

    /// The `OBJECT ENCODING` that Redis would report.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        encoding(self.kind, self.form, if self.kind == Kind::List { self.rows_len() } else { 0 })
    }

    /// The length of all rows in bytes. It visits every page.
    pub(crate) fn rows_len(&self) -> u64 {
        match self.storage {
            Storage::Flat(rows) => rows.len() as u64,
            Storage::Tree(root) => root.sizes().0,
        }
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.stored_len().saturating_sub(self.hidden())
    }

    /// Number of rows, including hidden ones.
    pub(crate) fn stored_len(&self) -> u64 {
        match self.storage {
            Storage::Flat(rows) => self.read(rows).advance(usize::MAX) as u64,
            Storage::Tree(root) => root.rows,
        }
    }

    /// Whether it has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self.storage {
            Storage::Flat(rows) => !self.read(rows).any(|row| self.is_visible(&row)),
            Storage::Tree(_) => self.len() == 0,
        }
    }

    /// All rows, including hidden ones, if they are in one page or would fit into one.
    pub(crate) fn only_page(&self) -> Option<Rows<'a>> {
        let rows = match self.storage {
            Storage::Flat(rows) => rows,
            Storage::Tree(root) if root.is_page() => root.rows_at(self.config, Seek::Rank(0)).rows,
            Storage::Tree(_) => return None,
        };
        (rows.len() <= COMPACT_PAGE_LEN_MAX).then(|| self.read(rows))
    }

    fn read(&self, rows: &'a [u8]) -> Rows<'a> {
        Rows { layout: self.config.layout, rest: rows }
    }

    /// The page that `seek` selects, and the rank within it if `seek` is by rank.
    fn page(&self, seek: Seek<'_>) -> (FoundPage<'a>, usize) {
        let (found, seek) = match self.storage {
            Storage::Flat(rows) => {
                (FoundPage { page: PageView::flat(rows), len: None, before: 0, next: None }, seek)
            }
            Storage::Tree(root) => root.page(self.config, seek),
        };
        let (Seek::Rank(rank) | Seek::Before(rank)) = seek else { return (found, 0) };
        (found, rank as usize)
    }

    /// The row of a member or a field.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Row<'a>> {
        let root = match self.storage {
            Storage::Flat(rows) => {
                let (row, _) = PageView::flat(rows).find_name(self.config.layout, name)?;
                return self.is_visible(&row).then_some(row);
            }
            Storage::Tree(root) => root,
        };
        let find = |row: &Row<'_>| {
            let page = root.rows_at(self.config, self.config.seek_to(row));
            page.find(self.config, row).map(|(found, _)| found)
        };
        match (self.config.order, self.scores) {
            (Order::Hash | Order::Name, _) => {
                find(&Row::named(name)).filter(|it| self.is_visible(it))
            }
            (_, None) => {
                let only_page = root.rows_at(self.config, Seek::Rank(0));
                only_page.find_name(self.config.layout, name).map(|(row, _)| row)
            }
            (_, Some(scores)) => {
                self.indexed_scores(scores, name).find_map(|score| find(&Row::scored(name, score)))
            }
        }
    }

    /// The trees of a sorted set that has an index.
    pub(crate) fn sorted_trees(&self) -> Option<Trees<'a>> {
        let (Kind::Sorted, Storage::Tree(rows)) = (self.kind, self.storage) else { return None };
        self.scores.map(|scores| Trees { seed: self.seed(), rows, scores })
    }

    /// The row of a stream that has this name, and the rest of its page.
    pub(crate) fn get_with_rest(&self, name: &[u8]) -> Option<(Row<'a>, Rows<'a>)> {
        let (config, wanted) = (self.config, Row::named(name));
        let (page, found) = match self.storage {
            Storage::Flat(rows) => (rows, PageView::flat(rows).find_name(config.layout, name)),
            Storage::Tree(root) => {
                let page = root.rows_at(config, config.seek_to(&wanted));
                (page.rows, page.find(config, &wanted))
            }
        };
        found.map(|(row, span)| (row, self.read(&page[span.end..])))
    }

    /// The scores that the index has for a member, and for others with the same hash.
    #[inline]
    fn indexed_scores(&self, scores: &'a Child, member: &[u8]) -> impl Iterator<Item = f64> {
        let (config, hash) = (self.scores_config(), hash(self.config.seed, member));
        let page = scores.rows_at(config, Seek::Hash(hash));
        let entries = page.rows_from(Layout::Scores, page.first_from_hash(config, hash));
        entries.take_while(move |entry| stored_hash(entry) == hash).map(|entry| entry.score)
    }

    /// The scores that a member of a sorted set may have. For a caller that searches its row anyway,
    /// they save the search with which [`View::get`] confirms one.
    #[inline]
    pub(crate) fn candidate_scores(&self, member: &[u8]) -> impl Iterator<Item = f64> {
        let unindexed = self.scores.is_none().then(|| self.get(member)).flatten();
        let indexed = self.scores.map(|scores| self.indexed_scores(scores, member));
        indexed.into_iter().flatten().chain(unindexed.map(|row| row.score))
    }

    /// The rank and the score of a member of a sorted set.
    #[must_use]
    pub fn rank_of(&self, member: &[u8]) -> Option<(u64, f64)> {
        self.candidate_scores(member).find_map(|score| {
            let row = Row::scored(member, score);
            let FoundPage { page, before, .. } = self.page(self.config.seek_to(&row)).0;
            let start = page.lower_bound(self.config, &row);
            let (found, _) = page.row_at(self.config.layout, start.offset)?;
            (found == row).then_some((before + start.rank as u64, found.score))
        })
    }

    /// The number of rows of a sorted set that precede this score and member, which need not exist.
    /// In a stream, the number that precede a name.
    #[must_use]
    pub fn rank(&self, score: f64, member: &[u8]) -> u64 {
        let row = Row { name: member, value: b"", score };
        let found = self.page(self.config.seek_to(&row)).0;
        found.before + found.page.lower_bound(self.config, &row).rank as u64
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
        let (view, (mut rows, mut next)) = (*self, self.page_rows_from(rank));
        std::iter::from_fn(
            #[inline(always)]
            move || {
                if rows.rest.is_empty() {
                    (rows, next) = view.page_rows_from(next?);
                }
                rows.next()
            },
        )
    }

    /// The rows from a rank to the end of its page, and the rank at which another page begins.
    fn page_rows_from(&self, rank: u64) -> (Rows<'a>, Option<u64>) {
        let ((found, first), layout) = (self.page(Seek::Rank(rank)), self.config.layout);
        let next = found.len.map(|len| found.before + len).filter(|next| *next < self.stored_len());
        (found.page.rows_from(layout, found.page.boundary(layout, first).offset), next)
    }

    /// The rows before this rank, in reverse order.
    pub fn rows_before(&self, rank: u64) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let (view, mut next) = (*self, rank);
        // Rows can only be decoded forwards, so this has the starts of those since the last mark.
        let mut starts: Vec<&[u8]> = Vec::new();
        std::iter::from_fn(move || {
            if starts.is_empty() {
                let (found, last) = view.page(Seek::Rank(next.checked_sub(1)?));
                let mark = found.page.mark_before(last);
                let mut rows = found.page.rows_from(view.config.layout, mark.offset);
                let count = (last + 1 - mark.rank).min(rows.rest.len());
                starts.reserve(count);
                starts.extend((0..count).map_while(|_| Some(rows.next_encoded()?.bytes)));
                next = found.before + mark.rank as u64;
            }
            view.read(starts.pop()?).next()
        })
    }

    /// Visits about `count` rows starting at `cursor`, which is 0 at first; a flat collection is
    /// visited in full. Returns the next cursor; 0 at the end. A row that exists throughout the
    /// scan is visited exactly once, regardless of concurrent edits.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(Row<'a>)) -> u64 {
        let Ok(from) = u32::try_from(cursor) else { return 0 };
        match (self.storage, self.scores) {
            (Storage::Tree(root), _) if self.config.order == Order::Hash && !root.is_page() => {
                let mut visited = 0;
                scan_by_hash(root, self.config, from, |row| {
                    if self.is_visible(&row) {
                        visit(row);
                        visited += 1;
                    }
                    visited >= count
                })
            }
            (Storage::Tree(_), Some(scores)) => self.scan_scores(scores, from, count, visit),
            _ => {
                let hash_of = |row: &Row<'_>| hash(self.config.seed, row.name);
                self.rows().filter(|row| from == 0 || hash_of(row) >= from).for_each(visit);
                0
            }
        }
    }

    /// Whether [`View::scan`] would examine far more than `count` members of a sorted set at its start,
    /// because they have the same score.
    #[must_use]
    pub fn has_many_ties(&self, count: usize) -> bool {
        let Some(scores) = self.scores.filter(|_| self.kind == Kind::Sorted) else { return false };
        let ties = self.ranks_of_score(scores.first(Layout::Scores).score);
        ties.end - ties.start > EXAMINED_PER_ROW_MAX * count as u64
    }

    fn ranks_of_score(&self, score: f64) -> Range<u64> {
        let start = self.rank(score, b"");
        match score.next_up() {
            above if above > score => start..self.rank(above, b"").max(start),
            _ => start..self.len(),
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
        let (mut runs, mut rows, mut examined) = (BTreeMap::new(), 0, 0);
        let next = scan_by_hash(scores, self.scores_config(), from, |entry| {
            rows += 1;
            runs.entry(score_sort_key(entry.score)).or_insert_with(|| {
                let ties = self.ranks_of_score(entry.score);
                examined += ties.end - ties.start;
                ties
            });
            rows >= count as u64 && examined <= EXAMINED_PER_ROW_MAX * rows
        });
        for run in runs.into_values() {
            for row in self.rows_from(run.start).take((run.end - run.start) as usize) {
                let hash = hash(self.config.seed, row.name);
                if hash >= from && (next == 0 || u64::from(hash) < next) {
                    visit(row);
                }
            }
        }
        next
    }
}

/// Rows of a sorted set that a scan may examine per row that it visits.
const EXAMINED_PER_ROW_MAX: u64 = 64;

/// Visits rows in the order of their hashes, starting at `from`, until `visit` has had enough.
/// Returns the hash at which to continue; 0 at the end.
fn scan_by_hash<'a>(
    root: &'a Child,
    config: TreeConfig,
    mut from: u32,
    mut visit: impl FnMut(Row<'a>) -> bool,
) -> u64 {
    let mut has_enough = false;
    loop {
        let (found, _) = root.page(config, Seek::Hash(from));
        for row in found.page.rows_from(config.layout, found.page.first_from_hash(config, from)) {
            // A cursor cannot separate rows with the same hash.
            let hash = config.hash_of(&row);
            if has_enough && hash > from {
                return hash.into();
            }
            (has_enough, from) = (visit(row), hash.max(from));
        }
        // Pages that another node has sent may be in any order.
        match found.next.filter(|next| *next > from) {
            Some(next) => from = next,
            None => return 0,
        }
    }
}
