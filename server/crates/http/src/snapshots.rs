//! Snapshot routes: `/save`, `/load`, `/snapshot` and `/snapshots`.
//!
//! Snapshots are in the data directory, or in a fallback directory if the node has none. On a node without
//! persistence, `/save` reads all items as a client would, and writes them in the same format.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_collections::{Kind, Row, flat};
use velodrome_commands::{
    EXPIRING_HASH_FLAGS, PACKED_ITEM, is_placeholder, kind_of_flags, packed_of_payload,
    restore_payload_of_packed, restore_payloads,
};
use velodrome_engine::aof::{self, FRAME_HEADER_LEN, FileHeader};
use velodrome_engine::{Change, Effect, ValueRef, Version, is_packed_tag};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::{Value, parse_f64};
use velodrome_storage::items::SnapshotItems;
use velodrome_storage::saved;

use crate::body::{LegacySuccess, OptionalJsonBody, QueryParams, prefers};
use crate::gateway::{Batch, Reply, bytes_of, text};
use crate::guard::reject_unverifiable_get;
use crate::json_snapshot::JsonItem;
use crate::problem::Problem;
use crate::text::utf8_of;
use crate::value::StoredValue;
use crate::{AppState, json_snapshot};

const FILE_NAME_LEN_MAX: usize = 200;
/// The default snapshot name on a node without persistence.
const DEFAULT_NAME: &str = "cache.snapshot";
/// Keys per batch.
const KEYS_PER_BATCH: usize = 64;
/// A frame is written once it exceeds this size.
const FRAME_BYTES_TARGET: usize = 1 << 20;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(save)).routes(routes!(load)).routes(routes!(snapshot))
}

pub(crate) fn metrics_routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(snapshots))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Snapshot {
    /// The snapshot's name. Defaults to the latest snapshot.
    #[param(example = "monday")]
    file: Option<String>,
}

/// Extracts the name for `/save` or `/load`, if the request is permitted.
impl FromRequest<AppState> for Snapshot {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &AppState) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let Ok(ref app) = AppState::from_request_parts(&mut parts, app).await;
        let QueryParams(Self { mut file }) =
            QueryParams::from_request_parts(&mut parts, app).await?;
        reject_unverifiable_get(&parts.method, &parts.headers)?;
        if file.is_none() {
            // Ignoring a name in the body would save or load another snapshot.
            let request = Request::from_parts(parts, body);
            OptionalJsonBody(Self { file }) = OptionalJsonBody::from_request(request, app).await?;
        }
        // This prevents path traversal. Names with a leading dot are reserved for incomplete files.
        let is_plain = |file: &String| {
            (1..=FILE_NAME_LEN_MAX).contains(&file.len())
                && !file.starts_with('.')
                && !file.contains(['/', '\\', '\0'])
        };
        if !file.as_ref().is_none_or(is_plain) {
            return Err(Problem::bad_request("file must be a plain name, such as monday"));
        }
        let user = &app.gateway.caller()?.user;
        if !user.may_run("save") {
            let why = "this requires permission to run SAVE";
            return Err(Problem::forbidden(format!("'{}' may not save or load: {why}", user.name)));
        }
        app.gateway.require_all_databases()?;
        Ok(Self { file })
    }
}

/// The data directory; `None` if persistence is disabled.
pub(crate) fn data_directory(app: &AppState) -> Option<PathBuf> {
    app.config.data_dir.clone().filter(|_| app.backend.has_snapshots())
}

/// The directory for snapshots: the data directory, or the fallback if there is none.
async fn directory(app: &AppState) -> Result<PathBuf, Problem> {
    if let Some(directory) = &app.config.data_dir {
        return Ok(directory.clone());
    }
    let port = app.config.http_port.to_string();
    on_disk(move || fallback_directory(&port)).await
}

