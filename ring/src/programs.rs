//! The registry of Lua function libraries and scripts. Their source is opaque to this crate.

use serde::{Deserialize, Serialize};

use crate::limits::PROGRAMS_BYTES_MAX;
pub use crate::texts::Texts;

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
                let exists = |(name, _): &(&String, _)| self.libraries.get(name).is_some();
                if before == Before::Stay
                    && let Some((name, _)) = libraries.iter().find(exists)
                {
                    return Err(format!("Library '{name}' already exists"));
                }
                let mut next =
                    if before == Before::Go { Texts::default() } else { self.libraries.clone() };
                libraries.iter().for_each(|(name, text)| next.insert(name.clone(), text));
                self.libraries = within_limit(next, "Function libraries")?;
            }
            ProgramEdit::Delete { library } => {
                if !self.libraries.remove(&library) {
                    return Err("Library not found".to_owned());
                }
            }
            ProgramEdit::DeleteAll => self.libraries = Texts::default(),
            ProgramEdit::LoadScript { sha1, text } => {
                let mut next = self.scripts.clone();
                next.insert(sha1, &text);
                self.scripts = within_limit(next, "Persistent scripts")?;
            }
            ProgramEdit::FlushScripts => self.scripts = Texts::default(),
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
            ProgramEdit::Delete { library } => self.libraries.get(library).is_none(),
            ProgramEdit::DeleteAll => self.libraries.is_empty(),
            ProgramEdit::LoadScript { sha1, .. } => self.scripts.get(sha1).is_some(),
            ProgramEdit::FlushScripts => self.scripts.is_empty(),
        }
    }

    /// The snapshot of the registry: the updates that recreate it from an empty one.
    pub fn edits(&self) -> impl Iterator<Item = ProgramEdit> + '_ {
        let (libraries, before) = (&self.libraries, Before::Go);
        let load = (!libraries.is_empty())
            .then(|| ProgramEdit::Load { libraries: libraries.clone(), before });
        let keep = |(sha1, text): (&String, &[u8])| ProgramEdit::LoadScript {
            sha1: sha1.clone(),
            text: text.to_vec(),
        };
        load.into_iter().chain(self.scripts.iter().map(keep))
    }
}

fn within_limit(texts: Texts, kind: &str) -> Result<Texts, String> {
    let max = PROGRAMS_BYTES_MAX >> 20;
    match texts.len_bytes() <= PROGRAMS_BYTES_MAX {
        true => Ok(texts),
        false => Err(format!("{kind} are limited to {max} MiB in total: delete some")),
    }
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
                Err("Function libraries are limited to 4 MiB in total: delete some"),
            ),
            (
                ProgramEdit::LoadScript {
                    sha1: "6".into(),
                    text: vec![0; PROGRAMS_BYTES_MAX - 10],
                },
                Ok(()),
            ),
            (load(&["b"], "2", Before::Replaced), Ok(())),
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
            programs.libraries.iter().map(|(name, text)| (&name[..], text)).collect();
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
