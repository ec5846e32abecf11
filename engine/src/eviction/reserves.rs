//! Reserves: all items of a database are spared while the node has less of it than its reserve.
//!
//! They share `Queue::Spared` and the search for memory on other shards with job data
//! (`spared.rs`), but not even the last resort evicts them. Above its reserve a database competes
//! like any other. Each engine may then evict its part of the excess, and spares the database again
//! as soon as that is gone.

use crate::databases::{DatabaseMap, DatabaseSet};
use crate::dataset::Dataset;
use crate::effect::Effects;
use crate::eviction::policy::PolicyState;
use crate::limits::DATABASES_MAX;
use crate::memory::Address;

/// The reserves, and the result of their latest review.
#[derive(Debug, Default)]
pub(crate) struct Reserves {
    /// In bytes of the whole node; 0 for none.
    by_database: [u64; DATABASES_MAX],
    by_physical_db: [u64; DATABASES_MAX],
    /// The physical databases that have a reserve.
    physical_dbs: DatabaseSet,
    /// The physical databases that are above their reserves.
    exceeded: DatabaseSet,
    /// What this engine may still evict of each physical database that is above its reserve.
    excess_bytes: [u64; DATABASES_MAX],
    /// Up to these serials, segments of `Queue::Spared` may have records of a physical database
    /// that has lost its reserve, or of one that is above it.
    released_serial: u64,
    exceeded_serial: u64,
}

impl Reserves {
    /// Whether eviction must look at a segment of `Queue::Spared`.
    pub(super) fn have_released(&self, serial: u64) -> bool {
        serial <= self.released_serial
            || !self.exceeded.is_empty() && serial <= self.exceeded_serial
    }

    /// The memory of the node that is set aside.
    pub(super) fn bytes(&self) -> u64 {
        self.by_physical_db.iter().sum()
    }

    /// Sets the reserve of each database. Returns whether any has changed; `assign` must then follow.
    pub(crate) fn set(&mut self, bytes: [u64; DATABASES_MAX]) -> bool {
        core::mem::replace(&mut self.by_database, bytes) != bytes
    }

    #[inline(always)]
    pub(crate) fn by_database(&self) -> [u64; DATABASES_MAX] {
        self.by_database
    }

    /// Whether any database has a reserve.
    #[inline]
    pub(crate) fn has_reserves(&self) -> bool {
        !self.physical_dbs.is_empty()
    }

    /// Gives each reserve to the physical database that `map` names. Returns whether any has changed.
    pub(crate) fn assign(&mut self, map: DatabaseMap, dataset: &Dataset) -> bool {
        let before = self.by_physical_db;
        for (db, bytes) in (0..).zip(self.by_database) {
            self.by_physical_db[usize::from(map.physical_db(db))] = bytes;
        }
        if self.by_physical_db == before {
            return false;
        }
        self.physical_dbs =
            (0..).zip(self.by_physical_db).filter(|it| it.1 > 0).map(|it| it.0).collect();
        if (0..)
            .zip(before)
            .any(|(physical_db, bytes)| bytes > 0 && !self.physical_dbs.contains(physical_db))
        {
            self.released_serial = dataset.segments.serial();
        }
        true
    }

    /// Publishes this engine's part of each reserved physical database, and decides which of them to spare.
    pub(crate) fn review_reserves(
        &mut self,
        dataset: &Dataset,
        policy: &mut PolicyState,
        effects: &mut impl Effects,
    ) {
        for physical_db in self.physical_dbs.iter() {
            let at = usize::from(physical_db);
            let own_bytes = dataset.physical_db_bytes(physical_db);
            let node_bytes = own_bytes + effects.exchange_physical_db_bytes(physical_db, own_bytes);
            let excess = u128::from(node_bytes.saturating_sub(self.by_physical_db[at]));
            self.excess_bytes[at] =
                (excess * u128::from(own_bytes) / u128::from(node_bytes.max(1))) as u64;
        }
        self.spare_reserved(dataset, policy);
    }

    fn spare_reserved(&mut self, dataset: &Dataset, policy: &mut PolicyState) {
        let has_excess = |physical_db: &u8| self.excess_bytes[usize::from(*physical_db)] > 0;
        let exceeded: DatabaseSet = self.physical_dbs.iter().filter(has_excess).collect();
        policy.reserved_physical_dbs =
            self.physical_dbs.iter().filter(|it| !has_excess(it)).collect();
        if exceeded.iter().any(|physical_db| !self.exceeded.contains(physical_db)) {
            self.exceeded_serial = dataset.segments.serial();
        }
        self.exceeded = exceeded;
    }

    /// Counts the removal of the item at `at`, if its physical database is above its reserve.
    #[inline]
    pub(crate) fn count_against_reserve(
        &mut self,
        physical_db: u8,
        at: Address,
        dataset: &Dataset,
        policy: &mut PolicyState,
    ) {
        if self.exceeded.contains(physical_db) {
            self.reduce_reserve_excess(physical_db, at, dataset, policy);
        }
    }

    #[inline(never)]
    fn reduce_reserve_excess(
        &mut self,
        physical_db: u8,
        at: Address,
        dataset: &Dataset,
        policy: &mut PolicyState,
    ) {
        let bytes = dataset.bytes_at(at);
        let excess_bytes = &mut self.excess_bytes[usize::from(physical_db)];
        *excess_bytes = excess_bytes.saturating_sub(bytes);
        if *excess_bytes == 0 {
            self.spare_reserved(dataset, policy);
        }
    }
}
