//! The fields of one hash or JSON document.

use std::borrow::Cow;

use smallvec::SmallVec;
use velodrome_collections::{Kind, View};
use velodrome_commands::{Budget, ExecContext, Failure, JsonValue};
use velodrome_engine::{Item, LongValue};
use velodrome_protocol::resp::parse_f64;

use crate::limits::{
    CLAUSE_NS, LOOKUP_NS, MATCHES_FACTOR_MAX, NUMBER_BYTE_NS, NUMBER_BYTES_MAX,
    VALUES_PER_FIELD_MAX,
};
use crate::schema::{Field, FieldKind, Location};
use crate::work::Work;
use crate::{text, vector};

/// A document as it was when it was read.
#[derive(Clone, Debug)]
pub(crate) struct Document<'a> {
    value: Value<'a>,
    is_hash: bool,
    seed: u64,
    wall_ms: u64,
    pub(crate) budget: Budget,
}

#[derive(Clone, Debug)]
enum Value<'a> {
    Bytes(Cow<'a, [u8]>),
    /// A write to its key leaves it unchanged.
    Shared(LongValue),
}

/// A value does not have its field's type, or there are too many. That keeps the whole document out
/// of the index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mismatch;

/// The values of a field. Only a JSON document can have several.
pub(crate) type Values<T> = Result<SmallVec<T, 1>, Mismatch>;

impl<'a> Document<'a> {
    /// The item must be a hash or a JSON document.
    pub(crate) fn of(item: Item<'a>, seed: u64, ctx: &ExecContext) -> Self {
        let value = LongValue::of(item.value, 0)
            .map_or_else(|| Value::Bytes(item.value.as_bytes()), Value::Shared);
        let (wall_ms, budget) = (ctx.wall_ms(), ctx.result_limit.budget());
        Self { value, is_hash: item.tag == Kind::Hash.tag(), seed, wall_ms, budget }
    }

