//! Compares 64 bytes at once. Bit `n` of a mask stands for byte `n`.

#![allow(unsafe_code, reason = "calls functions for CPU features after detecting those")]

pub(super) const BLOCK_BYTES: usize = 64;
/// The bit in which `[` differs from `{`, and `]` from `}`.
const CASE: u8 = 0x20;
/// A product with it has the low bits of a word's bytes in its high byte.
const GATHER: u64 = 0x0102_0408_1020_4080;

/// A text whose blocks may start anywhere.
pub(super) struct Blocks<'a> {
    text: &'a [u8],
    last: &'a mut [u8; BLOCK_BYTES],
    has_avx2: bool,
}

pub(super) struct Block<'a> {
    bytes: &'a [u8; BLOCK_BYTES],
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
    has_avx2: bool,
}

/// Runs `work`, compiled for this CPU. Only what is inlined into it gains, so mark the closure `#[inline(always)]`.
#[inline]
pub(super) fn with_blocks<R>(text: &[u8], work: impl FnOnce(Blocks<'_>) -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("popcnt")
    {
        // SAFETY: the CPU has these features.
        return unsafe { avx2::with_blocks(text, work) };
    }
    with_portable_blocks(text, work)
}

#[inline(never)]
fn with_portable_blocks<R>(text: &[u8], work: impl FnOnce(Blocks<'_>) -> R) -> R {
    work(Blocks { text, last: &mut [0; BLOCK_BYTES], has_avx2: false })
}

impl Blocks<'_> {
    /// The block that starts at an offset. Spaces fill it beyond the end of the text.
    #[inline(always)]
    pub(super) fn at(&mut self, start: usize) -> Block<'_> {
        let (rest, has_avx2) = (&self.text[start..], self.has_avx2);
        if let Some(bytes) = rest.first_chunk() {
            return Block { bytes, has_avx2 };
        }
        self.last.fill(b' ');
        self.last[..rest.len()].copy_from_slice(rest);
        Block { bytes: self.last, has_avx2 }
    }
}

impl Block<'_> {
    #[inline(always)]
    pub(super) fn equal(&self, byte: u8) -> u64 {
        self.equal_with(0, byte)
    }

    /// `[` and `{`.
    #[inline(always)]
    pub(super) fn opening(&self) -> u64 {
        self.equal_with(CASE, b'{')
    }

    /// `]` and `}`.
    #[inline(always)]
    pub(super) fn closing(&self) -> u64 {
        self.equal_with(CASE, b'}')
    }

    /// The bytes below a space.
    #[inline(always)]
    pub(super) fn controls(&self) -> u64 {
        self.equal_with(b' ' - 1, b' ' - 1)
    }

    /// The bytes that equal `byte` once these bits are set in them.
    #[inline(always)]
    fn equal_with(&self, bits: u8, byte: u8) -> u64 {
        #[cfg(target_arch = "x86_64")]
        if self.has_avx2 {
            // SAFETY: only `avx2::with_blocks` sets the flag.
            return unsafe { avx2::equal_with(self.bytes, bits, byte) };
        }
        // The compiler vectorises the comparison.
        let results = self.bytes.map(|it| u8::from(it | bits == byte));
        let words = results.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it));
        words.rfold(0, |mask, word| mask << 8 | word.wrapping_mul(GATHER) >> 56)
    }
}

/// The offsets in the text of a mask's bytes, in ascending order.
#[derive(Clone, Debug)]
pub(crate) struct Offsets {
    block_start: usize,
    mask: u64,
}

impl Offsets {
    #[inline(always)]
    pub(super) fn new(block_start: usize, mask: u64) -> Self {
        Self { block_start, mask }
    }
}

impl Iterator for Offsets {
    type Item = usize;

    #[inline(always)]
    fn next(&mut self) -> Option<usize> {
        if self.mask == 0 {
            return None;
        }
        let offset = self.block_start + self.mask.trailing_zeros() as usize;
        self.mask &= self.mask - 1;
        Some(offset)
    }

    #[inline(always)]
    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.mask.count_ones() as usize;
        (len, Some(len))
    }
}

impl ExactSizeIterator for Offsets {}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{__m256i, _mm256_cmpeq_epi8, _mm256_movemask_epi8, _mm256_or_si256};
    use std::mem::transmute;

    use super::{BLOCK_BYTES, Blocks};

    #[target_feature(enable = "avx2,bmi1,popcnt")]
    pub(super) fn with_blocks<R>(text: &[u8], work: impl FnOnce(Blocks<'_>) -> R) -> R {
        work(Blocks { text, last: &mut [0; BLOCK_BYTES], has_avx2: true })
    }

    #[target_feature(enable = "avx2")]
    #[inline]
    pub(super) fn equal_with(block: &[u8; BLOCK_BYTES], bits: u8, byte: u8) -> u64 {
        // SAFETY: the sizes are equal, and any bytes are a valid vector.
        let ([low, high], [bits, byte]) = unsafe {
            (
                transmute::<[u8; BLOCK_BYTES], [__m256i; 2]>(*block),
                transmute::<[[u8; 32]; 2], [__m256i; 2]>([[bits; 32], [byte; 32]]),
            )
        };
        let low = _mm256_movemask_epi8(_mm256_cmpeq_epi8(_mm256_or_si256(low, bits), byte));
        let high = _mm256_movemask_epi8(_mm256_cmpeq_epi8(_mm256_or_si256(high, bits), byte));
        u64::from(low.cast_unsigned()) | u64::from(high.cast_unsigned()) << 32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_have_a_bit_for_each_matching_byte() {
        let masks = |mut blocks: Blocks<'_>| {
            let block = blocks.at(0);
            [block.equal(b'"'), block.controls(), block.opening(), block.closing()]
        };
        for (first, len) in (0..=u8::MAX).flat_map(|first| [(first, 64), (first, 37)]) {
            let text: Vec<u8> = (0..len).map(|at: u8| first.wrapping_add(at / 3 * 11)).collect();
            let mask = |bytes: &[u8]| {
                text.iter().rfold(0, |mask, byte| mask << 1 | u64::from(bytes.contains(byte)))
            };
            let controls: Vec<u8> = (0..b' ').collect();
            let expected = [mask(b"\""), mask(&controls), mask(b"[{"), mask(b"]}")];
            assert_eq!(with_blocks(&text, masks), expected);
            assert_eq!(with_portable_blocks(&text, masks), expected);
        }
    }
}
