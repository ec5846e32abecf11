//! The commit records of a shard's groups.
//!
//! A record is part of its group's state, like an item: it is replicated, resynchronised, logged
//! and saved in snapshots. `transaction/atomic_commit.rs` has the protocol.
//!
//! ```text
//!            ┌─► Committed ─► Forgotten    once all groups have committed
//! Prepared ──┤
//!            └──────────────► Forgotten    aborted
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use velodrome_engine::{Effect, LongValue, aof};
use velodrome_ids::{GroupId, Slot};
use velodrome_ring::cluster::GROUP_COUNT;

use crate::durability::records::Records;
use crate::limits::{FORGET_MS, INQUIRY_INTERVAL_MS};
use crate::mail::distributed::{Commit, CommitId};
use crate::mail::replication::{Change, Piece};

/// The longest encoding of a [`Header`]: 15 numbers of at most 10 bytes.
const HEADER_LEN_MAX: usize = 150;
/// The capacity that a group keeps after a burst of records.
const ENTRIES_KEPT: usize = 4;

/// The records of all groups that have a replica on this shard.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// By group, oldest first.
    entries: Vec<Vec<Entry>>,
    /// By group of which this shard is the primary: the slots that a prepared record would change,
    /// whose participant is gone. They serve nothing until its outcome is known.
    in_doubt: BTreeMap<GroupId, BTreeSet<Slot>>,
}

#[derive(Debug)]
struct Entry {
    record: Record,
    status: Status,
}

/// What a group's primary has yet to do about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// Nothing: a participant on this shard has the locks of its changes.
    Locked,
    /// Resolve it when it is due, unless its coordinator does so first.
    Open { due_ms: Option<u64> },
    /// Remove it, because all groups have committed. That waits for the group's next commit, until it
    /// is due, and so usually takes no message of its own.
    Settled { due_ms: u64 },
}

/// What one group knows of one transaction.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    header: Header,
    encoded: Change,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Header {
    group: GroupId,
    state: State,
    commit: Commit,
}

/// How far a transaction has come in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// The record has the changes, which replicas have not applied.
    Prepared,
    /// The changes are applied. Other groups may still ask.
    Committed,
    /// It removes the record.
    Forgotten,
}

impl Ledger {
    pub(crate) fn get(&self, group: GroupId, id: CommitId) -> Option<&Record> {
        self.of_group(group).find(|record| record.id() == id)
    }

    /// The records of a group.
    pub(crate) fn of_group(&self, group: GroupId) -> impl Iterator<Item = &Record> {
        self.entries_of(group).map(|it| &it.record)
    }

    fn entries_of(&self, group: GroupId) -> impl Iterator<Item = &Entry> {
        self.entries.get(group.index()).into_iter().flatten()
    }

    /// A settled record of a group that is due by `now_ms`.
    pub(crate) fn settled(&self, group: GroupId, now_ms: u64) -> Option<&Record> {
        let is_due =
            |it: &&Entry| matches!(it.status, Status::Settled { due_ms } if due_ms <= now_ms);
        self.entries_of(group).find(is_due).map(|it| &it.record)
    }

    /// The large value that a group's prepared record has for this write.
    pub(crate) fn prepared_value(&self, group: GroupId, write: &Effect<'_>) -> Option<LongValue> {
        let identity = |it: &Effect<'_>| (it.slot, it.db, it.version);
        let mut effects = self.of_group(group).flat_map(Record::effects);
        let prepared =
            effects.find(|it| identity(it) == identity(write) && it.key() == write.key());
        prepared?.long_value(0)
    }

    /// Stores or removes a record.
    pub(crate) fn apply(&mut self, record: Record) {
        self.entries.resize_with(GROUP_COUNT, Vec::new);
        let entries = &mut self.entries[record.group().index()];
        entries.retain(|it| it.record.id() != record.id());
        match record.state() {
            State::Forgotten if entries.is_empty() => entries.shrink_to(ENTRIES_KEPT),
            State::Forgotten => {}
            _ => entries.push(Entry { record, status: Status::Open { due_ms: None } }),
        }
    }

