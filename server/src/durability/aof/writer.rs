//! Writes the frames of the append-only log, and syncs them.
//!
//! One thread at a time writes, under a lock. That is usually the shard that has just queued its
//! changes: a small `pwrite` takes 0.7 µs, while waking the AOF thread doubles the CPU time of a lone
//! client's `SET`. A shard never waits for the lock. Whoever holds it therefore looks at the queue
//! again after releasing it.
//!
//! An fsync holds no lock, or replies would wait for it once a second.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{Ordering, fence};

use parking_lot::Mutex;
use velodrome_atomics::ShardSet;
use velodrome_config::FsyncPolicy;
use velodrome_engine::aof::{self, RECORDS_LEN_MAX};
use velodrome_storage::disk::Disk;
use velodrome_storage::frame::Payload;
use velodrome_storage::writer::{Cut, Writer, is_disk_full};

use super::{Aof, Durability, Queued, SharedWriter};
use crate::durability::records::Records;
use crate::limits::{
    FRAME_BYTES_TARGET, SHARD_FRAME_BYTES_MAX, SHARD_FRAMES_MAX, SLOW_WRITE, SLOW_WRITE_MEMORY,
};

/// The writer of the append-only log, which all threads share.
pub(super) struct AofWriter<D: Disk> {
    /// For fsyncs outside the lock.
    disk: D,
    /// Nanoseconds since boot.
    clock: fn() -> u64,
    frames: Mutex<Frames<D>>,
}

struct Frames<D: Disk> {
    writer: Writer<D>,
    /// What was taken from the queue, for later frames.
    pending: VecDeque<Queued>,
    /// What goes into the next frame, with its last submission and its lowest era.
    batch: Vec<Records>,
    batch_end: u64,
    batch_era: u64,
    /// How many times logging was enabled.
    eras: u64,
    /// Until then shards leave their frames to the AOF thread, because a write was slow.
    slow_until_ns: u64,
    /// An error after which changes may be lost. Nothing is written until the AOF thread has it.
    failure: Option<io::Error>,
}

/// The outcome of an attempt to write a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Progressed,
    /// Nothing was queued.
    Idle,
    /// The frame must be written again later.
    DiskFull,
}

/// An fsync that has ended. It counts only for what was written before it began.
#[must_use]
pub(crate) struct Fsync {
    frame: Option<u64>,
    submission: u64,
    began_ns: u64,
    outcome: io::Result<()>,
}

impl<D: Disk + Clone> AofWriter<D> {
    pub(super) fn new(writer: Writer<D>, clock: fn() -> u64) -> Self {
        let (pending, batch, batch_end, batch_era, eras, slow_until_ns, failure) =
            Default::default();
        let disk = writer.disk.clone();
        let frames =
            Frames { writer, pending, batch, batch_end, batch_era, eras, slow_until_ns, failure };
        Self { disk, clock, frames: Mutex::new(frames) }
    }
}

impl<D: Disk> AofWriter<D> {
    /// Writes the next frame, as the AOF thread. Fails if changes that were acknowledged as synced
    /// may be lost, or if the disk fails again before a snapshot has replaced the AOF.
    pub(super) fn write(&self, aof: &Aof) -> io::Result<Outcome> {
        let mut frames = self.frames.lock();
        let outcome = frames.failure.take().map_or(Ok(()), Err).and_then(|()| {
            frames.collect_batch(aof, None);
            frames.write_batch(aof, self.clock, None)
        });
        match outcome {
            Err(error) if aof.fsync_policy() != FsyncPolicy::Always && !aof.has_gap() => {
                aof.gaps.fetch_add(1, Ordering::SeqCst);
                tracing::error!(%error, "the disk may have lost changes: replacing the append-only log with a snapshot");
                frames.writer.start_new_file();
                Ok(Outcome::Progressed)
            }
            // No later fsync may claim that all is well.
            outcome => outcome.inspect_err(|error| frames.failure = Some(error.kind().into())),
        }
    }

    /// Syncs all that has been written. [`AofWriter::end_fsync`] makes that known.
    pub(super) fn fsync(&self, aof: &Aof) -> Fsync {
        let (unsynced, submission) =
            self.locked(aof, |it| (it.writer.unsynced(), aof.reached(Durability::Written)));
        let began_ns = (self.clock)();
        aof.fsync_timer.begin();
        let outcome = unsynced.as_ref().map_or(Ok(()), |(file, _)| self.disk.sync(file));
        aof.fsync_timer.end();
        Fsync { frame: unsynced.map(|it| it.1), submission, began_ns, outcome }
    }

