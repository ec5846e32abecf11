//! The leaves of the index: small hash tables with linear probing over buckets.
//!
//! A table is an array of buckets that fills a block of the arena. Each entry is in its home bucket
//! or, if that was full, in one of the next buckets, wrapping around at the end. A search stops at
//! the first bucket with a free cell.
//!
//! So all buckets between an entry's home and its actual bucket must be full. A removal restores
//! this by backward-shift deletion, which avoids tombstones. A hit reads 1.1 cache lines on
//! average, and 1.3 in a full table. A rebuild touches no items, because the fragment determines an
//! entry's position.

use crate::index::arena::{Arena, Buckets, block_for};
use crate::index::bucket::{BUCKET_CELLS, Bucket, Entry};
use crate::limits::TABLE_BUCKETS_MAX;
use crate::memory::{Address, prefetch};

pub(crate) const TABLE_BYTES_MAX: usize = TABLE_BUCKETS_MAX * size_of::<Bucket>();
/// A table is full when four of its buckets, 32 cells, contain this many entries on average.
///
/// 28 would cost 0.3 bytes more per item; 30 would lengthen probe sequences.
const FULL_LOAD: usize = 29;
/// A table is underfilled if its entries would fit the next smaller size and still leave 1/N of the
/// cells free.
///
/// Shrinking underfilled tables keeps the index at 10.5 bytes per item instead of 11.6.
const TRIM_SLACK: usize = 16;
/// A removal shrinks a table of more than `SHRINKS_AT_ONCE_BUCKETS_MAX` buckets only if the smaller
/// size would leave 1/N of the cells free. Removing half of all items then costs about one rebuild
/// per table.
///
/// While 5 of 10 million items expire, shrinking late keeps the p99 turn time at 1.4 times its
/// normal value instead of 2.5.
const SHRINK_SLACK: usize = 4;
const SHRINKS_AT_ONCE_BUCKETS_MAX: usize = 8;
/// Low bits of a fragment that do not affect the position of its entry.
pub(crate) const HOME_IGNORED_BITS: u32 = 2;

/// The next smaller number of buckets that fills a block.
fn next_smaller_size(buckets: usize) -> usize {
    if buckets <= 8 {
        buckets.saturating_sub(1)
    } else {
        buckets - (1 << ((buckets - 1).ilog2() - 2))
    }
}

/// Number of entries at which a table of `buckets` buckets is full. It is always below the number
/// of cells.
#[inline]
fn max_entries(buckets: usize) -> usize {
    buckets * FULL_LOAD / 4
}

/// The number of buckets that `len` entries need.
fn buckets_for(len: usize) -> usize {
    block_for((len * 4).div_ceil(FULL_LOAD))
}

#[derive(Debug)]
pub(crate) struct Table {
    buckets: Buckets,
}

/// Whether a table can take one more entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Capacity {
    /// It has spare capacity.
    Ready,
    /// It was rebuilt with more buckets.
    Rebuilt,
    /// It is full and has the maximum size.
    Full,
}

/// The state of a table after a removal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Removed {
    /// It is not worth shrinking.
    RightSized,
    /// It can be trimmed.
    Underfilled,
    /// It was rebuilt with fewer buckets, or has none left.
    Shrunk,
}

impl Table {
    #[inline]
    pub(crate) fn new() -> Self {
        Self { buckets: Buckets::NONE }
    }

    /// An empty table with enough buckets for `len` entries.
    pub(crate) fn with_capacity(len: usize, arena: &mut Arena) -> Self {
        Self { buckets: arena.take(buckets_for(len)) }
    }

    pub(crate) fn free(self, arena: &mut Arena) {
        arena.free(self.buckets);
    }

