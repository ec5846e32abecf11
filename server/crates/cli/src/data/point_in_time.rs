//! The client's side of `EXPORT`: fetches the values that changed keys had when the export began.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use velodrome_protocol::resp::{ReplyParser, Value};

use super::failover::retrying;
use crate::connection::{Connection, RequestError};

/// An export that has begun on all primaries.
pub(super) struct PointInTime {
    id: String,
    round: u64,
    /// For each shard, the beginning of an image whose rest has yet to come.
    unparsed: HashMap<Vec<u8>, Vec<u8>>,
}

/// What the nodes report.
pub(super) enum Change<'a, 'b> {
    /// A key, with what `DUMPITEM` returned before the change. Only the first image of a key is from the beginning.
    Key { database: u64, name: &'a [u8], image: &'a Value<'b> },
    /// A database that was flushed or swapped. Its keys have no images.
    Database(u64),
}

/// What the nodes save of a key that changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Saved {
    Value,
    /// Its image is empty.
    Name,
}

impl PointInTime {
    pub(super) fn begin(connection: &mut Connection, saved: Saved) -> Result<Self, RequestError> {
        let id = (RandomState::new().hash_one(std::process::id()) >> 1).to_string();
        let export = Self { id, round: 0, unparsed: HashMap::new() };
        // At `one`, a replica might answer with a value from before the beginning. And with a level of its own, a
        // connection gets an error for a read that a failover has lost, instead of being closed.
        match connection.call(&["CLIENT", "CONSISTENCY", "QUORUM"]) {
            Ok(_) | Err(RequestError::Rejected(_)) => {}
            Err(error) => return Err(error),
        }
        let mut request = vec!["EXPORT", "BEGIN", &export.id];
        if saved == Saved::Name {
            request.push("NAMES");
        }
        if let Err(error) = retrying(|| connection.call(&request)) {
            // Some shards may have begun.
            if matches!(error, RequestError::Rejected(_)) {
                export.end(connection);
            }
            return Err(error);
        }
        Ok(export)
    }

    /// Passes every change until now to `visit`.
    pub(super) fn fetch_changes(
        &mut self,
        connection: &mut Connection,
        mut visit: impl FnMut(Change<'_, '_>) -> Option<()>,
    ) -> Result<(), RequestError> {
        let mut has_more = true;
        while has_more {
            self.round += 1;
            let (round, unparsed) = (self.round.to_string(), &mut self.unparsed);
            let request = ["EXPORT", "CHANGES", self.id.as_str(), round.as_str()];
            has_more = retrying(|| {
                connection.call_with(&request, |reply| take_chunks(reply, unparsed, &mut visit))
            })?;
        }
        Ok(())
    }

    /// Ends it while another goes on. If this fails, the shards end it when it has been idle.
    pub(super) fn release(self, connection: &mut Connection) {
        let _ = connection.call(&["EXPORT", "END", &self.id]);
    }

    pub(super) fn end(self, connection: &mut Connection) {
        self.release(connection);
        let _ = connection.call(&["CLIENT", "CONSISTENCY", "DEFAULT"]);
    }
}

/// Visits the images that a reply completes. Returns whether a shard has more.
fn take_chunks(
    reply: &Value<'_>,
    unparsed: &mut HashMap<Vec<u8>, Vec<u8>>,
    visit: &mut impl FnMut(Change<'_, '_>) -> Option<()>,
) -> Option<bool> {
    let mut has_more = false;
    for chunk in reply.items() {
        let [shard, more, bytes] = chunk.items() else { return None };
        has_more |= more.as_count()? > 0;
        let stream = unparsed.entry(shard.as_bytes()?.to_vec()).or_default();
        stream.extend_from_slice(bytes.as_bytes()?);
        let mut at = 0;
        while let Some((len, change)) = ReplyParser::new().next(&stream[at..]).ok()? {
            visit(match change.items() {
                [database] => Change::Database(database.as_count()?),
                [database, name, image] => {
                    Change::Key { database: database.as_count()?, name: name.as_bytes()?, image }
                }
                _ => return None,
            })?;
            at += len;
        }
        stream.drain(..at);
    }
    Some(has_more)
}
