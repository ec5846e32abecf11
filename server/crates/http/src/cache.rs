//! Single-key routes: `/cache/{key}` with its sub-routes, and the legacy `/get` and `/set`.

use axum::Json;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::Value as JsonValue;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::resp::Value;

use crate::body::{JsonBody, LegacySuccess, OptionalJsonBody, PathParams, QueryParams};
use crate::gateway::{Batch, Reply, bytes_of};
use crate::guard::{header_text, reject_unverifiable_get};
use crate::json_writer::Placeholder;
use crate::problem::Problem;
use crate::ttl::{Span, requested_ttl_ms, seconds};
use crate::value::{AnyJson, StoredValue, respond_with_values};
use crate::{AppState, body, cluster, envelope};

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(get, store, delete))
        .routes(routes!(exists))
        .routes(routes!(ttl))
        .routes(routes!(incr))
        .routes(routes!(cas))
        .routes(routes!(expire))
        .routes(routes!(get_by_query))
        .routes(routes!(set_by_query, set_by_body))
}

/// The key that a request addresses.
pub(crate) struct KeyRequest {
    pub(crate) app: AppState,
    pub(crate) key: String,
}

impl FromRequestParts<AppState> for KeyRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, Problem> {
        let PathParams(key) = PathParams::from_request_parts(parts, app).await?;
        let Ok(app) = AppState::from_request_parts(parts, app).await;
        Ok(Self { app, key })
    }
}

impl KeyRequest {
    /// Runs a command on the key. `rest` contains the arguments after the key.
    async fn call(&self, command: &[u8], rest: &[&[u8]]) -> Result<Reply, Problem> {
        let args = [&[command, self.key.as_bytes()], rest].concat();
        self.app.gateway.call(&args).await
    }

    /// Reads the key's value, version and TTL.
    async fn fetch(&self) -> Result<Option<FetchedItem>, Problem> {
        Ok(FetchedItem::of(&self.call(b"GETITEM", &[]).await?))
    }

    /// The same, but a missing key is a 404.
    async fn find(&self) -> Result<FetchedItem, Problem> {
        self.fetch().await?.ok_or_else(|| Problem::key_not_found(&self.key))
    }

    async fn exists(&self) -> Result<bool, Problem> {
        Ok(self.call(b"EXISTS", &[]).await?.value() == Value::Integer(1))
    }

    fn bad_request(&self, text: &str) -> Problem {
        Problem::bad_request(text).with_key(&self.key)
    }
}

/// The key's primary node.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Routing {
    node_url: String,
}

impl Routing {
    fn of(entry: &KeyRequest) -> Self {
        Self { node_url: cluster::url_of_primary(&entry.app, entry.key.as_bytes()) }
    }
}

/// An item with its value.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Item {
    key: String,
    /// The value as JSON. Bytes that are not UTF-8 are returned as an object with a `base64` field.
    #[schema(value_type = AnyJson)]
    value: Placeholder,
    /// Remaining TTL in seconds, rounded up; -1 if the key does not expire.
    ttl: i64,
    ttl_ms: i64,
    version: String,
    #[serde(rename = "_routing")]
    routing: Routing,
}

/// An item as returned by GETITEM.
pub(crate) struct FetchedItem {
    /// A collection is converted to its JSON representation.
    pub(crate) stored: StoredValue,
    version: String,
    ttl_ms: i64,
}

impl FetchedItem {
    /// Parses the reply to GETITEM; `None` if the key does not exist.
    pub(crate) fn of(reply: &Reply) -> Option<Self> {
        let Value::Array(fields) = reply.value() else { return None };
        let [version, Value::Integer(ttl_ms), Value::Integer(flags), value] = &fields[..] else {
            return None;
        };
        let flags = *flags as u32;
        let stored = match value {
            Value::Array(fields) => StoredValue::of_collection(fields, flags),
            value => StoredValue { bytes: reply.share(bytes_of(value)), flags },
        };
        let version = String::from_utf8_lossy(version.as_bytes()?).into_owned();
        Some(Self { stored, version, ttl_ms: *ttl_ms })
    }
}

