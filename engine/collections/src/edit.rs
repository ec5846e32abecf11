//! Changes of collections as bytes, for the log and for copies on other nodes.
//!
//! ```text
//! 1 │ row              writes a row: in place of the one with its name, or else a new one
//! 2 │ length │ name    removes the row of this name
//! 3 │ place │ row      writes a row of a list before the one at this place
//! 4 │ place │ count    removes rows from this place on
//! 5 │ deadline │ length │ name    gives the field of this name another deadline, or none if that is 0
//! ```
//!
//! Random choices are made before, so that whoever repeats an edit gets the same rows.

use crate::row::{Kind, Layout, Row, push_number, take_number};

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const INSERT: u8 = 3;
const CUT: u8 = 4;
const DATE: u8 = 5;
/// Room for the changes of most commands.
const USUAL_LEN: usize = 128;

/// Changes of one collection, in their order.
#[derive(Clone, Debug)]
pub struct Edits {
    kind: Kind,
    bytes: Vec<u8>,
    adds: bool,
}

impl Edits {
    /// No changes.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self { kind, bytes: Vec::with_capacity(USUAL_LEN), adds: false }
    }

    /// What is changed.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether nothing changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether something is written, for which there must be room.
    #[must_use]
    pub fn adds(&self) -> bool {
        self.adds
    }

    /// The changes as bytes.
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

    /// Gives a field another deadline in milliseconds since 1970, or none if that is 0.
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

    /// Adds an element to a list, before the one that has this place now.
    pub fn insert(&mut self, place: u64, element: &[u8]) {
        self.adds = true;
        self.bytes.push(INSERT);
        push_number(place, &mut self.bytes);
        Row::named(element).push(Layout::Named, &mut self.bytes);
    }

    /// Removes `count` rows from this place on.
    pub fn cut(&mut self, place: u64, count: u64) {
        self.bytes.push(CUT);
        push_number(place, &mut self.bytes);
        push_number(count, &mut self.bytes);
    }
}

/// One change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit<'a> {
    Put(Row<'a>),
    Remove(&'a [u8]),
    Insert(u64, Row<'a>),
    Cut(u64, u64),
    Date(u64, &'a [u8]),
}

impl<'a> Edit<'a> {
    /// The first change in `bytes`, and what follows it.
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
