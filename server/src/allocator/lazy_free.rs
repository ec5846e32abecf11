//! Returns large heap blocks to the kernel in steps.
//!
//! mimalloc purges the pages of a freed block in one system call, some milliseconds later and in the
//! middle of whatever allocates then. For the intermediate results of a long command that stalls the
//! shard for milliseconds. So a shard first drops a block's pages itself, a few in each turn.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::RefCell;
use std::ptr::NonNull;

use mimalloc::MiMalloc;
use rustix::mm::{Advice, madvise};

/// Shorter blocks are freed at once.
const BLOCK_LEN_MIN: usize = 2 << 20;
/// The kernel takes less than 0.1 ms for this. It is a multiple of every page size.
const STEP_LEN: usize = 512 << 10;
/// Blocks that may wait on one thread. Further ones are freed at once.
const BLOCKS_MAX: usize = 16;

/// The node's global allocator: mimalloc, with lazy freeing of large blocks on the shards' threads.
#[derive(Debug)]
pub struct NodeAllocator;

/// A block that its owner has freed.
#[derive(Clone, Copy)]
struct Block {
    start: NonNull<u8>,
    layout: Layout,
    /// The pages before this offset have been dropped.
    offset: usize,
}

thread_local! {
    /// `None` unless this thread calls [`free_step`]. It has no destructor, which would allocate.
    static BLOCKS: RefCell<Option<[Option<Block>; BLOCKS_MAX]>> = const { RefCell::new(None) };
}

// SAFETY: every block comes from mimalloc, and goes back to it once, possibly later.
unsafe impl GlobalAlloc for NodeAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= align_of::<usize>() {
            // SAFETY: mimalloc aligns every block to a word. Asking for that takes twice as long.
            return unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() };
        }
        // SAFETY: the caller's guarantees are the same.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are the same.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, len: usize) -> *mut u8 {
        if layout.size() < BLOCK_LEN_MIN || len >= layout.size() / 2 {
            // SAFETY: the caller's guarantees are the same.
            return unsafe { MiMalloc.realloc(start, layout, len) };
        }
        // mimalloc would move a block that shrinks so much, and free it at once.
        // SAFETY: `len` is not zero and fits the alignment, as the caller guarantees. Both blocks
        // have that many bytes, and the old one is freed only if it has been replaced.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(len, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(start, len);
                self.dealloc(start, layout);
            }
            moved
        }
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        if layout.size() < BLOCK_LEN_MIN || !defer(start, layout) {
            // SAFETY: the caller's guarantees are the same.
            unsafe { MiMalloc.dealloc(start, layout) }
        }
    }
}

/// Makes this thread free large blocks lazily. It must call [`free_step`] before it sleeps.
pub(crate) fn enable() {
    BLOCKS.with_borrow_mut(|blocks| _ = blocks.get_or_insert_default());
}

/// Takes over a block, if this thread has room for it.
#[cold]
fn defer(start: *mut u8, layout: Layout) -> bool {
    BLOCKS.with_borrow_mut(|blocks| {
        let free_entry = blocks.iter_mut().flatten().find(|entry| entry.is_none());
        let Some((entry, start)) = free_entry.zip(NonNull::new(start)) else { return false };
        *entry = Some(Block { start, layout, offset: start.align_offset(STEP_LEN) });
        true
    })
}

/// Drops some pages of a block, or frees one that has none left. Returns whether there was a block.
pub(crate) fn free_step() -> bool {
    BLOCKS.with_borrow_mut(|blocks| {
        let Some(entry) = blocks.iter_mut().flatten().find(|entry| entry.is_some()) else {
            return false;
        };
        let Block { start, layout, offset } = entry.take().expect("it was just found");
        if offset + STEP_LEN <= layout.size() {
            // SAFETY: these whole pages lie within the block, which only this list refers to. If the
            // call fails, mimalloc purges them later.
            _ = unsafe {
                madvise(start.add(offset).as_ptr().cast(), STEP_LEN, Advice::LinuxDontNeed)
            };
            *entry = Some(Block { start, layout, offset: offset + STEP_LEN });
        } else {
            // SAFETY: `dealloc` was given this block, and has not passed it on.
            unsafe { MiMalloc.dealloc(start.as_ptr(), layout) };
        }
        true
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allocates and frees blocks of this length, and returns how many steps that leaves.
    fn steps_after_freeing(count: usize, len: usize) -> usize {
        let layout = Layout::from_size_align(len, STEP_LEN).unwrap();
        for _ in 0..count {
            // SAFETY: the block is not empty, and is freed once, with its layout.
            unsafe { NodeAllocator.dealloc(NodeAllocator.alloc_zeroed(layout), layout) };
        }
        (0..1000).take_while(|_| free_step()).count()
    }

    #[test]
    fn a_block_that_shrinks_keeps_its_start_and_frees_the_rest_in_steps() {
        enable();
        let [long, short] = [BLOCK_LEN_MIN, 3].map(|len| Layout::array::<u8>(len).unwrap());
        // SAFETY: each block is used within its layout, and freed once.
        unsafe {
            let start = NodeAllocator.alloc(long);
            start.cast::<[u8; 3]>().write(*b"abc");
            let moved = NodeAllocator.realloc(start, long, short.size());
            assert!((0..1000).take_while(|_| free_step()).count() > 1);
            assert_eq!(moved.cast::<[u8; 3]>().read(), *b"abc");
            NodeAllocator.dealloc(moved, short);
        }
    }

    #[test]
    fn only_a_few_large_blocks_of_an_enabled_thread_are_freed_in_steps() {
        let steps_per_block = BLOCK_LEN_MIN / STEP_LEN + 1;
        assert_eq!(steps_after_freeing(1, BLOCK_LEN_MIN), 0);
        enable();
        assert_eq!(steps_after_freeing(1, BLOCK_LEN_MIN - 1), 0);
        assert_eq!(steps_after_freeing(1, BLOCK_LEN_MIN), steps_per_block);
        assert_eq!(
            steps_after_freeing(BLOCKS_MAX + 2, BLOCK_LEN_MIN),
            BLOCKS_MAX * steps_per_block
        );
    }
}
