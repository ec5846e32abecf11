//! All mutations of the dataset.
//!
//! Commands, expiry, eviction, flushes and replay all end in these functions. Each function updates
//! the record, index, timing wheel, large values and counts together, raises the slot's version,
//! and emits exactly one effect per slot. Moving a record is invisible to clients and emits no
//! effect.

mod codec;
mod effect;
mod load_memory;
mod loaded;
mod long_value;
mod patch;
mod replay;
mod replica;
mod restore;
mod splice;
mod splice_list;
mod version;

use core::num::NonZeroU64;
use std::sync::Arc;

pub use effect::{Cause, Change, Effect, Effects, Patch, shifted};
pub(crate) use loaded::LoadedExpiries;
pub use long_value::{ValueBuilder, ValueSlices};
pub use replay::{export_position, export_slot};
pub use restore::{SavedItem, SavedValues};
pub use splice_list::{SpliceList, Splices};
pub(crate) use version::SlotVersions;
pub use version::Version;

use velodrome_collections::{Collection, Kind};
use velodrome_ids::Slot;

use crate::colocated::is_database_slot;
use crate::compression::{Candidate, PREFIX_LEN, Prefix};
use crate::engine::Engine;
use crate::expiry::WheelEntry;
use crate::key::{Key, KeyHash};
use crate::limits::{DATABASES_MAX, EXPIRES_AT_MS_MAX};
use crate::memory::{
    Address, COMPRESSED_REF_LEN, Header, LARGE_NUMBER_LEN, LargeValue, LongValue, Meta,
    ScheduledExpiry, Shape,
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
    pub(crate) fn shape(&self, compressed: bool) -> Shape {
        let (large, value_len) = match &self.value {
            Source::Inline(bytes) => (false, bytes.len()),
            Source::Large(_) if compressed => (true, COMPRESSED_REF_LEN),
            Source::Large(_) | Source::Collection(..) => (true, LARGE_NUMBER_LEN),
        };
        let lens = (self.key.bytes.len(), value_len);
        Shape::new(self.key.physical_db, lens, &self.meta).with_value(large, compressed)
    }
}

