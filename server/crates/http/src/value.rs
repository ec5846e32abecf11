//! The mapping between JSON and stored values.
//!
//! Values are bytes. A JSON string is stored as its text and an integer as its digits, so that Redis
//! clients and INCR can use them. Values that would not round-trip this way are marked with client
//! flags: all other JSON, and strings that look like integers.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::zip;

use axum::response::Response;
use bytes::Bytes;
use serde::de::{self, Error as _, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Number, Value as Json};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType};
use utoipa::{PartialSchema, ToSchema};
use velodrome_collections::{Kind, Row};
use velodrome_commands::json_text::{is_plain, unescape, without_space};
use velodrome_commands::{IS_JSON, IS_TEXT, Schemas, entry_id, kind_of_flags};
use velodrome_protocol::resp::{Value, parse_i64};

use crate::gateway::bytes_of;
use crate::json_writer::JsonWriter;
use crate::plain_json::VERBATIM;

/// Room for the name and the punctuation around a value.
const LABEL_BYTES: usize = 32;

/// A value's stored bytes and client flags.
pub(crate) struct StoredValue {
    pub(crate) bytes: Bytes,
    pub(crate) flags: u32,
}

impl StoredValue {
    /// Text, which reads back as a JSON string even if it looks like a number.
    pub(crate) fn text(text: impl Into<Bytes>) -> Self {
        let bytes = text.into();
        Self { flags: if is_integer(&bytes) { IS_TEXT } else { 0 }, bytes }
    }

    /// Encodes JSON as a string value, with client flags where they are needed to restore its type.
    pub(crate) fn from_json(json: AnyJson) -> Self {
        match json.into_text() {
            Ok(text) => Self::text(text),
            Err(json) => Self {
                flags: if is_integer(json.as_bytes()) { 0 } else { IS_JSON },
                bytes: json.into(),
            },
        }
    }

    /// A collection as JSON. `elements` contains its members, or alternating names and values.
    pub(crate) fn of_collection(elements: &[Value<'_>], flags: u32) -> Self {
        let mut json = JsonWriter::new(elements.iter().map(|it| bytes_of(it).len() + 4).sum());
        write_collection(&mut json, elements, kind_of_flags(flags));
        Self { bytes: json.into_bytes().into(), flags: IS_JSON }
    }

    /// Converts it to JSON. Bytes that are not UTF-8 become an object with a `base64` field.
    pub(crate) fn json(&self) -> AnyJson {
        let mut json = JsonWriter::new(self.bytes.len());
        write_value(&mut json, &self.bytes, self.flags);
        AnyJson(String::from_utf8(json.into_bytes()).unwrap_or_default())
    }
}

/// Responds with a JSON body whose placeholders are these values, in order; `None` is `null`.
pub(crate) fn respond_with_values(
    body: &impl Serialize,
    values: &[Option<&StoredValue>],
) -> Response {
    let lens = values.iter().map(|it| it.map_or(0, |it| it.bytes.len()) + LABEL_BYTES);
    let (mut json, mut values) = (JsonWriter::new(lens.sum()), values.iter());
    json.filled(body, |json| match values.next() {
        Some(Some(value)) => write_value(json, &value.bytes, value.flags),
        _ => json.raw("null"),
    });
    json.into_response()
}

/// Any JSON value. It loses only its whitespace, so numbers keep their precision and objects their field order.
#[derive(Clone, Debug)]
pub(crate) struct AnyJson(pub(crate) String);

impl<'de> Deserialize<'de> for AnyJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_newtype_struct(VERBATIM, AnyJsonVisitor)
    }
}

struct AnyJsonVisitor;

impl<'de> Visitor<'de> for AnyJsonVisitor {
    type Value = AnyJson;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("any JSON value")
    }

    /// The text of a value in a plain body.
    fn visit_str<E: de::Error>(self, json: &str) -> Result<AnyJson, E> {
        Ok(AnyJson(json.to_owned()))
    }

    /// A value that serde_json is about to read.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<AnyJson, D::Error> {
        let json = without_space(<&RawValue>::deserialize(from)?.get().as_bytes());
        if !is_plain(&json) {
            // Reject what a full parser would: lone surrogates, out-of-range numbers and excessive nesting.
            serde_json::from_slice::<Json>(&json).map_err(D::Error::custom)?;
        }
        String::from_utf8(json).map(AnyJson).map_err(D::Error::custom)
    }
}

