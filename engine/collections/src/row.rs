//! Rows: the encoded elements of a collection.
//!
//! ```text
//! list     length 1–10 │ element
//! set      length 1–10 │ member
//! hash     lengths of field and value 1–10 each │ field │ value
//!          0x80 0x00 │ expiry time 1–10 │ the same      if the field expires
//! stream   like a hash, with names chosen by the stream commands
//! sorted   score 8 │ length 1–10 │ member
//! scores   hash of a member 4 │ score 8
//! ```
//!
//! Lengths and expiry times are LEB128 varints, so no length begins with 0x80 0x00. The bytes may
//! come from another node, so arbitrary input must be safe: decoding stops at the first malformed
//! row.

use crate::collection::form_with;
use crate::intset::sorted_intset;

/// The type of a collection. The discriminant is its item's type tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Fields with values.
    Hash = 3,
    /// Elements by position.
    List = 4,
    /// Unique members.
    Set = 5,
    /// Members with scores, ordered by them.
    Sorted = 6,
    /// Names with values, ordered by the names.
    Stream = 7,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 5] = [Self::Hash, Self::List, Self::Set, Self::Sorted, Self::Stream];

    /// The kind of an item with this type tag.
    #[inline]
    #[must_use]
    pub fn of(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == tag)
    }

    /// Whether an item with this type tag is a collection.
    #[inline(always)]
    #[must_use]
    pub fn is_collection_tag(tag: u8) -> bool {
        tag.wrapping_sub(Self::Hash as u8) <= Self::Stream as u8 - Self::Hash as u8
    }

    /// Its type tag.
    #[must_use]
    pub fn tag(self) -> u8 {
        self as u8
    }
}

/// Marks a hash field that has a TTL.
const HAS_EXPIRY: [u8; 2] = [0x80, 0];
/// Enough for most entries of a stream.
const STRINGS_CAPACITY: usize = 256;
const VARINT_LEN_MAX: usize = 10;
/// Length of a row that has a hash and a score.
pub(crate) const SCORES_ROW_LEN: usize = 12;

/// How rows are encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    #[default]
    Named,
    Pairs,
    Scored,
    /// A row of the secondary index: the hash of a member with its score, or of a field with its
    /// expiry time.
    Scores,
}

impl From<Kind> for Layout {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::List | Kind::Set => Self::Named,
            Kind::Hash | Kind::Stream => Self::Pairs,
            Kind::Sorted => Self::Scored,
        }
    }
}

/// An element of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Row<'a> {
    /// The element, member or field.
    pub name: &'a [u8],
    /// The value of a hash's field.
    pub value: &'a [u8],
    /// The score in a sorted set. In a hash, the field's expiry time in Unix milliseconds, or 0 if
    /// it has none.
    pub score: f64,
}

impl<'a> Row<'a> {
    /// A row of a sorted set.
    #[must_use]
    pub fn scored(name: &'a [u8], score: f64) -> Self {
        Self { name, value: b"", score }
    }

    /// A row of a hash or a stream.
    #[must_use]
    pub fn pair(name: &'a [u8], value: &'a [u8]) -> Self {
        Self { name, value, score: 0.0 }
    }

    /// A hash field that expires at this time in Unix milliseconds; 0 means never.
    #[must_use]
    pub fn with_expiry(name: &'a [u8], value: &'a [u8], expires_at_ms: u64) -> Self {
        Self { name, value, score: expires_at_ms as f64 }
    }

    /// When this field of a hash expires; 0 if it does not.
    #[must_use]
    pub fn expires_at_ms(&self) -> u64 {
        self.score as u64
    }

    /// A row of a list or a set.
    #[must_use]
    pub fn named(name: &'a [u8]) -> Self {
        Self { name, ..Self::default() }
    }

