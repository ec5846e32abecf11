//! Deduplicates the keys that a command names more than once.

use hashbrown::HashMap;

use crate::limits::RESERVED_ROWS_MAX;

/// The distinct keys of a command. Reading each only once bounds the command by the data that is stored.
#[derive(Debug)]
pub(crate) struct KeyCounts<'a> {
    distinct: Vec<(&'a [u8], usize)>,
    order: Vec<usize>,
}

impl<'a> KeyCounts<'a> {
    /// Counts these keys.
    pub(crate) fn of(keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let len = keys.size_hint().0.min(RESERVED_ROWS_MAX);
        let (mut distinct, mut index_by_key) =
            (Vec::with_capacity(len), HashMap::with_capacity(len));
        let index_of = |key| {
            let at = *index_by_key.entry(key).or_insert(distinct.len());
            if at == distinct.len() {
                distinct.push((key, 0));
            }
            distinct[at].1 += 1;
            at
        };
        let order = keys.map(index_of).collect();
        Self { distinct, order }
    }

    /// Each key, in order of first occurrence, and its count.
    pub(crate) fn distinct(&self) -> &[(&'a [u8], usize)] {
        &self.distinct
    }

    /// For each occurrence, the index of its key in [`KeyCounts::distinct`].
    pub(crate) fn order(&self) -> &[usize] {
        &self.order
    }
}
