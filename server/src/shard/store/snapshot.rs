//! A shard's part of a snapshot: all its items, written incrementally. While serving clients it
//! pauses between steps, but never so long that the changes outgrow the items.

use std::sync::Arc;

use velodrome_engine::{DatabaseMap, ValueRef, export_position, export_slot};
use velodrome_ids::{ShardId, Slot, SlotRange};
use velodrome_transactions::{LockSet, Mode};

use crate::durability::records::Records;
use crate::durability::snapshot::cursor::{SavedString, SnapshotCursor};
use crate::limits::{SNAPSHOT_PAUSE_FACTOR, SNAPSHOT_STEP_BYTES, SNAPSHOT_STEPS_PER_TURN_MAX};
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::transaction::participant::LockWaiter;

/// A shorter string is not worth a lock: copying it takes a few milliseconds.
const LOCKED_STRING_BYTES_MIN: usize = 16 << 20;
/// How long writes wait for a slow disk to take such a string. After that, the first one copies it.
const STRING_LOCK_MS_MAX: u64 = 2_000;

impl Store {
    /// Writes items if a snapshot is in progress. Returns the delay in milliseconds until the next
    /// step.
    pub(crate) fn write_items(&mut self, env: &mut Env, wire: &impl Wire) -> Option<u64> {
        let mut in_ms = self.write_snapshot_step(env, wire);
        for _ in 1..SNAPSHOT_STEPS_PER_TURN_MAX {
            let snapshots = env.node_state.snapshots.as_ref();
            if in_ms != Some(0) || !snapshots.is_some_and(|it| it.feed().is_behind()) {
                break;
            }
            in_ms = self.write_snapshot_step(env, wire);
        }
        in_ms
    }

    /// Writes items at once, because it is the snapshot's turn for the slot that it waits for. The
    /// open entry must have the changes of all stores that this thread has acquired.
    pub(crate) fn resume_snapshot(&mut self, env: &mut Env, wire: &impl Wire) {
        (self.snapshot_cursor.awaits_lock, self.snapshot_cursor.paused_until_ns) = (false, 0);
        self.write_snapshot_step(env, wire);
    }

    /// The snapshot that this store must end now, because only its own last chunk is missing.
    #[inline]
    pub(crate) fn take_due_snapshot_end(&mut self, env: &Env) -> Option<u64> {
        let snapshot = self.snapshot_cursor.snapshot.filter(|_| self.snapshot_cursor.owes_end)?;
        if !env.node_state.snapshots.as_ref()?.feed().lacks_one_store(snapshot.id) {
            return None;
        }
        self.snapshot_cursor.owes_end = false;
        Some(snapshot.id)
    }

    /// Keeps the slot of a string locked until that is on disk. Returns whether it is still waiting.
    fn protect_string(&mut self, env: &mut Env) -> bool {
        let Some(mut saving) = self.snapshot_cursor.saving.take() else { return false };
        let is_saved = Arc::strong_count(&saving.string) <= saving.other_references;
        if is_saved || env.ctx.now_ms >= saving.until_ms {
            saving.lock.into_iter().for_each(|position| self.participants().release(position));
            return false;
        }
        if saving.lock.is_none() && !env.has_undelivered() {
            let position = env.mail.order.advance();
            let wanted = LockSet::one(saving.slot, Mode::Shared);
            env.mail.order.advance();
            let locks = &mut self.participants().locks;
            if locks.is_free(&wanted, position) {
                let granted = locks.acquire(position, wanted, LockWaiter::Snapshot);
                assert!(granted.is_some(), "the slot is free");
                saving.lock = Some(position);
            }
        }
        self.snapshot_cursor.saving = Some(saving);
        true
    }

