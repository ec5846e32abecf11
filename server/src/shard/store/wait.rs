//! A primary's part of `WAIT` and `WAITAOF` (`transaction/wait.rs`).
//!
//! It notes its positions, and waits until enough replicas have reached them. Unless replicas fsync
//! before they acknowledge, `WAITAOF` then asks each of those for an fsync, and counts the answers.

use std::collections::{BTreeMap, BTreeSet};

use velodrome_ids::{GroupId, LogId, ShardId, ShardRange};
use velodrome_ring::replication::{Level, Member, Outcome};

use crate::durability::aof::Durability;
use crate::limits::{LINK_HEARTBEAT_MS, RETRY_WAIT_MS_MAX};
use crate::log::waiters::Condition;
use crate::mail::batch::{Message, Request};
use crate::mail::deferred::{Counted, DeferredReply};
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::transaction::wait::Wait;

/// The `WAITAOF` commands that wait for the fsyncs of replicas, by id.
#[derive(Debug, Default)]
pub(super) struct FsyncWaits {
    all: BTreeMap<u64, FsyncWait>,
    last_id: u64,
}

#[derive(Debug)]
struct FsyncWait {
    reply: DeferredReply,
    counted: Counted,
    asked: BTreeSet<Member>,
    synced: BTreeSet<Member>,
}

impl Store {
    /// WAIT and WAITAOF: answers once all that this shard has written so far is where it must be, or
    /// when time is up. Later writes do not count.
    pub(crate) fn wait(&mut self, env: &mut Env, to: ShardId, request: &Request, wait: Wait) {
        let replicas = usize::try_from(wait.replicas).unwrap_or(0);
        let until_ms = wait.until_ms(env.ctx.now_ms);
        let number = self.deferred_replies.defer(self.id, DeferredReply::new(to, request));
        let mut pending_acks = 1;
        let mut positions = Vec::new();
        let mut replicas_max = None;
        for group in self.replication.hosted.iter() {
            let Some(replica) = self.replication.replica(group).filter(|it| it.is_primary()) else {
                continue;
            };
            let others = replica.lags().count();
            let in_step = replica.copies_in_step();
            replicas_max = Some(others.min(replicas_max.unwrap_or(others)));
            positions.extend(
                (in_step < others || wait.local_fsync.is_some())
                    .then(|| (group, replica.position())),
            );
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
            let durability = (wait.local_fsync == Some(true)).then_some(Durability::Synced);
            let condition =
                Condition { level, needs_barrier: false, durability, until_ms: Some(until_ms) };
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
            shared_position: None,
            replicas_wanted: replicas,
            until_ms,
        };
        let answer = self.deferred_replies.get_mut(number).expect("it was just deferred");
        (answer.pending_acks, answer.counted) = (pending_acks, Some(Box::new(counted)));
        self.confirmed(env, number, Outcome::Confirmed);
    }

    /// Goes on once the replicas have its writes, or time is up.
    #[cold]
    pub(super) fn end_count(&mut self, env: &mut Env, reply: DeferredReply, counted: Counted) {
        let counts = counted.positions.iter().map(|&(group, position)| {
            self.replication.replica(group).map_or(0, |replica| replica.copies_at(position))
        });
        let replicas = counts.fold(counted.replicas_max, usize::min);
        if !counted.reports_fsync || self.promise() == Some(Durability::Synced) || replicas == 0 {
            self.send_counts(env, &reply, &counted, replicas);
        } else if self.aof.is_none() || !(env.routes.is_local(reply.to) || env.has_link(reply.to)) {
            self.send_counts(env, &reply, &counted, 0);
        } else {
            self.fsync_waits.last_id += 1;
            let wait =
                FsyncWait { reply, counted, asked: BTreeSet::new(), synced: BTreeSet::new() };
            self.advance_fsync_wait(env, self.fsync_waits.last_id, wait, false);
        }
    }

    /// As a replica, answers core `core` of the node at `from` once all changes so far are durable.
    pub(crate) fn fsync_for(&mut self, env: &mut Env, from: ShardId, (core, id): (ShardId, u64)) {
        let to = env.routes.peer(from).and_then(|it| it.addresses.checked_address_of(core));
        if let Some(to) = to.filter(|_| self.aof.is_some()) {
            env.log.defer_fsynced(env.ctx.now_ms + RETRY_WAIT_MS_MAX, to, id);
        }
    }

