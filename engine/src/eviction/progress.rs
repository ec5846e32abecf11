//! The bound on making room: a search for memory ends with an eviction, or gives up.
//!
//! Many steps of reclaiming only move records or sample items, in the hope that a later step frees
//! memory. Beside protected or spared items that hope can be false for ever. So every step that may be
//! repeated runs through `Engine::step_with_progress`, which limits the work between two results.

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

impl FruitlessWork {
    #[inline]
    pub(crate) fn growth_bytes(self) -> u64 {
        self.growth_bytes
    }

    /// Adds a step that copied `step_bytes`. Returns whether more such steps may follow.
    #[inline]
    pub(crate) fn add(&mut self, step_bytes: u64, growth_bytes: u64, segment_len: u64) -> bool {
        self.copied_bytes += step_bytes.max(segment_len / STEP_SHARE_MIN);
        self.growth_bytes = growth_bytes;
        self.copied_bytes < FRUITLESS_SEGMENTS_MAX * segment_len
    }
}
