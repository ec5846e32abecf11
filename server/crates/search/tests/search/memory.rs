//! Indexes count against the memory limit, and follow the number of their documents.

use velodrome_engine::Policy;

use crate::shard::{Shard, words};

const MEMORY_BYTES: u64 = 8 << 20;
const DIMENSIONS: usize = 384;
const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA id TAG n NUMERIC \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC L2";

/// Writes a document with a tag of its own. Returns whether there was memory for it.
fn write(shard: &mut Shard, number: usize) -> bool {
    let mut request = words(&format!("HSET d:{number:07} id tag{number:07} n {number} v"));
    request.push((number as f32).to_le_bytes().repeat(DIMENSIONS));
    shard.run(request)[0] == b':'
}

fn count(shard: &mut Shard) -> u64 {
    shard.send("FT.SEARCH i * LIMIT 0 0").parse().expect("a count")
}

#[test]
fn the_index_is_no_larger_after_ten_times_the_memory_was_evicted() {
    let mut shard = Shard::new(MEMORY_BYTES);
    shard.load(&[CREATE]);
    let (per_fill, mut peaks) = (MEMORY_BYTES as usize / (4 * DIMENSIONS), Vec::new());
    for fill in 0..12 {
        let mut peak = 0;
        for number in fill * per_fill..(fill + 1) * per_fill {
            assert!(write(&mut shard, number));
            shard.maintain();
            assert!(shard.engine.accounted_bytes() <= MEMORY_BYTES);
            peak = peak.max(shard.engine.external_bytes());
        }
        assert_eq!(count(&mut shard), shard.engine.len(0));
        peaks.push(peak);
    }
    println!("the index's largest size while each memory's worth was written: {peaks:?}");
    assert!(peaks[0] > MEMORY_BYTES / 8, "the index counts");
    // How many documents fit varies by one or two.
    assert!(peaks.iter().all(|peak| peak.abs_diff(peaks[0]) < peaks[0] / 500), "{peaks:?}");
}

#[test]
fn memory_is_returned_after_a_flush_and_after_a_drop() {
    let mut shard = Shard::new(MEMORY_BYTES);
    shard.load(&[CREATE]);
    for end in ["FLUSHALL", "FT.DROPINDEX i"] {
        (0..1_000).for_each(|number| assert!(write(&mut shard, number)));
        assert_eq!(count(&mut shard), 1_000);
        shard.load(&[end]);
        shard.settle();
        assert_eq!(shard.engine.external_bytes(), 0, "{end}");
    }
}

#[test]
fn a_full_shard_answers_from_its_documents_or_says_that_it_cannot() {
    let mut shard = Shard::new(MEMORY_BYTES);
    shard.engine.set_policy(Policy::NoEviction);
    shard.load(&[CREATE]);
    shard.settle();
    // Nothing is indexed before the memory is gone.
    let written = (0..).take_while(|number| write(&mut shard, *number)).count();
    shard.settle();
    assert_eq!(count(&mut shard), written as u64);
    let last = format!("FT.SEARCH i @id:{{tag{:07}}} RETURN 1 n", written - 1);
    assert!(shard.send(&last).ends_with(&format!(" n {}", written - 1)));
    assert!(shard.engine.external_bytes() < MEMORY_BYTES / 8);

    shard.load(&["FT.CREATE late SCHEMA n NUMERIC"]);
    assert!(shard.send("FT.SEARCH late *").starts_with("-OOM"));
    assert!(shard.send("FT.INFO late").contains("indexing 1"));
    shard.engine.set_policy(Policy::Lru);
    shard.settle();
    assert_eq!(shard.send("FT.SEARCH late * LIMIT 0 0"), shard.engine.len(0).to_string());
    assert!(shard.engine.accounted_bytes() <= MEMORY_BYTES);
}