/// Creates the fallback directory, in the user's state directory or else in the temporary directory.
/// The port distinguishes nodes on the same host.
fn fallback_directory(port: &str) -> io::Result<PathBuf> {
    let create = |dir: &Path| DirBuilder::new().recursive(true).mode(0o700).create(dir);
    let variable =
        |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME")
        .or_else(|| variable("HOME").map(|home| home.join(".local/state")))
        .map(|state| state.join("velodrome").join(port));
    if let Some(dir) = state.filter(|dir| create(dir).is_ok()) {
        return Ok(dir);
    }
    let uid = rustix::process::geteuid().as_raw();
    let shared = std::env::temp_dir().join(format!("velodrome-{uid}"));
    create(&shared)?;
    // Another user may have created it first.
    let found = fs::symlink_metadata(&shared)?;
    if !found.is_dir() || found.uid() != uid || found.permissions().mode() & 0o077 != 0 {
        let text = format!("{} is not private to this user: use --data-dir", shared.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    let dir = shared.join(port);
    create(&dir)?;
    Ok(dir)
}

/// Runs blocking file I/O off the HTTP thread, and maps its errors to problems.
async fn on_disk<T: Send + 'static>(
    task: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    let done = tokio::task::spawn_blocking(task).await.map_err(|_| Problem::bad_reply())?;
    done.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            Problem::not_found("There is no such snapshot: /snapshots lists them")
        }
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "The file is not a snapshot, or is corrupt. Any items before the corruption were \
             loaded. JSON must be a map from keys to values, or a list of items with `key` \
             and `value`. An RDB file or a backup needs `velodrome cluster restore`",
        ),
        _ => {
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("Snapshot I/O error: {error}"))
        }
    })
}

#[derive(Serialize, ToSchema)]
struct SavedTo {
    status: &'static str,
    message: &'static str,
    /// The snapshot's path; `null` for the unnamed latest snapshot, which the next one replaces.
    file: Option<String>,
}

/// Writes a snapshot and responds once it is on disk. A named snapshot is kept until you delete it.
#[utoipa::path(method(get, post), path = "/save", tag = "Older routes", params(Snapshot),
    responses((status = 200, body = SavedTo), (status = 400, body = Problem)))]
async fn save(app: AppState, headers: HeaderMap, snapshot: Snapshot) -> Result<Response, Problem> {
    let path = match (data_directory(&app), snapshot.file) {
        (Some(directory), file) => {
            app.gateway.call(&[b"SAVE"]).await?;
            match file {
                Some(file) => Some(on_disk(move || saved::save_as(&directory, &file)).await?),
                None => None,
            }
        }
        (None, file) => {
            let directory = directory(&app).await?;
            Some(write_all(&app, &directory, file.as_deref().unwrap_or(DEFAULT_NAME)).await?)
        }
    };
    if prefers(&headers, "text/plain") {
        return Ok("OK".into_response());
    }
    let file = path.map(|path| path.display().to_string());
    Ok(Json(SavedTo { status: "success", message: "OK", file }).into_response())
}

/// Reads all items as a client would and writes them to a snapshot. Returns its path.
async fn write_all(app: &AppState, directory: &Path, name: &str) -> Result<PathBuf, Problem> {
    let run = getrandom::u64().map_err(|_| Problem::bad_reply())?;
    let (dir, name) = (saved::saved_dir(directory), name.to_owned());
    let new = dir.join(format!(".{run:x}"));
    let (dir_to_create, path) = (dir.clone(), new.clone());
    let mut file = on_disk(move || {
        DirBuilder::new().recursive(true).mode(0o700).create(dir_to_create)?;
        let mut file = File::create_new(path)?;
        file.write_all(&FileHeader { run_id: run, first_frame: 1 }.encode())?;
        Ok(file)
    })
    .await?;
    let written = async {
        let mut writer = FrameWriter { run, next: 1, records: aof::format_record() };
        for db in 0..app.config.databases {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let (next, mut pending) = keys_from(app, db, &from).await?;
                cursor = next;
                while let Some(keys) = pending.pop() {
                    match read_items(app, db, &keys, &mut writer.records).await {
                        // The replies exceeded the batch size limit: retry in halves.
                        Err(problem) if problem.status == 507 && keys.len() > 1 => {
                            pending.extend(keys.chunks(keys.len().div_ceil(2)).map(<[_]>::to_vec));
                        }
                        read => read?,
                    }
                    if writer.records.len() > FRAME_BYTES_TARGET {
                        let frame = writer.take();
                        file = on_disk(move || file.write_all(&frame).map(|()| file)).await?;
                    }
                }
            }
        }
        let (last, end) = (writer.take(), writer.end());
        let (new, path) = (new.clone(), dir.join(name));
        on_disk(move || {
            file.write_all(&last)?;
            file.write_all(&end)?;
            file.sync_all()?;
            fs::rename(new, &path)?;
            File::open(&dir)?.sync_all()?;
            Ok(path)
        })
        .await
    };
    let written = written.await;
    if written.is_err() {
        let _ = on_disk(move || fs::remove_file(new)).await;
    }
    written
}

