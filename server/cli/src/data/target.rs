//! The node into which keys are imported.

use std::collections::BTreeMap;
use std::time::Duration;

use velodrome_data::file::{CLIENT_FLAGS_FIELD, RdbRecord, string_value};
use velodrome_data::restore_payloads_from_rdb;
use velodrome_monitoring::cluster_stats::ClusterStats;
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::{Value, encode_command};

use crate::Failure;
use crate::connection::{Connection, NodeOptions, RequestError, lossy_string};
use crate::table::number;

/// The pipeline is flushed when it reaches this size.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum collection elements per request.
const ROWS_PER_REQUEST: usize = 1000;

/// A pipelined connection to the target node, with the results so far.
pub(super) struct Target {
    pub(super) connection: Connection,
    /// Do not overwrite existing keys.
    keep: bool,
    requests: Vec<u8>,
    /// The number of outstanding replies for each key.
    replies_due: Vec<usize>,
    /// The client flags of the next key of an RDB file.
    client_flags: u32,
    /// The evictions in the cluster before the first write; `None` if the user may not ask.
    evictions_before: Option<u64>,
    pub(super) tally: Tally,
}

/// Import results, counted by outcome.
#[derive(Default)]
pub(super) struct Tally {
    copied: u64,
    /// Function libraries loaded.
    libraries: u64,
    /// Keys that already existed and were not overwritten.
    kept: u64,
    /// Keys of a file whose expiry time has passed.
    expired: u64,
    /// Keys that could not be copied, by reason.
    skipped: BTreeMap<String, u64>,
    rejected: u64,
    first_rejection: String,
}

impl Target {
    pub(super) fn open(node: &NodeOptions, keep: bool) -> Result<Self, Failure> {
        let mut connection = node.open()?;
        let evictions_before = evictions(&mut connection)?;
        if evictions_before.is_none() {
            eprintln!(
                "This user may not run CLUSTER STATS, so keys that do not fit would go unnoticed."
            );
        }
        let (requests, replies_due, tally) = (Vec::new(), Vec::new(), Tally::default());
        Ok(Self {
            connection,
            keep,
            requests,
            replies_due,
            client_flags: 0,
            evictions_before,
            tally,
        })
    }

    /// Applies a record of an RDB file.
    pub(super) fn load(&mut self, record: &RdbRecord<'_>) -> Result<(), Failure> {
        let client_flags = std::mem::take(&mut self.client_flags);
        match record {
            RdbRecord::Database(database) => return self.select(*database),
            RdbRecord::Function(text) => return self.load_library(text),
            RdbRecord::Field { name, value } if name == CLIENT_FLAGS_FIELD => {
                self.client_flags = lossy_string(value).parse().unwrap_or(0);
            }
            RdbRecord::Key { name, expires_at_ms, kind, object } => {
                let ttl_ms = expires_at_ms.map(|at_ms| at_ms.saturating_sub(wall_ms()));
                let Some(object) = object else {
                    self.skip("Velodrome does not support module types".into());
                    return Ok(());
                };
                if ttl_ms == Some(0) {
                    self.tally.expired += 1;
                } else if let Some(value) =
                    (client_flags != 0).then(|| string_value(object)).flatten()
                {
                    return self.set(name, &value, ttl_ms, client_flags);
                } else if let Some(payloads) = restore_payloads_from_rdb(*kind, object) {
                    return self.restore(name, &payloads, *expires_at_ms);
                } else {
                    self.skip("the value is corrupt, or longer than 2 GiB".into());
                }
            }
            RdbRecord::Field { .. } | RdbRecord::Keys(_) | RdbRecord::Other | RdbRecord::End => {}
        }
        Ok(())
    }

