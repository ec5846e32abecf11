//! Reads the keys of one Redis server, or of any server that speaks RESP.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use velodrome_commands::file::{Unsupported, expiring_hash, object_of, value_of_payload};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::{Value, encode_command};

use super::indexes::Index;
use super::keyspace::{scan, shown_key};
use super::server::source_error;
use super::sink::Sink;
use crate::Failure;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError, strings_of, text_of};

/// A resumable scan position: the remaining databases, the current one first, and the SCAN cursor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ScanPosition {
    databases: VecDeque<u64>,
    cursor: String,
}

pub(super) struct Redis {
    connection: Connection,
    pattern: String,
    position: ScanPosition,
    /// The database selected on both the source and the target; `None` before the first page.
    selected: Option<u64>,
    inner_ttls: InnerTtls,
}

/// What can expire within a key on the source.
#[derive(Clone, Copy, Default)]
struct InnerTtls {
    of_hash_fields: bool,
    of_set_members: bool,
}

/// A key's name, type and TTL.
struct Key {
    name: Vec<u8>,
    kind: String,
    ttl_ms: Option<u64>,
}

/// The command, without its key, that reads a collection of this type. Not every server has DUMP.
fn read_command(kind: &str, ttls: InnerTtls) -> Option<&'static [&'static str]> {
    Some(match kind {
        // Only DUMP shows the TTLs within a key.
        "hash" if ttls.of_hash_fields => &["DUMP"],
        "set" if ttls.of_set_members => &["DUMP"],
        "hash" => &["HGETALL"],
        "list" => &["LRANGE", "0", "-1"],
        "set" => &["SMEMBERS"],
        "zset" => &["ZRANGE", "0", "-1", "WITHSCORES"],
        "stream" | "bitmap" => &["DUMP"],
        _ if velodrome_commands::is_packed_type(kind) => &["DUMP"],
        _ => return None,
    })
}

/// Whether Velodrome has a type, as TYPE names it.
pub(super) fn is_supported_type(kind: &str) -> bool {
    kind == "string" || read_command(kind, InnerTtls::default()).is_some()
}

/// Why a key of another type is skipped.
pub(super) fn unsupported_type(kind: &str) -> String {
    format!("Velodrome does not support type {}", kind.escape_debug())
}

impl Redis {
    /// Resumes at `position` if it is given. Otherwise it reads `only` one database, or all.
    pub(super) fn new(
        mut connection: Connection,
        pattern: String,
        only: Option<u64>,
        position: Option<ScanPosition>,
    ) -> Result<Self, Failure> {
        let databases = match only {
            Some(database) => VecDeque::from([database]),
            None => databases(&mut connection)?.iter().map(|(database, _)| *database).collect(),
        };
        let position = position.unwrap_or(ScanPosition { databases, cursor: "0".into() });
        let inner_ttls = InnerTtls {
            of_hash_fields: has_command(&mut connection, "HPEXPIRETIME")?,
            of_set_members: has_command(&mut connection, "SPEXPIRETIME")?,
        };
        Ok(Self { connection, pattern, position, selected: None, inner_ttls })
    }

