//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! Unless it can run at once (`inline_exec.rs`), EXEC becomes one command on several shards that holds all queued and watched slots. Nothing runs
//! unless every watched key is unchanged on every shard.

use velodrome_access::user::{Denied, User};
use velodrome_protocol::command::{
    ClientCommand, Command, CommandError, Hello, Route, Spec, flags,
};
use velodrome_protocol::resp::{Args, Encoder};

use crate::limits::{COMMANDS_PER_ROUND_MAX, KEYS_PER_OP_MAX};
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{Caller, Message, Scope};
use crate::request::rounds::keys_of_rounds;
use crate::request::several_shards::{SPREAD, concerns_keys, overtakes_nothing};
use crate::session::Session;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::combine::{Combine, Step, encoded};
use crate::transaction::evaluation::Wanted;
use crate::transaction::exec::Exec;
use crate::transaction::planner::{Planner, Then};

const NESTED_MULTI: &str = "ERR MULTI calls can not be nested";
const EXEC_ALONE: &str = "ERR EXEC without MULTI";
const DISCARD_ALONE: &str = "ERR DISCARD without MULTI";
const LATE_WATCH: &str = "ERR WATCH inside MULTI is not allowed";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const NOT_IN_MULTI: CommandError =
    CommandError::Static("ERR Command not allowed inside a transaction");
const SPREAD_MULTI: &str = "CROSSSLOT A command of this transaction spans the keys of all nodes: run it \
                            without MULTI";
const QUEUE_FULL: CommandError =
    CommandError::Static("ERR the transaction's queue is full; EXEC or DISCARD");

impl Shard {
    pub(crate) fn run_transaction(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        let queueing = session.queued.is_some();
        match command {
            Command::Multi if queueing => self.fail(session, NESTED_MULTI, wire),
            Command::Exec if !queueing => self.fail(session, EXEC_ALONE, wire),
            Command::Discard if !queueing => self.fail(session, DISCARD_ALONE, wire),
            Command::Watch { .. } if queueing => self.fail(session, LATE_WATCH, wire),
            Command::Multi => {
                session.queued = Some(self.transactions.spare_queue.take().unwrap_or_default());
                reply(session, wire, |out| out.ok());
            }
            Command::Exec => self.exec(session, wire),
            Command::Discard => {
                session.queued = None;
                self.unwatch(session);
                reply(session, wire, |out| out.ok());
            }
            Command::Watch { keys } => self.watch(session, args, keys.len()),
            _ => {
                self.unwatch(session);
                reply(session, wire, |out| out.ok());
            }
        }
    }

    /// Queues a command after MULTI.
    pub(crate) fn queue(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: Option<&Command<'_>>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        let queue_bytes_max = self.queue_bytes_max();
        let Some(queued) = session.queued.as_mut() else { return };
        // A command without a reply would leave a gap in EXEC's array.
        let mute = matches!(command, Some(Command::Client(ClientCommand::Reply { .. })));
        let refused = if mute || spec.flags.contains(flags::NO_MULTI) {
            Some(NOT_IN_MULTI)
        } else if queued.memory_bytes() > queue_bytes_max {
            Some(QUEUE_FULL)
        } else {
            None
        };
        if let Some(refused) = refused {
            return self.reject(session, Some(spec), &refused, wire);
        }
        let range = queued.args.push_received(args);
        queued.commands.push(range);
        match command.map(Command::route) {
            Some(Route::Key(key)) => queued.touch(velodrome_ring::slot(key)),
            Some(Route::Keys(keys)) => {
                keys.iter().for_each(|(key, _)| queued.touch(velodrome_ring::slot(key)));
                queued.touches_all |= command.is_some_and(|command| self.sorts_by_others(command));
                queued.needs_coordinator |= keys.len() > KEYS_PER_OP_MAX;
            }
            Some(Route::Slot(slot)) => {
                queued.touch(slot);
                queued.needs_coordinator = true;
            }
            Some(Route::AllShards) => {
                queued.touches_all = true;
                queued.spans_nodes |= command.is_some_and(concerns_keys);
            }
            Some(Route::Connection | Route::Transaction) | None => queued.needs_coordinator = true,
        }
        queued.has_script |= matches!(command, Some(Command::Eval { .. }));
        queued.flags = queued.flags.and(spec.flags);
        reply(session, wire, |out| out.simple("QUEUED"));
    }

