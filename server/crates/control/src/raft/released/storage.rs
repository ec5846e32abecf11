//! Gives openraft 0.9 the Raft log and the state machine.

use std::fmt::Debug;
use std::io::Cursor;
use std::ops::RangeBounds;

use released_openraft::storage::{LogFlushed, LogState, RaftLogStorage, RaftStateMachine};
use released_openraft::{
    Entry, LogId, RaftLogReader, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership, Vote,
};

use super::{Types, convert};
use crate::raft::types::{self, RaftNode};
use crate::raft_log::RaftLog;
use crate::state_machine::StateMachine;

type Stored<T> = Result<T, StorageError<u64>>;

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<Range: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: Range,
    ) -> Stored<Vec<Entry<Types>>> {
        Ok(convert(&self.entries(range)))
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Stored<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: convert(&self.purged()),
            last_log_id: convert(&self.last()),
        })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Stored<()> {
        let saved = RaftLog::save_vote(self, convert(vote)).await;
        saved.map_err(|error| StorageIOError::write_vote(&error).into())
    }

    async fn read_vote(&mut self) -> Stored<Option<Vote<u64>>> {
        Ok(convert(&self.vote()))
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Stored<()> {
        self.set_committed(convert(&committed));
        Ok(())
    }

    async fn read_committed(&mut self) -> Stored<Option<LogId<u64>>> {
        Ok(convert(&self.committed()))
    }

    async fn append<Entries: IntoIterator<Item = Entry<Types>>>(
        &mut self,
        entries: Entries,
        callback: LogFlushed<Types>,
    ) -> Stored<()> {
        let entries = entries.into_iter().map(|entry| convert(&entry));
        RaftLog::append(self, entries, Box::new(|outcome| callback.log_io_completed(outcome)));
        Ok(())
    }

    async fn truncate(&mut self, first: LogId<u64>) -> Stored<()> {
        RaftLog::truncate(self, first.index);
        Ok(())
    }

    async fn purge(&mut self, last: LogId<u64>) -> Stored<()> {
        RaftLog::purge(self, convert(&last));
        Ok(())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(
        &mut self,
    ) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, RaftNode>)> {
        Ok(convert(&self.applied()))
    }

    async fn apply<Entries: IntoIterator<Item = Entry<Types>>>(
        &mut self,
        entries: Entries,
    ) -> Stored<Vec<()>> {
        let mut responses = Vec::new();
        for entry in entries {
            self.apply_entry(convert(&entry));
            responses.push(());
        }
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, RaftNode>,
        bytes: Box<Cursor<Vec<u8>>>,
    ) -> Stored<()> {
        let snapshot = types::Snapshot { meta: convert(meta), bytes: bytes.into_inner() };
        let installed = self.install(snapshot).await;
        installed.map_err(|error| StorageIOError::write_snapshot(None, &error).into())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self.last_snapshot().map(convert_snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        Ok(convert_snapshot(self.take_snapshot()))
    }
}

fn convert_snapshot(types::Snapshot { meta, bytes }: types::Snapshot) -> Snapshot<Types> {
    Snapshot { meta: convert(&meta), snapshot: Box::new(Cursor::new(bytes)) }
}
