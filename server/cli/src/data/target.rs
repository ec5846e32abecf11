//! The node that gets the keys.

use std::collections::BTreeMap;
use std::time::Duration;

use velodrome_protocol::resp::{Value, encode_command};

use crate::Stop;
use crate::connection::{Connection, Failure};
use crate::table::number;

/// Requests are sent once they have this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// Rows of a collection that one request writes.
const ROWS_PER_REQUEST: usize = 1000;

/// The node, and what it said so far.
pub(super) struct Target {
    connection: Connection,
    /// Keys that exist stay as they are.
    keep: bool,
    requests: Vec<u8>,
    /// How many replies are due for each key.
    replies_due: Vec<usize>,
    pub(super) tally: Tally,
}

/// What has become of the keys.
#[derive(Default)]
pub(super) struct Tally {
    copied: u64,
    /// Libraries of functions.
    libraries: u64,
    /// Existed already.
    kept: u64,
    /// Not copied, by the reason.
    skipped: BTreeMap<String, u64>,
    refused: u64,
    first_refusal: String,
}

impl Target {
    pub(super) fn new(connection: Connection, keep: bool) -> Self {
        let (requests, replies_due) = (Vec::new(), Vec::new());
        Self { connection, keep, requests, replies_due, tally: Tally::default() }
    }

    /// Chooses the database for all further keys.
    pub(super) fn select(&mut self, database: u64) -> Result<(), Stop> {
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
    ) -> Result<(), Stop> {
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

    /// Stores a collection in place of what the key had. `command` adds rows to it, each of which has `width` words.
    pub(super) fn set_collection(
        &mut self,
        key: &[u8],
        (command, width): (&str, usize),
        words: &[&[u8]],
        ttl_ms: Option<u64>,
    ) -> Result<(), Stop> {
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

    /// Stores what DUMP has answered, or a file has, in one or several parts.
    pub(super) fn restore(
        &mut self,
        key: &[u8],
        payloads: &[Vec<u8>],
        deadline_ms: Option<u64>,
    ) -> Result<(), Stop> {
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

    /// Adds a library of functions.
    pub(super) fn load_library(&mut self, text: &[u8]) -> Result<(), Stop> {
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
            Err(Failure::Refused(text)) if self.keep && text.ends_with("already exists") => {}
            Err(Failure::Refused(text)) => self.tally.refuse(text),
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    /// Notes a key that cannot be copied.
    pub(super) fn skip(&mut self, why: String) {
        *self.tally.skipped.entry(why).or_default() += 1;
    }

    fn has(&mut self, key: &[u8]) -> Result<bool, Stop> {
        self.settle()?;
        let mut request = Vec::new();
        encode_command(&mut request, &[b"EXISTS", key]);
        self.connection.send(&request)?;
        Ok(self.connection.receive(|reply| Some(*reply == Value::Integer(1)))?)
    }

    /// Sends what one key needs, or a change, sooner or later.
    pub(super) fn send(&mut self, requests: &[&[&[u8]]]) -> Result<(), Stop> {
        requests.iter().for_each(|words| encode_command(&mut self.requests, words));
        self.replies_due.push(requests.len());
        if self.requests.len() < BATCH_BYTES { Ok(()) } else { self.settle() }
    }

    /// Waits until the node has confirmed everything.
    pub(super) fn settle(&mut self) -> Result<(), Stop> {
        self.connection.send(&self.requests)?;
        // A long value must not keep its memory.
        self.requests = Vec::new();
        for replies in std::mem::take(&mut self.replies_due) {
            let (mut is_new, mut refusal) = (true, None);
            for _ in 0..replies {
                match self.connection.receive(|reply| Some(*reply != Value::Null)) {
                    Ok(done) => is_new &= done,
                    // The fault is this key's alone.
                    Err(Failure::Refused(text)) if text.starts_with("ERR ") => refusal = Some(text),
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

    /// Tells what has become of all keys. That some were refused is an error.
    pub(super) fn report(&self, took: Duration) -> Result<String, Stop> {
        let seconds = took.as_secs_f64();
        let keys = if self.copied == 1 { "key" } else { "keys" };
        let mut text = format!("{} {keys} copied in {seconds:.1} s.\n", number(self.copied));
        if self.libraries > 0 {
            let libraries = if self.libraries == 1 { "library" } else { "libraries" };
            text += &format!("{} {libraries} of functions copied.\n", self.libraries);
        }
        if self.kept > 0 {
            text +=
                &format!("{} left alone, because the node has them already.\n", number(self.kept));
        }
        for (why, count) in &self.skipped {
            text += &format!("{} skipped: {why}.\n", number(*count));
        }
        match self.refusals() {
            None => Ok(text),
            Some(refusals) => Err(Stop { code: 1, text: text + &refusals }),
        }
    }

    /// How many keys or changes the node has refused, and why.
    pub(super) fn refusals(&self) -> Option<String> {
        let (refused, why) = (number(self.refused), &self.first_refusal);
        let text = format!("{refused} refused by the node. The first answer was: {why}");
        (self.refused > 0).then_some(text)
    }
}
