//! Anonymous memory from the operating system.
//!
//! The first `usable` bytes of a mapping are readable and writable, and therefore always
//! initialised. Only `index/arena.rs` keeps pointers into a mapping outside of this file.

#![allow(unsafe_code)]

use core::ops::Range;
use core::ptr::NonNull;
use std::io;

use rustix::mm::{self, Advice, MapFlags, MprotectFlags, MremapFlags, ProtFlags};

pub(crate) const PAGE_LEN: usize = 4096;
const HUGE_PAGE_LEN: usize = 2 << 20;
/// The first part of a reserved range uses small pages, so that a store with little data takes
/// little memory.
const SMALL_PAGES_BYTES: usize = 32 << 20;

/// An anonymous private mapping whose first part is usable.
#[derive(Debug)]
pub(crate) struct Mapping {
    base: NonNull<u8>,
    /// Length of the address range, in whole pages.
    len: usize,
    /// Length of the readable and writable first part, in whole pages.
    usable: usize,
}

// SAFETY: this value alone owns the mapping. Shared access only reads, and writing needs `&mut`, as
// with a `Box<[u8]>`.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Reserves `len` bytes of address space, none of them usable yet. All but the first part asks
    /// for huge pages, because lookups in a large store would otherwise miss the TLB every time.
    pub(crate) fn reserve(len: usize) -> io::Result<Self> {
        let mapping = Self::map(len, ProtFlags::empty(), 0)?;
        if len > SMALL_PAGES_BYTES {
            // SAFETY: the range lies within this mapping, and the advice changes no bytes. A kernel
            // without huge pages refuses it, which does no harm.
            let _ = unsafe {
                let from = mapping.base.as_ptr().add(SMALL_PAGES_BYTES);
                mm::madvise(from.cast(), len - SMALL_PAGES_BYTES, Advice::LinuxHugepage)
            };
        }
        Ok(mapping)
    }

    /// Maps `len` bytes, all usable and zero. Memory is used only as pages are touched.
    pub(crate) fn zeroed(len: usize) -> io::Result<Self> {
        Self::map(len, ProtFlags::READ | ProtFlags::WRITE, len)
    }

    fn map(len: usize, protection: ProtFlags, usable: usize) -> io::Result<Self> {
        assert!(len > 0 && len.is_multiple_of(PAGE_LEN));
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: a null hint lets the kernel choose a free range, so no other memory is touched.
        let base = unsafe { mm::mmap_anonymous(core::ptr::null_mut(), len, protection, flags)? };
        let base = NonNull::new(base.cast()).ok_or_else(|| io::Error::other("mapped at zero"))?;
        Ok(Self { base, len, usable })
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn bytes_usable(&self) -> usize {
        self.usable
    }

    /// The start of the mapping. The caller must argue the safety of every access through it.
    #[inline]
    pub(crate) fn base(&self) -> NonNull<u8> {
        self.base
    }

    /// Makes at least the first `needed` bytes usable. Where huge pages are possible, the usable
    /// part grows by whole ones.
    pub(crate) fn extend_usable(&mut self, needed: usize) -> io::Result<()> {
        assert!(needed.is_multiple_of(PAGE_LEN) && needed <= self.len);
        let ahead = if needed > SMALL_PAGES_BYTES { HUGE_PAGE_LEN } else { PAGE_LEN };
        let usable = needed.next_multiple_of(ahead).min(self.len);
        if usable <= self.usable {
            return Ok(());
        }
        let flags = MprotectFlags::READ | MprotectFlags::WRITE;
        // SAFETY: the assertion above ensures that the range lies within this mapping.
        unsafe {
            let from = self.base.as_ptr().add(self.usable);
            mm::mprotect(from.cast(), usable - self.usable, flags)?;
        }
        self.usable = usable;
        Ok(())
    }

    /// Returns the pages of `range` to the system. They read as zero afterwards.
    pub(crate) fn release(&mut self, range: Range<usize>) {
        assert!(range.start.is_multiple_of(PAGE_LEN) && range.end.is_multiple_of(PAGE_LEN));
        assert!(range.start <= range.end && range.end <= self.usable);
        // SAFETY: the range lies within the usable part and nobody borrows it (`&mut self`). A
        // released page of a private anonymous mapping reads as zero, which is a valid byte.
        let given = unsafe {
            let from = self.base.as_ptr().add(range.start);
            mm::madvise(from.cast(), range.len(), Advice::LinuxDontNeed)
        };
        assert!(given.is_ok(), "a range of our own can be given back");
    }

    /// Allocates the pages of `range` at once. This is a hint, and written pages stay as they are.
    pub(crate) fn populate(&mut self, range: Range<usize>) {
        let from = range.start.next_multiple_of(PAGE_LEN);
        let to = range.end.next_multiple_of(PAGE_LEN);
        assert!(to <= self.usable);
        if from >= to {
            return;
        }
        // SAFETY: the range lies within the usable part, and its bytes do not change. A kernel that
        // does not know this advice allocates the pages one by one as they are written.
        let _ = unsafe {
            let start = self.base.as_ptr().add(from);
            mm::madvise(start.cast(), to - from, Advice::LinuxPopulateWrite)
        };
    }

    /// Changes the length of a mapping that is usable throughout. The start may move.
    pub(crate) fn resize(&mut self, len: usize) -> io::Result<()> {
        assert!(len > 0 && len.is_multiple_of(PAGE_LEN) && self.usable == self.len);
        // SAFETY: the whole mapping is ours and nobody borrows it (`&mut self`). The kernel moves
        // its content along, and new pages are zero.
        let base = unsafe {
            let old = self.base.as_ptr().cast();
            mm::mremap(old, self.len, len, MremapFlags::MAYMOVE)?
        };
        self.base = NonNull::new(base.cast()).expect("the kernel moved a mapping to zero");
        (self.len, self.usable) = (len, len);
        Ok(())
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: the usable part is mapped and initialised (zero or written), and it is only
        // shared while the slice exists.
        unsafe { core::slice::from_raw_parts(self.base.as_ptr(), self.usable) }
    }

    #[inline]
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `bytes`, and `&mut self` excludes every other access.
        unsafe { core::slice::from_raw_parts_mut(self.base.as_ptr(), self.usable) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the range is ours, and no borrow of it outlives this value.
        let unmapped = unsafe { mm::munmap(self.base.as_ptr().cast(), self.len) };
        debug_assert!(unmapped.is_ok());
    }
}

