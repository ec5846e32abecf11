//! DUMP and RESTORE, in the Redis format.
//!
//! ```text
//! type │ value │ version of the format │ CRC-64
//! ```

pub(crate) mod builder;
pub(crate) mod compact;
mod conversion;
mod digest;
pub mod file;
mod file_writer;
mod functions;
pub(crate) mod module;
pub(crate) mod read;
mod roaring;
#[cfg(test)]
mod tests;
pub(crate) mod write;

use crc::{CRC_64_REDIS, Crc, Table};
use velodrome_collections::{Kind, Row, Rows, View, flat};
use velodrome_engine::{COUNTER_TAG, Engine, Item, Key, Write, is_packed_tag, is_string_tag};
use velodrome_protocol::command::{Expiry, Restore};
use velodrome_protocol::resp::{Encoder, parse_i64};

use crate::collections::streams::entry_id;
use crate::collections::streams::fields::Schemas;
use crate::collections::{CollectionRef, WrongType, apply_edits, bulk_or_null, look_up_for_write};
use crate::set::item_expiry;
use crate::types::PackedType;
use crate::{Budget, CommandEffects, ExecContext, Failure, engine_failure, invalid_expire};
use conversion::{CONVERTED, Templates, convert};
use read::RestoreError::Corrupt;
use read::{LZF_RATIO_MAX, Object, Reader};

pub use functions::{dump_functions, parse_functions};

/// The error for a payload with an invalid footer.
pub const CORRUPT_PAYLOAD: &str = "ERR DUMP payload version or checksum are wrong";

/// The RDB version of Redis 7.0. Older releases can read everything in it except streams.
const VERSION: u16 = 10;
const VERSION_WITHOUT_STREAMS: u16 = 9;
const STREAM: u8 = 19;
/// The first version with hash field expiration: Redis 7.4.
const VERSION_WITH_FIELD_TTLS: u16 = 12;
const VERSION_OF_VALKEY_9: u16 = 80;
/// The highest version known: Valkey 9.2's. Those of Redis are far below it.
const VERSION_MAX: u16 = 81;
/// Longer collections are restored in chunks of about this length.
const CHUNK_BYTES: usize = 8 << 20;
/// The same for an import. Its node may be serving, and builds a chunk without a pause: 8 MiB of a sorted set take
/// long enough for a failover.
const IMPORT_CHUNK_BYTES: usize = 256 << 10;
/// The budget for one value of an RDB file: twice the longest collection.
const FILE_VALUE_BYTES_MAX: u32 = 2 << 30;
/// Usually enough for what a payload adds to a packed value.
const PACKED_ENVELOPE_BYTES: usize = 256;
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(crate) fn dump(item: Option<Item<'_>>, ctx: &ExecContext, out: &mut Encoder<'_>) {
    bulk_or_null(item.and_then(|item| payload_of(item, ctx)).as_deref(), out);
}

/// DUMPITEM: the payload, the expiry time or -1, and the client flags. It counts as no access.
pub fn dump_item(
    engine: &Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let is_placeholder = |item: &Item<'_>| {
        is_string_tag(item.tag)
            && item.tag != 0
            && crate::is_placeholder(item.tag, &item.value.as_bytes())
    };
    let Some(item) = engine.peek(key, ctx.now_ms).filter(|item| !is_placeholder(item)) else {
        return out.null_array();
    };
    let Item { expires_at_ms, client_flags, .. } = item;
    let Some(payload) = payload_of(item, ctx) else { return out.null_array() };
    out.array(3);
    out.bulk(&payload);
    out.integer(expires_at_ms.map_or(-1, |at_ms| ctx.to_wall_ms(at_ms.get()) as i64));
    out.integer(client_flags.into());
}

/// `None` for a hash whose fields have all expired.
fn payload_of(item: Item<'_>, ctx: &ExecContext) -> Option<Vec<u8>> {
    let Some(kind) = Kind::of(item.tag) else {
        if is_packed_tag(item.tag) {
            return restore_payload_of_packed(item.tag, &item.value.as_bytes());
        }
        let mut object = vec![0];
        write::push_string(&item.value.as_bytes(), &mut object);
        return Some(add_footer(object));
    };
    let found = CollectionRef::of(Some(item), kind, 0).ok()?.at(ctx);
    Some(found.view()).filter(|view| !view.is_empty()).map(|view| dump_collection(&view))
}