    /// Moves the table into a gap of its size class. Returns the number of bytes moved.
    pub(crate) fn fill_gap(&mut self, arena: &mut Arena) -> usize {
        arena.fill(&mut self.buckets)
    }

    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.buckets.entries as usize
    }

    /// Number of cells, including free ones.
    #[inline]
    pub(crate) fn cells(&self) -> usize {
        self.buckets.len() * BUCKET_CELLS
    }

    /// Number of cells over which the entries are spread. In a single bucket, they are all at the
    /// front.
    #[inline]
    pub(crate) fn sampling_cells(&self) -> usize {
        if self.buckets.len() <= 1 { self.len() } else { self.cells() }
    }

    /// The entry at a cell, if there is one.
    #[inline]
    pub(crate) fn get(&self, cell: usize) -> Option<Entry> {
        self.buckets[cell / BUCKET_CELLS].get(cell % BUCKET_CELLS)
    }

    /// The home bucket of a fragment. Fragments in one table may share their upper bits, and those
    /// in neighbouring tables their lower bits. So all bits are mixed by a multiplication, and the
    /// upper half of the product is scaled to the number of buckets.
    #[inline]
    fn home(&self, fragment: u32) -> usize {
        let mixed = (fragment >> HOME_IGNORED_BITS).wrapping_mul(0x9e37_79b1);
        ((u64::from(mixed) * self.buckets.len() as u64) >> 32) as usize
    }

    /// The next bucket, wrapping around at the end.
    #[inline]
    fn next_bucket(&self, bucket: usize) -> usize {
        if bucket + 1 == self.buckets.len() { 0 } else { bucket + 1 }
    }

    /// Finds the entry of `fragment` that satisfies `is_match`.
    #[inline(always)]
    fn search(&self, fragment: u32, mut is_match: impl FnMut(Entry) -> bool) -> Option<FoundEntry> {
        let mut at = self.home(fragment);
        let mut needle = fragment;
        loop {
            let bucket = self.buckets.get(at)?;
            for cell in bucket.matches(needle) {
                if let Some(entry) = bucket.get(cell)
                    && is_match(entry)
                {
                    return Some(FoundEntry { entry, bucket: at, cell });
                }
            }
            // This terminates, because at least one bucket has a free cell.
            if !bucket.is_full() {
                return None;
            }
            (at, needle) = self.next_probe(at, needle);
        }
    }

    /// Where a search continues after its home bucket. This is rare, so it is computed only when
    /// needed; preparing it would cost every search a dozen instructions.
    #[cold]
    #[inline(never)]
    fn next_probe(&self, at: usize, needle: u32) -> (usize, u32) {
        (self.next_bucket(at), needle)
    }

    /// The address with this `fragment` that satisfies `is_match`.
    #[inline(always)]
    pub(crate) fn find(
        &self,
        fragment: u32,
        mut is_match: impl FnMut(Address) -> bool,
    ) -> Option<Address> {
        let found = self.search(
            fragment,
            #[inline(always)]
            |entry| is_match(entry.address()),
        );
        found.map(|found| found.entry.address())
    }

    /// Prefetches the cache line in which a search for `fragment` begins.
    #[inline]
    pub(crate) fn prefetch_home(&self, fragment: u32) {
        self.buckets.get(self.home(fragment)).into_iter().for_each(prefetch);
    }

    /// Ensures capacity for one more entry. `unbounded` lets the table grow beyond its maximum.
    #[inline]
    pub(crate) fn reserve_one(&mut self, unbounded: bool, arena: &mut Arena) -> Capacity {
        if self.len() < max_entries(self.buckets.len()) {
            return Capacity::Ready;
        }
        self.grow(unbounded, arena)
    }

    #[cold]
    fn grow(&mut self, unbounded: bool, arena: &mut Arena) -> Capacity {
        let bucket_count = block_for(self.buckets.len() + 1);
        if bucket_count > TABLE_BUCKETS_MAX && !unbounded {
            return Capacity::Full;
        }
        self.rebuild(bucket_count, arena);
        Capacity::Rebuilt
    }

    /// Adds an entry, which must not exist yet. The caller must have called `reserve_one`.
    #[inline]
    pub(crate) fn insert(&mut self, entry: Entry) {
        debug_assert!(self.len() < max_entries(self.buckets.len()));
        let mut at = self.home(entry.fragment());
        while self.buckets[at].is_full() {
            at = self.next_bucket(at);
        }
        self.buckets[at].push(entry);
        self.buckets.entries += 1;
    }

    /// Replaces an entry. Returns whether it existed.
    #[inline]
    pub(crate) fn replace(&mut self, old: Entry, new: Entry) -> bool {
        debug_assert_eq!(old.fragment(), new.fragment());
        let found = self.search(old.fragment(), |entry| entry == old);
        found.map(|FoundEntry { bucket, cell, .. }| self.buckets[bucket].set(cell, new)).is_some()
    }

    /// Removes an entry. Returns the state of the table, or `None` if the entry did not exist.
    pub(crate) fn remove(&mut self, entry: Entry, arena: &mut Arena) -> Option<Removed> {
        let FoundEntry { bucket, cell, .. } = self.search(entry.fragment(), |it| it == entry)?;
        self.vacate(bucket, cell);
        self.buckets.entries -= 1;
        if self.len() == 0 {
            core::mem::replace(self, Self::new()).free(arena);
            return Some(Removed::Shrunk);
        }
        if !self.fits_smaller(TRIM_SLACK) {
            return Some(Removed::RightSized);
        }
        let small = self.buckets.len() <= SHRINKS_AT_ONCE_BUCKETS_MAX;
        if !small && !self.fits_smaller(SHRINK_SLACK) {
            return Some(Removed::Underfilled);
        }
        self.shrink(arena);
        Some(Removed::Shrunk)
    }

    /// Shrinks the table if it is underfilled. Returns whether it was.
    pub(crate) fn trim(&mut self, arena: &mut Arena) -> bool {
        let is_underfilled = self.fits_smaller(TRIM_SLACK);
        if is_underfilled {
            self.shrink(arena);
        }
        is_underfilled
    }

    /// Whether the entries would fit the next smaller size and still leave one cell in `slack`
    /// free.
    #[inline]
    fn fits_smaller(&self, slack: usize) -> bool {
        let smaller_capacity = max_entries(next_smaller_size(self.buckets.len()));
        self.len() + smaller_capacity / slack < smaller_capacity
    }

    /// Shrinks to the smallest size that leaves some cells free.
    #[cold]
    fn shrink(&mut self, arena: &mut Arena) {
        self.rebuild(buckets_for(self.len() + self.len() / TRIM_SLACK), arena);
    }

    /// Frees a cell. If its bucket was full, a later entry that had overflowed from it or from a
    /// bucket before it moves into the cell. That entry's own cell is then freed in the same way.
    fn vacate(&mut self, mut bucket: usize, mut cell: usize) {
        loop {
            let was_full = self.buckets[bucket].is_full();
            self.buckets[bucket].remove(cell);
            if !was_full {
                return;
            }
            let Some(next) = self.find_overflowed(bucket) else { return };
            let entry = self.buckets[next.0].get(next.1).expect("the cell is occupied");
            self.buckets[bucket].push(entry);
            (bucket, cell) = next;
        }
    }

    /// Finds an entry after the bucket `freed` whose home is that bucket or an earlier one. The
    /// search ends with the run of full buckets.
    fn find_overflowed(&self, freed: usize) -> Option<(usize, usize)> {
        let mut at = self.next_bucket(freed);
        let mut distance = 1;
        while at != freed {
            let bucket = &self.buckets[at];
            let cell = bucket.iter().position(|entry| {
                let home = self.home(entry.fragment());
                let displacement =
                    if home <= at { at - home } else { at + self.buckets.len() - home };
                displacement >= distance
            });
            if let Some(cell) = cell {
                return Some((at, cell));
            }
            if !bucket.is_full() {
                return None;
            }
            at = self.next_bucket(at);
            distance += 1;
        }
        None
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry> + '_ {
        self.buckets.iter().flat_map(Bucket::iter)
    }

    /// Rehashes all entries into a new table of `buckets` buckets.
    fn rebuild(&mut self, buckets: usize, arena: &mut Arena) {
        let rebuilt = Self::of(self.iter(), buckets, arena);
        core::mem::replace(self, rebuilt).free(arena);
    }

    /// Builds a table with these entries. A separate list counts how full each bucket is, because
    /// searching for free cells would be most of the work.
    fn of(entries: impl Iterator<Item = Entry>, buckets: usize, arena: &mut Arena) -> Self {
        let mut table = Self { buckets: arena.take(buckets) };
        let lens = &mut arena.lens;
        lens.clear();
        lens.resize(buckets, 0);
        entries.for_each(|entry| {
            let mut at = table.home(entry.fragment());
            while usize::from(lens[at]) == BUCKET_CELLS {
                at = table.next_bucket(at);
            }
            table.buckets[at].set(usize::from(lens[at]), entry);
            lens[at] += 1;
            table.buckets.entries += 1;
        });
        table
    }
}

