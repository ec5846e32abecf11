//! Reads a node's items: with DUMPITEM, in pipelines whose replies fit in memory, and large collections in pages.

mod item;
mod pages;

use std::time::{Duration, Instant};

use hashbrown::HashSet;
use velodrome_protocol::resp::{Value, encode_command};

pub(super) use self::item::Item;
pub(super) use self::pages::{Pages, page_elements};
use super::failover::retrying;
use crate::Failure;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError};

/// Requests in one pipeline: at most this many, and fewer if their replies might exceed the size.
const PIPELINE_KEYS_MAX: usize = 2048;
const PIPELINE_BYTES: usize = 16 << 20;
/// All requests are sent before a reply is read, so they must fit into the socket's buffers.
const PIPELINE_NAMES_BYTES: usize = 64 << 10;
/// A collection that takes this much memory is read in pages.
const PAGED_BYTES_MIN: u64 = 4 << 20;
/// BIGKEYS names such keys, so that the others need no request for their size. It is asked for so many, so often.
const BIG_KEYS_COUNT: &str = "1000";
const BIG_KEYS_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const UNREADABLE_PAYLOAD: &str = "the node has returned a value in an unknown format";

/// The name of a key, and its item if it exists.
pub(super) type NamedItem = (Vec<u8>, Option<Item>);

pub(super) struct ItemReader {
    /// The size of recent large values.
    largest_bytes: usize,
    /// The names of keys that may have to be read in pages, in any database.
    big_keys: HashSet<Vec<u8>>,
    /// When to ask for them again; `None` if this user may not.
    big_keys_due: Option<Instant>,
}

impl ItemReader {
    pub(super) fn new() -> Self {
        Self {
            largest_bytes: PIPELINE_BYTES / 16,
            big_keys: HashSet::new(),
            big_keys_due: Some(Instant::now()),
        }
    }

    /// Takes some keys from `names`, and reads them. An item may be [mixed](Item::is_mixed).
    pub(super) fn read_some(
        &mut self,
        connection: &mut Connection,
        names: &mut Vec<Vec<u8>>,
    ) -> Result<Vec<NamedItem>, Failure> {
        self.update_big_keys(connection)?;
        if let Some(name) = names.pop_if(|name| self.big_keys.contains(name)) {
            let item = match pages::read(connection, &name, PAGED_BYTES_MIN) {
                // It may have another type by now, or this user may not read it in this way.
                Ok(None) | Err(RequestError::Rejected(_)) => read_whole(connection, &name)?,
                item => item?,
            };
            return Ok(vec![(name, item)]);
        }
        let count = (PIPELINE_BYTES / self.largest_bytes.max(1)).clamp(1, PIPELINE_KEYS_MAX);
        let small = names.iter().rev().take(count).take_while(|it| !self.big_keys.contains(*it));
        let fits =
            |left: &mut usize, name: &Vec<u8>| left.checked_sub(name.len()).map(|it| *left = it);
        let count = small.scan(PIPELINE_NAMES_BYTES, fits).count().max(1);
        self.read_pipeline(connection, names.split_off(names.len().saturating_sub(count)))
    }

    fn update_big_keys(&mut self, connection: &mut Connection) -> Result<(), RequestError> {
        if self.big_keys_due.is_none_or(|due| Instant::now() < due) {
            return Ok(());
        }
        let name_if_big = |row: &Value<'_>| {
            let (name, bytes) = (row.field("key")?.as_bytes()?, row.field("bytes")?.as_count()?);
            (bytes >= PAGED_BYTES_MIN).then(|| name.to_vec())
        };
        let names = connection.call_with(&["BIGKEYS", "COUNT", BIG_KEYS_COUNT], |rows| {
            Some(rows.items().iter().filter_map(name_if_big).collect())
        });
        self.big_keys_due = Some(Instant::now() + BIG_KEYS_INTERVAL);
        match names {
            Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => {
                self.big_keys_due = None;
            }
            // During a failover, the earlier names must do.
            Err(RequestError::Rejected(_)) => {}
            names => self.big_keys = names?,
        }
        Ok(())
    }

    fn read_pipeline(
        &mut self,
        connection: &mut Connection,
        names: Vec<Vec<u8>>,
    ) -> Result<Vec<NamedItem>, Failure> {
        let (mut items, mut failed) = (Vec::with_capacity(names.len()), Vec::new());
        let mut requests = Vec::new();
        names.iter().for_each(|name| encode_command(&mut requests, &[b"DUMPITEM", name]));
        connection.send(&requests)?;
        for name in names {
            match connection.receive(Item::parse) {
                Err(RequestError::Rejected(_)) => failed.push(name),
                item => items.push((name, item?)),
            }
        }
        for name in failed {
            let item = read_whole(connection, &name)?;
            items.push((name, item));
        }
        let lengths = items.iter().filter_map(|it| it.1.as_ref()).map(|it| it.payload.len());
        self.largest_bytes = lengths.fold(self.largest_bytes / 2, usize::max);
        Ok(items)
    }
}

/// Reads a key in one piece, which is never mixed.
pub(super) fn read_whole(
    connection: &mut Connection,
    name: &[u8],
) -> Result<Option<Item>, Failure> {
    retrying(|| connection.call_with(&[b"DUMPITEM", name], Item::parse)).map_err(|error| {
        let Failure { code, text } = error.into();
        Failure::new(code, format!("cannot read the key {}: {text}", name.escape_ascii()))
    })
}
