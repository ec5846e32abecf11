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

use crate::row::{Kind, Layout, Row, push_number, take_number};

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const INSERT: u8 = 3;
const CUT: u8 = 4;
const DATE: u8 = 5;
/// Enough for the edits of most commands.
const USUAL_LEN: usize = 128;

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
        Self { kind, bytes: Vec::with_capacity(USUAL_LEN), adds: false }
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
    pub fn date(&mut self, field: &[u8], deadline_ms: u64) {
        self.adds = true;
        self.bytes.push(DATE);
        push_number(deadline_ms, &mut self.bytes);
        Row::named(field).push(Layout::Named, &mut self.bytes);
    }

    /// Removes a member or a field.
    pub fn remove(&mut self, name: &[u8]) {
        self.bytes.push(REMOVE);
        Row::named(name).push(Layout::Named, &mut self.bytes);
    }

    /// Inserts a list element before the one that currently has this rank.
    pub fn insert(&mut self, place: u64, element: &[u8]) {
        self.adds = true;
        self.bytes.push(INSERT);
        push_number(place, &mut self.bytes);
        Row::named(element).push(Layout::Named, &mut self.bytes);
    }

    /// Removes `count` rows starting at this rank.
    pub fn cut(&mut self, place: u64, count: u64) {
        self.bytes.push(CUT);
        push_number(place, &mut self.bytes);
        push_number(count, &mut self.bytes);
    }
}

/// One decoded edit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit<'a> {
    Put(Row<'a>),
    Remove(&'a [u8]),
    Insert(u64, Row<'a>),
    Cut(u64, u64),
    Date(u64, &'a [u8]),
}

impl<'a> Edit<'a> {
    /// Decodes the first edit in `bytes`. Returns it with the remaining bytes.
    pub(crate) fn take(kind: Kind, bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (what, rest) = bytes.split_first()?;
        match *what {
            PUT => Row::take(kind.into(), rest).map(|(row, rest)| (Self::Put(row), rest)),
            REMOVE => {
                Row::take(Layout::Named, rest).map(|(row, rest)| (Self::Remove(row.name), rest))
            }
            INSERT => {
                let (place, rest) = take_number(rest)?;
                Row::take(Layout::Named, rest).map(|(row, rest)| (Self::Insert(place, row), rest))
            }
            CUT => {
                let (place, rest) = take_number(rest)?;
                take_number(rest).map(|(count, rest)| (Self::Cut(place, count), rest))
            }
            DATE => {
                let (deadline_ms, rest) = take_number(rest)?;
                let (row, rest) = Row::take(Layout::Named, rest)?;
                Some((Self::Date(deadline_ms, row.name), rest))
            }
            _ => None,
        }
    }
}
