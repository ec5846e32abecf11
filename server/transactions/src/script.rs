//! `EVAL`, `EVALSHA` and `FCALL`: a script that awaits each command that it calls.

use velodrome_access::user::{Denied, User};
use velodrome_data::{Failure, NO_DATABASE, OUT_OF_MEMORY};
use velodrome_protocol::command::{Command, CommandError, Spec, flags, is_unsupported_command};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_scripts::{Event, Script};

use crate::call::{Call, Source};
use crate::reply::Reply;
use crate::transaction::{CallError, Resume, Transaction};

/// The reply to a command that scripts may not call.
pub const NOT_FROM_SCRIPTS: &str = "ERR This Redis command is not allowed from script";
const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";
const DECLARES_WRITES: &str = "ERR Can not execute a script with write flag using *_ro command.";
const TIMED_OUT: &str =
    "ERR Error running script: it has run for a minute and written nothing, so it was ended";

/// A script yields after about a millisecond: this many calls, or the equivalent in time slices.
const CALLS_PER_YIELD: u32 = 450;
/// One of the interpreter's time slices takes as long as this many calls.
const CALLS_PER_SLICE: u32 = 50;
/// Longer than the name of any command or subcommand.
const NAME_LEN_MAX: usize = 64;

/// Enough for the replies to most calls.
const ANSWER_CAPACITY: usize = 256;

/// What a script may call.
struct Permissions<'a> {
    user: Option<&'a User>,
    is_read_only: bool,
    /// Memory is not checked again: the script has written, or was admitted by its flags.
    is_admitted: bool,
}

/// Runs a script, and appends its reply.
pub async fn run_script(transaction: &mut impl Transaction, call: &Call<'_>, reply: &mut Reply) {
    let (start, db, proto) = (reply.bytes.len(), transaction.db(), transaction.proto());
    transaction.begin_call(call);
    if let Err(text) = interpret(transaction, call, reply).await {
        reply.encoder(proto).error(&text);
    }
    // A script's SELECT and `redis.setresp` end with it.
    transaction.select(db, proto);
    transaction.end_call(call, &reply.bytes[start..]);
}

async fn interpret(
    transaction: &mut impl Transaction,
    call: &Call<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    let (proto, user) = (transaction.proto(), transaction.user());
    let mut run = transaction.start_script(&call.command)?;
    let mut permissions = admit(transaction, run.script(), call, user.as_deref())?;
    let mut answer = Reply { bytes: Vec::with_capacity(ANSWER_CAPACITY), values: Vec::new() };
    let (mut has_written, mut work) = (false, 0);
    let start = reply.bytes.len();
    loop {
        let event = run.resume(Some(answer.flatten()), &mut reply.encoder(proto));
        if answer.bytes.starts_with(b"-")
            && reply.bytes[start..].starts_with(answer.bytes.trim_ascii_end())
        {
            transaction.record_error(CallError::PassedOn, &answer.bytes);
        }
        answer.bytes.clear();
        match event {
            Event::Finished => return Ok(()),
            Event::Call => {
                transaction.select(transaction.db(), run.proto());
                let checked = check(transaction, run.args(), &permissions)
                    .map_err(|text| (CallError::Rejected(Spec::lookup(run.args())), text));
                match checked.and_then(|spec| decode(spec, run.args())) {
                    Ok(called) => {
                        has_written |= called.spec.flags.contains(flags::WRITE);
                        permissions.is_admitted |= has_written;
                        run_called(transaction, &called, &mut answer).await;
                        limit_copies(transaction, &mut answer);
                    }
                    Err((error, text)) => {
                        answer.encoder(run.proto()).error(&text);
                        transaction.record_error(error, &answer.bytes);
                    }
                }
            }
            Event::AclCheck => {
                check_acl(run.args(), user.as_deref(), transaction.db(), &mut answer)
            }
            Event::Yield => {}
        }
        work += if matches!(event, Event::Yield) { CALLS_PER_SLICE } else { 1 };
        if work >= CALLS_PER_YIELD {
            match transaction.yield_script(&run, call, has_written).await {
                Resume::Continue => work = 0,
                Resume::Killed => return Err(killed(run.script()).into()),
                Resume::TimedOut => return Err(TIMED_OUT.into()),
            }
        }
    }
}

