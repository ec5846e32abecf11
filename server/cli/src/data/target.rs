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
    refused: u64,
    first_refusal: String,
}

impl Target {
    pub(super) fn new(connection: Connection, keep: bool) -> Self {
        let (requests, replies_due) = (Vec::new(), Vec::new());
        Self { connection, keep, requests, replies_due, tally: Tally::default() }
    }

    /// Selects the database for subsequent keys.
    pub(super) fn select(&mut self, database: u64) -> Result<(), Failure> {
        self.settle()?;
        self.connection.ask(&["SELECT", &database.to_string()])?;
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
        let mut words: Vec<&[u8]> = vec![b"SET", key, value];
        match &ttl {
            Some(ttl) => words.extend([&b"PX"[..], ttl.as_bytes()]),
            None => words.push(b"NOTTL"),
        }
        if client_flags != 0 {
            words.extend([&b"FLAGS"[..], flags.as_bytes()]);
        }
        if self.keep {
            words.push(b"NX");
        }
        self.send(&[&words])
    }

    /// Replaces the key with a collection. `command` adds elements, each of which takes `width`
    /// arguments.
    pub(super) fn set_collection(
        &mut self,
        key: &[u8],
        (command, width): (&str, usize),
        words: &[&[u8]],
        ttl_ms: Option<u64>,
    ) -> Result<(), Failure> {
        if self.keep && self.has(key)? {
            self.tally.kept += 1;
            return Ok(());
        }
        let writes = words.chunks(ROWS_PER_REQUEST * width);
        let writes: Vec<Vec<&[u8]>> =
            writes.map(|words| [&[command.as_bytes(), key], words].concat()).collect();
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
        deadline_ms: Option<u64>,
    ) -> Result<(), Failure> {
        if self.keep && self.has(key)? {
            self.tally.kept += 1;
            return Ok(());
        }
        let deadline_ms = deadline_ms.unwrap_or(0).to_string();
        let request = |(at, payload)| -> [&[u8]; 6] {
            let (how, payload): (&[u8], &Vec<u8>) =
                (if at == 0 { b"REPLACE" } else { b"APPEND" }, payload);
            [b"RESTORE", key, deadline_ms.as_bytes(), payload, how, b"ABSTTL"]
        };
        let requests: Vec<_> = payloads.iter().enumerate().map(request).collect();
        self.send(&requests.iter().map(<[_; 6]>::as_slice).collect::<Vec<_>>())
    }

    /// Loads a function library.
    pub(super) fn load_library(&mut self, text: &[u8]) -> Result<(), Failure> {
        self.settle()?;
        let (mut request, words) = (Vec::new(), [&b"FUNCTION"[..], b"LOAD", b"REPLACE", text]);
        if self.keep {
            encode_command(&mut request, &[words[0], words[1], text]);
        } else {
            encode_command(&mut request, &words);
        }
        self.connection.send(&request)?;
        match self.connection.receive(|_| Some(())) {
            Ok(()) => self.tally.libraries += 1,
            Err(RequestError::Refused(text)) if self.keep && text.ends_with("already exists") => {}
            Err(RequestError::Refused(text)) => self.tally.refuse(text),
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    /// Counts a key that cannot be copied.
    pub(super) fn skip(&mut self, why: String) {
        *self.tally.skipped.entry(why).or_default() += 1;
    }

    fn has(&mut self, key: &[u8]) -> Result<bool, Failure> {
        self.settle()?;
        let mut request = Vec::new();
        encode_command(&mut request, &[b"EXISTS", key]);
        self.connection.send(&request)?;
        Ok(self.connection.receive(|reply| Some(*reply == Value::Integer(1)))?)
    }

    /// Queues the requests for one key or one replicated write.
    pub(super) fn send(&mut self, requests: &[&[&[u8]]]) -> Result<(), Failure> {
        requests.iter().for_each(|words| encode_command(&mut self.requests, words));
        self.replies_due.push(requests.len());
        if self.requests.len() < BATCH_BYTES { Ok(()) } else { self.settle() }
    }

    /// Flushes the pipeline and waits for all replies.
    pub(super) fn settle(&mut self) -> Result<(), Failure> {
        self.connection.send(&self.requests)?;
        // Free the buffer, which a large value may have grown.
        self.requests = Vec::new();
        for replies in std::mem::take(&mut self.replies_due) {
            let (mut is_new, mut refusal) = (true, None);
            for _ in 0..replies {
                match self.connection.receive(|reply| Some(*reply != Value::Null)) {
                    Ok(done) => is_new &= done,
                    // Such an error affects only this key, so the import continues.
                    Err(RequestError::Refused(text)) if text.starts_with("ERR ") => {
                        refusal = Some(text)
                    }
                    Err(failure) => return Err(failure.into()),
                }
            }
            match refusal {
                Some(text) => self.tally.refuse(text),
                None if is_new => self.tally.copied += 1,
                None => self.tally.kept += 1,
            }
        }
        Ok(())
    }
}

impl Tally {
    fn refuse(&mut self, text: String) {
        if self.refused == 0 {
            self.first_refusal = text;
        }
        self.refused += 1;
    }

    pub(super) fn handled(&self) -> u64 {
        self.copied + self.kept + self.refused + self.skipped.values().sum::<u64>()
    }

    /// Returns the summary, as an error if any key was rejected.
    pub(super) fn report(&self, took: Duration) -> Result<String, Failure> {
        let seconds = took.as_secs_f64();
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
        for (why, count) in &self.skipped {
            text += &format!("{} skipped: {why}.\n", number(*count));
        }
        match self.refusals() {
            None => Ok(text),
            Some(refusals) => Err(Failure { code: 1, text: text + &refusals }),
        }
    }

    /// Describes the keys or changes that the node rejected, if any.
    pub(super) fn refusals(&self) -> Option<String> {
        let (refused, why) = (number(self.refused), &self.first_refusal);
        let text = format!("{refused} rejected by the node. The first error was: {why}");
        (self.refused > 0).then_some(text)
    }
}
