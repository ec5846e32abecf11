//! A transaction in stores that this shard has acquired: its steps are function calls.
//!
//! Nothing else runs meanwhile, so it needs no locks and no messages, and its position may move
//! until it ends. If it has to wait, a script *continues*: it fixes its position, enters its locks,
//! and goes on with a coordinator at the call where it stopped. Any other command is rolled back
//! unnoticed, and starts again there. A short `EXEC` is checked beforehand (`request/multi.rs`), so it
//! never waits and keeps no undo log. In a cluster, a second replication log is a reason to wait
//! (`request/confirm.rs`).

use std::sync::Arc;
use std::task::{Context, Waker};

use smallvec::SmallVec;
use velodrome_acl::user::User;
use velodrome_atomics::ShardSet;
use velodrome_collections::steps::SHORT_ROWS_MAX;
use velodrome_commands::{
    EachKey, ExecContext, Failure, FastPaths, KEPT_FULL, Keyspace, Operation, Output,
    ZeroCopyValue, hash_key, written_database,
};
use velodrome_engine::Lookups;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_metrics::slow_log::{Measured, Thresholds};
use velodrome_protocol::command::{Command, Keys, Route, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange, Encoded, Encoder, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_scripts::ScriptRun;
use velodrome_transactions::{
    Call, CallError, Interpreter, LockSet, Mode, Position, Reply, Resume, Source, Transaction,
    exec, run_script, try_blocking,
};

use crate::admin;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{Caller, Request, Ticket, TransactionId};
use crate::mail::client::Client;
use crate::mail::step::{Op, Task};
use crate::planted::Bug;
use crate::pubsub::Publication;
use crate::request::confirm::{Deferral, Dependency};
use crate::request::step::{self, Step, Stores};
use crate::session::wire::Wire;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::kept::full_databases;
use crate::shard::loans::Obstacle;
use crate::shard::store::maintenance::value_len_of;
use crate::shard::store::operations::Stop;
use crate::transaction::coordinator::{Continuation, Host};
use crate::transaction::job::{
    is_irrevocable, keys_of, locks_of, mode_of, slots_of, uses_other_slots, writes_to,
};
use crate::transaction::participant::Participant;
use crate::transaction::reply_size::ReplySize;
use crate::transaction::side_effects::SideEffects;

/// No other shard hears of it, so it needs no id of its own.
const ID: TransactionId = TransactionId { shard: 0, table_index: u32::MAX, serial: 0 };

/// Copying this much takes about as long as an operation.
const BYTES_PER_OPERATION: usize = 1024;

/// For whom a direct transaction runs.
pub(crate) struct Origin<'a> {
    pub(crate) caller: Caller,
    pub(crate) client: Option<&'a Arc<Client>>,
    /// The shard that has the client.
    pub(crate) client_shard: u16,
    /// False if it has a position in a batch, which a loan would move.
    pub(crate) may_borrow: bool,
}

impl<'a> Origin<'a> {
    /// A client of this shard.
    #[inline]
    pub(crate) fn of(session: &'a mut Session, shard: u16) -> Self {
        let (caller, client) = (session.caller(), Some(session.client(shard)));
        Self { caller, client, client_shard: shard, may_borrow: true }
    }
}

/// A direct transaction that could not finish.
pub(crate) struct Interrupted {
    pub(crate) obstacle: Obstacle,
    /// A script that has begun, and must be continued or rolled back. Without one, the data is
    /// unchanged. A script that runs out of memory within a call is rolled back at once.
    pub(crate) script: Option<Box<BegunScript>>,
}

/// A script between two calls.
pub(crate) struct BegunScript {
    pub(crate) parts: Parts,
    interpreter: Interpreter,
    side_effects: SideEffects,
    now_ms: u64,
}

impl BegunScript {
    /// Whether it could start again unnoticed. A function may keep state in its library.
    pub(crate) fn may_repeat(&self) -> bool {
        !self.interpreter.script().is_function()
    }
}

