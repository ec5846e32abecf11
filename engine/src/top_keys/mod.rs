//! Top keys: the hottest and the biggest ones.
//!
//! Both lists have a fixed maximum size. Every big key in a report exists and takes the reported
//! memory. Every hot key had the reported accesses, but it may no longer exist.

pub(crate) mod big;
mod hot;

use core::cmp::Reverse;

use big::BigItem;
pub(crate) use big::BigKeys;
use hot::Candidate;
pub(crate) use hot::Sketches;
pub use hot::{HotKey, HotKeys};

use crate::change::Effects;
use crate::engine::Engine;
use crate::key::{Key, KeyHash};
use crate::limits::{BIG_KEY_CHECK_MS, INDEX_SHARE_BYTES};
use crate::memory::Address;

/// A key with the memory that its item takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BigKey {
    /// Database number.
    pub db: u8,
    /// The key.
    pub key: Vec<u8>,
    /// Memory of its record, its share of the index and its mapping.
    pub bytes: u64,
}

impl<E: Effects> Engine<E> {
    /// Up to `count` keys with the most accesses in the last minute, hottest first. Only keys with
    /// at least a hundredth of all accesses are included.
    pub fn hot_keys(&mut self, count: usize, now_ms: u64) -> HotKeys {
        let (accesses, candidates) = self.hot_keys.candidates(now_ms);
        let mut keys: Vec<HotKey> = Vec::new();
        for Candidate { hash, name, accesses } in candidates {
            // The names of long keys are read from their records.
            let of_record =
                || Some(self.segments.record(self.find_live_by_hash(hash, now_ms)?).key().into());
            let Some(key) = name.or_else(of_record) else { continue };
            keys.push(HotKey { db: self.hasher.database(hash.physical_db), key, accesses });
        }
        keys.sort_by_key(|it| Reverse(it.accesses));
        keys.truncate(count);
        HotKeys { accesses, keys }
    }

    /// Up to `count` keys whose items take the most memory, biggest first, excluding replica slots.
    pub fn big_keys(&self, count: usize, now_ms: u64) -> Vec<BigKey> {
        let listed = self.biggest_items(now_ms).map(|BigItem { hash, key, bytes }| BigKey {
            db: self.hasher.database(hash.physical_db),
            key: key.into(),
            bytes,
        });
        let mut keys: Vec<BigKey> = listed.collect();
        keys.sort_by_key(|it| Reverse(it.bytes));
        keys.truncate(count);
        keys
    }

    /// The listed big items, excluding replica slots.
    pub(crate) fn biggest_items(&self, now_ms: u64) -> impl Iterator<Item = BigItem<'_>> {
        let primary_hashes =
            self.big_keys.hashes().filter(|hash| !self.index.is_replica(hash.slot));
        primary_hashes.filter_map(move |hash| {
            let at = self.find_live_by_hash(hash, now_ms)?;
            Some(BigItem { hash, key: self.segments.record(at).key(), bytes: self.bytes_at(at) })
        })
    }

    /// Memory that an item takes: its record, its share of the index and a large value's mapping.
    pub fn item_bytes(&self, key: &Key<'_>, now_ms: u64) -> Option<u64> {
        let at = self.find(key)?;
        (!self.segments.record(at).is_expired(now_ms)).then(|| self.bytes_at(at))
    }

    pub(crate) fn bytes_at(&self, at: Address) -> u64 {
        (self.record_bytes_at(at) + INDEX_SHARE_BYTES) as u64
    }

    /// Size of a record and its mapping, by which big keys are ranked.
    pub(crate) fn record_bytes_at(&self, at: Address) -> usize {
        let record = self.segments.record(at);
        let out_of_line = record.large_number().map_or(0, |number| self.large.get(number).memory());
        record.shape().len() + out_of_line as usize
    }

    /// The address of a live item with this hash.
    pub(crate) fn find_live_by_hash(&self, hash: KeyHash, now_ms: u64) -> Option<Address> {
        self.index.find(hash, |at| !self.segments.record(at).is_expired(now_ms))
    }

    /// Checks the next big key, every `BIG_KEY_CHECK_MS`.
    #[inline]
    pub(crate) fn check_big_keys(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(self.big_keys.checked_ms) >= BIG_KEY_CHECK_MS {
            self.check_big_key(now_ms);
        }
    }

    #[cold]
    #[inline(never)]
    fn check_big_key(&mut self, now_ms: u64) {
        self.big_keys.checked_ms = now_ms;
        if let Some(hash) = self.big_keys.next_to_check() {
            let found = self.find_live_by_hash(hash, now_ms);
            self.big_keys.correct(found.map_or(0, |at| self.record_bytes_at(at)));
        }
    }
}
