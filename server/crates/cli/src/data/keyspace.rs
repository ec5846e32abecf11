//! Enumerates the keys of a server.

use std::hash::{BuildHasher, RandomState};

use velodrome_commands::parse_functions;
use velodrome_monitoring::names::printable;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::connection::{Connection, RequestError, page_of};

/// The COUNT argument of SCAN.
const PAGE_KEYS: &str = "1000";

/// Runs one SCAN. Returns the next cursor and the keys.
pub(super) fn scan(
    connection: &mut Connection,
    cursor: &str,
    pattern: &str,
) -> Result<(String, Vec<Vec<u8>>), RequestError> {
    connection.call_with(&["SCAN", cursor, "MATCH", pattern, "COUNT", PAGE_KEYS], page_of)
}

/// The databases that have keys, each with their number. Unlike INFO, it covers all nodes of a cluster.
pub(super) fn key_counts(connection: &mut Connection) -> Result<Vec<(u64, u64)>, RequestError> {
    let mut counts = Vec::new();
    for database in 0..=u64::from(u8::MAX) {
        match connection.select(database) {
            Err(RequestError::Rejected(text)) if database > 0 && text.starts_with("ERR") => break,
            selected => selected?,
        };
        let keys = connection.call_with(&["DBSIZE"], |reply| reply.as_count())?;
        counts.extend((keys > 0).then_some((database, keys)));
    }
    connection.select(0)?;
    Ok(counts)
}

/// The sources of the function libraries.
pub(super) fn libraries(connection: &mut Connection) -> Result<Vec<Vec<u8>>, RequestError> {
    connection.call_with(&["FUNCTION", "DUMP"], |reply| parse_functions(reply.as_bytes()?))
}

/// The name of a function library, whose first line is `#!lua name=NAME`.
pub(super) fn library_name(source: &[u8]) -> &[u8] {
    let mut words = source.split(u8::is_ascii_whitespace);
    words.find_map(|word| word.strip_prefix(b"name=")).unwrap_or_default()
}

/// A key as messages name it.
pub(super) fn shown_key(database: u64, name: &[u8]) -> String {
    match database {
        0 => printable(name),
        _ => format!("{} (database {database})", printable(name)),
    }
}

/// Stands for a key in a set of all keys. With 128 bits, two keys do not collide in practice.
pub(super) type Fingerprint = [u64; 2];

/// Makes fingerprints with a secret seed.
pub(super) struct Fingerprinter(u64);

impl Default for Fingerprinter {
    fn default() -> Self {
        Self(RandomState::new().hash_one(0))
    }
}

impl Fingerprinter {
    pub(super) fn of(&self, key: &[u8]) -> Fingerprint {
        let hash = xxh3_128_with_seed(key, self.0);
        [hash as u64, (hash >> 64) as u64]
    }
}
