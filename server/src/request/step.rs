//! One command in the stores of its keys. Every route ends here, unless the command is long.
//!
//! A step tells the consumers of effects who runs what (`Store::observe`), runs the command, and
//! charges the turn for compression. It checks no permission, takes no lock and records nothing.

use velodrome_collections::Kind;
use velodrome_commands::{
    self as commands, Action, ErrorKind, ExecContext, Failure, Operation, Output, WaitCondition,
    ZeroCopyValue,
};
use velodrome_engine::Key;
use velodrome_protocol::command::{Command, Route, SetCondition, Spec, flags};
use velodrome_protocol::resp::{Encoder, Proto};
use velodrome_transactions::Reply;

use crate::mail::batch::Caller;
use crate::mail::remote::address_of_client;
use crate::mail::step::Op;
use crate::request::record;
use crate::session::Session;
use crate::session::output::reply_with_tail;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::budget::TurnBudget;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::exports::{save_keys_if, save_written_keys};
use crate::shard::gate::{Permit, StorePermit};
use crate::shard::kept::may_exceed_quota;
use crate::shard::outcome::Outcome;
use crate::shard::promises::{share_among, share_of};
use crate::shard::store::Store;
use crate::shard::store::operations::{Stop, Writes, lacks_memory};
use crate::shard::store::replica_memory::is_full_of_replicas;
use crate::transaction::job::keys_of;
use crate::transaction::participant::Participant;

pub(crate) const UNKNOWN: &str = "ERR this command involves a node whose older release lacks it: \
                                  finish the rolling upgrade first";

/// A command that is about to run for a client.
#[derive(Clone, Copy)]
pub(crate) struct Step<'a> {
    spec: &'static Spec,
    command: &'a Command<'a>,
    caller: Caller,
    /// Its key, if its route is one key and that has been hashed.
    key: Option<&'a Key<'a>>,
    /// The clock of its transaction, if that is not the shard's.
    now_ms: Option<u64>,
    is_admitted: bool,
}

impl<'a> Step<'a> {
    /// A command by itself, at the shard's time.
    #[inline(always)]
    pub(crate) fn new(caller: &Caller, spec: &'static Spec, command: &'a Command<'a>) -> Self {
        Self { spec, command, caller: *caller, key: None, now_ms: None, is_admitted: false }
    }

    #[inline(always)]
    pub(crate) fn with_key(self, key: Option<&'a Key<'a>>) -> Self {
        Self { key, ..self }
    }

    /// Makes it part of a transaction that has been admitted, so that it may exceed the memory limit.
    #[inline(always)]
    pub(crate) fn admitted(self) -> Self {
        Self { is_admitted: true, ..self }
    }

    #[inline(always)]
    pub(crate) fn at(self, now_ms: u64) -> Self {
        Self { now_ms: Some(now_ms), ..self }
    }

    /// Runs the command in one store, without an undo log. `shared` is the shard's context.
    #[inline(always)]
    pub(crate) fn run(
        &self,
        shared: &ExecContext,
        budget: &mut TurnBudget,
        engine: &mut Engine,
        out: &mut Encoder<'_>,
    ) -> Outcome {
        let ctx = &self.context(shared);
        save_written_keys(engine, (self.spec, self.command), self.caller.db, ctx);
        let start = out.written_len();
        let codec_ns = engine.codec_ns();
        let value = match self.key {
            _ if engine.effects().waiters.has_woken() => self.run_beside_promises(engine, ctx, out),
            Some(key) => commands::on_key(engine, self.command, key, ctx, out),
            None => self.run_known(engine, ctx, out),
        };
        let mut outcome = Outcome::of(out.written_from(start), value);
        if let Some(error) = outcome.error.filter(|it| it.is_out_of_memory()) {
            outcome = self.repeat_beyond_limit((error, start), engine, ctx, out);
        }
        budget.record_codec_time(codec_ns, engine.codec_ns());
        outcome
    }

