//! Memory accounting for replica slots. Only their primary may evict or reject writes, so this
//! engine cannot enforce its limits on its own.

use velodrome_ids::SlotRange;

use crate::dataset::positions::{TreeRange, collect, split_range};
use crate::effect::Effects;
use crate::engine::Engine;
use crate::limits::SCAN_ITEMS_MAX;

impl<E: Effects> Engine<E> {
    /// Estimates how many bytes are available for replicated writes: free and spare memory, plus
    /// what compaction and eviction would free. Negative above the memory limit.
    pub fn replica_headroom(&self) -> i64 {
        let totals = self.dataset.segments.totals();
        let stored = totals.live_bytes + self.dataset.large.stored_bytes();
        let dead = totals.charged_bytes() - totals.live_bytes;
        let evictable = match self.dataset.index.items() {
            // The items were flushed and are being freed.
            0 => stored,
            _ => self.policy.evictable_part(
                stored.saturating_sub(self.policy.kept_item_bytes(&self.dataset)),
                &self.dataset,
            ),
        };
        let available =
            self.budget.limits().memory_bytes_max + self.effects.spare_bytes() + dead + evictable;
        available.cast_signed() - (self.accounted_bytes() + self.reserve_bytes()).cast_signed()
    }

    /// Estimates the size of the items that exceed the item limit and cannot be evicted locally.
    pub fn replica_excess_bytes(&self) -> u64 {
        let Some(items_max) = self.budget.limits().items_max else { return 0 };
        let excess =
            (self.dataset.index.items() - self.evictable_items()).saturating_sub(items_max);
        excess * self.accounted_bytes().div_ceil(self.dataset.index.items().max(1))
    }

    /// Bytes of the keys and values that `replace_range` would remove, counted up to about
    /// `bytes_max`.
    pub fn range_bytes(
        &self,
        slots: SlotRange,
        from: u64,
        until: Option<u64>,
        bytes_max: usize,
    ) -> usize {
        let mut bytes = 0;
        let mut entries = Vec::new();
        for TreeRange { slot, db, fragments } in split_range(slots, from, until) {
            let Some(tree) = self.dataset.index.tree(self.dataset.hasher().physical_db(db), slot)
            else {
                continue;
            };
            let mut next = Some(fragments.start);
            while let Some(start) = next.filter(|next| *next < fragments.end && bytes < bytes_max) {
                next = collect(tree, start, SCAN_ITEMS_MAX, &mut entries);
                for entry in entries.drain(..).filter(|entry| entry.fragment() < fragments.end) {
                    let at = entry.address();
                    bytes += self.dataset.segments.record(at).key().len()
                        + self.dataset.item(at).value.len();
                }
            }
        }
        bytes
    }

    /// Applies a change that must not be rejected: a write that a primary has accepted, or a
    /// rollback. Like [`Engine::without_memory_limit`], but values may also have any length.
    pub fn without_limits<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let lifted = self.budget.lift_value_limits();
        let result = self.without_memory_limit(change);
        self.budget.restore_value_limits(lifted);
        result
    }

    /// Applies a change that has been admitted, limited only by the address space and the length of
    /// a value. Afterwards the engine behaves as if its limits had been lowered. `change` must not
    /// set limits.
    pub fn without_memory_limit<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let used_before = self.accounted_bytes();
        let lifted = self.budget.lift_memory_limit();
        let result = change(self);
        self.budget.restore_memory_limit(lifted);
        self.compression.check_contexts(&mut self.dataset, &self.budget, &self.effects);
        if self.is_over_limit() {
            // By no more than the change took, or every call would give later writes a new reserve.
            let growth = self.accounted_bytes().saturating_sub(used_before);
            self.budget.raise_ceiling_by(growth, self.limit_for_usage());
        }
        result
    }
}
