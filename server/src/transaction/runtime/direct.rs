//! A transaction in stores that this shard has acquired: its steps are function calls.
//!
//! Nothing else runs meanwhile, so it needs no locks and no messages, and its position may move
//! until it ends. If it has to wait, a script *continues*: it fixes its position, enters its locks,
//! and goes on with a coordinator at the call where it stopped. Any other command is rolled back
//! unnoticed, and starts again there. A short `EXEC` is checked beforehand (`request/multi.rs`), so it
//! never waits and keeps no undo log. In a cluster, a second replication log is a reason to wait
//! (`request/confirm.rs`).

use std::iter;
use std::sync::Arc;
use std::task::{Context, Waker};

use smallvec::SmallVec;
use velodrome_acl::user::User;
use velodrome_collections::steps::SHORT_ROWS_MAX;
use velodrome_commands::{
    EachKey, ExecContext, Failure, FastPaths, KEPT_FULL, Keyspace, Operation, Output,
    ZeroCopyValue, hash_key, on_shard, written_database,
};
use velodrome_engine::Lookups;
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_metrics::slow_log::{Measured, Thresholds};
use velodrome_protocol::command::{Command, Keys, Route, ScriptCommand, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoded, Encoder, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_scripts::{ScriptRun, sha1_of};
use velodrome_transactions::{
    Call, CallError, Interpreter, LockSet, Mode, Position, Reply, Resume, Source, Transaction,
    exec, run_script, try_blocking,
};

use crate::admin;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{Caller, Scope, TransactionId};
use crate::mail::client::Client;
use crate::mail::step::Op;
use crate::planted::Bug;
use crate::pubsub::Publication;
use crate::request::confirm::Deferral;
use crate::request::step::{self, Step};
use crate::session::wire::Wire;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::gate::{Access, Dependency, Needs, Permit, Reach, Size, StorePermit};
use crate::shard::kept::full_databases;
use crate::shard::loans::Obstacle;
use crate::shard::node_state::NodeState;
use crate::shard::store::Store;
use crate::shard::store::maintenance::value_len_of;
use crate::shard::store::operations::Stop;
use crate::transaction::combine::combine;
use crate::transaction::coordinator::{Continuation, Host};
use crate::transaction::job::{
    is_irrevocable, keys_of, locks_of, mode_of, slots_of, uses_other_slots, writes_to,
};
use crate::transaction::participant::Participant;
use crate::transaction::reply_size::ReplySize;
use crate::transaction::runtime::operations::run_data_command;
use crate::transaction::side_effects::SideEffects;

/// Copying this much takes about as long as an operation.
const BYTES_PER_OPERATION: usize = 1024;

/// For whom a direct transaction runs.
pub(crate) struct Origin<'a> {
    pub(crate) caller: Caller,
    pub(crate) client: Option<&'a Arc<Client>>,
    /// The shard that has the client.
    pub(crate) client_shard: ShardId,
    /// Only this shard's store if it has a position in a batch, which a loan would move.
    pub(crate) reach: Reach,
}

