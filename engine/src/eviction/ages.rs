//! Clamps item ages to the range of the access clock, so that wraparound never makes an old item
//! look new.
//!
//! The access clock has 20 bits. Every quarter of its range, a walk over all records clamps every
//! age to half the range. After a policy change, the same walk resets the access field of all
//! items.

use crate::change::Effects;
use crate::engine::Engine;
use crate::limits::{AGE_TICKS_MAX, STEP_ITEMS_MAX};
use crate::memory::Segment;
use crate::stats::Work;

/// Position of the walk over all records.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AgeWalk {
    segment: u32,
    /// Serial of the segment, to notice if it was freed since the last step.
    serial: u64,
    /// Offset of the next record in bytes.
    offset: usize,
    /// Whether this walk resets the access fields after a change of policy.
    resets_access: bool,
}

impl AgeWalk {
    /// A walk that resets the access fields.
    pub(crate) fn for_reset() -> Self {
        Self { resets_access: true, ..Self::default() }
    }
}

impl<E: Effects> Engine<E> {
    /// One bounded step of the background scan that clamps LRU ages before the clock wraps, or
    /// resets access fields after a policy change. Returns whether it did any work.
    pub(crate) fn age_step(&mut self) -> bool {
        if self.age_walk.is_none() && self.policy.has_ages() && self.policy.lru.walk_is_due() {
            self.age_walk = Some(AgeWalk::default());
        }
        let Some(mut walk) = self.age_walk else { return false };
        let mut work = Work::default();
        while work.items < STEP_ITEMS_MAX {
            if walk.segment as usize >= self.segments.count() {
                self.age_walk = None;
                return true;
            }
            // Free segments count too, so that a walk over many of them is bounded.
            work.items += 1;
            let Segment { serial, .. } = *self.segments.segment(walk.segment);
            let resumed = walk.offset == 0 || serial == walk.serial;
            let next = self.segments.records(walk.segment, walk.offset).next();
            let Some((at, shape)) = next.filter(|_| resumed).map(|it| (it.0, it.1.shape())) else {
                walk = AgeWalk { segment: walk.segment + 1, serial: 0, offset: 0, ..walk };
                continue;
            };
            // The record may grow into its slack before the next step.
            (walk.serial, walk.offset) = (serial, walk.offset + self.segments.len_with_slack(at));
            if shape.is_dead() {
                // A dead record's access field is part of its free-list link.
            } else if walk.resets_access {
                self.segments.record_mut(at).set_access(self.policy.reset_value());
            } else if self.policy.lru.age(shape.access()) > AGE_TICKS_MAX {
                let access = self.policy.lru.access_of_age(AGE_TICKS_MAX);
                self.segments.record_mut(at).set_access(access);
            }
        }
        self.counters.longest_step.record_max(work);
        self.age_walk = Some(walk);
        true
    }
}
