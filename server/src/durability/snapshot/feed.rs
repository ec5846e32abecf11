//! The queue from the node's log to the snapshot thread: items and changes, in the log's order.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use parking_lot::Mutex;

use crate::durability::records::Records;
use crate::limits::{
    FRAME_BYTES_TARGET, ITEM_BUFFERS_WAITING_MAX, SNAPSHOT_CHANGE_BYTES_MIN, SNAPSHOT_STEP_BYTES,
};

/// A snapshot that takes the stores' items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenSnapshot {
    /// Counted from 1.
    pub(crate) id: u64,
    /// It takes their changes too, and so needs no append-only log to be consistent.
    pub(crate) has_changes: bool,
}

/// A chunk of one store's items.
#[derive(Debug)]
pub(crate) struct ItemChunk {
    snapshot: u64,
    items: Records,
    is_last: bool,
    /// The snapshot takes no change that follows it.
    is_final: bool,
    /// Counts the chunks that the snapshot thread has not taken, wherever they wait.
    _permit: Arc<()>,
}

#[derive(Default)]
pub(crate) struct Feed {
    stores: usize,
    /// Twice the id of the open snapshot, plus one if it has changes; 0 if there is none.
    open: AtomicU64,
    queue: Mutex<Queue>,
    permits: Arc<()>,
    /// The size of the changes in the queue.
    change_bytes: AtomicUsize,
    /// By how much the changes since the snapshot began exceed its items.
    owed_bytes: AtomicI64,
    thread: OnceLock<Waker>,
}

#[derive(Default)]
struct Queue {
    id: u64,
    state: State,
    has_final_chunk: bool,
    pieces: VecDeque<Piece>,
}

enum Piece {
    Items(ItemChunk),
    Changes(Records),
}

/// Whether more will be queued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// This many stores have items left.
    Open(usize),
    /// All is queued, as of this submission to the append-only log.
    Ended(u64),
    /// What was queued has been dropped.
    #[default]
    Closed,
}

impl Feed {
    pub(super) fn new(stores: usize) -> Self {
        Self { stores, ..Self::default() }
    }

    /// Names the snapshot thread, once.
    pub(super) fn set_thread(&self, thread: Waker) {
        assert!(self.thread.set(thread).is_ok(), "the thread starts once");
    }

    pub(super) fn wake_thread(&self) {
        self.thread.get().into_iter().for_each(Waker::wake_by_ref);
    }

    /// Opens the next snapshot. The caller must wake the shards.
    pub(super) fn begin(&self, has_changes: bool) {
        let mut queue = self.queue.lock();
        assert_eq!(queue.state, State::Closed, "one snapshot runs at a time");
        (queue.id, queue.state) = (queue.id + 1, State::Open(self.stores));
        queue.has_final_chunk = false;
        self.owed_bytes.store(0, Relaxed);
        self.open.store(queue.id * 2 + u64::from(has_changes), Release);
    }

    #[inline]
    pub(crate) fn open_snapshot(&self) -> Option<OpenSnapshot> {
        let open = self.open.load(Acquire);
        (open > 0).then_some(OpenSnapshot { id: open / 2, has_changes: open % 2 == 1 })
    }

    /// Counts changes during a snapshot, with which its items must keep up. The file, or the
    /// append-only log that it will replace, then grows by at most about the size of the data.
    pub(crate) fn count_changes(&self, bytes: usize) {
        self.owed_bytes.fetch_add(bytes as i64, Relaxed);
    }

    /// Whether the items have fallen behind the changes.
    pub(crate) fn is_behind(&self) -> bool {
        self.owed_bytes.load(Relaxed) > 0
    }

    /// Whether a store may export more items. If not, its shard is woken when it may. On a slow
    /// disk, items get as much of the queue as changes.
    pub(crate) fn has_capacity(&self) -> bool {
        let for_changes = self.change_bytes() / SNAPSHOT_STEP_BYTES;
        Arc::strong_count(&self.permits) <= ITEM_BUFFERS_WAITING_MAX * self.stores + for_changes
    }

