//! `cjson`: every decoded value survives a round trip.
//!
//! Run with `cargo +nightly fuzz run --sanitizer none cjson`. AddressSanitizer does not support the
//! fibers' stacks.

#![no_main]

mod properties;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| properties::check(
    include_str!("../../tests/properties/cjson.lua"),
    input
));
