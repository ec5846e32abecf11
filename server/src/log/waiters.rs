//! What waits for earlier entries: first for the shared log's replicas, then for the append-only log.
//! Both positions are fixed when the wait begins, so the round trip and the disk overlap.

use std::collections::VecDeque;
use std::sync::Arc;

use velodrome_atomics::ShardSet;
use velodrome_ring::replication::{Level, Member, Outcome, Replica, Version, WAITING_MAX};

use crate::durability::aof::{Aof, Durability};
use crate::mail::deferred::DeferredReply;
use crate::mail::replication::{Change, GroupMessage};
use crate::pubsub::Confirmation;

/// What must have happened to all earlier entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) level: Level,
    /// The replicas must also confirm that this node is still their primary.
    pub(crate) needs_barrier: bool,
    /// What the append-only log must have done with them.
    pub(crate) durability: Option<Durability>,
    /// The time limit of `WAIT` or `WAITAOF`, which report what they have got instead of failing.
    pub(crate) until_ms: Option<u64>,
}

impl Default for Condition {
    /// No wait at all.
    fn default() -> Self {
        Self { level: Level::One, needs_barrier: false, durability: None, until_ms: None }
    }
}

impl Condition {
    /// The wait for the append-only log alone.
    pub(crate) fn logged(durability: Durability) -> Self {
        Self { durability: Some(durability), ..Self::default() }
    }
}

/// What one turn has deferred for one shard, on one condition.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    pub(super) shard: u16,
    pub(super) condition: Condition,
    pub(crate) replies: Vec<DeferredReply>,
    /// How many of those are for the shard's own clients.
    pub(super) local_replies: usize,
    /// The ids of replies in the shard's store, where they may wait for groups' own logs too.
    pub(crate) stored: Vec<u64>,
    /// Acknowledgements to primaries.
    pub(crate) acks: Vec<(Member, GroupMessage)>,
    /// Requests for an fsync, by address and id.
    pub(crate) fsyncs: Vec<(u16, u64)>,
    /// Its position in the shared log, for a `WAIT`.
    pub(crate) position: Option<Version>,
    /// Its position in the append-only log.
    pub(crate) submission: u64,
    /// How many replicas of the shared log a `WAIT` has got.
    pub(crate) replicas: Option<usize>,
    /// The append-only log will not get so far, because its disk is full or has failed.
    pub(crate) is_unlogged: bool,
}

impl Waiter {
    /// Whether its wait for the append-only log is over. If not, that will wake its shard.
    fn poll(&mut self, aof: Option<&Aof>, now_ms: u64) -> bool {
        let Some((aof, wanted)) = aof.zip(self.condition.durability) else { return true };
        // Since the write, CONFIG SET may have lowered what a reply promises.
        let limit = if self.condition.until_ms.is_some() { Some(wanted) } else { aof.promise() };
        let durability = limit.map_or(wanted, |it| it.min(wanted));
        let reached = aof.reached(durability);
        let is_reached = self.submission <= reached;
        let is_over = !aof.is_on()
            || match self.condition.until_ms {
                Some(ms) => is_reached && !aof.is_incomplete() || now_ms >= ms,
                None => is_reached,
            };
        self.is_unlogged = !is_over && aof.is_unwritable();
        if is_over || self.is_unlogged {
            self.condition.durability = None;
            return true;
        }
        aof.wake_at(self.shard, durability, self.submission.max(reached + 1));
        false
    }
}

#[derive(Default)]
pub(super) struct Waiters {
    aof: Option<Arc<Aof>>,
    /// Those that wait for replicas, each with its ticket and position. Most end in this order.
    by_ticket: VecDeque<(u64, Version, Waiter)>,
    last_ticket: u64,
    /// All others, by shard.
    replicated: Vec<Vec<Waiter>>,
    /// Pub/sub messages, each with its last entry. They have no time limit, as their writes may last.
    messages: VecDeque<(Version, Confirmation, ShardSet)>,
    notified: ShardSet,
}

impl Waiters {
    pub(super) fn new(shards: usize, aof: Option<Arc<Aof>>) -> Self {
        Self { aof, replicated: (0..shards).map(|_| Vec::new()).collect(), ..Self::default() }
    }

