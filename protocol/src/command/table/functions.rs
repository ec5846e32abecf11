//! FUNCTION: function libraries.

use crate::command::flags::{ALLOW_BUSY, DENYOOM, NOSCRIPT, WRITE};
use crate::command::spec::Spec;
use crate::command::tokens::is;
use crate::command::{Command, CommandError, Decoded, Order};
use crate::resp::Args;

use super::server::is_flush_mode;

/// `FUNCTION …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum FunctionCommand<'a> {
    /// `LOAD [REPLACE] code`
    Load { text: &'a [u8], replace: bool },
    /// `DELETE library`
    Delete { library: &'a [u8] },
    /// `FLUSH [ASYNC|SYNC]`
    Flush,
    /// `LIST [LIBRARYNAME pattern] [WITHCODE]`
    List { pattern: Option<&'a [u8]>, with_code: bool },
    /// `STATS`
    Stats,
    /// `DUMP`
    Dump,
    /// `RESTORE payload [policy]`
    Restore { payload: &'a [u8], policy: RestorePolicy },
    /// `KILL`
    Kill,
}

/// How `FUNCTION RESTORE` treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePolicy {
    /// `APPEND`: keep them, and fail on a name collision.
    Append,
    /// `REPLACE`: replace those with the same name.
    Replace,
    /// `FLUSH`: delete them all first.
    Flush,
}

const BROADCAST_TIPS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

pub(super) const SUBCOMMANDS: &[Spec] = &[
    Spec::new("function|load", -3, WRITE.and(DENYOOM).and(NOSCRIPT), load)
        .doc("7.0.0", "Loads a function library")
        .tips(BROADCAST_TIPS)
        .syntax("[REPLACE] function-code")
        .ordered(Order::FENCE),
    Spec::new("function|delete", 3, WRITE.and(NOSCRIPT), |args| {
        Ok(Command::Function(FunctionCommand::Delete { library: args.get(2) }))
    })
    .doc("7.0.0", "Deletes a function library")
    .tips(BROADCAST_TIPS)
    .syntax("library-name")
    .ordered(Order::FENCE),
    Spec::new("function|flush", -2, WRITE.and(NOSCRIPT), flush)
        .doc("7.0.0", "Deletes all function libraries")
        .complexity("O(N) with N the number of functions")
        .tips(BROADCAST_TIPS)
        .syntax("[flush-type: ASYNC | SYNC]")
        .ordered(Order::FENCE),
    Spec::new("function|list", -2, NOSCRIPT, list)
        .doc("7.0.0", "Lists the libraries and their functions")
        .complexity("O(N) with N the number of functions")
        .tips(&["nondeterministic_output_order"])
        .syntax("[LIBRARYNAME library-name-pattern] [WITHCODE]"),
    Spec::new("function|stats", 2, NOSCRIPT.and(ALLOW_BUSY), |_| {
        Ok(Command::Function(FunctionCommand::Stats))
    })
    .doc("7.0.0", "Returns statistics about the loaded libraries and functions")
    .tips(&[
        "nondeterministic_output",
        "request_policy:all_shards",
        "response_policy:special",
    ]),
    Spec::new("function|dump", 2, NOSCRIPT, |_| Ok(Command::Function(FunctionCommand::Dump)))
        .doc("7.0.0", "Serialises all libraries for FUNCTION RESTORE")
        .complexity("O(N) with N the number of functions"),
    Spec::new("function|restore", -3, WRITE.and(DENYOOM).and(NOSCRIPT), restore)
        .doc("7.0.0", "Restores libraries from a FUNCTION DUMP payload")
        .complexity("O(N) with N the number of functions")
        .tips(BROADCAST_TIPS)
        .syntax("serialized-value [policy: FLUSH | APPEND | REPLACE]")
        .ordered(Order::FENCE),
    Spec::new("function|kill", 2, NOSCRIPT.and(ALLOW_BUSY), |_| {
        Ok(Command::Function(FunctionCommand::Kill))
    })
    .doc("7.0.0", "Terminates the running function")
    .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::help("function|help", "7.0.0"),
];

/// Decodes FUNCTION LOAD.
fn load(args: Args<'_>) -> Decoded<'_> {
    let (options, text) = (args.range(2..args.len() - 1), args.get(args.len() - 1));
    if let Some(unknown) = options.iter().find(|option| !is(option, "REPLACE")) {
        return Err(CommandError::with_argument("ERR Unknown option given: {}", unknown));
    }
    Ok(Command::Function(FunctionCommand::Load { text, replace: !options.is_empty() }))
}

fn flush(args: Args<'_>) -> Decoded<'_> {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax("FUNCTION", args.get(1)));
    }
    let error = CommandError::Static("ERR FUNCTION FLUSH only supports SYNC|ASYNC option");
    is_flush_mode(args.slice(2)).then_some(Command::Function(FunctionCommand::Flush)).ok_or(error)
}

/// Decodes FUNCTION LIST.
fn list(args: Args<'_>) -> Decoded<'_> {
    let (mut pattern, mut with_code) = (None, false);
    let mut tokens = args.slice(2).iter();
    while let Some(token) = tokens.next() {
        if is(token, "WITHCODE") && !with_code {
            with_code = true;
        } else if is(token, "LIBRARYNAME") && pattern.is_none() {
            let missing = CommandError::Static("ERR library name argument was not given");
            pattern = Some(tokens.next().ok_or(missing)?);
        } else {
            return Err(CommandError::with_argument("ERR Unknown argument {}", token));
        }
    }
    Ok(Command::Function(FunctionCommand::List { pattern, with_code }))
}

/// Decodes FUNCTION RESTORE.
fn restore(args: Args<'_>) -> Decoded<'_> {
    let policy = match args.slice(3).iter().next() {
        _ if args.len() > 4 => {
            return Err(CommandError::subcommand_syntax("FUNCTION", args.get(1)));
        }
        None => RestorePolicy::Append,
        Some(token) if is(token, "APPEND") => RestorePolicy::Append,
        Some(token) if is(token, "REPLACE") => RestorePolicy::Replace,
        Some(token) if is(token, "FLUSH") => RestorePolicy::Flush,
        Some(_) => {
            return Err(CommandError::Static(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    Ok(Command::Function(FunctionCommand::Restore { payload: args.get(2), policy }))
}
