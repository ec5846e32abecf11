//! Expiry while a log is replayed.
//!
//! An item that looks expired may get a later expiry time further on in the log, so the caller
//! suspends expiry ([`Effects::may_expire`]). But a standalone node does not log expiry, and the items
//! that did expire may not all fit. They are those with the earliest expiry times, so these are
//! removed first, and only as many as needed. The caller raises the limits by a quarter meanwhile:
//! data that was within them stays below [`USAGE_AFTER_EXPIRY`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::change::{Cause, Effects};
use crate::databases::DatabaseSet;
use crate::engine::Engine;
use crate::index::Directory;
use crate::memory::Address;

/// The share of a limit at which expired items are removed, and the share at which that stops.
const USAGE_MAX: f64 = 7.0 / 8.0;
const USAGE_AFTER_EXPIRY: f64 = 13.0 / 16.0;
/// A search for expired items reads all records, so usage must grow by this much between two.
const USAGE_GROWTH_MIN: f64 = 1.0 / 32.0;

impl<E: Effects> Engine<E> {
    /// Removes all expired items in one step, except in replica slots. It ends a replay.
    pub fn remove_all_expired(&mut self, now_ms: u64) {
        for (_, at) in self.expired_records(now_ms) {
            self.remove(self.hash_at(at), at, Cause::Expired, None);
        }
        self.enforce_limit(now_ms);
    }

    /// Removes the items that expired first, if a write of `value_len` bytes would come close to a limit.
    pub(crate) fn expire_before_load(&mut self, value_len: usize, now_ms: u64) {
        let usage = self.usage_with(value_len);
        self.replay_usage = self.replay_usage.min(usage);
        let usage_max = USAGE_MAX.max(self.replay_usage + USAGE_GROWTH_MIN);
        if usage <= usage_max || self.settled_usage_with(value_len) <= usage_max {
            return;
        }
        let mut expired: BinaryHeap<_> =
            self.expired_records(now_ms).into_iter().map(Reverse).collect();
        while self.settled_usage_with(value_len) > USAGE_AFTER_EXPIRY
            && let Some(Reverse((_, at))) = expired.pop()
        {
            self.remove(self.hash_at(at), at, Cause::Expired, None);
        }
        self.enforce_limit(now_ms);
        self.replay_usage = self.usage_with(value_len);
    }

    /// The share of the tighter limit that is used after a write. Dead records do not count.
    fn usage_with(&self, value_len: usize) -> f64 {
        let bytes = self.segments.totals().live_bytes + self.index_bytes() + self.large.bytes();
        let bytes_max = self.limits.memory_bytes_max + self.effects.spare_bytes();
        let of_memory = (bytes + value_len as u64) as f64 / bytes_max as f64;
        match self.limits.items_max {
            Some(items_max) => of_memory.max((self.index.items() + 1) as f64 / items_max as f64),
            None => of_memory,
        }
    }

    /// Like `usage_with`, after freeing what was flushed or removed. No record moves.
    fn settled_usage_with(&mut self, value_len: usize) -> f64 {
        self.finish_draining();
        while self.large.is_retiring() && self.free_large_step() > 0 {}
        self.usage_with(value_len)
    }

    fn finish_draining(&mut self) {
        while self.index.is_draining() {
            self.drain_step();
        }
    }

    /// The expired items of primary slots, with their expiry times.
    fn expired_records(&mut self, now_ms: u64) -> Vec<(u64, Address)> {
        if self.index.count(DatabaseSet::NONE, Directory::ttl_items) == 0 {
            return Vec::new();
        }
        // The records of flushed items look live until then.
        self.finish_draining();
        let segments = (0..self.segments.count() as u32).flat_map(|number| {
            self.segments.records(number, self.segments.segment(number).front as usize)
        });
        segments
            .filter(|(_, record)| !record.shape().is_dead() && record.is_expired(now_ms))
            .filter(|(at, _)| !self.index.is_replica(self.hash_at(*at).slot))
            .filter_map(|(at, record)| Some((record.expires_at_ms()?.get(), at)))
            .collect()
    }
}
