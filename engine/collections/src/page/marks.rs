//! A sparse index of a sorted page.
//!
//! Rows have variable lengths, so they can only be decoded one after the other. Marks are row
//! boundaries at which a search can begin. They take 1.6 % of a page, where an offset for every row
//! would take a tenth.

use super::Splice;
use crate::row::{Row, Rows};
use crate::tree::TreeConfig;

const MARK_COUNT: usize = 4;
/// Length of the marks at the start of a page.
pub(super) const MARKS_LEN: usize = MARK_COUNT * size_of::<Mark>();
/// The marks are spread again when two of them are this many rows more than twice the mean apart.
const SLACK_ROWS: usize = 4;

/// `offset:16 │ rank:16 │ hash of the row there:32`. The marks of a page ascend, and may coincide.
/// One at the end has the highest hash.
pub(super) type Mark = [u8; 8];

/// The start of a row, or the end of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub(crate) offset: usize,
    pub(crate) rank: usize,
}

impl Boundary {
    #[inline]
    pub(super) fn of(mark: &Mark) -> Self {
        let word = u64::from_le_bytes(*mark);
        Self { offset: (word as u16).into(), rank: ((word >> 16) as u16).into() }
    }

    /// `None` behind a very long row.
    #[inline]
    fn to_mark(self, hash: u32) -> Option<Mark> {
        let offset = u64::from(u16::try_from(self.offset).ok()?);
        Some((offset | (self.rank as u64) << 16 | u64::from(hash) << 32).to_le_bytes())
    }
}

/// What [`TreeConfig::hash_of`] gives for the row at a mark.
#[inline]
pub(super) fn hash_at(mark: &Mark) -> u32 {
    (u64::from_le_bytes(*mark) >> 32) as u32
}

/// Spreads the marks evenly over `count` rows.
pub(super) fn spread(marks: &mut [Mark], config: TreeConfig, bytes: &[u8], count: usize) {
    let mut rows = Rows { layout: config.layout, rest: bytes };
    let (mut at, mut previous) = (Boundary::default(), Mark::default());
    for (mark, number) in marks.iter_mut().zip(1..) {
        at.rank += rows.advance(count * number / (MARK_COUNT + 1) - at.rank);
        at.offset = bytes.len() - rows.rest.len();
        previous = at.to_mark(first_hash(config, rows.rest)).unwrap_or(previous);
        *mark = previous;
    }
}

/// Follows a splice that has resulted in these `count` rows.
pub(super) fn follow(
    marks: &mut [Mark],
    config: TreeConfig,
    Splice { span, bytes: inserted, added }: &Splice<'_>,
    (bytes, count): (&[u8], usize),
) {
    let (gap_max, mut previous_rank) = (2 * count / (MARK_COUNT + 1) + SLACK_ROWS, 0);
    let follow_one = |mark: &mut Mark| {
        let mut at = Boundary::of(mark);
        if at.offset == span.start {
            *mark = at.to_mark(first_hash(config, &bytes[at.offset..]))?;
        } else if at.offset > span.start {
            at.offset = span.start + inserted.len() + at.offset.checked_sub(span.end)?;
            at.rank = at.rank.wrapping_add_signed(*added);
            *mark = at.to_mark(hash_at(mark))?;
        }
        (at.rank - core::mem::replace(&mut previous_rank, at.rank) <= gap_max).then_some(())
    };
    if marks.iter_mut().try_for_each(follow_one).is_none() || count - previous_rank > gap_max {
        spread(marks, config, bytes, count);
    }
}

fn first_hash(config: TreeConfig, bytes: &[u8]) -> u32 {
    Row::take(config.layout, bytes).map_or(u32::MAX, |(row, _)| config.hash_of(&row))
}
