//! Parses values in the RDB format, from files and DUMP payloads.

use std::borrow::Cow;

use velodrome_collections::{Edits, Kind, Row};
use velodrome_protocol::resp::{parse_f64, parse_i64};

use self::Invalid::Damaged;
use super::packed::{Form, Text, big, elements, lengthened, little};
use crate::collections::streams::stored::Stored;
use crate::limits::FIELD_DEADLINE_MS_MAX;
use crate::{Budget, OverBudget};

/// Three bytes of LZF expand to at most 264.
const LZF_RATIO_MAX: usize = 88;

/// Why a value cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    /// The encoding is invalid.
    Damaged,
    TooLarge(OverBudget),
}

impl From<OverBudget> for Invalid {
    fn from(over: OverBudget) -> Self {
        Self::TooLarge(over)
    }
}

/// A sequence that has been delimited. Its items are parsed again on demand: collected, they could
/// take forty times the size of the payload.
pub(crate) type Items<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// Builds a collection's edits within a budget. Decompressed strings have a second budget of the
/// same size.
pub(crate) struct Restoring {
    pub(crate) edits: Edits,
    for_edits: Budget,
    for_texts: Budget,
}

impl Restoring {
    fn new(kind: Kind, budget: Budget) -> Self {
        Self { edits: Edits::new(kind), for_edits: budget, for_texts: budget }
    }

    pub(crate) fn text<'a>(&mut self, raw: Raw<'a>) -> Result<Text<'a>, Invalid> {
        raw.read(&mut self.for_texts)
    }

    /// Checks that `bytes` more fit in addition to the edits so far.
    pub(crate) fn check(&self, bytes: usize) -> Result<(), OverBudget> {
        self.for_edits.check(self.edits.as_bytes().len().saturating_add(bytes))
    }

    pub(crate) fn put(&mut self, row: &Row<'_>) -> Result<(), OverBudget> {
        self.check(row.name.len() + row.value.len()).map(|()| self.edits.put(row))
    }

    fn insert(&mut self, place: u64, element: &[u8]) -> Result<(), OverBudget> {
        self.check(element.len()).map(|()| self.edits.insert(place, element))
    }

    fn put_dated(&mut self, name: &[u8], value: &[u8], deadline_ms: u64) -> Result<(), OverBudget> {
        self.put(&Row::dated(name, value, deadline_ms.min(FIELD_DEADLINE_MS_MAX)))
    }
}

/// A cursor over RDB bytes. Every method returns `None` past the end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

/// A string that has not been decoded or decompressed yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Raw<'a> {
    Plain(&'a [u8]),
    Number(i64),
    Shortened(&'a [u8], usize),
}

/// A length, or a special string encoding.
enum Length {
    Is(u64),
    Special(u8),
}

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn head(&mut self) -> Option<Length> {
        let first = self.take(1)?[0];
        Some(match first >> 6 {
            0 => Length::Is(first.into()),
            1 => Length::Is(u64::from(first & 0x3f) << 8 | u64::from(self.take(1)?[0])),
            2 if first == 0x80 => Length::Is(big(self.take(4)?) as u64),
            2 if first == 0x81 => Length::Is(big(self.take(8)?) as u64),
            3 => Length::Special(first & 0x3f),
            _ => return None,
        })
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        if let Length::Is(number) = self.head()? { Some(number) } else { None }
    }

    /// A count of following items, each of which takes at least one byte.
    pub(crate) fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.number()?).ok()?;
        (count <= self.0.len()).then_some(count)
    }

    /// Reads a count, then that many items.
    pub(crate) fn all<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Option<T> + 'a,
    ) -> Option<Items<'a, T>> {
        let count = self.count()?;
        self.so_many(count, read)
    }

    fn so_many<T>(
        &mut self,
        count: usize,
        read: impl Fn(&mut Self) -> Option<T> + 'a,
    ) -> Option<Items<'a, T>> {
        let mut again = *self;
        (0..count).try_for_each(|_| read(self).map(drop))?;
        Some(Box::new((0..count).map_while(move |_| read(&mut again))))
    }

    pub(crate) fn text(&mut self) -> Option<Raw<'a>> {
        Some(match self.head()? {
            Length::Is(len) => Raw::Plain(self.take(usize::try_from(len).ok()?)?),
            Length::Special(width @ 0..=2) => Raw::Number(little(self.take(1 << width)?)),
            Length::Special(3) => {
                let (short, len) = (self.number()?, self.number()?);
                let short = self.take(usize::try_from(short).ok()?)?;
                Raw::Shortened(short, usize::try_from(len).ok()?)
            }
            Length::Special(_) => return None,
        })
    }

    /// A little-endian 64-bit integer.
    pub(crate) fn little(&mut self) -> Option<i64> {
        self.take(8).map(little)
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

impl<'a> Raw<'a> {
    /// Decodes the string. Decompression is charged to the budget.
    pub(crate) fn read(self, budget: &mut Budget) -> Result<Text<'a>, Invalid> {
        Ok(match self {
            Self::Plain(text) => Cow::Borrowed(text),
            Self::Number(number) => Cow::Owned(number.to_string().into_bytes()),
            Self::Shortened(short, len) if len / LZF_RATIO_MAX > short.len() => {
                return Err(Damaged);
            }
            Self::Shortened(short, len) => {
                budget.charge(len)?;
                Cow::Owned(lengthened(short, len).ok_or(Damaged)?)
            }
        })
    }
}

