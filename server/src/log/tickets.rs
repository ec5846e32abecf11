//! What waits for the replicas of the shared log, as the sequencer sees it.
//!
//! One ticket serves the replies of all shards behind an entry. The replies themselves stay on their
//! shards (`waiters.rs`), which read the outcome from two offsets.

use std::collections::VecDeque;

use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;
use velodrome_ring::replication::{Level, Outcome, Replica, Version, WAITING_MAX};

use crate::durability::aof::Durability;
use crate::log::waiters::{CLASSES, ClassOutcomes, Waiter, Waits};
use crate::mail::replication::Change;
use crate::planted::Bug;
use crate::pubsub::Confirmation;

enum Ticket {
    /// The replies of one of [`CLASSES`] on these shards, up to an offset.
    Replies { class: usize, offset: u64, shards: ShardSet, needs_all_replicas: bool },
    /// A `WAIT`, which counts the replicas.
    Count(Box<Waiter>),
}

#[derive(Default)]
pub(super) struct Tickets {
    /// By ascending id. Most end in this order.
    open: VecDeque<(u64, Ticket)>,
    last_id: u64,
    /// The outcomes that have yet to be published: class, offset, and whether it is confirmed.
    decided: Vec<(usize, u64, bool)>,
    /// The shards that wait for those.
    served: ShardSet,
    /// The `WAIT` commands that have their count.
    counted: Vec<Waiter>,
    /// Pub/sub messages, each with its last entry. They have no time limit, as their writes may last.
    messages: VecDeque<(Version, Confirmation, ShardSet)>,
}

/// The deferred replies of some shards, up to an offset of the node's log.
pub(super) struct AwaitedReplies {
    pub(super) offset: u64,
    pub(super) waits: Waits,
    pub(super) shards: ShardSet,
}

impl Tickets {
    /// Waits for all that a primary has appended. Without one, the outcome is uncertain.
    pub(super) fn add_replies(
        &mut self,
        now_ms: u64,
        AwaitedReplies { offset, waits, shards }: AwaitedReplies,
        mut replica: Option<&mut Replica<Change>>,
    ) {
        for class in waits.classes() {
            let (level, needs_barrier) = CLASSES[class];
            let needs_all_replicas =
                level != Level::Quorum || waits.durability() == Some(Durability::Synced);
            let id = self.open(Ticket::Replies { class, offset, shards, needs_all_replicas });
            let begun = replica.as_mut().map(|replica| match needs_barrier {
                true => replica.read(now_ms, id, level),
                false => replica.confirm(now_ms, id, level),
            });
            if begun != Some(Ok(())) {
                self.decide(id, Outcome::Uncertain, None);
            }
        }
    }

    /// Makes a `WAIT` wait until `count` replicas have all that the primary has appended.
    pub(super) fn add_count(
        &mut self,
        mut waiter: Waiter,
        count: usize,
        replica: Option<&mut Replica<Change>>,
    ) {
        let until_ms = waiter.condition.until_ms.expect("a WAIT has a time limit");
        waiter.position = Some(replica.as_ref().map(|it| it.position()).unwrap_or_default());
        let id = self.open(Ticket::Count(Box::new(waiter)));
        // More replicas than there are would never confirm.
        let begun =
            replica.map(|it| it.wait_for_copies(id, count.min(it.lags().count()), until_ms));
        if begun != Some(Ok(())) {
            self.decide(id, Outcome::Uncertain, None);
        }
    }

    fn open(&mut self, ticket: Ticket) -> u64 {
        self.last_id += 1;
        self.open.push_back((self.last_id, ticket));
        self.last_id
    }

    /// Takes the replicas' outcome of a ticket.
    pub(super) fn decide(&mut self, id: u64, outcome: Outcome, replica: Option<&Replica<Change>>) {
        match self.open.remove(self.index_of(id)).expect("it was found").1 {
            Ticket::Replies { class, offset, shards, .. } => {
                let is_confirmed = outcome == Outcome::Confirmed;
                if is_confirmed || !Bug::ForgottenFailure.is_planted() {
                    self.decided.push((class, offset, is_confirmed));
                }
                self.served.merge(shards);
            }
            Ticket::Count(mut waiter) => {
                let reached = replica.zip(waiter.position);
                waiter.replicas = Some(reached.map_or(0, |(it, position)| it.copies_at(position)));
                self.counted.push(*waiter);
            }
        }
    }

    fn index_of(&self, id: u64) -> usize {
        self.open.binary_search_by_key(&id, |it| it.0).expect("it has one outcome")
    }

    /// Publishes the latest outcomes, and returns the shards that wait for them. That must follow
    /// [`Tickets::decide_messages`], because a writer's messages precede its reply.
    pub(super) fn publish(&mut self, outcomes: &ClassOutcomes) -> ShardSet {
        for (class, offset, is_confirmed) in self.decided.drain(..) {
            outcomes[class].publish(offset, is_confirmed);
        }
        std::mem::take(&mut self.served)
    }

    /// A `WAIT` that has got its count.
    pub(super) fn take_counted(&mut self) -> Option<Waiter> {
        self.counted.pop()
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
    /// ended. If too many wait, the oldest leave without a quorum. Returns their shards.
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

    /// Whether a ticket is for one of these replies in a shard's store.
    pub(super) fn is_for(&self, id: u64, shard: ShardId, replies: &[u64]) -> bool {
        match &self.open[self.index_of(id)].1 {
            Ticket::Count(waiter) => {
                waiter.shard == shard && waiter.stored.iter().any(|it| replies.contains(it))
            }
            Ticket::Replies { .. } => false,
        }
    }

    /// Whether any needs more than a quorum, or gains from the replica with the faster fsync.
    pub(super) fn need_all_replicas(&self) -> bool {
        let is_quorum =
            |it: &Ticket| matches!(it, Ticket::Replies { needs_all_replicas: false, .. });
        !self.open.iter().all(|(_, ticket)| is_quorum(ticket))
    }
}
