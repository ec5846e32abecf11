//! Scripting commands.

use crate::command::flags::{
    ADMIN, ALLOW_BUSY, Flags, NO_MANDATORY_KEYS, NOSCRIPT, READONLY, RUNS_SCRIPT, SKIP_MONITOR,
    STALE, WRITE,
};
use crate::command::spec::{Decode, KeySpec, Spec};
use crate::command::tokens::integer;
use crate::command::traits::REPEATABLE;
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

use super::functions;
use super::server::is_flush_mode;

/// `SCRIPT …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ScriptCommand<'a> {
    /// `LOAD script`
    Load { script: &'a [u8] },
    /// `EXISTS sha1…`
    Exists { sha1s: Args<'a> },
    /// `FLUSH [ASYNC|SYNC]`
    Flush,
    /// `DUMP` (Velodrome extension).
    Dump,
    /// `SHOW sha1`
    Show { sha1: &'a [u8] },
    /// `KILL`
    Kill,
}

const EVAL_FLAGS: Flags =
    RUNS_SCRIPT.and(NOSCRIPT).and(STALE).and(SKIP_MONITOR).and(NO_MANDATORY_KEYS);

/// Identifies the script or function to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptRef<'a> {
    /// `EVAL`: the source code.
    Text(&'a [u8]),
    /// `EVALSHA`: the SHA-1 digest of the source.
    Sha1(&'a [u8]),
    /// `FCALL`: a function name.
    Function(&'a [u8]),
}

pub(super) const SPECS: &[Spec] = &[
    read_write_spec("eval", |args| eval(args, ScriptRef::Text, false))
        .doc("2.6.0", "Runs a Lua script")
        .syntax("script numkeys:int [key...] [arg...]")
        .traits(REPEATABLE)
        .notifies("set"),
    read_write_spec("evalsha", |args| eval(args, ScriptRef::Sha1, false))
        .doc("2.6.0", "Runs a cached Lua script by its SHA-1 digest")
        .syntax("sha1 numkeys:int [key...] [arg...]")
        .traits(REPEATABLE)
        .notifies("set"),
    read_write_spec("fcall", |args| eval(args, ScriptRef::Function, false))
        .doc("7.0.0", "Calls a library function")
        .syntax("function numkeys:int [key...] [arg...]"),
    read_only_spec("eval_ro", |args| eval(args, ScriptRef::Text, true))
        .doc("7.0.0", "Runs a read-only Lua script")
        .syntax("script numkeys:int [key...] [arg...]"),
    read_only_spec("evalsha_ro", |args| eval(args, ScriptRef::Sha1, true))
        .doc("7.0.0", "Runs a cached read-only Lua script by its SHA-1 digest")
        .syntax("sha1 numkeys:int [key...] [arg...]"),
    read_only_spec("fcall_ro", |args| eval(args, ScriptRef::Function, true))
        .doc("7.0.0", "Calls a read-only library function")
        .syntax("function numkeys:int [key...] [arg...]"),
    Spec::container("script", "2.6.0", "Manages the Lua script cache", SCRIPT),
    Spec::container("function", "7.0.0", "Manages function libraries", functions::SUBCOMMANDS),
];

const READ_WRITE_KEYS: &[KeySpec] = &[KeySpec::counted(2, 1, &["RW", "access", "update"])];
const READ_ONLY_KEYS: &[KeySpec] = &[KeySpec::counted(2, 1, &["RO", "access"])];

const fn read_write_spec(name: &'static str, decode: Decode) -> Spec {
    Spec::new(name, -3, EVAL_FLAGS.and(WRITE), decode)
        .complexity("Depends on the script")
        .keys(READ_WRITE_KEYS)
        .not_routed_by_key()
        .ordered(Order::FENCE)
}

const fn read_only_spec(name: &'static str, decode: Decode) -> Spec {
    Spec::new(name, -3, EVAL_FLAGS.and(READONLY), decode)
        .complexity("Depends on the script")
        .keys(READ_ONLY_KEYS)
        .not_routed_by_key()
        .ordered(Order::FENCE)
}

const SCRIPT: &[Spec] = &[
    Spec::new("script|load", 3, NOSCRIPT.and(STALE), |args| {
        Ok(Command::Script(ScriptCommand::Load { script: args.get(2) }))
    })
    .doc("2.6.0", "Adds a script to the script cache and returns its SHA-1 digest")
    .complexity("O(N) with N the script's length")
    .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
    .syntax("script"),
    Spec::new("script|show", 3, NOSCRIPT, |args| {
        Ok(Command::Script(ScriptCommand::Show { sha1: args.get(2) }))
    })
    .doc("8.0.0", "Returns the source of a cached script")
    .syntax("sha1"),
    Spec::new("script|exists", -3, NOSCRIPT, |args| {
        Ok(Command::Script(ScriptCommand::Exists { sha1s: args.slice(2) }))
    })
    .doc("2.6.0", "Checks whether scripts are in the script cache")
    .complexity("O(N) with N the number of scripts")
    .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
    .syntax("sha1..."),
    Spec::new("script|dump", 2, NOSCRIPT.and(ADMIN), |_| Ok(Command::Script(ScriptCommand::Dump)))
        .doc("7.4.0", "Returns the sources of the scripts that were loaded with SCRIPT LOAD")
        .complexity("O(N) with N the length of the scripts")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("script|flush", -2, NOSCRIPT, flush)
        .doc("2.6.0", "Empties the script cache")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .syntax("[async: ASYNC | SYNC]@6.2.0"),
    Spec::new("script|kill", 2, NOSCRIPT.and(ALLOW_BUSY), |_| {
        Ok(Command::Script(ScriptCommand::Kill))
    })
    .doc("2.6.0", "Terminates the running script")
    .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::help("script|help", "5.0.0"),
];

/// Decodes `command script numkeys key… arg…`.
fn eval<'a>(args: Args<'a>, script: fn(&'a [u8]) -> ScriptRef<'a>, read_only: bool) -> Decoded<'a> {
    let script = script(args.get(1));
    let count = integer(args.get(2)).map_err(|error| match script {
        ScriptRef::Function(_) => CommandError::Static("ERR Bad number of keys provided"),
        _ => error,
    })?;
    if count > args.len() as i64 - 3 {
        let text = "ERR Number of keys can't be greater than number of args";
        return Err(CommandError::Static(text));
    }
    let count = usize::try_from(count)
        .map_err(|_| CommandError::Static("ERR Number of keys can't be negative"))?;
    let keys = Keys::plain(args.range(3..3 + count));
    Ok(Command::Eval { script, keys, args: args.slice(3 + count), read_only })
}

fn flush(args: Args<'_>) -> Decoded<'_> {
    let error = CommandError::Static("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    is_flush_mode(args.slice(2)).then_some(Command::Script(ScriptCommand::Flush)).ok_or(error)
}
