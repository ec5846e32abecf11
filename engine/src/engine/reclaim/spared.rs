//! Reclaiming memory while items are spared, and evicting them as the last resort.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::engine::reclaim::reserve::PROTECTED_DEAD_SHARE;
use crate::eviction::policy::Sparing;
use crate::index::Directory;
use crate::limits::{EVICTION_SAMPLES, STEP_BYTES_MAX, STEP_ITEMS_MAX};

impl<E: Effects> Engine<E> {
    /// `reclaim_step` while items are spared.
    pub(super) fn reclaim_beside_spared(&mut self, now_ms: u64) -> bool {
        let dead_min = self.dataset.segments.segment_len() / PROTECTED_DEAD_SHARE as usize;
        let has_others = self.policy.has_other_items(&self.dataset);
        let has_excess = self.allowance.excess_bytes() > 0
            && !self.policy.only_growing_collection_left(&self.dataset);
        has_excess && self.victim_search().choose_excess()
            || (has_others || has_excess)
                && (self.reclaim_by_policy(now_ms) || self.reclaim_by_item(now_ms))
            // Samples may miss the few items that are not spared, but not for ever.
            || has_others
            || self.victim_search().compact_most_dead(dead_min)
            || self.overdraft_bytes_max(0) == 0
                && (self.victim_search().compact_any() || self.is_over_limit() && self.evict_spared(now_ms))
    }

    /// One bounded step of evicting about `bytes` from the head of `Queue::Spared`, which sampling rarely
    /// finds. Returns whether there is an excess to evict.
    pub(super) fn evict_excess(&mut self, bytes: u64, now_ms: u64) -> bool {
        self.review_sparing(now_ms);
        matches!(self.policy.sparing(), Sparing::Above(_))
            && (self.victim.is_active() || self.victim_search().choose_excess())
            && self.walk((bytes as usize).min(STEP_BYTES_MAX), now_ms)
    }

    /// Lets a write of `bytes` exceed the quota instead of evicting spared items, if the node is about to
    /// free that memory elsewhere. Returns whether it may.
    pub(super) fn overdraw_for_spared(&mut self, bytes: u64) -> bool {
        let used_bytes = self.accounted_bytes();
        let from_bytes = self.allowance.begin_overdraft(used_bytes);
        if !self.policy.is_sparing(&self.dataset)
            || used_bytes.saturating_sub(from_bytes) >= self.overdraft_bytes_max(bytes)
        {
            return false;
        }
        self.budget.raise_ceiling(used_bytes + bytes + self.reserve_bytes());
        true
    }

    /// How far writes may exceed the quota; 0 if the node cannot find `bytes` more for this engine.
    fn overdraft_bytes_max(&self, bytes: u64) -> u64 {
        let kept = self.policy.skipped_physical_dbs();
        let (jobs, jobs_with_replicas) = self.dataset.index.job_items(kept);
        let replicas = self.unkept_items()
            - self.policy.reserved_items(&self.dataset)
            - self.dataset.index.count(kept, Directory::len);
        // The primaries of replica slots evict when this engine reports a shortage.
        let needed_bytes = match replicas > jobs_with_replicas - jobs {
            true => self.limit_for_job_bytes(self.spared_bytes()),
            false => {
                self.accounted_bytes().max(self.budget.limits().memory_bytes_max)
                    + self.reserve_bytes()
            }
        };
        self.effects.overdraft_bytes_max(needed_bytes + bytes)
    }

    /// One bounded step of [`Engine::free_for_other_shards`] that may evict spared items.
    pub fn free_spared_for_other_shards(&mut self, bytes: u64, now_ms: u64) {
        if self.unneeded_bytes() < bytes && !self.reclaim_step(now_ms) {
            // Evicting frees nothing until a segment has enough dead records to be compacted.
            let target = self.stored_bytes().saturating_sub(bytes - self.unneeded_bytes());
            for _ in 0..STEP_ITEMS_MAX / EVICTION_SAMPLES {
                if self.stored_bytes() <= target || !self.evict_spared(now_ms) {
                    break;
                }
            }
        }
    }

    /// The last resort: evicts the coldest item, or one of the coldest, although it is spared job data. Returns
    /// whether there was one.
    pub(super) fn evict_spared(&mut self, now_ms: u64) -> bool {
        self.policy.is_sparing_jobs(&self.dataset) && self.evict_unreserved(now_ms)
    }

    /// `evict_one` for the item limit, which only takes reserved items if there are no others.
    pub(crate) fn evict_any_one(&mut self, now_ms: u64) -> bool {
        self.evict_unreserved(now_ms) || {
            self.policy.suspend_reserves();
            let has_evicted = self.evict_unreserved(now_ms);
            self.reserves.review_reserves(&self.dataset, &mut self.policy, &mut self.effects);
            has_evicted
        }
    }

    fn evict_unreserved(&mut self, now_ms: u64) -> bool {
        let sparing = self.policy.suspend_sparing();
        let has_evicted = self.evict_one(now_ms);
        self.policy.resume_sparing(sparing);
        has_evicted
    }
}
