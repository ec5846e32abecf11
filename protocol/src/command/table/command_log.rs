//! SLOWLOG, and COMMANDLOG, which adds logs of large requests and large replies.

use crate::command::flags::{ADMIN, Flags, LOADING, STALE};
use crate::command::spec::Spec;
use crate::command::tokens::choice;
use crate::command::{Command, CommandError, Decoded};
use crate::resp::{Args, parse_i64};

/// A log of the commands that exceeded a threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum CommandLog {
    /// By execution time: the slow log.
    Slow,
    /// By the size of the request.
    LargeRequest,
    /// By the size of the reply.
    LargeReply,
}

/// A subcommand of SLOWLOG or COMMANDLOG.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum SlowlogCommand {
    /// `GET [count]`. The count defaults to 10; `None` (`-1`) means all entries.
    Get { count: Option<u64> },
    /// `LEN`
    Len,
    /// `RESET`
    Reset,
}

const FLAGS: Flags = ADMIN.and(LOADING).and(STALE);
const GET_TIPS: &[&str] = &["request_policy:all_nodes", "nondeterministic_output"];
const LEN_TIPS: &[&str] =
    &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"];
const RESET_TIPS: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

pub(super) const SPECS: &[Spec] = &[
    Spec::container("slowlog", "2.2.12", "Inspects the slow log", SLOWLOG),
    Spec::container(
        "commandlog",
        "8.1.0",
        "Inspects the logs of slow and large commands",
        COMMANDLOG,
    ),
];

const SLOWLOG: &[Spec] = &[
    Spec::new("slowlog|get", -2, FLAGS, slowlog_get)
        .doc("2.2.12", "Returns the most recent slow log entries")
        .complexity("O(N) with N the number of entries")
        .tips(GET_TIPS)
        .syntax("[count:int]"),
    Spec::new("slowlog|len", 2, FLAGS, |_| {
        Ok(Command::Slowlog(CommandLog::Slow, SlowlogCommand::Len))
    })
    .doc("2.2.12", "Returns the number of slow log entries")
    .tips(LEN_TIPS),
    Spec::new("slowlog|reset", 2, FLAGS, |_| {
        Ok(Command::Slowlog(CommandLog::Slow, SlowlogCommand::Reset))
    })
    .doc("2.2.12", "Clears the slow log")
    .tips(RESET_TIPS),
    Spec::help("slowlog|help", "6.2.0"),
];

const COMMANDLOG: &[Spec] = &[
    Spec::new("commandlog|get", 4, FLAGS, |args| on_log(args.get(3), get(args.get(2))?))
        .doc("8.1.0", "Returns the most recent entries of a command log")
        .complexity("O(N) with N the number of entries")
        .tips(GET_TIPS)
        .syntax("count:int (type: SLOW | LARGE-REQUEST | LARGE-REPLY)"),
    Spec::new("commandlog|len", 3, FLAGS, |args| on_log(args.get(2), SlowlogCommand::Len))
        .doc("8.1.0", "Returns the number of entries in a command log")
        .tips(LEN_TIPS)
        .syntax("(type: SLOW | LARGE-REQUEST | LARGE-REPLY)"),
    Spec::new("commandlog|reset", 3, FLAGS, |args| on_log(args.get(2), SlowlogCommand::Reset))
        .doc("8.1.0", "Clears a command log")
        .tips(RESET_TIPS)
        .syntax("(type: SLOW | LARGE-REQUEST | LARGE-REPLY)"),
    Spec::help("commandlog|help", "8.1.0"),
];

/// The default count of SLOWLOG GET.
const COUNT_DEFAULT: u64 = 10;

fn slowlog_get(args: Args<'_>) -> Decoded<'_> {
    let command = match args.len() {
        2 => SlowlogCommand::Get { count: Some(COUNT_DEFAULT) },
        3 => get(args.get(2))?,
        _ => return Err(CommandError::WrongArity { command: "slowlog|get" }),
    };
    Ok(Command::Slowlog(CommandLog::Slow, command))
}

fn get(count: &[u8]) -> Result<SlowlogCommand, CommandError> {
    match parse_i64(count) {
        Some(count @ -1..) => Ok(SlowlogCommand::Get { count: u64::try_from(count).ok() }),
        _ => Err(CommandError::Static("ERR count should be greater than or equal to -1")),
    }
}

fn on_log(name: &[u8], command: SlowlogCommand) -> Decoded<'static> {
    let logs = [
        ("SLOW", CommandLog::Slow),
        ("LARGE-REQUEST", CommandLog::LargeRequest),
        ("LARGE-REPLY", CommandLog::LargeReply),
    ];
    let unknown = CommandError::Static(
        "ERR type should be one of the following: slow, large-request, large-reply",
    );
    Ok(Command::Slowlog(choice(name, &logs).map_err(|_| unknown)?, command))
}
