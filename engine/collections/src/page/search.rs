//! Searches in the rows of a page or of a flat collection.

use core::hint::select_unpredictable;
use core::ops::Range;

use super::marks::{Boundary, Mark, hash_at};
use crate::row::{Layout, Row, Rows, SCORES_ROW_LEN, names_equal};
use crate::tree::{Order, PAGE_LEN_MAX, TreeConfig, compare, first_word, interpolate};

/// Encoded rows, with their marks if they have any. Rows of a set or a hash are sorted by hash
/// exactly if they do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageView<'a> {
    pub(crate) rows: &'a [u8],
    pub(super) marks: &'a [Mark],
}

/// A row with its byte range.
pub(crate) type FoundRow<'a> = (Row<'a>, Range<usize>);

impl<'a> PageView<'a> {
    /// The rows of a flat collection.
    pub(crate) fn flat(rows: &'a [u8]) -> Self {
        Self { rows, marks: &[] }
    }

    /// The rows from a byte offset on.
    #[inline]
    pub(crate) fn rows_from(self, layout: Layout, offset: usize) -> Rows<'a> {
        Rows { layout, rest: &self.rows[offset..] }
    }

    /// The last mark at or before a rank, or else the start.
    #[inline]
    pub(crate) fn mark_before(self, rank: usize) -> Boundary {
        let mut marks = self.marks.iter().rev().map(Boundary::of);
        marks.find(|mark| mark.rank <= rank).unwrap_or_default()
    }

    /// The start of the row with this rank, or the end.
    #[inline]
    pub(crate) fn boundary(self, layout: Layout, rank: usize) -> Boundary {
        let mark = self.mark_before(rank);
        self.skip(layout, mark, rank - mark.rank)
    }

    /// The boundary `count` rows further on, or the end.
    pub(crate) fn skip(self, layout: Layout, from: Boundary, count: usize) -> Boundary {
        let mut rows = self.rows_from(layout, from.offset);
        let rank = from.rank + rows.advance(count);
        Boundary { offset: self.rows.len() - rows.rest.len(), rank }
    }

    /// The row that begins at a byte offset.
    #[inline(always)]
    pub(crate) fn row_at(self, layout: Layout, offset: usize) -> Option<FoundRow<'a>> {
        let (row, rest) = Row::take(layout, &self.rows[offset..])?;
        Some((row, offset..self.rows.len() - rest.len()))
    }

    /// The row that matches `row`: by name in a set, a hash or a stream, otherwise by name and
    /// score.
    #[inline(always)]
    pub(crate) fn find(self, config: TreeConfig, row: &Row<'_>) -> Option<FoundRow<'a>> {
        match (config.order, config.layout) {
            (Order::Hash, Layout::Scores) => {
                let start = self.first_score_from(config.hash_of(row));
                let offsets = (start..self.rows.len()).step_by(SCORES_ROW_LEN);
                let rows = offsets.map_while(|offset| self.row_at(Layout::Scores, offset));
                rows.take_while(|it| it.0.name == row.name).find(|it| it.0.score == row.score)
            }
            (Order::Hash | Order::Position, layout) => {
                self.find_name_in(layout, self.span_of_hash(config.hash_of(row)), row.name)
            }
            (order, layout) => {
                let found = self.row_at(layout, self.lower_bound(config, row).offset);
                found.filter(|(other, _)| compare(order, other, row).is_eq())
            }
        }
    }

    /// The first row with this name, whatever the order.
    pub(crate) fn find_name(self, layout: Layout, name: &[u8]) -> Option<FoundRow<'a>> {
        self.find_name_in(layout, 0..self.rows.len(), name)
    }

    /// The start of the first row that is not before `row`, in the order of scores or of names.
    pub(crate) fn lower_bound(self, config: TreeConfig, row: &Row<'_>) -> Boundary {
        let by_score = is_before(row);
        match config.layout {
            Layout::Scores => {
                let entries = self.rows.as_chunks::<SCORES_ROW_LEN>().0;
                let rank = entries.partition_point(|entry| {
                    Row::take(Layout::Scores, entry).is_some_and(|(other, _)| by_score(&other))
                });
                Boundary { offset: rank * SCORES_ROW_LEN, rank }
            }
            Layout::Scored => self.partition_point(Layout::Scored, by_score),
            layout => self.partition_point(layout, |it| compare(Order::Name, it, row).is_lt()),
        }
    }

    /// The rows of a sorted set between the two marks that enclose `row`.
    #[inline]
    pub(crate) fn part_around(self, row: &Row<'_>) -> Self {
        let (offset, precedes) = (|mark| Boundary::of(mark).offset, is_before(row));
        let is_passed = |mark: &&'a Mark| {
            let first = self.row_at(Layout::Scored, offset(mark));
            first.is_some_and(|(first, _)| precedes(&first) || names_equal(first.name, row.name))
        };
        let (passed, ahead) = self.marks.split_at(self.marks.iter().take_while(is_passed).count());
        let end = ahead.first().map_or(self.rows.len(), offset);
        Self::flat(&self.rows[passed.last().map(offset).unwrap_or_default()..end])
    }

    /// Loads the marks, and the rows that they point to, into the CPU cache.
    #[inline]
    pub(crate) fn prefetch_marks(self) {
        let firsts = self.marks.iter().filter_map(|mark| self.rows.get(Boundary::of(mark).offset));
        core::hint::black_box(firsts.fold(0, |all, byte| all | byte));
    }

    /// Loads the first and the last row into the CPU cache.
    #[inline]
    pub(crate) fn prefetch_ends(self) {
        core::hint::black_box(
            self.rows.first().zip(self.rows.last()).map(|(one, other)| one | other),
        );
    }

    /// Loads the rows into the CPU cache.
    #[inline]
    pub(crate) fn prefetch_rows(self) {
        prefetch(self.rows);
    }

    /// The offset of the first row with this or a higher hash, in a page that is sorted by hash.
    pub(crate) fn first_from_hash(self, config: TreeConfig, hash: u32) -> usize {
        match config.layout {
            Layout::Scores => self.first_score_from(hash),
            layout => {
                let mut rows = self.rows_from(layout, self.span_of_hash(hash).start);
                rows.advance_while(|row| config.hash_of(row) < hash);
                self.rows.len() - rows.rest.len()
            }
        }
    }

    fn first_score_from(self, hash: u32) -> usize {
        let entries = self.rows.as_chunks::<SCORES_ROW_LEN>().0;
        let hash_at = |at: usize| {
            let [a, b, c, d, ..] = entries[at];
            u32::from_le_bytes([a, b, c, d])
        };
        let Some(last) = entries.len().checked_sub(1) else { return 0 };
        // Hashes are uniform, so interpolation is off by a few entries only.
        let mut at = interpolate(hash, hash_at(0)..=hash_at(last), last);
        while at > 0 && hash_at(at - 1) >= hash {
            at -= 1;
        }
        while at <= last && hash_at(at) < hash {
            at += 1;
        }
        at * SCORES_ROW_LEN
    }

    /// The start of the first row for which `is_before` is false.
    #[inline(always)]
    pub(super) fn partition_point(
        self,
        layout: Layout,
        is_before: impl Fn(&Row<'a>) -> bool,
    ) -> Boundary {
        prefetch(self.rows);
        let is_passed =
            |at: &Boundary| self.row_at(layout, at.offset).is_some_and(|it| is_before(&it.0));
        let start = self.marks.iter().map(Boundary::of).rfind(is_passed).unwrap_or_default();
        let mut rows = self.rows_from(layout, start.offset);
        let rank = start.rank + rows.advance_while(is_before);
        Boundary { offset: self.rows.len() - rows.rest.len(), rank }
    }

    /// A byte range that has all rows with this hash.
    #[inline(always)]
    fn span_of_hash(self, hash: u32) -> Range<usize> {
        let mut span = 0..self.rows.len();
        for (early, late) in self.marks.iter().zip(self.marks.iter().rev()) {
            span.start =
                select_unpredictable(hash_at(early) < hash, Boundary::of(early).offset, span.start);
            span.end =
                select_unpredictable(hash_at(late) > hash, Boundary::of(late).offset, span.end);
        }
        // Rows that another node has sent may be in any order.
        span.end = span.end.max(span.start);
        prefetch(&self.rows[span.clone()]);
        span
    }

    #[inline(always)]
    fn find_name_in(self, layout: Layout, span: Range<usize>, name: &[u8]) -> Option<FoundRow<'a>> {
        let mut rows = Rows { layout, rest: &self.rows[span.clone()] };
        rows.advance_while(
            #[inline(always)]
            |row| !names_equal(row.name, name),
        );
        let start = span.end - rows.rest.len();
        rows.next().map(|row| (row, start..span.end - rows.rest.len()))
    }
}

/// Tests whether rows of a sorted set precede `row`. Among equal scores it is faster than [`compare`].
#[inline(always)]
fn is_before(row: &Row<'_>) -> impl Fn(&Row<'_>) -> bool {
    let word = first_word(row.name);
    move |other| match other.score == row.score {
        false => other.score < row.score,
        true if first_word(other.name) != word => first_word(other.name) < word,
        true => other.name < row.name,
    }
}

/// Reads one byte of each cache line, because a search would take its cache misses serially.
#[inline(always)]
fn prefetch(bytes: &[u8]) {
    let lines = bytes[..bytes.len().min(PAGE_LEN_MAX)].as_chunks::<64>().0;
    core::hint::black_box(lines.iter().fold(0, |all, line| all | line[63]));
}