/// Reads a value.
#[utoipa::path(get, path = "/cache/{key}", tag = "Keys",
    params(("key" = String, Path, description = "Percent-encoded"),
        ("X-Consistency-Level" = Option<String>, Header, description = "ONE, QUORUM or ALL")),
    responses((status = 200, body = Item, description = "With `Accept: application/octet-stream`, \
            the raw value"),
        (status = 304, description = "The version matches If-None-Match"),
        (status = 404, body = Problem)))]
async fn get(entry: KeyRequest, headers: HeaderMap) -> Result<Response, Problem> {
    let found = entry.find().await?;
    let tag = etag(&found.version);
    let matches_version =
        |tags: &str| tags.trim() == "*" || versions(tags).any(|it| it == found.version);
    if header_text(&headers, header::IF_NONE_MATCH).is_some_and(matches_version) {
        return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response());
    }
    if body::prefers(&headers, "application/octet-stream") {
        return Ok(raw(found, &tag));
    }
    let routing = Routing::of(&entry);
    let (key, value, ttl_ms) = (entry.key, Placeholder, found.ttl_ms);
    let item = Item { key, value, ttl: seconds(ttl_ms), ttl_ms, version: found.version, routing };
    Ok(([(header::ETAG, tag)], respond_with_values(&item, &[Some(&found.stored)])).into_response())
}

/// Responds with the raw value. The headers prevent a browser from running it as a script on the
/// dashboard's origin.
fn raw(found: FetchedItem, tag: &str) -> Response {
    let headers = [
        ("content-type", "application/octet-stream"),
        ("content-security-policy", "sandbox"),
        ("x-content-type-options", "nosniff"),
        ("etag", tag),
        ("x-ttl", &seconds(found.ttl_ms).to_string()),
        ("x-ttl-ms", &found.ttl_ms.to_string()),
    ];
    (headers, found.stored.bytes).into_response()
}

fn etag(version: &str) -> String {
    format!("\"{version}\"")
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(example = json!({"value": 41, "ttl": 3600}))]
pub(crate) struct NewValue {
    /// The value to store.
    #[schema(required = true)]
    #[serde(default, deserialize_with = "present")]
    value: Option<AnyJson>,
    /// TTL in seconds. 0 or omitted: the node's default TTL. -1: no expiry.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

/// Distinguishes an explicit `null` from a missing field.
fn present<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<AnyJson>, D::Error> {
    AnyJson::deserialize(from).map(Some)
}

/// The TTL as query parameters. Needed for raw bodies, and also accepted with JSON.
#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
struct TtlQuery {
    /// TTL in seconds, used if the body specifies none.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Written)]
pub(crate) struct SetResponse {
    key: String,
    /// TTL in seconds, rounded up; -1 if the key does not expire.
    ttl: i64,
    ttl_ms: i64,
    message: &'static str,
    version: String,
    #[serde(rename = "_routing")]
    routing: Routing,
}

/// Stores a value.
#[utoipa::path(method(post, put), path = "/cache/{key}", tag = "Keys", request_body = NewValue,
    params(("key" = String, Path, description = "Percent-encoded"), TtlQuery),
    responses((status = 201, body = SetResponse),
        (status = 200, body = SetResponse, description = "PUT replaced an existing value"),
        (status = 400, body = Problem),
        (status = 412, body = Problem, description = "The If-Match or If-None-Match precondition failed"),
        (status = 503, body = Problem)))]
async fn store(
    entry: KeyRequest,
    QueryParams(query): QueryParams<TtlQuery>,
    request: Request,
) -> Result<Response, Problem> {
    let (headers, method) = (request.headers().clone(), request.method().clone());
    let bytes = body::bytes(request, &entry.app).await?;
    let (stored, ttl_ms) = if envelope::is_raw(&headers, &bytes)? {
        (StoredValue { bytes, flags: 0 }, None)
    } else {
        let new_value: NewValue = body::parse(&bytes)?;
        let value = new_value.value.ok_or_else(|| entry.bad_request("Value is required"))?;
        (StoredValue::from_json(value), requested_ttl_ms(new_value.ttl, new_value.ttl_ms)?)
    };
    let in_query = requested_ttl_ms(query.ttl, query.ttl_ms)?;
    let ttl_ms = ttl_ms.or(in_query).unwrap_or(0);
    let condition = Condition::of(&headers, &entry).await?;
    // POST returns 201 even for an existing key, for compatibility.
    let mut existed = false;
    let existed_out = (method == Method::PUT).then_some(&mut existed);
    let version = entry.write(&stored, Some(ttl_ms), condition, existed_out).await?;
    let status = if existed { StatusCode::OK } else { StatusCode::CREATED };
    let tag = [(header::ETAG, etag(&version))];
    Ok((status, tag, Json(SetResponse::of(entry, ttl_ms, version))).into_response())
}

