//! The consumers of a shard's effects.
//!
//! They are WATCH, keyspace notifications, client tracking, blocked clients, search indexes, the
//! append-only log and replication. No command needs to know about them.

use velodrome_commands::{CommandEffects, MemcachedStats, Memos, PackedSettings, Reversal};
use velodrome_engine::{
    Cause, Change, DatabaseMap, Effect, Effects, FIELDS_EXPIRED, JobUsage, Key, Version,
};
use velodrome_ids::{GroupId, Slot};
use velodrome_ring::colocation::{Colocation, Slots};
use velodrome_search::Indexes;
use velodrome_transactions::Mode;

use crate::cluster::ledger::Ledger;
use crate::durability::before_images::Exports;
use crate::durability::records::Records;
use crate::limits::KEPT_OVERDRAFT_BYTES_MAX;
use crate::mail::replication;
use crate::mail::step::DbKey;
use crate::pubsub::Events;
use crate::shard::memory_pool::PoolHandle;
use crate::shard::queues::Queues;
use crate::tracking::{Reader, ReaderLimits, Readers};
use crate::transaction::participant::{Entry, Journal, Participants};
use crate::transaction::waiters::Waiters;
use crate::transaction::watch::WatchTable;

/// A shard's storage engine, which reports every change to the [`Consumers`].
pub(crate) type Engine = velodrome_engine::Engine<Consumers>;

/// A change for replicas.
#[derive(Debug)]
pub(crate) struct RecordedChange {
    pub(crate) slot: Slot,
    pub(crate) change: replication::Change,
    /// A client has requested it, unlike an expiry or an eviction.
    pub(crate) is_requested: bool,
}

/// The consumers of one shard's effects.
#[derive(Debug, Default)]
pub(crate) struct Consumers {
    pub(crate) watch: WatchTable,
    pub(crate) events: Events,
    pub(crate) readers: Readers,
    pub(crate) waiters: Waiters,
    pub(crate) queues: Queues,
    pub(crate) exports: Exports,
    pub(crate) indexes: Indexes,
    /// Transactions keep their effects from all the others until they commit.
    pub(crate) transactions: Participants,
    /// Whether `events`, `readers`, `waiters` or `indexes` has listeners; see
    /// [`Consumers::refresh_listeners`].
    has_listeners: bool,
    /// There has been an effect since the store last changed hands.
    pub(crate) has_changed: bool,
    /// The effects since the data was loaded, without expiry. `save` rules count these.
    pub(crate) changes: u64,
    /// Whether changes are recorded, for a file or for replicas.
    pub(crate) is_recording: bool,
    /// Changes not yet handed to the append-only log or to a snapshot; `None` if neither takes them.
    pub(crate) aof_records: Option<Records>,
    /// If only a snapshot takes them: the first slot that it has not reached.
    pub(crate) unrecorded_slot: Option<Slot>,
    /// The append-only log may refer to an item instead of repeating it. Not until a snapshot has ended in all
    /// stores: it could have neither key of a rename, and `/load` cannot apply such a record.
    pub(crate) logs_renames: bool,
    /// The physical database, the key and the version of the item that is being renamed.
    origin: Option<(u8, Vec<u8>, Version)>,
    /// A copy of the engine's map, including uncommitted swaps.
    pub(crate) databases: DatabaseMap,
    /// Wall time minus node time. The append-only log and snapshots store expiry times as wall
    /// time.
    pub(crate) wall_offset_ms: i64,
    /// The changes are being replayed from disk.
    pub(crate) is_replaying: bool,
    /// Other nodes have replicas.
    pub(crate) replicates: bool,
    /// The group whose replicated changes are being applied. Its primary, on another node, sends
    /// the notifications, and invalidates what it has served itself. Anything evicted meanwhile to
    /// free memory belongs to other groups.
    pub(crate) applying_group: Option<GroupId>,
    /// Until then, expired keys are only hidden, so that a handover or a failover has no changes.
    pub(crate) expires_from_ms: u64,
    /// Changes that have not been replicated.
    pub(crate) recorded: Vec<RecordedChange>,
    /// The commit records of distributed transactions.
    pub(crate) ledger: Ledger,
    scratch: Vec<u8>,
    /// Statistics for memcached requests.
    pub(crate) memcached: MemcachedStats,
    memos: Memos,
    pub(crate) packed_settings: PackedSettings,
    /// As in the routes of its shard.
    pub(crate) colocation: Colocation,
    /// This shard's handle to the node's memory pool.
    pub(crate) memory: PoolHandle,
}

