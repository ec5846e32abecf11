//! What this shard writes to the append-only log: its changes and its replication positions.

use velodrome_ring::replication::{Member, Standing};

use crate::cluster::log::handle::SENDER;
use crate::cluster::log::state::Log;
use crate::durability::aof::{Backpressure, MultiShardTransaction};
use crate::durability::handover::{AofHandle, Unsynced};
use crate::durability::positions::LoggedPosition;
use crate::durability::records::Records;
use crate::limits::ACKS_WAITING_MAX;
use crate::mail::batch::TransactionId;
use crate::mail::replication::GroupMessage;
use crate::planted::Bug;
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
            _ if is_final_snapshot || env.log.is_congested() => Backpressure::Delay,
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
                let queue = &mut self.awaiting_fsync.queue;
                if queue.len() < ACKS_WAITING_MAX + self.deferred_replies.count() {
                    queue.push_back((buffer, Unsynced::Ack(Box::new((to, ack)))));
                }
            }
            _ => self.send_replication(env, to, ack.0, ack.1),
        }
    }

    /// Marks the end of a transaction that changed several shards, so that the append-only log
    /// writes all its changes atomically.
    pub(crate) fn end_aof_transaction(&mut self, env: &Env, id: TransactionId, shards: u16) {
        if env.node_state.aof.is_some() {
            self.awaiting_fsync
                .transactions
                .push(MultiShardTransaction { transaction: id, shards });
        }
    }

    /// Makes the current buffer a part of a frame of the shared replication log, which counts it.
    /// Returns false if it is one already, or if nothing is logged.
    #[inline]
    pub(super) fn join_frame(&mut self, frame: &mut MultiShardTransaction) -> bool {
        let part = MultiShardTransaction { shards: MultiShardTransaction::UNCOUNTED, ..*frame };
        let parts = &mut self.awaiting_fsync.transactions;
        let joins =
            self.aof.is_some() && parts.last() != Some(&part) && !Bug::SeparateLogging.is_planted();
        if joins {
            parts.push(part);
            frame.shards += 1;
        }
        joins
    }

    /// The number of buffers that contain all of this shard's changes, including the current one.
    pub(super) fn logged_buffers(&self) -> u64 {
        let has_more =
            self.engine.effects().aof_records.as_ref().is_some_and(|records| !records.is_empty())
                || !self.awaiting_fsync.transactions.is_empty();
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
        self.end_log_frames(env);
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

    /// Appends the positions of groups with their own logs that have changed to the pending records.
    fn log_positions(&mut self, env: &Env) {
        let groups = std::mem::take(&mut self.replication.unlogged_positions).iter();
        let positions = groups.filter_map(|it| Some((it, self.replication.own_position(it)?)));
        if let Some(records) = &mut self.engine.effects_mut().aof_records {
            push_positions(env, positions, false, records);
        }
    }

    /// Appends the shared log's positions, which complete the frames of its latest entries.
    fn end_log_frames(&mut self, env: &mut Env) {
        if self.id == SENDER && env.log.has_unlogged() {
            let (positions, frames) = env.with_log(Log::take_unlogged);
            self.awaiting_fsync.transactions.extend(frames);
            // Another store may have stopped logging already.
            let is_mixed = !self.aof.as_ref().is_some_and(|it| it.aof.is_on());
            if let Some(records) = &mut self.engine.effects_mut().aof_records {
                push_positions(env, positions, is_mixed, records);
            }
        }
    }

    /// Appends all replication positions and commit records to a snapshot whose last items have been written.
    pub(super) fn save_positions(&mut self, env: &mut Env, records: &mut Records) {
        let groups = self.replication.hosted.iter();
        let mut positions: Vec<_> =
            groups.filter_map(|it| Some((it, self.replication.own_position(it)?))).collect();
        if self.id == SENDER && self.shares_log() {
            positions = env.with_log(|log| log.all_positions());
            // The snapshot waits for this store's buffers, and so for all entries up to these.
            self.end_log_frames(env);
        }
        // Without an append-only log to replay after it, a snapshot is not point-in-time.
        push_positions(env, positions, self.aof.is_none(), records);
        for group in self.replication.hosted.iter() {
            self.ledger().of_group(group).for_each(|it| it.write(env.ctx.wall_offset_ms, records));
        }
    }
}

fn push_positions(
    env: &Env,
    positions: impl IntoIterator<Item = (u16, Standing)>,
    is_mixed: bool,
    records: &mut Records,
) {
    let Some(cluster) = &env.routes.cluster else { return };
    for (group, mut state) in positions {
        state.is_mixed |= is_mixed;
        LoggedPosition { cluster: cluster.id as u64, state }.push(group, records.bytes_mut());
    }
}
