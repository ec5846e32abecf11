//! Active defragmentation: returns heap memory that collections have freed to the system.
//!
//! Collections are heap-allocated, and only their live bytes count against the limit. But the
//! allocator releases free pages only when it is next called, and a single live block keeps a page
//! resident. So whenever a small fraction of the heap has been freed or changed, maintenance has
//! the allocator purge its free pages and list the partly used ones.
//!
//! If these waste enough, a pass over all collections reallocates the blocks on sparse pages. The
//! new blocks fill other sparse pages, which become dense and keep their blocks. So one pass
//! suffices, and it needs no extra memory.

use core::ops::Range;

use velodrome_collections::{Allocation, Relocator, defragment};

use crate::change::Effects;
use crate::engine::Engine;
use crate::limits::{STEP_BYTES_MAX, STEP_ITEMS_MAX};
use crate::memory::LargeValues;
use crate::stats::Work;

/// The heap is checked when it has shrunk by 1/N, and a pass begins when waste has grown by as
/// much.
const HEAP_SHARE: u64 = 32;
/// Lower bounds of that threshold: 1/N of the memory limit, and an absolute number of bytes.
const LIMIT_SHARE: u64 = 256;
const SHARE_BYTES_MIN: u64 = 128 << 10;
/// The heap is also checked when churn in collections reaches 1/N of the limit, because blocks of
/// one size class cannot fill the holes of another.
const CHURN_SHARE: u64 = 24;
/// A page is sparse if at least 1/N of it is unused.
const SPARSE_SHARE: usize = 24;

/// The allocator hooks that defragmentation needs. Both act on the calling thread's heap.
#[derive(Clone, Copy, Debug)]
pub struct Allocator {
    /// Returns the free pages to the system.
    pub purge: fn(),
    /// Lists the pages that have both used and free blocks.
    pub partial_pages: fn() -> Vec<HeapPage>,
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

/// The state of defragmentation between steps.
///
/// When strings replace lists under a limit of 128 MiB, defragmentation keeps the growth of the
/// process to 140 MiB instead of 229.
#[derive(Debug)]
pub(super) struct Defragmenter {
    allocator: Allocator,
    pass: Option<Pass>,
    /// Peak heap usage since the last check, and the total churn at that check.
    peak_bytes: u64,
    churn_bytes: u64,
    /// The waste that the last pass could not remove.
    residual_bytes: u64,
}

/// A pass over all collections.
#[derive(Debug, Default)]
struct Pass {
    /// The pages that were partly used when the pass began, sorted by address.
    pages: Vec<HeapPage>,
    /// The next collection, and the cursor within it.
    number: u32,
    cursor: u64,
    /// What the current step has done.
    work: Work,
}

impl<E: Effects> Engine<E> {
    /// Lets `maintain` defragment the heap. The number of steps depends on addresses, so
    /// deterministic simulations leave it off.
    pub fn enable_defragmentation(&mut self, allocator: Allocator) {
        let (peak_bytes, churn_bytes) = (self.heap_bytes(), self.large.churn_bytes());
        let state =
            Defragmenter { allocator, pass: None, peak_bytes, churn_bytes, residual_bytes: 0 };
        self.large.defragmenter = Some(Box::new(state));
    }

    /// Checks the heap or takes one bounded step of a pass, if either is due. Returns whether it
    /// did.
    pub(crate) fn defragment_step(&mut self) -> bool {
        let Some(mut state) = self.large.defragmenter.take() else { return false };
        let heap_bytes = self.heap_bytes();
        state.peak_bytes = state.peak_bytes.max(heap_bytes);
        let is_due = if let Some(pass) = &mut state.pass {
            let is_over = pass.step(&mut self.large);
            self.counters.longest_step.record_max(pass.work);
            if is_over {
                state.end_pass();
            }
            true
        } else {
            let memory_bytes = self.limits.memory_bytes_max.max(heap_bytes);
            state.check(heap_bytes, self.large.churn_bytes(), memory_bytes)
        };
        self.large.defragmenter = Some(state);
        is_due
    }