/// Encodes a snapshot's frames.
struct FrameWriter {
    run: u64,
    next: u64,
    records: Vec<u8>,
}

impl FrameWriter {
    /// Seals the buffered records into a frame. Returns nothing if there are none, because an empty
    /// frame marks the end.
    fn take(&mut self) -> Vec<u8> {
        if self.records.is_empty() { Vec::new() } else { self.end() }
    }

    /// Seals the buffered records into a frame. With none, this is the snapshot's end marker.
    fn end(&mut self) -> Vec<u8> {
        let mut frame = vec![0; FRAME_HEADER_LEN];
        frame.append(&mut self.records);
        aof::seal(&mut frame, self.run, self.next, 0);
        self.next += 1;
        frame
    }
}

type Keys = Vec<Vec<u8>>;

/// Scans one page of a database. Returns the next cursor and the keys in batches.
async fn keys_from(
    app: &AppState,
    db: u8,
    cursor: &str,
) -> Result<(Option<String>, Vec<Keys>), Problem> {
    let mut batch = Batch::in_database(db);
    batch.add(&[b"SCAN", cursor.as_bytes(), b"COUNT", b"1000"]);
    let replies = app.gateway.run(batch).await?;
    let page = replies.first().ok_or_else(Problem::bad_reply)?.checked()?.value();
    let [next, keys] = page.items() else { return Err(Problem::bad_reply()) };
    let next = text(Some(next));
    let keys: Keys = keys.items().iter().map(|key| bytes_of(key).to_vec()).collect();
    let groups = keys.chunks(KEYS_PER_BATCH).map(<[_]>::to_vec).collect();
    Ok(((next != "0").then_some(next), groups))
}

/// Fetches these keys with GETITEM and appends them to `records` in the snapshot format.
async fn read_items(
    app: &AppState,
    db: u8,
    keys: &[Vec<u8>],
    records: &mut Vec<u8>,
) -> Result<(), Problem> {
    let mut batch = Batch::in_database(db);
    // Saving a key must not count as an access for eviction.
    batch.add_setup(&[b"CLIENT", b"NO-TOUCH", b"ON"]);
    keys.iter().for_each(|key| batch.add(&[b"GETITEM", key]));
    let (now_ms, replies) = (wall_ms(), app.gateway.run(batch).await?);
    let (packed, others): (Vec<_>, Vec<_>) =
        keys.iter().cloned().zip(replies).partition(|(_, reply)| is_packed(reply));
    let (keys, replies): (Keys, Vec<Reply>) = others.into_iter().unzip();
    let mut expiry_times = field_expiry_times(app, db, &keys, &replies).await?;
    read_packed(app, db, packed.into_iter().map(|(key, _)| key).collect(), records).await?;
    for (key, reply) in keys.iter().zip(replies) {
        // Skip keys that expired or were deleted after the scan.
        let Value::Array(fields) = reply.checked()?.value() else { continue };
        let [_, Value::Integer(ttl_ms), Value::Integer(flags), value] = &fields[..] else {
            return Err(Problem::bad_reply());
        };
        let kind = matches!(value, Value::Array(_)).then(|| kind_of_flags(*flags as u32));
        let mut expiry_times = expiry_times.remove(key).unwrap_or_default().into_iter();
        let with_expiry = |row| match (row, expiry_times.next()) {
            (Row { name, value, .. }, Some(at_ms)) => Row::with_expiry(name, value, at_ms),
            (row, None) => row,
        };
        let rows = kind.map(|kind| flat(kind, rows_of(value.items(), kind).map(with_expiry)));
        let change = Change::Written {
            key,
            value: ValueRef::Inline(rows.as_deref().unwrap_or_else(|| bytes_of(value))),
            expires_at_ms: u64::try_from(*ttl_ms).ok().and_then(|it| NonZeroU64::new(now_ms + it)),
            client_flags: if kind.is_some() { 0 } else { *flags as u32 },
            tag: kind.map_or(0, Kind::tag),
        };
        let slot = velodrome_ring::key_slot(key);
        aof::push_effect(&Effect { slot, db, version: Version(0), change }, records);
    }
    Ok(())
}

