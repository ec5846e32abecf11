//! A page: a leaf of the tree, with its rows in one allocation.
//!
//! ```text
//! marks, if the page is searched in its order │ row │ row … │ spare capacity
//! ```
//!
//! Pages are copy-on-write: a snapshot of a collection shares its pages, and an edit copies only
//! the page that it touches.

mod marks;
mod op;
mod search;

use std::sync::Arc;

use self::marks::MARKS_LEN;
pub(crate) use self::op::{END, PageOp, Splice};
pub(crate) use self::search::PageView;
use crate::defragment::{ARC_HEADER_LEN, Allocation, Relocator, relocate, size_class};
use crate::row::{Layout, Rows};
use crate::tree::{Order, PAGE_LEN_MAX, TreeConfig};

/// A page shorter than 1/N of the maximum is merged with its neighbour.
const MERGE_SHARE: usize = 4;
/// A page of a hash may have this many fields even if that takes more than [`PAGE_LEN_MAX`], up to
/// [`LONG_PAGE_LEN_MAX`]. Otherwise each value of 1 KB would have a page, and a third of overhead.
const LONG_PAGE_ROWS: usize = 8;
const LONG_PAGE_LEN_MAX: usize = (8 << 10) - ARC_HEADER_LEN;

/// Encoded rows, with some spare capacity.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    marks_len: u32,
    rows_len: u32,
    buffer: Arc<[u8]>,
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
    /// The only page of a tree, with `count` rows. Those of a set or a hash stay in the order in
    /// which they were added.
    pub(crate) fn only(config: TreeConfig, rows: &[u8], count: u64) -> Self {
        let marks_len = if config.order == Order::Hash { 0 } else { marks_len_of(config) };
        let mut page = Self::concat(&[0; MARKS_LEN][..marks_len], [rows].into_iter());
        page.spread_marks(config, count);
        page
    }

    fn concat<'a>(marks: &[u8], parts: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let rows_len: usize = parts.clone().map(<[u8]>::len).sum();
        let capacity = capacity_for(marks.len() + rows_len);
        let mut buffer: Arc<[u8]> = core::iter::repeat_n(0, capacity).collect();
        let (bytes, mut used) = (Arc::make_mut(&mut buffer), marks.len());
        bytes[..used].copy_from_slice(marks);
        for part in parts {
            bytes[used..used + part.len()].copy_from_slice(part);
            used += part.len();
        }
        let rows_len = rows_len.try_into().expect("no collection is that long");
        Self { marks_len: marks.len() as u32, rows_len, buffer }
    }

    #[inline]
    pub(crate) fn view(&self) -> PageView<'_> {
        let (marks, rest) = self.buffer.split_at(self.marks_len as usize);
        PageView { rows: &rest[..self.rows_len as usize], marks: marks.as_chunks().0 }
    }

    #[inline]
    pub(crate) fn rows(&self) -> &[u8] {
        self.view().rows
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

    /// Where a splice changes the page.
    pub(crate) fn side_of(&self, splice: &Splice<'_>) -> Side {
        match &splice.span {
            span if span.end == self.rows_len as usize => Side::End,
            span if span.start == 0 => Side::Start,
            _ => Side::Middle,
        }
    }

    /// Applies a splice, after which there are `count` rows. Returns the pages that are split off,
    /// each with its number of rows.
    pub(crate) fn change(
        &mut self,
        config: TreeConfig,
        splice: &Splice<'_>,
        count: u64,
    ) -> Vec<(Self, u64)> {
        let side = self.side_of(splice);
        let len = self.marks_len as usize + splice.len_after(self.rows_len as usize);
        let overflows = len > config.page_len_max
            && count > 1
            && len > len_max_for(config, len - self.marks_len as usize, count as usize);
        let mut pages = if overflows && splice.added > 0 {
            let (before, after) = self.rows().split_at(splice.span.start);
            pages_of(config, &[before, splice.bytes, after], side)
        } else {
            self.splice(config, splice, count);
            if !overflows {
                return Vec::new();
            }
            pages_of(config, &[self.rows()], side)
        };
        *self = pages.remove(0).0;
        pages
    }

    fn splice(&mut self, config: TreeConfig, splice: &Splice<'_>, count: u64) {
        let Splice { span, bytes, .. } = splice;
        let (marks_len, old_len) = (self.marks_len as usize, self.rows_len as usize);
        let len = splice.len_after(old_len);
        let capacities = marks_len + len..=2 * capacity_for(marks_len + len);
        let buffer = match Arc::get_mut(&mut self.buffer) {
            Some(buffer) if capacities.contains(&buffer.len()) => {
                splice.apply(&mut buffer[marks_len..], old_len);
                self.rows_len = len as u32;
                buffer
            }
            _ => {
                let parts = [&self.rows()[..span.start], bytes, &self.rows()[span.end..]];
                *self = Self::concat(&self.buffer[..marks_len], parts.into_iter());
                Arc::make_mut(&mut self.buffer)
            }
        };
        if marks_len > 0 && len != old_len {
            let (marks, rows) = buffer.split_at_mut(marks_len);
            marks::follow(marks.as_chunks_mut().0, config, splice, (&rows[..len], count as usize));
        }
    }

    fn spread_marks(&mut self, config: TreeConfig, count: u64) {
        let (marks, rest) = Arc::make_mut(&mut self.buffer).split_at_mut(self.marks_len as usize);
        let rows = &rest[..self.rows_len as usize];
        marks::spread(marks.as_chunks_mut().0, config, rows, count as usize);
    }

    /// Whether the page is short enough to merge with its neighbour.
    pub(crate) fn is_small(&self) -> bool {
        (self.rows_len as usize) < PAGE_LEN_MAX / MERGE_SHARE
    }

    /// Appends the rows of the next page, if they fit with capacity to spare. Returns whether they
    /// did. `counts` are the numbers of rows of both.
    pub(crate) fn try_merge(&mut self, config: TreeConfig, next: &Self, counts: [u64; 2]) -> bool {
        let (end, bytes) = (self.rows_len as usize, next.rows());
        let fits = end + bytes.len() <= PAGE_LEN_MAX / 4 * 3;
        if fits {
            let splice = Splice { span: end..end, bytes, added: counts[1] as isize };
            self.splice(config, &splice, counts[0] + counts[1]);
        }
        fits
    }
}

