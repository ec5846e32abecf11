//! The values of one field in all documents.

use smallvec::SmallVec;

use super::pages::Pages;
use super::postings::Postings;
use super::{Number, allocated};
use crate::document::{Document, Mismatch};
use crate::schema::{Field, FieldKind};
use crate::vector::Quantised;

/// A document's values. One needs no allocation of its own.
type Cell<T> = SmallVec<[T; 1]>;

#[derive(Debug)]
pub(crate) struct Column {
    cells: Cells,
    /// The memory that the cells own.
    owned_bytes: usize,
}

#[derive(Debug)]
enum Cells {
    Tags(Pages<Cell<Box<[u8]>>>, Postings),
    Numbers(Pages<Cell<f64>>),
    Vectors(Pages<Cell<Quantised<i8>>>),
    Text,
}

impl Column {
    pub(super) fn new(kind: FieldKind, seed: u64) -> Self {
        let cells = match kind {
            FieldKind::Tag { .. } => Cells::Tags(Pages::default(), Postings::new(seed)),
            FieldKind::Numeric => Cells::Numbers(Pages::default()),
            FieldKind::Vector { .. } => Cells::Vectors(Pages::default()),
            FieldKind::Text { .. } => Cells::Text,
        };
        Self { cells, owned_bytes: 0 }
    }

    /// A document's tags, in lower case unless the field is case-sensitive.
    #[inline]
    pub(crate) fn tags(&self, number: Number) -> &[Box<[u8]>] {
        if let Cells::Tags(cells, _) = &self.cells { &cells[number] } else { &[] }
    }

    #[inline]
    pub(crate) fn numbers(&self, number: Number) -> &[f64] {
        if let Cells::Numbers(cells) = &self.cells { &cells[number] } else { &[] }
    }

    #[inline]
    pub(crate) fn vectors(&self, number: Number) -> &[Quantised<i8>] {
        if let Cells::Vectors(cells) = &self.cells { &cells[number] } else { &[] }
    }

    /// The first document from number `from` on that may have a tag.
    pub(crate) fn next_with(&self, tag: &[u8], from: Number) -> Option<Number> {
        let Cells::Tags(_, postings) = &self.cells else { return None };
        postings.candidates(tag, from).next()
    }

    /// Stores a document's values in its cell, which must be empty.
    pub(super) fn fill(
        &mut self,
        number: Number,
        field: &Field,
        document: &Document<'_>,
    ) -> Result<(), Mismatch> {
        match (&mut self.cells, field.kind) {
            (Cells::Tags(cells, postings), _) => {
                cells[number] = document.tags(field)?;
                cells[number].iter().for_each(|tag| postings.insert(tag, number));
            }
            (Cells::Numbers(cells), _) => cells[number] = document.numbers(field)?,
            (Cells::Vectors(cells), FieldKind::Vector { dimensions, .. }) => {
                let vectors = document.vectors(field, dimensions)?;
                cells[number] = vectors.iter().map(|vector| Quantised::of(vector)).collect();
            }
            // Every field of a hash is text.
            _ if document.hash().is_some() => {}
            _ => _ = document.strings(field)?,
        }
        self.owned_bytes += self.bytes_of(number);
        Ok(())
    }

    pub(super) fn clear(&mut self, number: Number) {
        self.owned_bytes -= self.bytes_of(number);
        match &mut self.cells {
            Cells::Tags(cells, postings) => {
                std::mem::take(&mut cells[number]).iter().for_each(|it| postings.remove(it, number))
            }
            Cells::Numbers(cells) => cells[number] = Cell::new(),
            Cells::Vectors(cells) => cells[number] = Cell::new(),
            Cells::Text => {}
        }
    }

    /// Gives it cells for `len` documents. Those that it drops must be empty.
    pub(super) fn resize(&mut self, len: Number) {
        match &mut self.cells {
            Cells::Tags(cells, _) => cells.resize(len),
            Cells::Numbers(cells) => cells.resize(len),
            Cells::Vectors(cells) => cells.resize(len),
            Cells::Text => {}
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.owned_bytes
            + match &self.cells {
                Cells::Tags(cells, postings) => cells.bytes() + postings.bytes(),
                Cells::Numbers(cells) => cells.bytes(),
                Cells::Vectors(cells) => cells.bytes(),
                Cells::Text => 0,
            }
    }

    /// The memory that a document's cell owns.
    fn bytes_of(&self, number: Number) -> usize {
        fn of<T>(cell: &Cell<T>, len_of: impl Fn(&T) -> usize) -> usize {
            let spilled = if cell.spilled() { cell.capacity() * size_of::<T>() } else { 0 };
            cell.iter().map(len_of).chain([spilled]).map(allocated).sum()
        }
        match &self.cells {
            Cells::Tags(cells, _) => of(&cells[number], |tag| tag.len()),
            Cells::Numbers(cells) => of(&cells[number], |_| 0),
            Cells::Vectors(cells) => of(&cells[number], Quantised::dimensions),
            Cells::Text => 0,
        }
    }
}
