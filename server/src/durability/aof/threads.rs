//! The threads of the append-only log: `aof` writes the frames that the shards leave to it, and
//! `aof-fsync` syncs them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering::SeqCst, fence};
use std::thread::{Builder, JoinHandle, Thread, park, park_timeout};
use std::time::Instant;

use velodrome_config::FsyncPolicy;
use velodrome_process::clock::boot_ns;
use velodrome_process::signals;
use velodrome_storage::disk::Disk;
use velodrome_storage::writer::Writer;

use super::writer::{AofWriter, Fsync, Outcome};
use super::{Aof, Durability};
use crate::limits::{DISK_FULL_RETRY, SYNC_EVERY};

/// The work of both threads. A simulation does it step by step.
#[derive(Clone)]
pub(crate) struct AofThreads<D: Disk> {
    aof: Arc<Aof>,
    writer: Arc<AofWriter<D>>,
}

impl<D: Disk<File: Send + Sync> + Clone + Send + Sync + 'static> AofThreads<D> {
    /// Starts both threads. The AOF continues at the writer's position.
    pub(crate) fn start(aof: &Arc<Aof>, writer: Writer<D>) -> io::Result<()> {
        let threads = Self::new(aof.clone(), writer, boot_ns);
        let for_fsyncs = threads.clone();
        let fsyncs =
            Builder::new().name("aof-fsync".into()).spawn(move || for_fsyncs.run_fsyncs())?;
        let fsync_thread = fsyncs.thread().clone();
        let handle = Builder::new().name("aof".into()).spawn(move || threads.run(fsyncs))?;
        let stored =
            aof.thread.set(handle.thread().clone()).and(aof.fsync_thread.set(fsync_thread));
        assert!(stored.is_ok(), "the threads start once");
        *aof.handle.lock() = Some(handle);
        // For what was submitted before it could be woken.
        aof.thread.get().into_iter().for_each(Thread::unpark);
        Ok(())
    }

    /// Gives the AOF its writer, which times its writes with `clock`.
    pub(crate) fn new(aof: Arc<Aof>, writer: Writer<D>, clock: fn() -> u64) -> Self {
        aof.next_frame.store(writer.next_frame(), SeqCst);
        let writer = Arc::new(AofWriter::new(writer, clock));
        assert!(aof.writer.set(writer.clone()).is_ok(), "the AOF has one writer");
        Self { aof, writer }
    }

    fn run(&self, fsyncs: JoinHandle<()>) -> io::Result<()> {
        if let Err(error) = self.write_until_stopped() {
            self.aof.has_ended.store(true, SeqCst);
            self.aof.progress.wake_all();
            tracing::error!(%error, "the disk may have lost changes: stopping the node");
            signals::request_stop();
            return Err(error);
        }
        fsyncs.thread().unpark();
        fsyncs.join().map_err(|_| io::Error::other("the fsync thread panicked"))?;
        self.end()
    }

    fn write_until_stopped(&self) -> io::Result<()> {
        loop {
            let is_stopping = self.aof.is_stopping.load(SeqCst);
            match self.write()? {
                Outcome::Progressed => {}
                Outcome::Idle if is_stopping => return Ok(()),
                Outcome::Idle => self.sleep(),
                Outcome::DiskFull if is_stopping => return Err(io::ErrorKind::StorageFull.into()),
                Outcome::DiskFull => park_timeout(DISK_FULL_RETRY),
            }
        }
    }

    fn sleep(&self) {
        self.aof.is_asleep.store(true, SeqCst);
        fence(SeqCst);
        if self.aof.is_written() && !self.aof.needs_attention.load(SeqCst) {
            park();
        }
        self.aof.is_asleep.store(false, SeqCst);
    }

    fn run_fsyncs(&self) {
        let mut began = Instant::now();
        while !self.aof.is_stopping.load(SeqCst) {
            let left = SYNC_EVERY.saturating_sub(began.elapsed());
            if self.is_fsync_due(left.is_zero()) {
                began = Instant::now();
                self.end_fsync(self.fsync());
            } else {
                park_timeout(if left.is_zero() { SYNC_EVERY } else { left });
            }
        }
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
