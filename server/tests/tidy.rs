//! Checks the structure of the workspace: the allowed dependencies between crates, the layering of
//! the server's modules, that sans-I/O crates use no I/O or clock, and that every file is compiled.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The directory of each crate, and the packages of the workspace that it may use, without `velodrome-`.
/// The server may use all of them, and none may use it.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("bench", "engine net protocol tls"),
    ("client", "launcher"),
    ("engine", "collections"),
    ("engine/collections", ""),
    ("net", ""),
    ("protocol", ""),
    ("ring", ""),
    ("server/acl", "config data protocol ring"),
    (
        "server/cli",
        "access config control data engine monitoring net process protocol ring storage tls tuning",
    ),
    ("server/commands", "collections engine protocol ring"),
    ("server/config", "engine protocol ring tuning"),
    ("server/control-plane", "access config protocol ring tls"),
    (
        "server/http",
        "access collections config control data engine metrics monitoring process protocol ring storage tls",
    ),
    ("server/lua", "protocol"),
    ("server/metrics", "access engine protocol"),
    ("server/monitoring", "config engine metrics process protocol ring"),
    ("server/process", "config engine tuning"),
    ("server/storage", "engine process"),
    ("server/tls", "config"),
    ("tests/launcher", "net"),
    ("tuning", ""),
];

/// Crates without I/O, which get time, bytes and randomness as arguments.
const SANS_IO: [&str; 6] =
    ["engine", "engine/collections", "protocol", "ring", "server/commands", "server/lua"];

/// Paths that the sans-I/O crates must not use.
const IO_AND_CLOCK_PATHS: [&str; 5] =
    ["std::fs", "std::net", "std::thread", "SystemTime", "Instant"];

/// The server's modules, from the lowest layer to the highest. Each may use those before it.
/// `shard` and the modules after it all add methods to `Shard`, and these may call each other.
const LAYERS: [&str; 14] = [
    "limits",
    "allocator",
    "tracking",
    "pubsub",
    "mail",
    "durability",
    "session",
    "transaction",
    "cluster",
    "shard",
    "admin",
    "request",
    "node",
    "simulation",
];

/// Maximum number of server files in one import cycle.
const CYCLE_FILES_MAX: usize = 10;

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

