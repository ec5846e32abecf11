//! `EVAL`, `EVALSHA` and `FCALL`: a script that awaits each command that it calls.

use velodrome_acl::permission::Context;
use velodrome_commands::{Failure, KEPT_FULL, NO_DATABASE, may_need_memory};
use velodrome_protocol::command::{Command, CommandError, Spec, flags, is_unsupported_command};
use velodrome_protocol::resp::{Args, Encoded, Proto};
use velodrome_scripts::{Event, Script, ScriptRun};

use crate::call::{Call, Source, authorize};
use crate::reply::Reply;
use crate::transaction::{CallError, Resume, Transaction};

/// The reply to a command that scripts may not call.
pub const NOT_FROM_SCRIPTS: &str = "ERR This Redis command is not allowed from script";
/// The error for a write that `min-replicas-to-write` refuses.
pub const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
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

/// A script that has begun. Its state is outside its future, so another transaction can continue it
/// with the call at which that future was dropped.
pub struct Interpreter {
    run: ScriptRun,
    /// What the script waits for; `None` once that is in `answer`.
    event: Option<Event>,
    answer: Reply,
    /// The database that it has selected.
    db: u8,
    /// The database for which it was admitted: that of its last write, or else its first one.
    admitted_db: u8,
    /// Its calls since it last yielded, or their equivalent.
    work: u32,
    is_read_only: bool,
    has_written: bool,
}

/// Runs a script, or continues the one in `interpreter`, and appends its reply.
pub async fn run_script(
    transaction: &mut impl Transaction,
    call: &Call<'_>,
    interpreter: &mut Option<Interpreter>,
    reply: &mut Reply,
) {
    let (start, db, proto) = (reply.bytes.len(), transaction.db(), transaction.proto());
    let begun = match interpreter {
        Some(begun) => Ok(begun),
        None => {
            transaction.begin_call(call);
            Interpreter::start(transaction, call).map(|it| interpreter.insert(it))
        }
    };
    let outcome = match begun {
        Ok(begun) => begun.run(transaction, call, reply).await,
        Err(text) => Err(text),
    };
    if let Err(text) = outcome {
        reply.encoder(proto).error(&text);
    }
    // A script's SELECT and `redis.setresp` end with it.
    transaction.select(db, proto);
    transaction.end_call(call, &reply.bytes[start..]);
}

impl Interpreter {
    /// The script that it runs.
    #[must_use]
    pub fn script(&self) -> &Script {
        self.run.script()
    }

    /// Decides by a script's flags whether it may start. As in Redis, one that declares flags is
    /// admitted or refused as a whole, and any other at its first write.
    fn start(transaction: &mut impl Transaction, call: &Call<'_>) -> Result<Self, Failure> {
        let run = transaction.start_script(&call.command)?;
        let script = run.script();
        let is_read_only_command = matches!(call.command, Command::Eval { read_only: true, .. });
        if script.declares_writes
            && !script.allows_oom
            && let Some(text) = transaction.memory_error(call.spec, call.args)
        {
            return Err(text.into());
        }
        if script.declares_writes && transaction.lacks_replicas() {
            return Err(NO_REPLICAS.into());
        }
        if script.declares_writes && is_read_only_command {
            return Err(DECLARES_WRITES.into());
        }
        Ok(Self {
            is_read_only: is_read_only_command || script.read_only,
            run,
            event: None,
            answer: Reply { bytes: Vec::with_capacity(ANSWER_CAPACITY), values: Vec::new() },
            db: transaction.db(),
            admitted_db: transaction.db(),
            work: 0,
            has_written: false,
        })
    }

