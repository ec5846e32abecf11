//! The bits that a command has set in a filter.

use std::collections::BTreeSet;

use hashbrown::HashTable;
use velodrome_collections::steps::for_each;

use super::filter::{Bit, Bits};

/// So many bits are sorted without a pause.
const HASHED_BITS_MAX: usize = 16 << 10;

/// A set that never rehashes, and needs no allocation for one element.
#[derive(Debug, Default)]
pub(super) struct ChangedBits {
    /// The first bits, in any order. They may repeat.
    first: Bits,
    /// The same, if the command has further elements.
    table: HashTable<Bit>,
    /// The bits for which the table has no room.
    tree: BTreeSet<Bit>,
}

impl ChangedBits {
    /// Prepares for several elements, with about `count` bits.
    pub(super) fn expect(&mut self, count: usize) {
        self.table = HashTable::with_capacity(count.min(HASHED_BITS_MAX));
        self.first.reserve(self.table.capacity());
    }

    /// Adds the bits of an element. Without [`Self::expect`], it must be the only one.
    #[inline]
    pub(super) fn add(&mut self, bits: &[Bit]) {
        if self.table.capacity() == 0 {
            debug_assert!(self.first.is_empty());
            self.first.extend_from_slice_copy(bits);
        } else if self.table.len() + bits.len() <= self.table.capacity() {
            self.first.extend_from_slice_copy(bits);
            for bit in bits {
                self.table.insert_unique(bit.hash(), *bit, |it| it.hash());
            }
        } else {
            self.tree.extend(bits);
        }
    }

    #[inline]
    pub(super) fn contains(&self, bit: Bit) -> bool {
        self.table.find(bit.hash(), |it| *it == bit).is_some() || self.tree.contains(&bit)
    }

    pub(super) fn len(&self) -> usize {
        self.first.len() + self.tree.len()
    }

    /// Sorts the bits for [`Self::sorted`]. None may be added afterwards.
    #[inline]
    pub(super) async fn sort(&mut self) {
        if !self.first.spilled() && self.tree.is_empty() {
            // An insertion sort without a branch on the bits, which are random.
            let bits = &mut self.first[..];
            for end in 1..bits.len() {
                let mut carried = bits[end];
                for bit in &mut bits[..end] {
                    (*bit, carried) = (carried.min(*bit), carried.max(*bit));
                }
                bits[end] = carried;
            }
        } else if self.tree.is_empty() {
            self.first.sort_unstable();
        } else {
            Box::pin(self.sort_in_steps()).await;
        }
    }

    pub(super) fn sorted(&self) -> &[Bit] {
        &self.first
    }

    async fn sort_in_steps(&mut self) {
        let (len, mut tree) = (self.len(), std::mem::take(&mut self.tree));
        for_each(len, self.first.iter(), |bit| _ = tree.insert(*bit)).await;
        self.first = Bits::with_capacity(len);
        for_each(len, tree.into_iter(), |bit| self.first.push(bit)).await;
    }
}
