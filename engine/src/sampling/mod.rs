//! Samples of the accesses: for hot keys, big keys, hit-ratio curves and replicas.
//!
//! An access that is not sampled costs only a countdown and a comparison.

pub(crate) mod accesses;
pub(crate) mod hit_ratio;
pub(crate) mod top_keys;

use crate::key::{Key, KeyHash};
use crate::sampling::accesses::Accesses;
use crate::sampling::hit_ratio::ReuseTracker;
use crate::sampling::top_keys::big::BigKeys;
use crate::sampling::top_keys::hot::Sketches;

/// All that an engine samples.
pub(crate) struct Sampling {
    hot_keys: Sketches,
    big_keys: BigKeys,
    reuse_tracker: ReuseTracker,
    accesses: Accesses,
}

impl Sampling {
    pub(crate) fn new(seed: u64, engines: usize) -> Self {
        Self {
            hot_keys: Sketches::new(seed),
            big_keys: BigKeys::default(),
            reuse_tracker: ReuseTracker::new(engines),
            accesses: Accesses::default(),
        }
    }

    /// Counts an access for the hot keys. Returns whether the caller must pass it to `sample_hot_key`.
    #[inline(always)]
    pub(crate) fn count_access(&mut self) -> bool {
        self.hot_keys.is_sample()
    }

    #[inline(always)]
    pub(crate) fn sample_hot_key(&mut self, hash: KeyHash, key: &[u8], now_ms: u64) {
        self.hot_keys.sample(hash, key, now_ms);
    }

    /// Counts an access for the hot keys, and samples it if that is due.
    #[inline(always)]
    pub(crate) fn note_access(&mut self, key: &Key<'_>, now_ms: u64) {
        self.hot_keys.access(key, now_ms);
    }

    /// Whether the hit-ratio curves track the keys with this hash fragment.
    #[inline(always)]
    pub(crate) fn is_tracked(&self, fragment: u32) -> bool {
        self.reuse_tracker.is_sampled(fragment)
    }

    /// Tells the list of big keys that an item now takes `bytes`.
    #[inline(always)]
    pub(crate) fn on_write(&mut self, hash: KeyHash, bytes: usize) {
        self.big_keys.on_write(hash, bytes);
    }

    /// Drops the keys of a flushed physical database from the hit-ratio curves.
    pub(crate) fn forget_tracked(&mut self, physical_db: u8) {
        self.reuse_tracker.on_flush(physical_db);
    }

    /// Drops the big keys of a flushed physical database.
    pub(crate) fn forget_big_keys(&mut self, physical_db: u8) {
        self.big_keys.on_flush(physical_db);
    }

    pub(crate) fn reset_stats(&mut self) {
        self.reuse_tracker.reset();
    }
}
