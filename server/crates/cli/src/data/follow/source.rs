//! The follower's ordinary connection to the source, beside the replication link.

use velodrome_protocol::resp::{Value, encode_command};

use crate::Failure;
use crate::connection::{Connection, RequestError, TlsOptions, info_field, strings_of, text_of};
use crate::data::redis::{connect, source_error};
use crate::data::server::Url;

/// A database and the name of a key in it.
pub(super) type Key = (u64, Vec<u8>);

/// Keys as they were at one offset of the replication stream.
pub(super) struct Copies {
    pub(super) offset: u64,
    pub(super) keys: Vec<KeyCopy>,
}

pub(super) struct KeyCopy {
    pub(super) key: Key,
    /// The reply to DUMP; `None` if the key does not exist.
    pub(super) payload: Option<Vec<u8>>,
    pub(super) expires_at_ms: Option<u64>,
}

pub(super) struct Source<'a> {
    url: &'a Url,
    tls: &'a TlsOptions,
    connection: Option<Connection>,
}

impl<'a> Source<'a> {
    pub(super) fn new(url: &'a Url, tls: &'a TlsOptions) -> Self {
        Self { url, tls, connection: None }
    }

    pub(super) fn connect(&self) -> Result<Connection, Failure> {
        connect(self.url, self.tls)
    }

    /// A replica would go on with the writes of its primary, although it is held.
    pub(super) fn require_primary(&mut self) -> Result<(), Failure> {
        let info = self.ask(|connection| connection.call(&["INFO", "replication"]))?;
        match info_field(&info, "role") {
            Some("master") => Ok(()),
            _ => Err("the source is a replica: --cutover needs the address of its primary".into()),
        }
    }

    /// The keys of a command that Velodrome does not know.
    pub(super) fn keys_of(&mut self, command: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Failure> {
        let request = [&[b"COMMAND".to_vec(), b"GETKEYS".to_vec()], command].concat();
        self.ask(|connection| match connection.call_with(&request, strings_of) {
            Err(RequestError::Rejected(text)) if text.starts_with("ERR") => Ok(Vec::new()),
            keys => keys,
        })
    }

    /// Reads the keys and the replication offset in one transaction.
    pub(super) fn copy(&mut self, keys: &[Key]) -> Result<Copies, Failure> {
        let mut requests = Vec::new();
        let mut add = |args: &[&[u8]]| encode_command(&mut requests, args);
        add(&[b"MULTI"]);
        for (database, name) in keys {
            add(&[b"SELECT", database.to_string().as_bytes()]);
            add(&[b"DUMP", name]);
            add(&[b"PTTL", name]);
        }
        add(&[b"TIME"]);
        add(&[b"INFO", b"replication"]);
        add(&[b"EXEC"]);
        self.ask(|connection| {
            connection.send(&requests)?;
            (0..3 * keys.len() + 3).try_for_each(|_| connection.receive(|_| Some(())))?;
            connection.receive(|replies| parse_copies(keys, replies.items()))
        })
    }

    /// Reconnects once if necessary, because the source may close idle connections.
    fn ask<T>(
        &mut self,
        request: impl Fn(&mut Connection) -> Result<T, RequestError>,
    ) -> Result<T, Failure> {
        match self.connection.as_mut().map(&request) {
            None | Some(Err(RequestError::Io { .. })) => {
                let connection = self.connect()?;
                request(self.connection.insert(connection))
            }
            Some(reply) => reply,
        }
        .map_err(source_error)
    }
}

fn parse_copies(keys: &[Key], replies: &[Value<'_>]) -> Option<Copies> {
    let [replies @ .., time, info] = replies else { return None };
    let time_part = |at: usize| text_of(time.items().get(at)?)?.parse::<u64>().ok();
    let now_ms = time_part(0)? * 1000 + time_part(1)? / 1000;
    let info = text_of(info)?;
    let offset = info_field(&info, "master_repl_offset")?.parse().ok()?;
    let copy = |(key, replies): (&Key, &[Value<'_>; 3])| {
        let payload = match &replies[1] {
            Value::Null => None,
            payload => Some(payload.as_bytes()?.to_vec()),
        };
        let expires_at_ms = replies[2].as_count().map(|ttl_ms| now_ms + ttl_ms);
        Some(KeyCopy { key: key.clone(), payload, expires_at_ms })
    };
    let keys = keys.iter().zip(replies.as_chunks::<3>().0).map(copy).collect::<Option<_>>()?;
    Some(Copies { offset, keys })
}
