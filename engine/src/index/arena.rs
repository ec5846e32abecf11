//! The allocator for the index's tables.
//!
//! One reserved address range is divided into chunks, and a chunk into blocks of one size class. A
//! block contains the buckets of one table, 64 bytes each. Blocks of a size class fill its chunks
//! from the start. A freed block becomes a gap, which the next allocation of that class fills. When
//! gaps waste too much, the last blocks of a class move into its gaps (`compaction.rs`), so memory
//! stays dense however tables grow and shrink.
//!
//! ```text
//! gap   │ GAP 64 │ previous 32 │ next 32 │ …     in its first bucket; no entry looks like GAP
//! ```
//!
//! Blocks and gaps cover a class's chunks contiguously up to the end of the last block. Most of the
//! pages after it are released. The range is unmapped only if every block was freed.

#![allow(unsafe_code)]

use core::mem::ManuallyDrop;
use core::ops::{Deref, DerefMut};
use core::ptr::NonNull;
use std::io;

use crate::index::bucket::{Bucket, Entry};
use crate::limits::STEP_BYTES_MAX;
use crate::memory::{Mapping, page_len};

const LINE_LEN: usize = size_of::<Bucket>();
/// Cache lines per chunk. With this length, every size class up to a table's maximum leaves less
/// than a page of its chunk unused.
const CHUNK_LINES: u32 = 1 << 12;
const CHUNK_LEN: usize = CHUNK_LINES as usize * LINE_LEN;
/// Size classes: every number of lines up to eight, then four per doubling, up to a whole chunk.
const SIZES: usize = 44;
const NONE: u32 = u32::MAX;
/// First word of a gap.
const GAP: u64 = Entry::IMPOSSIBLE;
/// Offsets of the words that link a gap into the list of its size class.
const PREVIOUS: usize = 2;
const NEXT: usize = 3;
/// Gaps may take 1/N of all lines, plus a few lines.
const WASTE_SHARE: u32 = 256;
const WASTE_LINES: u32 = 64;
/// Lines that stay resident after the last block of a size class. They are released when there are
/// twice as many.
const IDLE_LINES: u32 = 256;

const _: () =
    assert!(lines_of(SIZES - 1) == CHUNK_LINES, "a block of any size class fits in a chunk");

/// `lines` rounded up to whole pages.
fn whole_pages(lines: u32) -> u32 {
    lines.next_multiple_of((page_len() / LINE_LEN) as u32)
}

/// The block length of size class `size`, in cache lines.
#[inline]
const fn lines_of(size: usize) -> u32 {
    if size < 8 { size as u32 + 1 } else { (5 + (size as u32 & 3)) << (size / 4 - 1) }
}

/// The smallest size class with at least `lines` lines.
#[inline]
const fn size_for(lines: u32) -> usize {
    if lines <= 8 {
        return lines as usize - 1;
    }
    let shift = (lines - 1).ilog2() - 2;
    4 * (shift as usize + 1) + ((lines - 1) >> shift) as usize - 4
}

/// The number of buckets, at least `buckets`, that fills a block exactly.
pub(super) fn block_for(buckets: usize) -> usize {
    if buckets == 0 { 0 } else { lines_of(size_for(buckets as u32)) as usize }
}

/// A table's buckets: one block of the `Arena` that allocated it. The block is exclusively owned by
/// this value until it is freed.
#[derive(Debug)]
pub(super) struct Buckets {
    at: NonNull<Bucket>,
    count: u32,
    /// Number of entries in the buckets. The owner keeps this count here because the space would
    /// otherwise be padding.
    pub(super) entries: u32,
}

// SAFETY: one value owns the buckets, like a `Box<[Bucket]>`.
unsafe impl Send for Buckets {}
// SAFETY: as above; shared access only reads.
unsafe impl Sync for Buckets {}

impl Buckets {
    /// A block without buckets, which need not be freed.
    pub(super) const NONE: Self = Self { at: NonNull::dangling(), count: 0, entries: 0 };
}

impl Deref for Buckets {
    type Target = [Bucket];

    #[inline]
    fn deref(&self) -> &[Bucket] {
        // SAFETY: `Arena::take` initialised these buckets in its mapping, and does not hand them
        // out again until they are freed. The mapping outlives every allocated block.
        unsafe { core::slice::from_raw_parts(self.at.as_ptr(), self.count as usize) }
    }
}

