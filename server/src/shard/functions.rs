//! The function libraries that a shard has loaded. They are refreshed lazily, when a client needs a
//! function.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use velodrome_control::registry::ScriptStore;
use velodrome_ring::programs::{Programs, Texts};
use velodrome_scripts::{Library, LuaVm, Script};

/// This shard's view of the node's libraries.
#[derive(Debug, Default)]
pub(crate) struct Functions {
    version: u64,
    loaded: Arc<Programs>,
    libraries: BTreeMap<String, Library>,
    /// The definitions of each lowercase name, sorted by library. Only concurrent loads lead to more than one,
    /// and then every shard uses the last.
    by_name: HashMap<String, Vec<(String, Script)>>,
}

impl Functions {
    /// Loads new libraries and unloads removed ones.
    pub(crate) fn sync_from(&mut self, latest: &ScriptStore, machine: &mut LuaVm) {
        let version = latest.version();
        if version == self.version {
            return;
        }
        self.version = version;
        let before = std::mem::replace(&mut self.loaded, latest.get());
        let after = self.loaded.clone();
        // All removals come first, because a function can move from one library to another.
        for (name, _) in difference(&before.libraries, &after.libraries) {
            let Some(library) = self.libraries.remove(name) else { continue };
            machine.remove_library(&library);
            for function in &library.functions {
                self.remove_function(&function.script.name, name);
            }
        }
        // Libraries that have failed to load get another try.
        let mut loaded = self.libraries.keys().peekable();
        let missing: Vec<_> =
            after.libraries.iter().filter(|(name, _)| loaded.next_if_eq(name).is_none()).collect();
        for (name, source) in missing {
            match machine.load_library(source) {
                Ok(library) => self.add_library(name, library),
                Err(reason) => {
                    tracing::error!(library = name, reason, "cannot load a function library")
                }
            }
        }
    }

    fn remove_function(&mut self, function: &str, library: &str) {
        let function = function.to_ascii_lowercase();
        let Some(definitions) = self.by_name.get_mut(&function) else { return };
        definitions.retain(|(other, _)| other != library);
        if definitions.is_empty() {
            self.by_name.remove(&function);
        }
    }

    fn add_library(&mut self, name: &str, library: Library) {
        for function in &library.functions {
            let definitions =
                self.by_name.entry(function.script.name.to_ascii_lowercase()).or_default();
            definitions.push((name.to_owned(), function.script.clone()));
            definitions.sort_by(|one, other| one.0.cmp(&other.0));
        }
        self.libraries.insert(name.to_owned(), library);
    }

    /// Looks up a function by name, ignoring case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Script> {
        let name = std::str::from_utf8(name).ok()?;
        let found = self.by_name.get(name).or_else(|| self.by_name.get(&name.to_ascii_lowercase()));
        found?.last().map(|(_, script)| script)
    }

    pub(crate) fn count(&self) -> usize {
        self.by_name.len()
    }

    /// All libraries, by name.
    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Library> {
        self.libraries.values()
    }

    /// The sources that this shard has loaded.
    pub(crate) fn loaded(&self) -> &Programs {
        &self.loaded
    }

    /// Returns a function name that two libraries would define if these were added. With
    /// `replaces_all`, the existing libraries are ignored.
    pub(crate) fn conflict<'a>(
        &'a self,
        added: &'a [Library],
        replaces_all: bool,
    ) -> Option<&'a str> {
        let is_added = |name: &String| added.iter().any(|library| library.name == *name);
        let is_kept = |(library, _): &(String, Script)| !replaces_all && !is_added(library);
        let mut taken = HashSet::new();
        let functions = added.iter().flat_map(|library| &library.functions);
        functions.map(|function| &*function.script.name).find(|name| {
            let name = name.to_ascii_lowercase();
            self.by_name.get(&name).is_some_and(|all| all.iter().any(is_kept))
                || !taken.insert(name)
        })
    }
}

/// The entries of `one` that `other` lacks or has with another text, in a single pass over both.
fn difference<'a>(
    one: &'a Texts,
    other: &'a Texts,
) -> impl Iterator<Item = (&'a String, &'a Vec<u8>)> {
    let mut others = other.iter().peekable();
    one.iter().filter(move |entry| {
        while others.next_if(|(name, _)| *name < entry.0).is_some() {}
        others.next_if_eq(entry).is_none()
    })
}