/// An entry, and where its table has it.
struct FoundEntry {
    entry: Entry,
    bucket: usize,
    cell: usize,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::limits::FRAGMENT_BITS;

    /// An entry whose fragment depends on all bits of `i`.
    fn entry(i: u64) -> Entry {
        Entry::new(Address(i), (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 36) as u32)
    }

    fn arena() -> Arena {
        Arena::reserve(16 << 20).expect("reserves")
    }

    fn fill(table: &mut Table, numbers: core::ops::Range<u64>, arena: &mut Arena) {
        for i in numbers {
            assert_ne!(table.reserve_one(false, arena), Capacity::Full);
            table.insert(entry(i));
        }
    }

    #[test]
    fn table_sizes_match_size_classes() {
        let arena = &mut arena();
        let sizes = [1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 40, 48, 56, 64, 80];
        let mut expected = sizes.iter().chain(&[96, 112, 128, 160]).copied();
        let mut size = 0;
        for _ in 0..25 {
            let next = block_for(size + 1);
            assert_eq!((Some(next), next_smaller_size(next)), (expected.next(), size));
            size = next;
        }
        for len in 1..=max_entries(TABLE_BUCKETS_MAX) {
            let buckets = Table::with_capacity(len, arena).buckets.len();
            assert!(
                max_entries(buckets) >= len && max_entries(next_smaller_size(buckets)) < len,
                "{len}: {buckets}"
            );
        }
    }

