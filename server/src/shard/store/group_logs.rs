//! Drives the replicas of groups that have logs of their own: their messages, heartbeats and turns.
//!
//! A turn visits only the logs that have changed: polling all 512 would cost more than its commands.

use smallvec::SmallVec;
use velodrome_engine::{Effect, Key};
use velodrome_ids::{GroupId, ShardId};
use velodrome_ring::replication::{
    Action, BEAT_MS, Member, Message as ReplicationMessage, Replica,
};

use crate::durability::aof::Backpressure;
use crate::limits::{COMMANDS_PER_BATCH_MAX, RESUMED_GROUPS_MAX, RESYNC_QUIET_MS};
use crate::mail::replication::{Change, GroupMessage};
use crate::shard::env::Env;
use crate::shard::replication::prefetch_replicas;
use crate::shard::store::Store;

impl Store {
    /// Handles another node's messages.
    pub(super) fn receive_for_groups(
        &mut self,
        env: &mut Env,
        from: Member,
        messages: Vec<GroupMessage>,
    ) {
        let mut primaries = SmallVec::<ShardId, 8>::new();
        let mut messages = messages.into_iter();
        while !messages.as_slice().is_empty() {
            let count = self.prefetch_changes(messages.as_slice());
            for (log, message) in messages.by_ref().take(count) {
                let Some(group) = log.group() else { continue };
                if self.ignores(group, &message) {
                    continue;
                }
                if !matches!(message, ReplicationMessage::Ack { .. })
                    && let Some(primary) = env.routes.replica_address(log, from)
                    && !primaries.contains(&primary)
                {
                    primaries.push(primary);
                }
                if let Some((_, message)) =
                    self.replication.put_in_order(env.ctx.now_ms, from, (log, message))
                {
                    self.receive_message(env, from, group, message);
                }
            }
        }
        self.drain_window(env);
        if env.id == self.id && !primaries.is_empty() {
            self.report_shortage(env, &primaries);
        }
    }

    /// Handles the early messages that are due.
    pub(super) fn drain_window(&mut self, env: &mut Env) {
        while let Some((from, (log, message))) = self.replication.take_due_message(env.ctx.now_ms) {
            let group = log.group().expect("only the messages of groups are put in order");
            self.receive_message(env, from, group, message);
        }
    }

    /// Prefetches the replicas and keys of the first messages, and returns how many those are.
    fn prefetch_changes(&self, messages: &[GroupMessage]) -> usize {
        let mut keys = SmallVec::<Key<'_>, COMMANDS_PER_BATCH_MAX>::new();
        let mut count = 0;
        while keys.len().max(count) < COMMANDS_PER_BATCH_MAX / 2
            && let Some((_, message)) = messages.get(count)
        {
            let effects = message.changes().flat_map(Change::effects);
            let hashed =
                effects.filter_map(|it| Some(self.engine.hasher().key(it.db, it.slot, it.key()?)));
            keys.extend(hashed.take(COMMANDS_PER_BATCH_MAX / 2));
            count += 1;
        }
        keys.iter().for_each(|key| self.engine.prefetch_version(key.slot));
        prefetch_replicas(messages[..count].iter().map(|(log, _)| (&self.replication, *log)));
        self.engine.prefetch(keys.iter());
        count
    }

    fn receive_message(
        &mut self,
        env: &mut Env,
        from: Member,
        group: GroupId,
        mut message: ReplicationMessage<Change>,
    ) {
        if message.resynchronises() {
            self.replication.resyncs_until_ms = env.ctx.now_ms + RESYNC_QUIET_MS;
        }
        let mut is_complete = true;
        let mut is_prepared = false;
        let mut prepared_value = |_, write: &Effect<'_>, _| {
            is_prepared = true;
            self.ledger().prepared_value(group, write)
        };
        message.changes_mut().for_each(|change| is_complete &= change.attach(&mut prepared_value));
        // Drop the message if a value is missing or the disk is behind. It will be retransmitted. A
        // large prepared record is itself a cause of delay, and its commit takes no more memory.
        let is_behind = match self.aof_backpressure {
            Backpressure::Admit => false,
            Backpressure::Delay => !is_prepared,
            Backpressure::Reject => true,
        };
        if !is_complete || is_behind && message.has_changes() {
            return;
        }
        let mut has_to_send = false;
        let range = match message {
            ReplicationMessage::Range { after, until, .. } => Some((after, until)),
            _ => None,
        };
        let is_admitted =
            !message.has_changes() || self.admits_changes(env, group, message.changes(), range);
        let has_group = self.act(env, group, |replica, now_ms, actions| {
            match is_admitted {
                true => replica.receive(now_ms, from, message, actions),
                false => replica.decline(now_ms, from, message, actions),
            }
            has_to_send = replica.has_to_send();
        });
        if has_to_send {
            self.replication.changed.add(group);
        }
        if has_group {
            self.replication.update_read_status(env, group, false);
        }
    }

    /// A replica that cannot write falls silent with the first change that it misses. If it answered
    /// heartbeats, its primary would send the whole backlog again and again.
    fn ignores(&mut self, group: GroupId, message: &ReplicationMessage<Change>) -> bool {
        if matches!(message, ReplicationMessage::Ack { .. }) {
            return false;
        }
        if self.aof_backpressure == Backpressure::Reject && message.has_changes() {
            self.replication.stalled.add(group);
        }
        self.replication.stalled.contains(group)
    }

    /// Lets some of those groups go on, so that their backlogs do not arrive all at once.
    pub(super) fn resume_stalled_groups(&mut self, env: &Env) {
        if self.aof_backpressure == Backpressure::Admit {
            for _ in 0..RESUMED_GROUPS_MAX.div_ceil(env.node_state.shard_count()) {
                self.replication.stalled.take();
            }
        }
    }

    /// Marks the groups that may be due to send a heartbeat. Returns whether an interval has passed.
    pub(super) fn mark_heartbeats(&mut self, env: &Env) -> bool {
        let is_due = env.ctx.now_ms >= self.replication.heartbeat_ms + BEAT_MS;
        if is_due {
            self.replication.heartbeat_ms = env.ctx.now_ms;
            let beats = |it: &Replica<Change>| !it.is_quiet() || it.is_beat_due(env.ctx.now_ms);
            let due = self.replication.own_logs().filter(|(_, it)| beats(it));
            let due = due.map(|(group, _)| group).collect();
            self.replication.changed.merge(due);
        }
        is_due
    }

    pub(super) fn end_turn_of_groups(&mut self, env: &mut Env) {
        let mut actions = std::mem::take(&mut self.replication.actions);
        while let Some(group) = self.replication.changed.take() {
            let Some(replica) = self.replication.replica_mut(group) else {
                continue;
            };
            replica.end_turn(env.ctx.now_ms, &mut actions);
            let proposes = actions.iter().any(|action| matches!(action, Action::Propose(_)));
            self.replication.update_read_status(env, group, proposes);
            for action in actions.drain(..) {
                self.carry_out(env, group, action).expect("the end of a turn stores nothing");
            }
        }
        self.replication.actions = actions;
    }
}