    /// Accounted memory that comes from the allocator.
    fn heap_bytes(&self) -> u64 {
        let expiry = self.wheel.bytes() + self.field_hints.bytes();
        self.large.collection_bytes() + (expiry + self.policy.ghost.bytes()) as u64
    }
}

impl Defragmenter {
    /// If the heap has shrunk or changed enough, purges the allocator's free pages, and starts a
    /// defragmentation pass if enough memory is wasted. Returns whether it purged.
    fn check(&mut self, heap_bytes: u64, churn_bytes: u64, memory_bytes: u64) -> bool {
        let share_bytes =
            (heap_bytes / HEAP_SHARE).max(memory_bytes / LIMIT_SHARE).max(SHARE_BYTES_MIN);
        let has_shrunk = self.peak_bytes - heap_bytes >= share_bytes;
        if !has_shrunk
            && churn_bytes - self.churn_bytes < share_bytes.max(memory_bytes / CHURN_SHARE)
        {
            return false;
        }
        (self.peak_bytes, self.churn_bytes) = (heap_bytes, churn_bytes);
        (self.allocator.purge)();
        let mut pages = (self.allocator.partial_pages)();
        let wasted_bytes = wasted_bytes(&pages);
        self.residual_bytes = self.residual_bytes.min(wasted_bytes);
        if wasted_bytes >= self.residual_bytes + share_bytes {
            pages.sort_unstable_by_key(|page| page.addresses.start);
            self.pass = Some(Pass { pages, ..Pass::default() });
        }
        true
    }

    fn end_pass(&mut self) {
        // Memory freed during the pass is not in its page statistics, so it counts towards the next
        // pass.
        self.residual_bytes = self.pass.take().map_or(0, |pass| wasted_bytes(&pass.pages));
        (self.allocator.purge)();
    }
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

    fn page_of(&mut self, allocation: Allocation) -> Option<&mut HeapPage> {
        let at = self.pages.partition_point(|page| page.addresses.end <= allocation.address);
        self.pages.get_mut(at).filter(|page| page.addresses.start <= allocation.address)
    }
}

impl Relocator for Pass {
    fn visit(&mut self, allocation: Allocation) -> bool {
        self.work.items += 1;
        self.page_of(allocation).is_some_and(|page| {
            let len = page.addresses.len();
            // A page with no used bytes was freed, so this allocation is on a new page at the same
            // address.
            page.used_bytes > 0 && page.used_bytes + len / SPARSE_SHARE <= len
        })
    }

    fn moved(&mut self, from: Allocation, to: Allocation) {
        self.work.bytes += to.len;
        if let Some(page) = self.page_of(to).filter(|page| page.used_bytes > 0) {
            page.used_bytes += to.len;
        }
        if let Some(page) = self.page_of(from) {
            page.used_bytes = page.used_bytes.saturating_sub(from.len);
        }
    }

    fn is_exhausted(&self) -> bool {
        // Half the budget, because a step overshoots to the collection's next page, through the
        // branches above it.
        self.work.items >= STEP_ITEMS_MAX / 2 || self.work.bytes >= STEP_BYTES_MAX
    }
}

/// Free bytes that are resident because their pages are in use.
fn wasted_bytes(pages: &[HeapPage]) -> u64 {
    let in_use = pages.iter().filter(|page| page.used_bytes > 0);
    in_use.map(|page| page.resident_bytes.saturating_sub(page.used_bytes) as u64).sum()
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
        let mut pass =
            Pass { pages: vec![half_used(0), half_used(1), half_used(3)], ..Pass::default() };
        assert_eq!(
            [0, 32, 64, 96, 128].map(|nth| pass.visit(block(nth))),
            [true, true, false, true, false]
        );
        (32..64).step_by(2).for_each(|nth| pass.moved(block(nth), block(nth - 31)));
        assert_eq!([0, 32, 96].map(|nth| pass.visit(block(nth))), [false, false, true]);
        assert_eq!(wasted_bytes(&pass.pages), PAGE_LEN as u64 / 2);
    }

    #[test]
    fn residual_waste_does_not_start_another_pass() {
        let allocator =
            Allocator { purge: || (), partial_pages: || (0..64).map(half_used).collect() };
        let (limit, peak_bytes) = (32 << 20, 32 << 20);
        let mut state =
            Defragmenter { allocator, pass: None, peak_bytes, churn_bytes: 0, residual_bytes: 0 };
        assert!(!state.check(peak_bytes - 1000, 1000, limit));
        assert!(state.check(30 << 20, 2 << 20, limit) && state.pass.is_some());
        state.end_pass();
        assert!(state.check(30 << 20, 4 << 20, limit) && state.pass.is_none());
    }
}
