//! Kept databases: their items are never evicted, and have a memory limit of their own.
//!
//! The setting names databases and a record names its physical database, so `SWAPDB` changes which items are
//! kept. Kept records have their own queue of segments, which eviction passes over. The policy
//! therefore works on the other databases as it does without them.
//!
//! The limit is the node's. It applies to clients' writes, not to replicated or replayed ones.

use crate::databases::{DatabaseMap, DatabaseSet};
use crate::effect::Effects;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::eviction::items::Pool;
use crate::version::Version;

/// The write that reaches the limit may exceed it by 1/N.
const EXCESS_SHARE: u64 = 64;

impl<E: Effects> Engine<E> {
    /// The databases whose items are never evicted.
    #[inline]
    pub fn kept_databases(&self) -> DatabaseSet {
        self.policy.kept_databases()
    }

    /// Protects the physical databases that `map` assigns to the kept databases. A replay passes the map from
    /// its files, which the engine gets only at the end.
    pub fn find_kept_physical_dbs(&mut self, map: DatabaseMap) {
        self.find_reserved_physical_dbs(map);
        if self.policy.protect_kept(map, &mut self.dataset) {
            self.pool = Pool::default();
        }
    }

    /// Memory of this engine's kept databases, including replica slots and search indexes.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.policy.kept_bytes(&self.dataset)
    }

    /// What this engine counts towards the limit: memory or items, whichever is the larger share.
    #[must_use]
    pub fn kept_charge_bytes(&self) -> u64 {
        let items = self.dataset.index.items() - self.unkept_items();
        self.kept_bytes().max(items.saturating_mul(self.budget.limits().kept_item_bytes_min))
    }

    /// What all engines of the node count towards the limit of the kept databases.
    #[must_use]
    pub fn node_kept_charge_bytes(&self) -> u64 {
        self.kept_charge_bytes().saturating_add(self.effects.kept_bytes_elsewhere())
    }

    /// How much the node's kept databases may still grow.
    pub fn kept_headroom(&self) -> u64 {
        self.budget.limits().kept_bytes_max.saturating_sub(self.node_kept_charge_bytes())
    }

    /// Rejects a client's write of `bytes` to a kept physical database if the kept databases are full.
    #[inline(always)]
    pub(super) fn check_kept(
        &self,
        physical_db: u8,
        bytes: u64,
        source_version: Option<Version>,
    ) -> Result<(), EngineError> {
        if self.policy.kept_physical_dbs().is_empty()
            || source_version.is_some()
            || self.fits_kept_limit(physical_db, bytes)
        {
            return Ok(());
        }
        Err(EngineError::KeptDatabasesFull { limit: self.budget.limits().kept_bytes_max })
    }

    #[cold]
    #[inline(never)]
    fn fits_kept_limit(&self, physical_db: u8, bytes: u64) -> bool {
        let excess_max = self.budget.limits().kept_bytes_max / EXCESS_SHARE;
        let fits = |headroom: u64| headroom > 0 && bytes.saturating_sub(excess_max) <= headroom;
        !self.policy.kept_physical_dbs().contains(physical_db) || fits(self.kept_headroom())
    }

    /// Estimates the lowest memory limit that has room for the kept items, and for the busy
    /// collections of other databases. `None` if there are neither.
    #[inline]
    pub fn limit_for_kept_databases(&self, now_ms: u64) -> Option<u64> {
        let kept_bytes = self.policy.kept_item_bytes(&self.dataset);
        let busy_bytes = self.dataset.large.busy_bytes(now_ms).saturating_sub(kept_bytes);
        (kept_bytes + busy_bytes > 0).then(|| self.limit_for_kept_items() + busy_bytes)
    }

    /// Estimates the lowest memory limit that has room for the kept items alone.
    pub fn limit_for_kept_items(&self) -> u64 {
        let all_bytes: u64 = DatabaseSet::ALL
            .iter()
            .map(|physical_db| self.dataset.physical_db_bytes(physical_db))
            .sum();
        let freeable = all_bytes - self.policy.kept_item_bytes(&self.dataset)
            + self.dataset.segments.totals().dead_bytes();
        (self.accounted_bytes() + self.reserve_bytes()).saturating_sub(freeable)
    }
}
