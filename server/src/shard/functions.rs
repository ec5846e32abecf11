//! The function libraries that a shard has loaded. They are refreshed lazily, when a client needs a
//! function.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use velodrome_control::registry::ScriptRegistry;
use velodrome_ring::programs::Programs;
use velodrome_scripts::{Library, LuaVm, Script};

/// This shard's view of the node's libraries.
#[derive(Debug, Default)]
pub(crate) struct Functions {
    version: u64,
    loaded: Arc<Programs>,
    /// Each with the memory that loading it has taken.
    libraries: BTreeMap<String, (Library, usize)>,
    memory_bytes: usize,
    /// The libraries that have failed to load, and get another try after the next change.
    failed: Vec<String>,
    /// The definitions of each lowercase name, sorted by library. Only concurrent loads lead to more than one,
    /// and then every shard uses the last.
    by_name: HashMap<String, Vec<(String, Script)>>,
}

impl Functions {
    /// Loads new libraries and unloads removed ones.
    pub(crate) fn sync_from(&mut self, latest: &ScriptRegistry, machine: &mut LuaVm) {
        let version = latest.version();
        if version == self.version {
            return;
        }
        self.version = version;
        let before = std::mem::replace(&mut self.loaded, latest.get());
        let after = self.loaded.clone();
        // All removals come first, because a function can move from one library to another.
        for (name, _) in before.libraries.difference(&after.libraries) {
            let Some((library, bytes)) = self.libraries.remove(name) else { continue };
            self.memory_bytes -= bytes;
            machine.remove_library(&library);
            for function in &library.functions {
                self.remove_function(&function.script.name, name);
            }
        }
        let added = after.libraries.difference(&before.libraries).map(|(name, _)| name.clone());
        for name in added.chain(std::mem::take(&mut self.failed)).collect::<BTreeSet<_>>() {
            let Some(source) = after.libraries.get(&name) else { continue };
            let bytes_before = machine.memory_bytes();
            match machine.load_library(source) {
                Ok(library) => {
                    // Garbage may have been collected meanwhile.
                    let bytes = machine.memory_bytes().saturating_sub(bytes_before);
                    self.add_library(&name, library, bytes.max(source.len()));
                }
                Err(reason) => {
                    tracing::error!(library = name, reason, "cannot load a function library");
                    self.failed.push(name);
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

    fn add_library(&mut self, name: &str, library: Library, bytes: usize) {
        for function in &library.functions {
            let definitions =
                self.by_name.entry(function.script.name.to_ascii_lowercase()).or_default();
            definitions.push((name.to_owned(), function.script.clone()));
            definitions.sort_by(|one, other| one.0.cmp(&other.0));
        }
        self.memory_bytes += bytes;
        self.libraries.insert(name.to_owned(), (library, bytes));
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

    /// About how much of the interpreter's memory the libraries take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// All libraries, by name.
    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Library> {
        self.libraries.values().map(|(library, _)| library)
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
