//! Checks against the process's RSS that codec contexts stay within their accounted size.
//!
//! This test has its own binary, because the memory of other tests would count too.

use velodrome_engine::limits::{
    COMPRESSOR_BYTES_MAX, GZIP_CONTEXT_BYTES_MAX, LZ4_CONTEXT_BYTES_MAX,
    ZSTD_FAST_CONTEXT_BYTES_MAX,
};
use velodrome_engine::{Codec, Compressor};

/// Enough compressors, or enough of their memory, that the allocator's own overhead does not matter.
const COMPRESSORS_MAX: usize = 64;
const TOTAL_BYTES: usize = 64 << 20;

fn rss_bytes() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").expect("is Linux");
    let pages = text.split(' ').nth(1).and_then(|field| field.parse::<usize>().ok());
    pages.expect("has a resident field") * rustix::param::page_size()
}

/// Text made of a thousand different words of eight bytes.
fn text(len: usize) -> Vec<u8> {
    const FACTOR: u64 = 6_364_136_223_846_793_005;
    let mut state = 1_u64;
    let word = |_| {
        state = state.wrapping_mul(FACTOR).wrapping_add(1);
        (state >> 54).wrapping_mul(FACTOR).to_le_bytes()
    };
    (0..len / 8).flat_map(word).collect()
}

#[test]
fn contexts_match_their_reservation() {
    let raw = text(512 << 10);
    let shard_len = |codec: Codec| codec.shard_len_max();
    for (codec, len, bytes_max) in [
        (Codec::Lz4, shard_len(Codec::Lz4), LZ4_CONTEXT_BYTES_MAX),
        (Codec::Gzip(1), shard_len(Codec::Gzip(1)), GZIP_CONTEXT_BYTES_MAX),
        (Codec::Gzip(9), 128 << 10, GZIP_CONTEXT_BYTES_MAX),
        (Codec::Zstd(3), shard_len(Codec::Zstd(3)), ZSTD_FAST_CONTEXT_BYTES_MAX),
        (Codec::Zstd(19), 512 << 10, COMPRESSOR_BYTES_MAX),
    ] {
        let mut compressed = Vec::with_capacity(1 << 20);
        compressed.resize(1 << 20, 1);
        // The first use also allocates memory for the allocator itself, which must not count.
        Compressor::default().compress(codec, &raw[..len], &mut compressed);
        let before = rss_bytes();
        let count = COMPRESSORS_MAX.min(TOTAL_BYTES.div_ceil(bytes_max));
        let mut compressors: Vec<Compressor> = (0..count).map(|_| Compressor::default()).collect();
        for compressor in &mut compressors {
            assert!(compressor.compress(codec, &raw[..len], &mut compressed), "{codec:?}");
        }
        let each = rss_bytes().saturating_sub(before) / count;
        println!("{codec:?} of {len}: {each} bytes each");
        assert!(each <= bytes_max + bytes_max / 16, "{each} bytes of {codec:?}");
        assert!(each >= bytes_max / 4, "only {each} bytes of {codec:?}");
    }
}
