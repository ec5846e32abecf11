//! The LRU stack: sampled keys in order of last access.
//!
//! A key is sampled if its hash is below a threshold, which is lowered when there are too many.
//! Each access appends an entry and clears the key's previous one, so a key's reuse distance is the
//! sum of the entries after it.

use core::num::NonZeroU64;

use velodrome_ids::Slot;

use crate::databases::DatabaseSet;
use crate::key::KeyHash;
use crate::limits::FRAGMENT_BITS;
use crate::stats::Size;

const ENTRIES_MAX: usize = 2944;
const KEYS_MAX: usize = ENTRIES_MAX / 2;
/// Entries per block. Each block caches the sum of its entries.
const BLOCK_LEN: usize = 64;
const LOOKUP_CELLS: usize = 4096;
const NO_ENTRY: u16 = u16::MAX;
const ALL_HASHES: u32 = 1 << FRAGMENT_BITS;
/// At least 1/N of the keys are cached ones. Evicted keys that never return would otherwise thin out
/// the sample indefinitely. The curves therefore reach up to N times the cache's number of keys.
const CACHED_SHARE: usize = 16;
/// The memory of a stack.
pub(super) const BYTES: usize = ENTRIES_MAX * size_of::<Entry>()
    + ENTRIES_MAX / BLOCK_LEN * size_of::<Size>()
    + LOOKUP_CELLS * size_of::<u16>();

#[derive(Debug)]
pub(crate) struct Stack {
    /// Keys kept when the entries, twice as many, are compacted.
    keys_max: usize,
    threshold: u32,
    /// Oldest first.
    entries: Vec<Entry>,
    block_sums: Box<[Size]>,
    /// A hash table (linear probing) from each key to the index of its latest entry.
    lookup: Box<[u16]>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    fragment: u32,
    slot: Slot,
    physical_db: u8,
    prefix: u8,
    /// 0 in an empty entry.
    bytes: u32,
    /// Expiry time of an evicted item, in seconds; 0 while the item is cached.
    evicted_until_s: u32,
}

impl Default for Stack {
    fn default() -> Self {
        Self::new(1)
    }
}

impl Stack {
    /// A stack for 1/`share` of the full sample.
    pub(super) fn new(share: usize) -> Self {
        let keys_max = KEYS_MAX / share;
        Self {
            keys_max,
            threshold: ALL_HASHES,
            entries: Vec::with_capacity(2 * keys_max),
            block_sums: vec![Size::default(); (2 * keys_max).div_ceil(BLOCK_LEN)].into(),
            lookup: [NO_ENTRY; LOOKUP_CELLS].into(),
        }
    }

    #[inline]
    pub(super) fn threshold(&self) -> u32 {
        self.threshold
    }

    /// The number of keys that each sampled key represents.
    pub(super) fn weight(&self) -> f32 {
        ALL_HASHES as f32 / self.threshold as f32
    }

    /// The size of a cache that would contain all keys.
    pub(super) fn total(&self) -> Size {
        self.block_sums.iter().copied().fold(Size::default(), Size::plus).scaled(self.weight())
    }

    /// The key's reuse distance: the smallest LRU cache that would still contain it. `None` if, as
    /// far as the stack knows, none would.
    pub(super) fn distance(&self, hash: KeyHash, is_cached: bool, now_ms: u64) -> Option<Size> {
        let at = self
            .find(hash)
            .filter(|at| is_cached || self.entries[*at].is_unexpired_ghost(now_ms))?;
        let in_block = self.entries[at..].iter().take(BLOCK_LEN - at % BLOCK_LEN).skip(1);
        let blocks = self.block_sums[at / BLOCK_LEN + 1..].iter().copied();
        let others = in_block.map(Entry::size).chain(blocks).fold(Size::default(), Size::plus);
        Some(others.scaled(self.weight()).plus(self.entries[at].size()))
    }

    /// The cached items of these physical databases that were last used before this key.
    pub(super) fn cached_before(&self, hash: KeyHash, physical_dbs: DatabaseSet) -> Size {
        let end = self.find(hash).filter(|_| !physical_dbs.is_empty()).unwrap_or(0);
        let older = self.entries[..end].iter();
        let cached = older.filter(|it| physical_dbs.contains(it.physical_db) && !it.is_evicted());
        cached.map(Entry::size).fold(Size::default(), Size::plus).scaled(self.weight())
    }

    /// Makes this the most recently used key. `prefix` is called only for a new key.
    pub(super) fn push(&mut self, hash: KeyHash, bytes: u64, prefix: impl FnOnce() -> u8) {
        let prefix = self.find(hash).map_or_else(prefix, |at| self.clear_entry(at).prefix);
        let KeyHash { slot, physical_db, fragment } = hash;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.entries.push(Entry { fragment, slot, physical_db, prefix, bytes, evicted_until_s: 0 });
        self.index_entry(self.entries.len() - 1);
        if self.entries.len() == 2 * self.keys_max {
            self.compact();
        }
    }

    /// Marks a sampled key as evicted. It stays in the LRU stack until `expires_at_ms`, because a
    /// larger cache would still have it.
    #[cold]
    pub(super) fn evict(&mut self, hash: KeyHash, expires_at_ms: Option<NonZeroU64>) {
        let until_s = expires_at_ms.and_then(|ms| u32::try_from(ms.get().div_ceil(1000)).ok());
        if let Some(at) = self.find(hash) {
            self.entries[at].evicted_until_s = until_s.unwrap_or(u32::MAX);
        }
    }

