//! Saving an item and restoring it exactly, to roll back a transaction.

use core::ops::Range;
use std::sync::Arc;

use velodrome_collections::Collection;

use crate::change::{Cause, Effects, Version};
use crate::compression::Compressed;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::Key;
use crate::memory::{LargeValue, Meta, OutOfLine};
use crate::ops::{Item, ValueRef};

/// An item as it was when [`Engine::save_item`] was called.
#[derive(Debug)]
pub struct SavedItem {
    value: SavedValue,
    is_compressed: bool,
    version: Version,
    meta: Meta,
}

#[derive(Debug)]
enum SavedValue {
    /// A range of the caller's buffer.
    Inline(Range<usize>),
    Large(Arc<LargeValue>),
    Collection(Arc<Collection>),
}

impl<E: Effects> Engine<E> {
    /// Saves the key's item, expired or not. A value within its record is appended to `buffer`, a
    /// larger one is shared copy-on-write. Nothing is decompressed.
    pub fn save_item(&self, key: &Key<'_>, buffer: &mut Vec<u8>) -> Option<SavedItem> {
        let record = self.segments.record(self.find(key)?);
        let value = match record.large_number().map(|number| self.large.get(number)) {
            None => {
                let start = buffer.len();
                buffer.extend_from_slice(record.value());
                SavedValue::Inline(start..buffer.len())
            }
            Some(OutOfLine::Value(value)) => SavedValue::Large(Arc::clone(value)),
            // A root of its own: a collection whose handle is shared is not freed lazily.
            Some(OutOfLine::Collection(collection)) => {
                SavedValue::Collection(Arc::new(Collection::clone(collection)))
            }
        };
        let is_compressed = record.shape().is_compressed();
        Some(SavedItem { value, is_compressed, version: record.version(), meta: record.meta() })
    }

    /// Reads a saved item. `buffer` is the one that it was saved with.
    pub fn saved_item<'a>(&'a self, saved: &'a SavedItem, buffer: &'a [u8]) -> Item<'a> {
        let decompression = &self.compression.decompression;
        let compressed = |bytes| ValueRef::Compressed(Compressed { bytes, decompression });
        let value = match (&saved.value, saved.is_compressed) {
            (SavedValue::Inline(range), false) => ValueRef::Inline(&buffer[range.clone()]),
            (SavedValue::Inline(range), true) => compressed(&buffer[range.clone()]),
            (SavedValue::Large(value), false) => ValueRef::Large(value),
            (SavedValue::Large(value), true) => compressed(value),
            (SavedValue::Collection(collection), _) => ValueRef::Collection(collection),
        };
        saved.with_value(value)
    }

    /// Drops a saved item. A large collection is freed in steps, by [`Engine::maintain`].
    pub fn discard_saved(&mut self, saved: SavedItem) {
        if let SavedValue::Collection(collection) = saved.value {
            self.large.discard(collection);
        }
    }

    /// [`Engine::restore`] for a saved item. `buffer` is the one that it was saved with.
    ///
    /// # Errors
    /// `OutOfMemory` if the address space is exhausted.
    pub fn restore_saved(
        &mut self,
        key: &Key<'_>,
        saved: &SavedItem,
        buffer: &[u8],
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let raw;
        let value = match &saved.value {
            _ if saved.is_compressed => {
                raw = self.saved_item(saved, buffer).value.as_bytes().into_owned();
                ValueRef::Inline(&raw)
            }
            SavedValue::Inline(range) => ValueRef::Inline(&buffer[range.clone()]),
            SavedValue::Large(value) => ValueRef::Large(value),
            SavedValue::Collection(collection) => ValueRef::Collection(collection),
        };
        self.restore(key, Some(&saved.with_value(value)), now_ms)
    }

    /// Puts a key back into an earlier state: absent, or `item` with its version, even if it has
    /// expired. No limit applies. The slot's version does not go back.
    ///
    /// # Errors
    /// `OutOfMemory` if the address space is exhausted.
    pub fn restore(
        &mut self,
        key: &Key<'_>,
        item: Option<&Item<'_>>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        self.without_limits(|engine| match (item, engine.find(key)) {
            (None, None) => Ok(()),
            (None, Some(at)) => {
                engine.remove(key.hash(), at, Cause::Deleted, None);
                Ok(())
            }
            // Only the tag can change without a new version.
            (Some(item), Some(at)) if engine.segments.record(at).version() == item.version => {
                engine.retag(key, item.tag, now_ms)
            }
            (Some(item), found) => engine.store_item(key, found, item, now_ms),
        })
    }
}

impl SavedItem {
    fn with_value<'a>(&self, value: ValueRef<'a>) -> Item<'a> {
        let Meta { expires_at_ms, client_flags, tag } = self.meta;
        Item { value, version: self.version, expires_at_ms, client_flags, tag }
    }
}