impl DerefMut for Buckets {
    #[inline]
    fn deref_mut(&mut self) -> &mut [Bucket] {
        // SAFETY: as in `deref`, and `&mut self` excludes every other access.
        unsafe { core::slice::from_raw_parts_mut(self.at.as_ptr(), self.count as usize) }
    }
}

/// The blocks of one size class.
#[derive(Debug)]
struct SizeClass {
    chunks: Vec<u32>,
    /// Lines of the last chunk that are taken by blocks and gaps.
    used: u32,
    /// The most recent gap.
    gap: u32,
}

/// The memory of all tables of one engine.
///
/// With the global allocator instead, the overhead of a 32-byte item would be 31 bytes rather than
/// 26.
#[derive(Debug)]
pub(crate) struct Arena {
    mapping: ManuallyDrop<Mapping>,
    /// For each chunk, the line from which no page is resident.
    touched: Vec<u32>,
    sizes: [SizeClass; SIZES],
    /// Bitmaps of the size classes that have gaps, and of those that may have pages to release.
    sizes_with_gaps: u64,
    sizes_to_release: u64,
    /// Chunks that belong to no size class: with resident pages, and without.
    idle: Vec<u32>,
    released: Vec<u32>,
    /// Number of lines in blocks, and in gaps.
    allocated: u32,
    waste: u32,
    /// Scratch space for rebuilding a table: how full each bucket is.
    pub(super) lens: Vec<u8>,
}

impl Arena {
    /// Reserves address space for tables that take up to `bytes_max` bytes together.
    pub(super) fn reserve(bytes_max: u64) -> io::Result<Self> {
        // Every size class may have one chunk that is nearly empty.
        let len = (bytes_max as usize).next_multiple_of(CHUNK_LEN) + SIZES * CHUNK_LEN;
        Ok(Self {
            mapping: ManuallyDrop::new(Mapping::reserve(len)?),
            touched: Vec::new(),
            sizes: core::array::from_fn(|_| SizeClass { chunks: Vec::new(), used: 0, gap: NONE }),
            sizes_with_gaps: 0,
            sizes_to_release: 0,
            idle: Vec::new(),
            released: Vec::new(),
            allocated: 0,
            waste: 0,
            lens: Vec::new(),
        })
    }