    /// Copies the next page of keys. Returns whether more remain.
    pub(super) fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        let Some(&database) = self.position.databases.front() else { return Ok(false) };
        if self.selected != Some(database) {
            self.connection.select(database).map_err(source_error)?;
            target.select(database)?;
            self.selected = Some(database);
        }
        let page = scan(&mut self.connection, &self.position.cursor, &self.pattern);
        let (cursor, names) = page.map_err(source_error)?;
        self.copy(database, names, target)?;
        if cursor == "0" {
            self.position.databases.pop_front();
        }
        self.position.cursor = cursor;
        Ok(!self.position.databases.is_empty())
    }

    pub(super) fn position(&self) -> &ScanPosition {
        &self.position
    }

    /// Copies these keys. Reads are pipelined, and each value is forwarded as it arrives.
    fn copy(
        &mut self,
        database: u64,
        names: Vec<Vec<u8>>,
        target: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let (source, inner_ttls) = (&mut self.connection, self.inner_ttls);
        let mut requests = Vec::new();
        for name in &names {
            encode_command(&mut requests, &[b"TYPE", name]);
            encode_command(&mut requests, &[b"PTTL", name]);
            encode_command(&mut requests, &[b"GET", name]);
        }
        source.send(&requests).map_err(source_error)?;
        let mut collections = Vec::new();
        for name in names {
            let kind = source.receive(text_of).map_err(source_error)?;
            let ttl_ms =
                source.receive(|it| matches!(it, Value::Integer(_)).then(|| it.as_count()));
            // PX rejects 0, so round the TTL up to 1 ms.
            let ttl_ms = ttl_ms.map_err(source_error)?.map(|ttl_ms| ttl_ms.max(1));
            let key = Key { name, kind, ttl_ms };
            let copied = source.receive(|reply| match reply {
                Value::Bulk(value) => Some(target.string(&key.name, value, key.ttl_ms, 0)),
                // The key expired after the scan.
                _ => Some(Ok(())),
            });
            match copied {
                Ok(copied) => copied?,
                Err(RequestError::Rejected(text)) if text.starts_with("WRONGTYPE") => {
                    match read_command(&key.kind, inner_ttls) {
                        Some(collection) => collections.push((key, collection)),
                        None => {
                            let name = shown_key(database, &key.name);
                            target.skipped().add(unsupported_type(&key.kind), name);
                        }
                    }
                }
                Err(failure) => return Err(source_error(failure)),
            }
        }
        self.copy_collections(database, &collections, target)
    }

    fn copy_collections(
        &mut self,
        database: u64,
        collections: &[(Key, &[&str])],
        target: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let mut requests = Vec::new();
        for (key, command) in collections {
            let mut elements: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
            elements.insert(1, &key.name);
            encode_command(&mut requests, &elements);
        }
        self.connection.send(&requests).map_err(source_error)?;
        let (now_ms, mut unreadable) = (wall_ms(), Vec::new());
        for (key, _) in collections {
            let expires_at_ms = key.ttl_ms.map(|ttl_ms| now_ms + ttl_ms);
            let copied = self.connection.receive(|reply| match reply {
                Value::Bulk(payload) => {
                    match value_of_payload(payload) {
                        Ok((kind, object)) => {
                            return Some(target.object(&key.name, (kind, &object), expires_at_ms));
                        }
                        Err(Unsupported::Encoding) if key.kind == "hash" => {
                            unreadable.push((key, expires_at_ms));
                        }
                        Err(reason) => {
                            target
                                .skipped()
                                .add(reason.to_string(), shown_key(database, &key.name));
                        }
                    }
                    Some(Ok(()))
                }
                Value::Array(elements) if !elements.is_empty() => {
                    let elements: Vec<&[u8]> =
                        elements.iter().filter_map(Value::as_bytes).collect();
                    let (kind, object) = object_of(&key.kind, &elements)?;
                    Some(target.object(&key.name, (kind, &object), expires_at_ms))
                }
                // The key expired after the scan.
                Value::Null | Value::Array(_) => Some(Ok(())),
                _ => None,
            });
            copied.map_err(source_error)??;
        }
        for (key, expires_at_ms) in unreadable {
            if let Some((kind, object)) = self.read_hash(&key.name).map_err(source_error)? {
                target.object(&key.name, (kind, &object), expires_at_ms)?;
            }
        }
        Ok(())
    }

    /// Reads a hash with ordinary commands, as an RDB value.
    fn read_hash(&mut self, name: &[u8]) -> Result<Option<(u8, Vec<u8>)>, RequestError> {
        let words = self.connection.call_with(&[b"HGETALL", name], strings_of)?;
        if words.is_empty() {
            return Ok(None);
        }
        let count = (words.len() / 2).to_string();
        let mut request = vec![b"HPEXPIRETIME", name, b"FIELDS", count.as_bytes()];
        request.extend(words.iter().step_by(2).map(Vec::as_slice));
        self.connection.call_with(&request, |times| {
            let fields = words.as_chunks::<2>().0.iter().zip(times.items());
            let fields = fields.filter(|(_, time)| **time != Value::Integer(-2));
            let fields: Vec<_> =
                fields.map(|(it, time)| (&it[0][..], &it[1][..], time.as_count())).collect();
            Some((!fields.is_empty()).then(|| expiring_hash(&fields)))
        })
    }
}

/// Sends a command without its arguments, because a source may forbid or lack COMMAND INFO.
fn has_command(connection: &mut Connection, name: &str) -> Result<bool, Failure> {
    match connection.call_with(&[name], |_| Some(true)) {
        Err(RequestError::Rejected(text)) => {
            Ok(text.starts_with(NOPERM_PREFIX) || text.contains("wrong number of arguments"))
        }
        reply => reply.map_err(source_error),
    }
}

pub(super) fn copy_indexes(source: &mut Connection, target: &mut dyn Sink) -> Result<(), Failure> {
    Index::read_all(source).map_err(source_error)?.iter().try_for_each(|index| target.index(index))
}

/// Returns the non-empty databases with their key counts.
pub(super) fn databases(connection: &mut Connection) -> Result<Vec<(u64, u64)>, Failure> {
    let info = connection.call(&["INFO", "keyspace"]).map_err(source_error)?;
    let database = |line: &str| {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    Ok(info.lines().filter_map(database).collect())
}