    /// Takes that answer.
    pub(crate) fn take_fsynced(&mut self, env: &mut Env, from: ShardId, id: u64) {
        let Some(mut wait) = self.fsync_waits.all.remove(&id) else { return };
        wait.synced.extend(env.routes.peer(from).map(|peer| peer.member));
        self.advance_fsync_wait(env, id, wait, false);
    }

    /// Repeats the requests, which may be lost. Ends the waits whose time is up before the next tick.
    pub(super) fn tick_fsync_waits(&mut self, env: &mut Env) {
        for (id, mut wait) in std::mem::take(&mut self.fsync_waits.all) {
            wait.asked.clone_from(&wait.synced);
            let is_over = env.ctx.now_ms + LINK_HEARTBEAT_MS >= wait.counted.until_ms;
            self.advance_fsync_wait(env, id, wait, is_over);
        }
    }

    fn advance_fsync_wait(
        &mut self,
        env: &mut Env,
        id: u64,
        mut wait: FsyncWait,
        mut is_over: bool,
    ) {
        let FsyncWait { counted, asked, synced, .. } = &mut wait;
        let mut have_all = BTreeMap::new();
        let mut count = None;
        let mut wanted = counted.replicas_wanted;
        let own = counted.positions.iter().map(|&(group, position)| (group.own_log(), position));
        let shared = counted.shared_position.map(|it| (LogId::SHARED, it));
        for (log, position) in own.chain(shared) {
            let reached = self
                .replication
                .with_replica((&mut env.log, env.ctx.now_ms), log, |it| {
                    it.have_reached(position).collect::<Vec<_>>()
                })
                .unwrap_or_default();
            // A log whose epoch has ended has no replicas, which ends the wait.
            wanted = wanted.min(reached.len());
            let in_log = reached.iter().filter(|(it, has)| *has && synced.contains(it)).count();
            count = Some(in_log.min(count.unwrap_or(in_log)));
            reached.into_iter().for_each(|(it, has)| *have_all.entry(it).or_insert(true) &= has);
        }
        // Without a log, this store has just been demoted, and knows of no fsync.
        is_over |= count.is_none_or(|it| it >= wanted);
        for (member, _) in have_all.into_iter().filter(|(_, has_all)| *has_all && !is_over) {
            let to = env.routes.peer_of(member).map(|peer| peer.addresses.start);
            if let Some(to) = to.filter(|it| env.has_link(*it))
                && asked.insert(member)
            {
                env.send(to, Message::Fsync { core: self.id, id });
            }
        }
        if is_over || env.ctx.now_ms >= counted.until_ms && asked.is_subset(synced) {
            self.send_counts(env, &wait.reply, &wait.counted, count.unwrap_or(0));
        } else {
            self.fsync_waits.all.insert(id, wait);
        }
    }

    fn send_counts(
        &self,
        env: &mut Env,
        reply: &DeferredReply,
        counted: &Counted,
        replicas: usize,
    ) {
        env.answer(reply.to, reply.ticket, reply.proto, |out| {
            if counted.reports_fsync {
                out.array(2);
                out.integer(counted.submission.is_some_and(|it| self.is_durable(it)).into());
            }
            out.integer(replicas as i64);
        });
    }

    /// Whether a restart would recover this submission to the append-only log.
    pub(super) fn is_durable(&self, submission: u64) -> bool {
        self.aof.as_ref().is_some_and(|aof| {
            !aof.is_incomplete() && submission <= aof.reached(Durability::Synced)
        })
    }

    /// Ends the `WAIT` commands of these shards' clients, which may have no time limit.
    pub(crate) fn cancel_waits(&mut self, env: &mut Env, shards: ShardRange) {
        self.fsync_waits.all.retain(|_, it| !shards.contains(it.reply.to));
        let ids = self.deferred_replies.waits_of(shards);
        if ids.is_empty() {
            return;
        }
        if self.uses_log(env) {
            env.log.cancel_counts(self.id, ids.clone());
        }
        let is_cancelled = |id| ids.binary_search(&id).is_ok();
        for group in GroupId::all() {
            self.step(env, group, |replica, _, actions| replica.cancel(is_cancelled, actions));
        }
    }
}