impl Effects for Consumers {
    #[inline]
    fn emit(&mut self, effect: &Effect<'_>) {
        self.has_changed = true;
        self.queues.record(effect);
        if let Change::Swapped { with } = effect.change {
            self.databases.swap(effect.db, with);
            self.exports.save_flush(with);
        }
        if let Change::Flushed | Change::Swapped { .. } = effect.change {
            self.exports.save_flush(effect.db);
        }
        if let Change::Removed { cause: Cause::Expired, .. } = effect.change {
            self.transactions.expired(effect.slot);
        }
        if self.transactions.has_locks() && self.withhold(effect) {
            return;
        }
        self.changes += u64::from(is_counted(effect) && !self.is_replaying);
        if !self.watch.is_empty() {
            notify_watchers(&mut self.watch, effect);
        }
        if self.is_recording {
            self.record(effect, self.databases.physical_db(effect.db), None);
        }
        if self.has_listeners {
            self.notify_listeners(effect);
        }
    }

    fn is_replicated(&self) -> bool {
        self.replicates
    }

    fn set_event_names(&mut self, events: &'static [&'static str]) {
        self.events.name_override = events;
    }

    fn set_origin(&mut self, from: Option<(&Key<'_>, Version)>) {
        let from = from.filter(|_| self.logs_renames);
        self.origin = from
            .map(|(key, version)| (self.databases.physical_db(key.db), key.bytes.into(), version));
    }

    fn notify(&mut self, db: u8, event: &'static str, key: &[u8]) {
        if self.events.classes.is_enabled() {
            let before = self.events.pending.len();
            self.events.add(db, event, key);
            if let Some(journal) = self.transactions.active() {
                journal.events.extend(self.events.pending.drain(before..));
            }
        }
    }

    fn may_expire(&mut self, slot: Slot, now_ms: u64) -> bool {
        // A later record of the log, or a prepared change, may extend the TTL.
        !self.is_replaying
            && now_ms >= self.expires_from_ms
            && !self.ledger.is_in_doubt(slot)
            && self.transactions.may_expire(slot, now_ms)
    }

    #[inline]
    fn spare_bytes(&self) -> u64 {
        self.memory.spare_bytes()
    }

    fn kept_bytes_elsewhere(&self) -> u64 {
        self.memory.kept_bytes_elsewhere()
    }

    fn publish_job_usage(&mut self, usage: JobUsage, needed_bytes: u64) {
        self.memory.publish_job_usage(usage, needed_bytes);
    }

    fn exchange_physical_db_bytes(&mut self, physical_db: u8, bytes: u64) -> u64 {
        self.memory.exchange_physical_db_bytes(physical_db, bytes)
    }

    fn job_bytes_elsewhere(&self) -> u64 {
        self.memory.job_bytes_elsewhere()
    }

    fn coldest_job_elsewhere_ms(&self) -> Option<u64> {
        self.memory.coldest_job_elsewhere_ms()
    }

    fn overdraft_bytes_max(&self, needed_bytes: u64) -> u64 {
        match needed_bytes + self.memory.needed_elsewhere_bytes() <= self.memory.node_bytes {
            true => KEPT_OVERDRAFT_BYTES_MAX,
            false => 0,
        }
    }

    fn take_spare(&mut self, requested_bytes: u64, bytes_max: u64) -> u64 {
        self.memory.take(requested_bytes, bytes_max)
    }
}

impl CommandEffects for Consumers {
    #[inline]
    fn counts(&mut self) -> &mut MemcachedStats {
        &mut self.memcached
    }

    #[inline]
    fn slots(&self, db: u8) -> Slots {
        self.colocation.slots(db)
    }

    fn memos(&self) -> Option<&Memos> {
        Some(&self.memos)
    }

    fn memos_mut(&mut self) -> Option<&mut Memos> {
        Some(&mut self.memos)
    }

    fn set_skip_watchers(&mut self, suppressed: bool) {
        self.watch.sleeps = suppressed;
    }

    fn packed_settings(&self) -> PackedSettings {
        self.packed_settings
    }

    fn reversals(&mut self) -> Option<&mut Vec<Reversal>> {
        self.transactions.active().map(|journal| &mut journal.reversals)
    }

