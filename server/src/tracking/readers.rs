//! Which clients have read which keys of a shard.
//!
//! The table consumes effects. A change removes the key and invalidates it for its readers. A
//! client that reads the key again is added again.

use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashMap, HashSet};
use indexmap::IndexMap;
use velodrome_engine::{Cause, Change, Effect};
use velodrome_ids::ShardId;

use crate::limits::READERS_SWEPT_PER_TICK;
use crate::tracking::{ChangeOrigin, Invalidation};

/// Approximate memory of a key with one reader, without the key's bytes.
const KEY_BYTES: usize = 160;

/// Identifies a client to the shard that owns a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Reader {
    /// The address of the client's shard.
    pub(crate) shard: ShardId,
    pub(crate) client: u64,
}

/// The size limits of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaderLimits {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

type Keys = IndexMap<Arc<[u8]>, Vec<Reader>, DefaultHashBuilder>;

#[derive(Debug, Default)]
pub(crate) struct Readers {
    /// The readers of each key, regardless of database.
    keys: Keys,
    /// The pairs of a key and a reader.
    reads: usize,
    bytes: usize,
    /// The index of the next key to evict from a full table.
    victim: usize,
    /// The BCAST prefixes of each shard's clients.
    prefixes: HashMap<ShardId, Vec<Arc<[u8]>>>,
    /// The shards whose clients have ever read something.
    shards: HashSet<ShardId>,
    /// The client running the current command, if it set NOLOOP.
    writer: Option<Reader>,
    /// Unsent invalidations, each with its destination shard.
    invalidations: Vec<(ShardId, Invalidation)>,
    /// Everything has changed.
    all_invalid: bool,
    /// Disconnected clients that are being removed from their keys. The first `sweep` keys have not
    /// been scanned yet.
    disconnected: HashSet<Reader>,
    sweep_cursor: usize,
    /// Clients that have disconnected since that scan began.
    newly_disconnected: HashSet<Reader>,
    /// Tables that are freed in steps.
    retired: Vec<Keys>,
}

