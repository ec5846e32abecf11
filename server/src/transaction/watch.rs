//! WATCH: which clients watch which keys.
//!
//! The table is a consumer of effects, so it sees every change, whether by a command, expiry,
//! eviction or a flush. An item can expire before its removal causes an effect, so each watched key
//! is stored with its deadline. For a client that found no key, a later removal is no change: it
//! only removes the expired item. A watcher whose key has changed, or could not be watched, stays
//! dirty until it is forgotten.

use std::num::NonZeroU64;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use velodrome_engine::DATABASES_MAX;
use velodrome_ids::{ShardRange, Slot};

use crate::mail::remote::address_of_client;

/// The id of a client, unique within the node.
pub(crate) type Watcher = u64;

/// Approximate memory of a watched key, without its bytes.
const KEY_BYTES: usize = 256;

/// The watched keys of one shard.
#[derive(Debug, Default)]
pub(crate) struct WatchTable {
    slots: [HashMap<Slot, Watched>; DATABASES_MAX],
    watchers: HashMap<Watcher, Watching>,
    /// Clients of other nodes whose keys were dropped with their link. They count as dirty, because
    /// their node may be alive.
    interrupted: HashSet<Watcher>,
    bytes: usize,
    /// What is written now does not matter to watchers.
    pub(crate) sleeps: bool,
}

/// The watched keys of a slot and their watchers. Grouped by slot, so that a flush looks at each
/// key once.
type Watched = HashMap<Arc<[u8]>, Vec<By>>;

#[derive(Clone, Copy, Debug)]
struct By {
    watcher: Watcher,
    /// Whether the key existed when the watch began.
    found: bool,
}

#[derive(Debug, Default)]
struct Watching {
    dirty: bool,
    /// The earliest deadline of the keys, as of the beginning of their watch.
    deadline_ms: Option<NonZeroU64>,
    keys: Vec<(u8, Slot, Arc<[u8]>)>,
    bytes: usize,
}

impl WatchTable {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// The number of watched keys.
    pub(crate) fn key_count(&self) -> usize {
        self.slots.iter().flat_map(HashMap::values).map(Watched::len).sum()
    }

    /// Approximate memory of the table.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Starts to watch a key; does nothing if the client watches it already. `found` is the key's
    /// deadline, if the key exists and has one. Returns false if there is no room: all watchers
    /// together may use `bytes_max`, and each no more than what is left, so that no single one can
    /// use it all.
    pub(crate) fn watch(
        &mut self,
        watcher: Watcher,
        (db, slot, key): (u8, Slot, &[u8]),
        found: Option<Option<NonZeroU64>>,
        bytes_max: usize,
    ) -> bool {
        let slots = &mut self.slots[usize::from(db)];
        let watched = slots.get(&slot).and_then(|watched| watched.get(key));
        if watched.is_some_and(|by| by.iter().any(|by| by.watcher == watcher)) {
            return true;
        }
        let watching = self.watchers.entry(watcher).or_default();
        let bytes = KEY_BYTES + key.len();
        if watching.bytes + bytes > bytes_max.saturating_sub(self.bytes) {
            watching.dirty = true;
            return false;
        }
        let key: Arc<[u8]> = key.into();
        let by = slots.entry(slot).or_default().entry(key.clone()).or_default();
        by.push(By { watcher, found: found.is_some() });
        watching.keys.push((db, slot, key));
        watching.deadline_ms = watching.deadline_ms.into_iter().chain(found.flatten()).min();
        watching.bytes += bytes;
        self.bytes += bytes;
        true
    }

    /// Whether none of the watcher's keys has changed or expired. True if it watches nothing.
    pub(crate) fn clean(&self, watcher: Watcher, now_ms: u64) -> bool {
        let is_unchanged = |watching: &Watching| {
            let expired = watching.deadline_ms.is_some_and(|at_ms| at_ms.get() <= now_ms);
            !watching.dirty && !expired
        };
        !self.interrupted.contains(&watcher) && self.watchers.get(&watcher).is_none_or(is_unchanged)
    }

    /// Removes a client after EXEC, DISCARD, UNWATCH or a disconnect.
    pub(crate) fn forget(&mut self, watcher: Watcher) {
        if !self.interrupted.is_empty() {
            self.interrupted.remove(&watcher);
        }
        let Some(watching) = self.watchers.remove(&watcher) else { return };
        self.bytes -= watching.bytes;
        for (db, slot, key) in watching.keys {
            let slots = &mut self.slots[usize::from(db)];
            let Some(watched) = slots.get_mut(&slot) else { continue };
            let Some(by) = watched.get_mut(&key) else { continue };
            by.retain(|by| by.watcher != watcher);
            if by.is_empty() {
                watched.remove(&key);
            }
            if watched.is_empty() {
                slots.remove(&slot);
            }
        }
    }

