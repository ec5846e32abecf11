//! Kept databases: their items are never evicted, and have a memory limit of their own.
//!
//! The setting names databases and a record names its physical database, so `SWAPDB` changes which items are
//! kept. Kept records have their own queue of segments, which eviction passes over. The policy
//! therefore works on the other databases as it does without them.
//!
//! The limit is the node's. It applies to clients' writes, not to replicated or replayed ones.

use crate::change::{Effects, Version};
use crate::databases::{DatabaseMap, DatabaseSet};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::eviction::Pool;
use crate::memory::Queue;

/// The write that reaches the limit may exceed it by 1/N.
const EXCESS_SHARE: u64 = 64;

impl<E: Effects> Engine<E> {
    /// The databases whose items are never evicted.
    #[inline]
    pub fn kept_databases(&self) -> DatabaseSet {
        self.kept_databases
    }

    /// Changes which databases are kept. `Limits::kept_bytes_max` is their limit.
    pub fn set_kept_databases(&mut self, databases: DatabaseSet, now_ms: u64) {
        let reserve_bytes = self.reserve_bytes();
        self.kept_databases = databases;
        self.find_kept_stores(self.hasher.databases);
        if let growth @ 1.. = self.reserve_bytes().saturating_sub(reserve_bytes) {
            self.make_up_for(growth, now_ms);
        }
    }

    /// Protects the physical databases that `map` assigns to the kept databases. A replay passes the map from
    /// its files, which the engine gets only at the end.
    pub fn find_kept_stores(&mut self, map: DatabaseMap) {
        self.find_reserved_physical_dbs(map);
        let physical_dbs: DatabaseSet =
            self.kept_databases.iter().map(|db| map.store(db)).collect();
        if physical_dbs == self.policy.kept_physical_dbs() {
            return;
        }
        if self
            .policy
            .kept_physical_dbs()
            .iter()
            .any(|physical_db| !physical_dbs.contains(physical_db))
        {
            while self.segments.seal(Queue::Kept).is_some() {}
            self.policy.unkept_serial = self.segments.serial();
        }
        self.policy.set_kept_physical_dbs(physical_dbs);
        self.pool = Pool::default();
    }

    /// Memory of this engine's kept databases, including replica slots and search indexes.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.kept_item_bytes()
            + if self.kept_databases.contains(0) { self.external_bytes() } else { 0 }
    }

    pub(crate) fn kept_item_bytes(&self) -> u64 {
        self.policy
            .kept_physical_dbs()
            .iter()
            .map(|physical_db| self.physical_db_bytes(physical_db))
            .sum()
    }

    /// What this engine counts towards the limit: memory or items, whichever is the larger share.
    #[must_use]
    pub fn kept_charge_bytes(&self) -> u64 {
        let items = self.index.items() - self.unkept_items();
        self.kept_bytes().max(items.saturating_mul(self.limits.kept_item_bytes_min))
    }

    /// The same for all engines of the node.
    #[must_use]
    pub fn node_kept_charge_bytes(&self) -> u64 {
        self.kept_charge_bytes().saturating_add(self.effects.kept_bytes_elsewhere())
    }

    /// How much the node's kept databases may still grow.
    pub fn kept_headroom(&self) -> u64 {
        self.limits.kept_bytes_max.saturating_sub(self.node_kept_charge_bytes())
    }

    /// Rejects a client's write of `bytes` to a kept physical database if the kept databases are full.
    #[inline(always)]
    pub(crate) fn check_kept(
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
        Err(EngineError::KeptDatabasesFull { limit: self.limits.kept_bytes_max })
    }

    #[cold]
    #[inline(never)]
    fn fits_kept_limit(&self, physical_db: u8, bytes: u64) -> bool {
        let excess_max = self.limits.kept_bytes_max / EXCESS_SHARE;
        let fits = |headroom: u64| headroom > 0 && bytes.saturating_sub(excess_max) <= headroom;
        !self.policy.kept_physical_dbs().contains(physical_db) || fits(self.kept_headroom())
    }

    /// Estimates the lowest memory limit that has room for the kept items, and for the busy
    /// collections of other databases. `None` if there are neither.
    #[inline]
    pub fn limit_for_kept_databases(&self, now_ms: u64) -> Option<u64> {
        let kept_bytes = self.kept_item_bytes();
        let busy_bytes = self.large.busy_bytes(now_ms).saturating_sub(kept_bytes);
        (kept_bytes + busy_bytes > 0).then(|| self.limit_for_kept_items() + busy_bytes)
    }

    /// The same for the kept items alone.
    pub fn limit_for_kept_items(&self) -> u64 {
        let all_bytes: u64 =
            DatabaseSet::ALL.iter().map(|physical_db| self.physical_db_bytes(physical_db)).sum();
        let freeable = all_bytes - self.kept_item_bytes() + self.segments.totals().dead_bytes();
        (self.accounted_bytes() + self.reserve_bytes()).saturating_sub(freeable)
    }
}
