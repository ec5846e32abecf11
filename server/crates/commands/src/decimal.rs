//! Decimal arithmetic for INCRBYFLOAT.
//!
//! Redis adds 80-bit floating-point numbers and prints 17 decimal places. Here numbers are added as
//! decimals down to 10^-17: results that Redis gets right are the same, and 200.1 + 0.1 is 200.2
//! instead of 200.20000000000000001. As in Redis, numbers have at most about 5000 digits, which
//! bounds the work.

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, RoundingMode, Zero};

use crate::limits::FLOAT_LEN_BYTES_MAX;

const DECIMAL_PLACES: i64 = 17;
const ONE: i128 = 10_i128.pow(DECIMAL_PLACES as u32);
const WHOLE_DIGITS_MAX: i64 = 4947;
/// Beyond this exponent every number is either too large or zero.
const EXPONENT_MAX: i64 = 1 << 16;

/// Why an addition failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SumError {
    /// An operand is not a number.
    NotANumber,
    /// An operand or the sum is infinite.
    Infinite,
}

/// Adds two numbers given as text.
pub(crate) fn sum(left: &[u8], right: &[u8]) -> Result<String, SumError> {
    match (fixed_point(left), fixed_point(right)) {
        (Some(left), Some(right)) => Ok(format_fixed_point(left + right)),
        _ => long_sum(left, right),
    }
}

/// Reads the usual kind of number, such as `-12.5`, in units of the last decimal place.
fn fixed_point(text: &[u8]) -> Option<i128> {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    let mut parts = digits.splitn(2, |byte| *byte == b'.');
    let (whole, fraction) = (parts.next()?, parts.next().unwrap_or(b"0"));
    let number = |digits: &[u8]| {
        let is_plain = (1..=DECIMAL_PLACES as usize).contains(&digits.len())
            && digits.iter().all(u8::is_ascii_digit);
        is_plain.then(|| digits.iter().fold(0, |sum, digit| 10 * sum + u64::from(digit - b'0')))
    };
    let fraction = number(fraction)? * 10_u64.pow(DECIMAL_PLACES as u32 - fraction.len() as u32);
    Some(sign * (i128::from(number(whole)?) * ONE + i128::from(fraction)))
}

fn format_fixed_point(number: i128) -> String {
    let (sign, places) = (if number < 0 { "-" } else { "" }, DECIMAL_PLACES as usize);
    let [whole, fraction] = [number.abs() / ONE, number.abs() % ONE].map(|part| part as u64);
    let mut text = format!("{sign}{whole}.{fraction:0places$}");
    text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    text
}

fn long_sum(left: &[u8], right: &[u8]) -> Result<String, SumError> {
    let (left, right) = (parse(left)?, parse(right)?);
    let (Some(left), Some(right)) = (left, right) else { return Err(SumError::Infinite) };
    let sum = left + right;
    if whole_digits(&sum) > WHOLE_DIGITS_MAX {
        return Err(SumError::Infinite);
    }
    Ok(sum.normalized().to_plain_string())
}

/// Reads a number, and replaces an infinite one by a finite one at the limit.
pub(crate) fn parse_clamped(text: &[u8]) -> Result<BigDecimal, SumError> {
    let sign = if text.starts_with(b"-") { -1 } else { 1 };
    Ok(parse(text)?.unwrap_or_else(|| BigDecimal::new(sign.into(), 1 - WHOLE_DIGITS_MAX)))
}

/// Reads a number as `strtold` does; `None` if it is infinite.
pub(crate) fn parse(text: &[u8]) -> Result<Option<BigDecimal>, SumError> {
    let (sign, digits) = split_sign(text);
    if digits.eq_ignore_ascii_case(b"inf") || digits.eq_ignore_ascii_case(b"infinity") {
        return Ok(None);
    }
    let number = match digits {
        _ if text.len() > FLOAT_LEN_BYTES_MAX => None,
        [b'0', b'x' | b'X', digits @ ..] => hexadecimal(digits),
        digits => decimal(digits),
    };
    let number = number.ok_or(SumError::NotANumber)?;
    // Checked before rounding, which would write out all zeros of a long number.
    let number = match whole_digits(&number) {
        digits if digits > WHOLE_DIGITS_MAX => return Err(SumError::NotANumber),
        digits if digits < -DECIMAL_PLACES => BigDecimal::zero(),
        _ => number.with_scale_round(DECIMAL_PLACES, RoundingMode::HalfUp),
    };
    Ok(Some(if sign < 0 { -number } else { number }))
}

/// Digits before the decimal point; negative if there are leading zeros after the point.
fn whole_digits(number: &BigDecimal) -> i64 {
    if number.is_zero() { 0 } else { number.digits() as i64 - number.fractional_digit_count() }
}

/// Reads a decimal number such as `12.5e3`.
fn decimal(text: &[u8]) -> Option<BigDecimal> {
    let (digits, fraction_digits, exponent) = split_number(text, b"eE", 10)?;
    Some(BigDecimal::new(digits, fraction_digits - exponent))
}

/// Reads a hexadecimal number such as `1f.8p3`.
fn hexadecimal(text: &[u8]) -> Option<BigDecimal> {
    let (digits, fraction_digits, exponent) = split_number(text, b"pP", 16)?;
    let shift = exponent - 4 * fraction_digits;
    let power = u32::try_from(shift.abs().min(EXPONENT_MAX)).ok()?;
    // 2^-n = 5^n / 10^n.
    Some(match shift {
        0.. => BigDecimal::from(digits << power),
        _ => BigDecimal::new(digits * BigInt::from(5).pow(power), power.into()),
    })
}