    #[test]
    fn a_table_grows_to_its_maximum_and_then_reports_full() {
        let arena = &mut arena();
        let mut table = Table::new();
        assert_eq!((table.bytes(), table.cells(), table.find(1, |_| true)), (0, 0, None));
        fill(&mut table, 0..928, arena);
        assert_eq!((table.cells(), table.reserve_one(false, arena)), (1024, Capacity::Full));
        for i in 0..928 {
            assert_eq!(table.find(entry(i).fragment(), |at| at.0 == i), Some(Address(i)));
        }
        assert_eq!(table.find(entry(5).fragment(), |at| at.0 == 6), None);
        assert_eq!(table.reserve_one(true, arena), Capacity::Rebuilt);
        assert_eq!((table.cells(), table.iter().count()), (160 * 8, 928));
    }

    #[test]
    fn churn_does_not_lengthen_probes() {
        let arena = &mut arena();
        let mut table = Table::new();
        fill(&mut table, 0..700, arena);
        let cells = table.cells();
        for i in 700..200_000 {
            assert_eq!(table.remove(entry(i - 700), arena), Some(Removed::RightSized));
            fill(&mut table, i..i + 1, arena);
            assert_eq!((table.len(), table.cells()), (700, cells));
        }
        let mut fresh = Table { buckets: arena.take(cells / BUCKET_CELLS) };
        fill(&mut fresh, 199_300..200_000, arena);
        let behind = |table: &Table| lines(table) - table.len();
        assert!(behind(&table) <= behind(&fresh) * 11 / 10, "{} lines", behind(&table));
    }

    /// Cache lines read to find every entry once.
    fn lines(table: &Table) -> usize {
        let distance = |(cell, entry): (usize, Entry)| {
            let at = cell / BUCKET_CELLS;
            let home = table.home(entry.fragment());
            1 + (at + table.buckets.len() - home) % table.buckets.len()
        };
        let cells = (0..table.cells()).filter_map(|cell| Some((cell, table.get(cell)?)));
        cells.map(distance).sum()
    }

    #[test]
    fn a_hit_reads_little_more_than_one_cache_line() {
        let arena = &mut arena();
        let mut rng = SmallRng::seed_from_u64(1);
        for (load_percent, lines_percent) in [(70, 108), (80, 120), (90, 155)] {
            let mut read = 0;
            let mut entries = 0;
            for _ in 0..200 {
                let mut table = Table { buckets: arena.take(40) };
                for i in 0..320 * load_percent / 100 {
                    let fragment = rng.random_range(0..1 << FRAGMENT_BITS);
                    table.insert(Entry::new(Address(i as u64), fragment));
                }
                read += lines(&table);
                entries += table.len();
            }
            println!("load {load_percent} %: {:.3} lines per hit", read as f64 / entries as f64);
            assert!(read * 100 < entries * lines_percent, "{read} lines, {entries} entries");
        }
    }

