//! Big keys: a bounded list of the items that take the most memory.
//!
//! The list is set-associative by key hash, and each set keeps its biggest items. An item enters
//! when it is written to a new address and is bigger than the smallest item of its set. Each entry
//! is revalidated within ten seconds, so a removed item blocks others for at most that long. Items
//! that were blocked enter the next time they are written.

use crate::key::KeyHash;
use crate::limits::BIG_KEYS_MAX;

/// Items per set.
const WAYS: usize = 8;
const SETS: usize = BIG_KEYS_MAX / WAYS;

/// An item and its size; 0 if the entry is free.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    hash: KeyHash,
    bytes: u32,
}

#[derive(Debug, Default)]
pub(crate) struct BigKeys {
    /// Size of the smallest item in the whole list, and in each set; 0 while there are free
    /// entries.
    floor: usize,
    floors: [u32; SETS],
    sets: [[Entry; WAYS]; SETS],
    /// The entry that was checked last, and when.
    checked: usize,
    pub(super) checked_ms: u64,
}

impl BigKeys {
    /// Records that an item of `bytes` was written.
    #[inline]
    pub(crate) fn on_write(&mut self, hash: KeyHash, bytes: usize) {
        if bytes > self.floor && bytes > self.floors[set_of(hash)] as usize {
            self.insert(hash, bytes);
        }
    }

    #[cold]
    #[inline(never)]
    fn insert(&mut self, hash: KeyHash, bytes: usize) {
        let number = set_of(hash);
        let set = &mut self.sets[number];
        let existing = set.iter().position(|it| it.bytes > 0 && it.hash == hash);
        let least = (0..WAYS).min_by_key(|way| set[*way].bytes).unwrap_or(0);
        set[existing.unwrap_or(least)] = Entry { hash, bytes: to_u32(bytes) };
        self.update_floors(number);
    }

    /// Updates the smallest sizes after a set has changed.
    fn update_floors(&mut self, number: usize) {
        self.floors[number] = self.sets[number].iter().map(|it| it.bytes).min().unwrap_or(0);
        self.floor = self.floors.iter().copied().min().unwrap_or(0) as usize;
    }

    /// Drops the items of a flushed physical database.
    pub(crate) fn on_flush(&mut self, physical_db: u8) {
        for number in 0..SETS {
            let stale =
                self.sets[number].iter_mut().filter(|it| it.hash.physical_db == physical_db);
            stale.for_each(|it| it.bytes = 0);
            self.update_floors(number);
        }
    }

    /// The next item to check. The caller reports its size to `correct`.
    pub(super) fn next_to_check(&mut self) -> Option<KeyHash> {
        self.checked = (self.checked + 1) % (SETS * WAYS);
        let Entry { hash, bytes } = self.sets[self.checked / WAYS][self.checked % WAYS];
        (bytes > 0).then_some(hash)
    }

    /// Sets the size of the item that was just checked; 0 if it no longer exists.
    pub(super) fn correct(&mut self, bytes: usize) {
        let listed = &mut self.sets[self.checked / WAYS][self.checked % WAYS].bytes;
        if core::mem::replace(listed, to_u32(bytes)) != to_u32(bytes) {
            self.update_floors(self.checked / WAYS);
        }
    }

    /// The listed items, in no particular order.
    pub(super) fn hashes(&self) -> impl Iterator<Item = KeyHash> {
        self.sets.iter().flatten().filter(|it| it.bytes > 0).map(|it| it.hash)
    }
}

#[inline]
fn set_of(hash: KeyHash) -> usize {
    (hash.fragment ^ u32::from(hash.slot.number())) as usize % SETS
}

fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// A listed item that still exists, with the memory that it takes.
pub(crate) struct BigItem<'a> {
    pub(crate) hash: KeyHash,
    pub(crate) key: &'a [u8],
    pub(crate) bytes: u64,
}

#[cfg(test)]
mod tests {
    use velodrome_ids::Slot;

    use super::*;

    fn hash(number: u32) -> KeyHash {
        let fragment = number.wrapping_mul(0x9e37_79b9) >> 4;
        KeyHash {
            slot: Slot::from_low_bits(number.into()),
            physical_db: (number % 3) as u8,
            fragment,
        }
    }

    #[test]
    fn the_biggest_of_many_are_listed() {
        let mut big = BigKeys::default();
        let size = |number: u32| number.wrapping_mul(2_654_435_761) % 100_000;
        (0..100_000).for_each(|number| big.on_write(hash(number), 1 + size(number) as usize));
        let mut by_size: Vec<u32> = (0..100_000).collect();
        by_size.sort_unstable_by_key(|number| size(*number));
        let found: Vec<KeyHash> = big.hashes().collect();
        assert_eq!(found.len(), SETS * WAYS);
        assert!(by_size.iter().rev().take(20).all(|number| found.contains(&hash(*number))));
    }

    #[test]
    fn removed_and_shrunk_items_are_displaced() {
        let mut big = BigKeys::default();
        (0..10_000).for_each(|number| big.on_write(hash(number), 1000));
        let before: Vec<KeyHash> = big.hashes().collect();
        let shrunk = &before[64..];
        for _ in 0..SETS * WAYS {
            let hash = big.next_to_check().expect("all are listed");
            big.correct(if shrunk.contains(&hash) { 10 } else { 0 });
        }
        assert!(big.hashes().eq(shrunk.iter().copied()));
        (20_000..30_000).for_each(|number| big.on_write(hash(number), 500));
        let after: Vec<KeyHash> = big.hashes().collect();
        assert_eq!(after.len(), SETS * WAYS);
        assert!(before.iter().all(|hash| !after.contains(hash)), "they were displaced");
    }
}
