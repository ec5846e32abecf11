//! Checks that the cycles between the files of the server and of the engine stay small.
//!
//! A file depends on another if it imports from it or calls an inherent method that it defines.
//! Imports alone miss the `impl` blocks of one type that are spread over many files. A cycle is a
//! strongly connected component: files that all depend on each other, directly or transitively.
//!
//! `cargo test --test server cycles -- --nocapture` prints every cycle with its edges. Set
//! `VELODROME_SOURCE_DIR` to check the `server/src` of another checkout.

mod calls;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::{Path, PathBuf};

use crate::sources::{Module, Sources, imports, read_modules};

/// Maximum number of files in one cycle of imports and calls. Lower it when the largest cycle
/// shrinks; never raise it.
const CYCLE_FILES_MAX: usize = 11;

/// Maximum number of files in one cycle of imports alone.
const IMPORT_CYCLE_FILES_MAX: usize = 10;

/// The engine's limits for a cycle of imports and calls, and for one of imports alone.
const ENGINE_CYCLE_FILES_MAX: usize = 7;
const ENGINE_IMPORT_CYCLE_FILES_MAX: usize = 4;

/// For each module, the modules that it depends on and why: `use`, or the methods that it calls.
type Graph = BTreeMap<Module, BTreeMap<Module, BTreeSet<String>>>;

type Cycle<'g> = BTreeSet<&'g Module>;

#[test]
fn cycles_of_imports_and_calls_are_small() {
    assert_small_cycles(&dependency_graph(&server_sources()), CYCLE_FILES_MAX);
}

#[test]
fn import_cycles_are_small() {
    assert_small_cycles(&import_graph(&server_sources()), IMPORT_CYCLE_FILES_MAX);
}

#[test]
fn the_engines_cycles_of_imports_and_calls_are_small() {
    assert_small_cycles(&dependency_graph(&engine_sources()), ENGINE_CYCLE_FILES_MAX);
}

#[test]
fn the_engines_import_cycles_are_small() {
    assert_small_cycles(&import_graph(&engine_sources()), ENGINE_IMPORT_CYCLE_FILES_MAX);
}

fn assert_small_cycles(graph: &Graph, files_max: usize) {
    let cycles = cycles(graph);
    cycles.iter().for_each(|cycle| println!("{}", describe(graph, cycle)));
    let files = cycles.first().map_or(0, Cycle::len);
    assert!(files <= files_max, "a cycle has {files} files, more than {files_max}");
}

fn engine_sources() -> Sources {
    read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/src"))
}

fn server_sources() -> Sources {
    let own = || Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    read_modules(&env::var_os("VELODROME_SOURCE_DIR").map_or_else(own, PathBuf::from))
}

fn import_graph(sources: &Sources) -> Graph {
    let edge = |other| (other, BTreeSet::from(["use".to_owned()]));
    let edges = |module| imports(sources, module).into_iter().map(edge).collect();
    sources.keys().map(|module| (module.clone(), edges(module))).collect()
}

fn dependency_graph(sources: &Sources) -> Graph {
    let mut graph = import_graph(sources);
    for call in calls::between_modules(sources) {
        graph.entry(call.from).or_default().entry(call.to).or_default().insert(call.method);
    }
    graph
}

/// The strongly connected components of more than one file, largest first.
fn cycles(graph: &Graph) -> Vec<Cycle<'_>> {
    let all: BTreeMap<_, _> = graph.keys().map(|from| (from, reachable(graph, from))).collect();
    let cycle_of = |module| -> Cycle<'_> {
        all[module].iter().copied().filter(|other| all[other].contains(module)).collect()
    };
    let distinct: BTreeSet<_> = graph.keys().map(cycle_of).collect();
    let mut cycles: Vec<_> = distinct.into_iter().filter(|cycle| cycle.len() > 1).collect();
    cycles.sort_by_key(|cycle| Reverse(cycle.len()));
    cycles
}

/// All modules that `from` depends on, directly or transitively.
fn reachable<'g>(graph: &'g Graph, from: &'g Module) -> BTreeSet<&'g Module> {
    let (mut reachable, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        next.extend(graph[module].keys().filter(|other| reachable.insert(*other)));
    }
    reachable
}

/// Lists the files of a cycle, then the edges between them.
fn describe(graph: &Graph, cycle: &Cycle<'_>) -> String {
    let files: Vec<_> = cycle.iter().map(|module| module.join("/")).collect();
    let mut text = format!("cycle of {} files: {}\n", files.len(), files.join(", "));
    for from in cycle {
        for (to, reasons) in graph[*from].iter().filter(|(to, _)| cycle.contains(to)) {
            let reasons = Vec::from_iter(reasons.iter().map(String::as_str)).join(", ");
            text += &format!("  {} -> {}: {reasons}\n", from.join("/"), to.join("/"));
        }
    }
    text
}

#[test]
fn a_call_closes_a_cycle_that_imports_do_not_show() {
    let sources = [
        ("a", "struct T; impl T { fn a(&self) { self.b(); self.c() } }"),
        ("b", "use crate::a::T; impl T { fn b(&self) {} }"),
        ("c", "use crate::a::T; impl T { fn c(&self) { self.b() } }"),
        ("outside", "use crate::a::T; impl T { fn outside(&self) { self.a() } }"),
    ];
    let sources = sources.map(|(name, text)| (vec![name.to_owned()], text.to_owned())).into();
    assert!(cycles(&import_graph(&sources)).is_empty());

    let graph = dependency_graph(&sources);
    let report: String = cycles(&graph).iter().map(|cycle| describe(&graph, cycle)).collect();
    let edges = "  a -> b: T::b\n  a -> c: T::c\n  b -> a: use\n  c -> a: use\n  c -> b: T::b\n";
    assert_eq!(report, format!("cycle of 3 files: a, b, c\n{edges}"));
}
