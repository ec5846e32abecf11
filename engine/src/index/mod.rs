//! The index: maps a key to the address of its record.
//!
//! ```text
//! Index ─► Directory ─► page of 64 slots ─► Tree ─┬► Table of ≤ 128 Buckets
//!                                                 └► Branch: 16 Trees, 4 bits each
//! Bucket (64 bytes)  │ entry │ entry │ entry │ entry │ entry │ entry │ free │ free │
//! ```
//!
//! An entry takes eight bytes: an address and the *fragment*, 28 bits of the key's hash. Fragments
//! may collide, so a lookup compares the key with the record. Flushing a database or dropping a
//! slot detaches (*retires*) its tables at once; `drain` then frees them in bounded steps.

mod arena;
mod bucket;
mod compaction;
mod directory;
mod job_items;
mod table;
mod tree;

use std::collections::VecDeque;
use std::io;

pub(crate) use bucket::Entry;
use compaction::Trimming;
pub(crate) use directory::Directory;
use directory::SlotSet;
use job_items::JobItems;
use rand::RngExt;
use rand::rngs::SmallRng;
pub(crate) use table::TABLE_BYTES_MAX;
use table::Table;
pub(crate) use tree::{Footprint, Tree};
use velodrome_ids::{Slot, SlotRange};

use crate::databases::DatabaseSet;
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, STEP_ITEMS_MAX, STEP_TABLES_MAX};
use crate::memory::{Address, prefetch};
use crate::stats::Work;

/// Detached tables that are waiting to be drained.
#[derive(Debug)]
struct Retired {
    directory: Option<Box<Directory>>,
    trees: Vec<Tree>,
    /// The table that is being drained, and its next cell.
    table: Option<(Table, usize)>,
    /// Serial of the newest segment when the tables were detached. They cannot point to records in
    /// later segments.
    segment_serial: u64,
}

#[derive(Debug)]
pub(crate) struct Index {
    physical_dbs: [Option<Box<Directory>>; DATABASES_MAX],
    /// Which slots are replica slots. Each directory duplicates this set.
    replica_slots: SlotSet,
    items: u64,
    /// By physical database, up to the last one that has had job data.
    job_items: Vec<Option<Box<JobItems>>>,
    pub(crate) footprint: Footprint,
    trimming: Trimming,
    retired: VecDeque<Retired>,
}

impl Index {
    /// An empty index with address space for tables that take up to `bytes_max` bytes together.
    pub(crate) fn reserve(bytes_max: u64) -> io::Result<Self> {
        Ok(Self {
            physical_dbs: Default::default(),
            replica_slots: [0; _],
            items: 0,
            job_items: Vec::new(),
            footprint: Footprint::reserve(bytes_max)?,
            trimming: Trimming::default(),
            retired: VecDeque::new(),
        })
    }

    /// Whether this node is a replica for the slot.
    #[inline]
    pub(crate) fn is_replica(&self, slot: Slot) -> bool {
        directory::has(&self.replica_slots, slot)
    }

    /// Marks slots as replica or primary slots. Returns whether there are any replica slots now.
    pub(crate) fn set_replica(&mut self, slots: SlotRange, is_replica: bool) -> bool {
        for slot in slots.iter() {
            let was_replica = self.is_replica(slot);
            for jobs in self.job_items.iter_mut().flatten() {
                if let count @ 1.. = jobs.take(slot, was_replica) {
                    jobs.add(slot, is_replica, count);
                }
            }
            let page = slot.index() / 64;
            let bit = 1 << (slot.index() % 64);
            self.replica_slots[page] =
                self.replica_slots[page] & !bit | if is_replica { bit } else { 0 };
            self.physical_dbs.iter_mut().flatten().for_each(|it| it.set_replica(slot, is_replica));
        }
        self.replica_slots.iter().any(|word| *word != 0)
    }

    /// Number of items in all databases, excluding replica slots.
    pub(crate) fn primary_items(&self) -> u64 {
        self.physical_dbs.iter().flatten().map(|directory| directory.len()).sum()
    }

    /// Number of items in a physical database, including replica slots.
    pub(crate) fn items_in(&self, physical_db: u8) -> u64 {
        self.directory(physical_db).map_or(0, Directory::len_with_replicas)
    }

