//! Multi-key routes: listing, the prefix tree, batch reads and writes, hot and big keys, and deletion
//! by pattern.

use std::collections::BTreeMap;

use axum::Json;
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_monitoring::prometheus::HotKey;
use velodrome_protocol::resp::Value;

use crate::body::{JsonBody, PathParams, QueryParams};
use crate::cache::{FetchedItem, set_all};
use crate::gateway::{Batch, Reply, integer, text};
use crate::json_writer::Placeholder;
use crate::problem::Problem;
use crate::ttl::{Span, requested_ttl_ms, seconds};
use crate::value::{AnyJson, StoredValue, respond_with_values};
use crate::{AppState, cluster};

/// Maximum number of keys in a request or a response.
const KEYS_MAX: usize = 1000;
/// The COUNT argument of SCAN.
const STEP: usize = 1000;
/// Maximum SCAN calls per request, which bounds the latency for a pattern that rarely matches.
const STEPS_MAX: usize = 100;
/// The window over which the engine counts key accesses.
const HOT_KEYS_WINDOW_MS: u64 = 60_000;
/// Maximum number of keys that one request deletes.
const DELETED_MAX: usize = 10_000;
/// Longer than any key, so a separator of this length never matches.
const LONGER_THAN_KEYS: usize = 1 << 16;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(keys))
        .routes(routes!(tree))
        .routes(routes!(about))
        .routes(routes!(about_any))
        .routes(routes!(mget))
        .routes(routes!(hot_keys))
        .routes(routes!(big_keys))
        .routes(routes!(mset))
        .routes(routes!(delete))
        .routes(routes!(flush))
}

/// The encoding of key names, which may be arbitrary bytes, in the request and the response.
#[derive(Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct KeyEncoding {
    /// Key names, patterns and separators are Base64-encoded in both directions. Use this for names
    /// that are not UTF-8.
    #[serde(default)]
    base64: bool,
}

impl KeyEncoding {
    fn decode(self, field: &str, text: &str) -> Result<Vec<u8>, Problem> {
        if !self.base64 {
            return Ok(text.into());
        }
        BASE64_STANDARD.decode(text).map_err(|_| {
            Problem::bad_request(format!(
                "{field} is not Base64: encode it, or leave out base64=true"
            ))
        })
    }

    fn encode(self, name: &[u8]) -> String {
        match self.base64 {
            true => BASE64_STANDARD.encode(name),
            false => String::from_utf8_lossy(name).into_owned(),
        }
    }

    fn encode_value(self, name: Option<&Value<'_>>) -> String {
        self.encode(name.and_then(Value::as_bytes).unwrap_or_default())
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// A Redis glob pattern, such as `user:*`.
    #[param(example = "user:*")]
    pattern: Option<String>,
    /// The cursor from the previous response. Empty starts a new scan.
    cursor: Option<String>,
    /// Maximum number of keys to return; defaults to 1000.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Listing {
    pattern: String,
    /// Without a pattern, the total number of keys; otherwise the length of `keys`. More may match if
    /// `cursor` is set.
    total_count: u64,
    /// The number of returned keys by primary node.
    per_node: BTreeMap<String, usize>,
    keys: Vec<String>,
    /// The cursor for the next request; `null` when the scan is complete.
    cursor: Option<String>,
}

/// Lists keys.
#[utoipa::path(get, path = "/keys", tag = "Keys", params(ListQuery, KeyEncoding),
    responses((status = 200, body = Listing)))]
async fn keys(
    app: AppState,
    QueryParams(query): QueryParams<ListQuery>,
    QueryParams(encoding): QueryParams<KeyEncoding>,
) -> Result<Json<Listing>, Problem> {
    let pattern = query.pattern.unwrap_or_else(|| encoding.encode(b"*"));
    let glob = encoding.decode("pattern", &pattern)?;
    let limit = check_limit(query.limit.unwrap_or(KEYS_MAX))?;
    let mut keys = Vec::new();
    let continues = query.cursor.as_ref().is_some_and(|cursor| !["", "0"].contains(&&**cursor));
    let cursor = scan(&app, &glob, query.cursor, limit, &mut keys).await?;
    let cluster = app.cluster();
    let mut per_node = BTreeMap::new();
    for key in &keys {
        let name = cluster::primary_of(&app, &cluster, key).map_or("none", |node| &node.name);
        *per_node.entry(name.to_owned()).or_default() += 1;
    }
    let keys: Vec<String> = keys.iter().map(|key| encoding.encode(key)).collect();
    let mut total_count = keys.len() as u64;
    if glob == b"*" && (cursor.is_some() || continues) {
        // The user may lack permission to run DBSIZE.
        let all = app.gateway.call(&[b"DBSIZE"]).await.map(|all| integer(Some(&all.value())));
        total_count = all.unwrap_or(0).max(total_count);
    }
    Ok(Json(Listing { pattern, total_count, per_node, keys, cursor }))
}

