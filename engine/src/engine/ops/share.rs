//! Copying an item without copying its out-of-line value.

use std::sync::Arc;

use velodrome_collections::Kind;

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::item::{Item, ValueRef};
use crate::key::Key;
use crate::memory::{Address, LongValue, Meta};
use crate::version::Version;

impl<E: Effects> Engine<E> {
    /// Stores `item` at `key` with a new version. A value that is stored out of line is shared
    /// until one side changes it, so this is O(1).
    ///
    /// # Errors
    /// Those of `set`.
    pub fn share(
        &mut self,
        key: &Key<'_>,
        item: &Item<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        self.check_item(key.bytes.len(), item.value.len(), item.tag)?;
        let found = self.find_live(key, now_ms);
        if item.expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms.get() <= now_ms) {
            if let Some(at) = found {
                self.remove(key.hash(), at, Cause::Deleted, None);
                self.enforce_limit(now_ms);
            }
            return Ok(());
        }
        self.write_shared(key, found, item, None, now_ms)
    }

    /// Stores `item` in place of the key's record `found`, and shares a value that is out of line.
    pub(crate) fn write_shared(
        &mut self,
        key: &Key<'_>,
        found: Option<Address>,
        item: &Item<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let Item { expires_at_ms, client_flags, tag, .. } = *item;
        let bytes;
        let value = match item.value {
            ValueRef::Collection(collection) => Source::shared(collection),
            ValueRef::Large(string)
                if string.len() > self.inline_len_max() && !Kind::is_collection_tag(tag) =>
            {
                Source::Large(Arc::clone(string))
            }
            value => {
                bytes = value.as_bytes();
                self.source_of(tag, &bytes)?
            }
        };
        let meta = Meta { expires_at_ms, client_flags, tag };
        self.write_item(NewItem { key, found, value, meta }, source_version, now_ms).map(drop)
    }

    /// Drops a reference. If it is the last one, [`Engine::maintain`] frees the value in steps.
    pub fn release(&mut self, value: LongValue) {
        match value {
            LongValue::String(string) => self.dataset.large.release_large(string),
            LongValue::Collection(it) if Arc::strong_count(&it) == 1 => {
                self.dataset.large.discard(it)
            }
            LongValue::Collection(_) => {}
        }
    }
}