    #[inline]
    pub(crate) fn push(&self, layout: Layout, out: &mut Vec<u8>) {
        out.reserve(self.name.len() + self.value.len() + SCORES_ROW_LEN);
        match layout {
            Layout::Named => push_varint(self.name.len() as u64, out),
            Layout::Pairs => {
                if self.score > 0.0 {
                    out.extend_from_slice(ExpiryPrefix::new(self.expires_at_ms()).as_bytes());
                }
                push_varint(self.name.len() as u64, out);
                push_varint(self.value.len() as u64, out);
            }
            Layout::Scored => {
                out.extend_from_slice(&self.score.to_le_bytes());
                push_varint(self.name.len() as u64, out);
            }
            Layout::Scores => {}
        }
        out.extend_from_slice(self.name);
        match layout {
            Layout::Pairs => out.extend_from_slice(self.value),
            Layout::Scores => out.extend_from_slice(&self.score.to_le_bytes()),
            Layout::Named | Layout::Scored => {}
        }
    }

    /// Decodes the first row of `bytes`. Returns it with the remaining bytes.
    #[inline(always)]
    pub(crate) fn take(layout: Layout, bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        match layout {
            Layout::Named => {
                let (len, rest) = take_len(bytes)?;
                let (name, rest) = rest.split_at_checked(len)?;
                Some((Self::named(name), rest))
            }
            Layout::Pairs => {
                let (first, rest) = bytes.split_first()?;
                let (score, name_len, rest) = match *first {
                    short @ ..0x80 => (0.0, usize::from(short), rest),
                    _ => take_long_or_expiring(bytes)?,
                };
                let (value_len, rest) = take_len(rest)?;
                let (name, rest) = rest.split_at_checked(name_len)?;
                let (value, rest) = rest.split_at_checked(value_len)?;
                Some((Self { name, value, score }, rest))
            }
            Layout::Scored => {
                let (score, rest) = take_score(bytes)?;
                let (len, rest) = take_len(rest)?;
                let (name, rest) = rest.split_at_checked(len)?;
                Some((Self { name, value: b"", score }, rest))
            }
            Layout::Scores => {
                let (name, rest) = bytes.split_at_checked(4)?;
                let (score, rest) = take_score(rest)?;
                Some((Self { name, value: b"", score }, rest))
            }
        }
    }
}

/// A row with its encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedRow<'a> {
    pub(crate) row: Row<'a>,
    pub(crate) bytes: &'a [u8],
}

/// An entry of the secondary index.
pub(crate) struct IndexEntry([u8; SCORES_ROW_LEN]);

impl IndexEntry {
    pub(crate) fn new(hash: u32, score: f64) -> Self {
        let mut bytes = [0; SCORES_ROW_LEN];
        bytes[..4].copy_from_slice(&hash.to_le_bytes());
        bytes[4..].copy_from_slice(&score.to_le_bytes());
        Self(bytes)
    }

    pub(crate) fn encoded(&self) -> EncodedRow<'_> {
        let (row, _) = Row::take(Layout::Scores, &self.0).expect("no score is NaN");
        EncodedRow { row, bytes: &self.0 }
    }
}

/// The bytes with which the row of a field begins if it expires.
pub(crate) struct ExpiryPrefix {
    bytes: [u8; HAS_EXPIRY.len() + VARINT_LEN_MAX],
    len: usize,
}

