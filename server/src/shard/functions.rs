//! The function libraries that a shard has loaded. They are refreshed lazily, when a client needs a
//! function.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use velodrome_control::scripts::ScriptStore;
use velodrome_ring::programs::Programs;
use velodrome_scripts::{Library, LuaVm, Script};

/// This shard's view of the node's libraries.
#[derive(Debug, Default)]
pub(crate) struct Functions {
    version: u64,
    loaded: Arc<Programs>,
    libraries: Vec<Library>,
    /// Keyed by lowercase name.
    by_name: HashMap<String, Script>,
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
        let after = &self.loaded.libraries;
        let is_unchanged = |it: &Library| before.libraries.get(&it.name) == after.get(&it.name);
        let (mut kept, removed): (Vec<_>, Vec<_>) =
            self.libraries.drain(..).partition(is_unchanged);
        removed.iter().for_each(|library| machine.remove_library(library));
        let sorted_len = kept.len();
        for (name, source) in &self.loaded.libraries {
            if kept[..sorted_len].binary_search_by(|library| library.name.cmp(name)).is_err() {
                match machine.load_library(source) {
                    Ok(library) => kept.push(library),
                    Err(reason) => {
                        tracing::error!(library = name, reason, "cannot load a function library")
                    }
                }
            }
        }
        kept.sort_by(|one, other| one.name.cmp(&other.name));
        self.libraries = kept;
        self.by_name.clear();
        for function in self.libraries.iter().flat_map(|library| &library.functions) {
            let script = function.script.clone();
            self.by_name.insert(script.name.to_ascii_lowercase(), script);
        }
    }

    /// Looks up a function by name, ignoring case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Script> {
        let name = std::str::from_utf8(name).ok()?;
        let found = self.by_name.get(name);
        found.or_else(|| self.by_name.get(&name.to_ascii_lowercase()))
    }

    pub(crate) fn count(&self) -> usize {
        self.by_name.len()
    }

    /// All libraries, by name.
    pub(crate) fn libraries(&self) -> &[Library] {
        &self.libraries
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
        let kept = self.libraries.iter().filter(|it| !replaces_all && !is_added(&it.name));
        let names = kept.chain(added).flat_map(|library| &library.functions);
        let mut taken = HashSet::new();
        let mut names = names.map(|function| &*function.script.name);
        names.find(|name| !taken.insert(name.to_ascii_lowercase()))
    }
}

/// Checks that libraries load, without keeping them.
pub(crate) fn validate_libraries(
    sources: &[&[u8]],
    machine: &mut LuaVm,
) -> Result<Vec<Library>, String> {
    let loaded = sources.iter().map(|source| {
        let library = machine.load_library(source)?;
        machine.remove_library(&library);
        Ok(library)
    });
    loaded.collect()
}
