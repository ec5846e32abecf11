//! Replies on their way back.
//!
//! A reply leaves once the log and enough replicas have what its request did, if the client or the node wants that.

use smallvec::SmallVec;
use velodrome_commands::{UNCONFIRMED_READ, UNLOGGED_WRITE, ZeroCopyValue};
use velodrome_ids::{GroupId, ShardId};
use velodrome_protocol::command::Command;
use velodrome_ring::replication::{Level, Outcome};

use crate::cluster::replication::Groups;
use crate::log::waiters::Waiter;
use crate::mail::batch::{Caller, Message, Request};
use crate::mail::deferred::DeferredReply;
use crate::shard::consumers::RecordedChange;
use crate::shard::env::Env;
use crate::shard::replication::Prerequisites;
use crate::shard::store::Store;
use crate::transaction::job::slots_in;

/// The reply to a write that has run, but could not be logged.
fn unlogged_write_error(env: &Env) -> &'static str {
    if env.routes.is_clustered() {
        UNLOGGED_WRITE
    } else {
        "MISCONF The append-only log's disk is full or has failed: the write may not be durable"
    }
}

/// What the replicas of a request's groups must confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirms {
    Changes,
    /// What the request has read is current, and cannot be lost.
    Reads,
    /// Like `Reads`, for a vote in an atomic commit, at this level.
    Vote(Level),
}