/// Repeats SCAN until `found` has `limit` keys, at most `STEPS_MAX` times. Returns the cursor to
/// continue from; `None` if the scan is complete.
async fn scan(
    app: &AppState,
    pattern: &[u8],
    cursor: Option<String>,
    limit: usize,
    found: &mut Vec<Vec<u8>>,
) -> Result<Option<String>, Problem> {
    let mut cursor = cursor.filter(|it| !it.is_empty()).unwrap_or_else(|| "0".to_owned());
    if cursor.parse::<u64>().is_err() {
        return Err(Problem::bad_request("cursor must come from the previous response"));
    }
    let mut step = STEP;
    for _ in 0..STEPS_MAX {
        step = step.min(limit - found.len());
        let count = step.to_string();
        let args: [&[u8]; 6] =
            [b"SCAN", cursor.as_bytes(), b"MATCH", pattern, b"COUNT", count.as_bytes()];
        let reply = app.gateway.call(&args).await?;
        let value = reply.value();
        let [next, Value::Array(keys)] = value.items() else { return Err(Problem::bad_reply()) };
        // A cursor cannot point inside a page, so retry with a smaller COUNT if the page exceeds the
        // limit.
        if keys.len() > limit - found.len() && step > 1 {
            step /= 2;
            continue;
        }
        found.extend(keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));
        cursor = String::from_utf8_lossy(next.as_bytes().unwrap_or(b"0")).into_owned();
        if cursor == "0" {
            return Ok(None);
        }
        if found.len() >= limit {
            break;
        }
    }
    Ok(Some(cursor))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TreeQuery {
    prefix: Option<String>,
    /// The delimiter between the levels of a key name; defaults to `:`.
    separator: Option<String>,
    /// List the largest keys under the prefix at any depth, without grouping them.
    #[serde(default)]
    flat: bool,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Tree {
    prefix: String,
    separator: String,
    #[serde(rename = "folders")]
    prefixes: Vec<PrefixGroup>,
    /// Keys with no further separator after the prefix.
    keys: Vec<Leaf>,
    /// The number of groups and keys omitted because the list was truncated.
    omitted: u64,
}

/// The keys that share a prefix.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Folder)]
struct PrefixGroup {
    name: String,
    keys: u64,
    bytes: u64,
    /// The number of keys with a TTL.
    expiring: u64,
    /// The shortest remaining TTL among them, in milliseconds.
    next_expiry_ms: Option<u64>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Leaf {
    name: String,
    bytes: u64,
    ttl_ms: Option<u64>,
}

/// Returns key count and memory for each prefix one level below `prefix`.
#[utoipa::path(get, path = "/keys/tree", tag = "Keys", params(TreeQuery, KeyEncoding),
    responses((status = 200, body = Tree)))]
async fn tree(
    app: AppState,
    QueryParams(query): QueryParams<TreeQuery>,
    QueryParams(encoding): QueryParams<KeyEncoding>,
) -> Result<Json<Tree>, Problem> {
    let prefix = query.prefix.unwrap_or_default();
    let separator = query.separator.filter(|it| !it.is_empty());
    let separator = separator.unwrap_or_else(|| encoding.encode(b":"));
    let start = encoding.decode("prefix", &prefix)?;
    let end = match query.flat {
        true => vec![0; LONGER_THAN_KEYS],
        false => encoding.decode("separator", &separator)?,
    };
    let reply = app.gateway.call(&[b"KEYTREE", b"PREFIX", &start, b"SEPARATOR", &end]).await?;
    let value = reply.value();
    let [prefixes, keys, omitted_prefixes, omitted_keys] = value.items() else {
        return Err(Problem::bad_reply());
    };
    let prefixes = prefixes.items().iter().map(|group| PrefixGroup::of(group, encoding)).collect();
    let keys = keys.items().iter().map(|key| {
        let PrefixGroup { name, bytes, next_expiry_ms: ttl_ms, .. } =
            PrefixGroup::of(key, encoding);
        Leaf { name, bytes, ttl_ms }
    });
    let omitted = [omitted_prefixes, omitted_keys].map(|sum| integer(sum.items().first()));
    let (keys, omitted) = (keys.collect(), omitted.iter().sum());
    Ok(Json(Tree { prefix, separator, prefixes, keys, omitted }))
}

