//! All mutations of the dataset.
//!
//! Commands, expiry, eviction, flushes and replay all end in these functions. Each function updates
//! the record, index, timing wheel, large values and counts together, raises the slot's version,
//! and emits exactly one effect per slot. Moving a record is invisible to clients and emits no
//! effect.

use core::num::NonZeroU64;
use std::sync::Arc;

use velodrome_collections::Kind;
use velodrome_ids::Slot;

use crate::compression::codec::{PREFIX_LEN, Prefix};
use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Cause, Change, Effect, Effects};
use crate::engine::Engine;
use crate::item::ValueRef;
use crate::key::KeyHash;
use crate::memory::{
    Address, COMPRESSED_REF_LEN, Header, LARGE_NUMBER_LEN, LargeValue, LongValue, Meta,
    ScheduledExpiry, Shape,
};
use crate::version::Version;

impl<E: Effects> Engine<E> {
    /// Stores a value. If the record grows, the caller has already reserved memory. For a
    /// compressed value, `raw` is the original.
    #[inline(always)]
    pub(super) fn write<const COMPRESSED: bool>(
        &mut self,
        item: &NewItem<'_>,
        raw: &[u8],
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Version {
        let hash = item.key.hash();
        let key = item.key;
        self.dataset.note_slot(key);
        let version = self.versions.advance(hash.slot, source_version);
        let before = item.found.map(|at| (at, self.dataset.segments.record(at).shape()));
        let with_expiry = before.filter(|(_, shape)| shape.has_expiry());
        let previous =
            with_expiry.and_then(|(at, _)| self.dataset.segments.record(at).scheduled_expiry());
        let scheduled_expiry =
            self.expiry.schedule_expiry(hash, previous, item.meta.expires_at_ms, now_ms);
        let items = self.dataset.index.items();
        let access = match before {
            None => self.policy.initial_access(items),
            Some((_, shape)) => {
                self.policy.on_access(|| shape.access(), items).unwrap_or_else(|| shape.access())
            }
        };
        if item.meta.tag == Kind::Hash.tag() {
            self.expiry.schedule_field_expiry(
                item,
                if COMPRESSED { raw } else { item.value.bytes() },
                &self.dataset,
            );
        }
        self.write_record::<COMPRESSED>(item, before, version, scheduled_expiry, access);
        self.dataset.index.count_ttl(hash, previous.is_some(), scheduled_expiry.is_some());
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
    pub(super) fn write_record<const COMPRESSED: bool>(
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
            self.dataset.release_value(at);
        }
        let value_ref;
        let (value, number) = match &item.value {
            Source::Inline(bytes) => (*bytes, None),
            Source::Large(value) => {
                let number = self
                    .dataset
                    .large
                    .insert(hash.physical_db, LongValue::String(Arc::clone(value)));
                value_ref = large_ref(number, COMPRESSED.then_some(value));
                (&value_ref[if COMPRESSED { 0 } else { COMPRESSED_LENS_LEN }..], Some(number))
            }
            Source::Collection(collection) => {
                let number = self
                    .dataset
                    .large
                    .insert(hash.physical_db, LongValue::Collection(Arc::clone(collection)));
                value_ref = large_ref(number, None);
                (&value_ref[COMPRESSED_LENS_LEN..], Some(number))
            }
        };
        let shape = item.shape(COMPRESSED).with_access(access);
        if shape.has_extra() || before.is_some_and(|(_, before)| before.has_extra()) {
            let old = before.map(|(at, _)| at);
            self.dataset.count_job_write(hash, old, (shape, number), item.meta.is_job_data());
        }
        let at = match before {
            Some((at, before)) if shape.has_same_len(before) => at,
            _ => self.relocate_record(hash, before.map(|(at, _)| at), shape.len()),
        };
        let Meta { client_flags, tag, .. } = item.meta;
        let header =
            Header { version, shape, tag, scheduled_expiry, client_flags, key: item.key.bytes };
        self.dataset.segments.write(at, &header, value);
        if COMPRESSED {
            self.dataset.count_compressed(at);
        }
        if let Some(number) = number {
            self.dataset.large.set_record_address(number, at);
            self.sampling.on_write(hash, shape.len() + item.value.mapped_len());
        }
    }

    /// Allocates a new record for `hash` and points the index to it. A separate function, so that
    /// the common case, writing in place, stays short.
    #[inline(never)]
    fn relocate_record(&mut self, hash: KeyHash, found: Option<Address>, len: usize) -> Address {
        let queue = self.queue_for_write(hash, found, len);
        let at = self.dataset.segments.allocate(queue, hash.physical_db, len);
        self.counters.written_bytes += len as u64;
        self.sampling.on_write(hash, len);
        match found {
            None => self.dataset.index.insert(hash, at),
            Some(old) => {
                self.dataset.index.replace(hash, old, at);
                self.dataset.segments.free_record(old);
            }
        }
        at
    }

    /// Changes the expiry time of the item at `at`. If the record grows, the caller has already
    /// reserved memory.
    #[inline(never)]
    pub(super) fn set_expiry_at(
        &mut self,
        hash: KeyHash,
        at: Address,
        expires_at_ms: Option<NonZeroU64>,
        source_version: Option<Version>,
        now_ms: u64,
    ) {
        let record = self.dataset.segments.record(at);
        let shape = record.shape();
        let previous = record.scheduled_expiry();
        let before = record.version();
        let version = self.versions.advance(hash.slot, source_version);
        let scheduled_expiry = self.expiry.schedule_expiry(hash, previous, expires_at_ms, now_ms);
        let mut to = at;
        let longer = shape.with_expiry(expires_at_ms);
        if shape.has_extra() && previous.is_none() {
            self.dataset.uncount_job_data(hash, at);
        }
        if longer == shape {
            self.dataset.segments.record_mut(at).set_expiry(version, scheduled_expiry);
        } else {
            let queue = self.queue_for_write(hash, Some(at), longer.len());
            to = self.dataset.segments.allocate(queue, hash.physical_db, longer.len());
            let tag = self.dataset.segments.record(at).meta().tag;
            self.dataset.segments.copy_changed(at, to, version, scheduled_expiry, tag);
            self.counters.written_bytes += longer.len() as u64;
            self.dataset.update_references(hash, at, to);
        }
        self.dataset.index.count_ttl(hash, previous.is_some(), scheduled_expiry.is_some());
        if scheduled_expiry.is_none() {
            self.dataset.count_job_data(hash, to);
        }
        self.compression.on_expiry_change(hash, before, version);
        let key = self.dataset.segments.record(to).key();
        let change =
            Change::ExpirySet { key, expires_at_ms: scheduled_expiry.map(|it| it.expires_at_ms) };
        let db = self.dataset.hasher().database(hash.physical_db);
        self.effects.emit(&Effect { slot: hash.slot, db, version, change });
    }

    /// Corrects the loaded expiry time of the item at `at` after a clock step. For clients that is
    /// not a change, so the version stays, unless replicas have received the wrong time. The record
    /// must not grow.
    pub(super) fn correct_at(
        &mut self,
        hash: KeyHash,
        at: Address,
        expires_at_ms: NonZeroU64,
        now_ms: u64,
    ) {
        if self.effects.is_replicated() && !self.dataset.index.is_replica(hash.slot) {
            self.set_expiry_at(hash, at, Some(expires_at_ms), None, now_ms);
        } else {
            let record = self.dataset.segments.record(at);
            let previous = record.scheduled_expiry();
            let version = record.version();
            let scheduled_expiry =
                self.expiry.schedule_expiry(hash, previous, Some(expires_at_ms), now_ms);
            self.dataset.segments.record_mut(at).set_expiry(version, scheduled_expiry);
        }
        // Keep the flag, since the clock may be stepped again.
        self.dataset.segments.record_mut(at).set_loaded();
    }

    /// Changes the tag of the item at `at`. Like the access field, this only records how the item
    /// was used, so the version stays and no effect is emitted. If the record grows, the caller has
    /// already reserved memory.
    pub(super) fn retag_at(&mut self, hash: KeyHash, at: Address, tag: u8) {
        let record = self.dataset.segments.record(at);
        let shape = record.shape();
        let version = record.version();
        let scheduled_expiry = record.scheduled_expiry();
        let longer = shape.with_tag(tag);
        self.dataset.uncount_job_data(hash, at);
        if longer == shape {
            self.dataset.segments.record_mut(at).set_tag(tag);
            return self.dataset.count_job_data(hash, at);
        }
        let queue = self.queue_for_write(hash, Some(at), longer.len());
        let to = self.dataset.segments.allocate(queue, hash.physical_db, longer.len());
        self.dataset.segments.copy_changed(at, to, version, scheduled_expiry, tag);
        self.counters.written_bytes += longer.len() as u64;
        self.dataset.update_references(hash, at, to);
        self.dataset.count_job_data(hash, to);
    }

    /// Removes the item at `at`.
    #[inline(never)]
    pub(super) fn remove(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        source_version: Option<Version>,
    ) -> Version {
        self.reserves.count_against_reserve(hash.physical_db, at, &self.dataset, &mut self.policy);
        let version = self.unlink(hash, at, cause, source_version);
        self.dataset.segments.free_record(at);
        version
    }

    /// Removes the item at `at` except for its record, which the caller counts against a reserve
    /// and marks as dead.
    #[inline(always)]
    pub(super) fn unlink(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        source_version: Option<Version>,
    ) -> Version {
        self.sampling.track_removal(hash, at, cause, &self.dataset);
        let record = self.dataset.segments.record(at);
        let version = self.versions.advance(hash.slot, source_version);
        self.dataset.index.count_ttl(hash, record.scheduled_expiry().is_some(), false);
        self.dataset.index.remove(hash, at);
        let db = self.dataset.hasher().database(hash.physical_db);
        // The engine that has decided on a removal counts it, and not those that replay it.
        let counted_as = if source_version.is_some() { Cause::Deleted } else { cause };
        match counted_as {
            Cause::Deleted => {}
            Cause::Expired => self.counters.expired += 1,
            Cause::Evicted => self.counters.count_eviction(db),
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
        let job_bytes = self.dataset.uncount_job_data(hash, at);
        self.allowance.reduce_excess(job_bytes, &mut self.policy);
        self.counters.evicted_job_data += u64::from(job_bytes > 0 && cause == Cause::Evicted);
        if !self.dataset.segments.record(at).shape().is_plain() {
            self.dataset.release_value(at);
        }
    }

    /// Removes all keys of a slot.
    pub(super) fn flush_slot(&mut self, db: u8, slot: Slot, source_version: Option<Version>) {
        let version = self.versions.advance(slot, source_version);
        let physical_db = self.dataset.hasher().physical_db(db);
        self.dataset.index.retire_slot(physical_db, slot, self.dataset.segments.serial());
        self.end_flush(physical_db);
        self.effects.emit(&Effect { slot, db, version, change: Change::Flushed });
    }

    /// Removes all keys of a database, with one effect for each non-empty slot. Replica slots are
    /// skipped.
    pub(super) fn flush_db(&mut self, db: u8) {
        let physical_db = self.dataset.hasher().physical_db(db);
        let Some(directory) = self.dataset.index.directory(physical_db) else { return };
        self.sampling.forget_tracked(physical_db);
        if self.policy.has_replica_slots() {
            let primary_slots: Vec<Slot> = directory.slots(0).collect();
            return primary_slots.into_iter().for_each(|slot| self.flush_slot(db, slot, None));
        }
        for slot in directory.slots(0) {
            let version = self.versions.advance(slot, None);
            self.effects.emit(&Effect { slot, db, version, change: Change::Flushed });
        }
        self.dataset.index.retire_physical_db(physical_db, self.dataset.segments.serial());
        self.sampling.forget_big_keys(physical_db);
        self.end_flush(physical_db);
    }

    fn end_flush(&mut self, physical_db: u8) {
        self.dataset.count_flush(physical_db);
        if self.dataset.index.items() == 0 {
            self.compression.restart_dictionary(&mut self.dataset);
        }
    }

    /// Swaps the keys of two databases. No item is touched, so each keeps its version.
    pub(super) fn swap_dbs(&mut self, db: u8, with: u8, source_version: Option<Version>) {
        let version = self.versions.advance(Slot::FIRST, source_version);
        self.dataset.swap_databases(db, with);
        self.find_kept_physical_dbs(self.dataset.hasher().databases);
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
