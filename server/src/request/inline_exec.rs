//! EXEC of a short transaction in stores that this shard has acquired.
//!
//! It runs to its end within one step, so it needs no locks, no plan and no messages. This is what redis-py's
//! `pipeline()` sends. It has no undo log, so it must be certain that its writes fit into memory.

use velodrome_data::{self as data, ZeroCopyValue};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Route, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder};
use velodrome_ring::slot;
use velodrome_sync::ShardSet;
use velodrome_transactions::{COMMANDS_PER_ROUND_MAX, Mode};

use crate::limits::OVERDRAFT_BYTES_MIN;
use crate::mail::batch::Caller;
use crate::session::output::{reply, reply_with_tail};
use crate::session::wire::Wire;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::worker::lost_replies::close_for_lost_result;
use crate::transaction::job::keys_of;
use crate::transaction::reply_size::ReplySize;

impl Shard {
    /// Acquires the stores of a transaction that can run at once, and whose reply need not wait
    /// for replicas or the disk. Returns the shards of its commands' keys.
    pub(super) fn hold_for_exec(
        &mut self,
        session: &Session,
        queued: &MultiQueue,
    ) -> Result<ShardSet, Obstacle> {
        if !self.may_exec_inline(session, queued) {
            return Err(Obstacle::Other);
        }
        let (writes, mut shards) = (queued.flags.contains(flags::WRITE), ShardSet::default());
        for slot in queued.slots() {
            shards.insert(self.acquire_store_of(slot, Mode::of(writes))?);
        }
        for (_, slot) in &session.watching {
            self.acquire_store_of(*slot, Mode::Shared)?;
        }
        let growth_bytes = match queued.may_amplify {
            true => self.growth_bytes_max(queued, session.db).ok_or(Obstacle::Other)?,
            false => 0,
        };
        let is_tight =
            writes && { shards }.any(|shard| self.acquired_store(shard).is_tight(growth_bytes));
        let is_long = queued.may_be_long && self.has_long_command(queued, session.db);
        if is_tight || is_long { Err(Obstacle::Other) } else { Ok(shards) }
    }

    /// The most memory that the queued commands take beyond their arguments. `None` if it may be
    /// more than a transaction's overdraft.
    #[inline(never)]
    fn growth_bytes_max(&mut self, queued: &MultiQueue, db: u8) -> Option<u64> {
        let (now_ms, mut sum) = (self.env.ctx.now_ms, 0_u64);
        for (spec, range) in &queued.commands {
            let args = queued.args.get(*range);
            let command = spec.decode(args).expect("it was decoded when it was queued");
            if data::may_amplify(&command) {
                let shard = self.env.routes.core(slot(keys_of(&command).next()?));
                let engine = &self.acquired_store(shard).engine;
                sum = sum.checked_add(data::growth_bytes_max(engine, &command, db, now_ms)?)?;
            }
        }
        (sum <= OVERDRAFT_BYTES_MIN).then_some(sum)
    }

    /// Whether a queued command is long with the keys as they are before the transaction.
    #[inline(never)]
    fn has_long_command(&mut self, queued: &MultiQueue, db: u8) -> bool {
        queued.commands.iter().any(|(spec, range)| {
            let args = queued.args.get(*range);
            let command = spec.decode(args).expect("it was decoded when it was queued");
            let first = keys_of(&command).next().filter(|_| data::may_be_long(&command));
            first.is_some_and(|key| self.is_long_in(self.env.routes.core(slot(key)), &command, db))
        })
    }

    fn may_exec_inline(&self, session: &Session, queued: &MultiQueue) -> bool {
        !(self.store.replication.is_enabled() || self.store.awaits_log())
            && session.watching.iter().all(|(shard, slot)| self.env.routes.core(*slot) == *shard)
            && self.is_in_order(session)
            && self.is_self_contained(session, queued)
    }

    /// Whether a transaction is short, needs only its own slots, has nothing to undo, and is not
    /// observed.
    #[inline]
    pub(super) fn is_self_contained(&self, session: &Session, queued: &MultiQueue) -> bool {
        let is_plain = !(queued.has_error || queued.needs_coordinator);
        let is_short = queued.commands.len() <= COMMANDS_PER_ROUND_MAX
            && queued.args.len_bytes() < HEAVY_VALUE_BYTES;
        is_plain
            && is_short
            && !self.worker.restricted
            && session.tracking.is_none()
            && !(queued.has_multi_key && queued.requests().any(|args| self.needs_rounds(args)))
            && !(self.worker.has_awaited_slots && queued.slots().any(|slot| self.is_awaited_slot(slot)))
            // The user's rights may have changed since the commands were queued.
            && (session.is_unrestricted || queued.requests().all(|it| session.may_run(Spec::lookup_valid(it), it)))
    }

