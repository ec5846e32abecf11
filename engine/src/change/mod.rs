//! All mutations of the dataset.
//!
//! Commands, expiry, eviction, flushes and replay all end in these functions. Each function updates
//! the record, index, timing wheel, large values and counts together, raises the slot's version,
//! and emits exactly one effect per slot. Moving a record is invisible to clients and emits no
//! effect.

mod codec;
mod effect;
mod loaded;
mod long;
mod replay;
mod replica;
mod version;

use core::num::NonZeroU64;
use std::sync::Arc;

pub use effect::{Cause, Change, Effect, Effects, shifted};
pub(crate) use loaded::LoadedDeadlines;
pub use long::LongWrite;
pub(crate) use version::SlotVersions;
pub use version::Version;

use velodrome_collections::{Collection, Kind};

use crate::compression::{Candidate, PREFIX_LEN, Prefix};
use crate::engine::Engine;
use crate::expiry::Watch;
use crate::key::{Key, KeyHash};
use crate::limits::DEADLINE_MS_MAX;
use crate::memory::{
    Address, Beside, Head, LARGE_NUMBER_LEN, LargeValue, Meta, PACKED_PLACE_LEN, Shape, Watched,
};
use crate::ops::ValueRef;

/// The item that a write stores.
#[derive(Debug)]
pub(crate) struct NewItem<'a> {
    pub(crate) key: &'a Key<'a>,
    /// The key's current record, if it has one.
    pub(crate) found: Option<Address>,
    pub(crate) value: Source<'a>,
    pub(crate) meta: Meta,
}

#[derive(Clone, Debug)]
pub(crate) enum Source<'a> {
    /// Copied into the record.
    Inline(&'a [u8]),
    /// A string stored out of line.
    Large(Arc<LargeValue>),
    /// A collection stored out of line.
    Collection(Arc<Collection>),
}

impl Source<'_> {
    /// A copy-on-write clone of a collection. It is modified and freed independently, but shares
    /// pages with the original.
    pub(crate) fn shared(collection: &Collection) -> Self {
        Self::Collection(Arc::new(collection.clone()))
    }

    /// Its bytes; empty for an out-of-line collection.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Inline(bytes) => bytes,
            Self::Large(value) => value,
            Self::Collection(_) => b"",
        }
    }

    /// Its out-of-line memory in bytes.
    #[inline]
    pub(crate) fn mapped_len(&self) -> usize {
        match self {
            Self::Inline(_) => 0,
            Self::Large(value) => value.mapped_len(),
            Self::Collection(collection) => collection.memory() as usize,
        }
    }
}

impl NewItem<'_> {
    /// The shape of the new record, without the policy's access field.
    #[inline(always)]
    pub(crate) fn shape(&self, packed: bool) -> Shape {
        let (large, value_len) = match &self.value {
            Source::Inline(bytes) => (false, bytes.len()),
            Source::Large(_) if packed => (true, PACKED_PLACE_LEN),
            Source::Large(_) | Source::Collection(..) => (true, LARGE_NUMBER_LEN),
        };
        let lens = (self.key.bytes.len(), value_len);
        Shape::new(self.key.store, lens, &self.meta).with_value(large, packed)
    }
}

