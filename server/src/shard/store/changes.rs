//! Passes a store's changes to its logs, and carries out what their replicas ask of it.

use std::sync::atomic::Ordering::Relaxed;

use velodrome_control::ControlRequest;
use velodrome_engine::{EngineError, Item, Key};
use velodrome_ids::{GroupId, LogId};
use velodrome_ring::replication::{
    Action, Member, Message as ReplicationMessage, Replica, Version,
};

use crate::durability::aof::Durability;
use crate::limits::RANGE_BYTES_MAX;
use crate::mail::replication::{Change, GroupMessage};
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Passes the latest changes to their logs.
    #[inline]
    pub(crate) fn log_changes(&mut self, env: &mut Env) {
        if !self.engine.effects().recorded.is_empty() {
            self.replication.append(env, &mut self.engine.effects_mut().recorded);
        }
    }

    /// Adds the latest changes to this thread's entry. A handover waits for uncommitted ones.
    #[inline]
    pub(crate) fn add_to_entry(&mut self, env: &mut Env) {
        self.replication
            .note_uncommitted(env, || self.engine.effects().transactions.has_any_changed());
        self.log_changes(env);
        self.take_records(env).into_iter().for_each(|records| env.log.add_records(records));
    }

    /// Runs `update` on a group's replica and executes the resulting actions, now and at the end of
    /// the turn.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        group: GroupId,
        update: impl FnOnce(&mut Replica<Change>, u64, &mut Vec<Action<Change>>),
    ) {
        if self.act(env, group, update) {
            self.replication.changed.add(group);
        }
    }

    /// Returns whether this shard has the group.
    pub(super) fn act(
        &mut self,
        env: &mut Env,
        group: GroupId,
        update: impl FnOnce(&mut Replica<Change>, u64, &mut Vec<Action<Change>>),
    ) -> bool {
        let mut actions = std::mem::take(&mut self.replication.actions);
        let Some(replica) = self.replication.replica_mut(group) else {
            self.replication.actions = actions;
            return false;
        };
        let was_primary = replica.is_primary();
        let replication_position = replica.standing();
        update(replica, env.ctx.now_ms, &mut actions);
        let is_primary = replica.is_primary();
        if replica.standing() != replication_position {
            self.replication.unlogged_positions.add(group);
        }
        for action in actions.drain(..) {
            // A range that fails halfway has removed data that the replica had acknowledged.
            let is_range = matches!(action, Action::Replace { .. });
            if let Err(error) = self.carry_out(env, group, action) {
                let kept =
                    if is_range { Version::default() } else { replication_position.position };
                self.replication.replica_mut(group).into_iter().for_each(|it| it.rewind(kept));
                self.replication.unlogged_positions.add(group);
                tracing::error!(group = group.number(), refused = %error, "a replicated write failed: the group resynchronises");
                break;
            }
        }
        self.replication.actions = actions;
        if is_primary != was_primary {
            self.set_role(env, group, is_primary);
        }
        true
    }

    /// Executes an action of a group's replica. Only storing a primary's changes can fail.
    pub(super) fn carry_out(
        &mut self,
        env: &mut Env,
        group: GroupId,
        action: Action<Change>,
    ) -> Result<(), EngineError> {
        let now_ms = env.ctx.now_ms;
        match action {
            Action::Send(to, message) => self.send_or_defer(env, to, (group.own_log(), message)),
            Action::SendRange { to, epoch, seq, after } => {
                let (items, until) = self.export_group(group, after);
                let range = ReplicationMessage::Range { epoch, seq, after, until, items };
                self.replication.send(env, to, (group.own_log(), range));
            }
            Action::Apply(_, change) => {
                for effect in change.effects() {
                    self.repeat(env, group, |engine| engine.apply(&effect, now_ms))?;
                }
                // During a resynchronisation, the records stay as of the position that the replica
                // would report, until the last range replaces them.
                if !self.replication.replication_position(group).is_mixed {
                    self.engine.effects_mut().take_records(group, &change);
                }
            }
            Action::Replace { after, until, items } => {
                self.repeat(env, group, |engine| {
                    let items = items.iter().flat_map(|(_, change)| change.effects());
                    engine.replace_range(group.slots(), after, until, items, now_ms)
                })?;
                if until.is_none() {
                    self.engine.effects_mut().clear_records(group);
                    items.iter().for_each(|(_, change)| {
                        self.engine.effects_mut().take_records(group, change)
                    });
                }
            }
            Action::Clear => self.clear_group(env, group),
            Action::Answer(id, outcome) => self.replication.outcomes.push((id, outcome)),
            Action::Propose(command) => match env.control_requests.last_mut() {
                Some(ControlRequest::Propose(commands)) => commands.push((group, command)),
                _ => env.control_requests.push(ControlRequest::Propose(vec![(group, command)])),
            },
        }
        Ok(())
    }

    /// Sends a replica's message. An acknowledgement may first wait for the append-only log.
    #[inline]
    pub(super) fn send_or_defer(&mut self, env: &mut Env, to: Member, message: GroupMessage) {
        if let (log, ReplicationMessage::Ack { .. }) = message
            && let Some(durability) = self.wait_of_ack(env, log)
        {
            env.log.defer_ack(durability, to, message);
        } else {
            self.replication.send(env, to, message);
        }
    }

    /// What an acknowledgement waits for, because the primary relies on it. A round of the shared log
    /// is submitted as it ends, and usually written by then.
    fn wait_of_ack(&self, env: &Env, log: LogId) -> Option<Durability> {
        self.promise().filter(|it| {
            !(*it == Durability::Written && log == LogId::SHARED && env.log.is_written())
        })
    }

    /// A message's worth of a group's items, and where the rest begins. The last has its records too.
    pub(super) fn export_group(
        &self,
        group: GroupId,
        from: u64,
    ) -> (Vec<(Version, Change)>, Option<u64>) {
        let mut items = Vec::new();
        let mut scratch = Vec::new();
        let mut add = |key: &Key<'_>, item: &Item<'_>| {
            items.push((Version::default(), Change::of(&item.written(key), &mut scratch)));
        };
        // With expired items, whose TTL a running transaction may still extend.
        let until = self.engine.export_range(group.slots(), from, RANGE_BYTES_MAX, 0, &mut add);
        let records = self.ledger().of_group(group).filter(|_| until.is_none());
        items.extend(records.map(|record| (Version::default(), record.encoded())));
        (items, until)
    }

    pub(super) fn clear_group(&mut self, env: &mut Env, group: GroupId) {
        self.engine.effects_mut().clear_records(group);
        self.update_doubt(group);
        self.engine.effects_mut().applying_group = Some(group);
        group.slots().iter().for_each(|slot| self.engine.drop_slot(slot));
        self.engine.effects_mut().readers.replica_dropped();
        self.engine.effects_mut().applying_group = None;
        self.count_changes(env);
    }

    /// Applies a change from a group's primary. Its effects go only to the append-only log and to
    /// client tracking. The message was already admitted (`replica_memory.rs`), so it may exceed
    /// this shard's limits if eviction does not free enough.
    pub(super) fn repeat(
        &mut self,
        env: &mut Env,
        group: GroupId,
        change: impl Fn(&mut Engine) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        self.engine.effects_mut().applying_group = Some(group);
        let result = change(&mut self.engine).or_else(|_| self.engine.without_limits(change));
        self.engine.effects_mut().applying_group = None;
        self.count_changes(env);
        result
    }

    /// Follows a promotion or a demotion in a group.
    pub(super) fn set_role(&mut self, env: &mut Env, group: GroupId, is_primary: bool) {
        self.participants().void_locks(group);
        self.update_doubt(group);
        self.engine.set_replica(group.slots(), !is_primary, env.ctx.now_ms);
        if is_primary {
            self.engine.bump_versions(group.slots(), env.ctx.now_ms);
            // The slots' numbers may be of another log. The shared log starts them at 0.
            let last = self.replication.replication_position(group).position.seq();
            group.slots().iter().for_each(|slot| env.log.last_entry(slot).store(last, Relaxed));
            self.replication.promoted_ms = env.ctx.now_ms;
        } else {
            // Roll back uncommitted transactions, which the other replicas will never receive.
            self.abort_changes_to(env, group);
        }
    }

    pub(crate) fn is_primary(&self, group: GroupId) -> bool {
        self.replication.primary_epoch(group).is_some()
    }
}
