//! Direct I/O for snapshots. Bypassing the page cache keeps a snapshot from evicting cached pages,
//! and keeps the append-only log's fsyncs from queueing behind it.
//!
//! glommio does the writes. If the host does not support direct I/O, ordinary buffered writes are
//! used.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;

use glommio::io::{DmaFile, OpenOptions};
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use rustix::io::Errno;

use crate::disk::{DataDir, Disk};
use crate::limits::DIRECT_WRITE_BYTES;

/// Direct I/O writes whole blocks of this length.
const BLOCK_BYTES: usize = 4096;

/// The smallest ring that fits glommio's own requests and one write.
const RING_ENTRIES: usize = 16;

/// A data directory whose new files must be written sequentially, and may be padded with zeros.
pub struct DirectDataDir {
    dir: DataDir,
    is_allowed: Cell<bool>,
    /// Started for the first file and then kept, because each executor leaks a file descriptor when
    /// it ends.
    executor: RefCell<Option<Rc<LocalExecutor>>>,
}

/// A file in a [`DirectDataDir`].
pub struct DirectFile {
    /// For everything but writing.
    buffered: File,
    /// `None` if direct I/O is unavailable.
    direct: Option<Direct>,
}

struct Direct {
    executor: Rc<LocalExecutor>,
    /// `None` while it is being closed.
    file: Option<DmaFile>,
    /// The last block, unless it is full. The next write completes it.
    partial_block: RefCell<Vec<u8>>,
}

impl DirectDataDir {
    /// Wraps a data directory. `has_io_uring` must be accurate, because glommio panics without
    /// io_uring.
    pub fn new(dir: DataDir, has_io_uring: bool) -> Self {
        Self { dir, is_allowed: Cell::new(has_io_uring), executor: RefCell::default() }
    }

    fn open_direct(&self, name: &str, buffered: &File) -> io::Result<Direct> {
        if !is_known_disk(buffered)? {
            return Err(io::Error::other("/sys does not describe the disk"));
        }
        let mut executor = self.executor.borrow_mut();
        let executor = match &*executor {
            Some(executor) => executor,
            None => {
                let builder = LocalExecutorBuilder::new(Placement::Unbound);
                let started = builder.io_memory(0).ring_depth(RING_ENTRIES).make()?;
                executor.insert(Rc::new(started))
            }
        };
        let path = self.dir.path().join(name);
        // Write-only, so that glommio sleeps until the disk is done. If its first file is readable,
        // it polls the disk instead and takes a core from the shards.
        // Writing 680 MB takes 0.4 s of CPU time this way, and 1.8 s with polling.
        let mut options = OpenOptions::new();
        let file = executor.run(options.read(false).write(true).dma_open(&path))?;
        let executor = Rc::clone(executor);
        Ok(Direct { executor, file: Some(file), partial_block: RefCell::default() })
    }
}

/// Whether glommio can open files on this disk. It reads the disk's properties from /sys, and
/// panics on unexpected values.
fn is_known_disk(file: &File) -> io::Result<bool> {
    // glommio always inspects minor device 0 of the same driver.
    let major = rustix::fs::major(file.metadata()?.dev());
    match fs::canonicalize(Path::new("/sys/dev/block").join(format!("{major}:0"))) {
        Ok(disk) => {
            let cache = fs::read_to_string(disk.join("queue/write_cache")).unwrap_or_default();
            let is_known = ["write back", "write through"].contains(&cache.trim_end());
            Ok(is_known && fs::read_dir(disk.join("slaves")).is_ok())
        }
        // Without an entry, glommio assumes defaults.
        Err(error) => Ok(error.kind() == io::ErrorKind::NotFound),
    }
}

impl Disk for DirectDataDir {
    type File = DirectFile;

    fn names(&self) -> io::Result<Vec<String>> {
        self.dir.names()
    }

    fn create(&self, name: &str) -> io::Result<DirectFile> {
        let buffered = self.dir.create(name)?;
        let direct = self.is_allowed.get().then(|| self.open_direct(name, &buffered));
        let direct = direct.and_then(|opened| {
            let disable = |error: &_| {
                self.is_allowed.set(false);
                tracing::warn!(%error, "no direct I/O: snapshots go through the page cache");
            };
            opened.inspect_err(disable).ok()
        });
        Ok(DirectFile { buffered, direct })
    }

