//! The values of one field in all documents.

use std::mem::take;

use super::Number;
use super::contents::{Cell, FieldContents};
use super::pages::Pages;
use super::postings::Postings;
use crate::limits::{POSTED_TAG_BYTES_MAX, POSTED_TAGS_MAX};
use crate::schema::FieldKind;
use crate::vector::Quantised;

/// What is posted for a document in place of too many tags. No real tag is empty.
const ANY_TAG: &[u8] = b"";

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
        [tag, ANY_TAG].into_iter().filter_map(|tag| postings.candidates(tag, from).next()).min()
    }

    /// Stores a document's values in its cell, which must be empty.
    pub(super) fn fill(&mut self, number: Number, contents: FieldContents) {
        self.owned_bytes += contents.bytes();
        match (&mut self.cells, contents) {
            (Cells::Tags(cells, postings), FieldContents::Tags(cell)) => {
                posted(&cell).for_each(|tag| postings.insert(tag, number));
                cells[number] = cell;
            }
            (Cells::Numbers(cells), FieldContents::Numbers(cell)) => cells[number] = cell,
            (Cells::Vectors(cells), FieldContents::Vectors(cell)) => cells[number] = cell,
            (_, contents) => assert!(matches!(contents, FieldContents::Nothing), "of its kind"),
        }
    }

    pub(super) fn clear(&mut self, number: Number) {
        let contents = match &mut self.cells {
            Cells::Tags(cells, postings) => {
                posted(&cells[number]).for_each(|tag| postings.remove(tag, number));
                FieldContents::Tags(take(&mut cells[number]))
            }
            Cells::Numbers(cells) => FieldContents::Numbers(take(&mut cells[number])),
            Cells::Vectors(cells) => FieldContents::Vectors(take(&mut cells[number])),
            Cells::Text => FieldContents::Nothing,
        };
        self.owned_bytes -= contents.bytes();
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
}

/// The texts under which a document with these tags is in the postings.
fn posted(tags: &[Box<[u8]>]) -> impl Iterator<Item = &[u8]> {
    let are_few =
        tags.len() <= POSTED_TAGS_MAX && tags.iter().all(|tag| tag.len() <= POSTED_TAG_BYTES_MAX);
    let own = if are_few { tags } else { &[] };
    own.iter().map(|tag| &tag[..]).chain((!are_few).then_some(ANY_TAG))
}
