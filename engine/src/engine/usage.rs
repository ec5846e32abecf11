//! Memory accounting: what the parts use together, how much is left, and how long an item may be.

use velodrome_collections::{FLAT_LEN_MAX, Kind};

use crate::effect::Effects;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::limits::{
    COLLECTION_LEN_BYTES_MAX, INDEX_GROWTH_BYTES_MAX, KEY_LEN_BYTES_MAX, REMAINING_SEGMENTS_MIN,
    RESERVE_SHARE, SEGMENT_SHARE,
};
use crate::memory::mapping_slack_max;

impl<E: Effects> Engine<E> {
    /// The lowest memory limit under which nothing is evicted or compacted.
    pub fn limit_for_usage(&self) -> u64 {
        self.accounted_bytes() + self.reserve_bytes()
    }

    /// Number of items that the policy may evict.
    pub fn evictable_items(&self) -> u64 {
        self.policy.evictable_items(&self.dataset)
    }

    /// Number of items outside kept databases, including replica slots.
    pub fn unkept_items(&self) -> u64 {
        self.policy.unkept_items(&self.dataset)
    }

    /// The share of its memory that the engine needs, if it got its part of the node's spare memory.
    pub(super) fn usage(&self) -> f64 {
        let bytes_max = self.budget.limits().memory_bytes_max
            + self.effects.spare_bytes() / self.budget.engines();
        (self.accounted_bytes() - self.dataset.segments.totals().dead_bytes()) as f64
            / bytes_max as f64
    }

    /// Memory that counts against the limit: segments in use, index, large values, codecs and
    /// [external memory](Engine::set_external_bytes).
    ///
    /// Only the filled part of an open segment counts. With 2 MiB per shard, 1.9 % of the limit
    /// stays unused instead of 8.3 %.
    #[inline]
    pub fn accounted_bytes(&self) -> u64 {
        self.dataset.segments.totals().charged_bytes()
            + self.index_bytes()
            + self.dataset.large.bytes()
    }

    /// What [`Engine::set_external_bytes`] has set.
    #[inline]
    pub fn external_bytes(&self) -> u64 {
        self.dataset.large.external_bytes()
    }

    /// Memory of the index tables, the expiry structures and the S3-FIFO ghost queue.
    #[inline]
    pub(super) fn index_bytes(&self) -> u64 {
        let expiry = self.expiry.bytes();
        (self.dataset.index.footprint.bytes() + expiry + self.policy.ghost().bytes()) as u64
    }

    /// Tries to raise the limit with the node's spare memory, before anything is evicted or
    /// rejected. Returns whether `needed` bytes now fit without reclaiming.
    #[inline]
    pub(super) fn try_grow_limit(&mut self, needed: u64) -> bool {
        self.effects.spare_bytes() > 0 && self.grow_limit(needed)
    }

    #[inline(never)]
    fn grow_limit(&mut self, needed: u64) -> bool {
        let required_limit = self.accounted_bytes() + self.reserve_bytes() + needed;
        self.budget.grow(required_limit, &mut self.effects)
    }

    /// Free memory that this shard could give to other shards without having to evict.
    pub(super) fn unneeded_bytes(&self) -> u64 {
        let needed = self.reserve_bytes() + self.dataset.segments.segment_len() as u64;
        self.headroom().saturating_sub(needed)
    }

    /// Whether any item may be evicted.
    pub fn can_evict_any(&self) -> bool {
        self.policy.can_evict_any(&self.dataset)
    }

    /// Whether the worst-case growth of the index and the timing wheel in one write fits within the
    /// memory limit.
    #[inline]
    pub(super) fn has_margin(&self) -> bool {
        self.accounted_bytes() + self.dataset.index.footprint.growth_max
            <= self.budget.allowed_bytes()
    }

    /// Whether usage is above the limit, because the limit was lowered.
    pub(super) fn is_over_limit(&self) -> bool {
        self.accounted_bytes() > self.budget.limits().memory_bytes_max
    }

    /// Bytes of all items, without the index.
    pub fn stored_bytes(&self) -> u64 {
        self.dataset.segments.totals().live_bytes + self.dataset.large.stored_bytes()
    }

    /// Bytes left below the limit.
    #[inline]
    pub(super) fn headroom(&self) -> u64 {
        self.budget.limits().memory_bytes_max.saturating_sub(self.accounted_bytes())
    }

