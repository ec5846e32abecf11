//! Numbers and their canonical text.
//!
//! An integer from -2^63 to 2^64 - 1 is exact. Any other number is a double, written with the fewest
//! digits that identify it: with a point from 1e-5 to below 1e16, and otherwise with an exponent.

use std::cmp::Ordering;

/// A JSON number. `3` and `3.0` differ.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Number {
    Integer(i128),
    /// Always finite.
    Double(f64),
}

impl Number {
    /// The value of text in JSON's number syntax; `None` if no double can hold it.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        let is_exact = |it: &i128| (i64::MIN.into()..=u64::MAX.into()).contains(it) && text != "-0";
        match text.parse().ok().filter(is_exact) {
            Some(integer) => Some(Self::Integer(integer)),
            None => Self::double(text.parse().ok()?),
        }
    }

    /// The value of a number in a document.
    pub(super) fn of(text: &[u8]) -> Self {
        Self::parse(text).expect("a stored number is valid")
    }

    pub(super) fn double(number: f64) -> Option<Self> {
        number.is_finite().then_some(Self::Double(number))
    }

    pub(super) fn as_i64(self) -> Option<i64> {
        match self {
            Self::Integer(integer) => integer.try_into().ok(),
            Self::Double(_) => None,
        }
    }

    pub(super) fn as_f64(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Double(double) => double,
        }
    }

    /// Compares by value, so `3` equals `3.0`.
    pub(super) fn compare(self, other: Self) -> Ordering {
        match (self, other) {
            (Self::Integer(one), Self::Integer(other)) => one.cmp(&other),
            _ => self.as_f64().partial_cmp(&other.as_f64()).expect("numbers are finite"),
        }
    }

    /// Appends the canonical text.
    pub(super) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(integer) => out.extend(itoa::Buffer::new().format(integer).as_bytes()),
            Self::Double(double) => {
                let mut buffer = zmij::Buffer::new();
                out.extend(buffer.format_finite(double).bytes().filter(|byte| *byte != b'+'));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored documents are compared by their bytes, so this must hold whatever library prints them.
    #[test]
    fn canonical_text_is_pinned() {
        for (input, canonical) in [
            ("1e2", "100.0"),
            ("1E21", "1e21"),
            ("1e15", "1000000000000000.0"),
            ("1e16", "1e16"),
            ("1e-5", "0.00001"),
            ("0.0000015", "1.5e-6"),
            ("1e-400", "0.0"),
            ("-0", "-0.0"),
            ("0.30000000000000004", "0.30000000000000004"),
            ("18446744073709551615", "18446744073709551615"),
            ("18446744073709551616", "1.8446744073709552e19"),
            ("-9223372036854775808", "-9223372036854775808"),
            ("-9223372036854775809", "-9.223372036854776e18"),
        ] {
            let mut text = Vec::new();
            Number::of(input.as_bytes()).write(&mut text);
            assert_eq!(text, canonical.as_bytes(), "{input}");
        }
        assert_eq!(Number::parse(b"1e400"), None);
    }
}
