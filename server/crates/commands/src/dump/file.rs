//! The RDB file format of Redis and Valkey (`dump.rdb`).

use std::borrow::Cow;

use crc::{Digest, Table};
use velodrome_protocol::resp::parse_f64;

use super::CHECKSUM;
use super::compact::int_le;
use super::conversion::{CONVERTED, Templates, convert, read_names};
use super::module::{MODULE, ModuleValue, skip_fields};
use super::read::{Object, RawString, Reader};
use super::write::{push_number, push_string};
use crate::Budget;

pub use super::conversion::Unsupported;
pub use super::digest::{digest, string_digest};
pub use super::file_writer::{Dialect, RdbWriter};

/// The magic strings of an RDB file. A version of four or three digits follows.
pub const MAGICS: [&[u8]; 2] = [b"REDIS", b"VALKEY"];
/// For each of them, the last known version: those of Redis 8.12 and Valkey 9.2.
const VERSIONS_MAX: [u16; 2] = [17, 81];
/// Combined length of the magic string and the version.
pub const HEADER_LEN: usize = 9;

const LIST: u8 = 1;
/// The array of Redis 8.8.
const ARRAY: u8 = 28;
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
const VALKEY_PATH_HASH: u8 = 23;
/// Redis does not evict the next key.
const NO_EVICTION: u8 = 0xf1;
const HASH_TEMPLATE: u8 = 0xf2;
/// What modules have attached to the next key, since Redis 8.6.
const KEY_METADATA: u8 = 0xf3;
/// Slots that are migrating to the server.
const VALKEY_SLOT_IMPORT: u8 = 0xf3;
const SLOT_INFO: u8 = 0xf4;
pub(super) const FUNCTION: u8 = 0xf5;
const MODULE_AUX: u8 = 0xf7;
const IDLE: u8 = 0xf8;
const FREQUENCY: u8 = 0xf9;
pub(super) const AUX: u8 = 0xfa;
pub(super) const RESIZE_DB: u8 = 0xfb;
pub(super) const EXPIRE_TIME_MS: u8 = 0xfc;
const EXPIRE_TIME: u8 = 0xfd;
pub(super) const SELECT_DB: u8 = 0xfe;
pub(super) const EOF: u8 = 0xff;

/// The auxiliary field with the memcached client flags of the next key.
pub const CLIENT_FLAGS_FIELD: &[u8] = b"velodrome-client-flags";

/// Maximum decompressed length of a key, a function library or a converted value.
const STRING_LEN_MAX: u32 = 1 << 29;

/// The running checksum of the bytes read so far.
pub struct Checksum(Digest<'static, u64, Table<16>>);

impl Default for Checksum {
    fn default() -> Self {
        Self(CHECKSUM.digest())
    }
}

impl Checksum {
    /// Adds bytes to the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Whether the file's trailing checksum matches. All zeros means that the file has none.
    #[must_use]
    pub fn matches(&self, stored: [u8; 8]) -> bool {
        stored == [0; 8] || self.value() == stored
    }

    pub(super) fn value(&self) -> [u8; 8] {
        self.0.clone().finalize().to_le_bytes()
    }
}

/// The RDB type and the bytes of a value in an encoding that every release reads, or why Velodrome cannot hold it.
pub type RdbValue<'a> = Result<(u8, Cow<'a, [u8]>), Unsupported>;

/// A top-level record of the file.
#[derive(Debug)]
pub enum RdbRecord<'a> {
    /// The following keys belong to this database.
    Database(u64),
    /// A hint of the number of keys in the database.
    Keys(u64),
    /// A key.
    Key {
        /// Its name.
        name: Vec<u8>,
        /// Its expiry time, as Unix time in milliseconds.
        expires_at_ms: Option<u64>,
        /// Its value.
        value: RdbValue<'a>,
    },
    /// The source of a function library.
    Function(Vec<u8>),
    /// An auxiliary field. Readers ignore those that they do not know.
    Field {
        /// Its name.
        name: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
    },
    /// A record that is ignored.
    Other,
    /// End of file. The checksum follows, or eight zero bytes.
    End,
}

/// Parses the records of one file, in their order.
pub struct RecordParser {
    /// Redis and Valkey give some numbers different meanings.
    is_valkey: bool,
    templates: Templates,
}

impl RecordParser {
    /// For the file that begins with these bytes.
    #[must_use]
    pub fn new(header: &[u8]) -> Self {
        Self { is_valkey: header.starts_with(MAGICS[1]), templates: Templates::new() }
    }