    /// The sum of `count` over all physical databases but the `skipped` ones.
    pub(crate) fn count(&self, skipped: DatabaseSet, count: impl Fn(&Directory) -> u64) -> u64 {
        self.directories(skipped).map(|(_, directory)| count(directory)).sum()
    }

    fn directories(&self, skipped: DatabaseSet) -> impl Iterator<Item = (u8, &Directory)> {
        let all = (0..)
            .zip(&self.physical_dbs)
            .filter_map(|(physical_db, it)| Some((physical_db, it.as_deref()?)));
        all.filter(move |(physical_db, _)| !skipped.contains(*physical_db))
    }

    /// Number of items in all databases.
    #[inline]
    pub(crate) fn items(&self) -> u64 {
        self.items
    }

    /// The tables of a physical database; `None` if it was never written to.
    #[inline]
    pub(crate) fn directory(&self, physical_db: u8) -> Option<&Directory> {
        self.physical_dbs[physical_db as usize].as_deref()
    }

    /// The tables of a slot.
    #[inline]
    pub(crate) fn tree(&self, physical_db: u8, slot: Slot) -> Option<&Tree> {
        self.directory(physical_db)?.tree(slot)
    }

    /// Prefetches the slots of all these keys, and then the buckets in which searches for them
    /// begin.
    #[inline]
    pub(crate) fn prefetch(&self, hashes: impl Iterator<Item = KeyHash> + Clone) {
        hashes.clone().for_each(|hash| self.prefetch_slot(hash));
        hashes.for_each(|hash| self.prefetch_bucket(hash));
    }