/// The RESTORE payload for a packed value; `None` if this release does not know its tag.
#[must_use]
pub fn restore_payload_of_packed(tag: u8, value: &[u8]) -> Option<Vec<u8>> {
    let mut object = Vec::with_capacity(value.len() + PACKED_ENVELOPE_BYTES);
    object.push(module::MODULE);
    module::push_packed(PackedType::of_tag(tag)?, value, &mut object);
    Some(add_footer(object))
}

/// The tag and the bytes of the packed value in a DUMP payload, if it has one.
#[must_use]
pub fn packed_of_payload(payload: &[u8]) -> Option<(u8, Vec<u8>)> {
    let (kind, object) = file::split_payload(payload)?;
    let Object::Module(value) = Object::parse(kind, &mut Reader(object))? else { return None };
    value.read(Budget::new(FILE_VALUE_BYTES_MAX)).ok()
}

fn dump_collection(view: &View<'_>) -> Vec<u8> {
    let mut object = vec![0];
    object[0] = write::push_collection(view, &mut object);
    add_footer(object)
}

/// The RESTORE payloads for a collection in its flat form. A long one is split into chunks, of
/// which all but the first are for `RESTORE … APPEND`.
pub fn restore_payloads(kind: Kind, flat_form: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    chunks(kind, flat_form, CHUNK_BYTES)
}

fn chunks(kind: Kind, flat_form: &[u8], chunk_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut rows = Rows::of(kind, flat_form).peekable();
    // Each chunk of a stream starts with the rows before the entries, and splits happen only at entries.
    let metadata = rows.clone().take_while(move |row| !may_start_chunk(kind, row));
    let mut is_first = true;
    std::iter::from_fn(move || {
        rows.peek()?;
        let (mut chunk, mut len) = (Vec::new(), 0);
        if !std::mem::take(&mut is_first) {
            chunk.extend(metadata.clone());
        }
        while let Some(row) = rows.next_if(|row| len < chunk_bytes || !may_start_chunk(kind, row)) {
            len += 1 + row.name.len() + row.value.len();
            chunk.push(row);
        }
        Some(dump_collection(&View::flat(kind, 0, &flat(kind, chunk.into_iter()))))
    })
}

fn may_start_chunk(kind: Kind, row: &Row<'_>) -> bool {
    kind != Kind::Stream || entry_id(row.name).is_some()
}

/// The RESTORE payloads for an RDB value of this type, chunked as by [`restore_payloads`]. `None`
/// if it is corrupt.
#[must_use]
pub fn restore_payloads_from_rdb(kind: u8, object: &[u8]) -> Option<Vec<Vec<u8>>> {
    // A short value can still be long once it is decompressed.
    let fits = || {
        Object::parse(kind, &mut Reader(object))
            .is_some_and(|it| it.edits(Budget::new(IMPORT_CHUNK_BYTES as u32)).is_ok())
    };
    if matches!(kind, 0 | module::MODULE)
        || object.len() <= CHUNK_BYTES / LZF_RATIO_MAX
        || object.len() <= IMPORT_CHUNK_BYTES && fits()
    {
        return Some(vec![add_footer([&[kind], object].concat())]);
    }
    let budget = Budget::new(FILE_VALUE_BYTES_MAX);
    let edits = Object::parse(kind, &mut Reader(object))?.edits(budget).ok()?;
    // Each chunk of a stream repeats its groups with their pending entries.
    let chunk_bytes = if edits.kind() == Kind::Stream { CHUNK_BYTES } else { IMPORT_CHUNK_BYTES };
    Some(chunks(edits.kind(), &edits.to_flat(0), chunk_bytes).collect())
}

/// Appends the version and checksum to a type byte and value, which gives a RESTORE payload.
pub(crate) fn add_footer(mut object: Vec<u8>) -> Vec<u8> {
    let version = match object.first() {
        Some(&write::EXPIRING_HASH) => VERSION_WITH_FIELD_TTLS,
        Some(&file::VALKEY_EXPIRING_HASH) => VERSION_OF_VALKEY_9,
        Some(&(STREAM | file::FUNCTION)) | None => VERSION,
        _ => VERSION_WITHOUT_STREAMS,
    };
    object.extend(version.to_le_bytes());
    let checksum = CHECKSUM.checksum(&object);
    object.extend(checksum.to_le_bytes());
    object
}

