//! Colocated databases, in which all keys without a hash tag share one slot.
//!
//! A database is spread or colocated. In between it is *closed*: its requests wait while the server
//! moves its keys (`transaction/relocation.rs`).
//!
//! ```text
//!   spread ── the setting changes ─► closed ── Change::Relocated ─► colocated, and back alike
//! ```

use serde::{Deserialize, Serialize};
use velodrome_ids::Slot;

use crate::databases::Databases;
use crate::slot::{SLOT_COUNT, hash_tag, key_slot};

/// Which databases are colocated, and which are on their way there or back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colocation {
    /// A closed database keeps its bit until it opens.
    colocated: Databases,
    closed: Databases,
    /// The setting. It differs from `colocated` only in closed databases.
    wanted: Databases,
    /// Their last move is in no append-only log, so older data could bring keys back to their old slots.
    unsynced: Databases,
    /// Counts the closures.
    generation: u32,
}

/// Maps the keys of one database to their slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    colocated: Databases,
    closed: Databases,
    db: u8,
}

/// The report that the keys of the closed databases have stopped moving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocated {
    /// [`Colocation::generation`] when the move began.
    pub generation: u32,
    /// Why they have.
    pub end: MoveEnd,
}

/// How a move has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveEnd {
    /// No key is left in its old slot, and a quorum has that in its append-only logs.
    Synced,
    /// The same, but some node has no append-only log.
    Unsynced,
    /// The keys do not fit, so the setting and the move are undone.
    OutOfMemory,
}

impl Colocation {
    /// The state of a standalone node or of a new cluster.
    #[must_use]
    pub fn of(colocated: Databases) -> Self {
        Self { colocated, wanted: colocated, ..Self::default() }
    }

    /// The slots of a database's keys.
    #[inline]
    #[must_use]
    pub fn slots(&self, db: u8) -> Slots {
        Slots { colocated: self.colocated, closed: self.closed, db }
    }

    /// The colocated databases.
    #[must_use]
    pub fn colocated(&self) -> Databases {
        self.colocated
    }

    /// The databases whose keys are moving.
    #[inline]
    #[must_use]
    pub fn closed(&self) -> Databases {
        self.closed
    }

    /// The databases that are colocated once all are open.
    #[must_use]
    pub fn wanted(&self) -> Databases {
        self.wanted
    }

    /// Identifies the latest closure. While it is 0, no two nodes have disagreed on a key's slot.
    #[inline]
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Follows the setting. A move that is under way may turn back.
    pub(crate) fn want(&mut self, wanted: Databases) {
        self.close(self.wanted.without(wanted).and(wanted.without(self.wanted)));
        self.wanted = wanted;
    }

    /// Repeats the moves that a recovery from older data may have undone.
    pub(crate) fn recover(&mut self) {
        self.close(self.unsynced.and(self.closed));
    }

    /// Whether a report is of the current closure.
    pub(crate) fn awaits(&self, report: Relocated) -> bool {
        report.generation == self.generation && !self.closed.is_empty()
    }

    /// Opens the closed databases.
    pub(crate) fn open(&mut self, is_synced: bool) {
        let moved = std::mem::take(&mut self.closed);
        self.unsynced =
            if is_synced { self.unsynced.without(moved) } else { self.unsynced.and(moved) };
        self.colocated = self.wanted;
    }

    fn close(&mut self, databases: Databases) {
        self.generation += u32::from(!databases.is_empty());
        self.closed = self.closed.and(databases);
    }
}

impl Slots {
    /// The slot of a key.
    #[inline(always)]
    #[must_use]
    pub fn of(self, key: &[u8]) -> Slot {
        if self.is_colocated() { colocated_slot(self.db, key) } else { key_slot(key) }
    }

    /// The slots of another database.
    #[inline]
    #[must_use]
    pub fn select(self, db: u8) -> Self {
        Self { db, ..self }
    }

    /// Whether the database is colocated.
    #[inline]
    #[must_use]
    pub fn is_colocated(self) -> bool {
        self.colocated.contains(self.db)
    }

    /// Whether a key may have another slot in database `other`, now or soon.
    #[must_use]
    pub fn differ_in(self, other: u8) -> bool {
        let special = self.colocated.and(self.closed);
        other != self.db && (special.contains(self.db) || special.contains(other))
    }
}

/// The slot of a colocated database: the last of a sixteenth of all slots. The bits are reversed, so
/// that low numbers are far apart, and on different shards.
#[must_use]
pub const fn database_slot(db: u8) -> Slot {
    Slot::from_index(((db.reverse_bits() >> 4) as usize + 1) * (SLOT_COUNT / 16) - 1)
}

/// The slots between which a key moves when its database is colocated or else spread, if they differ.
#[must_use]
pub fn move_of(db: u8, key: &[u8], colocates: bool) -> Option<(Slot, Slot)> {
    let (spread, colocated) = (key_slot(key), colocated_slot(db, key));
    (spread != colocated).then_some(if colocates {
        (spread, colocated)
    } else {
        (colocated, spread)
    })
}

#[inline(never)]
fn colocated_slot(db: u8, key: &[u8]) -> Slot {
    if hash_tag(key).len() == key.len() { database_slot(db) } else { key_slot(key) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_without_a_tag_take_the_slot_of_their_database() {
        let colocation = Colocation::of(Databases::parse("1,2"));
        for key in [&b"queue:default"[..], b"", b"a{}b", b"{open"] {
            assert_eq!(
                [0, 1, 2].map(|db| colocation.slots(db).of(key)),
                [key_slot(key), Slot::new(9215), Slot::new(5119)]
            );
        }
        assert_eq!(colocation.slots(1).of(b"{mail}:wait"), key_slot(b"mail"));
    }

    #[test]
    fn a_recovery_repeats_only_a_move_that_was_not_synced() {
        for is_synced in [false, true] {
            let mut colocation = Colocation::default();
            colocation.want(Databases::parse("1"));
            colocation.open(is_synced);
            colocation.recover();
            assert_eq!(colocation.closed().is_empty(), is_synced);
        }
    }
}
