//! Clamps item ages to the range of the access clock, so that wraparound never makes an old item
//! look new.
//!
//! The access clock has 20 bits. Every quarter of its range, a walk over all records clamps every
//! age to half the range. After a policy change, the same walk resets the access field of all
//! items.

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::eviction::policy::PolicyState;
use crate::limits::{AGE_TICKS_MAX, STEP_ITEMS_MAX};
use crate::memory::RecordCursor;
use crate::stats::Work;

/// Position of the walk over all records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AgeWalk {
    cursor: RecordCursor,
    /// Whether this walk resets the access fields after a change of policy.
    resets_access: bool,
}

impl AgeWalk {
    /// A walk that resets the access fields.
    pub(super) fn for_reset() -> Self {
        Self { resets_access: true, ..Self::default() }
    }
}

impl PolicyState {
    /// One bounded step of the background scan that clamps LRU ages before the clock wraps, or
    /// resets access fields after a policy change. Returns whether it did any work.
    #[inline]
    pub(crate) fn age_step(&mut self, dataset: &mut Dataset, counters: &mut Counters) -> bool {
        if self.age_walk.is_none() && self.has_ages() && self.lru.walk_is_due() {
            self.age_walk = Some(AgeWalk::default());
        }
        let Some(mut walk) = self.age_walk else { return false };
        let mut work = Work::default();
        while work.items < STEP_ITEMS_MAX {
            if walk.cursor.position(&dataset.segments).is_none() {
                self.age_walk = None;
                return true;
            }
            // Free segments count too, so that a walk over many of them is bounded.
            work.items += 1;
            let Some(at) = walk.cursor.advance(&dataset.segments) else { continue };
            let shape = dataset.segments.record(at).shape();
            if walk.resets_access {
                dataset.segments.record_mut(at).set_access(self.reset_value());
            } else if self.lru.age(shape.access()) > AGE_TICKS_MAX {
                let access = self.lru.access_of_age(AGE_TICKS_MAX);
                dataset.segments.record_mut(at).set_access(access);
            }
        }
        counters.record_step(work);
        self.age_walk = Some(walk);
        true
    }
}
