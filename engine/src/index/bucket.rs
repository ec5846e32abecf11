//! Buckets: eight index entries in one cache line.
//!
//! ```text
//!  63                                28 27                          0
//! ┌────────────────────────────────────┬─────────────────────────────┐
//! │ address, 2-byte units           36 │ fragment of the hash     28 │
//! └────────────────────────────────────┴─────────────────────────────┘
//! ```
//!
//! Entries fill a bucket from the front, so it is full exactly if its last cell is occupied. All
//! eight fragments are compared at once with SSE2 or NEON, which every x86-64 or ARM64 CPU has.

#![allow(unsafe_code)]

use crate::limits::FRAGMENT_BITS;
use crate::memory::Address;

pub(crate) const BUCKET_CELLS: usize = 8;
const FRAGMENT_MASK: u32 = (1 << FRAGMENT_BITS) - 1;

const _: () = assert!(size_of::<Bucket>() == 64, "a bucket is one cache line");

/// The address of a record, with the fragment of its key's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry(u64);

impl Entry {
    /// The content of a free cell. No record has this address, because it would start in the last
    /// unit of the address space and not fit.
    const NONE: Self = Self(u64::MAX);
    /// Neither an entry nor a free cell: the same address with another fragment.
    pub(super) const IMPOSSIBLE: u64 = u64::MAX << FRAGMENT_BITS;

    #[inline]
    pub(crate) fn new(address: Address, fragment: u32) -> Self {
        debug_assert!(address.0 >> (64 - FRAGMENT_BITS) == 0 && fragment >> FRAGMENT_BITS == 0);
        Self((address.0 << FRAGMENT_BITS) | u64::from(fragment))
    }

    #[inline]
    pub(crate) fn address(self) -> Address {
        Address(self.0 >> FRAGMENT_BITS)
    }

    #[inline]
    pub(crate) fn fragment(self) -> u32 {
        self.0 as u32 & FRAGMENT_MASK
    }
}

/// Up to eight entries.
///
/// Compared with small hashbrown tables, the index takes 9.8 instead of 15.3 bytes per item, and a
/// lookup 344 instead of 378 instructions. SSE2 compares a bucket in 20 instructions instead of 55.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket([Entry; BUCKET_CELLS]);

impl Bucket {
    pub(crate) const EMPTY: Self = Self([Entry::NONE; BUCKET_CELLS]);

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.0[BUCKET_CELLS - 1] != Entry::NONE
    }

    /// The entry in a cell, if there is one.
    #[inline]
    pub(crate) fn get(&self, cell: usize) -> Option<Entry> {
        Some(self.0[cell]).filter(|entry| *entry != Entry::NONE)
    }

    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry> + '_ {
        self.0.iter().copied().take_while(|entry| *entry != Entry::NONE)
    }

    /// The cells with this fragment. Free cells may be among them.
    #[inline]
    pub(crate) fn matches(&self, fragment: u32) -> Matches {
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        // SAFETY: every x86-64 CPU has SSE2, and every ARM64 CPU that runs Linux has NEON.
        unsafe {
            self.match_simd(fragment)
        }
        #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
        self.match_scalar(fragment)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "sse2")]
    #[inline]
    fn match_simd(&self, fragment: u32) -> Matches {
        use core::arch::x86_64::{
            __m128i, _mm_and_si128, _mm_castps_si128, _mm_castsi128_ps, _mm_cmpeq_epi32,
            _mm_loadu_si128, _mm_movemask_epi8, _mm_packs_epi32, _mm_set1_epi32, _mm_shuffle_ps,
        };
        let needle = _mm_set1_epi32(fragment as i32);
        let mask = _mm_set1_epi32(FRAGMENT_MASK as i32);
        let two = |at: usize| {
            let entries: *const [Entry] = &raw const self.0[at..at + 2];
            // SAFETY: two entries are sixteen bytes; the load needs no alignment.
            _mm_castsi128_ps(unsafe { _mm_loadu_si128(entries.cast::<__m128i>()) })
        };
        let four = |at: usize| {
            let low_halves = _mm_shuffle_ps::<0b10_00_10_00>(two(at), two(at + 2));
            _mm_cmpeq_epi32(_mm_and_si128(_mm_castps_si128(low_halves), mask), needle)
        };
        let eight = _mm_movemask_epi8(_mm_packs_epi32(four(0), four(4)));
        Matches(eight as u32 & 0x5555)
    }

    #[cfg(target_arch = "aarch64")]
    #[target_feature(enable = "neon")]
    #[inline]
    fn match_simd(&self, fragment: u32) -> Matches {
        use core::arch::aarch64::{
            vaddvq_u16, vandq_u16, vandq_u32, vceqq_u32, vcombine_u16, vdupq_n_u32, vld1q_u16,
            vld1q_u64_x2, vmovn_high_u64, vmovn_u32, vmovn_u64,
        };
        // NEON has no instruction that gathers a bit from each lane, so each lane's own bit is summed.
        const CELL_BITS: [u16; BUCKET_CELLS] =
            [1, 1 << 2, 1 << 4, 1 << 6, 1 << 8, 1 << 10, 1 << 12, 1 << 14];
        let needle = vdupq_n_u32(fragment);
        let mask = vdupq_n_u32(FRAGMENT_MASK);
        let four = |at: usize| {
            let entries: *const [Entry] = &raw const self.0[at..at + 4];
            // SAFETY: four entries are four `u64`.
            let entries = unsafe { vld1q_u64_x2(entries.cast::<u64>()) };
            let low_halves = vmovn_high_u64(vmovn_u64(entries.0), entries.1);
            vmovn_u32(vceqq_u32(vandq_u32(low_halves, mask), needle))
        };
        // SAFETY: the array has eight `u16`.
        let bits = unsafe { vld1q_u16(CELL_BITS.as_ptr()) };
        Matches(vaddvq_u16(vandq_u16(vcombine_u16(four(0), four(4)), bits)).into())
    }

    #[cfg(any(test, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
    fn match_scalar(&self, fragment: u32) -> Matches {
        let mut cells = 0;
        for (cell, entry) in self.0.iter().enumerate() {
            cells |= u32::from(entry.fragment() == fragment) << (2 * cell);
        }
        Matches(cells)
    }

    /// Number of entries; the bucket must not be full.
    #[inline]
    fn len(&self) -> usize {
        let is_occupied = |cell: usize| self.0[cell] != Entry::NONE;
        let half = 4 * usize::from(is_occupied(3));
        let quarter = half + 2 * usize::from(is_occupied(half + 1));
        quarter + usize::from(is_occupied(quarter))
    }

    /// Adds an entry; the bucket must not be full.
    #[inline]
    pub(crate) fn push(&mut self, entry: Entry) {
        debug_assert!(!self.is_full());
        let len = self.len();
        self.0[len] = entry;
    }

    /// Replaces the entry in a cell.
    #[inline]
    pub(crate) fn set(&mut self, cell: usize, entry: Entry) {
        self.0[cell] = entry;
    }

    /// Removes the entry in a cell. The last entry moves there.
    #[inline]
    pub(crate) fn remove(&mut self, cell: usize) {
        let len = if self.is_full() { BUCKET_CELLS } else { self.len() };
        self.0[cell] = self.0[len - 1];
        self.0[len - 1] = Entry::NONE;
    }
}

