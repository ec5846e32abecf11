//! Scripting commands.

use crate::command::flags::{
    ALLOW_BUSY, Flags, LOADING, NO_MANDATORY_KEYS, NOSCRIPT, READONLY, RUNS_SCRIPT, SKIP_MONITOR,
    STALE, WRITE,
};
use crate::command::spec::{Arg, Decode, KEY, KeySpec, Spec};
use crate::command::words::integer;
use crate::command::{Command, Decoded, Keys, Refused};
use crate::resp::Args;

use super::functions;
use super::server::{FlushMode, flush_mode};

/// `SCRIPT …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ScriptCommand<'a> {
    /// `LOAD script`
    Load { script: &'a [u8] },
    /// `EXISTS sha1…`
    Exists { sha1s: Args<'a> },
    /// `FLUSH [ASYNC|SYNC]`
    Flush { mode: FlushMode },
    /// `KILL`
    Kill,
    /// `HELP`
    Help,
}

const RUNS: Flags = RUNS_SCRIPT.and(NOSCRIPT).and(STALE).and(SKIP_MONITOR).and(NO_MANDATORY_KEYS);

const OF_TEXT: &[Arg] = &arguments(Arg::string("script"));
const OF_SHA1: &[Arg] = &arguments(Arg::string("sha1"));
const OF_FUNCTION: &[Arg] = &arguments(Arg::string("function"));

/// The arguments of a command that runs a script.
const fn arguments(script: Arg) -> [Arg; 4] {
    let (keys, args) = (KEY.optional().multiple(), Arg::string("arg").optional().multiple());
    [script, Arg::integer("numkeys"), keys, args]
}

/// Identifies the script or function to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program<'a> {
    /// `EVAL`: the source code.
    Text(&'a [u8]),
    /// `EVALSHA`: the SHA-1 digest of the source.
    Sha1(&'a [u8]),
    /// `FCALL`: a function name.
    Function(&'a [u8]),
}

pub(super) const ROWS: &[Spec] = &[
    writes("eval", |args| evaluate(args, Program::Text, false))
        .about("2.6.0", "Runs a Lua script")
        .args(OF_TEXT),
    writes("evalsha", |args| evaluate(args, Program::Sha1, false))
        .about("2.6.0", "Runs a cached Lua script by its SHA-1 digest")
        .args(OF_SHA1),
    writes("fcall", |args| evaluate(args, Program::Function, false))
        .about("7.0.0", "Calls a library function")
        .args(OF_FUNCTION),
    reads("eval_ro", |args| evaluate(args, Program::Text, true))
        .about("7.0.0", "Runs a read-only Lua script")
        .args(OF_TEXT),
    reads("evalsha_ro", |args| evaluate(args, Program::Sha1, true))
        .about("7.0.0", "Runs a cached read-only Lua script by its SHA-1 digest")
        .args(OF_SHA1),
    reads("fcall_ro", |args| evaluate(args, Program::Function, true))
        .about("7.0.0", "Calls a read-only library function")
        .args(OF_FUNCTION),
    Spec::container("script", "2.6.0", "Manages the Lua script cache", SCRIPT),
    Spec::container("function", "7.0.0", "Manages function libraries", functions::SUBCOMMANDS),
];

const WRITTEN: &[KeySpec] = &[KeySpec::counted(2, 1, &["RW", "access", "update"])];
const READ: &[KeySpec] = &[KeySpec::counted(2, 1, &["RO", "access"])];

const fn writes(name: &'static str, decode: Decode) -> Spec {
    Spec::new(name, -3, RUNS.and(WRITE), decode)
        .costs("Depends on the script")
        .keys(WRITTEN)
        .runs_here()
}

const fn reads(name: &'static str, decode: Decode) -> Spec {
    Spec::new(name, -3, RUNS.and(READONLY), decode)
        .costs("Depends on the script")
        .keys(READ)
        .runs_here()
}

const SCRIPT: &[Spec] = &[
    Spec::new("script|load", 3, NOSCRIPT.and(STALE), |args| {
        Ok(Command::Script(ScriptCommand::Load { script: args.get(2) }))
    })
    .about("2.6.0", "Adds a script to the script cache and returns its SHA-1 digest")
    .costs("O(N) with N the script's length")
    .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
    .args(&[Arg::string("script")]),
    Spec::new("script|exists", -3, NOSCRIPT, |args| {
        Ok(Command::Script(ScriptCommand::Exists { sha1s: args.slice(2) }))
    })
    .about("2.6.0", "Checks whether scripts are in the script cache")
    .costs("O(N) with N the number of scripts")
    .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
    .args(&[Arg::string("sha1").multiple()]),
    Spec::new("script|flush", -2, NOSCRIPT, flush)
        .about("2.6.0", "Empties the script cache")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .args(&[Arg::one_of("async", &[Arg::word("ASYNC"), Arg::word("SYNC")])
            .optional()
            .since("6.2.0")]),
    Spec::new("script|kill", 2, NOSCRIPT.and(ALLOW_BUSY), |_| {
        Ok(Command::Script(ScriptCommand::Kill))
    })
    .about("2.6.0", "Terminates the running script")
    .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::new("script|help", 2, LOADING.and(STALE), |_| Ok(Command::Script(ScriptCommand::Help)))
        .about("5.0.0", "Lists the subcommands with their syntax"),
];

/// Decodes `command script numkeys key… arg…`.
fn evaluate<'a>(
    args: Args<'a>,
    program: fn(&'a [u8]) -> Program<'a>,
    only_reads: bool,
) -> Decoded<'a> {
    let program = program(args.get(1));
    let count = integer(args.get(2)).map_err(|refused| match program {
        Program::Function(_) => Refused::Text("ERR Bad number of keys provided"),
        _ => refused,
    })?;
    if count > args.len() as i64 - 3 {
        let text = "ERR Number of keys can't be greater than number of args";
        return Err(Refused::Text(text));
    }
    let count = usize::try_from(count)
        .map_err(|_| Refused::Text("ERR Number of keys can't be negative"))?;
    let keys = Keys::plain(args.range(3..3 + count));
    Ok(Command::Evaluate { program, keys, args: args.slice(3 + count), only_reads })
}

fn flush(args: Args<'_>) -> Decoded<'_> {
    let refusal = Refused::Text("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    let mode = flush_mode(args.slice(2)).ok_or(refusal)?;
    Ok(Command::Script(ScriptCommand::Flush { mode }))
}