    #[inline]
    pub(crate) fn prefetch_slot(&self, hash: KeyHash) {
        self.tree(hash.physical_db, hash.slot).into_iter().for_each(prefetch);
    }

    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: KeyHash) {
        if let Some(tree) = self.tree(hash.physical_db, hash.slot) {
            tree.leaf(hash.fragment).0.prefetch_home(hash.fragment);
        }
    }

    /// The address with this hash that satisfies `is_match`.
    #[inline(always)]
    pub(crate) fn find(
        &self,
        hash: KeyHash,
        is_match: impl FnMut(Address) -> bool,
    ) -> Option<Address> {
        self.tree(hash.physical_db, hash.slot)?.find(hash.fragment, is_match)
    }

    /// Whether the index contains `address` for the key of `hash`. Not inlined, as most callers
    /// seldom need it.
    #[inline(never)]
    pub(crate) fn contains(&self, hash: KeyHash, address: Address) -> bool {
        self.find(hash, |at| at == address).is_some()
    }

    /// Adds a key; it must not exist yet.
    pub(crate) fn insert(&mut self, hash: KeyHash, address: Address) {
        let footprint = &mut self.footprint;
        let directory = self.physical_dbs[hash.physical_db as usize]
            .get_or_insert_with(|| Directory::new(self.replica_slots, footprint));
        directory.insert(hash.slot, Entry::new(address, hash.fragment), footprint);
        self.items += 1;
    }

    /// Changes the address of a key whose record moved.
    ///
    /// # Panics
    /// If the index does not have `old` for this key.
    pub(crate) fn replace(&mut self, hash: KeyHash, old: Address, new: Address) {
        let [old, new] = [old, new].map(|address| Entry::new(address, hash.fragment));
        let directory = self.physical_dbs[hash.physical_db as usize].as_mut();
        let tree = directory.and_then(|it| it.tree_mut(hash.slot));
        let moved = tree.is_some_and(|it| it.leaf_mut(hash.fragment).replace(old, new));
        assert!(moved, "a live record is in the index");
    }

    /// Moves the table that contains `hash` into a gap of its size class. Returns the number of
    /// bytes moved.
    pub(crate) fn fill_gap(&mut self, hash: KeyHash) -> usize {
        let directory = self.physical_dbs[hash.physical_db as usize].as_mut();
        let tree = directory.and_then(|it| it.tree_mut(hash.slot));
        tree.map_or(0, |it| it.leaf_mut(hash.fragment).fill_gap(&mut self.footprint.arena))
    }

    /// Removes a key.
    ///
    /// # Panics
    /// If the index does not have `address` for this key.
    pub(crate) fn remove(&mut self, hash: KeyHash, address: Address) {
        let entry = Entry::new(address, hash.fragment);
        let footprint = &mut self.footprint;
        let directory = self.physical_dbs[hash.physical_db as usize].as_mut();
        let removed = directory.is_some_and(|it| it.remove(hash.slot, entry, footprint));
        assert!(removed, "a live record is in the index");
        self.items -= 1;
    }

    /// Whether a pass that shrinks underfilled hash tables is due.
    #[inline]
    pub(crate) fn needs_trim(&self) -> bool {
        self.trimming.is_due(self.footprint.underfilled_removals, self.items)
    }

    /// Checks a few tables and shrinks at most one.
    pub(crate) fn trim_step(&mut self) {
        self.trimming.step(&mut self.physical_dbs, &mut self.footprint);
    }

    /// Counts an item that gained or lost a TTL.
    #[inline]
    pub(crate) fn count_ttl(&mut self, hash: KeyHash, had: bool, has: bool) {
        if had == has {
            return;
        }
        let directory = self.physical_dbs[hash.physical_db as usize].as_mut();
        directory.expect("an item has a directory").count_ttl(hash.slot, has);
    }

    /// Number of items with a TTL in all databases.
    pub(crate) fn ttl_items(&self) -> u64 {
        self.physical_dbs
            .iter()
            .flatten()
            .map(|directory| directory.ttl_items_with_replicas())
            .sum()
    }

    /// Counts an item that has become job data, or is no longer.
    #[inline]
    pub(crate) fn count_job_item(&mut self, hash: KeyHash, is_job_data: bool) {
        let physical_db = usize::from(hash.physical_db);
        let is_replica = self.is_replica(hash.slot);
        if self.job_items.len() <= physical_db {
            self.job_items.resize_with(physical_db + 1, || None);
        }
        let jobs = self.job_items[physical_db].get_or_insert_with(JobItems::new);
        jobs.add(hash.slot, is_replica, if is_job_data { 1 } else { -1 });
    }

    /// Whether any item has ever been job data.
    #[inline]
    pub(crate) fn has_had_job_items(&self) -> bool {
        !self.job_items.is_empty()
    }

    /// The numbers of items that are job data, except in the `skipped` physical databases: in
    /// primary slots, and in all.
    pub(crate) fn job_items(&self, skipped: DatabaseSet) -> (u64, u64) {
        let physical_dbs =
            (0..).zip(&self.job_items).filter(|(physical_db, _)| !skipped.contains(*physical_db));
        let counted = physical_dbs.filter_map(|(_, jobs)| jobs.as_deref());
        counted.fold((0, 0), |sum, it| (sum.0 + it.len(), sum.1 + it.len_with_replicas()))
    }

    fn jobs_of(&self, physical_db: u8) -> Option<&JobItems> {
        self.job_items.get(usize::from(physical_db))?.as_deref()
    }

    /// Detaches all tables of a physical database. Their records are drained later.
    pub(crate) fn retire_physical_db(&mut self, physical_db: u8, segment_serial: u64) {
        let Some(directory) = self.physical_dbs[physical_db as usize].take() else { return };
        self.items -= directory.len_with_replicas();
        self.job_items.get_mut(usize::from(physical_db)).map(Option::take);
        let directory = Some(directory);
        let trees = Vec::new();
        let table = None;
        self.retired.push_back(Retired { directory, trees, table, segment_serial });
    }

    /// Detaches all tables of a slot. Their records are drained later.
    pub(crate) fn retire_slot(&mut self, physical_db: u8, slot: Slot, segment_serial: u64) {
        let Some(directory) = &mut self.physical_dbs[physical_db as usize] else { return };
        let len = directory.slot_len(slot);
        let Some(tree) = directory.take_slot(slot, &mut self.footprint) else { return };
        self.items -= len;
        let is_replica = self.is_replica(slot);
        if let Some(Some(jobs)) = self.job_items.get_mut(usize::from(physical_db)) {
            jobs.take(slot, is_replica);
        }
        let directory = None;
        let trees = vec![tree];
        let table = None;
        self.retired.push_back(Retired { directory, trees, table, segment_serial });
    }

    /// Whether tables of a flushed database or slot are still being freed lazily.
    pub(crate) fn is_draining(&self) -> bool {
        !self.retired.is_empty()
    }

    /// Drains retired tables in one bounded step. `visit` gets each entry with the serial of the
    /// newest segment that it can point to.
    pub(crate) fn drain(&mut self, mut visit: impl FnMut(Entry, u64)) -> Work {
        let mut work = Work::default();
        while work.items < STEP_ITEMS_MAX && work.tables < STEP_TABLES_MAX {
            let Some(retired) = self.retired.front_mut() else { break };
            if !retired.drain(&mut self.footprint, &mut work, &mut visit) {
                self.retired.pop_front();
            }
        }
        work
    }

    /// Visits up to `count` neighbouring items, starting at a random one. Like all sampling, it
    /// excludes replica slots and the `skipped` physical databases.
    ///
    /// Including neighbouring slots keeps the miss ratio of LRU with 1,375 items 0.0007 above that
    /// of exact LRU instead of 0.0098.
    pub(crate) fn sample(
        &self,
        rng: &mut SmallRng,
        skipped: DatabaseSet,
        count: usize,
        mut visit: impl FnMut(KeyHash, Address),
    ) {
        if let Some(DrawnItem { physical_db, directory, .. }) =
            self.any_item(rng, skipped, |_, it| it.len())
        {
            directory.sample(rng, count, |slot, entry| {
                visit(hash_of(physical_db, slot, entry), entry.address())
            });
        }
    }

    /// Visits up to `count` items of a random slot that has items with a TTL.
    pub(crate) fn sample_with_ttl(
        &self,
        rng: &mut SmallRng,
        skipped: DatabaseSet,
        count: usize,
        visit: &mut dyn FnMut(KeyHash, Address),
    ) {
        let found = self.any_item(rng, skipped, |_, it| it.ttl_items());
        let Some(DrawnItem { physical_db, directory, rank }) = found else { return };
        let slot = directory.slot_of_ttl_item(rank);
        directory.sample_slot(rng, slot, count, |entry| {
            visit(hash_of(physical_db, slot, entry), entry.address())
        });
    }

    /// Visits up to `count` items of a random slot that has items which are not job data.
    pub(crate) fn sample_beside_jobs(
        &self,
        rng: &mut SmallRng,
        skipped: DatabaseSet,
        count: usize,
        visit: &mut dyn FnMut(KeyHash, Address),
    ) {
        let others = |physical_db, it: &Directory| {
            it.len() - self.jobs_of(physical_db).map_or(0, JobItems::len)
        };
        let Some(DrawnItem { physical_db, directory, rank }) = self.any_item(rng, skipped, others)
        else {
            return;
        };
        let slot = directory.slot_beside_jobs(self.jobs_of(physical_db), rank);
        directory.sample_slot(rng, slot, count, |entry| {
            visit(hash_of(physical_db, slot, entry), entry.address())
        });
    }

    /// Picks an item uniformly at random, where `count` gives the items per database.
    fn any_item(
        &self,
        rng: &mut SmallRng,
        skipped: DatabaseSet,
        count: impl Fn(u8, &Directory) -> u64,
    ) -> Option<DrawnItem<'_>> {
        let all: u64 =
            self.directories(skipped).map(|(physical_db, it)| count(physical_db, it)).sum();
        let mut at = if all == 0 { return None } else { rng.random_range(0..all) };
        for (physical_db, directory) in self.directories(skipped) {
            match at.checked_sub(count(physical_db, directory)) {
                Some(rest) => at = rest,
                None => return Some(DrawnItem { physical_db, directory, rank: at }),
            }
        }
        None
    }

    /// Visits every item of the primary slots, except in the `skipped` physical databases. Only for few items.
    pub(crate) fn for_each(&self, skipped: DatabaseSet, mut visit: impl FnMut(KeyHash, Address)) {
        for (physical_db, directory) in self.directories(skipped) {
            for slot in directory.slots(0) {
                let tables = directory.tree(slot).into_iter().flat_map(|tree| tree.leaves(0));
                let entries = tables.flat_map(|(table, _)| table.iter());
                entries.for_each(|entry| visit(hash_of(physical_db, slot, entry), entry.address()));
            }
        }
    }
}

