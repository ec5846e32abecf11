//! Appends frames to the append-only log.
//!
//! Each file is synced before the next one begins, so only the last one can be torn. Files are
//! named after their first frame.

use std::io;

use rustix::io::Errno;
use velodrome_engine::log::{self, FRAME_HEAD_LEN, FileHead};

use crate::disk::{Disk, END, LOG, name_of};
use crate::limits::{FILL_BYTES, FRAMES_PER_ERA, LOG_BUFFER_KEPT_BYTES};

/// Why a write or sync failed.
#[derive(Debug)]
pub enum Trouble {
    /// The disk is full. Retrying is safe.
    Full,
    /// The state of the disk is unknown. Retrying would hide the loss, because the kernel reports a
    /// failed writeback only once.
    Broken(io::Error),
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::NOSPC | Errno::DQUOT) => Self::Full,
            _ => Self::Broken(error),
        }
    }
}

/// The writer of the append-only log.
pub struct Writer<D: Disk> {
    /// The directory that contains the files.
    pub disk: D,
    run: u64,
    file: Option<Open<D::File>>,
    /// The number of the next frame.
    next: u64,
    /// The last synced frame.
    synced: u64,
    /// The first frame of this run, or after a gap.
    first: u64,
    frame: Vec<u8>,
    file_bytes_max: u64,
}

struct Open<F> {
    file: F,
    end: u64,
    /// Zeros have been written up to here.
    filled: u64,
}

impl<D: Disk> Writer<D> {
    /// Continues the append-only log at frame `next`, in a new file. `run` must be random.
    pub fn new(disk: D, run: u64, next: u64, file_bytes_max: u64) -> Self {
        let frame = Vec::new();
        Self { disk, run, file: None, next, synced: next - 1, first: next, frame, file_bytes_max }
    }

    /// The number of the next frame.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// The last synced frame; 0 if there is none since the last gap.
    pub fn synced(&self) -> u64 {
        if self.synced < self.first { 0 } else { self.synced }
    }

    /// Whether any frame has not been synced yet.
    pub fn is_unsynced(&self) -> bool {
        self.synced + 1 < self.next
    }

    /// Appends one frame with these records, durably if `write_through` is set.
    pub fn append<'a>(
        &mut self,
        records: impl Iterator<Item = &'a [u8]>,
        through: bool,
    ) -> Result<(), Trouble> {
        self.frame.clear();
        self.frame.shrink_to(LOG_BUFFER_KEPT_BYTES);
        self.frame.resize(FRAME_HEAD_LEN, 0);
        records.for_each(|records| self.frame.extend_from_slice(records));
        let len = self.frame.len() as u64;
        let fits = |open: &Open<_>| open.end + len <= self.file_bytes_max;
        if !self.file.as_ref().is_some_and(fits) {
            self.begin_file()?;
        }
        log::seal(&mut self.frame, self.run, self.next, self.synced);
        let unsynced = self.is_unsynced();
        let Self { disk, file: Some(open), frame, file_bytes_max, .. } = self else {
            return Ok(());
        };
        if through {
            open.fill(disk, frame.len() as u64, *file_bytes_max)?;
        }
        match through && !unsynced {
            true => disk.write_through(&open.file, open.end, frame)?,
            false => disk.write(&open.file, open.end, frame)?,
        }
        open.end += frame.len() as u64;
        self.next += 1;
        match through && unsynced {
            true => self.sync()?,
            false if through => self.synced = self.next - 1,
            false => {}
        }
        Ok(())
    }

    /// Continues in a new file, accepting that the last frames may be lost.
    pub fn begin_anew(&mut self) {
        (self.file, self.synced, self.first) = (None, self.next - 1, self.next);
    }

    /// Continues after a period in which changes were not logged.
    pub fn begin_era(&mut self) {
        self.next = (self.next / FRAMES_PER_ERA + 1) * FRAMES_PER_ERA;
        self.begin_anew();
    }

    /// Makes all frames durable.
    pub fn sync(&mut self) -> Result<(), Trouble> {
        if let Some(open) = &self.file {
            // Even ENOSPC is not retryable here: earlier writes may have been lost.
            self.disk.sync(&open.file).map_err(Trouble::Broken)?;
        }
        self.synced = self.next - 1;
        Ok(())
    }

    /// Records where the append-only log ends, so that recovery can detect a lost tail.
    pub fn note_end(&self) -> io::Result<()> {
        let file = self.disk.create(END)?;
        self.disk.write(&file, 0, &FileHead { run: self.run, first: self.next }.encode())?;
        self.disk.sync(&file)?;
        self.disk.sync_names()
    }

    fn begin_file(&mut self) -> Result<(), Trouble> {
        if self.is_unsynced() {
            self.sync()?;
        }
        self.file = None;
        let file = self.disk.create(&name_of(self.next, LOG))?;
        self.disk.write(&file, 0, &FileHead { run: self.run, first: self.next }.encode())?;
        self.disk.sync(&file)?;
        self.disk.sync_names()?;
        let end = FileHead::LEN as u64;
        self.file = Some(Open { file, end, filled: end });
        Ok(())
    }
}

impl<F> Open<F> {
    /// Preallocates the next `len` bytes with zeros. A synchronous overwrite is faster than a write
    /// that extends the file.
    fn fill<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        len: u64,
        file_bytes_max: u64,
    ) -> io::Result<()> {
        let end = self.end + len;
        if end > self.filled {
            let from = self.filled.max(self.end);
            let until = (from + FILL_BYTES).min(file_bytes_max).max(end);
            disk.write(&self.file, from, &vec![0; (until - from) as usize])?;
            self.filled = until;
        }
        Ok(())
    }
}
