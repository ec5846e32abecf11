//! Mailboxes between shards: one bounded queue of message batches per pair and direction.
//!
//! If a queue is full, the sender keeps the batch, so nothing is lost and no queue grows.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_queue::ArrayQueue;
use crossbeam_utils::CachePadded;
use velodrome_atomics::{AtomicShardSet, BatchNumber, Counter, ShardSet, TurnCounter};
use velodrome_net::Waker;
use velodrome_transactions::Position;

use crate::limits::{BATCHES_PER_MAILBOX_MAX, LAGGING_BATCHES_MIN, SHARD_EVENTS_MAX};
use crate::mail::Delivery;
use crate::mail::batch::MessageBatch;
use crate::mail::event::ShardEvent;

/// A batch with the number that it shares with those that were sent along with it.
type Numbered = (Arc<BatchNumber>, MessageBatch);

const _: () = assert!(velodrome_tuning::limits::SHARDS_MAX <= ShardSet::CAPACITY);

/// What tells a shard that it has work, without a look at every queue.
#[derive(Default)]
struct Signals {
    /// The shards whose queues to this one may have batches.
    senders: AtomicShardSet,
    /// The shards at which something has happened that it has waited for.
    nudges: AtomicShardSet,
    /// Batches for its store that are being sent or have not been received.
    store_batches: AtomicUsize,
}

#[derive(Default)]
pub(crate) struct Mailboxes {
    count: usize,
    /// `queues[to * count + from]`, so the queues of one receiver are adjacent.
    queues: Vec<CachePadded<ArrayQueue<Numbered>>>,
    counter: Counter,
    signals: Vec<CachePadded<Signals>>,
    /// A turn lasts until the batches that it has assembled are numbered.
    turns: Vec<CachePadded<TurnCounter>>,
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
            signals: (0..count).map(|_| CachePadded::default()).collect(),
            turns: (0..count).map(|_| CachePadded::default()).collect(),
            wakers: (0..count).map(|_| OnceLock::new()).collect(),
            events: (0..count).map(|_| ArrayQueue::new(SHARD_EVENTS_MAX)).collect(),
            ..Self::default()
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

    /// Whether `to` is falling behind on the batches from `from`. If both directions are backed up,
    /// neither shard counts as lagging, or each would wait for the other.
    pub(crate) fn is_lagging(&self, from: u16, to: u16) -> bool {
        let is_backed_up = |from, to| self.queue(from, to).len() >= LAGGING_BATCHES_MIN;
        is_backed_up(from, to) && !is_backed_up(to, from)
    }

    /// Whether a batch, an event or a nudge is pending for this shard.
    fn has_pending(&self, to: u16) -> bool {
        let Signals { senders, nudges, .. } = &*self.signals[usize::from(to)];
        !senders.is_empty() || !nudges.is_empty() || !self.events[usize::from(to)].is_empty()
    }

    /// Makes a shard run a turn, in which it retries what has waited for shard `about`. The caller
    /// wakes it.
    pub(crate) fn nudge(&self, shard: u16, about: u16) {
        self.signals[usize::from(shard)].nudges.insert(about);
    }

    /// The shards about which a shard was nudged since the last call.
    #[inline]
    pub(crate) fn take_nudges(&self, shard: u16) -> ShardSet {
        self.signals[usize::from(shard)].nudges.take()
    }

    /// Whether a batch for a shard's store is in transit. That covers all batches whose numbers
    /// are below one that the caller has drawn.
    #[inline]
    pub(crate) fn has_store_batches(&self, shard: u16) -> bool {
        self.signals[usize::from(shard)].store_batches.load(Ordering::Acquire) > 0
    }

    /// A number above those of all batches so far.
    pub(crate) fn draw_number(&self) -> u64 {
        self.counter.draw()
    }

    pub(crate) fn turns_of(&self, shard: u16) -> &TurnCounter {
        &self.turns[usize::from(shard)]
    }