impl<E: Effects> Engine<E> {
    /// Stores a value. If the record grows, the caller has already reserved memory. For a
    /// compressed value, `raw` is the original.
    #[inline(always)]
    pub(crate) fn write<const COMPRESSED: bool>(
        &mut self,
        item: &NewItem<'_>,
        raw: &[u8],
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Version {
        let hash = item.key.hash();
        let key = item.key;
        if is_database_slot(hash.slot) {
            self.note_colocated(key);
        } else {
            debug_assert_eq!(
                hash.slot,
                (self.slot_of)(key.bytes),
                "the caller computed the same slot"
            );
        }
        let version = self.versions.advance(hash.slot, source_version);
        let before = item.found.map(|at| (at, self.segments.record(at).shape()));
        let with_expiry = before.filter(|(_, shape)| shape.has_expiry());
        let previous = with_expiry.and_then(|(at, _)| self.segments.record(at).scheduled_expiry());
        let scheduled_expiry =
            self.schedule_expiry(hash, previous, item.meta.expires_at_ms, now_ms);
        let items = self.index.items();
        let access = match before {
            None => self.policy.initial_access(items),
            Some((_, shape)) => {
                self.policy.on_access(|| shape.access(), items).unwrap_or_else(|| shape.access())
            }
        };
        if item.meta.tag == Kind::Hash.tag() {
            self.schedule_field_expiry(item, if COMPRESSED { raw } else { item.value.bytes() });
        }
        self.write_record::<COMPRESSED>(item, before, version, scheduled_expiry, access);
        self.index.count_ttl(hash, previous.is_some(), scheduled_expiry.is_some());
        let change = Change::Written {
            key: key.bytes,
            value: match &item.value {
                Source::Collection(collection) => ValueRef::Collection(collection),
                Source::Large(string) if !COMPRESSED => ValueRef::Large(string),
                value => ValueRef::Inline(if COMPRESSED { raw } else { value.bytes() }),
            },
            expires_at_ms: scheduled_expiry.map(|it| it.expires_at_ms),
            client_flags: item.meta.client_flags,
            tag: item.meta.tag,
        };
        self.effects.emit(&Effect { slot: hash.slot, db: key.db, version, change });
        version
    }

    /// Writes an item's record: over the old one (`before`) if the length is the same, otherwise at
    /// a new address.
    #[inline(always)]
    pub(crate) fn write_record<const COMPRESSED: bool>(
        &mut self,
        item: &NewItem<'_>,
        before: Option<(Address, Shape)>,
        version: Version,
        scheduled_expiry: Option<ScheduledExpiry>,
        access: u32,
    ) {
        let hash = item.key.hash();
        if let Some((at, shape)) = before
            && !shape.is_plain()
        {
            self.release_value(at);
        }
        let value_ref;
        let (value, number) = match &item.value {
            Source::Inline(bytes) => (*bytes, None),
            Source::Large(value) => {
                let number =
                    self.large.insert(hash.physical_db, LongValue::String(Arc::clone(value)));
                value_ref = large_ref(number, COMPRESSED.then_some(value));
                (&value_ref[if COMPRESSED { 0 } else { COMPRESSED_LENS_LEN }..], Some(number))
            }
            Source::Collection(collection) => {
                let number = self
                    .large
                    .insert(hash.physical_db, LongValue::Collection(Arc::clone(collection)));
                value_ref = large_ref(number, None);
                (&value_ref[COMPRESSED_LENS_LEN..], Some(number))
            }
        };
        let shape = item.shape(COMPRESSED).with_access(access);
        if shape.has_extra() || before.is_some_and(|(_, before)| before.has_extra()) {
            let old = before.map(|(at, _)| at);
            self.count_job_write(hash, old, (shape, number), item.meta.is_job_data());
        }
        let at = match before {
            Some((at, before)) if shape.has_same_len(before) => at,
            _ => self.relocate_record(hash, before.map(|(at, _)| at), shape.len()),
        };
        let Meta { client_flags, tag, .. } = item.meta;
        let header =
            Header { version, shape, tag, scheduled_expiry, client_flags, key: item.key.bytes };
        self.segments.write(at, &header, value);
        if COMPRESSED {
            self.compression.totals.add(self.segments.record(at));
        }
        if let Some(number) = number {
            self.large.set_record_address(number, at);
            self.big_keys.on_write(hash, shape.len() + item.value.mapped_len());
        }
    }

    /// Allocates a new record for `hash` and points the index to it. A separate function, so that
    /// the common case, writing in place, stays short.
    #[inline(never)]
    fn relocate_record(&mut self, hash: KeyHash, found: Option<Address>, len: usize) -> Address {
        let queue = self.queue_for_write(hash, found, len);
        let at = self.segments.allocate(queue, hash.physical_db, len);
        self.counters.written_bytes += len as u64;
        self.big_keys.on_write(hash, len);
        match found {
            None => self.index.insert(hash, at),
            Some(old) => {
                self.index.replace(hash, old, at);
                self.segments.free_record(old);
            }
        }
        at
    }

    /// Ensures that the timing wheel has an entry for this expiry time. An existing entry that
    /// comes due no later suffices: the item is checked then and rescheduled if necessary.
    fn schedule_expiry(
        &mut self,
        hash: KeyHash,
        previous: Option<ScheduledExpiry>,
        expires_at_ms: Option<NonZeroU64>,
        now_ms: u64,
    ) -> Option<ScheduledExpiry> {
        let latest = NonZeroU64::new(EXPIRES_AT_MS_MAX).expect("not zero");
        let expires_at_ms = expires_at_ms?.min(latest);
        if let Some(old) = previous
            && old.expires_at_ms <= expires_at_ms
        {
            return Some(old.with_time(expires_at_ms));
        }
        let mark = self.wheel.push(WheelEntry::of(hash), expires_at_ms.get(), now_ms);
        Some(ScheduledExpiry { expires_at_ms, mark })
    }

    /// Changes the expiry time of the item at `at`. If the record grows, the caller has already
    /// reserved memory.
    #[inline(never)]
    pub(crate) fn set_expiry_at(
        &mut self,
        hash: KeyHash,
        at: Address,
        expires_at_ms: Option<NonZeroU64>,
        source_version: Option<Version>,
        now_ms: u64,
    ) {
        let record = self.segments.record(at);
        let shape = record.shape();
        let previous = record.scheduled_expiry();
        let before = record.version();
        let version = self.versions.advance(hash.slot, source_version);
        let scheduled_expiry = self.schedule_expiry(hash, previous, expires_at_ms, now_ms);
        let mut to = at;
        let longer = shape.with_expiry(expires_at_ms);
        if shape.has_extra() && previous.is_none() {
            self.uncount_job_data(hash, at);
        }
        if longer == shape {
            self.segments.record_mut(at).set_expiry(version, scheduled_expiry);
        } else {
            let queue = self.queue_for_write(hash, Some(at), longer.len());
            to = self.segments.allocate(queue, hash.physical_db, longer.len());
            let tag = self.segments.record(at).meta().tag;
            self.segments.copy_changed(at, to, version, scheduled_expiry, tag);
            self.counters.written_bytes += longer.len() as u64;
            self.update_references(hash, at, to);
        }
        self.index.count_ttl(hash, previous.is_some(), scheduled_expiry.is_some());
        if scheduled_expiry.is_none() {
            self.count_job_data(hash, to);
        }
        if !self.compression.queue.is_idle() {
            self.compression.queue.expiry_changed(Candidate { hash, version: before }, version);
        }
        let key = self.segments.record(to).key();
        let change =
            Change::ExpirySet { key, expires_at_ms: scheduled_expiry.map(|it| it.expires_at_ms) };
        let db = self.hasher.database(hash.physical_db);
        self.effects.emit(&Effect { slot: hash.slot, db, version, change });
    }

    /// Corrects the loaded expiry time of the item at `at` after a clock step. For clients that is
    /// not a change, so the version stays, unless replicas have received the wrong time. The record
    /// must not grow.
    pub(crate) fn correct_at(
        &mut self,
        hash: KeyHash,
        at: Address,
        expires_at_ms: NonZeroU64,
        now_ms: u64,
    ) {
        if self.effects.is_replicated() && !self.index.is_replica(hash.slot) {
            self.set_expiry_at(hash, at, Some(expires_at_ms), None, now_ms);
        } else {
            let record = self.segments.record(at);
            let previous = record.scheduled_expiry();
            let version = record.version();
            let scheduled_expiry =
                self.schedule_expiry(hash, previous, Some(expires_at_ms), now_ms);
            self.segments.record_mut(at).set_expiry(version, scheduled_expiry);
        }
        // Keep the flag, since the clock may be stepped again.
        self.segments.record_mut(at).set_loaded();
    }

    /// Changes the tag of the item at `at`. Like the access field, this only records how the item
    /// was used, so the version stays and no effect is emitted. If the record grows, the caller has
    /// already reserved memory.
    pub(crate) fn retag_at(&mut self, hash: KeyHash, at: Address, tag: u8) {
        let record = self.segments.record(at);
        let shape = record.shape();
        let version = record.version();
        let scheduled_expiry = record.scheduled_expiry();
        let longer = shape.with_tag(tag);
        self.uncount_job_data(hash, at);
        if longer == shape {
            self.segments.record_mut(at).set_tag(tag);
            return self.count_job_data(hash, at);
        }
        let queue = self.queue_for_write(hash, Some(at), longer.len());
        let to = self.segments.allocate(queue, hash.physical_db, longer.len());
        self.segments.copy_changed(at, to, version, scheduled_expiry, tag);
        self.counters.written_bytes += longer.len() as u64;
        self.update_references(hash, at, to);
        self.count_job_data(hash, to);
    }

    /// Updates everything that points to a record copied from `old` to `to`.
    pub(crate) fn update_references(&mut self, hash: KeyHash, old: Address, to: Address) {
        if let Some(number) = self.segments.record(to).large_number() {
            self.large.set_record_address(number, to);
        }
        self.index.replace(hash, old, to);
        self.segments.free_record(old);
    }

    /// Removes the item at `at`.
    #[inline(never)]
    pub(crate) fn remove(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        source_version: Option<Version>,
    ) -> Version {
        self.count_against_reserve(hash.physical_db, at);
        let version = self.unlink(hash, at, cause, source_version);
        self.segments.free_record(at);
        version
    }

    /// Removes the item at `at` except for its record, which the caller counts against a reserve and marks as dead.
    #[inline(always)]
    pub(crate) fn unlink(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        source_version: Option<Version>,
    ) -> Version {
        self.track_removal(hash, at, cause);
        let record = self.segments.record(at);
        let version = self.versions.advance(hash.slot, source_version);
        self.index.count_ttl(hash, record.scheduled_expiry().is_some(), false);
        self.index.remove(hash, at);
        let db = self.hasher.database(hash.physical_db);
        // The engine that has decided on a removal counts it, and not those that replay it.
        let counted_as = if source_version.is_some() { Cause::Deleted } else { cause };
        match counted_as {
            Cause::Deleted => {}
            Cause::Expired => self.counters.expired += 1,
            Cause::Evicted => self.evictions[usize::from(db) % DATABASES_MAX] += 1,
        }
        let change = Change::Removed { key: record.key(), cause };
        self.effects.emit(&Effect { slot: hash.slot, db, version, change });
        if !record.shape().is_bare() {
            self.release_removed(hash, at, counted_as);
        }
        version
    }

    /// The rest of `unlink` for an item that is more than a plain string.
    #[inline(never)]
    fn release_removed(&mut self, hash: KeyHash, at: Address, cause: Cause) {
        let job_bytes = self.uncount_job_data(hash, at);
        self.reduce_excess(job_bytes);
        self.counters.evicted_job_data += u64::from(job_bytes > 0 && cause == Cause::Evicted);
        if !self.segments.record(at).shape().is_plain() {
            self.release_value(at);
        }
    }

    /// Releases a compressed or large value that is being replaced or removed.
    #[cold]
    #[inline(never)]
    pub(crate) fn release_value(&mut self, at: Address) {
        let record = self.segments.record(at);
        if record.shape().is_compressed() {
            self.compression.totals.remove(record);
        }
        if let Some(number) = record.large_number() {
            self.large.retire(number);
        }
    }

    /// Marks a record of a flushed database or slot as dead. The detached index still points to it,
    /// so its space is not reused until that is freed.
    pub(crate) fn discard_flushed(&mut self, at: Address) {
        self.release_flushed(at);
        self.segments.abandon_record(at);
    }

    /// Removes all keys of a slot.
    pub(crate) fn flush_slot(&mut self, db: u8, slot: Slot, source_version: Option<Version>) {
        let version = self.versions.advance(slot, source_version);
        let physical_db = self.hasher.physical_db(db);
        self.index.retire_slot(physical_db, slot, self.segments.serial());
        self.end_flush(physical_db);
        self.effects.emit(&Effect { slot, db, version, change: Change::Flushed });
    }

    /// Removes all keys of a database, with one effect for each non-empty slot. Replica slots are
    /// skipped.
    pub(crate) fn flush_db(&mut self, db: u8) {
        let physical_db = self.hasher.physical_db(db);
        let Some(directory) = self.index.directory(physical_db) else { return };
        self.reuse_tracker.on_flush(physical_db);
        if self.policy.has_replica_slots {
            let primary_slots: Vec<Slot> = directory.slots(0).collect();
            return primary_slots.into_iter().for_each(|slot| self.flush_slot(db, slot, None));
        }
        for slot in directory.slots(0) {
            let version = self.versions.advance(slot, None);
            self.effects.emit(&Effect { slot, db, version, change: Change::Flushed });
        }
        self.index.retire_physical_db(physical_db, self.segments.serial());
        self.big_keys.on_flush(physical_db);
        self.end_flush(physical_db);
    }

    fn end_flush(&mut self, physical_db: u8) {
        self.count_flush(physical_db);
        if self.index.items() == 0 {
            self.restart_dictionary();
        }
    }

    /// Swaps the keys of two databases. No item is touched, so each keeps its version.
    pub(crate) fn swap_dbs(&mut self, db: u8, with: u8, source_version: Option<Version>) {
        let version = self.versions.advance(Slot::FIRST, source_version);
        self.hasher.databases.swap(db, with);
        self.find_kept_stores(self.hasher.databases);
        self.effects.emit(&Effect {
            slot: Slot::FIRST,
            db,
            version,
            change: Change::Swapped { with },
        });
    }
}

/// Bytes before the number of a compressed large value.
const COMPRESSED_LENS_LEN: usize = COMPRESSED_REF_LEN - LARGE_NUMBER_LEN;

/// The bytes by which a record refers to its out-of-line value. A compressed value needs all of
/// them, an uncompressed one only the number at their end.
fn large_ref(number: u32, compressed: Option<&Arc<LargeValue>>) -> [u8; COMPRESSED_REF_LEN] {
    let mut value_ref = [0; COMPRESSED_REF_LEN];
    value_ref[COMPRESSED_LENS_LEN..].copy_from_slice(&number.to_le_bytes());
    if let Some(compressed) = compressed {
        value_ref[..PREFIX_LEN].copy_from_slice(&Prefix::read(compressed).to_bytes());
        value_ref[PREFIX_LEN..COMPRESSED_LENS_LEN]
            .copy_from_slice(&(compressed.len() as u32).to_le_bytes());
    }
    value_ref
}
