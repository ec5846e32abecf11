//! The S3-FIFO ghost queue: fingerprints of items recently evicted from the small queue.
//!
//! ```text
//!  entry   stamp:14 | fingerprint:18      bucket   sixteen entries, one cache line
//! ```
//!
//! The table grows and shrinks by one bucket at a time (linear hashing), so every step is short.
//! The ghost's clock counts insertions. A stamp is that clock in units of 1/2048 of the window, or
//! finer. Entries older than the window are ignored, and a full bucket replaces its oldest entry.
//! The false positive rate is 1 in 10,000. Each entry takes 6.4 bytes.

use crate::key::KeyHash;

/// Entries per bucket.
const WAYS: usize = 16;
/// Average number of entries in a bucket.
const FILL: u64 = 10;
/// Buckets allocated together.
const CHUNK_BUCKETS: usize = 64;
/// Bytes of a chunk and its pointer, in a list that may be half empty.
const CHUNK_LEN: usize = CHUNK_BUCKETS * size_of::<Bucket>() + 2 * size_of::<usize>();
const FINGERPRINT_BITS: u32 = 18;
const STAMP_MASK: u32 = (1 << (32 - FINGERPRINT_BITS)) - 1;
/// A window spans at least this many stamps, as a power of two, once it is that long.
const WINDOW_STAMPS_BITS: u32 = 11;

#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Bucket([u32; WAYS]);

const EMPTY: Bucket = Bucket([0; WAYS]);

/// Fingerprints of recently evicted items.
#[derive(Debug, Default)]
pub(crate) struct Ghost {
    chunks: Vec<Box<[Bucket; CHUNK_BUCKETS]>>,
    buckets: u64,
    clock: u64,
    /// How far the clock may advance before an entry expires.
    window: u64,
}

impl Ghost {
    /// Bytes allocated.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_LEN
    }

    /// Inserts a key. The clock advances by `weight`, and the table is sized for about `key_count`
    /// keys in a window of length `window`.
    pub(crate) fn insert(
        &mut self,
        key: KeyHash,
        weight: u64,
        key_count: u64,
        window: u64,
        may_grow: bool,
    ) {
        let hash = mix(key);
        self.window = window;
        self.clock += weight;
        let target_buckets = (key_count / FILL).max(1);
        if may_grow || target_buckets < self.buckets {
            self.resize(target_buckets);
        }
        if self.buckets == 0 {
            return;
        }
        let stamp = self.stamp();
        let entry = (stamp << FINGERPRINT_BITS) | fingerprint(hash);
        let index = self.index(hash);
        let oldest = (0..WAYS).max_by_key(|way| self.age_of(self.bucket(index).0[*way]));
        self.bucket_mut(index).0[oldest.expect("a bucket has ways")] = entry;
    }

    /// Removes a key. Returns whether it was present.
    pub(crate) fn take(&mut self, key: KeyHash) -> bool {
        let found = self.way(mix(key));
        if let Some((index, way)) = found {
            self.bucket_mut(index).0[way] = 0;
        }
        found.is_some()
    }

    /// The bucket and the position within it of this hash's unexpired entry, if there is one.
    fn way(&self, hash: u64) -> Option<(u64, usize)> {
        if self.buckets == 0 {
            return None;
        }
        let index = self.index(hash);
        let needle = fingerprint(hash);
        let last = (self.window >> self.shift()) as u32;
        let is_match = |entry: &u32| {
            *entry & ((1 << FINGERPRINT_BITS) - 1) == needle && self.age_of(*entry) <= last
        };
        self.bucket(index).0.iter().position(is_match).map(|way| (index, way))
    }

    /// How many low bits of the insertion clock are dropped to form an entry's timestamp.
    fn shift(&self) -> u32 {
        (self.window | 1).ilog2().saturating_sub(WINDOW_STAMPS_BITS)
    }

    fn stamp(&self) -> u32 {
        (self.clock >> self.shift()) as u32 & STAMP_MASK
    }

    /// The age of an entry in timestamp units. An empty entry counts as the oldest.
    fn age_of(&self, entry: u32) -> u32 {
        if entry == 0 {
            return u32::MAX;
        }
        self.stamp().wrapping_sub(entry >> FINGERPRINT_BITS) & STAMP_MASK
    }

    /// The bucket of a hash. Buckets below the split point have already been split.
    fn index(&self, hash: u64) -> u64 {
        let wide = self.buckets.next_power_of_two();
        let index = (hash >> FINGERPRINT_BITS) & (wide - 1);
        if index < self.buckets { index } else { index - wide / 2 }
    }

    fn bucket(&self, index: u64) -> &Bucket {
        &self.chunks[index as usize / CHUNK_BUCKETS][index as usize % CHUNK_BUCKETS]
    }

    fn bucket_mut(&mut self, index: u64) -> &mut Bucket {
        &mut self.chunks[index as usize / CHUNK_BUCKETS][index as usize % CHUNK_BUCKETS]
    }

    /// Adds or removes one bucket, towards `target_buckets`. An entry does not store the bits that
    /// selected its bucket, so a split copies each entry to both halves. The duplicate in the wrong
    /// half is never looked up and ages out.
    fn resize(&mut self, target_buckets: u64) {
        if self.buckets < target_buckets {
            let index = self.buckets;
            if index as usize == self.chunks.len() * CHUNK_BUCKETS {
                self.chunks.push(Box::new([EMPTY; CHUNK_BUCKETS]));
            }
            self.buckets += 1;
            let half = self.buckets.next_power_of_two() / 2;
            let copied = if index == 0 { EMPTY } else { *self.bucket(index - half) };
            *self.bucket_mut(index) = copied;
        } else if self.buckets > target_buckets + target_buckets / 4 + 1 {
            self.buckets -= 1;
            if self.buckets as usize + CHUNK_BUCKETS <= self.chunks.len() * CHUNK_BUCKETS {
                self.chunks.pop();
            }
        }
    }

    /// Frees one chunk. Returns whether there was any.
    pub(crate) fn free_step(&mut self) -> bool {
        if self.chunks.pop().is_none() {
            self.chunks = Vec::new();
            return false;
        }
        self.buckets = self.buckets.min((self.chunks.len() * CHUNK_BUCKETS) as u64);
        true
    }
}

