//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! A short `EXEC` runs as a direct transaction without an undo log, so it must be certain beforehand that
//! it neither waits nor runs out of memory. This is what redis-py's `pipeline()` sends. Any other
//! locks all queued and watched slots. Nothing runs unless every watched key is unchanged.

use velodrome_commands as commands;
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{ClientCommand, Command, CommandError, Route, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::colocation::Slots;
use velodrome_transactions::{Call, Mode, Reply};

use crate::limits::{INPUT_BYTES_ALWAYS, OVERDRAFT_BYTES_MIN, TRANSACTION_CORK_US_MAX};
use crate::mail::batch::Caller;
use crate::mail::packed_exec;
use crate::pubsub::receipts::Sender;
use crate::request::confirm::Deferral;
use crate::request::plan::exceeds_step;
use crate::request::record::{Outcome, REQUEST_NS};
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::gate::{Access, Needs, Permit, Size};
use crate::shard::loans::Obstacle;
use crate::shard::worker::lost_replies::{LOST_RESULT, close_for_lost_result};
use crate::transaction::job::{Work, keys_of, places_of, runs_on_any_node, uses_other_slots};
use crate::transaction::runtime::direct::Origin;
use crate::transaction::side_effects::SideEffects;

/// These two have Valkey's text and then Redis's, because programs look for either.
const NESTED_MULTI: &str =
    "ERR Command 'multi' not allowed inside a transaction (ERR MULTI calls can not be nested)";
const LATE_WATCH: &str =
    "ERR Command 'watch' not allowed inside a transaction (ERR WATCH inside MULTI is not allowed)";
const EXEC_ALONE: &str = "ERR EXEC without MULTI";
const DISCARD_ALONE: &str = "ERR DISCARD without MULTI";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const NOT_IN_MULTI: CommandError =
    CommandError::Static("ERR Command not allowed inside a transaction");
const QUEUE_FULL: CommandError = CommandError::Static(
    "ERR the transaction's queue is full: DISCARD it and send fewer commands at a time",
);

impl Shard {
    pub(super) fn run_multi_command(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> Outcome {
        let (spec, queueing) = (call.spec, session.queued().is_some());
        match call.command {
            Command::Multi if queueing => self.fail(session, spec, NESTED_MULTI, wire),
            Command::Exec if !queueing => self.fail(session, spec, EXEC_ALONE, wire),
            Command::Discard if !queueing => self.fail(session, spec, DISCARD_ALONE, wire),
            Command::Watch { .. } if queueing => self.fail(session, spec, LATE_WATCH, wire),
            Command::Multi => {
                *session.queued_mut() =
                    Some(self.worker.clients_mut().spare_queue.take().unwrap_or_default());
                reply(session, wire, |out| out.ok());
            }
            Command::Exec => return self.exec(session, call, wire),
            Command::Watch { keys } => {
                session.count_watched(keys.iter().map(|(key, _)| key));
                session.watch(places_of(session.db(), keys, &self.env.routes));
                return self.transact(session, call, wire);
            }
            _ => {
                *session.queued_mut() = None;
                self.unwatch(session);
                reply(session, wire, |out| out.ok());
            }
        }
        Outcome::Ran
    }

    /// Queues a command after MULTI.
    #[inline(never)]
    pub(super) fn queue(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        // Errors in the arguments are answered when the command runs, like its other errors.
        let command = spec.decode(args);
        let command = command.as_ref().ok();
        let slots = self.env.routes.slots(session.db());
        let queued = session.queued_mut().as_mut().expect("it is within MULTI");
        // A command without a reply would leave a gap in EXEC's array.
        let mute = matches!(command, Some(Command::Client(ClientCommand::Reply { .. })));
        let refused = if mute || spec.flags.contains(flags::NO_MULTI) {
            Some(NOT_IN_MULTI)
        } else if queued.args.len_bytes() > INPUT_BYTES_ALWAYS
            && !self.may_queue(queued.memory_bytes(), wire)
        {
            Some(QUEUE_FULL)
        } else {
            None
        };
        if let Some(refused) = refused {
            return self.reject(session, Some(spec), &refused, wire);
        }
        let range = queued.args.push_received(args);
        queued.add(spec, range);
        if let Some(Command::Select { db }) = command {
            queued.selected_db = self.env.ctx.database(*db).or(queued.selected_db);
        }
        classify(queued, command, slots);
        // It is timed when it runs.
        self.env.metrics.runs_elsewhere = true;
        reply(session, wire, |out| out.encoded(b"+QUEUED\r\n"));
    }

    fn exec(&mut self, session: &mut Session, call: &Call<'_>, wire: &mut impl Wire) -> Outcome {
        let mut queued = session.queued_mut().take().expect("it is within MULTI");
        queued.exec_name = call.args.get(0).try_into().unwrap_or(*b"EXEC");
        self.count_if_cross_slot(queued.slots());
        let entered = match self.is_in_order(session) {
            true => self.enter_exec((&queued, session.watching()), &session.caller()),
            false => Err(Obstacle::Other),
        };
        match entered {
            Ok(_) if self.results.is_checked && self.parks_exec(session, &queued, false, wire) => {
                *session.queued_mut() = Some(queued);
                return Outcome::Ran;
            }
            Ok(permit) => {
                self.exec_at_once(session, (call.spec, &queued), permit, wire);
                self.worker.clients_mut().keep_queue(queued);
                return Outcome::Ran;
            }
            Err(_) if session.wait_if_ahead() => {
                *session.queued_mut() = Some(queued);
                return Outcome::Ran;
            }
            Err(_) => {}
        }
        if queued.has_error {
            self.unwatch(session);
            self.fail(session, call.spec, ABORTED, wire);
            return Outcome::Ran;
        }
        if self.env.routes.is_clustered()
            && (queued.needs_coordinator && self.waits_for_receipt(session, Sender::Own)
                || self.forward_exec(session, call.spec, &queued))
        {
            if session.must_retry() {
                *session.queued_mut() = Some(queued);
            } else {
                self.unwatch(session);
                self.worker.clients_mut().keep_queue(queued);
            }
            return Outcome::Ran;
        }
        if self.results.checks_transactions() && self.parks_exec(session, &queued, true, wire) {
            *session.queued_mut() = Some(queued);
            return Outcome::Ran;
        }
        let is_self_contained = self.is_self_contained(&queued, session.db());
        if is_self_contained && self.scatter_exec(session, call, &mut queued, wire) {
            self.worker.clients_mut().keep_queue(queued);
            return Outcome::Pending;
        }
        queued.keeps_position = is_self_contained && self.pipelines_exec(session, &queued);
        let watched = std::mem::take(session.watching_mut());
        self.coordinate(session, Work::Exec { queued, watched }, None, wire)
    }

    /// Parks an `EXEC` if its reply must wait for memory, and returns whether it does.
    #[inline(never)]
    fn parks_exec(
        &mut self,
        session: &mut Session,
        queued: &MultiQueue,
        is_delayed: bool,
        wire: &impl Wire,
    ) -> bool {
        let len = self.exec_reply_len(self.env.id, session.db(), queued.calls());
        self.parks_reply(session, len, is_delayed, wire)
    }

    /// Passes the gate with a transaction that cannot fail or wait.
    fn enter_exec(
        &mut self,
        (queued, watched): (&MultiQueue, &[(ShardId, Slot)]),
        caller: &Caller,
    ) -> Result<Permit, Obstacle> {
        let (mode, db) = (Mode::of(queued.flags.contains(flags::WRITE)), caller.db);
        if !(self.env.allowed_routes.direct
            && watched.iter().all(|(shard, slot)| self.env.routes.shard_of(*slot) == *shard)
            && self.is_self_contained(queued, db))
        {
            return Err(Obstacle::Other);
        }
        let size = |shard: &mut Self, permit| match mode {
            _ if queued.may_be_long && shard.has_long_command(permit, queued, db) => Size::Long,
            _ if queued.may_amplify => {
                shard.growth_bytes_max(permit, queued, db).map_or(Size::Long, Size::Grows)
            }
            Mode::Exclusive => Size::Grows(0),
            Mode::Shared => Size::Atomic,
        };
        let watched = watched.iter().map(|(_, slot)| Access::Slot(*slot, Mode::Shared));
        let accesses = queued.slots().map(|slot| Access::Slot(slot, mode)).chain(watched);
        self.enter(caller, Needs::of(accesses).sized(size))
    }

    /// Whether a transaction is short, needs only its own slots, and has nothing to undo.
    #[inline]
    fn is_self_contained(&self, queued: &MultiQueue, db: u8) -> bool {
        // Only a coordinator can undo the moving of data between shards.
        let moves_data = |command: Command<'_>| {
            matches!(command.route(), Route::Keys(keys) if self.only_shard_of(db, keys).is_none())
                && !commands::is_bulk(&command)
        };
        queued.is_short()
            && !(queued.has_multi_key && queued.decoded().map(|it| it.1).any(moves_data))
            && !(self.has_awaited_slots && queued.slots().any(|it| self.is_awaited_slot(it)))
    }

    /// The most memory that the queued commands take beyond their arguments. `None` if it may be
    /// more than a transaction's overdraft.
    #[inline(never)]
    fn growth_bytes_max(&mut self, permit: Permit, queued: &MultiQueue, db: u8) -> Option<u64> {
        let (now_ms, mut sum) = (self.env.ctx.now_ms, 0_u64);
        for command in queued.decoded().map(|it| it.1).filter(commands::may_amplify) {
            let shard = self.env.routes.shard_of_key(db, keys_of(&command).next()?);
            let engine = self.store_of(permit.store(shard)).engine();
            sum = sum.checked_add(commands::growth_bytes_max(engine, &command, db, now_ms)?)?;
        }
        (sum <= OVERDRAFT_BYTES_MIN).then_some(sum)
    }

    /// Whether a queued command is long with the keys as they are, or may become so.
    #[inline(never)]
    fn has_long_command(&mut self, permit: Permit, queued: &MultiQueue, db: u8) -> bool {
        queued.decoded().map(|it| it.1).filter(commands::may_be_long).any(|command| {
            let owners = keys_of(&command).map(|key| self.env.routes.shard_of_key(db, key));
            let stores = permit.narrowed(owners);
            queued.may_write() && commands::may_be_long_on_short_value(&command)
                || self.is_long(stores, &command, db)
        })
    }

    /// Runs a transaction at once, unless a watched key has changed.
    fn exec_at_once(
        &mut self,
        session: &mut Session,
        (spec, queued): (&'static Spec, &MultiQueue),
        permit: Permit,
        wire: &mut impl Wire,
    ) {
        let is_clean = self.end_watch_at_once(&permit, session.watching(), session.id());
        session.watching_mut().clear();
        let origin = Origin::of(session, self.env.id);
        if !is_clean {
            let aborted = self.abort_exec(queued, &origin);
            return self.send_reply(session, aborted, None, wire);
        }
        let (results, deferral, is_incomplete) = self.exec_direct(queued, &origin, permit, wire);
        self.add_group_times(queued);
        if is_incomplete && queued.flags.contains(flags::WRITE) {
            close_for_lost_result(session, wire);
        }
        if deferral.is_some() {
            wire.cork(session.conn(), Some(TRANSACTION_CORK_US_MAX));
        }
        self.record_reply(self.env.id, spec, &results);
        self.send_reply(session, results, deferral, wire);
    }

    /// Runs another node's packed `EXEC` at once. Returns its reply, and what that must wait for.
    pub(super) fn exec_packed(
        &mut self,
        call: &Call<'_>,
        origin: &Origin<'_>,
        wire: &impl Wire,
    ) -> Result<(Reply, Option<Deferral>), Obstacle> {
        let queued = self.unpack(origin.caller.db, call.args).ok_or(Obstacle::Other)?;
        let watched: Vec<_> = packed_exec::watched(call.args).collect();
        let permit = self.enter_exec((&queued, &watched), &origin.caller)?;
        if !self.end_watch_at_once(&permit, &watched, origin.caller.client) {
            return Ok((self.abort_exec(&queued, origin), None));
        }
        let (mut results, deferral, is_incomplete) =
            self.exec_direct(&queued, origin, permit, wire);
        self.add_group_times(&queued);
        let writes = queued.flags.contains(flags::WRITE);
        self.worker.clients_mut().keep_queue(queued);
        self.record_reply(origin.client_shard, call.spec, &results);
        if is_incomplete && writes {
            results = Reply::of(origin.caller.proto, |out| out.error(LOST_RESULT));
        }
        Ok((results, deferral))
    }

    /// The commands of a packed `EXEC`.
    pub(super) fn unpack(&mut self, db: u8, packed: Args<'_>) -> Option<Box<MultiQueue>> {
        let mut queued = self.worker.clients_mut().spare_queue.take().unwrap_or_default();
        queued.exec_name = packed.get(0).try_into().ok()?;
        packed_exec::unpack(packed, |spec, args| {
            let range = queued.args.push(args.iter());
            queued.add(spec, range);
            classify(&mut queued, spec.decode(args).as_ref().ok(), self.env.routes.slots(db));
        })?;
        Some(queued).filter(|it| !it.needs_own_node)
    }

    /// Ends a client's watch. Returns whether no key has changed.
    #[inline]
    fn end_watch_at_once(
        &mut self,
        permit: &Permit,
        watched: &[(ShardId, Slot)],
        client: u64,
    ) -> bool {
        let mut is_clean = true;
        for (shard, _) in watched {
            let (env, store) = self.env_and_store(permit.store(*shard));
            let watch = &mut store.consumers_mut().watch;
            is_clean &= watch.clean(client, env.ctx.now_ms);
            watch.forget(client);
        }
        is_clean
    }

    /// The reply if a watched key has changed. Monitors see the `EXEC`.
    #[cold]
    fn abort_exec(&mut self, queued: &MultiQueue, origin: &Origin<'_>) -> Reply {
        let exec = Some((queued.exec_name, origin.caller.db));
        self.commit_side_effects(&mut SideEffects::default(), origin.client, exec);
        Reply::of(origin.caller.proto, |out| out.null_array())
    }

    #[inline]
    fn add_group_times(&self, queued: &MultiQueue) {
        if self.store.is_replicated() {
            queued.slots().for_each(|slot| self.add_group_time(slot, REQUEST_NS));
        }
    }
}

/// Notes what a queued command needs. `None` stands for one with an error in its arguments.
#[inline(always)]
fn classify(queued: &mut MultiQueue, command: Option<&Command<'_>>, slots: Slots) {
    match command.map(|command| (command, command.route())) {
        None => queued.needs_coordinator = true,
        Some((Command::Eval { keys, .. }, _)) => {
            keys.iter().for_each(|(key, _)| queued.touch(slots.of(key)));
            queued.needs_coordinator = true;
        }
        Some((command, Route::Key(key))) => {
            queued.touch(slots.of(key));
            queued.needs_coordinator |= uses_other_slots(command, slots);
        }
        Some((command, Route::Keys(keys))) => {
            keys.iter().for_each(|(key, _)| queued.touch(slots.of(key)));
            queued.has_multi_key |= keys.len() > 1 && !commands::is_bulk(command);
            queued.needs_coordinator |= exceeds_step(command, keys, slots);
        }
        Some((command, _)) => {
            queued.needs_coordinator = true;
            queued.needs_own_node |= !runs_on_any_node(command);
        }
    }
    queued.may_be_long |= command.is_some_and(commands::may_be_long);
    queued.may_amplify |= command.is_some_and(commands::may_amplify);
}
