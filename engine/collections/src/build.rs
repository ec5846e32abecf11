//! Builds a long collection from its rows, in steps.

use crate::collection::{Collection, TABLE, form_with};
use crate::row::{Kind, Layout, Row};
use crate::slices::Builder;
use crate::steps::{self, SHORT_ROWS_MAX};
use crate::tree::hash;

/// Encoded rows that are split into pages at once. The last page of each slice is partly empty.
const SLICE_LEN: usize = 32 << 10;

impl Collection {
    /// A list, a set or a sorted set of `len` rows, which must be as [`crate::flat`] requires.
    ///
    /// # Panics
    /// If `len` does not exceed [`SHORT_ROWS_MAX`], or the kind or the order of the rows is wrong.
    pub async fn build<'a>(
        kind: Kind,
        seed: u64,
        len: usize,
        rows: impl Iterator<Item = Row<'a>>,
    ) -> Self {
        assert!(len > SHORT_ROWS_MAX && matches!(kind, Kind::List | Kind::Set | Kind::Sorted));
        let mut builder = Builder::new(kind, seed);
        let mut tree = SliceWriter::new(&mut builder, kind.into());
        if kind == Kind::Set {
            let mut names = Vec::with_capacity(len);
            steps::for_each(len, rows, |row| names.push((hash(seed, row.name), row.name))).await;
            steps::sort_by(&mut names, |one, other| one.0.cmp(&other.0)).await;
            let push = |(hash, name)| tree.push(Some(hash), &Row::named(name));
            steps::for_each(len, names.into_iter(), push).await;
            tree.flush();
        } else {
            let mut scores = Vec::with_capacity(if kind == Kind::Sorted { len } else { 0 });
            let push = |row: Row<'a>| {
                tree.push(None, &row);
                scores.extend((kind == Kind::Sorted).then(|| (hash(seed, row.name), row.score)));
            };
            steps::for_each(len, rows, push).await;
            tree.flush();
            write_index(scores, &mut builder).await;
        }
        let form = form_with(kind, TABLE, &Row::default(), len as u64);
        builder.finish(form).expect("the rows are in order")
    }
}

/// Adds the index of a sorted set, given the hash and the score of each member.
async fn write_index(mut scores: Vec<(u32, f64)>, builder: &mut Builder) {
    steps::sort_by(&mut scores, |one, other| one.0.cmp(&other.0)).await;
    let (len, mut index) = (scores.len(), SliceWriter::new(builder, Layout::Scores));
    let push = |(hash, score): (u32, f64)| {
        index.push(Some(hash), &Row::scored(&hash.to_le_bytes(), score));
    };
    steps::for_each(len, scores.into_iter(), push).await;
    index.flush();
}

/// Hands the rows of one tree to a builder, a slice at a time.
struct SliceWriter<'b> {
    builder: &'b mut Builder,
    layout: Layout,
    slice: Vec<u8>,
    last_hash: Option<u32>,
}

impl<'b> SliceWriter<'b> {
    fn new(builder: &'b mut Builder, layout: Layout) -> Self {
        Self { builder, layout, slice: Vec::new(), last_hash: None }
    }

    /// Appends a row, with its hash if that orders the tree. Rows with the same hash must share a
    /// page, so no slice ends between them.
    fn push(&mut self, hash: Option<u32>, row: &Row<'_>) {
        if self.slice.len() >= SLICE_LEN && (hash.is_none() || hash != self.last_hash) {
            self.flush();
        }
        row.push(self.layout, &mut self.slice);
        self.last_hash = hash;
    }

    fn flush(&mut self) {
        self.builder.push(self.layout == Layout::Scores, &self.slice);
        self.slice.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flat;

    #[test]
    fn built_collection_equals_the_parsed_one() {
        // So many members have some equal hashes.
        for len in [SHORT_ROWS_MAX + 1, 200_000] {
            let names: Vec<String> = (0..len).map(|number| format!("{number:06}")).collect();
            for kind in [Kind::List, Kind::Set, Kind::Sorted] {
                let score = |at: usize| if kind == Kind::Sorted { (at / 3) as f64 } else { 0.0 };
                let rows = names.iter().enumerate();
                let rows = rows.map(|(at, name)| Row::scored(name.as_bytes(), score(at)));
                let built = steps::complete(Collection::build(kind, 7, len, rows.clone()));
                let parsed = Collection::read(kind, 7, &flat(kind, rows.clone()));
                assert!(built.view().rows().eq(parsed.view().rows()), "{kind:?}");
                assert_eq!(built.form(), parsed.form());
                assert_eq!(built.memory(), built.recount_memory());
                assert!(built.memory() < parsed.memory() * 11 / 10, "{kind:?}");
                for row in rows.filter(|_| kind != Kind::List) {
                    assert_eq!(built.view().get(row.name), Some(row));
                }
            }
        }
    }
}