    fn exec(&mut self, session: &mut Session, wire: &mut impl Wire) {
        let Some(queued) = session.queued.as_ref() else { return };
        if self.may_exec_inline(session, queued) {
            return self.exec_inline(session, wire);
        }
        let slots: Vec<u16> = queued.slots().map(|slot| self.routes.core(slot)).collect();
        let spreads =
            queued.spans_nodes && self.routes.all_shards().len() > self.routes.local_shards().len();
        if spreads && session.scope == Scope::Cluster {
            (session.queued, session.is_delayed) = (None, false);
            self.unwatch(session);
            return self.answer_own(session, SPREAD_MULTI);
        }
        if !queued.has_error && !self.may_send(session, slots.into_iter()) {
            if !session.is_delayed {
                session.queued = None;
                self.unwatch(session);
            }
            return;
        }
        let Some(queued) = session.queued.take() else { return };
        if queued.has_error {
            self.unwatch(session);
            return self.fail(session, ABORTED, wire);
        }
        // If a watched slot has moved, its keys may have changed on the other shard.
        if session.watching.iter().any(|(core, slot)| self.routes.core(*slot) != *core) {
            self.unwatch(session);
            return reply(session, wire, |out| out.null_array());
        }
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        let watcher = (!session.watching.is_empty()).then_some(session.id);
        session.watching.iter().for_each(|(core, slot)| planner.touch(*core, *slot));
        queued.slots().for_each(|slot| planner.touch(self.routes.core(slot), slot));
        if queued.touches_all {
            (0..self.node_state.shard_count() as u16).for_each(|shard| planner.touch_all(shard));
        }
        if queued.has_script {
            let home = queued.slots().min().map_or(self.id, |slot| self.routes.core(slot));
            self.hold_node_of(home, &mut planner);
        }
        if queued.flags.contains(flags::PUBSUB) {
            planner.join(self.id);
        }
        let (caller, db, routes) = (session.caller(), session.db, self.routes.clone());
        let user = session.user.clone().filter(|_| !session.is_unrestricted);
        let mut exec = Exec { queued, next: 0, unanswered: 0, caller, user, db, routes };
        let then = self.plan_more(&mut exec, &mut planner);
        let mut work = planner.finish();
        if self.spans_nodes(&work) {
            self.transactions.gathers.give_back(id);
            self.unwatch(session);
            return self.answer_own(session, SPREAD);
        }
        session.watching.clear();
        (work.then, work.exec, work.watcher) = (then, Some(exec), watcher);
        self.start(session, id, work);
    }

    /// Plans the next commands of a transaction: several that need one round, or one that needs
    /// more.
    pub(crate) fn plan_more(&mut self, exec: &mut Exec, planner: &mut Planner) -> Option<Then> {
        // The slots are held on the shards of the original routes.
        std::mem::swap(&mut self.routes, &mut exec.routes);
        let then = self.plan_round(exec, planner);
        std::mem::swap(&mut self.routes, &mut exec.routes);
        then
    }

    fn plan_round(&self, exec: &mut Exec, planner: &mut Planner) -> Option<Then> {
        let Exec { queued, next, caller, user, .. } = exec;
        let first = *next;
        while *next - first < COMMANDS_PER_ROUND_MAX
            && let Some(range) = queued.commands.get(*next)
        {
            let args = queued.args.get(*range);
            let command = match decode_queued(args, user.as_deref(), caller.db) {
                Ok(command) => command,
                Err(refused) => {
                    let error = |out: &mut Encoder<'_>| out.error(&refused.to_string());
                    planner.step(Step::Known(encoded(caller.proto, error)));
                    *next += 1;
                    continue;
                }
            };
            if let Command::Eval { .. } = command {
                if *next > first {
                    return None;
                }
                *next += 1;
                let (request, user) = (ArgumentBuffer::of(args), user.clone());
                return Some(Then::Evaluate(Box::new(Wanted { request, caller: *caller, user })));
            }
            let rounds = keys_of_rounds(&command);
            let is_alone = rounds.is_some_and(|keys| self.only_shard_for(&command, keys).is_none());
            if is_alone && *next > first {
                return None;
            }
            *next += 1;
            let then = self.plan_command(caller, &command, args, planner);
            if is_alone {
                return then;
            }
        }
        None
    }