/// A transaction's locks, undo log and journal in each store that it has used.
pub(crate) type Parts = SmallVec<[(u16, Box<Participant>); 4]>;

/// Why operations stop being function calls.
struct Waits;

struct Direct<'s, W> {
    shard: &'s mut Shard,
    wire: &'s W,
    origin: &'s Origin<'s>,
    /// The origin's, with the database and the protocol that a script has selected.
    caller: Caller,
    thresholds: Thresholds,
    now_ms: u64,
    /// `None` if it is certain to run to its end.
    parts: Option<Parts>,
    dependency: Dependency,
    side_effects: SideEffects,
    reply_size: ReplySize,
    /// Its operations so far. Long values count as several.
    operations: usize,
    /// The running call, if it has several owners or none.
    running: Option<RunningCall>,
    /// The running call has changed something, so it cannot be continued from its beginning.
    is_within_write: bool,
    obstacle: Obstacle,
}

/// A call that is made of several operations.
struct RunningCall {
    spec: &'static Spec,
    began_ns: u64,
    /// Its locks, if a script has made it. They are claimed before its first operation, so that it
    /// does not stop between two writes.
    unclaimed: Option<LockSet>,
    /// The hits and misses of each part, and the number of messages, before it. A coordinator would
    /// repeat its reads.
    lookups: SmallVec<[Lookups; 4]>,
    messages_len: usize,
}

impl Shard {
    /// Runs a command at the current position. Returns its reply, and what that must wait for.
    pub(crate) fn run_direct(
        &mut self,
        call: &Call<'_>,
        origin: &Origin<'_>,
        wire: &impl Wire,
    ) -> Result<(Reply, Option<Deferral>), Interrupted> {
        let dependency = self
            .acquire_declared(call, origin)
            .map_err(|obstacle| Interrupted { obstacle, script: None })?;
        let (mut reply, mut interpreter) = (self.new_reply(), None);
        let mut direct = Direct::new(self, (origin, dependency), Some(Parts::new()), wire);
        if poll_once(direct.run_command(call, &mut interpreter, &mut reply)) {
            let deferral = direct.commit(ShardSet::default(), None);
            self.record_reply(origin.client_shard, call.spec, &reply);
            return Ok((reply, deferral));
        }
        let interpreter = interpreter.filter(|_| !direct.is_within_write);
        if interpreter.is_some() {
            direct.forget_running_call();
            let declared = slots_of(&call.command, direct.slots().select(origin.caller.db));
            declared.for_each(|slot| direct.lock(slot, mode_of(call.spec)));
            if direct.parts.as_ref().is_some_and(Parts::is_empty) {
                // A first step on another node would bring its own clock.
                direct.participant(direct.shard.env.id);
            }
        }
        let Direct { parts, side_effects, now_ms, obstacle, .. } = direct;
        let parts = parts.expect("it keeps an undo log");
        let Some(interpreter) = interpreter else {
            self.roll_back_direct(parts);
            return Err(Interrupted { obstacle, script: None });
        };
        let script = BegunScript { parts, interpreter, side_effects, now_ms };
        Err(Interrupted { obstacle, script: Some(Box::new(script)) })
    }

    /// Runs an `EXEC` that cannot fail or wait. It may write to the stores of `written`. Returns its
    /// reply, what that must wait for, and whether it lacks a result.
    pub(crate) fn exec_direct(
        &mut self,
        queued: &MultiQueue,
        origin: &Origin<'_>,
        (written, dependency): (ShardSet, Dependency),
        wire: &impl Wire,
    ) -> (Reply, Option<Deferral>, bool) {
        let mut reply = self.new_reply();
        let mut direct = Direct::new(self, (origin, dependency), None, wire);
        assert!(poll_once(exec(&mut direct, queued.calls(), &mut reply)), "it was checked");
        let deferral = direct.commit(written, Some(queued.exec_name));
        (reply, deferral, direct.reply_size.is_incomplete())
    }

