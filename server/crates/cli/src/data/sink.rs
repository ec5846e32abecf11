//! The receiver of a source's keys: an import writes them, and `--verify` compares them.

use velodrome_commands::file::{CLIENT_FLAGS_FIELD, RdbRecord, string_value};
use velodrome_process::clock::wall_ms;

use super::findings::Findings;
use super::indexes::Index;
use super::keyspace::shown_key;
use crate::Failure;
use crate::connection::lossy_string;

pub(super) trait Sink {
    /// Selects the database for subsequent keys.
    fn select(&mut self, database: u64) -> Result<(), Failure>;

    fn string(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl_ms: Option<u64>,
        client_flags: u32,
    ) -> Result<(), Failure>;

    /// A value in the RDB format, with its type.
    fn object(
        &mut self,
        key: &[u8],
        value: (u8, &[u8]),
        expires_at_ms: Option<u64>,
    ) -> Result<(), Failure>;

    /// A function library.
    fn library(&mut self, text: &[u8]) -> Result<(), Failure>;

    /// A search index. It comes before the first `select`.
    fn index(&mut self, index: &Index) -> Result<(), Failure>;

    /// The keys that cannot be handled, by reason.
    fn skipped(&mut self) -> &mut Findings;

    /// Whether a key has been skipped or rejected so far.
    fn has_lost_keys(&mut self) -> bool {
        !self.skipped().is_empty()
    }

    /// Counts a key whose expiry time has passed.
    fn skip_expired(&mut self);

    /// Completes the work for all keys so far.
    fn flush(&mut self) -> Result<(), Failure>;

    /// The number of keys so far.
    fn handled(&self) -> u64;

    /// Returns the summary, as an error unless all is well.
    fn finish(&mut self, elapsed: std::time::Duration) -> Result<String, Failure>;
}

/// Passes the records of an RDB file to a sink.
#[derive(Default)]
pub(super) struct RecordLoader {
    database: u64,
    /// The client flags of the next key.
    client_flags: u32,
}

impl RecordLoader {
    pub(super) fn load(
        &mut self,
        record: &RdbRecord<'_>,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let client_flags = std::mem::take(&mut self.client_flags);
        match record {
            RdbRecord::Database(database) => {
                self.database = *database;
                return sink.select(*database);
            }
            RdbRecord::Function(text) => return sink.library(text),
            RdbRecord::Field { name, value } if name == CLIENT_FLAGS_FIELD => {
                self.client_flags = number(value, "client flags")?;
            }
            RdbRecord::Key { name, value: Err(reason), .. } => {
                sink.skipped().add(reason.to_string(), shown_key(self.database, name));
            }
            RdbRecord::Key { name, expires_at_ms, value: Ok((kind, object)) } => {
                let ttl_ms = expires_at_ms.map(|at_ms| at_ms.saturating_sub(wall_ms()));
                match (client_flags != 0).then(|| string_value(object)).flatten() {
                    _ if ttl_ms == Some(0) => sink.skip_expired(),
                    Some(value) => return sink.string(name, &value, ttl_ms, client_flags),
                    None => return sink.object(name, (*kind, &object[..]), *expires_at_ms),
                }
            }
            RdbRecord::Field { .. } | RdbRecord::Keys(_) | RdbRecord::Other | RdbRecord::End => {}
        }
        Ok(())
    }
}

/// Parses a number that the source has sent as `what`.
pub(super) fn number<T: std::str::FromStr>(text: &[u8], what: &str) -> Result<T, Failure> {
    lossy_string(text)
        .parse()
        .map_err(|_| format!("the source has invalid {what}: {}", text.escape_ascii()).into())
}
