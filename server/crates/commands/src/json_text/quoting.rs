//! Converts between text and JSON strings. Those that it writes have the fewest escapes: only `"`, `\` and
//! control characters have one.

use super::block::{BLOCK_BYTES, Block, Offsets, with_blocks};

/// The characters with a short escape, and its letter.
pub(crate) const SHORT_ESCAPES: [(u8, u8); 7] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
    (0x08, b'b'),
    (0x0c, b'f'),
];

pub(super) const ONES: u64 = u64::MAX / 0xff;
/// Most runs of plain bytes are too short to pay for a block, or for a call to `memcpy`.
pub(super) const SHORT_RUN_BYTES: usize = 32;

/// Appends UTF-8 text as a JSON string.
pub fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    escape(text, out);
    out.push(b'"');
}

/// The same without the quotes.
pub(crate) fn escape(text: &[u8], out: &mut Vec<u8>) {
    let first = plain_len(text);
    if first == text.len() {
        return out.extend_from_slice(text);
    }
    with_blocks(
        text,
        #[inline(always)]
        |mut blocks| {
            let mut copied = 0;
            for start in (first..text.len()).step_by(BLOCK_BYTES) {
                for at in Offsets::new(start, to_escape(&blocks.at(start))) {
                    copy_run(&text[copied..], at - copied, out);
                    escape_byte(text[at], out);
                    copied = at + 1;
                }
            }
            out.extend_from_slice(&text[copied..]);
        },
    );
}

/// Appends one byte of a text, with its escape if it needs one.
#[inline(always)]
pub(crate) fn escape_byte(byte: u8, out: &mut Vec<u8>) {
    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
    match SHORT_ESCAPES.iter().find(|(it, _)| *it == byte) {
        Some((_, letter)) => out.extend_from_slice(&[b'\\', *letter]),
        None if byte >= b' ' => out.push(byte),
        None => {
            out.extend_from_slice(br"\u00");
            out.extend_from_slice(&[digit(byte / 16), digit(byte % 16)]);
        }
    }
}

/// Appends the text that the contents of a valid string stand for, but reads only about `len_max` bytes.
/// Returns how many it has read.
pub fn unescape(contents: &[u8], len_max: usize, out: &mut Vec<u8>) -> usize {
    let limit = contents.len().min(len_max);
    with_blocks(
        contents,
        #[inline(always)]
        |mut blocks| {
            let mut read = 0;
            for start in (0..limit).step_by(BLOCK_BYTES) {
                for at in Offsets::new(start, blocks.at(start).equal(b'\\')) {
                    // It may be a part of the last escape.
                    if at >= read {
                        copy_run(&contents[read..], at - read, out);
                        read = at + unescape_one(&contents[at..], out).unwrap_or(1);
                    }
                }
            }
            out.extend_from_slice(&contents[read.min(limit)..limit]);
            read.max(limit)
        },
    )
}

/// Appends the character whose escape begins a text. Returns the length of that, unless it is invalid.
#[inline(always)]
fn unescape_one(text: &[u8], out: &mut Vec<u8>) -> Option<usize> {
    let letter = *text.get(1)?;
    if letter != b'u' {
        out.push(SHORT_ESCAPES.iter().find(|it| it.1 == letter).map_or(letter, |it| it.0));
        return Some(2);
    }
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| code_unit(&escape[2..]));
    let character = char::decode_utf16(units).next()?.ok()?;
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    Some(6 * character.len_utf16())
}

/// The value of the four hexadecimal digits at the start of a text.
#[inline]
pub(super) fn code_unit(text: &[u8]) -> Option<u16> {
    let value = |digit: &u8| char::from(*digit).to_digit(16);
    text.first_chunk::<4>()?.iter().try_fold(0, |unit, it| Some(16 * unit + value(it)? as u16))
}

/// Appends the first `len` bytes of a text.
#[inline(always)]
pub(super) fn copy_run(text: &[u8], len: usize, out: &mut Vec<u8>) {
    match text.first_chunk::<SHORT_RUN_BYTES>() {
        Some(more) if len <= SHORT_RUN_BYTES => {
            let end = out.len() + len;
            out.extend_from_slice(more);
            out.truncate(end);
        }
        _ => out.extend_from_slice(&text[..len]),
    }
}

/// How many bytes precede the first `"`, `\` or control character.
#[inline]
pub(crate) fn plain_len(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        if 8 * index == SHORT_RUN_BYTES {
            return long_plain_len(bytes);
        }
        let word = u64::from_le_bytes(*word);
        let ends = equal(word, b'"') | equal(word, b'\\') | below(word, b' ');
        if ends != 0 {
            return 8 * index + ends.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|it| !matches!(it, b'"' | b'\\' | 0..b' ')).count()
}

fn long_plain_len(bytes: &[u8]) -> usize {
    with_blocks(
        bytes,
        #[inline(always)]
        |mut blocks| {
            for start in (SHORT_RUN_BYTES..bytes.len()).step_by(BLOCK_BYTES) {
                if let Some(end) = Offsets::new(start, to_escape(&blocks.at(start))).next() {
                    return end;
                }
            }
            bytes.len()
        },
    )
}

#[inline(always)]
fn to_escape(block: &Block<'_>) -> u64 {
    block.equal(b'"') | block.equal(b'\\') | block.controls()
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