impl<'a> Origin<'a> {
    /// A client of this shard.
    #[inline]
    pub(crate) fn of(session: &'a mut Session, shard: ShardId) -> Self {
        let (caller, client) = (session.caller(), Some(session.client(shard)));
        Self { caller, client, client_shard: shard, reach: Reach::Any }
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
pub(crate) type Parts = SmallVec<(StorePermit, Box<Participant>), 4>;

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
    /// For its declared keys, with the dependency of all its calls so far.
    permit: Permit,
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
    lookups: SmallVec<Lookups, 4>,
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
        let permit = self
            .enter_declared(call, origin)
            .map_err(|obstacle| Interrupted { obstacle, script: None })?;
        let (mut reply, mut interpreter) = (self.new_reply(), None);
        let mut direct = Direct::new(self, (origin, permit), Some(Parts::new()), wire);
        if poll_once(direct.run_command(call, &mut interpreter, &mut reply)) {
            let deferral = direct.commit(false, None);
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
                direct.participant(direct.shard.own_store());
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

    /// Runs an `EXEC` that cannot fail or wait. Returns its reply, what that must wait for, and whether it lacks a result.
    pub(crate) fn exec_direct(
        &mut self,
        queued: &MultiQueue,
        origin: &Origin<'_>,
        permit: Permit,
        wire: &impl Wire,
    ) -> (Reply, Option<Deferral>, bool) {
        let mut reply = self.new_reply();
        let mut direct = Direct::new(self, (origin, permit), None, wire);
        assert!(poll_once(exec(&mut direct, queued.calls(), &mut reply)), "it was checked");
        let deferral = direct.commit(queued.flags.contains(flags::WRITE), Some(queued.exec_name));
        (reply, deferral, direct.reply_size.is_incomplete())
    }

    /// Passes the gate with the keys that a command or a script declares.
    fn enter_declared(&mut self, call: &Call<'_>, origin: &Origin<'_>) -> Result<Permit, Obstacle> {
        if !self.env.allowed_routes.direct {
            return Err(Obstacle::Other);
        }
        let (mode, db, command) = (mode_of(call.spec), origin.caller.db, &call.command);
        let declared = match *command {
            Command::Eval { keys, .. } | Command::Watch { keys } => Some(keys),
            _ => None,
        };
        let slots = self.env.routes.slots(db);
        let slots: SmallVec<Slot, 16> = match declared {
            Some(keys) => keys.iter().map(|(key, _)| slots.of(key)).collect(),
            None => slots_of(command, slots).collect(),
        };
        let size = |shard: &mut Self, permit| match command {
            Command::Sort { .. } if shard.is_long(permit, command, db) => Size::Long,
            // Near the memory limit, the flags of a script decide whether it runs.
            _ if mode == Mode::Exclusive || call.is_script() => Size::Grows(0),
            _ => Size::Atomic,
        };
        let needs = Needs::of(slots.iter().map(|slot| Access::Slot(*slot, mode)));
        let caller = Caller { db: written_database(command, db), ..origin.caller };
        // `WATCH` has no undo log that would stamp its slots at commit.
        let is_watch = matches!(command, Command::Watch { .. });
        let needs = if is_watch { needs } else { needs.tentative(Dependency::default()) };
        let mut permit = self.enter(&caller, needs.within(origin.reach).sized(size))?;
        if is_watch {
            // `EXEC` finds out whether watched keys are current.
            permit.dependency = Dependency::default();
        }
        Ok(permit)
    }

    pub(crate) fn roll_back_direct(&mut self, parts: Parts) {
        for (at, mut participant) in parts {
            let (env, store) = self.env_and_store(at);
            store.roll_back(env, &mut participant);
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
        for (at, mut participant) in parts {
            let journal = participant.journal_mut();
            journal.position = position;
            continuation.add(at.shard(), journal, self.env.log.has_files());
            let store = self.store_of(at);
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
        (origin, permit): (&'s Origin<'s>, Permit),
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
            permit,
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

    /// Returns what the reply must wait for. Without an undo log, `writes` says whether it may have written.
    #[inline]
    fn commit(&mut self, writes: bool, exec_name: Option<[u8; 4]>) -> Option<Deferral> {
        let shard = &mut *self.shard;
        let mut written =
            if writes { self.permit } else { Permit::depending_on(self.permit.dependency) };
        for (at, mut participant) in self.parts.iter_mut().flat_map(|parts| parts.drain(..)) {
            let (env, store) = shard.env_and_store(at);
            // Only now is the position final.
            let (journal, position) = (participant.journal(), env.mail.order.current());
            store.participants().locks.record_set(&journal.locks, position);
            if journal.has_written() {
                written.add(at);
            }
            store.commit_changes(env, &mut participant);
            store.participants().retire(participant);
        }
        let deferral = shard.end_direct(written, &self.origin.caller);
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

    /// Passes the gate with something more.
    #[inline(always)]
    fn enter(
        &mut self,
        accesses: impl Iterator<Item = Access> + Clone,
        size: Size,
    ) -> Result<Permit, Waits> {
        let needs = Needs::of(accesses).within(self.origin.reach).tentative(self.permit.dependency);
        let entered = self.shard.enter(&self.origin.caller, needs.sized(|_, _| size));
        self.obstacle = match entered {
            // A loan advances the clock if the store has seen a later time. The next try has that too.
            Ok(permit) if self.shard.env.ctx.now_ms != self.now_ms => {
                Obstacle::Busy(permit.only().map_or(self.shard.env.id, StorePermit::shard))
            }
            Ok(permit) => {
                self.permit.dependency = permit.dependency;
                return Ok(permit);
            }
            Err(obstacle) => obstacle,
        };
        Err(Waits)
    }

    /// Claims a slot, and returns its store.
    fn claim(&mut self, slot: Slot, mode: Mode) -> Result<StorePermit, Waits> {
        if self.shard.is_awaited_slot(slot) {
            return Err(Waits);
        }
        let size = if mode == Mode::Exclusive { Size::Grows(0) } else { Size::Atomic };
        let at = self.enter(iter::once(Access::Slot(slot, mode)), size)?.only().ok_or(Waits)?;
        self.participant(at).journal_mut().locks.add(slot, mode);
        Ok(at)
    }

    /// Claims a declared slot.
    fn lock(&mut self, slot: Slot, mode: Mode) {
        let at = self.permit.store(self.shard.env.routes.shard_of(slot));
        self.participant(at).journal_mut().locks.add(slot, mode);
    }

    /// Its part in a store.
    fn participant(&mut self, at: StorePermit) -> &mut Participant {
        let parts = self.parts.as_mut().expect("it keeps an undo log");
        let index = parts.iter().position(|it| it.0 == at).unwrap_or_else(|| {
            let position = self.shard.env.mail.order.current();
            let mut participant = self.shard.store_of(at).participants().create(position);
            participant.now_ms = Some(self.now_ms);
            parts.push((at, participant));
            parts.len() - 1
        });
        &mut parts[index].1
    }

    /// Runs an operation in a store whose slots it has claimed. `slot` is one of them.
    fn operate<R>(
        &mut self,
        (owner, slot, writes): (StorePermit, Slot, bool),
        spec: Option<&'static Spec>,
        run: impl FnOnce((&mut Env, &mut Store), &mut Participant, &Op, &ExecContext) -> Result<R, Stop>,
    ) -> Result<R, Waits> {
        let op = Op::direct((self.caller, self.origin.client_shard), slot, spec);
        let ctx = self.context();
        let parts = self.parts.iter_mut().flatten();
        let (_, participant) = { parts }.find(|it| it.0 == owner).expect("it has entered");
        let (env, store) = self.shard.env_and_store(owner);
        let result = run((env, store), participant, &op, &ctx);
        let is_excessive = store.excess_of(participant).is_some();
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
        let (mut owner, mut last_slot) = (self.shard.own_store(), Slot::FIRST);
        for slot in slots_of(&call.command, self.slots()) {
            (owner, last_slot) = (self.claim(slot, mode_of(call.spec))?, slot);
        }
        if self.shard.is_long_in(owner, &call.command, self.caller.db) {
            return Err(Waits);
        }
        let (command, out) = ((call.spec, &call.command), &mut reply.encoder(self.caller.proto));
        let place = (owner, last_slot, call.spec.flags.contains(flags::WRITE));
        let value = self.operate(place, Some(call.spec), |store, participant, op, ctx| {
            run_data_command(store, participant, op, command, (ctx, true), out)
        })?;
        reply.extend(b"", value.ok_or(Waits)?);
        Ok(())
    }

    /// Runs a command of an `EXEC` that has all its stores.
    #[inline]
    fn run_unjournaled(&mut self, call: &Call<'_>, reply: &mut Reply) {
        let Self { shard, caller, permit, .. } = self;
        let (ctx, start, hashed) = (&shard.env.context_of(caller), reply.bytes.len(), &mut None);
        let stores = match call.command.route() {
            Route::Key(bytes) => {
                let key = hashed.insert(hash_key(shard.store.engine(), caller.db, bytes));
                permit.narrowed([shard.env.routes.shard_of(key.slot)])
            }
            _ => {
                let owners =
                    keys_of(&call.command).map(|key| shard.env.routes.shard_of_key(caller.db, key));
                permit.narrowed(owners)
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
        if operation.copied_len() >= HEAVY_VALUE_BYTES || self.operations >= SHORT_ROWS_MAX {
            return Err(Waits);
        }
        if let Some(locks) = self.running.as_mut().and_then(|call| call.unclaimed.take()) {
            locks.slots().iter().try_for_each(|(slot, mode)| self.claim(*slot, *mode).map(drop))?;
        }
        let (slot, writes) =
            (self.slots().select(operation.db).of(&operation.key), operation.writes());
        let owner = self.claim(slot, Mode::of(writes))?;
        if let Some((command, _)) = operation.packed_command()
            && self.shard.is_long_in(owner, &command, operation.db)
        {
            return Err(Waits);
        }
        let spec = self.running.as_ref().map(|call| call.spec);
        let output =
            self.operate((owner, slot, writes), spec, |(env, store), participant, op, ctx| {
                step::apply(env, (store, participant), (op, operation), (ctx, true))
            })?;
        self.operations += 1 + output.as_ref().map_or(0, Output::len_bytes) / BYTES_PER_OPERATION;
        // Work on a long string would stall the stores' owners, and its result cannot be stored.
        let is_heavy = matches!(&output, Ok(Output::Item(Some(item)))
            if !item.is_collection() && item.value_len() >= HEAVY_VALUE_BYTES);
        if is_heavy { Err(Waits) } else { Ok(output) }
    }

    /// Runs a command that names no key, if that takes no message.
    fn run_keyless(&mut self, call: &Call<'_>, out: &mut Encoder<'_>) -> Result<(), Waits> {
        let shards = ShardId::all(self.shard.env.node_state.shard_count());
        match call.command {
            Command::Watch { keys } => self.shard.watch(&self.permit, &self.caller, keys, out),
            _ if admin::run_for_script(self.shard, &call.command, out) => {}
            Command::Script(ScriptCommand::Load { script }) if call.source == Source::Client => {
                let NodeState { scripts, script_store, .. } = &*self.shard.env.node_state;
                let sha1 = sha1_of(script);
                if !scripts.is_loaded_everywhere(&sha1, script_store) {
                    return Err(Waits);
                }
                out.bulk_str(&sha1);
            }
            Command::DbSize | Command::RandomKey
                if call.source == Source::Client && self.caller.scope == Scope::Cluster =>
            {
                let (stores, ctx) = (self.enter_node(Mode::Shared)?.stores(), self.context());
                let (mut bytes, mut ends) = (Vec::new(), SmallVec::<usize, 16>::inline([0]));
                for at in stores {
                    let part = &mut Encoder::new(&mut bytes, Proto::Resp2);
                    let engine = self.shard.store_of(at).engine_mut();
                    on_shard(engine, &call.command, self.caller.db, &ctx, part);
                    ends.push(bytes.len());
                }
                let parts = ends.windows(2).map(|it| Encoded(&bytes[it[0]..it[1]]));
                combine(&call.command, &parts.collect::<SmallVec<_, 16>>(), out);
            }
            // The others concern all nodes.
            _ if self.shard.env.routes.is_clustered() => return Err(Waits),
            Command::Publish { topic, channel, text } => {
                let Shard { env, worker, .. } = &mut *self.shard;
                let is_elsewhere = |it: ShardId| it != env.id && worker.host().has_subscribers(it);
                if { shards }.any(is_elsewhere)
                    || !self.side_effects.publish(Publication::new(topic, channel, text))
                {
                    return Err(Waits);
                }
                out.integer(worker.count_subscribers(topic, channel) as i64);
            }
            _ => {
                // A coordinator would be too late for these locks, and would restart the script.
                let changes_all =
                    is_irrevocable(&call.command) && call.command.route() == Route::AllShards;
                let needed = locks_of(call.spec, &call.command, self.slots()).whole_mode();
                if let Some(mode) = needed.max(changes_all.then_some(Mode::Exclusive)) {
                    for at in self.enter_node(mode)?.stores() {
                        self.participant(at).journal_mut().locks.merge(&LockSet::whole(mode));
                    }
                }
                return Err(Waits);
            }
        }
        Ok(())
    }

    /// Passes the gate with all slots of the node.
    fn enter_node(&mut self, mode: Mode) -> Result<Permit, Waits> {
        let shards = ShardId::all(self.shard.env.node_state.shard_count());
        self.enter(shards.map(|shard| Access::Whole(shard, mode)), Size::Atomic)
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
            keys.iter().try_for_each(|(key, _)| self.claim(self.slots().of(key), mode).map(drop)),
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

    fn lacks_replicas(&self) -> bool {
        self.shard.env.lacks_replicas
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
