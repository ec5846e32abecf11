//! A node's store of function libraries and scripts.
//!
//! A standalone node persists them in `functions.snapshot` in its data directory, so that backups
//! of the snapshots include them. In a cluster they are replicated through Raft and persisted in
//! `cluster.log`.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use velodrome_ring::programs::{Lesson, Programs};

use super::journal;
use super::local::lock;

const FILE: &str = "functions.snapshot";

/// The current function libraries and scripts, shared by all threads.
#[derive(Debug, Default)]
pub struct ScriptStore {
    scripts: Mutex<Arc<Programs>>,
    /// Incremented by each change.
    version: AtomicU64,
    file: Option<PathBuf>,
    /// Held by a writer until its change is durable. Readers never take it.
    writer: Mutex<()>,
}

impl ScriptStore {
    /// Loads the store at startup.
    ///
    /// # Errors
    /// Returns a message if the file is unreadable or corrupt.
    pub fn load(directory: Option<&Path>) -> Result<Self, String> {
        let Some(file) = directory.map(|directory| directory.join(FILE)) else {
            return Ok(Self::default());
        };
        let shown = file.display();
        let damaged = || format!("{shown} is damaged: remove it, and load the functions again");
        let scripts = match std::fs::read(&file) {
            Ok(content) => {
                journal::records(&content).and_then(|mut it| it.pop()).ok_or_else(damaged)?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Programs::default(),
            Err(error) => return Err(format!("{shown}: {error}")),
        };
        let scripts = Mutex::new(scripts.into());
        Ok(Self { scripts, version: AtomicU64::new(1), file: Some(file), ..Self::default() })
    }

    /// The current version, for cheap change detection.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// A snapshot of the current contents.
    pub fn get(&self) -> Arc<Programs> {
        lock(&self.scripts).clone()
    }

    /// Applies a change on a standalone node, and persists it if there is a data directory.
    ///
    /// # Errors
    /// Returns the message for the client. Nothing has changed in that case.
    pub fn apply(&self, change: Lesson) -> Result<(), String> {
        let _writer = lock(&self.writer);
        let mut scripts = Programs::clone(&self.get());
        scripts.learn(change)?;
        if let Some(path) = &self.file {
            save(path, &scripts).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        self.put(scripts);
        Ok(())
    }

    /// Adopts the cluster's functions and scripts.
    pub fn sync_from(&self, scripts: &Programs) {
        if *self.get() != *scripts {
            self.put(scripts.clone());
        }
    }

    fn put(&self, scripts: Programs) {
        *lock(&self.scripts) = scripts.into();
        self.version.fetch_add(1, Ordering::Release);
    }
}

/// Replaces the file atomically.
fn save(path: &Path, scripts: &Programs) -> io::Result<()> {
    let mut content = Vec::new();
    journal::frame(&mut content, scripts);
    let next = path.with_extension("new");
    let mut file = File::create(&next)?;
    file.write_all(&content)?;
    file.sync_all()?;
    std::fs::rename(&next, path)?;
    journal::sync_parent_dir(path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use velodrome_ring::programs::Before;

    use super::*;

    #[test]
    fn changes_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let store = ScriptStore::load(Some(directory.path())).unwrap();
        let libraries = BTreeMap::from([("lib".to_owned(), b"text".to_vec())]);
        let change = Lesson::Load { libraries, before: Before::Stay };
        store.apply(change.clone()).unwrap();
        store.apply(change).unwrap_err();
        store.apply(Lesson::Keep { sha1: "5a".into(), text: b"return 1".to_vec() }).unwrap();
        let again = ScriptStore::load(Some(directory.path())).unwrap();
        assert!(!again.get().libraries.is_empty() && again.get() == store.get());
        let path = directory.path().join(FILE);
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(ScriptStore::load(Some(directory.path())).unwrap_err().contains("is damaged"));
    }
}