    /// Drops the keys that the clients of these unreachable shards watch, and fails their next `EXEC`.
    pub(crate) fn interrupt(&mut self, shards: ShardRange) {
        let watchers = self.watchers.keys().copied().filter(|it| is_client_of(*it, shards));
        for watcher in watchers.collect::<Vec<_>>() {
            self.forget(watcher);
            self.interrupted.insert(watcher);
        }
    }

    /// Removes the clients of shards that will never return.
    pub(crate) fn forget_shards(&mut self, shards: ShardRange) {
        self.interrupt(shards);
        self.interrupted.retain(|it| !is_client_of(*it, shards));
    }

    /// The watched keys of a database, with their slots.
    pub(crate) fn watched(&self, db: u8) -> Vec<(Slot, Arc<[u8]>)> {
        let slots = self.slots[usize::from(db)].iter();
        slots.flat_map(|(slot, keys)| keys.keys().map(|key| (*slot, key.clone()))).collect()
    }

    /// A key has a new value or deadline.
    pub(crate) fn changed(&mut self, db: u8, slot: Slot, key: &[u8]) {
        let watched = self.slots[usize::from(db)].get(&slot);
        if let Some(by) = watched.and_then(|watched| watched.get(key)) {
            mark(&mut self.watchers, by.iter());
        }
    }

    /// A key was removed.
    pub(crate) fn removed(&mut self, db: u8, slot: Slot, key: &[u8]) {
        let watched = self.slots[usize::from(db)].get(&slot);
        if let Some(by) = watched.and_then(|watched| watched.get(key)) {
            mark(&mut self.watchers, by.iter().filter(|by| by.found));
        }
    }

    /// All keys of a slot were removed.
    pub(crate) fn flushed(&mut self, db: u8, slot: Slot) {
        for by in self.slots[usize::from(db)].get(&slot).into_iter().flat_map(HashMap::values) {
            mark(&mut self.watchers, by.iter().filter(|by| by.found));
        }
    }
}

fn is_client_of(watcher: Watcher, shards: ShardRange) -> bool {
    address_of_client(watcher).is_some_and(|address| shards.contains(address))
}

fn mark<'a>(watchers: &mut HashMap<Watcher, Watching>, dirty: impl Iterator<Item = &'a By>) {
    for by in dirty {
        if let Some(watching) = watchers.get_mut(&by.watcher) {
            watching.dirty = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_makes_every_watcher_dirty_until_forgotten() {
        let mut table = WatchTable::default();
        assert!(table.watch(1, (0, Slot::new(7), b"k"), Some(None), usize::MAX));
        assert!(table.watch(2, (0, Slot::new(7), b"k"), Some(None), usize::MAX));
        assert!(table.watch(2, (1, Slot::new(7), b"k"), Some(None), usize::MAX));
        table.changed(1, Slot::new(7), b"k");
        assert!(table.clean(1, 0) && !table.clean(2, 0));
        table.flushed(0, Slot::new(8));
        assert!(table.clean(1, 0));
        table.flushed(0, Slot::new(7));
        assert!(!table.clean(1, 0));
        table.forget(1);
        table.forget(2);
        assert!(table.is_empty() && table.clean(1, 0));
        assert!(table.slots.iter().all(HashMap::is_empty));
    }

    #[test]
    fn a_key_that_was_not_there_changes_when_it_is_written_only() {
        let mut table = WatchTable::default();
        assert!(table.watch(1, (0, Slot::new(7), b"k"), None, usize::MAX));
        assert!(table.watch(2, (0, Slot::new(7), b"k"), Some(None), usize::MAX));
        table.removed(0, Slot::new(7), b"k");
        assert!(table.clean(1, 0) && !table.clean(2, 0));
        table.flushed(0, Slot::new(7));
        assert!(table.clean(1, 0));
        table.changed(0, Slot::new(7), b"k");
        assert!(!table.clean(1, 0));
    }

    #[test]
    fn one_watcher_never_takes_all_the_room() {
        let mut table = WatchTable::default();
        let bytes_max = 100 * (KEY_BYTES + 2);
        let mut watch = |watcher| {
            (0..200u8)
                .filter(|n| table.watch(watcher, (0, Slot::new(7), &[*n, 0]), None, bytes_max))
                .count()
        };
        assert_eq!([watch(1), watch(2), watch(3)], [50, 25, 13]);
        assert!(!table.clean(1, 0) && !table.clean(3, 0));
        (1..4).for_each(|watcher| table.forget(watcher));
        assert!(table.is_empty() && table.memory_bytes() == 0);
    }

    #[test]
    fn the_first_deadline_ends_a_watch() {
        let mut table = WatchTable::default();
        assert!(table.watch(1, (0, Slot::new(7), b"k"), Some(NonZeroU64::new(90)), usize::MAX));
        assert!(table.watch(1, (0, Slot::new(7), b"l"), Some(NonZeroU64::new(50)), usize::MAX));
        assert!(table.watch(1, (0, Slot::new(7), b"m"), None, usize::MAX));
        assert!(table.clean(1, 49) && !table.clean(1, 50));
    }
}
