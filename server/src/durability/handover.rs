//! A shard's side of persistence: its handle to the append-only log, what waits for an fsync, and
//! its snapshot progress.

use std::collections::VecDeque;
use std::sync::Arc;

use velodrome_engine::LargeValue;
use velodrome_ring::replication::Member;
use velodrome_transactions::Position;

use crate::durability::aof::{Aof, MultiShardTransaction};
use crate::mail::replication::GroupMessage;

/// The reply to writes that cannot be logged, with the error code that Redis uses.
pub(crate) const AOF_WRITE_ERROR: &str =
    "MISCONF Writes are rejected: the disk of the append-only log is full or has failed";

/// A shard's handle to the append-only log.
pub(crate) struct AofHandle {
    pub(crate) aof: Arc<Aof>,
    /// How many buffers were handed over.
    pub(crate) submitted: u64,
    /// How many bytes of the current buffer have been counted.
    pub(crate) counted_bytes: usize,
}

/// State that waits for the append-only log, and remains after that is disabled.
#[derive(Default)]
pub(crate) struct AwaitingFsync {
    /// Multi-shard transactions that end in the current buffer. The append-only log waits for the
    /// part of every shard, even of those that have stopped logging.
    pub(crate) transactions: Vec<MultiShardTransaction>,
    /// What waits under `appendfsync always`, oldest first, each with the buffer that has its changes.
    pub(crate) queue: VecDeque<(u64, Unsynced)>,
    /// WAITAOF, under any fsync policy: the buffer, the deferred reply, and when it gives up.
    pub(crate) waits: Vec<(u64, u64, u64)>,
}

/// What an fsync releases.
pub(crate) enum Unsynced {
    /// By its id in `DeferredReplies`.
    Reply(u64),
    /// A waiter of the shared replication log, by its ticket.
    Waiter(u64),
    /// A replica's acknowledgement to its primary.
    Ack(Box<(Member, GroupMessage)>),
}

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

impl AofHandle {
    pub(crate) fn new(aof: Arc<Aof>, shard: u16) -> Self {
        Self { submitted: aof.submitted(shard), aof, counted_bytes: 0 }
    }
}
