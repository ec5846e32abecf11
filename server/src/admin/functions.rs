//! FUNCTION: libraries of functions.

use velodrome_commands::{CORRUPT_PAYLOAD, dump_functions, parse_functions};
use velodrome_control::Operation;
use velodrome_protocol::command::{Command, FunctionCommand, RestorePolicy, ScriptCommand};
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Encoder, SimpleReply};
use velodrome_ring::programs::{Before, ProgramEdit, Programs};

use crate::mail::batch::{Caller, Scope};
use crate::mail::remote::is_local_client;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::functions::Functions;
use crate::transaction::table::LongestScript;

/// Runs a FUNCTION subcommand that changes nothing, on the client's own shard.
pub(super) fn function(shard: &Shard, command: &FunctionCommand<'_>, out: &mut Encoder<'_>) {
    match command {
        FunctionCommand::List { pattern, with_code } => match shard.worker.host().functions() {
            Ok(functions) => list(&functions, *pattern, *with_code, out),
            Err(text) => out.error(&text),
        },
        FunctionCommand::Dump => {
            let store = shard.env.node_state.script_store.get();
            out.bulk(&dump_functions(store.libraries.iter().map(|(_, text)| text)));
        }
        _ => unreachable!("`change_of` takes {command:?}"),
    }
}

/// The cluster-wide operation for a command that changes functions or scripts. An `Err` is the
/// error reply.
pub(crate) fn change_of(
    shard: &Shard,
    session: &Session,
    command: &Command<'_>,
) -> Option<Result<Operation, String>> {
    match command {
        Command::Function(FunctionCommand::List { .. } | FunctionCommand::Dump) => None,
        Command::Function(command) => Some(function_change_of(shard, session, command)),
        Command::Script(ScriptCommand::Flush) => {
            shard.env.node_state.scripts.flush();
            Some(Ok(Operation::ChangeScripts(ProgramEdit::FlushScripts, SimpleReply::Ok)))
        }
        _ => None,
    }
}

/// Persists and replicates a loaded script in the background, so that other nodes and the next
/// start have it.
pub(super) fn persist_script(shard: &mut Shard, caller: &Caller, sha1: &str, text: &[u8]) {
    // Only the client's node does this, so that it cannot be reordered after the client's SCRIPT
    // FLUSH.
    let is_first_shard = shard.env.routes.local_shards().first() == Some(&shard.env.id)
        && is_local_client(caller.client);
    if is_first_shard && shard.env.node_state.script_store.get().scripts.get(sha1).is_none() {
        let change = ProgramEdit::LoadScript { sha1: sha1.to_owned(), text: text.to_vec() };
        let operation = Operation::ChangeScripts(change, SimpleReply::Ok);
        shard.worker.operations_mut().push((None, operation));
    }
}

fn function_change_of(
    shard: &Shard,
    session: &Session,
    command: &FunctionCommand<'_>,
) -> Result<Operation, String> {
    let Env { config, node_state, .. } = &shard.env;
    let (change, reply) = match *command {
        FunctionCommand::Load { text, replace: replaces } => {
            let before = if replaces { Before::Replaced } else { Before::Stay };
            let (change, names) = load(shard, &[text], before)?;
            (change, SimpleReply::Text(names.join("")))
        }
        FunctionCommand::Restore { payload, policy } => {
            let sources = parse_functions(payload).ok_or(CORRUPT_PAYLOAD)?;
            let sources: Vec<&[u8]> = sources.iter().map(|text| &text[..]).collect();
            let before = match policy {
                RestorePolicy::Append => Before::Stay,
                RestorePolicy::Replace => Before::Replaced,
                RestorePolicy::Flush => Before::Go,
            };
            let (change, names) = load(shard, &sources, before)?;
            let existing = &node_state.script_store.get().libraries;
            let checks_locally = before == Before::Stay && !config.is_clustered();
            if let Some(name) =
                names.iter().find(|name| checks_locally && existing.get(name).is_some())
            {
                // Redis puts the name in quotes only for LOAD.
                return Err(format!("ERR Library {name} already exists"));
            }
            (change, SimpleReply::Ok)
        }
        FunctionCommand::Delete { library } => {
            let library = String::from_utf8_lossy(library).into_owned();
            (ProgramEdit::Delete { library }, SimpleReply::Ok)
        }
        FunctionCommand::Flush => (ProgramEdit::DeleteAll, SimpleReply::Ok),
        _ => unreachable!("{command:?} changes nothing"),
    };
    // Cluster-aware clients send the command to every node, so the cluster accepts a repeated
    // change. For other clients, conflicts are checked here.
    let is_plain =
        session.options().scope == Scope::Cluster && config.cluster_client_port != Some(0);
    if is_plain && config.is_clustered() {
        let mut store = Programs::clone(&node_state.script_store.get());
        store.apply(change.clone()).map_err(|reason| format!("ERR {reason}"))?;
    }
    Ok(Operation::ChangeScripts(change, reply))
}