impl<E: Effects> Engine<E> {
    /// Stores a value. If the record grows, the caller has already reserved memory. For a
    /// compressed value, `raw` is the original.
    #[inline(always)]
    pub(crate) fn write<const PACKED: bool>(
        &mut self,
        item: &NewItem<'_>,
        raw: &[u8],
        given: Option<Version>,
        now_ms: u64,
    ) -> Version {
        let (hash, key) = (item.key.hash(), item.key);
        debug_assert_eq!(hash.slot, (self.slot_of)(key.bytes), "the caller computed the same slot");
        let version = self.versions.advance(hash.slot, given);
        let before = item.found.map(|at| (at, self.segments.record(at).shape()));
        let dated = before.filter(|(_, shape)| shape.is_dated());
        let had = dated.and_then(|(at, _)| self.segments.record(at).watched());
        let watched = self.watch(hash, had, item.meta.deadline_ms, now_ms);
        let items = self.index.items();
        let access = match before {
            None => self.policy.fresh(items),
            Some((_, shape)) => {
                self.policy.used(|| shape.access(), items).unwrap_or_else(|| shape.access())
            }
        };
        if item.meta.tag == Kind::Hash.tag() {
            self.watch_fields(item, if PACKED { raw } else { item.value.bytes() });
        }
        self.write_record::<PACKED>(item, before, version, watched, access);
        self.index.count_deadline(hash, had.is_some(), watched.is_some());
        let change = Change::Written {
            key: key.bytes,
            value: match &item.value {
                Source::Collection(collection) => ValueRef::Collection(collection),
                value => ValueRef::Inline(if PACKED { raw } else { value.bytes() }),
            },
            deadline_ms: watched.map(|it| it.deadline_ms),
            client_flags: item.meta.client_flags,
            tag: item.meta.tag,
        };
        self.effects.emit(&Effect { slot: hash.slot, db: key.db, version, change });
        version
    }

    /// `write` for uncompressed values. Not inlined, for callers off the hot path.
    #[inline(never)]
    pub(crate) fn write_raw(&mut self, item: &NewItem<'_>, now_ms: u64) -> Version {
        self.write::<false>(item, b"", None, now_ms)
    }

    /// Writes an item's record: over the old one (`before`) if the length is the same, otherwise at
    /// a new address.
    #[inline(always)]
    pub(crate) fn write_record<const PACKED: bool>(
        &mut self,
        item: &NewItem<'_>,
        before: Option<(Address, Shape)>,
        version: Version,
        watched: Option<Watched>,
        access: u32,
    ) {
        let hash = item.key.hash();
        if let Some((at, shape)) = before
            && !shape.is_plain()
        {
            self.forget_value(at);
        }
        let place;
        let (value, number) = match &item.value {
            Source::Inline(bytes) => (*bytes, None),
            Source::Large(value) => {
                let number = self.large.insert(Beside::Value(Arc::clone(value)));
                place = large_place(number, PACKED.then_some(value));
                (&place[if PACKED { 0 } else { PACKED_LENS_LEN }..], Some(number))
            }
            Source::Collection(collection) => {
                let number = self.large.insert(Beside::Collection(Arc::clone(collection)));
                place = large_place(number, None);
                (&place[PACKED_LENS_LEN..], Some(number))
            }
        };
        let shape = item.shape(PACKED).with_access(access);
        let at = match before {
            Some((at, before)) if shape.is_as_long_as(before) => at,
            _ => self.settle_elsewhere(hash, before.map(|(at, _)| at), shape.len()),
        };
        let Meta { client_flags, tag, .. } = item.meta;
        let head = Head { version, shape, tag, watched, client_flags, key: item.key.bytes };
        self.segments.write(at, &head, value);
        if PACKED {
            self.packing.tally.add(self.segments.record(at));
        }
        if let Some(number) = number {
            self.large.moved(number, at);
            self.big_keys.written(hash, shape.len() + item.value.mapped_len());
        }
    }

    /// Allocates a new record for `hash` and points the index to it. A separate function, so that
    /// the common case, writing in place, stays short.
    #[inline(never)]
    fn settle_elsewhere(&mut self, hash: KeyHash, found: Option<Address>, len: usize) -> Address {
        let queue = self.queue_for_write(hash, found, len);
        let at = self.segments.take_place(queue, len);
        self.counters.written_bytes += len as u64;
        self.big_keys.written(hash, len);
        match found {
            None => self.index.insert(hash, at),
            Some(old) => {
                self.index.replace(hash, old, at);
                self.segments.kill(old);
            }
        }
        at
    }