impl SetResponse {
    fn of(entry: KeyRequest, ttl_ms: i64, version: String) -> Self {
        let ttl_ms = match (ttl_ms, entry.app.backend.config().default_ttl_ms) {
            (0, 0) => -1,
            (0, default_ms) => default_ms as i64,
            _ => ttl_ms,
        };
        let routing = Routing::of(&entry);
        let message = "Value set successfully";
        Self { key: entry.key, ttl: seconds(ttl_ms), ttl_ms, message, version, routing }
    }
}

/// A precondition that one SET or DELEX can check atomically.
enum Condition {
    Always,
    Absent,
    Present,
    Version(String),
}

/// Extracts the versions from a list of ETags. Weak tags are accepted: compressing proxies weaken tags,
/// but the version still identifies the value.
fn versions(tags: &str) -> impl Iterator<Item = &str> {
    tags.split(',').map(|tag| {
        let tag = tag.trim();
        let version = tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"');
        // Map foreign tags to version 0, which matches no item.
        if version.parse::<u64>().is_ok() { version } else { "0" }
    })
}

impl Condition {
    /// Parses the `If-Match` and `If-None-Match` headers. A list of ETags is compared with the key's
    /// current version, which then becomes the condition.
    async fn of(headers: &HeaderMap, entry: &KeyRequest) -> Result<Self, Problem> {
        // An unreadable header matches nothing.
        let text =
            |name| headers.get(name).map(|it: &HeaderValue| it.to_str().unwrap_or("?").trim());
        let (tags, must_match) = match (text(header::IF_MATCH), text(header::IF_NONE_MATCH)) {
            (None, None) => return Ok(Self::Always),
            (None, Some("*")) => return Ok(Self::Absent),
            (Some("*"), None) => return Ok(Self::Present),
            (Some(tags), None) => (tags, true),
            (None, Some(tags)) => (tags, false),
            _ => return Err(Problem::bad_request("Expected If-Match or If-None-Match, not both")),
        };
        let listed: Vec<&str> = versions(tags).collect();
        if must_match && let [only] = listed[..] {
            return Ok(Self::Version(only.to_owned()));
        }
        match entry.fetch().await?.map(|found| found.version) {
            None if !must_match => Ok(Self::Absent),
            Some(version) if listed.contains(&&*version) == must_match => {
                Ok(Self::Version(version))
            }
            version => Err(precondition_failed(&entry.key, version)),
        }
    }
}

fn precondition_failed(key: &str, version: Option<String>) -> Problem {
    let text = "The key does not satisfy the If-Match or If-None-Match precondition";
    Problem::new(StatusCode::PRECONDITION_FAILED, text).with_key(key).with_version(version)
}

/// Adds a SET that replies with whether it has written, and the key's version.
fn add_write(
    batch: &mut Batch,
    key: &str,
    stored: &StoredValue,
    ttl_ms: Option<i64>,
    condition: &Condition,
) -> Result<(), Problem> {
    let (flags, ttl_text) = (stored.flags.to_string(), ttl_ms.unwrap_or(0).to_string());
    let mut args: Vec<&[u8]> = vec![b"SET", key.as_bytes(), &stored.bytes, b"WITHVERSION"];
    if stored.flags != 0 {
        args.extend([b"FLAGS", flags.as_bytes()]);
    }
    match ttl_ms {
        None => args.push(b"KEEPTTL"),
        Some(0) => {}
        Some(-1) => args.push(b"NOTTL"),
        Some(1..) => args.extend([b"PX", ttl_text.as_bytes()]),
        _ => return Err(Problem::bad_request("ttl must not be negative").with_key(key)),
    }
    match condition {
        Condition::Always => {}
        Condition::Absent => args.push(b"NX"),
        Condition::Present => args.push(b"XX"),
        Condition::Version(version) => args.extend([b"IFVERSION", version.as_bytes()]),
    }
    batch.add(&args);
    Ok(())
}

