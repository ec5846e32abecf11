//! Receive buffers: blocks of one mapped region, filled from front to back and handed out as
//! `Chunk`s.
//!
//! ```text
//! block: │ chunk │ chunk │ chunk │ free, owned by the writer (kernel or epoll) │
//!        0                       filled                                 block_len
//! ```
//!
//! Blocks are reference-counted. Bytes before `filled` are immutable while a chunk or the writer
//! references the block; bytes after it belong exclusively to the writer. A block is free again
//! once the writer and the last chunk have released it. A chunk pins its whole block, so a partial
//! request that waits for more bytes should be copied out.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::rc::Rc;
use std::slice;

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

/// The blocks that [`Chunk::copied`] maps at a time, and their length. A longer chunk gets a
/// mapping of its own.
const COPY_BLOCKS: u16 = 16;
const COPY_BLOCK_LEN: usize = 64 << 10;

/// An anonymous, zeroed mapping. A page becomes resident only when it is written.
pub(crate) struct Mapping {
    base: NonNull<u8>,
    len: usize,
}

impl Mapping {
    pub(crate) fn new(len: usize) -> io::Result<Mapping> {
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: a fresh anonymous mapping at an address of the kernel's choice.
        let base = unsafe { mmap_anonymous(ptr::null_mut(), len, protection, MapFlags::PRIVATE)? };
        let base = NonNull::new(base.cast()).expect("a mapping is never at address zero");
        Ok(Mapping { base, len })
    }

    pub(crate) fn as_ptr(&self) -> *mut u8 {
        self.base.as_ptr()
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping created by `new`, and it is not accessed after its
        // owner is dropped.
        let _ = unsafe { munmap(self.base.as_ptr().cast(), self.len) };
    }
}

/// All receive blocks of one driver. The memory is freed with the last chunk.
pub(crate) struct Blocks {
    memory: Mapping,
    block_len: usize,
    /// Reference count of each block: one per chunk, plus one while it is being filled.
    ref_counts: Box<[Cell<u32>]>,
    /// Blocks with no references.
    free: RefCell<Vec<u16>>,
}

impl Blocks {
    pub(crate) fn new(count: u16, block_len: usize) -> io::Result<Rc<Blocks>> {
        assert!(count > 0 && block_len > 0 && block_len <= u32::MAX as usize);
        let memory = Mapping::new(count as usize * block_len)?;
        let ref_counts = (0..count).map(|_| Cell::new(0)).collect();
        let free = RefCell::new((0..count).rev().collect());
        Ok(Rc::new(Blocks { memory, block_len, ref_counts, free }))
    }

    pub(crate) fn block_len(&self) -> usize {
        self.block_len
    }

    pub(crate) fn has_free(&self) -> bool {
        !self.free.borrow().is_empty()
    }

    /// Takes a free block, with one reference for its writer.
    pub(crate) fn take_free(&self) -> Option<u16> {
        let block = self.free.borrow_mut().pop()?;
        let ref_count = &self.ref_counts[block as usize];
        assert!(ref_count.get() == 0);
        ref_count.set(1);
        Some(block)
    }

    /// Drops one reference to a block.
    #[inline]
    pub(crate) fn release(&self, block: u16) {
        let ref_count = &self.ref_counts[block as usize];
        assert!(ref_count.get() > 0, "each reference is released once");
        ref_count.set(ref_count.get() - 1);
        if ref_count.get() == 0 {
            self.free.borrow_mut().push(block);
        }
    }

    /// The address at which the kernel writes a block's bytes.
    pub(crate) fn address(&self, block: u16) -> *mut u8 {
        assert!((block as usize) < self.ref_counts.len());
        // SAFETY: the block was checked to be within the mapping.
        unsafe { self.memory.as_ptr().add(block as usize * self.block_len) }
    }

    /// Creates a chunk from bytes that were just filled. The writer must not overwrite them while
    /// it references the block.
    #[inline]
    pub(crate) fn chunk(self: &Rc<Blocks>, block: u16, offset: usize, len: usize) -> Chunk {
        assert!(offset + len <= self.block_len);
        let ref_count = &self.ref_counts[block as usize];
        assert!(ref_count.get() > 0, "a chunk needs a referenced block");
        ref_count.set(ref_count.get() + 1);
        Chunk { blocks: self.clone(), block, offset: offset as u32, len: len as u32 }
    }
}

/// The block that is being filled by system calls (epoll).
pub(crate) struct BlockWriter {
    blocks: Rc<Blocks>,
    current: Option<(u16, usize)>,
    /// A block with less space than this is retired.
    space_min: usize,
}

impl BlockWriter {
    pub(crate) fn new(blocks: Rc<Blocks>) -> BlockWriter {
        let space_min = blocks.block_len / 4;
        BlockWriter { blocks, current: None, space_min }
    }

    /// Lets `read` fill the free space. Returns the chunk and the buffer length that was offered,
    /// or `None` if every block is in use.
    pub(crate) fn fill(
        &mut self,
        read: impl FnOnce(&mut [u8]) -> io::Result<usize>,
    ) -> Option<io::Result<(Chunk, usize)>> {
        let (block, filled) = self.space()?;
        let offered = self.blocks.block_len - filled;
        // SAFETY: the region is mapped and initialised (zero pages or earlier bytes). No chunk
        // contains bytes from `filled` on: chunks end at `filled`, and a block is refilled from 0
        // only after its last chunk was released.
        let free =
            unsafe { slice::from_raw_parts_mut(self.blocks.address(block).add(filled), offered) };
        Some(read(free).map(|count| {
            assert!(count <= offered);
            self.current = Some((block, filled + count));
            (self.blocks.chunk(block, filled, count), offered)
        }))
    }

