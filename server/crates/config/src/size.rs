//! Sizes in Redis's notation, memory limits that may be a percentage, and durations.
//!
//! `k m g t` are powers of 1000 and `kb mb gb tb` powers of 1024, in any case; a bare number means
//! bytes. Kubernetes' quantities are accepted too: `4Gi`, `1.5Gi`, `129e6`. `parse` and `show` must round-trip.

use super::settings::DURATION_MS_MAX;

/// The bytes in a unit, by its name in lower case.
fn scale_of(unit: &str) -> Option<u64> {
    let (prefix, kind) = unit.split_at_checked(1)?;
    let power = "kmgt".find(prefix)? as u32 + 1;
    match kind {
        "" => Some(1000_u64.pow(power)),
        "b" | "i" | "ib" => Some(1024_u64.pow(power)),
        _ => None,
    }
}

/// Splits `4 gb` into the number and the letters of its unit.
fn split_unit(text: &str) -> (&str, &str) {
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    (number.trim_end(), &text[number.len()..])
}

/// Parses a size such as `4gb`, `512m` or `1048576`. The error states what was expected.
pub fn parse(text: &str) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase();
    let expected =
        || format!("'{text}' is not a size: expected bytes, or a number with kb, mb, gb");
    let too_large = || format!("'{text}' is too large");
    let (number, scale) = match (split_unit(&lower), lower.split_once('e')) {
        ((_, ""), Some((number, exponent))) => {
            let exponent = exponent.parse().map_err(|_| expected())?;
            (number, 10_u64.checked_pow(exponent).ok_or_else(too_large)?)
        }
        ((number, "" | "b"), _) => (number, 1),
        ((number, unit), _) => (number, scale_of(unit).ok_or_else(expected)?),
    };
    let with_fraction = number.split_once('.').filter(|_| scale > 1);
    let (whole, fraction) = with_fraction.unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(expected());
    }
    let digits: u64 = digits.parse().map_err(|_| expected())?;
    let divisor = 10_u128.checked_pow(fraction.len() as u32).ok_or_else(expected)?;
    u64::try_from((u128::from(digits) * u128::from(scale)).div_ceil(divisor))
        .map_err(|_| too_large())
}

/// Formats a size in the largest power of 1024 that divides it.
pub fn show(bytes: u64) -> String {
    for (unit, scale) in [("gb", 1u64 << 30), ("mb", 1 << 20), ("kb", 1 << 10)] {
        if bytes >= scale && bytes.is_multiple_of(scale) {
            return format!("{}{unit}", bytes / scale);
        }
    }
    bytes.to_string()
}

/// A limit on memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLimit {
    /// Derived from the host. `Bytes(0)` means the same, but is displayed as `0`.
    Auto,
    /// Percentage of the machine's memory or, for clients, of `max-memory`.
    Percent(u8),
    /// Bytes.
    Bytes(u64),
}

impl MemoryLimit {
    /// Parses `auto` or `0` (automatic), `25%`, or a size.
    pub fn parse(text: &str) -> Result<MemoryLimit, String> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("auto") {
            return Ok(MemoryLimit::Auto);
        }
        if let Some(number) = text.strip_suffix('%') {
            return match number.trim_end().parse::<u8>() {
                Ok(percent @ 1..=100) => Ok(MemoryLimit::Percent(percent)),
                _ => Err(format!("'{text}' is not a percentage: expected 1% to 100%")),
            };
        }
        parse(text).map(MemoryLimit::Bytes).map_err(|reason| format!("{reason}, 25% or auto"))
    }

    /// The limit in bytes if 100 % is `total_bytes`; `None` if it is automatic.
    pub fn bytes(self, total_bytes: u64) -> Option<u64> {
        match self {
            MemoryLimit::Auto | MemoryLimit::Bytes(0) => None,
            MemoryLimit::Percent(percent) => {
                Some((u128::from(total_bytes) * u128::from(percent) / 100) as u64)
            }
            MemoryLimit::Bytes(bytes) => Some(bytes),
        }
    }

    /// Formats the limit in the syntax that `parse` accepts.
    pub fn show(self) -> String {
        match self {
            MemoryLimit::Auto => "auto".into(),
            MemoryLimit::Percent(percent) => format!("{percent}%"),
            MemoryLimit::Bytes(bytes) => show(bytes),
        }
    }
}

