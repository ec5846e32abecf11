//! Request extractors: bodies, paths and queries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::path::ErrorKind;
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use utoipa::ToSchema;

use crate::guard::header_text;
use crate::plain_json::PlainJson;
use crate::problem::Problem;
use crate::text::{folded, utf8_of};
use crate::{field_names, parse_error};

/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests that may hold a large body in memory. Further ones wait before theirs is read.
pub(crate) const LARGE_BODIES_MAX: usize = 1024;
/// `--maxclients` alone bounds the bodies up to this size, so that requests that wait keep no other from being read.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 16 << 10;
/// The query parameter that selects a database on any route.
const DATABASE: &str = "db";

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

/// Lets a request keep a body that may be large in memory, until it has its response.
#[derive(Clone)]
pub(crate) struct BodyPermit(Arc<Mutex<Option<OwnedSemaphorePermit>>>);

impl BodyPermit {
    pub(crate) async fn acquire(permits: &Arc<Semaphore>) -> Self {
        // The semaphore is never closed.
        Self(Arc::new(Mutex::new(permits.clone().acquire_owned().await.ok())))
    }
}

/// Reads the raw request body.
pub(crate) async fn bytes<S: Send + Sync>(request: Request, state: &S) -> Result<Bytes, Problem> {
    reject_wrapping(request.headers())?;
    let permit = request.extensions().get::<BodyPermit>().cloned();
    let read = tokio::time::timeout(BODY_TIMEOUT, Bytes::from_request(request, state)).await;
    let read = read.map_err(|_| {
        Problem::new(StatusCode::REQUEST_TIMEOUT, "Timed out reading the request body")
    })?;
    // The length of a chunked body is known only now.
    if let Some(permit) = permit
        && read.as_ref().is_ok_and(|bytes| bytes.len() <= SMALL_BODY_BYTES_MAX)
    {
        *crate::lock(&permit.0) = None;
    }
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
    let mut is_known = true;
    if let Some(plain) = PlainJson::of(bytes)
        && let Ok(body) = serde_ignored::deserialize(plain.root(), |_| is_known = false)
    {
        if !is_known {
            check_names::<T>(|| names_of(plain.root()))?;
        }
        return Ok(body);
    }
    check_names::<T>(|| names_in(bytes))?;
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let body = serde_path_to_error::deserialize(&mut json).map_err(parse_error::in_body)?;
    json.end().map_err(parse_error::in_syntax)?;
    Ok(body)
}

/// Rejects the unknown fields of a body that were meant to have an effect.
fn check_names<T: DeserializeOwned>(
    names: impl FnOnce() -> Option<Vec<String>>,
) -> Result<(), Problem> {
    let known = field_names::of::<T>();
    if known.is_empty() {
        return Ok(());
    }
    // Malformed JSON is rejected later, with a better message.
    let given = names().unwrap_or_default();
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
    if let Some(plain) = PlainJson::of(text) {
        return names_of(plain.root());
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    names_of(&mut json).filter(|_| json.end().is_ok())
}

fn names_of<'de>(object: impl serde::Deserializer<'de>) -> Option<Vec<String>> {
    let fields = BTreeMap::<String, IgnoredAny>::deserialize(object).ok()?;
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
    use serde::Deserialize;

    use super::*;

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
