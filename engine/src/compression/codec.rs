//! Compression and decompression of values.
//!
//! A compressed value is a four-byte *prefix* followed by the codec's output:
//!
//! ```text
//!   31                       8 7        0
//!  ┌──────────────────────────┬──────────┐
//!  │ bytes of the raw value 24│ codec   8│ lowest byte first, then the codec's output
//!  └──────────────────────────┴──────────┘
//! ```
//!
//! The prefix names the codec or the dictionary, so values stay readable after the setting changes.
//! Codec contexts are reused, because creating one takes longer than compressing a short value.
//! `limits.rs` bounds their memory. A value is compressed in one call, so Zstandard's window is
//! never longer than the value.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into};

use crate::limits::{
    COMPRESSION_GAIN_SHARE, GZIP_CONTEXT_BYTES_MAX, GZIP_LEVEL_MAX, GZIP_RAW_BYTES_MAX,
    GZIP_SHARD_BYTES_MAX, GZIP_SLOW_SHARD_BYTES_MAX, LZ4_CONTEXT_BYTES_MAX, LZ4_RAW_BYTES_MAX,
    LZ4_SHARD_BYTES_MAX, ZSTD_CONTEXT_BYTES_MAX, ZSTD_FAST_CONTEXT_BYTES_MAX,
    ZSTD_FAST_SHARD_BYTES_MAX, ZSTD_LEVEL_MAX, ZSTD_RAW_BYTES_MAX, ZSTD_SHARD_BYTES_MAX,
    ZSTD_SLOW_CONTEXT_BYTES_MAX, ZSTD_SLOW_SHARD_BYTES_MAX,
};

/// Length of the prefix before a compressed value.
pub(crate) const PREFIX_LEN: usize = 4;

const LZ4: u8 = 1;
pub(super) const ZSTD: u8 = 2;
pub(super) const DEFLATE: u8 = 3;
/// The codec's number for dictionary 0. The other dictionaries follow.
const FIRST_DICTIONARY: u8 = 8;

/// The compression algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// No compression.
    #[default]
    None,
    /// LZ4's block format: the fastest.
    Lz4,
    /// Zstandard, with its level.
    Zstd(u8),
    /// Deflate, as in gzip but without gzip's header and checksum, with its level.
    Gzip(u8),
}

impl Codec {
    /// Zstandard levels that may be set.
    pub const ZSTD_LEVELS: core::ops::RangeInclusive<u8> = 1..=ZSTD_LEVEL_MAX;
    /// Gzip levels that may be set.
    pub const GZIP_LEVELS: core::ops::RangeInclusive<u8> = 1..=GZIP_LEVEL_MAX;

    /// The longest value that is compressed. Longer ones would take the shard too long to
    /// decompress.
    pub fn raw_len_max(self) -> usize {
        match self {
            Self::None => 0,
            Self::Lz4 => LZ4_RAW_BYTES_MAX,
            Self::Zstd(_) => ZSTD_RAW_BYTES_MAX,
            Self::Gzip(_) => GZIP_RAW_BYTES_MAX,
        }
    }

    /// The longest value that is compressed synchronously on the shard's thread; a worker thread
    /// compresses longer ones.
    pub fn shard_len_max(self) -> usize {
        match self {
            Self::None => 0,
            Self::Lz4 => LZ4_SHARD_BYTES_MAX,
            Self::Zstd(..=3) => ZSTD_FAST_SHARD_BYTES_MAX,
            Self::Zstd(..=6) => ZSTD_SHARD_BYTES_MAX,
            Self::Zstd(..=9) => ZSTD_SLOW_SHARD_BYTES_MAX,
            Self::Zstd(_) => 0,
            Self::Gzip(..=6) => GZIP_SHARD_BYTES_MAX,
            Self::Gzip(_) => GZIP_SLOW_SHARD_BYTES_MAX,
        }
    }

    /// Memory needed to compress on the shard: the context and the output buffer.
    pub fn shard_bytes_max(self) -> usize {
        let context = match self {
            Self::None | Self::Zstd(10..) => return 0,
            Self::Lz4 => LZ4_CONTEXT_BYTES_MAX,
            Self::Zstd(..=3) => ZSTD_FAST_CONTEXT_BYTES_MAX,
            Self::Zstd(..=6) => ZSTD_CONTEXT_BYTES_MAX,
            Self::Zstd(_) => ZSTD_SLOW_CONTEXT_BYTES_MAX,
            Self::Gzip(_) => GZIP_CONTEXT_BYTES_MAX,
        };
        context + self.scratch_bytes_max()
    }

    /// Length of the output buffer for compressing on the shard.
    pub(crate) fn scratch_bytes_max(self) -> usize {
        PREFIX_LEN + self.output_capacity(self.shard_len_max())
    }