    pub(super) fn end_fsync(&self, aof: &Aof, fsync: Fsync) {
        self.locked(aof, |frames| match fsync.outcome {
            Err(error) => frames.fail(aof, error),
            // The kernel reports a failed writeback only once.
            Ok(()) if frames.failure.is_some() => {}
            Ok(()) => {
                fsync.frame.into_iter().for_each(|frame| frames.writer.mark_synced(frame));
                let since_ns = if frames.writer.is_unsynced() { fsync.began_ns } else { 0 };
                frames.publish_synced(aof, fsync.submission, since_ns);
            }
        });
    }

    /// At shutdown, syncs the AOF and writes the end marker, with which recovery detects a lost tail.
    pub(super) fn end(&self, aof: &Aof) -> io::Result<()> {
        self.end_fsync(aof, self.fsync(aof));
        let mut frames = self.frames.lock();
        frames.failure.take().map_or(Ok(()), Err)?;
        if aof.written_bytes() > 0
            && !aof.is_incomplete()
            && let Err(error) = frames.writer.write_end_marker()
        {
            tracing::warn!(%error, "cannot mark the end of the append-only log: a lost tail would go undetected");
        }
        Ok(())
    }

    /// Takes the lock for something other than a write.
    fn locked<R>(&self, aof: &Aof, run: impl FnOnce(&mut Frames<D>) -> R) -> R {
        let result = run(&mut self.frames.lock());
        fence(Ordering::SeqCst);
        if !aof.is_written() {
            aof.wake();
        }
        result
    }
}

impl<D: Disk<File: Send + Sync> + Send + Sync> SharedWriter for AofWriter<D> {
    fn write_as_shard(&self, aof: &Aof, served: &mut ShardSet) -> bool {
        for _ in 0..SHARD_FRAMES_MAX {
            fence(Ordering::SeqCst);
            let Some(mut frames) = self.frames.try_lock() else { return true };
            if frames.failure.is_some() || !frames.batch.is_empty() {
                return false;
            }
            frames.collect_batch(aof, Some(served));
            if !frames.batch.is_empty() {
                let is_slow = frames.slow_until_ns > 0 && (self.clock)() < frames.slow_until_ns;
                if is_slow || !frames.is_batch_quick() {
                    return false;
                }
                frames.slow_until_ns = 0;
            }
            match frames.write_batch(aof, self.clock, Some(served)) {
                Ok(Outcome::Progressed | Outcome::Idle) => drop(frames),
                Ok(Outcome::DiskFull) => return false,
                Err(error) => {
                    frames.fail(aof, error);
                    return false;
                }
            }
            fence(Ordering::SeqCst);
            if aof.is_written() {
                return true;
            }
        }
        false
    }

    fn cut(&self, aof: &Aof) -> io::Result<Cut> {
        // This leaves little to sync under the lock.
        self.end_fsync(aof, self.fsync(aof));
        self.locked(aof, |frames| {
            let error = match &frames.failure {
                Some(error) => error.kind().into(),
                None => match frames.writer.cut() {
                    Ok(cut) => return Ok(cut),
                    Err(error) => error,
                },
            };
            let reported = io::Error::other(format!("the append-only log has failed: {error}"));
            frames.fail(aof, error);
            Err(reported)
        })
    }
}

impl<D: Disk> Frames<D> {
    /// Collects whole submissions for the next frame, unless an earlier batch is still unwritten.
    fn collect_batch(&mut self, aof: &Aof, mut served: Option<&mut ShardSet>) {
        if !self.batch.is_empty() {
            return;
        }
        self.pending.append(&mut aof.queue.lock());
        // All that precedes these offsets is written, so they wait for no later frame.
        while let Some(bare) = self.pending.pop_front_if(|it| it.records.is_empty()) {
            self.publish_written(aof, bare.submission, served.as_deref_mut());
        }
        let mut bytes = 0;
        self.batch_era = u64::MAX;
        while let Some(Queued { submission, era, records }) = self
            .pending
            .pop_front_if(|it| bytes < FRAME_BYTES_TARGET || it.submission == self.batch_end)
        {
            bytes += records.len();
            (self.batch_end, self.batch_era) = (submission, era.min(self.batch_era));
            if !records.is_empty() {
                self.batch.push(records);
            }
        }
        // Afterwards, so that an era's file gets no changes of the next.
        self.begin_era(aof);
    }