/// Splits runs of rows into pages, each with its number of rows. If they overflowed one page
/// because of an insertion at one side, the pages at the other side are full.
pub(crate) fn pages_of(config: TreeConfig, runs: &[&[u8]], side: Side) -> Vec<(Page, u64)> {
    let (is_hashed, marks_len) = (config.order == Order::Hash, marks_len_of(config));
    let (mut rows, mut len) = (Vec::new(), 0);
    for run in runs {
        let mut rest = Rows { layout: config.layout, rest: run };
        while let Some(encoded) = rest.next_encoded() {
            rows.push((config.hash_of(&encoded.row), encoded.bytes));
            len += encoded.bytes.len();
        }
    }
    if is_hashed {
        rows.sort_by_key(|(hash, _)| *hash);
    }
    let len_max = len_max_for(config, len, rows.len()) - marks_len;
    let target_len = match side {
        _ if len <= len_max => len_max,
        _ if is_hashed => len.div_ceil(len.div_ceil(len_max / 4 * 3)),
        Side::Middle if len <= 2 * len_max => len / 2,
        _ => len_max,
    };
    let from_end = side == Side::Start && !is_hashed;
    if from_end {
        rows.reverse();
    }
    let (mut pages, mut rest) = (Vec::new(), &mut rows[..]);
    while !rest.is_empty() {
        let taken;
        (taken, rest) = rest.split_at_mut(rows_of_page(rest, (target_len, len_max), is_hashed));
        if from_end {
            taken.reverse();
        }
        let mut page = Page::concat(&[0; MARKS_LEN][..marks_len], taken.iter().map(|row| row.1));
        page.spread_marks(config, taken.len() as u64);
        pages.push((page, taken.len() as u64));
    }
    if from_end {
        pages.reverse();
    }
    pages
}

/// How many of these rows, each with its hash, make the next page: at least one.
fn rows_of_page(
    rows: &[(u32, &[u8])],
    (target_len, len_max): (usize, usize),
    is_hashed: bool,
) -> usize {
    let mut len = 0;
    let joins = |pair: &&[(u32, &[u8])]| {
        len += pair[0].1.len();
        // Rows with the same hash stay together, because a lookup searches only one page.
        len < target_len && len + pair[1].1.len() <= len_max || is_hashed && pair[0].0 == pair[1].0
    };
    1 + rows.windows(2).take_while(joins).count()
}

/// The longest page, including its marks, for rows of which `count` take `rows_len` bytes.
fn len_max_for(config: TreeConfig, rows_len: usize, count: usize) -> usize {
    if (config.order, config.layout) != (Order::Hash, Layout::Pairs) {
        return PAGE_LEN_MAX;
    }
    let row_len = rows_len.div_ceil(count.max(1));
    (MARKS_LEN + LONG_PAGE_ROWS * row_len).clamp(PAGE_LEN_MAX, LONG_PAGE_LEN_MAX)
}

/// A list is not searched, and the rows of an index have a fixed length, so neither has marks.
fn marks_len_of(config: TreeConfig) -> usize {
    if config.order == Order::Position || config.layout == Layout::Scores { 0 } else { MARKS_LEN }
}

/// The capacity of a page for `len` bytes, rounded up to fill the allocator's size class.
fn capacity_for(len: usize) -> usize {
    size_class(len + ARC_HEADER_LEN) - ARC_HEADER_LEN
}
