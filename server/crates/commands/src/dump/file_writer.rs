//! Builds an RDB file from the payloads of DUMP.

use std::borrow::Cow;

use super::compact::without_padding;
use super::file::{
    AUX, CLIENT_FLAGS_FIELD, Checksum, EOF, EXPIRE_TIME_MS, FUNCTION, RESIZE_DB, SELECT_DB,
    expiring_hash, object_of, split_payload,
};
use super::read::{Object, RawString, Reader};
use super::write::{EXPIRING_HASH, push_number, push_string};
use super::{STREAM, add_footer};

/// Who reads the file. They disagree about hash fields that expire, and about stream values of
/// three lengths, which the oldest releases of `Redis8` and `Valkey` expect as `Redis7` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 7.0 and every later Redis or Valkey. Fields lose their expiry times.
    Redis7,
    /// Redis 7.4 and later.
    Redis8,
    /// Valkey 9 and later.
    Valkey,
}

/// The part of a file that has not been taken yet.
pub struct RdbWriter {
    dialect: Dialect,
    bytes: Vec<u8>,
    checksum: Checksum,
    /// Hashes whose fields have lost their expiry times.
    pub hashes_made_persistent: u64,
    /// Streams that only some releases can read: see [`Dialect`].
    pub unportable_streams: u64,
}

impl RdbWriter {
    /// Begins a file.
    #[must_use]
    pub fn new(dialect: Dialect) -> Self {
        let header = match dialect {
            Dialect::Redis7 => b"REDIS0010",
            Dialect::Redis8 => b"REDIS0012",
            Dialect::Valkey => b"VALKEY080",
        };
        Self {
            dialect,
            bytes: header.to_vec(),
            checksum: Checksum::default(),
            hashes_made_persistent: 0,
            unportable_streams: 0,
        }
    }

    /// Begins a file of [`Dialect::Redis8`] under the oldest version. Redis reads its types under any
    /// version, so nothing is lost, and the others refuse the file only if a hash field expires.
    #[must_use]
    pub fn for_unknown_reader() -> Self {
        Self { dialect: Dialect::Redis8, ..Self::new(Dialect::Redis7) }
    }

    /// Adds an auxiliary field.
    pub fn field(&mut self, name: &[u8], value: &[u8]) {
        self.bytes.push(AUX);
        push_string(name, &mut self.bytes);
        push_string(value, &mut self.bytes);
    }

    /// Adds a function library.
    pub fn function(&mut self, source: &[u8]) {
        self.bytes.push(FUNCTION);
        push_string(source, &mut self.bytes);
    }

    /// Begins a database of about this many keys.
    pub fn database(&mut self, number: u64, keys: u64) {
        self.bytes.push(SELECT_DB);
        push_number(number, &mut self.bytes);
        self.bytes.push(RESIZE_DB);
        push_number(keys, &mut self.bytes);
        push_number(0, &mut self.bytes);
    }

    /// Adds a key. Returns `None` unless Velodrome has produced the payload.
    pub fn key(
        &mut self,
        name: &[u8],
        payload: &[u8],
        expires_at_ms: Option<u64>,
        client_flags: u32,
    ) -> Option<()> {
        let (kind, object) = self.convert(payload)?;
        if client_flags != 0 {
            self.field(CLIENT_FLAGS_FIELD, client_flags.to_string().as_bytes());
        }
        if let Some(at_ms) = expires_at_ms {
            self.bytes.push(EXPIRE_TIME_MS);
            self.bytes.extend(at_ms.to_le_bytes());
        }
        self.bytes.push(kind);
        push_string(name, &mut self.bytes);
        self.bytes.extend_from_slice(&object);
        Some(())
    }

    /// Whether the reader would get this value without the TTLs of its fields.
    #[must_use]
    pub fn loses_field_ttls(&self, payload: &[u8]) -> bool {
        self.dialect == Dialect::Redis7 && payload.first() == Some(&EXPIRING_HASH)
    }

    /// The same value as a payload for the reader's RESTORE.
    pub fn payload<'a>(&mut self, payload: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        Some(match self.convert(payload)? {
            (_, Cow::Borrowed(_)) => payload.into(),
            (kind, object) => add_footer([&[kind], &*object].concat()).into(),
        })
    }

    /// The type and the value of a payload, in the reader's dialect.
    fn convert<'a>(&mut self, payload: &'a [u8]) -> Option<(u8, Cow<'a, [u8]>)> {
        match split_payload(payload)? {
            (EXPIRING_HASH, object) if self.dialect != Dialect::Redis8 => {
                self.convert_hash(object).map(|(kind, object)| (kind, object.into()))
            }
            (STREAM, object) => Some((STREAM, self.convert_stream(object)?.into())),
            (kind, object) => Some((kind, object.into())),
        }
    }

    fn convert_stream(&mut self, object: &[u8]) -> Option<Vec<u8>> {
        let (mut reader, mut is_portable, mut out) = (Reader(object), true, Vec::new());
        let nodes = reader.number()?;
        push_number(nodes, &mut out);
        for _ in 0..nodes {
            let (RawString::Plain(id), RawString::Plain(padded)) =
                (reader.string()?, reader.string()?)
            else {
                return None;
            };
            let unpadded = without_padding(padded)?;
            is_portable &= unpadded.len() == padded.len();
            let listpack = if self.dialect == Dialect::Redis7 { padded } else { &unpadded };
            push_string(id, &mut out);
            push_string(listpack, &mut out);
        }
        self.unportable_streams += u64::from(!is_portable);
        out.extend_from_slice(reader.0);
        Some(out)
    }

    fn convert_hash(&mut self, object: &[u8]) -> Option<(u8, Vec<u8>)> {
        let Object::ExpiringHash(fields) = Object::parse(EXPIRING_HASH, &mut Reader(object))?
        else {
            return None;
        };
        let fields = fields.map(|field| match field {
            (RawString::Plain(name), RawString::Plain(value), at_ms) => {
                Some((name, value, (at_ms > 0).then_some(at_ms)))
            }
            _ => None,
        });
        let fields = fields.collect::<Option<Vec<_>>>()?;
        if self.dialect == Dialect::Valkey {
            return Some(expiring_hash(&fields));
        }
        self.hashes_made_persistent += 1;
        object_of("hash", &fields.iter().flat_map(|it| [it.0, it.1]).collect::<Vec<_>>())
    }

    /// Takes the bytes added since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        self.checksum.update(&self.bytes);
        std::mem::take(&mut self.bytes)
    }

    /// Ends the file, and returns its last bytes.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.push(EOF);
        [self.take(), self.checksum.value().to_vec()].concat()
    }
}
