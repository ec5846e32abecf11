//! How far a shard has come in writing a snapshot.

use std::sync::Arc;

use velodrome_engine::{LargeValue, export_slot};
use velodrome_ids::Slot;
use velodrome_transactions::Position;

use super::feed::OpenSnapshot;

/// A shard's progress through a snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotCursor {
    /// `None` between snapshots.
    pub(crate) snapshot: Option<OpenSnapshot>,
    /// Where to continue; `None` at the end.
    pub(crate) next: Option<u64>,
    /// While the shard is busy, the next step waits until this time.
    pub(crate) paused_until_ns: u64,
    /// It waits in the lock queue of its next slot.
    pub(crate) awaits_lock: bool,
    pub(crate) saving: Option<SavedString>,
    /// It has saved its items, and will end the snapshot once all other stores have too.
    pub(crate) owes_end: bool,
}

impl SnapshotCursor {
    /// The snapshot that takes the store's changes.
    #[inline]
    pub(crate) fn recording(&self) -> Option<u64> {
        self.snapshot.filter(|it| it.has_changes).map(|it| it.id)
    }

    /// The first slot of which no item has been exported. Its items will include its changes.
    pub(crate) fn unreached_slot(&self) -> Slot {
        let after =
            |next: u64| next.checked_sub(1).map_or(Slot::FIRST, |last| export_slot(last).next());
        self.next.map_or(Slot::END, after)
    }
}

/// A large string that the snapshot thread has not written yet. Changing it now would copy it in one
/// step, so the snapshot locks its slot meanwhile.
#[derive(Debug)]
pub(crate) struct SavedString {
    pub(crate) string: Arc<LargeValue>,
    /// The references to it without that of the snapshot thread.
    pub(crate) other_references: usize,
    pub(crate) slot: Slot,
    /// The position of the lock, once that is held.
    pub(crate) lock: Option<Position>,
    pub(crate) until_ms: u64,
}
