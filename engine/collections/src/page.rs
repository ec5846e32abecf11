//! A page: a leaf of the tree, with its rows in one allocation.
//!
//! Pages are copy-on-write: a snapshot of a collection shares its pages, and an edit copies only
//! the page that it touches.

use core::ops::Range;
use std::sync::Arc;

use crate::defragment::{ARC_HEADER_LEN, Allocation, Relocator, relocate, size_class};
use crate::intset;
use crate::row::{Layout, Row, Rows, SCORES_ROW_LEN, names_equal};
use crate::tree::{Order, PAGE_LEN_MAX, TreeConfig, compare, stored_hash};

/// A page shorter than 1/N of the maximum is merged with its neighbour.
const MERGE_SHARE: usize = 4;

/// The rank after the last row, which can be located without a scan.
pub(crate) const END: usize = usize::MAX;

/// Encoded rows, with some spare capacity.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    used: usize,
    buffer: Arc<[u8]>,
}

/// One operation on a page.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PageOp<'a> {
    /// Replaces the row with the same name, or else inserts in order.
    Put(Row<'a>),
    /// Replaces an existing row with another.
    Replace(Row<'a>, Row<'a>),
    /// Removes the matching row.
    Remove(Row<'a>),
    /// Inserts a row before this rank.
    Insert(usize, Row<'a>),
    /// Removes the rows in this range of ranks.
    Cut(usize, usize),
}

/// Where a page was changed. A page that grows at its start or end is split there, so that the
/// other part stays full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Start,
    Middle,
    End,
}

impl Page {
    pub(crate) fn of(rows: &[u8]) -> Self {
        Self::concat(&[rows])
    }

    fn concat(slices: &[&[u8]]) -> Self {
        let len = slices.iter().map(|slice| slice.len()).sum();
        let mut buffer: Arc<[u8]> = core::iter::repeat_n(0, capacity_for(len)).collect();
        let (bytes, mut used) = (Arc::make_mut(&mut buffer), 0);
        for slice in slices {
            bytes[used..used + slice.len()].copy_from_slice(slice);
            used += slice.len();
        }
        Self { used, buffer }
    }

    #[inline]
    pub(crate) fn rows(&self) -> &[u8] {
        &self.buffer[..self.used]
    }

    pub(crate) fn memory(&self) -> usize {
        ARC_HEADER_LEN + self.buffer.len()
    }

    /// Moves the page if the relocator selects it and it is not shared.
    pub(crate) fn defragment(&mut self, relocator: &mut impl Relocator) {
        let copy = |buffer: &mut Arc<[u8]>| match Arc::strong_count(buffer) {
            1 => Arc::from(&**buffer),
            _ => Arc::clone(buffer),
        };
        relocate(&mut self.buffer, Allocation::of_arc, copy, relocator);
    }

    /// Replaces a byte range of the encoded rows.
    fn splice(&mut self, span: Range<usize>, replacement: &[u8]) {
        let used = self.used;
        let (end, len) = (span.start + replacement.len(), used - span.len() + replacement.len());
        let capacity = capacity_for(len);
        if let Some(buffer) = Arc::get_mut(&mut self.buffer)
            && len <= buffer.len()
            && buffer.len() <= 2 * capacity
        {
            if end != span.end {
                buffer.copy_within(span.end..used, end);
            }
            buffer[span.start..end].copy_from_slice(replacement);
        } else {
            *self = Self::concat(&[
                &self.buffer[..span.start],
                replacement,
                &self.buffer[span.end..used],
            ]);
        }
        self.used = len;
    }

    /// Applies an operation. Returns the change in the number of rows, and where the page was
    /// changed.
    pub(crate) fn change(&mut self, config: TreeConfig, op: &PageOp<'_>) -> (i64, Side) {
        let layout = config.layout;
        let mut row = Vec::new();
        let (span, rows) = match op {
            PageOp::Put(new) => {
                new.push(layout, &mut row);
                match position_for(config, self.rows(), new) {
                    (span, true) => (span, 0),
                    (span, false) => (span, 1),
                }
            }
            PageOp::Replace(old, new) => {
                new.push(layout, &mut row);
                let Some(span) = find(layout, self.rows(), old) else { return (0, Side::Middle) };
                (span, 0)
            }
            PageOp::Insert(at, new) => {
                new.push(layout, &mut row);
                let at = offset_of(layout, self.rows(), *at);
                (at..at, 1)
            }
            PageOp::Remove(old) => match find(layout, self.rows(), old) {
                Some(span) => (span, -1),
                None => return (0, Side::Middle),
            },
            PageOp::Cut(from, until) => {
                let span =
                    offset_of(layout, self.rows(), *from)..offset_of(layout, self.rows(), *until);
                (span, *from as i64 - *until as i64)
            }
        };
        let side = match () {
            () if span.end == self.used => Side::End,
            () if span.start == 0 => Side::Start,
            () => Side::Middle,
        };
        self.splice(span, &row);
        (rows, side)
    }

    /// Whether the page is short enough to merge with its neighbour.
    pub(crate) fn is_small(&self) -> bool {
        self.used < PAGE_LEN_MAX / MERGE_SHARE
    }

    /// Appends the rows of the next page, if they fit with capacity to spare. Returns whether they
    /// did.
    pub(crate) fn try_merge(&mut self, next: &Self) -> bool {
        let fits = self.used + next.used <= PAGE_LEN_MAX / 4 * 3;
        if fits {
            self.splice(self.used..self.used, next.rows());
        }
        fits
    }
}

/// Splits rows into pages, each with its number of rows. If they overflowed one page because of an
/// insertion at one side, the pages at the other side are full.
pub(crate) fn pages_of(config: TreeConfig, bytes: &[u8], side: Side) -> Vec<(Page, u64)> {
    let is_hashed = config.order == Order::Hash;
    let (mut rows, mut rest) = (Vec::new(), Rows { layout: config.layout, rest: bytes });
    while let before = rest.rest
        && let Some(row) = rest.next()
    {
        rows.push((config.hash_of(&row), &before[..before.len() - rest.rest.len()]));
    }
    let len_max = PAGE_LEN_MAX;
    if is_hashed {
        rows.sort_by_key(|(hash, _)| *hash);
    }
    let target_len = match side {
        _ if bytes.len() <= len_max => len_max,
        _ if is_hashed => bytes.len().div_ceil(bytes.len().div_ceil(len_max / 4 * 3)),
        Side::Middle if bytes.len() <= 2 * len_max => bytes.len() / 2,
        _ => len_max,
    };
    let from_end = side == Side::Start && !is_hashed;
    if from_end {
        rows.reverse();
    }
    let mut pages: Vec<(Vec<&[u8]>, usize)> = Vec::new();
    let mut last = None;
    for (hash, row) in rows {
        match pages.last_mut() {
            // Rows with the same hash stay together, because a lookup searches only one page.
            Some((page_rows, len))
                if *len + row.len() <= target_len || is_hashed && last == Some(hash) =>
            {
                page_rows.push(row);
                *len += row.len();
            }
            _ => pages.push((vec![row], row.len())),
        }
        last = Some(hash);
    }
    if from_end {
        pages.reverse();
        pages.iter_mut().for_each(|(page_rows, _)| page_rows.reverse());
    }
    pages
        .into_iter()
        .map(|(page_rows, _)| (Page::of(&page_rows.concat()), page_rows.len() as u64))
        .collect()
}

/// The capacity of a page for `len` bytes, rounded up to fill the allocator's size class.
fn capacity_for(len: usize) -> usize {
    size_class(len + ARC_HEADER_LEN) - ARC_HEADER_LEN
}

/// The byte range at which a row belongs, and whether it replaces a row with the same name.
fn position_for(config: TreeConfig, rows: &[u8], new: &Row<'_>) -> (Range<usize>, bool) {
    let end = rows.len()..rows.len();
    match (config.order, config.layout) {
        (Order::Name | Order::Score, layout) => {
            let is_from = |other: &Row<'_>| compare(config.order, other, new).is_ge();
            match seek(layout, rows, is_from) {
                Some((old, span)) if layout == Layout::Pairs && old.name == new.name => {
                    (span, true)
                }
                Some((_, span)) => (span.start..span.start, false),
                None => (end, false),
            }
        }
        (_, Layout::Scores) => (end, false),
        (_, layout) if config.is_intset && intset::is_integer(new.name) => {
            match seek(layout, rows, |other| intset::compare(other.name, new.name).is_ge()) {
                Some((old, span)) if old.name == new.name => (span, true),
                Some((_, span)) => (span.start..span.start, false),
                None => (end, false),
            }
        }
        (_, layout) => find(layout, rows, new).map_or((end, false), |span| (span, true)),
    }
}

/// How many rows of a sorted set or a stream come before `row`.
pub(crate) fn count_before(config: TreeConfig, bytes: &[u8], row: &Row<'_>) -> u64 {
    let mut before = 0;
    seek(config.layout, bytes, |other| {
        let is_before = compare(config.order, other, row).is_lt();
        before += u64::from(is_before);
        !is_before
    });
    before
}

/// The byte range of the row that matches `row`: by name in a set or a hash, otherwise by name and
/// score.
pub(crate) fn find(layout: Layout, bytes: &[u8], row: &Row<'_>) -> Option<Range<usize>> {
    let is_named = |other: &Row<'_>| names_equal(other.name, row.name);
    let found = match layout {
        Layout::Named | Layout::Pairs => seek(layout, bytes, is_named),
        Layout::Scored => seek(layout, bytes, |it| it.score == row.score && is_named(it)),
        Layout::Scores => scores_of(stored_hash(row), bytes).find(|(it, _)| it.score == row.score),
    };
    found.map(|(_, span)| span)
}

/// The entries of a secondary index page that have this member or field hash, with their byte
/// ranges. They have a fixed length, which makes the search faster than for other rows.
pub(crate) fn scores_of(hash: u32, bytes: &[u8]) -> impl Iterator<Item = (Row<'_>, Range<usize>)> {
    let rows = prefetched(bytes).as_chunks::<SCORES_ROW_LEN>().0.iter().enumerate();
    rows.filter(move |(_, row)| row[..4] == hash.to_le_bytes()).filter_map(|(at, row)| {
        Some((Row::take(Layout::Scores, row)?.0, at * SCORES_ROW_LEN..(at + 1) * SCORES_ROW_LEN))
    })
}

/// The first row that satisfies `is_match`, and its byte range.
#[inline(always)]
fn seek<'a>(
    layout: Layout,
    bytes: &'a [u8],
    mut is_match: impl FnMut(&Row<'a>) -> bool,
) -> Option<(Row<'a>, Range<usize>)> {
    let mut rows = Rows { layout, rest: prefetched(bytes) };
    loop {
        let at = bytes.len() - rows.rest.len();
        let row = rows.next()?;
        if is_match(&row) {
            return Some((row, at..bytes.len() - rows.rest.len()));
        }
    }
}

/// Reads one byte of each cache line. Rows have variable lengths, so a search would otherwise take
/// its cache misses serially.
///
/// This cuts a lookup among a million fields by 25 %, though not in sorted sets. Prefetching the
/// pages of a whole batch gains nothing more.
#[inline(always)]
fn prefetched(bytes: &[u8]) -> &[u8] {
    let lines = bytes[..bytes.len().min(PAGE_LEN_MAX)].as_chunks::<64>().0;
    core::hint::black_box(lines.iter().fold(0, |all, line| all | line[63]));
    bytes
}

/// The byte offset of the row with this rank.
fn offset_of(layout: Layout, bytes: &[u8], rank: usize) -> usize {
    if rank == END {
        return bytes.len();
    }
    let mut rows = Rows { layout, rest: bytes };
    for _ in 0..rank {
        if rows.next().is_none() {
            break;
        }
    }
    bytes.len() - rows.rest.len()
}
