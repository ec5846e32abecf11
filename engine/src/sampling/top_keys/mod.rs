//! Top keys: the hottest and the biggest ones.
//!
//! Both lists have a fixed maximum size. Every big key in a report exists and takes the reported
//! memory. Every hot key had the reported accesses, but it may no longer exist.

pub(crate) mod big;
pub(crate) mod hot;

use core::cmp::Reverse;

use crate::dataset::Dataset;
use crate::limits::BIG_KEY_CHECK_MS;
use crate::sampling::Sampling;
use crate::sampling::top_keys::big::BigItem;
use crate::sampling::top_keys::hot::{Candidate, HotKey, HotKeys};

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

impl Sampling {
    /// Up to `count` keys with the most accesses in the last minute, hottest first.
    pub(crate) fn hot_keys(&mut self, count: usize, now_ms: u64, dataset: &Dataset) -> HotKeys {
        let (accesses, candidates) = self.hot_keys.candidates(now_ms);
        let mut keys: Vec<HotKey> = Vec::new();
        for Candidate { hash, name, accesses } in candidates {
            // The names of long keys are read from their records.
            let of_record = || {
                Some(dataset.segments.record(dataset.find_live_by_hash(hash, now_ms)?).key().into())
            };
            let Some(key) = name.or_else(of_record) else { continue };
            keys.push(HotKey { db: dataset.hasher().database(hash.physical_db), key, accesses });
        }
        keys.sort_by_key(|it| Reverse(it.accesses));
        keys.truncate(count);
        HotKeys { accesses, keys }
    }

    /// Up to `count` keys whose items take the most memory, biggest first, excluding replica slots.
    pub(crate) fn big_keys(&self, count: usize, now_ms: u64, dataset: &Dataset) -> Vec<BigKey> {
        let listed = self.biggest_items(now_ms, dataset).map(|BigItem { hash, key, bytes }| {
            BigKey { db: dataset.hasher().database(hash.physical_db), key: key.into(), bytes }
        });
        let mut keys: Vec<BigKey> = listed.collect();
        keys.sort_by_key(|it| Reverse(it.bytes));
        keys.truncate(count);
        keys
    }

    /// The listed big items, excluding replica slots.
    pub(crate) fn biggest_items<'a>(
        &'a self,
        now_ms: u64,
        dataset: &'a Dataset,
    ) -> impl Iterator<Item = BigItem<'a>> {
        let primary_hashes =
            self.big_keys.hashes().filter(|hash| !dataset.index.is_replica(hash.slot));
        primary_hashes.filter_map(move |hash| {
            let at = dataset.find_live_by_hash(hash, now_ms)?;
            Some(BigItem {
                hash,
                key: dataset.segments.record(at).key(),
                bytes: dataset.bytes_at(at),
            })
        })
    }

    /// Checks the next big key, every `BIG_KEY_CHECK_MS`.
    #[inline]
    pub(crate) fn check_big_keys(&mut self, now_ms: u64, dataset: &Dataset) {
        if now_ms.saturating_sub(self.big_keys.checked_ms) >= BIG_KEY_CHECK_MS {
            self.check_big_key(now_ms, dataset);
        }
    }

    #[cold]
    #[inline(never)]
    fn check_big_key(&mut self, now_ms: u64, dataset: &Dataset) {
        self.big_keys.checked_ms = now_ms;
        if let Some(hash) = self.big_keys.next_to_check() {
            let found = dataset.find_live_by_hash(hash, now_ms);
            self.big_keys.correct(found.map_or(0, |at| dataset.record_bytes_at(at)));
        }
    }
}