    /// Runs the command in one store, with its effects going to a transaction's journal. `None` if
    /// it is not about data.
    pub(crate) fn run_journaled(
        &self,
        env: &mut Env,
        (store, participant): (&mut Store, &mut Participant),
        out: &mut Encoder<'_>,
    ) -> Option<Outcome> {
        let ctx = &self.context(&env.ctx);
        let start = out.written_len();
        let codec_ns = store.engine().codec_ns();
        // What a transaction has pushed itself is promised to no other client. Another node's plain pop
        // may be the end of a move, whose element is already in its destination.
        let keeps_promises = store.consumers().waiters.has_woken()
            && !participant.journal().has_written()
            && (!participant.speaks_commands || self.command.block_ms().is_some());
        let run = |engine: &mut Engine| {
            out.bytes().truncate(start);
            let share = keeps_promises.then(|| share_of(engine, &self.caller, self.command, ctx));
            let value = self.run_within(share.flatten(), engine, ctx, out)?;
            Some(Outcome::of(out.written_from(start), value))
        };
        let lacks_memory = |outcome: &Option<Outcome>| {
            let error = outcome.as_ref().and_then(|it| it.error);
            error.is_some_and(|it| it.is_lack_of_memory_for(self.command))
        };
        let outcome = store.run_journaled(env, participant, self.writes(), run, lacks_memory);
        env.budget.record_codec_time(codec_ns, store.engine().codec_ns());
        outcome
    }

    #[inline(always)]
    fn context(&self, shared: &ExecContext) -> ExecContext {
        let now_ms = self.now_ms.unwrap_or(shared.now_ms);
        ExecContext { now_ms, no_touch: self.caller.no_touch, ..*shared }
    }

    /// Runs a command that may be a pop, in a store that has promised elements to blocked clients.
    #[cold]
    fn run_beside_promises(
        self,
        engine: &mut Engine,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        // The waiters of a key are served after an `EXEC`, which may pop what it has pushed itself.
        let is_pushed = |key| engine.effects().waiters.has_touched(self.caller.db, key);
        let share = share_of(engine, &self.caller, self.command, ctx)
            .filter(|_| !(self.is_admitted && keys_of(self.command).any(is_pushed)));
        self.run_within(share, engine, ctx, out).unwrap_or_else(|| write_unknown(out))
    }

    /// Runs a command that may take only `share` elements, if it is a pop.
    #[inline(always)]
    fn run_within(
        &self,
        share: Option<u64>,
        engine: &mut Engine,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> Option<Option<ZeroCopyValue>> {
        match share {
            None => run_any(engine, (self.command, self.key), self.caller.db, ctx, out),
            Some(0) => {
                commands::write_empty_pop(self.command, out);
                Some(None)
            }
            Some(count) => {
                let pop = &commands::limit_pop(*self.command, count);
                run_any(engine, (pop, self.key), self.caller.db, ctx, out)
            }
        }
    }

    #[inline(always)]
    fn run_known(
        &self,
        engine: &mut Engine,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        self.run_within(None, engine, ctx, out).unwrap_or_else(|| write_unknown(out))
    }

    /// As in Redis, a command without the flag `denyoom` is never refused for lack of memory, so
    /// that a full node can be drained. But `MOVE` must not fill a kept database. The `error` begins
    /// at `start`.
    #[cold]
    fn repeat_beyond_limit(
        self,
        (error, start): (ErrorKind, usize),
        engine: &mut Engine,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> Outcome {
        let db = commands::written_database(self.command, self.caller.db);
        let may_exceed = match error {
            _ if matches!(self.caller.proto, Proto::Memcached(_)) => false,
            _ if self.is_admitted => true,
            ErrorKind::KeptFull => !commands::may_grow_database(self.spec),
            _ if !self.spec.flags.contains(flags::DENYOOM) => true,
            ErrorKind::OutOfMemory => may_exceed_quota(engine) || is_full_of_replicas(engine, db),
            _ => false,
        };
        if !may_exceed {
            return Outcome { value: None, error: Some(error) };
        }
        out.bytes().truncate(start);
        let value = engine.without_memory_limit(|engine| self.run_known(engine, ctx, out));
        Outcome::of(out.written_from(start), value)
    }

    fn writes(&self) -> Writes {
        match self.command {
            _ if !self.spec.flags.contains(flags::WRITE) => Writes::Nothing,
            command if matches!(command.route(), Route::Key(_)) => Writes::OneKey,
            Command::MSetEx { pairs, condition: SetCondition::Nx, .. } => {
                let lens =
                    pairs.iter().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len));
                Writes::Once { bytes: lens.sum::<usize>() as u64 }
            }
            Command::ReadStreams(_) => Writes::Once { bytes: 0 },
            _ => Writes::Repeatably,
        }
    }
}

