//! Parses values in the RDB format, from files and DUMP payloads.

use std::borrow::Cow;

use velodrome_collections::{Edits, Kind, Row};
use velodrome_protocol::resp::{parse_f64, parse_i64};

use self::RestoreError::Corrupt;
use super::compact::{Element, Encoding, elements, int_le, lzf_decompress, uint_be};
use super::module::{MODULE, ModuleValue};
use crate::collections::streams::fields::{Schemas, Word};
use crate::collections::streams::stored::RdbStream;
use crate::limits::FIELD_EXPIRY_MS_MAX;
use crate::{Budget, Failure, OverBudget};

/// Three bytes of LZF expand to at most 264.
pub(super) const LZF_RATIO_MAX: usize = 88;
/// From this value on, the first byte of a string names an encoding instead of beginning a length.
const SPECIAL_STRING: u8 = 0xc0;

/// Why a value cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreError {
    /// The encoding is invalid.
    Corrupt,
    TooLarge(OverBudget),
    /// It is valid, but Velodrome cannot use it. This is the error reply.
    Unsupported(&'static str),
}

impl From<OverBudget> for RestoreError {
    fn from(over: OverBudget) -> Self {
        Self::TooLarge(over)
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            Corrupt => "ERR Bad data format".into(),
            RestoreError::TooLarge(over) => over.into(),
            RestoreError::Unsupported(text) => text.into(),
        }
    }
}

/// A sequence that has been delimited. Its items are parsed again on demand: collected, they could
/// take forty times the size of the payload.
pub(crate) type Items<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// Builds a collection's edits within a budget. Decompressed strings have a second budget of the
/// same size.
pub(crate) struct Restorer {
    pub(crate) edits: Edits,
    /// Those of a stream whose entries may share their field names.
    pub(crate) schemas: Option<Schemas<'static>>,
    edits_budget: Budget,
    strings_budget: Budget,
}

impl Restorer {
    pub(crate) fn string<'a>(&mut self, raw: RawString<'a>) -> Result<Element<'a>, RestoreError> {
        raw.read(&mut self.strings_budget)
    }

    /// Checks that `bytes` more fit in addition to the edits so far.
    pub(crate) fn check(&self, bytes: usize) -> Result<(), OverBudget> {
        self.edits_budget.check(self.edits.as_bytes().len().saturating_add(bytes))
    }

    pub(crate) fn put(&mut self, row: &Row<'_>) -> Result<(), OverBudget> {
        self.check(row.name.len() + row.value.len()).map(|()| self.edits.put(row))
    }

    fn insert(&mut self, position: u64, element: &[u8]) -> Result<(), OverBudget> {
        self.check(element.len()).map(|()| self.edits.insert(position, element))
    }

    fn put_expiring(
        &mut self,
        name: &[u8],
        value: &[u8],
        expires_at_ms: u64,
    ) -> Result<(), OverBudget> {
        self.put(&Row::with_expiry(name, value, expires_at_ms.min(FIELD_EXPIRY_MS_MAX)))
    }
}

/// A cursor over RDB bytes. Every method returns `None` past the end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

/// A string that has not been decoded or decompressed yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RawString<'a> {
    Plain(&'a [u8]),
    Number(i64),
    Compressed(&'a [u8], usize),
}

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    #[inline]
    pub(crate) fn number(&mut self) -> Option<u64> {
        Some(match self.take(1)?[0] {
            first @ 0..0x40 => first.into(),
            first @ 0x40..0x80 => u64::from(first & 0x3f) << 8 | u64::from(self.take(1)?[0]),
            0x80 => uint_be(self.take(4)?) as u64,
            0x81 => uint_be(self.take(8)?) as u64,
            _ => return None,
        })
    }

    /// A count of following items, each of which takes at least one byte.
    pub(crate) fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.number()?).ok()?;
        (count <= self.0.len()).then_some(count)
    }

    /// Reads a count, then that many items.
    pub(crate) fn read_counted<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Option<T> + 'a,
    ) -> Option<Items<'a, T>> {
        let count = self.count()?;
        let mut replay = *self;
        (0..count).try_for_each(|_| read(self).map(drop))?;
        Some(Box::new((0..count).map_while(move |_| read(&mut replay))))
    }

    #[inline]
    pub(crate) fn string(&mut self) -> Option<RawString<'a>> {
        if *self.0.first()? < SPECIAL_STRING {
            let len = self.count()?;
            return self.take(len).map(RawString::Plain);
        }
        Some(match self.take(1)?[0] - SPECIAL_STRING {
            width @ 0..=2 => RawString::Number(int_le(self.take(1 << width)?)),
            3 => {
                let (compressed, len) = (self.number()?, self.number()?);
                let compressed = self.take(usize::try_from(compressed).ok()?)?;
                RawString::Compressed(compressed, usize::try_from(len).ok()?)
            }
            _ => return None,
        })
    }

    /// A little-endian 64-bit integer.
    pub(crate) fn int_le(&mut self) -> Option<i64> {
        self.take(8).map(int_le)
    }

    /// A score in the text form of older versions.
    fn score(&mut self) -> Option<f64> {
        match usize::from(self.take(1)?[0]) {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            len => parse_f64(self.take(len)?),
        }
    }
}