    /// Ensures that the timing wheel has an entry for this expiry time. An existing entry that
    /// comes due no later suffices: the item is checked then and rescheduled if necessary.
    fn watch(
        &mut self,
        hash: KeyHash,
        had: Option<Watched>,
        deadline_ms: Option<NonZeroU64>,
        now_ms: u64,
    ) -> Option<Watched> {
        let latest = NonZeroU64::new(DEADLINE_MS_MAX).expect("not zero");
        let deadline_ms = deadline_ms?.min(latest);
        if let Some(old) = had
            && old.deadline_ms <= deadline_ms
        {
            return Some(old.until(deadline_ms));
        }
        let mark = self.wheel.push(Watch::of(hash), deadline_ms.get(), now_ms);
        Some(Watched { deadline_ms, mark })
    }

    /// Changes the expiry time of the item at `at`. If the record grows, the caller has already
    /// reserved memory.
    #[inline(never)]
    pub(crate) fn redate_at(
        &mut self,
        hash: KeyHash,
        at: Address,
        deadline_ms: Option<NonZeroU64>,
        given: Option<Version>,
        now_ms: u64,
    ) {
        let record = self.segments.record(at);
        let (shape, had, before) = (record.shape(), record.watched(), record.version());
        let version = self.versions.advance(hash.slot, given);
        let watched = self.watch(hash, had, deadline_ms, now_ms);
        let (mut to, longer) = (at, shape.with_deadline(deadline_ms));
        if longer == shape {
            self.segments.record_mut(at).set_deadline(version, watched);
        } else {
            let queue = self.queue_for_write(hash, Some(at), longer.len());
            to = self.segments.take_place(queue, longer.len());
            let tag = self.segments.record(at).meta().tag;
            self.segments.copy_changed(at, to, version, watched, tag);
            self.counters.written_bytes += longer.len() as u64;
            self.moved(hash, at, to);
        }
        self.index.count_deadline(hash, had.is_some(), watched.is_some());
        if !self.packing.queue.is_idle() {
            self.packing.queue.redated(Candidate { hash, version: before }, version);
        }
        let key = self.segments.record(to).key();
        let change = Change::Redated { key, deadline_ms: watched.map(|it| it.deadline_ms) };
        let db = self.hasher.database(hash.store);
        self.effects.emit(&Effect { slot: hash.slot, db, version, change });
    }

    /// Corrects the loaded expiry time of the item at `at` after a clock step. For clients that is
    /// not a change, so the version stays, unless replicas have received the wrong time. The record
    /// must not grow.
    pub(crate) fn correct_at(
        &mut self,
        hash: KeyHash,
        at: Address,
        deadline_ms: NonZeroU64,
        now_ms: u64,
    ) {
        if self.effects.has_followers() && !self.index.is_copy(hash.slot) {
            self.redate_at(hash, at, Some(deadline_ms), None, now_ms);
        } else {
            let record = self.segments.record(at);
            let (had, version) = (record.watched(), record.version());
            let watched = self.watch(hash, had, Some(deadline_ms), now_ms);
            self.segments.record_mut(at).set_deadline(version, watched);
        }
        // Keep the flag, since the clock may be stepped again.
        self.segments.record_mut(at).set_loaded();
    }

    /// Changes the tag of the item at `at`. Like the access field, this only records how the item
    /// was used, so the version stays and no effect is emitted. If the record grows, the caller has
    /// already reserved memory.
    pub(crate) fn retag_at(&mut self, hash: KeyHash, at: Address, tag: u8) {
        let record = self.segments.record(at);
        let (shape, version, watched) = (record.shape(), record.version(), record.watched());
        let longer = shape.with_tag(tag);
        if longer == shape {
            return self.segments.record_mut(at).set_tag(tag);
        }
        let queue = self.queue_for_write(hash, Some(at), longer.len());
        let to = self.segments.take_place(queue, longer.len());
        self.segments.copy_changed(at, to, version, watched, tag);
        self.counters.written_bytes += longer.len() as u64;
        self.moved(hash, at, to);
    }

    /// Updates everything that points to a record copied from `old` to `to`.
    pub(crate) fn moved(&mut self, hash: KeyHash, old: Address, to: Address) {
        if let Some(number) = self.segments.record(to).large_number() {
            self.large.moved(number, to);
        }
        self.index.replace(hash, old, to);
        self.segments.kill(old);
    }

