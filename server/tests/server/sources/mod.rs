//! Reads the modules of a crate and finds their imports, for the tests of the code's structure.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A module's path from the crate root.
pub(crate) type Module = Vec<String>;

/// The text of each module that is a file.
pub(crate) type Sources = BTreeMap<Module, String>;

/// Reads every module under a crate's `src` directory.
pub(crate) fn read_modules(root: &Path) -> Sources {
    let mut files = Vec::new();
    collect_sources(root, &mut files);
    let read = |file: &PathBuf| {
        let path = file.strip_prefix(root).expect("the file is under the root").with_extension("");
        let names = path.iter().map(|name| name.to_str().expect("a name").to_owned());
        let module = names.filter(|name| !matches!(&**name, "mod" | "lib")).collect();
        (module, fs::read_to_string(file).expect("the file can be read"))
    };
    files.iter().map(read).collect()
}

/// Collects all Rust files under a directory.
pub(crate) fn collect_sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("the directory exists") {
        let path = entry.expect("the directory can be read").path();
        if path.is_dir() {
            collect_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The other modules that `module` imports from.
pub(crate) fn imports(sources: &Sources, module: &Module) -> BTreeSet<Module> {
    let mut imports = imported_paths(&sources[module], module);
    // A path ends in an item, whose module is the longest prefix that is a file.
    imports
        .iter_mut()
        .for_each(|path| while !sources.contains_key(path) && path.pop().is_some() {});
    imports.into_iter().filter(|other| other != module && !other.is_empty()).collect()
}

/// A file without its comments and tests.
fn production_code(text: &str) -> String {
    let production_code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = production_code.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.collect::<Vec<_>>().join("\n")
}

/// The paths in a file that start with `crate::`, `super::` or `self::`, with brace groups
/// expanded.
pub(crate) fn imported_paths(text: &str, this_module: &[String]) -> Vec<Vec<String>> {
    let text = production_code(text);
    let mut found = Vec::new();
    for (root, from) in [
        ("crate::", &[][..]),
        ("self::", this_module),
        ("super::", &this_module[..this_module.len().max(1) - 1]),
    ] {
        for (at, _) in text.match_indices(root) {
            let is_path_start =
                !text[..at].ends_with(|last: char| last.is_alphanumeric() || "_:".contains(last));
            if is_path_start {
                expand_path(
                    &mut text[at + root.len()..].chars().peekable(),
                    from.to_vec(),
                    &mut found,
                );
            }
        }
    }
    found
}

/// Parses one path or brace group, prepending `prefix`.
fn expand_path(
    text: &mut std::iter::Peekable<std::str::Chars<'_>>,
    prefix: Vec<String>,
    found: &mut Vec<Vec<String>>,
) {
    let (mut path, mut name) = (prefix, String::new());
    while let Some(next) = text.peek().copied() {
        match next {
            '{' => {
                while text.next().is_some_and(|last| last != '}') {
                    while text.next_if(|next| next.is_whitespace()).is_some() {}
                    if text.peek() != Some(&'}') {
                        expand_path(text, path.clone(), found);
                    }
                }
                return;
            }
            ':' => path.extend((!name.is_empty()).then(|| std::mem::take(&mut name))),
            next if next.is_alphanumeric() || next == '_' => name.push(next),
            _ => break,
        }
        text.next();
    }
    path.push(name);
    found.push(path);
    // Skip the alias of `this as that`.
    while text.next_if(|next| !matches!(next, ',' | '}' | ';')).is_some() {}
}