    /// Parses the first record of `bytes`, and returns it with its length. `None` if it is incomplete
    /// or corrupt.
    pub fn parse<'a>(&mut self, bytes: &'a [u8]) -> Option<(RdbRecord<'a>, usize)> {
        let (mut from, mut expires_at_ms) = (Reader(bytes), None);
        // A key may be preceded by its expiry time, its idle time or access frequency, and metadata.
        let kind = loop {
            match from.take(1)?[0] {
                EXPIRE_TIME_MS => expires_at_ms = Some(from.int_le()?.max(0) as u64),
                EXPIRE_TIME => expires_at_ms = Some(int_le(from.take(4)?).max(0) as u64 * 1000),
                IDLE => _ = from.number()?,
                FREQUENCY => _ = from.take(1)?,
                NO_EVICTION if !self.is_valkey => {}
                KEY_METADATA if !self.is_valkey => skip_key_metadata(&mut from)?,
                kind => break kind,
            }
        };
        let record = match kind {
            SELECT_DB => RdbRecord::Database(from.number()?),
            RESIZE_DB => {
                let keys = from.number()?;
                from.number()?;
                RdbRecord::Keys(keys)
            }
            AUX => {
                RdbRecord::Field { name: read_string(&mut from)?, value: read_string(&mut from)? }
            }
            FUNCTION => RdbRecord::Function(read_string(&mut from)?),
            SLOT_INFO => skip_numbers(&mut from, 3).map(|()| RdbRecord::Other)?,
            VALKEY_SLOT_IMPORT => {
                from.string()?;
                let ranges = from.count()?;
                skip_numbers(&mut from, 2 * ranges).map(|()| RdbRecord::Other)?
            }
            HASH_TEMPLATE if !self.is_valkey => {
                let number = from.number()?;
                let names = read_names(&mut from, &mut Budget::new(STRING_LEN_MAX))?;
                self.templates.insert(number, names);
                RdbRecord::Other
            }
            MODULE_AUX => ModuleValue::parse(&mut from).map(|_| RdbRecord::Other)?,
            EOF => RdbRecord::End,
            kind => {
                let name = read_string(&mut from)?;
                RdbRecord::Key { name, expires_at_ms, value: self.read_value(kind, &mut from)? }
            }
        };
        Some((record, bytes.len() - from.0.len()))
    }

    fn read_value<'a>(&self, kind: u8, from: &mut Reader<'a>) -> Option<RdbValue<'a>> {
        let start = from.0;
        Some(match kind {
            ARRAY => skip_array(from).map(|()| Err(Unsupported::Array))?,
            VALKEY_PATH_HASH if self.is_valkey => {
                skip_path_hash(from).map(|()| Err(Unsupported::PathHash))?
            }
            _ if CONVERTED.contains(&kind) => {
                let converted = convert(kind, from, &self.templates, Budget::new(STRING_LEN_MAX))?;
                converted.map(|(kind, object)| (kind, object.into()))
            }
            _ => match Object::parse(kind, from)? {
                Object::Module(value) if value.packed_type().is_none() => {
                    Err(Unsupported::ModuleType)
                }
                _ => Ok((kind, start[..start.len() - from.0.len()].into())),
            },
        })
    }
}

/// The RDB type and value of a list, set, hash or sorted set with these elements, as the commands that read all of
/// it return them. `None` for any other type, or for an invalid score.
#[must_use]
pub fn object_of(type_name: &str, elements: &[&[u8]]) -> Option<(u8, Vec<u8>)> {
    let (kind, width) = match type_name {
        "list" => (1, 1),
        "set" => (2, 1),
        "hash" => (4, 2),
        "zset" => (5, 2),
        _ => return None,
    };
    let mut object = Vec::new();
    push_number((elements.len() / width) as u64, &mut object);
    for (at, element) in elements.iter().enumerate() {
        match type_name == "zset" && at % 2 == 1 {
            true => object.extend(parse_f64(element)?.to_le_bytes()),
            false => push_string(element, &mut object),
        }
    }
    Some((kind, object))
}

/// The same for a hash with these fields, values, and expiry times in Unix milliseconds.
#[must_use]
pub fn expiring_hash(fields: &[(&[u8], &[u8], Option<u64>)]) -> (u8, Vec<u8>) {
    let mut object = Vec::new();
    push_number(fields.len() as u64, &mut object);
    for (name, value, at_ms) in fields {
        push_string(name, &mut object);
        push_string(value, &mut object);
        object.extend(at_ms.map_or(-1, u64::cast_signed).to_le_bytes());
    }
    (VALKEY_EXPIRING_HASH, object)
}