    /// Memory of blocks and gaps, excluding the resident pages after the last block of each size
    /// class.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        (self.allocated + self.waste) as usize * LINE_LEN
    }

    /// Memory of the chunks that were returned to the system.
    #[inline]
    pub(crate) fn released_bytes(&self) -> u64 {
        (self.released.len() * CHUNK_LEN) as u64
    }

    /// Sets whether tables get new huge pages.
    pub(crate) fn allow_huge_pages(&mut self, are_allowed: bool) {
        self.mapping.allow_huge_pages(are_allowed);
    }

    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.allocated as usize * LINE_LEN
    }

    /// Allocates a block of empty buckets. Their number must be a size class.
    pub(super) fn take(&mut self, buckets: usize) -> Buckets {
        if buckets == 0 {
            return Buckets::NONE;
        }
        let size = size_for(buckets as u32);
        let lines = lines_of(size);
        debug_assert_eq!(lines as usize, buckets, "a table fills its block");
        let line = match self.sizes[size].gap {
            NONE => self.append(size),
            gap => {
                self.close_gap(size, gap);
                gap
            }
        };
        self.allocated += lines;
        let at = self.bucket(line);
        for nth in 0..buckets {
            // SAFETY: the lines belonged to no block, and `append` made sure that they are mapped.
            unsafe { at.add(nth).write(Bucket::EMPTY) };
        }
        Buckets { at, count: lines, entries: 0 }
    }

    /// Frees a block.
    pub(super) fn free(&mut self, buckets: Buckets) {
        if buckets.count == 0 {
            return;
        }
        let line = self.line_of(&buckets);
        let size = size_for(buckets.count);
        self.allocated -= buckets.count;
        if self.last_block(size) == Some(line) {
            self.pop_block(size);
        } else {
            self.open_gap(size, line);
        }
    }

    /// The offset of a block in the arena, in cache lines.
    fn line_of(&self, buckets: &Buckets) -> u32 {
        let offset = buckets.at.addr().get().wrapping_sub(self.mapping.base().addr().get());
        assert!(offset < self.mapping.bytes_usable(), "a block of another engine");
        (offset / LINE_LEN) as u32
    }

    fn bucket(&self, line: u32) -> NonNull<Bucket> {
        let offset = line as usize * LINE_LEN;
        assert!(offset < self.mapping.bytes_usable());
        // SAFETY: the offset is within the mapping.
        unsafe { self.mapping.base().add(offset).cast() }
    }

    /// Whether a gap begins at this line, which must be the start of a block or a gap.
    fn is_gap(&self, line: u32) -> bool {
        // SAFETY: blocks and gaps are both initialised. There is no concurrent write, because the
        // owner of `self` also owns all tables and is executing this call.
        unsafe { self.bucket(line).cast::<u64>().read() == GAP }
    }

    /// Reads a free-list link, `PREVIOUS` or `NEXT`, from the free block (gap) at `line`.
    fn word(&self, line: u32, nth: usize) -> u32 {
        // SAFETY: the line begins a gap, so it belongs to no block, and `open_gap` wrote its first
        // words.
        unsafe { self.bucket(line).cast::<u32>().add(nth).read() }
    }

    /// Writes a free-list link, `PREVIOUS` or `NEXT`, into the free block (gap) at `line`.
    fn set_word(&mut self, line: u32, nth: usize, word: u32) {
        // SAFETY: the line begins a gap, so it belongs to no block, and it has more than four
        // words.
        unsafe { self.bucket(line).cast::<u32>().add(nth).write(word) }
    }

    /// The first line of the last block of a size class. It may be a gap.
    fn last_block(&self, size: usize) -> Option<u32> {
        let SizeClass { chunks, used, .. } = &self.sizes[size];
        Some(chunks.last()? * CHUNK_LINES + used - lines_of(size))
    }

    /// Appends a block to its size class.
    fn append(&mut self, size: usize) -> u32 {
        let lines = lines_of(size);
        if self.sizes[size].chunks.is_empty() || self.sizes[size].used + lines > CHUNK_LINES {
            let chunk = self.free_chunk();
            self.sizes[size].chunks.push(chunk);
            self.sizes[size].used = 0;
            // The chunk may have belonged to another size class and still have many resident pages.
            self.sizes_to_release |= 1 << size;
        }
        let SizeClass { chunks, used, .. } = &mut self.sizes[size];
        let number = *chunks.last().expect("a chunk was just added");
        let line = number * CHUNK_LINES + *used;
        *used += lines;
        let touched = &mut self.touched[number as usize];
        if *used > *touched {
            *touched = whole_pages(*used);
        }
        line
    }

    /// Returns the number of an unused chunk, mapping a new one if there is none to reuse.
    fn free_chunk(&mut self) -> u32 {
        if let Some(number) = self.idle.pop().or_else(|| self.released.pop()) {
            return number;
        }
        let number = self.touched.len();
        let grown = self.mapping.extend_usable((number + 1) * CHUNK_LEN);
        grown.expect("the system has memory for the index");
        self.touched.push(0);
        number as u32
    }

    /// Removes the last block of a size class, which must not be in use.
    fn pop_block(&mut self, size: usize) {
        let lines = lines_of(size);
        let SizeClass { chunks, used, .. } = &mut self.sizes[size];
        let number = *chunks.last().expect("a block has a chunk");
        *used -= lines;
        if *used == 0 {
            chunks.pop();
            *used = CHUNK_LINES / lines * lines;
            self.idle.push(number);
        } else if self.touched[number as usize] > whole_pages(*used + 2 * IDLE_LINES) {
            self.sizes_to_release |= 1 << size;
        }
    }

    /// Adds the block at `line` to the free list of its size class, making it a gap.
    fn open_gap(&mut self, size: usize, line: u32) {
        let next = core::mem::replace(&mut self.sizes[size].gap, line);
        // SAFETY: the line no longer belongs to a block.
        unsafe { self.bucket(line).cast::<u64>().write(GAP) };
        self.set_word(line, PREVIOUS, NONE);
        self.set_word(line, NEXT, next);
        if next != NONE {
            self.set_word(next, PREVIOUS, line);
        }
        self.sizes_with_gaps |= 1 << size;
        self.waste += lines_of(size);
    }

    /// Unlinks a gap from the list of its size class.
    fn close_gap(&mut self, size: usize, line: u32) {
        let previous = self.word(line, PREVIOUS);
        let next = self.word(line, NEXT);
        if previous == NONE {
            self.sizes[size].gap = next;
        } else {
            self.set_word(previous, NEXT, next);
        }
        if next != NONE {
            self.set_word(next, PREVIOUS, previous);
        }
        if self.sizes[size].gap == NONE {
            self.sizes_with_gaps &= !(1 << size);
        }
        self.waste -= lines_of(size);
    }

    /// Whether free blocks between tables (gaps) take enough memory to warrant compaction.
    #[inline]
    fn is_wasteful(&self) -> bool {
        self.waste > self.allocated / WASTE_SHARE + WASTE_LINES.min(self.allocated)
    }

    /// Whether there are blocks to move or pages to release.
    #[inline]
    pub(crate) fn is_fragmented(&self) -> bool {
        self.is_wasteful() || self.sizes_to_release != 0 || !self.idle.is_empty()
    }

    /// While gaps waste too much, returns an entry of the last block of some size class; its table
    /// should then `fill` a gap. Removes up to `gaps` trailing gaps to reach that block.
    pub(crate) fn next_to_move(&mut self, gaps: &mut usize) -> Option<Entry> {
        while *gaps > 0 && self.is_wasteful() {
            let size = self.sizes_with_gaps.trailing_zeros() as usize;
            let last = self.last_block(size).expect("a gap is in a chunk");
            if self.is_gap(last) {
                *gaps -= 1;
                self.close_gap(size, last);
                self.pop_block(size);
                continue;
            }
            let entry = |line: u32| {
                // SAFETY: the line belongs to a block, a bucket is plain data, and there is no
                // concurrent write, as explained in `is_gap`.
                let bucket = unsafe { self.bucket(line).read() };
                bucket.get(0)
            };
            let entry = (last..last + lines_of(size)).find_map(entry);
            return Some(entry.expect("a table without entries has no buckets"));
        }
        None
    }

    /// Moves a block into a gap if it is the last one of its size class. Returns the number of
    /// bytes moved.
    pub(super) fn fill(&mut self, buckets: &mut Buckets) -> usize {
        let size = size_for(buckets.count);
        let gap = self.sizes[size].gap;
        if gap == NONE || self.last_block(size) != Some(self.line_of(buckets)) {
            return 0;
        }
        self.close_gap(size, gap);
        let target = self.bucket(gap);
        // SAFETY: both ranges are mapped and as long as the block. The source is exclusively owned
        // and the target belongs to no block, so they do not overlap.
        unsafe { buckets.at.copy_to_nonoverlapping(target, buckets.len()) };
        buckets.at = target;
        self.pop_block(size);
        size_of_val(&**buckets)
    }

    /// Releases pages that no block needs, in one bounded step. Returns the number of bytes.
    pub(crate) fn release_step(&mut self) -> usize {
        if let Some(number) = self.idle.last().copied() {
            let released = self.release(number, 0);
            if released == 0 {
                self.released.extend(self.idle.pop());
            }
            return released;
        }
        if self.sizes_to_release == 0 {
            return 0;
        }
        let size = self.sizes_to_release.trailing_zeros() as usize;
        let SizeClass { chunks, used, .. } = &self.sizes[size];
        let kept = whole_pages(used + IDLE_LINES);
        let released = chunks.last().copied().map_or(0, |number| self.release(number, kept));
        if released == 0 {
            self.sizes_to_release &= !(1 << size);
        }
        released
    }

    /// Releases the last pages of a chunk, but not its first `kept` lines.
    fn release(&mut self, number: u32, kept: u32) -> usize {
        let touched = &mut self.touched[number as usize];
        let step = (STEP_BYTES_MAX / LINE_LEN) as u32;
        let from = kept.max(touched.saturating_sub(step));
        if *touched <= from {
            return 0;
        }
        let lines = core::mem::replace(touched, from) - from;
        let start = number as usize * CHUNK_LEN + from as usize * LINE_LEN;
        let len = lines as usize * LINE_LEN;
        self.mapping.release(start..start + len);
        len
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        if self.allocated == 0 {
            // SAFETY: no block points into the mapping, and it is not used again.
            unsafe { ManuallyDrop::drop(&mut self.mapping) };
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::memory::Address;

    /// Allocates a block and puts an entry with the address `name` in every bucket, to detect
    /// corruption.
    fn named(arena: &mut Arena, buckets: usize, name: u64) -> Buckets {
        let mut block = arena.take(block_for(buckets));
        assert!(block.len() >= buckets && block.iter().all(|bucket| bucket.get(0).is_none()));
        block.iter_mut().for_each(|bucket| bucket.push(Entry::new(Address(name), 5)));
        block
    }

    /// Checks that all blocks kept their contents, and that blocks and gaps cover the chunks of
    /// each size class.
    fn check(arena: &Arena, blocks: &[(u64, Buckets)]) {
        let mut lines: Vec<Vec<u32>> = vec![Vec::new(); SIZES];
        for (name, block) in blocks {
            let named = Some(Entry::new(Address(*name), 5));
            assert!(block.iter().all(|it| it.get(0) == named && it.get(1).is_none()));
            lines[size_for(block.count)].push(arena.line_of(block));
        }
        let mut waste = 0;
        for (size, of_size) in arena.sizes.iter().enumerate() {
            let lines = &mut lines[size];
            let step = lines_of(size);
            let mut gap = of_size.gap;
            while gap != NONE {
                assert!(arena.is_gap(gap));
                lines.push(gap);
                waste += step;
                gap = arena.word(gap, NEXT);
            }
            lines.sort_unstable();
            let mut expected = Vec::new();
            for (nth, number) in of_size.chunks.iter().enumerate() {
                let is_last = nth + 1 == of_size.chunks.len();
                let used = if is_last { of_size.used } else { CHUNK_LINES / step * step };
                expected.extend((0..used / step).map(|block| number * CHUNK_LINES + block * step));
                assert!(used <= arena.touched[*number as usize]);
            }
            expected.sort_unstable();
            assert_eq!(*lines, expected);
            assert_eq!(arena.sizes_with_gaps >> size & 1 != 0, of_size.gap != NONE);
        }
        assert_eq!(
            (arena.waste, arena.allocated),
            (waste, blocks.iter().map(|it| it.1.count).sum())
        );
    }

    fn compact_one(arena: &mut Arena, blocks: &mut [(u64, Buckets)]) -> bool {
        let Some(entry) = arena.next_to_move(&mut { usize::MAX }) else { return false };
        let owner = blocks.iter_mut().find(|it| it.0 == entry.address().0).expect("is allocated");
        assert!(arena.fill(&mut owner.1) > 0);
        true
    }

    #[test]
    fn blocks_keep_their_contents_and_stay_dense() {
        for seed in 0..6 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut arena = Arena::reserve(64 << 20).expect("reserves");
            let mut blocks: Vec<(u64, Buckets)> = Vec::new();
            for name in 0..30_000 {
                // Alternate between many and few blocks, and between long and short ones.
                let target_count = [20, 900, 300][name as usize / 3000 % 3];
                if rng.random_range(0..2 * target_count) >= blocks.len() {
                    let longest = [8, 60, 200][name as usize / 1000 % 3];
                    let block = named(&mut arena, rng.random_range(1..longest), name);
                    blocks.push((name, block));
                } else {
                    let at = rng.random_range(0..blocks.len());
                    arena.free(blocks.swap_remove(at).1);
                }
                if rng.random_bool(0.1) {
                    compact_one(&mut arena, &mut blocks);
                    arena.release_step();
                }
                if name % 100 == 0 {
                    check(&arena, &blocks);
                }
            }
            while compact_one(&mut arena, &mut blocks) {}
            check(&arena, &blocks);
            while arena.is_fragmented() {
                arena.release_step();
            }
            let idle = |size: &SizeClass| {
                let last = size.chunks.last();
                last.map_or(0, |number| arena.touched[*number as usize] - size.used)
            };
            let idle_max = 2 * IDLE_LINES + whole_pages(1);
            assert!(arena.sizes.iter().all(|size| idle(size) <= idle_max));
            blocks.into_iter().for_each(|(_, block)| arena.free(block));
            while compact_one(&mut arena, &mut []) {}
            while arena.is_fragmented() {
                arena.release_step();
            }
            assert!(arena.bytes() == 0 && arena.touched.iter().all(|lines| *lines == 0));
        }
    }

    #[test]
    fn a_leaked_block_keeps_the_mapping_alive() {
        let mut arena = Arena::reserve(1 << 20).expect("reserves");
        let block = named(&mut arena, 3, 9);
        drop(arena);
        assert!(block.iter().all(|bucket| bucket.get(0).is_some()));
    }

    #[test]
    #[should_panic(expected = "a block of another engine")]
    fn freeing_a_block_of_another_engine_panics() {
        let [mut one, mut other] = [0; 2].map(|_| Arena::reserve(1 << 20).expect("reserves"));
        let block = one.take(4);
        let _kept = other.take(4);
        other.free(block);
    }

    #[test]
    fn size_classes_are_contiguous() {
        let sizes: Vec<u32> = (0..SIZES).map(lines_of).collect();
        assert_eq!(sizes[..14], [1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24]);
        for lines in 1..=CHUNK_LINES {
            let size = size_for(lines);
            assert!(sizes[size] >= lines && (size == 0 || sizes[size - 1] < lines), "{lines}");
        }
    }
}
