//! Storage for the Raft log, vote and snapshot: in memory, and also in a file if the node has a
//! data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io::{self, Cursor};
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{
    CommittedLeaderId, Entry, EntryPayload, LogId, Membership, RaftLogReader, Snapshot,
    SnapshotMeta, StorageError, StorageIOError, Vote,
};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use velodrome_ring::NodeId;

use super::journal::{self, Done, Journal, WriteOp};
use super::local::lock;
use super::state_machine::{RaftNode, Types};

/// The file is compacted when it exceeds both this size and twice its size after the last
/// compaction.
const FILE_BYTES_MIN: usize = 4 << 20;

/// The Raft log. Clones share the same storage.
#[derive(Clone, Default)]
pub(crate) struct RaftLog(Arc<Mutex<RaftStorage>>);

#[derive(Default)]
struct RaftStorage {
    owner: Owner,
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    /// The last entry that was dropped because a snapshot includes it.
    purged: Option<LogId<u64>>,
    entries: BTreeMap<u64, Entry<Types>>,
    snapshot: Option<Snapshot<Types>>,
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
    Vote(Vote<u64>),
    Entry(Entry<Types>),
    /// The entries from this index on were removed.
    Truncated(u64),
    /// The entries up to and including this one were removed.
    Purged(LogId<u64>),
    Snapshot(SnapshotMeta<u64, RaftNode>, Vec<u8>),
}

impl RaftLog {
    /// An empty Raft log for a node that has just been assigned its Raft id.
    pub(crate) fn create(owner: Owner, directory: Option<&Path>) -> io::Result<RaftLog> {
        let mut store = RaftStorage { owner, ..RaftStorage::default() };
        store.open(directory)?;
        Ok(RaftLog(Arc::new(Mutex::new(store))))
    }

    /// Loads the Raft log of `node` from its data directory.
    pub(crate) fn load(node: NodeId, directory: &Path) -> io::Result<Option<RaftLog>> {
        let found = RaftLog::read(directory)?.filter(|it| it.owner().node == node);
        if let Some(raft_log) = &found {
            lock(&raft_log.0).open(Some(directory))?;
        }
        Ok(found)
    }

    /// Reads the Raft log of any node. Changes to the result do not reach the file.
    pub(crate) fn read(directory: &Path) -> io::Result<Option<RaftLog>> {
        let Some(records) = journal::read::<Record>(directory)? else { return Ok(None) };
        let mut store = RaftStorage::default();
        records.into_iter().for_each(|record| store.apply(record));
        Ok((store.owner.raft_id != 0).then(|| RaftLog(Arc::new(Mutex::new(store)))))
    }

    pub(crate) fn owner(&self) -> Owner {
        lock(&self.0).owner
    }

    /// Deletes the file. This Raft id is never used again.
    pub(crate) fn erase(&self) {
        if let Some(journal) = lock(&self.0).journal.take() {
            journal.submit(WriteOp::Erase);
        }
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
    pub(crate) fn last(&self) -> Option<LogId<u64>> {
        lock(&self.0).last()
    }

    /// The entries from this index on, whether or not they are committed.
    pub(crate) fn entries_from(&self, index: u64) -> Vec<Entry<Types>> {
        lock(&self.0).entries.range(index..).map(|(_, entry)| entry.clone()).collect()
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
        let log_id = LogId::new(CommittedLeaderId::new(term, raft_id), last.index + 1);
        let membership = Membership::new(vec![BTreeSet::from([raft_id])], nodes);
        let entry = Entry { log_id, payload: EntryPayload::Membership(membership) };
        store.write(vec![Record::Vote(Vote::new(term, raft_id)), Record::Entry(entry)], None);
    }

    pub(crate) fn snapshot(&self) -> Option<Snapshot<Types>> {
        lock(&self.0).snapshot.clone()
    }

    /// Stores a snapshot at once. The result is ready when it is durable.
    pub(crate) fn save_snapshot(
        &self,
        snapshot: &Snapshot<Types>,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        self.write_durably(Record::Snapshot(
            snapshot.meta.clone(),
            snapshot.snapshot.get_ref().clone(),
        ))
    }

    fn write_durably(&self, record: Record) -> impl Future<Output = io::Result<()>> + use<> {
        let (done, saved) = oneshot::channel();
        let done: Done = Box::new(|outcome| _ = done.send(outcome));
        lock(&self.0).write(vec![record], Some(done));
        async { saved.await.unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into())) }
    }
}

