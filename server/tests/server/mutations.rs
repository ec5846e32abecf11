//! Runs the checks of the fuzz targets for RDB files, RESTORE, JSON and `redis.conf` on seeded
//! mutations of their seed inputs.
//!
//! `VELODROME_SEEDS=100` runs longer, and `VELODROME_SEED=n` repeats one seed.

#[path = "../../../protocol/fuzz/src/json.rs"]
#[allow(unreachable_pub, reason = "a module of a library")]
mod json;
#[path = "../../../protocol/fuzz/src/rdb.rs"]
#[allow(unreachable_pub, reason = "a module of a library")]
mod rdb;
#[path = "../../../protocol/fuzz/src/redis_conf.rs"]
#[allow(unreachable_pub, reason = "a module of a library")]
mod redis_conf;

use crate::seeds;
use std::panic::catch_unwind;
use std::path::Path;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Boundary values of lengths, counts and integers, in RDB and listpack encoding.
const BINARY_TOKENS: &[&[u8]] = &[
    b"\0",
    b"\x7f\xff",
    b"\x80\xff\xff\xff\xff",
    b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff",
    b"\x81\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\x81\xff\xff\xff\xff\xff\xff\xff\xfe",
    b"\xc3",
    b"\xe0\xff\0",
    b"\xf0\xff\xff\xff\xff",
    b"\xf4\0\0\0\0\0\0\0\x80\x09",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
];
const TEXT_TOKENS: &[&[u8]] = &[
    b"0",
    b"-1",
    b"65535",
    b"4294967296",
    b"9223372036854775807",
    b"18446744073709551615",
    b"1e308",
    b"gb",
    b"%",
    b"\"",
    b"\\x",
    b" ",
    b"\n",
    "é".as_bytes(),
];

#[test]
fn rdb_files() {
    mutate("rdb", 300, BINARY_TOKENS, rdb::check_file);
}

#[test]
fn restore_payloads() {
    mutate("restore", 5000, BINARY_TOKENS, rdb::check_value);
}

#[test]
fn json_paths_and_documents() {
    mutate("json", 1000, TEXT_TOKENS, json::check);
}

#[test]
fn redis_conf_files() {
    mutate("redis_conf", 1000, TEXT_TOKENS, redis_conf::check);
}

/// Checks `count` mutations for each seed. `check` returns whether the parser has accepted one.
fn mutate(target: &str, count: usize, tokens: &[&[u8]], check: fn(&[u8]) -> bool) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../protocol/fuzz/seeds").join(target);
    let files = std::fs::read_dir(dir).expect("the seed inputs");
    let read = |file: std::io::Result<std::fs::DirEntry>| std::fs::read(file?.path());
    let mut inputs: Vec<Vec<u8>> = files.map(|file| read(file).expect("a seed input")).collect();
    inputs.sort();
    for seed in seeds::chosen() {
        let (mut random, mut accepted) = (SmallRng::seed_from_u64(seed), 0);
        for _ in 0..count {
            let mut input = inputs.choose(&mut random).expect("there are inputs").clone();
            (0..random.random_range(1..4))
                .for_each(|_| mutate_once(&mut input, tokens, &mut random));
            let Ok(is_accepted) = catch_unwind(|| check(&input)) else {
                panic!("VELODROME_SEED={seed}: {}", input.escape_ascii());
            };
            accepted += usize::from(is_accepted);
        }
        println!("VELODROME_SEED={seed}: {accepted} of {count} are accepted");
        assert!((count / 50..count).contains(&accepted), "both outcomes must be reached");
    }
}

fn mutate_once(input: &mut Vec<u8>, tokens: &[&[u8]], random: &mut SmallRng) {
    let at = random.random_range(0..=input.len());
    let token = tokens.choose(random).expect("there are tokens").to_vec();
    let (removed, added) = match random.random_range(0..6) {
        0 => (1, vec![random.random()]),
        1 => (1, vec![input.get(at).map_or(0, |byte| byte ^ 1 << random.random_range(0..8))]),
        2 => (token.len(), token),
        3 => (random.random_range(0..3), token),
        4 => (random.random_range(1..9), Vec::new()),
        _ => (0, input[at.saturating_sub(random.random_range(1..40))..at].to_vec()),
    };
    input.splice(at..input.len().min(at + removed), added);
}
