//! A hash table for the intermediate results of long commands.

use hashbrown::HashTable;
use velodrome_collections::steps;

use crate::limits::RESERVED_ROWS_MAX;

/// The mean number of entries in a partition. Nearly none then outgrows a table of 8,192 buckets.
const PARTITION_LEN: usize = 6800;

/// A hash table in partitions, so that no step initialises or rehashes much of it.
pub(super) struct Partitions<T>(Vec<HashTable<T>>);

impl<T> Partitions<T> {
    /// Prepares for up to `len` entries, of a task with `total_len` rows.
    pub(super) async fn new(len: usize, total_len: usize) -> Self {
        let len = len.min(RESERVED_ROWS_MAX);
        let count = len.div_ceil(PARTITION_LEN).max(1);
        let mut tables = Vec::with_capacity(count);
        for _ in 0..count {
            steps::pause_if_long(total_len).await;
            tables.push(HashTable::with_capacity(len.div_ceil(count)));
        }
        Self(tables)
    }

    /// The table for the entries with this hash.
    #[inline]
    pub(super) fn table_of(&mut self, hash: u64) -> &mut HashTable<T> {
        // A table uses the lowest and the highest bits.
        let at = (u64::from((hash >> 24) as u32) * self.0.len() as u64) >> u32::BITS;
        &mut self.0[at as usize]
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher;

    use super::*;

    #[test]
    fn entries_are_spread_evenly() {
        let (len, hasher) = (100_000, hashbrown::DefaultHashBuilder::default());
        let mut partitions = steps::complete(Partitions::new(len, len));
        for number in 0..len {
            let hash = |number: &usize| hasher.hash_one(number.to_string());
            partitions.table_of(hash(&number)).insert_unique(hash(&number), number, hash);
        }
        assert!(partitions.0.iter().all(|table| (1..2 * PARTITION_LEN).contains(&table.len())));
    }
}
