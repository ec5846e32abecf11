//! Keys that are in the slot of their database instead of their own.
//!
//! The caller decides that, and effects carry the slot, so files and replicas need no setting. A record
//! does not have its slot. For a physical database that has had such keys, the index is asked for it.

use velodrome_ids::Slot;

use crate::limits::{DATABASES_MAX, SLOT_COUNT};

const STRIDE: u16 = (SLOT_COUNT / DATABASES_MAX) as u16;

/// Whether a slot may have any key. There is one for each database.
#[inline]
#[must_use]
pub const fn is_database_slot(slot: Slot) -> bool {
    slot.number() % STRIDE == STRIDE - 1
}