    /// Fails if any node has evicted keys since the first write.
    pub(super) fn check_evictions(&mut self) -> Result<(), Failure> {
        self.flush()?;
        let counts = evictions(&mut self.connection)?.zip(self.evictions_before);
        match counts.map_or(0, |(now, before)| now.saturating_sub(before)) {
            0 => Ok(()),
            evicted => Err(format!(
                "the data does not fit: {} keys were evicted while it was copied. Raise --max-memory or add \
                 nodes, and run this command again",
                number(evicted)
            )
            .into()),
        }
    }

    /// Returns the summary, as an error unless every key has arrived, and starts a new tally.
    pub(super) fn finish(&mut self, elapsed: Duration) -> Result<String, Failure> {
        self.check_evictions()?;
        std::mem::take(&mut self.tally).report(elapsed)
    }

    /// Selects the database for subsequent keys.
    pub(super) fn select(&mut self, database: u64) -> Result<(), Failure> {
        self.flush()?;
        self.connection.call(&["SELECT", &database.to_string()])?;
        Ok(())
    }

    pub(super) fn set(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl_ms: Option<u64>,
        client_flags: u32,
    ) -> Result<(), Failure> {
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

    /// Replaces the key with a collection. `command` adds elements, each of which takes `width`
    /// arguments.
    pub(super) fn set_collection(
        &mut self,
        key: &[u8],
        (command, width): (&str, usize),
        args: &[&[u8]],
        ttl_ms: Option<u64>,
    ) -> Result<(), Failure> {
        if self.keep && self.exists(key)? {
            self.tally.kept += 1;
            return Ok(());
        }
        let writes = args.chunks(ROWS_PER_REQUEST * width);
        let writes: Vec<Vec<&[u8]>> =
            writes.map(|args| [&[command.as_bytes(), key], args].concat()).collect();
        let ttl = ttl_ms.map(|ttl_ms| ttl_ms.to_string());
        let expire = match &ttl {
            Some(ttl) => vec![&b"PEXPIRE"[..], key, ttl.as_bytes()],
            None => vec![&b"PERSIST"[..], key],
        };
        let delete: [&[u8]; 2] = [b"DEL", key];
        let mut requests: Vec<&[&[u8]]> = vec![&delete];
        requests.extend(writes.iter().map(Vec::as_slice));
        requests.push(&expire);
        self.send(&requests)
    }

    /// Restores a key from a DUMP payload, which may be split into chunks.
    pub(super) fn restore(
        &mut self,
        key: &[u8],
        payloads: &[Vec<u8>],
        expires_at_ms: Option<u64>,
    ) -> Result<(), Failure> {
        if self.keep && self.exists(key)? {
            self.tally.kept += 1;
            return Ok(());
        }
        let expires_at_ms = expires_at_ms.unwrap_or(0).to_string();
        let request = |(at, payload)| -> [&[u8]; 6] {
            let (mode, payload): (&[u8], &Vec<u8>) =
                (if at == 0 { b"REPLACE" } else { b"APPEND" }, payload);
            [b"RESTORE", key, expires_at_ms.as_bytes(), payload, mode, b"ABSTTL"]
        };
        let requests: Vec<_> = payloads.iter().enumerate().map(request).collect();
        self.send(&requests.iter().map(<[_; 6]>::as_slice).collect::<Vec<_>>())
    }

    /// Loads a function library.
    pub(super) fn load_library(&mut self, text: &[u8]) -> Result<(), Failure> {
        self.flush()?;
        let (mut request, args) = (Vec::new(), [&b"FUNCTION"[..], b"LOAD", b"REPLACE", text]);
        if self.keep {
            encode_command(&mut request, &[args[0], args[1], text]);
        } else {
            encode_command(&mut request, &args);
        }
        self.connection.send(&request)?;
        match self.connection.receive(|_| Some(())) {
            Ok(()) => self.tally.libraries += 1,
            Err(RequestError::Rejected(text)) if self.keep && text.ends_with("already exists") => {}
            Err(RequestError::Rejected(text)) => self.tally.record_rejection(text),
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    /// Counts a key that cannot be copied.
    pub(super) fn skip(&mut self, reason: String) {
        *self.tally.skipped.entry(reason).or_default() += 1;
    }

    fn exists(&mut self, key: &[u8]) -> Result<bool, Failure> {
        self.flush()?;
        let mut request = Vec::new();
        encode_command(&mut request, &[b"EXISTS", key]);
        self.connection.send(&request)?;
        Ok(self.connection.receive(|reply| Some(*reply == Value::Integer(1)))?)
    }

    /// Queues the requests for one key.
    pub(super) fn send(&mut self, requests: &[&[&[u8]]]) -> Result<(), Failure> {
        requests.iter().for_each(|args| encode_command(&mut self.requests, args));
        self.replies_due.push(requests.len());
        if self.requests.len() < BATCH_BYTES { Ok(()) } else { self.flush() }
    }

    /// Flushes the pipeline and waits for all replies.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.connection.send(&self.requests)?;
        // Free the buffer, which a large value may have grown.
        self.requests = Vec::new();
        for replies in std::mem::take(&mut self.replies_due) {
            let (mut is_new, mut rejection) = (true, None);
            for _ in 0..replies {
                match self.connection.receive(|reply| Some(*reply != Value::Null)) {
                    Ok(done) => is_new &= done,
                    // Such an error affects only this key, so the import continues.
                    Err(RequestError::Rejected(text)) if text.starts_with("ERR ") => {
                        rejection = Some(text)
                    }
                    Err(failure) => return Err(failure.into()),
                }
            }
            match rejection {
                Some(text) => self.tally.record_rejection(text),
                None if is_new => self.tally.copied += 1,
                None => self.tally.kept += 1,
            }
        }
        Ok(())
    }
}

/// The evictions on all nodes that reply. `None` if the user may not ask.
fn evictions(connection: &mut Connection) -> Result<Option<u64>, Failure> {
    let stats: ClusterStats = match connection.call(&["CLUSTER", "STATS"]) {
        Err(RequestError::Rejected(text)) if !text.starts_with("NOAUTH") => return Ok(None),
        reply => serde_json::from_str(&reply?)?,
    };
    Ok(Some(
        stats.nodes.iter().filter_map(|node| node.counters.as_ref()).map(|it| it.evictions).sum(),
    ))
}

impl Tally {
    fn record_rejection(&mut self, text: String) {
        if self.rejected == 0 {
            self.first_rejection = text;
        }
        self.rejected += 1;
    }

    /// The number of keys processed so far: copied, kept, expired, rejected or skipped.
    pub(super) fn handled(&self) -> u64 {
        self.copied + self.kept + self.expired + self.rejected + self.skipped.values().sum::<u64>()
    }

    /// Returns the summary, as an error if any key was rejected or skipped.
    fn report(&self, elapsed: Duration) -> Result<String, Failure> {
        let seconds = elapsed.as_secs_f64();
        let keys = if self.copied == 1 { "key" } else { "keys" };
        let mut text = format!("{} {keys} copied in {seconds:.1} s.\n", number(self.copied));
        if self.libraries > 0 {
            let libraries = if self.libraries == 1 { "library" } else { "libraries" };
            text += &format!("{} function {libraries} copied.\n", self.libraries);
        }
        if self.kept > 0 {
            text += &format!(
                "{} not overwritten, because they already exist on the node.\n",
                number(self.kept)
            );
        }
        if self.expired > 0 {
            text += &format!("{} had expired.\n", number(self.expired));
        }
        for (reason, count) in &self.skipped {
            text += &format!("{} skipped: {reason}.\n", number(*count));
        }
        if self.rejected > 0 {
            let (rejected, reason) = (number(self.rejected), &self.first_rejection);
            text += &format!("{rejected} rejected by the node. The first error was: {reason}");
        }
        match self.rejected == 0 && self.skipped.is_empty() {
            true => Ok(text),
            false => Err(text.trim_end().into()),
        }
    }
}
