//! DUMP and RESTORE, in the Redis format.
//!
//! ```text
//! type │ value │ version of the format │ CRC-64
//! ```

pub mod file;
mod functions;
pub(crate) mod packed;
pub(crate) mod read;
#[cfg(test)]
mod tests;
pub(crate) mod write;

use crc::{CRC_64_REDIS, Crc, Table};
use velodrome_collections::{Collection, Edits, Kind, Row, Rows, View, flat};
use velodrome_engine::{Engine, Key, Write};
use velodrome_protocol::command::{Expiry, Restore};
use velodrome_protocol::resp::Encoder;

use crate::collections::fields::OLDER_NODES;
use crate::collections::streams::entry_of;
use crate::collections::{Found, change, to_change, wrong_type};
use crate::get::read;
use crate::set::deadline;
use crate::{Budget, Listener, Moment, invalid_expire, refuse};
use read::Invalid::{self, Damaged};
use read::{Object, Reader};

pub use functions::{dump_functions, functions_of};

/// The error for a payload with an invalid footer.
pub const DAMAGED_PAYLOAD: &str = "ERR DUMP payload version or checksum are wrong";

/// The RDB version of Redis 7.0. Older releases can read everything in it except streams.
const VERSION: u16 = 10;
const VERSION_WITHOUT_STREAMS: u16 = 9;
const STREAM: u8 = 19;
/// The first version with hash field expiration: Redis 7.4.
const VERSION_WITH_DEADLINES: u16 = 12;
/// Longer collections are restored in chunks of about this length.
const PART_BYTES: usize = 8 << 20;
/// The budget for one value of an RDB file: twice the longest collection.
const FILE_VALUE_BYTES_MAX: u32 = 2 << 30;
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(crate) fn dump(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let Some(item) = read(engine, key, moment) else { return out.null() };
    let payload = match Kind::of(item.tag) {
        Some(kind) => match Found::of(Some(item), kind, 0) {
            Ok(found) => of_collection(&found.at(moment).view()),
            Err(_) => return out.null(),
        },
        None => {
            let mut object = vec![0];
            write::push_text(&item.value.as_bytes(), &mut object);
            sealed(object)
        }
    };
    out.bulk(&payload);
}

fn of_collection(view: &View<'_>) -> Vec<u8> {
    let mut object = vec![0];
    object[0] = write::push_collection(view, &mut object);
    sealed(object)
}

/// The RESTORE payloads for a collection in its flat form. A long one is split into chunks, of
/// which all but the first are for `RESTORE … APPEND`.
pub fn dumps_of(kind: Kind, flat_form: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut rows = Rows::of(kind, flat_form).peekable();
    // Each chunk of a stream starts with the metadata row, and splits happen only at entries.
    let about = rows.peek().copied().filter(|_| kind == Kind::Stream);
    let mut is_first = true;
    std::iter::from_fn(move || {
        rows.peek()?;
        let (mut part, mut len) = (Vec::new(), 0);
        part.extend(about.filter(|_| !std::mem::take(&mut is_first)));
        while let Some(row) = rows.next_if(|row| len < PART_BYTES || !may_begin(kind, row)) {
            len += 1 + row.name.len() + row.value.len();
            part.push(row);
        }
        Some(of_collection(&View::flat(kind, 0, &flat(kind, part.into_iter()))))
    })
}

fn may_begin(kind: Kind, row: &Row<'_>) -> bool {
    kind != Kind::Stream || entry_of(row.name, b"").is_some()
}

/// The RESTORE payloads for an RDB value of this type, chunked as by [`restore_payloads`]. `None`
/// if it is corrupt.
#[must_use]
pub fn dumps_of_object(kind: u8, object: &[u8]) -> Option<Vec<Vec<u8>>> {
    if object.len() <= PART_BYTES || kind == 0 {
        return Some(vec![sealed([&[kind], object].concat())]);
    }
    let budget = Budget::new(FILE_VALUE_BYTES_MAX);
    let edits = Object::find(kind, &mut Reader(object))?.edits(0, budget).ok()?;
    Some(dumps_of(edits.kind(), &made_by(&edits, 0)).collect())
}

