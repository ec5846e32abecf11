//! Background compaction: reclaims dead records while there is no memory pressure.
//!
//! To free a tenth of a segment, the other nine tenths must be copied. But a cache soon rewrites
//! much of what was deleted or has expired, and those writes reuse the dead records. So compaction
//! is delayed briefly. The delay ends early if writes do not reuse dead records.

use crate::change::Effects;
use crate::engine::Engine;
use crate::eviction::victim::SurvivalRule;
use crate::limits::{COMPACT_SEGMENTS_MIN, COMPACT_WAIT_MS_MAX, STEP_BYTES_MAX};

/// Compaction starts when more than 1/N of the memory in use is dead.
const DEAD_SHARE_MAX: u64 = 10;
/// A segment is compacted only if at least 1/N of it is dead.
const COMPACT_SHARE: usize = 16;

/// The period during which dead records are left for writes to reuse.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompactionDelay {
    until_ms: u64,
    /// Cumulative written bytes, and dead bytes, at the last evaluation.
    written_bytes: u64,
    dead_bytes: u64,
}

impl CompactionDelay {
    /// Whether compaction should still wait for writes to reuse dead records. The wait ends early
    /// if less than half of a segment's worth of writes did.
    fn is_active(&mut self, now_ms: u64, written: u64, dead: u64, segment_len: u64) -> bool {
        let new = written.abs_diff(self.written_bytes);
        if new > segment_len && dead + new / 2 > self.dead_bytes {
            self.until_ms = 0;
        }
        if new > segment_len || new == 0 {
            self.written_bytes = written;
            self.dead_bytes = dead;
        }
        now_ms < self.until_ms
    }
}

impl<E: Effects> Engine<E> {
    /// Lets `maintain` compact without the usual delay.
    pub fn compact_now(&mut self) {
        self.compaction_delay = Some(CompactionDelay::default());
    }

    /// Continues the current evacuation, or starts one if too much memory is dead. Returns whether
    /// there was work to do.
    pub(crate) fn compact_step(&mut self, now_ms: u64) -> bool {
        if self.victim.is_active() {
            self.stop_evicting_if_enough();
            self.prefetch_walk();
            return self.walk(STEP_BYTES_MAX, now_ms);
        }
        let totals = self.segments.totals();
        let segment_len = self.segments.segment_len();
        let dead = totals.dead_bytes();
        let charged = totals.charged_bytes();
        if dead < COMPACT_SEGMENTS_MIN * segment_len as u64 || dead * DEAD_SHARE_MAX <= charged {
            self.compaction_delay = None;
            return false;
        }
        // Near the limit, items would be evicted while dead records keep their memory.
        let has_headroom = self.headroom() + self.effects.spare_bytes() > dead;
        let until_ms = now_ms + COMPACT_WAIT_MS_MAX;
        let written_bytes = self.counters.written_bytes;
        let compaction_delay = self.compaction_delay.get_or_insert(CompactionDelay {
            until_ms,
            written_bytes,
            dead_bytes: dead,
        });
        let waits = has_headroom
            && compaction_delay.is_active(now_ms, written_bytes, dead, segment_len as u64);
        !waits && self.compact_most_dead(segment_len / COMPACT_SHARE)
    }

    /// Compacts one segment with at least `dead_min` dead bytes to its end, or the one that is being
    /// evacuated, and evicts nothing. Returns whether there was one. The survivors must fit.
    pub(crate) fn compact_whole(&mut self, dead_min: usize, now_ms: u64) -> bool {
        self.victim.is_stuck = false;
        if let Some((_, rule)) = &mut self.victim.evacuating {
            *rule = SurvivalRule::KeepAll;
        } else if !self.compact_most_dead(dead_min) && !self.compact_unsealed(dead_min) {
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
        let segment_len = self.segments.segment_len();
        let overdraft =
            (self.accounted_bytes() + self.reserve_bytes()).saturating_sub(self.ceiling);
        if !self.policy.has_replica_slots
            || self.victim.is_active()
            || self.segments.totals().dead_bytes() < segment_len as u64
            || overdraft <= self.overdraft
        {
            return false;
        }
        self.overdraft = overdraft;
        self.victim.is_stuck = false;
        self.compact_most_dead(segment_len / COMPACT_SHARE)
    }

    /// Keeps the remaining items of the segment being evacuated once a segment's worth of memory is
    /// free. Their out-of-line values may be most of the dataset.
    fn stop_evicting_if_enough(&mut self) {
        let headroom_min = self.reserve_bytes() + self.segments.segment_len() as u64;
        let is_enough = self.headroom() + self.effects.spare_bytes() >= headroom_min;
        if let Some((_, rule)) = &mut self.victim.evacuating
            && (is_enough && self.large.count() > 0 || self.victim.is_deferred)
        {
            *rule = SurvivalRule::KeepAll;
        }
    }

    /// When the compaction delay ends, if one is active.
    pub(crate) fn compaction_due_ms(&self, now_ms: u64) -> Option<u64> {
        self.compaction_delay.map(|delay| delay.until_ms).filter(|until_ms| *until_ms > now_ms)
    }
}
