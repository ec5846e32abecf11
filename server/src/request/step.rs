//! One command in the stores of its keys. Every route ends here, unless the command is long.
//!
//! A step tells the consumers of effects who runs what (`Store::observe`), runs the command, and
//! charges the turn for compression. It checks no permission, takes no lock and records nothing.

use velodrome_commands::{
    self as commands, ExecContext, Failure, Operation, Output, ZeroCopyValue,
};
use velodrome_engine::Key;
use velodrome_protocol::command::{Command, Route, SetCondition, Spec, flags};
use velodrome_protocol::resp::Encoder;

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
use crate::shard::store::Store;
use crate::shard::store::operations::{Stop, Writes, lacks_memory};
use crate::shard::store::replica_memory::is_full_of_replicas;
use crate::transaction::job::keys_of;
use crate::transaction::participant::Participant;

pub(crate) const UNKNOWN: &str = "ERR this command involves a node whose older release lacks it: \
                                  finish the rolling upgrade first";

/// A command that is about to run.
#[derive(Clone, Copy)]
pub(crate) struct Step<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) command: &'a Command<'a>,
    /// Its key, if its route is one key and that has been hashed.
    pub(crate) key: Option<&'a Key<'a>>,
    pub(crate) db: u8,
    pub(crate) ctx: &'a ExecContext,
    /// It is part of a transaction that has been admitted, so it may exceed the memory limit.
    pub(crate) is_admitted: bool,
}

impl Step<'_> {
    /// Runs the command in one store, without an undo log.
    #[inline(always)]
    pub(crate) fn run(
        &self,
        budget: &mut TurnBudget,
        engine: &mut Engine,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        save_written_keys(engine, (self.spec, self.command), self.db, self.ctx);
        let (start, codec_ns) = (out.written_len(), engine.codec_ns());
        let mut tail = match self.key {
            Some(key) => commands::on_key(engine, self.command, key, self.ctx, out),
            None => self.run_any(engine, out).unwrap_or_else(|| {
                out.error(UNKNOWN);
                None
            }),
        };
        if out.written_from(start).starts_with(b"-") {
            tail = self.repeat_beyond_limit(engine, start, out);
        }
        budget.record_codec_time(codec_ns, engine.codec_ns());
        tail
    }

    /// Runs the command in one store, with its effects going to a transaction's journal. `None` if
    /// it is not about data.
    pub(crate) fn run_journaled(
        &self,
        env: &mut Env,
        (store, participant): (&mut Store, &mut Participant),
        out: &mut Encoder<'_>,
    ) -> Option<Option<ZeroCopyValue>> {
        let (start, codec_ns) = (out.written_len(), store.engine().codec_ns());
        let run = |engine: &mut Engine| {
            out.bytes().truncate(start);
            let ran = self.run_any(engine, out);
            (ran, commands::lacked_memory(self.command, out.written_from(start)))
        };
        let (ran, _) = store.run_journaled(env, participant, self.writes(), run, |it| it.1);
        env.budget.record_codec_time(codec_ns, store.engine().codec_ns());
        ran
    }

    #[inline(never)]
    fn run_any(&self, engine: &mut Engine, out: &mut Encoder<'_>) -> Option<Option<ZeroCopyValue>> {
        commands::run(engine, self.command, self.key, self.db, self.ctx, out)
    }

    /// As in Redis, a command without the flag `denyoom` is never refused for lack of memory, so
    /// that a full node can be drained. But `MOVE` must not fill a kept database.
    #[cold]
    fn repeat_beyond_limit(
        self,
        engine: &mut Engine,
        start: usize,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        let error = &out.written_from(start)[1..];
        let may_exceed = match error.starts_with(commands::KEPT_FULL.as_bytes()) {
            _ if self.is_admitted => true,
            true => !commands::may_grow_database(self.spec),
            false => {
                let db = commands::written_database(self.command, self.db);
                !self.spec.flags.contains(flags::DENYOOM)
                    || error.starts_with(commands::OUT_OF_MEMORY.as_bytes())
                        && (may_exceed_quota(engine) || is_full_of_replicas(engine, db))
            }
        };
        if !(may_exceed && commands::is_out_of_memory(error)) {
            return None;
        }
        out.bytes().truncate(start);
        engine.without_memory_limit(|engine| self.run_any(engine, out)).flatten()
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
        let (caller, writes) = (session.caller(), spec.flags.contains(flags::WRITE));
        let ctx = &self.env.context_of(&caller);
        let step = Step { spec, command, key, db: caller.db, ctx, is_admitted: false };
        let run = |shard: &mut Self, out: &mut Encoder<'_>| {
            let (start, tail) = (out.written_len(), shard.run_step(&step, permit, &caller, out));
            let reply = (out.written_from(start), tail.as_ref());
            record::reply(&mut shard.env.metrics, &mut shard.env.budget, spec, reply);
            tail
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

    /// Runs a step of a client of this shard or of another node, without an undo log, and publishes its
    /// notifications.
    #[inline(always)]
    pub(crate) fn run_step(
        &mut self,
        step: &Step<'_>,
        permit: Permit,
        caller: &Caller,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        let is_observed = self.store.is_observed(caller);
        if is_observed {
            self.begin_observed(step, permit, caller);
        }
        let tail = match permit.only() {
            Some(at) => {
                let (env, store) = self.env_and_store(at);
                step.run(&mut env.budget, store.engine_mut(), out)
            }
            None => {
                self.save_for_exports(step, permit);
                let engines = &mut self.engines_of(&permit);
                commands::on_keys(engines, step.command, step.db, step.ctx, out);
                None
            }
        };
        if is_observed {
            self.end_observed(step, permit);
        }
        tail
    }

    /// Whether a command is too long to run at once, with its keys as they are.
    #[inline(always)]
    pub(crate) fn is_long(&mut self, permit: Permit, command: &Command<'_>, db: u8) -> bool {
        commands::may_be_long(command) && permit.stores().any(|at| self.is_long_in(at, command, db))
    }

    /// The same for its keys in one store.
    #[inline]
    pub(crate) fn is_long_in(&mut self, at: StorePermit, command: &Command<'_>, db: u8) -> bool {
        let (env, store) = self.env_and_store(at);
        commands::is_long(store.engine(), command, db, env.ctx.now_ms)
    }

    /// Saves the before-images for a step on several stores.
    #[inline]
    fn save_for_exports(&mut self, step: &Step<'_>, permit: Permit) {
        for at in permit.stores() {
            let (env, store) = self.env_and_store(at);
            let engine = store.engine_mut();
            if !engine.effects().exports.is_empty() {
                let is_here = |key: &[u8]| env.routes.shard_of_key(step.db, key) == at.shard();
                save_keys_if(engine, (step.spec, step.command), step.db, step.ctx, &is_here);
            }
        }
    }

    #[inline(never)]
    fn begin_observed(&mut self, step: &Step<'_>, permit: Permit, caller: &Caller) {
        let has_one = permit.only().is_some();
        for at in permit.stores() {
            let (env, store) = self.env_and_store(at);
            store.publish_events(env);
            let is_here =
                |key: &&[u8]| has_one || env.routes.shard_of_key(step.db, key) == at.shard();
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