/// Collects all Rust files under a directory.
fn collect_sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("the directory exists") {
        let path = entry.expect("the directory can be read").path();
        if path.is_dir() {
            collect_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn crates_use_only_allowed_dependencies() {
    for (dir, allowed) in ALLOWED_DEPENDENCIES {
        let manifest = fs::read_to_string(workspace().join(dir).join("Cargo.toml"));
        let manifest: toml::Table = manifest.expect("a manifest").parse().expect("TOML");
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(toml::Value::Table(section)) = manifest.get(section) else { continue };
            for other in section.keys().filter_map(|name| name.strip_prefix("velodrome-")) {
                assert!(
                    allowed.split(' ').any(|name| name == other),
                    "{dir}/Cargo.toml may not use {other}"
                );
            }
        }
    }
}

/// Maps each of the server's modules to the modules that it imports, all as paths from the crate
/// root.
type Modules = BTreeMap<Vec<String>, BTreeSet<Vec<String>>>;

fn modules() -> Modules {
    let (mut files, root) = (Vec::new(), workspace().join("server/src"));
    collect_sources(&root, &mut files);
    let module = |file: &PathBuf| {
        let path = file.strip_prefix(&root).expect("the file is under the root").with_extension("");
        let names = path.iter().map(|name| name.to_str().expect("a name").to_owned());
        names.filter(|name| !matches!(&**name, "mod" | "lib")).collect::<Vec<_>>()
    };
    let all: BTreeSet<Vec<String>> = files.iter().map(module).collect();
    let imports = |file: &PathBuf| {
        let this_module = module(file);
        let mut imports = paths(&production_code(file), &this_module);
        // A path ends in an item, whose module is the longest prefix that is a file.
        imports.iter_mut().for_each(|path| while !all.contains(path) && path.pop().is_some() {});
        imports.into_iter().filter(|other| *other != this_module && !other.is_empty()).collect()
    };
    files.iter().map(|file| (module(file), imports(file))).collect()
}

/// A file without its comments and tests.
fn production_code(file: &Path) -> String {
    let text = fs::read_to_string(file).expect("the file can be read");
    let production_code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = production_code.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.collect::<Vec<_>>().join("\n")
}

/// The paths in a file that start with `crate::`, `super::` or `self::`, with brace groups
/// expanded.
fn paths(text: &str, this_module: &[String]) -> Vec<Vec<String>> {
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

#[test]
fn modules_use_only_lower_layers() {
    let layer_of = |module: &[String]| {
        let top_module = module.first().map_or("", |top_module| top_module);
        LAYERS.iter().position(|known| *known == top_module)
    };
    for (module, imports) in modules().iter().filter(|(module, _)| *module != &["main"]) {
        if module.is_empty() {
            continue;
        }
        let own =
            layer_of(module).unwrap_or_else(|| panic!("{module:?}: add the module to LAYERS"));
        for other in imports {
            assert!(
                layer_of(other) <= Some(own),
                "{module:?} uses {other:?}, which is in a higher layer"
            );
        }
    }
}

/// All modules that `from` imports, directly or transitively.
fn reachable<'m>(modules: &'m Modules, from: &'m Vec<String>) -> BTreeSet<&'m Vec<String>> {
    let (mut reachable, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        next.extend(modules[module].iter().filter(|other| reachable.insert(*other)));
    }
    reachable
}

#[test]
fn import_cycles_are_small() {
    let modules = modules();
    let all: BTreeMap<_, _> =
        modules.keys().map(|module| (module, reachable(&modules, module))).collect();
    for (module, reachable) in &all {
        let cycle: Vec<_> =
            reachable.iter().filter(|other| all[**other].contains(module)).collect();
        assert!(cycle.len() <= CYCLE_FILES_MAX, "{module:?} is in an import cycle: {cycle:#?}");
    }
}

#[test]
fn sans_io_crates_use_no_io_or_clock() {
    let mut files = Vec::new();
    SANS_IO
        .iter()
        .for_each(|name| collect_sources(&workspace().join(name).join("src"), &mut files));
    for file in files {
        let text = fs::read_to_string(&file).expect("the file can be read");
        let production_code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        for (index, line) in production_code.lines().enumerate() {
            let names =
                |word: &&&str| !line.trim_start().starts_with("//") && line.contains(**word);
            let forbidden = IO_AND_CLOCK_PATHS.iter().find(names);
            assert_eq!(forbidden, None, "{}:{}: take it as an argument", file.display(), index + 1);
        }
    }
}

#[test]
fn every_file_is_a_module() {
    let mut files = Vec::new();
    let crates = ALLOWED_DEPENDENCIES.iter().map(|(directory, _)| *directory).chain(["server"]);
    crates.for_each(|name| collect_sources(&workspace().join(name).join("src"), &mut files));
    for file in files {
        let is_directory_module = file.ends_with("mod.rs");
        let module = if is_directory_module { file.parent().expect("a directory") } else { &file };
        let name = module.file_stem().and_then(|name| name.to_str()).expect("a name");
        let text = fs::read_to_string(&file).expect("the file can be read");
        if matches!(name, "lib" | "main") || text.contains("\nfn main()") {
            continue;
        }
        let parent = module.parent().expect("a directory");
        let declares = |root: &str| {
            let text = fs::read_to_string(parent.join(root)).unwrap_or_default();
            text.lines().any(|line| line.ends_with(&format!("mod {name};")))
        };
        let declared = ["mod.rs", "lib.rs", "main.rs"].into_iter().any(declares);
        assert!(declared, "{}: no module declares it", file.display());
    }
}
