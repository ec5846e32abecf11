//! Partial updates of a string: increment, append, overwrite a range. The item keeps its TTL and
//! client flags. The caller chooses the new type tag; a number has none.

use std::sync::Arc;

use crate::change::{Effects, NewItem, Source};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::Key;
use crate::memory::{
    Address, LARGE_NUMBER_LEN, LargeValue, Meta, Shape, grown_mapping_len, mapping_slack_max,
};
use crate::ops::ValueRef;

/// Length of the longest 64-bit integer, with its sign.
const INTEGER_LEN_MAX: usize = 20;

/// New bytes for part of a value, and the type tag of the result.
#[derive(Clone, Copy, Debug)]
struct Patch<'a> {
    offset: usize,
    bytes: &'a [u8],
    tag: u8,
}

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
                let value = self.item(at).value;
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
        self.replace_value(key, found, Source::Inline(digits), 0, now_ms)?;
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
        let offset = found.map_or(0, |at| self.item(at).value.len());
        self.overwrite(key, found, Patch { offset, bytes: tail, tag }, now_ms)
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
        self.overwrite(key, found, Patch { offset, bytes: patch, tag }, now_ms)
    }

    /// The common part of `APPEND` and `SETRANGE`: writes the patch at its offset, zero-padding the
    /// value if needed. Returns the new length.
    fn overwrite(
        &mut self,
        key: &Key<'_>,
        found: Option<Address>,
        Patch { offset, bytes: patch, tag }: Patch<'_>,
        now_ms: u64,
    ) -> Result<usize, EngineError> {
        let end = offset.saturating_add(patch.len());
        let len = end.max(found.map_or(0, |at| self.item(at).value.len()));
        self.check(key.bytes.len(), len)?;
        if let Some(at) = found
            && let ValueRef::Large(value) = self.item(at).value
        {
            let value = Arc::clone(value);
            let patch = Patch { offset, bytes: patch, tag };
            return self.overwrite_large(key, at, value, len, patch, now_ms);
        }
        if let Some(at) = found.filter(|at| self.may_patch(*at, len, tag)) {
            self.patch_at(key, at, offset, patch);
            self.track_access(key, now_ms);
            return Ok(len);
        }
        if len > self.inline_len_max() {
            let old = found.map(|at| self.item(at).value.as_bytes()).unwrap_or_default();
            let mut value = LargeValue::copied(&old, len)?;
            value.grow(len)?;
            value.bytes_mut()[offset..end].copy_from_slice(patch);
            self.replace_value(key, found, Source::Large(Arc::new(value)), tag, now_ms)?;
            return Ok(len);
        }
        let mut scratch = core::mem::take(&mut self.scratch);
        scratch.clear();
        if let Some(at) = found {
            self.item(at).value.append_to(&mut scratch);
        }
        scratch.resize(len, 0);
        scratch[offset..end].copy_from_slice(patch);
        let done = self.replace_value(key, found, Source::Inline(&scratch), tag, now_ms);
        self.scratch = scratch;
        done.map(|()| len)
    }

    /// Whether the record at `at` needs no change but the patch to have this length and tag.
    fn may_patch(&self, at: Address, len: usize, tag: u8) -> bool {
        let record = self.segments.record(at);
        record.shape().is_plain()
            && (record.value().len(), record.meta().tag) == (len, tag)
            && len <= self.compression.effective_threshold
    }

    /// `APPEND` or `SETRANGE` on a large value: in place, or in a copy if a reader still references
    /// it.
    fn overwrite_large(
        &mut self,
        key: &Key<'_>,
        at: Address,
        value: Arc<LargeValue>,
        len: usize,
        Patch { offset, bytes: patch, tag }: Patch<'_>,
        now_ms: u64,
    ) -> Result<usize, EngineError> {
        let meta = Meta { tag, ..self.segments.record(at).meta() };
        // The engine has one handle and `value` is another. A third one means that the value is
        // pinned.
        let shared = Arc::strong_count(&value) > 2;
        let grows = shared || len > value.capacity();
        let mapping_len = if grows { grown_mapping_len(len + mapping_slack_max()) } else { 0 };
        let shape = Shape::new(key.store, (key.bytes.len(), LARGE_NUMBER_LEN), &meta);
        self.reserve(shape.len(), mapping_len as u64, now_ms)?;
        let found = self.find(key);
        let number = found.and_then(|at| self.segments.record(at).large_number());
        if let Some(number) = number
            && Arc::strong_count(&value) == 2
        {
            drop(self.large.take(number));
        }
        let owned = Arc::try_unwrap(value);
        let mut value = owned.or_else(|shared| LargeValue::copied(&shared, len))?;
        // If the value cannot grow, store it again unchanged.
        let grown = value.grow(len);
        if grown.is_ok() {
            value.bytes_mut()[offset..offset + patch.len()].copy_from_slice(patch);
        }
        let value = Source::Large(Arc::new(value));
        let version = self.write_raw(&NewItem { key, found, value, meta }, now_ms);
        self.queue_compression(key.hash(), len, version);
        grown.map(|()| len)
    }

    /// Writes a value and keeps the key's TTL and flags.
    fn replace_value(
        &mut self,
        key: &Key<'_>,
        found: Option<Address>,
        value: Source<'_>,
        tag: u8,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let meta = found.map_or(Meta::default(), |at| self.segments.record(at).meta());
        let meta = Meta { tag, ..meta };
        self.store(NewItem { key, found, value, meta }, None, now_ms).map(|_| ())
    }
}

/// Parses a 64-bit integer in its only accepted form: no `+`, no spaces, no leading zeroes.
fn parse_integer(bytes: &[u8]) -> Result<i64, EngineError> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let plain = matches!(digits, [b'1'..=b'9', ..]) || bytes == b"0";
    if !plain || bytes.len() > INTEGER_LEN_MAX {
        return Err(EngineError::NotAnInteger);
    }
    let text = core::str::from_utf8(bytes).map_err(|_| EngineError::NotAnInteger)?;
    text.parse().map_err(|_| EngineError::NotAnInteger)
}

fn format_integer(number: i64, digits: &mut [u8; INTEGER_LEN_MAX]) -> &[u8] {
    let (mut rest, mut start) = (number.unsigned_abs(), INTEGER_LEN_MAX);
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
