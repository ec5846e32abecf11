//! The tables of one slot, as a trie over the top bits of the fragment.
//!
//! A slot starts with one table. When a table is full and has the maximum size, it becomes a branch
//! of sixteen tables, selected by the next four bits of the fragment. So the leaves cover ascending
//! ranges of fragments. Fragments that differ only in the lowest `HOME_IGNORED_BITS` bits are
//! always in the same leaf.

use std::io;

use crate::index::arena::Arena;
use crate::index::bucket::{BUCKET_CELLS, Entry};
use crate::index::table::{Capacity, HOME_IGNORED_BITS, Removed, Table};
use crate::limits::{
    BRANCH_FANOUT, FRAGMENT_BITS, INDEX_GROWTH_BYTES_MAX, SMALL_GROWTH_BYTES_MAX,
    SMALL_TABLE_BUCKETS_MAX,
};
use crate::memory::Address;
use crate::stats::Work;

/// Bits of the fragment used by one branch.
const BRANCH_BITS: u32 = BRANCH_FANOUT.trailing_zeros();
/// The sixteen tables of a branch are merged when they have at most this many entries in total.
const MERGE_ENTRIES_MAX: usize = 384;

/// The memory of the index, and the largest single change to it.
#[derive(Debug)]
pub(crate) struct Footprint {
    pub(crate) arena: Arena,
    /// Memory outside of tables.
    pub(super) fixed_bytes: usize,
    /// The most bytes that one change can add to the index and the wheel.
    pub(crate) growth_max: u64,
    /// The most work done by one split, merge or rebuild.
    pub(crate) longest_step: Work,
    /// Removals from underfilled tables since the last trimming pass began.
    pub(super) underfilled_removals: u64,
}

impl Footprint {
    /// An empty arena with address space for tables that take up to `bytes_max` bytes together.
    pub(crate) fn reserve(bytes_max: u64) -> io::Result<Self> {
        Ok(Self {
            arena: Arena::reserve(bytes_max)?,
            fixed_bytes: 0,
            growth_max: SMALL_GROWTH_BYTES_MAX,
            longest_step: Work::default(),
            underfilled_removals: 0,
        })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.fixed_bytes + self.arena.bytes()
    }

    /// Raises the worst-case growth that writes must reserve memory for, once `table` is no longer
    /// small.
    fn record_growth(&mut self, table: &Table) {
        if table.cells() > SMALL_TABLE_BUCKETS_MAX * BUCKET_CELLS {
            self.growth_max = INDEX_GROWTH_BYTES_MAX;
        }
    }

    fn record_rebuild(&mut self, tables: usize, entries: usize) {
        self.longest_step.record_max(Work { tables, entries, ..Work::default() });
    }
}

#[derive(Debug)]
pub(crate) enum Tree {
    /// All entries in this range of fragments.
    Table(Table),
    /// The range, split into sixteen equal parts.
    Branch(Box<[Tree; BRANCH_FANOUT]>),
}

const _: () = assert!(size_of::<Tree>() == 16, "a slot without items is small");

impl Tree {
    #[inline]
    pub(crate) fn empty() -> Self {
        Self::Table(Table::new())
    }

    /// The leaf for `fragment`, and the first fragment after the leaf's range.
    #[inline]
    pub(crate) fn leaf(&self, fragment: u32) -> (&Table, u32) {
        let mut tree = self;
        let mut shift = FRAGMENT_BITS;
        loop {
            match tree {
                Self::Table(table) => return (table, ((fragment >> shift) + 1) << shift),
                Self::Branch(children) => {
                    shift -= BRANCH_BITS;
                    tree = &children[child_index(fragment, shift)];
                }
            }
        }
    }

    /// All leaves, starting at the one for `fragment`. Each comes with the first fragment after its
    /// range.
    pub(crate) fn leaves(&self, fragment: u32) -> impl Iterator<Item = (&Table, u32)> {
        let mut next = fragment;
        core::iter::from_fn(move || {
            let leaf = (next >> FRAGMENT_BITS == 0).then(|| self.leaf(next))?;
            next = leaf.1;
            Some(leaf)
        })
    }