/// Decides by a script's flags whether it may start. As in Redis, one that declares flags is
/// admitted or refused as a whole, and any other at its first write.
fn admit<'a>(
    transaction: &impl Transaction,
    script: &Script,
    call: &Call<'_>,
    user: Option<&'a User>,
) -> Result<Permissions<'a>, Failure> {
    let is_read_only_command = matches!(call.command, Command::Eval { read_only: true, .. });
    if script.declares_writes && !script.allows_oom && transaction.is_full(call.spec, call.args) {
        return Err(OUT_OF_MEMORY.into());
    }
    if script.declares_writes && is_read_only_command {
        return Err(DECLARES_WRITES.into());
    }
    let is_read_only = is_read_only_command || script.read_only;
    Ok(Permissions { user, is_read_only, is_admitted: script.declares_writes })
}

/// Looks up a command that the script calls, if it may.
fn check(
    transaction: &impl Transaction,
    args: Args<'_>,
    permissions: &Permissions<'_>,
) -> Result<&'static Spec, Failure> {
    let spec = Spec::of(args).map_err(|error| match error {
        CommandError::WrongArity { .. } => {
            "ERR Wrong number of args calling Redis command from script"
        }
        _ if is_unsupported_subcommand(args) => NOT_FROM_SCRIPTS,
        _ => "ERR Unknown Redis command called from script",
    })?;
    if spec.flags.contains(flags::NOSCRIPT) {
        return Err(NOT_FROM_SCRIPTS.into());
    }
    let writes = spec.flags.contains(flags::WRITE) || spec.flags.contains(flags::MAY_REPLICATE);
    if permissions.is_read_only && writes {
        return Err(READ_ONLY.into());
    }
    if let Some(Err(denied)) = permissions.user.map(|user| user.check(spec, args, transaction.db()))
    {
        let what = match denied {
            Denied::Command => "run this command or subcommand",
            Denied::Key(_) => "access at least one of the keys mentioned in the command arguments",
            Denied::Channel(_) => "publish to the channel mentioned in the command",
            Denied::Database(_) => "use this database",
        };
        return Err(format!("ERR The user executing the script can't {what}").into());
    }
    let needs_memory = !permissions.is_admitted && spec.flags.contains(flags::DENYOOM);
    if needs_memory && transaction.is_full(spec, args) {
        return Err(OUT_OF_MEMORY.into());
    }
    Ok(spec)
}

/// Whether this is one of Redis's administrative subcommands that Velodrome lacks, such as `CLUSTER RESET`.
fn is_unsupported_subcommand(args: Args<'_>) -> bool {
    let is_name = |word: &&[u8]| word.len() <= NAME_LEN_MAX && !word.contains(&b'.');
    let names: Vec<_> = args.iter().take(2).filter(is_name).map(String::from_utf8_lossy).collect();
    names.len() == 2 && is_unsupported_command(&names.join("|").to_ascii_lowercase())
}

fn decode<'a>(spec: &'static Spec, args: Args<'a>) -> Result<Call<'a>, (CallError, Failure)> {
    let command =
        spec.decode(args).map_err(|error| (CallError::Invalid(spec), error.to_string().into()))?;
    Ok(Call { spec, command, args, source: Source::Script })
}

async fn run_called(transaction: &mut impl Transaction, call: &Call<'_>, answer: &mut Reply) {
    let Command::Select { db } = call.command else { return call.run(transaction, answer).await };
    let proto = transaction.proto();
    transaction.begin_call(call);
    match transaction.context().database(db) {
        Some(db) => {
            transaction.select(db, proto);
            answer.encoder(proto).ok();
        }
        None => answer.encoder(proto).error(NO_DATABASE),
    }
    transaction.end_call(call, &answer.bytes);
}

/// Replaces a reply that repeats large values so often that the script cannot get its copy.
fn limit_copies(transaction: &impl Transaction, answer: &mut Reply) {
    if answer.values.len() > 1
        && let Err(over) = transaction.context().result_limit.budget().check(answer.len_bytes())
    {
        *answer = Reply::of(transaction.proto(), |out| out.error(&over.to_string()));
    }
}

/// `redis.acl_check_cmd`: whether the client may run a command.
fn check_acl(args: Args<'_>, user: Option<&User>, db: u8, answer: &mut Reply) {
    let mut out = answer.encoder(Proto::Resp3);
    let Ok(spec) = Spec::of(args) else {
        return out.error("ERR Invalid command passed to redis.acl_check_cmd()");
    };
    let is_allowed = user.is_none_or(|user| user.check(spec, args, db).is_ok());
    out.encoded(if is_allowed { b"#t\r\n" } else { b"#f\r\n" });
}

fn killed(script: &Script) -> String {
    let command = if script.is_function() { "FUNCTION" } else { "SCRIPT" };
    format!("ERR Script killed by user with {command} KILL...")
}