impl PartialSchema for AnyJson {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().schema_type(SchemaType::AnyValue).into()
    }
}

impl ToSchema for AnyJson {}

impl From<Json> for AnyJson {
    fn from(json: Json) -> Self {
        Self(json.to_string())
    }
}

impl AnyJson {
    /// The contents of a string, or else the JSON itself.
    fn into_text(self) -> Result<Vec<u8>, String> {
        let Some(contents) = self.0.strip_prefix('"').and_then(|it| it.strip_suffix('"')) else {
            return Err(self.0);
        };
        let mut text = Vec::with_capacity(contents.len());
        unescape(contents.as_bytes(), contents.len(), &mut text);
        Ok(text)
    }

    /// Converts the value to a command argument.
    pub(crate) fn into_argument(self) -> Vec<u8> {
        self.into_text().unwrap_or_else(String::into_bytes)
    }

    /// Compares semantically: field order is ignored, but numbers are compared at full precision.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|it| serde_json::from_str(&it.0).ok());
        one.zip(other).is_some_and(|(one, other)| is_same(one, other))
    }
}

/// The fields of a JSON object, unparsed.
pub(crate) type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// Parses a part of a document; `None` if it has another type.
pub(crate) fn part_as<'a, T: Deserialize<'a>>(json: &'a RawValue) -> Option<T> {
    serde_json::from_str(json.get()).ok()
}

/// Whether two JSON values are equal, ignoring whitespace and field order.
fn is_same(one: &RawValue, other: &RawValue) -> bool {
    if one.get() == other.get() {
        true
    } else if let Some((one, other)) = part_as::<Fields<'_>>(one).zip(part_as::<Fields<'_>>(other))
    {
        one.keys().eq(other.keys()) && zip(one, other).all(|(a, b)| is_same(a.1, b.1))
    } else if let Some((one, other)) = part_as::<Vec<_>>(one).zip(part_as::<Vec<_>>(other)) {
        one.len() == other.len() && zip(one, other).all(|(a, b)| is_same(a, b))
    } else if let Some(text) = part_as::<String>(one) {
        Some(text) == part_as(other)
    } else {
        // Numbers longer than 15 characters may lose precision as `f64`, so they must match verbatim.
        one.get().len().max(other.get().len()) <= 15 && part_as::<Json>(one) == part_as(other)
    }
}

/// Any client can set the flags, so they do not prove that a value is JSON.
fn write_value(json: &mut JsonWriter, bytes: &[u8], flags: u32) {
    let is_json = |text| is_plain(bytes) || serde_json::from_str::<IgnoredAny>(text).is_ok();
    match str::from_utf8(bytes) {
        Ok(text) if flags == IS_JSON && is_json(text) => json.raw(text),
        Ok(text) if flags != IS_TEXT && is_integer(bytes) => json.raw(text),
        Ok(text) => json.string(text),
        Err(_) => json.labelled("base64", |json| json.base64(bytes)),
    }
}

