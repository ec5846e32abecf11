//! Searches for the highest rate that a server sustains.

use anyhow::Result;

/// Each rate is this share of the one before.
const STEP: f64 = 0.95;
/// The search ends at a hundredth of the first rate.
const STEPS_MAX: usize = 90;

/// Lowers the rate from a little above the server's closed-loop throughput until it passes.
/// Returns 0 if no rate does.
///
/// A noisy host can fail any rate. That costs one step here, but would end a bisection far too low.
pub(super) fn search(throughput: f64, mut passes: impl FnMut(u64) -> Result<bool>) -> Result<u64> {
    let rates = std::iter::successors(Some(throughput / STEP), |rate| Some(rate * STEP));
    for rate in rates.take(STEPS_MAX).map(|rate| rate as u64).take_while(|rate| *rate > 0) {
        if passes(rate)? {
            return Ok(rate);
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_found_within_a_step() {
        for limit in [20_000, 333_333, 1_000_000] {
            let found = search(1e6, |rate| Ok(rate <= limit)).unwrap();
            assert!((limit * 94 / 100..=limit).contains(&found), "{found} for {limit}");
        }
        assert_eq!(search(1e6, |_| Ok(false)).unwrap(), 0);
    }

    #[test]
    fn failures_below_the_limit_do_not_hide_it() {
        let found = search(1e6, |rate| Ok((700_000..800_000).contains(&rate))).unwrap();
        assert!(found > 750_000, "{found}");
    }
}
