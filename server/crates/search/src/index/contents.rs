//! What an index stores of one document, read with pauses.

use smallvec::SmallVec;

use super::{State, allocated};
use crate::document::{Document, Mismatch};
use crate::schema::{Field, FieldKind, Schema};
use crate::vector::Quantised;
use crate::work::Work;

/// A document's values of one field. One needs no allocation of its own.
pub(super) type Cell<T> = SmallVec<T, 1>;

/// The values of all fields of a document.
#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) state: State,
    pub(super) fields: Vec<FieldContents>,
    /// When a field of its hash expires, in Unix milliseconds.
    pub(super) stale_at_ms: u64,
}

#[derive(Debug)]
pub(super) enum FieldContents {
    Tags(Cell<Box<[u8]>>),
    Numbers(Cell<f64>),
    Vectors(Cell<Quantised<i8>>),
    /// It is a text, or does not parse.
    Nothing,
}

impl Contents {
    pub(crate) async fn read(schema: &Schema, document: &Document<'_>, work: &mut Work) -> Self {
        let (mut state, mut budget) = (State::Indexed, document.budget);
        let mut fields = Vec::with_capacity(schema.fields.len());
        work.add(document.len() / 4);
        // A rejected document gets its other tags too, in case the bad field expires.
        for (at, field) in (0..).zip(&schema.fields) {
            // Fields can repeat the same value.
            let read = FieldContents::read(field, document, work).await.ok();
            let read = read.filter(|it| budget.charge(it.bytes()).is_ok());
            if read.is_none() && state == State::Indexed {
                state = State::Rejected { field: at };
            }
            fields.push(read.unwrap_or(FieldContents::Nothing));
        }
        Self { state, fields, stale_at_ms: document.changes_at_ms().unwrap_or(u64::MAX) }
    }
}

impl FieldContents {
    async fn read(
        field: &Field,
        document: &Document<'_>,
        work: &mut Work,
    ) -> Result<Self, Mismatch> {
        Ok(match field.kind {
            FieldKind::Tag { .. } => Self::Tags(document.tags(field, work).await?),
            FieldKind::Numeric => Self::Numbers(document.numbers(field, work).await?),
            FieldKind::Vector { dimensions, .. } => {
                let mut cell = Cell::new();
                for vector in document.vectors(field, dimensions, work).await? {
                    cell.push(Quantised::of(&vector));
                    work.spend(size_of_val(&vector[..])).await;
                }
                Self::Vectors(cell)
            }
            FieldKind::Text { .. } => document.strings(field, work).await.map(|_| Self::Nothing)?,
        })
    }

    /// The memory that it owns.
    pub(super) fn bytes(&self) -> usize {
        fn of<T>(cell: &Cell<T>, len_of: impl Fn(&T) -> usize) -> usize {
            let spilled = if cell.spilled() { cell.capacity() * size_of::<T>() } else { 0 };
            cell.iter().map(len_of).chain([spilled]).map(allocated).sum()
        }
        match self {
            Self::Tags(cell) => of(cell, |tag| tag.len()),
            Self::Numbers(cell) => of(cell, |_| 0),
            Self::Vectors(cell) => of(cell, Quantised::dimensions),
            Self::Nothing => 0,
        }
    }
}
