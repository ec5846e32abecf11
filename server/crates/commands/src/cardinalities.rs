//! The results of recent `PFCOUNT`s.
//!
//! Redis caches a cardinality in the value, which makes the read a write. Here it is kept beside the
//! data, under the item's slot and version. A slot never gives a version to two values.

use velodrome_engine::Version;

const ENTRY_COUNT: usize = 512;

/// A direct-mapped cache of the cardinalities of HyperLogLogs.
#[derive(Debug, Default)]
pub struct Cardinalities {
    /// Empty until it is needed.
    entries: Vec<Option<Entry>>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    item: (u16, Version),
    cardinality: i64,
}

impl Cardinalities {
    pub(crate) fn get(&self, item: (u16, Version)) -> Option<i64> {
        let entry = (*self.entries.get(index_of(item))?)?;
        (entry.item == item).then_some(entry.cardinality)
    }

    pub(crate) fn insert(&mut self, item: (u16, Version), cardinality: i64) {
        self.entries.resize(ENTRY_COUNT, None);
        self.entries[index_of(item)] = Some(Entry { item, cardinality });
    }
}

fn index_of((slot, version): (u16, Version)) -> usize {
    usize::from(slot).wrapping_add(version.0 as usize) % ENTRY_COUNT
}