const UNITS_MS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Parses a duration in milliseconds. A bare number is in units of `bare_ms` milliseconds.
pub fn parse_ms(text: &str, bare_ms: u64) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase();
    // Accept compound durations as Go prints them: 1h30m0s.
    let parts = lower.split_inclusive(|letter: char| letter.is_ascii_alphabetic());
    if parts.clone().count() > 1 && !lower.ends_with("ms") {
        let mut parts = parts.map(|part| parse_ms(part, bare_ms).ok());
        let total = parts.try_fold(0, |sum: u64, part| sum.checked_add(part?));
        return total.filter(|ms| *ms <= DURATION_MS_MAX).ok_or_else(|| {
            format!(
                "'{text}' is not a duration: expected, for example, 500ms, 30s, 5m, 2h, 7d or 1h30m"
            )
        });
    }
    let (number, unit) = split_unit(&lower);
    let scale = UNITS_MS.iter().find(|(name, _)| *name == unit).map(|(_, scale)| *scale);
    let is_number = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    let Some(scale) = scale.or(unit.is_empty().then_some(bare_ms)).filter(|_| is_number) else {
        let bare = if bare_ms == 1 { "milliseconds" } else { "seconds" };
        return Err(format!(
            "'{text}' is not a duration: expected {bare}, or 500ms, 30s, 5m, 2h, 7d"
        ));
    };
    let duration_ms = number.parse::<u64>().ok().and_then(|n| n.checked_mul(scale));
    let too_long = || format!("'{text}' is longer than 100 years");
    duration_ms.filter(|ms| *ms <= DURATION_MS_MAX).ok_or_else(too_long)
}

/// Formats a duration: whole seconds without a unit, anything else in `ms`.
pub fn show_seconds(duration_ms: u64) -> String {
    if duration_ms.is_multiple_of(1000) {
        (duration_ms / 1000).to_string()
    } else {
        format!("{duration_ms}ms")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_units_match_redis() {
        for (text, bytes) in [
            ("0", 0),
            ("17", 17),
            ("17b", 17),
            ("1k", 1000),
            ("1kb", 1024),
            ("1KB", 1024),
            ("3m", 3_000_000),
            ("3mb", 3 << 20),
            ("4gb", 4 << 30),
            ("4GiB", 4 << 30),
            ("4Gi", 4 << 30),
            ("512Mi", 512 << 20),
            ("64Ki", 64 << 10),
            ("1Ti", 1 << 40),
            ("1.5Gi", 3 << 29),
            ("0.5G", 500_000_000),
            ("129e6", 129_000_000),
            ("4g", 4_000_000_000),
            (" 2 mb ", 2 << 20),
            ("1.5GB", 3 << 29),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in [
            "",
            "gb",
            "-1",
            "1.5b",
            "1x",
            "0x10",
            "18446744073709551615kb",
            "1 2",
            "1.5",
            ".Gi",
            "1e99",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_round_trip() {
        for bytes in [1, 1000, 1024, 1025, 3 << 20, 5 << 30, (5 << 30) + 1] {
            assert_eq!(parse(&show(bytes)), Ok(bytes));
        }
        for text in ["auto", "25%", "4gb", "1000"] {
            assert_eq!(MemoryLimit::parse(text).unwrap().show(), text);
        }
    }

    #[test]
    fn percentages_and_auto() {
        assert_eq!(MemoryLimit::parse("25%").unwrap().bytes(1000), Some(250));
        assert_eq!(MemoryLimit::parse("0").unwrap().bytes(1000), None);
        assert_eq!(MemoryLimit::Auto.bytes(1000), None);
        for text in ["0%", "101%", "-3%", "%", "many"] {
            assert!(MemoryLimit::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn duration_units() {
        for (text, ms) in [
            ("0", 0),
            ("30", 30_000),
            ("30s", 30_000),
            ("500ms", 500),
            ("5m", 300_000),
            ("1H", 3_600_000),
            ("1h30m0s", 5_400_000),
        ] {
            assert_eq!(parse_ms(text, 1000), Ok(ms), "{text}");
        }
        assert_eq!(parse_ms("5000", 1), Ok(5000));
        for text in ["", "s", "-1", "1.5", "1w", "99999999999999999999", "36501d"] {
            assert!(parse_ms(text, 1000).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_round_trip() {
        for ms in [0, 1, 999, 1000, 61_500] {
            assert_eq!(parse_ms(&show_seconds(ms), 1000), Ok(ms));
        }
    }
}
