//! Memory while data is loaded from disk.
//!
//! The files record what was evicted, so loading must not evict anything else. It may need more memory
//! than the data ever had at one time, and in other engines than before. So the caller loads without a
//! limit, and then gives each engine what it needs.

use crate::change::{Effect, Effects};
use crate::compression::DictionaryMode;
use crate::engine::Engine;
use crate::error::EngineError;

/// A segment is compacted if 1/N of it is dead: while more data follows, and at the end.
const DEAD_SHARE: usize = 8;
const DEAD_SHARE_AT_END: usize = 1024;

impl<E: Effects> Engine<E> {
    /// [`Engine::load`] without evicting or rejecting anything. The memory limit only decides when
    /// values are compressed.
    ///
    /// # Errors
    /// If a key or value is too long, or the address space is exhausted.
    pub fn load_beyond_limit(
        &mut self,
        effect: &Effect<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        if self.compression.dictionary.mode == DictionaryMode::NearLimit {
            self.compress_ahead(effect.added_len(), now_ms);
        }
        self.without_memory_limit(|engine| engine.load(effect, now_ms))
    }

    /// The lowest memory limit under which nothing is evicted or compacted.
    pub fn limit_for_usage(&self) -> u64 {
        self.accounted_bytes() + self.reserve_bytes()
    }

    /// The same once all dead records are compacted.
    pub fn limit_for_items(&self) -> u64 {
        self.limit_for_usage() - self.segments.totals().dead_bytes()
    }

    /// Memory that copying records takes for a moment.
    pub fn working_bytes(&self) -> u64 {
        2 * self.segments.segment_len() as u64
    }

    /// The highest memory limit that this engine accepts.
    pub fn address_space_bytes(&self) -> u64 {
        self.address_space_bytes
    }

    /// Frees all that was flushed or removed. No record moves.
    pub fn free_removed(&mut self) {
        while self.index.is_draining() {
            self.drain_step();
        }
        while self.large.is_retiring() && self.free_large_step() > 0 {}
    }

    /// Compacts sparse segments until [`Engine::limit_for_usage`] is at most `bytes`. It evicts nothing.
    pub fn compact_sparse(&mut self, bytes: u64, now_ms: u64) {
        self.compact_segments(bytes, DEAD_SHARE, now_ms);
    }

    /// The same for nearly all segments with dead records, and the index. It may copy all data.
    pub fn compact_fully(&mut self, bytes: u64, now_ms: u64) {
        self.compact_segments(bytes, DEAD_SHARE_AT_END, now_ms);
        while self.limit_for_usage() > bytes && (self.sweep_step() || self.compact_index_step()) {}
    }

    fn compact_segments(&mut self, bytes: u64, dead_share: usize, now_ms: u64) {
        let dead_min = self.segments.segment_len() / dead_share;
        self.without_memory_limit(|engine| {
            for _ in 0..engine.segments.count() {
                engine.free_removed();
                if engine.limit_for_usage() <= bytes || !engine.compact_whole(dead_min, now_ms) {
                    break;
                }
            }
        });
    }
}