    /// Output capacity needed to compress `raw_len` bytes. LZ4 needs the worst case; the others
    /// stop once compression is no longer worthwhile.
    fn output_capacity(self, raw_len: usize) -> usize {
        match self {
            Self::Lz4 => lz4_flex::block::get_maximum_output_size(raw_len),
            _ => len_max(raw_len),
        }
    }

    /// The codec's number in a prefix.
    pub(super) fn number(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Lz4 => LZ4,
            Self::Zstd(_) => ZSTD,
            Self::Gzip(_) => DEFLATE,
        }
    }
}

/// The longest output for which compressing `raw_len` bytes is worthwhile.
fn len_max(raw_len: usize) -> usize {
    raw_len - raw_len / COMPRESSION_GAIN_SHARE
}

/// The four bytes before a compressed value: codec and raw length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prefix(u32);

impl Prefix {
    fn new(codec: u8, raw_len: usize) -> Self {
        assert!(raw_len < 1 << 24, "longer values are not compressed");
        Self((raw_len as u32) << 8 | u32::from(codec))
    }

    pub(super) fn of_dictionary(number: usize, raw_len: usize) -> Self {
        Self::new(FIRST_DICTIONARY + number as u8, raw_len)
    }

    pub(crate) fn read(bytes: &[u8]) -> Self {
        Self(u32::from_le_bytes(*bytes.first_chunk().expect("a compressed value has a prefix")))
    }

    pub(crate) fn to_bytes(self) -> [u8; PREFIX_LEN] {
        self.0.to_le_bytes()
    }

    /// Length of the decompressed value.
    pub(crate) fn raw_len(self) -> usize {
        (self.0 >> 8) as usize
    }

    pub(crate) fn codec(self) -> u8 {
        self.0 as u8
    }

    /// The number of the value's dictionary, if it has one.
    pub(crate) fn dictionary(self) -> Option<usize> {
        self.codec().checked_sub(FIRST_DICTIONARY).map(usize::from)
    }
}

/// Compresses values. Contexts are created lazily.
#[derive(Default)]
pub struct Compressor {
    lz4: Option<CompressTable>,
    zstd: Option<(u8, zstd::bulk::Compressor<'static>)>,
    deflate: Option<(u8, Compress)>,
}

impl Compressor {
    /// Compresses `raw` into `compressed`, prefix first. Returns whether that is worthwhile: it
    /// must save at least an eighth.
    pub fn compress(&mut self, codec: Codec, raw: &[u8], compressed: &mut Vec<u8>) -> bool {
        if codec == Codec::None {
            return false;
        }
        compressed.clear();
        compressed.extend_from_slice(&Prefix::new(codec.number(), raw.len()).to_bytes());
        compressed.resize(PREFIX_LEN + codec.output_capacity(raw.len()), 0);
        let out = &mut compressed[PREFIX_LEN..];
        let len = match codec {
            Codec::None => None,
            Codec::Lz4 => self.lz4(raw, out),
            Codec::Zstd(level) => self.zstd(level, raw, out),
            Codec::Gzip(level) => self.deflate(level, raw, out),
        };
        compressed.truncate(PREFIX_LEN + len.unwrap_or(0));
        len.is_some_and(|len| PREFIX_LEN + len <= len_max(raw.len()))
    }

    /// Whether no context has been created yet.
    pub fn is_empty(&self) -> bool {
        self.lz4.is_none() && self.zstd.is_none() && self.deflate.is_none()
    }

    fn lz4(&mut self, raw: &[u8], out: &mut [u8]) -> Option<usize> {
        let table = self.lz4.get_or_insert_with(CompressTable::large);
        compress_into_with_table(raw, out, table).ok()
    }

    fn zstd(&mut self, level: u8, raw: &[u8], out: &mut [u8]) -> Option<usize> {
        if self.zstd.as_ref().is_none_or(|(of, _)| *of != level) {
            let made = zstd::bulk::Compressor::new(level.into()).ok()?;
            self.zstd = Some((level, made));
        }
        self.zstd.as_mut()?.1.compress_to_buffer(raw, out).ok()
    }

