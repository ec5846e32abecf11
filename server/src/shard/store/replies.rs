//! Replies on their way back.
//!
//! A reply leaves once the log and enough replicas have what its request did, if the client or the node wants that.

use std::ops::Range;

use smallvec::SmallVec;
use velodrome_data::ZeroCopyValue;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::Encoder;
use velodrome_ring::cluster::{GROUP_COUNT, group_of};
use velodrome_ring::replication::{Level, Outcome};

use crate::cluster::replication::Groups;
use crate::log::waiters::{Condition, Waiter};
use crate::mail::batch::{Caller, Request};
use crate::mail::deferred::{Counted, DeferredReply};
use crate::shard::consumers::RecordedChange;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::transaction::job::slots_in;
use crate::transaction::wait::Wait;

pub(crate) const UNREAD: &str =
    "TRYAGAIN Too few replicas confirmed in time that this value is current; try again";

/// What a reply must wait for.
#[derive(Debug)]
pub(crate) struct Acknowledgements {
    /// The groups whose replicas must confirm, and how many of them.
    groups: Groups,
    level: Level,
    /// Nothing was changed, so the replicas only confirm that what was read is current.
    only_reads: bool,
    awaits_log: bool,
}

impl Acknowledgements {
    #[inline]
    pub(crate) fn new(
        groups: impl IntoIterator<Item = u16>,
        level: Level,
        only_reads: bool,
        awaits_log: bool,
    ) -> Self {
        let mut acks = Self { groups: Groups::new(), level: Level::One, only_reads, awaits_log };
        for group in groups.into_iter().filter(|_| level != Level::One) {
            acks.groups.push(group);
            acks.level = level;
        }
        acks
    }

    pub(crate) fn count(&self) -> u32 {
        self.groups.len() as u32 + u32::from(self.awaits_log)
    }
}

