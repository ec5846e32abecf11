//! FUNCTION: libraries of functions.

use velodrome_control::Operation;
use velodrome_data::{DAMAGED_PAYLOAD, dump_functions, functions_of};
use velodrome_protocol::command::{Command, FunctionCommand, Policy, ScriptCommand};
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Done, Encoder};
use velodrome_ring::programs::{Before, Lesson, Programs};

use crate::admin::container_help;
use crate::mail::abroad::is_own_client;
use crate::mail::parcel::{Caller, Scope};
use crate::session::Session;
use crate::shard::Shard;

/// Runs a subcommand on the client's own shard.
pub(super) fn function(shard: &mut Shard, command: &FunctionCommand<'_>, out: &mut Encoder<'_>) {
    let answered = match command {
        FunctionCommand::List { pattern, with_code } => list(shard, *pattern, *with_code, out),
        FunctionCommand::Dump => {
            let programs = shard.facts.programs.get();
            out.bulk(&dump_functions(programs.libraries.values().map(|text| &text[..])));
            Ok(())
        }
        FunctionCommand::Help => {
            container_help(b"function", out);
            Ok(())
        }
        _ => match lesson_of(shard, command) {
            Ok(_) if shard.config.is_clustered() => {
                Err("ERR In a cluster, functions can only be changed outside a transaction"
                    .to_owned())
            }
            Ok((lesson, done)) => match shard.facts.programs.learn(lesson) {
                Ok(()) => {
                    done.write(out);
                    Ok(())
                }
                Err(reason) => Err(format!("ERR {reason}")),
            },
            Err(text) => Err(text),
        },
    };
    if let Err(text) = answered {
        out.error(&text);
    }
}

/// The cluster-wide operation for a command that changes functions or scripts. An `Err` is the
/// error reply.
pub(crate) fn change_of(
    shard: &mut Shard,
    session: &Session,
    command: &Command<'_>,
) -> Option<Result<Operation, String>> {
    let command = match command {
        Command::Function(command) => command,
        Command::Script(ScriptCommand::Flush { .. }) => {
            shard.facts.scripts.flush();
            return Some(Ok(Operation::Teach(Lesson::Forget, Done::Ok)));
        }
        _ => return None,
    };
    let changes = matches!(
        command,
        FunctionCommand::Load { .. }
            | FunctionCommand::Delete { .. }
            | FunctionCommand::Flush
            | FunctionCommand::Restore { .. }
    );
    changes.then(|| {
        let (lesson, done) = lesson_of(shard, command)?;
        // Cluster-aware clients send the command to every node, so the cluster accepts a repeated
        // change. For other clients, conflicts are checked here.
        let is_plain =
            session.scope == Scope::Cluster && shard.config.cluster_client_port != Some(0);
        if is_plain && shard.config.is_clustered() {
            let mut programs = Programs::clone(&shard.facts.programs.get());
            programs.learn(lesson.clone()).map_err(|reason| format!("ERR {reason}"))?;
        }
        Ok(Operation::Teach(lesson, done))
    })
}

/// Persists and replicates a loaded script in the background, so that other nodes and the next
/// start have it.
pub(super) fn keep(shard: &mut Shard, caller: &Caller, sha1: &str, text: &[u8]) {
    // Only the client's node does this, so that it cannot be reordered after the client's SCRIPT
    // FLUSH.
    let is_first = shard.routes.own().first() == Some(&shard.id) && is_own_client(caller.client);
    if is_first && !shard.facts.programs.get().scripts.contains_key(sha1) {
        let lesson = Lesson::Keep { sha1: sha1.to_owned(), text: text.to_vec() };
        shard.operations.push((None, Operation::Teach(lesson, Done::Ok)));
    }
}