    fn deflate(&mut self, level: u8, raw: &[u8], out: &mut [u8]) -> Option<usize> {
        if self.deflate.as_ref().is_none_or(|(of, _)| *of != level) {
            self.deflate = Some((level, Compress::new(Compression::new(level.into()), false)));
        }
        let deflate = &mut self.deflate.as_mut()?.1;
        deflate.reset();
        let done = deflate.compress(raw, out, FlushCompress::Finish);
        if matches!(done, Ok(Status::StreamEnd)) {
            return Some(deflate.total_out() as usize);
        }
        // The context still buffers the output that did not fit, and a reset does not clear it: it
        // would panic a few values later.
        self.deflate = None;
        None
    }
}

/// Decompresses values of every codec. Contexts are created lazily.
#[derive(Default)]
pub(crate) struct Decompressor {
    zstd: Option<zstd::zstd_safe::DCtx<'static>>,
    inflate: Option<Decompress>,
}

impl Decompressor {
    /// Appends the decompressed value to `out`.
    ///
    /// # Panics
    /// If `compress` did not produce these bytes.
    pub(crate) fn decompress(&mut self, prefix: Prefix, compressed: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        let raw_len = prefix.raw_len();
        out.resize(start + raw_len, 0);
        let raw = &mut out[start..];
        let len = match prefix.codec() {
            LZ4 => decompress_into(compressed, raw).ok(),
            ZSTD => self.zstd(compressed, raw),
            DEFLATE => self.inflate(compressed, raw),
            _ => None,
        };
        assert_eq!(len, Some(raw_len), "compressed value is intact");
    }

    fn zstd(&mut self, compressed: &[u8], raw: &mut [u8]) -> Option<usize> {
        if self.zstd.is_none() {
            self.zstd = zstd::zstd_safe::DCtx::try_create();
        }
        self.zstd.as_mut()?.decompress(raw, compressed).ok()
    }

