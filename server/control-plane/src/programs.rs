//! The functions and scripts that a node knows.
//!
//! On a node alone they are in the file `functions.snapshot` of its data directory: backups of snapshots have it, too. In a
//! cluster all nodes know the same ones, and `cluster.log` has them.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use velodrome_ring::programs::{Lesson, Programs};

use super::journal;

const FILE: &str = "functions.snapshot";

/// The latest ones, for all threads.
#[derive(Debug, Default)]
pub struct LatestPrograms {
    programs: Mutex<Arc<Programs>>,
    /// Rises with each change.
    version: AtomicU64,
    file: Option<PathBuf>,
    /// Whoever changes them holds it until they are on the disk. Nobody waits for it who only reads them.
    writer: Mutex<()>,
}

impl LatestPrograms {
    /// What a node knows that starts.
    ///
    /// # Errors
    /// Says what is wrong with the file.
    pub fn load(folder: Option<&Path>) -> Result<Self, String> {
        let Some(file) = folder.map(|folder| folder.join(FILE)) else { return Ok(Self::default()) };
        let shown = file.display();
        let programs = match std::fs::read(&file) {
            Ok(content) => {
                journal::records(&content).and_then(|mut records| records.pop()).ok_or_else(
                    || format!("{shown} is damaged: remove it, and load the functions again"),
                )?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Programs::default(),
            Err(error) => return Err(format!("{shown}: {error}")),
        };
        let programs = Mutex::new(programs.into());
        Ok(Self { programs, version: AtomicU64::new(1), file: Some(file), ..Self::default() })
    }

    /// Which version the latest is.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// All as they are now.
    pub fn get(&self) -> Arc<Programs> {
        self.programs.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Makes a change on a node alone. It is on the disk then, if there is one.
    ///
    /// # Errors
    /// Says why not. Then nothing has changed.
    pub fn learn(&self, lesson: Lesson) -> Result<(), String> {
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let mut programs = Programs::clone(&self.get());
        programs.learn(lesson)?;
        if let Some(path) = &self.file {
            save(path, &programs).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        self.put(programs);
        Ok(())
    }

    /// Takes what the cluster knows.
    pub fn follow(&self, programs: &Programs) {
        if *self.get() != *programs {
            self.put(programs.clone());
        }
    }

    fn put(&self, programs: Programs) {
        *self.programs.lock().unwrap_or_else(PoisonError::into_inner) = programs.into();
        self.version.fetch_add(1, Ordering::Release);
    }
}

/// Writes all or nothing.
fn save(path: &Path, programs: &Programs) -> io::Result<()> {
    let mut content = Vec::new();
    journal::frame(&mut content, programs);
    let next = path.with_extension("new");
    let mut file = File::create(&next)?;
    file.write_all(&content)?;
    file.sync_all()?;
    std::fs::rename(&next, path)?;
    journal::sync_folder(path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use velodrome_ring::programs::Before;

    use super::*;

    #[test]
    fn what_was_learnt_is_there_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let latest = LatestPrograms::load(Some(folder.path())).unwrap();
        let libraries = BTreeMap::from([("lib".to_owned(), b"text".to_vec())]);
        let lesson = Lesson::Load { libraries, before: Before::Stay };
        latest.learn(lesson.clone()).unwrap();
        latest.learn(lesson).unwrap_err();
        latest.learn(Lesson::Keep { sha1: "5a".into(), text: b"return 1".to_vec() }).unwrap();
        let again = LatestPrograms::load(Some(folder.path())).unwrap();
        assert!(!again.get().libraries.is_empty() && again.get() == latest.get());
        let path = folder.path().join(FILE);
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(LatestPrograms::load(Some(folder.path())).unwrap_err().contains("is damaged"));
    }
}
