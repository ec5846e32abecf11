//! The fields of an entry, as the value of its row.
//!
//! ```text
//! plain    length │ field │ length │ value │ …
//! shared   0x80 + schema │ 0 │ value │ …           no length begins like this
//! value    0 to 127                                this integer
//!          127 + n │ n bytes, up to 8              an integer, little-endian
//!          136 + n │ n bytes, up to 118            a string
//!          255 │ length 4 │ bytes                  a longer one
//! ```
//!
//! A *schema* is a list of field names, in a row of its own. Schemas are numbered in the order of their first use,
//! and last as long as their stream. An entry is plain if it would need one too many, or while a node of the cluster
//! cannot read the other form.

use std::borrow::Cow;

use smallvec::SmallVec;
use velodrome_collections::{Edits, Row, Rows, encode_strings};
use velodrome_protocol::resp::parse_i64;

use super::META;
use crate::dump::compact::int_le;

const SCHEMAS_MAX: usize = 32;
const SCHEMA_BYTES_MAX: usize = 2 << 10;
/// The limit on the average name in a schema. It bounds how much longer than a stream its replies can be.
const NAME_BYTES_MAX: usize = 32;
const SHARED: u8 = 0x80;
const INTEGER: u8 = 127;
const STRING: u8 = 136;
const LONG_STRING: u8 = 255;

/// The schemas of a stream, each as encoded strings.
#[derive(Debug, Default)]
pub struct Schemas<'a>(SmallVec<Cow<'a, [u8]>, 2>);

/// A field name or a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Word<'a> {
    Text(&'a [u8]),
    Integer(i64),
}

impl<'a> Schemas<'a> {
    /// Reads them from the rows of a stream, from the first on.
    pub fn of(rows: impl Iterator<Item = Row<'a>>) -> Self {
        let schemas = rows.skip(1).take_while(|row| row.name.first() == Some(&META));
        Self(schemas.map(|row| row.value.into()).collect())
    }

    pub(crate) fn into_owned(self) -> Schemas<'static> {
        Schemas(self.0.into_iter().map(|it| it.into_owned().into()).collect())
    }

    pub(super) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// The number of the schema with these encoded names. A new one is added to `edits`.
    pub(super) fn find_or_add(&mut self, names: &[u8], edits: &mut Edits) -> Option<u8> {
        if let Some(number) = self.0.iter().position(|it| **it == *names) {
            return Some(number as u8);
        }
        let bytes_max = SCHEMA_BYTES_MAX.min(Rows::of_strings(names).count() * NAME_BYTES_MAX);
        let number = (self.0.len() < SCHEMAS_MAX && names.len() <= bytes_max)
            .then_some(self.0.len() as u8)?;
        edits.put(&Row::pair(&[META, number], names));
        self.0.push(names.to_vec().into());
        Some(number)
    }

    /// The encoded names of a shared entry, and its values.
    pub(super) fn split<'v>(
        &self,
        entry: &'v [u8],
    ) -> Option<(&[u8], impl Iterator<Item = Word<'v>> + use<'v>)> {
        let &[number @ SHARED..=u8::MAX, 0, ref values @ ..] = entry else { return None };
        let (names, mut values) = (self.0.get(usize::from(number - SHARED))?, values);
        // Replies need as many values as names, even of a damaged entry.
        Some((
            names,
            std::iter::repeat_with(move || Word::take(&mut values).unwrap_or(Word::Text(b""))),
        ))
    }

    /// How many names and values an entry has.
    pub(super) fn count(&self, entry: &[u8]) -> usize {
        self.split(entry).map_or_else(
            || Rows::of_strings(entry).count(),
            |it| 2 * Rows::of_strings(it.0).count(),
        )
    }

    /// Visits the alternating names and values of an entry.
    #[inline]
    pub fn for_each(&self, entry: &[u8], mut visit: impl FnMut(&[u8])) {
        let Some((names, values)) = self.split(entry) else {
            return Rows::of_strings(entry).for_each(|it| visit(it.name));
        };
        for (name, value) in Rows::of_strings(names).zip(values) {
            visit(name.name);
            value.with_text(&mut visit);
        }
    }
}

