//! Replay of effects, and export and import of slots for resynchronisation.
//!
//! An imported or replayed change keeps its version, and an older version never replaces a newer
//! one. Only resynchronising a range replaces items unconditionally.
//!
//! An export stops and continues at a *position* (`dataset/positions.rs`).

use core::ops::Range;

use velodrome_collections::Kind;
use velodrome_ids::{Slot, SlotRange};

use crate::compression::settings::DictionaryMode;
use crate::databases::DatabaseMap;
use crate::dataset::positions::{FRAGMENTS, TreeRange, collect, position, split_range};
use crate::effect::{Cause, Change, Effect, Effects};
use crate::engine::Engine;
use crate::engine::ops::collection::Edit;
use crate::error::EngineError;
use crate::item::Item;
use crate::key::{Key, KeyHash};
use crate::limits::{DATABASES_MAX, SCAN_ITEMS_MAX};
use crate::memory::Meta;
use crate::tag::is_string_tag;

impl<E: Effects> Engine<E> {
    /// Visits the items of `slots`, in all databases, starting at position `from`; 0 is the start.
    /// Stops after about `bytes_max` bytes of keys and values, or after `SCAN_ITEMS_MAX` items.
    /// Returns the position at which to continue.
    ///
    /// Items that have expired by `now_ms` are left out. A copy to which later effects are applied
    /// needs them too, and passes 0: a transaction or a primary with an earlier clock may still
    /// extend their TTL.
    pub fn export_range(
        &self,
        slots: SlotRange,
        from: u64,
        bytes_max: usize,
        now_ms: u64,
        visit: &mut dyn FnMut(&Key<'_>, &Item<'_>),
    ) -> Option<u64> {
        self.export(&self.dataset.hasher().databases, slots, from, bytes_max, now_ms, visit)
    }

    /// Like [`Engine::export_range`], but as if no databases had ever been swapped: a key's `db` is
    /// its physical database. A swap between two calls therefore neither skips nor repeats an item. Expired
    /// items are included.
    pub fn export_physical_dbs(
        &self,
        slots: SlotRange,
        from: u64,
        bytes_max: usize,
        visit: &mut dyn FnMut(&Key<'_>, &Item<'_>),
    ) -> Option<u64> {
        self.export(&DatabaseMap::default(), slots, from, bytes_max, 0, visit)
    }

    fn export(
        &self,
        databases: &DatabaseMap,
        slots: SlotRange,
        from: u64,
        bytes_max: usize,
        now_ms: u64,
        visit: &mut dyn FnMut(&Key<'_>, &Item<'_>),
    ) -> Option<u64> {
        let mut bytes = 0;
        let mut items = 0;
        let mut entries = Vec::new();
        for TreeRange { slot, db, fragments } in split_range(slots, from, None) {
            let physical_db = databases.physical_db(db);
            let Some(tree) = self.dataset.index.tree(physical_db, slot) else { continue };
            if items >= SCAN_ITEMS_MAX {
                return Some(position(slot, db, fragments.start));
            }
            let next = collect(tree, fragments.start, SCAN_ITEMS_MAX - items, &mut entries);
            items += entries.len();
            self.dataset.prefetch_records(&entries);
            let mut last = None;
            for entry in entries.drain(..) {
                // Several items may share a position, and must stay together.
                if bytes >= bytes_max && last != Some(entry.fragment()) {
                    return Some(position(slot, db, entry.fragment()));
                }
                last = Some(entry.fragment());
                let record = self.dataset.segments.record(entry.address());
                if !record.is_expired(now_ms) {
                    let item = self.dataset.item(entry.address());
                    bytes += record.key().len() + item.value.len();
                    visit(&Key { physical_db, ..self.hasher().key(db, slot, record.key()) }, &item);
                }
            }
            if let Some(next) = next {
                return Some(position(slot, db, next));
            }
        }
        None
    }

