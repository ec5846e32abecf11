//! Redis's compact encodings of small collections, and LZF decompression.

use std::borrow::Cow;

use crate::collections::streams::fields::Word;

pub(crate) const LISTPACK_HEADER_LEN: usize = 6;

/// An element of a compact encoding. Integers are converted to strings.
pub(crate) type Element<'a> = Cow<'a, [u8]>;

fn number<'a>(number: i64) -> Element<'a> {
    Word::Integer(number).into_text()
}

/// Decodes a signed little-endian integer.
#[inline]
pub(crate) fn int_le(bytes: &[u8]) -> i64 {
    let is_negative = bytes.last().is_some_and(|highest| *highest >= 0x80);
    bytes.iter().rev().fold(-i64::from(is_negative), |sum, byte| sum << 8 | i64::from(*byte))
}

/// Decodes a big-endian length.
pub(super) fn uint_be(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

/// How elements are encoded in a string.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    /// The string is a single element.
    Single,
    Listpack,
    /// Used by Redis before version 7.
    Ziplist,
    Intset,
    /// Fields and values, as Redis wrote them before version 2.6.
    Zipmap,
}

/// An element and the remaining bytes, or `Some(None)` at the end. `None` if the bytes are corrupt.
type Next<'a> = Option<Option<(Element<'a>, &'a [u8])>>;

/// The elements of an encoded string. They are not collected, because each may take sixteen times
/// its encoded size. On corruption the last item is `None`.
pub(crate) fn elements(
    encoding: Encoding,
    bytes: &[u8],
) -> impl Iterator<Item = Option<Element<'_>>> {
    let header_len = match encoding {
        Encoding::Single => 0,
        Encoding::Zipmap => 1,
        Encoding::Listpack => LISTPACK_HEADER_LEN,
        Encoding::Intset => 8,
        Encoding::Ziplist => 10,
    };
    let (mut rest, mut is_done) = (bytes.get(header_len..), false);
    (0_usize..).map_while(move |index| {
        if is_done {
            return None;
        }
        let next = rest.and_then(|rest| match encoding {
            Encoding::Single => Some((index == 0).then_some((Cow::Borrowed(rest), rest))),
            Encoding::Listpack => {
                next_word(rest).map(|it| it.map(|(word, rest)| (word.into_text(), rest)))
            }
            Encoding::Ziplist => next_of_ziplist(rest),
            Encoding::Intset => next_of_intset(rest, int_le(&bytes[..4])),
            Encoding::Zipmap => next_of_zipmap(rest, index % 2 == 1),
        });
        let Some(next) = next else {
            is_done = true;
            return Some(None);
        };
        let (element, after) = next?;
        rest = Some(after);
        Some(Some(element))
    })
}

/// Like [`Next`], for a listpack.
#[inline]
pub(crate) fn next_word(rest: &[u8]) -> Option<Option<(Word<'_>, &[u8])>> {
    if *rest.first()? == 0xff {
        return Some(None);
    }
    let (element, len) = listpack_entry(rest)?;
    let rest = rest.get(len + padding(len, rest) + shortest_back_len(len)..)?;
    Some(Some((element, rest)))
}

/// The first element, and the length of its entry without the back length.
#[inline]
fn listpack_entry(rest: &[u8]) -> Option<(Word<'_>, usize)> {
    let first = *rest.first()?;
    let string =
        |head: usize, len: usize| Some((Word::Text(rest.get(head..)?.get(..len)?), head + len));
    let integer = |len: usize| Some((Word::Integer(int_le(rest.get(1..=len)?)), 1 + len));
    Some(match first {
        0..=0x7f => (Word::Integer(first.into()), 1),
        0x80..=0xbf => string(1, usize::from(first & 0x3f))?,
        0xc0..=0xdf => {
            let bits = uint_be(rest.get(..2)?) as i64 & 0x1fff;
            (Word::Integer(if bits < 1 << 12 { bits } else { bits - (1 << 13) }), 2)
        }
        0xe0..=0xef => string(2, uint_be(rest.get(..2)?) & 0xfff)?,
        0xf0 => string(5, int_le(rest.get(1..5)?) as u32 as usize)?,
        0xf1..=0xf3 => integer(usize::from(first - 0xef))?,
        0xf4 => integer(8)?,
        _ => return None,
    })
}

/// The size of a listpack entry's trailing length field, which has seven bits a byte.
pub(super) fn shortest_back_len(len: usize) -> usize {
    (usize::BITS - len.leading_zeros()).div_ceil(7) as usize
}