    pub(super) fn change_bytes(&self) -> usize {
        self.change_bytes.load(Relaxed)
    }

    /// Wraps items that have just been exported, for the node's log.
    pub(crate) fn chunk(&self, snapshot: u64, items: Records, is_last: bool) -> ItemChunk {
        self.owed_bytes.fetch_sub(items.len() as i64, Relaxed);
        ItemChunk { snapshot, items, is_last, is_final: false, _permit: self.permits.clone() }
    }

    /// Whether a snapshot has the last chunk of all stores but one.
    pub(crate) fn lacks_one_store(&self, snapshot: u64) -> bool {
        self.queue.lock().state_of(snapshot) == State::Open(1)
    }

    /// The last chunk of that one store, which ends the snapshot exactly at its place in the node's log.
    pub(crate) fn final_chunk(&self, snapshot: u64) -> ItemChunk {
        ItemChunk { is_final: true, ..self.chunk(snapshot, Records::default(), true) }
    }

    /// Queues items. Returns their snapshot if it now has those of all stores, and awaits [`Feed::end`].
    pub(crate) fn add_items(&self, chunk: ItemChunk) -> Option<u64> {
        let mut queue = self.queue.lock();
        let State::Open(left) = queue.state_of(chunk.snapshot) else { return None };
        let left = left.checked_sub(chunk.is_last.into()).expect("each store ends once");
        queue.state = State::Open(left);
        queue.has_final_chunk |= chunk.is_final;
        queue.pieces.push_back(Piece::Items(chunk));
        self.wake_thread();
        (left == 0).then_some(queue.id)
    }

    /// Queues changes, unless their snapshot has ended.
    pub(crate) fn add_changes(&self, snapshot: u64, changes: Records) {
        let mut queue = self.queue.lock();
        if let State::Open(_) = queue.state_of(snapshot)
            && !queue.has_final_chunk
        {
            self.push_changes(&mut queue, changes);
        }
    }

    /// Ends a snapshot with the replication positions of this point in the log.
    pub(crate) fn end(&self, snapshot: u64, positions: Records, submission: u64) {
        let mut queue = self.queue.lock();
        if queue.state_of(snapshot) == State::Open(0) {
            self.push_changes(&mut queue, positions);
            queue.state = State::Ended(submission);
            self.open.store(0, Release);
            self.wake_thread();
        }
    }

    fn push_changes(&self, queue: &mut Queue, changes: Records) {
        if self.change_bytes.fetch_add(changes.len(), Relaxed) >= SNAPSHOT_CHANGE_BYTES_MIN {
            self.wake_thread();
        }
        queue.pieces.push_back(Piece::Changes(changes));
    }

    /// Takes the records for a frame. A few changes wait for more, so that writes stay large. If it
    /// returns none, the state says whether more will come.
    pub(super) fn take(&self) -> (Vec<Records>, State) {
        let mut queue = self.queue.lock();
        let is_due = matches!(queue.state, State::Ended(_))
            || self.change_bytes() >= SNAPSHOT_CHANGE_BYTES_MIN
            || Arc::strong_count(&self.permits) > 1;
        let mut frame = Vec::new();
        let mut bytes = 0;
        while let Some(piece) = queue.pieces.pop_front_if(|_| is_due && bytes < FRAME_BYTES_TARGET)
        {
            let records = match piece {
                Piece::Items(chunk) => chunk.items,
                Piece::Changes(changes) => {
                    self.change_bytes.fetch_sub(changes.len(), Relaxed);
                    changes
                }
            };
            bytes += records.len();
            frame.push(records);
        }
        (frame, queue.state)
    }

    /// Drops what is queued, and takes nothing more. The stores then stop recording.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.state = State::Closed;
        self.open.store(0, Release);
        self.change_bytes.store(0, Relaxed);
        let dropped = std::mem::take(&mut queue.pieces);
        // The log's mutex may be waiting for this one, and large values take long to free.
        drop(queue);
        drop(dropped);
    }
}

impl Queue {
    fn state_of(&self, snapshot: u64) -> State {
        if snapshot == self.id { self.state } else { State::Closed }
    }
}
