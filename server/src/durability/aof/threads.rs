//! The threads of the append-only log: `aof` writes the frames that the shards leave to it, and
//! `aof-fsync` syncs them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering::SeqCst, fence};
use std::task::Waker;

use tokio::sync::oneshot;
use tokio::time::Instant;
use velodrome_config::FsyncPolicy;
use velodrome_control::platform::{NextStep, Platform, Worker};
use velodrome_storage::disk::Disk;
use velodrome_storage::writer::Writer;

use super::writer::{AofWriter, Fsync, Outcome};
use super::{Aof, Durability};
use crate::limits::{DISK_FULL_RETRY, SYNC_EVERY};

/// A disk that the threads of a node can share.
pub(crate) trait SharedDisk:
    Disk<File: Send + Sync> + Clone + Send + Sync + 'static
{
}

impl<D: Disk<File: Send + Sync> + Clone + Send + Sync + 'static> SharedDisk for D {}

/// The work of both threads.
#[derive(Clone)]
pub(crate) struct AofThreads<D: Disk> {
    aof: Arc<Aof>,
    writer: Arc<AofWriter<D>>,
}

impl<D: SharedDisk> AofThreads<D> {
    /// Starts both threads. The AOF continues at the writer's position.
    pub(crate) fn start(
        aof: &Arc<Aof>,
        writer: Writer<D>,
        platform: &Arc<dyn Platform>,
    ) -> io::Result<RunningAof<D>> {
        let threads = Self::new(aof.clone(), writer, platform.boot_clock());
        let (running, fsyncs_end) = oneshot::channel();
        let fsyncs = Fsyncs { threads: threads.clone(), began: Instant::now(), _running: running };
        let fsync_thread = platform.spawn_worker("aof-fsync", Box::new(|| Box::new(fsyncs)))?;
        let (outcome, writes_end) = oneshot::channel();
        let writes = Writes {
            threads: threads.clone(),
            platform: platform.clone(),
            has_slept: false,
            outcome: Some(outcome),
        };
        let thread = platform.spawn_worker("aof", Box::new(|| Box::new(writes)))?;
        let stored = aof.thread.set(thread).and(aof.fsync_thread.set(fsync_thread));
        assert!(stored.is_ok(), "the threads start once");
        // For what was submitted before it could be woken.
        aof.thread.get().into_iter().for_each(Waker::wake_by_ref);
        Ok(RunningAof { threads, writes_end, fsyncs_end })
    }

    /// Gives the AOF its writer, which times its writes with `clock`.
    pub(crate) fn new(aof: Arc<Aof>, writer: Writer<D>, clock: fn() -> u64) -> Self {
        aof.next_frame.store(writer.next_frame(), SeqCst);
        let writer = Arc::new(AofWriter::new(writer, clock));
        assert!(aof.writer.set(writer.clone()).is_ok(), "the AOF has one writer");
        Self { aof, writer }
    }

    /// Writes the next frame, if there is one.
    pub(crate) fn write(&self) -> io::Result<Outcome> {
        self.aof.needs_attention.store(false, SeqCst);
        self.writer.write(&self.aof)
    }

    pub(crate) fn is_fsync_due(&self, has_second_passed: bool) -> bool {
        let synced = self.aof.reached(Durability::Synced);
        let is_due = match self.aof.fsync_policy() {
            FsyncPolicy::Always => true,
            FsyncPolicy::EverySec => has_second_passed,
            FsyncPolicy::No => false,
        };
        (is_due || self.aof.wanted_synced.load(SeqCst) > synced)
            && self.aof.reached(Durability::Written) > synced
            && !self.aof.has_ended.load(SeqCst)
    }

    pub(crate) fn fsync(&self) -> Fsync {
        self.writer.fsync(&self.aof)
    }

    pub(crate) fn end_fsync(&self, fsync: Fsync) {
        self.writer.end_fsync(&self.aof, fsync);
    }

    /// Ends the AOF at a clean shutdown.
    pub(crate) fn end(&self) -> io::Result<()> {
        self.writer.end(&self.aof)
    }

