//! Corrects expiry times that were loaded from disk when the wall clock is stepped.
//!
//! An engine runs on a monotonic clock, so TTLs are unaffected by changes to the system clock. But
//! files store expiry times in wall-clock time. If the clock is wrong when they are loaded, as on a
//! machine that boots in 1970, items expire too late or too early. So a loaded item is flagged
//! until it gets a new TTL, and its expiry time is corrected when the clock is stepped.

use crate::expiry::Expiry;

/// State of the walk over all items that a clock step starts.
#[derive(Debug, Default)]
pub(crate) struct LoadedExpiries {
    /// Whether any item may have a loaded expiry time.
    has_any: bool,
    /// The position at which the walk continues (see `dataset/positions.rs`); `None` if no walk is active.
    from: Option<u64>,
    /// The clock step that this walk corrects, and further steps since it began.
    step_ms: i64,
    pending_step_ms: i64,
}

impl LoadedExpiries {
    /// Starts a pass that corrects loaded expiry times for the pending clock step, if there is one.
    fn begin(&mut self) {
        self.step_ms = core::mem::take(&mut self.pending_step_ms);
        self.from = (self.step_ms != 0).then_some(0);
    }
}

impl Expiry {
    /// Notes that an expiry time was loaded from disk.
    pub(crate) fn note_loaded(&mut self) {
        self.loaded.has_any = true;
    }

    /// Where the correction continues, if one is under way.
    #[inline]
    pub(crate) fn correction_position(&self) -> Option<u64> {
        self.loaded.from
    }

    /// The clock step that is being corrected.
    pub(crate) fn corrected_step_ms(&self) -> i64 {
        self.loaded.step_ms
    }

    /// Moves the correction to `position`. `None` ends it, and begins another if the clock was
    /// stepped meanwhile.
    pub(crate) fn continue_correction_at(&mut self, position: Option<u64>) {
        match position {
            Some(_) => self.loaded.from = position,
            None => self.loaded.begin(),
        }
    }

    /// Handles a step of the system clock by `by_ms`, backwards if negative.
    pub(crate) fn on_clock_step(&mut self, by_ms: i64) {
        self.wall_offset_ms = self.wall_offset_ms.saturating_add(by_ms);
        if self.loaded.has_any {
            self.loaded.pending_step_ms = self.loaded.pending_step_ms.saturating_add(by_ms);
            if !self.is_correcting_expiries() {
                self.loaded.begin();
            }
        }
    }

    /// Whether some loaded expiry times are still to be corrected.
    #[inline]
    pub(crate) fn is_correcting_expiries(&self) -> bool {
        self.loaded.from.is_some()
    }
}