fn lesson_of(shard: &mut Shard, command: &FunctionCommand<'_>) -> Result<(Lesson, Done), String> {
    match *command {
        FunctionCommand::Load { text, replaces } => {
            let before = if replaces { Before::Replaced } else { Before::Stay };
            let (lesson, names) = load(shard, &[text], before)?;
            Ok((lesson, Done::Text(names.join(""))))
        }
        FunctionCommand::Restore { payload, policy } => {
            let texts = functions_of(payload).ok_or(DAMAGED_PAYLOAD)?;
            let texts: Vec<&[u8]> = texts.iter().map(|text| &text[..]).collect();
            let before = match policy {
                Policy::Append => Before::Stay,
                Policy::Replace => Before::Replaced,
                Policy::Flush => Before::Go,
            };
            let (lesson, names) = load(shard, &texts, before)?;
            let there = &shard.facts.programs.get().libraries;
            let is_alone = before == Before::Stay && !shard.config.is_clustered();
            match names.iter().find(|name| is_alone && there.contains_key(*name)) {
                // Redis puts the name in quotes only for LOAD.
                Some(name) => Err(format!("ERR Library {name} already exists")),
                None => Ok((lesson, Done::Ok)),
            }
        }
        FunctionCommand::Delete { library } => {
            let library = String::from_utf8_lossy(library).into_owned();
            Ok((Lesson::Delete { library }, Done::Ok))
        }
        _ => Ok((Lesson::DeleteAll, Done::Ok)),
    }
}

/// Validates libraries, and returns the change that loads them along with their names.
fn load(
    shard: &mut Shard,
    texts: &[&[u8]],
    before: Before,
) -> Result<(Lesson, Vec<String>), String> {
    let added = shard.scripts.try_libraries(texts, &shard.facts)?;
    let names: Vec<String> = added.iter().map(|library| library.name.clone()).collect();
    let libraries = names.iter().cloned().zip(texts.iter().map(|text| text.to_vec())).collect();
    let functions = shard.scripts.functions(&shard.facts)?;
    // A duplicate library name is reported by the script store or the cluster instead.
    let is_new = |name| !functions.programs().libraries.contains_key(name);
    if (before != Before::Stay || names.iter().all(is_new))
        && let Some(name) = functions.conflict(&added, before == Before::Go)
    {
        return Err(format!("ERR Function {name} already exists"));
    }
    Ok((Lesson::Load { libraries, before }, names))
}

fn list(
    shard: &mut Shard,
    pattern: Option<&[u8]>,
    with_code: bool,
    out: &mut Encoder<'_>,
) -> Result<(), String> {
    let functions = shard.scripts.functions(&shard.facts)?;
    let is_wanted =
        |name: &str| pattern.is_none_or(|pattern| glob::matches_any_case(pattern, name.as_bytes()));
    let libraries: Vec<_> =
        functions.libraries().iter().filter(|library| is_wanted(&library.name)).collect();
    out.array(libraries.len());
    for library in libraries {
        out.map(3 + usize::from(with_code));
        out.bulk_str("library_name");
        out.bulk_str(&library.name);
        out.bulk_str("engine");
        out.bulk_str("LUA");
        out.bulk_str("functions");
        out.array(library.functions.len());
        for function in &library.functions {
            out.map(3);
            out.bulk_str("name");
            out.bulk_str(&function.script.name);
            out.bulk_str("description");
            match &function.description {
                Some(description) => out.bulk_str(description),
                None => out.null(),
            }
            out.bulk_str("flags");
            out.set(function.flags.len());
            function.flags.iter().for_each(|flag| out.simple(flag));
        }
        if with_code {
            out.bulk_str("library_code");
            out.bulk(&functions.programs().libraries[&library.name]);
        }
    }
    Ok(())
}

/// One shard's reply to FUNCTION STATS. Only a shard that is running a script has a longer reply
/// than the others.
pub(super) fn stats(shard: &mut Shard, out: &mut Encoder<'_>) {
    let running = shard.running_script();
    let (libraries, functions) = match shard.scripts.functions(&shard.facts) {
        Ok(functions) => (functions.libraries().len(), functions.count()),
        Err(text) => return out.error(&text),
    };
    out.map(2);
    out.bulk_str("running_script");
    match running {
        Some((name, args, took_ms)) => {
            out.map(3);
            out.bulk_str("name");
            out.bulk_str(&name);
            out.bulk_str("command");
            let args = args.all();
            out.array(args.len());
            args.iter().for_each(|arg| out.bulk(arg));
            out.bulk_str("duration_ms");
            out.integer(took_ms as i64);
        }
        None => out.null(),
    }
    out.bulk_str("engines");
    out.map(1);
    out.bulk_str("LUA");
    out.map(2);
    for (name, count) in [("libraries_count", libraries), ("functions_count", functions)] {
        out.bulk_str(name);
        out.integer(count as i64);
    }
}
