//! The record of changed settings, with each previous value and what was written over it.
//!
//! The file is replaced atomically. A reboot resets the settings and makes the record stale, which
//! is detected by the boot id.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::knob;
use crate::limits::{CHANGES_MAX, RECORD_LEN_MAX};
use crate::tree::Tree;

/// Default path of the record, relative to the root.
pub const STATE_PATH: &str = "var/lib/velodrome/tune.json";

const FORMAT: u32 = 1;

/// What happened to a setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "done", content = "reason")]
pub enum Disposition {
    /// It has its new value.
    Set,
    /// It would be changed, but this is a dry run.
    Planned,
    /// It would be restored, but this is a dry run.
    Restorable,
    /// It has its previous value again.
    Restored,
    /// It was left unchanged, with the reason.
    Left(String),
    /// It could not be changed, with the reason.
    Failed(String),
}

/// A setting, and what happened to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outcome {
    /// The name of the sysctl, or the file.
    pub setting: String,
    /// Its previous value; `None` if the host no longer has this setting.
    pub from: Option<String>,
    /// The target value.
    pub to: String,
    /// What happened to it.
    #[serde(flatten)]
    pub done: Disposition,
}

impl Outcome {
    pub(crate) fn new(path: &str, from: Option<String>, to: &str, done: Disposition) -> Outcome {
        Outcome { setting: knob::name(path), from, to: to.to_owned(), done }
    }

    /// Whether this is an error.
    #[must_use]
    pub fn is_failed(&self) -> bool {
        matches!(self.done, Disposition::Failed(_))
    }
}

/// A setting that was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) path: String,
    /// The value before the first change.
    pub(crate) previous: String,
    /// Every value written since then, or about to be written.
    pub(crate) written: Vec<String>,
}

/// All changes since the host was started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// The kernel's id for the current boot; `None` if unknown.
    boot_id: Option<String>,
    pub(crate) changes: Vec<Change>,
}

impl Record {
    pub(crate) fn empty(tree: &Tree) -> Record {
        let boot_id = tree.read("proc/sys/kernel/random/boot_id");
        Record { format: FORMAT, boot_id, changes: Vec::new() }
    }

    /// Reads the record at `path`; `None` if there is none. An error is one line that says what is
    /// wrong and what to do.
    pub(crate) fn load(path: &Path) -> Result<Option<Record>, String> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(|error| format!("{}: {error}", path.display()))?,
        };
        let mut text = String::new();
        let corrupt = |what: &str| {
            format!("{} is not a record of changes ({what}): move it away", path.display())
        };
        let read = file.take(RECORD_LEN_MAX + 1).read_to_string(&mut text);
        read.map_err(|error| corrupt(&error.to_string()))?;
        if text.len() as u64 > RECORD_LEN_MAX {
            return Err(corrupt("too long"));
        }
        let record: Record =
            serde_json::from_str(&text).map_err(|error| corrupt(&error.to_string()))?;
        if record.format != FORMAT {
            return Err(corrupt(&format!("format {}, expected {FORMAT}", record.format)));
        }
        if record.changes.len() > CHANGES_MAX {
            return Err(corrupt("too many settings"));
        }
        Ok(Some(record))
    }

    /// Whether the host was restarted since this record was made.
    pub(crate) fn is_stale(&self, tree: &Tree) -> bool {
        self.boot_id != Record::empty(tree).boot_id
    }

    /// Records that the setting at `path` is about to change from `current` to `recommended`. Fails
    /// if the record is full.
    pub(crate) fn add_change(
        &mut self,
        path: &str,
        current: &str,
        recommended: &str,
    ) -> Result<(), String> {
        let is_full = self.changes.len() == CHANGES_MAX;
        let existing = self.changes.iter_mut().find(|change| change.path == path);
        match existing {
            // Another program has changed it since, so undo must restore that value.
            Some(change) if !change.written.iter().any(|written| written == current) => {
                change.previous = current.to_owned();
                change.written = vec![recommended.to_owned()];
            }
            Some(change) if change.written.iter().any(|written| written == recommended) => {}
            Some(change) => change.written.push(recommended.to_owned()),
            None if is_full => {
                return Err(format!("more than {CHANGES_MAX} settings were changed: undo first"));
            }
            None => self.changes.push(Change {
                path: path.to_owned(),
                previous: current.to_owned(),
                written: vec![recommended.to_owned()],
            }),
        }
        Ok(())
    }

    /// Writes the record to disk atomically. An empty record is removed. An error is one line.
    pub(crate) fn save(&self, path: &Path) -> Result<(), String> {
        let saved = if self.changes.is_empty() { remove(path) } else { self.replace(path) };
        saved.map_err(|error| {
            let path = path.display();
            format!("{path} cannot be written: {error} (run as root, or choose another path with --state)")
        })
    }

    /// Replaces the file atomically: writes a temporary file, fsyncs it and renames it.
    fn replace(&self, path: &Path) -> io::Result<()> {
        let parent_dir = parent_dir(path);
        fs::create_dir_all(parent_dir)?;
        let new = path.with_added_extension("new");
        // Left behind by a crash.
        remove(&new)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        let text = serde_json::to_string_pretty(self).map_err(io::Error::other)?;
        writeln!(file, "{text}")?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        File::open(parent_dir)?.sync_all()
    }
}

fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(parent_dir) if !parent_dir.as_os_str().is_empty() => parent_dir,
        _ => Path::new("."),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(()) => File::open(parent_dir(path))?.sync_all(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_original_value() {
        let parent_dir = tempfile::tempdir().expect("a temporary directory");
        let mut record = Record::empty(&Tree::new(parent_dir.path()));
        let change = |record: &Record| {
            (record.changes[0].previous.clone(), record.changes[0].written.join(" "))
        };
        for (current, wanted, previous, written) in [
            ("1", "2", "1", "2"),
            ("2", "2", "1", "2"),
            ("2", "3", "1", "2 3"),
            // The write of 3 never happened.
            ("2", "3", "1", "2 3"),
            // Another program set 7.
            ("7", "3", "7", "3"),
        ] {
            record
                .add_change("proc/sys/vm/swappiness", current, wanted)
                .expect("the record is not full");
            assert_eq!(change(&record), (previous.into(), written.into()), "{current} {wanted}");
        }
        assert_eq!(record.changes.len(), 1);
    }

    #[test]
    fn round_trips_and_rejects_corrupt_files() {
        let parent_dir = tempfile::tempdir().expect("a temporary directory");
        let path = parent_dir.path().join("deep/er/tune.json");
        assert_eq!(Record::load(&path), Ok(None));
        let mut record = Record::empty(&Tree::new(parent_dir.path()));
        record.add_change("a", "1", "2").expect("the record is not full");
        record.save(&path).expect("writable");
        fs::write(path.with_file_name("tune.json.new"), "{\"half").expect("writable");
        assert_eq!(Record::load(&path), Ok(Some(record.clone())));
        record.add_change("b", "3", "4").expect("the record is not full");
        record.save(&path).expect("a leftover temporary file is replaced");
        assert_eq!(Record::load(&path), Ok(Some(record.clone())));
        for text in ["", "{}", "[]", "{\"format\":2,\"boot_id\":null,\"changes\":[]}", "\u{0}"] {
            fs::write(&path, text).expect("writable");
            let error = Record::load(&path).expect_err(text);
            assert!(error.contains("tune.json is not a record"), "{error}");
        }
        record.changes.clear();
        record.save(&path).expect("writable");
        record.save(&path).expect("saving is idempotent");
        assert!(!path.exists());
    }
}