    /// Whether a queued command moves data between shards, which only a coordinator can undo.
    fn needs_rounds(&self, args: Args<'_>) -> bool {
        let command = Command::decode(args).expect("it was decoded when it was queued");
        matches!(command.route(), Route::Keys(keys) if self.only_shard_of(keys).is_none())
            && !data::is_bulk(&command)
    }

    /// Runs the client's transaction in the stores of `shards`, unless a watched key has changed.
    pub(super) fn exec_inline(
        &mut self,
        session: &mut Session,
        shards: ShardSet,
        wire: &mut impl Wire,
    ) {
        let Some(mut queued) = session.queued.take() else { return };
        let writes = queued.flags.contains(flags::WRITE);
        session.watching.iter().for_each(|(_, slot)| self.stamp(*slot, Mode::Shared));
        queued.slots().for_each(|slot| self.stamp(slot, Mode::of(writes)));
        if self.end_held_watch(session) {
            reply(session, wire, |out| out.array(queued.commands.len()));
            let mut size = ReplySize::default();
            for (spec, range) in &queued.commands {
                self.run_queued(session, spec, queued.args.get(*range), &mut size, wire);
            }
            if writes {
                self.finish_writes(shards);
                if size.is_incomplete() {
                    close_for_lost_result(session, wire);
                }
            }
        } else {
            reply(session, wire, |out| out.null_array());
        }
        queued.clear();
        self.worker.sessions.spare_queue = Some(queued);
    }

    /// Ends the client's WATCH in the stores of its keys. Returns whether none of them has changed.
    fn end_held_watch(&mut self, session: &mut Session) -> bool {
        let (now_ms, mut is_clean) = (self.env.ctx.now_ms, true);
        for (shard, _) in session.watching.drain(..) {
            let watch = &mut self.acquired_store(shard).engine.effects_mut().watch;
            is_clean &= watch.clean(session.id, now_ms);
            watch.forget(session.id);
        }
        is_clean
    }

    /// Runs a command in the stores of its keys.
    fn run_in_held_stores(
        &mut self,
        spec: &'static Spec,
        command: &Command<'_>,
        caller: &Caller,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        let bytes = match command.route() {
            Route::Key(bytes) => bytes,
            Route::Keys(keys) => {
                let Some(shard) = self.only_shard_of(keys) else {
                    self.run_on_held_keys(spec, command, None, caller, out);
                    return None;
                };
                let (ctx, db) = (self.env.context_of(caller), caller.db);
                return self.with_store(shard, |it| {
                    it.executor(spec, command, db, &ctx).admitted().run(out, |engine, out| {
                        data::on_keys(engine, command, db, &ctx, out);
                        None
                    })
                });
            }
            route => unreachable!("a coordinator runs commands with {route:?}"),
        };
        let key = self.store.engine.hasher().key(caller.db, slot(bytes), bytes);
        let ctx = self.env.context_of(caller);
        self.with_store(self.env.routes.core(key.slot), |shard| {
            shard
                .executor(spec, command, key.db, &ctx)
                .admitted()
                .run(out, |engine, out| data::on_key(engine, command, &key, &ctx, out))
        })
    }

    /// Runs one command, and appends its reply.
    fn run_queued(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        size: &mut ReplySize,
        wire: &mut impl Wire,
    ) {
        let command = &spec.decode(args).expect("it was decoded when it was queued");
        self.env.metrics.calls.count(spec);
        let weight = self.env.metrics.command_times.weight_of(spec, args, 0);
        let timed = self.begin_timing(weight, wire);
        let caller = session.caller();
        let mut has_run = false;
        reply_with_tail(session, wire, |out| {
            has_run = true;
            let start = out.written_len();
            let tail = self.run_in_held_stores(spec, command, &caller, out);
            let limit = self.env.ctx.result_limit;
            let Err(over) = size.add_reply(out.written_from(start), tail.as_ref(), limit) else {
                return tail;
            };
            out.bytes().truncate(start);
            over.write(out);
            None
        });
        // Also without a connection the command runs, so that the transaction stays whole.
        if !has_run {
            let mut discarded = Vec::new();
            self.run_in_held_stores(
                spec,
                command,
                &caller,
                &mut Encoder::new(&mut discarded, caller.proto),
            );
        }
        if self.is_measured(timed) {
            let client = (&*session.profile.peer, &*session.profile.name);
            self.end_timing(timed, (spec, args), client, wire);
        }
    }
}