/// The groups that a request has changed, each once.
fn asked_groups(changes: &[RecordedChange]) -> Groups {
    let asked = changes.iter().filter(|(.., is_asked)| *is_asked);
    let mut groups: Groups = asked.map(|(slot, ..)| group_of(*slot)).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

impl Store {
    /// Ends a request whose reply begins at `start` of the batch to `to`. The reply may have to wait
    /// for the log or for replicas on other nodes.
    #[inline]
    pub(crate) fn finish(
        &mut self,
        env: &mut Env,
        to: u16,
        request: &Request,
        command: &Command<'_>,
        start: usize,
        tail: Option<ZeroCopyValue>,
    ) {
        if self.records_changes {
            let acks = self.acknowledgements(env, &request.caller, |it, env| {
                let mut groups = Groups::new();
                it.note_reads(env, &request.caller, &slots_in(command, request.slot), &mut groups);
                groups
            });
            return self.reply_after(env, &acks, to, request, start, tail);
        }
        env.mail.outbox[to].push_reply(request.ticket, tail);
    }

    /// Replicates the latest changes, and determines what the reply to their request waits for. If
    /// there are none, it waits for the `doubtful` groups that were read.
    pub(crate) fn acknowledgements(
        &mut self,
        env: &mut Env,
        caller: &Caller,
        doubtful: impl FnOnce(&Self, &Env) -> Groups,
    ) -> Acknowledgements {
        let mut groups = asked_groups(&self.engine.effects().recorded);
        self.follow(env);
        let only_reads = groups.is_empty();
        if only_reads && self.replication.is_enabled() {
            groups = doubtful(self, env);
        }
        let awaits_log = self.count_changes(env) && self.awaits_log();
        Acknowledgements::new(groups, env.level_for(caller, only_reads), only_reads, awaits_log)
    }

    /// Sends the reply that begins at `start` of the batch for `to`, once it has its acknowledgements.
    pub(crate) fn reply_after(
        &mut self,
        env: &mut Env,
        acks: &Acknowledgements,
        to: u16,
        request: &Request,
        start: usize,
        tail: Option<ZeroCopyValue>,
    ) {
        if acks.count() == 0 {
            return env.mail.outbox[to].push_reply(request.ticket, tail);
        }
        let replies = &mut env.mail.outbox[to].reply_bytes;
        let bytes = SmallVec::from_slice(&replies[start..]);
        replies.truncate(start);
        let reply = DeferredReply { bytes, tail, ..DeferredReply::new(to, request) };
        self.defer(env, acks, &request.caller, reply);
    }

    /// Sends a reply once it has its acknowledgements, of which there is at least one.
    pub(crate) fn defer(
        &mut self,
        env: &mut Env,
        acks: &Acknowledgements,
        caller: &Caller,
        mut reply: DeferredReply,
    ) {
        let Acknowledgements { ref groups, level, only_reads, awaits_log } = *acks;
        reply.pending_acks = acks.count();
        if only_reads && !awaits_log {
            reply.uncertain_error = UNREAD;
        }
        let needs_barrier = |it: &Self, env: &Env, group| {
            only_reads && (caller.consistency.is_some() || !it.is_leased(env, group))
        };
        if self.shares_log() || groups.is_empty() {
            let needs_barrier = groups.first().is_some_and(|it| needs_barrier(self, env, *it));
            let condition =
                Condition { level, needs_barrier, needs_fsync: awaits_log, until_ms: None };
            return env.log.defer(condition, reply);
        }
        let number = self.deferred_replies.defer(self.id, reply);
        if awaits_log {
            env.log.defer_stored(Condition::FSYNC, self.id, number);
        }
        let now_ms = env.ctx.now_ms;
        for &group in groups {
            let asks = needs_barrier(self, env, group);
            let waits =
                self.replication.replica_for_wait(group).is_some_and(|replica| match asks {
                    true => replica.read(now_ms, number, level).is_ok(),
                    false => replica.confirm(now_ms, number, level).is_ok(),
                });
            if !waits {
                self.confirmed(env, number, Outcome::Uncertain);
            }
        }
    }

    /// WAIT and WAITAOF: answers once all that this shard has written so far is where it must be, or
    /// when time is up. Later writes do not count.
    pub(crate) fn wait(&mut self, env: &mut Env, to: u16, request: &Request, wait: Wait) {
        let (replicas, until_ms) =
            (usize::try_from(wait.replicas).unwrap_or(0), wait.until_ms(env.ctx.now_ms));
        let number = self.deferred_replies.defer(self.id, DeferredReply::new(to, request));
        let mut pending_acks = 1;
        let (mut positions, mut replicas_max) = (Vec::new(), None);
        for group in 0..self.replication.replicas.len() as u16 {
            let Some(replica) = self.replication.replica(group).filter(|it| it.is_primary()) else {
                continue;
            };
            let (others, in_step) = (replica.lags().count(), replica.copies_in_step());
            replicas_max = Some(others.min(replicas_max.unwrap_or(others)));
            positions.extend((in_step < others).then(|| (group, replica.position())));
            // More replicas than there are would never confirm.
            let count = replicas.min(others);
            if in_step < count
                && let Some(replica) = self.replication.replica_for_wait(group)
            {
                pending_acks += u32::from(replica.wait_for_copies(number, count, until_ms).is_ok());
            }
        }
        let leads_log = self.replication.leads_log();
        if leads_log || wait.local_fsync.is_some() && self.aof.is_some() {
            let level = if leads_log { Level::Copies(replicas) } else { Level::One };
            let (needs_fsync, until_ms) = (wait.local_fsync == Some(true), Some(until_ms));
            let condition = Condition { level, needs_barrier: false, needs_fsync, until_ms };
            env.log.defer_stored(condition, self.id, number);
            pending_acks += 1;
        }
        // A shard that is the primary of nothing must not lower the count of the others.
        let replicas_max = replicas_max.unwrap_or_else(|| {
            let groups = env.routes.cluster.iter().flat_map(|cluster| &cluster.groups);
            groups.map(|it| it.configuration.copies.len().saturating_sub(1)).max().unwrap_or(0)
        });
        let counted = Counted {
            replicas_max,
            positions,
            reports_fsync: wait.local_fsync.is_some(),
            submission: None,
        };
        let answer = self.deferred_replies.get_mut(number).expect("it was just deferred");
        (answer.pending_acks, answer.counted) = (pending_acks, Some(Box::new(counted)));
        self.confirmed(env, number, Outcome::Confirmed);
    }

    /// Sends what has waited in the node's log.
    pub(crate) fn end_wait(&mut self, env: &mut Env, waiter: Waiter) {
        for mut reply in waiter.replies {
            waiter.error.inspect(|error| reply.fail(error));
            env.send_deferred(reply);
        }
        for id in waiter.stored {
            let reply = self.deferred_replies.get_mut(id).expect("it waits for this");
            waiter.error.inspect(|error| reply.fail(error));
            if let Some(counted) = &mut reply.counted {
                counted.replicas_max = waiter.replicas.unwrap_or(counted.replicas_max);
                counted.submission = Some(waiter.submission);
            }
            self.confirmed(env, id, Outcome::Confirmed);
        }
        // After an error, the primary's next heartbeat gets another.
        for (to, (group, ack)) in waiter.acks.into_iter().filter(|_| waiter.error.is_none()) {
            self.send_replication(env, to, group, ack);
        }
    }

    /// Ends the `WAIT` commands of these shards' clients, which may have no time limit.
    pub(crate) fn cancel_waits(&mut self, env: &mut Env, shards: &Range<u16>) {
        let ids = self.deferred_replies.waits_of(shards);
        if ids.is_empty() {
            return;
        }
        env.with_log(|log| log.cancel_counts(self.id, &ids));
        let is_cancelled = |id| ids.binary_search(&id).is_ok();
        for group in 0..GROUP_COUNT as u16 {
            self.step(env, group, |replica, _, actions| replica.cancel(is_cancelled, actions));
        }
    }

    /// Writes the reply to WAIT or WAITAOF.
    #[cold]
    fn write_counts(&self, counted: &Counted, out: &mut Encoder<'_>) {
        let counts = counted.positions.iter().map(|&(group, position)| {
            self.replication.replica(group).map_or(0, |replica| replica.copies_at(position))
        });
        let replicas = counts.fold(counted.replicas_max, usize::min) as i64;
        if !counted.reports_fsync {
            return out.integer(replicas);
        }
        let logged = self.aof.as_ref().filter(|aof| !aof.is_incomplete()).zip(counted.submission);
        out.array(2);
        out.integer(logged.is_some_and(|(aof, submission)| submission <= aof.durable()).into());
        // Only under this policy does a replica fsync before it acknowledges.
        out.integer(if self.awaits_log() { replicas } else { 0 });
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
    fn confirmed(&mut self, env: &mut Env, number: u64, outcome: Outcome) {
        let Some(answer) = self.deferred_replies.acknowledge(number, outcome) else { return };
        match &answer.counted {
            Some(it) => {
                env.answer(answer.to, answer.ticket, answer.proto, |out| {
                    self.write_counts(it, out)
                });
            }
            None => env.send_deferred(answer),
        }
    }
}
