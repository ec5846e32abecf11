//! The encoding of collection edits, for the append-only log and replication.
//!
//! ```text
//! 1 │ row                            inserts a row, or replaces the one with the same name
//! 2 │ length │ name                  removes the row with this name
//! 3 │ rank │ row                     inserts a list element before this rank
//! 4 │ rank │ count                   removes rows starting at this rank
//! 5 │ expiry time │ length │ name    sets a field's expiry time, or removes it if 0
//! ```
//!
//! Random choices are resolved before encoding, so replaying an edit is deterministic.

use crate::row::{Kind, Layout, Row, push_varint, take_varint};

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const INSERT: u8 = 3;
const CUT: u8 = 4;
const EXPIRE: u8 = 5;
/// Enough for the edits of most commands.
const INITIAL_CAPACITY: usize = 128;

/// An ordered batch of edits to one collection.
#[derive(Clone, Debug)]
pub struct Edits {
    kind: Kind,
    bytes: Vec<u8>,
    adds: bool,
}

impl Edits {
    /// An empty batch.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self { kind, bytes: Vec::with_capacity(INITIAL_CAPACITY), adds: false }
    }

    /// The type of the collection being edited.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether there are no edits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether any edit writes data, and so may need more memory.
    #[must_use]
    pub fn adds(&self) -> bool {
        self.adds
    }

    /// The encoded edits.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Writes a member, or a field with its value, or a member with its score.
    pub fn put(&mut self, row: &Row<'_>) {
        self.adds = true;
        self.bytes.push(PUT);
        row.push(self.kind.into(), &mut self.bytes);
    }

    /// Sets a field's expiry time in Unix milliseconds, or removes it if 0.
    pub fn set_expiry(&mut self, field: &[u8], expires_at_ms: u64) {
        self.adds = true;
        self.bytes.push(EXPIRE);
        push_varint(expires_at_ms, &mut self.bytes);
        Row::named(field).push(Layout::Named, &mut self.bytes);
    }

    /// Removes a member or a field.
    pub fn remove(&mut self, name: &[u8]) {
        self.bytes.push(REMOVE);
        Row::named(name).push(Layout::Named, &mut self.bytes);
    }

    /// Inserts a list element before the one that currently has this rank.
    pub fn insert(&mut self, rank: u64, element: &[u8]) {
        self.adds = true;
        self.bytes.push(INSERT);
        push_varint(rank, &mut self.bytes);
        Row::named(element).push(Layout::Named, &mut self.bytes);
    }

    /// Removes `count` rows starting at this rank.
    pub fn cut(&mut self, rank: u64, count: u64) {
        self.bytes.push(CUT);
        push_varint(rank, &mut self.bytes);
        push_varint(count, &mut self.bytes);
    }
}

/// One decoded edit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit<'a> {
    Put(Row<'a>),
    Remove(&'a [u8]),
    Insert(u64, Row<'a>),
    Cut(u64, u64),
    Expire(u64, &'a [u8]),
}

impl<'a> Edit<'a> {
    /// Decodes the first edit in `bytes`. Returns it with the remaining bytes.
    pub(crate) fn take(kind: Kind, bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (opcode, rest) = bytes.split_first()?;
        match *opcode {
            PUT => Row::take(kind.into(), rest).map(|(row, rest)| (Self::Put(row), rest)),
            REMOVE => {
                Row::take(Layout::Named, rest).map(|(row, rest)| (Self::Remove(row.name), rest))
            }
            INSERT => {
                let (rank, rest) = take_varint(rest)?;
                Row::take(Layout::Named, rest).map(|(row, rest)| (Self::Insert(rank, row), rest))
            }
            CUT => {
                let (rank, rest) = take_varint(rest)?;
                take_varint(rest).map(|(count, rest)| (Self::Cut(rank, count), rest))
            }
            EXPIRE => {
                let (expires_at_ms, rest) = take_varint(rest)?;
                let (row, rest) = Row::take(Layout::Named, rest)?;
                Some((Self::Expire(expires_at_ms, row.name), rest))
            }
            _ => None,
        }
    }
}
