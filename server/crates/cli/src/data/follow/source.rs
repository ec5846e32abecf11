//! The follower's ordinary connection to the source, beside the replication link.

use velodrome_protocol::resp::{Value, encode_command};

use crate::Failure;
use crate::connection::{Connection, RequestError, TlsOptions, info_field, strings_of, text_of};
use crate::data::hold::is_held;
use crate::data::server::{connect, source_error};
use crate::data::topology::Primary;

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
    primary: &'a Primary,
    tls: &'a TlsOptions,
    connection: Option<Connection>,
}

impl<'a> Source<'a> {
    pub(super) fn new(primary: &'a Primary, tls: &'a TlsOptions) -> Self {
        Self { primary, tls, connection: None }
    }

    /// Opens a connection for a link. A Sentinel may name another server now, so its own is opened again too.
    pub(super) fn connect(&mut self) -> Result<Connection, Failure> {
        self.connection = None;
        connect(&self.primary.url, self.tls)
    }

    /// A replica would go on with the writes of its primary, although it is held.
    pub(super) fn require_primary(&mut self) -> Result<(), Failure> {
        let info = self.ask(|connection| connection.call(&["INFO", "replication"]))?;
        match info_field(&info, "role") {
            Some("master") => Ok(()),
            _ => Err("the source is a replica: --cutover needs the address of its primary".into()),
        }
    }

    /// Fails unless the current primary is held, and is the one whose stream has this replication ID.
    pub(super) fn require_held(&mut self, id: &str) -> Result<(), Failure> {
        self.connection = None;
        self.require_primary()?;
        let info = self.ask(|connection| connection.call(&["INFO", "replication"]))?;
        match info_field(&info, "master_replid") == Some(id) && self.ask(is_held)? {
            true => Ok(()),
            false => Err("the source has failed over or restarted during the cutover".into()),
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

    /// Reads the keys, each in one transaction with the replication offset. The offsets ascend, and even without
    /// keys there is one.
    pub(super) fn copy(&mut self, keys: &[Key]) -> Result<Vec<Copies>, Failure> {
        // In a cluster, the keys of a transaction must share their slot.
        let is_in_cluster = self.primary.is_in_cluster();
        let group_of = |key: &Key| is_in_cluster.then(|| (key.0, velodrome_ring::slot(&key.1)));
        let mut keys = keys.to_vec();
        keys.sort_by_cached_key(group_of);
        let mut groups: Vec<&[Key]> = keys.chunk_by(|a, b| group_of(a) == group_of(b)).collect();
        if groups.is_empty() {
            groups.push(&[]);
        }
        let mut requests = Vec::new();
        let mut add = |args: &[&[u8]]| encode_command(&mut requests, args);
        for keys in &groups {
            add(&[b"MULTI"]);
            for (database, name) in *keys {
                add(&[b"SELECT", database.to_string().as_bytes()]);
                add(&[b"DUMP", name]);
                add(&[b"PTTL", name]);
            }
            add(&[b"TIME"]);
            add(&[b"INFO", b"replication"]);
            add(&[b"EXEC"]);
        }
        self.ask(|connection| {
            connection.send(&requests)?;
            let receive = |keys: &&[Key]| {
                (0..3 * keys.len() + 3).try_for_each(|_| connection.receive(|_| Some(())))?;
                connection.receive(|replies| parse_copies(keys, replies.items()))
            };
            groups.iter().map(receive).collect()
        })
    }

    /// Reconnects once if necessary, because the source may close idle connections.
    pub(super) fn ask<T>(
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
