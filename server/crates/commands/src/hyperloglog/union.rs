//! The union of HyperLogLogs. Dense ones are merged without being decoded, in half the time.

use super::{EMPTY_RUNS, Encoded, HEADER_LEN, Registers, dense, header};
use crate::simd::vectorised;

/// The registers of the dense encoding repeat their places after three 16-bit words.
type Masks = [u16; 3];
/// Each word contains two whole registers.
const WITHIN_WORDS: [Masks; 2] = [[0x003f, 0x00fc, 0x03f0], [0x0fc0, 0x3f00, 0xfc00]];
/// The other registers are within the words that begin one byte later.
const BETWEEN_WORDS: [Masks; 1] = [[0x03f0, 0x0fc0, 0]];
/// A multiple of three words, and of every vector's length.
const BLOCK_WORDS: usize = 48;

/// The highest value of each register so far.
#[derive(Default)]
pub(super) struct Union {
    /// The union of the dense sources, with its header.
    dense: Option<Vec<u8>>,
    /// The union of the sparse sources.
    sparse: Option<Registers>,
}

impl Union {
    pub(super) fn add(&mut self, source: Encoded<'_>) -> Result<(), &'static str> {
        match (source, &mut self.dense) {
            (Encoded::Dense(bytes), Some(own)) => raise(&mut own[HEADER_LEN..], bytes),
            (Encoded::Dense(bytes), None) => self.dense = Some([&header(false), bytes].concat()),
            (Encoded::Sparse(EMPTY_RUNS), _) => {}
            (Encoded::Sparse(_), _) => {
                self.sparse.get_or_insert_with(Registers::new).merge(source)?
            }
        }
        Ok(())
    }

    pub(super) fn into_registers(self) -> Registers {
        let mut registers = self.sparse.unwrap_or_else(Registers::new);
        if let Some(bytes) = self.dense {
            registers.is_dense = true;
            dense::merge(&mut registers.values, &bytes[HEADER_LEN..]);
        }
        registers
    }

    /// The HyperLogLog string.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        match self {
            Self { dense: Some(bytes), sparse: None } => bytes,
            _ => self.into_registers().write(),
        }
    }
}

/// Raises each register of a dense encoding to its value in another.
fn raise(own: &mut [u8], other: &[u8]) {
    vectorised(
        #[inline(always)]
        || {
            raise_masked(own, other, WITHIN_WORDS);
            raise_masked(&mut own[1..], &other[1..], BETWEEN_WORDS);
        },
    );
}

/// Raises the registers that the masks select. Two words that differ only in one register compare
/// as that does, so it need not be shifted.
#[inline(always)]
fn raise_masked<const N: usize>(own: &mut [u8], other: &[u8], masks: [Masks; N]) {
    let masks = masks.map(|it| std::array::from_fn::<_, BLOCK_WORDS, _>(|at| it[at % it.len()]));
    let (own_blocks, own_rest) = own.as_chunks_mut().0.as_chunks_mut::<BLOCK_WORDS>();
    let (other_blocks, other_rest) = other.as_chunks().0.as_chunks::<BLOCK_WORDS>();
    for (own, other) in own_blocks.iter_mut().zip(other_blocks) {
        raise_block(own, other, &masks);
    }
    raise_block(own_rest, other_rest, &masks);
}

#[inline(always)]
fn raise_block(own: &mut [[u8; 2]], other: &[[u8; 2]], masks: &[[u16; BLOCK_WORDS]]) {
    for (at, (own, other)) in (0..BLOCK_WORDS).zip(own.iter_mut().zip(other)) {
        let other = u16::from_le_bytes(*other);
        let raise = |own: u16, masks: &[u16; BLOCK_WORDS]| own.max(own ^ (own ^ other) & masks[at]);
        *own = masks.iter().fold(u16::from_le_bytes(*own), raise).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn any_mix_of_encodings_gives_what_decoding_them_all_gives() {
        let mut rng = SmallRng::seed_from_u64(1);
        let sources = [true, false, true, false, true].map(|is_dense| {
            let mut registers = Registers { is_dense, ..Registers::new() };
            match is_dense {
                true => registers.values.fill_with(|| rng.random_range(0..64)),
                false => (0..99).for_each(|_| registers.add(&rng.random::<[u8; 8]>())),
            }
            registers.write()
        });
        for subset in 0..1 << sources.len() {
            let (mut union, mut expected) = (Union::default(), Registers::new());
            for (_, bytes) in sources.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1) {
                union.add(Encoded::of(bytes).unwrap()).unwrap();
                expected.merge(Encoded::of(bytes).unwrap()).unwrap();
            }
            assert!(union.into_bytes() == expected.write(), "{subset:05b}");
        }
    }
}
