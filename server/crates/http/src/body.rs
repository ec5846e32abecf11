//! Request extractors, and the mapping between JSON and stored values.
//!
//! Values are bytes. A JSON string is stored as its text and an integer as its digits, so that Redis
//! clients and INCR can use them. Values that would not round-trip this way are marked with client
//! flags: all other JSON, and strings that look like integers.

use std::collections::BTreeMap;
use std::iter::zip;
use std::time::Duration;

use axum::extract::path::ErrorKind;
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value as Json, json};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType};
use utoipa::{PartialSchema, ToSchema};
use velodrome_collections::Kind;
use velodrome_commands::{IS_JSON, IS_TEXT, entry_of, kind_of_flags};
use velodrome_protocol::resp::Value;

use crate::gateway::bytes_of;
use crate::guard::header_text;
use crate::problem::Problem;
use crate::text::{folded, utf8_of};
use crate::{field_names, parse_error};

/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The query parameter that selects a database on any route.
const DATABASE: &str = "db";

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
    pub(crate) fn from_json(json: &AnyJson) -> Self {
        let (text, flags) = match json.as_text() {
            Some(text) => return Self::text(text),
            None if is_integer(json.get()) => (json.get().to_owned(), 0),
            None => (compact(json.get()), IS_JSON),
        };
        Self { bytes: text.into(), flags }
    }
}

/// Any JSON value, kept verbatim so that numbers keep their precision and objects their field order.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct AnyJson(Box<RawValue>);

impl<'de> Deserialize<'de> for AnyJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(from)?;
        // Reject what a full parser would: lone surrogates, out-of-range numbers and excessive nesting.
        serde_json::from_str::<Json>(raw.get()).map_err(D::Error::custom)?;
        Ok(Self(raw))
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
        Self(to_raw_value(&json).unwrap_or_default())
    }
}

impl AnyJson {
    pub(crate) fn get(&self) -> &str {
        self.0.get()
    }

    /// Returns the contents if this is a JSON string.
    fn as_text(&self) -> Option<String> {
        self.get().starts_with('"').then(|| serde_json::from_str(self.get()).ok())?
    }

    /// Converts the value to a command argument.
    pub(crate) fn into_argument(self) -> String {
        self.as_text().unwrap_or_else(|| compact(self.get()))
    }

    /// Compares semantically: field order is ignored, but numbers are compared at full precision.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        is_same(&self.0, &other.0)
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

/// Removes insignificant whitespace from JSON.
fn compact(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let keeps = |ch: &char| {
        let keeps = in_string || !ch.is_ascii_whitespace();
        match ch {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => in_string = !in_string,
            _ => {}
        }
        keeps
    };
    json.chars().filter(keeps).collect()
}

/// Converts a stored value to JSON. Bytes that are not UTF-8 become an object with a `base64` field.
pub(crate) fn json_of(bytes: &[u8], flags: u32) -> AnyJson {
    let written = std::str::from_utf8(bytes).ok().filter(|_| flags == IS_JSON);
    let written = written.and_then(|text| RawValue::from_string(text.to_owned()).ok());
    written.map_or_else(|| json_of_string(bytes, flags).into(), AnyJson)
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
    let entry = |[id, fields]: &[Value<'_>; 2]| {
        let (id, fields) = entry_of(bytes_of(id), bytes_of(fields))?;
        let fields: Json = fields.chunks_exact(2).map(|it| field(&it[0], &it[1])).collect();
        Some(json!({ "id": id, "fields": fields }))
    };
    let pairs = elements.as_chunks().0.iter();
    let all: Json = match kind_of_flags(flags) {
        Kind::Hash => pairs.map(|[name, value]| field(bytes_of(name), bytes_of(value))).collect(),
        Kind::List | Kind::Set => elements.iter().map(json).collect(),
        Kind::Sorted => pairs
            .map(|[member, score]| json!({ "member": json(member), "score": number(json(score)) }))
            .collect(),
        Kind::Stream => pairs.filter_map(entry).collect(),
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

/// Extracts a JSON object regardless of `Content-Type`, which `curl -d` sets to a form type.
pub(crate) struct JsonBody<T>(pub(crate) T);

/// Extracts a JSON array.
pub(crate) struct JsonArray<T>(pub(crate) Vec<T>);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonArray<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        read(&bytes(request, state).await?, b'[').map(Self)
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        reject_fields_in_query::<T>(request.uri())?;
        parse(&bytes(request, state).await?).map(Self)
    }
}

/// Extracts a JSON object that may be absent, and whose fields all have defaults.
pub(crate) struct OptionalJsonBody<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for OptionalJsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        reject_fields_in_query::<T>(request.uri())?;
        let bytes = bytes(request, state).await?;
        let text = utf8_of(&bytes);
        let text = if text.trim_ascii().is_empty() { b"{}" } else { &*text };
        let (body, known) = (parse(text)?, field_names::of::<T>());
        // Without this, a request that names its only field differently would run with the default.
        let given = names_in(text).unwrap_or_default();
        match (given.first(), known.first()) {
            (Some(name), Some(right)) if !given.iter().any(|it| known.contains(&&**it)) => {
                Err(Problem::bad_request(format!("Unknown field '{name}': use '{right}'")))
            }
            _ => Ok(Self(body)),
        }
    }
}