    /// Waits for all that a primary has appended. Without one, the outcome is uncertain.
    pub(super) fn add(
        &mut self,
        now_ms: u64,
        waiter: Waiter,
        replica: Option<&mut Replica<Change>>,
    ) {
        let Condition { level, needs_barrier, until_ms, .. } = waiter.condition;
        assert!(until_ms.is_some() || !matches!(level, Level::Copies(_)), "only WAIT counts");
        if level == Level::One {
            assert!(!needs_barrier, "a barrier needs replicas");
            return self.await_aof(now_ms, waiter);
        }
        self.last_ticket += 1;
        let (ticket, position) = (self.last_ticket, replica.as_ref().map(|it| it.position()));
        self.by_ticket.push_back((ticket, position.unwrap_or_default(), waiter));
        let begun = replica.map(|replica| match (level, until_ms) {
            // More replicas than there are would never confirm.
            (Level::Copies(count), Some(until_ms)) => {
                replica.wait_for_copies(ticket, count.min(replica.lags().count()), until_ms)
            }
            _ if needs_barrier => replica.read(now_ms, ticket, level),
            _ => replica.confirm(now_ms, ticket, level),
        });
        if begun != Some(Ok(())) {
            self.decide(now_ms, (ticket, Outcome::Uncertain), None);
        }
    }

    /// Takes the replicas' outcome of a ticket.
    pub(super) fn decide(
        &mut self,
        now_ms: u64,
        (ticket, outcome): (u64, Outcome),
        replica: Option<&Replica<Change>>,
    ) {
        let at = self.index_of(ticket);
        let (_, position, mut waiter) = self.by_ticket.remove(at).expect("it was found");
        if waiter.condition.until_ms.is_some() {
            waiter.position = Some(position);
            waiter.replicas = Some(replica.map_or(0, |it| it.copies_at(position)));
        } else if outcome == Outcome::Uncertain {
            waiter.replies.iter_mut().for_each(|it| it.uncertain = true);
            waiter.condition.durability = None;
        }
        self.await_aof(now_ms, waiter);
    }

    fn index_of(&self, ticket: u64) -> usize {
        self.by_ticket.binary_search_by_key(&ticket, |it| it.0).expect("it has one outcome")
    }

    fn await_aof(&mut self, now_ms: u64, mut waiter: Waiter) {
        let aof = self.aof.as_deref();
        // The wait may have ended just before the wake-up was requested.
        if waiter.poll(aof, now_ms) || aof.is_some_and(|it| it.is_due(waiter.shard)) {
            self.notified.insert(waiter.shard);
        }
        self.replicated[usize::from(waiter.shard)].push(waiter);
    }

    /// Moves those of a shard that are over to `ended`.
    pub(super) fn take_ended(&mut self, shard: u16, now_ms: u64, ended: &mut Vec<Waiter>) {
        let (aof, all) = (self.aof.as_deref(), &mut self.replicated[usize::from(shard)]);
        aof.inspect(|it| it.cancel_wake(shard));
        ended.extend(all.extract_if(.., |it| it.poll(aof, now_ms)));
    }

    pub(super) fn add_messages(
        &mut self,
        last: Version,
        confirmation: Confirmation,
        shards: ShardSet,
    ) {
        self.messages.push_back((last, confirmation, shards));
    }

    /// Confirms the messages whose entries a quorum has, and gives up those of an epoch that has
    /// ended. If too many wait, the oldest leave without a quorum.
    pub(super) fn decide_messages(&mut self, replica: Option<&Replica<Change>>) {
        while let Some((last, confirmation, shards)) = self.messages.front() {
            let primary =
                replica.filter(|it| it.is_primary() && it.position().epoch() == last.epoch());
            if primary.is_some_and(|it| it.commit_index() < Some(last.seq()))
                && self.messages.len() <= WAITING_MAX
            {
                break;
            }
            confirmation.set(primary.is_some()).expect("it is in the queue once");
            self.notified.merge(*shards);
            self.messages.pop_front();
        }
    }

    /// The shards at which a wait has ended since the last call.
    pub(super) fn take_notified(&mut self) -> ShardSet {
        std::mem::take(&mut self.notified)
    }

    /// Whether a ticket is for one of these replies in a shard's store.
    pub(super) fn is_for(&self, ticket: u64, shard: u16, ids: &[u64]) -> bool {
        let (.., waiter) = &self.by_ticket[self.index_of(ticket)];
        waiter.shard == shard && waiter.stored.iter().any(|id| ids.contains(id))
    }

    /// Whether any needs more than a quorum, or gains from the replica with the faster fsync.
    pub(super) fn need_all_replicas(&self) -> bool {
        let mut conditions = self.by_ticket.iter().map(|(.., waiter)| waiter.condition);
        conditions.any(|it| it.level != Level::Quorum || it.durability == Some(Durability::Synced))
    }
}