    /// Handles `CONFIG SET appendonly yes`: starts a new range of frame numbers (an era) and
    /// records a gap for the time in which the AOF was disabled. Once all shards are logging, a
    /// snapshot covers the gap.
    fn begin_era(&mut self, aof: &Aof) {
        let enable_count = aof.enable_count.load(Ordering::SeqCst);
        while self.eras * aof.shards < enable_count {
            self.eras += 1;
            self.writer.begin_era();
            aof.next_frame.store(self.writer.next_frame(), Ordering::Release);
            aof.gaps.fetch_add(1, Ordering::SeqCst);
        }
        while (aof.eras.load(Ordering::SeqCst) + 1) * aof.shards <= enable_count {
            aof.gaps.fetch_add(1, Ordering::SeqCst);
            aof.eras.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Whether the batch takes one small write: a new file would take three fsyncs.
    fn is_batch_quick(&self) -> bool {
        let len = self.batch.frame_len();
        len <= SHARD_FRAME_BYTES_MAX && self.writer.takes_one_write(len)
    }

    /// Writes the batch as one frame. A shard collects the `served` shards, and wakes them itself. An
    /// error means that changes may be lost.
    fn write_batch(
        &mut self,
        aof: &Aof,
        clock: fn() -> u64,
        served: Option<&mut ShardSet>,
    ) -> io::Result<Outcome> {
        if self.batch.is_empty() {
            return Ok(Outcome::Idle);
        }
        let syncs = served.is_none() && aof.fsync_policy() == FsyncPolicy::Always;
        let is_quick = !syncs && self.is_batch_quick();
        let began_ns = clock();
        aof.write_timer.begin();
        let appended = self.append_batch(syncs);
        aof.write_timer.end();
        let now_ns = clock();
        if is_quick && now_ns - began_ns > SLOW_WRITE.as_nanos() as u64 {
            self.slow_until_ns = now_ns + SLOW_WRITE_MEMORY.as_nanos() as u64;
        }
        match appended {
            Err(error) if is_disk_full(&error) => {
                aof.set_disk_full(true);
                return Ok(Outcome::DiskFull);
            }
            appended => appended?,
        }
        aof.set_disk_full(false);
        // Replaying changes of an earlier era could restore keys that were deleted while logging
        // was off, so a snapshot must begin after them.
        if self.batch_era < self.eras {
            aof.gaps.fetch_add(1, Ordering::SeqCst);
        }
        aof.next_frame.store(self.writer.next_frame(), Ordering::Release);
        aof.recycle(&mut self.batch);
        if self.writer.is_unsynced() && aof.unsynced_since_ns.load(Ordering::Relaxed) == 0 {
            aof.unsynced_since_ns.store(now_ns, Ordering::Relaxed);
        }
        self.publish_written(aof, self.batch_end, served);
        Ok(Outcome::Progressed)
    }

    /// Publishes that all submissions up to this one are in the file.
    fn publish_written(&self, aof: &Aof, submission: u64, served: Option<&mut ShardSet>) {
        let shards = aof.progress.advance(Durability::Written, submission);
        match served {
            Some(served) => served.merge(shards),
            None => aof.progress.wake(shards),
        }
        if !self.writer.is_unsynced() {
            self.publish_synced(aof, submission, 0);
        }
        aof.wake_for_fsync();
    }

    fn append_batch(&mut self, write_through: bool) -> io::Result<()> {
        let Self { batch, writer, .. } = self;
        if batch.len_bytes() <= RECORDS_LEN_MAX {
            return writer.append(batch, write_through);
        }
        // The batch exceeds the maximum frame size. Writing changes twice after an error is
        // harmless.
        for records in batch {
            if records.len() <= RECORDS_LEN_MAX {
                writer.append(records, write_through)?;
                continue;
            }
            let mut rest = &records.to_bytes()[..];
            while !rest.is_empty() {
                let (records, later) = rest.split_at(aof::fitting_len(rest));
                writer.append(records, write_through)?;
                rest = later;
            }
        }
        Ok(())
    }

    /// Publishes that all submissions up to this one are synced. Later ones have been unsynced since
    /// `since_ns`, which is 0 if there are none.
    fn publish_synced(&self, aof: &Aof, submission: u64, since_ns: u64) {
        aof.unsynced_since_ns.store(since_ns, Ordering::Relaxed);
        aof.synced_frame.store(self.writer.synced(), Ordering::Release);
        aof.progress.wake(aof.progress.advance(Durability::Synced, submission));
    }

    fn fail(&mut self, aof: &Aof, error: io::Error) {
        self.failure.get_or_insert(error);
        aof.request_attention();
    }
}
