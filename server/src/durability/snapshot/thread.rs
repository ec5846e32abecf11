//! Writes the file of a snapshot, step by step.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_engine::aof::{FileHeader, format_record};
use velodrome_process::write_timer::WriteTimer;
use velodrome_storage::disk::{AOF, Disk, NEW, SNAPSHOT, file_name, first_frame_of};
use velodrome_storage::frame::{FrameBuffer, Payload};
use velodrome_storage::writer::Cut;

use super::Snapshots;
use super::feed::State;
use crate::durability::aof::{Continuity, Durability};
use crate::limits::SNAPSHOT_UNSYNCED_BYTES_MAX;

pub(crate) struct SnapshotThread<D: Disk> {
    shared: Arc<Snapshots>,
    disk: D,
    current: Option<InProgress<D::File>>,
}

/// The snapshot that is being written.
struct InProgress<F> {
    file: F,
    run_id: u64,
    cut: Cut,
    /// The number of its own next frame.
    next_frame: u64,
    offset: u64,
    synced_offset: u64,
    frame: FrameBuffer,
    /// The state of the append-only log when it began.
    aof: Continuity,
}

/// The outcome of one step of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Some work was done.
    Progressed,
    /// Waiting for the shards or the append-only log.
    Waiting,
    /// The snapshot is complete and durable.
    Published,
}

impl<D: Disk> SnapshotThread<D> {
    pub(crate) fn new(shared: Arc<Snapshots>, disk: D) -> Self {
        Self { shared, disk, current: None }
    }

    /// Begins a snapshot in place of any that is in progress, and wakes the shards to write their
    /// items. `run_id` must be random.
    pub(crate) fn begin(&mut self, run_id: u64) -> io::Result<()> {
        self.abandon();
        let Self { shared, disk, current } = self;
        shared.is_running.store(true, Ordering::SeqCst);
        shared.is_requested.store(false, Ordering::SeqCst);
        let aof = shared.aof.continuity();
        let cut @ Cut { frame: first_frame, .. } = shared.aof.cut()?;
        let current = current.insert(InProgress {
            file: disk.create(&file_name(first_frame, NEW))?,
            run_id,
            cut,
            next_frame: 1,
            offset: FileHeader::LEN as u64,
            synced_offset: 0,
            frame: FrameBuffer::default(),
            aof,
        });
        disk.write(&current.file, 0, &FileHeader { run_id, first_frame }.encode())?;
        current.write_frame(disk, &shared.write_timer, &format_record()[..], 0)?;
        // The file of a SAVE may be kept under a name, without the append-only log.
        shared.feed.begin(!aof.is_on || !shared.waiting.lock().is_empty());
        shared.mailboxes.wake_all();
        Ok(())
    }

    /// Writes what the shards have queued, and publishes the snapshot once it is complete.
    pub(crate) fn work(&mut self) -> io::Result<Step> {
        let Self { shared, disk, current: Some(current) } = self else { return Ok(Step::Waiting) };
        let (records, state) = shared.feed.take();
        let is_logged = match state {
            State::Open(_) => false,
            State::Ended(submission) if current.aof.is_on => {
                shared.aof.request_sync(submission);
                shared.aof.reached(Durability::Synced) >= submission
            }
            State::Ended(_) => shared.aof.queued_bytes() == 0,
            State::Closed => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the disk is too slow"));
            }
        };
        // After a gap, the AOF does not continue this snapshot. One that is being turned off may
        // still get frames, whose replay could restore keys that were deleted since.
        if shared.aof.continuity() != current.aof
            || !current.aof.is_on && shared.aof.next_frame() != current.cut.frame
        {
            shared.is_requested.store(true, Ordering::SeqCst);
            self.abandon();
            return Ok(Step::Progressed);
        }
        if !records.is_empty() {
            shared.mailboxes.wake_all();
            // An empty frame would end the file.
            if records.len_bytes() > 0 {
                current.write_frame(disk, &shared.write_timer, &records, 0)?;
            }
            return Ok(Step::Progressed);
        }
        if is_logged {
            return self.publish().map(|()| Step::Published);
        }
        match shared.quiescence.round().is_some() && shared.aof.is_unwritable() {
            true if matches!(state, State::Ended(_)) => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(Step::Waiting),
        }
    }

    /// Renames the snapshot to its final name and removes the files that it replaces.
    fn publish(&mut self) -> io::Result<()> {
        let Self { shared, disk, current: Some(current) } = self else { return Ok(()) };
        // An empty frame marks the snapshot as complete, and names the last frame of the
        // append-only log that must be replayed after it.
        let needed = if current.aof.is_on { shared.aof.synced_frame() } else { 0 };
        current.write_frame(disk, &shared.write_timer, &b""[..], needed)?;
        disk.sync(&current.file)?;
        let Cut { frame: first, file: first_file } = current.cut;
        disk.rename(&file_name(first, NEW), &file_name(first, SNAPSHOT))?;
        shared.last.bytes.store(current.offset, Ordering::Relaxed);
        let gaps = current.aof.gaps;
        self.current = None;
        shared.feed.close();
        disk.sync_dir()?;
        shared.aof.cover_gaps(gaps);
        let mut names = disk.names()?;
        // Oldest first, so that a crash leaves no gap in the append-only log.
        names.sort_unstable();
        let is_replaced = |name: &&String| {
            first_frame_of(name, AOF).is_some_and(|it| it < first_file)
                || first_frame_of(name, SNAPSHOT).is_some_and(|it| it < first)
        };
        names.iter().filter(is_replaced).try_for_each(|name| disk.remove(name))
    }

    /// Whether a snapshot is being written.
    pub(crate) fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// Abandons the snapshot in progress, if there is one.
    pub(crate) fn abandon(&mut self) {
        self.shared.feed.close();
        if let Some(current) = self.current.take()
            && let Err(error) = self.disk.remove(&file_name(current.cut.frame, NEW))
        {
            tracing::warn!(%error, "cannot remove an unfinished snapshot; the next start will remove it");
        }
    }
}

impl<F> InProgress<F> {
    fn write_frame<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        timer: &WriteTimer,
        records: &(impl Payload + ?Sized),
        synced_frame: u64,
    ) -> io::Result<()> {
        let mut write = |bytes: &[u8]| {
            disk.write(&self.file, self.offset, bytes)?;
            self.offset += bytes.len() as u64;
            // Sync incrementally, so that the append-only log's fsyncs never wait for much data.
            if self.offset - self.synced_offset >= SNAPSHOT_UNSYNCED_BYTES_MAX {
                disk.sync(&self.file)?;
                self.synced_offset = self.offset;
            }
            Ok(())
        };
        self.frame.write(records, (self.run_id, self.next_frame, synced_frame), |bytes| {
            timer.begin();
            let written = write(bytes);
            timer.end();
            written
        })?;
        self.next_frame += 1;
        Ok(())
    }
}
