//! The provided-buffer ring: receive blocks that the kernel may fill.
//!
//! ```text
//! entry: │ address:u64 │ len:u32 │ block:u16 │ tail:u16 (of entry 0: the ring's tail) │
//! ```
//!
//! With incremental consumption (Linux 6.12), the kernel fills a block from front to back with data
//! for any connection, and reports when the block is used up. Without it, every receive uses up a
//! whole block. In both cases a block is offered again after its last chunk was dropped.

#![allow(unsafe_code)]

use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

use crate::buffers::{Blocks, Chunk, Mapping};
use crate::limits::{Limits, RECEIVE_BYTES_THROTTLED_MAX};

/// The only buffer group of a ring.
pub(crate) const GROUP: u16 = 0;
/// `IOU_PBUF_RING_INC`.
const INCREMENTAL: u16 = 2;
/// Without incremental consumption, there are this many times more blocks, each smaller by the same
/// factor.
const WHOLE_BLOCK_SPLIT: u32 = 8;
/// The shortest block without incremental consumption.
const WHOLE_BLOCK_LEN_MIN: u32 = 2048;

/// The blocks that the kernel may fill.
pub(crate) struct ReceiveRing {
    blocks: Rc<Blocks>,
    /// The shared ring of `BufRingEntry`.
    entries: Mapping,
    entry_count: u16,
    tail: u16,
    incremental: bool,
    /// Number of blocks offered to the kernel, and the maximum.
    offered: usize,
    offered_max: usize,
    /// For each block, the bytes that are already in chunks.
    filled: Box<[u32]>,
}

impl ReceiveRing {
    /// Maps the blocks and registers the ring. It must be dropped after the io_uring.
    pub(crate) fn new(
        submitter: &Submitter<'_>,
        limits: &Limits,
        incremental: bool,
    ) -> io::Result<ReceiveRing> {
        let (count, len) = (limits.receive_blocks, limits.receive_block_bytes);
        if incremental && let Ok(ring) = ReceiveRing::register(submitter, count, len, true) {
            return Ok(ring);
        }
        let split = WHOLE_BLOCK_SPLIT.min(len / WHOLE_BLOCK_LEN_MIN).max(1);
        let count = (u32::from(count) * split).min(1 << 15) as u16;
        ReceiveRing::register(submitter, count, len / split, false)
    }

    fn register(
        submitter: &Submitter<'_>,
        count: u16,
        block_len: u32,
        incremental: bool,
    ) -> io::Result<ReceiveRing> {
        let entry_count = count.next_power_of_two();
        let len = entry_count as usize * size_of::<BufRingEntry>();
        let entries = Mapping::new(len)?;
        let blocks = Blocks::new(count, block_len as usize)?;
        let filled = vec![0; count as usize].into();
        let (tail, offered, offered_max) = (0, 0, throttled_block_count(block_len as usize));
        let mut ring = ReceiveRing {
            blocks,
            entries,
            entry_count,
            tail,
            incremental,
            offered,
            offered_max,
            filled,
        };
        let flags = if incremental { INCREMENTAL } else { 0 };
        let address = ring.entries.as_ptr() as u64;
        // SAFETY: the mapping is page-aligned, zeroed and big enough for `entry_count`. It outlives
        // the io_uring, because the driver drops this after it.
        unsafe { submitter.register_buf_ring_with_flags(address, entry_count, GROUP, flags)? };
        ring.offer_free();
        Ok(ring)
    }

    /// Limits the kernel to a few blocks at a time, or lifts that limit.
    pub(crate) fn throttle(&mut self, throttle: bool) {
        self.offered_max =
            if throttle { throttled_block_count(self.blocks.block_len()) } else { usize::MAX };
    }

    /// Offers free blocks to the kernel. Returns whether there was one.
    pub(crate) fn offer_free(&mut self) -> bool {
        if !self.blocks.has_free() || self.offered >= self.offered_max {
            return false;
        }
        while self.offered < self.offered_max
            && let Some(block) = self.blocks.take_free()
        {
            self.offered += 1;
            self.filled[block as usize] = 0;
            let slot = self.tail & (self.entry_count - 1);
            self.tail = self.tail.wrapping_add(1);
            // SAFETY: `slot` is below `entry_count`; the kernel does not read this entry before
            // the tail below is published, and there are no more blocks than entries.
            let entry =
                unsafe { &mut *self.entries.as_ptr().cast::<BufRingEntry>().add(slot as usize) };
            entry.set_addr(self.blocks.address(block) as u64);
            entry.set_len(self.blocks.block_len() as u32);
            entry.set_bid(block);
        }
        // SAFETY: the tail is part of the first entry, which is mapped and initialised. It is only
        // ever accessed as this atomic.
        let tail =
            unsafe { &*BufRingEntry::tail(self.entries.as_ptr().cast()).cast::<AtomicU16>() };
        tail.store(self.tail, Ordering::Release);
        true
    }

    /// The bytes that a completion with these `flags` received.
    #[inline]
    pub(crate) fn take(&mut self, flags: u32, len: usize) -> Chunk {
        let block = io_uring::cqueue::buffer_select(flags).expect("a receive names its block");
        let filled = &mut self.filled[block as usize];
        let chunk = self.blocks.chunk(block, *filled as usize, len);
        *filled += len as u32;
        if !self.incremental || !io_uring::cqueue::buffer_more(flags) {
            self.reclaim(block);
        }
        chunk
    }

    /// Handles a completion that received no bytes but may have used up a block.
    pub(crate) fn discard(&mut self, flags: u32) {
        if let Some(block) = io_uring::cqueue::buffer_select(flags)
            && !self.incremental
        {
            self.reclaim(block);
        }
    }

    /// Reclaims a block that the kernel has finished with.
    fn reclaim(&mut self, block: u16) {
        self.offered -= 1;
        self.blocks.release(block);
    }
}

/// The number of blocks that covers the throttled receive budget.
fn throttled_block_count(block_len: usize) -> usize {
    RECEIVE_BYTES_THROTTLED_MAX.div_ceil(block_len)
}
