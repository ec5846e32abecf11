//! Parses flags with units.

use std::ops::RangeInclusive;

const COUNTS: &[(&str, f64)] = &[
    ("", 1.0),
    ("k", 1e3),
    ("m", 1e6),
    ("g", 1e9),
    ("kib", 1024.0),
    ("mib", 1_048_576.0),
    ("gib", 1_073_741_824.0),
];
const TIMES: &[(&str, f64)] =
    &[("", 1.0), ("us", 1e-6), ("ms", 0.001), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];

/// Parses a number followed by one of these units.
fn scaled(text: &str, units: &[(&str, f64)]) -> Option<f64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text[digits.len()..].to_ascii_lowercase();
    let (_, factor) = units.iter().find(|(name, _)| *name == unit)?;
    digits.parse::<f64>().ok().map(|number| number * factor).filter(|number| *number > 0.0)
}

/// Parses `5000`, `100k`, `1.5m` or `64mib`.
pub fn count(text: &str) -> Result<u64, String> {
    let number = scaled(text, COUNTS).filter(|number| number.fract() == 0.0);
    number
        .map(|number| number as u64)
        .ok_or(format!("`{text}` is not a count such as 100k or 4mib"))
}

/// Parses `500ms`, `30s`, `2m` or `30` as seconds.
pub fn seconds(text: &str) -> Result<f64, String> {
    scaled(text, TIMES).ok_or(format!("`{text}` is not a duration such as 500ms, 30s or 2m"))
}

/// Parses `10s` or `10s-1m` as whole seconds.
pub fn ttl(text: &str) -> Result<RangeInclusive<u32>, String> {
    range(text, |text| Ok(seconds(text)?.ceil() as u32))
}

/// Parses `100` or `100-1000`.
pub fn lengths(text: &str) -> Result<RangeInclusive<u32>, String> {
    range(text, |text| {
        let len = count(text)?;
        let fits = len <= crate::protocol::VALUE_LEN_MAX as u64;
        if fits {
            Ok(len as u32)
        } else {
            Err(format!("{len} bytes exceeds the maximum value size of 64mib"))
        }
    })
}

fn range(
    text: &str,
    one: impl Fn(&str) -> Result<u32, String>,
) -> Result<RangeInclusive<u32>, String> {
    let (min, max) = text.split_once('-').unwrap_or((text, text));
    let (min, max) = (one(min)?, one(max)?);
    if min <= max { Ok(min..=max) } else { Err(format!("`{text}` is not MIN-MAX")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_units() {
        assert_eq!(
            (count("100k"), count("1.5M"), count("4mib")),
            (Ok(100_000), Ok(1_500_000), Ok(4 << 20))
        );
        assert_eq!((seconds("500ms"), seconds("2m"), seconds("7")), (Ok(0.5), Ok(120.0), Ok(7.0)));
        assert_eq!((ttl("10s"), ttl("500ms-1m")), (Ok(10..=10), Ok(1..=60)));
        assert_eq!((lengths("32"), lengths("1-1mib")), (Ok(32..=32), Ok(1..=1 << 20)));
    }

    #[test]
    fn rejects_invalid_values() {
        for text in ["", "k", "0", "-1", "1.5", "4 parsecs", "inf", "nan"] {
            assert!(count(text).is_err(), "{text}");
        }
        assert!(seconds("5d").is_err() && ttl("9-3").is_err() && lengths("1gib").is_err());
    }
}
