//! Sets of databases, and the mapping between database numbers and physical databases.

use crate::limits::DATABASES_MAX;

/// A set of database numbers, or of physical databases.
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

/// Which physical database holds the items of each database. Initially both have the same number.
///
/// `SWAPDB` changes only this map, so an item never leaves its physical database. That is why records, key
/// hashes and the files on disk refer to physical databases, not to databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseMap {
    /// The physical database of each database.
    physical_dbs: [u8; DATABASES_MAX],
    /// The database of each physical database.
    databases: [u8; DATABASES_MAX],
}

impl Default for DatabaseMap {
    fn default() -> Self {
        let numbers = core::array::from_fn(|number| number as u8);
        Self { physical_dbs: numbers, databases: numbers }
    }
}

impl DatabaseMap {
    /// The physical database of a database.
    ///
    /// # Panics
    /// If there is no such database.
    #[inline]
    #[must_use]
    pub fn physical_db(&self, db: u8) -> u8 {
        self.physical_dbs[db as usize]
    }

    /// The database of a physical database.
    #[inline]
    #[must_use]
    pub fn database(&self, physical_db: u8) -> u8 {
        self.databases[physical_db as usize % DATABASES_MAX]
    }

    /// Swaps the physical databases of two databases.
    ///
    /// # Panics
    /// If there is no such database.
    pub fn swap(&mut self, db: u8, with: u8) {
        self.physical_dbs.swap(db.into(), with.into());
        let [one, other] = [db, with].map(|db| usize::from(self.physical_db(db)));
        self.databases.swap(one, other);
    }

    /// The physical database of each database.
    pub(crate) fn encode(&self) -> [u8; DATABASES_MAX] {
        self.physical_dbs
    }

    /// Decodes a map; `None` unless `bytes` name every physical database once.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let physical_dbs: [u8; DATABASES_MAX] = bytes.try_into().ok()?;
        let mut databases = [0; DATABASES_MAX];
        for (physical_db, db) in databases.iter_mut().enumerate() {
            *db = physical_dbs.iter().position(|it| usize::from(*it) == physical_db)? as u8;
        }
        Some(Self { physical_dbs, databases })
    }
}