/// Splits a number into its digits without the point, how many of them follow the point, and the
/// exponent after one of `marks`.
fn split_number(text: &[u8], marks: &[u8], radix: u32) -> Option<(BigInt, i64, i64)> {
    let (digits, exponent) = match text.iter().position(|byte| marks.contains(byte)) {
        Some(at) => (&text[..at], exponent(&text[at + 1..])?),
        None => (text, 0),
    };
    let (whole, fraction) = match digits.iter().position(|byte| *byte == b'.') {
        Some(at) => (&digits[..at], &digits[at + 1..]),
        None => (digits, &digits[digits.len()..]),
    };
    let digits = [whole, fraction].concat();
    let is_valid = digits.iter().all(|byte| char::from(*byte).is_digit(radix));
    let number = BigInt::parse_bytes(&digits, radix).filter(|_| is_valid)?;
    Some((number, fraction.len() as i64, exponent))
}

fn split_sign(text: &[u8]) -> (i64, &[u8]) {
    match text {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] | digits => (1, digits),
    }
}

fn exponent(text: &[u8]) -> Option<i64> {
    let (sign, digits) = split_sign(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let add = |sum: i64, byte: &u8| (sum * 10 + i64::from(byte - b'0')).min(EXPONENT_MAX);
    Some(sign * digits.iter().fold(0, add))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(left: &str, right: &str, expected: &str) {
        for (left, right) in [(left, right), (right, left)] {
            let found = sum(left.as_bytes(), right.as_bytes());
            assert_eq!(found.as_deref(), Ok(expected), "{left} + {right}");
        }
    }

    #[test]
    fn fixed_point_sums_equal_long_ones() {
        let numbers = "0 -0 10 -10.50 007.070 0.00000000000000001 -99999999999999999.9 1. - 1.2.3";
        for (left, right) in
            numbers.split(' ').flat_map(|a| numbers.split(' ').map(move |b| (a, b)))
        {
            let [one, other] = [left, right].map(str::as_bytes);
            assert_eq!(sum(one, other), long_sum(one, other), "{left} + {right}");
        }
    }

    #[test]
    fn sums_are_exact_as_written() {
        check("1", "123456789012345678", "123456789012345679");
        check("200.1", "0.1", "200.2");
        check("0", "-0", "0");
        check("3.0e3", "0.5", "3000.5");
        check("-1.5", "1.25", "-0.25");
        check("-1.5", "1.5", "0");
        check("-1000000000000000000000", "1e-17", "-999999999999999999999.99999999999999999");
        check("99999999999999999.99999999999999999", "1e-17", "100000000000000000");
        check(".5", "+0.25", "0.75");
        check("5.", "1E+0", "6");
        check("0e99999999999999999999", "7e-99999999999999999999", "0");
        check("123456789012345678901", "0.5", "123456789012345678901.5");
        check("1e4000", "1", &format!("1{}1", "0".repeat(3999)));
        check(&"9".repeat(4900), "1", &format!("1{}", "0".repeat(4900)));
    }

    #[test]
    fn digits_beyond_seventeen_decimal_places_are_rounded() {
        check("1e-17", "0", "0.00000000000000001");
        check("1e-18", "0", "0");
        check("-4e-18", "0", "0");
        check("5e-18", "0", "0.00000000000000001");
        check("0.000000000000000049", "0", "0.00000000000000005");
        check("0.999999999999999995", "0", "1");
        check("0.000000000000000004999", "0", "0");
    }

    #[test]
    fn hexadecimal_numbers_are_read() {
        check("0x1", "0XfF", "256");
        check("-0x1.8p1", "0", "-3");
        check("0x.8", "0x1p-3", "0.625");
        check("0x1p-17", "0", "0.00000762939453125");
        check("0xffffffffffffffffffffffffffffffff", "0", "340282366920938463463374607431768211455");
        check("0x1p127", "0x0p9999", "170141183460469231731687303715884105728");
        check("0xf.ffffffffffffffffp0", "0", "16");
    }

    #[test]
    fn invalid_or_too_large_operands_are_errors() {
        let long = "1".repeat(FLOAT_LEN_BYTES_MAX + 1);
        let invalid =
            "|-|+|.|e5|1e|1e+|1e5.|--1|1 | 1|1,5|nan|infinit|0x|0x.|0xg|0x1p|1e5000|1e-5x";
        for text in invalid.split('|').chain([&*long, "0x1p16500", "1p5", "\u{663}"]) {
            assert_eq!(sum(text.as_bytes(), b"inf"), Err(SumError::NotANumber), "{text}");
        }
        for text in ["inf", "-INF", "+Infinity"] {
            assert_eq!(sum(b"1", text.as_bytes()), Err(SumError::Infinite), "{text}");
        }
        let largest = "9".repeat(WHOLE_DIGITS_MAX as usize);
        assert_eq!(sum(largest.as_bytes(), b"1"), Err(SumError::Infinite));
    }

    #[test]
    fn the_sum_is_never_far_from_that_of_doubles() {
        let mut state = 7_u64;
        for _ in 0..10_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let (a, b) = ((state >> 40) as f64 / 4096.0, f64::from(state as u32) / -65536.0);
            let exact = sum(a.to_string().as_bytes(), b.to_string().as_bytes()).unwrap();
            let exact: f64 = exact.parse().unwrap();
            assert!((exact - (a + b)).abs() <= 1e-9 * (a.abs() + b.abs()), "{a} {b} {exact}");
        }
    }
}
