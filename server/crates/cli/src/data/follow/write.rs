//! A write of the source, as the follower sends it to the node.

use velodrome_commands::file::string_value;
use velodrome_commands::restore_payloads_from_rdb;
use velodrome_protocol::resp::encode_command;

use super::source::Key;
use crate::data::target::{LONG_STRING_BYTES, restore_requests};

#[derive(Default)]
pub(super) struct Write {
    pub(super) database: u64,
    /// The encoded commands, and their number: 0 if the node cannot run the write.
    pub(super) requests: Vec<u8>,
    pub(super) commands: usize,
    pub(super) written: Vec<Key>,
    /// The keys that it only reads.
    pub(super) read: Vec<Key>,
    pub(super) kind: Kind,
    /// A client of the source has made it, or may have. Not so an expiry, or a value that a snapshot repeats.
    pub(super) is_requested: bool,
    /// Its result on the node may differ from that on the source.
    pub(super) is_doubtful: bool,
    /// It may leave a hash with expiring fields.
    pub(super) has_field_ttl: bool,
    /// The next write belongs to the same transaction of the source.
    pub(super) joins_next: bool,
}

#[derive(Default)]
pub(super) enum Kind {
    /// The result depends on the old values.
    #[default]
    Update,
    Overwrite,
    Delete,
    /// A whole key from a snapshot or a repair.
    Copy(Item),
}

/// A value in the RDB format, with its type and its expiry time.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) kind: u8,
    pub(super) object: Vec<u8>,
    pub(super) expires_at_ms: Option<u64>,
}

impl Write {
    /// A write without commands yet.
    pub(super) fn new(database: u64, written: Vec<Key>, kind: Kind) -> Self {
        Self { database, written, kind, is_requested: true, ..Self::default() }
    }

    pub(super) fn deletion(database: u64, name: &[u8], is_requested: bool) -> Self {
        let mut write = Self::new(database, vec![(database, name.into())], Kind::Delete);
        write.push(&[b"UNLINK", name]);
        Self { is_requested, ..write }
    }

    pub(super) fn push(&mut self, args: &[&[u8]]) {
        encode_command(&mut self.requests, args);
        self.commands += 1;
    }

    pub(super) fn copy(&self) -> Option<&Item> {
        if let Kind::Copy(item) = &self.kind { Some(item) } else { None }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.written.iter().chain(&self.read)
    }
}

impl Item {
    /// The value, if it is a string of at most `len_max` bytes.
    pub(super) fn string(&self, len_max: usize) -> Option<Vec<u8>> {
        let value =
            (self.kind == 0 && self.object.len() <= len_max).then(|| string_value(&self.object));
        value.flatten().filter(|it| it.len() <= len_max)
    }

    /// The command that stores it as `name`. `None` if it is corrupt, or needs more than `len_max` bytes.
    pub(super) fn request(&self, name: &[u8], len_max: usize) -> Option<Vec<u8>> {
        if self.object.len() > len_max {
            return None;
        }
        let (mut request, at_ms) = (Vec::new(), self.expires_at_ms.unwrap_or(0).to_string());
        if self.kind == 0 && self.object.len() > LONG_STRING_BYTES {
            let value = self.string(len_max)?;
            match self.expires_at_ms {
                Some(_) => {
                    encode_command(&mut request, &[b"SET", name, &value, b"PXAT", at_ms.as_bytes()])
                }
                None => encode_command(&mut request, &[b"SET", name, &value, b"NOTTL"]),
            }
            return Some(request);
        }
        let payloads = restore_payloads_from_rdb(self.kind, &self.object)
            .filter(|it| matches!(&it[..], [payload] if payload.len() <= len_max))?;
        encode_command(&mut request, &restore_requests(name, &at_ms, &payloads).next()?);
        Some(request)
    }
}

/// Splits near the middle, between two transactions of the source. `None` if there is only one.
pub(super) fn split_between_transactions(writes: &[Write]) -> Option<(&[Write], &[Write])> {
    let boundaries = (1..writes.len()).filter(|at| !writes[at - 1].joins_next);
    boundaries.min_by_key(|at| at.abs_diff(writes.len() / 2)).map(|at| writes.split_at(at))
}