/// The groups that a request has changed, each once.
fn asked_groups(changes: &[RecordedChange]) -> Groups {
    let asked = changes.iter().filter(|change| change.is_requested);
    let mut groups: Groups = asked.map(|change| change.slot.group()).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

impl Store {
    /// Works out what a reply waits for, on every route. `has_logged`: the append-only log has got changes.
    #[inline]
    pub(crate) fn prerequisites(
        &self,
        env: &Env,
        caller: &Caller,
        (confirms, groups): (Confirms, impl IntoIterator<Item = GroupId>),
        has_logged: bool,
    ) -> Prerequisites {
        let level = match (confirms, env.level_of(caller)) {
            // The primary alone answers reads, so a majority is enough to keep what they have found.
            (Confirms::Reads, Level::All) if caller.consistency.is_none() => Level::Quorum,
            (Confirms::Vote(level), _) | (Confirms::Changes | Confirms::Reads, level) => level,
        };
        let only_reads = confirms != Confirms::Changes;
        let durability = self.promise().filter(|_| has_logged);
        let mut prerequisites =
            Prerequisites { groups: Groups::new(), level: Level::One, only_reads, durability };
        for group in groups.into_iter().filter(|_| level != Level::One) {
            prerequisites.groups.push(group);
            prerequisites.level = level;
        }
        prerequisites
    }

    /// Ends a request whose reply begins at `start` of the batch to `to`. The reply may have to wait
    /// for the log or for replicas on other nodes.
    #[inline]
    pub(crate) fn finish(
        &mut self,
        env: &mut Env,
        to: ShardId,
        request: &Request,
        command: &Command<'_>,
        start: usize,
        tail: Option<ZeroCopyValue>,
    ) {
        if self.records_changes {
            let prerequisites = self.replicate_request(env, &request.caller, |it, env| {
                let mut groups = Groups::new();
                let slots = slots_in(command, request.slot, env.routes.slots(request.caller.db));
                it.note_reads(env, &request.caller, &slots, &mut groups);
                groups
            });
            return self.reply_after(env, &prerequisites, to, request, start, tail);
        }
        env.mail.outbox[to].push_reply(request.ticket, tail);
    }

    /// Replicates the latest changes, and determines what the reply to their request waits for. If
    /// there are none, it waits for the `doubtful` groups that were read.
    pub(crate) fn replicate_request(
        &mut self,
        env: &mut Env,
        caller: &Caller,
        doubtful: impl FnOnce(&Self, &Env) -> Groups,
    ) -> Prerequisites {
        let changed = asked_groups(&self.engine.effects().recorded);
        self.log_changes(env);
        let confirms = match changed.is_empty() {
            true if self.is_replicated() => (Confirms::Reads, doubtful(self, env)),
            _ => (Confirms::Changes, changed),
        };
        let has_logged = self.count_changes(env);
        self.prerequisites(env, caller, confirms, has_logged)
    }

    /// Sends the reply that begins at `start` of the batch for `to`, once it has its acknowledgements.
    pub(crate) fn reply_after(
        &mut self,
        env: &mut Env,
        prerequisites: &Prerequisites,
        to: ShardId,
        request: &Request,
        start: usize,
        tail: Option<ZeroCopyValue>,
    ) {
        if prerequisites.is_empty() {
            return env.mail.outbox[to].push_reply(request.ticket, tail);
        }
        let replies = &mut env.mail.outbox[to].reply_bytes;
        let bytes = SmallVec::from(&replies[start..]);
        replies.truncate(start);
        let charge = env.client_budget.charge_if_large(bytes.len());
        let reply = DeferredReply { bytes, tail, charge, ..DeferredReply::new(to, request) };
        self.defer(env, prerequisites, &request.caller, reply);
    }

    /// Sends a reply once it has its acknowledgements, of which there is at least one.
    pub(crate) fn defer(
        &mut self,
        env: &mut Env,
        prerequisites: &Prerequisites,
        caller: &Caller,
        mut reply: DeferredReply,
    ) {
        if prerequisites.only_reads && prerequisites.durability.is_none() {
            reply.uncertain_error = UNCONFIRMED_READ;
        }
        if reply.ticket.part().is_none()
            && env.mail.records.unsent(reply.to).is_some_and(|it| !it.has_only_timings())
        {
            reply.sender = Some(env.id);
        }
        let stored = (self.id, &mut self.deferred_replies);
        self.replication.reply_when(env, (prerequisites, caller), reply, stored);
    }

    /// Sends what has waited in the node's log.
    pub(crate) fn end_wait(&mut self, env: &mut Env, waiter: Waiter) {
        let error = waiter.is_unlogged.then(|| unlogged_write_error(env));
        for mut reply in waiter.replies {
            error.inspect(|error| reply.fail(error));
            env.send_deferred(reply);
        }
        for id in waiter.stored {
            let reply = self.deferred_replies.get_mut(id).expect("it waits for this");
            error.inspect(|error| reply.fail(error));
            if let Some(counted) = &mut reply.counted {
                counted.replicas_max = waiter.replicas.unwrap_or(counted.replicas_max);
                counted.submission = Some(waiter.submission);
                counted.shared_position = waiter.position;
            }
            self.confirmed(env, id, Outcome::Confirmed);
        }
        for (to, id) in waiter.fsyncs.into_iter().filter(|_| self.is_durable(waiter.submission)) {
            if env.has_link(to) {
                env.send(to, Message::Fsynced { id });
            }
        }
        // After an error, the primary's next heartbeat gets another.
        for (to, (group, ack)) in waiter.acks.into_iter().filter(|_| error.is_none()) {
            self.replication.send(env, to, (group, ack));
        }
    }

    /// Sends the replies that groups have decided. They are sorted first, because a client's replies cost least if they
    /// come together and in order.
    pub(super) fn send_decided_replies(&mut self, env: &mut Env) {
        if self.replication.outcomes.is_empty() {
            return;
        }
        let mut decided = std::mem::take(&mut self.replication.outcomes);
        decided.sort_unstable_by_key(|(number, _)| *number);
        decided.retain(|&(number, outcome)| {
            // Over a borrower's link, a transaction's part could overtake the end of its step.
            let is_remote_part =
                |it: &mut DeferredReply| !env.routes.is_local(it.to) && it.ticket.part().is_some();
            let is_for_owner = env.id != self.id
                && self.deferred_replies.get_mut(number).is_some_and(is_remote_part);
            if !is_for_owner {
                self.confirmed(env, number, outcome);
            }
            is_for_owner
        });
        self.replication.outcomes = decided;
    }

    /// Someone for whom a reply waits has confirmed it, or never will.
    pub(super) fn confirmed(&mut self, env: &mut Env, number: u64, outcome: Outcome) {
        let Some(mut answer) = self.deferred_replies.acknowledge(number, outcome) else { return };
        match answer.counted.take() {
            Some(counted) => self.end_count(env, answer, *counted),
            None => env.send_deferred(answer),
        }
    }
}
