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

use hashbrown::HashSet;

use crate::collection::{Collection, form_with};
use crate::intset::sorted_intset;
use crate::row::{EncodedRow, Kind, Layout, Row, Rows, push_varint, take_time, take_varint};

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const INSERT: u8 = 3;
const CUT: u8 = 4;
const EXPIRE: u8 = 5;
/// What an edit takes besides its name and value, unless these are very long.
const USUAL_OVERHEAD_MAX: usize = 16;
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

    /// Like [`Edits::put`] for each row, with one allocation.
    pub fn put_all<'a>(&mut self, rows: impl Iterator<Item = Row<'a>> + Clone) {
        let len_of = |row: Row<'_>| row.name.len() + row.value.len() + USUAL_OVERHEAD_MAX;
        self.bytes.reserve(rows.clone().map(len_of).sum());
        rows.for_each(|row| self.put(&row));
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

    /// The flat form of the collection that these edits build from nothing; empty if that has no rows.
    #[must_use]
    pub fn to_flat(&self, seed: u64) -> Vec<u8> {
        if let Some(flat) = self.concatenated() {
            return flat;
        }
        let (mut collection, mut flat) = (Collection::read(self.kind, seed, b""), Vec::new());
        collection.apply(&self.bytes);
        if !collection.is_empty() {
            collection.append_to(&mut flat);
        }
        flat
    }

    /// The same in one pass, if each edit adds a row, and those of a list append it.
    fn concatenated(&self) -> Option<Vec<u8>> {
        let (kind, edits) = (self.kind, Edit::all(self.kind, &self.bytes));
        let (mut flat, mut form, mut rows) = (Vec::with_capacity(self.bytes.len()), 0, Vec::new());
        flat.push(form);
        for (count, edit) in (1..).zip(edits) {
            match edit {
                Edit::Insert(rank, bytes) if rank + 1 == count => flat.extend_from_slice(bytes),
                Edit::Put(new) if kind != Kind::List => rows.push(new),
                _ => return None,
            }
            form =
                form_with(kind, form, &rows.last().map_or_else(Row::default, |it| it.row), count);
        }
        if matches!(kind, Kind::Sorted | Kind::Stream) {
            rows.sort_by(|EncodedRow { row: one, .. }, EncodedRow { row: other, .. }| {
                one.score.total_cmp(&other.score).then_with(|| one.name.cmp(other.name))
            });
        }
        let mut names = HashSet::with_capacity(if kind == Kind::Stream { 0 } else { rows.len() });
        let are_unique = match kind {
            Kind::Stream => rows.is_sorted_by(|one, other| one.row.name != other.row.name),
            _ => rows.iter().all(|it| names.insert(it.row.name)),
        };
        rows.iter().for_each(|it| flat.extend_from_slice(it.bytes));
        flat[0] = form;
        (are_unique && flat.len() > 1)
            .then(|| (kind == Kind::Set).then(|| sorted_intset(&flat)).flatten().unwrap_or(flat))
    }
}

/// One decoded edit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit<'a> {
    Put(EncodedRow<'a>),
    Remove(&'a [u8]),
    Insert(u64, &'a [u8]),
    Cut(u64, u64),
    Expire(u64, &'a [u8]),
}

impl<'a> Edit<'a> {
    /// Decodes edits, up to the first malformed one.
    pub(crate) fn all(kind: Kind, mut bytes: &'a [u8]) -> impl Iterator<Item = Self> + Clone {
        std::iter::from_fn(
            #[inline(always)]
            move || {
                let edit;
                (edit, bytes) = Self::take(kind, bytes)?;
                Some(edit)
            },
        )
    }

    /// The member or field that it concerns, unless it goes by rank.
    pub(crate) fn name(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Put(new) => Some(new.row.name),
            Self::Remove(name) | Self::Expire(_, name) => Some(name),
            Self::Insert(..) | Self::Cut(..) => None,
        }
    }

    /// Decodes the first edit in `bytes`. Returns it with the remaining bytes.
    #[inline(always)]
    fn take(kind: Kind, bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (opcode, rest) = bytes.split_first()?;
        match *opcode {
            PUT => {
                let mut rows = Rows { layout: kind.into(), rest };
                Some((Self::Put(rows.next_encoded()?), rows.rest))
            }
            REMOVE => {
                Row::take(Layout::Named, rest).map(|(row, rest)| (Self::Remove(row.name), rest))
            }
            INSERT if kind == Kind::List => {
                let (rank, rest) = take_varint(rest)?;
                let mut rows = Rows::of_strings(rest);
                Some((Self::Insert(rank, rows.next_encoded()?.bytes), rows.rest))
            }
            CUT => {
                let (rank, rest) = take_varint(rest)?;
                take_varint(rest).map(|(count, rest)| (Self::Cut(rank, count), rest))
            }
            EXPIRE if kind == Kind::Hash => {
                let (expires_at_ms, rest) = take_time(rest)?;
                let (row, rest) = Row::take(Layout::Named, rest)?;
                Some((Self::Expire(expires_at_ms, row.name), rest))
            }
            _ => None,
        }
    }
}