    pub(crate) fn set_status(&mut self, group: GroupId, id: CommitId, status: Status) {
        let entries = self.entries.get_mut(group.index()).into_iter().flatten();
        entries.filter(|it| it.record.id() == id).for_each(|it| it.status = status);
    }

    #[inline]
    pub(crate) fn is_in_doubt(&self, slot: Slot) -> bool {
        self.in_doubt.get(&slot.group()).is_some_and(|slots| slots.contains(&slot))
    }

    /// Whether any slot of a group is in doubt.
    #[inline]
    pub(crate) fn has_doubt(&self, group: GroupId) -> bool {
        self.in_doubt.contains_key(&group)
    }

    pub(crate) fn has_any_doubt(&self) -> bool {
        !self.in_doubt.is_empty()
    }

    /// Determines which slots of a group are in doubt. Returns whether that has changed.
    pub(crate) fn update_doubt(&mut self, group: GroupId, is_primary: bool) -> bool {
        let mut slots = BTreeSet::new();
        for entry in self.entries_of(group).filter(|it| is_primary && it.status != Status::Locked) {
            slots.extend(entry.record.effects().map(|effect| effect.slot));
        }
        let before = self.in_doubt.remove(&group).unwrap_or_default();
        let has_changed = before != slots;
        if !slots.is_empty() {
            self.in_doubt.insert(group, slots);
        }
        has_changed
    }

    /// The transactions that their coordinators have left unfinished, and that are due for another
    /// try, each once.
    pub(crate) fn take_due(
        &mut self,
        now_ms: u64,
        is_primary: impl Fn(GroupId) -> bool,
    ) -> Vec<(Commit, State)> {
        let mut due = BTreeMap::new();
        let entries = self.entries.iter_mut().flatten();
        for entry in entries.filter(|it| is_primary(it.record.group())) {
            let Status::Open { due_ms } = &mut entry.status else { continue };
            let Header { state, commit, .. } = entry.record.header;
            // A coordinator in doubt must find a committed record for as long as it asks.
            let first_ms = if state == State::Committed { now_ms + FORGET_MS } else { now_ms };
            if *due_ms.get_or_insert(first_ms) <= now_ms {
                *due_ms = Some(now_ms + INQUIRY_INTERVAL_MS);
                due.insert(commit.id, (commit, state));
            }
        }
        due.into_values().collect()
    }
}