    /// The shards that are in a turn, each with that turn.
    pub(crate) fn current_turns(&self) -> impl Iterator<Item = (u16, u64)> {
        TurnCounter::current(self.turns.iter().map(|turns| &**turns))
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

    fn queue(&self, from: u16, to: u16) -> &ArrayQueue<Numbered> {
        &self.queues[usize::from(to) * self.count + usize::from(from)]
    }
}

/// One shard's end of the mailboxes. It keeps the order that `mail/order.rs` describes.
#[derive(Default)]
pub(crate) struct Endpoint {
    id: u16,
    mailboxes: Arc<Mailboxes>,
    /// The number and the receivers of the batches that are being sent.
    sending: Option<Arc<BatchNumber>>,
    receivers: Vec<u16>,
    /// Those of these batches that are not in their mailboxes yet.
    unsent: Vec<(u16, MessageBatch)>,
    /// Batches that have left the mailboxes but are not numbered below the horizon.
    early: Vec<(u16, Numbered)>,
    /// The shards whose mailboxes this one has filled.
    filled: Vec<u16>,
    #[cfg(test)]
    pub(crate) received: tests::Traffic,
}

impl Endpoint {
    pub(crate) fn new(id: u16, mailboxes: Arc<Mailboxes>) -> Self {
        Self { id, mailboxes, ..Self::default() }
    }

    /// Whether all batches that were sent have their number.
    pub(crate) fn is_flushed(&self) -> bool {
        self.sending.is_none()
    }

    /// Whether the next batches are sure to fit into their mailboxes.
    #[inline]
    pub(crate) fn has_room(&mut self) -> bool {
        if !self.filled.is_empty() {
            self.filled.retain(|to| self.mailboxes.queue(self.id, *to).is_full());
        }
        self.filled.is_empty() && self.is_flushed()
    }

    /// Whether there is something to receive, or a batch waits for room in a mailbox.
    pub(crate) fn has_work(&self) -> bool {
        !self.is_flushed()
            || self.early.iter().any(|(_, (number, _))| number.is_complete())
            || self.mailboxes.has_pending(self.id)
    }

    /// Sends batches under one number. The previous ones must be flushed.
    pub(crate) fn send(&mut self, batches: impl Iterator<Item = (u16, MessageBatch)>) {
        assert!(self.is_flushed(), "batches are numbered in the order in which they are sent");
        self.unsent.extend(batches);
        for (to, batch) in &self.unsent {
            self.receivers.push(*to);
            if batch.concerns_store() {
                let signals = &self.mailboxes.signals[usize::from(*to)];
                signals.store_batches.fetch_add(1, Ordering::Release);
            }
        }
        self.sending = (!self.unsent.is_empty()).then(Arc::default);
    }

    /// Enqueues what is being sent, as far as there is room. Calls `wake` for the other shards that
    /// must look into their mailboxes.
    pub(crate) fn flush(&mut self, wake: impl FnMut(u16)) {
        let Some(number) = &self.sending else { return };
        let Self { id, mailboxes, filled, .. } = self;
        for (to, batch) in
            self.unsent.extract_if(.., |(to, _)| !mailboxes.queue(*id, *to).is_full())
        {
            let pushed = mailboxes.queue(*id, to).push((number.clone(), batch));
            assert!(pushed.is_ok(), "only this shard fills the queue");
            mailboxes.signals[usize::from(to)].senders.insert(*id);
            if mailboxes.queue(*id, to).is_full() && !filled.contains(&to) {
                filled.push(to);
            }
        }
        let is_other = |to: &u16| to != id;
        if !self.unsent.is_empty() {
            return self.unsent.iter().map(|(to, _)| *to).filter(is_other).for_each(wake);
        }
        number.complete(&mailboxes.counter);
        self.sending = None;
        self.receivers.drain(..).filter(is_other).for_each(wake);
    }