/// A payload without its version and checksum. `None` if it is too short or the checksum is wrong.
fn strip_footer(payload: &[u8]) -> Option<&[u8]> {
    let (object, checksum) = payload.split_last_chunk::<8>()?;
    let is_intact = CHECKSUM.checksum(object) == u64::from_le_bytes(*checksum);
    object.split_last_chunk::<2>().map(|(object, _)| object).filter(|_| is_intact)
}

/// A later version may give a known type byte another meaning.
fn has_known_version(payload: &[u8]) -> bool {
    payload
        .last_chunk::<10>()
        .is_some_and(|[low, high, ..]| u16::from_le_bytes([*low, *high]) <= VERSION_MAX)
}

pub(crate) fn restore(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    command: &Restore<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let Restore { ttl_ms, payload, replace: replaces, is_absolute, append: appends, .. } = *command;
    if !replaces && !appends && engine.peek(key, ctx.now_ms).is_some() {
        return Err("BUSYKEY Target key name already exists.".into());
    }
    if ttl_ms < 0 {
        return Err("ERR Invalid TTL value, must be >= 0".into());
    }
    let expiry = match ttl_ms {
        0 => Expiry::Persist,
        _ if is_absolute => Expiry::PxAt(ttl_ms),
        _ => Expiry::Px(ttl_ms),
    };
    let item_expiry = item_expiry(expiry, ctx).ok_or_else(|| invalid_expire("restore"))?;
    let object = file::split_payload(payload).filter(|_| has_known_version(payload));
    let (mut kind, object) = object.ok_or(CORRUPT_PAYLOAD)?;
    let converted;
    let mut from = Reader(object);
    let mut budget = ctx.result_limit.value_budget();
    if CONVERTED.contains(&kind) {
        let value = convert(kind, &mut from, &Templates::new(), budget);
        let value = value.filter(|_| from.0.is_empty()).ok_or(Corrupt)?;
        (kind, converted) = value.map_err(|reason| format!("ERR {reason}"))?;
        from = Reader(&converted);
    }
    match Object::parse(kind, &mut from).filter(|_| from.0.is_empty()).ok_or(Corrupt)? {
        Object::String(text) => {
            let value = text.read(&mut budget)?;
            // A payload does not say whether INCR wrote it, and a queue must not lose its counter.
            let is_counter = ttl_ms == 0 && parse_i64(&value).is_some();
            let tag = if is_counter { COUNTER_TAG } else { 0 };
            let write = Write { expiry: item_expiry, tag, ..Write::plain(&value) };
            engine.set(key, write, ctx.now_ms).map_err(|error| engine_failure(engine, &error))?;
        }
        Object::Module(value) => {
            if value.packed_type().is_none() {
                let (name, version) = (value.name(), value.version());
                return Err(
                    format!("ERR the type {name}, version {version}, is not supported").into()
                );
            }
            let (tag, value) = value.read(budget)?;
            let write = Write { expiry: item_expiry, tag, ..Write::plain(&value) };
            engine.set(key, write, ctx.now_ms).map_err(|error| engine_failure(engine, &error))?;
        }
        object if appends => {
            let kind = object.kind().ok_or(WrongType)?;
            let found = look_up_for_write(engine, key, kind, ctx)?;
            let schemas =
                (kind == Kind::Stream).then(|| Schemas::of(found.view().rows()).into_owned());
            let edits = object.edits_after(found.view().len(), schemas, budget)?;
            drop(found);
            apply_edits(engine, key, &edits, ctx)?;
        }
        object => {
            let edits = object.edits_after(0, Some(Schemas::default()), budget)?;
            let flat = edits.to_flat(engine.collection_seed());
            if flat.is_empty() {
                return Err(Corrupt.into());
            }
            let stored = engine.set_collection(key, edits.kind(), &flat, item_expiry, ctx.now_ms);
            stored.map_err(|error| engine_failure(engine, &error))?;
        }
    }
    command.idle_s.inspect(|s| engine.set_idle_ms(key, s.saturating_mul(1000), ctx.now_ms));
    command.frequency.inspect(|counter| engine.set_frequency(key, *counter));
    out.ok();
    Ok(())
}
