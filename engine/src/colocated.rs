//! Keys that are in the slot of their database instead of their own.
//!
//! The caller decides that, and effects carry the slot, so files and replicas need no setting. A record
//! does not have its slot. For a physical database that has had such keys, the index is asked for it.

use velodrome_ids::Slot;

use crate::change::Effects;
use crate::engine::Engine;
use crate::key::Key;
use crate::limits::{DATABASES_MAX, SLOT_COUNT};
use crate::memory::Address;

const STRIDE: u16 = (SLOT_COUNT / DATABASES_MAX) as u16;

/// Whether a slot may have any key. There is one for each database.
#[inline]
#[must_use]
pub const fn is_database_slot(slot: Slot) -> bool {
    slot.number() % STRIDE == STRIDE - 1
}

impl<E: Effects> Engine<E> {
    /// The key of an effect. That may come from another node, so an ordinary slot is recomputed.
    #[inline]
    pub(crate) fn key_of_effect<'a>(&self, db: u8, slot: Slot, bytes: &'a [u8]) -> Key<'a> {
        let slot = if is_database_slot(slot) { slot } else { (self.slot_of)(bytes) };
        self.hasher.key(db, slot, bytes)
    }

    /// Notes a key that is written to the slot of a database.
    #[cold]
    pub(crate) fn note_colocated(&mut self, key: &Key<'_>) {
        let place = (key.physical_db, key.slot);
        if !self.colocated.contains(&place) && (self.slot_of)(key.bytes) != key.slot {
            self.colocated.push(place);
        }
    }

    /// The slot of the record at `at`.
    #[inline(always)]
    pub(crate) fn slot_at(&self, at: Address, physical_db: u8, key: &[u8]) -> Slot {
        if !self.colocated.is_empty()
            && let Some(slot) = self.database_slot_at(at, physical_db, key)
        {
            return slot;
        }
        (self.slot_of)(key)
    }

    #[cold]
    #[inline(never)]
    fn database_slot_at(&self, at: Address, physical_db: u8, key: &[u8]) -> Option<Slot> {
        let mut slots = self.colocated.iter().filter(|it| it.0 == physical_db).map(|it| it.1);
        slots.find(|slot| self.index.contains(self.hasher.hash(physical_db, *slot, key), at))
    }
}
