//! The loop of the snapshot thread: it writes a snapshot whenever one is requested or due.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use tokio::sync::oneshot;
use tokio::time::Instant;
use velodrome_control::platform::{NextStep, Platform, Worker};
use velodrome_storage::disk::Disk;

use super::thread::{SnapshotThread, Step};
use super::{SnapshotHost, Snapshots};
use crate::limits::{SAVE_CHECK_INTERVAL, SAVE_RETRY, SNAPSHOT_POLL_INTERVAL};

/// What the thread starts with.
pub(super) struct Setup {
    pub(super) shared: Arc<Snapshots>,
    pub(super) host: Arc<dyn SnapshotHost>,
    pub(super) platform: Arc<dyn Platform>,
    /// The size of the append-only log at the start.
    pub(super) old_aof_bytes: u64,
    /// By how much the append-only log must grow before a snapshot replaces it.
    pub(super) growth_bytes_min: u64,
    /// It is dropped when the thread ends.
    pub(super) _running: oneshot::Sender<()>,
}

pub(super) struct Schedule<D: Disk> {
    setup: Setup,
    writer: SnapshotThread<D>,
    latest: Beginning,
    saved_at: Instant,
    failed_at: Option<Instant>,
}

/// The node when a snapshot began.
struct Beginning {
    at: Instant,
    changes: u64,
    aof_bytes: u64,
}

impl<D: Disk> Schedule<D> {
    pub(super) fn new(setup: Setup, disk: D) -> Self {
        let now = Instant::now();
        Self {
            writer: SnapshotThread::new(setup.shared.clone(), disk),
            setup,
            latest: Beginning { at: now, changes: 0, aof_bytes: 0 },
            saved_at: now,
            failed_at: None,
        }
    }

    fn aof_bytes(&self) -> u64 {
        self.setup.old_aof_bytes + self.setup.shared.aof.written_bytes()
    }

    fn is_due(&self) -> bool {
        let Setup { shared, host, growth_bytes_min, .. } = &self.setup;
        !self.writer.is_busy()
            && self.failed_at.is_none_or(|at| at.elapsed() >= SAVE_RETRY)
            && (shared.is_due(&**host, self.saved_at.elapsed().as_secs())
                || shared.must_replace_aof(self.aof_bytes(), *growth_bytes_min))
    }

    fn work(&mut self) -> io::Result<Step> {
        if self.setup.shared.is_requested.load(SeqCst) || self.is_due() {
            let (changes, aof_bytes) = (self.setup.host.changes(), self.aof_bytes());
            self.latest = Beginning { at: Instant::now(), changes, aof_bytes };
            self.writer.begin(self.setup.platform.random())?;
        }
        self.writer.work()
    }

    fn record_success(&mut self) {
        let last = &self.setup.shared.last;
        let took_ms = self.latest.at.elapsed().as_millis() as u64;
        last.took_ms.store(took_ms, Relaxed);
        last.count.fetch_add(1, Relaxed);
        last.changes.store(self.latest.changes, Relaxed);
        last.aof_bytes.store(self.latest.aof_bytes, Relaxed);
        last.wall_ms.store(self.setup.platform.wall_ms(), Relaxed);
        (self.saved_at, self.failed_at) = (Instant::now(), None);
        tracing::info!(took_ms, bytes = last.bytes.load(Relaxed), "snapshot written");
        self.setup.shared.report_outcome(Ok(()));
    }

    fn record_failure(&mut self, error: io::Error) {
        tracing::error!(%error, "cannot write a snapshot; keeping the previous one");
        self.writer.abandon();
        self.failed_at = Some(Instant::now());
        self.setup.shared.report_outcome(Err(error));
    }
}

impl<D: Disk> Worker for Schedule<D> {
    fn step(&mut self) -> NextStep {
        if self.setup.shared.is_stopping.load(SeqCst) {
            self.writer.abandon();
            return NextStep::Never;
        }
        match self.work() {
            Ok(Step::Waiting) if self.writer.is_busy() => {
                return NextStep::Within(SNAPSHOT_POLL_INTERVAL);
            }
            Ok(Step::Waiting) => return NextStep::Within(SAVE_CHECK_INTERVAL),
            Ok(Step::Progressed) => {}
            Ok(Step::Published) => self.record_success(),
            Err(error) => self.record_failure(error),
        }
        NextStep::Now
    }
}
