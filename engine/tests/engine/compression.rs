//! Updates of compressed values, and the memory that codecs take.
//!
//! A value is recompressed once it stops changing, whatever happened to it before. The memory of
//! codec contexts is accounted before it is allocated.

use velodrome_engine::limits::{
    CODEC_MEMORY_SHARE, GZIP_DECOMPRESS_BYTES_MAX, MEMORY_BYTES_MIN, ZSTD_DECOMPRESS_BYTES_MAX,
};
use velodrome_engine::{Codec, Compression, Compressor, Engine, Limits, Policy, Write};

use crate::support::{self, START_MS, check_bounds, engine, key};

/// Runs the worker on all queued values.
fn run_worker(engine: &mut Engine<()>) {
    let mut compressor = Compressor::default();
    while let Some(job) = engine.next_compression_job(START_MS) {
        engine.finish_compression(job.run(&mut compressor, || 0), START_MS);
        check_bounds(engine);
    }
}

#[test]
fn a_partially_updated_long_value_is_recompressed() {
    for len in [100_000, 400_000] {
        let mut engine = engine(64 << 20, None, ());
        engine.set_compression(Compression { codec: Codec::Lz4, threshold_bytes: 1024 });
        let name = key(&support::hasher(), 0, b"long");
        let mut value = b"again and again ".repeat(len / 16);
        engine.set(&name, Write::plain(&value), START_MS).expect("stores");
        assert_eq!(engine.stats().compressed_items, 0, "the worker has not run yet");
        run_worker(&mut engine);
        for round in 0..3 {
            assert_eq!(engine.stats().compressed_items, 1, "round {round}");
            engine.append(&name, b"tail", 0, START_MS).expect("appends");
            value.extend_from_slice(b"tail");
            assert_eq!(engine.stats().compressed_items, 0);
            // A value that became raw is changed in place, and must still be compressed later.
            engine.set_range(&name, round, b"X", 0, START_MS).expect("overwrites");
            value[round] = b'X';
            run_worker(&mut engine);
            let item = engine.get(&name, START_MS).expect("exists");
            assert!(item.value.as_bytes()[..] == value);
        }
        assert_eq!(engine.stats().compressed_items, 1);
        assert!(engine.stats().compressed_stored_bytes < len as u64 / 8);
    }
}

/// Compresses values longer than a hundred bytes.
fn compression_with(codec: Codec) -> Compression {
    Compression { codec, threshold_bytes: 100 }
}

fn set(engine: &mut Engine<()>, name: &[u8], value: &[u8]) {
    let key = key(&support::hasher(), 0, name);
    engine.set(&key, Write::plain(value), START_MS).expect("stores");
    check_bounds(engine);
}

#[test]
fn codec_memory_is_accounted_before_it_is_allocated() {
    let mut engine = engine(64 << 20, None, ());
    let mut decompression = 0;
    for (codec, decompressions) in [
        (Codec::Lz4, 0),
        (Codec::Zstd(3), ZSTD_DECOMPRESS_BYTES_MAX),
        (Codec::Gzip(6), GZIP_DECOMPRESS_BYTES_MAX),
        (Codec::Zstd(9), 0),
    ] {
        engine.set_compression(compression_with(codec));
        assert_eq!(
            engine.stats().codec_bytes,
            decompression,
            "nothing was compressed with {codec:?}"
        );
        let before = engine.accounted_bytes();
        set(&mut engine, format!("{codec:?}").as_bytes(), &[b'v'; 4000]);
        decompression += decompressions as u64;
        let counted = codec.shard_bytes_max() as u64 + decompressions as u64;
        assert!(engine.accounted_bytes() >= before + counted, "{codec:?}");
        assert_eq!(engine.stats().codec_bytes, decompression + codec.shard_bytes_max() as u64);
        assert_eq!(engine.stats().large_bytes, 0);
    }
    engine.set_compression(Compression::default());
    assert_eq!(engine.stats().codec_bytes, decompression, "compressed values stay readable");
    engine.flush(None);
    while engine.maintain(START_MS, 100).more {}
    engine.set_compression(compression_with(Codec::Lz4));
    assert_eq!(engine.stats().codec_bytes, 0);
}

#[test]
fn the_worker_compresses_when_codecs_exceed_their_budget() {
    let codec = Codec::Zstd(3);
    let enough = (codec.shard_bytes_max() + ZSTD_DECOMPRESS_BYTES_MAX) as u64 * CODEC_MEMORY_SHARE;
    let mut engine = engine(enough, None, ());
    engine.set_compression(compression_with(codec));
    set(&mut engine, b"one", &[b'v'; 4000]);
    assert_eq!(engine.stats().compressed_items, 1, "the budget just suffices for the shard");
    let limits = Limits { memory_bytes_max: MEMORY_BYTES_MIN, ..*engine.limits() };
    engine.set_limits(limits).expect("valid limits");
    assert_eq!(engine.stats().codec_bytes, ZSTD_DECOMPRESS_BYTES_MAX as u64);
    set(&mut engine, b"two", &[b'v'; 4000]);
    assert_eq!(engine.stats().compressed_items, 1);
    run_worker(&mut engine);
    assert_eq!(engine.stats().compressed_items, 2);
    assert_eq!(engine.stats().codec_bytes, ZSTD_DECOMPRESS_BYTES_MAX as u64);
}

#[test]
fn values_stay_uncompressed_without_memory_for_codecs() {
    let mut engine = engine(8 << 20, None, ());
    engine.set_policy(Policy::NoEviction);
    let hasher = support::hasher();
    let fills = |number: &u32| {
        let name = number.to_le_bytes();
        engine.set(&key(&hasher, 0, &name), Write::plain(&[7; 1000]), START_MS).is_ok()
    };
    let filled = (0..).take_while(fills).count() as u32;
    engine.set_compression(compression_with(Codec::Zstd(9)));
    for number in 0..filled.min(100) {
        set(&mut engine, &number.to_le_bytes(), &[9; 1000]);
    }
    run_worker(&mut engine);
    assert_eq!((engine.stats().compressed_items, engine.stats().codec_bytes), (0, 0));
    engine.set_policy(Policy::Lru);
    set(&mut engine, &0_u32.to_le_bytes(), &[9; 1000]);
    assert_eq!(engine.stats().compressed_items, 1, "other items are evicted");
}