/// Writes values unconditionally, in one pipeline. Without `ttl_ms` they get the node's default TTL.
pub(crate) async fn set_all(
    app: &AppState,
    entries: Vec<(String, StoredValue)>,
    ttl_ms: Option<i64>,
) -> Result<(), Problem> {
    let mut batch = Batch::default();
    for (key, stored) in entries {
        add_write(&mut batch, &key, &stored, ttl_ms.or(Some(0)), &Condition::Always)?;
    }
    app.gateway.run(batch).await?.iter().try_for_each(|reply| reply.checked().map(drop))
}

impl KeyRequest {
    /// Writes a value. Returns its new version, or a 412 problem if the precondition fails. Without
    /// `ttl_ms` the key keeps its TTL. `existed` is set to whether the key existed before.
    async fn write(
        &self,
        stored: &StoredValue,
        ttl_ms: Option<i64>,
        condition: Condition,
        existed: Option<&mut bool>,
    ) -> Result<String, Problem> {
        let mut batch = Batch::default();
        if existed.is_some() {
            batch.add(&[b"EXISTS", self.key.as_bytes()]);
        }
        add_write(&mut batch, &self.key, stored, ttl_ms, &condition)?;
        let replies = self.app.gateway.run(batch).await?;
        if let (Some(existed), Some(first)) = (existed, replies.first()) {
            *existed = first.value() == Value::Integer(1);
        }
        let written = replies.last().ok_or_else(Problem::bad_reply)?.checked()?.value();
        let Value::Array(fields) = written else { return Err(Problem::bad_reply()) };
        let version = fields.get(1).and_then(Value::as_bytes);
        let version = version.map(|version| String::from_utf8_lossy(version).into_owned());
        match (&fields[..], version) {
            ([Value::Integer(1), ..], Some(version)) => Ok(version),
            (_, version) => Err(precondition_failed(&self.key, version)),
        }
    }
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Removed {
    key: String,
    message: &'static str,
}

/// Deletes a key.
#[utoipa::path(delete, path = "/cache/{key}", tag = "Keys",
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = Removed), (status = 404, body = Problem),
        (status = 412, body = Problem)))]
async fn delete(entry: KeyRequest, headers: HeaderMap) -> Result<Json<Removed>, Problem> {
    let condition = Condition::of(&headers, &entry).await?;
    if header_text(&headers, header::IF_NONE_MATCH).map(str::trim) == Some("*") {
        return Err(entry.bad_request("If-None-Match: * is not valid for DELETE"));
    }
    let extra_args: &[&[u8]] = match &condition {
        Condition::Version(version) => &[b"IFVERSION", version.as_bytes()],
        _ => &[],
    };
    let reply = entry.call(b"DELEX", extra_args).await?;
    if reply.value() == Value::Integer(1) {
        return Ok(Json(Removed { key: entry.key, message: "Key deleted successfully" }));
    }
    if let Condition::Version(_) = condition {
        let found = entry.find().await?;
        let text = "The key has changed since it was read";
        let problem = Problem::new(StatusCode::PRECONDITION_FAILED, text);
        return Err(problem.with_key(&entry.key).with_version(Some(found.version)));
    }
    Err(Problem::key_not_found(&entry.key))
}

#[derive(Deserialize, ToSchema)]
struct Increment {
    /// Defaults to 1.
    #[schema(example = 5)]
    delta: Option<i64>,
}

#[derive(Serialize, ToSchema)]
struct Incremented {
    key: String,
    value: i64,
    #[serde(rename = "_routing")]
    routing: Routing,
}

/// Increments an integer value atomically.
#[utoipa::path(post, path = "/cache/{key}/incr", tag = "Keys", request_body = Option<Increment>,
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = Incremented),
        (status = 400, body = Problem, description = "The value is not an integer")))]