fn write_collection(json: &mut JsonWriter, elements: &[Value<'_>], kind: Kind) {
    let pairs = elements.as_chunks().0.iter().map(|[one, other]| (bytes_of(one), bytes_of(other)));
    match kind {
        Kind::Hash => write_fields(json, pairs),
        Kind::List | Kind::Set => {
            json.array(elements, |json, it| write_value(json, bytes_of(it), 0))
        }
        Kind::Sorted => json.array(pairs, |json, (member, score)| {
            json.raw(r#"{"member":"#);
            write_value(json, member, 0);
            json.raw(r#","score":"#);
            write_score(json, score);
            json.raw("}");
        }),
        Kind::Stream => {
            let rows = pairs.map(|(name, value)| Row::pair(name, value));
            let schemas = Schemas::of(rows.clone());
            let entries = rows.filter_map(|row| Some((entry_id(row.name)?, row.value)));
            json.array(entries, |json, (id, packed)| {
                let mut fields = Vec::new();
                schemas.for_each(packed, |text| fields.push(text.to_vec()));
                json.raw(r#"{"fields":"#);
                write_fields(json, fields.as_chunks().0.iter().map(|[a, b]| (&a[..], &b[..])));
                json.raw(r#","id":"#);
                json.string(&id.to_string());
                json.raw("}");
            });
        }
    }
}

/// Writes an object, sorted by name. Of names that are equal as text, the last one counts.
fn write_fields<'a>(json: &mut JsonWriter, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
    let fields: BTreeMap<_, _> =
        fields.map(|(name, value)| (String::from_utf8_lossy(name), value)).collect();
    json.object(fields, |json, value| write_value(json, value, 0));
}

/// Writes a sorted-set score as a number. Infinite scores remain strings.
fn write_score(json: &mut JsonWriter, score: &[u8]) {
    let text = str::from_utf8(score).unwrap_or_default();
    let integer = text.parse::<i64>().ok().map(Number::from);
    match integer.or_else(|| Number::from_f64(text.parse().ok()?)) {
        Some(number) => json.number(number),
        None => write_value(json, score, 0),
    }
}

/// Whether INCR would accept this text as an integer.
fn is_integer(text: &[u8]) -> bool {
    parse_i64(text).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(json: &str) -> AnyJson {
        serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"))
    }

    #[test]
    fn json_round_trips() {
        for (json, text) in [
            (r#""hello""#, "hello"),
            (r#""5""#, "5"),
            ("5", "5"),
            ("-5", "-5"),
            ("5.0", "5.0"),
            ("true", "true"),
            (r#""true""#, "true"),
            ("null", "null"),
            (r#"{"b":[1,"2 \" 3"],"a":{}}"#, r#"{"b":[1,"2 \" 3"],"a":{}}"#),
            ("18446744073709551615", "18446744073709551615"),
            ("107691503500061507151", "107691503500061507151"),
            ("0.12345678901234567890", "0.12345678901234567890"),
            ("1E5", "1E5"),
        ] {
            let stored = StoredValue::from_json(given(json));
            assert_eq!(stored.bytes, text);
            assert_eq!(stored.json().0, json);
        }
        assert_eq!(
            StoredValue::from_json(given(" { \"a b\" : [ 1 ,\n2 ] } ")).bytes,
            r#"{"a b":[1,2]}"#
        );
        assert_eq!(StoredValue::from_json(given(r#""a\\\ud83d\ude00""#)).bytes, "a\\😀");
        let (deep, long) = ("[".repeat(200) + &"]".repeat(200), "9".repeat(400));
        for json in [r#""\ud83d""#, r#"["\\", "\uDC00"]"#, "[1.5e999]", &deep, &long] {
            assert!(serde_json::from_str::<AnyJson>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn values_from_other_protocols_become_strings_numbers_or_base64() {
        for (bytes, flags, json) in [
            (&b"7"[..], 0, "7"),
            (b"007", 0, r#""007""#),
            (b"{}", 0, r#""{}""#),
            (b"broken", IS_JSON, r#""broken""#),
            (br#"[1],"a":[2]"#, IS_JSON, r#""[1],\"a\":[2]""#),
            (b"[1e999]", IS_JSON, "[1e999]"),
            (b"\xff", 1, r#"{"base64":"/w=="}"#),
        ] {
            assert_eq!(StoredValue { bytes: bytes.into(), flags }.json().0, json);
        }
    }

    #[test]
    fn collections_are_objects_and_arrays() {
        for (kind, parts, json) in [
            (Kind::Hash, &["a", "1", "b", "x"][..], r#"{"a":1,"b":"x"}"#),
            (Kind::Hash, &["b", "\"", "a", "01"], r#"{"a":"01","b":"\""}"#),
            (Kind::List, &["1", "x"], r#"[1,"x"]"#),
            (Kind::Set, &[], "[]"),
            (
                Kind::Sorted,
                &["a", "1.5", "b", "inf"],
                r#"[{"member":"a","score":1.5},{"member":"b","score":"inf"}]"#,
            ),
        ] {
            let parts: Vec<_> = parts.iter().map(|part| Value::Bulk(part.as_bytes())).collect();
            let stored = StoredValue::of_collection(&parts, velodrome_commands::flags_of(kind));
            assert_eq!(stored.json().0, json);
        }
    }

    #[test]
    fn values_are_compared_semantically() {
        for (one, other, same) in [
            (r#"{"a":1,"b":[2]}"#, r#"{ "b": [2], "a": 1 }"#, true),
            (r#"{"a":1}"#, r#"{"a":2}"#, false),
            (r#""\u0041""#, r#""A""#, true),
            ("5.0", "5.00", true),
            ("107691503500061507151", "107691503500061507152", false),
            ("1", r#""1""#, false),
        ] {
            assert_eq!(given(one).is_same(&given(other)), same, "{one} and {other}");
        }
    }
}