    fn acquire_declared(
        &mut self,
        call: &Call<'_>,
        origin: &Origin<'_>,
    ) -> Result<Dependency, Obstacle> {
        // Near the memory limit, only a coordinator admits or refuses writes and the flags of scripts.
        let mode = mode_of(call.spec);
        let needs_memory = mode == Mode::Exclusive || call.is_script();
        let db = written_database(&call.command, origin.caller.db);
        let slots = self.env.routes.slots(origin.caller.db);
        if !self.env.allowed_routes.direct
            || !self.env.routes.colocation.closed().is_empty()
            || needs_memory && self.store.is_tight(Some(db), 0)
            || mode == Mode::Exclusive
                && self.store.replication().spans_logs(slots_of(&call.command, slots))
        {
            return Err(Obstacle::Other);
        }
        let mut acquire =
            |key| self.acquire_for(slots.of(key), (mode, needs_memory), origin).map(drop);
        match call.command {
            Command::Eval { keys, .. } | Command::Watch { keys } => {
                keys.iter().try_for_each(|(key, _)| acquire(key))?;
            }
            _ => keys_of(&call.command).try_for_each(acquire)?,
        }
        if let Command::Sort { keys, .. } = &call.command {
            let source = self.env.routes.shard_of(slots.of(keys.key(keys.len() - 1)));
            if self.is_long_in(source, &call.command, origin.caller.db) {
                return Err(Obstacle::Other);
            }
        }
        let mut dependency = Dependency::default();
        // `EXEC` finds out whether watched keys are current.
        if self.store.is_replicated() && !matches!(call.command, Command::Watch { .. }) {
            for key in keys_of(&call.command) {
                self.depend_on(&mut dependency, &origin.caller, slots.of(key), mode)?;
            }
        }
        Ok(dependency)
    }

    /// Acquires the store of a slot that may be used at once, and returns its shard.
    fn acquire_for(
        &mut self,
        slot: u16,
        (mode, needs_memory): (Mode, bool),
        origin: &Origin<'_>,
    ) -> Result<u16, Obstacle> {
        if !origin.may_borrow && self.env.routes.shard_of(slot) != self.env.id {
            return Err(Obstacle::Other);
        }
        let shard = self.acquire_store_of(slot, mode)?;
        let is_tight =
            needs_memory && self.acquired_store(shard).is_tight(Some(origin.caller.db), 0);
        if is_tight { Err(Obstacle::Other) } else { Ok(shard) }
    }

    pub(crate) fn roll_back_direct(&mut self, parts: Parts) {
        for (shard, mut participant) in parts {
            let store = self.loans.store(&mut self.store, shard);
            store.roll_back(&mut self.env, &mut participant);
            store.participants().retire(participant);
        }
    }

    /// Makes a script that has begun the first attempt of coordinated transaction `id`, at
    /// `position`. Nothing else has run since it began, so its locks are granted.
    pub(crate) fn hand_over(
        &mut self,
        script: BegunScript,
        id: TransactionId,
        position: Position,
    ) -> Continuation {
        let BegunScript { parts, interpreter, side_effects, now_ms } = script;
        let mut continuation = Continuation::new(interpreter, side_effects, (position, now_ms));
        for (shard, mut participant) in parts {
            let journal = participant.journal_mut();
            journal.position = position;
            continuation.add(shard, journal, self.env.log.has_files());
            let store = self.acquired_store(shard);
            if Bug::UnlockedContinuation.is_planted() {
                participant.is_registered = true;
            }
            participant.register(id, &mut store.participants().locks);
            store.participants().put(id, participant);
        }
        continuation
    }
}