/// The flat form of the collection that these edits build.
fn made_by(edits: &Edits, seed: u64) -> Vec<u8> {
    let mut collection = Collection::read(edits.kind(), seed, b"");
    collection.apply(edits.as_bytes());
    let mut flat = Vec::new();
    if !collection.is_empty() {
        collection.append_to(&mut flat);
    }
    flat
}

/// Appends the version and checksum to a type byte and value, which gives a RESTORE payload.
fn sealed(mut object: Vec<u8>) -> Vec<u8> {
    let version = match object.first() {
        Some(&write::DATED_HASH) => VERSION_WITH_DEADLINES,
        Some(&(STREAM | file::FUNCTION)) | None => VERSION,
        _ => VERSION_WITHOUT_STREAMS,
    };
    object.extend(version.to_le_bytes());
    let checksum = CHECKSUM.checksum(&object);
    object.extend(checksum.to_le_bytes());
    object
}

/// A payload without its version and checksum. `None` if it is too short or the checksum is wrong.
fn opened(payload: &[u8]) -> Option<&[u8]> {
    let (object, checksum) = payload.split_last_chunk::<8>()?;
    let is_whole = CHECKSUM.checksum(object) == u64::from_le_bytes(*checksum);
    object.split_last_chunk::<2>().map(|(object, _)| object).filter(|_| is_whole)
}

pub(crate) fn restore(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    command: &Restore<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let Restore { ttl_ms, payload, replaces, is_absolute, appends } = *command;
    if !replaces && !appends && engine.peek(key, moment.now_ms).is_some() {
        return out.error("BUSYKEY Target key name already exists.");
    }
    if ttl_ms < 0 {
        return out.error("ERR Invalid TTL value, must be >= 0");
    }
    let expiry = match ttl_ms {
        0 => Expiry::Persist,
        _ if is_absolute => Expiry::PxAt(ttl_ms),
        _ => Expiry::Px(ttl_ms),
    };
    let Some(deadline) = deadline(expiry, moment) else { return invalid_expire("restore", out) };
    let Some((kind, object)) = opened(payload).and_then(<[u8]>::split_first) else {
        return out.error(DAMAGED_PAYLOAD);
    };
    let mut from = Reader(object);
    let budget = moment.result_limit.budget_of_value();
    let stored = match Object::find(*kind, &mut from).filter(|_| from.0.is_empty()) {
        None => Err(Damaged),
        Some(object) if object.is_dated() && !engine.effects().repeats_edits() => {
            return out.error(OLDER_NODES);
        }
        Some(Object::Text(text)) => text.read(&mut { budget }).map(|value| {
            let write = Write { deadline, ..Write::plain(&value) };
            engine.set(key, write, moment.now_ms).map(|_| ())
        }),
        Some(object) if appends => {
            let Some(kind) = object.kind() else { return wrong_type(out) };
            let Ok(found) = to_change(engine, key, kind, moment) else { return wrong_type(out) };
            let len = found.view().len();
            drop(found);
            object.edits(len, budget).map(|edits| change(engine, key, &edits, moment))
        }
        Some(object) => object.edits(0, budget).and_then(|edits| {
            let flat = made_by(&edits, engine.collection_seed());
            match flat.is_empty() {
                true => Err(Damaged),
                false => {
                    Ok(engine.set_collection(key, edits.kind(), &flat, deadline, moment.now_ms))
                }
            }
        }),
    };
    match stored {
        Ok(Ok(())) => out.ok(),
        Ok(Err(refused)) => refuse(engine, &refused, out),
        Err(Damaged) => out.error("ERR Bad data format"),
        Err(Invalid::TooLarge(over)) => over.write(out),
    }
}