async fn incr(
    entry: KeyRequest,
    OptionalJsonBody(Increment { delta }): OptionalJsonBody<Increment>,
) -> Result<Json<Incremented>, Problem> {
    let delta = delta.unwrap_or(1).to_string();
    let reply = entry.call(b"INCRBY", &[delta.as_bytes()]).await;
    let reply = reply.map_err(|problem| problem.with_key(&entry.key))?;
    let Value::Integer(value) = reply.value() else { return Err(Problem::bad_reply()) };
    let routing = Routing::of(&entry);
    Ok(Json(Incremented { key: entry.key, value, routing }))
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(example = json!({"expected": 41, "value": 42}))]
struct CompareAndSet {
    /// The expected current value.
    #[serde(default, deserialize_with = "present")]
    expected: Option<AnyJson>,
    /// The expected current version, as an alternative to `expected`.
    version: Option<JsonValue>,
    /// The new value.
    #[schema(required = true)]
    #[serde(default, deserialize_with = "present")]
    value: Option<AnyJson>,
    /// TTL in seconds, as when storing a value. If omitted, the key keeps its TTL.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

/// Compare-and-set: replaces a value only if it has the expected value or version.
#[utoipa::path(post, path = "/cache/{key}/cas", tag = "Keys", request_body = CompareAndSet,
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = SetResponse), (status = 400, body = Problem),
        (status = 409, body = Problem, description = "The comparison failed. Includes the key's current version")))]
async fn cas(
    entry: KeyRequest,
    JsonBody(body): JsonBody<CompareAndSet>,
) -> Result<Json<SetResponse>, Problem> {
    let value = body.value.ok_or_else(|| entry.bad_request("Value is required"))?;
    let conflict = |version| {
        let text = "The key has a different value or version";
        Problem::new(StatusCode::CONFLICT, text).with_key(&entry.key).with_version(version)
    };
    let version = match (&body.version, &body.expected) {
        (Some(JsonValue::String(version)), _) => version.clone(),
        (Some(version), _) => version.to_string(),
        (None, Some(expected)) => {
            let found = entry.find().await?;
            if !found.stored.json().is_same(expected) {
                return Err(conflict(Some(found.version)));
            }
            found.version
        }
        (None, None) => return Err(entry.bad_request("Expected `expected` or `version`")),
    };
    if version.parse::<u64>().is_err() {
        return Err(entry.bad_request("version must be a number"));
    }
    let ttl_ms = requested_ttl_ms(body.ttl, body.ttl_ms)?;
    let stored = StoredValue::from_json(value);
    let written = entry.write(&stored, ttl_ms, Condition::Version(version), None).await;
    let version = written.map_err(|problem| match problem.status {
        412 => conflict(problem.version()),
        _ => problem,
    })?;
    let ttl_ms = match ttl_ms {
        Some(ttl_ms) => ttl_ms,
        None => match entry.call(b"PTTL", &[]).await?.value() {
            Value::Integer(left_ms @ 0..) => left_ms.max(1),
            _ => -1,
        },
    };
    Ok(Json(SetResponse::of(entry, ttl_ms, version)))
}

#[derive(Serialize, ToSchema)]
struct Existence {
    key: String,
    exists: bool,
}

/// Checks whether a key exists.
#[utoipa::path(get, path = "/cache/{key}/exists", tag = "Keys",
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = Existence)))]
async fn exists(entry: KeyRequest) -> Result<Json<Existence>, Problem> {
    Ok(Json(Existence { exists: entry.exists().await?, key: entry.key }))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct TimeToLive {
    key: String,
    /// Remaining TTL in seconds, rounded up; -1 if the key does not expire.
    ttl: i64,
    ttl_ms: i64,
}

impl TimeToLive {
    fn of(key: String, ttl_ms: i64) -> Self {
        Self { key, ttl: seconds(ttl_ms), ttl_ms }
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(example = json!({"ttl": "2h"}))]
struct NewTimeToLive {
    /// TTL in seconds; -1 removes the expiry.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

/// Returns a key's remaining TTL.
#[utoipa::path(get, path = "/cache/{key}/ttl", tag = "Keys",
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = TimeToLive), (status = 404, body = Problem)))]
async fn ttl(entry: KeyRequest) -> Result<Json<TimeToLive>, Problem> {
    match entry.call(b"PTTL", &[]).await?.value() {
        Value::Integer(ttl_ms @ -1..) => Ok(Json(TimeToLive::of(entry.key, ttl_ms))),
        _ => Err(Problem::key_not_found(&entry.key)),
    }
}

