//! How far a shard has come in writing a snapshot.

use std::sync::Arc;

use velodrome_engine::LargeValue;
use velodrome_transactions::Position;

/// A shard's progress through a snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotCursor {
    pub(crate) snapshot: u64,
    /// Where to continue; `None` at the end.
    pub(crate) next: Option<u64>,
    /// While the shard is busy, the next step waits until this time.
    pub(crate) paused_until_ns: u64,
    /// How much more the append-only log has grown than the snapshot; negative if less.
    pub(crate) owed_bytes: i64,
    /// It waits in the lock queue of its next slot.
    pub(crate) awaits_lock: bool,
    pub(crate) saving: Option<SavedString>,
}

/// A large string that the snapshot thread has not written yet. Changing it now would copy it in one
/// step, so the snapshot locks its slot meanwhile.
#[derive(Debug)]
pub(crate) struct SavedString {
    pub(crate) string: Arc<LargeValue>,
    /// The references to it without that of the snapshot thread.
    pub(crate) other_references: usize,
    pub(crate) slot: u16,
    /// The position of the lock, once that is held.
    pub(crate) lock: Option<Position>,
    pub(crate) until_ms: u64,
}
