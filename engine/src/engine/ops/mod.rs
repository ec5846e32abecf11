//! Operations on keys.
//!
//! This file has reads, deletion, TTL changes and flushes; `set.rs` has writes. An expired item is
//! never returned, not even in the millisecond of its expiry time.

mod access;
pub(crate) mod collection;
mod edit;
pub(crate) mod filtered_scan;
mod patch;
mod rename;
pub(crate) mod restore;
pub(crate) mod scan;
pub(crate) mod set;
mod share;
mod splice;

use core::num::NonZeroU64;

use velodrome_ids::Slot;

use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::item::Item;
use crate::key::{Key, KeyHash};
use crate::limits::DATABASES_MAX;
use crate::memory::Address;
use crate::version::Version;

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
        self.dataset.index.prefetch(keys.clone().map(|key| key.hash()));
        for key in keys.clone() {
            let Some(at) = self.dataset.index.find(key.hash(), |_| true) else { continue };
            self.dataset.segments.prefetch(at);
        }
        if self.dataset.has_records_above(LONG_RECORD_LEN) {
            self.dataset.prefetch_long(keys);
        }
    }

    /// Like [`Engine::prefetch`], for keys of several engines whose items are alike.
    #[inline]
    pub fn prefetch_across<'k>(keys: impl Iterator<Item = (&'k Self, &'k Key<'k>)> + Clone)
    where
        E: 'k,
    {
        keys.clone().for_each(|(engine, key)| engine.dataset.index.prefetch_slot(key.hash()));
        keys.clone().for_each(|(engine, key)| engine.dataset.index.prefetch_bucket(key.hash()));
        for (engine, key) in keys.clone() {
            let Some(at) = engine.dataset.index.find(key.hash(), |_| true) else { continue };
            engine.dataset.segments.prefetch(at);
        }
        if keys
            .clone()
            .next()
            .is_some_and(|(engine, _)| engine.dataset.has_records_above(LONG_RECORD_LEN))
        {
            keys.for_each(|(engine, key)| engine.dataset.prefetch_long([key].into_iter()));
        }
    }

    /// Prefetches what a write to this slot needs besides its item.
    #[inline]
    pub fn prefetch_version(&self, slot: Slot) {
        self.versions.prefetch(slot);
    }

    /// Returns the item of `key`. Counts as a hit or a miss, and as an access for eviction.
    #[inline(always)]
    pub fn get(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        if self.sampling.count_access() || self.sampling.is_tracked(key.fragment) {
            self.sample_read(key.hash(), key.bytes, now_ms);
        }
        // Capture only the key's fields: borrowing the whole key would spill it to the stack.
        let segments = &self.dataset.segments;
        let bytes = key.bytes;
        let found = self.dataset.index.find(
            key.hash(),
            #[inline(always)]
            |at| segments.record(at).key() == bytes,
        );
        if let Some(at) = found {
            if !self.dataset.segments.record(at).is_expired(now_ms) {
                self.counters.count_hit(key.physical_db);
                self.mark_read(at);
                return Some(self.dataset.item(at));
            }
            if !self.is_replica(key.slot) {
                self.remove_expired(at, now_ms);
            }
        }
        self.counters.count_miss(key.physical_db);
        None
    }

    /// Lazy expiry: removes an item that a read found expired. It recomputes the hash, because
    /// keeping it live would slow down every read.
    #[cold]
    #[inline(never)]
    fn remove_expired(&mut self, at: Address, now_ms: u64) {
        let hash = self.dataset.hash_at(at);
        if !self.expiry.is_expiry_paused() && self.effects.may_expire(hash.slot, now_ms) {
            self.remove_found(hash, at, Cause::Expired, now_ms);
        }
    }

    /// Returns the item of `key` without counting a hit, a miss or an access.
    #[inline]
    pub fn peek(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        let at = self.dataset.find(key)?;
        (!self.dataset.segments.record(at).is_expired(now_ms)).then(|| self.dataset.item(at))
    }

    /// Number of records that are compared to find `key`. Tests use it to show that keys chosen by
    /// an attacker are found as fast as others.
    pub fn comparisons(&self, key: &Key<'_>) -> u64 {
        let mut comparisons = 0;
        self.dataset.index.find(key.hash(), |at| {
            comparisons += 1;
            self.dataset.segments.record(at).key() == key.bytes
        });
        comparisons
    }

    /// Counts an access to the key and finds its live item. Not inlined, for callers off the hot
    /// path.
    #[inline(never)]
    fn find_live(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Address> {
        self.sampling.note_access(key, now_ms);
        self.track_access(key, now_ms);
        self.find_live_inlined(key, now_ms)
    }

    /// The address of the key's live item. An expired item is removed.
    #[inline(always)]
    fn find_live_inlined(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Address> {
        let at = self.dataset.find(key)?;
        if self.dataset.segments.record(at).is_expired(now_ms) {
            self.remove_found(key.hash(), at, Cause::Expired, now_ms);
            return None;
        }
        Some(at)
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
        self.sampling.note_access(key, now_ms);
        self.track_access(key, now_ms);
        let found = self
            .dataset
            .find(key)
            .filter(|at| !self.dataset.segments.record(*at).is_expired(now_ms));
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
        } else if expires_at_ms.is_some()
            || self.dataset.segments.record(at).expires_at_ms().is_some()
        {
            self.set_expiry_found(key, at, expires_at_ms, None, now_ms)?;
        }
        Ok(true)
    }

    /// Changes the expiry time of an existing item, after reserving memory for it.
    pub(super) fn set_expiry_found(
        &mut self,
        key: &Key<'_>,
        at: Address,
        expires_at_ms: Option<NonZeroU64>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let shape = self.dataset.segments.record(at).shape();
        let longer = shape.with_expiry(expires_at_ms);
        let mut found = Some(at);
        if longer != shape || !self.has_margin() {
            self.without_compressing(at, |it| it.reserve_with_overdraft(longer.len(), now_ms))?;
            found = self.dataset.find(key);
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
        let Some(at) = self.dataset.find(key) else { return Ok(()) };
        let shape = self.dataset.segments.record(at).shape();
        let longer = shape.with_tag(tag);
        if longer != shape {
            self.without_compressing(at, |it| it.reserve_with_overdraft(longer.len(), now_ms))?;
        }
        // Reserving memory may have moved or evicted the record.
        if let Some(at) = self.dataset.find(key) {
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