    /// A snapshot. A large value is shared with its key.
    pub(crate) fn into_owned(self) -> Document<'static> {
        let value = match self.value {
            Value::Bytes(bytes) => Value::Bytes(bytes.into_owned().into()),
            Value::Shared(shared) => Value::Shared(shared),
        };
        Document { value, ..self }
    }

    /// The length of all its fields.
    pub(crate) fn len(&self) -> usize {
        match &self.value {
            Value::Bytes(bytes) => bytes.len(),
            Value::Shared(shared) => shared.as_value().len(),
        }
    }

    /// The memory of a snapshot. The engine counts a shared value.
    pub(crate) fn copied_len(&self) -> usize {
        if let Value::Bytes(bytes) = &self.value { bytes.len() } else { 0 }
    }

    /// Its fields that have not expired, if it is a hash.
    pub(crate) fn hash(&self) -> Option<View<'_>> {
        let view = match &self.value {
            _ if !self.is_hash => return None,
            Value::Shared(LongValue::Collection(collection)) => collection.view(),
            _ => View::flat(Kind::Hash, self.seed, self.bytes()),
        };
        Some(view.at(self.wall_ms))
    }

    /// Whether it is a hash all of whose fields have expired, which counts as a missing key.
    pub(crate) fn is_empty(&self) -> bool {
        self.hash().is_some_and(|hash| hash.is_empty())
    }

    /// The first expiry time of a field, in Unix milliseconds. It may be in the past.
    pub(crate) fn changes_at_ms(&self) -> Option<u64> {
        self.hash()?.next_expiry_ms()
    }

    /// Its text, if it is no hash.
    pub(crate) fn json(&self) -> JsonValue<'_> {
        JsonValue::root(self.bytes())
    }

    /// The strings of a `TAG` or `TEXT` field.
    pub(crate) async fn strings(&self, field: &Field, work: &mut Work) -> Values<Cow<'_, [u8]>> {
        if self.is_hash {
            return Ok(self.get(&field.location, work).into_iter().map(Cow::from).collect());
        }
        let mut strings = SmallVec::new();
        for value in self.scalars(&field.location, work).await? {
            let is_boolean = matches!(value.text(), b"true" | b"false");
            strings.push(match is_boolean && matches!(field.kind, FieldKind::Tag { .. }) {
                true => value.text().into(),
                false => value.string(work.ns_mut()).await.ok_or(Mismatch)?,
            });
            work.spend(CLAUSE_NS).await;
        }
        Ok(strings)
    }

    /// The tags of a field, in lower case unless that is case-sensitive.
    pub(crate) async fn tags(&self, field: &Field, work: &mut Work) -> Values<Box<[u8]>> {
        let FieldKind::Tag { separator, is_case_sensitive } = field.kind else {
            return Err(Mismatch);
        };
        let (strings, mut tags) = (self.strings(field, work).await?, SmallVec::new());
        for string in strings.as_slice() {
            for part in text::tags(string, separator) {
                work.spend(LOOKUP_NS).await;
                if part.is_empty() {
                    continue;
                }
                if tags.len() == VALUES_PER_FIELD_MAX {
                    return Err(Mismatch);
                }
                let mut tag = Vec::new();
                text::append(part, !is_case_sensitive, &mut tag, work).await;
                tags.push(tag.into());
            }
        }
        Ok(tags)
    }

    pub(crate) async fn numbers(&self, field: &Field, work: &mut Work) -> Values<f64> {
        if self.is_hash {
            let value = self.get(&field.location, work).into_iter();
            return value.map(|value| parse_f64(value).ok_or(Mismatch)).collect();
        }
        let mut numbers = SmallVec::new();
        for value in self.scalars(&field.location, work).await? {
            numbers.push(parse_f64(value.text()).ok_or(Mismatch)?);
            work.spend(CLAUSE_NS + value.text().len() * NUMBER_BYTE_NS).await;
        }
        Ok(numbers)
    }

    /// The vectors of a field, each of which has this many finite components.
    pub(crate) async fn vectors(
        &self,
        field: &Field,
        dimensions: usize,
        work: &mut Work,
    ) -> Values<Vec<f32>> {
        if self.is_hash {
            let value = self.get(&field.location, work).into_iter();
            return value.map(|value| vector::decode(value, dimensions).ok_or(Mismatch)).collect();
        }
        let mut vectors = SmallVec::new();
        for value in self.matches(&field.location, work).await.or(Err(Mismatch))? {
            if is_present(value) {
                let vector = parse_vector(value.text(), dimensions);
                vectors
                    .push(vector.filter(|_| vectors.len() < VALUES_PER_FIELD_MAX).ok_or(Mismatch)?);
            }
            work.spend(CLAUSE_NS + value.text().len() * NUMBER_BYTE_NS).await;
        }
        Ok(vectors)
    }

    /// The value of a field of a hash.
    pub(crate) fn get(&self, location: &Location, work: &mut Work) -> Option<&[u8]> {
        work.add(LOOKUP_NS);
        Some(self.hash()?.get(&location.identifier)?.value)
    }

    /// What a path selects in a JSON document.
    pub(crate) async fn matches(
        &self,
        location: &Location,
        work: &mut Work,
    ) -> Result<Vec<JsonValue<'_>>, Failure> {
        let path = location.path.as_ref().expect("an index of JSON documents has paths");
        let matches = path.select(self.json(), self.budget, work.ns_mut()).await;
        work.spend(LOOKUP_NS).await;
        let matches = matches?;
        match matches.iter().map(|it| it.text().len()).sum::<usize>() / MATCHES_FACTOR_MAX {
            len if len <= self.len() => Ok(matches),
            _ => {
                Err("ERR a path repeats its document too many times: use fewer unions or '..'"
                    .into())
            }
        }
    }

    /// The values at a path. An array stands for its elements.
    async fn scalars(
        &self,
        location: &Location,
        work: &mut Work,
    ) -> Result<Vec<JsonValue<'_>>, Mismatch> {
        let mut scalars = Vec::new();
        for value in self.matches(location, work).await.or(Err(Mismatch))? {
            let add = |element| {
                if is_present(element) {
                    scalars.push(element);
                }
                scalars.len() <= VALUES_PER_FIELD_MAX
            };
            if !value.all_elements(add, work.ns_mut()).await {
                return Err(Mismatch);
            }
            work.spend(CLAUSE_NS).await;
        }
        Ok(scalars)
    }

    fn bytes(&self) -> &[u8] {
        match &self.value {
            Value::Bytes(bytes) => bytes,
            Value::Shared(LongValue::String(string)) => string,
            Value::Shared(LongValue::Collection(_)) => unreachable!("it is read as a hash"),
        }
    }
}

fn is_present(value: JsonValue<'_>) -> bool {
    value.text() != b"null"
}

/// The components in a JSON array; `None` unless it has this many, and all are finite.
fn parse_vector(text: &[u8], dimensions: usize) -> Option<Vec<f32>> {
    let numbers = text.strip_prefix(b"[")?.strip_suffix(b"]");
    let numbers = str::from_utf8(numbers.filter(|it| it.len() <= dimensions * NUMBER_BYTES_MAX)?);
    let numbers = numbers.ok()?.split(',').take(dimensions + 1);
    let numbers: Option<Vec<f32>> = numbers.map(|it| it.parse().ok()).collect();
    vector::finite(numbers.filter(|it| it.len() == dimensions)?)
}
