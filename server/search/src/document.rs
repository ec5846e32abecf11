//! The fields of one hash or JSON document.

use std::borrow::Cow;

use smallvec::SmallVec;
use velodrome_collections::steps::complete;
use velodrome_collections::{Kind, View};
use velodrome_data::{Budget, ExecContext, Failure, JsonValue};
use velodrome_engine::{Item, LongValue};
use velodrome_protocol::resp::parse_f64;

use crate::limits::{LOOKUP_NS, MATCHES_FACTOR_MAX, STEP_NS, VALUES_PER_FIELD_MAX};
use crate::schema::{Field, FieldKind, Location};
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
pub(crate) type Values<T> = Result<SmallVec<[T; 1]>, Mismatch>;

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
        let Self { value, is_hash, seed, wall_ms, budget } = self;
        let value = match value {
            Value::Bytes(bytes) => Value::Bytes(bytes.into_owned().into()),
            Value::Shared(shared) => Value::Shared(shared),
        };
        Document { value, is_hash, seed, wall_ms, budget }
    }

    /// The length of all its fields.
    pub(crate) fn len(&self) -> usize {
        match &self.value {
            Value::Bytes(bytes) => bytes.len(),
            Value::Shared(shared) => shared.as_value().len(),
        }
    }

    /// The estimated time to find the values at a location. Filters and their like count as a whole step.
    pub(crate) fn lookup_ns(&self, location: &Location) -> usize {
        match &location.path {
            None => LOOKUP_NS,
            Some(path) if path.is_plain() => LOOKUP_NS + self.len(),
            Some(_) => STEP_NS,
        }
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
    pub(crate) fn strings(&self, field: &Field) -> Values<Cow<'_, [u8]>> {
        let of_json = |value| {
            let is_boolean = matches!(JsonValue::text(value), b"true" | b"false");
            let is_tag = is_boolean && matches!(field.kind, FieldKind::Tag { .. });
            if is_tag { Some(value.text().into()) } else { value.string() }
        };
        self.scalars(&field.location, |bytes| Some(bytes.into()), of_json)
    }

    /// The tags of a field, in lower case unless that is case-sensitive.
    pub(crate) fn tags(&self, field: &Field) -> Values<Box<[u8]>> {
        let FieldKind::Tag { separator, is_case_sensitive } = field.kind else {
            return Err(Mismatch);
        };
        let strings = self.strings(field)?;
        let tags = strings.iter().flat_map(|string| text::tags(string, separator));
        let normalise = if is_case_sensitive { <[u8]>::to_vec } else { text::lower_case };
        all(tags, |tag| Some(normalise(tag).into()))
    }

    pub(crate) fn numbers(&self, field: &Field) -> Values<f64> {
        self.scalars(&field.location, parse_f64, |value| parse_f64(value.text()))
    }

    /// The vectors of a field, each of which has this many finite components.
    pub(crate) fn vectors(&self, field: &Field, dimensions: usize) -> Values<Vec<f32>> {
        let of_json = |value: JsonValue<'_>| {
            let numbers = str::from_utf8(value.text().strip_prefix(b"[")?.strip_suffix(b"]")?);
            let numbers = numbers.ok()?.split(',').take(dimensions + 1);
            let numbers: Option<Vec<f32>> = numbers.map(|it| it.parse().ok()).collect();
            vector::finite(numbers.filter(|it| it.len() == dimensions)?)
        };
        match self.hash() {
            Some(hash) => {
                let row = hash.get(&field.location.identifier);
                all(row.into_iter(), |row| vector::decode(row.value, dimensions))
            }
            None => all(
                complete(self.matches(&field.location))
                    .or(Err(Mismatch))?
                    .into_iter()
                    .filter(is_present),
                of_json,
            ),
        }
    }

    /// What a path selects in a JSON document.
    pub(crate) async fn matches(&self, location: &Location) -> Result<Vec<JsonValue<'_>>, Failure> {
        let path = location.path.as_ref().expect("an index of JSON documents has paths");
        let matches = path.select(self.json(), self.budget).await?;
        match matches.iter().map(|it| it.text().len()).sum::<usize>() / MATCHES_FACTOR_MAX {
            len if len <= self.len() => Ok(matches),
            _ => {
                Err("ERR a path repeats its document too many times: use fewer unions or '..'"
                    .into())
            }
        }
    }

    /// The values at a location. A JSON array stands for its elements.
    fn scalars<'d, T>(
        &'d self,
        location: &Location,
        of_hash: impl Fn(&'d [u8]) -> Option<T>,
        of_json: impl Fn(JsonValue<'d>) -> Option<T>,
    ) -> Values<T> {
        if let Some(hash) = self.hash() {
            return all(hash.get(&location.identifier).into_iter(), |row| of_hash(row.value));
        }
        let matches = complete(self.matches(location)).or(Err(Mismatch))?.into_iter();
        let values = matches.flat_map(|value| value.elements().unwrap_or_else(|| vec![value]));
        all(values.filter(is_present), of_json)
    }

    fn bytes(&self) -> &[u8] {
        match &self.value {
            Value::Bytes(bytes) => bytes,
            Value::Shared(LongValue::String(string)) => string,
            Value::Shared(LongValue::Collection(_)) => unreachable!("it is read as a hash"),
        }
    }
}

fn is_present(value: &JsonValue<'_>) -> bool {
    value.text() != b"null"
}

/// Parses the values of a field.
fn all<V, T>(values: impl Iterator<Item = V>, parse: impl Fn(V) -> Option<T>) -> Values<T> {
    let parse = |(at, value)| parse(value).filter(|_| at < VALUES_PER_FIELD_MAX).ok_or(Mismatch);
    values.enumerate().map(parse).collect()
}