impl PrefixGroup {
    /// Parses an entry of KEYTREE, which uses the same format for single keys.
    fn of(entry: &Value<'_>, encoding: KeyEncoding) -> Self {
        let fields = entry.items();
        Self {
            name: encoding.encode_value(fields.first()),
            keys: integer(fields.get(1)),
            bytes: integer(fields.get(2)),
            expiring: integer(fields.get(3)),
            next_expiry_ms: fields.get(4).and_then(Value::as_count),
        }
    }
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = About)]
struct KeyMetadata {
    key: String,
    r#type: String,
    /// Memory used by the item.
    bytes: i64,
    value_bytes: u64,
    /// Remaining TTL in seconds, rounded up; -1 if the key does not expire.
    ttl: i64,
    ttl_ms: i64,
    idle_ms: Option<u64>,
    encoding: String,
    slot: u16,
    version: String,
}

/// Returns a key's metadata without its value.
#[utoipa::path(get, path = "/cache/{key}/about", tag = "Keys",
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = KeyMetadata), (status = 404, body = Problem)))]
async fn about(app: AppState, PathParams(key): PathParams) -> Result<Json<KeyMetadata>, Problem> {
    describe(&app, key, KeyEncoding::default()).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AnyKey {
    /// The name of the key.
    key: String,
}

/// Returns the metadata of a key whose name cannot be a path segment: empty, `..`, or arbitrary bytes.
#[utoipa::path(get, path = "/keys/about", tag = "Keys", params(AnyKey, KeyEncoding),
    responses((status = 200, body = KeyMetadata), (status = 404, body = Problem)))]
async fn about_any(
    app: AppState,
    QueryParams(AnyKey { key }): QueryParams<AnyKey>,
    QueryParams(encoding): QueryParams<KeyEncoding>,
) -> Result<Json<KeyMetadata>, Problem> {
    describe(&app, key, encoding).await
}

/// Queries a key's type, size, TTL and OBJECT metadata in one pipeline.
async fn describe(
    app: &AppState,
    key: String,
    encoding: KeyEncoding,
) -> Result<Json<KeyMetadata>, Problem> {
    let name = &encoding.decode("key", &key)?;
    let mut batch = Batch::default();
    // Inspecting a key must not count as an access for eviction.
    batch.add_setup(&[b"CLIENT", b"NO-TOUCH", b"ON"]);
    batch.add(&[b"TYPE", name]);
    batch.add(&[b"MEMORY", b"USAGE", name]);
    batch.add(&[b"STRLEN", name]);
    batch.add(&[b"PTTL", name]);
    batch.add(&[b"OBJECT", b"IDLETIME", name]);
    batch.add(&[b"OBJECT", b"ENCODING", name]);
    batch.add(&[b"OBJECT", b"VERSION", name]);
    let replies = app.gateway.run(batch).await?;
    // Check only the first two: the others fail for collections or under some eviction policies.
    for reply in replies.iter().take(2) {
        reply.checked().map_err(|problem| problem.with_key(&key))?;
    }
    let values: Vec<Value<'_>> = replies.iter().map(Reply::value).collect();
    let [kind, Value::Integer(bytes), length, Value::Integer(ttl_ms), idle, format, version] =
        &values[..]
    else {
        return Err(Problem::key_not_found(&key));
    };
    Ok(Json(KeyMetadata {
        r#type: text(Some(kind)),
        bytes: *bytes,
        // STRLEN fails for collections.
        value_bytes: length.as_count().unwrap_or(*bytes as u64),
        ttl: seconds(*ttl_ms),
        ttl_ms: *ttl_ms,
        // LFU policies do not track idle time.
        idle_ms: idle.as_count().map(|idle_s| idle_s * 1000),
        encoding: text(Some(format)),
        slot: app.cluster().colocation.slots(app.gateway.caller()?.db).of(name).number(),
        version: text(Some(version)),
        key,
    }))
}

#[derive(Deserialize, ToSchema)]
struct Names {
    keys: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct Values {
    /// `null` for keys that do not exist.
    #[schema(value_type = BTreeMap<String, AnyJson>)]
    values: BTreeMap<String, Placeholder>,
}

/// Reads several values.
#[utoipa::path(post, path = "/mget", tag = "Keys", request_body = Names,
    responses((status = 200, body = Values), (status = 400, body = Problem)))]
