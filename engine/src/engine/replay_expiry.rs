//! Expiry while a log is replayed.
//!
//! An item that looks expired may get a later expiry time further on in the log, so the caller
//! suspends expiry ([`Effects::may_expire`]). But a standalone node does not log expiry, and the items
//! that did expire may not all fit. They are those with the earliest expiry times on the whole node, so
//! the caller compares the lists of all its engines, and removes only as many as needed.

use crate::databases::DatabaseSet;
use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::index::Directory;
use crate::memory::Address;

/// An engine lists its expired items in this many runs at most.
const RUNS_MAX: usize = 1024;

/// Expired items with adjacent expiry times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiredRun {
    /// The latest of those times.
    pub until_ms: u64,
    /// The memory of the items.
    pub bytes: u64,
    /// Their number.
    pub items: u64,
}

impl<E: Effects> Engine<E> {
    /// Lists the expired items of primary slots. It reads all records.
    pub fn expired_runs(&mut self, now_ms: u64) -> Vec<ExpiredRun> {
        let mut expired = self.expired_records(now_ms);
        expired.sort_unstable();
        let runs = expired.chunks(expired.len().div_ceil(RUNS_MAX).max(1));
        runs.map(|run| ExpiredRun {
            until_ms: run[run.len() - 1].0,
            bytes: run.iter().map(|(_, at)| self.dataset.bytes_at(*at)).sum(),
            items: run.len() as u64,
        })
        .collect()
    }

    /// Removes all items that have expired by `until_ms` in one step, except in replica slots.
    pub fn remove_all_expired(&mut self, until_ms: u64) {
        for (_, at) in self.expired_records(until_ms) {
            self.remove(self.dataset.hash_at(at), at, Cause::Expired, None);
        }
        self.enforce_limit(until_ms);
    }

    /// The expired items of primary slots, with their expiry times.
    fn expired_records(&mut self, now_ms: u64) -> Vec<(u64, Address)> {
        // The records of flushed items look live until then.
        self.free_removed();
        if self.dataset.index.count(DatabaseSet::NONE, Directory::ttl_items) == 0 {
            return Vec::new();
        }
        let segments = (0..self.dataset.segments.count() as u32).flat_map(|number| {
            self.dataset
                .segments
                .records(number, self.dataset.segments.segment(number).front as usize)
        });
        segments
            .filter(|(_, record)| !record.shape().is_dead() && record.is_expired(now_ms))
            .filter(|(at, _)| !self.dataset.index.is_replica(self.dataset.hash_at(*at).slot))
            .filter_map(|(at, record)| Some((record.expires_at_ms()?.get(), at)))
            .collect()
    }
}