/// A set of cells. Each has two bits, of which the lower one indicates membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Matches(u32);

impl Iterator for Matches {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.0 == 0 {
            return None;
        }
        let cell = self.0.trailing_zeros() as usize / 2;
        self.0 &= self.0 - 1;
        Some(cell)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_keeps_address_and_fragment() {
        let entry = Entry::new(Address((1 << 36) - 1), (1 << 28) - 1);
        assert_eq!((entry.address().0, entry.fragment()), ((1 << 36) - 1, (1 << 28) - 1));
    }

    #[test]
    fn entries_stay_contiguous_after_any_removal() {
        for len in 1..=BUCKET_CELLS {
            for gone in 0..len {
                let mut bucket = Bucket::EMPTY;
                (0..len).for_each(|i| bucket.push(Entry::new(Address(i as u64), i as u32)));
                assert_eq!(bucket.is_full(), len == BUCKET_CELLS);
                bucket.remove(gone);
                let mut left: Vec<u32> = bucket.iter().map(Entry::fragment).collect();
                left.sort_unstable();
                assert!(left.into_iter().eq((0..len as u32).filter(|i| *i != gone as u32)));
            }
        }
    }

    #[test]
    fn matching_finds_every_combination_of_cells() {
        for cells in 0..1_u32 << BUCKET_CELLS {
            let has = |cell: &usize| cells >> cell & 1 == 1;
            let entry =
                |cell| Entry::new(Address(cell as u64), if has(&cell) { 7 } else { 7 | 1 << 27 });
            let found = Bucket(std::array::from_fn(entry)).matches(7);
            assert!(found.eq((0..BUCKET_CELLS).filter(has)), "{cells:b}");
        }
    }

    #[test]
    fn simd_and_scalar_matching_find_the_cells_with_a_hash_fragment() {
        let mut bucket = Bucket::EMPTY;
        let fragments = [0x0abc_def0, 0x0abc_def3, 0x0abc_def0, 0, 0x0fff_ffff, 0x0abc_d0f0];
        fragments.iter().enumerate().for_each(|(i, fragment)| {
            // Addresses of all ones and all zeros in turn, because their low bits are next to the
            // fragment.
            bucket.push(Entry::new(Address((i as u64 % 2) * ((1 << 36) - 2)), *fragment));
        });
        let matches = |fragment: u32| {
            let cells = bucket.matches(fragment);
            assert_eq!(cells, bucket.match_scalar(fragment));
            cells.collect::<Vec<_>>()
        };
        assert_eq!(matches(0x0abc_def0), [0, 2]);
        assert_eq!(matches(0x0fff_ffff), [4, 6, 7], "free cells look like this one");
        assert_eq!(matches(1), []);
        let entry = Entry::new(Address((1 << 36) - 2), 0);
        assert_eq!((bucket.get(6), bucket.get(3)), (None, Some(entry)));
    }
}
