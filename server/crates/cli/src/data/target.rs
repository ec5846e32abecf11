//! The node into which keys are imported.

use std::str::FromStr;
use std::time::Duration;

use velodrome_commands::file::string_value;
use velodrome_commands::restore_payloads_from_rdb;
use velodrome_monitoring::cluster_stats::ClusterStats;
use velodrome_monitoring::names::printable;
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::{Value, encode_command};

use super::failover::is_transient;
use super::findings::Findings;
use super::indexes::{Index, IndexTally};
use super::keyspace::shown_key;
use super::sink::Sink;
use crate::Failure;
use crate::connection::{Connection, RequestError, text_of};
use crate::table::number;

/// The pipeline is flushed when it reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// Compressed strings from this length on can exceed the limit of a node.
pub(super) const LONG_STRING_BYTES: usize = 4 << 10;

/// A pipelined connection to the target node, with the results so far.
pub(super) struct Target {
    pub(super) connection: Connection,
    /// Do not overwrite existing keys.
    keep: bool,
    database: u64,
    requests: Vec<u8>,
    /// The number of outstanding replies for each key.
    replies_due: Vec<usize>,
    /// The longest value that the node accepts; unlimited if the user may not ask.
    pub(super) value_len_max: usize,
    /// The evictions in the cluster before the first write; `None` if the user may not ask.
    evictions_before: Option<u64>,
    pub(super) tally: Tally,
    /// A request has failed in a way that a failover explains.
    pub(super) is_interrupted: bool,
}

/// Import results, counted by outcome.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) copied: u64,
    /// Function libraries loaded.
    libraries: u64,
    pub(super) indexes: IndexTally,
    /// Keys that already existed and were not overwritten.
    kept: u64,
    /// Keys of a file whose expiry time has passed.
    expired: u64,
    /// Keys that could not be copied, by reason.
    skipped: Findings,
    rejected: u64,
    first_rejection: String,
}

impl Target {
    pub(super) fn new(mut connection: Connection, keep: bool) -> Result<Self, Failure> {
        let value_len_max = setting(&mut connection, "proto-max-bulk-len")?.unwrap_or(usize::MAX);
        let evictions_before = evictions(&mut connection)?;
        if evictions_before.is_none() {
            eprintln!(
                "This user may not run CLUSTER STATS, so keys that do not fit would go unnoticed."
            );
        }
        Ok(Self {
            connection,
            keep,
            database: 0,
            requests: Vec::new(),
            replies_due: Vec::new(),
            value_len_max,
            evictions_before,
            tally: Tally::default(),
            is_interrupted: false,
        })
    }

    /// Notes whether the error is an interruption.
    pub(super) fn failure(&mut self, error: RequestError) -> Failure {
        self.is_interrupted = is_transient(&error);
        error.into()
    }

    /// Goes on after an interruption, without the requests that were under way.
    pub(super) fn resume(&mut self, connection: Connection) {
        (self.connection, self.is_interrupted) = (connection, false);
        self.requests.clear();
        self.replies_due.clear();
    }

    /// Fails if any node has evicted keys since the first write.
    pub(super) fn check_evictions(&mut self) -> Result<(), Failure> {
        self.flush()?;
        // Asking again would fill the node's audit log with denials.
        let Some(before) = self.evictions_before else { return Ok(()) };
        let now = evictions(&mut self.connection).map_err(|error| self.failure(error))?;
        match now.map_or(0, |now| now.saturating_sub(before)) {
            0 => Ok(()),
            evicted => Err(format!(
                "the data does not fit: {} keys were evicted while it was copied. Raise --max-memory or add \
                 nodes, and run this command again",
                number(evicted)
            )
            .into()),
        }
    }

    /// Writes a temporary key or the start of a value, which is no copied key yet. Returns whether it has arrived.
    pub(super) fn write_uncounted(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        self.flush()?;
        let before = self.tally.copied;
        let sent = write(self).and_then(|()| self.flush());
        let after = std::mem::replace(&mut self.tally.copied, before);
        sent.map(|()| after > before)
    }

    /// Queues the requests for one key.
    fn send(&mut self, requests: &[&[&[u8]]]) -> Result<(), Failure> {
        requests.iter().for_each(|args| encode_command(&mut self.requests, args));
        self.replies_due.push(requests.len());
        if self.requests.len() < BATCH_BYTES { Ok(()) } else { self.flush() }
    }

    /// Whether the node accepts an argument of this length. If not, the key is counted as skipped.
    fn accepts(&mut self, key: &[u8], len: usize) -> bool {
        if len > self.value_len_max {
            self.skip(too_long(self.value_len_max), key);
        }
        len <= self.value_len_max
    }

