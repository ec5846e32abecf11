//! The mapping between JSON and stored values.
//!
//! Values are bytes. A JSON string is stored as its text and an integer as its digits, so that Redis
//! clients and INCR can use them. Values that would not round-trip this way are marked with client
//! flags: all other JSON, and strings that look like integers.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::iter::zip;

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::ser::Formatter;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType};
use utoipa::{PartialSchema, ToSchema};
use velodrome_collections::{Kind, Row};
use velodrome_commands::{IS_JSON, IS_TEXT, Schemas, entry_id, kind_of_flags, plain_len};
use velodrome_protocol::resp::Value;

use crate::gateway::bytes_of;

/// JSON within these limits is accepted by any parser.
const PLAIN_DEPTH_MAX: usize = 100;
const PLAIN_DIGITS_MAX: usize = 100;

/// A value's stored bytes and client flags.
pub(crate) struct StoredValue {
    pub(crate) bytes: Bytes,
    pub(crate) flags: u32,
}

impl StoredValue {
    /// Text, which reads back as a JSON string even if it looks like a number.
    pub(crate) fn text(text: String) -> Self {
        Self { flags: if is_integer(&text) { IS_TEXT } else { 0 }, bytes: text.into() }
    }

    /// Encodes JSON as a string value, with client flags where they are needed to restore its type.
    pub(crate) fn from_json(json: AnyJson) -> Self {
        match json.into_text() {
            Ok(text) => Self::text(text),
            Err(json) => {
                Self { flags: if is_integer(&json) { 0 } else { IS_JSON }, bytes: json.into() }
            }
        }
    }

    /// Converts it to JSON. Bytes that are not UTF-8 become an object with a `base64` field.
    pub(crate) fn json(&self) -> AnyJson {
        let mut json = Vec::new();
        // Writing to memory cannot fail.
        _ = self.write_json(&mut json);
        AnyJson(String::from_utf8(json).unwrap_or_default())
    }

    fn write_json(&self, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
        let is_json = |text| serde_json::from_str::<IgnoredAny>(text).is_ok();
        match std::str::from_utf8(&self.bytes) {
            Ok(text) if self.flags == IS_JSON && is_json(text) => out.write_all(&self.bytes),
            Ok(text) if !is_integer(text) && plain_len(&self.bytes) == text.len() => {
                ["\"", text, "\""].iter().try_for_each(|part| out.write_all(part.as_bytes()))
            }
            _ => Ok(serde_json::to_writer(out, &json_of_string(&self.bytes, self.flags))?),
        }
    }
}

/// Stands for a stored value in the body that [`respond_with_values`] gets.
pub(crate) struct Placeholder;

/// Responds with a JSON body whose placeholders are these values, in order; `None` is `null`. They are copied
/// once, whereas serde would first parse them, or escape them byte by byte.
pub(crate) fn respond_with_values(
    body: &impl Serialize,
    values: &[Option<&StoredValue>],
) -> Response {
    struct Filler<'a>(std::slice::Iter<'a, Option<&'a StoredValue>>);

    impl Formatter for Filler<'_> {
        fn write_byte_array<W: Write + ?Sized>(&mut self, out: &mut W, _: &[u8]) -> io::Result<()> {
            match self.0.next() {
                Some(Some(value)) => value.write_json(out),
                _ => self.write_null(out),
            }
        }
    }

    let len = values.iter().map(|it| it.map_or(0, |it| it.bytes.len()) + 32).sum::<usize>();
    let mut json = Vec::with_capacity(len + 256);
    // Writing to memory cannot fail.
    _ = body
        .serialize(&mut serde_json::Serializer::with_formatter(&mut json, Filler(values.iter())));
    let mut response = axum::body::Body::from(json).into_response();
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

impl Serialize for Placeholder {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(b"")
    }
}

/// Any JSON value. It loses only its whitespace, so numbers keep their precision and objects their field order.
#[derive(Clone, Debug)]
pub(crate) struct AnyJson(pub(crate) String);

