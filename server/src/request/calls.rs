//! What scripts call.

use std::borrow::Cow;

use velodrome_access::user::{Denied, User};
use velodrome_data as data;
use velodrome_protocol::command::{Command, CommandError, Route, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder, Proto};

use crate::admin;
use crate::cluster::replication::Unavailable;
use crate::mail::argument_buffer::ArgumentRange;
use crate::mail::batch::{Caller, Request, SlotSet, Ticket, TransactionId};
use crate::request::serve::MOVES;
use crate::shard::Shard;
use crate::transaction::evaluation::Evaluation;
use crate::transaction::holds::Who;
use crate::transaction::undo::Undo;

const FORBIDDEN: &str = "ERR This Redis command is not allowed from script";
const ONLY_READS: &str = "ERR Write commands are not allowed from read-only scripts.";

/// Memory that must be free before a script writes what it may have to undo, if nothing can be evicted for that.
const UNDO_ROOM_BYTES: u64 = 1 << 20;

impl Shard {
    /// Does what a script has called and appends the reply. Returns false if this shard cannot do it at once.
    pub(super) fn call_command(
        &mut self,
        evaluation: &mut Evaluation,
        holder: Option<TransactionId>,
        reply: &mut Vec<u8>,
    ) -> bool {
        let Evaluation { run, undo, .. } = evaluation;
        let args = run.args();
        let caller = Caller { proto: run.proto(), ..evaluation.caller };
        let mut out = Encoder::new(reply, caller.proto);
        let rights = (evaluation.only_reads, evaluation.user.as_deref());
        let (spec, command) = match callable(rights, args, caller.db) {
            Ok(found) => found,
            Err(text) => {
                out.error(&text);
                return true;
            }
        };
        if let Command::Select { db } = command {
            match self.ctx.database(db) {
                Some(db) => {
                    evaluation.caller.db = db;
                    out.ok();
                }
                None => out.error(data::NO_DATABASE),
            }
            return true;
        }
        let writes = spec.flags.contains(flags::WRITE);
        let slots = match command.route() {
            Route::Key(key) => SlotSet::One(velodrome_ring::slot(key)),
            Route::Keys(keys) => SlotSet::of(keys),
            Route::Slot(slot) => SlotSet::One(slot),
            Route::Connection if !matches!(command, Command::Publish { .. }) => {
                if !admin::run_for_script(self, &command, &mut out) {
                    out.error(FORBIDDEN);
                }
                return true;
            }
            _ => return false,
        };
        let is_own = slots.listed().iter().all(|slot| self.routes.core(*slot) == self.id);
        let may_run = is_own
            && !self.sorts_by_others(&command)
            && match holder {
                // What others must hear of takes the way of a transaction's commands.
                Some(_) => !self.records_changes && !caller.tracks && !caller.no_loop,
                None => {
                    self.transactions.holds.admits(Who::Command, &slots)
                        && (!writes || self.may_write_alone(undo, &command, &caller))
                }
            };
        if !may_run {
            return false;
        }
        if let Some(holder) = holder {
            self.transactions.holds.grow(holder, &slots);
        }
        if self.replication.is_enabled()
            && let Err(obstacle) = self.may_call(caller, slots.listed(), (spec, &command))
        {
            out.error(obstacle);
            return true;
        }
        if holder.is_none() {
            evaluation.touched.extend_from_slice(slots.listed());
        }
        evaluation.has_written |= writes;
        self.metrics.calls.count(spec);
        if self.config.keyspace_events.is_enabled() {
            self.engine.effects_mut().events.begin(spec, Some(&command));
        }
        let moment = self.moment_of(&caller);
        let tail = data::run(&mut self.engine, &command, None, caller.db, &moment, &mut out);
        if let Some(Some(tail)) = tail {
            let at = reply.len() - usize::from(tail.trailing_len);
            reply.splice(at..at, tail.value.iter().copied());
        }
        true
    }

    /// Whether a script may write although it may later need other shards or more time. If there are others, it must be
    /// possible to undo that.
    fn may_write_alone(&self, undo: &mut Undo, command: &Command<'_>, caller: &Caller) -> bool {
        if !self.must_be_undone() {
            return self.transactions.holds.is_empty();
        }
        let room =
            self.engine.limits().memory_bytes_max.saturating_sub(self.engine.accounted_bytes());
        let has_room = room > UNDO_ROOM_BYTES || !self.engine.policy().can_reject_writes();
        let moment = self.moment_of(caller);
        has_room && undo.keep(&self.engine, command, caller.db, &moment)
    }

    /// Whether a script that needs more than this shard cannot just go on, because others may hold what it needs.
    pub(super) fn must_be_undone(&self) -> bool {
        self.routes.local_shards().len() > 1 || self.replication.is_enabled()
    }

    fn may_call(
        &mut self,
        caller: Caller,
        slots: &[u16],
        command: (&Spec, &Command<'_>),
    ) -> Result<(), &'static str> {
        let transaction = TransactionId { shard: self.id, table_index: 0, serial: 0 };
        let ticket = Ticket::TransactionPart { transaction, part: 0 };
        let slot = slots.first().copied().unwrap_or_default();
        let request = Request { ticket, caller, slot, args: ArgumentRange::default() };
        self.may_run(&request, command).map_err(|obstacle| match obstacle {
            Unavailable::Retry => MOVES,
            Unavailable::Error(text) => text,
        })
    }
}

/// Answers a script that asks whether its client may run a command.
pub(super) fn may_call(evaluation: &Evaluation, reply: &mut Vec<u8>) {
    let args = evaluation.run.args();
    let mut out = Encoder::new(reply, Proto::Resp3);
    let Ok(spec) = Spec::of(args) else {
        return out.error("ERR Invalid command passed to redis.acl_check_cmd()");
    };
    let user = evaluation.user.as_deref();
    let may = user.is_none_or(|user| user.check(spec, args, evaluation.caller.db).is_ok());
    out.encoded(if may { b"#t\r\n" } else { b"#f\r\n" });
}

/// A command that the script may call, or the error that it gets.
fn callable<'a>(
    (only_reads, user): (bool, Option<&User>),
    args: Args<'a>,
    db: u8,
) -> Result<(&'static Spec, Command<'a>), Cow<'static, str>> {
    let spec = Spec::of(args).map_err(|refused| match refused {
        CommandError::WrongArity { .. } => {
            "ERR Wrong number of args calling Redis command from script"
        }
        _ => "ERR Unknown Redis command called from script",
    })?;
    if spec.flags.contains(flags::NOSCRIPT) {
        return Err(FORBIDDEN.into());
    }
    if only_reads
        && (spec.flags.contains(flags::WRITE) || spec.flags.contains(flags::MAY_REPLICATE))
    {
        return Err(ONLY_READS.into());
    }
    if let Some(Err(denied)) = user.map(|user| user.check(spec, args, db)) {
        let what = match denied {
            Denied::Command => "run this command or subcommand",
            Denied::Key(_) => "access at least one of the keys mentioned in the command arguments",
            Denied::Channel(_) => "publish to the channel mentioned in the command",
            Denied::Database(_) => "use this database",
        };
        return Err(format!("ERR The user executing the script can't {what}").into());
    }
    let command = spec.decode(args).map_err(|refused| refused.to_string())?;
    Ok((spec, command))
}
