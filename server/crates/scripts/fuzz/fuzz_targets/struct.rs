//! `struct`: `unpack`, `pack` and `size` agree on a format, which is the first line of the input.
//!
//! Run with `cargo +nightly fuzz run --sanitizer none struct`. AddressSanitizer does not support
//! the fibers' stacks.

#![no_main]

mod properties;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| properties::check(
    include_str!("../../tests/properties/struct.lua"),
    input
));
