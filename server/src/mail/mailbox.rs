//! Mailboxes between shards: one bounded queue of message batches per pair and direction.
//!
//! If a queue is full, the sender keeps the batch, so nothing is lost and no queue grows.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crossbeam_queue::ArrayQueue;
use crossbeam_utils::CachePadded;
use velodrome_net::Waker;

use crate::limits::{BATCHES_PER_MAILBOX_MAX, LAGGING_BATCHES_MIN, SHARD_EVENTS_MAX};
use crate::mail::batch::MessageBatch;
use crate::mail::event::ShardEvent;

pub(crate) struct Mailboxes {
    count: usize,
    /// `queues[to * count + from]`, so the queues of one receiver are adjacent.
    queues: Vec<CachePadded<ArrayQueue<MessageBatch>>>,
    wakers: Vec<OnceLock<Waker>>,
    /// Events from other threads, by shard.
    events: Vec<ArrayQueue<ShardEvent>>,
    stopping: AtomicBool,
    /// During shutdown: the number of shards that have no clients left.
    drained: AtomicUsize,
}

impl Mailboxes {
    pub(crate) fn new(count: usize) -> Self {
        Self::with_capacity(count, BATCHES_PER_MAILBOX_MAX)
    }

    /// Creates mailboxes with a capacity of `batches_max` batches per sender.
    pub(crate) fn with_capacity(count: usize, batches_max: usize) -> Self {
        let queue = || CachePadded::new(ArrayQueue::new(batches_max));
        Self {
            count,
            queues: (0..count * count).map(|_| queue()).collect(),
            wakers: (0..count).map(|_| OnceLock::new()).collect(),
            events: (0..count).map(|_| ArrayQueue::new(SHARD_EVENTS_MAX)).collect(),
            stopping: AtomicBool::new(false),
            drained: AtomicUsize::new(0),
        }
    }

    /// Registers a shard's waker, once its driver exists.
    pub(crate) fn set_waker(&self, shard: u16, waker: Waker) {
        let set = self.wakers[usize::from(shard)].set(waker);
        assert!(set.is_ok(), "the waker is set once");
    }

    /// The waker of a shard; `None` until its driver exists.
    pub(crate) fn waker(&self, shard: u16) -> Option<&Waker> {
        self.wakers[usize::from(shard)].get()
    }

    /// Enqueues a batch, or returns it if the mailbox is full.
    pub(crate) fn post(
        &self,
        from: u16,
        to: u16,
        batch: MessageBatch,
    ) -> Result<(), Box<MessageBatch>> {
        self.queue(from, to).push(batch).map_err(Box::new)
    }

    /// Dequeues the next batch from `from` to `to`.
    pub(crate) fn take(&self, from: u16, to: u16) -> Option<MessageBatch> {
        self.queue(from, to).pop()
    }

    /// Whether `to` is falling behind on the batches from `from`. If both directions are backed up,
    /// neither shard counts as lagging, or each would wait for the other.
    pub(crate) fn is_lagging(&self, from: u16, to: u16) -> bool {
        let is_backed_up = |from, to| self.queue(from, to).len() >= LAGGING_BATCHES_MIN;
        is_backed_up(from, to) && !is_backed_up(to, from)
    }

    /// Whether a batch or an event is queued for this shard.
    pub(crate) fn has_pending(&self, to: u16) -> bool {
        let first = usize::from(to) * self.count;
        self.queues[first..first + self.count].iter().any(|queue| !queue.is_empty())
            || !self.events[usize::from(to)].is_empty()
    }

    /// Sends an event to a shard and wakes it. Returns the event if the queue is full because the
    /// shard has stalled.
    pub(crate) fn notify(&self, shard: u16, event: ShardEvent) -> Result<(), ShardEvent> {
        self.events[usize::from(shard)].push(event)?;
        self.waker(shard).into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Dequeues the next event for a shard.
    pub(crate) fn next_event(&self, shard: u16) -> Option<ShardEvent> {
        self.events[usize::from(shard)].pop()
    }

    /// Signals every shard to drain and stop.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.wake_all();
    }