    fn open(&self, name: &str) -> io::Result<DirectFile> {
        Ok(DirectFile { buffered: self.dir.open(name)?, direct: None })
    }

    fn len(&self, file: &DirectFile) -> io::Result<u64> {
        self.dir.len(&file.buffered)
    }

    fn read(&self, file: &DirectFile, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.dir.read(&file.buffered, offset, bytes)
    }

    fn write(&self, file: &DirectFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match &file.direct {
            Some(direct) => direct.append(offset, bytes),
            None => self.dir.write(&file.buffered, offset, bytes),
        }
    }

    fn write_through(&self, file: &DirectFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(file, offset, bytes)?;
        self.sync(file)
    }

    fn sync(&self, file: &DirectFile) -> io::Result<()> {
        self.dir.sync(&file.buffered)
    }

    fn truncate(&self, file: &DirectFile, len: u64) -> io::Result<()> {
        self.dir.truncate(&file.buffered, len)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.dir.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.dir.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.dir.sync_dir()
    }
}

impl Direct {
    /// Appends to the file, padding its last block with zeros.
    fn append(&self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut partial_block = self.partial_block.borrow_mut();
        self.executor.run(async {
            while !bytes.is_empty() {
                let at = offset - partial_block.len() as u64;
                let (now, later) =
                    bytes.split_at(bytes.len().min(DIRECT_WRITE_BYTES - partial_block.len()));
                partial_block.extend_from_slice(now);
                let mut buffer =
                    file.alloc_dma_buffer(partial_block.len().next_multiple_of(BLOCK_BYTES));
                let (filled, padding) = buffer.as_bytes_mut().split_at_mut(partial_block.len());
                filled.copy_from_slice(&partial_block);
                padding.fill(0);
                let len = buffer.len();
                if file.write_at(buffer, at).await? != len {
                    // A short write means that the disk is full.
                    return Err(Errno::NOSPC.into());
                }
                let full = partial_block.len() / BLOCK_BYTES * BLOCK_BYTES;
                partial_block.drain(..full);
                (offset, bytes) = (offset + now.len() as u64, later);
            }
            Ok(())
        })
    }
}

impl Drop for Direct {
    fn drop(&mut self) {
        // If merely dropped, the file would stay open until the next snapshot, and keep its space
        // even after removal.
        if let Some(file) = self.file.take()
            && let Err(error) = self.executor.run(file.close())
        {
            tracing::warn!(%error, "a snapshot's file could not be closed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lengths around those of blocks and of single writes.
    const LENS: [usize; 9] = [
        1,
        BLOCK_BYTES - 1,
        BLOCK_BYTES,
        BLOCK_BYTES + 1,
        7,
        DIRECT_WRITE_BYTES,
        2 * DIRECT_WRITE_BYTES + 5,
        DIRECT_WRITE_BYTES - 5,
        3,
    ];

    #[test]
    fn appends_are_read_back_with_and_without_direct_io() {
        for is_allowed in [true, false] {
            let dir = tempfile::tempdir().expect("a directory");
            let buffered = DataDir::open(dir.path()).expect("it is unlocked");
            let disk = DirectDataDir::new(buffered.clone(), is_allowed);
            let (file, mut expected) = (disk.create("a").unwrap(), Vec::new());
            for (at, len) in LENS.into_iter().enumerate() {
                let bytes: Vec<u8> = (0..len).map(|byte| (byte * 31 + at) as u8).collect();
                disk.write(&file, expected.len() as u64, &bytes).unwrap();
                expected.extend_from_slice(&bytes);
            }
            disk.sync(&file).unwrap();
            disk.rename("a", "b").unwrap();
            drop(file);
            let mut found = fs::read(dir.path().join("b")).unwrap();
            assert!(found.len() - expected.len() < BLOCK_BYTES);
            // The last block is padded.
            let rest = found.split_off(expected.len());
            assert!(found == expected && rest.iter().all(|byte| *byte == 0), "other bytes");
        }
    }
}
