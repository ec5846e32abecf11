//! What this shard writes to the append-only log: its changes and its replication positions.

use std::sync::atomic::Ordering::Relaxed;

use crate::durability::aof::{Backpressure, Buffer};
use crate::durability::positions::push_positions;
use crate::durability::records::Records;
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
            (self.replication.unlogged_positions, self.records_changes) =
                (self.replication.hosted, true);
        } else {
            self.add_to_entry(env);
        }
        aof.set_on(is_on);
        let consumers = self.engine.effects_mut();
        consumers.is_recording = is_on || consumers.replicates;
        (consumers.aof_records, self.aof) = (is_on.then(Records::default), is_on.then_some(aof));
    }

    /// Determines whether writes may run in this turn. Returns whether a delay has ended.
    pub(crate) fn update_backpressure(&mut self, env: &Env, now_ns: u64) -> bool {
        let is_final_snapshot =
            env.node_state.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_final());
        let backpressure = match &self.aof {
            _ if is_final_snapshot || env.log.is_congested() => Backpressure::Delay,
            Some(aof) => aof.backpressure(now_ns, env.node_state.memory_bytes_max.load(Relaxed)),
            None => Backpressure::Admit,
        };
        std::mem::replace(&mut self.aof_backpressure, backpressure) == Backpressure::Delay
            && backpressure != Backpressure::Delay
    }

    /// Whether replies to writes wait for an fsync.
    #[inline]
    pub(crate) fn awaits_log(&self) -> bool {
        self.aof.as_ref().is_some_and(|aof| aof.defers_replies())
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
    pub(super) fn take_records(&mut self, env: &Env) -> Option<Buffer> {
        let aof = self.aof.as_ref().filter(|_| !self.engine.effects().is_replaying)?;
        let records = self.engine.effects_mut().aof_records.as_mut()?;
        if let Some(cluster) = &env.routes.cluster {
            let groups = std::mem::take(&mut self.replication.unlogged_positions);
            push_positions(cluster.id, self.replication.own_positions(groups), false, records);
        }
        self.snapshot_cursor.owed_bytes += records.len() as i64;
        self.counted_bytes = 0;
        aof.take(records)
    }

    /// Appends all replication positions and commit records to a snapshot whose last items have been written.
    pub(super) fn save_positions(&mut self, env: &mut Env, records: &mut Records) {
        let Some(cluster) = env.routes.cluster.as_ref().map(|it| it.id) else { return };
        let positions = self.replication.all_positions(env);
        // Without an append-only log to replay after it, a snapshot is not point-in-time.
        push_positions(cluster, positions, self.aof.is_none(), records);
        for group in self.replication.hosted.iter() {
            self.ledger().of_group(group).for_each(|it| it.write(env.ctx.wall_offset_ms, records));
        }
    }
}
