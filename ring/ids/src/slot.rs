//! Hash slots.

use crate::number::id;
use crate::range::id_range;

/// Number of slots in a cluster, as in Redis Cluster.
pub const SLOT_COUNT: usize = 16384;

id! {
    /// A hash slot: the unit of sharding, locking and versioning.
    Slot
}

id_range! {
    /// Adjacent slots.
    SlotRange of Slot
}

impl Slot {
    /// The lowest slot.
    pub const FIRST: Self = Self(0);
    /// The highest slot.
    pub const LAST: Self = Self::from_index(SLOT_COUNT - 1);
    /// The bound after the highest slot. No key has it.
    pub const END: Self = Self::from_index(SLOT_COUNT);

    /// The slot with a number from outside, if there is one.
    #[inline]
    #[must_use]
    pub fn checked(number: u16) -> Option<Self> {
        Some(Self(number)).filter(|slot| slot.is_valid())
    }

    /// The slot in the low bits of a hash or of a packed word.
    #[inline(always)]
    #[must_use]
    pub const fn from_low_bits(bits: u64) -> Self {
        Self((bits % SLOT_COUNT as u64) as u16)
    }

    /// All slots in ascending order.
    #[inline]
    pub fn all() -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        SlotRange::ALL.iter()
    }

    /// Whether it is below [`Slot::END`].
    #[inline(always)]
    #[must_use]
    pub const fn is_valid(self) -> bool {
        self.index() < SLOT_COUNT
    }

    /// The slot after it, or [`Slot::END`].
    #[inline]
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl SlotRange {
    /// All slots.
    pub const ALL: Self = Self::new(Slot::FIRST, Slot::END);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_from_outside_are_checked() {
        assert_eq!(Slot::checked(16_383), Some(Slot::LAST));
        assert_eq!(Slot::checked(16_384), None);
        assert_eq!(Slot::from_low_bits(u64::MAX), Slot::LAST);
    }

    #[test]
    fn a_range_excludes_its_end() {
        let range = SlotRange::with_len(Slot::new(7), 2);
        assert!(range.iter().eq([7, 8].map(Slot::new)));
        assert_eq!(
            [6, 7, 8, 9].map(|number| range.contains(Slot::new(number))),
            [false, true, true, false]
        );
        assert!(SlotRange::new(range.end, range.start).is_empty());
    }

    #[test]
    fn prints_as_its_number() {
        assert_eq!(format!("{0:>3} {0:?} {1:?}", Slot::new(7), SlotRange::ALL), "  7 7 0..16384");
    }
}
