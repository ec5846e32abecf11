//! Anonymous memory mappings.
//!
//! The first `usable` bytes of a mapping are readable and writable, and therefore always
//! initialised. Outside this file, only `index/arena.rs` keeps pointers into a mapping.

#![allow(unsafe_code)]

use core::ops::Range;
use core::ptr::NonNull;
use std::io;
use std::sync::LazyLock;

use rustix::mm::{self, Advice, MapFlags, MprotectFlags, MremapFlags, ProtFlags};

/// The only huge page size that is requested. With base pages of 16 or 64 KiB, huge pages have 32
/// or 512 MiB, which a single record would make resident.
const HUGE_PAGE_LEN: usize = 2 << 20;
/// The start of a reserved range uses base pages, so that a small dataset takes little memory.
const SMALL_PAGES_BYTES: usize = 32 << 20;

/// The kernel's page size in bytes: 4 KiB on x86-64, and 4, 16 or 64 KiB on ARM64.
///
/// Inlined, its lazy initialisation would cost every `SET` 35 instructions in lost optimisations.
#[inline(never)]
pub(crate) fn page_len() -> usize {
    #[cfg(test)]
    if let Some(len) = tests::PAGE_LEN_OVERRIDE.get() {
        return len;
    }
    // The C library would look it up each time.
    static PAGE_LEN: LazyLock<usize> = LazyLock::new(rustix::param::page_size);
    *PAGE_LEN
}

/// Whether a huge page, which is what one page of 8-byte table entries maps, has `HUGE_PAGE_LEN`
/// bytes.
fn wants_huge_pages() -> bool {
    page_len() / 8 * page_len() == HUGE_PAGE_LEN
}

/// An anonymous private mapping with an accessible prefix.
#[derive(Debug)]
pub(crate) struct Mapping {
    base: NonNull<u8>,
    /// Length of the address range, in whole pages.
    len: usize,
    /// Length of the readable and writable prefix, in whole pages.
    usable: usize,
    /// Whether new huge pages are allowed.
    has_huge_pages: bool,
}