impl Readers {
    /// Whether no key or prefix is tracked.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty()
    }

    /// Whether there are invalidations to send.
    #[inline]
    pub(crate) fn has_invalidations(&self) -> bool {
        self.all_invalid || !self.invalidations.is_empty()
    }

    /// Approximate memory usage of the CLIENT TRACKING table.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// How many keys are tracked for client-side caching.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// How many pairs of a key and a reader are tracked.
    pub(crate) fn read_count(&self) -> usize {
        self.reads
    }

    /// How many different BCAST prefixes there are. Every shard knows them all.
    pub(crate) fn prefix_count(&self) -> usize {
        self.prefixes.values().flatten().collect::<HashSet<_>>().len()
    }

    /// Sets the client running the current command, if it enabled CLIENT TRACKING with NOLOOP and
    /// so gets no invalidations for its own writes.
    pub(crate) fn set_writer(&mut self, writer: Option<Reader>) {
        self.writer = writer;
    }

    pub(crate) fn writer(&self) -> Option<Reader> {
        self.writer
    }

    /// Records that a CLIENT TRACKING client has read a key. If the tracking table is full, another
    /// key is evicted from it and invalidated.
    pub(crate) fn record_read(&mut self, key: &[u8], reader: Reader, max: ReaderLimits) {
        self.shards.insert(reader.shard);
        match self.keys.get_mut(key) {
            Some(readers) if readers.contains(&reader) => return,
            Some(readers) => {
                self.bytes += size_of::<Reader>();
                readers.push(reader);
            }
            None => {
                self.bytes += KEY_BYTES + key.len();
                self.keys.insert(key.into(), vec![reader]);
            }
        }
        self.reads += 1;
        self.shrink(max);
    }

    pub(crate) fn exceeds(&self, max: ReaderLimits) -> bool {
        self.keys.len() > max.keys || self.bytes > max.bytes
    }

    /// Evicts and invalidates a bounded number of the keys that exceed the limits.
    pub(crate) fn shrink(&mut self, max: ReaderLimits) {
        for _ in 0..READERS_SWEPT_PER_TICK {
            if !self.exceeds(max) {
                return;
            }
            self.victim = (self.victim + 1) % self.keys.len().max(1);
            let Some((key, _)) = self.keys.get_index(self.victim) else { return };
            self.invalidate(&key.clone(), None);
        }
    }

    /// Removes a changed key from the tracking table and queues its invalidation messages.
    pub(crate) fn changed(&mut self, effect: &Effect<'_>) {
        let Some(key) = effect.key() else { return self.all_changed() };
        let is_background =
            matches!(effect.change, Change::Removed { cause, .. } if cause != Cause::Deleted);
        let writer = self.writer.filter(|_| !is_background);
        self.invalidate(key, writer);
        let matches_key = |prefixes: &[Arc<[u8]>]| prefixes.iter().any(|it| key.starts_with(it));
        for (shard, _) in self.prefixes.iter().filter(|(_, prefixes)| matches_key(prefixes)) {
            let writer =
                writer.filter(|writer| writer.shard == *shard).map_or(0, |writer| writer.client);
            let by = ChangeOrigin::encode(writer, effect.db);
            self.invalidations.push((*shard, Invalidation::Prefixed { by, key: key.into() }));
        }
    }

    /// Like [`Readers::changed`], for a change to a replica. BCAST prefixes are left to the primary.
    pub(crate) fn replica_changed(&mut self, effect: &Effect<'_>) {
        let Some(key) = effect.key() else { return self.replica_dropped() };
        self.invalidate(key, None);
    }

    /// Invalidates what a replica may have served, missing keys included, because its keys are gone.
    pub(crate) fn replica_dropped(&mut self) {
        if !self.keys.is_empty() {
            self.all_changed();
        }
    }

    /// Removes a key from the table, and queues invalidations for its readers other than `writer`.
    fn invalidate(&mut self, key: &[u8], writer: Option<Reader>) {
        let Some((key, readers)) = self.keys.swap_remove_entry(key) else { return };
        self.reads -= readers.len();
        self.bytes -= KEY_BYTES + key.len() + (readers.len() - 1) * size_of::<Reader>();
        for Reader { shard, client } in readers.into_iter().filter(|it| writer != Some(*it)) {
            self.invalidations.push((shard, Invalidation::Read { client, key: key.clone() }));
        }
    }

    /// Invalidates everything: any key may have changed, or may change on another shard from now
    /// on.
    pub(crate) fn all_changed(&mut self) {
        self.all_invalid |= !self.is_idle();
        if !self.keys.is_empty() {
            self.retired.push(std::mem::take(&mut self.keys));
        }
        (self.bytes, self.reads) = (0, 0);
    }

    /// Takes the invalidations with their destination shards. Those that flush a cache come first.
    pub(crate) fn take_invalidations(&mut self) -> impl Iterator<Item = (ShardId, Invalidation)> {
        let flushed =
            if std::mem::take(&mut self.all_invalid) { self.tracking_shards() } else { Vec::new() };
        let flushes = flushed.into_iter().map(|shard| (shard, Invalidation::All));
        flushes.chain(std::mem::take(&mut self.invalidations))
    }

    /// The shards whose clients may have cached keys of this shard.
    pub(crate) fn tracking_shards(&self) -> Vec<ShardId> {
        let broadcast_shards = self.prefixes.keys().filter(|shard| !self.shards.contains(*shard));
        self.shards.iter().chain(broadcast_shards).copied().collect()
    }

    /// Replaces the BCAST prefixes of a shard's clients.
    pub(crate) fn set_prefixes(&mut self, shard: ShardId, prefixes: Vec<Arc<[u8]>>) {
        if prefixes.is_empty() {
            self.prefixes.remove(&shard);
        } else {
            self.prefixes.insert(shard, prefixes);
        }
    }

    /// Schedules the removal of a disconnected client from the tracking table.
    pub(crate) fn forget(&mut self, reader: Reader) {
        if self.shards.contains(&reader.shard) {
            self.newly_disconnected.insert(reader);
        }
    }

    /// Whether [`Readers::cleanup_step`] has work to do.
    pub(crate) fn needs_cleanup(&self) -> bool {
        !self.disconnected.is_empty()
            || !self.newly_disconnected.is_empty()
            || !self.retired.is_empty()
    }

    /// Removes disconnected clients from a few keys, and frees a part of the retired tables.
    pub(crate) fn cleanup_step(&mut self) {
        if self.disconnected.is_empty() {
            self.disconnected = std::mem::take(&mut self.newly_disconnected);
            self.sweep_cursor = self.keys.len();
        }
        // Backwards, because a removal moves the last key into the gap.
        self.sweep_cursor = self.sweep_cursor.min(self.keys.len());
        let end = self.sweep_cursor.saturating_sub(READERS_SWEPT_PER_TICK);
        while self.sweep_cursor > end {
            self.sweep_cursor -= 1;
            let Some((key, readers)) = self.keys.get_index_mut(self.sweep_cursor) else { break };
            let before = readers.len();
            readers.retain(|reader| !self.disconnected.contains(reader));
            let left = readers.len();
            self.reads -= before - left;
            self.bytes -= (before - left.max(1)) * size_of::<Reader>();
            if left == 0 {
                self.bytes -= KEY_BYTES + key.len();
                self.keys.swap_remove_index(self.sweep_cursor);
            }
        }
        if self.sweep_cursor == 0 {
            self.disconnected.clear();
        }
        if let Some(keys) = self.retired.last_mut() {
            keys.truncate(keys.len().saturating_sub(READERS_SWEPT_PER_TICK));
            if keys.is_empty() {
                self.retired.pop();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: ReaderLimits = ReaderLimits { keys: 100, bytes: usize::MAX };

    fn reader(client: u64) -> Reader {
        Reader { shard: ShardId::new(3), client }
    }

    fn invalidated(readers: &mut Readers) -> Vec<u64> {
        let stale = readers.take_invalidations().filter(|it| !matches!(it.1, Invalidation::All));
        let client = |stale| if let Invalidation::Read { client, .. } = stale { client } else { 0 };
        stale.map(|(_, stale)| client(stale)).collect()
    }

    #[test]
    fn full_table_invalidates_evicted_keys() {
        let mut readers = Readers::default();
        (0..150u8).for_each(|key| readers.record_read(&[key], reader(key.into()), MAX));
        assert_eq!((readers.len(), invalidated(&mut readers).len()), (100, 50));
        readers.record_read(b"large", reader(7), ReaderLimits { bytes: 10 * KEY_BYTES, ..MAX });
        assert!(readers.len() < 10 && readers.memory_bytes() <= 10 * KEY_BYTES);
        assert_eq!(invalidated(&mut readers).len() + readers.len(), 101);
    }

    #[test]
    fn disconnected_clients_are_swept_out() {
        let mut readers = Readers::default();
        for key in 0..90u8 {
            (0..2).for_each(|client| readers.record_read(&[key], reader(client), MAX));
        }
        readers.record_read(b"other", reader(1), MAX);
        readers.forget(reader(1));
        readers.cleanup_step();
        assert_eq!((readers.len(), readers.needs_cleanup()), (90, false));
        readers.forget(reader(0));
        readers.cleanup_step();
        assert!(readers.is_idle() && readers.memory_bytes() == 0);
        assert!(invalidated(&mut readers).is_empty());
    }
}
