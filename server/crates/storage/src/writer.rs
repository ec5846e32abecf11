//! Appends frames to the append-only log.
//!
//! Each file is synced before the next one begins, so only the last one can be torn. Files are
//! named after their first frame.

use std::io;
use std::sync::Arc;

use rustix::io::Errno;
use velodrome_engine::aof::{FileHeader, format_record};

use crate::current::CurrentFile;
use crate::disk::{AOF, Disk, END, file_name};
use crate::frame::{FrameBuffer, Payload, Prefixed};
use crate::limits::{AOF_FILE_BYTES_MIN, FILL_BYTES, FRAMES_PER_ERA};

/// Whether a [`Writer`] has failed because the disk is full, so that retrying is safe. After any
/// other error the state of the disk is unknown. Retrying would hide the loss, because the kernel
/// reports a failed writeback only once.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOSPC | Errno::DQUOT))
}

/// The writer of the append-only log.
pub struct Writer<D: Disk> {
    /// The directory that contains the files.
    pub disk: D,
    run_id: u64,
    file: Option<OpenFile<D::File>>,
    /// The number of the next frame.
    next_frame: u64,
    /// The last synced frame.
    synced: u64,
    /// The first frame of this run, or after a gap.
    first_frame: u64,
    frame: FrameBuffer,
    file_bytes_max: u64,
}

/// Where a snapshot begins in the append-only log.
#[derive(Clone, Copy, Debug)]
pub struct Cut {
    /// The snapshot covers all frames before this one.
    pub frame: u64,
    /// The first frame of the file that gets that frame. The snapshot replaces all earlier files.
    pub file: u64,
}

struct OpenFile<F> {
    /// Shared with an fsync in progress.
    file: Arc<F>,
    first_frame: u64,
    end: u64,
    /// Zeros have been written up to here.
    preallocated_len: u64,
    /// The marker of the current file has a frame that no snapshot covers.
    is_marked: bool,
}

impl<D: Disk> Writer<D> {
    /// Continues the append-only log at `next_frame`, in a new file. `run_id` must be random.
    pub fn new(disk: D, run_id: u64, next_frame: u64, file_bytes_max: u64) -> Self {
        let frame = FrameBuffer::default();
        Self {
            disk,
            run_id,
            file: None,
            next_frame,
            synced: next_frame - 1,
            first_frame: next_frame,
            frame,
            file_bytes_max,
        }
    }

    /// The number of the next frame.
    pub fn next_frame(&self) -> u64 {
        self.next_frame
    }

    /// The number of the last fsynced frame; 0 if there is none since the last gap in the AOF.
    pub fn synced(&self) -> u64 {
        if self.synced < self.first_frame { 0 } else { self.synced }
    }

    /// Whether any frame has not been synced yet.
    pub fn is_unsynced(&self) -> bool {
        self.synced + 1 < self.next_frame
    }

    /// The file with the unsynced frames, and the last of them. Another thread may sync the file while
    /// frames are appended, and then call [`Writer::mark_synced`].
    pub fn unsynced(&self) -> Option<(Arc<D::File>, u64)> {
        let open = self.file.as_ref().filter(|_| self.is_unsynced())?;
        Some((Arc::clone(&open.file), self.next_frame - 1))
    }

    /// Records that the frames up to this one are durable.
    pub fn mark_synced(&mut self, frame: u64) {
        assert!(frame < self.next_frame, "only a written frame can be synced");
        self.synced = self.synced.max(frame);
    }

    /// Whether a frame of this length takes only a write to the current file.
    pub fn takes_one_write(&self, frame_len: usize) -> bool {
        self.fits(frame_len) && self.file.as_ref().is_some_and(|open| open.is_marked)
    }

    fn fits(&self, frame_len: usize) -> bool {
        self.file.as_ref().is_some_and(|open| open.end + frame_len as u64 <= self.file_bytes_max)
    }

    /// Appends one frame with these records, durably if `write_through` is set.
    pub fn append(
        &mut self,
        records: &(impl Payload + ?Sized),
        write_through: bool,
    ) -> io::Result<()> {
        if !self.fits(records.frame_len()) {
            self.begin_file()?;
        }
        let Some(open) = &self.file else { return Ok(()) };
        if open.is_marked {
            return self.append_frame(records, write_through);
        }
        let current = CurrentFile { first_frame: open.first_frame, written_frame: self.next_frame };
        let is_first = current.first_frame == current.written_frame;
        let prefix = if is_first { format_record() } else { Vec::new() };
        self.append_frame(&Prefixed { prefix: &prefix, records }, write_through)?;
        // The frame must not be written again, so after an error the next one tries instead.
        let is_marked = current.write(&self.disk).is_ok();
        self.file.iter_mut().for_each(|open| open.is_marked = is_marked);
        Ok(())
    }

