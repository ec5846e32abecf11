//! A JSON path on the first line, and a document after it.
//!
//! `mkdir -p corpus/json && cargo +nightly fuzz run json corpus/json seeds/json`

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    velodrome_protocol_fuzz::json::check(input);
});
