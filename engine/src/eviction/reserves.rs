//! Reserves: all items of a database are spared while the node has less of it than its reserve.
//!
//! They share `Queue::Spared` and the search for memory on other shards with job data (`spared.rs`), but not even
//! the last resort evicts them. Above its reserve a database competes like any other. Each engine may then evict
//! its part of the excess, and spares the database again as soon as that is gone.

use crate::change::Effects;
use crate::databases::{DatabaseMap, DatabaseSet};
use crate::engine::Engine;
use crate::eviction::Pool;
use crate::limits::DATABASES_MAX;
use crate::memory::Address;

/// The reserves, and the result of their latest review.
#[derive(Debug, Default)]
pub(crate) struct Reserves {
    /// In bytes of the whole node; 0 for none.
    by_database: [u64; DATABASES_MAX],
    by_physical_db: [u64; DATABASES_MAX],
    /// The physical databases that have one, and those of them that are above it.
    pub(super) physical_dbs: DatabaseSet,
    exceeded: DatabaseSet,
    /// What this engine may still evict of those.
    excess_bytes: [u64; DATABASES_MAX],
    /// Up to these serials, segments of `Queue::Spared` may have records of a physical database that has lost its reserve, or
    /// of one that is above it.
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
}

impl<E: Effects> Engine<E> {
    /// Sets the node's reserve for each database, in bytes.
    pub fn set_reserves(&mut self, bytes: [u64; DATABASES_MAX]) {
        if std::mem::replace(&mut self.reserves.by_database, bytes) != bytes {
            self.find_reserved_physical_dbs(self.hasher.databases);
        }
    }

    /// The node's reserve for each database.
    pub fn reserves(&self) -> [u64; DATABASES_MAX] {
        self.reserves.by_database
    }

    /// Whether any database has a reserve.
    #[inline]
    pub fn has_reserves(&self) -> bool {
        !self.reserves.physical_dbs.is_empty()
    }

    /// Gives the reserves to the physical databases that `map` assigns to their databases.
    pub(super) fn find_reserved_physical_dbs(&mut self, map: DatabaseMap) {
        let before = self.reserves.by_physical_db;
        let reserves = &mut self.reserves;
        for (db, bytes) in (0..).zip(reserves.by_database) {
            reserves.by_physical_db[usize::from(map.store(db))] = bytes;
        }
        if reserves.by_physical_db == before {
            return;
        }
        reserves.physical_dbs =
            (0..).zip(reserves.by_physical_db).filter(|it| it.1 > 0).map(|it| it.0).collect();
        if (0..)
            .zip(before)
            .any(|(physical_db, bytes)| bytes > 0 && !reserves.physical_dbs.contains(physical_db))
        {
            reserves.released_serial = self.segments.serial();
        }
        self.pool = Pool::default();
        self.review_reserves();
    }

    /// Publishes this engine's part of each reserved physical database, and decides which of them to spare.
    pub(super) fn review_reserves(&mut self) {
        for physical_db in self.reserves.physical_dbs.iter() {
            let at = usize::from(physical_db);
            let own_bytes = self.physical_db_bytes(physical_db);
            let node_bytes = own_bytes + self.effects.exchange_store_bytes(physical_db, own_bytes);
            let excess = u128::from(node_bytes.saturating_sub(self.reserves.by_physical_db[at]));
            self.reserves.excess_bytes[at] =
                (excess * u128::from(own_bytes) / u128::from(node_bytes.max(1))) as u64;
        }
        self.spare_reserved();
    }

    fn spare_reserved(&mut self) {
        let reserves = &mut self.reserves;
        let has_excess = |physical_db: &u8| reserves.excess_bytes[usize::from(*physical_db)] > 0;
        let exceeded: DatabaseSet = reserves.physical_dbs.iter().filter(has_excess).collect();
        self.policy.reserved_physical_dbs =
            reserves.physical_dbs.iter().filter(|it| !has_excess(it)).collect();
        if exceeded.iter().any(|physical_db| !reserves.exceeded.contains(physical_db)) {
            reserves.exceeded_serial = self.segments.serial();
        }
        reserves.exceeded = exceeded;
    }

    /// Counts the removal of the item at `at`, if its physical database is above its reserve.
    #[inline]
    pub(crate) fn count_against_reserve(&mut self, physical_db: u8, at: Address) {
        if self.reserves.exceeded.contains(physical_db) {
            self.reduce_reserve_excess(physical_db, at);
        }
    }

    #[inline(never)]
    fn reduce_reserve_excess(&mut self, physical_db: u8, at: Address) {
        let bytes = self.bytes_at(at);
        let excess_bytes = &mut self.reserves.excess_bytes[usize::from(physical_db)];
        *excess_bytes = excess_bytes.saturating_sub(bytes);
        if *excess_bytes == 0 {
            self.spare_reserved();
        }
    }

    /// Memory of this engine's items in the databases that are within their reserves, including replica slots.
    #[inline]
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.policy
            .reserved_physical_dbs
            .iter()
            .map(|physical_db| self.physical_db_bytes(physical_db))
            .sum()
    }

    /// Their number.
    pub(crate) fn reserved_items(&self) -> u64 {
        self.policy
            .reserved_physical_dbs
            .iter()
            .map(|physical_db| self.index.items_in(physical_db))
            .sum()
    }
}
