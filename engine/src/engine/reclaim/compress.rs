//! Compression instead of eviction: which values are compressed with the dictionary, and when.
//!
//! Values are written raw. Before anything is evicted, the oldest segment of raw records is
//! compacted, and its values are compressed on their way out. The most recently written sixteenth of
//! the memory stays raw, and so do hot values. Compressed records keep their access field, and the
//! policy evicts them when their turn comes.
//!
//! An engine that cannot make room by evicting compresses in the background, from 80 % of its limit.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::eviction::victim::{CompressionPass, SurvivalRule};
use crate::key::KeyHash;
use crate::limits::{RECLAIM_PACE, STEP_BYTES_MAX};
use crate::memory::{Address, Queue};
use crate::stats::Work;

/// 1/N of all records' bytes stay raw.
const RAW_SHARE: u64 = 16;
/// The share of the memory limit from which values are compressed ahead of need.
const USAGE_EARLY: f64 = 0.8;
/// From this share on, an engine that can evict nothing leaves no sealed segment raw.
const USAGE_URGENT: f64 = 0.9;
/// After a segment that shrank by less than 1/N, eviction has the next turn. Otherwise one write
/// could wait for the copying of all memory.
const SAVED_SHARE_MIN: usize = 8;
/// Compressing a byte counts as copying this many.
const COMPRESSION_COST: usize = 4;

impl<E: Effects> Engine<E> {
    /// Starts to compress a segment in the background, if that is due. Returns whether it did.
    pub(super) fn compress_early(&mut self) -> bool {
        !self.policy.evicts_in_order() && self.usage() >= USAGE_EARLY && self.start_compressing()
    }

    /// Compresses in proportion to a replicated or replayed write of `len` bytes. Such data may fit
    /// only when it is compressed, and may arrive faster than background work runs.
    #[inline(never)]
    pub(crate) fn compress_ahead(&mut self, len: usize, now_ms: u64) {
        let usage = self.usage();
        if usage >= USAGE_URGENT && self.dataset.has_samples() {
            self.train_now(now_ms);
        }
        if usage >= USAGE_EARLY && (self.victim.is_active() || self.start_compressing()) {
            self.walk((len * RECLAIM_PACE).min(STEP_BYTES_MAX), now_ms);
        }
    }

    /// Whether compression would free memory, perhaps after training a dictionary.
    pub(super) fn can_compress(&self) -> bool {
        (self.compression.has_dictionary()
            || self.compression.may_train_now(&self.dataset) && !self.is_over_limit())
            && self.survivors_fit()
            && self.policy.oldest_raw_segment(&self.dataset).is_some()
    }

    /// Starts to compress a segment, if one is due. Returns whether it did.
    pub(super) fn start_compressing(&mut self) -> bool {
        if !self.compression.has_dictionary() || self.victim.is_active() || !self.survivors_fit() {
            return false;
        }
        let totals = self.dataset.segments.totals();
        let has_much_raw = self.dataset.raw_bytes() * RAW_SHARE
            > totals.live_bytes - totals.live_in(Queue::Kept).0;
        let saved_min = self.dataset.segments.segment_len() / SAVED_SHARE_MIN;
        let evicted = self.counters.evicted();
        let yields =
            |last: CompressionPass| last.saved_bytes < saved_min && last.evicted == evicted;
        let is_due = match self.can_evict_any() {
            true => has_much_raw && !self.victim.compression().is_some_and(yields),
            false => {
                (has_much_raw || self.usage() >= USAGE_URGENT)
                    && !self.compression.awaits_dictionary(&self.dataset, &self.policy)
            }
        };
        let Some(number) = self.policy.oldest_raw_segment(&self.dataset).filter(|_| is_due) else {
            return false;
        };
        self.victim_search().evacuate(number, SurvivalRule::KeepAll);
        let hot_bytes_left = self.dataset.segments.segment(number).live as usize / 2;
        self.victim.set_compression(CompressionPass { hot_bytes_left, saved_bytes: 0, evicted });
        true
    }

    /// Moves the record at `at` to the compressed `queue`, compressed if that pays. Returns false
    /// if it is hot, or if there is no space.
    #[inline(never)]
    pub(super) fn compress_out(
        &mut self,
        (hash, at): (KeyHash, Address),
        queue: Queue,
        score: u64,
        work: &mut Work,
    ) -> bool {
        let Some(mut pass) = self.victim.compression() else { return false };
        let shape = self.dataset.segments.record(at).shape();
        if shape.len() <= pass.hot_bytes_left && self.policy.is_hot(shape.access()) {
            pass.hot_bytes_left -= shape.len();
            self.victim.set_compression(pass);
            return false;
        }
        let mut compressed = self.compression.take_dictionary_buffer();
        let is_shorter =
            self.compression.compress_cold(at, &mut compressed, &self.dataset, &mut self.counters);
        let new = if is_shorter { shape.with_inline_value(compressed.len(), true) } else { shape };
        let to = self.append_survivor(at, queue, score, new.len());
        if let Some(to) = to {
            if is_shorter {
                self.dataset.uncount_job_data(hash, at);
                self.dataset.segments.copy_with_value(at, to, new, &compressed);
                self.dataset.count_compressed(to);
                self.dataset.count_job_data(hash, to);
            } else {
                self.dataset.segments.copy(at, to, shape.len());
            }
            self.dataset.update_references(hash, at, to);
            pass.saved_bytes += shape.len() - new.len();
        }
        work.bytes += shape.len() * if compressed.is_empty() { 1 } else { COMPRESSION_COST };
        self.victim.set_compression(pass);
        self.compression.return_dictionary_buffer(compressed);
        to.is_some()
    }

    /// Stores the compressed value at `at` raw again, if that needs no eviction now.
    pub(super) fn expand(&mut self, hash: KeyHash, at: Address) {
        let value = self.dataset.item(at).value;
        let shape = self.dataset.segments.record(at).shape().with_inline_value(value.len(), false);
        if !self.reserve_without_reclaiming(shape.len()) {
            return;
        }
        let raw = self.dataset.item(at).value.as_bytes().into_owned();
        let queue = self.queue_for_write(hash, Some(at), shape.len());
        let to = self.dataset.segments.allocate(queue, hash.physical_db, shape.len());
        self.dataset.uncount_job_data(hash, at);
        self.dataset.segments.copy_with_value(at, to, shape, &raw);
        self.dataset.count_job_data(hash, to);
        self.dataset.uncount_compressed(at);
        self.dataset.update_references(hash, at, to);
    }
}
