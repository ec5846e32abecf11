//! Values as Redis writes them into its files and into the replies of DUMP.

use std::borrow::Cow;

use velodrome_collections::{Edits, Kind, Row};
use velodrome_protocol::resp::{parse_f64, parse_i64};

use self::Invalid::Damaged;
use super::packed::{Form, Text, big, elements, lengthened, little};
use crate::collections::streams::stored::Stored;
use crate::limits::FIELD_DEADLINE_MS_MAX;
use crate::{Budget, OverBudget};

/// Three bytes of LZF stand for at most 264.
const LZF_RATIO_MAX: usize = 88;

/// Why a value cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    /// It is not what it says it is.
    Damaged,
    TooLarge(OverBudget),
}

impl From<OverBudget> for Invalid {
    fn from(over: OverBudget) -> Self {
        Self::TooLarge(over)
    }
}

/// A sequence whose end has been found. Its items are parsed again when they are needed: collected, they may take forty
/// times the size of the payload.
pub(crate) type Items<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// Edits that make a collection, which may not outgrow a budget. Decompressed texts have another of the same size.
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

    /// Checks that so many more bytes fit beside the edits so far.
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

/// Reads bytes one after the other. Every method returns `None` behind the end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

/// A text that was not lengthened yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Raw<'a> {
    Plain(&'a [u8]),
    Number(i64),
    Shortened(&'a [u8], usize),
}

/// A length, or how a text is written.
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

    /// How many of something follow, each of which has a byte at least.
    pub(crate) fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.number()?).ok()?;
        (count <= self.0.len()).then_some(count)
    }

    /// Their number, and then as many things.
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

    /// A number of eight bytes, of which the lowest comes first.
    pub(crate) fn little(&mut self) -> Option<i64> {
        self.take(8).map(little)
    }

    /// A score as older versions wrote it.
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
    /// The text itself. A compressed one is charged.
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

/// A value whose end has been found.
pub(super) enum Object<'a> {
    Text(Raw<'a>),
    Elements(Kind, Items<'a, (Form, Raw<'a>)>),
    Scored(Items<'a, (Raw<'a>, f64)>),
    Stream(Box<Stored<'a>>),
    /// Fields of a hash with their values and deadlines, or 0.
    Dated(Items<'a, (Raw<'a>, Raw<'a>, u64)>),
    /// The same in a "listpack".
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
            // Valkey writes the deadlines behind the values, with -1 for none.
            22 => {
                let field = |from: &mut Reader<'a>| {
                    Some((from.text()?, from.text()?, u64::try_from(from.little()?).unwrap_or(0)))
                };
                from.all(field).map(Self::Dated)
            }
            // Redis writes the first deadline, and before each field by how much more than that its own is, plus one.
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

    /// What the collection is; `None` if it is none.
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

    /// What adds the rows to a collection that has `place` of them.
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

/// A member of a sorted set. As with ZADD, there is only one zero.
fn scored(name: &[u8], score: Option<f64>) -> Result<Row<'_>, Invalid> {
    let score = score.filter(|score| !score.is_nan()).ok_or(Damaged)?;
    Ok(Row::scored(name, score + 0.0))
}