async fn mget(
    app: AppState,
    JsonBody(Names { mut keys }): JsonBody<Names>,
) -> Result<Response, Problem> {
    check_key_count(keys.len())?;
    // The order of the response.
    keys.sort_unstable();
    keys.dedup();
    let mut batch = Batch::default();
    keys.iter().for_each(|key| batch.add(&[b"GETITEM", key.as_bytes()]));
    let (replies, mut items) = (app.gateway.run(batch).await?, Vec::with_capacity(keys.len()));
    for (key, reply) in keys.iter().zip(&replies) {
        items.push(FetchedItem::of(reply.checked().map_err(|problem| problem.with_key(key))?));
    }
    let stored: Vec<_> = items.iter().map(|item| Some(&item.as_ref()?.stored)).collect();
    let values = keys.into_iter().map(|key| (key, Placeholder)).collect();
    Ok(respond_with_values(&Values { values }, &stored))
}

/// Validates the number of keys requested for a response.
fn check_limit(count: usize) -> Result<usize, Problem> {
    match count {
        1..=KEYS_MAX => Ok(count),
        _ => Err(Problem::bad_request(format!("{count} keys: expected 1 to {KEYS_MAX}"))),
    }
}

fn check_key_count(keys: usize) -> Result<(), Problem> {
    match keys {
        0..=KEYS_MAX => Ok(()),
        _ => Err(Problem::bad_request(format!("{keys} keys: expected at most {KEYS_MAX}"))),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Entries {
    /// Values by key.
    #[schema(example = json!({"user:1": {"name": "Ann"}, "visits": 41}))]
    entries: BTreeMap<String, AnyJson>,
    /// TTL in seconds, applied to all entries.
    ttl: Option<Span>,
    /// TTL in milliseconds. Takes precedence over `ttl`.
    ttl_ms: Option<Span>,
}

#[derive(Serialize, ToSchema)]
struct Message {
    message: String,
}

/// Stores several values sequentially, not atomically.
#[utoipa::path(post, path = "/mset", tag = "Keys", request_body = Entries,
    responses((status = 200, body = Message), (status = 400, body = Problem)))]
async fn mset(
    app: AppState,
    JsonBody(Entries { entries, ttl, ttl_ms }): JsonBody<Entries>,
) -> Result<Json<Message>, Problem> {
    check_key_count(entries.len())?;
    let ttl_ms = requested_ttl_ms(ttl, ttl_ms)?;
    let message = format!("{} values set successfully", entries.len());
    let stored = entries.into_iter().map(|(key, value)| (key, StoredValue::from_json(value)));
    set_all(&app, stored.collect(), ttl_ms).await?;
    Ok(Json(Message { message }))
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(example = json!({"pattern": "user:*", "dryRun": true}))]
struct Deletion {
    /// A Redis glob pattern, such as `user:*`.
    pattern: String,
    /// Count the matching keys without deleting them.
    #[serde(default)]
    dry_run: bool,
    /// The cursor from the previous response.
    cursor: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Deleted {
    matched: usize,
    deleted: u64,
    /// Memory used by the matching keys.
    bytes: u64,
    /// If set, the scan is incomplete: repeat the request with this cursor.
    cursor: Option<String>,
}

/// Deletes the keys that match a pattern, up to 10,000 per request.
#[utoipa::path(post, path = "/keys/delete", tag = "Keys", params(KeyEncoding), request_body = Deletion,
    responses((status = 200, body = Deleted), (status = 400, body = Problem)))]
async fn delete(
    app: AppState,
    QueryParams(encoding): QueryParams<KeyEncoding>,
    JsonBody(request): JsonBody<Deletion>,
) -> Result<Json<Deleted>, Problem> {
    if request.pattern.is_empty() {
        return Err(Problem::bad_request("pattern is empty: expected one such as user:*"));
    }
    let mut keys = Vec::new();
    let glob = encoding.decode("pattern", &request.pattern)?;
    let cursor = scan(&app, &glob, request.cursor, DELETED_MAX, &mut keys).await?;
    let (mut bytes, mut deleted) = (0, 0);
    for chunk in keys.chunks(KEYS_MAX) {
        let mut batch = Batch::default();
        chunk.iter().for_each(|key| batch.add(&[b"MEMORY", b"USAGE", key]));
        if !request.dry_run {
            chunk.iter().for_each(|key| batch.add(&[b"UNLINK", key]));
        }
        for (at, reply) in app.gateway.run(batch).await?.iter().enumerate() {
            let number = integer(Some(&reply.checked()?.value()));
            match at < chunk.len() {
                true => bytes += number,
                false => deleted += number,
            }
        }
    }
    Ok(Json(Deleted { matched: keys.len(), deleted, bytes, cursor }))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct HotKeys {
    /// The window over which accesses were counted.
    window_ms: u64,
    /// Estimated total accesses to all keys.
    accesses: u64,
    keys: Vec<HotKey>,
}

#[derive(Serialize, ToSchema)]
struct BigKeys {
    keys: Vec<BigKey>,
}

#[derive(Serialize, ToSchema)]
struct BigKey {
    key: String,
    db: u64,
    /// Memory used by the item.
    bytes: u64,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Count {
    /// The number of keys to return; defaults to 10.
    #[param(minimum = 1, maximum = 1000)]
    count: Option<usize>,
}

/// Lists the most frequently accessed keys of the last minute.
#[utoipa::path(get, path = "/hot-keys", tag = "Keys", params(Count, KeyEncoding),
    responses((status = 200, body = HotKeys)))]
