//! What this shard writes to the append-only log: its changes and its replication positions.

use velodrome_ring::replication::Member;

use crate::durability::aof::{Backpressure, MultiShardTransaction};
use crate::durability::handover::AofHandle;
use crate::durability::positions::LoggedPosition;
use crate::durability::records::Records;
use crate::limits::ACKS_WAITING_MAX;
use crate::mail::batch::TransactionId;
use crate::mail::replication::GroupMessage;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// CONFIG SET appendonly: enables or disables the append-only log.
    pub(crate) fn set_aof_enabled(&mut self, env: &mut Env, is_on: bool) {
        let Some(aof) = env.node_state.aof.clone() else { return };
        if is_on == self.aof.is_some() {
            return;
        }
        aof.set_on(is_on);
        if is_on {
            aof.record_enabled();
            let consumers = self.engine.effects_mut();
            (consumers.is_recording, consumers.aof_records) = (true, Some(Records::default()));
            (self.aof, self.records_changes) = (Some(AofHandle::new(aof, env.id)), true);
            let replication = &mut self.replication;
            return replication.hosted.iter().for_each(|it| replication.unlogged_positions.add(it));
        }
        self.submit_to_aof(env);
        let consumers = self.engine.effects_mut();
        (consumers.is_recording, consumers.aof_records) = (consumers.replicates, None);
        self.aof = None;
    }

    /// Determines whether writes may run in this turn. Returns whether a delay has ended.
    pub(crate) fn update_backpressure(&mut self, env: &Env, now_ns: u64) -> bool {
        let is_final_snapshot =
            env.node_state.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_final());
        let backpressure = match &self.aof {
            _ if is_final_snapshot => Backpressure::Delay,
            Some(handle) => handle.aof.backpressure(now_ns),
            None => Backpressure::Admit,
        };
        std::mem::replace(&mut self.aof_backpressure, backpressure) == Backpressure::Delay
            && backpressure != Backpressure::Delay
    }

    /// Sends a replica's acknowledgement to its primary once the changes are durable.
    pub(super) fn confirm_when_durable(&mut self, env: &mut Env, to: Member, ack: GroupMessage) {
        let buffer = self.logged_buffers();
        match &self.aof {
            // If too many are queued, drop it: the primary retransmits.
            Some(handle) if handle.aof.durable(self.id) < buffer => {
                let acks = &mut self.awaiting_fsync.acks;
                if acks.len() < ACKS_WAITING_MAX {
                    acks.push_back((buffer, to, ack));
                }
            }
            _ => self.send_replication(env, to, ack.0, ack.1),
        }
    }

    /// Marks the end of a transaction that changed several shards, so that the append-only log
    /// writes all its changes atomically.
    pub(crate) fn end_aof_transaction(&mut self, env: &Env, id: TransactionId, shards: u16) {
        if shards > 0 && env.node_state.aof.is_some() {
            self.awaiting_fsync
                .transactions
                .push(MultiShardTransaction { transaction: id, shards });
        }
    }

    /// The number of buffers that contain all of this shard's changes, including the current one.
    pub(super) fn logged_buffers(&self) -> u64 {
        let has_more =
            self.engine.effects().aof_records.as_ref().is_some_and(|records| !records.is_empty());
        self.aof.as_ref().map_or(0, |handle| handle.submitted + u64::from(has_more))
    }

    /// Hands the turn's changes to the append-only log. Returns whether it has accepted them.
    #[inline]
    pub(crate) fn submit_to_aof(&mut self, env: &mut Env) -> bool {
        env.node_state.aof.is_none() || self.engine.effects().is_replaying || self.submit(env)
    }

    fn submit(&mut self, env: &mut Env) -> bool {
        if self.replication.is_enabled() && self.aof.is_some() {
            // The replication positions must cover all changes that go into the same buffer.
            self.follow(env);
            self.log_positions(env);
        }
        let (mut empty, transactions) = (Records::default(), &mut self.awaiting_fsync.transactions);
        let records = self.engine.effects_mut().aof_records.as_mut().unwrap_or(&mut empty);
        if records.is_empty() && transactions.is_empty() {
            return true;
        }
        let Some(aof) = &env.node_state.aof else { return true };
        let len = records.len();
        let is_accepted = aof.submit(self.id, records, transactions);
        if let Some(handle) = self.aof.as_mut().filter(|_| is_accepted) {
            self.snapshot_cursor.owed_bytes += len as i64;
            handle.submitted += 1;
            handle.counted_bytes = 0;
            self.request_fsync();
        }
        is_accepted
    }

    fn push_position(&self, env: &Env, group: u16, is_mixed: bool, records: &mut Vec<u8>) {
        let Some(cluster) = &env.routes.cluster else { return };
        let mut position = self.replication.replication_position(group);
        position.is_mixed |= is_mixed;
        LoggedPosition { cluster: cluster.id as u64, state: position }.push(group, records);
    }

    /// Appends the replication positions that have changed to the pending records.
    pub(crate) fn log_positions(&mut self, env: &Env) {
        let Some(mut records) = self.engine.effects_mut().aof_records.take() else { return };
        while let Some(group) = self.replication.unlogged_positions.take() {
            self.push_position(env, group, false, records.bytes_mut());
        }
        self.engine.effects_mut().aof_records = Some(records);
    }

    /// Appends all replication positions and commit records to a snapshot whose last items have been written.
    pub(super) fn save_positions(&self, env: &Env, records: &mut Records) {
        // Without an append-only log to replay after it, a snapshot is not point-in-time.
        let is_mixed = self.aof.is_none();
        for group in self.replication.hosted.iter() {
            self.push_position(env, group, is_mixed, records.bytes_mut());
            self.ledger().of_group(group).for_each(|it| it.write(env.ctx.wall_offset_ms, records));
        }
    }
}
