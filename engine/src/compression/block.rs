//! Zstandard with a dictionary, for short values.
//!
//! A value is stored as one bare block. The headers of its frame and of the block would take 13
//! bytes, a fifth of a typical result, and the prefix implies all that they say. A block that is as
//! long as its value is the value itself.

use zstd::zstd_safe::{CCtx, CDict, DCtx, DDict, compress_bound};

use crate::limits::DICTIONARY_VALUE_BYTES_MAX;

/// Level 3 fits 2 to 4 % more real records, but its tables take four times the memory.
const LEVEL: i32 = 1;

/// How the frames that `Decoder` builds begin: the magic number, and a descriptor for one segment
/// whose length follows in four bytes.
const FRAME_START: [u8; 5] = [0x28, 0xb5, 0x2f, 0xfd, 0xa0];
const BLOCK_HEADER_LEN: usize = 3;
/// The low three bits of a block's header: it is the last one, and is raw or compressed.
const LAST_RAW: u8 = 0b001;
const LAST_COMPRESSED: u8 = 0b101;

/// A dictionary, prepared for compressing.
pub(crate) struct EncodingTables(CDict<'static>);

/// A dictionary, prepared for decompressing.
pub(crate) struct DecodingTables(DDict<'static>);

/// Prepares a dictionary; `None` without memory.
pub(crate) fn prepare(dictionary: &[u8]) -> Option<(EncodingTables, DecodingTables)> {
    let encoding = EncodingTables(CDict::try_create(dictionary, LEVEL)?);
    Some((encoding, DecodingTables(DDict::try_create(dictionary)?)))
}

impl EncodingTables {
    pub(super) fn bytes(&self) -> usize {
        self.0.sizeof()
    }
}

impl DecodingTables {
    pub(super) fn bytes(&self) -> usize {
        self.0.sizeof()
    }
}

#[derive(Default)]
pub(super) struct Encoder {
    context: CCtx<'static>,
    frame: Vec<u8>,
}

impl Encoder {
    /// The block for `raw`.
    pub(super) fn encode<'a>(&'a mut self, tables: &EncodingTables, raw: &'a [u8]) -> &'a [u8] {
        self.frame.resize(compress_bound(DICTIONARY_VALUE_BYTES_MAX), 0);
        let len = self.context.compress_using_cdict(&mut self.frame[..], raw, &tables.0);
        let block = len.ok().and_then(|len| only_block(&self.frame[..len]));
        block.filter(|block| block.len() < raw.len()).unwrap_or(raw)
    }
}

/// The content of a frame's block, if that is its only one and is compressed (RFC 8878, 3.1.1).
fn only_block(frame: &[u8]) -> Option<&[u8]> {
    let descriptor = usize::from(*frame.get(FRAME_START.len() - 1)?);
    let is_one_segment = (descriptor >> 5) & 1;
    let id_len = [0, 1, 2, 4][descriptor & 3];
    let size_len = [is_one_segment, 2, 4, 8][descriptor >> 6];
    let start = FRAME_START.len() + (1 - is_one_segment) + id_len + size_len;
    let (header, block) = frame.get(start..)?.split_at_checked(BLOCK_HEADER_LEN)?;
    (header[0] & 0b111 == LAST_COMPRESSED).then_some(block)
}

#[derive(Default)]
pub(super) struct Decoder {
    context: DCtx<'static>,
    frame: Vec<u8>,
}

impl Decoder {
    /// Fills `raw` with the value of a block.
    ///
    /// # Panics
    /// If the block is not that of such a value, with this dictionary.
    pub(super) fn decode(&mut self, tables: &DecodingTables, block: &[u8], raw: &mut [u8]) {
        let kind = if block.len() < raw.len() { LAST_COMPRESSED } else { LAST_RAW };
        let block_header = (((block.len() as u32) << 3) | u32::from(kind)).to_le_bytes();
        self.frame.clear();
        self.frame.extend_from_slice(&FRAME_START);
        self.frame.extend_from_slice(&(raw.len() as u32).to_le_bytes());
        self.frame.extend_from_slice(&block_header[..BLOCK_HEADER_LEN]);
        self.frame.extend_from_slice(block);
        let len = self.context.decompress_using_ddict(raw, &self.frame, &tables.0);
        assert_eq!(len, Ok(raw.len()), "compressed value is intact");
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::limits::{DICTIONARY_CONTEXT_BYTES_MAX, ZSTD_DECOMPRESS_BYTES_MAX};

    #[test]
    fn values_of_every_kind_and_length_round_trip_within_the_accounted_memory() {
        let mut rng = SmallRng::seed_from_u64(1);
        let text: Vec<u8> = (0..64 << 10).map(|_| rng.random_range(b'a'..=b'p')).collect();
        let (encoding, decoding) = prepare(&text).expect("has memory");
        let mut encoder = Encoder::default();
        let mut decoder = Decoder::default();
        for len in (1..300).chain((300..=DICTIONARY_VALUE_BYTES_MAX).rev().step_by(97)) {
            let noise: Vec<u8> = (0..len).map(|_| rng.random()).collect();
            for (raw, shrinks) in [(&text[len..2 * len], true), (&noise[..], false)] {
                let block = encoder.encode(&encoding, raw);
                let mut decoded = vec![0; len];
                assert!(len < 64 || shrinks == (block.len() < len), "{len}: {}", block.len());
                decoder.decode(&decoding, block, &mut decoded);
                assert_eq!(decoded, raw);
            }
            let encoder_bytes = encoder.context.sizeof() + encoder.frame.capacity();
            assert!(encoder_bytes <= DICTIONARY_CONTEXT_BYTES_MAX, "{encoder_bytes}");
            assert!(decoder.context.sizeof() <= ZSTD_DECOMPRESS_BYTES_MAX);
        }
    }
}