impl<'a> RawString<'a> {
    /// Decodes the string. Decompression is charged to the budget.
    #[inline]
    pub(crate) fn read(self, budget: &mut Budget) -> Result<Element<'a>, RestoreError> {
        Ok(match self {
            Self::Plain(string) => Cow::Borrowed(string),
            Self::Number(number) => Word::Integer(number).into_text(),
            Self::Compressed(compressed, len) if len / LZF_RATIO_MAX > compressed.len() => {
                return Err(Corrupt);
            }
            Self::Compressed(compressed, len) => {
                budget.charge(len)?;
                Cow::Owned(lzf_decompress(compressed, len).ok_or(Corrupt)?)
            }
        })
    }
}

/// A value that has been delimited but not yet decoded.
pub(super) enum Object<'a> {
    String(RawString<'a>),
    Elements(Kind, Items<'a, (Encoding, RawString<'a>)>),
    Scored(Items<'a, (RawString<'a>, f64)>),
    Stream(Box<RdbStream<'a>>),
    /// Hash fields with their values and expiry times (0 for none).
    ExpiringHash(Items<'a, (RawString<'a>, RawString<'a>, u64)>),
    /// The same as a listpack.
    ExpiringHashListpack(RawString<'a>),
    Module(ModuleValue<'a>),
}

impl<'a> Object<'a> {
    /// Reads a value of this type.
    pub(super) fn parse(kind: u8, from: &mut Reader<'a>) -> Option<Self> {
        let single = |from: &mut Reader<'a>| Some((Encoding::Single, from.string()?));
        let compact = |from: &mut Reader<'a>, kind, encoding| {
            Some(Self::Elements(kind, Box::new([(encoding, from.string()?)].into_iter())))
        };
        match kind {
            0 => from.string().map(Self::String),
            1 => Some(Self::Elements(Kind::List, from.read_counted(single)?)),
            2 => Some(Self::Elements(Kind::Set, from.read_counted(single)?)),
            4 => {
                let pairs = from.read_counted(move |from| Some([single(from)?, single(from)?]))?;
                Some(Self::Elements(Kind::Hash, Box::new(pairs.flatten())))
            }
            3 | 5 => {
                let score = move |from: &mut Reader<'a>| match kind {
                    3 => from.score(),
                    _ => Some(f64::from_bits(from.int_le()? as u64)),
                };
                from.read_counted(move |from| Some((from.string()?, score(from)?)))
                    .map(Self::Scored)
            }
            MODULE => ModuleValue::parse(from).map(Self::Module),
            9 => compact(from, Kind::Hash, Encoding::Zipmap),
            10 => compact(from, Kind::List, Encoding::Ziplist),
            11 => compact(from, Kind::Set, Encoding::Intset),
            12 => compact(from, Kind::Sorted, Encoding::Ziplist),
            13 => compact(from, Kind::Hash, Encoding::Ziplist),
            14 => {
                let nodes = from.read_counted(|from| Some((Encoding::Ziplist, from.string()?)));
                Some(Self::Elements(Kind::List, nodes?))
            }
            16 => compact(from, Kind::Hash, Encoding::Listpack),
            17 => compact(from, Kind::Sorted, Encoding::Listpack),
            18 => {
                let nodes = from.read_counted(|from| {
                    let encoding =
                        if from.number()? == 1 { Encoding::Single } else { Encoding::Listpack };
                    Some((encoding, from.string()?))
                });
                Some(Self::Elements(Kind::List, nodes?))
            }
            20 => compact(from, Kind::Set, Encoding::Listpack),
            15 | 19 | 21 | 26 | 27 => {
                RdbStream::parse(kind, from).map(|it| Self::Stream(Box::new(it)))
            }
            // Valkey writes each expiry time after the value, with -1 for none.
            22 => {
                let field = |from: &mut Reader<'a>| {
                    Some((from.string()?, from.string()?, from.int_le()?.max(0) as u64))
                };
                from.read_counted(field).map(Self::ExpiringHash)
            }
            // Redis writes the earliest expiry time, and before each field its offset from that,
            // plus one.
            24 => {
                let first_ms = u64::try_from(from.int_le()?).unwrap_or(0);
                let field = move |from: &mut Reader<'a>| {
                    let expires_at_ms = match from.number()? {
                        0 => 0,
                        after => first_ms.saturating_add(after - 1),
                    };
                    Some((from.string()?, from.string()?, expires_at_ms))
                };
                from.read_counted(field).map(Self::ExpiringHash)
            }
            25 => {
                from.int_le()?;
                from.string().map(Self::ExpiringHashListpack)
            }
            _ => None,
        }
    }

    /// The collection type; `None` for any other value.
    pub(super) fn kind(&self) -> Option<Kind> {
        match self {
            Self::String(_) | Self::Module(_) => None,
            Self::Elements(kind, _) => Some(*kind),
            Self::Scored(_) => Some(Kind::Sorted),
            Self::Stream(_) => Some(Kind::Stream),
            Self::ExpiringHash(_) | Self::ExpiringHashListpack(_) => Some(Kind::Hash),
        }
    }

    /// The edits that build the collection, without shared field names.
    pub(super) fn edits(self, budget: Budget) -> Result<Edits, RestoreError> {
        self.edits_after(0, None, budget)
    }

    /// The edits that append the rows to a collection of `position` rows.
    pub(super) fn edits_after(
        self,
        mut position: u64,
        schemas: Option<Schemas<'static>>,
        budget: Budget,
    ) -> Result<Edits, RestoreError> {
        let edits = Edits::new(self.kind().ok_or(Corrupt)?);
        let mut to = Restorer { edits, schemas, edits_budget: budget, strings_budget: budget };
        match self {
            Self::String(_) | Self::Module(_) => return Err(Corrupt),
            Self::ExpiringHash(fields) => {
                for (name, value, expires_at_ms) in fields {
                    let (name, value) = (to.string(name)?, to.string(value)?);
                    to.put_expiring(&name, &value, expires_at_ms)?;
                }
            }
            Self::ExpiringHashListpack(string) => {
                let string = to.string(string)?;
                let mut strings = elements(Encoding::Listpack, &string);
                while let Some(name) = strings.next() {
                    let mut next = || strings.next().flatten().ok_or(Corrupt);
                    let (name, value) = (name.ok_or(Corrupt)?, next()?);
                    let expires_at_ms = parse_i64(&next()?).ok_or(Corrupt)?;
                    to.put_expiring(&name, &value, u64::try_from(expires_at_ms).unwrap_or(0))?;
                }
            }
            Self::Stream(stream) => stream.restore(&mut to)?,
            Self::Scored(members) => {
                for (name, score) in members {
                    let name = to.string(name)?;
                    to.put(&scored(&name, Some(score))?)?;
                }
            }
            Self::Elements(kind, strings) => {
                let (mut name, mut has_name) = (Vec::new(), false);
                let mut add = |to: &mut Restorer, element: &[u8]| {
                    match (kind, std::mem::take(&mut has_name)) {
                        (Kind::List, _) => to.insert(position, element)?,
                        (Kind::Set, _) => to.put(&Row::named(element))?,
                        (_, false) => {
                            element.clone_into(&mut name);
                            has_name = true;
                        }
                        (Kind::Sorted, true) => to.put(&scored(&name, parse_f64(element))?)?,
                        (_, true) => to.put(&Row::pair(&name, element))?,
                    }
                    position += 1;
                    Ok::<_, RestoreError>(())
                };
                for (encoding, string) in strings {
                    let string = to.string(string)?;
                    match encoding {
                        Encoding::Single => add(&mut to, &string)?,
                        _ => elements(encoding, &string)
                            .try_for_each(|it| add(&mut to, &it.ok_or(Corrupt)?))?,
                    }
                }
                if has_name {
                    return Err(Corrupt);
                }
            }
        }
        Ok(to.edits)
    }
}

/// A member of a sorted set. As with ZADD, -0 becomes 0.
fn scored(name: &[u8], score: Option<f64>) -> Result<Row<'_>, RestoreError> {
    let score = score.filter(|score| !score.is_nan()).ok_or(Corrupt)?;
    Ok(Row::scored(name, score + 0.0))
}
