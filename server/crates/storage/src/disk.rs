//! The file operations that the append-only log and snapshots need. Crash tests substitute a
//! simulated disk.
//!
//! `00000000000000000007.log` begins with frame 7. `00000000000000000007.snapshot` contains the
//! result of all frames before 7; while it is being written, its extension is `.new`. `end` records
//! where the append-only log ended at the last clean shutdown, and `current` which file it was writing.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FlockOperation;
use rustix::io::{Errno, ReadWriteFlags, pwritev2};
use velodrome_process::failure::{Failure, IN_USE, UNUSABLE};

/// The extension of append-only log files.
pub const AOF: &str = "log";
/// The extension of complete snapshots.
pub const SNAPSHOT: &str = "snapshot";
/// The extension of a snapshot that is being written.
pub const NEW: &str = "new";
/// The name of the end marker of the append-only log. Older releases ignore this file.
pub const END: &str = "end";
/// The name of the marker of the append-only log's current file (`current.rs`).
pub const CURRENT: &str = "current";
/// The name of the file with the id of the append-only log's history (`history.rs`).
pub(crate) const HISTORY: &str = "history";

/// The name of the file with this first frame and extension.
pub fn file_name(first: u64, kind: &str) -> String {
    format!("{first:020}.{kind}")
}

/// Parses the first frame from a file name, if it has this extension.
pub fn first_frame_of(name: &str, kind: &str) -> Option<u64> {
    let first = name.split_once('.')?.0.parse().ok()?;
    (first > 0 && file_name(first, kind) == name).then_some(first)
}

/// The first frames of the append-only log's files, in order: those that a snapshot at frame `first`
/// replaces, and the rest. The last file that begins before the snapshot may extend past it.
pub(crate) fn split_aof_files(names: &[String], first: u64) -> (Vec<u64>, Vec<u64>) {
    let mut files: Vec<u64> = names.iter().filter_map(|name| first_frame_of(name, AOF)).collect();
    files.sort_unstable();
    let needed = files.split_off(files.iter().rposition(|begin| *begin <= first).unwrap_or(0));
    (files, needed)
}

/// A directory of files.
pub trait Disk {
    /// An open file.
    type File;

    /// Lists the names of all files.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, replacing any of the same name.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// The size of a file in bytes.
    fn len(&self, file: &Self::File) -> io::Result<u64>;
    /// Fills `bytes` from this offset on.
    fn read(&self, file: &Self::File, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes to the page cache. Any part of it may or may not survive a power failure.
    fn write(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes these bytes durably.
    fn write_through(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes the whole file durable (`fdatasync`).
    fn sync(&self, file: &Self::File) -> io::Result<()>;
    /// Sets the size of a file.
    fn truncate(&self, file: &Self::File, len: u64) -> io::Result<()>;
    /// Renames a file, replacing any called `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Deletes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes file creations, renames and deletions durable.
    fn sync_dir(&self) -> io::Result<()>;
}

/// A node's data directory, locked against other nodes.
#[derive(Clone, Debug)]
pub struct DataDir {
    path: PathBuf,
    handle: Arc<File>,
    is_read_only: bool,
    /// The kernel releases the lock when the process exits, even by a crash.
    _lock: Option<Arc<File>>,
}

/// The name of the file that a node locks. It stays when the node stops.
pub const LOCK: &str = "lock";

impl DataDir {
    /// Opens and locks the directory, creating it if necessary.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let failure =
            |code, text: &str| Failure::new(code, format!("--data-dir {}: {text}", path.display()));
        let unusable = |error: io::Error| {
            failure(UNUSABLE, &format!("{error}; choose a directory that the node may write to"))
        };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(unusable)?;
        let lock = File::create(path.join(LOCK)).map_err(unusable)?;
        Self::locked(path, false, Some(lock)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                failure(IN_USE, "another node uses it; stop that node or choose another directory")
            }
            _ => unusable(error),
        })
    }

    /// Opens a directory read-only, such as a backup without write permission.
    pub fn open_to_read(path: &Path) -> io::Result<Self> {
        let lock = match File::open(path.join(LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            lock => Some(lock?),
        };
        Self::locked(path, true, lock)
    }

    /// Fails with `WouldBlock` if a node uses the directory.
    fn locked(path: &Path, is_read_only: bool, lock: Option<File>) -> io::Result<Self> {
        if let Some(lock) = &lock {
            rustix::fs::flock(lock, FlockOperation::NonBlockingLockExclusive)?;
        }
        let handle = Arc::new(File::open(path)?);
        Ok(Self { path: path.to_owned(), handle, is_read_only, _lock: lock.map(Arc::new) })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Disk for DataDir {
    type File = File;

    fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.path)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn create(&self, name: &str) -> io::Result<File> {
        let path = self.path.join(name);
        File::options().read(true).write(true).create(true).truncate(true).open(path)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::options().read(true).write(!self.is_read_only).open(self.path.join(name))
    }

    fn len(&self, file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    fn read(&self, file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        file.read_exact_at(bytes, offset)
    }

    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn write_through(&self, file: &File, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match pwritev2(file, &[IoSlice::new(bytes)], offset, ReadWriteFlags::DSYNC) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => (offset, bytes) = (offset + len as u64, &bytes[len..]),
                Err(Errno::INTR) => {}
                // Some file systems cannot do both at once.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    file.write_all_at(bytes, offset)?;
                    return file.sync_data();
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn truncate(&self, file: &File, len: u64) -> io::Result<()> {
        file.set_len(len)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_is_locked_exclusively() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("data");
        let first = DataDir::open(&path).expect("it is unlocked");
        let error = DataDir::open(&path).expect_err("it is in use");
        assert_eq!(error.code, IN_USE);
        drop(first);
        assert!(DataDir::open(&path).is_ok());
    }

    #[test]
    fn writes_are_read_back() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = DataDir::open(dir.path()).expect("it is unlocked");
        let file = disk.create("a").unwrap();
        disk.write(&file, 3, b"def").unwrap();
        disk.write_through(&file, 0, b"abc").unwrap();
        disk.sync(&file).unwrap();
        disk.rename("a", "b").unwrap();
        disk.sync_dir().unwrap();
        let (file, mut bytes) = (disk.open("b").unwrap(), [0; 6]);
        disk.read(&file, 0, &mut bytes).unwrap();
        assert_eq!((&bytes, disk.len(&file).unwrap()), (b"abcdef", 6));
        assert!(disk.read(&file, 1, &mut bytes).is_err() && disk.open("a").is_err());
        disk.truncate(&file, 2).unwrap();
        assert_eq!(disk.len(&file).unwrap(), 2);
    }
}
