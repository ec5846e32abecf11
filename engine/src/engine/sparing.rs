//! Reviews of what eviction spares: job data (`eviction/spared.rs`) and reserves (`eviction/reserves.rs`).

use crate::databases::DatabaseMap;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::eviction::items::Pool;
use crate::limits::{DATABASES_MAX, INDEX_SHARE_BYTES};

impl<E: Effects> Engine<E> {
    /// Sets the node's reserve for each database, in bytes.
    pub fn set_reserves(&mut self, bytes: [u64; DATABASES_MAX]) {
        if self.reserves.set(bytes) {
            self.find_reserved_physical_dbs(self.dataset.hasher().databases);
        }
    }

    /// The node's reserve for each database.
    pub fn reserves(&self) -> [u64; DATABASES_MAX] {
        self.reserves.by_database()
    }

    /// Whether any database has a reserve.
    #[inline]
    pub fn has_reserves(&self) -> bool {
        self.reserves.has_reserves()
    }

    /// Gives the reserves to the physical databases that `map` assigns to their databases.
    pub(super) fn find_reserved_physical_dbs(&mut self, map: DatabaseMap) {
        if self.reserves.assign(map, &self.dataset) {
            self.pool = Pool::default();
            self.reserves.review_reserves(&self.dataset, &mut self.policy, &mut self.effects);
        }
    }

    /// Applies new limits or a new policy.
    pub(super) fn restart_sparing(&mut self) {
        self.allowance.end_overdraft();
        self.review_sparing(self.dataset.segments.now_ms);
    }

    /// Reviews at most once a millisecond, and only if there is job data or a reserve.
    #[inline]
    pub(super) fn maintain_sparing(&mut self, now_ms: u64) {
        if (self.dataset.index.has_had_job_items() || self.has_reserves())
            && now_ms != self.allowance.reviewed_ms()
        {
            self.review_sparing(now_ms);
        }
    }

    /// Publishes this engine's job data, and decides which of it to spare.
    #[inline(never)]
    pub(super) fn review_sparing(&mut self, now_ms: u64) {
        if self.has_reserves() {
            self.reserves.review_reserves(&self.dataset, &mut self.policy, &mut self.effects);
        }
        if let Some(usage) = self.allowance.review(
            now_ms,
            &self.dataset,
            &mut self.policy,
            &self.reserves,
            &self.budget,
            &mut self.rng,
            &self.effects,
        ) {
            if !self.is_over_limit() {
                self.allowance.end_overdraft();
            }
            self.effects.publish_job_usage(usage, self.limit_for_job_bytes(self.spared_bytes()));
        }
    }

    /// Memory of the spared items at the latest review, including replica slots.
    #[inline]
    pub fn spared_bytes(&self) -> u64 {
        self.allowance.spared_bytes(&self.dataset, &self.policy)
    }

    /// Number of items that are neither kept nor certain to be spared, including replica slots.
    pub fn cache_items(&self) -> u64 {
        self.policy.cache_items(&self.dataset)
    }

    /// Whether any item may be evicted without resorting to spared ones.
    #[inline]
    pub fn can_evict_unspared(&self) -> bool {
        match self.policy.is_sparing(&self.dataset) {
            true => self.allowance.excess_bytes() > 0 || self.policy.has_other_items(&self.dataset),
            false => self.can_evict_any(),
        }
    }

    /// Estimates the lowest memory limit that has room for the spared and the kept items. `None` if
    /// nothing is spared.
    #[inline]
    pub fn limit_for_spared_items(&self) -> Option<u64> {
        let bytes = self.spared_bytes();
        (bytes > 0).then(|| self.limit_for_job_bytes(bytes))
    }

    pub(super) fn limit_for_job_bytes(&self, bytes: u64) -> u64 {
        let shares = self.dataset.index.items() * INDEX_SHARE_BYTES as u64;
        let overhead =
            self.dataset.large.bytes() - self.dataset.large.value_bytes() + self.reserve_bytes();
        bytes
            + self.policy.kept_item_bytes(&self.dataset)
            + self.index_bytes().saturating_sub(shares)
            + overhead
    }
}