    fn append_frame(
        &mut self,
        records: &(impl Payload + ?Sized),
        write_through: bool,
    ) -> io::Result<()> {
        let len = records.frame_len();
        let (numbers, unsynced) = ((self.run_id, self.next_frame, self.synced), self.is_unsynced());
        let Self { disk, file: Some(open), frame, file_bytes_max, .. } = self else {
            return Ok(());
        };
        if write_through {
            open.preallocate(disk, len as u64, *file_bytes_max)?;
        }
        let mut offset = open.end;
        frame.write(records, numbers, |bytes| {
            match write_through && !unsynced {
                true => disk.write_through(&open.file, offset, bytes)?,
                false => disk.write(&open.file, offset, bytes)?,
            }
            offset += bytes.len() as u64;
            Ok(())
        })?;
        open.end = offset;
        self.next_frame += 1;
        match write_through && unsynced {
            true => self.sync()?,
            false if write_through => self.synced = self.next_frame - 1,
            false => {}
        }
        Ok(())
    }

    /// Continues in a new file, accepting that the last frames may be lost.
    pub fn start_new_file(&mut self) {
        (self.file, self.synced, self.first_frame) = (None, self.next_frame - 1, self.next_frame);
    }

    /// Continues after a period in which the AOF was disabled: starts a new file and skips to the
    /// next range of frame numbers (era), so that the gap is detectable.
    pub fn begin_era(&mut self) {
        self.next_frame = (self.next_frame / FRAMES_PER_ERA + 1) * FRAMES_PER_ERA;
        self.start_new_file();
    }

    /// Prepares for a snapshot that begins now, by ending the current file unless that is small.
    pub fn cut(&mut self) -> io::Result<Cut> {
        let bytes_min = AOF_FILE_BYTES_MIN.min(self.file_bytes_max / 2);
        if self.file.as_ref().is_some_and(|open| open.end >= bytes_min) {
            self.end_file()?;
        }
        self.file.iter_mut().for_each(|open| open.is_marked = false);
        let file = self.file.as_ref().map_or(self.next_frame, |open| open.first_frame);
        Ok(Cut { frame: self.next_frame, file })
    }

    /// Syncs and closes the current file. The next frame begins a new one.
    fn end_file(&mut self) -> io::Result<()> {
        if self.is_unsynced() {
            self.sync()?;
        }
        self.file = None;
        Ok(())
    }

    /// Makes all frames durable.
    fn sync(&mut self) -> io::Result<()> {
        if let Some(open) = &self.file {
            // Even ENOSPC is not retryable here: earlier writes may have been lost. Wrapping the
            // error hides its code from `is_disk_full`.
            self.disk.sync(&open.file).map_err(io::Error::other)?;
        }
        self.synced = self.next_frame - 1;
        Ok(())
    }

    /// Records where the append-only log ends, so that recovery can detect a lost tail.
    pub fn write_end_marker(&self) -> io::Result<()> {
        self.create_with_header(END).map(drop)
    }

    fn begin_file(&mut self) -> io::Result<()> {
        self.end_file()?;
        let file = Arc::new(self.create_with_header(&file_name(self.next_frame, AOF))?);
        let end = FileHeader::LEN as u64;
        let first_frame = self.next_frame;
        self.file =
            Some(OpenFile { file, first_frame, end, preallocated_len: end, is_marked: false });
        Ok(())
    }

    /// Durably creates a file whose header names the next frame.
    fn create_with_header(&self, name: &str) -> io::Result<D::File> {
        let file = self.disk.create(name)?;
        let header = FileHeader { run_id: self.run_id, first_frame: self.next_frame };
        self.disk.write(&file, 0, &header.encode())?;
        self.disk.sync(&file)?;
        self.disk.sync_dir()?;
        Ok(file)
    }
}

impl<F> OpenFile<F> {
    /// Preallocates the next `len` bytes with zeros. A synchronous overwrite is faster than a write
    /// that extends the file.
    fn preallocate<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        len: u64,
        file_bytes_max: u64,
    ) -> io::Result<()> {
        let end = self.end + len;
        if end > self.preallocated_len {
            let from = self.preallocated_len.max(self.end);
            let until = (from + FILL_BYTES).min(file_bytes_max).max(end);
            let zeros = vec![0; (until - from).min(FILL_BYTES) as usize];
            for at in (from..until).step_by(zeros.len()) {
                disk.write(&self.file, at, &zeros[..zeros.len().min((until - at) as usize)])?;
            }
            self.preallocated_len = until;
        }
        Ok(())
    }
}
