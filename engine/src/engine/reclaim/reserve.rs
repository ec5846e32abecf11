//! Reserving memory before a write. After a reservation has succeeded, the write stays within the limit.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::eviction::victim::BEFORE_REJECTION_DEAD_SHARE;
use crate::limits::{RECLAIM_PACE, STEP_BYTES_MAX};
use crate::memory::{Address, LongValue, Queue, RECORD_ALIGN, mapping_slack_max, pages};

/// With protected items, segments are compacted once 1/N of all bytes is dead.
pub(crate) const PROTECTED_DEAD_SHARE: u64 = 16;

/// The memory that a write needs.
#[derive(Clone, Copy, Debug)]
struct Reservation {
    record_len: usize,
    /// Bytes needed out of line.
    mapped_len: u64,
    /// Bytes that must stay free for the survivors of a segment being evacuated.
    survivor_reserve: u64,
}

impl<E: Effects> Engine<E> {
    /// `reserve_inlined`, not inlined, for callers off the hot path.
    #[inline(never)]
    pub(crate) fn reserve(
        &mut self,
        record_len: usize,
        mapped_len: u64,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        self.reserve_inlined(record_len, mapped_len, now_ms)
    }

    /// Reserves memory for a record of `record_len` bytes and `mapped_len` out-of-line bytes. This
    /// may move records and evict items.
    #[inline(always)]
    pub(crate) fn reserve_inlined(
        &mut self,
        record_len: usize,
        mapped_len: u64,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let needed = record_len as u64 + mapped_len;
        if self.headroom() >= self.reserve_bytes() + needed || self.try_grow_limit(needed) {
            // Under an item limit, the queues keep exact insertion order, so new records must not
            // reuse dead ones.
            let exact = self.policy.walks_queues() && self.budget.limits().items_max.is_some();
            self.dataset.segments.set_reuse(!exact);
        } else {
            self.reject_if_over_limit(needed)?;
            self.reject_if_never_fits(mapped_len)?;
            self.reclaim_for(&self.reservation(record_len, mapped_len), now_ms)?;
        }
        if mapped_len > 0 {
            self.reserve_mapping(mapped_len, now_ms)?;
        }
        if self.dataset.segments.can_allocate(record_len) {
            return Ok(());
        }
        self.open_segment(&self.reservation(record_len, mapped_len), now_ms)
    }

    /// The memory for a write that leaves the whole evacuation reserve free.
    #[inline(always)]
    fn reservation(&self, record_len: usize, mapped_len: u64) -> Reservation {
        Reservation { record_len, mapped_len, survivor_reserve: self.evacuation_reserve_bytes() }
    }

    /// Reserves `bytes` for adding elements to the large collection at `at`. This may evict other
    /// items, but not that collection.
    pub(crate) fn reserve_out_of_line(
        &mut self,
        at: Address,
        bytes: u64,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        self.dataset.release_idle(bytes, &mut self.counters);
        if self.headroom() >= self.reserve_bytes() + bytes || self.try_grow_limit(bytes) {
            return Ok(());
        }
        self.reject_if_over_limit(bytes)?;
        self.policy.set_growing_collection(self.dataset.segments.record(at).large_number());
        let result = self.reclaim_for(&self.reservation(RECORD_ALIGN, bytes), now_ms);
        self.policy.set_growing_collection(None);
        result
    }

    /// Reserves memory for a record that grows because its item gets a TTL. Under a `volatile-*`
    /// policy that makes the item evictable, so this may use the evacuation reserve.
    pub(crate) fn reserve_for_expiry(
        &mut self,
        record_len: usize,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let survivor_reserve = self.evacuation_reserve_bytes().min(self.dataset.survivors_bytes());
        let reservation = Reservation { record_len, mapped_len: 0, survivor_reserve };
        let needed = record_len as u64;
        if self.headroom() < self.reserve_bytes() + needed && !self.try_grow_limit(needed) {
            self.reclaim_for(&reservation, now_ms)?;
        }
        match self.dataset.segments.can_allocate(record_len) {
            true => Ok(()),
            false => self.open_segment(&reservation, now_ms),
        }
    }

    /// Reserves memory for a record that is rewritten to add a TTL or a tag, or because it shrank.
    /// When nothing is evictable, such writes are the way to recover, so they may exceed the limit
    /// and are rejected only if the address space is exhausted.
    pub(crate) fn reserve_with_overdraft(
        &mut self,
        record_len: usize,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let is_possible = self.budget.overdraft_bytes() == 0 || self.can_evict_any();
        if is_possible && self.reserve_for_expiry(record_len, now_ms).is_ok() {
            return Ok(());
        }
        self.overdraw(record_len as u64, now_ms);
        self.open_segment_if_needed(record_len)
    }

