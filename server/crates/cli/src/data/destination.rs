//! Where an export or a backup is written.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Why the slower of two commands with the same destination fails.
pub(super) const TAKEN: &str = "another command has written this file at the same time";

/// A file that counts only once it is complete. Dropping it discards what can be discarded.
pub(super) trait Destination: Write {
    fn commit(self: Box<Self>) -> io::Result<()>;
}

/// A local file that gets its name when it is complete.
pub(super) struct PartialFile {
    file: File,
    path: PathBuf,
    is_committed: bool,
}

impl PartialFile {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        // Only the owner may read the data.
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(false).mode(0o600);
        let file = file.open(partial_path(path))?;
        // Some network file systems have no locks.
        if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(io::Error::other("another command is writing this file"));
        }
        // The lock is also free once its holder has given the file its final name.
        let inode = file.metadata()?.ino();
        if !fs::metadata(partial_path(path)).is_ok_and(|it| it.ino() == inode) {
            return Err(io::Error::other(TAKEN));
        }
        file.set_len(0)?;
        Ok(Self { file, path: path.to_owned(), is_committed: false })
    }

    /// Whether a running command is writing the file that will have this path.
    pub(super) fn is_in_progress(path: &Path) -> bool {
        let file = File::options().write(true).open(partial_path(path));
        file.is_ok_and(|it| matches!(it.try_lock(), Err(fs::TryLockError::WouldBlock)))
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Destination for PartialFile {
    fn commit(mut self: Box<Self>) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(partial_path(&self.path), &self.path)?;
        self.is_committed = true;
        File::open(std::path::absolute(&self.path)?.parent().unwrap_or(Path::new("/")))?.sync_all()
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_committed {
            let _ = fs::remove_file(partial_path(&self.path));
        }
    }
}

/// The name of a file until it is complete.
pub(super) fn partial_path(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

/// Standard output, without its line buffer.
pub(super) fn standard_output() -> io::Result<File> {
    if io::stdout().is_terminal() {
        return Err(io::Error::other("it is a terminal: redirect it to a file or a program"));
    }
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

impl Destination for File {
    fn commit(self: Box<Self>) -> io::Result<()> {
        if self.metadata()?.is_file() { self.sync_all() } else { Ok(()) }
    }
}
