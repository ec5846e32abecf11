//! Active defragmentation: a pass over all collections that reallocates their blocks on sparse
//! pages.
//!
//! The new blocks fill other sparse pages, which become dense and keep their blocks. So one pass
//! suffices, and it needs no extra memory. The engine's user decides when a pass is worthwhile.

use core::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_collections::{Allocation, Relocator, defragment};

use crate::limits::{STEP_BYTES_MAX, STEP_ITEMS_MAX};
use crate::memory::LargeValues;
use crate::stats::Work;

/// A page is sparse if at least 1/N of it is unused.
const SPARSE_SHARE: usize = 24;

/// What an engine has on the heap.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeapUsage {
    /// Accounted memory that comes from the allocator.
    pub heap_bytes: u64,
    /// The sum of all changes to the size of collections.
    pub churn_bytes: u64,
    /// The engine's memory limit.
    pub limit_bytes: u64,
}

/// A page of the allocator: blocks of one size, which are released together.
#[derive(Clone, Debug)]
pub struct HeapPage {
    /// The addresses of its blocks.
    pub addresses: Range<usize>,
    /// Bytes of the blocks that were ever allocated.
    pub resident_bytes: usize,
    /// Bytes of the blocks in use.
    pub used_bytes: usize,
}

/// The pages that were partly used when a pass began. Engines whose blocks share pages share a map,
/// and count their moves in it.
#[derive(Debug, Default)]
pub struct HeapMap {
    /// Sorted by address, each with the bytes that are in use now.
    pages: Vec<(HeapPage, AtomicUsize)>,
}

impl HeapMap {
    /// A map of these pages, in any order.
    #[must_use]
    pub fn new(mut pages: Vec<HeapPage>) -> Self {
        pages.sort_unstable_by_key(|page| page.addresses.start);
        let counted = |page: HeapPage| (page.clone(), AtomicUsize::new(page.used_bytes));
        Self { pages: pages.into_iter().map(counted).collect() }
    }

    /// Free bytes that are resident because their pages are in use.
    #[must_use]
    pub fn wasted_bytes(&self) -> u64 {
        let pages = self.pages.iter().map(|(page, used)| (page.resident_bytes, used.load(Relaxed)));
        let in_use = pages.filter(|(_, used_bytes)| *used_bytes > 0);
        in_use.map(|(resident, used)| resident.saturating_sub(used) as u64).sum()
    }

    /// The page of a block. One without used bytes was freed, so the block is on a new page at the
    /// same address.
    fn page_of(&self, allocation: Allocation) -> Option<&(HeapPage, AtomicUsize)> {
        let at = self.pages.partition_point(|(page, _)| page.addresses.end <= allocation.address);
        let found =
            self.pages.get(at).filter(|(page, _)| page.addresses.start <= allocation.address);
        found.filter(|(_, used)| used.load(Relaxed) > 0)
    }
}

/// A pass over all collections.
#[derive(Debug, Default)]
pub(crate) struct Pass {
    map: Arc<HeapMap>,
    /// The next collection, and the cursor within it.
    number: u32,
    cursor: u64,
    /// What the current step has done.
    work: Work,
}

impl Pass {
    /// Visits the next collections. Returns whether they were the last.
    fn step(&mut self, large: &mut LargeValues) -> bool {
        self.work = Work::default();
        while self.number < large.numbers_end() && !self.is_exhausted() {
            self.work.items += 1;
            let collection = large.collection_mut(self.number);
            match collection.and_then(|it| defragment(it, self.cursor, self)) {
                Some(cursor) => self.cursor = cursor,
                None => (self.number, self.cursor) = (self.number + 1, 0),
            }
        }
        self.number >= large.numbers_end()
    }
}

impl Relocator for Pass {
    fn visit(&mut self, allocation: Allocation) -> bool {
        self.work.items += 1;
        self.map.page_of(allocation).is_some_and(|(page, used)| {
            let len = page.addresses.len();
            used.load(Relaxed) + len / SPARSE_SHARE <= len
        })
    }

    fn moved(&mut self, from: Allocation, to: Allocation) {
        self.work.bytes += to.len;
        if let Some((_, used)) = self.map.page_of(to) {
            used.fetch_add(to.len, Relaxed);
        }
        if let Some((_, used)) = self.map.page_of(from) {
            _ = used.try_update(Relaxed, Relaxed, |bytes| Some(bytes.saturating_sub(from.len)));
        }
    }

    fn is_exhausted(&self) -> bool {
        // Half the budget, because a step overshoots to the collection's next page, through the
        // branches above it.
        self.work.items >= STEP_ITEMS_MAX / 2 || self.work.bytes >= STEP_BYTES_MAX
    }
}

impl LargeValues {
    /// Heap memory of the collections, stored or retired.
    #[inline]
    pub(crate) fn collection_bytes(&self) -> u64 {
        self.collection_bytes
    }

    /// The sum of all changes to the size of collections.
    #[inline]
    pub(crate) fn churn_bytes(&self) -> u64 {
        self.churn_bytes
    }

    pub(crate) fn begin_defragmenting(&mut self, map: Arc<HeapMap>) {
        self.defragmentation = Some(Box::new(Pass { map, ..Pass::default() }));
    }

    #[inline]
    pub(crate) fn is_defragmenting(&self) -> bool {
        self.defragmentation.is_some()
    }

    /// Takes one bounded step of a pass, if there is one, and returns its work.
    #[inline]
    pub(crate) fn defragment_step(&mut self) -> Option<Work> {
        let mut pass = self.defragmentation.take()?;
        let is_over = pass.step(self);
        let work = pass.work;
        self.defragmentation = (!is_over).then_some(pass);
        Some(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_LEN: usize = 64 << 10;

    fn half_used(nth: usize) -> HeapPage {
        let addresses = nth * PAGE_LEN..(nth + 1) * PAGE_LEN;
        HeapPage { addresses, resident_bytes: PAGE_LEN, used_bytes: PAGE_LEN / 2 }
    }

    #[test]
    fn a_page_is_sparse_until_moved_blocks_have_filled_it() {
        let block = |nth: usize| Allocation { address: nth * 2048, len: 2048 };
        let mut pass = Pass {
            map: Arc::new(HeapMap::new([3, 0, 1].map(half_used).into())),
            ..Pass::default()
        };
        assert_eq!(
            [0, 32, 64, 96, 128].map(|nth| pass.visit(block(nth))),
            [true, true, false, true, false]
        );
        (32..64).step_by(2).for_each(|nth| pass.moved(block(nth), block(nth - 31)));
        assert_eq!([0, 32, 96].map(|nth| pass.visit(block(nth))), [false, false, true]);
        assert_eq!(pass.map.wasted_bytes(), PAGE_LEN as u64 / 2);
    }
}
