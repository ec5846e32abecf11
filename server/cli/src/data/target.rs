//! The node into which keys are imported.

use std::collections::BTreeMap;
use std::time::Duration;

use velodrome_protocol::resp::{Value, encode_command};

use crate::Failure;
use crate::connection::{Connection, RequestError};
use crate::table::number;

/// The pipeline is flushed when it reaches this size.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum collection elements per request.
const ROWS_PER_REQUEST: usize = 1000;

/// A pipelined connection to the target node, with the results so far.
pub(super) struct Target {
    connection: Connection,
    /// Do not overwrite existing keys.
    keep: bool,
    requests: Vec<u8>,
    /// The number of outstanding replies for each key.
    replies_due: Vec<usize>,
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
    /// Keys that could not be copied, by reason.
    skipped: BTreeMap<String, u64>,
    rejected: u64,
    first_rejection: String,
}

impl Target {
    pub(super) fn new(connection: Connection, keep: bool) -> Self {
        let (requests, replies_due) = (Vec::new(), Vec::new());
        Self { connection, keep, requests, replies_due, tally: Tally::default() }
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

    /// Queues the requests for one key or one replicated write.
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

impl Tally {
    fn record_rejection(&mut self, text: String) {
        if self.rejected == 0 {
            self.first_rejection = text;
        }
        self.rejected += 1;
    }

    /// The number of keys processed so far: copied, kept, rejected or skipped.
    pub(super) fn handled(&self) -> u64 {
        self.copied + self.kept + self.rejected + self.skipped.values().sum::<u64>()
    }

    /// Returns the summary, as an error if any key was rejected.
    pub(super) fn report(&self, elapsed: Duration) -> Result<String, Failure> {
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
        for (reason, count) in &self.skipped {
            text += &format!("{} skipped: {reason}.\n", number(*count));
        }
        match self.rejections() {
            None => Ok(text),
            Some(rejections) => Err(Failure { code: 1, text: text + &rejections }),
        }
    }

    /// Describes the keys or changes that the node rejected, if any.
    pub(super) fn rejections(&self) -> Option<String> {
        let (rejected, reason) = (number(self.rejected), &self.first_rejection);
        let text = format!("{rejected} rejected by the node. The first error was: {reason}");
        (self.rejected > 0).then_some(text)
    }
}
