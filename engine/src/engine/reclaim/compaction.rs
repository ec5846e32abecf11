//! Compaction: reclaims dead records, and evicts nothing.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::limits::{COMPACT_SEGMENTS_MIN, STEP_BYTES_MAX};

/// Compaction starts when more than 1/N of the memory in use is dead.
const DEAD_SHARE_MAX: u64 = 10;
/// A segment is compacted only if at least 1/N of it is dead.
const COMPACTED_DEAD_SHARE: usize = 16;

impl<E: Effects> Engine<E> {
    /// Lets `maintain` compact without the usual delay.
    pub fn compact_now(&mut self) {
        self.victim.skip_compaction_delay();
    }

    /// Continues the current evacuation, or starts one if too much memory is dead. Returns whether
    /// there was work to do.
    pub(crate) fn compact_step(&mut self, now_ms: u64) -> bool {
        if self.victim.is_active() {
            self.stop_evicting_if_enough();
            self.prefetch_walk();
            return self.walk(STEP_BYTES_MAX, now_ms);
        }
        let totals = self.dataset.segments.totals();
        let segment_len = self.dataset.segments.segment_len();
        let dead = totals.dead_bytes();
        let charged = totals.charged_bytes();
        if dead < COMPACT_SEGMENTS_MIN * segment_len as u64 || dead * DEAD_SHARE_MAX <= charged {
            self.victim.end_compaction_delay();
            return false;
        }
        // Near the limit, items would be evicted while dead records keep their memory.
        let has_headroom = self.headroom() + self.effects.spare_bytes() > dead;
        let written_bytes = self.counters.written_bytes;
        let delay = self.victim.compaction_delay(written_bytes, dead, now_ms);
        let waits =
            has_headroom && delay.is_active(now_ms, written_bytes, dead, segment_len as u64);
        !waits && self.victim_search().compact_most_dead(segment_len / COMPACTED_DEAD_SHARE)
    }

    /// Compacts one segment with at least `dead_min` dead bytes to its end, or the one that is being
    /// evacuated, and evicts nothing. Returns whether there was one. The survivors must fit.
    pub(crate) fn compact_whole(&mut self, dead_min: usize, now_ms: u64) -> bool {
        self.victim.retry();
        if self.victim.is_active() {
            self.victim.stop_evicting();
        } else if !self.victim_search().compact_most_dead(dead_min)
            && !self.victim_search().compact_unsealed(dead_min)
        {
            return false;
        }
        while self.victim.is_active() && self.walk(STEP_BYTES_MAX, now_ms) {
            self.free_removed();
        }
        true
    }

    /// Starts a compaction for whose survivors replicated writes have left no room. Without it, what
    /// the primaries have evicted would keep this engine above its limit. Returns whether it did.
    #[cold]
    pub(crate) fn compact_replicas(&mut self) -> bool {
        let segment_len = self.dataset.segments.segment_len();
        let needed_bytes = self.limit_for_usage();
        if !self.policy.has_replica_slots()
            || self.victim.is_active()
            || self.dataset.segments.totals().dead_bytes() < segment_len as u64
            || needed_bytes <= self.budget.allowed_bytes()
        {
            return false;
        }
        self.budget.allow(needed_bytes);
        self.victim.retry();
        self.victim_search().compact_most_dead(segment_len / COMPACTED_DEAD_SHARE)
    }

    /// Keeps the remaining items of the segment being evacuated once a segment's worth of memory is
    /// free. Their out-of-line values may be most of the dataset.
    fn stop_evicting_if_enough(&mut self) {
        let headroom_min = self.reserve_bytes() + self.dataset.segments.segment_len() as u64;
        let is_enough = self.headroom() + self.effects.spare_bytes() >= headroom_min;
        if is_enough && self.dataset.large.count() > 0 || self.victim.is_deferred() {
            self.victim.stop_evicting();
        }
    }
}