/// An item that was drawn at random.
struct DrawnItem<'a> {
    physical_db: u8,
    directory: &'a Directory,
    /// How many of the counted items precede it in the directory.
    rank: u64,
}

fn hash_of(physical_db: u8, slot: Slot, entry: Entry) -> KeyHash {
    KeyHash { slot, physical_db, fragment: entry.fragment() }
}

impl Drop for Index {
    /// Frees all tables, because the arena is unmapped only then.
    fn drop(&mut self) {
        (0..DATABASES_MAX as u8).for_each(|physical_db| self.retire_physical_db(physical_db, 0));
        for mut retired in core::mem::take(&mut self.retired) {
            retired.free(&mut self.footprint);
        }
    }
}

impl Retired {
    /// Frees all tables at once.
    fn free(&mut self, footprint: &mut Footprint) {
        let table = self.table.take();
        table.into_iter().for_each(|(table, _)| table.free(&mut footprint.arena));
        loop {
            self.trees.drain(..).for_each(|mut tree| tree.free(footprint));
            if !self.take_page(footprint) {
                break;
            }
        }
    }

    /// Continues to drain. Returns whether anything is left.
    fn drain(
        &mut self,
        footprint: &mut Footprint,
        work: &mut Work,
        visit: &mut impl FnMut(Entry, u64),
    ) -> bool {
        if let Some((table, cell)) = &mut self.table {
            while work.items < STEP_ITEMS_MAX && *cell < table.cells() {
                if let Some(entry) = table.get(*cell) {
                    visit(entry, self.segment_serial);
                    work.items += 1;
                }
                *cell += 1;
            }
            if *cell < table.cells() {
                return true;
            }
            work.tables += 1;
            let table = self.table.take();
            table.into_iter().for_each(|(table, _)| table.free(&mut footprint.arena));
        }
        match self.trees.pop() {
            Some(Tree::Table(table)) => self.table = Some((table, 0)),
            Some(Tree::Branch(children)) => {
                footprint.fixed_bytes -= size_of_val(&*children);
                self.trees.extend(*children);
            }
            None => return self.take_page(footprint),
        }
        true
    }

