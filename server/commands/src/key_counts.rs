//! Deduplicates the keys that a command names more than once.

use std::collections::HashMap;

/// The distinct keys of a command. Reading each only once bounds the command by the data that is stored.
#[derive(Debug)]
pub(crate) struct KeyCounts<'a> {
    distinct: Vec<(&'a [u8], usize)>,
    order: Vec<usize>,
}

impl<'a> KeyCounts<'a> {
    /// Counts these keys.
    pub(crate) fn of(keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let (mut distinct, mut index_by_key) = (Vec::new(), HashMap::new());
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
