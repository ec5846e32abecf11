//! Patches of strings: `APPEND`, `SETRANGE`, `SETBIT` and the like.
//!
//! A patch costs in proportion to its own length, not to the string's. The string is changed in
//! place, a record that grows gets slack for the next patches, and the effect has only the patch.
//! The item is written whole if it is short, compressed, or changes its tag or its storage form.

use std::sync::Arc;

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Change, Effect, Effects, Patch};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::item::ValueRef;
use crate::key::Key;
use crate::limits::{GROWTH_SHARE, PATCHED_VALUE_BYTES_MIN};
use crate::memory::{Address, LargeValue, LongValue, Meta, RECORD_ALIGN};
use crate::version::Version;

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
            Some(at) => {
                (self.dataset.item(at).value.len(), self.dataset.segments.record(at).meta())
            }
            None => (0, Meta::default()),
        };
        let len = patch.len_after(old_len);
        let meta = Meta { tag: patch.tag, ..old_meta };
        self.admit_patch(key, len, patch.bytes.len())?;
        self.check_kept(key.physical_db, (len - old_len) as u64, source_version)?;
        let write = PatchWrite { key, patch, old_len, len, meta, source_version };
        let same_tag = found.filter(|_| old_meta.tag == patch.tag);
        if let Some(ValueRef::Large(value)) = same_tag.map(|at| self.dataset.item(at).value) {
            self.patch_large(&write, Arc::clone(value), now_ms)?;
        } else if len > self.inline_len_max() {
            let old = found.map(|at| self.dataset.item(at).value.as_bytes()).unwrap_or_default();
            let value = patched_copy(&old, &write)?;
            self.write_item(NewItem { key, found, value, meta }, source_version, now_ms)?;
        } else {
            let plain = same_tag.filter(|at| self.dataset.segments.record(*at).shape().is_plain());
            match plain.filter(|_| len <= self.compression.effective_threshold()) {
                Some(at) if self.dataset.segments.extend(at, len) => {
                    self.patch_record(&write, at, now_ms)
                }
                plain => self.rewrite_record(&write, found, plain.is_some(), now_ms)?,
            }
        }
        Ok(len)
    }

    /// Checks that a value may be changed in place, to `len` bytes of which some are new.
    #[inline(always)]
    pub(super) fn admit_patch(
        &mut self,
        key: &Key<'_>,
        len: usize,
        new_len: usize,
    ) -> Result<(), EngineError> {
        self.check(key.bytes.len(), len)?;
        // As in Redis, even a patch that needs no memory is refused then.
        if self.is_over_limit() && !self.try_grow_limit(0) {
            self.reject_if_over_limit(new_len as u64)?;
        }
        Ok(())
    }

    /// Patches a string in its own mapping: in place, or in a copy if a reader or another key shares it.
    fn patch_large(
        &mut self,
        write: &PatchWrite<'_>,
        value: Arc<LargeValue>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let PatchWrite { key, patch, len, meta, source_version, .. } = *write;
        let grows = value.growth_for(len) > 0;
        let Some((at, number)) = self.reserve_large(key, &value, len, now_ms)? else {
            let value = patched_copy(&value, write)?;
            let item = NewItem { key, found: None, value, meta };
            return self.write_item(item, source_version, now_ms).map(drop);
        };
        drop(value);
        patch.write_to(self.dataset.large.grow_unshared(number, len)?);
        if grows {
            self.report_large(key, at, number);
        }
        let version = self.finish_patch(write, at, now_ms);
        self.compression.queue_compression(key.hash(), len, version, &mut self.counters);
        Ok(())
    }

    /// Reserves memory for a key's large value to grow to `len` bytes. Returns its record and its
    /// number; `None` if it was evicted to make room.
    #[inline(always)]
    pub(super) fn reserve_large(
        &mut self,
        key: &Key<'_>,
        value: &LargeValue,
        len: usize,
        now_ms: u64,
    ) -> Result<Option<(Address, u32)>, EngineError> {
        // A copy replaces the original in the accounts, so it needs no reservation of its own.
        if let needed_len @ 1.. = value.growth_for(len) {
            self.reserve(RECORD_ALIGN, needed_len as u64, now_ms)?;
        }
        let number = |at| self.dataset.segments.record(at).large_number();
        Ok(self
            .dataset
            .find(key)
            .map(|at| (at, number(at).expect("reserving memory changes no value"))))
    }

    /// Reports the new size of a large value to the list of big keys.
    pub(super) fn report_large(&mut self, key: &Key<'_>, at: Address, number: u32) {
        let memory = self.dataset.large.get(number).memory() as usize;
        self.sampling.on_write(key.hash(), self.dataset.segments.record(at).shape().len() + memory);
    }

    /// Patches a plain record that has its new length.
    fn patch_record(&mut self, write: &PatchWrite<'_>, at: Address, now_ms: u64) {
        write.patch.write_to(self.dataset.segments.record_mut(at).value_mut());
        if write.len > write.old_len {
            self.sampling
                .on_write(write.key.hash(), self.dataset.segments.record(at).shape().len());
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
        found.into_iter().for_each(|at| self.dataset.item(at).value.append_to(&mut value));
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
            self.write_item(item, source_version, now_ms).map(drop)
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
        let record_len = self.dataset.segments.record(at).shape().with_value_len(len).len();
        let allocated_len = record_len + (len / GROWTH_SHARE).next_multiple_of(RECORD_ALIGN);
        self.without_compressing(at, |engine| engine.reserve(allocated_len, 0, now_ms))?;
        let Some(at) = self.dataset.find(key) else { return Ok(None) };
        let queue = self.queue_for_write(key.hash(), Some(at), allocated_len);
        let to = self.dataset.segments.allocate(queue, key.physical_db, allocated_len);
        self.dataset.segments.copy_extended(at, (to, allocated_len), len);
        self.counters.written_bytes += allocated_len as u64;
        self.dataset.update_references(key.hash(), at, to);
        Ok(Some(to))
    }

    /// Gives a patched item its new version, and emits the effect.
    fn finish_patch(&mut self, write: &PatchWrite<'_>, at: Address, now_ms: u64) -> Version {
        let PatchWrite { key, patch, old_len, meta, source_version, .. } = *write;
        // A replica admits a change by its length, so a patch must not hide a long gap.
        let is_short = old_len >= patch.bytes.len() + PATCHED_VALUE_BYTES_MIN
            && patch.offset <= old_len + old_len / GROWTH_SHARE;
        let change =
            |before| is_short.then_some(Change::Patched { key: key.bytes, before, patch: *patch });
        self.finish_in_place(key, (at, meta), source_version, change, now_ms)
    }

    /// Gives an item that was changed in place its new version, and emits the effect: what `partial`
    /// returns for the previous version, or else the whole value.
    #[inline(always)]
    pub(super) fn finish_in_place<'a>(
        &mut self,
        key: &Key<'a>,
        (at, meta): (Address, Meta),
        source_version: Option<Version>,
        partial: impl FnOnce(Version) -> Option<Change<'a>>,
        now_ms: u64,
    ) -> Version {
        let before = self.dataset.segments.record(at).version();
        let version = self.versions.advance(key.slot, source_version);
        self.mark_used(at);
        self.dataset.segments.record_mut(at).set_version(version);
        let change = if let Some(change) = partial(before) {
            change
        } else {
            let record = self.dataset.segments.record(at);
            let value = match record.large_number().map(|number| self.dataset.large.get(number)) {
                Some(LongValue::String(value)) => ValueRef::Large(value),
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
