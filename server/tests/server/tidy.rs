//! Checks the structure of the workspace: the allowed dependencies between crates, the layering of
//! the server's modules, that sans-I/O crates use no I/O or clock, and that every file is compiled.
//! `cycles/` checks the cycles between files.

use std::fs;
use std::path::Path;

use crate::sources::{collect_sources, imports, read_modules};

/// The directory of each crate, and the packages of the workspace that it may use, without `velodrome-`.
/// The server may use all of them, and none may use it.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("bench", "atomics engine ids net protocol ring tls"),
    ("client", "launcher"),
    ("engine", "collections ids sample"),
    ("engine/collections", "sample"),
    ("net", ""),
    ("protocol", "ids"),
    ("ring", "ids"),
    ("ring/ids", ""),
    ("server/crates/acl", "commands config protocol ring"),
    (
        "server/crates/cli",
        "acl commands config control engine metrics monitoring net process protocol ring storage tls tuning",
    ),
    ("server/crates/git-commit", ""),
    ("server/crates/commands", "collections engine ids protocol ring"),
    ("server/crates/config", "engine protocol ring tuning"),
    ("server/crates/control", "acl config ids process protocol ring sample tls"),
    (
        "server/crates/http",
        "acl collections commands config control engine ids metrics monitoring process protocol ring storage tls",
    ),
    ("server/crates/scripts", "protocol"),
    ("server/crates/search", "collections commands engine ids protocol ring sample"),
    ("server/crates/metrics", "engine ids protocol"),
    ("server/crates/monitoring", "config engine metrics process protocol ring"),
    ("server/crates/process", "config engine tuning"),
    ("server/crates/storage", "engine ids process"),
    ("server/crates/atomics", "ids"),
    ("server/crates/tls", "config"),
    ("server/crates/transactions", "acl collections commands engine ids protocol ring scripts"),
    ("tests/launcher", "net sample"),
    ("tests/sample", ""),
    ("tuning", ""),
];

/// Crates without I/O, which get time, bytes and randomness as arguments.
const SANS_IO: [&str; 9] = [
    "engine",
    "engine/collections",
    "protocol",
    "ring",
    "ring/ids",
    "server/crates/commands",
    "server/crates/scripts",
    "server/crates/search",
    "server/crates/transactions",
];

/// Paths that the sans-I/O crates must not use.
const IO_AND_CLOCK_PATHS: [&str; 5] =
    ["std::fs", "std::net", "std::thread", "SystemTime", "Instant"];

/// The server's modules, from the lowest layer to the highest. Each may use those before it.
/// `shard` and the modules after it all add methods to `Shard`, and these may call each other.
/// `transaction/runtime` belongs to the layer of `request`.
const LAYERS: [&str; 17] = [
    "planted",
    "limits",
    "allocator",
    "tracking",
    "pubsub",
    "mail",
    "durability",
    "session",
    "cluster",
    "log",
    "sentinel",
    "transaction",
    "shard",
    "admin",
    "request",
    "node",
    "simulation",
];

/// The duties of the request path: the only file of the server that has each, and what marks it.
const DUTIES: [(&str, &[&str]); 4] = [
    (
        "request/step.rs",
        &["commands::run(", "commands::on_key", "commands::on_shard(", "operation.apply("],
    ),
    ("request/record.rs", &["calls.count", "calls.failed(", "calls.rejected("]),
    ("shard/worker/users.rs", &["denials.add("]),
    ("mail/client.rs", &["audit::report("]),
];

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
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