    /// Queues the trees of the flushed directory's next page of slots for freeing, or frees the
    /// directory if it has none left. Returns false if there is no directory.
    fn take_page(&mut self, footprint: &mut Footprint) -> bool {
        let Some(directory) = &mut self.directory else { return false };
        if let Some(trees) = directory.take_page(footprint) {
            self.trees = trees;
        } else {
            footprint.fixed_bytes -= size_of::<Directory>();
            self.directory = None;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{SLOT_COUNT, SMALL_GROWTH_BYTES_MAX};

    /// The growth that a TTL may add to the timing wheel at the same time.
    const WHEEL_CHUNK_BYTES: usize = 512;

    fn hash(i: u64, physical_db: u8) -> KeyHash {
        let hash = i.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        KeyHash { slot: Slot::from_low_bits(hash >> 50), physical_db, fragment: (hash as u32) >> 4 }
    }

    /// Like `hash`, but spread as unevenly as random hashes.
    fn random_hash(i: u64) -> KeyHash {
        let mixed = (i ^ (i >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash(mixed ^ (mixed >> 27), 0)
    }

    /// Shrinks tables and moves them into gaps. Maintenance does the same, but finds a table's hash
    /// through the record.
    fn compact(index: &mut Index, hash: impl Fn(u64) -> KeyHash) {
        while index.needs_trim() {
            index.trim_step();
        }
        let mut holes = usize::MAX;
        while let Some(entry) = index.footprint.arena.next_to_move(&mut holes) {
            assert!(index.fill_gap(hash(entry.address().0)) > 0);
        }
    }

    #[test]
    fn an_insertion_stays_within_growth_max() {
        // Insert and remove items in one slot, in a page of slots, and in all slots.
        for slots in [1, 64, SLOT_COUNT] {
            let mut index = Index::reserve(256 << 20).expect("reserves");
            let hash = |i: u64| KeyHash {
                slot: Slot::from_index(random_hash(i).slot.index() % slots),
                ..random_hash(i)
            };
            for i in 0..100_000 {
                let before = index.footprint.bytes();
                let declared = index.footprint.growth_max;
                index.insert(hash(i), Address(i));
                let added = index.footprint.bytes().saturating_sub(before) + WHEEL_CHUNK_BYTES;
                assert!(added as u64 <= declared, "{added} of {declared} in {slots} slots");
                if i % 3 == 0 {
                    index.remove(hash(i / 2), Address(i / 2));
                    index.insert(hash(i / 2), Address(i / 2));
                }
            }
            let small = index.footprint.growth_max == SMALL_GROWTH_BYTES_MAX;
            assert_eq!(small, slots == SLOT_COUNT, "{slots} slots");
        }
    }

    #[test]
    fn a_retired_database_is_drained_in_bounded_steps() {
        let mut index = Index::reserve(256 << 20).expect("reserves");
        for i in 0..100_000 {
            index.insert(hash(i, (i % 2) as u8), Address(i));
        }
        index.retire_physical_db(0, 77);
        assert_eq!((index.items(), index.directory(0).is_none()), (50_000, true));
        let mut seen = Vec::new();
        while index.is_draining() {
            let work = index.drain(|entry, serial| {
                assert_eq!(serial, 77);
                seen.push(entry.address().0);
            });
            assert!(work.items <= STEP_ITEMS_MAX && work.tables <= STEP_TABLES_MAX, "{work:?}");
        }
        seen.sort_unstable();
        assert!(seen.iter().copied().eq((0..100_000).step_by(2)));
        (0..100_000).filter(|i| i % 2 == 1).for_each(|i| index.remove(hash(i, 1), Address(i)));
        index.retire_physical_db(1, 0);
        while index.is_draining() {
            index.drain(|_, _| ());
        }
        let Footprint { fixed_bytes, arena, .. } = &index.footprint;
        assert_eq!((index.items(), *fixed_bytes, arena.allocated_bytes()), (0, 0, 0));
    }

    #[test]
    fn an_item_takes_eleven_bytes_at_most() {
        let mut index = Index::reserve(256 << 20).expect("reserves");
        let mut count = 0;
        for target_count in [3_700_000, 5_000_000, 7_000_000] {
            (count..target_count).for_each(|i| index.insert(random_hash(i), Address(i)));
            count = target_count;
            compact(&mut index, random_hash);
            let each = index.footprint.bytes() as f64 / count as f64;
            println!("{count} items: {each:.2} bytes each");
            assert!(each <= 11.0);
        }
    }

    #[test]
    fn churn_does_not_increase_bytes_per_item() {
        // As many items per slot as with 3.7, 5 and 7 million items in all slots.
        let slots = SLOT_COUNT as u64 / 32;
        let hash = |i| KeyHash {
            slot: Slot::new(random_hash(i).slot.number() % slots as u16),
            ..random_hash(i)
        };
        for per_slot in [226, 305, 427] {
            let mut index = Index::reserve(256 << 20).expect("reserves");
            let count = per_slot * slots;
            (0..count).for_each(|i| index.insert(hash(i), Address(i)));
            compact(&mut index, hash);
            let fresh = index.footprint.bytes() as f64 / count as f64;
            for i in count..11 * count {
                index.remove(hash(i - count), Address(i - count));
                index.insert(hash(i), Address(i));
            }
            compact(&mut index, hash);
            let churned = index.footprint.bytes() as f64 / count as f64;
            println!("{per_slot} items per slot: {fresh:.2} bytes each, {churned:.2} after churn");
            assert!(churned <= 11.3 && churned <= fresh * 1.1);
        }
    }

    #[test]
    fn tables_are_trimmed_after_many_removals() {
        let mut index = Index::reserve(256 << 20).expect("reserves");
        let count = 5_000_000;
        (0..count).for_each(|i| index.insert(random_hash(i), Address(i)));
        (0..count / 2).for_each(|i| index.remove(random_hash(i), Address(i)));
        compact(&mut index, random_hash);
        let each = index.footprint.bytes() as f64 / index.items() as f64;
        println!("{each:.2} bytes each");
        assert!(each <= 11.3);
    }

    #[test]
    fn retiring_a_slot_does_not_affect_others() {
        let mut index = Index::reserve(256 << 20).expect("reserves");
        let at = |slot, i: u64| KeyHash { slot: Slot::new(slot), ..hash(i, 3) };
        (0..5000).for_each(|i| index.insert(at(9, i), Address(i)));
        (0..10).for_each(|i| index.insert(at(10, i), Address(i)));
        index.retire_slot(3, Slot::new(9), 1);
        let mut drained = 0;
        while index.is_draining() {
            index.drain(|_, _| drained += 1);
        }
        assert_eq!((drained, index.items()), (5000, 10));
        assert!(index.contains(at(10, 4), Address(4)) && !index.contains(at(9, 4), Address(4)));
    }
}
