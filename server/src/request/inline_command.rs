//! A short command on several keys, in stores that this shard has acquired.
//!
//! It runs to its end within one step, so it needs no locks and no messages.

use velodrome_data as data;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder};
use velodrome_ring::slot;
use velodrome_sync::ShardSet;

use crate::limits::{KEYS_PER_OP_MAX, VALUE_BYTES_PER_OP_MAX};
use crate::mail::batch::Caller;
use crate::session::Session;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::transaction::job::mode_of;

impl Shard {
    /// Runs a client's command on keys of other shards in their stores. `only` is the shard that
    /// has them all, if there is one. After an error, nothing has happened.
    pub(super) fn run_inline(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        (command, args): (&Command<'_>, Args<'_>),
        (keys, only): (Keys<'_>, Option<u16>),
        wire: &mut impl Wire,
    ) -> Result<(), Obstacle> {
        let (is_bulk, writes) = (data::is_bulk(command), spec.flags.contains(flags::WRITE));
        let is_heavy = writes && args.iter().map(<[u8]>::len).sum::<usize>() >= HEAVY_VALUE_BYTES;
        // Only the first write of these can fail, so they never have anything to undo.
        let needs_no_undo = matches!(
            command,
            Command::BitOp { .. }
                | Command::PfCountOrMerge { .. }
                | Command::ListMove { .. }
                | Command::MultiPop { .. }
        );
        if !(is_bulk || needs_no_undo || only.is_some())
            || is_heavy
            || writes && self.store.awaits_log()
            || self.is_observed(session)
            || !self.is_in_order(session)
        {
            return Err(Obstacle::Other);
        }
        let (mut slots, mut shards) = ([0; KEYS_PER_OP_MAX], ShardSet::default());
        for (entry, (key, _)) in slots.iter_mut().zip(keys.iter()) {
            *entry = slot(key);
            shards.insert(self.acquire_store_of(*entry, mode_of(spec))?);
        }
        if writes && { shards }
            .any(|shard| self.acquired_store(shard).is_tight(HEAVY_VALUE_BYTES as u64))
            || self.reads_much(command, session.db)
            || only.is_some_and(|shard| self.is_long_in(shard, command, session.db))
        {
            return Err(Obstacle::Other);
        }
        if let Some(shard) = only.filter(|_| !is_bulk) {
            self.shed_loans(shard, wire);
        }
        let caller = session.caller();
        reply(session, wire, |out| self.run_on_held_keys(spec, command, only, &caller, out));
        // By now the stamps have been prefetched.
        slots[..keys.len()].iter().for_each(|slot| self.stamp(*slot, mode_of(spec)));
        if writes {
            self.finish_writes(shards);
        }
        Ok(())
    }

    /// Runs a blocking command like its non-blocking form, if one of its keys has something to
    /// consume. A transaction would copy the pages that it changes, for its undo log.
    pub(super) fn pop_inline(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        (command, args): (&Command<'_>, Args<'_>),
        wire: &mut impl Wire,
    ) -> Result<(), Obstacle> {
        let keys = data::blocking_keys(command).filter(|keys| keys.len() <= KEYS_PER_OP_MAX);
        let keys = keys.ok_or(Obstacle::Other)?;
        if self.store.replication.is_enabled() || self.worker.restricted {
            return Err(Obstacle::Other);
        }
        // Each loan may advance the clock, so all come before the keys are read.
        for (key, _) in keys.iter() {
            self.acquire_store_of(slot(key), mode_of(spec))?;
        }
        let ctx = self.env.context_of(&session.caller());
        let is_ready = data::wait_conditions(command).into_iter().any(|(key, condition)| {
            let engine = &self.acquired_store(self.env.routes.core(slot(key))).engine;
            let key = engine.hasher().key(session.db, slot(key), key);
            condition.is_consuming() && condition.available(engine, &key, &ctx) > 0
        });
        if !is_ready {
            return Err(Obstacle::Other);
        }
        self.run_inline(session, spec, (command, args), (keys, self.only_shard_of(keys)), wire)
    }

    /// Whether a command reads values that are better read in pieces, or sent in place.
    fn reads_much(&mut self, command: &Command<'_>, db: u8) -> bool {
        let (Command::MGet { keys } | Command::BitOp { keys, .. }) = command else { return false };
        let (now_ms, stores) = (self.env.ctx.now_ms, &mut self.acquired_stores());
        data::has_long_values(stores)
            && data::value_lengths(stores, keys, db, now_ms).1 > VALUE_BYTES_PER_OP_MAX
    }

    /// Runs a command on several keys. `only` is the shard that has them all, if there is one.
    pub(super) fn run_on_held_keys(
        &mut self,
        spec: &'static Spec,
        command: &Command<'_>,
        only: Option<u16>,
        caller: &Caller,
        out: &mut Encoder<'_>,
    ) {
        if let Some(shard) = only {
            return self.with_store(shard, |it| it.run_on_own_keys(spec, command, caller, out));
        }
        let (ctx, start) = (self.env.context_of(caller), out.written_len());
        data::on_keys(&mut self.acquired_stores(), command, caller.db, &ctx, out);
        self.env.metrics.calls.record_reply(spec, out.written_from(start));
        self.env.metrics.reply_bytes = out.written_len() - start;
        self.env.budget.add_output(out.written_len() - start);
    }

    /// Runs a command on several keys of the current store.
    pub(super) fn run_on_own_keys(
        &mut self,
        spec: &'static Spec,
        command: &Command<'_>,
        caller: &Caller,
        out: &mut Encoder<'_>,
    ) {
        let (ctx, db) = (self.env.context_of(caller), caller.db);
        self.executor(spec, command, db, &ctx).run(out, |engine, out| {
            data::on_keys(engine, command, db, &ctx, out);
            None
        });
    }
}