/// Encodes an entry with this schema and these values.
pub(super) fn shared<'a>(schema: u8, values: impl Iterator<Item = Word<'a>>, out: &mut Vec<u8>) {
    out.extend([SHARED + schema, 0]);
    values.for_each(|value| value.push(out));
}

/// Encodes an entry with these alternating names and values.
pub(super) fn plain<'a>(words: impl Iterator<Item = Word<'a>>) -> Vec<u8> {
    let texts: Vec<Cow<'_, [u8]>> = words.map(Word::into_text).collect();
    encode_strings(texts.iter().map(|text| &**text))
}

impl<'a> Word<'a> {
    pub(super) fn of(text: &'a [u8]) -> Self {
        let is_canonical = matches!(text, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
        is_canonical.then(|| parse_i64(text)).flatten().map_or(Self::Text(text), Self::Integer)
    }

    pub(crate) fn into_text(self) -> Cow<'a, [u8]> {
        match self {
            Self::Text(text) => text.into(),
            Self::Integer(number) => itoa::Buffer::new().format(number).as_bytes().to_vec().into(),
        }
    }

    #[inline]
    fn with_text(self, visit: impl FnOnce(&[u8])) {
        match self {
            Self::Text(text) => visit(text),
            Self::Integer(number) => visit(itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    fn push(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(small @ 0..=127) => out.push(small as u8),
            Self::Integer(number) => {
                let len = 8 - ((number ^ number >> 63).leading_zeros() - 1) / 8;
                out.push(INTEGER + len as u8);
                out.extend_from_slice(&number.to_le_bytes()[..len as usize]);
            }
            Self::Text(text) => {
                if text.len() < usize::from(LONG_STRING - STRING) {
                    out.push(STRING + text.len() as u8);
                } else {
                    out.push(LONG_STRING);
                    out.extend((text.len() as u32).to_le_bytes());
                }
                out.extend_from_slice(text);
            }
        }
    }

    #[inline]
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let len = match *bytes.split_off_first()? {
            small @ 0..=INTEGER => return Some(Self::Integer(small.into())),
            first @ ..STRING => {
                return Some(Self::Integer(int_le(
                    bytes.split_off(..usize::from(first - INTEGER))?,
                )));
            }
            LONG_STRING => int_le(bytes.split_off(..4)?) as u32 as usize,
            first => usize::from(first - STRING),
        };
        bytes.split_off(..len).map(Self::Text)
    }
}

#[cfg(test)]
mod tests {
    use velodrome_collections::Kind;

    use super::*;

    #[test]
    fn values_read_back_as_they_were_written() {
        let mut texts = ["", "0", "-0", "007", "+1", "1.5", " 1", "9223372036854775808"]
            .map(String::from)
            .to_vec();
        texts.extend([118, 119, 70_000].map(|len| "x".repeat(len)));
        let edges =
            (0..63).flat_map(|bit| [(1_i64 << bit) - 1, 1 << bit, -(1 << bit), -(1 << bit) - 1]);
        texts.extend(edges.chain([i64::MIN, i64::MAX]).map(|it| it.to_string()));
        let (mut schemas, names) =
            (Schemas::default(), encode_strings(texts.iter().map(|_| &b"f"[..])));
        let (schema, mut entry) =
            (schemas.find_or_add(&names, &mut Edits::new(Kind::Stream)), Vec::new());
        shared(schema.unwrap(), texts.iter().map(|it| Word::of(it.as_bytes())), &mut entry);
        let mut read = Vec::new();
        schemas.for_each(&entry, |text| read.push(String::from_utf8(text.to_vec()).unwrap()));
        assert_eq!(read, texts.iter().flat_map(|it| ["f", it]).collect::<Vec<_>>());
        assert_eq!(schemas.count(&entry), read.len());
    }
}
