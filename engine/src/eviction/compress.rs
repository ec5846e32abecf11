//! Compression instead of eviction: which values are compressed with the dictionary, and when.
//!
//! Values are written raw. Before anything is evicted, the oldest segment of raw records is
//! compacted, and its values are compressed on their way out. The most recently written sixteenth of
//! the memory stays raw, and so do hot values. Compressed records keep their access field, and the
//! policy evicts them when their turn comes.
//!
//! An engine that cannot make room by evicting compresses in the background, from 80 % of its limit.

use crate::change::Effects;
use crate::engine::Engine;
use crate::eviction::policy::Order;
use crate::eviction::victim::SurvivalRule;
use crate::key::KeyHash;
use crate::limits::{RECLAIM_PACE, STEP_BYTES_MAX};
use crate::memory::{Address, Queue, State};
use crate::stats::Work;

/// 1/N of all records' bytes stay raw.
const RAW_SHARE: u64 = 16;
/// The share of the memory limit from which values are compressed ahead of need.
const USAGE_EARLY: f64 = 0.8;
/// From this share on, an engine that can evict nothing leaves no sealed segment raw.
const USAGE_URGENT: f64 = 0.9;
/// S3-FIFO's small queue is compressed into its main queue only while it has more than 1/N of all
/// bytes. At its usual size, it must go on filtering new items.
const SMALL_QUEUE_SHARE: u64 = 8;
/// After a segment that shrank by less than 1/N, eviction has the next turn. Otherwise one write
/// could wait for the copying of all memory.
const SAVED_SHARE_MIN: usize = 8;
/// Compressing a byte counts as copying this many.
const COMPRESSION_COST: usize = 4;

/// The compression of one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompressionPass {
    /// How many more bytes of hot records may stay raw. Bounding them ensures progress.
    hot_bytes_left: usize,
    saved_bytes: usize,
    /// The engine's evictions before it.
    evicted: u64,
}

impl<E: Effects> Engine<E> {
    /// Starts to compress a segment in the background, if that is due. Returns whether it did.
    pub(crate) fn compress_early(&mut self) -> bool {
        !self.policy.evicts_in_order() && self.usage() >= USAGE_EARLY && self.start_compressing()
    }

    /// Compresses in proportion to a replicated or replayed write of `len` bytes. Such data may fit
    /// only when it is compressed, and may arrive faster than background work runs.
    #[inline(never)]
    pub(crate) fn compress_ahead(&mut self, len: usize, now_ms: u64) {
        let usage = self.usage();
        if usage >= USAGE_URGENT && self.has_samples() {
            self.train_now(now_ms);
        }
        if usage >= USAGE_EARLY && (self.victim.is_active() || self.start_compressing()) {
            self.walk((len * RECLAIM_PACE).min(STEP_BYTES_MAX), now_ms);
        }
    }

    /// Whether compression would free memory, perhaps after training a dictionary.
    pub(super) fn can_compress(&self) -> bool {
        (self.has_dictionary() || self.may_train_now() && !self.is_over_limit())
            && self.survivors_fit()
            && self.oldest_raw_segment().is_some()
    }

    /// Starts to compress a segment, if one is due. Returns whether it did.
    pub(super) fn start_compressing(&mut self) -> bool {
        if !self.has_dictionary() || self.victim.is_active() || !self.survivors_fit() {
            return false;
        }
        let totals = self.segments.totals();
        let has_much_raw =
            self.raw_bytes() * RAW_SHARE > totals.live_bytes - totals.live_in(Queue::Kept).0;
        let saved_min = self.segments.segment_len() / SAVED_SHARE_MIN;
        let evicted = self.evictions.iter().sum();
        let yields =
            |last: CompressionPass| last.saved_bytes < saved_min && last.evicted == evicted;
        let is_due = match self.can_evict_any() {
            true => has_much_raw && !self.victim.compression.is_some_and(yields),
            false => (has_much_raw || self.usage() >= USAGE_URGENT) && !self.awaits_dictionary(),
        };
        let Some(number) = self.oldest_raw_segment().filter(|_| is_due) else { return false };
        self.evacuate(number, SurvivalRule::KeepAll);
        let hot_bytes_left = self.segments.segment(number).live as usize / 2;
        self.victim.compression = Some(CompressionPass { hot_bytes_left, saved_bytes: 0, evicted });
        true
    }

    /// Bytes of the records that no compression pass has dealt with.
    pub(crate) fn raw_bytes(&self) -> u64 {
        Queue::RAW.into_iter().map(|queue| self.segments.totals().live_in(queue).0).sum()
    }

    fn oldest_raw_segment(&self) -> Option<u32> {
        let totals = self.segments.totals();
        let spares_new = self.policy.walks_queues()
            && self.policy.kind.order() == Order::Queues
            && totals.live_in(Queue::New).0 * SMALL_QUEUE_SHARE <= totals.live_bytes;
        let queues = Queue::RAW.into_iter().filter(|queue| !(spares_new && *queue == Queue::New));
        let heads = queues.filter_map(|queue| self.segments.oldest_of(queue));
        let sealed = heads.filter(|number| self.segments.segment(*number).state == State::Sealed);
        sealed.min_by_key(|number| self.segments.segment(*number).serial)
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
        let Some(mut pass) = self.victim.compression else { return false };
        let shape = self.segments.record(at).shape();
        if shape.len() <= pass.hot_bytes_left && self.policy.is_hot(shape.access()) {
            pass.hot_bytes_left -= shape.len();
            self.victim.compression = Some(pass);
            return false;
        }
        let mut compressed = core::mem::take(&mut self.compression.dictionary.output);
        let is_shorter = self.compress_cold(at, &mut compressed);
        let new = if is_shorter { shape.with_inline_value(compressed.len(), true) } else { shape };
        let to = self.append_survivor(at, queue, score, new.len());
        if let Some(to) = to {
            if is_shorter {
                self.uncount_job_data(hash, at);
                self.segments.copy_with_value(at, to, new, &compressed);
                self.compression.totals.add(self.segments.record(to));
                self.count_job_data(hash, to);
            } else {
                self.segments.copy(at, to, shape.len());
            }
            self.update_references(hash, at, to);
            pass.saved_bytes += shape.len() - new.len();
        }
        work.bytes += shape.len() * if compressed.is_empty() { 1 } else { COMPRESSION_COST };
        self.victim.compression = Some(pass);
        self.compression.dictionary.output = compressed;
        to.is_some()
    }

    /// Stores the compressed value at `at` raw again, if that needs no eviction now.
    pub(crate) fn expand(&mut self, hash: KeyHash, at: Address) {
        let value = self.item(at).value;
        let shape = self.segments.record(at).shape().with_inline_value(value.len(), false);
        if !self.reserve_without_reclaiming(shape.len()) {
            return;
        }
        let raw = self.item(at).value.as_bytes().into_owned();
        let queue = self.queue_for_write(hash, Some(at), shape.len());
        let to = self.segments.allocate(queue, hash.physical_db, shape.len());
        self.uncount_job_data(hash, at);
        self.segments.copy_with_value(at, to, shape, &raw);
        self.count_job_data(hash, to);
        self.compression.totals.remove(self.segments.record(at));
        self.update_references(hash, at, to);
    }
}