#[inline(never)]
fn run_any(
    engine: &mut Engine,
    (command, key): (&Command<'_>, Option<&Key<'_>>),
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<Option<ZeroCopyValue>> {
    commands::run(engine, command, key, db, ctx, out)
}

#[cold]
fn write_unknown(out: &mut Encoder<'_>) -> Option<ZeroCopyValue> {
    out.error(UNKNOWN);
    None
}

impl Shard {
    /// Runs a client's command, and replies.
    #[inline(never)]
    pub(super) fn step(
        &mut self,
        session: &mut Session,
        (spec, command): (&'static Spec, &Command<'_>),
        key: Option<&Key<'_>>,
        permit: Permit,
        wire: &mut impl Wire,
    ) {
        let caller = session.caller();
        let writes = spec.flags.contains(flags::WRITE);
        let step = Step::new(&caller, spec, command).with_key(key);
        let run = |shard: &mut Self, out: &mut Encoder<'_>| {
            let start = out.written_len();
            let outcome = shard.call(permit, &step, out);
            let Env { metrics, budget, .. } = &mut shard.env;
            record::reply(metrics, budget, spec, out.written_from(start), &outcome);
            outcome.value
        };
        if permit.dependency.log.is_some() || writes && self.store.promise().is_some() {
            let mut reply = self.new_reply();
            let tail = run(self, &mut reply.encoder(caller.proto));
            reply.extend(b"", tail);
            let deferral = self.end_direct(permit, &caller);
            return self.send_reply(session, reply, deferral, wire);
        }
        reply_with_tail(session, wire, |out| run(self, out));
        if writes {
            self.end_direct(permit, &caller);
        } else if let Some(at) = permit.only() {
            self.adopt_touched_keys(at.shard());
        }
    }

    /// Runs a step in the stores of its permit, without an undo log, and publishes its notifications.
    #[inline(always)]
    pub(crate) fn call(
        &mut self,
        permit: Permit,
        step: &Step<'_>,
        out: &mut Encoder<'_>,
    ) -> Outcome {
        let is_observed = self.store.is_observed(&step.caller);
        if is_observed {
            self.begin_observed(step, permit);
        }
        let outcome = match permit.only() {
            Some(at) => {
                let (env, store) = self.env_and_store(at);
                step.run(&env.ctx, &mut env.budget, store.engine_mut(), out)
            }
            None => {
                let start = out.written_len();
                let ctx = &step.context(&self.env.ctx);
                self.save_for_exports(step, permit, ctx);
                commands::on_keys(
                    &mut self.engines_of(&permit),
                    step.command,
                    step.caller.db,
                    ctx,
                    out,
                );
                Outcome::of(out.written_from(start), None)
            }
        };
        if is_observed {
            self.end_observed(step, permit);
        }
        outcome
    }

    /// The same, with the reply in a buffer of its own.
    #[inline(always)]
    pub(crate) fn call_into(&mut self, permit: Permit, step: &Step<'_>, reply: &mut Reply) {
        let outcome = self.call(permit, step, &mut reply.encoder(step.caller.proto));
        reply.extend(b"", outcome.value);
    }

    /// Whether a command is too long to run at once, with its keys as they are.
    #[inline(always)]
    pub(crate) fn is_long(&mut self, permit: Permit, command: &Command<'_>, db: u8) -> bool {
        commands::may_be_long(command) && permit.stores().any(|at| self.is_long_in(at, command, db))
    }

    /// Whether a command is long, judged by its keys in one store.
    #[inline]
    pub(crate) fn is_long_in(&mut self, at: StorePermit, command: &Command<'_>, db: u8) -> bool {
        let (env, store) = self.env_and_store(at);
        commands::is_long(store.engine(), command, db, env.ctx.now_ms)
    }

    /// Saves the before-images for a step on several stores.
    #[inline]
    fn save_for_exports(&mut self, step: &Step<'_>, permit: Permit, ctx: &ExecContext) {
        for at in permit.stores() {
            let (env, store) = self.env_and_store(at);
            let engine = store.engine_mut();
            if !engine.effects().exports.is_empty() {
                let is_here =
                    |key: &[u8]| env.routes.shard_of_key(step.caller.db, key) == at.shard();
                save_keys_if(engine, (step.spec, step.command), step.caller.db, ctx, &is_here);
            }
        }
    }

    #[inline(never)]
    fn begin_observed(&mut self, step: &Step<'_>, permit: Permit) {
        let caller = &step.caller;
        let has_one = permit.only().is_some();
        for at in permit.stores() {
            let (env, store) = self.env_and_store(at);
            store.publish_events(env);
            let is_here =
                |key: &&[u8]| has_one || env.routes.shard_of_key(step.caller.db, key) == at.shard();
            let keys = keys_of(step.command).filter(is_here);
            let client_shard = address_of_client(caller.client).unwrap_or(env.id);
            store.observe(env, client_shard, caller, step.spec, Some(step.command), keys);
        }
    }

    /// Publishes a step's notifications at once, so that they keep the order of a client's commands.
    #[inline(never)]
    fn end_observed(&mut self, step: &Step<'_>, permit: Permit) {
        let mut events = Vec::new();
        for at in permit.stores() {
            let consumers = self.store_of(at).consumers_mut();
            consumers.readers.set_writer(None);
            events.append(&mut consumers.events.pending);
        }
        if permit.only().is_none() {
            // The order in which one store would have produced them.
            events.sort_by_cached_key(|event| {
                keys_of(step.command).position(|key| *key == *event.key)
            });
        }
        self.store.publish_all(&mut self.env, events);
    }
}