    /// Draws a horizon, and returns it with all batches that are numbered below it, in order.
    pub(crate) fn receive(&mut self) -> (u64, impl Iterator<Item = Delivery>) {
        let Mailboxes { counter, signals, .. } = &*self.mailboxes;
        let horizon = counter.draw();
        for from in signals[usize::from(self.id)].senders.take() {
            let queue = self.mailboxes.queue(from, self.id);
            // Bounded, although the sender may refill the queue meanwhile.
            let batches = std::iter::from_fn(|| queue.pop()).take(queue.capacity());
            self.early.extend(batches.map(|batch| (from, batch)));
        }
        // A batch that is numbered from here on is above the horizon, so this key does not change.
        let number_of = move |(_, (number, _)): &(u16, Numbered)| {
            number.get(counter).map_or(horizon, |number| number.min(horizon))
        };
        self.early.sort_by_key(number_of);
        let ready = self.early.partition_point(|it| number_of(it) < horizon);
        let for_store = self.early[..ready].iter().filter(|it| it.1.1.concerns_store()).count();
        if for_store > 0 {
            signals[usize::from(self.id)].store_batches.fetch_sub(for_store, Ordering::Release);
        }
        #[cfg(test)]
        self.early[..ready].iter().for_each(|(_, (_, batch))| self.received.add(batch));
        let deliveries = self.early.drain(..ready).map(move |it| {
            let position = Some(Position::first_of(number_of(&it)));
            Delivery { from: it.0, position, batch: it.1.1 }
        });
        (horizon, deliveries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What an endpoint has received.
    #[derive(Clone, Copy, Debug, Default)]
    pub(crate) struct Traffic {
        pub(crate) batches: u64,
        pub(crate) requests: u64,
        pub(crate) messages: u64,
    }

    impl Traffic {
        pub(super) fn add(&mut self, batch: &MessageBatch) {
            let is_message = |it: &&_| matches!(it, crate::mail::batch::BatchEntry::Message(_));
            self.batches += 1;
            self.requests += batch.requests.len() as u64;
            self.messages += batch.entries.iter().filter(is_message).count() as u64;
        }
    }

    fn endpoints(batches_max: usize) -> [Endpoint; 3] {
        let mailboxes = Arc::new(Mailboxes::with_capacity(3, batches_max));
        [0, 1, 2].map(|id| Endpoint::new(id, mailboxes.clone()))
    }

    /// Sends an empty batch to each of these shards, and returns those that were woken.
    fn send(from: &mut Endpoint, to: &[u16]) -> Vec<u16> {
        let mut woken = Vec::new();
        from.send(to.iter().map(|to| (*to, MessageBatch::default())));
        from.flush(|shard| woken.push(shard));
        woken
    }

    fn senders(to: &mut Endpoint) -> Vec<u16> {
        to.receive().1.map(|delivery| delivery.from).collect()
    }

    #[test]
    fn all_shards_receive_batches_in_one_order() {
        let [mut a, mut b, mut c] = endpoints(4);
        assert_eq!(send(&mut c, &[0, 1, 2]), [0, 1]);
        assert_eq!(send(&mut a, &[1, 2]), [1, 2]);
        send(&mut c, &[1]);
        assert_eq!(senders(&mut b), [2, 0, 2]);
        assert_eq!(senders(&mut c), [2, 0]);
        assert!(a.has_work() && !b.has_work());
    }

    #[test]
    fn a_full_mailbox_holds_back_all_batches_of_its_number() {
        let [mut a, mut b, mut c] = endpoints(1);
        send(&mut a, &[1]);
        assert_eq!(send(&mut a, &[1, 2]), [1]);
        assert!(!a.is_flushed() && senders(&mut c).is_empty() && !c.has_work());
        assert_eq!(senders(&mut b), [0]);
        let mut woken = Vec::new();
        a.flush(|shard| woken.push(shard));
        assert_eq!(woken, [1, 2]);
        assert!(c.has_work());
        assert_eq!((senders(&mut b), senders(&mut c)), (vec![0], vec![0]));
    }
}