/// Whether releases before Redis 8.8 and Valkey 9.1 begin this back length with a zero byte. No
/// release of either reads both forms: it crashes on the other one.
pub(super) fn is_padded(len: usize) -> bool {
    [14, 21, 28].into_iter().any(|bits| len == (1 << bits) - 1)
}

/// The number of zero bytes before the back length of the first entry, which has `len` bytes.
fn padding(len: usize, entries: &[u8]) -> usize {
    usize::from(is_padded(len) && entries.get(len) == Some(&0))
}

/// The listpack as Redis 8.8 and Valkey 9.1 write it. `None` if it is corrupt.
pub(super) fn without_padding(listpack: &[u8]) -> Option<Vec<u8>> {
    let (header, mut rest) = listpack.split_at_checked(6)?;
    let mut out = header.to_vec();
    while *rest.first()? != 0xff {
        let (_, len) = listpack_entry(rest)?;
        let after = rest.get(len + padding(len, rest)..)?;
        let (back_len, after) = after.split_at_checked(shortest_back_len(len))?;
        out.extend_from_slice(&rest[..len]);
        // The highest bit of a byte says that another one precedes it.
        out.push(back_len[0] & 0x7f);
        out.extend_from_slice(&back_len[1..]);
        rest = after;
    }
    out.push(0xff);
    let total = u32::try_from(out.len()).ok()?;
    out[..4].copy_from_slice(&total.to_le_bytes());
    Some(out)
}

fn next_of_ziplist(rest: &[u8]) -> Next<'_> {
    // Each entry begins with the length of the one before.
    let rest = match *rest.first()? {
        0xff => return Some(None),
        0xfe => rest.get(5..)?,
        _ => rest.get(1..)?,
    };
    let first = *rest.first()?;
    let string =
        |head: usize, len: usize| Some((Cow::Borrowed(rest.get(head..)?.get(..len)?), head + len));
    let integer = |len: usize| Some((number(int_le(rest.get(1..=len)?)), 1 + len));
    let (element, len) = match first {
        0..=0x3f => string(1, usize::from(first))?,
        0x40..=0x7f => string(2, uint_be(rest.get(..2)?) & 0x3fff)?,
        0x80..=0xbf => string(5, uint_be(rest.get(1..5)?))?,
        0xc0 => integer(2)?,
        0xd0 => integer(4)?,
        0xe0 => integer(8)?,
        0xf0 => integer(3)?,
        0xfe => integer(1)?,
        0xf1..=0xfd => (number(i64::from(first & 0xf) - 1), 1),
        _ => return None,
    };
    Some(Some((element, rest.get(len..)?)))
}

fn next_of_intset(rest: &[u8], width: i64) -> Next<'_> {
    let width = Some(width as usize).filter(|width| [2, 4, 8].contains(width))?;
    Some(rest.split_at_checked(width).map(|(member, rest)| (number(int_le(member)), rest)))
}

fn next_of_zipmap(rest: &[u8], is_value: bool) -> Next<'_> {
    let (head, len) = match *rest.first()? {
        0xff => return Some(None),
        0xfe => (5, int_le(rest.get(1..5)?) as u32 as usize),
        len => (1, usize::from(len)),
    };
    // A value's length is followed by the number of free bytes after the value.
    let unused = if is_value { usize::from(*rest.get(head)?) } else { 0 };
    let (string, rest) = rest.get(head + usize::from(is_value)..)?.split_at_checked(len)?;
    Some(Some((Cow::Borrowed(string), rest.get(unused..)?)))
}

/// Decompresses LZF data to exactly `len` bytes.
pub(super) fn lzf_decompress(bytes: &[u8], len: usize) -> Option<Vec<u8>> {
    let (mut out, mut rest): (Vec<u8>, _) = (Vec::new(), bytes.iter());
    while let Some(control) = rest.next() {
        let control = usize::from(*control);
        if control < 32 {
            let (run, after) = rest.as_slice().split_at_checked(control + 1)?;
            out.extend_from_slice(run);
            rest = after.iter();
        } else {
            let mut count = control >> 5;
            if count == 7 {
                count += usize::from(*rest.next()?);
            }
            let back = (control & 31) << 8 | usize::from(*rest.next()?);
            let start = out.len().checked_sub(back + 1)?;
            // A back reference may overlap its own output.
            match start + count + 2 {
                end if end <= out.len() => out.extend_from_within(start..end),
                end => (start..end).for_each(|at| out.push(out[at])),
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}
