//! A node's data directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DurableFile, Platform};

/// A directory on a platform's disk.
#[derive(Clone)]
pub(crate) struct DataDir {
    platform: Arc<dyn Platform>,
    path: PathBuf,
}

impl DataDir {
    pub(crate) fn new(platform: Arc<dyn Platform>, path: &Path) -> DataDir {
        DataDir { platform, path: path.to_owned() }
    }

    pub(crate) fn platform(&self) -> &Arc<dyn Platform> {
        &self.platform
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The content of a file, or `None` if there is no such file.
    pub(crate) fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.platform.read_file(&self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            content => content.map(Some),
        }
    }

    /// See [`Platform::replace_file`].
    pub(crate) fn replace(
        &self,
        name: &str,
        content: &[u8],
        reserve_bytes: u64,
    ) -> io::Result<Box<dyn DurableFile>> {
        self.platform.replace_file(&self.path.join(name), content, reserve_bytes)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.platform.remove_file(&self.path.join(name))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.platform.sync_directory(&self.path)
    }
}
