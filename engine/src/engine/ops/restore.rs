//! Saving an item and restoring it exactly, to roll back a transaction.

use core::ops::Range;
use std::sync::Arc;

use velodrome_collections::Collection;

use crate::compression::decompression::Compressed;
use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::item::{Item, ValueRef};
use crate::key::Key;
use crate::memory::{LongValue, Meta};
use crate::version::Version;

/// An item as it was when [`Engine::save_item`] was called. It owns nothing, so any number of them
/// are dropped in constant time.
#[derive(Debug)]
pub struct SavedItem {
    value: SavedValue,
    is_compressed: bool,
    version: Version,
    meta: Meta,
}

/// A place in [`SavedValues`].
#[derive(Debug)]
enum SavedValue {
    Inline(Range<usize>),
    Shared(usize),
}

/// The values of saved items.
#[derive(Debug, Default)]
pub struct SavedValues {
    inline: Vec<u8>,
    shared: Vec<LongValue>,
}

impl SavedValues {
    /// Makes room for short values of this total length.
    pub fn reserve(&mut self, len: usize) {
        self.inline.reserve(len);
    }

    /// Drops all values, and keeps up to `kept_bytes_max` of the memory for short ones.
    pub fn clear(&mut self, kept_bytes_max: usize) {
        self.inline.clear();
        self.inline.shrink_to(kept_bytes_max);
        self.shared = Vec::new();
    }

    fn get(&self, saved: &SavedItem) -> ValueRef<'_> {
        match &saved.value {
            SavedValue::Inline(range) => ValueRef::Inline(&self.inline[range.clone()]),
            SavedValue::Shared(index) => self.shared[*index].as_value(),
        }
    }
}

impl SavedItem {
    fn with_value<'a>(&self, value: ValueRef<'a>) -> Item<'a> {
        let Meta { expires_at_ms, client_flags, tag } = self.meta;
        Item { value, version: self.version, expires_at_ms, client_flags, tag }
    }
}

impl<E: Effects> Engine<E> {
    /// Saves the key's item, expired or not. A value within its record is copied to `values`, a
    /// larger one is shared copy-on-write. Only a value with a dictionary is decompressed, because
    /// that may be gone by the time of a rollback.
    pub fn save_item(&self, key: &Key<'_>, values: &mut SavedValues) -> Option<SavedItem> {
        let at = self.dataset.find(key)?;
        let record = self.dataset.segments.record(at);
        let has_dictionary = record.dictionary().is_some();
        let value = match record.large_number().map(|number| self.dataset.large.get(number)) {
            None => {
                let start = values.inline.len();
                match has_dictionary {
                    true => self.dataset.item(at).value.append_to(&mut values.inline),
                    false => values.inline.extend_from_slice(record.value()),
                }
                SavedValue::Inline(start..values.inline.len())
            }
            Some(large) => {
                values.shared.push(match large {
                    LongValue::String(_) => large.clone(),
                    // A root of its own: a collection whose handle is shared is not freed lazily.
                    LongValue::Collection(it) => {
                        LongValue::Collection(Arc::new(Collection::clone(it)))
                    }
                });
                SavedValue::Shared(values.shared.len() - 1)
            }
        };
        let is_compressed = record.shape().is_compressed() && !has_dictionary;
        Some(SavedItem { value, is_compressed, version: record.version(), meta: record.meta() })
    }

    /// Reads a saved item. `values` are those that it was saved with.
    pub fn saved_item<'a>(&'a self, saved: &SavedItem, values: &'a SavedValues) -> Item<'a> {
        let decompression = self.dataset.decompression();
        let compressed = |bytes| ValueRef::Compressed(Compressed { bytes, decompression });
        saved.with_value(match values.get(saved) {
            ValueRef::Inline(bytes) if saved.is_compressed => compressed(bytes),
            ValueRef::Large(value) if saved.is_compressed => compressed(value),
            value => value,
        })
    }

    /// Drops the shared values. Large collections are freed in steps, by [`Engine::maintain`].
    pub fn discard_saved(&mut self, values: &mut SavedValues) {
        for value in values.shared.drain(..) {
            if let LongValue::Collection(collection) = value {
                self.dataset.large.discard(collection);
            }
        }
    }

    /// [`Engine::restore`] for a saved item. `values` are those that it was saved with.
    ///
    /// # Errors
    /// `OutOfMemory` if the address space is exhausted.
    pub fn restore_saved(
        &mut self,
        key: &Key<'_>,
        saved: &SavedItem,
        values: &SavedValues,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let raw;
        let value = if saved.is_compressed {
            raw = self.saved_item(saved, values).value.as_bytes().into_owned();
            ValueRef::Inline(&raw)
        } else {
            values.get(saved)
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
        self.without_limits(|engine| match (item, engine.dataset.find(key)) {
            (None, None) => Ok(()),
            (None, Some(at)) => {
                engine.remove(key.hash(), at, Cause::Deleted, None);
                Ok(())
            }
            // Only the tag can change without a new version.
            (Some(item), Some(at))
                if engine.dataset.segments.record(at).version() == item.version =>
            {
                engine.retag(key, item.tag, now_ms)
            }
            (Some(item), found) => {
                engine.write_shared(key, found, item, Some(item.version), now_ms)
            }
        })
    }
}