    #[test]
    fn a_table_shrinks_and_is_freed_when_empty() {
        let arena = &mut arena();
        let mut table = Table::new();
        fill(&mut table, 0..700, arena);
        for i in 0..700 {
            assert!(table.remove(entry(i), arena).is_some());
            let fewer = max_entries(next_smaller_size(table.cells() / BUCKET_CELLS));
            assert!(table.len() + fewer / SHRINK_SLACK >= fewer, "{i}");
        }
        assert_eq!((table.cells(), table.bytes()), (0, 0));
        assert_eq!(table.remove(entry(1), arena), None);
    }

    #[test]
    fn an_entry_can_be_replaced() {
        let arena = &mut arena();
        let mut table = Table::new();
        fill(&mut table, 0..10, arena);
        let moved = Entry::new(Address(99), entry(3).fragment());
        assert!(table.replace(entry(3), moved));
        assert!(!table.replace(entry(3), moved));
        assert_eq!(table.find(moved.fragment(), |at| at.0 == 99), Some(Address(99)));
    }

    /// Checks that a search finds every entry, and that no bucket has gaps.
    fn check(table: &Table, model: &BTreeSet<(u32, u64)>) {
        let actual = table.iter().map(|entry| (entry.fragment(), entry.address().0));
        assert!(actual.collect::<BTreeSet<_>>() == *model && table.len() == model.len());
        assert!(table.len() <= max_entries(table.buckets.len()));
        for (cell, entry) in (0..table.cells()).filter_map(|at| Some((at, table.get(at)?))) {
            let mut at = table.home(entry.fragment());
            while at != cell / BUCKET_CELLS {
                assert!(table.buckets[at].is_full(), "{entry:?} is out of reach");
                at = table.next_bucket(at);
            }
            assert!(cell % BUCKET_CELLS == 0 || table.get(cell - 1).is_some(), "a gap");
        }
    }

    /// Checks a table against a `BTreeSet` over random changes around `target_len` entries, with
    /// hash fragments from `draw`.
    fn agrees(seed: u64, target_len: usize, draw: impl Fn(&mut SmallRng) -> u32) {
        println!("seed {seed}, {target_len} entries");
        let arena = &mut arena();
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut table = Table::new();
        let mut model = BTreeSet::new();
        let mut order = Vec::new();
        for number in 0..6000 {
            let grows = rng.random_range(0..2 * target_len) >= model.len();
            if grows && table.reserve_one(false, arena) != Capacity::Full {
                let fragment = draw(&mut rng);
                table.insert(Entry::new(Address(number), fragment));
                model.insert((fragment, number));
                order.push((fragment, number));
            } else if !order.is_empty() {
                let cell = rng.random_range(0..order.len());
                let (fragment, old) = order[cell];
                let gone = Entry::new(Address(old), fragment);
                let moved = Address(old + (1 << 30));
                assert_eq!(table.find(fragment, |at| at.0 == old), Some(Address(old)));
                assert_eq!(table.find(fragment, |at| at == moved), None);
                model.remove(&(fragment, old));
                if rng.random_bool(0.2) {
                    assert!(table.replace(gone, Entry::new(moved, fragment)));
                    model.insert((fragment, moved.0));
                    order[cell].1 = moved.0;
                } else {
                    assert!(
                        table.remove(gone, arena).is_some() && table.remove(gone, arena).is_none()
                    );
                    order.swap_remove(cell);
                }
            }
            if number % 16 == 0 {
                check(&table, &model);
            }
        }
    }

    #[test]
    fn a_table_matches_a_set_for_any_fragment_distribution() {
        let any = |rng: &mut SmallRng| rng.random_range(0..1 << FRAGMENT_BITS);
        for (seed, target_len) in [3, 7, 14, 29, 57, 200, 460, 920].into_iter().enumerate() {
            let seed = seed as u64;
            agrees(seed, target_len, any);
            agrees(seed + 100, target_len, |rng| 0x0abc_0000 | (any(rng) & 0xffff));
            agrees(seed + 200, target_len, |rng| (any(rng) & 0x1f) << 9);
            agrees(seed + 300, target_len, |rng| {
                [0, (1 << FRAGMENT_BITS) - 1, 5][rng.random_range(0..3)]
            });
            // All homes are in the last tenth of the table, so that searches wrap around its end.
            agrees(seed + 400, target_len, |rng| {
                loop {
                    let fragment = any(rng);
                    let mixed = (fragment >> HOME_IGNORED_BITS).wrapping_mul(0x9e37_79b1);
                    if mixed > u32::MAX / 10 * 9 {
                        break fragment;
                    }
                }
            });
        }
    }
}
