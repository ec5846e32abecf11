//! Many fields or members in one command.
//!
//! A page has no index, so each name costs a pass over it. A hash that Redis would encode as a listpack is one page of
//! up to 128 rows, and a command may name them all. Such a page is indexed once for the command, and rewritten once.

use std::collections::HashMap;

use foldhash::fast::FixedState;

use crate::collection::{COMPACT_ROWS_MAX, HAS_EXPIRY, TABLE, form_with};
use crate::edit::Edit;
use crate::row::{Kind, Layout, Row};
use crate::view::View;

/// For fewer names, the passes cost less than an index.
const NAMES_MIN: usize = 12;

/// Rows by name. A page has too few for collisions to matter, so the seed need not be secret.
type Index<'a, T> = HashMap<&'a [u8], T, FixedState>;

/// Looks up the rows of one command.
#[derive(Debug)]
pub struct Lookup<'a> {
    view: View<'a>,
    index: Option<Index<'a, Row<'a>>>,
}

impl<'a> Lookup<'a> {
    /// Prepares for `names` calls of [`Lookup::get`].
    #[inline]
    #[must_use]
    pub fn new(view: View<'a>, names: usize) -> Self {
        let index = (names >= NAMES_MIN && view.is_one_page()).then(|| {
            let mut index = Index::with_capacity_and_hasher(
                names.min(COMPACT_ROWS_MAX as usize),
                FixedState::default(),
            );
            index.extend(view.rows().map(|row| (row.name, row)));
            index
        });
        Self { view, index }
    }

    /// Like [`View::get`].
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Row<'a>> {
        match &self.index {
            Some(index) => index.get(name).copied(),
            None => self.view.get(name),
        }
    }
}

/// The form and the only page of a hash after many edits. `None` if they are few, or if the hash would outgrow its page.
pub(crate) fn rewrite_hash<'a>(
    hash: View<'a>,
    mut form: u8,
    mut encoded: &'a [u8],
) -> Option<(u8, Vec<u8>)> {
    let mut edits = std::iter::from_fn(move || {
        let edit;
        (edit, encoded) = Edit::take(Kind::Hash, encoded)?;
        Some(edit)
    });
    edits.clone().nth(NAMES_MIN - 1)?;

    let mut rows: Vec<Option<Row<'_>>> = hash.rows().map(Some).collect();
    let mut index: Index<'_, usize> = rows.iter().flatten().map(|row| row.name).zip(0..).collect();
    for edit in &mut edits {
        let (at, row) = match edit {
            Edit::Put(row) => (*index.entry(row.name).or_insert(rows.len()), row),
            Edit::Expire(at_ms, name) => match index.get(name) {
                Some(at) => (*at, Row::with_expiry(name, rows[*at]?.value, at_ms)),
                None => continue,
            },
            Edit::Remove(name) => {
                index.remove(name).into_iter().for_each(|at| rows[at] = None);
                continue;
            }
            Edit::Insert(..) | Edit::Cut(..) => return None,
        };
        rows.resize(rows.len().max(at + 1), None);
        rows[at] = Some(row);
        form = form_with(Kind::Hash, form, &row, index.len() as u64);
        if form & !HAS_EXPIRY == TABLE {
            return None;
        }
    }
    let mut page = Vec::with_capacity(hash.pages().map(<[u8]>::len).sum());
    rows.iter().flatten().for_each(|row| row.push(Layout::Pairs, &mut page));
    Some((form, page))
}
