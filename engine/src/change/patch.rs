//! Patches of strings: `APPEND`, `SETRANGE`, `SETBIT` and the like.
//!
//! A patch costs in proportion to its own length, not to the string's. The string is changed in
//! place, a record that grows gets slack for the next patches, and the effect has only the patch.
//! The item is written whole if it is short, compressed, or changes its tag or its storage form.

use std::sync::Arc;

use crate::change::{Change, Effect, Effects, NewItem, Patch, Source, Version};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::Key;
use crate::limits::{GROWTH_SHARE, PATCHED_VALUE_BYTES_MIN};
use crate::memory::{Address, LargeValue, Meta, OutOfLine, RECORD_ALIGN};
use crate::ops::ValueRef;

/// One patch of one item.
#[derive(Clone, Copy, Debug)]
struct PatchWrite<'a> {
    key: &'a Key<'a>,
    patch: &'a Patch<'a>,
    /// The string's length before and after.
    old_len: usize,
    len: usize,
    /// The item's properties afterwards.
    meta: Meta,
    /// The version that the originating engine assigned, if it is replayed.
    source_version: Option<Version>,
}

impl<E: Effects> Engine<E> {
    /// Patches the string whose record is `found`; a missing one counts as empty. Returns the new
    /// length.
    pub(crate) fn overwrite(
        &mut self,
        key: &Key<'_>,
        found: Option<Address>,
        patch: &Patch<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<usize, EngineError> {
        let (old_len, old_meta) = match found {
            Some(at) => (self.item(at).value.len(), self.segments.record(at).meta()),
            None => (0, Meta::default()),
        };
        let (len, meta) = (patch.len_after(old_len), Meta { tag: patch.tag, ..old_meta });
        self.check(key.bytes.len(), len)?;
        // As in Redis, even a patch that needs no memory is refused then.
        if self.is_over_limit() && !self.try_grow_limit(0) {
            self.reject_if_over_limit(patch.bytes.len() as u64)?;
        }
        self.check_kept(key.store, (len - old_len) as u64, source_version)?;
        let write = PatchWrite { key, patch, old_len, len, meta, source_version };
        let same_tag = found.filter(|_| old_meta.tag == patch.tag);
        if let Some(ValueRef::Large(value)) = same_tag.map(|at| self.item(at).value) {
            self.patch_large(&write, Arc::clone(value), now_ms)?;
        } else if len > self.inline_len_max() {
            let old = found.map(|at| self.item(at).value.as_bytes()).unwrap_or_default();
            let value = patched_copy(&old, &write)?;
            self.store(NewItem { key, found, value, meta }, source_version, now_ms)?;
        } else {
            let plain = same_tag.filter(|at| self.segments.record(*at).shape().is_plain());
            match plain.filter(|_| len <= self.compression.effective_threshold) {
                Some(at) if self.segments.extend(at, len) => self.patch_record(&write, at, now_ms),
                plain => self.rewrite_record(&write, found, plain.is_some(), now_ms)?,
            }
        }
        Ok(len)
    }

    /// Patches a string in its own mapping: in place, or in a copy if a reader or another key shares it.
    fn patch_large(
        &mut self,
        write: &PatchWrite<'_>,
        value: Arc<LargeValue>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let PatchWrite { key, patch, len, meta, source_version, .. } = *write;
        // A copy replaces the original in the accounts, so it needs no reservation of its own.
        let needed_len = value.growth_for(len);
        if needed_len > 0 {
            self.reserve(RECORD_ALIGN, needed_len as u64, now_ms)?;
        }
        // Reserving memory may have moved or evicted the record.
        let Some(at) = self.find(key) else {
            let value = patched_copy(&value, write)?;
            let item = NewItem { key, found: None, value, meta };
            return self.store(item, source_version, now_ms).map(drop);
        };
        drop(value);
        let record = self.segments.record(at);
        let number = record.large_number().expect("reserving memory changes no value");
        patch.write_to(self.large.grow_unshared(number, len)?);
        if needed_len > 0 {
            let memory = self.large.get(number).memory() as usize;
            self.big_keys.on_write(key.hash(), record.shape().len() + memory);
        }
        let version = self.finish_patch(write, at, now_ms);
        self.queue_compression(key.hash(), len, version);
        Ok(())
    }

    /// Patches a plain record that has its new length.
    fn patch_record(&mut self, write: &PatchWrite<'_>, at: Address, now_ms: u64) {
        write.patch.write_to(self.segments.record_mut(at).value_mut());
        if write.len > write.old_len {
            self.big_keys.on_write(write.key.hash(), self.segments.record(at).shape().len());
        }
        self.finish_patch(write, at, now_ms);
    }

    /// Writes the patched string to a new record. If the old one `stays_plain`, and is not short, the
    /// new one gets slack.
    fn rewrite_record(
        &mut self,
        write: &PatchWrite<'_>,
        found: Option<Address>,
        stays_plain: bool,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let PatchWrite { key, patch, old_len, len, meta, source_version } = *write;
        // Copied first, because reserving memory may evict the record.
        let mut value = core::mem::take(&mut self.scratch);
        value.clear();
        found.into_iter().for_each(|at| self.item(at).value.append_to(&mut value));
        let growing = found.filter(|_| stays_plain && old_len >= PATCHED_VALUE_BYTES_MIN);
        let grown = growing.map(|at| self.move_with_slack(key, at, len, now_ms)).transpose();
        let stored = grown.and_then(|grown| {
            if let Some(at) = grown.flatten() {
                self.patch_record(write, at, now_ms);
                return Ok(());
            }
            value.resize(len, 0);
            patch.write_to(&mut value);
            let found = found.filter(|_| growing.is_none());
            let item = NewItem { key, found, value: Source::Inline(&value), meta };
            self.store(item, source_version, now_ms).map(drop)
        });
        self.scratch = value;
        stored
    }

    /// Moves a plain record to where its value has `len` bytes and slack behind it. Returns its new
    /// address; `None` if it was evicted to make room.
    fn move_with_slack(
        &mut self,
        key: &Key<'_>,
        at: Address,
        len: usize,
        now_ms: u64,
    ) -> Result<Option<Address>, EngineError> {
        let record_len = self.segments.record(at).shape().with_value_len(len).len();
        let allocated_len = record_len + (len / GROWTH_SHARE).next_multiple_of(RECORD_ALIGN);
        self.without_compressing(at, |engine| engine.reserve(allocated_len, 0, now_ms))?;
        let Some(at) = self.find(key) else { return Ok(None) };
        let queue = self.queue_for_write(key.hash(), Some(at), allocated_len);
        let to = self.segments.allocate(queue, key.store, allocated_len);
        self.segments.copy_extended(at, (to, allocated_len), len);
        self.counters.written_bytes += allocated_len as u64;
        self.update_references(key.hash(), at, to);
        Ok(Some(to))
    }

    /// Gives a patched item its new version, and emits the effect.
    fn finish_patch(&mut self, write: &PatchWrite<'_>, at: Address, now_ms: u64) -> Version {
        let PatchWrite { key, patch, old_len, meta, source_version, .. } = *write;
        let before = self.segments.record(at).version();
        let version = self.versions.advance(key.slot, source_version);
        self.mark_used(at);
        self.segments.record_mut(at).set_version(version);
        // A replica admits a change by its length, so a patch must not hide a long gap.
        let is_short = old_len >= patch.bytes.len() + PATCHED_VALUE_BYTES_MIN
            && patch.offset <= old_len + old_len / GROWTH_SHARE;
        let change = if is_short {
            Change::Patched { key: key.bytes, before, patch: *patch }
        } else {
            let record = self.segments.record(at);
            let value = match record.large_number().map(|number| self.large.get(number)) {
                Some(OutOfLine::Value(value)) => ValueRef::Large(value),
                _ => ValueRef::Inline(record.value()),
            };
            let Meta { expires_at_ms, client_flags, tag } = meta;
            Change::Written { key: key.bytes, value, expires_at_ms, client_flags, tag }
        };
        self.effects.emit(&Effect { slot: key.slot, db: key.db, version, change });
        self.track_access(key, now_ms);
        version
    }
}

/// The patched string in a mapping of its own.
fn patched_copy(old: &[u8], write: &PatchWrite<'_>) -> Result<Source<'static>, EngineError> {
    let mut value = LargeValue::copied(old, write.len)?;
    value.grow(write.len)?;
    write.patch.write_to(value.bytes_mut());
    Ok(Source::Large(Arc::new(value)))
}
