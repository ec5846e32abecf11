//! Eviction: how a shard stays within its memory limit.
//!
//! 1. Before a write, `reserve` ensures that it fits. With enough free memory, this takes two
//!    comparisons.
//! 2. Near the limit, each write also scans old records, a few times its own length. This frees
//!    memory in advance, so that no write stalls for long at the limit.
//! 3. If the write still does not fit, `reclaim_step` frees memory incrementally, cheapest source
//!    first: removed data that is not yet freed, then the segment being evacuated, then another
//!    segment (`eviction/victim.rs`).
//! 4. A segment is evacuated record by record (`walk.rs`). Items that the policy keeps are copied
//!    out; the others are evicted, each with its own effect. Then the segment is freed.
//! 5. If nothing evictable is left, the write is rejected. The work until then is bounded
//!    (`eviction/progress.rs`).
//!
//! An item is *protected* if it must not be evicted: it has no TTL under a `volatile-*` policy, the
//! policy is `noeviction`, it is in a kept database (`engine/kept.rs`), or it is in a replica slot. While
//! there are replica slots, every policy takes the code paths for protected items, which sample items
//! instead of evacuating whole segments in order.
//!
//! A *spared* item is evicted only after all others, as long as its kind stays within an allowance
//! (`eviction/spared.rs`), and not at all while its database is within a reserve (`eviction/reserves.rs`).
//!
//! With a dictionary, values are compressed before any item is evicted (`compress.rs`).
//!
//! Items are evicted individually (`items.rs`) under an item limit, or if there are so few that the
//! lowest-scored one can be found exactly. After `reserve` has succeeded, the operation that it was
//! called for stays within the limit.

mod compaction;
mod compress;
mod dictionaries;
mod items;
mod reserve;
mod spared;
mod walk;

use crate::effect::Effects;
use crate::engine::Engine;
use crate::engine::reclaim::reserve::PROTECTED_DEAD_SHARE;
use crate::limits::STEP_BYTES_MAX;
use crate::memory::Renumbered;
use crate::stats::Work;

/// A segment of which 1/N is dead is compacted before any individual item is evicted.
const BEFORE_EVICTION_DEAD_SHARE: usize = 64;
/// Entries removed from the table of large values per freeing step, so that the table shrinks
/// faster than it empties.
const TABLE_SHRINK_ENTRIES_PER_STEP: usize = 4;

impl<E: Effects> Engine<E> {
    /// Evicts in up to `steps_max` bounded steps until the memory limit could be lowered by
    /// `bytes`. Returns by how much it can be lowered now without further eviction.
    pub fn free_for_other_shards(&mut self, bytes: u64, now_ms: u64, steps_max: usize) -> u64 {
        self.victim.retry();
        for _ in 0..steps_max {
            if self.unneeded_bytes() >= bytes || !self.reclaim_any(now_ms) {
                break;
            }
        }
        self.unneeded_bytes().min(bytes)
    }

    /// Frees about `bytes` after usage or the reserve has risen by that much, unless they are free.
    /// Survivors may exceed the limit meanwhile, since the reserve for them is gone.
    pub(super) fn make_up_for(&mut self, bytes: u64, now_ms: u64) {
        let overdraft = self.budget.overdraft_bytes();
        let target = self.accounted_bytes().saturating_sub(bytes);
        self.try_grow_limit(0);
        self.budget.add_overdraft(bytes + self.reserve_bytes());
        self.victim.retry();
        while self.is_below_reserve()
            && self.accounted_bytes() > target
            && self.reclaim_step(now_ms)
        {}
        self.budget.restore_overdraft(overdraft, self.accounted_bytes());
    }

    /// Reclaims memory until usage is within the limit. Even a removal can exceed it: it may shrink
    /// a table, and the gap that this leaves in the index stays accounted for a while.
    #[inline]
    pub(super) fn enforce_limit(&mut self, now_ms: u64) {
        while self.accounted_bytes() > self.budget.allowed_bytes()
            && (self.try_grow_limit(0) || self.reclaim_step(now_ms))
        {}
    }

    /// Takes one bounded step to reduce memory usage. Returns whether there was work to do.
    pub(super) fn reclaim_step(&mut self, now_ms: u64) -> bool {
        self.step_with_progress(now_ms, |engine| engine.reclaim_cheapest(now_ms))
    }

    fn reclaim_cheapest(&mut self, now_ms: u64) -> bool {
        if self.dataset.large.is_retiring() {
            return self.free_large_step() > 0;
        }
        if self.dataset.index.is_draining() {
            self.dataset.drain_step(&mut self.counters);
            return true;
        }
        if self.dataset.compact_index_step(&mut self.counters) || self.walk(STEP_BYTES_MAX, now_ms)
        {
            return true;
        }
        self.review_sparing(now_ms);
        match self.policy.is_sparing(&self.dataset) {
            true => self.reclaim_beside_spared(now_ms),
            false => self.reclaim_by_policy(now_ms),
        }
    }

