//! Reads a node's items with DUMPITEM, in pipelines whose replies fit in memory.

use velodrome_protocol::resp::{Value, encode_command};

use super::failover::retrying;
use crate::Failure;
use crate::connection::{Connection, RequestError};

/// Requests in one pipeline: at most this many, and fewer if their replies might exceed the size.
const PIPELINE_KEYS_MAX: usize = 2048;
const PIPELINE_BYTES: usize = 16 << 20;
/// All requests are sent before a reply is read, so they must fit into the socket's buffers.
const PIPELINE_NAMES_BYTES: usize = 64 << 10;
pub(super) const UNREADABLE_PAYLOAD: &str = "the node has returned a value in an unknown format";

/// A reply to DUMPITEM.
pub(super) struct Item {
    pub(super) payload: Vec<u8>,
    pub(super) expires_at_ms: Option<u64>,
    pub(super) client_flags: u32,
}

impl Item {
    /// The inner `None` is a key that does not exist.
    pub(super) fn parse(reply: &Value<'_>) -> Option<Option<Self>> {
        let [Value::Bulk(payload), expiry, client_flags] = reply.items() else {
            return (*reply == Value::Null).then_some(None);
        };
        let client_flags = u32::try_from(client_flags.as_count()?).ok()?;
        Some(Some(Self {
            payload: payload.to_vec(),
            expires_at_ms: expiry.as_count(),
            client_flags,
        }))
    }
}

/// The name of a key, and its item if it exists.
pub(super) type NamedItem = (Vec<u8>, Option<Item>);

pub(super) struct ItemReader {
    /// The size of recent large values.
    largest_bytes: usize,
}

impl ItemReader {
    pub(super) fn new() -> Self {
        Self { largest_bytes: PIPELINE_BYTES / 16 }
    }

    /// Takes some keys from `names`, and reads them.
    pub(super) fn read_some(
        &mut self,
        connection: &mut Connection,
        names: &mut Vec<Vec<u8>>,
    ) -> Result<Vec<NamedItem>, Failure> {
        let count = (PIPELINE_BYTES / self.largest_bytes.max(1)).clamp(1, PIPELINE_KEYS_MAX);
        let fits =
            |left: &mut usize, name: &Vec<u8>| left.checked_sub(name.len()).map(|it| *left = it);
        let count = names.iter().rev().take(count).scan(PIPELINE_NAMES_BYTES, fits).count().max(1);
        let names = names.split_off(names.len().saturating_sub(count));
        self.largest_bytes /= 2;
        let (mut items, mut failed) = (Vec::with_capacity(names.len()), Vec::new());
        request(connection, &names)?;
        for name in names {
            match self.receive(connection) {
                Err(RequestError::Rejected(_)) => failed.push(name),
                item => items.push((name, item?)),
            }
        }
        for name in failed {
            let item = retrying(|| {
                request(connection, std::slice::from_ref(&name))
                    .and_then(|()| self.receive(connection))
            });
            let item = item.map_err(|error| {
                let Failure { code, text } = error.into();
                Failure::new(code, format!("cannot read the key {}: {text}", name.escape_ascii()))
            })?;
            items.push((name, item));
        }
        Ok(items)
    }

    fn receive(&mut self, connection: &mut Connection) -> Result<Option<Item>, RequestError> {
        let item = connection.receive(Item::parse)?;
        let len = item.as_ref().map_or(0, |item| item.payload.len());
        self.largest_bytes = self.largest_bytes.max(len);
        Ok(item)
    }
}

fn request(connection: &mut Connection, names: &[Vec<u8>]) -> Result<(), RequestError> {
    let mut requests = Vec::new();
    names.iter().for_each(|name| encode_command(&mut requests, &[b"DUMPITEM", name]));
    connection.send(&requests)
}