/// The value of a string key. `None` if it is corrupt.
#[must_use]
pub fn string_value(object: &[u8]) -> Option<Vec<u8>> {
    read_string(&mut Reader(object))
}

/// When the first field of a hash expires, as Unix time in milliseconds. `None` for any other value.
#[must_use]
pub fn first_field_expiry_ms(kind: u8, object: &[u8]) -> Option<u64> {
    match Object::parse(kind, &mut Reader(object))? {
        Object::ExpiringHash(fields) => {
            fields.map(|(_, _, at_ms)| at_ms).filter(|at_ms| *at_ms > 0).min()
        }
        Object::ExpiringHashListpack(_) => u64::try_from(Reader(object).int_le()?).ok(),
        _ => None,
    }
}

/// The type and the value in a DUMP payload. `None` if its checksum is wrong.
#[must_use]
pub fn split_payload(payload: &[u8]) -> Option<(u8, &[u8])> {
    let mut from = Reader(super::strip_footer(payload)?);
    if let Some(rest) = from.0.strip_prefix(&[KEY_METADATA]) {
        from = Reader(rest);
        skip_key_metadata(&mut from)?;
    }
    from.0.split_first().map(|(kind, object)| (*kind, object))
}

/// The same payload with a checksum, if it has zeros in its place. Redis replicates HIMPORT SET so.
#[must_use]
pub fn with_checksum(payload: &[u8]) -> Option<Vec<u8>> {
    let rest = payload.strip_suffix(&[0_u8; 8])?;
    Some([rest, &CHECKSUM.checksum(rest).to_le_bytes()[..]].concat())
}

/// The value in a DUMP payload of Redis or Valkey.
///
/// # Errors
/// If Velodrome cannot hold it.
pub fn value_of_payload(payload: &[u8]) -> RdbValue<'_> {
    let (kind, object) = split_payload(payload).ok_or(Unsupported::Encoding)?;
    RecordParser::new(MAGICS[0])
        .read_value(kind, &mut Reader(object))
        .ok_or(Unsupported::Encoding)?
}

/// The elements in a DUMP payload that Velodrome has made of a list. `None` for any other payload.
#[must_use]
pub fn list_elements(payload: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    Reader(payload.strip_prefix(&[LIST])?).read_counted(|from| match from.string()? {
        RawString::Plain(element) => Some(element),
        RawString::Number(_) | RawString::Compressed(..) => None,
    })
}

/// The version in a file's header, if it is later than those that this release knows in full.
#[must_use]
pub fn later_version(header: &[u8]) -> Option<u16> {
    MAGICS.iter().zip(VERSIONS_MAX).find_map(|(magic, known)| {
        let version = str::from_utf8(header.strip_prefix(*magic)?).ok()?.parse().ok()?;
        (version > known).then_some(version)
    })
}

/// Skips the classes of metadata: each has four bytes of name, version and flags, and a module's fields.
fn skip_key_metadata(from: &mut Reader<'_>) -> Option<()> {
    (0..from.count()?).try_for_each(|_| from.take(4).and_then(|_| skip_fields(from)))
}

/// The name of the type in a DUMP payload, if only a module reads it.
#[must_use]
pub fn module_type(payload: &[u8]) -> Option<String> {
    Some(ModuleValue::parse(&mut Reader(payload.strip_prefix(&[MODULE])?))?.name())
}

fn read_string(from: &mut Reader<'_>) -> Option<Vec<u8>> {
    Some(from.string()?.read(&mut Budget::new(STRING_LEN_MAX)).ok()?.into_owned())
}

fn skip_numbers(from: &mut Reader<'_>, count: usize) -> Option<()> {
    (0..count).try_for_each(|_| from.number().map(drop))
}

/// Skips a path hash: each path, with its fields and their values.
fn skip_path_hash(from: &mut Reader<'_>) -> Option<()> {
    (0..from.count()?).try_for_each(|_| {
        from.string()?;
        (0..2 * from.count()?).try_for_each(|_| from.string().map(drop))
    })
}

/// Skips an array: its length, an optional insertion index, and each element's index, tag and value.
fn skip_array(from: &mut Reader<'_>) -> Option<()> {
    let count = from.count()?;
    if from.number()? != 0 {
        from.number()?;
    }
    (0..count).try_for_each(|_| {
        from.number()?;
        match from.number()? {
            0 | 3 => from.string().map(drop),
            1 | 2 => from.take(8).map(drop),
            _ => None,
        }
    })
}
