//! `data import --verify`: compares the source's keys with the node's, and writes nothing.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use velodrome_commands::file::{digest, split_payload, string_digest};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Value;

use super::findings::Findings;
use super::indexes::{Index, index_names};
use super::items::{Item, ItemReader};
use super::keyspace::{Fingerprint, Fingerprinter, key_counts, libraries, scan, shown_key};
use super::sink::Sink;
use crate::Failure;
use crate::connection::Connection;
use crate::table::number;

/// Expiry times may differ by this much, because of the clocks and of memcached's whole seconds.
pub(super) const EXPIRY_TOLERANCE_MS: u64 = 2_000;
/// Keys in one pipeline: few, because the replies contain their values.
const PIPELINE_KEYS_MAX: usize = 64;

pub(super) struct Verifier {
    connection: Connection,
    items: ItemReader,
    /// The part of the node that the source should cover: a glob pattern, and one database or all.
    scope: (String, Option<u64>),
    database: u64,
    unchecked: Vec<(Vec<u8>, Expected)>,
    fingerprinter: Fingerprinter,
    seen: HashSet<(u64, Fingerprint)>,
    equal: u64,
    differences: Findings,
    skipped: Findings,
    /// Hash fields that expire by then are ignored on both sides.
    horizon_ms: u64,
}

pub(super) struct Expected {
    digest: Option<u128>,
    expires_at_ms: Option<u64>,
    /// 0 if the source has none.
    client_flags: u32,
}

impl Verifier {
    pub(super) fn new(
        connection: Connection,
        pattern: Option<String>,
        database: Option<u64>,
    ) -> Self {
        Self {
            connection,
            items: ItemReader::new(),
            scope: (pattern.unwrap_or_else(|| "*".into()), database),
            database: database.unwrap_or(0),
            unchecked: Vec::new(),
            fingerprinter: Fingerprinter::default(),
            seen: HashSet::new(),
            equal: 0,
            differences: Findings::default(),
            skipped: Findings::default(),
            horizon_ms: wall_ms() + EXPIRY_TOLERANCE_MS,
        }
    }

    fn expect(&mut self, key: &[u8], expected: Expected) -> Result<(), Failure> {
        // SCAN may repeat a key.
        if self.seen.insert((self.database, self.fingerprinter.of(key))) {
            self.unchecked.push((key.to_vec(), expected));
        }
        if self.unchecked.len() < PIPELINE_KEYS_MAX { Ok(()) } else { self.flush() }
    }

    fn record(&mut self, difference: &str, name: &[u8]) {
        self.differences.add(difference.into(), shown_key(self.database, name));
    }

    fn find_extra_keys(&mut self) -> Result<(), Failure> {
        let (pattern, only) = self.scope.clone();
        let databases = key_counts(&mut self.connection)?.into_iter().map(|(database, _)| database);
        for database in databases.filter(|it| only.is_none_or(|only| only == *it)) {
            self.select(database)?;
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let (next, names) = scan(&mut self.connection, &from, &pattern)?;
                for name in names {
                    if self.seen.insert((database, self.fingerprinter.of(&name)))
                        && !self.expires_soon(&name)?
                    {
                        self.record("only on the node", &name);
                    }
                }
                cursor = (next != "0").then_some(next);
            }
        }
        Ok(())
    }

    /// Whether the source may have expired a key that the node still has.
    fn expires_soon(&mut self, key: &[u8]) -> Result<bool, Failure> {
        let is_soon = |reply: &Value<'_>| match reply.as_count() {
            Some(ttl_ms) => ttl_ms <= EXPIRY_TOLERANCE_MS,
            None => *reply == Value::Integer(-2),
        };
        Ok(self.connection.call_with(&[b"PTTL", key], |reply| Some(is_soon(reply)))?)
    }
}

impl Expected {
    /// A value in the RDB format, without the hash fields that expire by `horizon_ms`.
    pub(super) fn object(
        (kind, object): (u8, &[u8]),
        expires_at_ms: Option<u64>,
        horizon_ms: u64,
    ) -> Self {
        Self { digest: digest(kind, object, horizon_ms), expires_at_ms, client_flags: 0 }
    }