    /// Copies `bytes` into the free space; `None` if they do not fit.
    fn copy(&mut self, bytes: &[u8]) -> Option<Chunk> {
        let filled = self.fill(|free| {
            free.get_mut(..bytes.len()).ok_or(io::ErrorKind::WriteZero)?.copy_from_slice(bytes);
            Ok(bytes.len())
        });
        Some(filled?.ok()?.0)
    }

    fn space(&mut self) -> Option<(u16, usize)> {
        if let Some((block, filled)) = self.current {
            if self.blocks.block_len - filled >= self.space_min {
                return self.current;
            }
            self.blocks.release(block);
            self.current = None;
        }
        self.current = self.blocks.take_free().map(|block| (block, 0));
        self.current
    }
}

/// Received bytes, still in the block in which they arrived.
///
/// A chunk pins its block until it is dropped. It stays valid after its driver is gone.
pub struct Chunk {
    blocks: Rc<Blocks>,
    block: u16,
    offset: u32,
    len: u32,
}

impl Chunk {
    /// Appends `next` without a copy if it was received right behind this chunk. Returns whether it was.
    pub fn absorb(&mut self, next: &Chunk) -> bool {
        let follows = Rc::ptr_eq(&self.blocks, &next.blocks)
            && (self.block, self.offset + self.len) == (next.block, next.offset);
        if follows {
            self.len += next.len;
        }
        follows
    }

    /// A chunk with a copy of `bytes`, for data that did not come from a socket. Panics if `bytes`
    /// is empty.
    pub fn copied(bytes: &[u8]) -> Chunk {
        assert!(!bytes.is_empty(), "a chunk is never empty");
        thread_local! {
            // Simulations copy thousands of chunks, and a mapping for each is 40 % of their time.
            static LATEST: RefCell<Option<BlockWriter>> = const { RefCell::new(None) };
        }
        LATEST.with_borrow_mut(|latest| {
            if let Some(chunk) = latest.as_mut().and_then(|writer| writer.copy(bytes)) {
                return chunk;
            }
            let writer = |count, block_len| {
                BlockWriter::new(Blocks::new(count, block_len).expect("memory for a chunk"))
            };
            let chunk = match bytes.len() {
                ..=COPY_BLOCK_LEN => latest.insert(writer(COPY_BLOCKS, COPY_BLOCK_LEN)).copy(bytes),
                len => writer(1, len).copy(bytes),
            };
            chunk.expect("the first block is free")
        })
    }
}

impl Deref for Chunk {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let at = self.block as usize * self.blocks.block_len + self.offset as usize;
        // SAFETY: `Blocks::chunk` checked the bounds, and the bytes are initialised and immutable
        // while this chunk references the block.
        unsafe { slice::from_raw_parts(self.blocks.memory.as_ptr().add(at), self.len as usize) }
    }
}

impl Drop for Chunk {
    #[inline]
    fn drop(&mut self) {
        self.blocks.release(self.block);
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_absorbs_only_its_neighbour() {
        let mut writer = BlockWriter::new(Blocks::new(1, 1 << 16).unwrap());
        let [mut first, second, third] = [b"ab", b"cd", b"ef"].map(|it| writer.copy(it).unwrap());
        assert!(!first.absorb(&third) && first.absorb(&second) && first.absorb(&third));
        assert_eq!(&*first, b"abcdef");
    }

    #[test]
    fn a_block_is_freed_once_its_writer_and_chunks_release_it() {
        let blocks = Blocks::new(2, 8).unwrap();
        let mut writer = BlockWriter::new(blocks.clone());
        let one = writer.copy(b"1234567").unwrap();
        let two = writer.copy(b"abcdefgh").unwrap();
        assert!(writer.copy(b"x").is_none(), "both blocks are in use");
        assert_eq!((&*one, &*two), (&b"1234567"[..], &b"abcdefgh"[..]));
        drop(one);
        let three = writer.copy(b"yz").unwrap();
        assert_eq!((&*three, &*two), (&b"yz"[..], &b"abcdefgh"[..]));
        assert!(!blocks.has_free());
        drop(two);
        assert!(blocks.has_free());
    }

    #[test]
    fn a_chunk_outlives_its_pool() {
        let chunk = BlockWriter::new(Blocks::new(1, 16).unwrap()).copy(b"still here").unwrap();
        assert_eq!(&*chunk, b"still here");
    }

    #[test]
    fn copied_chunks_of_any_length_keep_their_bytes() {
        let lens = [vec![1_000; 2_000], vec![1, COPY_BLOCK_LEN, COPY_BLOCK_LEN + 1, 1]].concat();
        let all: Vec<_> = lens.iter().enumerate().map(|(at, len)| vec![at as u8; *len]).collect();
        let chunks: Vec<_> = all.iter().map(|bytes| Chunk::copied(bytes)).collect();
        assert!(chunks.iter().zip(&all).all(|(chunk, bytes)| **chunk == **bytes));
    }
}
