//! Alert thresholds.

/// The limits beyond which an alert is raised. 0 disables an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Minimum hit ratio, in thousandths.
    pub hit_ratio_permille: u16,
    /// Maximum p99 latency, in microseconds.
    pub p99_us: u64,
    /// Maximum memory usage relative to the limit, in thousandths.
    pub memory_permille: u16,
    /// How long another node may be down, in milliseconds.
    pub node_down_ms: u64,
    /// How long rebalancing may take, in milliseconds.
    pub rebalance_ms: u64,
    /// Whether evictions on a node with queues raise an alert.
    pub queue_eviction: bool,
    /// Maximum round-trip time to another node, in microseconds.
    pub round_trip_us: u64,
    /// Maximum time of a write to the disk, including its fsync, in microseconds.
    pub disk_write_us: u64,
}

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            hit_ratio_permille: 900,
            p99_us: 5_000,
            memory_permille: 900,
            node_down_ms: 3_000,
            rebalance_ms: 300_000,
            queue_eviction: true,
            round_trip_us: 100_000,
            disk_write_us: 500_000,
        }
    }
}

/// Parses a ratio such as `0.9` or `90%` as thousandths.
pub(crate) fn parse_ratio(text: &str) -> Result<u16, String> {
    let (number, scale) = match text.trim().strip_suffix('%') {
        Some(number) => (number.trim_end(), 100.0),
        None => (text.trim(), 1.0),
    };
    let ratio = number.parse::<f64>().ok().map(|number| number / scale);
    match ratio.filter(|ratio| (0.0..=1.0).contains(ratio)) {
        Some(ratio) => Ok((ratio * 1000.0).round() as u16),
        None => Err(format!("'{text}' is not a ratio: expected 0 to 1, or 0% to 100%")),
    }
}

/// The inverse of [`parse_ratio`].
pub(crate) fn show_ratio(permille: u16) -> String {
    (f64::from(permille) / 1000.0).to_string()
}

/// Parses fractional milliseconds into microseconds.
pub(crate) fn parse_fractional_ms(text: &str) -> Result<u64, String> {
    let number = text.trim().trim_end_matches("ms").trim_end().parse::<f64>().ok();
    match number.filter(|ms| (0.0..=MS_MAX).contains(ms)) {
        Some(ms) => Ok((ms * 1000.0).round() as u64),
        None => Err(format!("'{text}' is invalid: expected 0 to {MS_MAX} milliseconds")),
    }
}

/// The inverse of [`parse_fractional_ms`].
pub(crate) fn show_fractional_ms(us: u64) -> String {
    (us as f64 / 1000.0).to_string()
}

/// Maximum latency threshold: the histogram does not resolve longer latencies.
const MS_MAX: f64 = 10_000.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_and_durations_round_trip() {
        for (text, permille) in
            [("0.9", 900), ("90%", 900), ("0", 0), ("1", 1000), (" 99.9 % ", 999)]
        {
            assert_eq!(parse_ratio(text), Ok(permille), "{text}");
            assert_eq!(parse_ratio(&show_ratio(permille)), Ok(permille));
        }
        for (text, us) in [("5", 5_000), ("0.25", 250), ("1.5ms", 1_500)] {
            assert_eq!(parse_fractional_ms(text), Ok(us), "{text}");
            assert_eq!(parse_fractional_ms(&show_fractional_ms(us)), Ok(us));
        }
        for text in ["", "-1", "90", "NaN", "inf", "1,5"] {
            assert!(parse_ratio(text).is_err(), "{text}");
        }
        assert!(parse_fractional_ms("-1").is_err() && parse_fractional_ms("NaN").is_err());
    }
}
