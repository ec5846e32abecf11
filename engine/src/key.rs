//! Keys and their hashes.
//!
//! Hashes are keyed with random secrets, to resist hash flooding. All nodes of a cluster share the
//! secrets, so a hash range covers the same keys on every node.

use core::hash::Hasher as _;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;
use velodrome_ids::Slot;

use crate::databases::DatabaseMap;
use crate::limits::FRAGMENT_BITS;

/// Hashes keys with the cluster's secrets, and maps databases to physical databases.
#[derive(Clone, Debug)]
pub struct KeyHasher {
    shared: SharedSeed,
    seed: u64,
    pub(crate) databases: DatabaseMap,
}

impl KeyHasher {
    /// Creates a hasher from two random secrets. Engines that resynchronise from each other need
    /// the same ones.
    pub fn new(secrets: [u64; 2]) -> Self {
        let [seed, shared] = secrets;
        let shared = SharedSeed::from_u64(shared);
        Self { shared, seed, databases: DatabaseMap::default() }
    }

    /// The key `bytes` in database `db`. `slot` must be the key's slot.
    ///
    /// # Panics
    /// If `db` or `slot` is out of range.
    #[inline]
    pub fn key<'a>(&self, db: u8, slot: Slot, bytes: &'a [u8]) -> Key<'a> {
        assert!(slot.is_valid());
        Key { bytes, fragment: self.fragment(bytes), slot, db, physical_db: self.physical_db(db) }
    }

    /// Whether `key` is in database `db` now. A swap since its creation has moved it.
    #[inline]
    pub fn is_in(&self, key: &Key<'_>, db: u8) -> bool {
        key.db == db && key.physical_db == self.physical_db(db)
    }

    /// The seed for hashing members and fields of collections.
    pub(crate) fn secret(&self) -> u64 {
        self.seed
    }

    #[inline]
    pub(crate) fn hash(&self, physical_db: u8, slot: Slot, bytes: &[u8]) -> KeyHash {
        KeyHash { slot, physical_db, fragment: self.fragment(bytes) }
    }

    #[inline]
    fn fragment(&self, bytes: &[u8]) -> u32 {
        let mut hasher = FoldHasher::with_seed(self.seed, &self.shared);
        hasher.write(bytes);
        (hasher.finish() >> (64 - FRAGMENT_BITS)) as u32
    }

    #[inline]
    pub(crate) fn physical_db(&self, db: u8) -> u8 {
        self.databases.physical_db(db)
    }

    /// The database currently mapped to this physical database.
    #[inline]
    pub(crate) fn database(&self, physical_db: u8) -> u8 {
        self.databases.database(physical_db)
    }
}

/// A key with its hash.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The key's bytes, as the client sent them.
    pub bytes: &'a [u8],
    /// The upper bits of the hash of the bytes.
    pub fragment: u32,
    /// The key's slot.
    pub slot: Slot,
    /// Database number, below `DATABASES_MAX`.
    pub db: u8,
    /// The database's physical database at the time the key was created.
    pub(crate) physical_db: u8,
}

impl Key<'_> {
    /// The part of the key that the index stores.
    #[inline]
    pub(crate) fn hash(&self) -> KeyHash {
        KeyHash { slot: self.slot, physical_db: self.physical_db, fragment: self.fragment }
    }
}

/// The part of a key that the index stores. Different keys may collide.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyHash {
    pub(crate) slot: Slot,
    pub(crate) physical_db: u8,
    pub(crate) fragment: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragment_depends_only_on_bytes_and_secrets() {
        let fragment =
            |secrets, db| KeyHasher::new(secrets).key(db, Slot::new(5), b"user:1").fragment;
        assert_eq!(fragment([1, 2], 0), fragment([1, 2], 1));
        assert_ne!(fragment([1, 2], 0), fragment([1, 3], 0));
        assert_ne!(fragment([1, 2], 0), fragment([2, 2], 0));
    }

    #[test]
    fn swap_exchanges_physical_databases() {
        let mut hasher = KeyHasher::new([1, 2]);
        let hashes =
            |hasher: &KeyHasher| [0, 1, 2].map(|db| hasher.key(db, Slot::new(5), b"user:1").hash());
        let before = hashes(&hasher);
        hasher.databases.swap(0, 2);
        hasher.databases.swap(1, 1);
        assert_eq!(hashes(&hasher), [before[2], before[1], before[0]]);
        assert_eq!([0, 1, 2].map(|db| hasher.database(hasher.physical_db(db))), [0, 1, 2]);
        assert_eq!(
            hasher.hash(before[0].physical_db, Slot::new(5), b"user:1"),
            before[0],
            "matches the hash of its record"
        );
    }
}
