//! Mutation tests for the parsers of the Lua libraries. The fuzz targets in `fuzz/` check the same
//! properties.

use crate::harness;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

const MUTANTS: usize = 5_000;

#[test]
fn cjson_survives_mutations() {
    check(
        include_str!("../properties/cjson.lua"),
        &[
            br#"{"a": [1, -2.5e10, true, false, null], "b": {"c": "\u00e9\ud83d\ude00\n\\"}}"#,
            br#"[[[[], {}], 1e308, -0, "", "\"\/\b\f\r\t"], 0.1]"#,
            b" 123456789012345678 ",
        ],
    );
}

#[test]
fn cmsgpack_survives_mutations() {
    check(
        include_str!("../properties/cmsgpack.lua"),
        &[
            b"\x82\xa1a\x94\x01\xff\xc3\xc0\xd9\x01b\xde\x00\x01\xcd\x01\x00\xca\x3f\x80\x00\x00",
            b"\xdd\x00\x00\x00\x02\xdb\x00\x00\x00\x02ab\xdf\x00\x00\x00\x01\x91\x01\xc2",
            b"\x93\xcf\xff\xff\xff\xff\xff\xff\xff\xff\xd3\x80\0\0\0\0\0\0\0\xcb\x7f\xf8\0\0\0\0\0\0",
        ],
    );
}

#[test]
fn struct_survives_mutations() {
    check(
        include_str!("../properties/struct.lua"),
        &[
            b">bBhHi3I8<lLTfd\n0123456789012345678901234567890123456789012345678901234567890123456789",
            b"!8bdxc3!2 =bi\n0123456789012345678901234567890123456789",
            b"Bc0sc2147483647\n\x02abzero\0rest",
            b"Bc0s\n\x02abzero\0rest",
        ],
    );
}

#[test]
fn patterns_survive_mutations() {
    check(
        include_str!("../properties/pattern.lua"),
        &[
            b"^(%a+)%s*=%s*([^;]-);?$\nkey = value;",
            b"%f[%w]()(%b())[]a-f%%]?%2\n(a(b))x(a(b))](a(b))",
            b"(.-)(%d%d?)[%-.]%2\ndate 12-12",
        ],
    );
}

/// Runs a property script on mutations of the samples. Some must be accepted and some rejected.
fn check(properties: &str, samples: &[&[u8]]) {
    let seed = std::env::var("VELODROME_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("VELODROME_SEED={seed}");
    let (mut vm, mut rng) = (harness::vm(), SmallRng::seed_from_u64(seed));
    let mut accepted = 0;
    for sample in samples.iter().cycle().take(MUTANTS) {
        let mut input = sample.to_vec();
        for _ in 0..rng.random_range(1..4) {
            mutate(&mut input, samples, &mut rng);
        }
        let reply = harness::run_with(&mut vm, properties, &[&input]);
        assert!(matches!(&*reply, ":0" | ":1"), "{}: {reply}", input.escape_ascii());
        accepted += usize::from(reply == ":1");
    }
    assert!((MUTANTS / 50..MUTANTS).contains(&accepted), "{accepted} were accepted");
}

fn mutate(input: &mut Vec<u8>, samples: &[&[u8]], rng: &mut SmallRng) {
    let start = rng.random_range(0..=input.len());
    let end = input.len().min(start + rng.random_range(0..3));
    let other = samples[rng.random_range(0..samples.len())];
    let other = &other[rng.random_range(0..other.len())..];
    let piece = &other[..other.len().min(rng.random_range(1..4))];
    let replacement = match rng.random_range(0..5) {
        0 => return input.truncate(start),
        1 => vec![rng.random()],
        2 => vec![[0, 0x7f, 0x80, 0xff, b'9'][rng.random_range(0..5)]; rng.random_range(0..12)],
        3 => piece.repeat(rng.random_range(2..8)),
        _ => piece.to_vec(),
    };
    input.splice(start..end, replacement);
}