/// Whether GETITEM has found a packed value, which it refuses or returns without its type.
fn is_packed(reply: &Reply) -> bool {
    match reply.value() {
        Value::Error(text) => text.starts_with(b"WRONGTYPE"),
        item => {
            matches!(item.items(), [_, _, Value::Integer(flags), _] if flags & PACKED_ITEM != 0)
        }
    }
}

/// Like [`read_items`], for packed values.
async fn read_packed(
    app: &AppState,
    db: u8,
    keys: Keys,
    records: &mut Vec<u8>,
) -> Result<(), Problem> {
    if keys.is_empty() {
        return Ok(());
    }
    let mut batch = Batch::in_database(db);
    keys.iter().for_each(|key| batch.add(&[b"DUMPITEM", key]));
    for (key, reply) in keys.iter().zip(app.gateway.run(batch).await?) {
        let item = reply.checked()?.value();
        let [payload, expiry, _] = item.items() else { continue };
        // A client has replaced it meanwhile.
        let Some((tag, value)) = packed_of_payload(bytes_of(payload)) else { continue };
        let (value, expires_at_ms) =
            (ValueRef::Inline(&value), expiry.as_count().and_then(NonZeroU64::new));
        let change = Change::Written { key, value, expires_at_ms, client_flags: 0, tag };
        let slot = velodrome_ring::key_slot(key);
        aof::push_effect(&Effect { slot, db, version: Version(0), change }, records);
    }
    Ok(())
}

/// Queries the field expiry times of the hashes that GETITEM flags as having any; 0 means no expiry.
async fn field_expiry_times(
    app: &AppState,
    db: u8,
    keys: &[Vec<u8>],
    items: &[Reply],
) -> Result<HashMap<Vec<u8>, Vec<u64>>, Problem> {
    let (mut batch, mut queried) = (Batch::in_database(db), Vec::new());
    for (key, item) in keys.iter().zip(items) {
        if let [_, _, Value::Integer(flags), Value::Array(elements)] =
            item.checked()?.value().items()
            && *flags == i64::from(EXPIRING_HASH_FLAGS)
        {
            let count = (elements.len() / 2).to_string();
            let names = elements.as_chunks().0.iter().map(|[name, _]| bytes_of(name));
            let args = [b"HPEXPIRETIME", &key[..], b"FIELDS", count.as_bytes()].into_iter();
            batch.add(&args.chain(names).collect::<Vec<_>>());
            queried.push(key.clone());
        }
    }
    if queried.is_empty() {
        return Ok(HashMap::new());
    }
    let expiry_of = |reply: &Value<'_>| match reply {
        // The field no longer exists, so give it an expiry time in the past.
        Value::Integer(-2) => 1,
        Value::Integer(expires_at_ms) => u64::try_from(*expires_at_ms).unwrap_or(0),
        _ => 0,
    };
    let replies = app.gateway.run(batch).await?.into_iter();
    let expiries =
        replies.map(|reply| Ok(reply.checked()?.value().items().iter().map(expiry_of).collect()));
    queried.into_iter().zip(expiries).map(|(key, expiries)| Ok((key, expiries?))).collect()
}