    /// Replaces the contents of `slots` at the positions `from..until` with `items`, keeping their
    /// versions. They are what another engine exported from that range, as `Change::Written`. Local
    /// items are removed even if they are newer. Without `until`, the range extends to the end of
    /// the slots.
    ///
    /// # Errors
    /// Those of `set`. The range is then incomplete.
    pub fn replace_range<'a>(
        &mut self,
        slots: SlotRange,
        from: u64,
        until: Option<u64>,
        items: impl Iterator<Item = Effect<'a>>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        for TreeRange { slot, db, fragments } in split_range(slots, from, until) {
            if fragments == (0..FRAGMENTS) {
                self.clear_slot(db, slot);
            } else {
                self.clear_fragments(db, slot, fragments, now_ms);
            }
        }
        for item in items {
            self.apply(&item, now_ms)?;
        }
        Ok(())
    }

    /// Deletes the items of a slot whose key hashes (fragments) are in this range.
    fn clear_fragments(&mut self, db: u8, slot: Slot, fragments: Range<u32>, now_ms: u64) {
        let physical_db = self.dataset.hasher().physical_db(db);
        let mut entries = Vec::new();
        let mut from = Some(fragments.start);
        while let Some(start) = from.filter(|from| *from < fragments.end) {
            let Some(tree) = self.dataset.index.tree(physical_db, slot) else { break };
            from = collect(tree, start, SCAN_ITEMS_MAX, &mut entries);
            entries.retain(|entry| entry.fragment() < fragments.end);
            for entry in entries.drain(..) {
                let hash = KeyHash { slot, physical_db, fragment: entry.fragment() };
                self.remove(hash, entry.address(), Cause::Deleted, None);
            }
            self.enforce_limit(now_ms);
        }
    }

    /// Stores an item that another engine exported, with its version. Returns whether it was newer
    /// than the local one.
    ///
    /// # Errors
    /// Those of `set`.
    pub fn import(
        &mut self,
        key: &Key<'_>,
        item: &Item<'_>,
        now_ms: u64,
    ) -> Result<bool, EngineError> {
        self.check_item(key.bytes.len(), item.value.len(), item.tag)?;
        let found = self.dataset.find(key);
        if found.is_some_and(|at| self.dataset.segments.record(at).version() >= item.version) {
            return Ok(false);
        }
        self.write_shared(key, found, item, Some(item.version), now_ms).map(|()| true)
    }

    /// Removes all keys of a slot at once; `maintain` frees their memory. The slot's version is not
    /// reset.
    pub fn drop_slot(&mut self, slot: Slot) {
        (0..DATABASES_MAX as u8).for_each(|db| self.clear_slot(db, slot));
    }

    fn clear_slot(&mut self, db: u8, slot: Slot) {
        if self.dataset.directory(db).is_some_and(|directory| directory.slot_len(slot) > 0) {
            self.flush_slot(db, slot, None);
        }
    }

    /// Replays another engine's effect.
    ///
    /// # Errors
    /// Those of `set`.
    pub fn apply(&mut self, effect: &Effect<'_>, now_ms: u64) -> Result<(), EngineError> {
        if self.compression.dictionary_mode() == DictionaryMode::NearLimit {
            self.compress_ahead(effect.added_len(), now_ms);
        }
        let db = effect.db;
        let slot = effect.slot;
        let version = effect.version;
        let hash_key = |bytes| self.dataset.key_of_effect(db, slot, bytes);
        match effect.change {
            Change::Written { key, value, expires_at_ms, client_flags, tag } => {
                let key = hash_key(key);
                let item = Item { value, version, expires_at_ms, client_flags, tag };
                self.import(&key, &item, now_ms)?;
            }
            Change::Edited { key, before, tag, edits } => {
                let key = hash_key(key);
                let found = self.dataset.find(&key);
                if let Some(at) =
                    found.filter(|at| self.dataset.segments.record(*at).version() == before)
                    && let Some(kind) = Kind::of(tag)
                {
                    let edit =
                        Edit { kind, bytes: edits, adds: true, source_version: Some(version) };
                    self.edit_found(&key, Some(at), Meta::default(), &edit, now_ms)?;
                }
            }
            Change::Patched { key, before, patch } => {
                let key = hash_key(key);
                if let Some(at) = self.dataset.find(&key)
                    && self.dataset.segments.record(at).version() == before
                    && is_string_tag(self.dataset.segments.record(at).meta().tag)
                    && is_string_tag(patch.tag)
                {
                    self.overwrite(&key, Some(at), &patch, Some(version), now_ms)?;
                }
            }
            Change::Spliced { key, before, tag, splices } => {
                let key = hash_key(key);
                self.replay_splices(&key, (before, version), (tag, splices), now_ms)?;
            }
            Change::Renamed { key, from_db, from, before } => {
                let to = hash_key(key);
                let from = self.dataset.key_of_effect(from_db, slot, from);
                let version_of = |key| {
                    self.dataset.find(key).map(|at| self.dataset.segments.record(at).version())
                };
                let is_due = version_of(&to) < Some(version) && (from.db, from.bytes) != (db, key);
                let has_source = version_of(&from) == Some(before);
                if is_due
                    && !(has_source && self.move_item(&from, &to, Some(version), now_ms)?)
                    && let Some(at) = self.dataset.find(&to)
                {
                    self.remove(to.hash(), at, Cause::Deleted, Some(version));
                }
            }
            Change::ExpirySet { key, expires_at_ms } => {
                let key = hash_key(key);
                if let Some(at) = self.dataset.find_older(&key, version) {
                    self.set_expiry_found(&key, at, expires_at_ms, Some(version), now_ms)?;
                }
            }
            Change::Removed { key, cause } => {
                let key = hash_key(key);
                if let Some(at) = self.dataset.find_older(&key, version) {
                    self.remove(key.hash(), at, cause, Some(version));
                    self.enforce_limit(now_ms);
                }
            }
            Change::Flushed => self.flush_slot(db, slot, Some(version)),
            Change::Swapped { with } => self.swap_dbs(db, with, Some(version)),
        }
        self.versions.advance(slot, Some(version));
        Ok(())
    }
}
