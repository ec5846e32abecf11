//! The mapping between database numbers and stores.

use crate::limits::DATABASES_MAX;

/// Which store holds the items of each database. Initially both have the same number.
///
/// `SWAPDB` changes only this map, so an item never leaves its store. That is why records, key
/// hashes and the files on disk refer to stores, not to databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseMap {
    /// The store of each database.
    stores: [u8; DATABASES_MAX],
    /// The database of each store.
    databases: [u8; DATABASES_MAX],
}

impl Default for DatabaseMap {
    fn default() -> Self {
        let numbers = core::array::from_fn(|number| number as u8);
        Self { stores: numbers, databases: numbers }
    }
}

impl DatabaseMap {
    /// The store of a database.
    ///
    /// # Panics
    /// If there is no such database.
    #[inline]
    #[must_use]
    pub fn store(&self, db: u8) -> u8 {
        self.stores[db as usize]
    }

    /// The database of a store.
    #[inline]
    #[must_use]
    pub fn database(&self, store: u8) -> u8 {
        self.databases[store as usize % DATABASES_MAX]
    }

    /// Swaps the stores of two databases.
    ///
    /// # Panics
    /// If there is no such database.
    pub fn swap(&mut self, db: u8, with: u8) {
        self.stores.swap(db.into(), with.into());
        let [one, other] = [db, with].map(|db| usize::from(self.store(db)));
        self.databases.swap(one, other);
    }

    /// The store of each database.
    pub(crate) fn encode(&self) -> [u8; DATABASES_MAX] {
        self.stores
    }

    /// Decodes a map; `None` unless `bytes` name every store once.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let stores: [u8; DATABASES_MAX] = bytes.try_into().ok()?;
        let mut databases = [0; DATABASES_MAX];
        for (store, db) in databases.iter_mut().enumerate() {
            *db = stores.iter().position(|it| usize::from(*it) == store)? as u8;
        }
        Some(Self { stores, databases })
    }
}