    /// One step of each thread, before a second has passed.
    #[cfg(test)]
    pub(crate) fn work(&self) -> io::Result<()> {
        self.write()?;
        if self.is_fsync_due(false) {
            self.end_fsync(self.fsync());
        }
        Ok(())
    }
}

/// The handle that stops both threads.
pub(crate) struct RunningAof<D: Disk> {
    threads: AofThreads<D>,
    writes_end: oneshot::Receiver<io::Result<()>>,
    fsyncs_end: oneshot::Receiver<()>,
}

impl<D: SharedDisk> RunningAof<D> {
    /// Stops the threads after they have written everything. Fails if changes may have been lost.
    pub(crate) async fn stop(self) -> io::Result<()> {
        let aof = &self.threads.aof;
        aof.is_stopping.store(true, SeqCst);
        aof.thread.get().into_iter().chain(aof.fsync_thread.get()).for_each(Waker::wake_by_ref);
        let panicked = |_| Err(io::Error::other("the append-only log thread panicked"));
        self.writes_end.await.unwrap_or_else(panicked)?;
        // An fsync in progress may be the only one to learn of a failed writeback.
        _ = self.fsyncs_end.await;
        self.threads.end()
    }
}

/// The thread `aof`.
struct Writes<D: Disk> {
    threads: AofThreads<D>,
    platform: Arc<dyn Platform>,
    has_slept: bool,
    outcome: Option<oneshot::Sender<io::Result<()>>>,
}

impl<D: SharedDisk> Worker for Writes<D> {
    fn step(&mut self) -> NextStep {
        let aof = &self.threads.aof;
        if std::mem::take(&mut self.has_slept) {
            aof.is_asleep.store(false, SeqCst);
        }
        let is_stopping = aof.is_stopping.load(SeqCst);
        match self.threads.write() {
            Ok(Outcome::Progressed) => NextStep::Now,
            Ok(Outcome::Idle) if is_stopping => self.end(Ok(())),
            Ok(Outcome::Idle) => self.sleep(),
            Ok(Outcome::DiskFull) if is_stopping => self.fail(io::ErrorKind::StorageFull.into()),
            Ok(Outcome::DiskFull) => NextStep::Within(DISK_FULL_RETRY),
            Err(error) => self.fail(error),
        }
    }
}

impl<D: Disk> Writes<D> {
    fn sleep(&mut self) -> NextStep {
        let aof = &self.threads.aof;
        self.has_slept = true;
        aof.is_asleep.store(true, SeqCst);
        fence(SeqCst);
        match aof.is_written() && !aof.needs_attention.load(SeqCst) {
            true => NextStep::WhenWoken,
            false => NextStep::Now,
        }
    }

    fn fail(&mut self, error: io::Error) -> NextStep {
        self.threads.aof.has_ended.store(true, SeqCst);
        self.threads.aof.progress.wake_all();
        tracing::error!(%error, "the disk may have lost changes: stopping the node");
        self.platform.request_stop();
        self.end(Err(error))
    }

    fn end(&mut self, outcome: io::Result<()>) -> NextStep {
        // Nobody waits for it if the node has failed to start.
        _ = self.outcome.take().expect("it ends once").send(outcome);
        NextStep::Never
    }
}

/// The thread `aof-fsync`.
struct Fsyncs<D: Disk> {
    threads: AofThreads<D>,
    /// When the last fsync began.
    began: Instant,
    _running: oneshot::Sender<()>,
}

impl<D: SharedDisk> Worker for Fsyncs<D> {
    fn step(&mut self) -> NextStep {
        if self.threads.aof.is_stopping.load(SeqCst) {
            return NextStep::Never;
        }
        let left = SYNC_EVERY.saturating_sub(self.began.elapsed());
        if !self.threads.is_fsync_due(left.is_zero()) {
            return NextStep::Within(if left.is_zero() { SYNC_EVERY } else { left });
        }
        self.began = Instant::now();
        self.threads.end_fsync(self.threads.fsync());
        NextStep::Now
    }
}
