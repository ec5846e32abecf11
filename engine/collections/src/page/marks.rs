//! A sparse index of a sorted page.
//!
//! Rows have variable lengths, so they can only be decoded one after the other. Marks are row
//! boundaries at which a search can begin. They take 1.6 % of a page, where an offset for every row
//! would take a tenth.

use core::ops::Range;

use crate::row::Rows;

const MARK_COUNT: usize = 8;
/// Length of the marks at the start of a page.
pub(super) const MARKS_LEN: usize = MARK_COUNT * size_of::<Mark>();
/// The marks are spread again when two of them are this many rows more than twice the mean apart.
const SLACK_ROWS: usize = 4;

/// An encoded [`Boundary`]. The marks of a page ascend, and may coincide or be at its end.
pub(super) type Mark = [u8; 4];

/// The start of a row, or the end of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub(crate) offset: usize,
    pub(crate) rank: usize,
}

impl Boundary {
    #[inline]
    pub(super) fn of([a, b, c, d]: Mark) -> Self {
        Self { offset: u16::from_le_bytes([a, b]).into(), rank: u16::from_le_bytes([c, d]).into() }
    }

    /// `None` behind a very long row.
    #[inline]
    fn to_mark(self) -> Option<Mark> {
        let [a, b] = u16::try_from(self.offset).ok()?.to_le_bytes();
        let [c, d] = (self.rank as u16).to_le_bytes();
        Some([a, b, c, d])
    }
}

/// Spreads the marks evenly over `count` rows.
pub(super) fn spread(marks: &mut [Mark], mut rows: Rows<'_>, count: usize) {
    let (len, mut rank, mut previous) = (rows.rest.len(), 0, Mark::default());
    for (mark, number) in marks.iter_mut().zip(1..) {
        rank += rows.by_ref().take(count * number / (MARK_COUNT + 1) - rank).count();
        previous = Boundary { offset: len - rows.rest.len(), rank }.to_mark().unwrap_or(previous);
        *mark = previous;
    }
}

/// Follows an edit that has replaced `span` by `len` bytes, and has added `added` rows.
#[inline]
pub(super) fn shift(marks: &mut [Mark], span: &Range<usize>, len: usize, added: isize) {
    let mut previous = Mark::default();
    for mark in marks {
        let Boundary { offset, rank } = Boundary::of(*mark);
        if offset > span.start {
            let behind = offset.checked_sub(span.end).map(|behind| Boundary {
                offset: span.start + len + behind,
                rank: rank.wrapping_add_signed(added),
            });
            *mark = behind.and_then(Boundary::to_mark).unwrap_or(previous);
        }
        previous = *mark;
    }
}

/// Whether edits have left too many of `count` rows between two marks.
#[inline]
pub(super) fn are_uneven(marks: &[Mark], count: usize) -> bool {
    let (gap_max, mut previous) = (2 * count / (MARK_COUNT + 1) + SLACK_ROWS, 0);
    let mut is_far = |rank: usize| rank - core::mem::replace(&mut previous, rank) > gap_max;
    marks.iter().any(|mark| is_far(Boundary::of(*mark).rank)) || is_far(count)
}
