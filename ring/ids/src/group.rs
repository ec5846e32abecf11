//! Replication groups.

use crate::number::id;
use crate::slot::{SLOT_COUNT, Slot, SlotRange};

/// The size of a replication group: adjacent slots that share a replica set, a primary and one
/// sequence of effects.
pub const SLOTS_PER_GROUP: usize = if cfg!(feature = "few-groups") { 256 } else { 32 };
/// Number of groups.
pub const GROUP_COUNT: usize = SLOT_COUNT / SLOTS_PER_GROUP;

id! {
    /// A replication group.
    GroupId
}

impl GroupId {
    /// The lowest group.
    pub const FIRST: Self = Self(0);

    /// All groups in ascending order.
    #[inline]
    pub fn all() -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        (0..GROUP_COUNT as u16).map(Self)
    }

    /// Whether it is one of the [`GROUP_COUNT`] groups.
    #[inline]
    #[must_use]
    pub const fn is_valid(self) -> bool {
        self.index() < GROUP_COUNT
    }

    /// Its lowest slot.
    #[inline]
    #[must_use]
    pub const fn first_slot(self) -> Slot {
        Slot::new(self.0 * SLOTS_PER_GROUP as u16)
    }

    /// Its highest slot.
    #[inline]
    #[must_use]
    pub const fn last_slot(self) -> Slot {
        Slot::new(self.first_slot().number() + (SLOTS_PER_GROUP as u16 - 1))
    }

    /// Its slots.
    #[inline]
    #[must_use]
    pub const fn slots(self) -> SlotRange {
        SlotRange::with_len(self.first_slot(), SLOTS_PER_GROUP as u16)
    }
}

impl Slot {
    /// Its replication group.
    #[inline(always)]
    #[must_use]
    pub const fn group(self) -> GroupId {
        GroupId(self.number() / SLOTS_PER_GROUP as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_divide_the_slots() {
        assert!(GroupId::all().flat_map(|group| group.slots().iter()).eq(Slot::all()));
        assert!(Slot::all().all(|slot| slot.group().slots().contains(slot)));
        assert!(Slot::LAST.group().is_valid() && !Slot::END.group().is_valid());
    }
}