    fn skip(&mut self, reason: String, key: &[u8]) {
        self.tally.skipped.add(reason, shown_key(self.database, key));
    }
}

impl Sink for Target {
    fn skip_expired(&mut self) {
        self.tally.expired += 1;
    }

    fn handled(&self) -> u64 {
        let Tally { copied, kept, expired, rejected, skipped, .. } = &self.tally;
        copied + kept + expired + rejected + skipped.count()
    }

    fn select(&mut self, database: u64) -> Result<(), Failure> {
        self.flush()?;
        self.database = database;
        self.connection.select(database).map_err(|error| self.failure(error))
    }

    fn string(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl_ms: Option<u64>,
        client_flags: u32,
    ) -> Result<(), Failure> {
        if !self.accepts(key, value.len()) {
            return Ok(());
        }
        let (ttl, flags) = (ttl_ms.map(|ttl_ms| ttl_ms.to_string()), client_flags.to_string());
        let mut args: Vec<&[u8]> = vec![b"SET", key, value];
        match &ttl {
            Some(ttl) => args.extend([&b"PX"[..], ttl.as_bytes()]),
            None => args.push(b"NOTTL"),
        }
        if client_flags != 0 {
            args.extend([&b"FLAGS"[..], flags.as_bytes()]);
        }
        if self.keep {
            args.push(b"NX");
        }
        self.send(&[&args])
    }

    fn object(
        &mut self,
        key: &[u8],
        (kind, object): (u8, &[u8]),
        expires_at_ms: Option<u64>,
    ) -> Result<(), Failure> {
        // SET takes a long string without a copy, and its limit applies to the decompressed length.
        let is_long_string = kind == 0 && object.len() > LONG_STRING_BYTES;
        if is_long_string && let Some(value) = string_value(object) {
            let ttl_ms = expires_at_ms.map(|at_ms| at_ms.saturating_sub(wall_ms()).max(1));
            return self.string(key, &value, ttl_ms, 0);
        }
        let Some(payloads) = restore_payloads_from_rdb(kind, object).filter(|it| !it.is_empty())
        else {
            self.skip("the value is corrupt, or longer than 2 GiB".into(), key);
            return Ok(());
        };
        if !payloads.iter().all(|payload| self.accepts(key, payload.len())) {
            return Ok(());
        }
        let at_ms = expires_at_ms.unwrap_or(0).to_string();
        let requests: Vec<_> = restore_requests(key, &at_ms, &payloads).collect();
        let mut requests: Vec<&[&[u8]]> = requests.iter().map(<[_; 6]>::as_slice).collect();
        let if_absent;
        if self.keep {
            if_absent = [&requests[0][..4], &[b"ABSTTL"]].concat();
            requests[0] = &if_absent;
        }
        // One chunk at a time, so that the node serves its clients and replicas in between. None may be appended to
        // a key that was there before.
        let (earlier, last) = requests.split_at(requests.len() - 1);
        for request in earlier {
            if !self.write_uncounted(|it| it.send(&[request]))? {
                return Ok(());
            }
        }
        if earlier.is_empty() || expires_at_ms.is_none() {
            return self.send(last);
        }
        // If the key has expired between two chunks, the later one has created it without a TTL.
        self.send(&[last[0], &[b"PEXPIREAT", key, at_ms.as_bytes()]])
    }

