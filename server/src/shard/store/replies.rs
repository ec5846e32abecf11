//! Replies on their way back.
//!
//! A reply leaves once the log and enough replicas have what its request did, if the client or the node wants that.

use std::ops::Range;

use smallvec::{SmallVec, smallvec};
use velodrome_config::FsyncPolicy;
use velodrome_data::ZeroCopyValue;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::Encoder;
use velodrome_ring::cluster::{GROUP_COUNT, group_of};
use velodrome_ring::logs::FIRST_GROUP;
use velodrome_ring::replication::{Level, Outcome};

use crate::cluster::log::waiters::{Condition, Waiting};
use crate::cluster::replication::Groups;
use crate::durability::handover::Unsynced;
use crate::durability::records::Records;
use crate::mail::batch::{Caller, Request};
use crate::mail::deferred::{Counted, DeferredReply};
use crate::mail::groups::GroupSet;
use crate::shard::consumers::RecordedChange;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::transaction::wait::Wait;

/// The reply to a write whose changes found no room in the log.
const MAY_NOT_LAST: &str =
    "MISCONF The append-only log's disk is full or has failed: the write may not be durable";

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
    /// Those that prove that this shard is the primary of these groups, and that their state lasts.
    pub(crate) fn of_groups(groups: GroupSet, level: Level, awaits_log: bool) -> Self {
        let groups = groups.iter().filter(|_| level != Level::One).collect();
        Self { groups, level, only_reads: true, awaits_log }
    }

    /// That of the append-only log, for all that the store has recorded.
    pub(crate) fn of_log() -> Self {
        Self { groups: Groups::new(), level: Level::One, only_reads: false, awaits_log: true }
    }

    /// Those of the shared log, for all its entries so far.
    pub(crate) fn of_shared_log(level: Level, only_reads: bool, awaits_log: bool) -> Self {
        let groups = if level == Level::One { Groups::new() } else { smallvec![FIRST_GROUP] };
        Self { groups, level, only_reads, awaits_log }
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
                it.doubtful_groups(env, request, command)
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
        let level = env.level_for(caller, only_reads);
        if level == Level::One {
            groups.clear();
        }
        let awaits_log = self.count_changes(env) && self.awaits_log();
        Acknowledgements { groups, level, only_reads, awaits_log }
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
        if self.shares_log() {
            let is_sure = || caller.consistency.is_none() && self.is_leased(env, FIRST_GROUP);
            let level = if groups.is_empty() { Level::One } else { level };
            let needs_barrier = only_reads && level != Level::One && !is_sure();
            return env
                .log
                .defer(Condition { level, needs_barrier, needs_fsync: awaits_log }, reply);
        }
        let number = self.deferred_replies.defer(self.id, reply);
        if awaits_log {
            self.await_log(number);
        }
        let now_ms = env.ctx.now_ms;
        for &group in groups {
            let asks = only_reads && (caller.consistency.is_some() || !self.is_leased(env, group));
            if asks {
                // While the replicas owe a reply, their links do not count as a sign of life.
                self.update_liveness(group);
            }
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
        let (buffers, until_ms) = (self.logged_buffers(), wait.until_ms(env.ctx.now_ms));
        let number = self.deferred_replies.defer(self.id, DeferredReply::new(to, request));
        let mut pending_acks = 1;
        if wait.local_fsync == Some(true) && !self.is_fsynced(buffers) {
            pending_acks += 1;
            self.awaiting_fsync.waits.push((buffers, number, until_ms));
            self.request_fsync();
        }
        let (mut positions, mut replicas_max) = (Vec::new(), None);
        for group in 0..self.replication.replicas.len() as u16 {
            let Some(replica) = self.replication.replica(group).filter(|it| it.is_primary()) else {
                continue;
            };
            let (others, in_step) = (replica.lags().count(), replica.copies_in_step());
            replicas_max = Some(others.min(replicas_max.unwrap_or(others)));
            positions.extend((in_step < others).then(|| (group, replica.position())));
            // More replicas than there are would never confirm.
            let count = usize::try_from(wait.replicas).unwrap_or(0).min(others);
            if in_step < count
                && let Some(replica) = self.replication.replica_for_wait(group)
            {
                pending_acks += u32::from(replica.wait_for_copies(number, count, until_ms).is_ok());
            }
        }
        if self.replication.leads_log() {
            let replicas = usize::try_from(wait.replicas).unwrap_or(0);
            env.log.wait(self.id, Waiting::Count { id: number, replicas, until_ms });
            pending_acks += 1;
        }
        // A shard that is the primary of nothing must not lower the count of the others.
        let replicas_max = replicas_max.unwrap_or_else(|| {
            let groups = env.routes.cluster.iter().flat_map(|cluster| &cluster.groups);
            groups.map(|it| it.configuration.copies.len().saturating_sub(1)).max().unwrap_or(0)
        });
        let counted =
            Counted { replicas_max, positions, buffers: wait.local_fsync.map(|_| buffers) };
        let answer = self.deferred_replies.get_mut(number).expect("it was just deferred");
        (answer.pending_acks, answer.counted) = (pending_acks, Some(Box::new(counted)));
        self.confirmed(env, number, Outcome::Confirmed);
    }

    /// Takes the number of replicas that the shared log has counted for a `WAIT`.
    pub(crate) fn count_replicas(&mut self, env: &mut Env, id: u64, replicas: usize) {
        if let Some(counted) = self.deferred_replies.get_mut(id).and_then(|it| it.counted.as_mut())
        {
            counted.replicas_max = replicas;
            self.confirmed(env, id, Outcome::Confirmed);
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
        let Some(buffers) = counted.buffers else { return out.integer(replicas) };
        out.array(2);
        out.integer(self.is_fsynced(buffers).into());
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
    pub(super) fn confirmed(&mut self, env: &mut Env, number: u64, outcome: Outcome) {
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

    /// Whether replies to writes wait for the log.
    pub(crate) fn awaits_log(&self) -> bool {
        self.aof.as_ref().is_some_and(|end| end.aof.fsync_policy() == FsyncPolicy::Always)
    }

    /// Counts what the command that has just run has changed. A turn ends early if that is a lot: a few
    /// bytes may change a long value, and the log gets all of it. Returns whether there was anything.
    pub(crate) fn count_changes(&mut self, env: &mut Env) -> bool {
        let bytes = self.engine.effects().aof_records.as_ref().map_or(0, Records::len);
        let Some(end) = &mut self.aof else { return false };
        let changed = bytes.saturating_sub(std::mem::replace(&mut end.counted_bytes, bytes));
        env.budget.add_output(changed);
        changed > 0
    }

    /// Confirms a deferred reply once everything so far is durable.
    fn await_log(&mut self, number: u64) {
        if let Some(end) = &mut self.aof {
            let is_next = end.counted_bytes > 0 || !self.awaiting_fsync.transactions.is_empty();
            let buffer = end.submitted + u64::from(is_next);
            self.awaiting_fsync.queue.push_back((buffer, Unsynced::Reply(number)));
        }
    }

    /// How many buffers replies need not wait for. After CONFIG SET they may wait for none.
    fn durable_buffers(&self) -> u64 {
        match &self.aof {
            Some(end) if end.aof.fsync_policy() == FsyncPolicy::Always => end.aof.durable(self.id),
            _ => u64::MAX,
        }
    }

    fn is_fsynced(&self, buffers: u64) -> bool {
        let aof = self.aof.as_ref().map(|end| &end.aof);
        aof.is_some_and(|aof| aof.durable(self.id) >= buffers && !aof.is_incomplete())
    }

    /// Asks for an fsync if WAITAOF waits for one.
    pub(super) fn request_fsync(&self) {
        if let Some(end) = self.aof.as_ref().filter(|_| !self.awaiting_fsync.waits.is_empty()) {
            end.aof.request_sync();
        }
    }

    /// Whether WAITAOF has its fsync, or never will.
    fn is_wait_over(&self, buffers: u64) -> bool {
        self.is_fsynced(buffers) || self.aof.as_ref().is_none_or(|end| end.aof.is_unwritable())
    }

    #[cold]
    fn end_fsync_waits(&mut self, env: &mut Env) {
        for (buffers, number, until_ms) in std::mem::take(&mut self.awaiting_fsync.waits) {
            match self.is_wait_over(buffers) || until_ms <= env.ctx.now_ms {
                true => self.confirmed(env, number, Outcome::Confirmed),
                false => self.awaiting_fsync.waits.push((buffers, number, until_ms)),
            }
        }
        self.request_fsync();
    }

    /// Whether the first in the queue has its fsync, or may never get it. `None` while it waits.
    fn first_fsync(&self) -> Option<Result<(), &'static str>> {
        let (buffer, _) = self.awaiting_fsync.queue.front()?;
        if *buffer <= self.durable_buffers() {
            return Some(Ok(()));
        }
        self.aof.as_ref()?.aof.is_unwritable().then_some(Err(MAY_NOT_LAST))
    }

    /// Whether replies can be sent that have waited.
    pub(crate) fn has_durable_replies(&self) -> bool {
        self.first_fsync().is_some()
            || self.awaiting_fsync.waits.iter().any(|(buffers, ..)| self.is_wait_over(*buffers))
    }

    /// Sends the replies whose changes have become durable.
    pub(crate) fn send_durable_replies(&mut self, env: &mut Env) {
        if !self.awaiting_fsync.waits.is_empty() {
            self.end_fsync_waits(env);
        }
        while let Some(result) = self.first_fsync()
            && let Some((_, unsynced)) = self.awaiting_fsync.queue.pop_front()
        {
            match (unsynced, result) {
                (Unsynced::Reply(id), Ok(())) => self.confirmed(env, id, Outcome::Confirmed),
                (Unsynced::Reply(id), Err(error)) => {
                    self.deferred_replies
                        .get_mut(id)
                        .into_iter()
                        .for_each(|it| it.uncertain_error = error);
                    self.confirmed(env, id, Outcome::Uncertain);
                }
                (Unsynced::Waiter(ticket), _) => env.with_log(|log| log.synced(ticket, result)),
                (Unsynced::Ack(ack), Ok(())) => {
                    let (to, (group, ack)) = *ack;
                    self.send_replication(env, to, group, ack);
                }
                // The primary's next heartbeat gets another.
                (Unsynced::Ack(_), Err(_)) => {}
            }
        }
    }
}
