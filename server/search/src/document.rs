//! The fields of one hash or JSON document.

use std::borrow::Cow;
use std::cell::OnceCell;

use smallvec::SmallVec;
use velodrome_collections::{Kind, View};
use velodrome_data::{ExecContext, Failure, JsonValue};
use velodrome_engine::{Item, ValueRef};
use velodrome_protocol::resp::parse_f64;

use crate::limits::{MATCHES_FACTOR_MAX, VALUES_PER_FIELD_MAX};
use crate::schema::{Field, FieldKind, Location};
use crate::vector;

/// A document that borrows its item.
pub(crate) struct Document<'a> {
    item: Item<'a>,
    /// The value, which is decompressed only if a field is read.
    bytes: OnceCell<Cow<'a, [u8]>>,
    seed: u64,
    ctx: &'a ExecContext,
}

/// A value does not have its field's type, or there are too many. That keeps the whole document out
/// of the index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mismatch;

/// The values of a field. Only a JSON document can have several.
pub(crate) type Values<T> = Result<SmallVec<[T; 1]>, Mismatch>;

impl<'a> Document<'a> {
    /// The item must be a hash or a JSON document.
    pub(crate) fn of(item: Item<'a>, seed: u64, ctx: &'a ExecContext) -> Self {
        Self { item, bytes: OnceCell::new(), seed, ctx }
    }

    /// The length of all its fields.
    pub(crate) fn len(&self) -> usize {
        self.item.value.len()
    }

    /// Its fields that have not expired, if it is a hash.
    pub(crate) fn hash(&self) -> Option<View<'_>> {
        let view = match self.item.value {
            _ if self.item.tag != Kind::Hash.tag() => return None,
            ValueRef::Collection(collection) => collection.view(),
            _ => View::flat(Kind::Hash, self.seed, self.bytes()),
        };
        Some(view.at(self.ctx.wall_ms()))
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
                self.matches(&field.location).or(Err(Mismatch))?.into_iter().filter(is_present),
                of_json,
            ),
        }
    }

    /// What a path selects in a JSON document.
    pub(crate) fn matches(&self, location: &Location) -> Result<Vec<JsonValue<'_>>, Failure> {
        let path = location.path.as_ref().expect("an index of JSON documents has paths");
        let matches = path.select(self.json(), self.ctx.result_limit.budget())?;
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
        let matches = self.matches(location).or(Err(Mismatch))?.into_iter();
        let values = matches.flat_map(|value| value.elements().unwrap_or_else(|| vec![value]));
        all(values.filter(is_present), of_json)
    }

    fn bytes(&self) -> &[u8] {
        self.bytes.get_or_init(|| self.item.value.as_bytes())
    }
}

fn is_present(value: &JsonValue<'_>) -> bool {
    value.text() != b"null"
}

/// Parses the values of a field.
pub(crate) fn all<V, T>(
    values: impl Iterator<Item = V>,
    parse: impl Fn(V) -> Option<T>,
) -> Values<T> {
    let parse = |(at, value)| parse(value).filter(|_| at < VALUES_PER_FIELD_MAX).ok_or(Mismatch);
    values.enumerate().map(parse).collect()
}
