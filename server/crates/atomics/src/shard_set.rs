//! Sets of a node's shards, as bitmaps.

use velodrome_ids::ShardId;

use crate::atomic::AtomicU64;
use crate::atomic::Ordering::{Acquire, Relaxed, Release};

const WORD_BITS: usize = u64::BITS as usize;
const WORDS: usize = 4;

/// A set of shards. It iterates in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardSet([u64; WORDS]);

impl ShardSet {
    /// The most shards that a node can have.
    pub const CAPACITY: usize = WORDS * WORD_BITS;

    /// Adds a shard.
    ///
    /// # Panics
    /// If it is not below [`ShardSet::CAPACITY`].
    #[inline]
    pub fn insert(&mut self, shard: ShardId) {
        let (word, bit) = place_of(shard);
        self.0[word] |= bit;
    }

    /// Adds all shards of another set.
    #[inline]
    pub fn merge(&mut self, other: Self) {
        (0..WORDS).for_each(|word| self.0[word] |= other.0[word]);
    }

    /// Whether it has this shard.
    #[inline]
    #[must_use]
    pub fn contains(&self, shard: ShardId) -> bool {
        let (word, bit) = place_of(shard);
        self.0[word] & bit != 0
    }

    /// Whether it has no shard.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |all, word| all | word) == 0
    }
}

impl FromIterator<ShardId> for ShardSet {
    fn from_iter<I: IntoIterator<Item = ShardId>>(shards: I) -> Self {
        let mut set = Self::default();
        shards.into_iter().for_each(|shard| set.insert(shard));
        set
    }
}

impl Iterator for ShardSet {
    type Item = ShardId;

    #[inline]
    fn next(&mut self) -> Option<ShardId> {
        let (index, word) = self.0.iter_mut().enumerate().find(|(_, word)| **word != 0)?;
        let shard = index * WORD_BITS + word.trailing_zeros() as usize;
        *word &= *word - 1;
        Some(ShardId::from_index(shard))
    }
}

/// A set that any thread adds to, and one thread empties.
#[derive(Debug, Default)]
pub struct AtomicShardSet([AtomicU64; WORDS]);

impl AtomicShardSet {
    /// Adds a shard. The thread that takes it sees what this one has written before.
    #[inline]
    pub fn insert(&self, shard: ShardId) {
        let (word, bit) = place_of(shard);
        self.0[word].fetch_or(bit, Release);
    }

    /// Removes and returns all shards. An empty set is not written, so its cache line stays shared.
    #[inline]
    pub fn take(&self) -> ShardSet {
        let mut taken = ShardSet::default();
        for (index, word) in self.0.iter().enumerate() {
            if word.load(Relaxed) != 0 {
                taken.0[index] = word.swap(0, Acquire);
            }
        }
        taken
    }

    /// Whether it has no shard.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| word.load(Relaxed) == 0)
    }
}

#[inline]
fn place_of(shard: ShardId) -> (usize, u64) {
    (shard.index() / WORD_BITS, 1 << (shard.index() % WORD_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_come_out_once_in_ascending_order() {
        loom::model(|| {
            let set = AtomicShardSet::default();
            [255, 64, 0, 63, 64].into_iter().for_each(|shard| set.insert(ShardId::new(shard)));
            assert!(!set.is_empty());
            assert_eq!(set.take().collect::<Vec<_>>(), [0, 63, 64, 255].map(ShardId::new));
            assert!(set.is_empty() && set.take().is_empty());
        });
    }
}
