//! Replication of the groups that this shard shares with other nodes.
//!
//! Every change that this shard makes as a primary is sent to the replicas, and the reply is
//! deferred until enough of them have acknowledged it. Changes from other primaries are applied
//! here.
//!
//! ```text
//!   request ─► run ─► effects ─► Replica ─► message batches to the replicas
//!                └──► reply, deferred until the Replica has its quorum ─► client
//! ```

use std::sync::atomic::Ordering::Relaxed;

use velodrome_control::ControlRequest;
use velodrome_engine::{EngineError, Item, Key};
use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::{Action, Member, Message as ReplicationMessage, Version};

use crate::cluster::replication::slots_of;
use crate::limits::RANGE_BYTES_MAX;
use crate::mail::groups::SHARED_LOG;
use crate::mail::replication::{Change, GroupMessage};
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Passes the latest changes to their logs.
    #[inline]
    pub(crate) fn follow(&mut self, env: &mut Env) {
        if !self.engine.effects().recorded.is_empty() {
            self.replication.append(env, &mut self.engine.effects_mut().recorded);
        }
    }

    /// Adds the latest changes to this thread's entry. A handover waits for uncommitted ones.
    #[inline]
    pub(crate) fn add_to_entry(&mut self, env: &mut Env) {
        self.replication
            .note_uncommitted(env, || self.engine.effects().transactions.has_any_changed());
        self.follow(env);
        self.take_records(env).into_iter().for_each(|records| env.log.add_records(records));
    }

    /// Sends the turn's changes to the replicas, and releases the replies that they have
    /// acknowledged. Returns whether requests that could not be served are worth another try.
    pub(crate) fn replicate(&mut self, env: &mut Env) -> bool {
        self.follow(env);
        self.drain_window(env);
        self.replication.renew_reads(env);
        self.end_shortage(env);
        self.share_due_accesses(env);
        let mut has_beaten = false;
        if !env.coalescing.delays(self.id) {
            has_beaten = self.mark_heartbeats(env);
            self.end_turn_of_groups(env);
        }
        self.send_decided_replies(env);
        // After an interval, a migration that has timed out no longer blocks requests.
        has_beaten | std::mem::take(&mut self.replication.has_resumed)
    }

    /// The part of [`Store::replicate`] that a borrower does.
    pub(crate) fn send_changes(&mut self, env: &mut Env) {
        self.follow(env);
        self.share_due_accesses(env);
        if !self.replication.changed.is_empty() && !env.coalescing.delays(self.id) {
            self.end_turn_of_groups(env);
        }
        self.send_decided_replies(env);
    }

    /// Handles replication messages from another node.
    pub(crate) fn receive_replication(
        &mut self,
        env: &mut Env,
        address: u16,
        mut messages: Vec<GroupMessage>,
    ) {
        let Some(from) = env.routes.peer(address).map(|peer| peer.member) else { return };
        if messages.iter().any(|(group, _)| *group == SHARED_LOG) {
            let of_log = messages.extract_if(.., |(group, _)| *group == SHARED_LOG);
            let has_to_send = env.with_log(|log| {
                of_log.for_each(|(_, message)| log.receive(from, message));
                log.has_to_send()
            });
            if has_to_send {
                env.log.request_send();
            }
        }
        self.receive_for_groups(env, from, messages);
    }

    /// Executes an action of a group's replica. Only storing a primary's changes can fail.
    pub(super) fn carry_out(
        &mut self,
        env: &mut Env,
        group: u16,
        action: Action<Change>,
    ) -> Result<(), EngineError> {
        let now_ms = env.ctx.now_ms;
        match action {
            // The primary relies on an acknowledgement, so it must wait for the fsync.
            Action::Send(to, message @ ReplicationMessage::Ack { .. }) if self.awaits_log() => {
                env.log.defer_ack(to, (group, message));
            }
            Action::Send(to, message) => self.replication.send(env, to, (group, message)),
            Action::SendRange { to, epoch, seq, after } => {
                let (items, until) = self.export_group(group, after);
                let range = ReplicationMessage::Range { epoch, seq, after, until, items };
                self.replication.send(env, to, (group, range));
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
                    engine.replace_range(slots_of(group), after, until, items, now_ms)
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

    /// A message's worth of a group's items, and where the rest begins. The last has its records too.
    pub(super) fn export_group(
        &self,
        group: u16,
        from: u64,
    ) -> (Vec<(Version, Change)>, Option<u64>) {
        let (mut items, mut scratch) = (Vec::new(), Vec::new());
        let mut add = |key: &Key<'_>, item: &Item<'_>| {
            items.push((Version::default(), Change::of(&item.written(key), &mut scratch)));
        };
        // With expired items, whose TTL a running transaction may still extend.
        let until = self.engine.export_range(slots_of(group), from, RANGE_BYTES_MAX, 0, &mut add);
        let records = self.ledger().of_group(group).filter(|_| until.is_none());
        items.extend(records.map(|record| (Version::default(), record.encoded())));
        (items, until)
    }

    pub(super) fn clear_group(&mut self, env: &mut Env, group: u16) {
        self.engine.effects_mut().clear_records(group);
        self.update_doubt(group);
        self.engine.effects_mut().applying_group = Some(group);
        slots_of(group).for_each(|slot| self.engine.drop_slot(slot));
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
        group: u16,
        change: impl Fn(&mut Engine) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        self.engine.effects_mut().applying_group = Some(group);
        let result = change(&mut self.engine).or_else(|_| self.engine.without_limits(change));
        self.engine.effects_mut().applying_group = None;
        self.count_changes(env);
        result
    }

    /// Follows a promotion or a demotion in a group.
    pub(super) fn set_role(&mut self, env: &mut Env, group: u16, is_primary: bool) {
        self.participants().void_locks(group);
        self.update_doubt(group);
        self.engine.set_replica(slots_of(group), !is_primary, env.ctx.now_ms);
        if is_primary {
            self.engine.bump_versions(slots_of(group), env.ctx.now_ms);
            // The slots' numbers may be of another log. The shared log starts them at 0.
            let last = self.replication.replication_position(group).position.seq();
            slots_of(group).for_each(|slot| env.log.last_entry(slot).store(last, Relaxed));
            self.replication.promoted_ms = env.ctx.now_ms;
        } else {
            // Roll back uncommitted transactions, which the other replicas will never receive.
            self.abort_changes_to(env, group);
        }
    }

    /// A reachable shard that has a replica of a slot. Local shards are preferred.
    pub(crate) fn replica_of(&self, env: &Env, slot: u16) -> Option<u16> {
        let cluster = env.routes.cluster.as_ref()?;
        let addresses = cluster.holders(group_of(slot)).filter_map(|replica| {
            let core = cluster.group(slot).core(replica.node)?;
            if Some(replica) == self.replication.me {
                return Some(core);
            }
            env.routes.replica_address(group_of(slot), replica).filter(|it| env.reaches(*it))
        });
        addresses.min()
    }

    pub(crate) fn is_primary(&self, group: u16) -> bool {
        self.replication.primary_epoch(group).is_some()
    }

    /// Handles a new link to another node.
    pub(crate) fn replica_reconnected(&mut self, env: &mut Env, to: Member) {
        self.record_liveness(env, to);
        self.replication.for_each(env, |_, replica| replica.reconnected(to));
    }

    /// Records that another node is alive, of which an idle log learns nothing by itself.
    pub(crate) fn record_liveness(&mut self, env: &mut Env, from: Member) {
        let now_ms = env.ctx.now_ms;
        self.replication.for_each(env, |_, replica| replica.heard(now_ms, from));
    }

    /// Checks what changes without entries too.
    pub(crate) fn tick_replication(&mut self, env: &mut Env) {
        if env.log.awaits_fsync() {
            env.log.notify(env.id);
        }
        if self.is_replicated() {
            self.tick_replica_memory(env);
            self.tick_shared_log(env);
            self.tick_fsync_waits(env);
            self.share_accesses(env);
            self.replication.sample_lag(env);
        }
    }
}
