//! A node's function libraries and scripts, and the definitions of its search indexes.
//!
//! A standalone node persists each [`Registry`] in a file of its data directory, so that backups of
//! the snapshots include it. In a cluster they are replicated through Raft and persisted in
//! `cluster.log`.
//!
//! The file is a journal: a record with initial contents, and then one for each edit. It is rewritten
//! by the first edit after a start, and once it has doubled in size.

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
pub type ScriptRegistry = Registry<Programs>;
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
    /// An edit that leaves empty contents as they are, and whose bytes are no valid contents. Release
    /// 0.3.0 takes each record for contents, and would lose them all. This one makes it refuse the file.
    const GUARD: Self::Edit;

    /// The edits that make these contents of empty ones.
    fn edits(&self) -> impl Iterator<Item = Self::Edit>;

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
    const GUARD: ProgramEdit = ProgramEdit::DeleteAll;

    fn edits(&self) -> impl Iterator<Item = ProgramEdit> {
        self.edits()
    }

    fn apply(&mut self, edit: ProgramEdit) -> Result<(), String> {
        self.apply(edit)
    }
}

impl Contents for IndexDefinitions {
    type Edit = IndexEdit;
    const FILE: &str = "indexes.snapshot";
    const CURE: &str = "create the search indexes again";
    const GUARD: IndexEdit = IndexEdit::DropAll;

    fn edits(&self) -> impl Iterator<Item = IndexEdit> {
        self.iter().map(|(name, definition)| IndexEdit::Create(name.to_vec(), definition.clone()))
    }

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
        let contents = match std::fs::read(&file) {
            Ok(content) => replay(&content).map_err(|problem| format!("{shown} {problem}"))?,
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

/// The contents that a file describes, or what is wrong with it.
fn replay<T: Contents>(file: &[u8]) -> Result<T, String> {
    let damaged = || format!("is damaged: remove it, and {}", T::CURE);
    let records = journal::encoded_records(file).ok_or_else(damaged)?;
    let (first, edits) = records.split_first().ok_or_else(damaged)?;
    let mut contents: T = postcard::from_bytes(first).map_err(|_| journal::IS_NEWER)?;
    for edit in edits {
        let edit = postcard::from_bytes(edit).map_err(|_| journal::IS_NEWER)?;
        contents.apply(edit).map_err(|_| damaged())?;
    }
    Ok(contents)
}

fn append(OpenFile { mut file, free_bytes }: OpenFile, record: &[u8]) -> io::Result<OpenFile> {
    file.write_all(record)?;
    file.sync_data()?;
    Ok(OpenFile { file, free_bytes: free_bytes - record.len() })
}

/// Replaces the file atomically.
fn save<T: Contents>(path: &Path, contents: &T) -> io::Result<OpenFile> {
    let mut content = Vec::new();
    journal::frame(&mut content, &T::default());
    journal::frame(&mut content, &T::GUARD);
    contents.edits().for_each(|edit| journal::frame(&mut content, &edit));
    let next = path.with_extension("new");
    let mut file = File::create(&next)?;
    file.write_all(&content)?;
    file.sync_all()?;
    std::fs::rename(&next, path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())?;
    Ok(OpenFile { file, free_bytes: content.len() })
}

#[cfg(test)]
mod tests {
    use velodrome_ring::programs::Before;

    use super::*;

    #[test]
    fn changes_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let store = ScriptRegistry::load(Some(directory.path())).unwrap();
        let libraries = [("lib".to_owned(), vec![b'-'; 100])].into_iter().collect();
        let change = ProgramEdit::Load { libraries, before: Before::Stay };
        store.apply(change.clone()).unwrap();
        store.apply(change).unwrap_err();
        store
            .apply(ProgramEdit::LoadScript { sha1: "5a".into(), text: b"return 1".to_vec() })
            .unwrap();
        let again = ScriptRegistry::load(Some(directory.path())).unwrap();
        assert!(!again.get().libraries.is_empty() && again.get() == store.get());
        let path = directory.path().join(Programs::FILE);
        let mut bytes = std::fs::read(&path).unwrap();
        assert_eq!(
            journal::encoded_records(&bytes).unwrap().len(),
            4,
            "two edits follow the guard"
        );
        std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        let torn = ScriptRegistry::load(Some(directory.path())).unwrap().get();
        assert!(torn.libraries == store.get().libraries && torn.scripts.is_empty());

        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(ScriptRegistry::load(Some(directory.path())).unwrap_err().contains("is damaged"));
    }

    #[test]
    fn a_release_that_would_misread_the_file_refuses_it() {
        fn check<T: Contents + std::fmt::Debug>(edit: T::Edit) {
            let directory = tempfile::tempdir().unwrap();
            let load = || Registry::<T>::load(Some(directory.path()));
            let (registry, path) = (load().unwrap(), directory.path().join(T::FILE));
            registry.apply(edit).unwrap();
            assert_eq!(load().unwrap().get(), registry.get());
            let mut bytes = std::fs::read(&path).unwrap();
            let records = journal::encoded_records(&bytes).unwrap();
            let suits_release_0_3 = records.iter().all(|it| postcard::from_bytes::<T>(it).is_ok());
            assert!(!suits_release_0_3);

            let unknown_edit = 100_u8;
            journal::frame(&mut bytes, &unknown_edit);
            std::fs::write(&path, bytes).unwrap();
            assert!(load().unwrap_err().contains("later release"));
        }
        let libraries = [("lib".to_owned(), vec![b'-'])].into_iter().collect();
        check::<Programs>(ProgramEdit::Load { libraries, before: Before::Stay });
        check::<IndexDefinitions>(IndexEdit::Create(b"index".to_vec(), vec![b"SCHEMA".to_vec()]));
    }
}
