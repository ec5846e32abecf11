//! The registry of Lua function libraries and scripts. Their source is opaque to this crate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::PROGRAMS_BYTES_MAX;

/// Lua sources, by library name or by script SHA-1.
pub type Texts = BTreeMap<String, Vec<u8>>;

/// The script registry: all function libraries (FUNCTION LOAD) and cached scripts (SCRIPT LOAD) of
/// a standalone node or a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Programs {
    /// Libraries of functions.
    pub libraries: Texts,
    /// Scripts by their SHA-1.
    pub scripts: Texts,
}

/// A script registry update: FUNCTION LOAD, RESTORE, DELETE or FLUSH, or SCRIPT LOAD or FLUSH.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgramEdit {
    /// FUNCTION LOAD or RESTORE: adds libraries.
    Load {
        /// By name.
        libraries: Texts,
        /// How to treat existing libraries.
        before: Before,
    },
    /// FUNCTION DELETE: removes a library.
    Delete {
        /// Its name.
        library: String,
    },
    /// FUNCTION FLUSH: removes all libraries.
    DeleteAll,
    /// SCRIPT LOAD: caches a script.
    LoadScript {
        /// Its SHA-1 digest.
        sha1: String,
        /// Its source.
        text: Vec<u8>,
    },
    /// SCRIPT FLUSH: removes all scripts.
    FlushScripts,
}

/// The restore policy of FUNCTION RESTORE: what happens to existing libraries when others are
/// loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Before {
    /// APPEND: keep them, and fail if a name conflicts.
    Stay,
    /// REPLACE: replace those with the same name.
    Replaced,
    /// FLUSH: delete them all.
    Go,
}

impl Programs {
    /// Applies an update to the function libraries or scripts atomically.
    ///
    /// # Errors
    /// Returns the message for the client. Nothing has changed in that case.
    pub fn apply(&mut self, change: ProgramEdit) -> Result<(), String> {
        match change {
            ProgramEdit::Load { libraries, before } => {
                let existing =
                    || libraries.keys().filter_map(|name| self.libraries.get_key_value(name));
                if before == Before::Stay
                    && let Some((name, _)) = existing().next()
                {
                    return Err(format!("Library '{name}' already exists"));
                }
                let removed = if before == Before::Go {
                    bytes_of(&self.libraries)
                } else {
                    bytes_of(existing())
                };
                self.check_growth(bytes_of(&libraries), removed)?;
                if before == Before::Go {
                    self.libraries.clear();
                }
                self.libraries.extend(libraries);
            }
            ProgramEdit::Delete { library } => {
                self.libraries.remove(&library).ok_or("Library not found")?;
            }
            ProgramEdit::DeleteAll => self.libraries.clear(),
            ProgramEdit::LoadScript { sha1, text } => {
                self.check_growth(
                    sha1.len() + text.len(),
                    bytes_of(self.scripts.get_key_value(&sha1)),
                )?;
                self.scripts.insert(sha1, text);
            }
            ProgramEdit::FlushScripts => self.scripts.clear(),
        }
        Ok(())
    }

    /// Whether an update to the function libraries or scripts is already applied. Cluster clients
    /// send the same update to every node.
    #[must_use]
    pub fn has_applied(&self, change: &ProgramEdit) -> bool {
        match change {
            ProgramEdit::Load { libraries, before: Before::Go } => self.libraries == *libraries,
            ProgramEdit::Load { libraries, .. } => {
                libraries.iter().all(|(name, text)| self.libraries.get(name) == Some(text))
            }
            ProgramEdit::Delete { library } => !self.libraries.contains_key(library),
            ProgramEdit::DeleteAll => self.libraries.is_empty(),
            ProgramEdit::LoadScript { sha1, .. } => self.scripts.contains_key(sha1),
            ProgramEdit::FlushScripts => self.scripts.is_empty(),
        }
    }

    /// The snapshot of the registry: the updates that recreate it from an empty one.
    pub fn edits(&self) -> impl Iterator<Item = ProgramEdit> + '_ {
        let (libraries, before) = (&self.libraries, Before::Go);
        let load = (!libraries.is_empty())
            .then(|| ProgramEdit::Load { libraries: libraries.clone(), before });
        let keep = |(sha1, text): (&String, &Vec<u8>)| ProgramEdit::LoadScript {
            sha1: sha1.clone(),
            text: text.clone(),
        };
        load.into_iter().chain(self.scripts.iter().map(keep))
    }

    fn check_growth(&self, added_bytes: usize, removed_bytes: usize) -> Result<(), String> {
        let bytes = bytes_of(&self.libraries) + bytes_of(&self.scripts);
        if bytes + added_bytes - removed_bytes > PROGRAMS_BYTES_MAX.max(bytes) {
            let max = PROGRAMS_BYTES_MAX >> 20;
            return Err(format!(
                "Functions and loaded scripts are limited to {max} MiB in total: delete some"
            ));
        }
        Ok(())
    }
}

fn bytes_of<'a>(texts: impl IntoIterator<Item = (&'a String, &'a Vec<u8>)>) -> usize {
    texts.into_iter().map(|(name, text)| name.len() + text.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(names: &[&str], text: &str, before: Before) -> ProgramEdit {
        let libraries = names.iter().map(|name| ((*name).to_owned(), text.into())).collect();
        ProgramEdit::Load { libraries, before }
    }

    #[test]
    fn changes_apply_atomically() {
        let mut programs = Programs::default();
        for (change, outcome) in [
            (load(&["a", "b"], "1", Before::Stay), Ok(())),
            (load(&["b", "c"], "2", Before::Stay), Err("Library 'b' already exists")),
            (load(&["b", "c"], "2", Before::Replaced), Ok(())),
            (ProgramEdit::Delete { library: "x".into() }, Err("Library not found")),
            (ProgramEdit::Delete { library: "c".into() }, Ok(())),
            (ProgramEdit::LoadScript { sha1: "5".into(), text: "return 1".into() }, Ok(())),
            (
                load(&["d"], &"-".repeat(PROGRAMS_BYTES_MAX), Before::Stay),
                Err("Functions and loaded scripts are limited to 4 MiB in total: delete some"),
            ),
        ] {
            let before = programs.clone();
            assert_eq!(programs.apply(change.clone()), outcome.map_err(str::to_owned));
            assert!(if outcome.is_ok() {
                programs.has_applied(&change)
            } else {
                programs == before
            });
        }
        let mut others = Programs::default();
        programs.edits().for_each(|change| others.apply(change).unwrap());
        assert_eq!(others, programs);
        let texts: Vec<_> =
            programs.libraries.iter().map(|(name, text)| (&name[..], &text[..])).collect();
        assert_eq!(texts, [("a", &b"1"[..]), ("b", b"2")]);
        for change in
            [load(&["z"], "9", Before::Go), ProgramEdit::DeleteAll, ProgramEdit::FlushScripts]
        {
            assert!(!programs.has_applied(&change));
            programs.apply(change.clone()).unwrap();
            assert!(programs.has_applied(&change));
        }
        assert_eq!(programs, Programs::default());
    }
}
