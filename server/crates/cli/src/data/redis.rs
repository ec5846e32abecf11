//! Import source: a Redis server, or any server that speaks RESP.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use velodrome_commands::file::{expiring_hash, is_readable, object_of, split_payload};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::{Value, encode_command};

use super::import::Source;
use super::indexes::Index;
use super::keyspace::{libraries, scan};
use super::server::{self, Url};
use super::sink::Sink;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError, TlsOptions, strings_of, text_of};
use crate::{Failure, usage_error};

/// A resumable scan position: the remaining databases, the current one first, and the SCAN cursor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    databases: VecDeque<u64>,
    cursor: String,
}

pub(super) struct Redis {
    connection: Connection,
    pattern: String,
    position: Position,
    /// The keys in the remaining databases, when the import began.
    keys: u64,
    /// The database selected on both the source and the target; `None` before the first page.
    selected: Option<u64>,
    /// Whether the source supports hash field expiry.
    has_field_expiry: bool,
    /// Whether the import covers database 0, the only one with search indexes.
    copies_indexes: bool,
}

/// A key's name, type and TTL.
struct Key {
    name: Vec<u8>,
    kind: String,
    ttl_ms: Option<u64>,
}

/// The command, without its key, that reads a collection of this type. Not every server has DUMP.
fn read_command(kind: &str, has_field_expiry: bool) -> Option<&'static [&'static str]> {
    Some(match kind {
        // DUMP preserves field TTLs; HGETALL does not.
        "hash" if has_field_expiry => &["DUMP"],
        "hash" => &["HGETALL"],
        "list" => &["LRANGE", "0", "-1"],
        "set" => &["SMEMBERS"],
        "zset" => &["ZRANGE", "0", "-1", "WITHSCORES"],
        "stream" => &["DUMP"],
        _ if velodrome_commands::is_packed_type(kind) => &["DUMP"],
        _ => return None,
    })
}

impl Redis {
    /// Connects, and resumes at `position` if it is given.
    pub(super) fn open(
        url: &Url,
        tls: &TlsOptions,
        pattern: Option<String>,
        position: Option<Position>,
    ) -> Result<Self, Failure> {
        let mut connection = connect(url, tls)?;
        let pattern = pattern.unwrap_or_else(|| "*".into());
        let counts = databases(&mut connection)?;
        let databases = match url.database {
            Some(database) => VecDeque::from([database]),
            None => counts.iter().map(|(database, _)| *database).collect(),
        };
        let position = position.unwrap_or(Position { databases, cursor: "0".into() });
        let keys =
            counts.iter().filter(|it| position.databases.contains(&it.0)).map(|it| it.1).sum();
        let has_entry =
            |reply: &Value<'_>| Some(reply.items().iter().any(|it| matches!(it, Value::Array(_))));
        let known = connection.call_with(&["COMMAND", "INFO", "HPEXPIRETIME"], has_entry);
        let has_field_expiry = match known {
            Err(failure @ RequestError::Io { .. }) => return Err(source_error(failure)),
            // Without DUMP, fields would lose their TTLs unnoticed.
            Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => true,
            // Old and third-party servers may lack COMMAND INFO.
            known => known.unwrap_or(false),
        };
        let copies_indexes = url.database.is_none_or(|database| database == 0);
        Ok(Self {
            connection,
            pattern,
            position,
            keys,
            selected: None,
            has_field_expiry,
            copies_indexes,
        })
    }

    fn copy_functions(&mut self, target: &mut dyn Sink) -> Result<(), Failure> {
        match libraries(&mut self.connection) {
            Ok(texts) => texts.iter().try_for_each(|text| target.library(text)),
            Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => {
                eprintln!(
                    "This user may not run FUNCTION DUMP, so function libraries are left out."
                );
                Ok(())
            }
            // Only Redis 7.0 and later support functions.
            Err(RequestError::Rejected(_)) => Ok(()),
            Err(failure) => Err(source_error(failure)),
        }
    }

    /// Copies these keys. Reads are pipelined, and each value is forwarded as it arrives.
    fn copy(&mut self, names: Vec<Vec<u8>>, target: &mut dyn Sink) -> Result<(), Failure> {
        let (source, has_field_expiry) = (&mut self.connection, self.has_field_expiry);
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
                    match read_command(&key.kind, has_field_expiry) {
                        Some(collection) => collections.push((key, collection)),
                        None => {
                            target.skip(format!("Velodrome does not support type {}", key.kind))
                        }
                    }
                }
                Err(failure) => return Err(source_error(failure)),
            }
        }
        self.copy_collections(&collections, target)
    }

    fn copy_collections(
        &mut self,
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
                    match split_payload(payload).filter(|(kind, object)| is_readable(*kind, object))
                    {
                        Some(value) => return Some(target.object(&key.name, value, expires_at_ms)),
                        None if key.kind == "hash" => unreadable.push((key, expires_at_ms)),
                        None => {
                            target.skip(format!("its {} has an encoding that is too new", key.kind))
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

impl Source for Redis {
    fn count(&self) -> u64 {
        self.keys
    }

    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        if self.selected.is_none() {
            self.copy_functions(target)?;
            if self.copies_indexes {
                copy_indexes(&mut self.connection, target)?;
            }
        }
        let Some(&database) = self.position.databases.front() else { return Ok(false) };
        if self.selected != Some(database) {
            self.connection.select(database).map_err(source_error)?;
            target.select(database)?;
            self.selected = Some(database);
        }
        let page = scan(&mut self.connection, &self.position.cursor, &self.pattern);
        let (cursor, names) = page.map_err(source_error)?;
        self.copy(names, target)?;
        if cursor == "0" {
            self.position.databases.pop_front();
        }
        self.position.cursor = cursor;
        Ok(!self.position.databases.is_empty())
    }

    fn position(&self) -> Option<&Position> {
        Some(&self.position)
    }
}

pub(super) fn connect(url: &Url, tls: &TlsOptions) -> Result<Connection, Failure> {
    server::connect(url, tls, source_error)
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

/// Converts a failed request to the source into an error for the user.
pub(super) fn source_error(failure: RequestError) -> Failure {
    match failure {
        RequestError::Io { address, error } => {
            usage_error(format!("cannot reach Redis at {address}: {error}"))
        }
        RequestError::Rejected(text)
            if text.starts_with("NOAUTH") || text.starts_with("WRONGPASS") =>
        {
            "the source requires a valid password: set VELODROME_IMPORT_URL to redis://:PASSWORD@HOST".into()
        }
        RequestError::Rejected(text) => format!("the source rejected a command: {text}").into(),
    }
}
