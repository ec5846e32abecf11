//! Looks up many members of a sorted set that has an index.
//!
//! A lookup is a chain of dependent cache misses: the index gives a score, and the row with that
//! score confirms the member. Each stage runs for a whole batch, so that the misses overlap. That
//! saves a quarter of the time.

use crate::collection::{TABLE, scores_config, tree_config};
use crate::page::PageView;
use crate::row::{Kind, Layout, Row};
use crate::tree::{Child, Seek, hash, stored_hash};

/// About as many cache misses as a core can have in flight.
pub(crate) const BATCH_LEN: usize = 16;

/// The two trees of a sorted set.
#[derive(Clone, Copy)]
pub(crate) struct Trees<'a> {
    pub(crate) seed: u64,
    pub(crate) rows: &'a Child,
    pub(crate) scores: &'a Child,
}

/// What a batch found out about a member.
pub(crate) enum Found<'a> {
    Row(Row<'a>),
    Nothing,
    /// Another member has the same hash, so this one needs a full lookup.
    Collision,
}

impl<'a> Trees<'a> {
    /// Looks up at most [`BATCH_LEN`] members, and visits them in order.
    pub(crate) fn find_each(self, members: &[&[u8]], mut visit: impl FnMut(&[u8], Found<'a>)) {
        let mut wanted = [None; BATCH_LEN];
        self.read_index(members, &mut wanted);
        let config = tree_config(Kind::Sorted, TABLE, self.seed);
        let mut pages = [PageView::flat(b""); BATCH_LEN];
        let pages = &mut pages[..members.len()];
        for (page, row) in pages.iter_mut().zip(&wanted) {
            if let Some(row) = row {
                *page = self.rows.rows_at(config, config.seek_to(row));
            }
        }
        pages.iter().for_each(|page| page.prefetch_marks());
        for (page, row) in pages.iter_mut().zip(&wanted) {
            if let Some(row) = row {
                *page = page.part_around(row);
            }
        }
        pages.iter().for_each(|page| page.prefetch_rows());
        for ((member, page), row) in members.iter().zip(pages).zip(wanted) {
            let found = match page.find_name(Layout::Scored, member) {
                Some((row, _)) => Found::Row(row),
                None if row.is_some() => Found::Collision,
                None => Found::Nothing,
            };
            visit(member, found);
        }
    }

    /// Pairs each member with the first score that the index has for its hash.
    fn read_index<'m>(self, members: &[&'m [u8]], wanted: &mut [Option<Row<'m>>]) {
        let config = scores_config(Kind::Sorted, self.seed);
        let mut pages = [(0, PageView::flat(b"")); BATCH_LEN];
        let pages = &mut pages[..members.len()];
        for (page, member) in pages.iter_mut().zip(members) {
            let hash = hash(self.seed, member);
            *page = (hash, self.scores.rows_at(config, Seek::Hash(hash)));
        }
        pages.iter().for_each(|(_, page)| page.prefetch_ends());
        for ((row, &mut (hash, page)), member) in wanted.iter_mut().zip(pages).zip(members) {
            let entry = page.rows_from(Layout::Scores, page.first_from_hash(config, hash)).next();
            let entry = entry.filter(|entry| stored_hash(entry) == hash);
            *row = entry.map(|entry| Row::scored(member, entry.score));
        }
    }
}