impl ExpiryPrefix {
    /// It is empty for 0, which means never.
    #[inline]
    pub(crate) fn new(expires_at_ms: u64) -> Self {
        let mut prefix = Self { bytes: Default::default(), len: 0 };
        let mut push = |byte| {
            prefix.bytes[prefix.len] = byte;
            prefix.len += 1;
        };
        if expires_at_ms > 0 {
            HAS_EXPIRY.into_iter().for_each(&mut push);
            write_varint(expires_at_ms, push);
        }
        prefix
    }

    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The length of the [`ExpiryPrefix`] with which an encoded field begins.
#[inline]
pub(crate) fn expiry_prefix_len(bytes: &[u8]) -> usize {
    let rest = bytes.strip_prefix(&HAS_EXPIRY).and_then(take_time).map_or(bytes, |it| it.1);
    bytes.len() - rest.len()
}

/// Decodes a field's expiry time, or 0, and the length of its name. A separate function keeps the
/// common case of a short name without a TTL fast.
#[inline(never)]
fn take_long_or_expiring(bytes: &[u8]) -> Option<(f64, usize, &[u8])> {
    let (expires_at_ms, rest) = match bytes.strip_prefix(&HAS_EXPIRY) {
        Some(rest) => take_time(rest)?,
        None => (0, bytes),
    };
    // Without its prefix, such a row would decode differently.
    if rest.starts_with(&HAS_EXPIRY) {
        return None;
    }
    take_len(rest).map(|(len, rest)| (expires_at_ms as f64, len, rest))
}

/// [`take_varint`] for Unix milliseconds, which take six bytes until the year 2109.
#[inline(always)]
pub(crate) fn take_time(bytes: &[u8]) -> Option<(u64, &[u8])> {
    match bytes.first_chunk().map(|word| u64::from_le_bytes(*word)) {
        Some(word) if word & 0x8080_8080_8080 == 0x0080_8080_8080 => {
            Some(((0..6).map(|at| word >> at & 0x7f << (7 * at)).sum(), &bytes[6..]))
        }
        _ => take_varint(bytes),
    }
}

/// Whether two names are equal. Names of equal length usually differ at the end, so that is
/// compared first.
#[inline(always)]
pub(crate) fn names_equal(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match (one.last_chunk::<4>(), other.last_chunk()) {
            (Some(end), Some(other_end)) => end == other_end && one == other,
            _ => one.iter().eq(other),
        }
}

/// Decodes a score and returns it with the remaining bytes. Rejects NaN, so that scores are totally
/// ordered.
#[inline]
fn take_score(bytes: &[u8]) -> Option<(f64, &[u8])> {
    let (score, rest) = bytes.split_first_chunk()?;
    Some((f64::from_le_bytes(*score), rest)).filter(|(score, _)| !score.is_nan())
}

/// Appends a LEB128 varint.
#[inline]
pub fn push_varint(number: u64, out: &mut Vec<u8>) {
    write_varint(number, |byte| out.push(byte));
}

#[inline]
fn write_varint(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number as u8 | 0x80);
        number >>= 7;
    }
    push(number as u8);
}

/// Decodes a varint written by [`push_varint`].
#[inline(always)]
pub(crate) fn take_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0;
    for (at, byte) in bytes.iter().take(VARINT_LEN_MAX).enumerate() {
        number |= u64::from(byte & 0x7f).checked_shl(7 * at as u32)?;
        if *byte < 0x80 {
            return Some((number, &bytes[at + 1..]));
        }
    }
    None
}

#[inline(always)]
fn take_len(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match *bytes {
        [short @ ..0x80, ref rest @ ..] => Some((short.into(), rest)),
        [low, high @ ..0x80, ref rest @ ..] => {
            Some((usize::from(low & 0x7f) | usize::from(high) << 7, rest))
        }
        _ => take_long_len(bytes),
    }
}

#[cold]
#[inline(never)]
fn take_long_len(bytes: &[u8]) -> Option<(usize, &[u8])> {
    take_varint(bytes).map(|(len, rest)| (len as usize, rest))
}

/// The rows of a flat collection or a page.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rows<'a> {
    pub(crate) layout: Layout,
    pub(crate) rest: &'a [u8],
}

impl<'a> Rows<'a> {
    /// Iterates over the strings encoded by [`encode_strings`].
    #[must_use]
    pub fn of_strings(bytes: &'a [u8]) -> Self {
        Self { layout: Layout::Named, rest: bytes }
    }

    /// The rows of a flat collection, such as the value of an item.
    #[must_use]
    pub fn of(kind: Kind, flat: &'a [u8]) -> Self {
        Self { layout: kind.into(), rest: flat.get(1..).unwrap_or_default() }
    }

