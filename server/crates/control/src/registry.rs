//! A node's function libraries and scripts, and the definitions of its search indexes.
//!
//! A standalone node persists each [`Registry`] in a file of its data directory, so that backups of
//! the snapshots include it. In a cluster they are replicated through Raft and persisted in
//! `cluster.log`.
//!
//! The file has the contents as one record of a journal, and then a record for each later edit. It is
//! rewritten by the first edit after a start, and once the edits are larger than the contents.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use serde::Serialize;
use serde::de::DeserializeOwned;
use velodrome_ring::indexes::{IndexDefinitions, IndexEdit};
use velodrome_ring::programs::{ProgramEdit, Programs};

use super::journal;
use super::local::lock;

/// The current function libraries and scripts.
pub type ScriptStore = Registry<Programs>;
/// The current definitions of search indexes.
pub type IndexRegistry = Registry<IndexDefinitions>;

/// What a [`Registry`] has.
pub trait Contents: Clone + Default + PartialEq + Serialize + DeserializeOwned {
    /// A change.
    type Edit: Serialize + DeserializeOwned;
    /// The file in the data directory.
    const FILE: &str;
    /// What to do after a damaged file was removed.
    const CURE: &str;

    /// Applies a change.
    ///
    /// # Errors
    /// Returns the message for the client.
    fn apply(&mut self, edit: Self::Edit) -> Result<(), String>;
}

impl Contents for Programs {
    type Edit = ProgramEdit;
    const FILE: &str = "functions.snapshot";
    const CURE: &str = "load the functions again";

    fn apply(&mut self, edit: ProgramEdit) -> Result<(), String> {
        self.apply(edit)
    }
}

impl Contents for IndexDefinitions {
    type Edit = IndexEdit;
    const FILE: &str = "indexes.snapshot";
    const CURE: &str = "create the search indexes again";

    fn apply(&mut self, edit: IndexEdit) -> Result<(), String> {
        self.edit(edit)
    }
}

/// Contents that seldom change, shared by all threads.
#[derive(Debug, Default)]
pub struct Registry<T> {
    contents: Mutex<Arc<T>>,
    /// Incremented by each change.
    version: AtomicU64,
    file: Option<PathBuf>,
    /// Held by a writer until its change is durable. Readers never take it. `None` unless the file is
    /// known to end with a complete record.
    writer: Mutex<Option<OpenFile>>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// How much may be appended before it is rewritten.
    free_bytes: usize,
}

impl<T: Contents> Registry<T> {
    /// Loads the registry at startup.
    ///
    /// # Errors
    /// Returns a message if the file is unreadable or corrupt.
    pub fn load(directory: Option<&Path>) -> Result<Self, String> {
        let Some(file) = directory.map(|directory| directory.join(T::FILE)) else {
            return Ok(Self::default());
        };
        let shown = file.display();
        let damaged = || format!("{shown} is damaged: remove it, and {}", T::CURE);
        let contents = match std::fs::read(&file) {
            Ok(content) => replay(&content).ok_or_else(damaged)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => T::default(),
            Err(error) => return Err(format!("{shown}: {error}")),
        };
        let contents = Mutex::new(contents.into());
        Ok(Self { contents, version: AtomicU64::new(1), file: Some(file), ..Self::default() })
    }

    /// The current version, for cheap change detection.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// A snapshot of the current contents.
    pub fn get(&self) -> Arc<T> {
        lock(&self.contents).clone()
    }

    /// Applies a change on a standalone node, and persists it if there is a data directory.
    ///
    /// # Errors
    /// Returns the message for the client. Nothing has changed in that case.
    pub fn apply(&self, edit: T::Edit) -> Result<(), String> {
        let (mut writer, mut record) = (lock(&self.writer), Vec::new());
        let mut contents = T::clone(&self.get());
        journal::frame(&mut record, &edit);
        contents.apply(edit)?;
        if let Some(path) = &self.file {
            let saved = match writer.take().filter(|it| it.free_bytes >= record.len()) {
                Some(open) => append(open, &record),
                None => save(path, &contents),
            };
            *writer = Some(saved.map_err(|error| format!("{}: {error}", path.display()))?);
        }
        self.put(contents);
        Ok(())
    }

    /// Adopts the cluster's contents.
    pub fn sync_from(&self, contents: &T) {
        if *self.get() != *contents {
            self.put(contents.clone());
        }
    }

    fn put(&self, contents: T) {
        *lock(&self.contents) = contents.into();
        self.version.fetch_add(1, Ordering::Release);
    }
}

/// The contents that a file describes; `None` if it is damaged.
fn replay<T: Contents>(file: &[u8]) -> Option<T> {
    let records = journal::encoded_records(file)?;
    let (first, edits) = records.split_first()?;
    let mut contents: T = postcard::from_bytes(first).ok()?;
    for edit in edits {
        contents.apply(postcard::from_bytes(edit).ok()?).ok()?;
    }
    Some(contents)
}

fn append(OpenFile { mut file, free_bytes }: OpenFile, record: &[u8]) -> io::Result<OpenFile> {
    file.write_all(record)?;
    file.sync_data()?;
    Ok(OpenFile { file, free_bytes: free_bytes - record.len() })
}

/// Replaces the file atomically.
fn save(path: &Path, contents: &impl Serialize) -> io::Result<OpenFile> {
    let mut content = Vec::new();
    journal::frame(&mut content, contents);
    let next = path.with_extension("new");
    let mut file = File::create(&next)?;
    file.write_all(&content)?;
    file.sync_all()?;
    std::fs::rename(&next, path)?;
    journal::sync_parent_dir(path)?;
    Ok(OpenFile { file, free_bytes: content.len() })
}

#[cfg(test)]
mod tests {
    use velodrome_ring::programs::Before;

    use super::*;

    #[test]
    fn changes_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let store = ScriptStore::load(Some(directory.path())).unwrap();
        let libraries = [("lib".to_owned(), vec![b'-'; 100])].into_iter().collect();
        let change = ProgramEdit::Load { libraries, before: Before::Stay };
        store.apply(change.clone()).unwrap();
        store.apply(change).unwrap_err();
        store
            .apply(ProgramEdit::LoadScript { sha1: "5a".into(), text: b"return 1".to_vec() })
            .unwrap();
        let again = ScriptStore::load(Some(directory.path())).unwrap();
        assert!(!again.get().libraries.is_empty() && again.get() == store.get());
        let path = directory.path().join(Programs::FILE);
        let mut bytes = std::fs::read(&path).unwrap();
        assert_eq!(journal::encoded_records(&bytes).unwrap().len(), 2, "the script was appended");
        std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        let torn = ScriptStore::load(Some(directory.path())).unwrap().get();
        assert!(torn.libraries == store.get().libraries && torn.scripts.is_empty());

        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(ScriptStore::load(Some(directory.path())).unwrap_err().contains("is damaged"));
    }
}
