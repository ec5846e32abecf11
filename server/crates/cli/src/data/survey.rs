//! Names what the node cannot hold, before an import writes anything.

use std::collections::BTreeSet;
use std::time::Duration;

use velodrome_commands::file::{string_value, value_of_payload};
use velodrome_monitoring::names::printable;
use velodrome_protocol::resp::{Value, encode_command};

use super::findings::Findings;
use super::indexes::Index;
use super::keyspace::{scan, shown_key};
use super::redis::{databases, is_supported_type, unsupported_type};
use super::server::{connect, source_error};
use super::sink::Sink;
use super::target::{LONG_STRING_BYTES, Target, setting, too_long};
use super::topology::Topology;
use crate::Failure;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError, strings_of, text_of};

pub(super) struct Survey {
    value_len_max: usize,
    /// The node's number of databases; `None` if the user may not ask.
    databases: Option<u64>,
    database: u64,
    found: Findings,
}

impl Survey {
    pub(super) fn new(target: &mut Target) -> Result<Self, Failure> {
        let databases = setting(&mut target.connection, "databases")?;
        let value_len_max = target.value_len_max;
        Ok(Self { value_len_max, databases, database: 0, found: Findings::default() })
    }

    /// Looks at the keys of a running source that match `pattern`, in one database or all.
    pub(super) fn inspect(
        &mut self,
        source: &Topology,
        pattern: &str,
        only: Option<u64>,
    ) -> Result<(), Failure> {
        for primary in &source.primaries {
            let connection = &mut connect(&primary.url, &source.tls)?;
            let counts = databases(connection)?.into_iter().map(|(database, _)| database);
            let mut wanted = counts.filter(|it| only.is_none_or(|only| only == *it));
            match wanted
                .try_for_each(|database| self.inspect_database(connection, database, pattern))
            {
                Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => {
                    let reason = printable(text.as_bytes());
                    eprintln!("Keys that the node cannot hold will be named only later: {reason}");
                    break;
                }
                inspected => inspected.map_err(source_error)?,
            }
        }
        Ok(())
    }

    fn inspect_database(
        &mut self,
        source: &mut Connection,
        database: u64,
        pattern: &str,
    ) -> Result<(), RequestError> {
        source.select(database)?;
        self.database = database;
        // Redis counts the keys whose fields or members have TTLs.
        let info = source.call(&["INFO", "keyspace"])?;
        let has_inner_ttls = info.split("subexpiry=").skip(1).any(|it| !it.starts_with('0'));
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let (next, names) = scan(source, &from, pattern)?;
            self.inspect_keys(source, &names, has_inner_ttls)?;
            cursor = (next != "0").then_some(next);
        }
        Ok(())
    }

    /// Reads no more of a key than is needed: its type, and for some types its length or its value.
    fn inspect_keys(
        &mut self,
        source: &mut Connection,
        names: &[Vec<u8>],
        has_inner_ttls: bool,
    ) -> Result<(), RequestError> {
        let mut requests = Vec::new();
        names.iter().for_each(|name| encode_command(&mut requests, &[b"TYPE", name]));
        source.send(&std::mem::take(&mut requests))?;
        let mut doubtful = Vec::new();
        for name in names {
            self.check_database(name);
            let command = match source.receive(text_of)?.as_str() {
                "string" => "STRLEN",
                "bitmap" => "DUMP",
                "set" if has_inner_ttls => "DUMP",
                kind => {
                    if kind != "none" && !is_supported_type(kind) {
                        self.add(unsupported_type(kind), name);
                    }
                    continue;
                }
            };
            encode_command(&mut requests, &[command.as_bytes(), name]);
            doubtful.push(name);
        }
        source.send(&requests)?;
        for name in doubtful {
            let check = |reply: &Value<'_>| {
                self.check_reply(name, reply);
                Some(())
            };
            match source.receive(check) {
                // The key has been replaced meanwhile.
                Err(RequestError::Rejected(text)) if text.starts_with("WRONGTYPE") => {}
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Takes a reply to STRLEN or DUMP.
    fn check_reply(&mut self, name: &[u8], reply: &Value<'_>) {
        match reply.as_bytes().map(value_of_payload) {
            Some(Ok((kind, object))) => self.check_value(name, (kind, &object)),
            Some(Err(reason)) => self.add(reason.to_string(), name),
            None => self.check_len(name, reply.as_count().unwrap_or(0) as usize),
        }
    }

    fn check_value(&mut self, name: &[u8], (kind, object): (u8, &[u8])) {
        let is_long_string = kind == 0 && object.len() > LONG_STRING_BYTES;
        if is_long_string && let Some(value) = string_value(object) {
            self.check_len(name, value.len());
        }
    }

    fn check_len(&mut self, name: &[u8], len: usize) {
        if len > self.value_len_max {
            self.add(too_long(self.value_len_max), name);
        }
    }

    fn check_database(&mut self, name: &[u8]) {
        if self.databases.is_some_and(|count| self.database >= count) {
            self.add("the node lacks the database; raise --databases".into(), name);
        }
    }

    fn add(&mut self, reason: String, name: &[u8]) {
        self.found.add(reason, shown_key(self.database, name));
    }
}

/// Looks at the keys of a file.
impl Sink for Survey {
    fn select(&mut self, database: u64) -> Result<(), Failure> {
        self.database = database;
        Ok(())
    }

    fn string(&mut self, key: &[u8], value: &[u8], _: Option<u64>, _: u32) -> Result<(), Failure> {
        self.check_database(key);
        self.check_len(key, value.len());
        Ok(())
    }

    fn object(&mut self, key: &[u8], value: (u8, &[u8]), _: Option<u64>) -> Result<(), Failure> {
        self.check_database(key);
        self.check_value(key, value);
        Ok(())
    }

    fn library(&mut self, _: &[u8]) -> Result<(), Failure> {
        Ok(())
    }

    fn index(&mut self, _: &Index) -> Result<(), Failure> {
        Ok(())
    }

    fn skipped(&mut self) -> &mut Findings {
        &mut self.found
    }

    fn skip_expired(&mut self) {}

    fn flush(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn handled(&self) -> u64 {
        self.found.count()
    }

    fn finish(&mut self, _: Duration) -> Result<String, Failure> {
        match self.found.is_empty() {
            true => Ok(String::new()),
            false => Err(format!("the node cannot hold these keys:\n{}", self.found.list()).into()),
        }
    }
}

/// Names the source's ACL users that the node lacks. No import copies users.
pub(super) fn name_users(source: &Topology, node: &mut Connection) -> Result<(), Failure> {
    let users = |server: &mut Connection| server.call_with(&["ACL", "USERS"], strings_of);
    let mut missing = match users(&mut connect(&source.primaries[0].url, &source.tls)?) {
        Ok(names) => BTreeSet::from_iter(names),
        Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => {
            eprintln!("ACL users are not imported: create them on the node with ACL SETUSER.");
            return Ok(());
        }
        // Users came with Redis 6.
        Err(RequestError::Rejected(_)) => return Ok(()),
        Err(error) => return Err(source_error(error)),
    };
    missing.remove(&b"default"[..]);
    if !missing.is_empty() {
        users(node).into_iter().flatten().for_each(|name| _ = missing.remove(&name));
    }
    if !missing.is_empty() {
        let names = missing.iter().map(|it| printable(it)).collect::<Vec<_>>().join(", ");
        eprintln!(
            "ACL users are not imported. Create these on the node with ACL SETUSER: {names}."
        );
    }
    Ok(())
}
