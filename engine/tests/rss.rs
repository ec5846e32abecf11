//! RSS stays below 1.05 times the limit plus 64 MiB while values of mixed sizes are written.
//!
//! This test has its own binary, because the memory of other tests would count too.

#[path = "engine/support/mod.rs"]
mod support;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use support::{START_MS, check_bounds, engine, key, seed};
use velodrome_engine::{EngineError, Write};

fn rss_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").expect("is Linux");
    let pages = text.split(' ').nth(1).and_then(|field| field.parse::<u64>().ok());
    pages.expect("has a resident field") * rustix::param::page_size() as u64
}

#[test]
fn churn_of_mixed_sizes_stays_within_the_bound() {
    let mut rng = SmallRng::seed_from_u64(seed(31));
    let (limit, value) = (192 << 20, vec![1; 4 << 20]);
    let mut engine = engine(limit, None, ());
    let mut peak = 0;
    for phase in 0..6 {
        // Each phase has its own mix of sizes, so memory must move between small and large values.
        let large = [0.0, 0.05, 0.0, 0.02, 0.001, 0.01][phase];
        for step in 0..25_000 {
            let number: u64 = rng.random_range(0..200_000);
            let bytes = number.to_le_bytes();
            let key = key(engine.hasher(), 0, &bytes);
            let len = if rng.random_bool(large) {
                rng.random_range(100_000..value.len())
            } else {
                [rng.random_range(0..100), rng.random_range(0..10_000)][rng.random_range(0..2)]
            };
            match engine.set(&key, Write::plain(&value[..len]), START_MS) {
                Ok(_) | Err(EngineError::OutOfMemory { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            if rng.random_bool(0.2) {
                engine.delete(&key, START_MS);
            }
            if phase % 2 == 0 {
                engine.maintain(START_MS, 2);
            }
            check_bounds(&engine);
            if step % 500 == 0 {
                peak = peak.max(rss_bytes());
                assert!(peak <= limit / 100 * 105 + (64 << 20), "{peak} {:?}", engine.stats());
            }
        }
    }
    println!("peak {} MiB of {} MiB allowed", peak >> 20, ((limit / 100 * 105) >> 20) + 64);
    assert!(peak > limit / 2, "the test approached the limit");
}
