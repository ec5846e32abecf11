//! Parses numbers as strictly as Redis does, and formats them as C does.

/// Parses an integer. It may have a minus sign, but no plus sign, leading zeros or spaces, and it
/// must fit into 64 bits.
#[must_use]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    if text == b"0" {
        return Some(0);
    }
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    // Nineteen digits always fit a `u64`.
    if digits.is_empty() || digits.len() > 19 || digits[0] == b'0' {
        return None;
    }
    let mut magnitude: u64 = 0;
    for &byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        magnitude = magnitude * 10 + u64::from(digit);
    }
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// Parses a double, which may be infinite. Rejects whitespace, NaN, overflow and underflow.
#[must_use]
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    let number = parse_f64_saturating(text)?;
    let is_out_of_range = match number {
        f64::INFINITY | f64::NEG_INFINITY => text.iter().any(u8::is_ascii_digit),
        0.0 => {
            let exponent_markers =
                if text.iter().any(|it| b"xX".contains(it)) { b"pP" } else { b"eE" };
            let mut mantissa = text.iter().take_while(|byte| !exponent_markers.contains(byte));
            mantissa.any(|digit| digit.is_ascii_hexdigit() && *digit != b'0')
        }
        _ => false,
    };
    (!is_out_of_range).then_some(number)
}

/// Like [`parse_f64`], but an overflow is infinite and an underflow is zero.
pub(crate) fn parse_f64_saturating(text: &[u8]) -> Option<f64> {
    // Most scores are integers, and the conversion rounds as parsing does.
    if let Some(integer) = parse_i64(text) {
        return Some(integer as f64);
    }
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().or_else(|| hexadecimal(text)).filter(|number| !number.is_nan())
}

/// Parses a hexadecimal float such as `-0x1F.8p2`, as `strtod` does.
fn hexadecimal(text: &str) -> Option<f64> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1.0, digits),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X"))?;
    let (digits, exponent) = digits.split_once(['p', 'P']).unwrap_or((digits, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.len() + fraction.len() == 0 {
        return None;
    }
    let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64;
    let mut mantissa: u64 = 0;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if mantissa.leading_zeros() >= 4 {
            mantissa = mantissa << 4 | digit;
        } else {
            // Further digits only break a tie in the rounding.
            mantissa |= u64::from(digit != 0);
            exponent += 4;
        }
    }
    // The whole power of two may be out of range although the product is not.
    let exponent = exponent.clamp(-2000, 2000) as i32;
    Some(sign * mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2))
}

/// Formats a finite number with `digits` significant digits, like C's `%g`.
#[must_use]
pub fn format_significant(number: f64, digits: usize) -> String {
    let whole = number as i64;
    if whole != 0 && whole as f64 == number && whole.unsigned_abs() < 10_u64.pow(digits as u32) {
        return whole.to_string();
    }
    let scientific = format!("{:.*e}", digits - 1, number);
    let (mantissa, exponent) = scientific.split_once('e').expect("the `e` format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if exponent < -4 || exponent >= digits as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trimmed(mantissa), exponent.abs());
    }
    trimmed(&format!("{:.*}", (digits as i32 - 1 - exponent) as usize, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_parsed_as_strictly_as_in_redis() {
        let cases: &[(&str, Option<i64>)] = &[
            ("0", Some(0)),
            ("7", Some(7)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("99999999999999999999", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1 ", None),
            ("1.0", None),
            ("0x10", None),
        ];
        for (text, want) in cases {
            assert_eq!(parse_i64(text.as_bytes()), *want, "{text:?}");
        }
    }

    #[test]
    fn every_boundary_length_round_trips() {
        let mut power: i64 = 1;
        for _ in 0..19 {
            for number in [power - 1, power, power + 1, -power, 1 - power] {
                assert_eq!(parse_i64(number.to_string().as_bytes()), Some(number));
            }
            power = power.saturating_mul(10);
        }
    }

    #[test]
    fn hexadecimal_floats_of_any_length_are_rounded_correctly() {
        let parse = |text: String| parse_f64(text.as_bytes());
        let (ones, zeroes) = ("f".repeat(300), "0".repeat(300));
        assert_eq!(parse(format!("0x1.{ones}p+200")), Some(2_f64.powi(201)));
        assert_eq!(parse(format!("0x0.{zeroes}8p1201")), Some(1.0));
        assert_eq!(parse(format!("0x1{zeroes}p-1200")), Some(1.0));
        assert_eq!(parse(format!("0x1.00000000000008{zeroes}")), Some(1.0), "a tie goes to even");
        assert_eq!(parse(format!("0x1.00000000000008{zeroes}1")), Some(1_f64.next_up()));
        assert_eq!(parse_f64(b"0x1.fffffffffffffp1023"), Some(f64::MAX));
        assert_eq!(parse_f64(b"0x1p-1074"), Some(0_f64.next_up()));
        assert_eq!((parse_f64(b"0x0p99999"), parse_f64(b"0x0.0")), (Some(0.0), Some(0.0)));
        assert_eq!((parse_f64(b"0x1p1024"), parse_f64(b"0xep-2000")), (None, None));
        assert_eq!(parse_f64_saturating(b"-0x1p1024"), Some(f64::NEG_INFINITY));
    }

    #[test]
    fn floats_reject_nan_whitespace_and_overflow() {
        assert_eq!(parse_f64(b"1.5"), Some(1.5));
        assert_eq!(parse_f64(b"-3e2"), Some(-300.0));
        assert_eq!(parse_f64(b"inf"), Some(f64::INFINITY));
        assert_eq!(parse_f64(b"0e5"), Some(0.0));
        assert_eq!((parse_f64(b"0x1F"), parse_f64(b"-0X.8p1")), (Some(31.0), Some(-1.0)));
        assert_eq!((parse_f64(b"0x"), parse_f64(b"0xg"), parse_f64(b"x1")), (None, None, None));
        assert_eq!(
            (parse_f64(b"1e400"), parse_f64(b"-1e400"), parse_f64(b"1e-400")),
            (None, None, None)
        );
        for text in ["", " 1", "1 ", "nan", "abc"] {
            assert_eq!(parse_f64(text.as_bytes()), None, "{text:?}");
        }
    }
}
