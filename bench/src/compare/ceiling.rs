//! Searches for the highest request rate that a server sustains within a latency bound.

use anyhow::Result;

/// The first rate tried, in requests per second. The search gives up below an eighth of it.
const START: u64 = 100_000;
/// The search ends when the highest passing and the lowest failing rate are within this factor.
const CLOSE: f64 = 1.03;

/// Raises the rate by 50 % until it fails, then bisects. Returns 0 if no rate passes.
pub(super) fn search(mut is_served: impl FnMut(u64) -> Result<bool>) -> Result<u64> {
    let (mut served, mut refused) = (0, None);
    loop {
        let rate = match refused {
            None => (served + served / 2).max(START),
            Some(refused) => u64::midpoint(served, refused),
        };
        let is_close = refused.is_some_and(|refused| refused as f64 <= served as f64 * CLOSE);
        if is_close || rate < START / 8 {
            return Ok(served);
        }
        if is_served(rate)? {
            served = rate;
        } else {
            refused = Some(rate);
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
            assert!(found <= ceiling && found as f64 * CLOSE * 1.001 >= ceiling as f64, "{found}");
            assert!(measurements < 20, "{measurements}");
        }
    }
}