    /// Evicts an item, or chooses a segment to evacuate. Returns whether it did.
    fn reclaim_by_policy(&mut self, now_ms: u64) -> bool {
        if !self.policy.can_evict_all() {
            return self.reclaim_with_protected(now_ms);
        }
        if self.policy.only_growing_collection_left(&self.dataset) {
            return self.victim_search().compact_any();
        }
        if !self.policy.walks_queues() {
            let segment_len = self.dataset.segments.segment_len() as u64;
            let evicted = if self.dataset.are_segments_coarse() {
                self.reclaim_by_item(now_ms)
            } else if self.policy.is_small_dataset(&self.dataset) {
                // Evict the lowest-scored item first, and compact its segment later.
                let is_wasteful = self.dataset.segments.totals().dead_bytes() > 2 * segment_len;
                is_wasteful && self.victim_search().compact_most_dead(1) || self.evict_one(now_ms)
            } else {
                self.evict_cold_large(now_ms)
                    || self.victim_search().choose_victim()
                    || self.evict_large(u64::MAX, |_| true, now_ms)
            };
            if evicted {
                return true;
            }
        }
        !self.policy.is_sparing(&self.dataset) && self.victim_search().seal_last()
    }

    /// `reclaim_step` for when some items must not be evicted (`volatile-*`, `noeviction`, kept
    /// databases, replica slots). Tries compaction first, then evicting from a whole segment, then
    /// evicting one item.
    fn reclaim_with_protected(&mut self, now_ms: u64) -> bool {
        let segment_len = self.dataset.segments.segment_len();
        let totals = self.dataset.segments.totals();
        let dead_max = (2 * segment_len as u64).max(totals.charged_bytes() / PROTECTED_DEAD_SHARE);
        if totals.dead_bytes() > dead_max
            && self.victim_search().compact_most_dead(segment_len / PROTECTED_DEAD_SHARE as usize)
        {
            return true;
        }
        self.can_evict_any()
            && (!self.policy.is_small_dataset(&self.dataset)
                && !self.dataset.are_segments_coarse()
                && self.victim_search().choose_victim()
                || self.victim_search().compact_most_dead(segment_len / BEFORE_EVICTION_DEAD_SHARE)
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
    pub(super) fn reclaim_last_resort(&mut self) -> bool {
        !self.policy.can_evict_all() && self.victim_search().compact_any()
    }

    /// One bounded step of lazy freeing of deleted or overwritten large values. Returns the bytes
    /// freed.
    pub(super) fn free_large_step(&mut self) -> usize {
        let bytes = self.dataset.large.free_step();
        for _ in 0..TABLE_SHRINK_ENTRIES_PER_STEP {
            if let Some(Renumbered { old, new, at }) = self.dataset.large.shrink_table() {
                self.dataset.segments.record_mut(at).set_large_number(new);
                self.policy.on_renumbered(old, new);
            }
        }
        self.counters.record_step(Work { bytes, ..Work::default() });
        bytes
    }

    /// Runs a `step` that returns whether it had work to do. After too much work without a result, it
    /// evicts any item that may be evicted, and returns false if there is none.
    fn step_with_progress(&mut self, now_ms: u64, step: impl FnOnce(&mut Self) -> bool) -> bool {
        let items = self.dataset.index.items();
        let bytes_before_all =
            self.accounted_bytes().saturating_sub(self.victim.fruitless().growth_bytes());
        let copied_bytes = self.counters.copied_bytes;
        // Freeing what was removed has an end, although not each of its steps returns memory.
        let is_freeing = self.dataset.large.is_retiring() || self.dataset.index.is_draining();
        self.counters.reclaim_steps += 1;
        if !step(self) {
            return false;
        }
        if is_freeing
            || self.dataset.index.items() < items
            || self.accounted_bytes() < bytes_before_all
        {
            self.victim.note_progress();
            return true;
        }
        let segment_len = self.dataset.segments.segment_len() as u64;
        let step_bytes = self.counters.copied_bytes - copied_bytes;
        let growth_bytes = self.accounted_bytes() - bytes_before_all;
        self.victim.note_fruitless(step_bytes, growth_bytes, segment_len)
            || self.force_eviction(now_ms)
    }

    #[cold]
    fn force_eviction(&mut self, now_ms: u64) -> bool {
        self.victim.note_progress();
        let items = self.dataset.index.items();
        let has_evicted = self.evict_one(now_ms) || self.evict_lowest_of_all(now_ms);
        assert!(!has_evicted || self.dataset.index.items() < items, "an eviction removes an item");
        if !has_evicted {
            self.victim.abort_evacuation(true, &mut self.dataset);
        }
        has_evicted
    }
}
