//! Eviction: how a shard stays within its memory limit.
//!
//! 1. Before a write, `reserve` ensures that it fits. With enough free memory, this takes two
//!    comparisons.
//! 2. Near the limit, each write also scans old records, a few times its own length. This frees
//!    memory in advance, so that no write stalls for long at the limit.
//! 3. If the write still does not fit, `reclaim_step` frees memory incrementally, cheapest source
//!    first: removed data that is not yet freed, then the segment being evacuated, then another
//!    segment (`victim.rs`).
//! 4. A segment is evacuated record by record (`walk.rs`). Items that the policy keeps are copied
//!    out; the others are evicted, each with its own effect. Then the segment is freed.
//! 5. If nothing evictable is left, the write is rejected. The work until then is bounded (`progress.rs`).
//!
//! An item is *protected* if it must not be evicted: it has no TTL under a `volatile-*` policy, the
//! policy is `noeviction`, it is in a kept database (`kept.rs`), or it is in a replica slot. While
//! there are replica slots, every policy takes the code paths for protected items, which sample items
//! instead of evacuating whole segments in order.
//!
//! A *spared* item is evicted only after all others, as long as its kind stays within an allowance
//! (`spared.rs`), and not at all while its database is within a reserve (`reserves.rs`).
//!
//! With a dictionary, values are compressed before any item is evicted (`compress.rs`).
//!
//! Items are evicted individually (`items.rs`) under an item limit, or if there are so few that the
//! lowest-scored one can be found exactly. After `reserve` has succeeded, the operation that it was
//! called for stays within the limit.

mod accesses;
mod ages;
mod compaction;
mod compress;
mod estimate;
mod items;
mod kept;
mod policy;
mod progress;
mod queues;
mod reserves;
mod spared;
mod victim;
mod walk;

pub use accesses::Access;
pub(crate) use accesses::Accesses;
pub(crate) use ages::AgeWalk;
pub(crate) use compaction::CompactionDelay;
pub use estimate::EvictionEstimate;
pub(crate) use items::Pool;
pub use policy::Policy;
pub(crate) use policy::PolicyState;
pub(crate) use progress::FruitlessWork;
pub(crate) use reserves::Reserves;
pub(crate) use spared::Allowance;
pub use spared::{JOB_DATA_SHARE, JobUsage};
pub(crate) use victim::Victim;

use crate::change::Effects;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::eviction::victim::SurvivalRule;
use crate::index::Directory;
use crate::limits::{RECLAIM_PACE, RESERVE_SHARE, SEGMENT_SHARE, STEP_BYTES_MAX};
use crate::memory::{
    Address, LongValue, Queue, RECORD_ALIGN, RECORD_OVERHEAD_MAX, Record, Renumbered, State,
    mapping_slack_max, pages,
};
use crate::stats::Work;

