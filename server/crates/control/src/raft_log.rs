//! Storage for the Raft log, vote and snapshot: in memory, and also in a file if the node has a
//! data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use velodrome_ring::NodeId;

use super::journal::{self, Done, Journal, WriteOp};
use super::local::lock;
use super::platform::DataDir;
use super::raft::types::{
    Entry, LogId, Payload, RaftMembership, RaftNode, Snapshot, SnapshotMeta, Vote,
};

/// The file is compacted when it exceeds both this size and twice its size after the last
/// compaction.
const FILE_BYTES_MIN: usize = 4 << 20;

/// The Raft log. Clones share the same storage.
#[derive(Clone, Default)]
pub(crate) struct RaftLog(Arc<Mutex<RaftStorage>>);

#[derive(Default)]
struct RaftStorage {
    owner: Owner,
    vote: Option<Vote>,
    /// Not persisted: the leader sends it again after a restart. Until then, the node goes by
    /// `StateMachine::latest`.
    committed: Option<LogId>,
    /// The last entry that was dropped because a snapshot includes it.
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
    snapshot: Option<Snapshot>,
    journal: Option<Journal>,
    /// The current size of the file.
    file_bytes: usize,
    compacted_bytes: usize,
}

/// Identifies the node, cluster and Raft id that a Raft log belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) node: NodeId,
    pub(crate) cluster: u128,
    pub(crate) raft_id: u64,
}

/// A record in the journal file.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record {
    Owner(Owner),
    Vote(Vote),
    Entry(Entry),
    /// The entries from this index on were removed.
    Truncated(u64),
    /// The entries up to and including this one were removed.
    Purged(LogId),
    Snapshot(SnapshotMeta, Vec<u8>),
}

impl RaftLog {
    /// An empty Raft log for a node that has just been assigned its Raft id.
    pub(crate) fn create(owner: Owner, directory: Option<&DataDir>) -> io::Result<RaftLog> {
        let mut store = RaftStorage { owner, ..RaftStorage::default() };
        store.open(directory)?;
        Ok(RaftLog(Arc::new(Mutex::new(store))))
    }

    /// Loads the Raft log of `node` from its data directory.
    pub(crate) fn load(node: NodeId, directory: &DataDir) -> io::Result<Option<RaftLog>> {
        let found = RaftLog::read(directory)?.filter(|it| it.owner().node == node);
        if let Some(raft_log) = &found {
            lock(&raft_log.0).open(Some(directory))?;
        }
        Ok(found)
    }

    /// Reads the Raft log of any node. Changes to the result do not reach the file.
    pub(crate) fn read(directory: &DataDir) -> io::Result<Option<RaftLog>> {
        let Some(records) = journal::read::<Record>(directory)? else { return Ok(None) };
        let mut store = RaftStorage::default();
        records.into_iter().for_each(|record| store.apply(record));
        Ok((store.owner.raft_id != 0).then(|| RaftLog(Arc::new(Mutex::new(store)))))
    }

    pub(crate) fn owner(&self) -> Owner {
        lock(&self.0).owner
    }

    /// Deletes the file. The result is ready when no restart can find this Raft id again.
    pub(crate) fn erase(&self) -> impl Future<Output = io::Result<()>> + use<> {
        let (done, erased) = completion();
        let journal = lock(&self.0).journal.take();
        match journal {
            Some(journal) => journal.submit(WriteOp::Erase(done)),
            None => done(Ok(())),
        }
        erased
    }

    /// The slowest write to the file since the last call, in microseconds.
    pub(crate) fn take_slowest_write_us(&self) -> u64 {
        lock(&self.0).journal.as_ref().map_or(0, |journal| journal.timer().take_slowest_us())
    }

    /// How long the write in progress has taken so far.
    pub(crate) fn write_time(&self) -> Duration {
        lock(&self.0).journal.as_ref().map_or(Duration::ZERO, |journal| journal.timer().elapsed())
    }

