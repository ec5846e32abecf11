//! What a store records for its files: its changes and its replication positions. They go to the
//! append-only log, or to a snapshot that has none after it.

use std::sync::atomic::Ordering::Relaxed;

use crate::durability::aof::{Aof, Backpressure, Durability};
use crate::durability::positions::push_positions;
use crate::durability::records::{Buffer, Records};
use crate::mail::groups::GroupSet;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// CONFIG SET appendonly: enables or disables the append-only log.
    pub(crate) fn set_aof_enabled(&mut self, env: &mut Env, is_on: bool) {
        let Some(aof) = env.node_state.aof.clone() else { return };
        if is_on == self.aof.is_some() {
            return;
        }
        if is_on {
            aof.record_enabled();
            self.replication.unlogged_positions = self.replication.hosted;
        } else {
            self.add_to_entry(env);
        }
        aof.set_on(is_on);
        self.aof = is_on.then_some(aof);
        // What a snapshot in progress has recorded is void: it begins again.
        self.engine.effects_mut().aof_records = None;
        self.update_recording();
    }

    /// Follows the beginning or the end of a snapshot. Without the append-only log, what is recorded
    /// so far was for an earlier snapshot.
    pub(super) fn restart_recording(&mut self) {
        if self.aof.is_none() {
            self.engine.effects_mut().aof_records = None;
            self.replication.unlogged_positions = GroupSet::default();
        }
        self.update_recording();
    }

    /// Records the changes that the append-only log or the snapshot in progress needs.
    pub(super) fn update_recording(&mut self) {
        let is_needed = self.aof.is_some() || self.snapshot_cursor.recording().is_some();
        let consumers = self.engine.effects_mut();
        consumers.unrecorded_slot =
            self.aof.is_none().then(|| self.snapshot_cursor.unreached_slot());
        if is_needed != consumers.aof_records.is_some() {
            (consumers.aof_records, self.counted_bytes) = (is_needed.then(Records::default), 0);
        }
        consumers.logs_renames &= self.snapshot_cursor.snapshot.is_none();
        consumers.is_recording = is_needed || consumers.replicates;
        self.records_changes |= is_needed;
    }

    /// Determines whether renames get short records.
    pub(crate) fn review_formats(&mut self) {
        self.engine.effects_mut().logs_renames =
            self.aof.is_some() && self.snapshot_cursor.snapshot.is_none();
    }

    /// Determines whether writes may run in this turn. Returns whether a delay has ended.
    pub(crate) fn update_backpressure(&mut self, env: &Env, now_ns: u64) -> bool {
        let snapshots = env.node_state.snapshots.as_deref();
        let memory_bytes_max = || env.node_state.memory_bytes_max.load(Relaxed);
        self.has_failed_snapshot = snapshots.is_some_and(|it| it.rejects_writes(&env.config));
        let awaits_snapshot =
            snapshots.is_some_and(|it| it.is_final() || it.delays_writes(memory_bytes_max()));
        let backpressure = match &self.aof {
            _ if awaits_snapshot || env.log.is_congested() => Backpressure::Delay,
            Some(aof) => aof.backpressure(now_ns, memory_bytes_max()),
            None => Backpressure::Admit,
        };
        std::mem::replace(&mut self.aof_backpressure, backpressure) == Backpressure::Delay
            && backpressure != Backpressure::Delay
    }

    /// Whether writes are refused because the last snapshot has failed.
    #[inline]
    pub(crate) fn has_failed_snapshot(&self) -> bool {
        self.has_failed_snapshot
    }

    /// What replies to writes wait for; `None` without the append-only log.
    #[inline]
    pub(crate) fn promise(&self) -> Option<Durability> {
        self.aof.as_ref()?.promise()
    }

    /// Counts what the command that has just run has changed. A turn ends early if that is a lot: a few
    /// bytes may change a long value, and the log gets all of it. Returns whether there was anything.
    #[inline]
    pub(crate) fn count_changes(&mut self, env: &mut Env) -> bool {
        let Some(records) = &self.engine.effects().aof_records else { return false };
        let counted = std::mem::replace(&mut self.counted_bytes, records.len());
        env.budget.add_output(records.len().saturating_sub(counted));
        records.len() > counted
    }

    /// Takes the latest records. Groups with logs of their own add their positions, so the changes
    /// must have been passed to [`Store::follow`].
    #[inline]
    pub(super) fn take_records(&mut self, env: &mut Env) -> Option<Buffer> {
        let consumers = self.engine.effects_mut();
        let records = consumers.aof_records.as_mut().filter(|_| !consumers.is_replaying)?;
        if let Some(cluster) = &env.routes.cluster {
            let groups = std::mem::take(&mut self.replication.unlogged_positions);
            push_positions(cluster.id, self.replication.own_positions(groups), false, records);
        }
        if records.is_empty() {
            return None;
        }
        if self.snapshot_cursor.snapshot.is_some() {
            env.node_state.snapshots.iter().for_each(|it| it.feed().count_changes(records.len()));
        }
        self.counted_bytes = 0;
        let era = self.aof.as_deref().map(Aof::era);
        let snapshot = self.snapshot_cursor.recording();
        Some(Buffer { records: env.log.take_records(records), era, snapshot })
    }

    /// Appends the positions of the groups with logs of their own, and all commit records, to the last
    /// items of a snapshot. The node's log adds the positions of a shared log.
    pub(super) fn save_positions(&self, env: &Env, records: &mut Records) {
        let groups = match env.routes.cluster.as_ref().filter(|_| self.replication.me.is_some()) {
            Some(cluster) => {
                let positions = self.replication.own_positions(self.replication.hosted);
                push_positions(cluster.id, positions, false, records);
                self.replication.hosted
            }
            // Until the node has rejoined, its items are still those that it has loaded.
            None if env.config.is_clustered() => {
                self.replication
                    .recovered
                    .iter()
                    .for_each(|(log, it)| it.push(*log, records.bytes_mut()));
                GroupSet::ALL
            }
            None => return,
        };
        for group in groups.iter() {
            self.ledger().of_group(group).for_each(|it| it.write(env.ctx.wall_offset_ms, records));
        }
    }
}