    #[cold]
    pub(super) fn remove(&mut self, hash: KeyHash) {
        if let Some(at) = self.find(hash) {
            self.clear_entry(at);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(KeyHash) -> bool) {
        self.entries.retain(|entry| keep(entry.hash()));
        self.compact();
    }

    /// Drops keys that were removed untracked or would have expired, and raises the sampling rate
    /// if few are left.
    pub(super) fn prune(&mut self, is_present: impl Fn(KeyHash) -> bool, now_ms: u64) {
        self.entries.retain(|entry| match entry.is_evicted() {
            true => entry.is_unexpired_ghost(now_ms),
            false => is_present(entry.hash()),
        });
        self.compact();
        if self.entries.is_empty() {
            self.threshold = ALL_HASHES;
        } else if self.entries.len() < self.keys_max / 2 {
            // Raise the rate slowly: distances are underestimated until the newly sampled keys have
            // been seen.
            self.threshold = (self.threshold + self.threshold.div_ceil(8)).min(ALL_HASHES);
        }
    }

    /// The prefix and size of each sampled item that is cached.
    pub(super) fn items(&self) -> impl Iterator<Item = SampledItem> {
        self.entries.iter().filter(|it| !it.is_evicted()).map(|it| SampledItem {
            hash: it.hash(),
            prefix: it.prefix,
            size: it.size(),
        })
    }

    pub(super) fn renumber_prefixes(&mut self, numbers: &[u8]) {
        self.entries.iter_mut().for_each(|it| it.prefix = numbers[usize::from(it.prefix)]);
    }

    /// Drops empty entries, and keys beyond the limits.
    fn compact(&mut self) {
        self.entries.retain(|entry| entry.bytes > 0);
        let evicted = self.entries.iter().filter(|entry| entry.is_evicted()).count();
        let excess = evicted.saturating_sub(self.keys_max - self.keys_max / CACHED_SHARE);
        self.entries.extract_if(.., |entry| entry.is_evicted()).take(excess).for_each(drop);
        while self.entries.len() > self.keys_max {
            self.threshold = (u64::from(self.threshold) * self.keys_max as u64
                / self.entries.len() as u64) as u32;
            self.entries.retain(|entry| entry.fragment < self.threshold);
        }
        self.block_sums.fill(Size::default());
        self.lookup.fill(NO_ENTRY);
        (0..self.entries.len()).for_each(|at| self.index_entry(at));
    }

    /// Adds the entry at `at` to the lookup table and to the size sum of its block.
    #[inline(always)]
    fn index_entry(&mut self, at: usize) {
        let entry = self.entries[at];
        self.lookup[self.cell_of(entry.hash())] = at as u16;
        self.block_sums[at / BLOCK_LEN] = self.block_sums[at / BLOCK_LEN].plus(entry.size());
    }

    fn clear_entry(&mut self, at: usize) -> &Entry {
        let entry = &mut self.entries[at];
        let block = &mut self.block_sums[at / BLOCK_LEN];
        block.items -= 1;
        block.bytes -= u64::from(core::mem::take(&mut entry.bytes));
        entry
    }

    fn find(&self, hash: KeyHash) -> Option<usize> {
        let at = usize::from(self.lookup[self.cell_of(hash)]);
        self.entries.get(at).is_some_and(|entry| entry.bytes > 0).then_some(at)
    }

    /// The cell that contains this key, or a free one. There are more cells than entries, so
    /// probing terminates.
    fn cell_of(&self, hash: KeyHash) -> usize {
        let mut cell = (hash.fragment as usize ^ hash.slot.index()) % LOOKUP_CELLS;
        while self.entries.get(usize::from(self.lookup[cell])).is_some_and(|it| it.hash() != hash) {
            cell = (cell + 1) % LOOKUP_CELLS;
        }
        cell
    }
}

impl Entry {
    fn hash(&self) -> KeyHash {
        KeyHash { slot: self.slot, physical_db: self.physical_db, fragment: self.fragment }
    }

    fn size(&self) -> Size {
        Size { items: (self.bytes > 0).into(), bytes: self.bytes.into() }
    }

    fn is_evicted(&self) -> bool {
        self.evicted_until_s > 0
    }

    /// Whether the item was evicted, and a larger cache would still have it.
    fn is_unexpired_ghost(&self, now_ms: u64) -> bool {
        u64::from(self.evicted_until_s) * 1000 > now_ms
    }
}

/// A sampled item that is cached.
pub(crate) struct SampledItem {
    pub(super) hash: KeyHash,
    /// The number of its key's prefix.
    pub(super) prefix: u8,
    pub(super) size: Size,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: u32) -> KeyHash {
        KeyHash { fragment: number.wrapping_mul(0x9e37_79b9) >> 4, ..KeyHash::default() }
    }

    #[test]
    fn distances_are_exact_while_all_keys_fit() {
        let mut stack = Stack::default();
        let mut order = Vec::new();
        for key in (0..20_000_u32).map(|step| step * step % 701 + 1) {
            let behind = order.iter().position(|it| *it == key).map(|at| &order[at..]);
            let size = |keys: &[u32]| (keys.len() as u64, keys.iter().sum::<u32>().into());
            let found = stack.distance(hash(key), true, 0);
            assert_eq!(found.map(|it| (it.items, it.bytes)), behind.map(size));
            order.retain(|it| *it != key);
            order.push(key);
            stack.push(hash(key), key.into(), || 0);
        }
    }

    #[test]
    fn one_hit_wonders_do_not_thin_out_the_sample() {
        let mut stack = Stack::default();
        for key in 10_000..3_000_000 {
            if hash(key).fragment < stack.threshold() {
                stack.push(hash(key), 1, || 0);
            }
            stack.evict(hash(key - 10_000), None);
        }
        assert!(stack.items().count() > KEYS_MAX / 24);
    }
}