    /// The leaf for `fragment`, for changes that do not change its size.
    #[inline]
    pub(crate) fn leaf_mut(&mut self, fragment: u32) -> &mut Table {
        let mut tree = self;
        let mut shift = FRAGMENT_BITS;
        loop {
            match tree {
                Self::Table(table) => return table,
                Self::Branch(children) => {
                    shift -= BRANCH_BITS;
                    tree = &mut children[child_index(fragment, shift)];
                }
            }
        }
    }

    /// Adds an entry; it must not exist yet.
    pub(crate) fn insert(&mut self, entry: Entry, footprint: &mut Footprint) {
        let mut tree = self;
        let mut shift = FRAGMENT_BITS;
        loop {
            if let Self::Table(table) = tree {
                let unbounded = shift < BRANCH_BITS + HOME_IGNORED_BITS;
                match table.reserve_one(unbounded, &mut footprint.arena) {
                    Capacity::Ready => return table.insert(entry),
                    Capacity::Rebuilt => {
                        footprint.record_rebuild(2, table.len());
                        footprint.record_growth(table);
                        return table.insert(entry);
                    }
                    Capacity::Full => tree.split(shift - BRANCH_BITS, footprint),
                }
            }
            if let Self::Branch(children) = tree {
                shift -= BRANCH_BITS;
                tree = &mut children[child_index(entry.fragment(), shift)];
            } else {
                unreachable!("a full table was split");
            }
        }
    }

    /// Replaces a full hash table with a branch of sixteen, selected by the four hash bits at
    /// `shift`.
    #[cold]
    fn split(&mut self, shift: u32, footprint: &mut Footprint) {
        let Self::Table(table) = core::mem::replace(self, Self::empty()) else { return };
        let mut lens = [0_usize; BRANCH_FANOUT];
        for entry in table.iter() {
            lens[child_index(entry.fragment(), shift)] += 1;
        }
        let arena = &mut footprint.arena;
        let mut children = Box::new(lens.map(|len| Self::Table(Table::with_capacity(len, arena))));
        for entry in table.iter() {
            if let Self::Table(child) = &mut children[child_index(entry.fragment(), shift)] {
                child.insert(entry);
            }
        }
        footprint.record_rebuild(BRANCH_FANOUT + 1, table.len());
        table.free(&mut footprint.arena);
        footprint.fixed_bytes += size_of_val(&*children);
        *self = Self::Branch(children);
    }

