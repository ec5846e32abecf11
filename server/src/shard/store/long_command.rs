//! Long commands on one key, on the shard that has the key.
//!
//! A command on thousands of elements runs as a transaction, so that its shard serves other clients
//! meanwhile. A read only takes a snapshot here, from which its coordinator writes the reply
//! without a lock. A removal, and a command of a packed type, proceed in steps under their lock.

use velodrome_commands::{
    self as commands, ExecContext, ItemTransfer, LongPacked, Output, PackedRun, Removal,
};
use velodrome_engine::LargeRequest;
use velodrome_protocol::command::{Command, Route};
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::Reply;

use crate::mail::batch::Caller;
use crate::mail::step::OpResult;
use crate::session::wire::Wire;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::shard::store::operations::{Stop, Writes, lacks_memory};
use crate::transaction::participant::{LongOperation, Participant};

impl Store {
    /// The long operation that a participant's command is, if any.
    pub(crate) fn long_operation(
        &self,
        participant: &Participant,
        (command, caller): (&Command<'_>, Caller),
        received: Option<&LargeRequest>,
        ctx: &ExecContext,
        wire: &impl Wire,
    ) -> Option<LongOperation> {
        let engine = self.engine();
        let db = caller.db;
        let now_ms = ctx.now_ms;
        if let Some(work) = LongPacked::of(engine, command, (db, caller.proto), received, ctx) {
            return Some(LongOperation::Packed { work: Box::new(work), began_ns: wire.now_ns() });
        }
        if let Some(removal) = Removal::of(engine, command, db, now_ms) {
            return Some(LongOperation::Removal { removal, began_ns: wire.now_ns() });
        }
        // A snapshot cannot be sent to another node.
        let is_read =
            !participant.speaks_commands && commands::is_long_read(engine, command, db, now_ms);
        is_read.then_some(LongOperation::Read)
    }

    /// Runs a long operation that has been admitted, for one time slice at most.
    pub(crate) fn run_long(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        long: &mut LongOperation,
        (command, caller): (&Command<'_>, Caller),
        ctx: &ExecContext,
        wire: &impl Wire,
    ) -> Result<OpResult, Stop> {
        let Route::Key(bytes) = command.route() else { unreachable!("it has one key") };
        let key = commands::hash_key(self.engine(), caller.db, bytes);
        if let LongOperation::Packed { work, began_ns } = long {
            step_packed(env, work, wire)?;
            let writes = match command {
                Command::Packed { command, .. } if command.writes => Writes::OneKey,
                _ => Writes::Nothing,
            };
            let mut bytes = Vec::new();
            let finish = |engine: &mut Engine| {
                bytes.clear();
                work.finish(engine, command, &key, ctx, &mut Encoder::new(&mut bytes, caller.proto))
            };
            let value = self.run_journaled(env, participant, writes, finish, lacks_memory);
            let value = value.map_err(Stop::Failed)?;
            return Ok(OpResult::Reply { bytes, value, took_ns: wire.now_ns() - *began_ns });
        }
        let LongOperation::Removal { removal, began_ns } = long else {
            let fetch = |engine: &mut Engine| ItemTransfer::of(engine, &key, ctx);
            let item = self.run_journaled(env, participant, Writes::Nothing, fetch, |_| false);
            return Ok(OpResult::Snapshot(item.expect("it was just found")));
        };
        let count = loop {
            let events_len = participant.journal().events.len();
            let remove = |engine: &mut Engine| removal.step(engine, &key, ctx);
            let removed =
                self.run_journaled(env, participant, Writes::Repeatably, remove, |_| false);
            if let Some(count) = removed.map_err(Stop::Failed)? {
                break count;
            }
            // The last step's notification stands for all.
            participant.journal_mut().events.truncate(events_len);
            env.budget.check_time(wire.now_ns());
            if env.budget.slice_expired() {
                return Err(Stop::Paused);
            }
        };
        let bytes = Reply::of(caller.proto, |out| out.integer(count as i64)).bytes;
        Ok(OpResult::Reply { bytes, value: None, took_ns: wire.now_ns() - *began_ns })
    }

    /// Continues the part of a command that concerns one of its keys, such as that of `JSON.MGET`.
    pub(crate) fn run_long_part(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        (long, mode): (&mut LongOperation, PackedRun),
        (command, caller): (&Command<'_>, Caller),
        ctx: &ExecContext,
        wire: &impl Wire,
    ) -> Result<OpResult, Stop> {
        if let (PackedRun::Trial, LongOperation::Packed { work, .. }, Route::Key(key)) =
            (mode, &mut *long, command.route())
        {
            step_packed(env, work, wire)?;
            let engine = self.engine();
            let key = commands::hash_key(self.engine(), caller.db, key);
            return Ok(OpResult::Output(
                work.finish_trial(engine, &key, ctx).map(|()| Output::Done),
            ));
        }
        match self.run_long(env, participant, long, (command, caller), ctx, wire)? {
            OpResult::Reply { bytes, value, .. } => {
                let mut reply = Reply { bytes, values: Vec::new() };
                reply.extend(b"", value);
                reply.flatten();
                Ok(OpResult::Output(Ok(Output::Reply(reply.bytes))))
            }
            _ => unreachable!("a long operation ends with a reply"),
        }
    }
}

/// Runs a command until only its end is left, or until the time slice is over.
fn step_packed(env: &mut Env, work: &mut LongPacked, wire: &impl Wire) -> Result<(), Stop> {
    while !work.step() {
        env.budget.check_time(wire.now_ns());
        if env.budget.slice_expired() {
            return Err(Stop::Paused);
        }
    }
    Ok(())
}