/// Polls a future that nobody will wake. Returns whether it has ended.
#[inline(always)]
fn poll_once(future: impl Future<Output = ()>) -> bool {
    std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// Ends the one poll of the transaction, unless there is a result.
async fn unless_waiting<T>(result: Result<T, Waits>) -> T {
    match result {
        Ok(value) => value,
        Err(Waits) => std::future::pending().await,
    }
}

impl<'s, W: Wire> Direct<'s, W> {
    #[inline]
    fn new(
        shard: &'s mut Shard,
        (origin, dependency): (&'s Origin<'s>, Dependency),
        parts: Option<Parts>,
        wire: &'s W,
    ) -> Self {
        Self {
            now_ms: shard.env.ctx.now_ms,
            thresholds: *shard.env.thresholds_of(origin.client_shard),
            shard,
            wire,
            origin,
            caller: origin.caller,
            parts,
            dependency,
            side_effects: SideEffects::default(),
            reply_size: ReplySize::default(),
            operations: 0,
            running: None,
            is_within_write: false,
            obstacle: Obstacle::Other,
        }
    }

    async fn run_command(
        &mut self,
        call: &Call<'_>,
        interpreter: &mut Option<Interpreter>,
        reply: &mut Reply,
    ) {
        if call.is_script() {
            run_script(self, call, interpreter, reply).await;
        } else if call.command.block_ms().is_some() {
            *reply = unless_waiting(try_blocking(self, call).await.map_err(|_| Waits)).await;
        } else {
            call.run(self, reply).await;
        }
    }

    /// Returns what the reply must wait for.
    #[inline]
    fn commit(&mut self, mut written: ShardSet, exec_name: Option<[u8; 4]>) -> Option<Deferral> {
        let shard = &mut *self.shard;
        for (owner, mut participant) in self.parts.iter_mut().flat_map(|parts| parts.drain(..)) {
            let store = shard.loans.store(&mut shard.store, owner);
            // Only now is the position final.
            let (journal, position) = (participant.journal(), shard.env.mail.order.current());
            store.participants().locks.record_set(&journal.locks, position);
            if journal.has_written() {
                written.insert(owner);
            }
            store.commit_changes(&mut shard.env, &mut participant);
            store.participants().retire(participant);
        }
        let deferral = shard.end_direct(written, self.dependency, &self.origin.caller);
        let exec = exec_name.map(|name| (name, self.origin.caller.db));
        shard.commit_side_effects(&mut self.side_effects, self.origin.client, exec);
        deferral
    }

    /// Takes back what the reads of an interrupted call have counted and announced.
    fn forget_running_call(&mut self) {
        let Some(RunningCall { lookups, messages_len, .. }) = self.running.take() else { return };
        for (at, (_, part)) in self.parts.iter_mut().flatten().enumerate() {
            part.lookups = lookups.get(at).copied().unwrap_or_default();
        }
        self.side_effects.rare.iter_mut().for_each(|rare| rare.messages.truncate(messages_len));
    }

    fn slots(&self) -> Slots {
        self.shard.env.routes.slots(self.caller.db)
    }

    fn wait_for(&mut self, obstacle: Obstacle) -> Waits {
        self.obstacle = obstacle;
        Waits
    }

    /// Claims a slot, and returns its shard.
    fn enter(&mut self, slot: u16, mode: Mode) -> Result<u16, Waits> {
        if self.shard.is_awaited_slot(slot) {
            return Err(Waits);
        }
        let owner = self
            .shard
            .acquire_for(slot, (mode, mode == Mode::Exclusive), self.origin)
            .map_err(|it| self.wait_for(it))?;
        self.check_clock(owner)?;
        self.shard
            .depend_on(&mut self.dependency, &self.origin.caller, slot, mode)
            .map_err(|it| self.wait_for(it))?;
        self.participant(owner).journal_mut().locks.add(slot, mode);
        Ok(owner)
    }

    /// Claims a slot that has been acquired.
    fn lock(&mut self, slot: u16, mode: Mode) {
        self.participant(self.shard.env.routes.shard_of(slot)).journal_mut().locks.add(slot, mode);
    }

    /// A loan advances the clock if the store has seen a later time. The next try has that too.
    fn check_clock(&mut self, shard: u16) -> Result<(), Waits> {
        let is_current = self.shard.env.ctx.now_ms == self.now_ms;
        if is_current { Ok(()) } else { Err(self.wait_for(Obstacle::Busy(shard))) }
    }

    /// Its part in a store that has been acquired.
    fn participant(&mut self, shard: u16) -> &mut Participant {
        let parts = self.parts.as_mut().expect("it keeps an undo log");
        let at = parts.iter().position(|it| it.0 == shard).unwrap_or_else(|| {
            let position = self.shard.env.mail.order.current();
            let mut participant = self.shard.acquired_store(shard).participants().create(position);
            participant.now_ms = Some(self.now_ms);
            parts.push((shard, participant));
            parts.len() - 1
        });
        &mut parts[at].1
    }

    /// Runs an operation in a store whose slots it has claimed. `slot` is one of them.
    fn operate<R>(
        &mut self,
        (owner, slot, writes): (u16, u16, bool),
        spec: Option<&'static Spec>,
        run: impl FnOnce(&mut Shard, &mut Participant, &Op, &ExecContext) -> Result<R, Stop>,
    ) -> Result<R, Waits> {
        let ticket = Ticket::TransactionPart { transaction: ID, part: 0 };
        let request = Request { ticket, caller: self.caller, slot, args: ArgumentRange::default() };
        let (client_shard, task) = (self.origin.client_shard, Task::Run);
        let op = Op { request, spec, client_shard, is_timed: false, counts_lookups: true, task };
        let ctx = self.context();
        let parts = self.parts.iter_mut().flatten();
        let (_, participant) = { parts }.find(|it| it.0 == owner).expect("it has entered");
        let (result, is_excessive) = self.shard.with_store(owner, |shard| {
            (run(shard, participant, &op, &ctx), shard.store.excess_of(participant).is_some())
        });
        self.is_within_write |= writes && result.is_ok() || is_excessive;
        if !participant.journal().events.is_empty() {
            participant.journal_mut().events.drain(..).for_each(|it| self.side_effects.notify(it));
        }
        result.ok().filter(|_| !is_excessive).ok_or(Waits)
    }

    /// Runs a command whose keys share a shard, with the undo log.
    fn run_journaled(&mut self, call: &Call<'_>, reply: &mut Reply) -> Result<(), Waits> {
        if value_len_of(call.args) >= HEAVY_VALUE_BYTES
            || matches!(call.command.route(), Route::Keys(keys) if keys.len() > KEYS_PER_OP_MAX)
        {
            return Err(Waits);
        }
        let (mut owner, mut last_slot) = (0, 0);
        for slot in slots_of(&call.command, self.slots()) {
            (owner, last_slot) = (self.enter(slot, mode_of(call.spec))?, slot);
        }
        if self.shard.is_long_in(owner, &call.command, self.caller.db) {
            return Err(Waits);
        }
        let (command, out) = ((call.spec, &call.command), &mut reply.encoder(self.caller.proto));
        let place = (owner, last_slot, call.spec.flags.contains(flags::WRITE));
        let value = self.operate(place, Some(call.spec), |shard, participant, op, ctx| {
            shard.run_data_command(participant, op, command, (ctx, true), out)
        })?;
        reply.extend(b"", value.ok_or(Waits)?);
        Ok(())
    }

    /// Runs a command of an `EXEC` that has all its stores.
    #[inline]
    fn run_unjournaled(&mut self, call: &Call<'_>, reply: &mut Reply) {
        let Self { shard, caller, .. } = self;
        let (ctx, start, hashed) = (&shard.env.context_of(caller), reply.bytes.len(), &mut None);
        let stores = match call.command.route() {
            Route::Key(bytes) => {
                let key = hashed.insert(hash_key(shard.store.engine(), caller.db, bytes));
                Stores::of(shard.env.routes.shard_of(key.slot))
            }
            _ => {
                let owners =
                    keys_of(&call.command).map(|key| shard.env.routes.shard_of_key(caller.db, key));
                let all: ShardSet = owners.collect();
                Stores::new({ all }.next().filter(|_| all.count() == 1), all)
            }
        };
        let (spec, command, key) = (call.spec, &call.command, hashed.as_ref());
        let step = Step { spec, command, key, db: caller.db, ctx, is_admitted: true };
        let tail = shard.run_step(&step, stores, caller, &mut reply.encoder(caller.proto));
        match self.reply_size.add_reply(&reply.bytes[start..], tail.as_ref(), ctx.result_limit) {
            Ok(()) if let Some(tail) = tail => reply.values.push((reply.bytes.len(), tail)),
            Ok(()) => {}
            Err(over) => {
                reply.bytes.truncate(start);
                over.write(&mut reply.encoder(caller.proto));
            }
        }
    }

    fn apply_now(&mut self, operation: &Operation<'_>) -> Result<Result<Output, Failure>, Waits> {
        if operation.stored_len() >= HEAVY_VALUE_BYTES || self.operations >= SHORT_ROWS_MAX {
            return Err(Waits);
        }
        if let Some(locks) = self.running.as_mut().and_then(|call| call.unclaimed.take()) {
            locks.slots().iter().try_for_each(|(slot, mode)| self.enter(*slot, *mode).map(drop))?;
        }
        let (slot, writes) =
            (self.slots().select(operation.db).of(&operation.key), operation.writes());
        let owner = self.enter(slot, Mode::of(writes))?;
        if let Some((command, _)) = operation.packed_command()
            && self.shard.is_long_in(owner, &command, operation.db)
        {
            return Err(Waits);
        }
        let spec = self.running.as_ref().map(|call| call.spec);
        let output = self.operate((owner, slot, writes), spec, |shard, participant, op, ctx| {
            step::apply(
                &mut shard.env,
                (&mut shard.store, participant),
                (op, operation),
                (ctx, true),
            )
        })?;
        self.operations += 1 + output.as_ref().map_or(0, Output::len_bytes) / BYTES_PER_OPERATION;
        // Work on a long string would stall the stores' owners, and its result cannot be stored.
        let is_heavy = matches!(&output, Ok(Output::Item(Some(item)))
            if !item.is_collection() && item.value_len() >= HEAVY_VALUE_BYTES);
        if is_heavy { Err(Waits) } else { Ok(output) }
    }

    /// Runs a command that names no key, if that takes no message.
    fn run_keyless(&mut self, call: &Call<'_>, out: &mut Encoder<'_>) -> Result<(), Waits> {
        let shards = 0..self.shard.env.node_state.shard_count() as u16;
        let is_alone = call.source == Source::Client;
        match call.command {
            Command::Watch { keys } => self.shard.watch(&self.caller, keys, out),
            _ if admin::run_for_script(self.shard, &call.command, out) => {}
            // The others concern all nodes.
            _ if self.shard.env.routes.is_clustered() => return Err(Waits),
            Command::Publish { topic, channel, text } => {
                let Shard { env, worker, .. } = &mut *self.shard;
                let is_elsewhere = |it: u16| it != env.id && worker.host().has_subscribers(it);
                if { shards }.any(is_elsewhere)
                    || !self.side_effects.publish(Publication::new(topic, channel, text))
                {
                    return Err(Waits);
                }
                out.integer(worker.count_subscribers(topic, channel) as i64);
            }
            Command::DbSize if is_alone => self.shard.count_keys(&self.caller, out).ok_or(Waits)?,
            Command::Scan(scan) if is_alone => {
                self.shard.scan_page(&self.caller, &scan, out).ok_or(Waits)?;
            }
            _ => {
                // A coordinator would be too late for these locks, and would restart the script.
                let changes_all =
                    is_irrevocable(&call.command) && call.command.route() == Route::AllShards;
                let needed = locks_of(call.spec, &call.command, self.slots()).whole_mode();
                if let Some(mode) = needed.max(changes_all.then_some(Mode::Exclusive)) {
                    self.enter_node(mode)?;
                }
                return Err(Waits);
            }
        }
        Ok(())
    }

    /// Claims all slots of the node, or none.
    fn enter_node(&mut self, mode: Mode) -> Result<(), Waits> {
        let shards = 0..self.shard.env.node_state.shard_count() as u16;
        for shard in shards.clone() {
            let may_acquire = self.origin.may_borrow || shard == self.shard.env.id;
            if !(may_acquire
                && self.shard.acquire_store(shard).is_ok()
                && self.shard.acquired_store(shard).participants().locks.is_idle())
            {
                return Err(Waits);
            }
        }
        self.check_clock(self.shard.env.id)?;
        let whole = LockSet::whole(mode);
        shards.for_each(|shard| self.participant(shard).journal_mut().locks.merge(&whole));
        Ok(())
    }

    /// The sampling weight of a call; 0 if it is not timed. A script's calls are part of its time.
    #[inline]
    fn weight_of(&mut self, call: &Call<'_>) -> u32 {
        match call.source {
            Source::Multi => {
                self.shard.env.metrics.command_times.weight_of(call.spec, call.args, 0)
            }
            Source::Script => self.thresholds.logs_script_calls.into(),
            Source::Client | Source::Blocked => 0,
        }
    }

    #[inline]
    fn record_call(&mut self, call: &Call<'_>, reply: &[u8], measured: Measured, weight: u32) {
        self.is_within_write = false;
        if self.thresholds.is_monitored && !call.is_script() {
            self.side_effects.monitor(call, self.caller.db);
        }
        self.side_effects.end_call(call, reply, (measured, weight), &self.thresholds);
    }
}

impl<W: Wire> Keyspace for Direct<'_, W> {
    fn context(&self) -> ExecContext {
        ExecContext { now_ms: self.now_ms, ..self.shard.env.context_of(&self.caller) }
    }

    fn db(&self) -> u8 {
        self.caller.db
    }

    fn collection_seed(&self) -> u64 {
        self.shard.store.engine().collection_seed()
    }

    async fn apply<'a>(
        &mut self,
        operations: impl Iterator<Item = Operation<'a>>,
        mut receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for operation in operations {
            receive(unless_waiting(self.apply_now(&operation)).await?)?;
        }
        Ok(())
    }
}

