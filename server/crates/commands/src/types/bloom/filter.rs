//! The layout of a Bloom filter, and which bits an element has.
//!
//! ```text
//! header      layers 4 │ options 4 │ expansion 4 │ zero 4 │ elements 8
//! each layer  capacity 8 │ error 8 │ bits per element 8 │ bits 8 │ elements 8 │ hashes 4 │ zero 4 │ the bits
//! ```
//!
//! Numbers are little-endian. The sizes of a layer are stored and never computed again, because
//! logarithms may differ between platforms.

use std::f64::consts::LN_2;
use std::ops::Range;

use smallvec::SmallVec;
use velodrome_engine::prefetch;

use crate::murmur;

pub(super) const HEADER_LEN: usize = 24;
pub(super) const LAYER_HEADER_LEN: usize = 48;
/// Where these headers count their elements.
pub(super) const ELEMENTS_AT: usize = 16;
pub(super) const LAYER_ELEMENTS_AT: usize = 32;

/// Options, with Redis's numbers. It also has sizes that are powers of two, and 32-bit hashes.
pub(super) const EXACT_SIZES: u32 = 1;
pub(super) const WIDE_HASHES: u32 = 4;
pub(super) const NONSCALING: u32 = 8;

/// Each layer has half the error of the previous one and one more hash, and a double cannot be
/// halved this often.
pub(super) const LAYERS_MAX: usize = 1100;
pub(super) const HASHES_MAX: u32 = 1100;

/// ln(2)² as Redis rounds it, which decides the size of some layers.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// The headers of a filter.
#[derive(Clone, Debug)]
pub(super) struct Filter {
    pub(super) options: u32,
    pub(super) expansion: u32,
    pub(super) elements: u64,
    pub(super) layers: SmallVec<Layer, 2>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Layer {
    /// Where its header begins.
    pub(super) offset: usize,
    pub(super) capacity: u64,
    pub(super) error: f64,
    pub(super) bits_per_element: f64,
    /// A multiple of 8.
    pub(super) bits: u64,
    pub(super) elements: u64,
    pub(super) hashes: u32,
}

/// The two hashes from which all bits of an element derive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hashes(u64, u64);

/// One bit of a filter, counted from the start of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bit(u64);

/// The bits of one element in one layer.
pub(super) type Bits = SmallVec<Bit, 12>;

impl Filter {
    pub(super) fn read(value: &[u8]) -> Self {
        let (mut layers, mut offset) = (SmallVec::new(), HEADER_LEN);
        for _ in 0..u32_at(value, 0) {
            let layer = Layer::read(value, offset);
            offset = layer.bytes().end;
            layers.push(layer);
        }
        let (options, expansion) = (u32_at(value, 4), u32_at(value, 8));
        Self { options, expansion, elements: u64_at(value, ELEMENTS_AT), layers }
    }

    pub(super) fn header(&self) -> [u8; HEADER_LEN] {
        let counts = self.layers.len() as u64 | u64::from(self.options) << 32;
        words([counts, self.expansion.into(), self.elements])
    }

    /// The length of its value.
    pub(super) fn value_len(&self) -> usize {
        self.layers.last().map_or(HEADER_LEN, |layer| layer.bytes().end)
    }

    pub(super) fn is_scaling(&self) -> bool {
        self.options & NONSCALING == 0
    }

    pub(super) fn contains(&self, value: &[u8], hashes: Hashes) -> bool {
        let is_set = |bit: &Bit| value[bit.offset()] & bit.mask() != 0;
        self.layers.iter().rev().any(|layer| layer.bits_of(hashes, value).iter().all(is_set))
    }
}

impl Layer {
    /// An empty layer. Its length saturates, so that the caller can compare it with a limit.
    pub(super) fn new(offset: usize, capacity: u64, error: f64) -> Self {
        let bits_per_element = -error.ln() / LN_2_SQUARED;
        let bits = ((capacity as f64 * bits_per_element) as u64).clamp(1, 1 << 62);
        let (bits, hashes) = (bits.next_multiple_of(64), (LN_2 * bits_per_element).ceil() as u32);
        Self { offset, capacity, error, bits_per_element, bits, elements: 0, hashes }
    }

    fn read(value: &[u8], offset: usize) -> Self {
        let header = &value[offset..][..LAYER_HEADER_LEN];
        Self {
            offset,
            capacity: u64_at(header, 0),
            error: f64::from_bits(u64_at(header, 8)),
            bits_per_element: f64::from_bits(u64_at(header, 16)),
            bits: u64_at(header, 24),
            elements: u64_at(header, LAYER_ELEMENTS_AT),
            hashes: u32_at(header, 40),
        }
    }

    pub(super) fn header(&self) -> [u8; LAYER_HEADER_LEN] {
        let Self { capacity, bits, elements, .. } = *self;
        let (error, per_element) = (self.error.to_bits(), self.bits_per_element.to_bits());
        words([capacity, error, per_element, bits, elements, self.hashes.into()])
    }

    /// Where its bits are.
    pub(super) fn bytes(&self) -> Range<usize> {
        let start = self.offset + LAYER_HEADER_LEN;
        start..start + (self.bits / 8) as usize
    }

    /// The bits of an element. They are prefetched from `value`, as far as that reaches.
    #[inline(always)]
    pub(super) fn bits_of(&self, Hashes(first, step): Hashes, value: &[u8]) -> Bits {
        let (start, reciprocal) = (8 * self.bytes().start as u64, u64::MAX / self.bits);
        let (mut bits, mut hash) = (Bits::new(), first);
        bits.resize(self.hashes as usize, Bit(0));
        for bit in &mut bits {
            // `hash % self.bits` by Barrett reduction, whose quotient is at most one too low.
            let quotient = ((u128::from(hash) * u128::from(reciprocal)) >> 64) as u64;
            let rest = hash - quotient * self.bits;
            *bit = Bit(start + rest.checked_sub(self.bits).unwrap_or(rest));
            value.get(bit.offset()).into_iter().for_each(prefetch);
            hash = hash.wrapping_add(step);
        }
        bits
    }
}

impl Bit {
    #[inline]
    pub(super) fn hash(self) -> u64 {
        let product = self.0.wrapping_mul(murmur::FACTOR);
        product ^ product >> 32
    }

    pub(super) fn offset(self) -> usize {
        (self.0 / 8) as usize
    }

    pub(super) fn mask(self) -> u8 {
        1 << (self.0 % 8)
    }
}

impl Hashes {
    pub(super) fn of(element: &[u8]) -> Self {
        let first = murmur::hash(element, murmur::FACTOR);
        Self(first, murmur::hash(element, first))
    }
}

fn words<const COUNT: usize, const LEN: usize>(words: [u64; COUNT]) -> [u8; LEN] {
    let words = words.map(u64::to_le_bytes);
    words.as_flattened().try_into().expect("eight bytes for each word")
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("a stored filter is valid"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("a stored filter is valid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bit_is_the_remainder_of_its_hash() {
        for bits in [8, 64, 1152, 1 << 32, (1 << 40) + 64] {
            let layer = Layer { bits, ..Layer::new(0, 1, 0.01) };
            let highest_multiple = u64::MAX / bits * bits;
            for hash in [0, bits - 1, bits, highest_multiple - 1, highest_multiple, u64::MAX] {
                let expected = Bit(8 * LAYER_HEADER_LEN as u64 + hash % bits);
                assert_eq!(layer.bits_of(Hashes(hash, 0), &[])[0], expected, "{hash} % {bits}");
            }
        }
    }
}