    /// Lets usage exceed the memory limit (the *overdraft*) by enough for a record of `record_len`
    /// bytes, unless compaction can free that much.
    fn overdraw(&mut self, record_len: u64, now_ms: u64) {
        let before = self.budget.allowed_bytes();
        let growth_max = self.dataset.index.footprint.growth_max;
        if self.accounted_bytes() + record_len + growth_max + self.dataset.survivors_bytes()
            <= before
        {
            return;
        }
        // Compacting a segment temporarily needs extra memory for its survivors.
        let margin = self.reserve_bytes() + record_len;
        self.budget.allow(self.accounted_bytes() + 2 * margin);
        self.victim.retry();
        let dead_min = self.dataset.segments.segment_len() / PROTECTED_DEAD_SHARE as usize;
        let compact = |engine: &mut Self| {
            engine.dataset.large.is_retiring() && engine.free_large_step() > 0
                || engine.walk(STEP_BYTES_MAX, now_ms)
                || !engine.victim.is_active() && engine.victim_search().compact_most_dead(dead_min)
        };
        while self.accounted_bytes() + margin > before && self.step_with_progress(now_ms, compact) {
        }
        let allowed_bytes = before.max(self.accounted_bytes() + margin);
        self.budget.allow(allowed_bytes);
    }

    /// Frees memory for a value of `value_len` bytes ahead of its write, in up to `steps_max`
    /// bounded steps. Returns whether the caller can proceed to the write, either because the value
    /// fits or because more steps would not help. In the second case the write is rejected.
    pub fn prepare_large_write(&mut self, value_len: usize, now_ms: u64, steps_max: usize) -> bool {
        if value_len <= self.inline_len_max() || value_len > self.value_len_max() {
            return true;
        }
        let mapped_len = (pages(value_len) + mapping_slack_max()) as u64;
        if self.try_grow_limit(mapped_len + self.dataset.segments.segment_len() as u64)
            || self.reject_if_never_fits(mapped_len).is_err()
        {
            return true;
        }
        self.victim.retry();
        for _ in 0..steps_max {
            if self.fits_out_of_line(mapped_len) || !self.reclaim_any(now_ms) {
                return true;
            }
        }
        self.fits_out_of_line(mapped_len)
    }

    /// By how many bytes a value of `value_len` bytes would not fit even if everything else were
    /// evicted. Spared items stay, unless the node has no room for both.
    pub fn shortfall_for(&self, value_len: usize) -> u64 {
        if value_len <= self.inline_len_max() || value_len > self.budget.limits().value_len_max() {
            return 0;
        }
        let limit = self.budget.limits().memory_bytes_max;
        let beside = |spared_bytes: u64| {
            let budget = self.value_budget(
                limit.saturating_sub(self.policy.kept_item_bytes(&self.dataset) + spared_bytes),
            );
            ((pages(value_len) + mapping_slack_max()) as u64).saturating_sub(budget)
        };
        match beside(self.spared_bytes()) {
            bytes if bytes == 0 || self.effects.overdraft_bytes_max(limit + bytes) > 0 => bytes,
            _ => beside(0),
        }
    }

    /// Reserves memory that belongs to no item, such as codec contexts. Returns whether that
    /// succeeded.
    pub(crate) fn reserve_overhead(&mut self, bytes: u64, now_ms: u64) -> bool {
        self.try_grow_limit(bytes + self.dataset.segments.segment_len() as u64);
        self.victim.retry();
        while !self.fits_out_of_line(bytes) {
            if !self.reclaim_any(now_ms) {
                return false;
            }
        }
        self.dataset.release_idle(bytes, &mut self.counters);
        true
    }

    /// Makes space for a record of `record_len` bytes, if there is free memory. Returns whether it did.
    pub(super) fn reserve_without_reclaiming(&mut self, record_len: usize) -> bool {
        // What is left below the reserve belongs to writes, unless eviction will replace it.
        (self.can_evict_any() || !self.is_below_reserve())
            && self.fits(&self.reservation(record_len, 0))
            && self.open_segment_if_needed(record_len).is_ok()
    }

    /// The slow path of `reserve`: reclaims memory near the limit.
    #[inline(never)]
    fn reclaim_for(&mut self, reservation: &Reservation, now_ms: u64) -> Result<(), EngineError> {
        self.victim.retry();
        // Freeing data that was already removed is cheaper than scanning a segment.
        let waits = self.dataset.large.is_retiring() || self.dataset.index.is_draining();
        let scan_bytes = (reservation.record_len * RECLAIM_PACE).min(STEP_BYTES_MAX);
        if waits || !self.walk(scan_bytes, now_ms) {
            self.reclaim_step(now_ms);
        }
        // With protected items, dead records may be the only space left.
        self.dataset.segments.set_reuse(!self.policy.can_evict_all());
        if self.fits(reservation) {
            return Ok(());
        }
        self.counters.stalls += 1;
        while !self.fits(reservation) {
            if self.reclaim_any(now_ms) {
                continue;
            }
            let needed = reservation.record_len as u64 + reservation.mapped_len;
            if self.overdraw_for_spared(needed) {
                break;
            }
            if !self.evict_spared(now_ms) {
                return Err(self.budget.out_of_memory(needed));
            }
        }
        Ok(())
    }