    /// Removes an entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, entry: Entry, footprint: &mut Footprint) -> bool {
        match self.leaf_mut(entry.fragment()).remove(entry, &mut footprint.arena) {
            None => return false,
            Some(Removed::RightSized) => {}
            Some(Removed::Underfilled) => footprint.underfilled_removals += 1,
            Some(Removed::Shrunk) => self.on_leaf_shrunk(entry.fragment(), footprint),
        }
        true
    }

    /// Shrinks the leaf for `fragment` if it is underfilled. Returns whether it was.
    pub(crate) fn trim(&mut self, fragment: u32, footprint: &mut Footprint) -> bool {
        let is_underfilled = self.leaf_mut(fragment).trim(&mut footprint.arena);
        if is_underfilled {
            self.on_leaf_shrunk(fragment, footprint);
        }
        is_underfilled
    }

    /// Handles a leaf that was rebuilt with fewer buckets.
    fn on_leaf_shrunk(&mut self, fragment: u32, footprint: &mut Footprint) {
        footprint.record_rebuild(2, self.leaf(fragment).0.len());
        self.merge_above(fragment, FRAGMENT_BITS, footprint);
    }

    /// Merges the branches above a leaf that shrank, bottom up, while they contain few entries.
    /// Returns whether this tree is now a single table.
    fn merge_above(&mut self, fragment: u32, shift: u32, footprint: &mut Footprint) -> bool {
        let Self::Branch(children) = self else { return true };
        let shift = shift - BRANCH_BITS;
        children[child_index(fragment, shift)].merge_above(fragment, shift, footprint)
            && self.merge(footprint)
    }

    /// Merges the tables of a branch into one if they are nearly empty. Returns whether it did.
    fn merge(&mut self, footprint: &mut Footprint) -> bool {
        let Self::Branch(children) = self else { return false };
        let mut len = 0;
        for child in children.iter() {
            let Self::Table(table) = child else { return false };
            len += table.len();
        }
        if len > MERGE_ENTRIES_MAX {
            return false;
        }
        let mut merged = Table::with_capacity(len, &mut footprint.arena);
        for child in children.iter() {
            if let Self::Table(table) = child {
                table.iter().for_each(|entry| merged.insert(entry));
            }
        }
        footprint.record_rebuild(BRANCH_FANOUT + 1, len);
        self.free(footprint);
        *self = Self::Table(merged);
        true
    }

    /// Frees all tables and leaves an empty tree.
    pub(crate) fn free(&mut self, footprint: &mut Footprint) {
        match core::mem::replace(self, Self::empty()) {
            Self::Table(table) => table.free(&mut footprint.arena),
            Self::Branch(mut children) => {
                children.iter_mut().for_each(|child| child.free(footprint));
                footprint.fixed_bytes -= size_of_val(&*children);
            }
        }
    }

    /// An address with this `fragment` that satisfies `is_match`.
    #[inline(always)]
    pub(crate) fn find(
        &self,
        fragment: u32,
        is_match: impl FnMut(Address) -> bool,
    ) -> Option<Address> {
        self.leaf(fragment).0.find(fragment, is_match)
    }
}

#[inline]
fn child_index(fragment: u32, shift: u32) -> usize {
    (fragment >> shift) as usize & (BRANCH_FANOUT - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TABLE_BUCKETS_MAX;

    const TABLE_CELLS_MAX: usize = 8 * TABLE_BUCKETS_MAX;

    fn entry(i: u64) -> Entry {
        Entry::new(Address(i), (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 36) as u32)
    }

    fn footprint() -> Footprint {
        Footprint::reserve(64 << 20).expect("reserves")
    }

    fn memory_of(tree: &Tree) -> usize {
        match tree {
            Tree::Table(table) => {
                assert!(table.cells() <= TABLE_CELLS_MAX);
                table.bytes()
            }
            Tree::Branch(children) => {
                size_of_val(&**children) + children.iter().map(memory_of).sum::<usize>()
            }
        }
    }

    #[test]
    fn a_slot_grows_by_splits_and_shrinks_back_to_nothing() {
        let mut tree = Tree::empty();
        let mut footprint = footprint();
        let count = 200_000;
        for i in 0..count {
            tree.insert(entry(i), &mut footprint);
        }
        let weight = footprint.fixed_bytes + footprint.arena.allocated_bytes();
        assert_eq!(weight, memory_of(&tree));
        assert!(weight < 12 * count as usize, "{weight}");
        assert!(footprint.longest_step.entries <= TABLE_CELLS_MAX);
        for i in 0..count {
            assert_eq!(tree.find(entry(i).fragment(), |at| at.0 == i), Some(Address(i)));
        }
        for i in 0..count {
            assert!(tree.remove(entry(i), &mut footprint));
        }
        assert!(!tree.remove(entry(3), &mut footprint));
        let left = footprint.fixed_bytes + footprint.arena.allocated_bytes();
        assert_eq!((left, memory_of(&tree)), (0, 0));
    }

    #[test]
    fn leaves_are_ordered_by_fragment() {
        let mut tree = Tree::empty();
        let mut footprint = footprint();
        (0..5000).for_each(|i| tree.insert(entry(i), &mut footprint));
        let mut from = 0;
        let mut seen = 0;
        for (table, end) in tree.leaves(0) {
            assert!(table.iter().all(|entry| (from..end).contains(&entry.fragment())));
            seen += table.len();
            from = end;
        }
        assert_eq!((seen, from), (5000, 1 << FRAGMENT_BITS));
    }
}