    fn write_snapshot_step(&mut self, env: &mut Env, wire: &impl Wire) -> Option<u64> {
        if self.snapshot_cursor.saving.is_some() {
            return Some(self.protect_string(env).into());
        }
        let snapshots = env.node_state.snapshots.as_ref()?;
        let snapshot = snapshots.feed().open_snapshot();
        if self.snapshot_cursor.snapshot != snapshot {
            let next = snapshot.map(|_| 0);
            self.snapshot_cursor = SnapshotCursor { snapshot, next, ..Default::default() };
            self.restart_recording();
        }
        let (snapshot, from) = snapshot.zip(self.snapshot_cursor.next)?;
        if self.engine.is_correcting_expiries() {
            // Expiry times are still being corrected after a clock step.
            return Some(1);
        }
        let began_ns = wire.now_ns();
        let may_pause =
            !snapshots.feed().is_behind() && env.budget.is_busy() && !snapshots.is_final();
        if began_ns < self.snapshot_cursor.paused_until_ns && may_pause {
            return Some(1);
        }
        let feed = Some(snapshots.feed()).filter(|it| it.has_capacity())?.clone();
        // A transaction's journal lacks what it changed before this store began to record.
        let uncommitted = self.participants().first_uncommitted_slot(export_slot(from));
        if let Some(slot) = uncommitted.filter(|it| *it == export_slot(from)) {
            if !self.snapshot_cursor.awaits_lock {
                self.snapshot_cursor.awaits_lock =
                    self.await_commit(env, slot, LockWaiter::Snapshot);
            }
            return Some(1);
        }
        let slots = SlotRange::new(Slot::FIRST, uncommitted.unwrap_or(Slot::END));
        let mut items = Records::from(Vec::with_capacity(2 * SNAPSHOT_STEP_BYTES));
        let databases = &self.engine.effects().databases;
        // Earlier releases can read a snapshot that needs no map.
        if from == 0 && *databases != DatabaseMap::default() {
            items.push_database_map(databases);
        }
        let wall_offset_ms = env.ctx.wall_offset_ms;
        let until_ms = env.ctx.now_ms + STRING_LOCK_MS_MAX;
        self.snapshot_cursor.next = self
            .engine
            .export_physical_dbs(slots, from, SNAPSHOT_STEP_BYTES, &mut |key, item| {
                if let ValueRef::Large(string) = item.value
                    && string.len() >= LOCKED_STRING_BYTES_MIN
                {
                    let string = Arc::clone(string);
                    let slot = key.slot;
                    let other_references = Arc::strong_count(&string);
                    self.snapshot_cursor.saving =
                        Some(SavedString { string, other_references, slot, lock: None, until_ms });
                }
                items.push(&item.written(key).shifted(wall_offset_ms));
            })
            .or(uncommitted.map(export_position));
        self.add_to_entry(env);
        let is_last = self.snapshot_cursor.next.is_none();
        if is_last {
            self.save_positions(env, &mut items);
        }
        let owes_end = is_last && snapshot.has_changes && ends_snapshots(env);
        self.snapshot_cursor.owes_end = owes_end;
        env.log.save_items(env.ctx.now_ms, feed.chunk(snapshot.id, items, is_last && !owes_end));
        self.update_recording();
        if is_last && Bug::ShortRecording.is_planted() {
            self.engine.effects_mut().unrecorded_slot = Some(Slot::FIRST);
        }
        let now_ns = wire.now_ns();
        self.snapshot_cursor.paused_until_ns = now_ns + (now_ns - began_ns) * SNAPSHOT_PAUSE_FACTOR;
        if self.protect_string(env) { Some(1) } else { self.snapshot_cursor.next.map(|_| 0) }
    }
}

/// Whether this shard ends snapshots under a lock (`shard/snapshot_end.rs`). A stopping node has no writes.
fn ends_snapshots(env: &Env) -> bool {
    env.id == ShardId::FIRST
        && env.node_state.shard_count() > 1
        && !env.routes.is_clustered()
        && env.node_state.snapshots.as_ref().is_some_and(|it| !it.is_final())
}
