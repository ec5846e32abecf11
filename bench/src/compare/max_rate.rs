//! Searches for the highest request rate that a server sustains within a latency bound.

use anyhow::Result;

/// The first rate tried, in requests per second. The search gives up below an eighth of it.
const START_RATE: u64 = 100_000;
/// The search ends when the highest passing and the lowest failing rate are within this factor.
const TOLERANCE: f64 = 1.03;

/// Raises the rate by 50 % until it fails, then bisects. Returns 0 if no rate passes.
pub(super) fn search(mut passes: impl FnMut(u64) -> Result<bool>) -> Result<u64> {
    let (mut passing, mut failing) = (0, None);
    loop {
        let rate = match failing {
            None => (passing + passing / 2).max(START_RATE),
            Some(failing) => u64::midpoint(passing, failing),
        };
        let is_close = failing.is_some_and(|failing| failing as f64 <= passing as f64 * TOLERANCE);
        if is_close || rate < START_RATE / 8 {
            return Ok(passing);
        }
        if passes(rate)? {
            passing = rate;
        } else {
            failing = Some(rate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_converges_in_few_measurements() {
        for ceiling in [0, 60_000, 100_000, 123_456, 999_999, 4_000_000] {
            let mut measurements = 0;
            let found = search(|rate| {
                measurements += 1;
                Ok(rate <= ceiling)
            });
            let found = found.unwrap();
            assert!(
                found <= ceiling && found as f64 * TOLERANCE * 1.001 >= ceiling as f64,
                "{found}"
            );
            assert!(measurements < 20, "{measurements}");
        }
    }
}
