//! The consumers of a shard's effects.
//!
//! They are WATCH, keyspace notifications, client tracking, blocked clients, the append-only log
//! and replication. No command needs to know about them.

use velodrome_data::{Counts, Listener};
use velodrome_engine::{Cause, Change, Effect, Effects, FIELDS_EXPIRED};
use velodrome_ring::cluster::group_of;

use crate::cluster::held_back::Recorded;
use crate::durability::records::Records;
use crate::mail::copies;
use crate::pubsub::Events;
use crate::shard::memory_pool::MemoryPart;
use crate::tracking::Readers;
use crate::tracking::waiting::Waiting;
use crate::transaction::watch::WatchTable;

/// The consumers of one shard's effects.
#[derive(Debug, Default)]
pub(crate) struct Consumers {
    pub(crate) watch: WatchTable,
    pub(crate) events: Events,
    pub(crate) readers: Readers,
    pub(crate) waiting: Waiting,
    /// Whether `events`, `readers` or `waiting` has listeners; see
    /// [`Consumers::refresh_listeners`].
    is_heard: bool,
    /// Whether changes are recorded, for the append-only log or for replicas.
    pub(crate) records: bool,
    /// Changes not yet handed to the append-only log; `None` if that is disabled.
    pub(crate) logged: Option<Records>,
    /// Wall time minus node time. The append-only log and snapshots store expiry times as wall
    /// time.
    pub(crate) ahead_ms: i64,
    /// The changes are being replayed from disk.
    pub(crate) replays: bool,
    /// Other nodes have replicas.
    pub(crate) replicates: bool,
    /// The cluster contains nodes of the previous release. They do not support collection edits,
    /// field expiry or compound changes.
    pub(crate) has_older: bool,
    /// The group whose replicated changes are being applied. Its primary, on another node, sends
    /// the notifications. Anything evicted meanwhile to free memory belongs to other groups.
    pub(crate) repeats: Option<u16>,
    /// Changes that have not been replicated.
    pub(crate) recorded: Vec<Recorded>,
    scratch: Vec<u8>,
    /// Statistics for memcached requests.
    pub(crate) memcached: Counts,
    /// This shard's handle to the node's memory pool.
    pub(crate) memory: MemoryPart,
}

impl Effects for Consumers {
    #[inline]
    fn emit(&mut self, effect: &Effect<'_>) {
        if !self.watch.is_empty() {
            tell_watchers(&mut self.watch, effect);
        }
        if self.records {
            self.record(effect);
        }
        if self.is_heard {
            self.tell(effect);
        }
    }

    fn has_followers(&self) -> bool {
        self.replicates
    }

    fn repeats_edits(&self) -> bool {
        !self.has_older
    }

    fn tell_as(&mut self, events: &'static [&'static str]) {
        self.events.told_as = events;
    }

    fn notify(&mut self, db: u8, event: &'static str, key: &[u8]) {
        if self.events.classes.are_told() {
            self.events.add(db, event, key);
        }
    }

    #[inline]
    fn spare_bytes(&self) -> u64 {
        self.memory.spare_bytes()
    }

    fn take_spare(&mut self, wanted_bytes: u64, most_bytes: u64) -> u64 {
        self.memory.take(wanted_bytes, most_bytes)
    }
}

impl Listener for Consumers {
    #[inline]
    fn counts(&mut self) -> &mut Counts {
        &mut self.memcached
    }

    fn spare_watchers(&mut self, spares: bool) {
        self.watch.sleeps = spares;
    }
}

impl Consumers {
    /// Recomputes `has_listeners`. Must be called whenever a listener may have been added.
    pub(crate) fn listen(&mut self) {
        self.is_heard =
            self.events.classes.are_told() || !self.readers.is_idle() || !self.waiting.is_empty();
    }

    #[cold]
    fn tell(&mut self, effect: &Effect<'_>) {
        if self.repeats == Some(group_of(effect.slot)) {
            return;
        }
        if self.events.classes.are_told() {
            self.events.note(effect);
        }
        if !self.readers.is_idle() {
            self.readers.changed(effect);
        }
        match effect.change {
            Change::Written { key, .. }
            | Change::Edited { key, .. }
            | Change::Removed { key, .. } => {
                self.waiting.changed(effect.db, key);
            }
            Change::Flushed | Change::Swapped { .. } => self.waiting.all_changed(),
            Change::Redated { .. } => {}
        }
        self.listen();
    }

    #[inline(never)]
    fn record(&mut self, effect: &Effect<'_>) {
        let cause = match effect.change {
            Change::Removed { cause, .. } => Some(cause),
            _ => None,
        };
        if let Some(logged) = &mut self.logged {
            // An expired item is found expired again on replay, except on replicas, which wait for
            // their primary to delete it. An evicted item must not reappear, since a client may
            // have seen that it is gone.
            let is_news = self.replicates || cause != Some(Cause::Expired);
            if cause == Some(Cause::Evicted) || !self.replays && is_news {
                logged.push(&effect.shifted(self.ahead_ms));
            }
        }
        let group = group_of(effect.slot);
        if !self.replicates || self.repeats == Some(group) {
            return;
        }
        let by_itself = matches!(cause, Some(Cause::Expired | Cause::Evicted))
            || self.events.told_as == [FIELDS_EXPIRED];
        let change = copies::Change::of(effect, &mut self.scratch);
        self.recorded.push((effect.slot, change, !by_itself));
    }
}

#[cold]
fn tell_watchers(watch: &mut WatchTable, effect: &Effect<'_>) {
    match effect.change {
        Change::Written { .. } | Change::Edited { .. } | Change::Redated { .. } if watch.sleeps => {
        }
        Change::Written { key, .. } | Change::Edited { key, .. } | Change::Redated { key, .. } => {
            watch.changed(effect.db, effect.slot, key);
        }
        Change::Removed { key, .. } => watch.removed(effect.db, effect.slot, key),
        Change::Flushed => watch.flushed(effect.db, effect.slot),
        // SWAPDB itself marks the watched keys in both databases as changed.
        Change::Swapped { .. } => {}
    }
}