/// Parses a collection's elements (hash fields, set members and so on) from a GETITEM reply.
fn rows_of<'a>(elements: &'a [Value<'_>], kind: Kind) -> impl Iterator<Item = Row<'a>> {
    let has_pairs = matches!(kind, Kind::Hash | Kind::Sorted | Kind::Stream);
    elements.chunks_exact(if has_pairs { 2 } else { 1 }).map(move |element| {
        let (name, second) = (bytes_of(&element[0]), element.get(1).map_or(&b""[..], bytes_of));
        match kind {
            Kind::Sorted => Row::scored(name, parse_f64(second).unwrap_or(0.0)),
            _ => Row { name, value: second, score: 0.0 },
        }
    })
}

/// A snapshot opened for loading.
enum Opened {
    Native(SnapshotItems),
    Json(Vec<JsonItem>),
    /// JSON with an error, which this describes.
    InvalidJson(String),
}

/// Opens the named snapshot, or the latest. Also looks directly in the data directory, where legacy
/// caches stored theirs.
fn open(directory: &Path, name: Option<&str>, now_ms: u64) -> io::Result<Opened> {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    match (saved::open(directory, name).and_then(|it| SnapshotItems::open(it, now_ms)), name) {
        (Err(error), Some(name))
            if [InvalidData, NotFound, UnexpectedEof].contains(&error.kind()) =>
        {
            let file = File::open(saved::saved_dir(directory).join(name));
            let file = file.or_else(|_| File::open(directory.join(name)))?;
            let mut json = Vec::new();
            file.take(json_snapshot::LEN_MAX + 1).read_to_end(&mut json)?;
            if json.len() as u64 > json_snapshot::LEN_MAX {
                return Err(io::Error::other("JSON snapshots larger than 1 GiB cannot be loaded"));
            }
            let json = utf8_of(&json);
            if !matches!(json.trim_ascii_start(), [b'{' | b'[', ..]) {
                return Err(InvalidData.into());
            }
            Ok(json_snapshot::read(&json, now_ms).map_or_else(Opened::InvalidJson, Opened::Json))
        }
        (opened, _) => opened.map(Opened::Native),
    }
}

/// Loads a snapshot, in native or legacy JSON format. Its items overwrite existing keys; other keys are
/// kept.
#[utoipa::path(method(get, post), path = "/load", tag = "Older routes", params(Snapshot),
    responses((status = 200, body = LegacySuccess), (status = 400, body = Problem),
        (status = 404, body = Problem), (status = 422, body = Problem)))]
async fn load(app: AppState, headers: HeaderMap, snapshot: Snapshot) -> Result<Response, Problem> {
    let (directory, now_ms) = (directory(&app).await?, wall_ms());
    let dir = saved::saved_dir(&directory);
    let file = snapshot.file.or(data_directory(&app).is_none().then(|| DEFAULT_NAME.to_owned()));
    let opened = on_disk(move || open(&directory, file.as_deref(), now_ms)).await;
    let opened = opened.map_err(|problem| match problem.status {
        404 => Problem::not_found(format!("There is no such snapshot in {}", dir.display())),
        _ => problem,
    })?;
    let count = match opened {
        Opened::Native(items) => load_native(&app, items).await?,
        Opened::Json(items) => load_json(&app, &items).await?,
        Opened::InvalidJson(cause) => {
            let text = format!("Nothing was loaded: {cause}");
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, text));
        }
    };
    Ok(LegacySuccess::respond(&headers, format!("{count} keys loaded").into(), "OK"))
}

/// Replays a binary snapshot as SET and RESTORE commands. Returns the number of keys loaded.
async fn load_native(app: &AppState, mut items: SnapshotItems) -> Result<usize, Problem> {
    let mut count = 0;
    while let (Some(records), rest) = on_disk(move || Ok((items.read()?, items))).await? {
        items = rest;
        let mut batch = Batch::default();
        let mut db = app.gateway.caller()?.db;
        for effect in aof::effects(&records, |_| {}).flatten() {
            if effect.db != db {
                db = effect.db;
                batch.add_stateful(&[b"SELECT", db.to_string().as_bytes()]);
            }
            count += usize::from(restore(&effect.change, wall_ms(), &mut batch));
        }
        run(app, batch).await?;
    }
    Ok(count)
}

