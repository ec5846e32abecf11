//! Partial updates of a string: increment, append, overwrite a range. The item keeps its TTL and
//! client flags. The caller chooses the new type tag, except for a counter.

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Effects, Patch};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::Key;
use crate::memory::Meta;
use crate::tag::COUNTER_TAG;

/// Length of the longest 64-bit integer, with its sign.
const INTEGER_LEN_MAX: usize = 20;

impl<E: Effects> Engine<E> {
    /// Adds `delta` to a decimal integer. A missing key counts as 0. Returns the sum.
    ///
    /// # Errors
    /// `NotAnInteger`, `Overflow`, and those of `set`.
    pub fn increment(
        &mut self,
        key: &Key<'_>,
        delta: i64,
        now_ms: u64,
    ) -> Result<i64, EngineError> {
        self.check(key.bytes.len(), INTEGER_LEN_MAX)?;
        let found = self.find_live(key, now_ms);
        let old = match found {
            None => 0,
            Some(at) => {
                let value = self.dataset.item(at).value;
                // A value this long cannot be an integer, so do not decompress it.
                if value.len() > INTEGER_LEN_MAX {
                    return Err(EngineError::NotAnInteger);
                }
                parse_integer(&value.as_bytes())?
            }
        };
        let sum = old.checked_add(delta).ok_or(EngineError::Overflow)?;
        let mut digits = [0; INTEGER_LEN_MAX];
        let digits = format_integer(sum, &mut digits);
        let meta = found.map_or(Meta::default(), |at| self.dataset.segments.record(at).meta());
        // A counter that was copied from elsewhere has lost its tag, and regains it here. One with a
        // TTL, such as a rate limiter's, is not spared and does without the memory for a tag.
        let meta = Meta { tag: if meta.expires_at_ms.is_none() { COUNTER_TAG } else { 0 }, ..meta };
        let value = Source::Inline(digits);
        self.write_item(NewItem { key, found, value, meta }, None, now_ms)?;
        Ok(sum)
    }

    /// Appends `tail` to the value. A missing key counts as empty. Returns the new length.
    ///
    /// # Errors
    /// Those of `set`.
    pub fn append(
        &mut self,
        key: &Key<'_>,
        tail: &[u8],
        tag: u8,
        now_ms: u64,
    ) -> Result<usize, EngineError> {
        let found = self.find_live(key, now_ms);
        let offset = found.map_or(0, |at| self.dataset.item(at).value.len());
        self.overwrite(key, found, &Patch { offset, bytes: tail, tag }, None, now_ms)
    }

    /// Overwrites the value with `patch`, starting at `offset`. If the value ends before `offset`,
    /// the gap is filled with zeroes. Returns the new length.
    ///
    /// # Errors
    /// Those of `set`.
    pub fn set_range(
        &mut self,
        key: &Key<'_>,
        offset: usize,
        patch: &[u8],
        tag: u8,
        now_ms: u64,
    ) -> Result<usize, EngineError> {
        let found = self.find_live(key, now_ms);
        self.overwrite(key, found, &Patch { offset, bytes: patch, tag }, None, now_ms)
    }
}

/// Parses a 64-bit integer in its only accepted form: no `+`, no spaces, no leading zeroes.
fn parse_integer(bytes: &[u8]) -> Result<i64, EngineError> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let plain = matches!(digits, [b'1'..=b'9', ..]) || bytes == b"0";
    if !plain || bytes.len() > INTEGER_LEN_MAX {
        return Err(EngineError::NotAnInteger);
    }
    let magnitude = digits.iter().try_fold(0u64, |sum, digit| {
        sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    });
    let sign = if digits.len() < bytes.len() { -1 } else { 1 };
    magnitude
        .and_then(|it| (sign * i128::from(it)).try_into().ok())
        .ok_or(EngineError::NotAnInteger)
}

fn format_integer(number: i64, digits: &mut [u8; INTEGER_LEN_MAX]) -> &[u8] {
    let mut rest = number.unsigned_abs();
    let mut start = INTEGER_LEN_MAX;
    loop {
        start -= 1;
        digits[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        start -= 1;
        digits[start] = b'-';
    }
    &digits[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_integers_are_accepted() {
        for number in [0, 1, -1, 9, 10, -10, 12345, i64::MAX, i64::MIN] {
            let mut digits = [0; INTEGER_LEN_MAX];
            let text = format_integer(number, &mut digits);
            assert_eq!(text, number.to_string().as_bytes());
            assert_eq!(parse_integer(text), Ok(number));
        }
        let wrong = ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808", "0x1"];
        for text in wrong {
            assert_eq!(parse_integer(text.as_bytes()), Err(EngineError::NotAnInteger), "{text}");
        }
    }
}
