//! Renaming a key.

use std::sync::Arc;

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::Key;
use crate::memory::LongValue;
use crate::tag::may_compress;
use crate::version::Version;

impl<E: Effects> Engine<E> {
    /// Moves the item of `from` to the key `to`, which may be in another database and whose old
    /// item is replaced. Returns whether `from` existed.
    ///
    /// # Errors
    /// `KeyTooLong`, `OutOfMemory`, `KeptDatabasesFull`. Both keys then have their old items, unless
    /// these were evicted.
    ///
    /// # Panics
    /// If the keys are the same.
    pub fn rename(
        &mut self,
        from: &Key<'_>,
        to: &Key<'_>,
        now_ms: u64,
    ) -> Result<bool, EngineError> {
        assert!((from.db, from.bytes) != (to.db, to.bytes), "source and destination must differ");
        self.check(to.bytes.len(), 0)?;
        self.find_live(to, now_ms);
        let Some(at) = self.find_live(from, now_ms) else { return Ok(false) };
        if !self.policy.kept_physical_dbs().contains(from.physical_db) {
            self.check_kept(to.physical_db, self.dataset.bytes_at(at), None)?;
        }
        self.move_item(from, to, None, now_ms)
    }

    /// Renames a key without checking limits, even if the items have expired.
    pub(crate) fn move_item(
        &mut self,
        from: &Key<'_>,
        to: &Key<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<bool, EngineError> {
        let Some(at) = self.dataset.find(from) else { return Ok(false) };
        // Mark the item as used, so that its own reservation does not evict it.
        self.mark_used(at);
        let record = self.dataset.segments.record(at);
        let is_compressed = record.shape().is_compressed();
        let meta = record.meta();
        let is_loaded =
            record.scheduled_expiry().is_some_and(|scheduled_expiry| scheduled_expiry.is_loaded());
        let raw = if is_compressed {
            self.dataset.item(at).value.as_bytes().into_owned()
        } else {
            Vec::new()
        };
        let bytes;
        let value = match record.large_number() {
            Some(number) => match self.dataset.large.get(number) {
                LongValue::String(value) => Source::Large(Arc::clone(value)),
                LongValue::Collection(collection) => Source::Collection(Arc::clone(collection)),
            },
            None => {
                bytes = record.value().to_vec();
                Source::Inline(&bytes)
            }
        };
        let mut item = NewItem { key: to, found: None, value, meta };
        // A large value needs no more memory under another key. The old record is about to die, so
        // the new one may use the reserve. This lets RENAME succeed while memory is full.
        self.reserve_for_expiry(item.shape(is_compressed).len(), now_ms)?;
        // Reserving memory may have moved or evicted the records.
        let Some(at) = self.dataset.find(from) else { return Ok(false) };
        item.found = self.dataset.find(to);
        if let Some(number) = self.dataset.segments.record(at).large_number() {
            drop(self.dataset.large.take(number));
            // A replay may evict the source, unless that is kept.
            let kept = self.policy.kept_physical_dbs();
            if from.slot == to.slot
                && (kept.contains(from.physical_db) || !kept.contains(to.physical_db))
            {
                self.effects.set_origin(Some((from, self.dataset.segments.record(at).version())));
            }
        }
        let version = match is_compressed {
            true => self.write::<true>(&item, &raw, source_version, now_ms),
            false => self.write::<false>(&item, b"", source_version, now_ms),
        };
        self.effects.set_origin(None);
        if is_loaded && let Some(at) = self.dataset.find(to) {
            self.dataset.segments.record_mut(at).set_loaded();
        }
        self.remove(from.hash(), at, Cause::Deleted, source_version);
        self.enforce_limit(now_ms);
        if !is_compressed && may_compress(meta.tag) {
            self.compression.queue_compression(
                to.hash(),
                item.value.bytes().len(),
                version,
                &mut self.counters,
            );
        }
        Ok(true)
    }
}
