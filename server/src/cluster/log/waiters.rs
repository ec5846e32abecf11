//! Replies and pub/sub messages that wait for the shared log's replicas, or for the append-only log.

use std::collections::{BTreeMap, VecDeque};

use velodrome_ring::replication::{Level, Outcome, Replica, Version, WAITING_MAX};
use velodrome_sync::ShardSet;

use crate::mail::deferred::DeferredReply;
use crate::mail::replication::Change;
use crate::pubsub::Confirmation;

/// What must have happened to all earlier entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) level: Level,
    /// The replicas must also confirm that this node is still their primary.
    pub(crate) needs_barrier: bool,
    pub(crate) needs_fsync: bool,
}

/// What waits.
#[derive(Debug)]
pub(crate) enum Waiting {
    /// The replies of one turn that have the same condition.
    Replies(Condition, Vec<DeferredReply>),
    /// A `WAIT` with this id among its store's deferred replies. `replicas` are those that it asks
    /// for, and in the end those that it has got.
    Count { id: u64, replicas: usize, until_ms: u64 },
}

#[derive(Debug)]
struct Waiter {
    shard: u16,
    waiting: Waiting,
    position: Version,
    /// The outstanding outcomes: of the replicas, and of the append-only log.
    pending: u8,
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_ticket: BTreeMap<u64, Waiter>,
    last_ticket: u64,
    /// The tickets that have yet to be queued for an fsync.
    unsynced: Vec<u64>,
    /// Those that are over, each with its shard.
    ended: Vec<(u16, Waiting)>,
    /// Pub/sub messages, each with its last entry. They have no time limit, as their writes may last.
    messages: VecDeque<(Version, Confirmation, ShardSet)>,
}

impl Waiters {
    /// Waits for all that a primary has appended. Without one, the outcome is uncertain.
    pub(super) fn add(
        &mut self,
        now_ms: u64,
        (shard, waiting): (u16, Waiting),
        mut replica: Option<&mut Replica<Change>>,
    ) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let begun = replica.as_mut().map(|replica| match waiting {
            Waiting::Replies(it, _) if it.needs_barrier => replica.read(now_ms, ticket, it.level),
            Waiting::Replies(it, _) => replica.confirm(now_ms, ticket, it.level),
            // More replicas than there are would never confirm.
            Waiting::Count { replicas, until_ms, .. } => {
                replica.wait_for_copies(ticket, replicas.min(replica.lags().count()), until_ms)
            }
        });
        let needs_fsync = matches!(waiting, Waiting::Replies(it, _) if it.needs_fsync);
        self.unsynced.extend(needs_fsync.then_some(ticket));
        let position = replica.map(|it| it.position()).unwrap_or_default();
        let pending = 1 + u8::from(needs_fsync);
        self.by_ticket.insert(ticket, Waiter { shard, waiting, position, pending });
        if begun != Some(Ok(())) {
            self.decide(ticket, Outcome::Uncertain, None);
        }
    }

    /// Takes one outcome of a ticket.
    pub(super) fn decide(
        &mut self,
        ticket: u64,
        outcome: Outcome,
        replica: Option<&Replica<Change>>,
    ) {
        let Some(waiter) = self.by_ticket.get_mut(&ticket) else { return };
        waiter.pending = if outcome == Outcome::Confirmed { waiter.pending - 1 } else { 0 };
        match &mut waiter.waiting {
            _ if waiter.pending > 0 => return,
            Waiting::Replies(..) if outcome == Outcome::Confirmed => {}
            Waiting::Replies(_, replies) => replies.iter_mut().for_each(|it| it.uncertain = true),
            Waiting::Count { replicas, .. } => {
                *replicas = replica.map_or(0, |it| it.copies_at(waiter.position));
            }
        }
        self.ended.extend(self.by_ticket.remove(&ticket).map(|it| (it.shard, it.waiting)));
    }

    /// Takes the outcome of an fsync; an error replaces the replies.
    pub(super) fn decide_fsync(&mut self, ticket: u64, result: Result<(), &'static str>) {
        let Err(error) = result else { return self.decide(ticket, Outcome::Confirmed, None) };
        if let Some(Waiter { waiting: Waiting::Replies(_, replies), .. }) =
            self.by_ticket.get_mut(&ticket)
        {
            replies.iter_mut().for_each(|it| it.uncertain_error = error);
        }
        self.decide(ticket, Outcome::Uncertain, None);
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
    /// ended. If too many wait, the oldest leave without a quorum. Returns the shards that have them.
    pub(super) fn decide_messages(&mut self, replica: Option<&Replica<Change>>) -> ShardSet {
        let mut notified = ShardSet::default();
        while let Some((last, confirmation, shards)) = self.messages.front() {
            let primary =
                replica.filter(|it| it.is_primary() && it.position().epoch() == last.epoch());
            if primary.is_some_and(|it| it.commit_index() < Some(last.seq()))
                && self.messages.len() <= WAITING_MAX
            {
                break;
            }
            confirmation.set(primary.is_some()).expect("it is in the queue once");
            notified.merge(*shards);
            self.messages.pop_front();
        }
        notified
    }

    /// Whether a ticket is that of a shard's `WAIT` with one of these ids.
    pub(super) fn is_count_of(&self, ticket: u64, shard: u16, ids: &[u64]) -> bool {
        self.by_ticket.get(&ticket).is_some_and(|it| {
            it.shard == shard
                && matches!(it.waiting, Waiting::Count { id, .. } if ids.contains(&id))
        })
    }

    /// Whether any needs more than a quorum, or gains from the replica with the faster fsync.
    pub(super) fn need_all_replicas(&self) -> bool {
        self.by_ticket.values().any(|waiter| match waiter.waiting {
            Waiting::Replies(it, _) => it.level == Level::All || it.needs_fsync,
            Waiting::Count { .. } => true,
        })
    }

    pub(super) fn take_unsynced(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unsynced)
    }

    pub(super) fn take_ended(&mut self) -> impl Iterator<Item = (u16, Waiting)> {
        self.ended.drain(..)
    }
}
