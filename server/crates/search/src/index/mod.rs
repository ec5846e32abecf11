//! The indexes of one shard. They cover its primary and its replica slots, so a promoted replica is
//! ready at once.
//!
//! ```text
//!  documents   number ─► key, slot, state          numbers are reused
//!  keys        hash of a key ─► numbers
//!  TAG         number ─► tags;  hash of a tag ─► numbers
//!  NUMERIC     number ─► values
//!  VECTOR      number ─► 8-bit components; the exact vector stays in its document
//!  TEXT        nothing: a query reads the documents that pass its other clauses
//! ```
//!
//! No table doubles or is rehashed, so growth never stalls the shard, and memory follows the number
//! of documents in both directions.

mod column;
mod contents;
mod pages;
mod postings;
mod table;

use std::sync::Arc;

use velodrome_engine::{Change, Effect};
use velodrome_ring::indexes::IndexDefinitions;

pub(crate) use self::contents::Contents;
pub(crate) use self::table::{Index, State};
use crate::schema::{Schema, fingerprint};
use crate::source::Source;
use crate::work::Work;

/// The number of a document in an index.
pub(crate) type Number = u32;

/// All indexes of a shard.
#[derive(Debug, Default)]
pub struct Indexes {
    /// The version of the definitions that they follow.
    version: u64,
    /// With their fingerprints.
    live: Vec<([u8; 8], Index)>,
    /// Dropped ones, which are freed in steps.
    dropped: Vec<Index>,
}

impl Indexes {
    /// The version that [`Indexes::define`] has last got.
    #[inline]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Creates and drops indexes to match the definitions. `seed` is a secret for hashing.
    pub fn define(&mut self, version: u64, definitions: &IndexDefinitions, seed: u64) {
        let mut before = std::mem::take(&mut self.live);
        for (name, definition) in definitions.iter() {
            let id = fingerprint(name, definition);
            if let Some(at) = before.iter().position(|(other, _)| *other == id) {
                self.live.push(before.swap_remove(at));
            // Otherwise each query's coordinator fails to parse it too, and says why.
            } else if let Ok(schema) = Schema::of(name, definition) {
                self.live.push((id, Index::new(schema, seed)));
            }
        }
        self.dropped.extend(before.into_iter().map(|(_, index)| index));
        self.version = version;
    }

    /// Whether there is nothing to follow or to free.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.dropped.is_empty()
    }

    /// Follows an effect. It is uncommitted if a transaction may still undo it, with further effects.
    pub fn record(&mut self, effect: &Effect<'_>, is_uncommitted: bool) {
        let indexes = self.live.iter_mut().map(|(_, index)| index);
        let (key, tag) = match effect.change {
            Change::Swapped { with } if effect.db == 0 || with == 0 => {
                return indexes.for_each(Index::rebuild);
            }
            _ if effect.db != 0 => return,
            Change::Flushed => return indexes.for_each(|index| index.flush(effect.slot)),
            Change::Written { key, tag, .. }
            | Change::Edited { key, tag, .. }
            | Change::Spliced { key, tag, .. } => (key, Some(tag)),
            Change::Removed { key, .. } => (key, None),
            // A query checks the expiry of its matches, only a string is patched, and only files have renames.
            Change::ExpirySet { .. }
            | Change::Renamed { .. }
            | Change::Patched { .. }
            | Change::Swapped { .. } => return,
        };
        for index in indexes.filter(|index| index.schema().covers(key)) {
            match index.find(effect.slot, key) {
                None if tag == Some(index.schema().tag()) => index.insert(effect.slot, key),
                None => {}
                Some(number) if is_uncommitted || tag == Some(index.schema().tag()) => {
                    index.mark_dirty(number);
                }
                Some(number) => index.remove(number),
            }
        }
    }

    /// Whether [`Indexes::maintain`] has something to do, now or when it can.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.dropped.is_empty() || self.live.iter().any(|(_, index)| index.has_work())
    }

    /// Does one step of background work. Returns whether another would make progress now.
    pub fn maintain(&mut self, source: &Source<'_>) -> bool {
        let work = &mut Work::default();
        while !work.is_used_up()
            && let Some(index) = self.dropped.last_mut()
        {
            if !index.free_last(work) {
                self.dropped.pop();
            }
        }
        self.live.iter_mut().for_each(|(_, index)| index.maintain(source, work));
        if work.is_used_up() && !self.live.is_empty() {
            // A busy index must not starve the others.
            self.live.rotate_left(1);
        }
        work.is_used_up()
    }

    /// Their memory.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let all = self.live.iter().map(|(_, index)| index).chain(&self.dropped);
        all.map(|index| index.bytes() as u64).sum()
    }

    /// The schema of the index with this fingerprint.
    pub(crate) fn schema(&self, fingerprint: &[u8]) -> Option<&Arc<Schema>> {
        self.live.iter().find(|(id, _)| id == fingerprint).map(|(_, index)| index.schema())
    }

    /// The index that owns this schema, unless it was dropped.
    pub(crate) fn get(&mut self, schema: &Arc<Schema>) -> Option<&mut Index> {
        self.live.iter_mut().map(|(_, index)| index).find(|it| Arc::ptr_eq(it.schema(), schema))
    }
}

/// The memory of an allocation, which mimalloc rounds up to one of four sizes in each power of two.
fn allocated(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 8).clamp(8, 4096))
}
