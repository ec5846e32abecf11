//! Positions in the node-wide serial order.

use std::cmp::Ordering;

/// Bits of a position that number the commands of one batch.
const OFFSET_BITS: u32 = 24;

/// A place in the node-wide serial order: `batch number:40 | offset:24`.
///
/// Positions wrap around. The order is total among those less than half the range apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position(u64);

impl Position {
    /// The first position of the batch with this number.
    #[inline]
    #[must_use]
    pub fn first_of(number: u64) -> Self {
        Self(number << OFFSET_BITS)
    }

    /// The position `offset` places later.
    #[inline]
    #[must_use]
    pub fn plus(self, offset: u32) -> Self {
        Self(self.0.wrapping_add(offset.into()))
    }

    /// The position as an integer, for tables that must be zero-initialised.
    #[inline]
    pub(crate) fn to_bits(self) -> u64 {
        self.0
    }
}

impl Ord for Position {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.wrapping_sub(other.0).cast_signed().cmp(&0)
    }
}

impl PartialOrd for Position {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_ordered_by_batch_then_offset_across_wraparound() {
        for number in [0, 7, (1 << 39) - 1, (1 << 40) - 1, u64::MAX] {
            let (first, next) =
                (Position::first_of(number), Position::first_of(number.wrapping_add(1)));
            let last = first.plus((1 << OFFSET_BITS) - 1);
            assert!(first < first.plus(1) && first.plus(1) < last && last < next, "{number}");
            assert_eq!(last.plus(1), next);
        }
    }
}
