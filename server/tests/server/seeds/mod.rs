//! The seeds of a random test.

use std::ops::Range;

/// Returns the seed in `VELODROME_SEED`, or `0..VELODROME_SEEDS`, or only 0.
pub(crate) fn chosen() -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    match number("VELODROME_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("VELODROME_SEEDS").unwrap_or(1),
    }
}