    fn wake_all(&self) {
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

    fn queue(&self, from: u16, to: u16) -> &ArrayQueue<MessageBatch> {
        &self.queues[usize::from(to) * self.count + usize::from(from)]
    }
}

/// The sending side of one shard's mailboxes.
#[derive(Debug)]
pub(crate) struct BatchSender {
    from: u16,
    /// Batches that found the mailbox full, by receiver.
    unsent: Vec<Option<Box<MessageBatch>>>,
}

impl BatchSender {
    pub(crate) fn new(from: u16, shards: usize) -> Self {
        Self { from, unsent: (0..shards).map(|_| None).collect() }
    }

    /// Whether no batch is waiting for mailbox capacity.
    pub(crate) fn is_flushed(&self) -> bool {
        self.unsent.iter().all(Option::is_none)
    }

    /// Sends each other shard at most one batch: the unsent one if there is one, otherwise the one
    /// that `take` returns. Calls `woken` for each receiver, even if its mailbox was full.
    pub(crate) fn send(
        &mut self,
        mailboxes: &Mailboxes,
        mut take: impl FnMut(u16) -> Option<MessageBatch>,
        mut woken: impl FnMut(u16),
    ) {
        for to in (0..self.unsent.len()).filter(|to| *to != usize::from(self.from)) {
            let waiting = self.unsent[to].take().map(|batch| *batch);
            let Some(batch) = waiting.or_else(|| take(to as u16)) else { continue };
            if let Err(batch) = mailboxes.post(self.from, to as u16, batch) {
                self.unsent[to] = Some(batch);
            }
            woken(to as u16);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BATCHES_PER_MAILBOX_MAX;

    #[test]
    fn full_mailbox_returns_the_batch() {
        let mailboxes = Mailboxes::new(2);
        for _ in 0..BATCHES_PER_MAILBOX_MAX {
            mailboxes.post(0, 1, MessageBatch::default()).unwrap();
        }
        assert!(mailboxes.post(0, 1, MessageBatch::default()).is_err());
        assert!(mailboxes.has_pending(1) && !mailboxes.has_pending(0));
        assert!(mailboxes.take(0, 1).is_some() && mailboxes.take(1, 0).is_none());
        mailboxes.post(0, 1, MessageBatch::default()).unwrap();
    }

    /// Sends one batch to shard `to` and returns the shards that were woken.
    fn send(post: &mut BatchSender, mailboxes: &Mailboxes, to: u16) -> Vec<u16> {
        let mut woken = Vec::new();
        let take = |shard| (shard == to).then(MessageBatch::default);
        post.send(mailboxes, take, |shard| woken.push(shard));
        woken
    }

    #[test]
    fn receivers_are_woken() {
        let (mailboxes, mut post) = (Mailboxes::new(3), BatchSender::new(1, 3));
        assert!(send(&mut post, &mailboxes, 1).is_empty(), "a shard has no mailbox for itself");
        assert_eq!(send(&mut post, &mailboxes, 2), [2]);
        assert_eq!(send(&mut post, &mailboxes, 0), [0]);
        assert!(
            post.is_flushed() && mailboxes.take(1, 2).is_some() && mailboxes.take(1, 0).is_some()
        );
    }

    #[test]
    fn unsent_batch_goes_first_next_time() {
        let (mailboxes, mut post) = (Mailboxes::new(2), BatchSender::new(0, 2));
        for _ in 0..BATCHES_PER_MAILBOX_MAX {
            assert_eq!(send(&mut post, &mailboxes, 1), [1]);
        }
        let mut last = MessageBatch::default();
        last.reply_bytes.extend_from_slice(b"last");
        let mut last = Some(last);
        post.send(&mailboxes, |_| last.take(), |_| {});
        assert!(!post.is_flushed() && mailboxes.take(0, 1).is_some());
        post.send(&mailboxes, |_| unreachable!("the unsent batch goes first"), |_| {});
        let last = (0..BATCHES_PER_MAILBOX_MAX).filter_map(|_| mailboxes.take(0, 1)).last();
        assert_eq!(last.expect("all batches arrived").reply_bytes, b"last");
        assert!(post.is_flushed());
    }
}