/// Validates function libraries, and returns the change that loads them along with their names.
fn load(
    shard: &Shard,
    sources: &[&[u8]],
    before: Before,
) -> Result<(ProgramEdit, Vec<String>), String> {
    let host = shard.worker.host();
    let added: Vec<_> =
        sources.iter().map(|source| host.validate_library(source)).collect::<Result<_, _>>()?;
    let names: Vec<String> = added.iter().map(|library| library.name.clone()).collect();
    let libraries = names.iter().cloned().zip(sources.iter().map(|text| text.to_vec())).collect();
    let functions = host.functions()?;
    // A duplicate library name is reported by the script store or the cluster instead.
    let is_new = |name: &String| functions.loaded().libraries.get(name).is_none();
    if (before != Before::Stay || names.iter().all(is_new))
        && let Some(name) = functions.conflict(&added, before == Before::Go)
    {
        return Err(format!("ERR Function {name} already exists"));
    }
    Ok((ProgramEdit::Load { libraries, before }, names))
}

fn list(functions: &Functions, pattern: Option<&[u8]>, with_code: bool, out: &mut Encoder<'_>) {
    let is_selected = |name: &str| {
        pattern.is_none_or(|pattern| glob::matches_ignore_case(pattern, name.as_bytes()))
    };
    let libraries: Vec<_> =
        functions.libraries().filter(|library| is_selected(&library.name)).collect();
    out.array(libraries.len());
    for library in libraries {
        out.map(3 + usize::from(with_code));
        out.field("library_name").bulk_str(&library.name);
        out.field("engine").bulk_str("LUA");
        out.field("functions").array(library.functions.len());
        for function in &library.functions {
            out.map(3);
            out.field("name").bulk_str(&function.script.name);
            out.bulk_str("description");
            match &function.description {
                Some(description) => out.bulk_str(description),
                None => out.null(),
            }
            out.field("flags").set(function.flags.len());
            function.flags.iter().for_each(|flag| out.simple(flag));
        }
        if with_code {
            out.field("library_code").bulk(
                functions.loaded().libraries.get(&library.name).expect("it was loaded from there"),
            );
        }
    }
}

/// One shard's reply to FUNCTION STATS. Only a shard that is running a script has a longer reply
/// than the others.
pub(super) fn stats(shard: &Shard, out: &mut Encoder<'_>) {
    let running = shard.worker.transactions().running_script(shard.env.ctx.now_ms);
    let (libraries, functions) = match shard.worker.host().functions() {
        Ok(functions) => (functions.libraries().len(), functions.count()),
        Err(text) => return out.error(&text),
    };
    out.map(2);
    out.bulk_str("running_script");
    match running {
        Some(LongestScript { name, args, took_ms }) => {
            out.map(3);
            out.field("name").bulk_str(&name);
            out.field("command").bulks(args.all().iter());
            out.field("duration_ms").integer(took_ms as i64);
        }
        None => out.null(),
    }
    out.field("engines").map(1);
    out.field("LUA").map(2);
    out.field("libraries_count").integer(libraries as i64);
    out.field("functions_count").integer(functions as i64);
}
