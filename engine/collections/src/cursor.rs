//! Lookups of consecutive rows in a stream.

use std::cell::Cell;

use crate::row::{Row, Rows, names_equal};
use crate::view::View;

/// Looks up rows of a stream. Commands mostly name entries in their order, so the row after the
/// last one found is tried before a search.
#[derive(Debug, Default)]
pub struct StreamCursor<'a> {
    ahead: Cell<Rows<'a>>,
}

impl<'a> StreamCursor<'a> {
    /// Like [`View::get`]. All calls must pass the same stream.
    #[must_use]
    pub fn get(&self, stream: &View<'a>, name: &[u8]) -> Option<Row<'a>> {
        let mut ahead = self.ahead.get();
        let next = ahead.next().filter(|row| names_equal(row.name, name));
        let (row, rest) = next.map(|row| (row, ahead)).or_else(|| stream.get_with_rest(name))?;
        self.ahead.set(rest);
        Some(row)
    }
}