    /// The id of the last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        lock(&self.0).last()
    }

    /// The id of the last entry that was dropped because a snapshot includes it.
    pub(crate) fn purged(&self) -> Option<LogId> {
        lock(&self.0).purged
    }

    /// The entries with these indexes, whether or not they are committed or durable.
    pub(crate) fn entries(&self, indexes: impl RangeBounds<u64>) -> Vec<Entry> {
        lock(&self.0).entries.range(indexes).map(|(_, entry)| entry.clone()).collect()
    }

    /// Adds entries at once. `done` is called when they are durable.
    pub(crate) fn append(&self, entries: impl Iterator<Item = Entry>, done: Done) {
        lock(&self.0).write(entries.map(Record::Entry).collect(), Some(done));
    }

    /// Removes the entries from this index on.
    pub(crate) fn truncate(&self, from: u64) {
        lock(&self.0).write(vec![Record::Truncated(from)], None);
    }

    /// Removes the entries up to and including this one.
    pub(crate) fn purge(&self, last: LogId) {
        lock(&self.0).write(vec![Record::Purged(last)], None);
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        lock(&self.0).committed
    }

    pub(crate) fn set_committed(&self, committed: Option<LogId>) {
        lock(&self.0).committed = committed;
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        lock(&self.0).vote
    }

    /// Stores a vote at once. The result is ready when it is durable.
    pub(crate) fn save_vote(&self, vote: Vote) -> impl Future<Output = io::Result<()>> + use<> {
        self.write_durably(Record::Vote(vote))
    }

    /// Makes this node the only voter without the agreement of a majority. Use only when the quorum
    /// is permanently lost, and only while Raft is stopped.
    pub(crate) fn force_single_voter(&self, nodes: BTreeMap<u64, RaftNode>) {
        let mut store = lock(&self.0);
        let Some(last) = store.last() else { return };
        let raft_id = store.owner.raft_id;
        let voted = store.vote.map_or(0, |vote| vote.leader_id.term);
        // A new term distinguishes this entry from any that a lost node may have had at the same
        // index.
        let term = voted.max(last.leader_id.term) + 1;
        let vote = Vote::new(term, raft_id);
        let log_id = LogId { leader_id: vote.leader_id, index: last.index + 1 };
        let membership = RaftMembership { configs: vec![BTreeSet::from([raft_id])], nodes };
        let entry = Entry { log_id, payload: Payload::Membership(membership) };
        store.write(vec![Record::Vote(vote), Record::Entry(entry)], None);
    }

    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        lock(&self.0).snapshot.clone()
    }

    /// Stores a snapshot at once. The result is ready when it is durable.
    pub(crate) fn save_snapshot(
        &self,
        snapshot: Snapshot,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        self.write_durably(Record::Snapshot(snapshot.meta, snapshot.bytes))
    }

    fn write_durably(&self, record: Record) -> impl Future<Output = io::Result<()>> + use<> {
        let (done, saved) = completion();
        lock(&self.0).write(vec![record], Some(done));
        saved
    }
}

impl RaftStorage {
    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    /// Applies a record to the in-memory state.
    fn apply(&mut self, record: Record) {
        match record {
            Record::Owner(owner) => self.owner = owner,
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Entry(entry) => _ = self.entries.insert(entry.log_id.index, entry),
            Record::Truncated(from) => _ = self.entries.split_off(&from),
            Record::Purged(last) => {
                self.purged = Some(last);
                self.entries = self.entries.split_off(&(last.index + 1));
            }
            Record::Snapshot(meta, bytes) => self.snapshot = Some(Snapshot { meta, bytes }),
        }
    }

    /// Applies these records and appends them to the file. `done` is called once they are durable.
    fn write(&mut self, records: Vec<Record>, done: Option<Done>) {
        let mut frames = Vec::new();
        if self.journal.is_some() {
            records.iter().for_each(|record| self.frame(&mut frames, record));
        }
        records.into_iter().for_each(|record| self.apply(record));
        let Some(journal) = &self.journal else { return done.map_or((), |done| done(Ok(()))) };
        self.file_bytes += frames.len();
        journal.submit(WriteOp::Append(frames, done));
        if self.file_bytes > FILE_BYTES_MIN.max(2 * self.compacted_bytes) {
            let content = self.content();
            (self.file_bytes, self.compacted_bytes) = (content.len(), content.len());
            journal.submit(WriteOp::Replace(content));
        }
    }

    /// Writes the current Raft state to a new file in `directory`, if there is one, and appends to
    /// that file from now on.
    fn open(&mut self, directory: Option<&DataDir>) -> io::Result<()> {
        let Some(directory) = directory else { return Ok(()) };
        let content = self.content();
        (self.file_bytes, self.compacted_bytes) = (content.len(), content.len());
        self.journal = Some(Journal::create(directory, &content)?);
        Ok(())
    }