impl<W: Wire> FastPaths for Direct<'_, W> {
    async fn for_each(&mut self, action: EachKey, keys: Keys<'_>) -> Result<i64, Failure> {
        let name: &[u8] = match action {
            _ if keys.len() > KEYS_PER_OP_MAX => unless_waiting(Err(Waits)).await,
            EachKey::Delete => b"DEL",
            EachKey::Exists => b"EXISTS",
            EachKey::Touch => b"TOUCH",
            EachKey::Probe | EachKey::Set(_) => unless_waiting(Err(Waits)).await,
        };
        let mode = Mode::of(name == b"DEL");
        unless_waiting(
            keys.iter().try_for_each(|(key, _)| self.enter(self.slots().of(key), mode).map(drop)),
        )
        .await;
        let (mut args, mut count) = (ArgumentBuffer::default(), 0);
        for (key, _) in keys.iter() {
            let (range, mut reply) = (args.push([name, key].into_iter()), Reply::default());
            let call = Call::decode(args.get(range), Source::Script).expect("it takes one key");
            unless_waiting(self.run_journaled(&call, &mut reply)).await;
            count += Encoded(&reply.bytes).integer();
        }
        Ok(count)
    }

    async fn write_values(&mut self, _: Keys<'_>, _: &mut Encoder<'_>) -> Result<(), Failure> {
        unless_waiting(Err(Waits)).await
    }
}