    fn inflate(&mut self, compressed: &[u8], raw: &mut [u8]) -> Option<usize> {
        let inflate = self.inflate.get_or_insert_with(|| Decompress::new(false));
        inflate.reset(false);
        inflate.decompress(compressed, raw, FlushDecompress::Finish).ok()?;
        Some(inflate.total_out() as usize)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::limits::{COMPRESSOR_BYTES_MAX, ZSTD_DECOMPRESS_BYTES_MAX};

    const CODECS: [Codec; 7] = [
        Codec::Lz4,
        Codec::Zstd(1),
        Codec::Zstd(3),
        Codec::Zstd(ZSTD_LEVEL_MAX),
        Codec::Gzip(1),
        Codec::Gzip(6),
        Codec::Gzip(GZIP_LEVEL_MAX),
    ];

    /// Words mixed with random bytes, which have a probability of `noise` in 256.
    fn text(rng: &mut SmallRng, len: usize, noise: u8) -> Vec<u8> {
        let words = [&b"{\"id\":"[..], b"\"name\":", b"\"velodrome\"", b"},", b"0000"];
        let mut text = Vec::new();
        while text.len() < len {
            if rng.random::<u8>() < noise {
                text.push(rng.random());
            } else {
                text.extend_from_slice(words[rng.random_range(0..words.len())]);
            }
        }
        text.truncate(len);
        text
    }

    #[test]
    fn compressible_values_round_trip() {
        let seed = 41;
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut compressor = Compressor::default();
        let mut decompressor = Decompressor::default();
        let mut compressed = Vec::new();
        let mut worthwhile = 0;
        for len in [0, 1, 2, 31, 64, 1023, 1024, 1025, 4096, 65_535, 65_536, 262_144] {
            for noise in [0, 30, 200, 255] {
                let raw = text(&mut rng, len, noise);
                for codec in CODECS {
                    if !compressor.compress(codec, &raw, &mut compressed) {
                        continue;
                    }
                    worthwhile += 1;
                    assert!(
                        compressed.len() <= len - len / COMPRESSION_GAIN_SHARE,
                        "{codec:?} {len}"
                    );
                    let mut decompressed = b"before".to_vec();
                    let prefix = Prefix::read(&compressed);
                    assert_eq!(prefix.raw_len(), len);
                    decompressor.decompress(prefix, &compressed[PREFIX_LEN..], &mut decompressed);
                    assert!(
                        decompressed.strip_prefix(b"before") == Some(&raw),
                        "{codec:?} {len} {noise}"
                    );
                }
            }
        }
        assert!(worthwhile > 100, "{worthwhile}");
    }

    /// Memory taken by the contexts, as far as the codecs report it.
    fn bytes(compressor: &mut Compressor, decompressor: &Decompressor) -> (usize, usize) {
        let zstd = compressor.zstd.as_mut().map_or(0, |(_, zstd)| zstd.context_mut().sizeof());
        (zstd, decompressor.zstd.as_ref().map_or(0, |zstd| zstd.sizeof()))
    }

    #[test]
    fn contexts_stay_within_their_reservation() {
        let mut rng = SmallRng::seed_from_u64(5);
        let raw = text(&mut rng, ZSTD_RAW_BYTES_MAX, 30);
        for codec in Codec::ZSTD_LEVELS.map(Codec::Zstd) {
            let shard_len_max = codec.shard_len_max();
            let whole = raw.len();
            let on_shard = codec.shard_bytes_max();
            let context_max = on_shard.saturating_sub(codec.scratch_bytes_max());
            for (len_max, bytes_max) in
                [(shard_len_max, context_max), (whole, COMPRESSOR_BYTES_MAX)]
            {
                let mut compressor = Compressor::default();
                let mut decompressor = Decompressor::default();
                let mut compressed = Vec::with_capacity(on_shard - context_max);
                let capacity = compressed.capacity();
                let powers = (0..20).map(|bits| 1_usize << bits);
                for len in powers.flat_map(|len| [len, len + 1, len + len / 2]) {
                    if len > len_max {
                        continue;
                    }
                    if compressor.compress(codec, &raw[..len], &mut compressed) {
                        let prefix = Prefix::read(&compressed);
                        decompressor.decompress(prefix, &compressed[PREFIX_LEN..], &mut Vec::new());
                    }
                    let (compression, decompression) = bytes(&mut compressor, &decompressor);
                    assert!(compression <= bytes_max, "{compression} bytes for {codec:?} of {len}");
                    assert!(decompression <= ZSTD_DECOMPRESS_BYTES_MAX, "{decompression} bytes");
                    assert!(len_max == whole || compressed.capacity() == capacity, "it grew");
                }
            }
        }
    }

    #[test]
    fn an_overflowing_output_does_not_corrupt_the_context() {
        let mut rng = SmallRng::seed_from_u64(7);
        let mut compressed = Vec::new();
        for codec in Codec::GZIP_LEVELS.map(Codec::Gzip).chain(CODECS) {
            let mut compressor = Compressor::default();
            let mut decompressor = Decompressor::default();
            for _ in 0..40 {
                let len = rng.random_range(1..GZIP_RAW_BYTES_MAX);
                let noise = [0, 100, 180, 200, 220, 255][rng.random_range(0..6)];
                let raw = text(&mut rng, len, noise);
                if compressor.compress(codec, &raw, &mut compressed) {
                    let mut decompressed = Vec::new();
                    decompressor.decompress(
                        Prefix::read(&compressed),
                        &compressed[PREFIX_LEN..],
                        &mut decompressed,
                    );
                    assert!(decompressed == raw, "{codec:?} {len} {noise}");
                }
            }
        }
    }

    #[test]
    fn deflate_is_exact_at_the_output_capacity_boundary() {
        let mut rng = SmallRng::seed_from_u64(8);
        let mut out = vec![0; 4 * GZIP_RAW_BYTES_MAX];
        for level in Codec::GZIP_LEVELS {
            let mut compressor = Compressor::default();
            let mut decompressor = Decompressor::default();
            for round in 0..60 {
                let len = rng.random_range(1..[40, 1000, 20_000][round % 3]);
                let noise = rng.random();
                let raw = text(&mut rng, len, noise);
                let whole = compressor.deflate(level, &raw, &mut out).expect("fits");
                for capacity in whole.saturating_sub(9)..whole + 9 {
                    let fits = compressor.deflate(level, &raw, &mut out[..capacity]);
                    assert!(fits.is_none_or(|len| len <= capacity));
                    assert!(
                        fits.is_none() || capacity >= whole,
                        "{capacity} for {whole}, level {level}"
                    );
                    if let Some(len) = fits {
                        let mut decompressed = Vec::new();
                        let prefix = Prefix::new(DEFLATE, raw.len());
                        decompressor.decompress(prefix, &out[..len], &mut decompressed);
                        assert!(decompressed == raw, "{capacity} for {whole}, level {level}");
                    }
                }
            }
        }
    }

    #[test]
    fn incompressible_values_are_not_worthwhile() {
        let mut rng = SmallRng::seed_from_u64(3);
        let raw: Vec<u8> = (0..10_000).map(|_| rng.random()).collect();
        let mut compressor = Compressor::default();
        for codec in CODECS {
            assert!(!compressor.compress(codec, &raw, &mut Vec::new()), "{codec:?}");
            assert!(!compressor.compress(codec, b"", &mut Vec::new()), "{codec:?}");
        }
        assert!(!compressor.compress(Codec::None, &[7; 10_000], &mut Vec::new()));
    }

    #[test]
    #[should_panic(expected = "compressed value is intact")]
    fn corrupt_input_panics() {
        let mut compressed = Vec::new();
        assert!(Compressor::default().compress(Codec::Lz4, &[7; 1000], &mut compressed));
        let short = &compressed[PREFIX_LEN..compressed.len() - 1];
        Decompressor::default().decompress(Prefix::read(&compressed), short, &mut Vec::new());
    }
}
