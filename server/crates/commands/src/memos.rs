//! What recent commands have found out about values, and would be slow to find out again.
//!
//! Redis caches the result of `PFCOUNT` in the value, which makes the read a write. Here it is kept beside the
//! data, under the item's slot and version. A slot never gives a version to two values.

use velodrome_engine::Version;
use velodrome_ids::Slot;

const ENTRY_COUNT: usize = 512;

/// A direct-mapped cache of memos.
#[derive(Debug, Default)]
pub struct Memos {
    /// Empty until it is needed.
    entries: Vec<Option<((Slot, Version), Memo)>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Memo {
    /// That of a HyperLogLog.
    Cardinality(i64),
    /// In a JSON document.
    Array(ArraySpan),
}

/// The offsets of an array's brackets, and its length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArraySpan {
    pub(crate) start: usize,
    pub(crate) end: usize,
    pub(crate) len: usize,
}

impl Memos {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn get(&self, item: (Slot, Version)) -> Option<Memo> {
        let (known, memo) = (*self.entries.get(index_of(item))?)?;
        (known == item).then_some(memo)
    }

    pub(crate) fn insert(&mut self, item: (Slot, Version), memo: Memo) {
        self.entries.resize(ENTRY_COUNT, None);
        self.entries[index_of(item)] = Some((item, memo));
    }
}

fn index_of((slot, version): (Slot, Version)) -> usize {
    slot.index().wrapping_add(version.0 as usize) % ENTRY_COUNT
}
