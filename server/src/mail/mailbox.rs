//! What the shards of a node share in order to reach each other: inboxes, nudges and events.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_queue::ArrayQueue;
use crossbeam_utils::CachePadded;
use velodrome_atomics::{AtomicShardSet, Inboxes, Port, ShardSet, TurnCounter};
use velodrome_ids::ShardId;
use velodrome_net::Waker;

use crate::limits::{INBOX_LINES, LAGGING_BATCHES_MIN, SHARD_EVENTS_MAX};
use crate::mail::batch::MessageBatch;
use crate::mail::event::ShardEvent;

const _: () = assert!(velodrome_tuning::limits::SHARDS_MAX <= ShardSet::CAPACITY);
const _: () = assert!(velodrome_tuning::limits::SHARDS_MAX <= INBOX_LINES / 2, "for spare lines");

pub(crate) struct Mailboxes {
    count: usize,
    inboxes: Arc<Inboxes<MessageBatch>>,
    /// How many large batches are in transit, at `to * count + from`.
    large_batches: Vec<AtomicU16>,
    /// By shard: the shards at which something has happened that it has waited for.
    nudges: Vec<CachePadded<AtomicShardSet>>,
    /// A turn lasts until the batches that it has assembled are numbered.
    turns: Vec<CachePadded<TurnCounter>>,
    wakers: Vec<OnceLock<Waker>>,
    /// Events from other threads, by shard.
    events: Vec<ArrayQueue<ShardEvent>>,
    stopping: AtomicBool,
    /// During shutdown: the number of shards that have no clients left.
    drained: AtomicUsize,
}

impl Default for Mailboxes {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Mailboxes {
    pub(crate) fn new(count: usize) -> Self {
        Self::with_capacity(count, INBOX_LINES)
    }

    /// Creates inboxes that have at least this many cache lines, and one for each sender.
    pub(crate) fn with_capacity(count: usize, lines: usize) -> Self {
        Self {
            count,
            inboxes: Arc::new(Inboxes::new(count, lines.max(count).next_power_of_two())),
            large_batches: (0..count * count).map(|_| AtomicU16::new(0)).collect(),
            nudges: (0..count).map(|_| CachePadded::default()).collect(),
            turns: (0..count).map(|_| CachePadded::default()).collect(),
            wakers: (0..count).map(|_| OnceLock::new()).collect(),
            events: (0..count).map(|_| ArrayQueue::new(SHARD_EVENTS_MAX)).collect(),
            stopping: AtomicBool::new(false),
            drained: AtomicUsize::new(0),
        }
    }

    /// A shard's access to the inboxes. It can be taken once.
    pub(super) fn port(&self, shard: ShardId) -> Port<MessageBatch> {
        Port::new(shard, self.inboxes.clone())
    }

    /// Registers a shard's waker, once its driver exists.
    pub(crate) fn set_waker(&self, shard: ShardId, waker: Waker) {
        let set = self.wakers[shard.index()].set(waker);
        assert!(set.is_ok(), "the waker is set once");
    }

    /// The waker of a shard; `None` until its driver exists.
    pub(crate) fn waker(&self, shard: ShardId) -> Option<&Waker> {
        self.wakers[shard.index()].get()
    }

    /// Whether `to` is falling behind on the batches from `from`. If both directions are backed up,
    /// neither shard counts as lagging, or each would wait for the other.
    pub(crate) fn is_lagging(&self, from: ShardId, to: ShardId) -> bool {
        let is_backed_up =
            |from, to| self.large_batches(from, to).load(Ordering::Relaxed) >= LAGGING_BATCHES_MIN;
        is_backed_up(from, to) && !is_backed_up(to, from)
    }

    pub(super) fn large_batches(&self, from: ShardId, to: ShardId) -> &AtomicU16 {
        &self.large_batches[to.index() * self.count + from.index()]
    }

    /// Whether an event or a nudge is pending for this shard.
    #[inline]
    pub(super) fn has_signals(&self, to: ShardId) -> bool {
        !self.nudges[to.index()].is_empty() || !self.events[to.index()].is_empty()
    }

    /// Makes a shard run a turn, in which it retries what has waited for shard `about`. The caller
    /// wakes it.
    pub(crate) fn nudge(&self, shard: ShardId, about: ShardId) {
        self.nudges[shard.index()].insert(about);
    }

    /// The shards about which a shard was nudged since the last call.
    #[inline]
    pub(crate) fn take_nudges(&self, shard: ShardId) -> ShardSet {
        self.nudges[shard.index()].take()
    }

    /// Whether a batch for a shard's store is in transit. That covers all batches whose numbers
    /// are below one that the caller has drawn.
    #[inline]
    pub(crate) fn has_store_batches(&self, shard: ShardId) -> bool {
        self.inboxes.has_store_batches(shard)
    }

    /// A number above those of all batches so far.
    pub(crate) fn draw_number(&self) -> u64 {
        self.inboxes.draw_number()
    }

    pub(crate) fn turns_of(&self, shard: ShardId) -> &TurnCounter {
        &self.turns[shard.index()]
    }

    /// The shards that are in a turn, each with that turn.
    pub(crate) fn current_turns(&self) -> impl Iterator<Item = (ShardId, u64)> {
        TurnCounter::current(self.turns.iter().map(|turns| &**turns))
    }

    /// Sends an event to a shard and wakes it. Returns the event if the queue is full because the
    /// shard has stalled.
    pub(crate) fn notify(&self, shard: ShardId, event: ShardEvent) -> Result<(), ShardEvent> {
        self.events[shard.index()].push(event)?;
        self.waker(shard).into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Dequeues the next event for a shard.
    pub(crate) fn next_event(&self, shard: ShardId) -> Option<ShardEvent> {
        self.events[shard.index()].pop()
    }

    /// Signals every shard to drain and stop.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.wake_all();
    }

    pub(crate) fn wake_all(&self) {
        self.wakers.iter().filter_map(OnceLock::get).for_each(Waker::wake);
    }

    /// Whether the node is stopping.
    pub(crate) fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Records that a shard has no clients left, and wakes all shards after the last one. Called
    /// once by each shard during shutdown.
    pub(crate) fn drained(&self) {
        if self.drained.fetch_add(1, Ordering::AcqRel) + 1 == self.count {
            self.wake_all();
        }
    }

    /// Whether every shard has drained its clients.
    pub(crate) fn all_drained(&self) -> bool {
        self.drained.load(Ordering::Acquire) == self.count
    }
}
