//! Background maintenance, done incrementally on every turn.
//!
//! Each step is bounded by `STEP_ITEMS_MAX` and `STEP_BYTES_MAX`. `Stats::longest_step` reports the
//! most work that one step did.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::stats::Progress;

/// Items evicted per step after the item limit was lowered.
const EVICTIONS_PER_STEP: usize = 8;
/// New huge pages are disabled while they could push resident memory 1/N above the limit.
const REFILL_SHARE: u64 = 32;

impl<E: Effects> Engine<E> {
    /// Does up to `steps_max` bounded steps of the work that is due.
    pub fn maintain(&mut self, now_ms: u64, steps_max: usize) -> Progress {
        self.policy.advance(now_ms);
        self.dataset.segments.now_ms = now_ms;
        self.maintain_sparing(now_ms);
        self.sampling.check_big_keys(now_ms, &self.dataset);
        self.sampling.maintain_reuse_tracker(now_ms, &self.dataset, &self.counters);
        self.bound_idle_memory();
        if self.dataset.large.count() > 0 {
            self.budget.update_inline_len_limit(&self.dataset);
        }
        self.victim.retry();
        let mut more = true;
        for _ in 0..steps_max {
            more = self.maintain_step(now_ms);
            self.enforce_limit(now_ms);
            if !more {
                break;
            }
        }
        let due_ms = [self.expiry.next_due_ms(), self.victim.compaction_due_ms(now_ms)];
        Progress { more, next_due_ms: due_ms.into_iter().flatten().min() }
    }

    /// Evicts a few items if all items together are larger than `bytes_max`. This enforces a limit below the
    /// engine's minimum, which cannot cover segments and the index. Returns whether it evicted any.
    pub fn evict_down_to(&mut self, bytes_max: u64, now_ms: u64) -> bool {
        let before = self.dataset.index.items();
        for _ in 0..EVICTIONS_PER_STEP {
            let stats = self.stats();
            // A large value counts until it has been freed.
            if stats.live_bytes + stats.large_bytes <= bytes_max
                || self.dataset.large.is_retiring()
                || !self.evict_one(now_ms)
            {
                break;
            }
        }
        self.dataset.index.items() < before
    }

    fn maintain_step(&mut self, now_ms: u64) -> bool {
        // Expiry waits until loaded expiry times have been corrected for a clock step.
        if self.correct_step(now_ms)
            || self.expire_step(now_ms)
            || self.expire_deferred_step(now_ms)
            || self.expire_fields_step(now_ms)
            || self.expire_overdue_step(now_ms)
        {
            return true;
        }
        self.lower_ceiling();
        if self.dataset.index.is_draining() {
            self.dataset.drain_step(&mut self.counters);
            return true;
        }
        let has_large = self.dataset.large.is_retiring() || self.dataset.large.is_pinned();
        (has_large && self.free_large_step() > 0)
            || (self.dataset.segments.is_releasing() && self.dataset.release_step(&mut self.counters) > 0)
            || self.dataset.compact_index_step(&mut self.counters)
            || self.dictionary_step(now_ms)
            // While converging on a lower limit, evict first: defragmentation would move much that
            // is evicted later.
            || (self.is_over_limit() && self.evict_step(now_ms))
            || self.defragment_step()
            || (self.is_below_reserve() && self.evict_step(now_ms))
            || (self.is_over_limit() && (self.reclaim_last_resort() || self.compact_replicas()))
            || self.item_limit_step(now_ms)
            || self.compact_step(now_ms)
            || self.expiry.sweep_step(&mut self.dataset, &mut self.counters)
            || self.expiry.sweep_fields_step(now_ms, &self.dataset, &mut self.counters)
            || self.policy.ghost_step(&self.dataset)
            || self.policy.age_step(&mut self.dataset, &mut self.counters)
    }

    /// One step of background eviction, unless the node's spare memory can raise the limit instead
    /// or eviction is deferred. Returns whether it did any work.
    fn evict_step(&mut self, now_ms: u64) -> bool {
        !self.try_grow_limit(0) && !self.victim.is_deferred() && self.reclaim_step(now_ms)
    }

    /// Bounds memory that is resident but not accounted, relative to the limit.
    fn bound_idle_memory(&mut self) {
        let limit = self.budget.limits().memory_bytes_max + self.effects.spare_bytes();
        self.dataset.segments.fit_to_limit(limit);
        let released = self.dataset.segments.released_bytes()
            + self.dataset.index.footprint.arena.released_bytes();
        if released == 0 && self.dataset.segments.has_huge_pages() {
            return;
        }
        // The kernel repopulates released ranges when it collapses their neighbours into huge
        // pages.
        let excess = (self.accounted_bytes() + released).saturating_sub(limit);
        let share =
            if self.dataset.segments.has_huge_pages() { REFILL_SHARE } else { 2 * REFILL_SHARE };
        let are_allowed = released == 0 || excess <= limit / share;
        self.dataset.segments.allow_huge_pages(are_allowed);
        self.dataset.index.footprint.arena.allow_huge_pages(are_allowed);
    }

    /// After the memory limit was lowered below usage, moves the effective limit for writes
    /// (`ceiling`) down towards it as memory is freed.
    fn lower_ceiling(&mut self) {
        if self.budget.is_raised() {
            self.budget.tighten(self.limit_for_usage());
        }
    }

    /// Evicts items in excess of a lowered item limit.
    fn item_limit_step(&mut self, now_ms: u64) -> bool {
        let Some(items_max) = self.budget.limits().items_max else { return false };
        let before = self.dataset.index.items();
        for _ in 0..EVICTIONS_PER_STEP {
            if self.dataset.index.items() <= items_max || !self.evict_any_one(now_ms) {
                break;
            }
        }
        self.dataset.index.items() < before
    }

    /// Takes one bounded step of active defragmentation, if that is under way. Returns whether it did.
    fn defragment_step(&mut self) -> bool {
        let Some(work) = self.dataset.large.defragment_step() else { return false };
        self.counters.record_step(work);
        true
    }
}