/// A value that has been delimited but not yet decoded.
pub(super) enum Object<'a> {
    Text(Raw<'a>),
    Elements(Kind, Items<'a, (Form, Raw<'a>)>),
    Scored(Items<'a, (Raw<'a>, f64)>),
    Stream(Box<Stored<'a>>),
    /// Hash fields with their values and expiry times (0 for none).
    Dated(Items<'a, (Raw<'a>, Raw<'a>, u64)>),
    /// The same as a listpack.
    DatedPack(Raw<'a>),
}

impl<'a> Object<'a> {
    /// Reads a value of this type.
    pub(super) fn find(kind: u8, from: &mut Reader<'a>) -> Option<Self> {
        let single = |from: &mut Reader<'a>, kind, width: usize| {
            let count = from.count()?.checked_mul(width)?;
            let elements = from.so_many(count, |from| Some((Form::Single, from.text()?)));
            Some(Self::Elements(kind, elements?))
        };
        let packed = |from: &mut Reader<'a>, kind, form| {
            Some(Self::Elements(kind, Box::new([(form, from.text()?)].into_iter())))
        };
        match kind {
            0 => from.text().map(Self::Text),
            1 => single(from, Kind::List, 1),
            2 => single(from, Kind::Set, 1),
            4 => single(from, Kind::Hash, 2),
            3 | 5 => {
                let score = move |from: &mut Reader<'a>| match kind {
                    3 => from.score(),
                    _ => Some(f64::from_bits(from.little()? as u64)),
                };
                from.all(move |from| Some((from.text()?, score(from)?))).map(Self::Scored)
            }
            9 => packed(from, Kind::Hash, Form::Zipmap),
            10 => packed(from, Kind::List, Form::Ziplist),
            11 => packed(from, Kind::Set, Form::Intset),
            12 => packed(from, Kind::Sorted, Form::Ziplist),
            13 => packed(from, Kind::Hash, Form::Ziplist),
            14 => {
                let nodes = from.all(|from| Some((Form::Ziplist, from.text()?)));
                Some(Self::Elements(Kind::List, nodes?))
            }
            16 => packed(from, Kind::Hash, Form::Listpack),
            17 => packed(from, Kind::Sorted, Form::Listpack),
            18 => {
                let nodes = from.all(|from| {
                    let form = if from.number()? == 1 { Form::Single } else { Form::Listpack };
                    Some((form, from.text()?))
                });
                Some(Self::Elements(Kind::List, nodes?))
            }
            20 => packed(from, Kind::Set, Form::Listpack),
            15 | 19 | 21 | 26 => Stored::find(kind, from).map(|it| Self::Stream(Box::new(it))),
            // Valkey writes each expiry time after the value, with -1 for none.
            22 => {
                let field = |from: &mut Reader<'a>| {
                    Some((from.text()?, from.text()?, u64::try_from(from.little()?).unwrap_or(0)))
                };
                from.all(field).map(Self::Dated)
            }
            // Redis writes the earliest expiry time, and before each field its offset from that,
            // plus one.
            24 => {
                let first_ms = u64::try_from(from.little()?).unwrap_or(0);
                let field = move |from: &mut Reader<'a>| {
                    let deadline_ms = match from.number()? {
                        0 => 0,
                        after => first_ms.saturating_add(after - 1),
                    };
                    Some((from.text()?, from.text()?, deadline_ms))
                };
                from.all(field).map(Self::Dated)
            }
            25 => {
                from.little()?;
                from.text().map(Self::DatedPack)
            }
            _ => None,
        }
    }

    /// The collection type; `None` for a string.
    pub(super) fn kind(&self) -> Option<Kind> {
        match self {
            Self::Text(_) => None,
            Self::Elements(kind, _) => Some(*kind),
            Self::Scored(_) => Some(Kind::Sorted),
            Self::Stream(_) => Some(Kind::Stream),
            Self::Dated(_) | Self::DatedPack(_) => Some(Kind::Hash),
        }
    }

    /// Whether fields of a hash may expire.
    pub(super) fn is_dated(&self) -> bool {
        matches!(self, Self::Dated(_) | Self::DatedPack(_))
    }

    /// The edits that append the rows to a collection of `position` rows.
    pub(super) fn edits(self, mut place: u64, budget: Budget) -> Result<Edits, Invalid> {
        let mut to = Restoring::new(self.kind().ok_or(Damaged)?, budget);
        match self {
            Self::Text(_) => return Err(Damaged),
            Self::Dated(fields) => {
                for (name, value, deadline_ms) in fields {
                    let (name, value) = (to.text(name)?, to.text(value)?);
                    to.put_dated(&name, &value, deadline_ms)?;
                }
            }
            Self::DatedPack(text) => {
                let text = to.text(text)?;
                let mut texts = elements(Form::Listpack, &text);
                while let Some(name) = texts.next() {
                    let mut next = || texts.next().flatten().ok_or(Damaged);
                    let (name, value) = (name.ok_or(Damaged)?, next()?);
                    let deadline_ms = parse_i64(&next()?).ok_or(Damaged)?;
                    to.put_dated(&name, &value, u64::try_from(deadline_ms).unwrap_or(0))?;
                }
            }
            Self::Stream(stream) => stream.restore(&mut to)?,
            Self::Scored(members) => {
                for (name, score) in members {
                    let name = to.text(name)?;
                    to.put(&scored(&name, Some(score))?)?;
                }
            }
            Self::Elements(kind, texts) => {
                let mut before: Option<Vec<u8>> = None;
                for (form, text) in texts {
                    let text = to.text(text)?;
                    for element in elements(form, &text) {
                        let element = element.ok_or(Damaged)?;
                        match (kind, before.take()) {
                            (Kind::List, _) => to.insert(place, &element)?,
                            (Kind::Set, _) => to.put(&Row::named(&element))?,
                            (_, None) => before = Some(element.into_owned()),
                            (Kind::Sorted, Some(name)) => {
                                to.put(&scored(&name, parse_f64(&element))?)?;
                            }
                            (_, Some(name)) => to.put(&Row::pair(&name, &element))?,
                        }
                        place += 1;
                    }
                }
                if before.is_some() {
                    return Err(Damaged);
                }
            }
        }
        Ok(to.edits)
    }
}

/// A member of a sorted set. As with ZADD, -0 becomes 0.
fn scored(name: &[u8], score: Option<f64>) -> Result<Row<'_>, Invalid> {
    let score = score.filter(|score| !score.is_nan()).ok_or(Damaged)?;
    Ok(Row::scored(name, score + 0.0))
}
