//! Operations on the rows of a page or of a flat collection, and the bytes that they replace.

use core::ops::Range;

use super::PageView;
use crate::intset;
use crate::row::{EncodedRow, Layout, Row, Rows, expiry_prefix_len};
use crate::tree::{Order, TreeConfig};

/// The rank after the last row, which can be located without a scan.
pub(crate) const END: usize = usize::MAX;

/// One operation on a page.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PageOp<'a> {
    /// Replaces the row with the same name, or else inserts in order.
    Put(&'a EncodedRow<'a>),
    /// Replaces the matching row with an encoded one that has the same place in the order.
    Replace(&'a Row<'a>, &'a [u8]),
    /// Replaces the encoded expiry time of the matching field.
    SetExpiry(&'a Row<'a>, &'a [u8]),
    /// Removes the matching row.
    Remove(&'a Row<'a>),
    /// Inserts encoded list elements before this rank.
    Insert(usize, &'a [u8]),
    /// From this rank on, removes up to this many rows.
    Cut(usize, usize),
}

/// A replacement of bytes that begins at a row boundary.
#[derive(Clone, Debug)]
pub(crate) struct Splice<'a> {
    pub(crate) span: Range<usize>,
    pub(crate) bytes: &'a [u8],
    /// The change in the number of rows.
    pub(crate) added: isize,
}

impl<'a> PageOp<'a> {
    /// What the operation does to a page. `None` if its row is not there.
    pub(crate) fn splice(self, config: TreeConfig, page: PageView<'_>) -> Option<Splice<'a>> {
        let (span, bytes, added) = match self {
            Self::Put(new) => {
                let span = place_of(config, page, &new.row);
                (span.clone(), new.bytes, span.is_empty().into())
            }
            Self::Replace(old, new) => (page.find(config, old)?.1, new, 0),
            Self::SetExpiry(field, prefix) => {
                let start = page.find(config, field)?.1.start;
                (start..start + expiry_prefix_len(&page.rows[start..]), prefix, 0)
            }
            Self::Remove(old) => (page.find(config, old)?.1, &b""[..], -1),
            Self::Insert(rank, new) => {
                let at = if rank == END {
                    page.rows.len()
                } else {
                    page.boundary(config.layout, rank).offset
                };
                (at..at, new, Rows::of_strings(new).count() as isize)
            }
            Self::Cut(rank, count) => {
                let start = page.boundary(config.layout, rank);
                let end = page.skip(config.layout, start, count);
                (start.offset..end.offset, &b""[..], start.rank as isize - end.rank as isize)
            }
        };
        Some(Splice { span, bytes, added })
    }
}

impl Splice<'_> {
    /// The length of `len` bytes after the splice.
    pub(crate) fn len_after(&self, len: usize) -> usize {
        len - self.span.len() + self.bytes.len()
    }

    /// Applies it to the first `len` bytes of a buffer that is long enough for the result.
    pub(crate) fn apply(&self, buffer: &mut [u8], len: usize) {
        let end = self.span.start + self.bytes.len();
        if end != self.span.end && self.span.end < len {
            buffer.copy_within(self.span.end..len, end);
        }
        buffer[self.span.start..end].copy_from_slice(self.bytes);
    }
}

/// The row that `new` replaces, or else the empty range at which it belongs.
fn place_of(config: TreeConfig, page: PageView<'_>, new: &Row<'_>) -> Range<usize> {
    let offset = match (config.order, config.layout) {
        (Order::Name | Order::Score, _) => page.lower_bound(config, new).offset,
        (_, Layout::Scores) => page.first_from_hash(config, config.hash_of(new)),
        (_, layout) if config.is_intset && intset::is_integer(new.name) => {
            page.partition_point(layout, |it| intset::compare(it.name, new.name).is_lt()).offset
        }
        _ => match page.find(config, new) {
            Some((_, span)) => return span,
            None if page.marks.is_empty() => page.rows.len(),
            None => page.first_from_hash(config, config.hash_of(new)),
        },
    };
    let has_unique_names = matches!(config.layout, Layout::Named | Layout::Pairs);
    match page.row_at(config.layout, offset) {
        Some((old, span)) if has_unique_names && old.name == new.name => span,
        _ => offset..offset,
    }
}
