//! Strings and their canonical escapes: only `"`, `\` and control characters have one.

use std::borrow::Cow;

use super::meter::{Meter, TooMuchWork};
use crate::limits::PACKED_STEP_BYTES;

/// The characters with a short escape, and its letter.
pub(super) const SHORT_ESCAPES: [(u8, u8); 7] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
    (0x08, b'b'),
    (0x0c, b'f'),
];

const ONES: u64 = u64::MAX / 0xff;

/// How many bytes precede the first `"`, `\` or control character. It searches eight bytes at a time,
/// because runs are mostly too short to pay for a call to `memchr`.
#[inline]
#[must_use]
pub fn plain_len(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let ends = equal(word, b'"') | equal(word, b'\\') | below(word, b' ');
        if ends != 0 {
            return 8 * index + ends.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|it| !matches!(it, b'"' | b'\\' | 0..b' ')).count()
}

/// How many bytes precede the first of `[\]{|}`, and whether they have an odd number of quotes.
#[inline]
pub(super) fn flat_len(bytes: &[u8]) -> (usize, bool) {
    // The first three differ from the others in this bit.
    const CASE: u8 = 0x20;
    let ((words, rest), mut quotes) = (bytes.as_chunks::<8>(), 0_u64);
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let ends = within(word | (ONES * u64::from(CASE)), b'{', b'}');
        if ends != 0 {
            quotes ^= within(word, b'"', b'"') & (ends ^ (ends - 1));
            return (8 * index + ends.trailing_zeros() as usize / 8, quotes.count_ones() % 2 == 1);
        }
        quotes ^= within(word, b'"', b'"');
    }
    let rest = rest.iter().take_while(|it| !matches!(*it | CASE, b'{'..=b'}'));
    let of_words = (8 * words.len(), quotes.count_ones() % 2 == 1);
    rest.fold(of_words, |(len, is_odd), byte| (len + 1, is_odd != (*byte == b'"')))
}

/// Sets the high bit of exactly the bytes in this range of ASCII.
#[inline]
fn within(word: u64, first: u8, last: u8) -> u64 {
    let at_least = |byte: u8| (word & (ONES * 0x7f)) + ONES * u64::from(0x80 - byte);
    at_least(first) & !at_least(last + 1) & !word & (ONES * 0x80)
}

/// Sets the high bit of the first byte below `byte`, and perhaps of later ones.
#[inline]
fn below(word: u64, byte: u8) -> u64 {
    word.wrapping_sub(ONES * u64::from(byte)) & !word & (ONES * 0x80)
}

#[inline]
fn equal(word: u64, byte: u8) -> u64 {
    below(word ^ (ONES * u64::from(byte)), 1)
}

/// Appends characters with their canonical escapes, without quotes.
pub(super) fn escape(mut text: &[u8], out: &mut Vec<u8>) {
    loop {
        let (plain, rest) = text.split_at(plain_len(text));
        out.extend_from_slice(plain);
        let Some((byte, rest)) = rest.split_first() else { return };
        match SHORT_ESCAPES.iter().find(|(it, _)| it == byte) {
            Some((_, letter)) => out.extend([b'\\', *letter]),
            None => out.extend(format!("\\u{byte:04x}").as_bytes()),
        }
        text = rest;
    }
}

/// Appends a canonical string.
pub(super) fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    escape(text, out);
    out.push(b'"');
}

/// The characters of a canonical string.
pub(super) async fn unquote<'a>(
    string: &'a [u8],
    meter: &mut Meter,
) -> Result<Cow<'a, [u8]>, TooMuchWork> {
    let text = &string[1..string.len() - 1];
    let (mut out, mut copied, mut at) = (Vec::new(), 0, 0);
    while at < text.len() {
        let len = plain_len(&text[at..text.len().min(at + PACKED_STEP_BYTES)]);
        meter.advance(len).await?;
        at += len;
        let (byte, escape_len) = match text[at..] {
            [b'\\', b'u', _, _, high, low, ..] => {
                let digit = |digit| char::from(digit).to_digit(16).expect("a stored escape") as u8;
                (16 * digit(high) + digit(low), 6)
            }
            [b'\\', letter, ..] => {
                (SHORT_ESCAPES.iter().find(|it| it.1 == letter).expect("a stored escape").0, 2)
            }
            _ => continue,
        };
        meter.copy(&text[copied..at], &mut out).await;
        out.push(byte);
        at += escape_len;
        copied = at;
    }
    if copied == 0 {
        return Ok(text.into());
    }
    meter.copy(&text[copied..], &mut out).await;
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_end_at_every_special_byte_and_at_no_other() {
        for byte in 0..=u8::MAX {
            for at in 0..19 {
                let mut text = [b'a'; 19];
                text[at] = byte;
                let len_if = |ends| if ends { at } else { text.len() };
                assert_eq!(plain_len(&text), len_if(byte < b' ' || b"\"\\".contains(&byte)));
                for quote in (0..19).filter(|quote| *quote != at) {
                    let (mut text, len) = (text, len_if(b"[\\]{|}".contains(&byte)));
                    text[quote] = b'"';
                    assert_eq!(flat_len(&text), (len, (quote < len) != (byte == b'"')));
                }
            }
        }
    }
}