impl Record {
    /// A group's record of a transaction that would make these changes to it.
    pub(crate) fn prepared<'a>(
        group: GroupId,
        commit: Commit,
        changes: impl Iterator<Item = &'a Change> + Clone,
    ) -> Self {
        Self::new(Header { group, state: State::Prepared, commit }, changes)
    }

    /// The record that follows this one.
    pub(crate) fn next(&self, state: State) -> Self {
        Self::new(Header { state, ..self.header }, std::iter::empty())
    }

    fn new<'a>(header: Header, changes: impl Iterator<Item = &'a Change> + Clone) -> Self {
        let mut buffer = [0; HEADER_LEN_MAX];
        let bytes = postcard::to_slice(&header, &mut buffer).expect("every header fits");
        Self { header, encoded: Change::record(bytes, changes) }
    }

    /// `None` if the change is no valid record.
    pub(crate) fn decode(encoded: Change) -> Option<Self> {
        let header: Header = postcard::from_bytes(encoded.record_header()?).ok()?;
        (header.group.index() < GROUP_COUNT).then_some(Self { header, encoded })
    }

    /// Decodes a metadata record of the append-only log or of a snapshot, if it is a commit record.
    pub(crate) fn read(metadata: &[u8]) -> Option<Self> {
        Self::decode(Change::Bytes(metadata.into()))
    }

    /// Appends it to the records of the append-only log or of a snapshot.
    pub(crate) fn write(&self, wall_offset_ms: i64, records: &mut Records) {
        let mut encoded = self.encoded.clone();
        if wall_offset_ms != 0 {
            encoded.shift_expiry(wall_offset_ms);
        }
        aof::push_metadata_head(encoded.encoded_len(), records.bytes_mut());
        encoded.visit(&mut |piece| match piece {
            Piece::Bytes(bytes) => records.bytes_mut().extend_from_slice(bytes),
            Piece::Value(value) => records.push_value(value.clone()),
        });
    }

    pub(crate) fn group(&self) -> GroupId {
        self.header.group
    }

    fn id(&self) -> CommitId {
        self.header.commit.id
    }

    pub(crate) fn state(&self) -> State {
        self.header.state
    }

    /// The record as replicas get it.
    pub(crate) fn encoded(&self) -> Change {
        self.encoded.clone()
    }

    /// What a prepared transaction changes in the group.
    pub(crate) fn effects(&self) -> impl Iterator<Item = Effect<'_>> {
        self.encoded.recorded_effects()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use velodrome_engine::{Change as What, Version};
    use velodrome_ids::ShardId;
    use velodrome_ring::replication::Member;

    use super::*;
    use crate::durability::positions::LoggedPosition;
    use crate::mail::batch::TransactionId;

    impl Ledger {
        pub(crate) fn is_empty(&self) -> bool {
            self.entries.iter().all(Vec::is_empty)
        }
    }

    fn commit() -> Commit {
        let attempt = TransactionId { shard: ShardId::FIRST, table_index: 0, serial: 1 };
        let id = CommitId { coordinator: Member::default(), attempt };
        Commit { id, groups: [0, 9].map(GroupId::new).into_iter().collect() }
    }

    fn expiry(at_ms: u64) -> Effect<'static> {
        let change = What::ExpirySet { key: b"k", expires_at_ms: NonZeroU64::new(at_ms) };
        Effect { slot: Slot::new(1), db: 0, version: Version(7), change }
    }

    #[test]
    fn a_record_keeps_its_changes_in_the_log_and_has_no_effects() {
        let record = Record::prepared(
            GroupId::FIRST,
            commit(),
            [Change::of(&expiry(500), &mut Vec::new())].iter(),
        );
        assert_eq!(record.encoded().effects().count(), 0);
        let mut log = Records::default();
        let mut read = Vec::new();
        record.write(20, &mut log);
        record.next(State::Forgotten).write(20, &mut log);
        let log = log.into_bytes();
        assert_eq!(aof::effects(&log, |metadata| read.push(metadata)).count(), 0);
        assert!(read.iter().all(|metadata| LoggedPosition::read(metadata).is_none()));
        assert!(read[1].starts_with(b"\x02\0\x80\0\x10\0\0\0\0\x02"), "the format changed");
        let read: Vec<_> = read.into_iter().filter_map(Record::read).collect();
        assert_eq!(read[0].effects().collect::<Vec<_>>(), [expiry(520)]);
        assert_eq!(read[1].state(), State::Forgotten);
    }

    #[test]
    fn only_a_primary_without_the_locks_is_in_doubt() {
        let mut ledger = Ledger::default();
        let record = Record::prepared(
            GroupId::FIRST,
            commit(),
            [Change::of(&expiry(5), &mut Vec::new())].iter(),
        );
        ledger.apply(record.clone());
        assert!(!ledger.update_doubt(GroupId::FIRST, false));
        ledger.set_status(GroupId::FIRST, commit().id, Status::Locked);
        assert!(
            !ledger.update_doubt(GroupId::FIRST, true) && ledger.take_due(0, |_| true).is_empty()
        );
        ledger.set_status(GroupId::FIRST, commit().id, Status::Open { due_ms: None });
        assert!(
            ledger.update_doubt(GroupId::FIRST, true)
                && ledger.is_in_doubt(Slot::new(1))
                && !ledger.is_in_doubt(Slot::new(2))
        );
        assert_eq!(ledger.take_due(0, |_| true), [(commit(), State::Prepared)]);

        ledger.apply(record.next(State::Committed));
        assert!(
            ledger.update_doubt(GroupId::FIRST, true) && ledger.take_due(1, |_| true).is_empty()
        );
        assert_eq!(ledger.take_due(1 + FORGET_MS, |_| true), [(commit(), State::Committed)]);
        ledger.apply(record.next(State::Forgotten));
        assert!(ledger.is_empty());
    }
}
