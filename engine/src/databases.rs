//! Sets of databases, and the mapping between database numbers and stores.

use crate::limits::DATABASES_MAX;

/// A set of database numbers, or of stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSet(u16);

const _: () = assert!(DATABASES_MAX == u16::BITS as usize);

impl DatabaseSet {
    /// No database.
    pub const NONE: Self = Self(0);
    /// Every database.
    pub const ALL: Self = Self(u16::MAX);

    /// Whether it has no member.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether `number` is a member.
    #[inline]
    #[must_use]
    pub fn contains(self, number: u8) -> bool {
        self.0.checked_shr(number.into()).is_some_and(|bits| bits & 1 == 1)
    }

    /// The members of either.
    #[inline]
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Its members in ascending order.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = u8> + Clone {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            let number = (rest != 0).then(|| rest.trailing_zeros() as u8)?;
            rest &= rest - 1;
            Some(number)
        })
    }
}

impl FromIterator<u8> for DatabaseSet {
    /// The numbers must be below `DATABASES_MAX`.
    fn from_iter<I: IntoIterator<Item = u8>>(numbers: I) -> Self {
        Self(numbers.into_iter().fold(0, |bits, number| bits | (1 << number)))
    }
}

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