/// With protected items, segments are compacted once 1/N of all bytes is dead.
const PROTECTED_DEAD_SHARE: u64 = 16;
/// A segment of which 1/N is dead is compacted before any individual item is evicted.
const BEFORE_EVICTION_DEAD_SHARE: usize = 64;
/// A segment of which 1/N is dead is compacted before a write is rejected.
const BEFORE_REJECTION_DEAD_SHARE: usize = 256;
/// Entries removed from the table of large values per freeing step, so that the table shrinks
/// faster than it empties.
const TABLE_SHRINK_ENTRIES_PER_STEP: usize = 4;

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
            let exact = self.policy.walks_queues() && self.limits.items_max.is_some();
            self.segments.set_reuse(!exact);
        } else {
            self.reject_if_over_limit(needed)?;
            self.reject_if_never_fits(mapped_len)?;
            self.reclaim_for(&self.reservation(record_len, mapped_len), now_ms)?;
        }
        if mapped_len > 0 {
            self.reserve_mapping(mapped_len, now_ms)?;
        }
        if self.segments.can_allocate(record_len) {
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
        self.release_idle(bytes);
        if self.headroom() >= self.reserve_bytes() + bytes || self.try_grow_limit(bytes) {
            return Ok(());
        }
        self.reject_if_over_limit(bytes)?;
        self.policy.growing_collection = self.segments.record(at).large_number();
        let result = self.reclaim_for(&self.reservation(RECORD_ALIGN, bytes), now_ms);
        self.policy.growing_collection = None;
        result
    }

    /// Whether nothing is left to evict but the collection that the current write is adding to.
    #[inline]
    fn only_growing_collection_left(&self) -> bool {
        self.policy.growing_collection.is_some()
            && self.index.count(self.policy.skipped_physical_dbs(), Directory::len) <= 1
    }

    /// Estimates the lowest memory limit that avoids evicting a busy collection (a large one
    /// modified in the last few seconds). `None` if there is no such collection.
    #[inline]
    pub fn limit_for_busy_collections(&self, now_ms: u64) -> Option<u64> {
        let busy_bytes = self.large.busy_bytes(now_ms);
        if busy_bytes == 0 {
            return None;
        }
        let others = self.segments.totals().charged_bytes() + self.large.bytes() - busy_bytes;
        // A busy collection may be job data too, which must not be subtracted twice.
        let twice = if self.spared_items().1 > 0 { busy_bytes.min(self.job_bytes()) } else { 0 };
        let freed = self.evictable_part(others + twice);
        Some((self.accounted_bytes() + self.reserve_bytes()).saturating_sub(freed))
    }

    /// Rejects values of more than `bytes`, as if they exceeded the memory limit.
    pub fn limit_large_values(&mut self, bytes: u64) {
        self.mapping_bytes_max = bytes;
    }

    /// Sets whether `maintain` defers eviction, because the memory limit is about to rise.
    pub fn defer_eviction(&mut self, is_deferred: bool) {
        self.victim.is_deferred = is_deferred;
    }

    /// Reserves memory for a record that grows because its item gets a TTL. Under a `volatile-*`
    /// policy that makes the item evictable, so this may use the evacuation reserve.
    pub(crate) fn reserve_for_expiry(
        &mut self,
        record_len: usize,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let survivor_reserve = self.evacuation_reserve_bytes().min(self.survivors_bytes());
        let reservation = Reservation { record_len, mapped_len: 0, survivor_reserve };
        let needed = record_len as u64;
        if self.headroom() < self.reserve_bytes() + needed && !self.try_grow_limit(needed) {
            self.reclaim_for(&reservation, now_ms)?;
        }
        match self.segments.can_allocate(record_len) {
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
        let is_possible = self.overdraft == 0 || self.can_evict_any();
        if is_possible && self.reserve_for_expiry(record_len, now_ms).is_ok() {
            return Ok(());
        }
        self.overdraw(record_len as u64, now_ms);
        self.open_segment_if_needed(record_len)
    }

    /// Lets usage exceed the memory limit (the *overdraft*) by enough for a record of `record_len`
    /// bytes, unless compaction can free that much.
    fn overdraw(&mut self, record_len: u64, now_ms: u64) {
        let before = self.allowed_bytes();
        let growth_max = self.index.footprint.growth_max;
        if self.accounted_bytes() + record_len + growth_max + self.survivors_bytes() <= before {
            return;
        }
        // Compacting a segment temporarily needs extra memory for its survivors.
        let margin = self.reserve_bytes() + record_len;
        self.overdraft = (self.accounted_bytes() + 2 * margin).saturating_sub(self.ceiling);
        self.victim.is_stuck = false;
        let dead_min = self.segments.segment_len() / PROTECTED_DEAD_SHARE as usize;
        let compact = |engine: &mut Self| {
            engine.large.is_retiring() && engine.free_large_step() > 0
                || engine.walk(STEP_BYTES_MAX, now_ms)
                || !engine.victim.is_active() && engine.compact_most_dead(dead_min)
        };
        while self.accounted_bytes() + margin > before && self.step_with_progress(now_ms, compact) {
        }
        let allowed_bytes = before.max(self.accounted_bytes() + margin);
        self.overdraft = allowed_bytes.saturating_sub(self.ceiling);
    }

    /// Lowers the amount by which usage may exceed the memory limit, as memory is freed.
    pub(crate) fn lower_overdraft(&mut self) {
        let needed = self.accounted_bytes() + self.reserve_bytes();
        self.overdraft = self.overdraft.min(needed.saturating_sub(self.ceiling));
    }

    /// The current upper bound on accounted memory.
    #[inline]
    pub(crate) fn allowed_bytes(&self) -> u64 {
        self.ceiling + self.overdraft
    }

    /// Tries to raise the limit with the node's spare memory, before anything is evicted or
    /// rejected. Returns whether `needed` bytes now fit without reclaiming.
    #[inline]
    pub(crate) fn try_grow_limit(&mut self, needed: u64) -> bool {
        self.effects.spare_bytes() > 0 && self.grow_limit(needed)
    }

    #[inline(never)]
    fn grow_limit(&mut self, needed: u64) -> bool {
        let required_limit = self.accounted_bytes() + self.reserve_bytes() + needed;
        let limit = self.limits.memory_bytes_max;
        if let Some(shortfall) = required_limit.checked_sub(limit) {
            let growth_max = self.address_space_bytes.saturating_sub(limit);
            self.limits.memory_bytes_max += self.effects.take_spare(shortfall, growth_max);
            self.ceiling = self.ceiling.max(self.limits.memory_bytes_max);
        }
        required_limit <= self.limits.memory_bytes_max
    }

    /// Frees memory for a value of `value_len` bytes ahead of its write, in up to `steps_max`
    /// bounded steps. Returns whether the caller can proceed to the write, either because the value
    /// fits or because more steps would not help. In the second case the write is rejected.
    pub fn prepare_large_write(&mut self, value_len: usize, now_ms: u64, steps_max: usize) -> bool {
        if value_len <= self.inline_len_max() || value_len > self.value_len_max() {
            return true;
        }
        let mapped_len = (pages(value_len) + mapping_slack_max()) as u64;
        if self.try_grow_limit(mapped_len + self.segments.segment_len() as u64)
            || self.reject_if_never_fits(mapped_len).is_err()
        {
            return true;
        }
        self.victim.is_stuck = false;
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
        if value_len <= self.inline_len_max() || value_len > self.limits.value_len_max() {
            return 0;
        }
        let limit = self.limits.memory_bytes_max;
        let beside = |spared_bytes: u64| {
            let budget =
                self.value_budget(limit.saturating_sub(self.kept_item_bytes() + spared_bytes));
            ((pages(value_len) + mapping_slack_max()) as u64).saturating_sub(budget)
        };
        match beside(self.spared_bytes()) {
            bytes if bytes == 0 || self.effects.overdraft_bytes_max(limit + bytes) > 0 => bytes,
            _ => beside(0),
        }
    }

    /// Evicts in up to `steps_max` bounded steps until the memory limit could be lowered by
    /// `bytes`. Returns by how much it can be lowered now without further eviction.
    pub fn free_for_other_shards(&mut self, bytes: u64, now_ms: u64, steps_max: usize) -> u64 {
        self.victim.is_stuck = false;
        for _ in 0..steps_max {
            if self.unneeded_bytes() >= bytes || !self.reclaim_any(now_ms) {
                break;
            }
        }
        self.unneeded_bytes().min(bytes)
    }

    /// Free memory that this shard could give to other shards without having to evict.
    fn unneeded_bytes(&self) -> u64 {
        let needed = self.reserve_bytes() + self.segments.segment_len() as u64;
        self.headroom().saturating_sub(needed)
    }

    /// Reserves memory that belongs to no item, such as codec contexts. Returns whether that
    /// succeeded.
    pub(crate) fn reserve_overhead(&mut self, bytes: u64, now_ms: u64) -> bool {
        self.try_grow_limit(bytes + self.segments.segment_len() as u64);
        self.victim.is_stuck = false;
        while !self.fits_out_of_line(bytes) {
            if !self.reclaim_any(now_ms) {
                return false;
            }
        }
        self.release_idle(bytes);
        true
    }

    /// Frees about `bytes` after usage or the reserve has risen by that much, unless they are free.
    /// Survivors may exceed the limit meanwhile, since the reserve for them is gone.
    pub(crate) fn make_up_for(&mut self, bytes: u64, now_ms: u64) {
        let overdraft = self.overdraft;
        let target = self.accounted_bytes().saturating_sub(bytes);
        self.try_grow_limit(0);
        self.overdraft += bytes + self.reserve_bytes();
        self.victim.is_stuck = false;
        while self.is_below_reserve()
            && self.accounted_bytes() > target
            && self.reclaim_step(now_ms)
        {}
        self.overdraft = overdraft.max(self.accounted_bytes().saturating_sub(self.ceiling));
    }

    /// Makes space for a record of `record_len` bytes, if there is free memory. Returns whether it did.
    fn reserve_without_reclaiming(&mut self, record_len: usize) -> bool {
        // What is left below the reserve belongs to writes, unless eviction will replace it.
        (self.can_evict_any() || !self.is_below_reserve())
            && self.fits(&self.reservation(record_len, 0))
            && self.open_segment_if_needed(record_len).is_ok()
    }

    /// Reclaims memory until usage is within the limit. Even a removal can exceed it: it may shrink
    /// a table, and the gap that this leaves in the index stays accounted for a while.
    #[inline]
    pub(crate) fn enforce_limit(&mut self, now_ms: u64) {
        while self.accounted_bytes() > self.allowed_bytes()
            && (self.try_grow_limit(0) || self.reclaim_step(now_ms))
        {}
    }

    /// The slow path of `reserve`: reclaims memory near the limit.
    #[inline(never)]
    fn reclaim_for(&mut self, reservation: &Reservation, now_ms: u64) -> Result<(), EngineError> {
        self.victim.is_stuck = false;
        // Freeing data that was already removed is cheaper than scanning a segment.
        let waits = self.large.is_retiring() || self.index.is_draining();
        let scan_bytes = (reservation.record_len * RECLAIM_PACE).min(STEP_BYTES_MAX);
        if waits || !self.walk(scan_bytes, now_ms) {
            self.reclaim_step(now_ms);
        }
        // With protected items, dead records may be the only space left.
        self.segments.set_reuse(!self.policy.can_evict_all());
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
                return Err(self.out_of_memory(needed));
            }
        }
        Ok(())
    }

    /// Opens a segment for writing. The address space may be exhausted even if memory is not.
    #[inline(never)]
    fn open_segment(&mut self, reservation: &Reservation, now_ms: u64) -> Result<(), EngineError> {
        self.segments.now_ms = now_ms;
        if self.segments.open_next(Queue::New) {
            return Ok(());
        }
        self.reclaim_for(reservation, now_ms)?;
        self.open_segment_if_needed(reservation.record_len)
    }

    /// Opens a segment unless the record can be allocated already. It reclaims nothing.
    fn open_segment_if_needed(&mut self, record_len: usize) -> Result<(), EngineError> {
        match self.segments.can_allocate(record_len) || self.segments.open_next(Queue::New) {
            true => Ok(()),
            false => Err(self.out_of_memory(record_len as u64)),
        }
    }

    /// Ensures that one more value can have its own mapping, and releases idle segments to offset
    /// it.
    #[inline(never)]
    fn reserve_mapping(&mut self, mapped_len: u64, now_ms: u64) -> Result<(), EngineError> {
        if mapped_len > self.mapping_bytes_max {
            let limit = self.mapping_bytes_max;
            return Err(EngineError::OutOfMemory { needed: mapped_len, limit });
        }
        self.release_idle(mapped_len);
        while self.large.mappings() >= self.limits.large_values_max {
            // Collections have no mapping, but they may be all that the samples find.
            if !self.evict_large(u64::MAX, |value| matches!(value, LongValue::String(_)), now_ms)
                && !self.evict_large(u64::MAX, |_| true, now_ms)
                && !(self.is_sparing() && (self.evict_one(now_ms) || self.evict_spared(now_ms)))
            {
                return Err(self.out_of_memory(mapped_len));
            }
        }
        Ok(())
    }

    /// Returns about `bytes` of empty but still resident segments to the operating system.
    fn release_idle(&mut self, bytes: u64) {
        let mut left = bytes as usize;
        while left > 0 && self.segments.is_releasing() {
            left = left.saturating_sub(self.release_step().max(1));
        }
    }

    /// Rejects writes while usage is above a lowered limit and nothing is evictable. Only deletions
    /// can then bring usage down to the limit.
    #[inline(never)]
    pub(crate) fn reject_if_over_limit(&self, needed: u64) -> Result<(), EngineError> {
        match self.can_evict_any() || !self.is_over_limit() {
            true => Ok(()),
            false => Err(self.out_of_memory(needed)),
        }
    }

    /// Rejects a value that would not fit even if everything else were evicted, because other
    /// shards have the memory.
    fn reject_if_never_fits(&self, mapped_len: u64) -> Result<(), EngineError> {
        let budget =
            self.value_budget(self.limits.memory_bytes_max.saturating_sub(self.kept_item_bytes()));
        match mapped_len <= budget + mapping_slack_max() as u64 {
            true => Ok(()),
            false => Err(self.out_of_memory(mapped_len)),
        }
    }

    pub(crate) fn out_of_memory(&self, needed: u64) -> EngineError {
        EngineError::OutOfMemory { needed, limit: self.limits.memory_bytes_max }
    }

    /// Whether nothing is evictable, and memory or the item limit is exhausted. O(1).
    #[inline]
    pub fn is_full(&self) -> bool {
        !self.can_evict_any()
            && (self.limits.items_max.is_some_and(|items_max| self.index.items() >= items_max)
                || self.is_memory_exhausted())
    }

    /// Whether neither free, spare nor reclaimable memory leaves the reserve for writes.
    fn is_memory_exhausted(&self) -> bool {
        if self.large.is_retiring() || self.index.is_draining() {
            return false;
        }
        let totals = self.segments.totals();
        let too_sparse = totals.charged_bytes() / BEFORE_REJECTION_DEAD_SHARE as u64;
        let reclaimable = totals.dead_bytes().saturating_sub(too_sparse);
        let available = self.limits.memory_bytes_max + self.effects.spare_bytes() + reclaimable;
        available <= self.accounted_bytes() + self.reserve_bytes() && !self.can_compress()
    }

    /// Whether any item may be evicted.
    pub fn can_evict_any(&self) -> bool {
        self.policy.can_evict_all() || self.evictable_items() > 0
    }

    /// Whether the item may be evicted: the policy allows it, and it is not in a replica slot.
    pub(super) fn can_evict(&self, at: Address, record: Record<'_>) -> bool {
        let is_replica =
            || self.index.is_replica(self.slot_at(at, record.shape().physical_db(), record.key()));
        self.policy.can_evict(record) && !(self.policy.has_replica_slots && is_replica())
    }

    /// Whether `mapped_len` out-of-line bytes fit, together with a record of any length.
    fn fits_out_of_line(&self, mapped_len: u64) -> bool {
        self.fits(&self.reservation(self.segments.segment_len(), mapped_len))
    }

    /// Whether a write fits within the memory limit without eviction, assuming worst-case index
    /// growth.
    #[inline]
    fn fits(&self, reservation: &Reservation) -> bool {
        let mut growth =
            self.index.footprint.growth_max + reservation.survivor_reserve + reservation.mapped_len;
        if self.segments.reusable(Queue::New, reservation.record_len).is_none() {
            growth += reservation.record_len as u64;
            if !self.segments.has_space(Queue::New, reservation.record_len) {
                let tail = self.segments.open_cost(Queue::New);
                let Some(tail) = tail else { return false };
                growth += tail as u64;
            }
        }
        // Once usage is down to a lowered limit, writes must respect it.
        let used_bytes = self.accounted_bytes();
        let limit = self.limits.memory_bytes_max;
        used_bytes + growth <= if used_bytes > limit { self.ceiling } else { limit }
    }

    /// Whether the worst-case growth of the index and the timing wheel in one write fits within the
    /// memory limit.
    #[inline]
    pub(crate) fn has_margin(&self) -> bool {
        self.accounted_bytes() + self.index.footprint.growth_max <= self.allowed_bytes()
    }

    /// Whether usage is above the limit, because the limit was lowered.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.accounted_bytes() > self.limits.memory_bytes_max
    }

    /// Bytes of all items, without the index.
    pub fn stored_bytes(&self) -> u64 {
        self.segments.totals().live_bytes + self.large.stored_bytes()
    }

    /// Bytes left below the limit.
    #[inline]
    fn headroom(&self) -> u64 {
        self.limits.memory_bytes_max.saturating_sub(self.accounted_bytes())
    }

    /// Whether free memory is below the reserve plus one segment.
    pub fn is_low_on_memory(&self) -> bool {
        self.headroom() < self.reserve_bytes() + self.segments.segment_len() as u64
    }

    /// Whether writes must reclaim memory in advance.
    pub(crate) fn is_below_reserve(&self) -> bool {
        self.headroom() < self.reserve_bytes()
    }

    /// The low watermark: writes reclaim memory in advance when less than this is free. It exceeds
    /// the evacuation reserve.
    #[inline]
    pub(crate) fn reserve_bytes(&self) -> u64 {
        let segment_len = self.segments.segment_len();
        let evacuation_len = if self.policy.can_evict_all() { 0 } else { segment_len };
        (evacuation_len + segment_len / RESERVE_SHARE) as u64 + self.index.footprint.growth_max
    }

    /// Bytes that writes leave free for the survivors of a segment being evacuated: a whole segment
    /// with protected items, otherwise one segment tail.
    fn evacuation_reserve_bytes(&self) -> u64 {
        let segment_len = self.segments.segment_len() as u64;
        if self.policy.can_evict_all() { segment_len / SEGMENT_SHARE as u64 } else { segment_len }
    }

    /// Extra bytes that an evacuation may need temporarily: the longest record and the unused tail
    /// of another segment.
    fn survivors_bytes(&self) -> u64 {
        let longest = 2 * self.segments.segment_len() / SEGMENT_SHARE + RECORD_OVERHEAD_MAX;
        2 * longest as u64
    }

    /// Takes one bounded step to reduce memory usage. Returns whether there was work to do.
    pub(crate) fn reclaim_step(&mut self, now_ms: u64) -> bool {
        self.step_with_progress(now_ms, |engine| engine.reclaim_cheapest(now_ms))
    }

    fn reclaim_cheapest(&mut self, now_ms: u64) -> bool {
        if self.large.is_retiring() {
            return self.free_large_step() > 0;
        }
        if self.index.is_draining() {
            self.drain_step();
            return true;
        }
        if self.compact_index_step() || self.walk(STEP_BYTES_MAX, now_ms) {
            return true;
        }
        self.review_sparing(now_ms);
        match self.is_sparing() {
            true => self.reclaim_beside_spared(now_ms),
            false => self.reclaim_by_policy(now_ms),
        }
    }

    /// Evicts an item, or chooses a segment to evacuate. Returns whether it did.
    fn reclaim_by_policy(&mut self, now_ms: u64) -> bool {
        if !self.policy.can_evict_all() {
            return self.reclaim_with_protected(now_ms);
        }
        if self.only_growing_collection_left() {
            return self.compact_any();
        }
        if !self.policy.walks_queues() {
            let segment_len = self.segments.segment_len() as u64;
            let evicted = if self.are_segments_coarse() {
                self.reclaim_by_item(now_ms)
            } else if self.is_small_dataset() {
                // Evict the lowest-scored item first, and compact its segment later.
                let is_wasteful = self.segments.totals().dead_bytes() > 2 * segment_len;
                is_wasteful && self.compact_most_dead(1) || self.evict_one(now_ms)
            } else {
                self.evict_cold_large(now_ms)
                    || self.choose_victim()
                    || self.evict_large(u64::MAX, |_| true, now_ms)
            };
            if evicted {
                return true;
            }
        }
        !self.is_sparing() && self.seal_last()
    }

    /// `reclaim_step` for when some items must not be evicted (`volatile-*`, `noeviction`, kept
    /// databases, replica slots). Tries compaction first, then evicting from a whole segment, then
    /// evicting one item.
    fn reclaim_with_protected(&mut self, now_ms: u64) -> bool {
        let segment_len = self.segments.segment_len();
        let totals = self.segments.totals();
        let dead_max = (2 * segment_len as u64).max(totals.charged_bytes() / PROTECTED_DEAD_SHARE);
        if totals.dead_bytes() > dead_max
            && self.compact_most_dead(segment_len / PROTECTED_DEAD_SHARE as usize)
        {
            return true;
        }
        self.can_evict_any()
            && (!self.is_small_dataset() && !self.are_segments_coarse() && self.choose_victim()
                || self.compact_most_dead(segment_len / BEFORE_EVICTION_DEAD_SHARE)
                || self.evict_one(now_ms))
    }

    /// `reclaim_step`, then the last resorts. Returns whether any found something to do.
    fn reclaim_any(&mut self, now_ms: u64) -> bool {
        self.step_with_progress(now_ms, |engine| {
            engine.reclaim_cheapest(now_ms)
                || engine.train_now(now_ms)
                || engine.start_compressing()
                || engine.reclaim_last_resort()
        })
    }

    /// The last resort before a write is rejected because all remaining items are protected.
    pub(crate) fn reclaim_last_resort(&mut self) -> bool {
        !self.policy.can_evict_all() && self.compact_any()
    }

    /// Starts to compact any segment that would free even a little memory.
    fn compact_any(&mut self) -> bool {
        let dead_min = self.segments.segment_len() / BEFORE_REJECTION_DEAD_SHARE;
        self.compact_most_dead(dead_min) || self.compact_unsealed(dead_min)
    }

    /// Closes a segment that is still being written and starts to evict its items. Used when no
    /// full segment is left to evict from. Returns whether there was one.
    fn seal_last(&mut self) -> bool {
        let mut queues = Queue::ALL.into_iter().rev();
        let sealed = queues.find_map(|queue| self.segments.seal(queue));
        let Some(number) = sealed else { return false };
        if self.segments.segment(number).state == State::Sealed {
            self.evacuate(number, SurvivalRule::EvictUpTo(u64::MAX));
        }
        true
    }

    /// One bounded step of lazy freeing after a flush: frees the detached index tables and the
    /// records that they point to.
    pub(crate) fn drain_step(&mut self) {
        let mut entries = Vec::new();
        let work = self.index.drain(|entry, serial| entries.push((entry.address(), serial)));
        for (at, serial) in entries {
            let (number, _) = self.segments.locate(at);
            let shape = self.segments.record(at).shape();
            // The segment was reused and contains other records now. The old ones were discarded
            // when it was evacuated.
            if self.segments.segment(number).serial > serial || shape.is_dead() {
                continue;
            }
            self.release_flushed(at);
            self.segments.free_record(at);
        }
        self.counters.longest_step.record_max(work);
    }

    /// One bounded step of lazy freeing of deleted or overwritten large values. Returns the bytes
    /// freed.
    pub(crate) fn free_large_step(&mut self) -> usize {
        let bytes = self.large.free_step();
        for _ in 0..TABLE_SHRINK_ENTRIES_PER_STEP {
            if let Some(Renumbered { old, new, at }) = self.large.shrink_table() {
                self.segments.record_mut(at).set_large_number(new);
                self.policy.growing_collection =
                    self.policy.growing_collection.map(|it| if it == old { new } else { it });
            }
        }
        self.counters.longest_step.record_max(Work { bytes, ..Work::default() });
        bytes
    }

    /// Returns pages of empty segments to the operating system, in one bounded step. Returns the
    /// number of bytes.
    pub(crate) fn release_step(&mut self) -> usize {
        let bytes = self.segments.release_step();
        self.counters.longest_step.record_max(Work { bytes, ..Work::default() });
        bytes
    }
}