    /// Whether free memory is below the reserve plus one segment.
    pub fn is_low_on_memory(&self) -> bool {
        self.headroom() < self.reserve_bytes() + self.dataset.segments.segment_len() as u64
    }

    /// Whether writes must reclaim memory in advance.
    pub(super) fn is_below_reserve(&self) -> bool {
        self.headroom() < self.reserve_bytes()
    }

    /// The low watermark: writes reclaim memory in advance when less than this is free. It exceeds
    /// the evacuation reserve.
    #[inline]
    pub(super) fn reserve_bytes(&self) -> u64 {
        let segment_len = self.dataset.segments.segment_len();
        let evacuation_len = if self.policy.can_evict_all() { 0 } else { segment_len };
        (evacuation_len + segment_len / RESERVE_SHARE) as u64
            + self.dataset.index.footprint.growth_max
    }

    /// Bytes that writes leave free for the survivors of a segment being evacuated: a whole segment
    /// with protected items, otherwise one segment tail.
    pub(super) fn evacuation_reserve_bytes(&self) -> u64 {
        let segment_len = self.dataset.segments.segment_len() as u64;
        if self.policy.can_evict_all() { segment_len / SEGMENT_SHARE as u64 } else { segment_len }
    }

    /// Whether there is enough free memory to copy a segment's non-evictable items out of it.
    pub(super) fn survivors_fit(&self) -> bool {
        let fits =
            self.accounted_bytes() + self.dataset.survivors_bytes() <= self.budget.allowed_bytes();
        self.policy.can_evict_all() || fits && !self.victim.is_stuck()
    }

    /// Rejects keys and values that are too long to be stored at all.
    ///
    /// # Errors
    /// `KeyTooLong`, `ItemTooLong`.
    #[inline]
    pub fn check(&self, key_len: usize, value_len: usize) -> Result<(), EngineError> {
        let key_len_max = self.key_len_max();
        if key_len > key_len_max {
            return Err(EngineError::KeyTooLong { len: key_len, max: key_len_max });
        }
        if value_len > self.inline_len_max() {
            let max = self.value_len_max();
            if value_len > max {
                return Err(EngineError::ItemTooLong { len: value_len, max });
            }
        }
        Ok(())
    }

    /// The length of the longest key that can be stored.
    #[inline]
    pub fn key_len_max(&self) -> usize {
        KEY_LEN_BYTES_MAX.min(self.dataset.segments.segment_len() / SEGMENT_SHARE)
    }

    /// Like `check`, for an item with this type tag: collections have their own limit.
    pub(super) fn check_item(
        &self,
        key_len: usize,
        len: usize,
        tag: u8,
    ) -> Result<(), EngineError> {
        if !Kind::is_collection_tag(tag) {
            return self.check(key_len, len);
        }
        if len > COLLECTION_LEN_BYTES_MAX {
            return Err(EngineError::CollectionTooLong { len, max: COLLECTION_LEN_BYTES_MAX });
        }
        if len > FLAT_LEN_MAX && len > self.out_of_line_len_max() {
            return Err(self.budget.out_of_memory(len as u64));
        }
        self.check(key_len, 0)
    }

    /// The longest value that can ever fit.
    pub(super) fn value_len_max(&self) -> usize {
        self.budget.limits().value_len_max().min(self.out_of_line_len_max())
    }

    /// The maximum out-of-line size of one item.
    fn out_of_line_len_max(&self) -> usize {
        let memory_bytes = self.budget.limits().memory_bytes_max + self.effects.spare_bytes();
        self.value_budget(memory_bytes).saturating_sub(mapping_slack_max() as u64) as usize
    }

    /// How much of a memory limit a single value can use.
    pub(super) fn value_budget(&self, memory_bytes: u64) -> u64 {
        let reserved_bytes = REMAINING_SEGMENTS_MIN * self.dataset.segments.segment_len() as u64;
        memory_bytes.saturating_sub(reserved_bytes + 2 * INDEX_GROWTH_BYTES_MAX)
    }

    /// The longest value that is written inline, until the next [`Engine::maintain`]. Longer ones should be
    /// received as a [`LargeRequest`](crate::LargeRequest).
    #[inline]
    pub fn inline_len_max(&self) -> usize {
        self.budget.inline_len_max(&self.dataset)
    }
}
