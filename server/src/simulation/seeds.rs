//! The seeds of a simulation: its own number by default, those in `VELODROME_SEEDS`, which is a count or
//! `FROM..TO`, or just the one in `VELODROME_SEED`.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use velodrome_sample::sample;

/// Runs `test` with a [`sample`] of the seeds `0..count`. Prints the seed of a failure.
pub(super) fn each_seed(name: &str, count: u64, test: impl Fn(u64)) {
    run(name, chosen_seeds(count), &test);
}

/// Runs `test` with every seed in `0..count`, for a test that needs them all to find a known bug.
pub(super) fn all_seeds(name: &str, count: u64, test: impl Fn(u64)) {
    run(name, requested_seeds().unwrap_or_else(|| (0..count).collect()), &test);
}

/// A [`sample`] of the seeds `0..count`, unless others are requested.
pub(super) fn chosen_seeds(count: u64) -> Vec<u64> {
    requested_seeds().unwrap_or_else(|| sample(0..count))
}

/// The seed in `VELODROME_SEED`.
pub(super) fn chosen_seed() -> Option<u64> {
    std::env::var("VELODROME_SEED").ok().as_deref().map(number)
}

fn requested_seeds() -> Option<Vec<u64>> {
    chosen_seed().map(|seed| vec![seed]).or_else(|| {
        let text = std::env::var("VELODROME_SEEDS").ok()?;
        let (from, to) = text.split_once("..").unwrap_or(("0", &text));
        Some((number(from)..number(to)).collect())
    })
}

fn run(name: &str, seeds: Vec<u64>, test: &dyn Fn(u64)) {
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

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text} is no seed"))
}
