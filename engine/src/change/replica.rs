//! Memory accounting for replica slots. Only their primary may evict or reject writes, so this
//! engine cannot enforce its limits on its own.

use velodrome_ids::SlotRange;

use crate::change::Effects;
use crate::change::replay::{TreeRange, split_range};
use crate::config::Limits;
use crate::engine::Engine;
use crate::eviction::Policy;
use crate::index::Directory;
use crate::limits::SCAN_ITEMS_MAX;
use crate::ops::collect;

impl<E: Effects> Engine<E> {
    /// Estimates how many bytes are available for replicated writes: free and spare memory, plus
    /// what compaction and eviction would free. Negative above the memory limit.
    pub fn replica_headroom(&self) -> i64 {
        let totals = self.segments.totals();
        let stored = totals.live_bytes + self.large.stored_bytes();
        let dead = totals.charged_bytes() - totals.live_bytes;
        let evictable = match self.index.items() {
            // The items were flushed and are being freed.
            0 => stored,
            _ => self.evictable_part(stored.saturating_sub(self.kept_item_bytes())),
        };
        let available =
            self.limits.memory_bytes_max + self.effects.spare_bytes() + dead + evictable;
        available.cast_signed() - (self.accounted_bytes() + self.reserve_bytes()).cast_signed()
    }

    /// Estimates the size of the items that exceed the item limit and cannot be evicted locally.
    pub fn replica_excess_bytes(&self) -> u64 {
        let Some(items_max) = self.limits.items_max else { return 0 };
        let excess = (self.index.items() - self.evictable_items()).saturating_sub(items_max);
        excess * self.accounted_bytes().div_ceil(self.index.items().max(1))
    }

    /// Number of items that the policy may evict.
    pub fn evictable_items(&self) -> u64 {
        let kept = self.policy.skipped_physical_dbs();
        match self.policy.kind {
            Policy::NoEviction => 0,
            volatile if volatile.can_reject_writes() => {
                self.index.count(kept, Directory::ttl_items)
            }
            _ => self.index.count(kept, Directory::len),
        }
    }

    /// Estimates how much of `bytes` outside kept databases the policy may evict, and would not spare.
    pub(crate) fn evictable_part(&self, bytes: u64) -> u64 {
        let (spared, spared_with_replicas) = self.spared_items();
        let bytes = bytes.saturating_sub(
            self.reserved_bytes() + if spared_with_replicas > 0 { self.job_bytes() } else { 0 },
        );
        let share =
            self.evictable_items().saturating_sub(spared) as f64 / self.cache_items().max(1) as f64;
        (bytes as f64 * share) as u64
    }

    /// Number of items outside kept databases, including replica slots.
    pub fn unkept_items(&self) -> u64 {
        let kept = self
            .policy
            .kept_physical_dbs()
            .iter()
            .map(|physical_db| self.index.items_in(physical_db));
        self.index.items() - kept.sum::<u64>()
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
            let Some(tree) = self.index.tree(self.hasher.physical_db(db), slot) else { continue };
            let mut next = Some(fragments.start);
            while let Some(start) = next.filter(|next| *next < fragments.end && bytes < bytes_max) {
                next = collect(tree, start, SCAN_ITEMS_MAX, &mut entries);
                for entry in entries.drain(..).filter(|entry| entry.fragment() < fragments.end) {
                    let at = entry.address();
                    bytes += self.segments.record(at).key().len() + self.item(at).value.len();
                }
            }
        }
        bytes
    }

    /// Applies a change that must not be rejected: a write that a primary has accepted, or a
    /// rollback. Like [`Engine::without_memory_limit`], but values may also have any length.
    pub fn without_limits<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let value_len_max = core::mem::replace(&mut self.limits.value_len_max, usize::MAX);
        let mapping_bytes_max = core::mem::replace(&mut self.mapping_bytes_max, u64::MAX);
        let result = self.without_memory_limit(change);
        self.limits.value_len_max = value_len_max;
        self.mapping_bytes_max = mapping_bytes_max;
        result
    }

    /// Applies a change that has been admitted, limited only by the address space and the length of
    /// a value. Afterwards the engine behaves as if its limits had been lowered. `change` must not
    /// set limits.
    pub fn without_memory_limit<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let limits = self.limits;
        let ceiling = self.ceiling;
        let overdraft = self.overdraft;
        let used_before = self.accounted_bytes();
        let memory_bytes_max = self.address_space_bytes;
        // At the address space, the limit cannot grow, so no spare memory is borrowed meanwhile.
        self.limits = Limits {
            memory_bytes_max,
            items_max: None,
            large_values_max: usize::MAX,
            kept_bytes_max: u64::MAX,
            ..limits
        };
        self.ceiling = memory_bytes_max;
        self.overdraft = 0;
        let result = change(self);
        debug_assert_eq!(self.limits.memory_bytes_max, memory_bytes_max, "the limit has changed");
        self.limits = limits;
        self.ceiling = ceiling;
        self.overdraft = overdraft;
        self.check_contexts();
        if self.is_over_limit() {
            // By no more than the change took, or every call would give later writes a new reserve.
            let used = self.accounted_bytes();
            let raised = ceiling + used.saturating_sub(used_before);
            self.ceiling = raised.min(used + self.reserve_bytes()).max(ceiling);
        }
        result
    }
}