impl<W: Wire> Transaction for Direct<'_, W> {
    const SENDS_ROUNDS: bool = false;

    fn proto(&self) -> Proto {
        self.caller.proto
    }

    fn select(&mut self, db: u8, proto: Proto) {
        (self.caller.db, self.caller.proto) = (db, proto);
    }

    fn user(&self) -> Option<&User> {
        self.origin.client?.restricted_user()
    }

    /// It writes to no store that is short of memory, but a script may turn to another database.
    fn memory_error(&self, spec: &'static Spec, args: Args<'_>) -> Option<&'static str> {
        writes_to(full_databases(self.shard.store.engine()), self.caller.db, spec, args)
            .then_some(KEPT_FULL)
    }

    async fn abort_for_memory(&mut self) {
        self.is_within_write = true;
        unless_waiting(Err(Waits)).await
    }

    #[inline]
    fn has_one_owner(&self, command: &Command<'_>) -> bool {
        self.parts.is_none()
            || match command.route() {
                _ if uses_other_slots(command, self.slots()) => false,
                Route::Key(_) => true,
                Route::Keys(keys) => self.shard.only_shard_of(self.caller.db, keys).is_some(),
                _ => false,
            }
    }

    async fn run_on_owners(&mut self, calls: &[Call<'_>], reply: &mut Reply) {
        for call in calls {
            let (weight, start, values) =
                (self.weight_of(call), reply.bytes.len(), reply.values.len());
            let began_ns = if weight > 0 { self.wire.now_ns() } else { 0 };
            match self.parts {
                Some(_) => unless_waiting(self.run_journaled(call, reply)).await,
                None => self.run_unjournaled(call, reply),
            }
            let took_ns = if weight > 0 { self.wire.now_ns().saturating_sub(began_ns) } else { 0 };
            let shared_bytes: usize =
                reply.values[values..].iter().map(|it| it.1.value.len()).sum();
            let measured =
                Measured { took_ns, reply_bytes: reply.bytes.len() - start + shared_bytes };
            self.record_call(call, &reply.bytes[start..], measured, weight);
        }
    }

    async fn run_on_node(&mut self, call: &Call<'_>, reply: &mut Reply) {
        unless_waiting(self.run_keyless(call, &mut reply.encoder(self.caller.proto))).await;
    }

    fn take_large_values(&mut self) -> Vec<(usize, ZeroCopyValue)> {
        Vec::new()
    }

    fn expect_last_round(&mut self) {}

    fn ignore_reply(&mut self, _: bool) {}

    /// Any call but a script may be continued from its beginning, so it is shown at its end.
    fn begin_call(&mut self, call: &Call<'_>) {
        if call.is_script() {
            if self.thresholds.is_monitored {
                self.side_effects.monitor(call, self.caller.db);
            }
            return;
        }
        let is_from_script = call.source == Source::Script;
        let is_timed = is_from_script && self.thresholds.logs_script_calls;
        self.running = Some(RunningCall {
            spec: call.spec,
            began_ns: if is_timed { self.wire.now_ns() } else { 0 },
            unclaimed: is_from_script.then(|| locks_of(call.spec, &call.command, self.slots())),
            lookups: self.parts.iter().flatten().map(|(_, part)| part.lookups).collect(),
            messages_len: self.side_effects.rare.as_ref().map_or(0, |rare| rare.messages.len()),
        });
    }

    fn end_call(&mut self, call: &Call<'_>, reply: &[u8]) {
        let (weight, running) = (self.weight_of(call), self.running.take());
        let timed = running.filter(|_| weight > 0);
        let took_ns = timed.map_or(0, |it| self.wire.now_ns().saturating_sub(it.began_ns));
        self.record_call(call, reply, Measured { took_ns, reply_bytes: reply.len() }, weight);
    }

    fn record_error(&mut self, error: CallError, reply: &[u8]) {
        self.side_effects.record_error(error, reply);
    }

    fn start_script(&mut self, command: &Command<'_>) -> Result<ScriptRun, String> {
        self.shard.worker.host().start_script(command)
    }

    async fn yield_script(&mut self, _: &ScriptRun, _: &Call<'_>, _: bool) -> Resume {
        unless_waiting(Err(Waits)).await
    }
}