/// Rejects a query parameter that the route reads only from its body.
fn reject_fields_in_query<T: DeserializeOwned>(uri: &Uri) -> Result<(), Problem> {
    let Some(query) = uri.query() else { return Ok(()) };
    let fields = field_names::of::<T>();
    let is_field =
        |name: &str| name != DATABASE && fields.iter().any(|it| folded(it) == folded(name));
    match form_urlencoded::parse(query.as_bytes()).find(|(name, _)| is_field(name)) {
        Some((name, _)) => Err(Problem::bad_request(format!(
            "'{name}' belongs in the JSON body, not in the query"
        ))),
        None => Ok(()),
    }
}

/// Rejects a compressed body or a form, which would be taken for its contents.
fn reject_wrapping(headers: &HeaderMap) -> Result<(), Problem> {
    let header = |name| header_text(headers, name).unwrap_or_default().to_ascii_lowercase();
    // Some clients put the character set there.
    let text = if !["", "identity", "utf-8", "utf8"].contains(&&*header(header::CONTENT_ENCODING)) {
        "Content-Encoding is not supported: send the body uncompressed"
    } else if header(header::CONTENT_TYPE).starts_with("multipart/form-data") {
        "Forms are not supported: send the data as the body, as with curl --data-binary"
    } else {
        return Ok(());
    };
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text))
}

/// Reads the raw request body.
pub(crate) async fn bytes<S: Send + Sync>(request: Request, state: &S) -> Result<Bytes, Problem> {
    reject_wrapping(request.headers())?;
    let read = tokio::time::timeout(BODY_TIMEOUT, Bytes::from_request(request, state)).await;
    let read = read.map_err(|_| {
        Problem::new(StatusCode::REQUEST_TIMEOUT, "Timed out reading the request body")
    })?;
    read.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            Problem::new(rejection.status(), "The body is too large: raise --http-body-max")
        }
        status => Problem::new(status, rejection.body_text()),
    })
}

/// Parses a JSON object.
pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    read(bytes, b'{')
}

/// Parses JSON that must start with `begin`. Without this check, serde would accept an array for a
/// struct.
fn read<T: DeserializeOwned>(bytes: &[u8], begin: u8) -> Result<T, Problem> {
    let bytes = &*utf8_of(bytes);
    if bytes.trim_ascii_start().first() != Some(&begin) {
        let expected_type = if begin == b'{' { "object" } else { "array" };
        return Err(Problem::bad_request(format!("The body must be a JSON {expected_type}")));
    }
    check_names::<T>(bytes)?;
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let body = serde_path_to_error::deserialize(&mut json).map_err(parse_error::in_body)?;
    json.end().map_err(parse_error::in_syntax)?;
    Ok(body)
}

/// Rejects the unknown fields of a body that were meant to have an effect.
fn check_names<T: DeserializeOwned>(bytes: &[u8]) -> Result<(), Problem> {
    let known = field_names::of::<T>();
    if known.is_empty() {
        return Ok(());
    }
    // Malformed JSON is rejected later, with a better message.
    let given = names_in(bytes).unwrap_or_default();
    let given: Vec<&str> = given.iter().map(String::as_str).collect();
    if given.contains(&DATABASE) && !known.contains(&DATABASE) {
        return Err(Problem::bad_request(
            "'db' belongs in the query, as in ?db=3, not in the body",
        ));
    }
    field_names::check(known, &given)
}