/// Bytes in a cache line.
pub(crate) const LINE_LEN: usize = 64;

/// Prefetches the cache line of `place`. This is a hint and reads nothing.
#[inline(always)]
pub(crate) fn prefetch<T>(place: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch is a hint and never faults, and the reference is valid anyway.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(core::ptr::from_ref(place).cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = place;
}

/// Like [`prefetch`], but not into the L1 cache, which is left to more important lines.
#[inline(always)]
pub(crate) fn prefetch_near<T>(place: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use core::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        // SAFETY: as in `prefetch`.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(core::ptr::from_ref(place).cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = place;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_range_becomes_usable_from_its_front() {
        let mut mapping = Mapping::reserve(1 << 20).expect("maps");
        assert!(mapping.bytes().is_empty());
        mapping.extend_usable(PAGE_LEN).expect("protects");
        mapping.bytes_mut()[PAGE_LEN - 1] = 7;
        mapping.extend_usable(2 * PAGE_LEN).expect("protects");
        assert_eq!(mapping.bytes()[PAGE_LEN - 1], 7);
        assert_eq!(mapping.bytes().len(), 2 * PAGE_LEN);
    }

    #[test]
    fn released_pages_read_as_zero_and_resized_ones_keep_their_bytes() {
        let mut mapping = Mapping::zeroed(4 * PAGE_LEN).expect("maps");
        mapping.bytes_mut().fill(9);
        mapping.release(PAGE_LEN..2 * PAGE_LEN);
        assert_eq!(mapping.bytes()[PAGE_LEN], 0);
        assert_eq!(mapping.bytes()[2 * PAGE_LEN], 9);
        mapping.resize(1024 * PAGE_LEN).expect("grows");
        assert_eq!(mapping.bytes()[3 * PAGE_LEN], 9);
        assert_eq!(mapping.bytes()[4 * PAGE_LEN], 0);
        mapping.resize(PAGE_LEN).expect("shrinks");
        assert_eq!(mapping.bytes().len(), PAGE_LEN);
    }

    #[test]
    #[should_panic(expected = "range.end <= self.usable")]
    fn a_range_beyond_the_usable_prefix_is_never_released() {
        Mapping::reserve(1 << 20).expect("maps").release(0..PAGE_LEN);
    }
}
