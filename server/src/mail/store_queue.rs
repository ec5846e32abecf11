//! The only requests that wait for stores: scripts on several shards, in their *home*, which is the
//! shard of their first key. Other nodes' reads without locks wait here too.
//!
//! No placement of slots can gather the keys that a script makes up, and a coordinator takes a round
//! trip for each call. So the scripts of a job queue meet in one shard, and only the first of them, the
//! *head*, competes for stores. It may borrow while the node has paused borrowing.
//!
//! A request here has no position yet, so its connection sends nothing until it has the reply.

use std::collections::VecDeque;

use velodrome_ids::{ShardId, ShardRange};

use crate::limits::STORE_PATIENCE_MS;
use crate::mail::batch::MessageBatch;

/// A request, alone in a batch, and the address of its sender.
type Queued = (ShardId, Box<MessageBatch>);

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// To be the head.
    Head,
    /// It is the head, and this shard's store is busy. That shard's nudge ends the wait.
    Store(ShardId),
    /// A nudge from this shard's store, which has a conflicting lock. Others pass it meanwhile.
    Lock(ShardId),
}

/// One shard's requests that wait for stores, oldest first.
#[derive(Debug, Default)]
pub(crate) struct StoreQueue {
    queue: VecDeque<Queued>,
    head: Head,
    /// Since when all heads have found a store busy.
    stalled_since_ms: Option<u64>,
    /// With the shard that has the lock.
    locked: Vec<(ShardId, Queued)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Head {
    #[default]
    Due,
    /// It has left the queue for a try.
    Trying,
    /// Its try has failed, and it goes on with locks.
    GivesUp,
    AwaitsStore(ShardId),
}

impl StoreQueue {
    pub(crate) fn push(&mut self, awaited: Awaited, from: ShardId, batch: Box<MessageBatch>) {
        match awaited {
            Awaited::Head => self.queue.push_back((from, batch)),
            Awaited::Store(shard) => {
                debug_assert!(self.is_trying(), "only the head waits for a store");
                self.queue.push_front((from, batch));
                self.head = Head::AwaitsStore(shard);
            }
            Awaited::Lock(shard) => self.locked.push((shard, (from, batch))),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.locked.is_empty()
    }

    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        !self.queue.is_empty() && self.head == Head::Due
    }

    /// Takes the head, if it is due. [`StoreQueue::end_try`] or [`StoreQueue::cancel_try`] must follow.
    pub(crate) fn begin_try(&mut self) -> Option<Queued> {
        let head = self.queue.pop_front_if(|_| self.head == Head::Due)?;
        self.head = Head::Trying;
        Some(head)
    }

    /// Whether the current request is the head.
    pub(crate) fn is_trying(&self) -> bool {
        self.head == Head::Trying
    }

    /// Notes that the head has found a store busy, and returns whether it may wait. The limit is on
    /// the time without progress: one on each request's wait would send a long queue to coordinators.
    pub(crate) fn stall(&mut self, now_ms: u64) -> bool {
        let may_wait = now_ms < *self.stalled_since_ms.get_or_insert(now_ms) + STORE_PATIENCE_MS;
        if !may_wait {
            self.head = Head::GivesUp;
        }
        may_wait
    }

    /// Returns whether the next request should try at once. After one that gives up it should not:
    /// it would give up too, whereas it will wait once it can see that one's locks.
    pub(crate) fn end_try(&mut self) -> bool {
        let has_progressed = self.is_trying();
        if has_progressed || self.queue.is_empty() {
            self.stalled_since_ms = None;
        }
        if matches!(self.head, Head::Trying | Head::GivesUp) {
            self.head = Head::Due;
        }
        has_progressed
    }

    /// Puts back a head for which the turn had no time.
    pub(crate) fn cancel_try(&mut self, head: Queued) {
        self.queue.push_front(head);
        self.head = Head::Due;
    }

    /// Lets the requests try again that wait for the stores of these shards. Too often is harmless.
    pub(crate) fn resume(&mut self, has_changed: impl Fn(ShardId) -> bool) {
        if matches!(self.head, Head::AwaitsStore(shard) if has_changed(shard)) {
            self.head = Head::Due;
        }
        let unlocked = self.locked.extract_if(.., |(shard, _)| has_changed(*shard));
        self.queue.extend(unlocked.map(|(_, queued)| queued));
    }

    pub(super) fn discard_from(&mut self, addresses: ShardRange) {
        self.queue.retain(|(from, _)| !addresses.contains(*from));
        self.locked.retain(|(_, (from, _))| !addresses.contains(*from));
        // The next head awaits no store yet.
        if let Head::AwaitsStore(_) = self.head {
            (self.head, self.stalled_since_ms) = (Head::Due, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn queue_from(senders: Range<u16>) -> StoreQueue {
        let mut queue = StoreQueue::default();
        senders.map(ShardId::new).for_each(|from| queue.push(Awaited::Head, from, Box::default()));
        queue
    }

    /// Lets the head find store 9 busy, and returns its sender and whether it waits.
    fn fail(queue: &mut StoreQueue, now_ms: u64) -> (u16, bool) {
        queue.resume(|shard| shard == ShardId::new(9));
        let (from, batch) = queue.begin_try().unwrap();
        let waits = queue.stall(now_ms);
        if waits {
            queue.push(Awaited::Store(ShardId::new(9)), from, batch);
        }
        assert!(!queue.end_try() && queue.is_due() != waits);
        (from.number(), waits)
    }

    #[test]
    fn heads_give_up_until_one_gets_its_stores() {
        let queue = &mut queue_from(0..5);
        let late_ms = 100 + STORE_PATIENCE_MS;
        let tries = [100, late_ms - 1, late_ms, late_ms].map(|now_ms| fail(queue, now_ms));
        assert_eq!(tries, [(0, true), (0, true), (0, false), (1, false)]);
        assert!(queue.begin_try().is_some() && queue.end_try());
        assert_eq!(fail(queue, late_ms), (3, true));
    }

    #[test]
    fn a_request_that_meets_a_lock_lets_others_pass() {
        let queue = &mut queue_from(0..2);
        let (from, batch) = queue.begin_try().unwrap();
        queue.push(Awaited::Lock(ShardId::new(7)), from, batch);
        assert!(queue.end_try());
        assert!(
            queue.begin_try().is_some_and(|(from, _)| from == ShardId::new(1)) && queue.end_try()
        );
        queue.resume(|shard| shard == ShardId::new(9));
        assert!(!queue.is_due() && !queue.is_empty());
        queue.resume(|shard| shard == ShardId::new(7));
        assert!(queue.begin_try().is_some_and(|(from, _)| from == ShardId::FIRST));
    }
}
