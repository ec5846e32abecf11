//! Lazy freeing: bounded steps that return the memory of flushed items, empty segments and index gaps.

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::index::TABLE_BYTES_MAX;
use crate::key::KeyHash;
use crate::limits::{CLOSED_GAPS_MAX, MOVED_TABLES_MAX, STEP_BYTES_MAX};
use crate::memory::Address;
use crate::stats::Work;

impl Dataset {
    /// Whether the record at `at` belongs to a flushed database or slot and only awaits lazy
    /// freeing.
    #[inline]
    pub(crate) fn is_retired(&self, hash: KeyHash, at: Address) -> bool {
        debug_assert!(self.index.is_draining() || self.index.contains(hash, at));
        self.index.is_draining() && !self.index.contains(hash, at)
    }

    /// Marks a record of a flushed database or slot as dead. The detached index still points to it,
    /// so its space is not reused until that is freed.
    pub(crate) fn discard_flushed(&mut self, at: Address) {
        self.release_flushed(at);
        self.segments.abandon_record(at);
    }

    /// One bounded step of lazy freeing after a flush: frees the detached index tables and the
    /// records that they point to.
    pub(crate) fn drain_step(&mut self, counters: &mut Counters) {
        let mut entries = Vec::new();
        let work = self.index.drain(|entry, serial| entries.push((entry.address(), serial)));
        for (at, serial) in entries {
            let (number, _) = self.segments.locate(at);
            let shape = self.segments.record(at).shape();
            // The segment was reused and contains other records now. The old ones were discarded
            // when it was evacuated.
            if self.segments.segment(number).serial > serial || shape.is_dead() {
                continue;
            }
            self.release_flushed(at);
            self.segments.free_record(at);
        }
        counters.record_step(work);
    }

    /// Returns pages of empty segments to the operating system, in one bounded step. Returns the
    /// number of bytes.
    pub(crate) fn release_step(&mut self, counters: &mut Counters) -> usize {
        let bytes = self.segments.release_step();
        counters.record_step(Work { bytes, ..Work::default() });
        bytes
    }

    /// Returns about `bytes` of empty but still resident segments to the operating system.
    #[inline]
    pub(crate) fn release_idle(&mut self, bytes: u64, counters: &mut Counters) {
        let mut left = bytes as usize;
        while left > 0 && self.segments.is_releasing() {
            left = left.saturating_sub(self.release_step(counters).max(1));
        }
    }

    /// Trims a table, moves some into gaps, or releases memory that no table needs. Returns whether
    /// there was anything to do.
    #[inline]
    pub(crate) fn compact_index_step(&mut self, counters: &mut Counters) -> bool {
        if self.index.needs_trim() {
            self.index.trim_step();
            return true;
        }
        // Retired tables cannot be found through a key, so wait until they are drained.
        self.index.footprint.arena.is_fragmented()
            && !self.index.is_draining()
            && self.close_gaps(counters)
    }

    /// One bounded step of index defragmentation: moves tables into free blocks of the arena or, if
    /// none need moving, returns unused pages to the operating system.
    #[cold]
    fn close_gaps(&mut self, counters: &mut Counters) -> bool {
        let mut work = Work::default();
        let mut gaps = CLOSED_GAPS_MAX;
        while work.tables < MOVED_TABLES_MAX && work.bytes + TABLE_BYTES_MAX <= STEP_BYTES_MAX {
            let Some(entry) = self.index.footprint.arena.next_to_move(&mut gaps) else { break };
            let moved = self.index.fill_gap(self.hash_at(entry.address()));
            assert!(moved > 0, "the last table of a size is in the index");
            work.bytes += moved;
            work.tables += 1;
        }
        if work.tables == 0 {
            work.bytes = self.index.footprint.arena.release_step();
        }
        counters.record_step(work);
        true
    }
}
