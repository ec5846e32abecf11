//! Background compaction: reclaims dead records while there is no memory pressure.
//!
//! To free a tenth of a segment, the other nine tenths must be copied. But a cache soon rewrites
//! much of what was deleted or has expired, and those writes reuse the dead records. So compaction
//! is delayed briefly. The delay ends early if writes do not reuse dead records.

use crate::limits::COMPACT_WAIT_MS_MAX;

/// The period during which dead records are left for writes to reuse.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompactionDelay {
    until_ms: u64,
    /// Cumulative written bytes, and dead bytes, at the last evaluation.
    written_bytes: u64,
    dead_bytes: u64,
}

impl CompactionDelay {
    /// A delay that begins now.
    pub(crate) fn new(written_bytes: u64, dead_bytes: u64, now_ms: u64) -> Self {
        Self { until_ms: now_ms + COMPACT_WAIT_MS_MAX, written_bytes, dead_bytes }
    }

    /// When it ends at the latest.
    pub(crate) fn until_ms(self) -> u64 {
        self.until_ms
    }

    /// Whether compaction should still wait for writes to reuse dead records. The wait ends early
    /// if less than half of a segment's worth of writes did.
    pub(crate) fn is_active(
        &mut self,
        now_ms: u64,
        written: u64,
        dead: u64,
        segment_len: u64,
    ) -> bool {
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