    /// Opens a segment for writing. The address space may be exhausted even if memory is not.
    #[inline(never)]
    fn open_segment(&mut self, reservation: &Reservation, now_ms: u64) -> Result<(), EngineError> {
        self.dataset.segments.now_ms = now_ms;
        if self.dataset.segments.open_next(Queue::New) {
            return Ok(());
        }
        self.reclaim_for(reservation, now_ms)?;
        self.open_segment_if_needed(reservation.record_len)
    }

    /// Opens a segment unless the record can be allocated already. It reclaims nothing.
    fn open_segment_if_needed(&mut self, record_len: usize) -> Result<(), EngineError> {
        match self.dataset.segments.can_allocate(record_len)
            || self.dataset.segments.open_next(Queue::New)
        {
            true => Ok(()),
            false => Err(self.budget.out_of_memory(record_len as u64)),
        }
    }

    /// Ensures that one more value can have its own mapping, and releases idle segments to offset
    /// it.
    #[inline(never)]
    fn reserve_mapping(&mut self, mapped_len: u64, now_ms: u64) -> Result<(), EngineError> {
        self.budget.check_mapping(mapped_len)?;
        self.dataset.release_idle(mapped_len, &mut self.counters);
        while self.dataset.large.mappings() >= self.budget.limits().large_values_max {
            // Collections have no mapping, but they may be all that the samples find.
            if !self.evict_large(u64::MAX, |value| matches!(value, LongValue::String(_)), now_ms)
                && !self.evict_large(u64::MAX, |_| true, now_ms)
                && !(self.policy.is_sparing(&self.dataset)
                    && (self.evict_one(now_ms) || self.evict_spared(now_ms)))
            {
                return Err(self.budget.out_of_memory(mapped_len));
            }
        }
        Ok(())
    }

    /// Rejects writes while usage is above a lowered limit and nothing is evictable. Only deletions
    /// can then bring usage down to the limit.
    #[inline(never)]
    pub(crate) fn reject_if_over_limit(&self, needed: u64) -> Result<(), EngineError> {
        match self.can_evict_any() || !self.is_over_limit() {
            true => Ok(()),
            false => Err(self.budget.out_of_memory(needed)),
        }
    }

    /// Rejects a value that would not fit even if everything else were evicted, because other
    /// shards have the memory.
    fn reject_if_never_fits(&self, mapped_len: u64) -> Result<(), EngineError> {
        let budget = self.value_budget(
            self.budget
                .limits()
                .memory_bytes_max
                .saturating_sub(self.policy.kept_item_bytes(&self.dataset)),
        );
        match mapped_len <= budget + mapping_slack_max() as u64 {
            true => Ok(()),
            false => Err(self.budget.out_of_memory(mapped_len)),
        }
    }

    /// Whether nothing is evictable, and memory or the item limit is exhausted. O(1).
    #[inline]
    pub fn is_full(&self) -> bool {
        !self.can_evict_any()
            && (self
                .budget
                .limits()
                .items_max
                .is_some_and(|items_max| self.dataset.index.items() >= items_max)
                || self.is_memory_exhausted())
    }

    /// Whether neither free, spare nor reclaimable memory leaves the reserve for writes.
    fn is_memory_exhausted(&self) -> bool {
        if self.dataset.large.is_retiring() || self.dataset.index.is_draining() {
            return false;
        }
        let totals = self.dataset.segments.totals();
        let too_sparse = totals.charged_bytes() / BEFORE_REJECTION_DEAD_SHARE as u64;
        let reclaimable = totals.dead_bytes().saturating_sub(too_sparse);
        let available =
            self.budget.limits().memory_bytes_max + self.effects.spare_bytes() + reclaimable;
        available <= self.accounted_bytes() + self.reserve_bytes() && !self.can_compress()
    }

    /// Whether `mapped_len` out-of-line bytes fit, together with a record of any length.
    fn fits_out_of_line(&self, mapped_len: u64) -> bool {
        self.fits(&self.reservation(self.dataset.segments.segment_len(), mapped_len))
    }

    /// Whether a write fits within the memory limit without eviction, assuming worst-case index
    /// growth.
    #[inline]
    fn fits(&self, reservation: &Reservation) -> bool {
        let mut growth = self.dataset.index.footprint.growth_max
            + reservation.survivor_reserve
            + reservation.mapped_len;
        if self.dataset.segments.reusable(Queue::New, reservation.record_len).is_none() {
            growth += reservation.record_len as u64;
            if !self.dataset.segments.has_space(Queue::New, reservation.record_len) {
                let tail = self.dataset.segments.open_cost(Queue::New);
                let Some(tail) = tail else { return false };
                growth += tail as u64;
            }
        }
        self.budget.admits(self.accounted_bytes(), growth)
    }
}
