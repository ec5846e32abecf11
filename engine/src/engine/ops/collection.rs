//! Edits of collections: lists, sets, hashes, sorted sets and streams.
//!
//! A small collection is stored inline and rewritten as a whole. A large one is stored out of line,
//! and only the pages that change are touched.

use std::sync::Arc;

use velodrome_collections::{Collection, Edits, Kind, Rows, edit_flat};

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Cause, Change, Effect, Effects};
use crate::engine::Engine;
use crate::engine::ops::set::{ExpiryUpdate, Write};
use crate::error::EngineError;
use crate::item::ValueRef;
use crate::key::Key;
use crate::limits::COLLECTION_LEN_BYTES_MAX;
use crate::memory::{Address, Meta};
use crate::version::Version;

/// Edits of one collection, local or replicated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edit<'a> {
    pub(crate) kind: Kind,
    pub(crate) bytes: &'a [u8],
    /// Whether it may need more memory.
    pub(crate) adds: bool,
    /// The version that the originating engine assigned, if it is replayed.
    pub(crate) source_version: Option<Version>,
}

impl<E: Effects> Engine<E> {
    /// The secret seed with which collections hash members and fields. It is the same on all nodes
    /// of a cluster.
    pub fn collection_seed(&self) -> u64 {
        self.dataset.hasher().secret()
    }

    /// Edits the collection at `key`, which must be of that kind or absent. A new collection gets
    /// `expiry`; an existing one keeps its TTL. A collection that ends up empty is removed.
    ///
    /// Returns its number of rows afterwards if it was stored out of line, where that is known.
    ///
    /// # Errors
    /// Those of `set`. Nothing has changed then.
    pub fn edit(
        &mut self,
        key: &Key<'_>,
        edits: &Edits,
        expiry: ExpiryUpdate,
        now_ms: u64,
    ) -> Result<Option<u64>, EngineError> {
        self.check(key.bytes.len(), 0)?;
        let found = self.find_live(key, now_ms);
        let kind = edits.kind();
        let bytes = edits.as_bytes();
        let adds = edits.adds();
        let new = match expiry {
            ExpiryUpdate::At(expires_at_ms) => {
                Meta { expires_at_ms: Some(expires_at_ms), ..Meta::default() }
            }
            ExpiryUpdate::Keep | ExpiryUpdate::Never => Meta::default(),
        };
        self.edit_found(key, found, new, &Edit { kind, bytes, adds, source_version: None }, now_ms)
    }

    /// Writes a whole collection in its flat form.
    ///
    /// # Errors
    /// Those of `set`.
    pub fn set_collection(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        flat: &[u8],
        expiry: ExpiryUpdate,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let write = Write { expiry, tag: kind.tag(), ..Write::plain(flat) };
        self.set_long(key, write, now_ms).map(|_| ())
    }

    /// Edits the collection whose record is at `found`. A new collection gets the metadata `new`.
    pub(crate) fn edit_found(
        &mut self,
        key: &Key<'_>,
        found: Option<Address>,
        new: Meta,
        edit: &Edit<'_>,
        now_ms: u64,
    ) -> Result<Option<u64>, EngineError> {
        if let Some(at) = found
            && let ValueRef::Collection(collection) = self.dataset.item(at).value
        {
            let len = collection.flat_len() + edit.bytes.len();
            let max = COLLECTION_LEN_BYTES_MAX;
            if edit.adds && len > max {
                return Err(EngineError::CollectionTooLong { len, max });
            }
            self.mark_used(at);
            return self.edit_out_of_line(key, at, edit, now_ms).map(Some);
        }
        let mut flat = core::mem::take(&mut self.scratch);
        flat.clear();
        found.into_iter().for_each(|at| self.dataset.item(at).value.append_to(&mut flat));
        let value = match edit_flat(edit.kind, self.collection_seed(), &mut flat, edit.bytes) {
            Some(collection) => Some(Source::Collection(Arc::new(collection))),
            None => Rows::of(edit.kind, &flat).next().map(|_| Source::Inline(&flat)),
        };
        let meta = found.map_or(new, |at| self.dataset.segments.record(at).meta());
        let meta = Meta { tag: edit.kind.tag(), ..meta };
        let stored = match (value.map(|value| NewItem { key, found, value, meta }), found) {
            (Some(item), _) if edit.adds => {
                self.write_item(item, edit.source_version, now_ms).map(drop)
            }
            (Some(item), _) => self.write_shrunk(item, edit.source_version, now_ms),
            (None, Some(at)) => {
                self.remove(key.hash(), at, Cause::Deleted, edit.source_version);
                self.enforce_limit(now_ms);
                Ok(())
            }
            (None, None) => Ok(()),
        };
        self.scratch = flat;
        stored.map(|()| None)
    }

    /// Writes an item that has shrunk. The old record is about to be freed, so the new one may use
    /// the reserve. This lets clients remove elements while memory is full.
    fn write_shrunk(
        &mut self,
        mut item: NewItem<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        self.dataset.find(item.key).into_iter().for_each(|at| self.mark_used(at));
        self.reserve_with_overdraft(item.shape(false).len(), now_ms)?;
        // Reserving memory may have moved or evicted the record.
        item.found = self.dataset.find(item.key);
        self.write::<false>(&item, b"", source_version, now_ms);
        self.enforce_limit(now_ms);
        Ok(())
    }

    /// Applies an edit in place to the large collection at `at`, and emits the effect. Deletes the
    /// key if the collection becomes empty. Returns its number of rows.
    fn edit_out_of_line(
        &mut self,
        key: &Key<'_>,
        at: Address,
        edit: &Edit<'_>,
        now_ms: u64,
    ) -> Result<u64, EngineError> {
        let growth = Collection::growth_max(edit.bytes.len());
        if edit.adds {
            self.check_kept(key.physical_db, edit.bytes.len() as u64, edit.source_version)?;
            self.reserve_out_of_line(at, growth, now_ms)?;
        }
        // Reserving memory may have moved or evicted the record.
        let found = self.dataset.find(key);
        let number = found.and_then(|at| self.dataset.segments.record(at).large_number());
        let Some((at, number)) = found.zip(number) else {
            return Err(self.budget.out_of_memory(growth));
        };
        let before_ms = self.dataset.next_field_ms(at);
        let memory_before = self.dataset.large.get(number).memory();
        let len =
            self.dataset.large.edit(number, edit.bytes, now_ms).expect("it is a collection").len();
        self.expiry.reschedule_field_expiry(key.hash(), before_ms, self.dataset.next_field_ms(at));
        if len == 0 {
            self.remove(key.hash(), at, Cause::Deleted, edit.source_version);
            self.enforce_limit(now_ms);
            return Ok(0);
        }
        let before = self.dataset.segments.record(at).version();
        let shape = self.dataset.segments.record(at).shape();
        let version = self.versions.advance(key.slot, edit.source_version);
        self.dataset.segments.record_mut(at).set_version(version);
        let memory = self.dataset.large.get(number).memory();
        if memory != memory_before {
            self.sampling.on_write(key.hash(), shape.len() + memory as usize);
        }
        let tag = edit.kind.tag();
        let edits = edit.bytes;
        let change = Change::Edited { key: key.bytes, before, tag, edits };
        self.effects.emit(&Effect { slot: key.slot, db: key.db, version, change });
        self.enforce_limit(now_ms);
        Ok(len)
    }
}
