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

use smallvec::SmallVec;
use velodrome_control::ControlRequest;
use velodrome_engine::{Effect, EngineError, Item, Key};
use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::{
    Action, BEAT_MS, Member, Message as ReplicationMessage, Replica, Version, Weight,
};

use crate::cluster::lag::LogProgress;
use crate::cluster::replication::{Replication, prefetch_replicas, slots_of};
use crate::durability::aof::Backpressure;
use crate::limits::{
    COALESCE_SHARED_LOG_WEIGHT, COMMANDS_PER_BATCH_MAX, ENTRY_BYTES_MAX, RANGE_BYTES_MAX,
    RESYNC_QUIET_MS, UNCOMMITTED_BYTES_MAX,
};
use crate::log::handle::SENDER;
use crate::mail::batch::Message;
use crate::mail::groups::SHARED_LOG;
use crate::mail::replication::{Change, GroupMessage};
use crate::planted::Bug;
use crate::shard::consumers::{Engine, RecordedChange};
use crate::shard::env::Env;
use crate::shard::store::Store;

/// The initial capacity of a list of messages, beyond those that are known to follow.
const MESSAGES_EXPECTED: usize = 8;

impl Store {
    /// Runs `act` on a group's replica and executes the resulting actions, now and at the end of
    /// the turn.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        group: u16,
        update: impl FnOnce(&mut Replica<Change>, u64, &mut Vec<Action<Change>>),
    ) {
        if self.act(env, group, update) {
            self.replication.changed.add(group);
        }
    }

    /// Returns whether this shard has the group.
    fn act(
        &mut self,
        env: &mut Env,
        group: u16,
        update: impl FnOnce(&mut Replica<Change>, u64, &mut Vec<Action<Change>>),
    ) -> bool {
        let Some(Some(replica)) = self.replication.replicas.get_mut(usize::from(group)) else {
            return false;
        };
        let (was_primary, replication_position) = (replica.is_primary(), replica.standing());
        let mut actions = std::mem::take(&mut self.replication.actions);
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
                self.rewind(group, kept);
                tracing::error!(group, refused = %error, "a replicated write failed: the group resynchronises");
                break;
            }
        }
        self.replication.actions = actions;
        if is_primary != was_primary {
            self.set_role(env, group, is_primary);
        }
        true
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

    fn rewind(&mut self, group: u16, position: Version) {
        self.replication.replicas[usize::from(group)].iter_mut().for_each(|it| it.rewind(position));
        self.replication.unlogged_positions.add(group);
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
            Action::Send(to, message) => self.send_replication(env, to, group, message),
            Action::SendRange { to, epoch, seq, after } => {
                let (items, until) = self.export_group(group, after);
                let range = ReplicationMessage::Range { epoch, seq, after, until, items };
                self.send_replication(env, to, group, range);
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

    pub(super) fn send_replication(
        &mut self,
        env: &mut Env,
        to: Member,
        group: u16,
        message: ReplicationMessage<Change>,
    ) {
        let Some(address) = env.routes.replica_address(group, to) else { return };
        // A message that cannot be sent now is retransmitted later.
        if !env.reaches(address) {
            return;
        }
        let batch = &mut env.mail.outbox[address];
        if let Some(Message::Replication(messages)) = batch.last_message_mut() {
            return messages.push((group, message));
        }
        let mut messages = Vec::with_capacity(MESSAGES_EXPECTED + self.replication.changed.len());
        messages.push((group, message));
        batch.push_message(Message::Replication(messages));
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
        let mut primaries = SmallVec::<[u16; 8]>::new();
        let mut messages = messages.into_iter();
        while !messages.as_slice().is_empty() {
            let count = self.prefetch_changes(messages.as_slice());
            for (group, message) in messages.by_ref().take(count) {
                if !matches!(message, ReplicationMessage::Ack { .. })
                    && let Some(primary) = env.routes.replica_address(group, from)
                    && !primaries.contains(&primary)
                {
                    primaries.push(primary);
                }
                // The log may be about to split.
                if self.replication.shared.is_some()
                    || self.replication.replica(group).is_some_and(|it| it.is_early(&message))
                {
                    self.replication.window.push(env.ctx.now_ms, from, (group, message));
                } else {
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
    fn drain_window(&mut self, env: &mut Env) {
        loop {
            let Replication { window, replicas, shared, .. } = &mut self.replication;
            let is_early = |(group, message): &GroupMessage| {
                let replica = replicas.get(usize::from(*group)).and_then(Option::as_ref);
                shared.is_some() || replica.is_some_and(|it| it.is_early(message))
            };
            let Some((from, (group, message))) = window.pop(env.ctx.now_ms, is_early) else {
                return;
            };
            self.receive_message(env, from, group, message);
        }
    }

    /// Prefetches the replicas and keys of the first messages, and returns how many those are.
    fn prefetch_changes(&self, messages: &[GroupMessage]) -> usize {
        let (mut keys, mut count) = (SmallVec::<[Key<'_>; COMMANDS_PER_BATCH_MAX]>::new(), 0);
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
        prefetch_replicas(messages[..count].iter().map(|(group, _)| (&self.replication, *group)));
        self.engine.prefetch(keys.iter());
        count
    }

    fn receive_message(
        &mut self,
        env: &mut Env,
        from: Member,
        group: u16,
        mut message: ReplicationMessage<Change>,
    ) {
        if message.resynchronises() {
            self.replication.resyncs_until_ms = env.ctx.now_ms + RESYNC_QUIET_MS;
        }
        let (mut is_complete, mut is_prepared) = (true, false);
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
            self.update_read_status(env, group, false);
        }
    }

    /// Handles a new link to another node.
    pub(crate) fn replica_reconnected(&mut self, env: &mut Env, to: Member) {
        self.record_liveness(env, to);
        self.tell_log(env, |replica, _| replica.reconnected(to));
        self.replication.for_each(|replica| replica.reconnected(to));
    }

    /// Records that another node is alive, of which an idle log learns nothing by itself.
    pub(crate) fn record_liveness(&mut self, env: &mut Env, from: Member) {
        self.tell_log(env, |replica, now_ms| replica.heard(now_ms, from));
        self.replication.for_each(|replica| replica.heard(env.ctx.now_ms, from));
    }

    /// Measures the lag of its replicas, and publishes it.
    pub(crate) fn sample_lag(&mut self, env: &mut Env) {
        if self.is_replicated() {
            let of_log = self.tell_log(env, |replica, _| LogProgress::of(replica)).flatten();
            self.replication.sample_lag(env.ctx.now_ms, of_log);
            env.node_state.set_lags(self.id, self.replication.lag.by_replica().clone());
        }
    }

    /// Uses the shared log's replica, if this shard's links carry it.
    pub(crate) fn tell_log<R>(
        &self,
        env: &mut Env,
        tell: impl FnOnce(&mut Replica<Change>, u64) -> R,
    ) -> Option<R> {
        let (now_ms, is_sender) = (env.ctx.now_ms, env.id == SENDER && self.shares_log());
        is_sender.then(|| env.with_log(|log| Some(tell(log.replica()?, now_ms))))?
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

    /// Passes the latest changes to the replication state machines.
    #[inline]
    pub(crate) fn follow(&mut self, env: &mut Env) {
        if !self.engine.effects().recorded.is_empty() {
            self.follow_recorded(env);
        }
    }

    fn follow_recorded(&mut self, env: &mut Env) {
        let recorded = &mut self.engine.effects_mut().recorded;
        self.replication.effects += recorded.len() as u64;
        if self.replication.shared.is_some() {
            recorded.retain(|(slot, ..)| self.replication.primary_epoch(group_of(*slot)).is_some());
            if env.id == SENDER {
                env.coalescing.count(recorded.len() * COALESCE_SHARED_LOG_WEIGHT);
            }
            return recorded.drain(..).for_each(|(slot, change, _)| env.log.record(slot, change));
        }
        let mut changes = std::mem::take(recorded);
        env.coalescing.count(changes.len());
        changes.sort_by_key(|(slot, ..)| group_of(*slot));
        for changes in changes.chunk_by(|one, other| group_of(one.0) == group_of(other.0)) {
            self.replicate_in_group(env, changes);
        }
        changes.clear();
        self.engine.effects_mut().recorded = changes;
    }

    /// Adds the latest changes to this thread's entry. A handover waits for uncommitted ones.
    #[inline]
    pub(crate) fn add_to_entry(&mut self, env: &mut Env) {
        if let Some(shared) = &mut self.replication.shared {
            let has_uncommitted = self.engine.effects().transactions.has_any_changed();
            if std::mem::replace(&mut shared.has_uncommitted, has_uncommitted) != has_uncommitted {
                env.log.count_uncommitted(has_uncommitted);
            }
        }
        self.follow(env);
        self.take_records(env).into_iter().for_each(|records| env.log.add_records(records));
    }

    /// Appends what one request has changed in a group to that group's own log, as one entry if a
    /// message can take it.
    fn replicate_in_group(&mut self, env: &mut Env, changes: &[RecordedChange]) {
        let (group, all) = (group_of(changes[0].0), changes.iter().map(|(_, change, _)| change));
        if !self.is_primary(group) {
            return;
        }
        let joins = changes.len() > 1
            && all.clone().map(Weight::bytes).sum::<usize>() <= UNCOMMITTED_BYTES_MAX
            && all.clone().map(Change::copied_len).sum::<usize>() <= ENTRY_BYTES_MAX;
        let (mut before, mut last) = (0, 0);
        self.step(env, group, |replica, now_ms, actions| {
            before = replica.position().seq();
            match joins {
                true => replica.follow(now_ms, Change::compound(all), actions),
                false => all.for_each(|change| replica.follow(now_ms, change.clone(), actions)),
            }
            last = if Bug::UnconfirmedSlot.is_planted() { 0 } else { replica.position().seq() };
        });
        changes.iter().for_each(|(slot, ..)| env.log.last_entry(*slot).store(last, Relaxed));
        let confirmed = &mut self.replication.read_status[usize::from(group)].confirmed;
        *confirmed = Some(before).min(*confirmed);
    }

    /// Sends the turn's changes to the replicas, and releases the replies that they have
    /// acknowledged. Returns whether requests that could not be served are worth another try.
    pub(crate) fn replicate(&mut self, env: &mut Env) -> bool {
        self.follow(env);
        self.drain_window(env);
        self.renew_reads(env);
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

    /// Marks the groups that may be due to send a heartbeat. Returns whether an interval has passed.
    fn mark_heartbeats(&mut self, env: &Env) -> bool {
        let is_due = env.ctx.now_ms >= self.replication.heartbeat_ms + BEAT_MS;
        if is_due {
            self.replication.heartbeat_ms = env.ctx.now_ms;
            let beats = |it: &Replica<Change>| !it.is_quiet() || it.is_beat_due(env.ctx.now_ms);
            let due = self
                .replication
                .own_logs()
                .filter(|(_, it)| beats(it))
                .map(|(group, _)| group)
                .collect();
            self.replication.changed.merge(due);
        }
        is_due
    }

    fn end_turn_of_groups(&mut self, env: &mut Env) {
        let mut actions = std::mem::take(&mut self.replication.actions);
        while let Some(group) = self.replication.changed.take() {
            let Some(replica) = &mut self.replication.replicas[usize::from(group)] else {
                continue;
            };
            replica.end_turn(env.ctx.now_ms, &mut actions);
            let proposes = actions.iter().any(|action| matches!(action, Action::Propose(_)));
            self.update_read_status(env, group, proposes);
            for action in actions.drain(..) {
                self.carry_out(env, group, action).expect("the end of a turn stores nothing");
            }
        }
        self.replication.actions = actions;
    }

    pub(crate) fn is_primary(&self, group: u16) -> bool {
        self.replication.primary_epoch(group).is_some()
    }
}