    fn flushed_nothing(&mut self) {
        // Clients also track missing keys. No value changes, so this need not wait for a commit.
        if self.readers.len() > 0 {
            self.readers.all_changed();
        }
    }
}

impl Consumers {
    /// Recomputes `has_listeners`. Must be called whenever a listener may have been added.
    pub(crate) fn refresh_listeners(&mut self) {
        self.has_listeners = self.events.classes.is_enabled()
            || !self.readers.is_idle()
            || !self.waiters.is_empty()
            || !self.indexes.is_empty();
    }

    /// Records that a client with CLIENT TRACKING has read a key.
    pub(crate) fn track_read(&mut self, key: &[u8], reader: Reader, limits: ReaderLimits) {
        match self.transactions.active().filter(|journal| journal.has_written()) {
            Some(journal) => {
                let readers = journal.reads.entry(key.into()).or_default();
                readers.retain(|(other, _)| *other != reader);
                readers.push((reader, limits));
            }
            None => self.readers.record_read(key, reader, limits),
        }
        self.refresh_listeners();
    }

    /// Puts an effect into the journal of the running transaction. Returns false if it is not that
    /// transaction's, like an eviction, and takes effect at once.
    #[inline(never)]
    fn withhold(&mut self, effect: &Effect<'_>) -> bool {
        let physical_db = self.databases.physical_db(effect.db);
        if let Change::Removed { key, cause: Cause::Evicted } = effect.change {
            self.transactions.evicted(physical_db, effect.slot, key);
            return false;
        }
        let active = self.transactions.active();
        let Some(journal) = active.filter(|it| it.locks.covers(effect.slot, Mode::Exclusive))
        else {
            return false;
        };
        if !self.indexes.is_empty() {
            self.indexes.record(effect, true);
        }
        // This write must invalidate what the transaction has read before it.
        if let Some((key, reads)) = effect.key().and_then(|key| journal.reads.remove_entry(key)) {
            reads.into_iter().for_each(|(reader, max)| self.readers.record_read(&key, reader, max));
        } else if effect.key().is_none() {
            register_reads(journal, &mut self.readers);
        }
        journal.changes += u64::from(is_counted(effect));
        let has_consumers = self.is_recording || !self.watch.is_empty() || !self.readers.is_idle();
        journal.added_bytes += if self.is_recording { effect.added_len() } else { 0 };
        journal.record(has_consumers.then(|| Entry {
            change: replication::Change::of(effect, &mut self.scratch),
            physical_db,
            writer: self.readers.writer(),
            skips_watchers: self.watch.sleeps,
        }));
        if self.replicates {
            journal.changed_slot(effect.slot);
        }
        if self.events.classes.is_enabled() {
            let before = self.events.pending.len();
            self.events.record(effect);
            journal.events.extend(self.events.pending.drain(before..));
        }
        journal.ready_keys.extend(ready_key(&mut self.waiters, effect));
        true
    }

    /// Invalidates what a transaction has written so far, and then all that is still tracked, as the
    /// commit of a standalone `SWAPDB` does. Its locks keep clients from reading again too early.
    pub(crate) fn invalidate_for_swap(&mut self, journal: &mut Journal) {
        register_reads(journal, &mut self.readers);
        for (entry, effect) in journal.effects() {
            self.readers.set_writer(entry.writer);
            self.readers.changed(&effect);
        }
        self.readers.set_writer(None);
        self.readers.all_changed();
    }

    /// Hands a transaction's effects to their consumers.
    pub(crate) fn commit(&mut self, journal: &mut Journal) {
        for (entry, effect) in journal.effects() {
            if !self.watch.is_empty() {
                self.watch.sleeps = entry.skips_watchers;
                notify_watchers(&mut self.watch, &effect);
            }
            if self.is_recording {
                self.record(&effect, entry.physical_db, Some(&entry.change));
            }
            if !self.readers.is_idle() {
                self.readers.set_writer(entry.writer);
                self.readers.changed(&effect);
            }
        }
        self.changes += std::mem::take(&mut journal.changes);
        self.watch.sleeps = false;
        self.readers.set_writer(None);
        if !journal.reads.is_empty() {
            register_reads(journal, &mut self.readers);
            self.refresh_listeners();
        }
        self.events.pending.append(&mut journal.events);
        self.waiters.touch(journal.ready_keys.drain(..));
    }