impl RaftStorage {
    fn last(&self) -> Option<LogId<u64>> {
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
            Record::Snapshot(meta, bytes) => {
                self.snapshot = Some(Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) });
            }
        }
    }

    /// Applies these records and appends them to the file. `done` is called once they are durable.
    fn write(&mut self, records: Vec<Record>, done: Option<Done>) {
        let mut frames = Vec::new();
        if self.journal.is_some() {
            records.iter().for_each(|record| journal::frame(&mut frames, record));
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
    fn open(&mut self, directory: Option<&Path>) -> io::Result<()> {
        let Some(directory) = directory else { return Ok(()) };
        let content = self.content();
        (self.file_bytes, self.compacted_bytes) = (content.len(), content.len());
        self.journal = Some(Journal::create(directory, &content)?);
        Ok(())
    }

    /// The content of a compacted file: only the current state.
    fn content(&self) -> Vec<u8> {
        let mut frames = Vec::new();
        let mut add = |record| journal::frame(&mut frames, &record);
        add(Record::Owner(self.owner));
        self.vote.into_iter().for_each(|vote| add(Record::Vote(vote)));
        if let Some(Snapshot { meta, snapshot }) = &self.snapshot {
            add(Record::Snapshot(meta.clone(), snapshot.get_ref().clone()));
        }
        self.purged.into_iter().for_each(|last| add(Record::Purged(last)));
        self.entries.values().for_each(|entry| add(Record::Entry(entry.clone())));
        frames
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry<Types>>, StorageError<u64>> {
        Ok(lock(&self.0).entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<u64>> {
        let store = lock(&self.0);
        Ok(LogState { last_purged_log_id: store.purged, last_log_id: store.last() })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        let outcome = self.write_durably(Record::Vote(*vote)).await;
        outcome.map_err(|error| StorageIOError::write_vote(&error).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        Ok(lock(&self.0).vote)
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogId<u64>>,
    ) -> Result<(), StorageError<u64>> {
        // Not persisted: the leader sends the commit index again after a restart. Until then, the
        // node goes by `StateMachine::latest`.
        lock(&self.0).committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError<u64>> {
        Ok(lock(&self.0).committed)
    }

    async fn append<I: IntoIterator<Item = Entry<Types>>>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError<u64>> {
        let records = entries.into_iter().map(Record::Entry).collect();
        lock(&self.0).write(records, Some(Box::new(|outcome| callback.log_io_completed(outcome))));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        lock(&self.0).write(vec![Record::Truncated(log_id.index)], None);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        lock(&self.0).write(vec![Record::Purged(log_id)], None);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;
    use openraft::testing::{StoreBuilder, Suite};
    use tempfile::TempDir;
    use velodrome_ring::cluster::Layout;

    use super::*;
    use crate::state_machine::StateMachine;

    const LAYOUT: Layout = Layout { copies: 3, virtual_nodes: 150 };

    struct Fresh {
        in_file: bool,
    }

    impl StoreBuilder<Types, RaftLog, StateMachine, Option<TempDir>> for Fresh {
        async fn build(
            &self,
        ) -> Result<(Option<TempDir>, RaftLog, StateMachine), StorageError<u64>> {
            let directory = self.in_file.then(|| TempDir::new().expect("a temporary directory"));
            let path = directory.as_ref().map(TempDir::path);
            let raft_log = RaftLog::create(Owner::default(), path).expect("a file");
            let machine = StateMachine::new(LAYOUT, raft_log.clone()).expect("an empty state");
            Ok((directory, raft_log, machine))
        }
    }

    #[test]
    fn a_snapshot_is_acknowledged_only_once_it_is_in_the_file() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut leader = StateMachine::new(LAYOUT, RaftLog::default()).expect("an empty state");
        let Snapshot { meta, snapshot } = runtime.block_on(leader.build_snapshot()).unwrap();
        let directory = TempDir::new().expect("a temporary directory");
        let owner = Owner { raft_id: 2, ..Owner::default() };
        let raft_log = RaftLog::create(owner, Some(directory.path())).expect("a file");
        let mut follower = StateMachine::new(LAYOUT, raft_log.clone()).expect("an empty state");

        // The writer thread stalls in this callback, as on a slow disk.
        let stall = Arc::new(std::sync::Barrier::new(2));
        let writer = stall.clone();
        let done: Done = Box::new(move |_| (0..2).for_each(|_| _ = writer.wait()));
        lock(&raft_log.0).write(Vec::new(), Some(done));
        stall.wait();
        let mut installed = pin!(follower.install_snapshot(&meta, snapshot));
        assert!(installed.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        stall.wait();
        runtime.block_on(installed).expect("the disk works");
        assert!(RaftLog::read(directory.path()).unwrap().unwrap().snapshot().is_some());
    }

    #[test]
    fn passes_the_openraft_storage_suite() {
        // The suite mostly sleeps.
        std::thread::scope(|scope| {
            scope.spawn(|| Suite::test_all(Fresh { in_file: false }).expect("it passes in memory"));
            Suite::test_all(Fresh { in_file: true }).expect("it passes with a file");
        });
    }
}