impl<'de> Deserialize<'de> for AnyJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (json, is_plain) = compact(<&RawValue>::deserialize(from)?.get());
        if !is_plain {
            // Reject what a full parser would: lone surrogates, out-of-range numbers and excessive nesting.
            serde_json::from_str::<Json>(&json).map_err(D::Error::custom)?;
        }
        Ok(Self(json))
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
    fn into_text(self) -> Result<String, String> {
        let Self(mut json) = self;
        if !json.starts_with('"') {
            return Err(json);
        } else if json.contains('\\') {
            return serde_json::from_str(&json).map_err(|_| json);
        }
        json.pop();
        json.remove(0);
        Ok(json)
    }

    /// Converts the value to a command argument.
    pub(crate) fn into_argument(self) -> String {
        self.into_text().unwrap_or_else(|json| json)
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

/// Removes the insignificant whitespace of well-formed JSON. Also returns whether that is plain: without
/// surrogates, exponents, very long numbers or deep nesting.
fn compact(json: &str) -> (String, bool) {
    let (bytes, mut compact) = (json.as_bytes(), String::with_capacity(json.len()));
    let (mut at, mut copied, mut depth, mut is_plain) = (0, 0, 0, true);
    while let Some(byte) = bytes.get(at) {
        at += 1;
        match byte {
            b'"' => loop {
                at += plain_len(&bytes[at..]) + 1;
                let [b'\\', escape @ ..] = &bytes[at - 1..] else { break };
                is_plain &= !matches!(escape, [b'u', b'd' | b'D', ..]);
                at += 1;
            },
            b'0'..=b'9' => {
                let len = bytes[at..].iter().take_while(|it| it.is_ascii_digit()).count();
                at += len;
                is_plain &= len < PLAIN_DIGITS_MAX && !matches!(bytes.get(at), Some(b'e' | b'E'));
            }
            b'[' | b'{' => {
                depth += 1;
                is_plain &= depth <= PLAIN_DEPTH_MAX;
            }
            b']' | b'}' => depth -= 1,
            ..=b' ' => compact.push_str(&json[std::mem::replace(&mut copied, at)..at - 1]),
            _ => {}
        }
    }
    compact.push_str(&json[copied..]);
    (compact, is_plain)
}

/// Converts a value that was not stored as JSON.
fn json_of_string(bytes: &[u8], flags: u32) -> Json {
    match std::str::from_utf8(bytes) {
        Ok(text) if flags != IS_TEXT && is_integer(text) => {
            text.parse().map_or(Json::Null, |number: i64| number.into())
        }
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// Converts a collection to JSON. `elements` contains its members, or alternating names and values.
pub(crate) fn json_of_collection(elements: &[Value<'_>], flags: u32) -> AnyJson {
    let json = |value| json_of_string(bytes_of(value), 0);
    let field = |name: &[u8], value: &[u8]| {
        (String::from_utf8_lossy(name).into_owned(), json_of_string(value, 0))
    };
    let pairs = elements.as_chunks().0.iter();
    let entry = |schemas: &Schemas<'_>, row: Row<'_>| {
        let (id, mut fields) = (entry_id(row.name)?.to_string(), Vec::new());
        schemas.for_each(row.value, |text| fields.push(text.to_vec()));
        let fields: Json = fields.as_chunks().0.iter().map(|[name, it]| field(name, it)).collect();
        Some(json!({ "id": id, "fields": fields }))
    };
    let all: Json = match kind_of_flags(flags) {
        Kind::Hash => pairs.map(|[name, value]| field(bytes_of(name), bytes_of(value))).collect(),
        Kind::List | Kind::Set => elements.iter().map(json).collect(),
        Kind::Sorted => pairs
            .map(|[member, score]| json!({ "member": json(member), "score": number(json(score)) }))
            .collect(),
        Kind::Stream => {
            let rows = pairs.map(|[name, value]| Row::pair(bytes_of(name), bytes_of(value)));
            let schemas = Schemas::of(rows.clone());
            rows.filter_map(|row| entry(&schemas, row)).collect()
        }
    };
    all.into()
}

/// Converts a sorted-set score to a JSON number. Infinite scores remain strings.
fn number(score: Json) -> Json {
    if let Some(integer) = score.as_str().and_then(|text| text.parse::<i64>().ok()) {
        return integer.into();
    }
    let fraction = score.as_str().and_then(|text| text.parse().ok());
    fraction.and_then(serde_json::Number::from_f64).map_or(score, Json::Number)
}

/// Whether INCR would accept this text as an integer.
fn is_integer(text: &str) -> bool {
    text.parse::<i64>().is_ok_and(|number| number.to_string() == text)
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
            (b"\xff", 1, r#"{"base64":"/w=="}"#),
        ] {
            assert_eq!(StoredValue { bytes: bytes.into(), flags }.json().0, json);
        }
    }

    #[test]
    fn collections_are_objects_and_arrays() {
        for (kind, parts, json) in [
            (Kind::Hash, &["a", "1", "b", "x"][..], r#"{"a":1,"b":"x"}"#),
            (Kind::List, &["1", "x"], r#"[1,"x"]"#),
            (Kind::Set, &[], "[]"),
            (
                Kind::Sorted,
                &["a", "1.5", "b", "inf"],
                r#"[{"member":"a","score":1.5},{"member":"b","score":"inf"}]"#,
            ),
        ] {
            let parts: Vec<_> = parts.iter().map(|part| Value::Bulk(part.as_bytes())).collect();
            assert_eq!(json_of_collection(&parts, velodrome_commands::flags_of(kind)).0, json);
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