/// Mixes a key's hash. The bits above the fingerprint select the bucket.
fn mix(key: KeyHash) -> u64 {
    let word = (u64::from(key.fragment) << 18)
        ^ (u64::from(key.slot.number()) << 4)
        ^ u64::from(key.physical_db);
    let mixed = word.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 8
}

/// The fingerprint of a key. It is never zero, because zero marks an empty entry.
fn fingerprint(hash: u64) -> u32 {
    (hash as u32 & ((1 << FINGERPRINT_BITS) - 1)).max(1)
}

#[cfg(test)]
mod tests {
    use velodrome_ids::Slot;

    use super::*;

    fn key(i: u64) -> KeyHash {
        let fragment = (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 36) as u32;
        KeyHash { slot: Slot::from_low_bits(i), physical_db: 0, fragment }
    }

    #[test]
    fn keys_within_the_window_are_found() {
        for window in [1, 10, 100, 5000, 300_000] {
            let mut ghost = Ghost::default();
            let last = 4 * window + 20_000;
            (0..last).for_each(|i| ghost.insert(key(i), 1, window, window, true));
            let recent = (last - window..last).filter(|i| ghost.way(mix(key(*i))).is_some());
            let recent = recent.count() as u64;
            let gone = last - 2 * window - window / 8 - 1..last - window - window / 8 - 1;
            let stale = gone.filter(|i| ghost.way(mix(key(*i))).is_some()).count() as u64;
            assert!(recent * 100 >= window * 93, "{recent} of {window}");
            assert!(stale * 1000 <= window + 999, "{stale} of {window}");
            assert!(ghost.bytes() as u64 <= window * 8 + 4200, "{} for {window}", ghost.bytes());
        }
    }

    #[test]
    fn keys_can_be_removed_and_memory_is_freed() {
        let mut ghost = Ghost::default();
        (0..10_000).for_each(|i| ghost.insert(key(i), 1, 10_000, 10_000, true));
        assert!(ghost.take(key(9_000)) && !ghost.take(key(9_000)));
        let full = ghost.bytes();
        (0..10_000).for_each(|i| ghost.insert(key(i), 1, 100, 100, true));
        assert!(ghost.bytes() < full / 8, "{}", ghost.bytes());
        while ghost.free_step() {}
        assert_eq!(ghost.bytes(), 0);
    }
}