    /// Skips up to `count` rows, and returns how many there were.
    pub(crate) fn advance(&mut self, count: usize) -> usize {
        let mut left = count;
        self.advance_while(|_| left.checked_sub(1).map(|less| left = less).is_some())
    }

    /// Skips the leading rows that satisfy `is_skipped`, and returns how many there were. Each
    /// layout has a loop of its own.
    #[inline(always)]
    pub(crate) fn advance_while(&mut self, mut is_skipped: impl FnMut(&Row<'a>) -> bool) -> usize {
        match self.layout {
            Layout::Named => self.advance_as(Layout::Named, &mut is_skipped),
            Layout::Pairs => self.advance_as(Layout::Pairs, &mut is_skipped),
            Layout::Scored => self.advance_as(Layout::Scored, &mut is_skipped),
            Layout::Scores => self.advance_as(Layout::Scores, &mut is_skipped),
        }
    }

    #[inline(always)]
    fn advance_as(
        &mut self,
        layout: Layout,
        is_skipped: &mut impl FnMut(&Row<'a>) -> bool,
    ) -> usize {
        let (mut bytes, mut count) = (self.rest, 0);
        while let Some((row, rest)) = Row::take(layout, bytes)
            && is_skipped(&row)
        {
            (bytes, count) = (rest, count + 1);
        }
        self.rest = bytes;
        count
    }

    #[inline(always)]
    pub(crate) fn next_encoded(&mut self) -> Option<EncodedRow<'a>> {
        let before = self.rest;
        let row = self.next()?;
        Some(EncodedRow { row, bytes: &before[..before.len() - self.rest.len()] })
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = Row<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Row<'a>> {
        let (row, rest) = Row::take(self.layout, self.rest)?;
        self.rest = rest;
        Some(row)
    }
}

/// Encodes length-prefixed strings, such as the fields and values of a stream entry.
#[must_use]
pub fn encode_strings<'a>(strings: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(STRINGS_CAPACITY);
    strings.for_each(|text| Row::named(text).push(Layout::Named, &mut bytes));
    bytes
}

/// The flat form of a collection with these rows. They must be in the order that their kind
/// requires, with unique names unless it is a list.
#[must_use]
pub fn flat<'a>(kind: Kind, rows: impl Iterator<Item = Row<'a>>) -> Vec<u8> {
    let (mut bytes, mut form) = (vec![0], 0);
    for (row, count) in rows.zip(1..) {
        row.push(kind.into(), &mut bytes);
        form = form_with(kind, form, &row, count);
    }
    bytes[0] = form;
    sorted_intset(&bytes).unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUTS: [Layout; 4] = [Layout::Named, Layout::Pairs, Layout::Scored, Layout::Scores];

    #[test]
    fn rows_round_trip() {
        for layout in LAYOUTS {
            let mut bytes = Vec::new();
            let long = vec![b'x'; 20_000];
            let names: [&[u8]; 4] = [b"", b"four", &long[..127], &long];
            let names = names.map(|name| if layout == Layout::Scores { b"four" } else { name });
            let row = |name| Row {
                name,
                value: if layout == Layout::Pairs { name } else { b"" },
                score: match layout {
                    Layout::Scored | Layout::Scores => -1.5,
                    Layout::Pairs if name.len() == 4 => 1_800_000_000_000.0,
                    _ => 0.0,
                },
            };
            names.iter().for_each(|name| row(name).push(layout, &mut bytes));
            let read: Vec<_> = Rows { layout, rest: &bytes }.collect();
            assert_eq!(read, names.map(row));
            for len in 0..bytes.len().min(300) {
                assert!(Rows { layout, rest: &bytes[..len] }.count() < 4);
            }
        }
    }

    #[test]
    fn varints_have_up_to_64_bits() {
        for number in [0, 1, 127, 128, 1 << 35, u64::MAX] {
            let mut bytes = Vec::new();
            push_varint(number, &mut bytes);
            assert_eq!(take_varint(&bytes), Some((number, &b""[..])));
        }
        assert_eq!(take_varint(&[0xff; 12]), None);
    }
}