#[test]
fn modules_use_only_lower_layers() {
    let layer_of = |module: &[String]| {
        let top_module = match module {
            [top, next, ..] if top == "transaction" && next == "runtime" => "request",
            _ => module.first().map_or("", |top_module| top_module),
        };
        LAYERS.iter().position(|known| *known == top_module)
    };
    let sources = read_modules(&workspace().join("server/src"));
    let mut violations = Vec::new();
    for module in sources.keys().filter(|module| *module != &["main"]) {
        if module.is_empty() {
            continue;
        }
        let own =
            layer_of(module).unwrap_or_else(|| panic!("{module:?}: add the module to LAYERS"));
        let higher =
            imports(&sources, module).into_iter().filter(|other| layer_of(other) > Some(own));
        violations
            .extend(higher.map(|other| format!("{} uses {}", module.join("/"), other.join("/"))));
    }
    assert!(violations.is_empty(), "imports from a higher layer: {violations:#?}");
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
fn each_duty_of_the_request_path_has_one_place() {
    let (mut files, mut violations) = (Vec::new(), Vec::new());
    collect_sources(&workspace().join("server/src"), &mut files);
    collect_sources(&workspace().join("server/crates/transactions/src"), &mut files);
    files.retain(|file| !file.iter().any(|part| part == "simulation"));
    for file in &files {
        let text = fs::read_to_string(file).expect("the file can be read");
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        for (home, marks) in DUTIES {
            let found: Vec<_> = marks.iter().filter(|mark| code.contains(**mark)).collect();
            match file.ends_with(home) {
                true => assert!(!found.is_empty(), "{home} has none of {marks:?}"),
                false if found.is_empty() => {}
                false => {
                    violations.push(format!("{}: {found:?} belongs in {home}", file.display()))
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// What a command is stands in its row of the table, and how a call has ended in its `Outcome`.
#[test]
fn the_request_path_tests_neither_names_nor_reply_bytes() {
    const NAME_TESTS: [&str; 5] =
        ["spec.name ==", "spec.name !=", "full_name ==", "!(spec.name,", "match spec.name"];
    const BYTE_TESTS: [&str; 4] = ["b'-'", "with(b\"-", "with(b\"+", "with(b\":"];
    let mut files = Vec::new();
    for module in ["mail", "request", "session", "shard", "transaction"] {
        collect_sources(&workspace().join("server/src").join(module), &mut files);
    }
    collect_sources(&workspace().join("server/crates/transactions/src"), &mut files);
    files.retain(|file| {
        let text = fs::read_to_string(file).expect("the file can be read");
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        NAME_TESTS.iter().chain(&BYTE_TESTS).any(|test| code.contains(test))
    });
    assert!(files.is_empty(), "{files:#?} must ask `Spec::has` or `Encoded::error`");
}

/// A key's slot depends on its database. These files only show clients the slot that they compute.
#[test]
fn slots_come_from_the_routes() {
    let (mut files, shown) =
        (Vec::new(), ["admin/cluster.rs", "admin/mod.rs", "request/record.rs"]);
    collect_sources(&workspace().join("server/src"), &mut files);
    files.retain(|file| {
        let text = fs::read_to_string(file).expect("the file can be read");
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let mut paths =
            code.split("velodrome_ring::").skip(1).filter_map(|it| it.split([';', '(']).next());
        paths.any(|path| {
            path.split(['{', ' ', ',', '}']).any(|name| matches!(name, "slot" | "key_slot"))
        }) && !file.iter().any(|part| part == "simulation")
            && !shown.iter().chain(&["node/dataset.rs"]).any(|it| file.ends_with(it))
    });
    assert!(files.is_empty(), "{files:#?} must use Routes::slots");
}

/// Whatever stores, copies or replicates values treats all packed types alike.
#[test]
fn only_its_own_code_names_a_packed_type() {
    let mut files = Vec::new();
    for directory in
        ["engine/src", "server/src", "server/crates/cli/src", "server/crates/commands/src"]
    {
        collect_sources(&workspace().join(directory), &mut files);
    }
    // The last two pass settings to a type.
    let homes = ["/commands/src/types/", "/commands/src/lib.rs", "/store/packed.rs"];
    files.retain(|file| !homes.iter().any(|home| file.to_string_lossy().contains(home)));
    for file in files {
        let text = fs::read_to_string(&file).expect("the file can be read").to_lowercase();
        let mut code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let names_a_type = |line: &&str| {
            ["bloom", "\"bf.", "rejson", "\"json."].iter().any(|it| line.contains(it))
        };
        assert_eq!(code.find(names_a_type), None, "{}", file.display());
    }
}

/// The compiler keeps other crates from the rules of a user.
#[test]
fn permissions_are_checked_in_one_place() {
    let mut files = Vec::new();
    collect_sources(&workspace().join("server/crates/acl/src"), &mut files);
    for file in files {
        let text = fs::read_to_string(&file).expect("the file can be read");
        assert!(!text.contains("pub fn check"), "{}: use `User::authorize`", file.display());
    }
}

#[test]
fn worker_store_and_session_have_private_fields() {
    for (module, name) in
        [("shard/worker", "Worker"), ("shard/store", "Store"), ("session", "Session")]
    {
        let file = workspace().join("server/src").join(module).join("mod.rs");
        let text = fs::read_to_string(file).expect("the file can be read");
        let (_, rest) = text.split_once(&format!("struct {name} {{\n")).expect("it is declared");
        for line in rest.lines().take_while(|line| *line != "}").map(str::trim_start) {
            assert!(!line.starts_with("pub ") && !line.starts_with("pub("), "{name}: {line}");
        }
    }
}

/// New state belongs in one of the engine's parts, and a part takes the others as arguments.
#[test]
fn the_engine_composes_a_few_parts_that_do_not_know_it() {
    const FIELDS_MAX: usize = 15;
    let sources = read_modules(&workspace().join("engine/src"));
    let text = &sources[&vec!["engine".to_owned()]];
    let (_, rest) = text.split_once("pub struct Engine<E: Effects> {\n").expect("it is declared");
    let lines = rest.lines().take_while(|line| *line != "}").map(str::trim_start);
    let fields: Vec<_> = lines.filter(|line| !line.starts_with("//")).collect();
    assert!(fields.len() <= FIELDS_MAX, "{fields:#?}");
    assert!(fields.iter().all(|field| !field.starts_with("pub")), "{fields:#?}");

    let is_engine = |module: &[String]| module.first().is_some_and(|name| name == "engine");
    for module in sources.keys().filter(|module| !is_engine(module)) {
        let uses_engine = imports(&sources, module).iter().any(|other| is_engine(other));
        assert!(!uses_engine, "{} uses the engine", module.join("/"));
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