    /// How the node's reply to DUMPITEM differs, if it does.
    pub(super) fn difference(&self, reply: &Value<'_>, horizon_ms: u64) -> Option<&'static str> {
        self.item_difference(Item::parse(reply).flatten(), horizon_ms)
    }

    fn item_difference(&self, item: Option<Item>, horizon_ms: u64) -> Option<&'static str> {
        let Some(Item { payload, expires_at_ms, client_flags, .. }) = item else {
            let has_expired = self.digest == Some(0)
                || self.expires_at_ms.is_some_and(|at_ms| at_ms <= wall_ms() + EXPIRY_TOLERANCE_MS);
            return (!has_expired).then_some("missing on the node");
        };
        let found =
            split_payload(&payload).and_then(|(kind, object)| digest(kind, object, horizon_ms));
        let has_same_expiry = match (self.expires_at_ms, expires_at_ms) {
            (Some(one), Some(other)) => one.abs_diff(other) <= EXPIRY_TOLERANCE_MS,
            (one, other) => one == other,
        };
        let has_same_flags = self.client_flags == 0 || client_flags == self.client_flags;
        match () {
            () if found.is_none() || found != self.digest => Some("with a different value"),
            () if !has_same_expiry => Some("with a different TTL"),
            () if !has_same_flags => Some("with different client flags"),
            () => None,
        }
    }
}

impl Sink for Verifier {
    fn select(&mut self, database: u64) -> Result<(), Failure> {
        self.flush()?;
        self.connection.select(database)?;
        self.database = database;
        Ok(())
    }

    fn string(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl_ms: Option<u64>,
        client_flags: u32,
    ) -> Result<(), Failure> {
        let (digest, expires_at_ms) = (Some(string_digest(value)), ttl_ms.map(|ms| wall_ms() + ms));
        self.expect(key, Expected { digest, expires_at_ms, client_flags })
    }

    fn object(
        &mut self,
        key: &[u8],
        value: (u8, &[u8]),
        expires_at_ms: Option<u64>,
    ) -> Result<(), Failure> {
        self.expect(key, Expected::object(value, expires_at_ms, self.horizon_ms))
    }

    fn library(&mut self, text: &[u8]) -> Result<(), Failure> {
        self.flush()?;
        if !libraries(&mut self.connection)?.iter().any(|library| library == text) {
            let first_line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
            self.record("missing among the function libraries", first_line);
        }
        Ok(())
    }

    fn index(&mut self, index: &Index) -> Result<(), Failure> {
        self.flush()?;
        if !index_names(&mut self.connection)?.contains(&index.name) {
            self.record("missing among the search indexes", &index.name);
        }
        Ok(())
    }

    fn skipped(&mut self) -> &mut Findings {
        &mut self.skipped
    }

    fn skip_expired(&mut self) {}

    fn flush(&mut self) -> Result<(), Failure> {
        let unchecked = std::mem::take(&mut self.unchecked);
        let mut names: Vec<Vec<u8>> = unchecked.iter().map(|(key, _)| key.clone()).collect();
        let mut items = HashMap::new();
        // The reader takes names from the end, so the first keys arrive first.
        names.reverse();
        for (key, expected) in unchecked {
            while !items.contains_key(&key) && !names.is_empty() {
                items.extend(self.items.read_some(&mut self.connection, &mut names)?);
            }
            match expected.item_difference(items.remove(&key).flatten(), self.horizon_ms) {
                Some(difference) => self.record(difference, &key),
                None => self.equal += 1,
            }
        }
        self.horizon_ms = wall_ms() + EXPIRY_TOLERANCE_MS;
        Ok(())
    }

    fn handled(&self) -> u64 {
        self.seen.len() as u64
    }

    fn finish(&mut self, elapsed: Duration) -> Result<String, Failure> {
        self.flush()?;
        self.find_extra_keys()?;
        let (equal, seconds) = (number(self.equal), elapsed.as_secs_f64());
        if self.differences.is_empty() && self.skipped.is_empty() {
            return Ok(format!("No differences. Keys compared: {equal}, in {seconds:.1} s.\n"));
        }
        let mut text = format!("the two sides differ.\n{equal} equal");
        for (difference, count, names) in self.differences.kinds() {
            text += &format!("\n{count} {difference}: {names}");
        }
        for (reason, count, names) in self.skipped.kinds() {
            text += &format!("\n{count} not compared: {reason}: {names}");
        }
        Err(text.into())
    }
}
