//! Files as the log and snapshots need them. The crash tests replace the real ones.
//!
//! `00000000000000000007.log` begins with frame 7. `00000000000000000007.snapshot` has what all frames
//! before 7 did. While it is written, its name ends with `.new`. `end` tells where the log ended when the node was
//! last stopped in order.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FlockOperation;
use rustix::io::{Errno, ReadWriteFlags, pwritev2};
use velodrome_process::failure::{Failure, IN_USE, UNUSABLE};

/// The last parts of names.
pub const LOG: &str = "log";
pub const SNAPSHOT: &str = "snapshot";
pub const NEW: &str = "new";
/// The file with the end of the log. Nodes that know nothing of it leave it alone.
pub const END: &str = "end";

/// The name of a file that stands at this frame.
pub fn name_of(first: u64, kind: &str) -> String {
    format!("{first:020}.{kind}")
}

/// The frame at which the file of this name stands, if it is of this kind.
pub fn first_of(name: &str, kind: &str) -> Option<u64> {
    let first = name.split_once('.')?.0.parse().ok()?;
    (first > 0 && name_of(first, kind) == name).then_some(first)
}

/// A folder with files.
pub trait Disk {
    type File;

    fn names(&self) -> io::Result<Vec<String>>;
    /// Makes an empty file in the place of any that has this name.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    fn open(&self, name: &str) -> io::Result<Self::File>;
    fn len(&self, file: &Self::File) -> io::Result<u64>;
    /// Fills `bytes` from this offset on.
    fn read(&self, file: &Self::File, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes to the system's memory. A power failure may keep any part of it.
    fn write(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes these bytes to the disk itself.
    fn write_through(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Brings everything in the file to the disk.
    fn sync(&self, file: &Self::File) -> io::Result<()>;
    fn truncate(&self, file: &Self::File, len: u64) -> io::Result<()>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Brings to the disk which files there are.
    fn sync_names(&self) -> io::Result<()>;
}

/// A node's data directory. No other node can open it meanwhile.
#[derive(Clone, Debug)]
pub struct Folder {
    path: PathBuf,
    handle: Arc<File>,
    is_read_only: bool,
    /// The system unlocks it when the process ends, however that happens.
    _lock: Option<Arc<File>>,
}

const LOCK: &str = "lock";

impl Folder {
    /// Opens the directory, and makes it if there is none.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let shown = path.display();
        let unusable = |error: io::Error| {
            Failure::new(
                UNUSABLE,
                format!(
                    "--data-dir {shown}: {error}; choose a directory that the node may write to"
                ),
            )
        };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(unusable)?;
        let lock = File::create(path.join(LOCK)).map_err(unusable)?;
        Self::locked(path, false, Some(lock)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Failure::new(
                IN_USE,
                format!(
                    "--data-dir {shown}: another node uses it; stop that node or choose another directory"
                ),
            ),
            _ => unusable(error),
        })
    }

    /// Opens a directory only to read it. It may be a backup that nobody can write to.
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

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size of the disk.
    pub fn disk_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::fstatvfs(&self.handle)?;
        Ok(disk.f_blocks * disk.f_frsize)
    }
}

impl Disk for Folder {
    type File = File;

    fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.path)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn create(&self, name: &str) -> io::Result<File> {
        File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.path.join(name))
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

    fn sync_names(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_has_one_user() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("data");
        let first = Folder::open(&path).expect("nobody uses it");
        let refused = Folder::open(&path).expect_err("it is in use");
        assert_eq!(refused.code, IN_USE);
        drop(first);
        assert!(Folder::open(&path).is_ok());
    }

    #[test]
    fn what_is_written_is_read() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Folder::open(folder.path()).expect("nobody uses it");
        let file = disk.create("a").unwrap();
        disk.write(&file, 3, b"def").unwrap();
        disk.write_through(&file, 0, b"abc").unwrap();
        disk.sync(&file).unwrap();
        disk.rename("a", "b").unwrap();
        disk.sync_names().unwrap();
        let (file, mut bytes) = (disk.open("b").unwrap(), [0; 6]);
        disk.read(&file, 0, &mut bytes).unwrap();
        assert_eq!((&bytes, disk.len(&file).unwrap()), (b"abcdef", 6));
        assert!(disk.read(&file, 1, &mut bytes).is_err() && disk.open("a").is_err());
        disk.truncate(&file, 2).unwrap();
        assert_eq!(disk.len(&file).unwrap(), 2);
    }
}