    fn library(&mut self, text: &[u8]) -> Result<(), Failure> {
        self.flush()?;
        let request: &[&[u8]] = match self.keep {
            true => &[b"FUNCTION", b"LOAD", text],
            false => &[b"FUNCTION", b"LOAD", b"REPLACE", text],
        };
        match self.connection.call_with(request, |_| Some(())) {
            Ok(()) => self.tally.libraries += 1,
            Err(error) if is_transient(&error) => return Err(self.failure(error)),
            Err(RequestError::Rejected(text)) if self.keep && text.ends_with("already exists") => {}
            Err(RequestError::Rejected(text)) => self.tally.record_rejection(&text),
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    fn index(&mut self, index: &Index) -> Result<(), Failure> {
        self.flush()?;
        let created = index.create(&mut self.connection, &mut self.tally.indexes);
        created.map_err(|error| self.failure(error))
    }

    fn skipped(&mut self) -> &mut Findings {
        &mut self.tally.skipped
    }

    fn has_lost_keys(&mut self) -> bool {
        self.tally.rejected > 0 || !self.tally.skipped.is_empty()
    }

    fn finish(&mut self, elapsed: Duration) -> Result<String, Failure> {
        self.check_evictions()?;
        std::mem::take(&mut self.tally).report(elapsed)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.connection.send(&self.requests).map_err(|error| self.failure(error))?;
        // Free the buffer, which a large value may have grown.
        self.requests = Vec::new();
        // All replies are read first, so that no write is still under way after a failure.
        let mut first_failure = None;
        for replies in std::mem::take(&mut self.replies_due) {
            let (mut is_new, mut rejection) = (true, None);
            for _ in 0..replies {
                match self.connection.receive(|reply| Some(*reply != Value::Null)) {
                    Ok(done) => is_new &= done,
                    Err(RequestError::Rejected(text)) if text.starts_with("BUSYKEY") => {
                        is_new = false
                    }
                    // Such an error affects only this key, so the import continues.
                    Err(RequestError::Rejected(text)) if text.starts_with("ERR ") => {
                        rejection = Some(text)
                    }
                    Err(error @ RequestError::Rejected(_)) => {
                        _ = first_failure.get_or_insert(error)
                    }
                    Err(error) => return Err(self.failure(error)),
                }
            }
            match rejection {
                Some(text) => self.tally.record_rejection(&text),
                None if is_new => self.tally.copied += 1,
                None => self.tally.kept += 1,
            }
        }
        first_failure.map_or(Ok(()), |error| Err(self.failure(error)))
    }
}

/// The commands that restore a value from its chunks.
pub(super) fn restore_requests<'a>(
    key: &'a [u8],
    expires_at_ms: &'a str,
    payloads: &'a [Vec<u8>],
) -> impl Iterator<Item = [&'a [u8]; 6]> {
    payloads.iter().enumerate().map(move |(at, payload)| {
        let mode: &[u8] = if at == 0 { b"REPLACE" } else { b"APPEND" };
        [b"RESTORE", key, expires_at_ms.as_bytes(), payload, mode, b"ABSTTL"]
    })
}

/// Why a value is skipped.
pub(super) fn too_long(value_len_max: usize) -> String {
    let limit = number(value_len_max as u64);
    format!("the value is longer than the node's limit of {limit} bytes; raise --value-len-max")
}

/// A setting of the node. `None` if the user may not ask.
pub(super) fn setting<T: FromStr>(
    connection: &mut Connection,
    name: &str,
) -> Result<Option<T>, RequestError> {
    let parse = |reply: &Value<'_>| text_of(reply.items().get(1)?)?.parse().ok();
    match connection.call_with(&["CONFIG", "GET", name], parse) {
        Err(RequestError::Rejected(text)) if !text.starts_with("NOAUTH") => Ok(None),
        value => value.map(Some),
    }
}

/// The evictions on all nodes that reply. `None` if the user may not ask.
fn evictions(connection: &mut Connection) -> Result<Option<u64>, RequestError> {
    let stats = match connection.call_json::<ClusterStats>(&["CLUSTER", "STATS"]) {
        Err(RequestError::Rejected(text)) if !text.starts_with("NOAUTH") => return Ok(None),
        stats => stats?,
    };
    let counters = stats.nodes.iter().filter_map(|node| node.counters.as_ref());
    Ok(Some(counters.map(|it| it.evictions).sum()))
}

impl Tally {
    pub(super) fn record_rejection(&mut self, text: &str) {
        if self.rejected == 0 {
            self.first_rejection = printable(text.as_bytes());
        }
        self.rejected += 1;
    }

    /// Returns the summary, as an error if any key or search index was rejected or skipped.
    fn report(&self, elapsed: Duration) -> Result<String, Failure> {
        let seconds = elapsed.as_secs_f64();
        let keys = if self.copied == 1 { "key" } else { "keys" };
        let mut text = format!("{} {keys} copied in {seconds:.1} s.\n", number(self.copied));
        if self.libraries > 0 {
            let libraries = if self.libraries == 1 { "library" } else { "libraries" };
            text += &format!("{} function {libraries} copied.\n", self.libraries);
        }
        if self.kept > 0 {
            let kept = number(self.kept);
            text += &format!("{kept} not overwritten, because they already exist on the node.\n");
        }
        if self.expired > 0 {
            text += &format!("{} had expired.\n", number(self.expired));
        }
        for (reason, count, names) in self.skipped.kinds() {
            text += &format!("{count} skipped: {reason}: {names}\n");
        }
        text += &self.indexes.lines;
        if self.rejected > 0 {
            let (rejected, reason) = (number(self.rejected), &self.first_rejection);
            text += &format!("{rejected} rejected by the node. The first error was: {reason}");
        }
        match self.rejected == 0 && self.skipped.is_empty() && !self.indexes.has_failure {
            true => Ok(text),
            false => Err(text.trim_end().into()),
        }
    }
}