// SAFETY: this value is the mapping's sole owner. Shared access only reads, and writing needs
// `&mut`, as with a `Box<[u8]>`.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Reserves `len` bytes of address space, none of them usable yet. Beyond `SMALL_PAGES_BYTES`
    /// it requests huge pages, because lookups in a large dataset would otherwise miss the TLB
    /// every time.
    pub(crate) fn reserve(len: usize) -> io::Result<Self> {
        let mut mapping = Self::map(len, ProtFlags::empty(), 0)?;
        mapping.advise(0..len.min(SMALL_PAGES_BYTES), Advice::LinuxNoHugepage);
        mapping.allow_huge_pages(true);
        Ok(mapping)
    }

    /// Sets whether a reserved range gets new huge pages. Existing ones stay.
    ///
    /// With 4 million items at pipeline depth 64, huge pages cut the CPU time of GET by 12 % and of
    /// SET by 1 %, and use no more memory.
    pub(crate) fn allow_huge_pages(&mut self, are_allowed: bool) {
        if self.has_huge_pages != are_allowed {
            self.has_huge_pages = are_allowed;
            let is_huge = are_allowed && wants_huge_pages();
            let advice = if is_huge { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
            self.advise(self.len.min(SMALL_PAGES_BYTES)..self.len, advice);
        }
    }

    #[inline]
    pub(crate) fn has_huge_pages(&self) -> bool {
        self.has_huge_pages
    }

    fn advise(&self, range: Range<usize>, advice: Advice) {
        assert!(matches!(advice, Advice::LinuxHugepage | Advice::LinuxNoHugepage));
        assert!(range.start <= range.end && range.end <= self.len);
        // SAFETY: the range is within this mapping, and the advice changes no bytes. A kernel
        // without huge pages rejects it, which is harmless.
        let _ =
            unsafe { mm::madvise(self.base.as_ptr().add(range.start).cast(), range.len(), advice) };
    }

    /// Maps `len` bytes, all usable and zero. Memory is used only as pages are touched.
    pub(crate) fn zeroed(len: usize) -> io::Result<Self> {
        Self::map(len, ProtFlags::READ | ProtFlags::WRITE, len)
    }

    fn map(len: usize, protection: ProtFlags, usable: usize) -> io::Result<Self> {
        assert!(len > 0 && len.is_multiple_of(page_len()));
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: a null hint lets the kernel choose a free range, so no other memory is touched.
        let base = unsafe { mm::mmap_anonymous(core::ptr::null_mut(), len, protection, flags)? };
        let base = NonNull::new(base.cast()).ok_or_else(|| io::Error::other("mapped at zero"))?;
        Ok(Self { base, len, usable, has_huge_pages: false })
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
    /// part ends at the boundary of one: the kernel maps none that is only partly usable.
    pub(crate) fn extend_usable(&mut self, needed: usize) -> io::Result<()> {
        assert!(needed.is_multiple_of(page_len()) && needed <= self.len);
        let base = self.base.addr().get();
        let usable = match needed {
            ..=SMALL_PAGES_BYTES => needed,
            _ => ((base + needed).next_multiple_of(HUGE_PAGE_LEN) - base).min(self.len),
        };
        if usable <= self.usable {
            return Ok(());
        }
        let flags = MprotectFlags::READ | MprotectFlags::WRITE;
        // SAFETY: the assertion above ensures that the range is within this mapping.
        unsafe {
            let from = self.base.as_ptr().add(self.usable);
            mm::mprotect(from.cast(), usable - self.usable, flags)?;
        }
        self.usable = usable;
        Ok(())
    }

    /// Returns the pages of `range` to the system. They read as zero afterwards.
    pub(crate) fn release(&mut self, range: Range<usize>) {
        assert!(range.start.is_multiple_of(page_len()) && range.end.is_multiple_of(page_len()));
        assert!(range.start <= range.end && range.end <= self.usable);
        // SAFETY: the range is within the usable prefix and is not borrowed (`&mut self`). A
        // released page of a private anonymous mapping reads as zero, which is a valid byte.
        let result = unsafe {
            let from = self.base.as_ptr().add(range.start);
            mm::madvise(from.cast(), range.len(), Advice::LinuxDontNeed)
        };
        assert!(result.is_ok(), "MADV_DONTNEED succeeds on an owned range");
    }

    /// Prefaults the pages of `range`. This is a hint; pages that were already written are
    /// unchanged.
    pub(crate) fn populate(&mut self, range: Range<usize>) {
        let from = range.start.next_multiple_of(page_len());
        let to = range.end.next_multiple_of(page_len());
        assert!(to <= self.usable);
        if from >= to {
            return;
        }
        // SAFETY: the range is within the usable prefix, and its bytes do not change. A kernel
        // without `MADV_POPULATE_WRITE` faults the pages in as they are written.
        let _ = unsafe {
            let start = self.base.as_ptr().add(from);
            mm::madvise(start.cast(), to - from, Advice::LinuxPopulateWrite)
        };
    }

    /// Prefetches one line of each page in the first `len` bytes, so that their TLB misses overlap. Writing
    /// 64 KiB then takes 2.5 µs instead of 3.3. Prefetching every line gains nothing.
    pub(crate) fn prefetch_pages(&self, len: usize) {
        self.bytes()[..len].iter().step_by(page_len()).for_each(prefetch_l2);
    }

    /// Changes the length of a mapping that is usable throughout. The start may move.
    pub(crate) fn resize(&mut self, len: usize) -> io::Result<()> {
        assert!(len > 0 && len.is_multiple_of(page_len()) && self.usable == self.len);
        // SAFETY: the whole mapping is owned and not borrowed (`&mut self`). The kernel preserves
        // its contents, and new pages are zero.
        let base = unsafe {
            let old = self.base.as_ptr().cast();
            mm::mremap(old, self.len, len, MremapFlags::MAYMOVE)?
        };
        self.base = NonNull::new(base.cast()).expect("the kernel moved a mapping to zero");
        self.len = len;
        self.usable = len;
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
        // SAFETY: the range is owned by this value, and no borrow outlives it.
        let unmapped = unsafe { mm::munmap(self.base.as_ptr().cast(), self.len) };
        debug_assert!(unmapped.is_ok());
    }
}

/// Bytes in a cache line.
pub(crate) const LINE_LEN: usize = 64;
const PREFETCH_AHEAD_LEN: usize = 4 << 10;

/// Copies bytes to memory that is probably in no CPU cache.
#[inline(always)]
pub(crate) fn copy_to_uncached(to: &mut [u8], from: &[u8]) {
    // The short path of `Engine::set` has the same limit, so it is compiled without this check.
    if from.len() <= 2 * PREFETCH_AHEAD_LEN {
        to.copy_from_slice(from)
    } else {
        std::hint::cold_path();
        copy_long(to, from)
    }
}

/// For 64 KiB, a Xeon takes 8 µs with prefetching, 12 with `memcpy` and 15 with non-temporal stores. An
/// EPYC is fastest with `memcpy`.
#[inline(never)]
fn copy_long(to: &mut [u8], from: &[u8]) {
    // In a virtual machine, `cpuid` traps.
    static IS_INTEL: LazyLock<bool> = LazyLock::new(|| {
        #[cfg(target_arch = "x86_64")]
        return core::arch::x86_64::__cpuid(0).ebx == u32::from_le_bytes(*b"Genu");
        #[cfg(not(target_arch = "x86_64"))]
        false
    });
    if *IS_INTEL { copy_with_prefetch(to, from) } else { to.copy_from_slice(from) }
}

fn copy_with_prefetch(to: &mut [u8], from: &[u8]) {
    assert_eq!(to.len(), from.len());
    let (lines, rest) = to.as_chunks_mut::<LINE_LEN>();
    let (sources, last) = from.as_chunks();
    for (at, source) in sources.iter().enumerate() {
        lines.get(at + PREFETCH_AHEAD_LEN / LINE_LEN).into_iter().for_each(prefetch_l2);
        lines[at] = *source;
    }
    rest.copy_from_slice(last);
}

/// Prefetches the cache line of `target`. This is a hint and reads nothing.
#[inline(always)]
pub fn prefetch<T>(target: &T) {
    prefetch_line(core::ptr::from_ref(target).cast());
}

/// Prefetches all cache lines of a small `target`.
#[inline(always)]
pub fn prefetch_whole<T: ?Sized>(target: &T) {
    let start = core::ptr::from_ref(target).cast::<u8>();
    let len = size_of_val(target);
    (0..len.div_ceil(LINE_LEN)).for_each(|line| prefetch_line(start.wrapping_add(line * LINE_LEN)));
    prefetch_line(start.wrapping_add(len.saturating_sub(1)));
}

#[inline(always)]
fn prefetch_line(target: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch is a hint and never faults.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(target.cast()) }
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: as above. The intrinsic for this instruction is not stable.
    unsafe {
        core::arch::asm!("prfm pldl1keep, [{}]", in(reg) target, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = target;
}

/// Like [`prefetch`], but not into the L1 cache, which is left to more important lines.
#[inline(always)]
pub(crate) fn prefetch_l2<T>(target: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use core::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        // SAFETY: as in `prefetch_line`.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(core::ptr::from_ref(target).cast()) }
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: as above.
    unsafe {
        core::arch::asm!("prfm pldl2keep, [{}]", in(reg) target, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = target;
}

#[cfg(test)]
pub(crate) mod tests {
    use core::cell::Cell;

    use super::*;

    thread_local! {
        pub(super) static PAGE_LEN_OVERRIDE: Cell<Option<usize>> = const { Cell::new(None) };
    }

    /// Runs a test with simulated page sizes of 4, 16 and 64 KiB, skipping those below the real
    /// size. `Mapping` then asserts the alignment that such a kernel requires.
    pub(crate) fn with_each_page_len(test: impl Fn(usize)) {
        for len in [4 << 10, 16 << 10, 64 << 10] {
            if len >= rustix::param::page_size() {
                println!("pages of {len} bytes");
                PAGE_LEN_OVERRIDE.set(Some(len));
                test(len);
            }
        }
        PAGE_LEN_OVERRIDE.set(None);
    }

    #[test]
    fn a_reserved_range_becomes_usable_from_its_front() {
        let mut mapping = Mapping::reserve(1 << 20).expect("maps");
        assert!(mapping.bytes().is_empty());
        mapping.extend_usable(page_len()).expect("protects");
        mapping.bytes_mut()[page_len() - 1] = 7;
        mapping.extend_usable(2 * page_len()).expect("protects");
        assert_eq!(mapping.bytes()[page_len() - 1], 7);
        assert_eq!(mapping.bytes().len(), 2 * page_len());
    }

    #[test]
    fn a_long_usable_part_ends_at_a_huge_page_wherever_it_begins() {
        // The kernel aligns only ranges of whole huge pages.
        let mappings =
            [1, 2].map(|pages| Mapping::reserve(2 * SMALL_PAGES_BYTES + pages * page_len()));
        for mut mapping in mappings.map(|mapping| mapping.expect("maps")) {
            mapping.extend_usable(SMALL_PAGES_BYTES + page_len()).expect("protects");
            assert_eq!(mapping.bytes().as_ptr_range().end.addr() % HUGE_PAGE_LEN, 0);
        }
    }

    #[test]
    fn released_pages_read_as_zero_and_resized_ones_keep_their_bytes() {
        let mut mapping = Mapping::zeroed(4 * page_len()).expect("maps");
        mapping.bytes_mut().fill(9);
        mapping.release(page_len()..2 * page_len());
        assert_eq!(mapping.bytes()[page_len()], 0);
        assert_eq!(mapping.bytes()[2 * page_len()], 9);
        mapping.resize(1024 * page_len()).expect("grows");
        assert_eq!(mapping.bytes()[3 * page_len()], 9);
        assert_eq!(mapping.bytes()[4 * page_len()], 0);
        mapping.resize(page_len()).expect("shrinks");
        assert_eq!(mapping.bytes().len(), page_len());
    }

    #[test]
    fn a_prefetching_copy_handles_any_length() {
        for len in [0, 1, LINE_LEN, 3 * PREFETCH_AHEAD_LEN + LINE_LEN - 1] {
            let from: Vec<u8> = (0..len).map(|at| (at % 251) as u8 + 1).collect();
            let mut to = vec![0; len];
            copy_with_prefetch(&mut to, &from);
            assert_eq!(to, from);
        }
    }

    #[test]
    #[should_panic(expected = "range.end <= self.usable")]
    fn a_range_beyond_the_usable_prefix_is_never_released() {
        Mapping::reserve(1 << 20).expect("maps").release(0..page_len());
    }
}
