//! A shard's part of a snapshot: all its items, written incrementally. While serving clients it
//! pauses between steps, but never so long that the append-only log grows faster than the snapshot.

use std::sync::Arc;

use velodrome_data::Moment;
use velodrome_engine::SLOT_COUNT;

use crate::durability::handover::Walk;
use crate::durability::records::Records;
use crate::durability::snapshot::Part;
use crate::limits::{SNAPSHOT_REST, SNAPSHOT_STEP_BYTES, SNAPSHOT_STEPS_PER_TURN_MAX};
use crate::session::wire::Wire;
use crate::shard::Shard;

impl Shard {
    /// Writes items if a snapshot is in progress. Returns the delay in milliseconds until the next
    /// step.
    pub(crate) fn write_items(&mut self, wire: &impl Wire) -> Option<u64> {
        let mut in_ms = self.write_some_items(wire);
        for _ in 1..SNAPSHOT_STEPS_PER_TURN_MAX {
            if in_ms != Some(0) || self.walk.owed_bytes <= 0 {
                break;
            }
            in_ms = self.write_some_items(wire);
        }
        in_ms
    }

    fn write_some_items(&mut self, wire: &impl Wire) -> Option<u64> {
        let snapshots = self.facts.snapshots.as_ref()?;
        let wanted = snapshots.wanted();
        let is_done = self.walk.snapshot == wanted && self.walk.next.is_none();
        if is_done || !snapshots.is_running() {
            return None;
        }
        if self.engine.is_correcting() {
            // Expiry times are still being corrected after a clock step.
            return Some(1);
        }
        let began_ns = wire.now_ns();
        let may_rest = self.walk.owed_bytes <= 0 && self.flow.is_busy() && !snapshots.is_last();
        if began_ns < self.walk.rests_until_ns && may_rest {
            return Some(1);
        }
        let snapshots = Arc::clone(snapshots);
        if self.walk.snapshot != wanted {
            self.walk = Walk { snapshot: wanted, next: Some(0), ..Walk::default() };
        }
        let from = self.walk.next.filter(|_| snapshots.has_room(self.id))?;
        let slots = 0..SLOT_COUNT as u16;
        let mut items = Records::from(Vec::with_capacity(2 * SNAPSHOT_STEP_BYTES));
        let Moment { now_ms, ahead_ms, .. } = self.moment;
        self.walk.next =
            self.engine.export_range(slots, from, SNAPSHOT_STEP_BYTES, now_ms, &mut |key, item| {
                items.push(&item.written(key).shifted(ahead_ms));
            });
        if self.walk.next.is_none() {
            self.save_standings(items.bytes_mut());
        }
        self.walk.owed_bytes -= items.len() as i64;
        let end = self.walk.next.is_none().then(|| self.logged_buffers());
        snapshots.hand_over(self.id, Part { snapshot: wanted, items, end });
        let now_ns = wire.now_ns();
        self.walk.rests_until_ns = now_ns + (now_ns - began_ns) * SNAPSHOT_REST;
        self.walk.next.map(|_| 0)
    }
}
