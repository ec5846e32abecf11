//! `cmsgpack`: what is unpacked survives a round trip.
//!
//! `cargo +nightly fuzz run --sanitizer none cmsgpack`: AddressSanitizer does not know the stacks of scripts.

#![no_main]

mod properties;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| properties::check(
    include_str!("../../tests/properties/cmsgpack.lua"),
    input
));