/// Applies a part of a multi-key command, with its effects going to a transaction's journal.
pub(crate) fn apply(
    env: &mut Env,
    (store, participant): (&mut Store, &mut Participant),
    (op, operation): (&Op, &Operation<'_>),
    (ctx, minds_eviction): (&ExecContext, bool),
) -> Result<Result<Output, Failure>, Stop> {
    store.admit_operation(env, participant, op, operation, minds_eviction)?;
    if let Action::Peek(_) = operation.action
        && store.consumers().waiters.has_woken()
        && !participant.journal().has_written()
        && let source = [(&*operation.key, WaitCondition::Element(Kind::List.tag()))]
        && share_among(store.engine(), &op.request.caller, &source, ctx) == Some(0)
    {
        // A move looks at its element first.
        return Ok(Ok(Output::Element(None)));
    }
    let writes = if operation.writes() { Writes::OneKey } else { Writes::Nothing };
    let run = |engine: &mut Engine| operation.apply(engine, ctx, op.request.caller.proto);
    let events_len = participant.journal().events.len();
    let output = store.run_journaled(env, participant, writes, run, lacks_memory);
    if op.spec.is_none() && operation.slot.is_some() {
        // The key must move whatever its size, and its original is removed next.
        participant.overdraft_bytes = 0;
    }
    if op.spec.is_none() || operation.slot.is_some() {
        // `SWAPDB` and colocation move keys without keyspace notifications.
        participant.journal_mut().events.truncate(events_len);
    }
    Ok(output)
}
