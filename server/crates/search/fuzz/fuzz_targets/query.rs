//! Parses the input as a definition, and runs it as a query with its options. Lines are arguments.
//!
//! Run with `cargo +nightly fuzz run query`.

#![no_main]

#[allow(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/search/shard.rs"]
mod shard;

use std::cell::RefCell;

use libfuzzer_sys::fuzz_target;
use shard::{Shard, words};
use velodrome_search::Schema;

thread_local!(static SHARD: RefCell<Shard> = RefCell::new(shard_with_documents()));

fn shard_with_documents() -> Shard {
    let mut shard = Shard::new(32 << 20);
    let vector = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC";
    shard.load(&[
        &format!("FT.CREATE h SCHEMA t TAG n NUMERIC w TEXT v {vector} COSINE"),
        &format!("FT.CREATE j ON JSON SCHEMA t TAG n NUMERIC w TEXT v {vector} IP"),
        "HSET a t a,b n 1 w 'b c' v <1,2>",
        "HSET b t b v <0,0>",
        r#"JSON.SET c $ '{"t":["a",true],"n":[1,2],"w":"b c","v":[3e38,1]}'"#,
    ]);
    shard
}

fuzz_target!(|input: &[u8]| {
    let lines = input.split(|byte| *byte == b'\n');
    _ = Schema::parse(b"x", lines.clone());
    for index in ["h", "j"] {
        let mut request = words(&format!("FT.SEARCH {index} PARAMS 2 x <1,2>"));
        request.extend(lines.clone().skip(1).map(<[u8]>::to_vec));
        request.insert(2, lines.clone().next().unwrap_or_default().to_vec());
        SHARD.with_borrow_mut(|shard| shard.run(request));
    }
});