    /// The content of a compacted file: only the current state.
    fn content(&self) -> Vec<u8> {
        let mut frames = Vec::new();
        let mut add = |record| self.frame(&mut frames, &record);
        add(Record::Owner(self.owner));
        self.vote.into_iter().for_each(|vote| add(Record::Vote(vote)));
        if let Some(Snapshot { meta, bytes }) = &self.snapshot {
            add(Record::Snapshot(meta.clone(), bytes.clone()));
        }
        self.purged.into_iter().for_each(|last| add(Record::Purged(last)));
        self.entries.values().for_each(|entry| add(Record::Entry(entry.clone())));
        frames
    }

    /// Encodes a record for the file, where a node's vote for itself is never committed. A leader sends
    /// entries before they are on its own disk. If it crashed and restarted as release 0.4.0, a committed
    /// vote would let it resume its term, and give other entries the same ids.
    fn frame(&self, frames: &mut Vec<u8>, record: &Record) {
        match record {
            Record::Vote(vote) if vote.leader_id.node_id == self.owner.raft_id => {
                journal::frame(frames, &Record::Vote(Vote { committed: false, ..*vote }));
            }
            record => journal::frame(frames, record),
        }
    }
}

/// A callback, and the outcome with which it is called.
fn completion() -> (Done, impl Future<Output = io::Result<()>>) {
    let (done, outcome) = oneshot::channel();
    let outcome = async { outcome.await.unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into())) };
    (Box::new(|outcome| _ = done.send(outcome)), outcome)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use tempfile::TempDir;
    use velodrome_ring::cluster::Layout;

    use super::*;
    use crate::platform::System;
    use crate::state_machine::StateMachine;

    const LAYOUT: Layout = Layout { copies: 3, virtual_nodes: 150 };
    const RAFT_ID: u64 = 2;

    fn in_a_file() -> (RaftLog, DataDir, TempDir) {
        let temporary = TempDir::new().expect("a temporary directory");
        let directory = DataDir::new(Arc::new(System), temporary.path());
        let owner = Owner { raft_id: RAFT_ID, ..Owner::default() };
        (RaftLog::create(owner, Some(&directory)).expect("a file"), directory, temporary)
    }

    #[tokio::test]
    async fn a_snapshot_is_acknowledged_only_once_it_is_in_the_file() {
        let leader = StateMachine::new(LAYOUT, RaftLog::default()).expect("an empty state");
        let (raft_log, directory, _temporary) = in_a_file();
        let follower = StateMachine::new(LAYOUT, raft_log.clone()).expect("an empty state");

        // The writer thread stalls in this callback, as on a slow disk.
        let stall = Arc::new(std::sync::Barrier::new(2));
        let writer = stall.clone();
        let done: Done = Box::new(move |_| (0..2).for_each(|_| _ = writer.wait()));
        lock(&raft_log.0).write(Vec::new(), Some(done));
        stall.wait();
        let mut installed = pin!(follower.install(leader.take_snapshot()));
        assert!(installed.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        stall.wait();
        installed.await.expect("the disk works");
        assert!(RaftLog::read(&directory).unwrap().unwrap().snapshot().is_some());
    }

    #[tokio::test]
    async fn a_leader_does_not_find_itself_leading_after_a_restart() {
        let (raft_log, directory, _temporary) = in_a_file();
        let stored = || RaftLog::read(&directory).unwrap().unwrap().vote();
        let committed = |term, raft_id| Vote { committed: true, ..Vote::new(term, raft_id) };
        raft_log.save_vote(committed(1, RAFT_ID + 1)).await.unwrap();
        assert_eq!(stored(), Some(committed(1, RAFT_ID + 1)));

        raft_log.save_vote(committed(2, RAFT_ID)).await.unwrap();
        assert_eq!(raft_log.vote(), Some(committed(2, RAFT_ID)));
        assert_eq!(stored(), Some(Vote::new(2, RAFT_ID)));
        // It compacts the file.
        lock(&raft_log.0).open(Some(&directory)).unwrap();
        assert_eq!(stored(), Some(Vote::new(2, RAFT_ID)));
    }
}
