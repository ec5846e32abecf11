//! The seeds of a simulation: its own number by default, `VELODROME_SEEDS` of them, or just the one in
//! `VELODROME_SEED`.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use velodrome_sample::sample;

/// Runs `test` with a [`sample`] of the seeds `0..count`. Prints the seed of a failure.
pub(super) fn each_seed(name: &str, count: u64, test: impl Fn(u64)) {
    run(name, sample(0..count), &test);
}

/// Runs `test` with every seed in `0..count`, for a test that needs them all to find a known bug.
pub(super) fn all_seeds(name: &str, count: u64, test: impl Fn(u64)) {
    run(name, (0..count).collect(), &test);
}

fn run(name: &str, default_seeds: Vec<u64>, test: &dyn Fn(u64)) {
    let seeds = match (number("VELODROME_SEED"), number("VELODROME_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (0..count).collect(),
        (None, None) => default_seeds,
    };
    if let (Some(first), Some(last)) = (seeds.first(), seeds.last()) {
        println!("{name}: seeds {first} to {last}; VELODROME_SEED=n runs one");
    }
    for seed in seeds {
        if let Err(cause) = catch_unwind(AssertUnwindSafe(|| test(seed))) {
            println!("{name}: failed with seed {seed}: VELODROME_SEED={seed}");
            resume_unwind(cause);
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}
