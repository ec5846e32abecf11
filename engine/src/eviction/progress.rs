//! The bound on making room: a search for memory ends with an eviction, or gives up.
//!
//! Many steps of reclaiming only move records or sample items, in the hope that a later step frees
//! memory. Beside protected or spared items that hope can be false for ever. So every step that may be
//! repeated runs through [`Engine::step_with_progress`], which limits the work between two results.

use crate::change::Effects;
use crate::engine::Engine;

/// So many segments may be copied without a result.
const FRUITLESS_SEGMENTS_MAX: u64 = 16;
/// A step counts as copying at least 1/N of a segment.
const STEP_SHARE_MIN: u64 = 64;

/// The steps since the last one with a result: fewer items, or less memory than before them all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FruitlessWork {
    copied_bytes: u64,
    /// The memory that the steps have added, by copying from a segment that is not yet free.
    growth_bytes: u64,
}

impl<E: Effects> Engine<E> {
    /// Runs a `step` that returns whether it had work to do. After too much work without a result, it
    /// evicts any item that may be evicted, and returns false if there is none.
    pub(super) fn step_with_progress(
        &mut self,
        now_ms: u64,
        step: impl FnOnce(&mut Self) -> bool,
    ) -> bool {
        let items = self.index.items();
        let bytes_before_all = self.accounted_bytes().saturating_sub(self.fruitless.growth_bytes);
        let copied_bytes = self.counters.copied_bytes;
        // Freeing what was removed has an end, although not each of its steps returns memory.
        let is_freeing = self.large.is_retiring() || self.index.is_draining();
        self.counters.reclaim_steps += 1;
        if !step(self) {
            return false;
        }
        if is_freeing || self.index.items() < items || self.accounted_bytes() < bytes_before_all {
            self.fruitless = FruitlessWork::default();
            return true;
        }
        let segment_len = self.segments.segment_len() as u64;
        let step_bytes = self.counters.copied_bytes - copied_bytes;
        self.fruitless.copied_bytes += step_bytes.max(segment_len / STEP_SHARE_MIN);
        self.fruitless.growth_bytes = self.accounted_bytes() - bytes_before_all;
        self.fruitless.copied_bytes < FRUITLESS_SEGMENTS_MAX * segment_len
            || self.force_eviction(now_ms)
    }

    #[cold]
    fn force_eviction(&mut self, now_ms: u64) -> bool {
        self.fruitless = FruitlessWork::default();
        let items = self.index.items();
        let has_evicted = self.evict_one(now_ms) || self.evict_lowest_of_all(now_ms);
        assert!(!has_evicted || self.index.items() < items, "an eviction removes an item");
        if !has_evicted {
            self.abort_evacuation(true);
        }
        has_evicted
    }
}
