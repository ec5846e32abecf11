//! Gives openraft the Raft log and the state machine.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::{RaftLogReader, RaftSnapshotBuilder};
use tokio::time::Instant;

use super::convert::{
    OpenEntry, OpenLogId, OpenSnapshot, OpenSnapshotMeta, OpenStoredMembership, OpenVote, Types,
};
use super::types::Snapshot;
use crate::lag::Lag;
use crate::raft_log::RaftLog;
use crate::state_machine::StateMachine;

#[derive(Clone)]
pub(super) struct LogStore {
    pub(super) raft_log: RaftLog,
    /// Receives the duration of each append.
    pub(super) lag: Arc<Lag>,
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<Range: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: Range,
    ) -> io::Result<Vec<OpenEntry>> {
        Ok(self.raft_log.entries(range).into_iter().map(Into::into).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<OpenVote>> {
        Ok(self.raft_log.vote().map(Into::into))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: self.raft_log.purged().map(Into::into),
            last_log_id: self.raft_log.last().map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &OpenVote) -> io::Result<()> {
        self.raft_log.save_vote((*vote).into()).await
    }

    async fn save_committed(&mut self, committed: Option<OpenLogId>) -> io::Result<()> {
        self.raft_log.set_committed(committed.map(Into::into));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<OpenLogId>> {
        Ok(self.raft_log.committed().map(Into::into))
    }

    async fn append<Entries: IntoIterator<Item = OpenEntry>>(
        &mut self,
        entries: Entries,
        callback: IOFlushed<Types>,
    ) -> io::Result<()> {
        let (lag, since) = (self.lag.clone(), Instant::now());
        let done = move |outcome| {
            lag.record(since.elapsed());
            callback.io_completed(outcome);
        };
        self.raft_log.append(entries.into_iter().map(Into::into), Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<OpenLogId>) -> io::Result<()> {
        self.raft_log.truncate(last.map_or(0, |last| last.index + 1));
        Ok(())
    }

    async fn purge(&mut self, last: OpenLogId) -> io::Result<()> {
        self.raft_log.purge(last.into());
        Ok(())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> io::Result<(Option<OpenLogId>, OpenStoredMembership)> {
        let (applied, membership) = self.applied();
        Ok((applied.map(Into::into), membership.into()))
    }

    async fn apply<Entries>(&mut self, mut entries: Entries) -> io::Result<()>
    where
        Entries: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.apply_entry(entry.into());
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &OpenSnapshotMeta,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        self.install(Snapshot { meta: meta.into(), bytes }).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenSnapshot>> {
        Ok(self.last_snapshot().map(Into::into))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<OpenSnapshot> {
        Ok(self.take_snapshot().into())
    }
}

#[cfg(test)]
mod tests {
    use openraft::StorageError;
    use openraft::testing::log::{StoreBuilder, Suite};
    use tempfile::TempDir;
    use velodrome_ring::cluster::Layout;

    use super::*;
    use crate::platform::{DataDir, System};
    use crate::raft_log::Owner;

    struct Fresh {
        in_file: bool,
    }

    impl StoreBuilder<Types, LogStore, StateMachine, Option<TempDir>> for Fresh {
        async fn build(
            &self,
        ) -> Result<(Option<TempDir>, LogStore, StateMachine), StorageError<Types>> {
            let temporary = self.in_file.then(|| TempDir::new().expect("a temporary directory"));
            let directory = temporary.as_ref().map(|it| DataDir::new(Arc::new(System), it.path()));
            let raft_log = RaftLog::create(Owner::default(), directory.as_ref()).expect("a file");
            let layout = Layout { copies: 3, virtual_nodes: 150 };
            let machine = StateMachine::new(layout, raft_log.clone()).expect("an empty state");
            Ok((temporary, LogStore { raft_log, lag: Arc::default() }, machine))
        }
    }

    #[test]
    fn passes_the_openraft_storage_suite() {
        let run = |in_file| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            runtime.expect("a runtime").block_on(Suite::test_all(Fresh { in_file }))
        };
        // The suite mostly sleeps.
        std::thread::scope(|scope| {
            scope.spawn(|| run(false).expect("it passes in memory"));
            run(true).expect("it passes with a file");
        });
    }
}
