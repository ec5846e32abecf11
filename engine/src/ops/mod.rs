//! Operations on keys.
//!
//! This file has reads, deletion, TTL changes and flushes; `set.rs` has writes. An expired item is
//! never returned, not even in the millisecond of its expiry time.

mod access;
mod collection;
mod edit;
mod filtered_scan;
mod item;
mod rename;
mod scan;
mod set;

use core::num::NonZeroU64;

use velodrome_ids::Slot;

pub use access::Lookups;
pub(crate) use collection::Edit;
pub use filtered_scan::{CANDIDATE_UNITS, Search};
pub use item::{Item, ValueRef};
pub use scan::Cursor;
pub(crate) use scan::collect;
pub use set::{Condition, ExpiryUpdate, Stored, Write};

use crate::change::{Cause, Effects, Version};
use crate::compression::Compressed;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::index::Entry;
use crate::key::{Key, KeyHash};
use crate::limits::{DATABASES_MAX, PREFETCH_RECORD_BYTES_MAX};
use crate::memory::{Address, LINE_LEN, LongValue, Meta, prefetch_l2};

/// If records are longer than this on average, more than their first two cache lines are
/// prefetched.
const LONG_RECORD_LEN: u64 = 160;

impl<E: Effects> Engine<E> {
    /// Prefetches what the commands on these keys will read: first the slots of all keys, then
    /// their index entries, then their records. In this order, the cache misses of many keys
    /// overlap.
    ///
    /// At pipeline depth 64, prefetching cuts the CPU time of GET by 26 % and of SET by 27 %.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>> + Clone) {
        self.index.prefetch(keys.clone().map(|key| key.hash()));
        for key in keys.clone() {
            let Some(at) = self.index.find(key.hash(), |_| true) else { continue };
            self.segments.prefetch(at);
        }
        if self.has_records_above(LONG_RECORD_LEN) {
            self.prefetch_long(keys);
        }
    }

    /// Like [`Engine::prefetch`], for keys of several engines whose items are alike.
    #[inline]
    pub fn prefetch_across<'k>(keys: impl Iterator<Item = (&'k Self, &'k Key<'k>)> + Clone)
    where
        E: 'k,
    {
        keys.clone().for_each(|(engine, key)| engine.index.prefetch_slot(key.hash()));
        keys.clone().for_each(|(engine, key)| engine.index.prefetch_bucket(key.hash()));
        for (engine, key) in keys.clone() {
            let Some(at) = engine.index.find(key.hash(), |_| true) else { continue };
            engine.segments.prefetch(at);
        }
        if keys.clone().next().is_some_and(|(engine, _)| engine.has_records_above(LONG_RECORD_LEN))
        {
            keys.for_each(|(engine, key)| engine.prefetch_long([key].into_iter()));
        }
    }

    /// Prefetches what a write to this slot needs besides its item.
    #[inline]
    pub fn prefetch_version(&self, slot: Slot) {
        self.versions.prefetch(slot);
    }

    /// Whether the mean length of the records is above `len`.
    #[inline]
    fn has_records_above(&self, len: u64) -> bool {
        self.segments.totals().live_bytes > self.index.items() * len
    }

    /// Prefetches the beginnings of records that will be read one after the other.
    pub(crate) fn prefetch_records(&self, entries: &[Entry]) {
        for entry in entries {
            for offset in [0, LINE_LEN] {
                self.segments.byte(entry.address(), offset).into_iter().for_each(prefetch_l2);
            }
        }
    }

    /// Prefetches the rest of long records, whose lengths are known by now.
    #[inline(never)]
    fn prefetch_long<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>>) {
        for key in keys {
            let Some(at) = self.index.find(key.hash(), |_| true) else { continue };
            let len = self.segments.record(at).shape().len().min(PREFETCH_RECORD_BYTES_MAX);
            for offset in (2 * LINE_LEN..len).step_by(LINE_LEN) {
                self.segments.byte(at, offset).into_iter().for_each(prefetch_l2);
            }
        }
    }

    /// Returns the item of `key`. Counts as a hit or a miss, and as an access for eviction.
    #[inline(always)]
    pub fn get(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        if self.hot_keys.is_sample() || self.reuse_tracker.is_sampled(key.fragment) {
            self.sample_read(key.hash(), key.bytes, now_ms);
        }
        // Capture only the key's fields: borrowing the whole key would spill it to the stack.
        let segments = &self.segments;
        let bytes = key.bytes;
        let found = self.index.find(
            key.hash(),
            #[inline(always)]
            |at| segments.record(at).key() == bytes,
        );
        if let Some(at) = found {
            if !self.segments.record(at).is_expired(now_ms) {
                self.counters.hits += 1;
                self.reads[usize::from(key.physical_db) % crate::limits::DATABASES_MAX][0] += 1;
                self.mark_read(at);
                return Some(self.item(at));
            }
            if !self.is_replica(key.slot) {
                self.remove_expired(at, now_ms);
            }
        }
        self.counters.misses += 1;
        self.reads[usize::from(key.physical_db) % crate::limits::DATABASES_MAX][1] += 1;
        None
    }

    /// Lazy expiry: removes an item that a read found expired. It recomputes the hash, because
    /// keeping it live would slow down every read.
    #[cold]
    #[inline(never)]
    fn remove_expired(&mut self, at: Address, now_ms: u64) {
        let hash = self.hash_at(at);
        if !self.is_expiry_paused && self.effects.may_expire(hash.slot, now_ms) {
            self.remove_found(hash, at, Cause::Expired, now_ms);
        }
    }

    /// Returns the item of `key` without counting a hit, a miss or an access.
    #[inline]
    pub fn peek(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        let at = self.find(key)?;
        (!self.segments.record(at).is_expired(now_ms)).then(|| self.item(at))
    }

    /// The address of the key's record, expired or not.
    #[inline(always)]
    pub(crate) fn find(&self, key: &Key<'_>) -> Option<Address> {
        let segments = &self.segments;
        self.index.find(
            key.hash(),
            // Not inlined, to leave the registers to the write path.
            #[inline(never)]
            |at| segments.record(at).key() == key.bytes,
        )
    }

    /// Number of records that are compared to find `key`. Tests use it to show that keys chosen by
    /// an attacker are found as fast as others.
    pub fn comparisons(&self, key: &Key<'_>) -> u64 {
        let mut comparisons = 0;
        self.index.find(key.hash(), |at| {
            comparisons += 1;
            self.segments.record(at).key() == key.bytes
        });
        comparisons
    }

    /// Counts an access to the key and finds its live item. Not inlined, for callers off the hot
    /// path.
    #[inline(never)]
    pub(crate) fn find_live(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Address> {
        self.hot_keys.access(key, now_ms);
        self.track_access(key, now_ms);
        self.find_live_inlined(key, now_ms)
    }

    /// The address of the key's live item. An expired item is removed.
    #[inline(always)]
    fn find_live_inlined(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Address> {
        let at = self.find(key)?;
        if self.segments.record(at).is_expired(now_ms) {
            self.remove_found(key.hash(), at, Cause::Expired, now_ms);
            return None;
        }
        Some(at)
    }

    /// The hash of the record at `at`, computed from its key.
    #[inline(always)]
    pub(crate) fn hash_at(&self, at: Address) -> KeyHash {
        let record = self.segments.record(at);
        let physical_db = record.shape().physical_db();
        let key = record.key();
        self.hasher.hash(physical_db, self.slot_at(at, physical_db, key), key)
    }

    /// Records an access to the item at `at` for the eviction policy, such as its LRU clock or LFU
    /// counter.
    #[inline(always)]
    pub(crate) fn mark_used(&mut self, at: Address) {
        let access = || self.segments.record(at).shape().access();
        if let Some(access) = self.policy.on_access(access, self.index.items()) {
            self.segments.record_mut(at).set_access(access);
        }
    }

    /// The item at `at`. Inlined, so that only the fields that the caller uses are read.
    #[inline(always)]
    pub(crate) fn item(&self, at: Address) -> Item<'_> {
        let record = self.segments.record(at);
        let shape = record.shape();
        // The functions called here return their results in registers. Loading a result from memory
        // would stall on the preceding stores.
        let value = if shape.is_plain() {
            ValueRef::Inline(record.value())
        } else if shape.is_compressed() {
            let bytes = self.compressed_value(at);
            let decompression = &self.compression.decompression;
            ValueRef::Compressed(Compressed { bytes, decompression })
        } else {
            self.out_of_line_value(at)
        };
        let Meta { expires_at_ms, client_flags, tag } = record.meta();
        Item { value, version: record.version(), expires_at_ms, client_flags, tag }
    }

    #[cold]
    #[inline(never)]
    fn out_of_line_value(&self, at: Address) -> ValueRef<'_> {
        let number = self.segments.record(at).large_number();
        self.large.get(number.expect("the record is a large one")).as_value()
    }

    /// The stored bytes of a compressed value.
    #[cold]
    #[inline(never)]
    fn compressed_value(&self, at: Address) -> &[u8] {
        let record = self.segments.record(at);
        match record.large_number().map(|number| self.large.get(number)) {
            Some(LongValue::String(value)) => value,
            // Collections are never compressed.
            Some(LongValue::Collection(_)) | None => record.value(),
        }
    }

    /// Removes a key. Returns whether it existed.
    pub fn delete(&mut self, key: &Key<'_>, now_ms: u64) -> bool {
        let Some(at) = self.find_live(key, now_ms) else { return false };
        self.remove_found(key.hash(), at, Cause::Deleted, now_ms);
        true
    }

    /// Removes the item already looked up at `at`, then keeps usage within the memory limit.
    #[inline(never)]
    fn remove_found(&mut self, hash: KeyHash, at: Address, cause: Cause, now_ms: u64) {
        self.remove(hash, at, cause, None);
        self.enforce_limit(now_ms);
    }

    /// `TOUCH`: records an access to the item without reading it. Returns whether the key exists.
    pub fn touch(&mut self, key: &Key<'_>, now_ms: u64) -> bool {
        self.hot_keys.access(key, now_ms);
        self.track_access(key, now_ms);
        let found = self.find(key).filter(|at| !self.segments.record(*at).is_expired(now_ms));
        found.into_iter().for_each(|at| self.mark_read(at));
        found.is_some()
    }

    /// Sets or removes an item's expiry time. A time in the past deletes the key. Returns whether
    /// the key existed.
    ///
    /// # Errors
    /// `OutOfMemory` if the record must grow to store an expiry time and the address space is
    /// exhausted.
    pub fn set_expiry(
        &mut self,
        key: &Key<'_>,
        expires_at_ms: Option<NonZeroU64>,
        now_ms: u64,
    ) -> Result<bool, EngineError> {
        let Some(at) = self.find_live(key, now_ms) else { return Ok(false) };
        self.mark_used(at);
        if expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms.get() <= now_ms) {
            self.remove_found(key.hash(), at, Cause::Deleted, now_ms);
        } else if expires_at_ms.is_some() || self.segments.record(at).expires_at_ms().is_some() {
            self.set_expiry_found(key, at, expires_at_ms, None, now_ms)?;
        }
        Ok(true)
    }

    /// Changes the expiry time of an existing item, after reserving memory for it.
    pub(crate) fn set_expiry_found(
        &mut self,
        key: &Key<'_>,
        at: Address,
        expires_at_ms: Option<NonZeroU64>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let shape = self.segments.record(at).shape();
        let longer = shape.with_expiry(expires_at_ms);
        let mut found = Some(at);
        if longer != shape || !self.has_margin() {
            self.without_compressing(at, |it| it.reserve_with_overdraft(longer.len(), now_ms))?;
            found = self.find(key);
        }
        if let Some(at) = found {
            self.set_expiry_at(key.hash(), at, expires_at_ms, source_version, now_ms);
        }
        Ok(())
    }

    /// Changes only the type tag of an item. Its version stays, and the change is not replicated.
    ///
    /// # Errors
    /// `OutOfMemory` if the record must grow to store a tag and the address space is exhausted.
    pub fn retag(&mut self, key: &Key<'_>, tag: u8, now_ms: u64) -> Result<(), EngineError> {
        let Some(at) = self.find(key) else { return Ok(()) };
        let shape = self.segments.record(at).shape();
        let longer = shape.with_tag(tag);
        if longer != shape {
            self.without_compressing(at, |it| it.reserve_with_overdraft(longer.len(), now_ms))?;
        }
        // Reserving memory may have moved or evicted the record.
        if let Some(at) = self.find(key) {
            self.retag_at(key.hash(), at, tag);
        }
        Ok(())
    }

    /// Removes all keys of one database, or of all, except in replica slots. They disappear
    /// immediately; `maintain` frees the memory.
    pub fn flush(&mut self, db: Option<u8>) {
        db.map_or(0..DATABASES_MAX as u8, |db| db..db + 1).for_each(|db| self.flush_db(db));
    }

    /// `SWAPDB`: swaps two databases in O(1). A `Key` created before the swap still refers to the
    /// same item.
    ///
    /// # Panics
    /// If there is no such database.
    pub fn swap(&mut self, db: u8, with: u8) {
        self.swap_dbs(db, with, None);
    }
}