    /// Removes the item at `at`.
    #[inline(never)]
    pub(crate) fn remove(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        given: Option<Version>,
    ) -> Version {
        let version = self.unlink(hash, at, cause, given);
        self.segments.kill(at);
        version
    }

    /// Removes the item at `at` except for its record, which the caller marks as dead.
    #[inline(always)]
    pub(crate) fn unlink(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        given: Option<Version>,
    ) -> Version {
        self.note_removal(hash, at, cause);
        let record = self.segments.record(at);
        let version = self.versions.advance(hash.slot, given);
        self.index.count_deadline(hash, record.watched().is_some(), false);
        self.index.remove(hash, at);
        match cause {
            Cause::Deleted => {}
            Cause::Expired => self.counters.expired += 1,
            Cause::Evicted => self.counters.evicted += 1,
        }
        let change = Change::Removed { key: record.key(), cause };
        let db = self.hasher.database(hash.store);
        self.effects.emit(&Effect { slot: hash.slot, db, version, change });
        if !record.shape().is_plain() {
            self.forget_value(at);
        }
        version
    }

    /// Releases a compressed or large value that is being replaced or removed.
    #[cold]
    #[inline(never)]
    pub(crate) fn forget_value(&mut self, at: Address) {
        let record = self.segments.record(at);
        if record.shape().is_packed() {
            self.packing.tally.remove(record);
        }
        if let Some(number) = record.large_number() {
            self.large.retire(number);
        }
    }

    /// Marks a record of a retired table as dead. The table points to it until it is drained, so it
    /// must not be reused before that.
    pub(crate) fn bury(&mut self, at: Address) {
        if !self.segments.record(at).shape().is_plain() {
            self.forget_value(at);
        }
        self.segments.abandon(at);
    }

    /// Removes all keys of a slot.
    pub(crate) fn flush_slot(&mut self, db: u8, slot: u16, given: Option<Version>) {
        let version = self.versions.advance(slot, given);
        self.index.retire_slot(self.hasher.store(db), slot, self.segments.serial());
        self.effects.emit(&Effect { slot, db, version, change: Change::Flushed });
    }

    /// Removes all keys of a database, with one effect for each non-empty slot. Replica slots are
    /// skipped.
    pub(crate) fn flush_db(&mut self, db: u8) {
        let store = self.hasher.store(db);
        let Some(directory) = self.index.directory(store) else { return };
        self.forecaster.flushed(store);
        if self.policy.has_copies {
            let own: Vec<u16> = directory.slots(0).collect();
            return own.into_iter().for_each(|slot| self.flush_slot(db, slot, None));
        }
        for slot in directory.slots(0) {
            let version = self.versions.advance(slot, None);
            self.effects.emit(&Effect { slot, db, version, change: Change::Flushed });
        }
        self.index.retire_store(store, self.segments.serial());
        self.big_keys.flushed(store);
    }

    /// Swaps the keys of two databases. No item is touched, so each keeps its version.
    pub(crate) fn swap_dbs(&mut self, db: u8, with: u8, given: Option<Version>) {
        let version = self.versions.advance(0, given);
        self.hasher.swap(db, with);
        self.effects.emit(&Effect { slot: 0, db, version, change: Change::Swapped { with } });
    }
}

/// Bytes before the number of a compressed large value.
const PACKED_LENS_LEN: usize = PACKED_PLACE_LEN - LARGE_NUMBER_LEN;

/// A record's reference to a large value. A compressed value needs all of these bytes, a raw one
/// only the number at their end.
fn large_place(number: u32, packed: Option<&Arc<LargeValue>>) -> [u8; PACKED_PLACE_LEN] {
    let mut place = [0; PACKED_PLACE_LEN];
    place[PACKED_LENS_LEN..].copy_from_slice(&number.to_le_bytes());
    if let Some(packed) = packed {
        place[..PREFIX_LEN].copy_from_slice(&Prefix::read(packed).to_bytes());
        place[PREFIX_LEN..PACKED_LENS_LEN].copy_from_slice(&(packed.len() as u32).to_le_bytes());
    }
    place
}