async fn hot_keys(
    app: AppState,
    QueryParams(Count { count }): QueryParams<Count>,
    QueryParams(encoding): QueryParams<KeyEncoding>,
) -> Result<Json<HotKeys>, Problem> {
    let keys = hottest(&app, count, |name| encoding.encode(name)).await?;
    let first = keys.first().filter(|first| first.share > 0.0);
    let accesses = first.map_or(0, |first| (first.accesses as f64 / first.share).round() as u64);
    Ok(Json(HotKeys { window_ms: HOT_KEYS_WINDOW_MS, accesses, keys }))
}

/// Returns up to `count` (default 10) keys that each receive more than 1 % of all accesses.
pub(crate) async fn hottest(
    app: &AppState,
    count: Option<usize>,
    encode: impl Fn(&[u8]) -> String,
) -> Result<Vec<HotKey>, Problem> {
    let reply = ranking(app, "hotkeys", count).await?;
    let value = reply.value();
    let keys = visible_rows(app, &value).map(|row| HotKey {
        key: encode(row.field("key").and_then(Value::as_bytes).unwrap_or_default()),
        db: integer(row.field("db")),
        accesses: integer(row.field("accesses")),
        share: text(row.field("percent")).parse().unwrap_or(0.0) / 100.0,
    });
    Ok(keys.collect())
}

/// Lists the keys that use the most memory.
#[utoipa::path(get, path = "/big-keys", tag = "Keys", params(Count, KeyEncoding),
    responses((status = 200, body = BigKeys)))]
async fn big_keys(
    app: AppState,
    QueryParams(Count { count }): QueryParams<Count>,
    QueryParams(encoding): QueryParams<KeyEncoding>,
) -> Result<Json<BigKeys>, Problem> {
    let reply = ranking(&app, "bigkeys", count).await?;
    let value = reply.value();
    let keys = visible_rows(&app, &value).map(|row| BigKey {
        key: encoding.encode_value(row.field("key")),
        db: integer(row.field("db")),
        bytes: integer(row.field("bytes")),
    });
    Ok(Json(BigKeys { keys: keys.collect() }))
}

/// Runs `command`, HOTKEYS or BIGKEYS, for the top `count` keys (default 10) of all databases.
async fn ranking(app: &AppState, command: &str, count: Option<usize>) -> Result<Reply, Problem> {
    let count = check_limit(count.unwrap_or(10))?.to_string();
    app.gateway.call_permitted_as(command, &[command.as_bytes(), b"COUNT", count.as_bytes()]).await
}

/// The rows of a ranking that are in the caller's databases.
fn visible_rows<'a, 'b>(
    app: &'a AppState,
    ranking: &'a Value<'b>,
) -> impl Iterator<Item = &'a Value<'b>> {
    ranking.items().iter().filter(|row| app.gateway.sees_database(integer(row.field("db")) as u8))
}

/// Deletes all keys in all databases on all nodes.
#[utoipa::path(post, path = "/flush", tag = "Keys", responses((status = 200, body = Flushed)))]
async fn flush(app: AppState) -> Result<Json<Flushed>, Problem> {
    app.gateway.call(&[b"FLUSHALL"]).await?;
    let cluster = app.cluster();
    let results = cluster.nodes.values().map(|node| FlushedNode {
        node_url: cluster::url_of(&app, &node.info),
        success: !node.is_down,
    });
    Ok(Json(Flushed { message: "Cache flushed successfully", results: results.collect() }))
}

#[derive(Serialize, ToSchema)]
struct Flushed {
    message: &'static str,
    results: Vec<FlushedNode>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct FlushedNode {
    node_url: String,
    success: bool,
}