    async fn run(
        &mut self,
        transaction: &mut impl Transaction,
        call: &Call<'_>,
        reply: &mut Reply,
    ) -> Result<(), Failure> {
        let (start, proto) = (reply.bytes.len(), transaction.proto());
        loop {
            if self.work >= CALLS_PER_YIELD {
                match transaction.yield_script(&self.run, call, self.has_written).await {
                    Resume::Continue => self.work = 0,
                    Resume::Killed => return Err(killed(self.script()).into()),
                    Resume::TimedOut => return Err(TIMED_OUT.into()),
                }
            }
            if self.event.is_none() {
                let answer = self.answer.flatten();
                self.event = Some(self.run.resume(Some(answer), &mut reply.encoder(proto)));
                if Encoded(answer).is_error()
                    && reply.bytes[start..].starts_with(answer.trim_ascii_end())
                {
                    transaction.record_error(CallError::PassedOn, answer);
                }
            }
            self.answer.bytes.clear();
            transaction.select(self.db, self.run.proto());
            match self.event {
                Some(Event::Finished) => return Ok(()),
                Some(Event::Call) => self.answer_call(transaction).await,
                Some(Event::AclCheck) => check_acl(transaction, self.run.args(), &mut self.answer),
                Some(Event::Yield) | None => self.work += CALLS_PER_SLICE - 1,
            }
            (self.event, self.work) = (None, self.work + 1);
        }
    }

    /// Runs the command that the script calls. Nothing changes in `self` before it has ended.
    async fn answer_call(&mut self, transaction: &mut impl Transaction) {
        let args = self.run.args();
        match self.admit(transaction, args).and_then(|spec| decode(spec, args)) {
            Ok(call) => {
                // It may have written elsewhere already, so it can only be refused by a rollback.
                if self.db != self.admitted_db
                    && may_need_memory(call.spec)
                    && !self.run.script().allows_oom
                    && transaction.memory_error(call.spec, args) == Some(KEPT_FULL)
                {
                    Box::pin(transaction.abort_for_memory()).await;
                }
                transaction.ignore_reply(self.run.ignores_reply());
                run_called(transaction, &call, &mut self.answer).await;
                limit_copies(transaction, &mut self.answer);
                if call.spec.flags.contains(flags::WRITE) {
                    (self.has_written, self.admitted_db) = (true, self.db);
                }
                self.db = transaction.db();
            }
            Err((error, text)) => {
                self.answer.encoder(self.run.proto()).error(&text);
                transaction.record_error(error, &self.answer.bytes);
            }
        }
    }

    /// Looks up a command that the script calls, if it may.
    fn admit(
        &self,
        transaction: &impl Transaction,
        args: Args<'_>,
    ) -> Result<&'static Spec, (CallError, Failure)> {
        let reject = |text: &'static str| (CallError::Rejected(Spec::lookup(args)), text.into());
        let spec = Spec::of(args).map_err(|error| match error {
            CommandError::WrongArity { .. } => {
                reject("ERR Wrong number of args calling Redis command from script")
            }
            _ if is_unsupported_subcommand(args) => reject(NOT_FROM_SCRIPTS),
            _ => reject("ERR Unknown Redis command called from script"),
        })?;
        if spec.flags.contains(flags::NOSCRIPT) {
            return Err(reject(NOT_FROM_SCRIPTS));
        }
        let writes = spec.flags.contains(flags::WRITE) || spec.flags.contains(flags::MAY_REPLICATE);
        if self.is_read_only && writes {
            return Err(reject(READ_ONLY));
        }
        if let Err(denial) = authorize(transaction, (spec, args), Context::Script) {
            let text = denial.error().into();
            return Err((CallError::Denied(spec, denial), text));
        }
        let is_admitted = self.has_written || self.script().declares_writes;
        if !is_admitted && spec.flags.contains(flags::WRITE) && transaction.lacks_replicas() {
            return Err(reject(NO_REPLICAS));
        }
        if !is_admitted
            && may_need_memory(spec)
            && let Some(text) = transaction.memory_error(spec, args)
        {
            return Err(reject(text));
        }
        Ok(spec)
    }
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
fn check_acl(transaction: &impl Transaction, args: Args<'_>, answer: &mut Reply) {
    let mut out = answer.encoder(Proto::Resp3);
    let Ok(spec) = Spec::of(args) else {
        return out.error("ERR Invalid command passed to redis.acl_check_cmd()");
    };
    let is_allowed = authorize(transaction, (spec, args), Context::Script).is_ok();
    out.encoded(if is_allowed { b"#t\r\n" } else { b"#f\r\n" });
}

fn killed(script: &Script) -> String {
    let command = if script.is_function() { "FUNCTION" } else { "SCRIPT" };
    format!("ERR Script killed by user with {command} KILL...")
}