async fn load_json(app: &AppState, items: &[JsonItem]) -> Result<usize, Problem> {
    let mut count = 0;
    for chunk in items.chunks(KEYS_PER_BATCH) {
        let mut batch = Batch::default();
        for JsonItem { key, value, expires_at_ms } in chunk {
            let StoredValue { bytes, flags } = StoredValue::from_json(value.clone());
            let change = Change::Written {
                key: key.as_bytes(),
                value: ValueRef::Inline(&bytes),
                expires_at_ms: expires_at_ms.and_then(NonZeroU64::new),
                client_flags: flags,
                tag: 0,
            };
            count += usize::from(restore(&change, wall_ms(), &mut batch));
        }
        run(app, batch).await?;
    }
    Ok(count)
}

/// Runs a batch and fails on the first error reply.
async fn run(app: &AppState, batch: Batch) -> Result<(), Problem> {
    let replies = app.gateway.run(batch).await?;
    replies.iter().try_for_each(|reply| reply.checked().map(drop))
}

/// Adds the commands that restore a snapshot item. Returns false if the item is skipped, for example
/// because it has expired.
fn restore(change: &Change<'_>, now_ms: u64, batch: &mut Batch) -> bool {
    let Change::Written { key, value, expires_at_ms, client_flags, tag } = change else {
        return false;
    };
    let value = &value.as_bytes();
    let expires_at_ms = expires_at_ms.map_or(u64::MAX, NonZeroU64::get);
    if expires_at_ms <= now_ms || is_placeholder(*tag, value) {
        return false;
    }
    let (expires_at, flags) = (expires_at_ms.to_string(), client_flags.to_string());
    let expires = expires_at_ms < u64::MAX;
    let ttl = if expires { expires_at.as_bytes() } else { b"0" };
    if is_packed_tag(*tag) {
        let Some(payload) = restore_payload_of_packed(*tag, value) else { return false };
        batch.add(&[b"RESTORE", key, ttl, &payload, b"REPLACE", b"ABSTTL"]);
        return true;
    }
    if let Some(kind) = Kind::of(*tag) {
        for (payload, at) in restore_payloads(kind, value).zip(0..) {
            let mode: &[u8] = if at == 0 { b"REPLACE" } else { b"APPEND" };
            batch.add(&[b"RESTORE", key, ttl, &payload, mode, b"ABSTTL"]);
        }
        return true;
    }
    let mut args: Vec<&[u8]> = vec![b"SET", key, value, b"FLAGS", flags.as_bytes()];
    match expires {
        true => args.extend([&b"PXAT"[..], expires_at.as_bytes()]),
        false => args.push(b"NOTTL"),
    }
    batch.add(&args);
    true
}

/// Starts a snapshot in the background.
#[utoipa::path(post, path = "/snapshot", tag = "Older routes",
    responses((status = 200, body = LegacySuccess), (status = 400, body = Problem),
        (status = 501, body = Problem, description = "There is no data directory")))]
async fn snapshot(app: AppState, headers: HeaderMap) -> Result<Response, Problem> {
    if data_directory(&app).is_none() {
        return Err(Problem::new(
            StatusCode::NOT_IMPLEMENTED,
            "Persistence is disabled on this node: use /save, or start it with --data-dir (in \
             a cluster, also with --appendonly)",
        ));
    }
    app.gateway.call(&[b"BGSAVE"]).await?;
    Ok(LegacySuccess::respond(&headers, "Snapshot started".into(), "Snapshot started"))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Saved {
    /// The snapshot's name; `null` for the unnamed latest snapshot, which the next one replaces.
    file: Option<String>,
    bytes: u64,
    /// Unix time in milliseconds.
    saved_at: u64,
}

/// Lists the latest snapshot and all named snapshots.
#[utoipa::path(get, path = "/snapshots", tag = "Older routes",
    responses((status = 200, body = [Saved])))]
async fn snapshots(app: AppState) -> Result<Json<Vec<Saved>>, Problem> {
    let directory = directory(&app).await?;
    let saved = on_disk(move || saved::list(&directory)).await?.into_iter().map(|found| Saved {
        file: found.name,
        bytes: found.bytes,
        saved_at: found.at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64),
    });
    Ok(Json(saved.collect()))
}