/// The field names of a JSON object; `None` if the text is not one.
pub(crate) fn names_in(text: &[u8]) -> Option<Vec<String>> {
    let fields: BTreeMap<String, IgnoredAny> = serde_json::from_slice(text).ok()?;
    Some(fields.into_keys().collect())
}

/// Whether this media type comes first in the `Accept` header.
pub(crate) fn prefers(headers: &HeaderMap, kind: &str) -> bool {
    header_text(headers, header::ACCEPT).is_some_and(|accepted| accepted.starts_with(kind))
}

// The success response of the legacy routes. Not a doc comment, which would appear in OpenAPI.
#[derive(Serialize, ToSchema)]
#[schema(as = Done)]
pub(crate) struct LegacySuccess {
    status: &'static str,
    message: Json,
}

impl LegacySuccess {
    /// Responds with JSON, or with just `text` if the client prefers `text/plain`.
    pub(crate) fn respond(headers: &HeaderMap, message: Json, text: &str) -> Response {
        match prefers(headers, "text/plain") {
            true => text.to_owned().into_response(),
            false => axum::Json(Self { status: "success", message }).into_response(),
        }
    }
}

/// Extracts one or more percent-decoded path parameters.
pub(crate) struct PathParams<T = String>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let name = Path::<T>::from_request_parts(parts, state).await;
        name.map(|Path(name)| Self(name)).map_err(|rejection| {
            if let PathRejection::FailedToDeserializePathParams(failure) = rejection
                && let ErrorKind::ParseError { value, .. } = failure.kind()
            {
                return Problem::bad_request(format!("'{value}' in the path must be an integer"));
            }
            Problem::bad_request(
                "The path is not valid UTF-8: use the Redis protocol for such keys",
            )
        })
    }
}

/// Extracts the query parameters.
pub(crate) struct QueryParams<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let pairs = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let given: Vec<_> = pairs.map(|(name, _)| name).collect();
        field_names::check(
            field_names::of::<T>(),
            &given.iter().map(|it| &**it).collect::<Vec<_>>(),
        )?;
        let query = serde_urlencoded::Deserializer::new(pairs);
        serde_path_to_error::deserialize(query).map(Self).map_err(parse_error::in_query)
    }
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
            let stored = StoredValue::from_json(&given(json));
            assert_eq!(stored.bytes, text);
            assert_eq!(json_of(&stored.bytes, stored.flags).get(), json);
        }
        assert_eq!(
            StoredValue::from_json(&given(" { \"a b\" : [ 1 ,\n2 ] } ")).bytes,
            r#"{"a b":[1,2]}"#
        );
        assert!(serde_json::from_str::<AnyJson>(r#""\ud83d""#).is_err(), "lone surrogate");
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
            assert_eq!(json_of(bytes, flags).get(), json);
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
            assert_eq!(json_of_collection(&parts, velodrome_commands::flags_of(kind)).get(), json);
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

    #[test]
    fn misspelt_fields_are_rejected_and_other_unknown_fields_ignored() {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Setting {
            value: Option<i32>,
            ttl_ms: Option<i32>,
        }
        let read = |json: &str| parse::<Setting>(json.as_bytes());
        for (json, right) in [
            (r#"{"Value": 1}"#, "value"),
            (r#"{"vlaue": 1}"#, "value"),
            (r#"{"value": 1, "ttl_ms": 1}"#, "ttlMs"),
            (r#"{"value": 1, "ttlM": 1}"#, "ttlMs"),
        ] {
            let problem = read(json).err().expect(json);
            assert!(problem.detail.contains(&format!("use '{right}'")), "{}", problem.detail);
        }
        let read = read(r#"{"value": 1, "values": 2, "title": 3, "ttlMs": 4}"#).ok();
        assert_eq!(read.map(|read| (read.value, read.ttl_ms)), Some((Some(1), Some(4))));
    }
}