/// Sets or removes a key's TTL.
#[utoipa::path(post, path = "/cache/{key}/expire", tag = "Keys", request_body = NewTimeToLive,
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = TimeToLive), (status = 404, body = Problem)))]
async fn expire(
    entry: KeyRequest,
    JsonBody(body): JsonBody<NewTimeToLive>,
) -> Result<Json<TimeToLive>, Problem> {
    let ttl_ms = requested_ttl_ms(body.ttl, body.ttl_ms)?
        .ok_or_else(|| entry.bad_request("ttl is required: seconds, or -1 for never"))?;
    if ttl_ms == 0 {
        // In a write, 0 is the default TTL. PEXPIRE would delete the key.
        return Err(
            entry.bad_request("ttl must be above 0, or -1 for never; DELETE removes the key")
        );
    }
    let reply = match ttl_ms {
        -1 => entry.call(b"PERSIST", &[]).await?,
        _ => entry.call(b"PEXPIRE", &[ttl_ms.to_string().as_bytes()]).await?,
    };
    // PERSIST also returns 0 for an existing key without a TTL.
    if reply.value() == Value::Integer(0) && (ttl_ms != -1 || !entry.exists().await?) {
        return Err(Problem::key_not_found(&entry.key));
    }
    Ok(Json(TimeToLive::of(entry.key, ttl_ms)))
}

#[derive(Deserialize, IntoParams, ToSchema)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
struct Pair {
    key: String,
    #[param(example = "41")]
    value: String,
    /// TTL in seconds.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

/// Stores a string.
#[utoipa::path(get, path = "/set", tag = "Older routes", params(Pair),
    responses((status = 200, body = LegacySuccess), (status = 400, body = Problem)))]
async fn set_by_query(
    app: AppState,
    QueryParams(Pair { key, value, ttl, ttl_ms }): QueryParams<Pair>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    reject_unverifiable_get(&Method::GET, &headers)?;
    let stored = StoredValue::text(value);
    set_all(&app, vec![(key, stored)], requested_ttl_ms(ttl, ttl_ms)?).await?;
    Ok(LegacySuccess::respond(&headers, "OK".into(), "OK"))
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(example = json!({"key": "visits", "value": 41}))]
struct JsonPair {
    key: String,
    value: AnyJson,
    /// TTL in seconds.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

/// Stores a value.
#[utoipa::path(post, path = "/set", tag = "Older routes", request_body = JsonPair,
    responses((status = 200, body = LegacySuccess), (status = 400, body = Problem)))]
async fn set_by_body(
    app: AppState,
    headers: HeaderMap,
    JsonBody(JsonPair { key, value, ttl, ttl_ms }): JsonBody<JsonPair>,
) -> Result<Response, Problem> {
    let stored = StoredValue::from_json(value);
    set_all(&app, vec![(key, stored)], requested_ttl_ms(ttl, ttl_ms)?).await?;
    Ok(LegacySuccess::respond(&headers, "OK".into(), "OK"))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct KeyParameter {
    key: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Got)]
struct LegacyGetResponse {
    status: &'static str,
    /// The same as `value`.
    #[schema(value_type = AnyJson)]
    message: Placeholder,
    #[schema(value_type = AnyJson)]
    value: Placeholder,
}

/// Reads a value.
#[utoipa::path(get, path = "/get", tag = "Older routes", params(KeyParameter),
    responses((status = 200, body = LegacyGetResponse), (status = 404, body = Problem)))]
async fn get_by_query(
    app: AppState,
    QueryParams(KeyParameter { key }): QueryParams<KeyParameter>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let found = KeyRequest { app, key }.find().await?;
    if body::prefers(&headers, "text/plain") {
        return Ok(String::from_utf8_lossy(&found.stored.bytes).into_owned().into_response());
    }
    let body = LegacyGetResponse { status: "success", message: Placeholder, value: Placeholder };
    Ok(respond_with_values(&body, &[Some(&found.stored); 2]))
}