    /// Plans a command of a transaction or a script. Returns what follows its first round.
    pub(super) fn plan_command(
        &self,
        caller: &mut Caller,
        command: &Command<'_>,
        args: Args<'_>,
        planner: &mut Planner,
    ) -> Option<Then> {
        let rounds = keys_of_rounds(command);
        if let Some(keys) = rounds.filter(|keys| self.only_shard_for(command, *keys).is_none()) {
            return self.plan_first_round(*caller, command, args, keys, planner);
        }
        match command.route() {
            Route::Key(key) => {
                let slot = velodrome_ring::slot(key);
                planner.piece(self.routes.core(slot), slot, *caller, args.iter());
                planner.step_of_last(1, Combine::Same);
            }
            Route::Keys(keys) if rounds.is_some() => {
                let core = self.only_shard_of(keys).expect("it takes one round");
                keys.iter().for_each(|(key, _)| planner.touch(core, velodrome_ring::slot(key)));
                planner.piece_on(core, *caller, args.iter());
                planner.step_of_last(1, Combine::Same);
            }
            Route::Keys(keys) => self.plan_keys(*caller, command, keys, planner),
            Route::Slot(slot) => {
                planner.piece(self.routes.core(slot), slot, *caller, args.iter());
                planner.step_of_last(1, Combine::Same);
            }
            // A transaction stays on one node.
            Route::AllShards if command.is_pause() => {
                self.plan_all_shards(
                    Caller { scope: Scope::Node, ..*caller },
                    command,
                    args,
                    planner,
                );
            }
            Route::AllShards => self.plan_all_shards(*caller, command, args, planner),
            // Its number of receivers comes from several shards.
            _ if matches!(command, Command::Publish { .. }) => {
                planner.piece_on(self.id, *caller, args.iter());
                planner.step_of_last(1, Combine::Same);
            }
            _ => {
                if let Command::Select { db } = command {
                    caller.db = self.ctx.database(*db).unwrap_or(caller.db);
                }
                if let Command::Hello(Hello { version: Some(proto), auth: None, .. }) = command {
                    caller.proto = *proto;
                }
                planner.step(Step::Here { args: ArgumentBuffer::of(args) });
            }
        }
        None
    }

    fn watch(&mut self, session: &mut Session, args: Args<'_>, keys: usize) {
        let core = |key| self.routes.core(velodrome_ring::slot(key));
        let cores: Vec<u16> = args.slice(1).iter().map(core).collect();
        if !self.may_send(session, cores.into_iter()) {
            return;
        }
        let mut planner = Planner::new(self.transactions.gathers.next_id(self.id));
        for key in args.slice(1).iter() {
            let slot = velodrome_ring::slot(key);
            let core = self.routes.core(slot);
            planner.piece(core, slot, session.caller(), [b"WATCH", key].into_iter());
            session.watching.push((core, slot));
        }
        session.watching.sort_unstable();
        session.watching.dedup();
        planner.step_of_last(keys as u32, Combine::Ok);
        let id = planner.id();
        let mut work = planner.finish();
        work.loose = overtakes_nothing(session);
        work.begins_to_watch = Some(session.id);
        self.start(session, id, work);
    }

    /// Removes all keys that a client watches, on every shard.
    pub(crate) fn unwatch(&mut self, session: &mut Session) {
        let mut cores: Vec<u16> = session.watching.drain(..).map(|(core, _)| core).collect();
        cores.sort_unstable();
        cores.dedup();
        for core in cores {
            self.send(core, Message::Unwatch { watcher: session.id });
        }
    }
}

/// Decodes a queued command, unless its user has lost the right to run it since it was queued.
fn decode_queued<'a>(
    args: Args<'a>,
    user: Option<&User>,
    db: u8,
) -> Result<Command<'a>, CommandError> {
    let spec = Spec::of(args)?;
    let reason = match user.map(|user| user.check(spec, args, db)) {
        None | Some(Ok(())) => return spec.decode(args),
        Some(Err(Denied::Command)) => "execute the command or subcommand",
        Some(Err(Denied::Key(_))) => "touch the specified keys",
        Some(Err(Denied::Channel(_))) => "access one of the channels used as arguments",
        Some(Err(Denied::Database(_))) => "access the database",
    };
    let text = format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
         command is no longer allowed for the following reason: no permission to {reason}"
    );
    Err(CommandError::Formatted(text.into()))
}