    #[cold]
    fn notify_listeners(&mut self, effect: &Effect<'_>) {
        if !self.indexes.is_empty() {
            self.indexes.record(effect, false);
        }
        if self.applying_group == Some(effect.slot.group()) {
            return self.readers.replica_changed(effect);
        }
        if self.events.classes.is_enabled() {
            self.events.record(effect);
        }
        if !self.readers.is_idle() {
            self.readers.changed(effect);
        }
        let key = ready_key(&mut self.waiters, effect);
        self.waiters.touch(key);
        self.refresh_listeners();
    }

    /// Records an effect on `physical_db`, which its database had when it happened. A journal has it
    /// `encoded` already.
    #[inline(never)]
    fn record(
        &mut self,
        effect: &Effect<'_>,
        physical_db: u8,
        encoded: Option<&replication::Change>,
    ) {
        let cause = match effect.change {
            Change::Removed { cause, .. } => Some(cause),
            _ => None,
        };
        // An expired item is found expired again on replay, except on replicas, which wait for
        // their primary to delete it. An evicted item must not reappear, since a client may have
        // seen that it is gone.
        let must_log = self.replicates || cause != Some(Cause::Expired);
        if let Some(records) = &mut self.aof_records
            && (cause == Some(Cause::Evicted) || !self.is_replaying && must_log)
        {
            match effect.change {
                Change::Swapped { .. } => records.push_database_map(&self.databases),
                _ if self.unrecorded_slot.is_some_and(|slot| effect.slot >= slot) => {}
                Change::Written { key, .. }
                    if let Some((from_db, ref from, before)) = self.origin =>
                {
                    let change = Change::Renamed { key, from_db, from, before };
                    records.push(&Effect { db: physical_db, change, ..*effect });
                }
                _ => {
                    records.push(&Effect { db: physical_db, ..effect.shifted(self.wall_offset_ms) })
                }
            }
        }
        let group = effect.slot.group();
        if !self.replicates || self.applying_group == Some(group) {
            return;
        }
        let is_background = matches!(cause, Some(Cause::Expired | Cause::Evicted))
            || self.events.name_override == [FIELDS_EXPIRED];
        let change =
            encoded.cloned().unwrap_or_else(|| replication::Change::of(effect, &mut self.scratch));
        self.recorded.push(RecordedChange {
            slot: effect.slot,
            change,
            is_requested: !is_background,
        });
    }
}

/// Whether an effect counts as a change. Every shard has that of `SWAPDB`, so the first counts it.
#[inline]
fn is_counted(effect: &Effect<'_>) -> bool {
    !matches!(effect.change, Change::Removed { cause: Cause::Expired, .. } | Change::Swapped { .. })
}

fn register_reads(journal: &mut Journal, readers: &mut Readers) {
    for (key, reads) in std::mem::take(&mut journal.reads) {
        reads.into_iter().for_each(|(reader, max)| readers.record_read(&key, reader, max));
    }
}

/// The key of an effect, if the effect may unblock clients that wait for it.
fn ready_key(waiters: &mut Waiters, effect: &Effect<'_>) -> Option<DbKey> {
    match effect.change {
        _ if waiters.is_empty() => {}
        Change::Written { key, .. }
        | Change::Edited { key, .. }
        | Change::Patched { key, .. }
        | Change::Spliced { key, .. }
        | Change::Renamed { key, .. }
        | Change::Removed { key, .. } => return waiters.awaited(effect.db, key),
        Change::Flushed => waiters.flush(effect.db),
        Change::Swapped { with } => [effect.db, with].into_iter().for_each(|db| waiters.flush(db)),
        Change::ExpirySet { .. } => {}
    }
    None
}

#[cold]
fn notify_watchers(watch: &mut WatchTable, effect: &Effect<'_>) {
    match effect.change {
        Change::Written { key, .. }
        | Change::Edited { key, .. }
        | Change::Patched { key, .. }
        | Change::Spliced { key, .. }
        | Change::Renamed { key, .. }
        | Change::ExpirySet { key, .. } => {
            if !watch.sleeps {
                watch.changed(effect.db, effect.slot, key);
            }
        }
        Change::Removed { key, .. } => watch.removed(effect.db, effect.slot, key),
        Change::Flushed => watch.flushed(effect.db, effect.slot),
        // SWAPDB itself marks the watched keys in both databases as changed.
        Change::Swapped { .. } => {}
    }
}
