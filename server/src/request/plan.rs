//! Where a client's request runs.
//!
//! A short command runs as one step if this shard can acquire the stores of its keys: its own, and
//! those that it can borrow (`shard/loans.rs`). A store that is busy is worth a short wait. Otherwise
//! the command is forwarded if one shard has all its keys, and is a transaction if not.

use velodrome_atomics::ShardSet;
use velodrome_commands as commands;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys, Route, Spec, flags};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_transactions::{Call, Mode};

use crate::limits::{KEYS_PER_OP_MAX, VALUE_BYTES_PER_OP_MAX};
use crate::mail::batch::Caller;
use crate::planted::Bug;
use crate::request::step::Stores;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::parsed::LocatedKey;
use crate::shard::store::maintenance::value_len_of;
use crate::transaction::job::{
    cluster_wide_count, keys_of, locks_of, mode_of, slots_of, uses_other_slots,
};

/// How a request runs.
pub(super) enum Plan {
    /// At once and without locks. The stores are acquired, and the slots stamped with its position.
    Step(Stores),
    /// On the shard of its keys, which may be this one, in the order of the batches.
    Forward {
        shard: u16,
        slot: u16,
    },
    Transaction,
    /// It is a pop whose keys are missing from the acquired stores, so its client is parked at once.
    Block,
    /// It is `MULTI`, `EXEC`, `DISCARD`, `WATCH` or `UNWATCH`.
    Multi,
    /// It is about the connection or the node.
    Connection,
    /// Not now. Its session says what it waits for.
    Wait,
}

impl Shard {
    /// Plans any command. `key` is given if it is no script and its route is one key.
    #[inline(always)]
    pub(super) fn plan(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        key: Option<&LocatedKey<'_>>,
    ) -> Plan {
        let Call { spec, ref command, args, .. } = *call;
        let slots = self.env.routes.slots(session.db());
        if call.is_script() || self.may_unblock(session.proto(), call, slots) {
            return Plan::Transaction;
        }
        if command.block_ms().is_some() {
            return self.plan_pop(session, call);
        }
        match command.route() {
            Route::Key(_) if uses_other_slots(command, slots) => Plan::Transaction,
            Route::Key(_) => self.plan_key(session, spec, args, key.expect("it was located")),
            Route::Keys(keys) => self.plan_keys(session, call, keys),
            Route::Slot(slot) => Plan::Forward { shard: self.env.routes.shard_of(slot), slot },
            // Without locks, it could overtake an earlier request that waits for its own. The same
            // goes for settings on other nodes.
            Route::AllShards
                if !session.replies().is_empty()
                    && (locks_of(spec, command, slots).is_empty()
                        || cluster_wide_count(command, &session.caller(), &self.env.routes)
                            > 0) =>
            {
                session.wait_for_replies();
                Plan::Wait
            }
            Route::AllShards => {
                session.end_wait_for_replies();
                Plan::Transaction
            }
            Route::Connection => Plan::Connection,
            Route::Transaction => Plan::Multi,
        }
    }

    /// Plans a command on one key.
    #[inline(always)]
    pub(super) fn plan_key(
        &mut self,
        session: &mut Session,
        spec: &Spec,
        args: Args<'_>,
        key: &LocatedKey<'_>,
    ) -> Plan {
        let (shard, slot) = (key.core, key.slot);
        let is_own = shard == self.env.id;
        if !(is_own || self.loans.may_borrow()) || !self.is_in_order(session) {
            return Plan::Forward { shard, slot };
        }
        if !is_own && let Err(obstacle) = self.borrow_for_key(shard, args) {
            let waits = self.postpone(session, obstacle);
            return if waits { Plan::Wait } else { Plan::Forward { shard, slot } };
        }
        let (position, mode) = (self.env.mail.order.current(), mode_of(spec));
        let store = self.acquired_store(shard);
        if !store.is_unlocked(slot, mode) {
            return Plan::Forward { shard, slot };
        }
        store.participants().locks.record(slot, mode, position);
        Plan::Step(Stores::of(shard))
    }

    #[inline(always)]
    fn borrow_for_key(&mut self, shard: u16, args: Args<'_>) -> Result<(), Obstacle> {
        // The owner frees memory for a large value, and takes it over without a copy.
        if args.len() > 2
            && value_len_of(args) >= HEAVY_VALUE_BYTES
            && value_len_of(args) > self.store.engine().inline_len_max()
        {
            return Err(Obstacle::Other);
        }
        self.acquire_store(shard)?;
        self.loans.contention.count_foreign_keys(1);
        Ok(())
    }

    /// Plans a command on several keys.
    fn plan_keys(&mut self, session: &mut Session, call: &Call<'_>, keys: Keys<'_>) -> Plan {
        let Call { spec, ref command, .. } = *call;
        let slots = self.env.routes.slots(session.db());
        if exceeds_step(command, keys, slots) {
            return Plan::Transaction;
        }
        let spans_groups =
            spec.flags.contains(flags::WRITE) && self.spans_groups(slots_of(command, slots));
        if spans_groups && self.store.replication().spans_logs(slots_of(command, slots)) {
            return Plan::Transaction;
        }
        let only = self.only_shard_of(session.db(), keys);
        if only.is_some_and(|shard| self.decompresses_much(session.db(), command, shard)) {
            return Plan::Transaction;
        }
        let acquired = match self.is_in_order(session) {
            true => self.acquire_for_step(&session.caller(), call, keys, only),
            false => Err(Obstacle::Other),
        };
        match (acquired, only) {
            (Ok(stores), _) => Plan::Step(stores),
            (Err(obstacle), _) if self.postpone(session, obstacle) => Plan::Wait,
            _ if spans_groups => Plan::Transaction,
            (_, Some(shard)) if !(shard == self.env.id && self.is_long(command, session.db())) => {
                Plan::Forward { shard, slot: slots.of(keys.key(0)) }
            }
            _ => Plan::Transaction,
        }
    }

    /// Acquires the stores for another node's command, if it would be a step for a client of this shard.
    pub(super) fn acquire_for_barrier(
        &mut self,
        caller: &Caller,
        call: &Call<'_>,
        keys: Keys<'_>,
    ) -> Result<Stores, Obstacle> {
        let slots = self.env.routes.slots(caller.db);
        if exceeds_step(&call.command, keys, slots)
            || self.may_unblock(caller.proto, call, slots)
            || call.spec.flags.contains(flags::WRITE)
                && self.store.replication().spans_logs(slots_of(&call.command, slots))
        {
            return Err(Obstacle::Other);
        }
        self.acquire_for_step(caller, call, keys, self.only_shard_of(caller.db, keys))
    }

    /// Acquires the stores of a command that is short and has nothing to undo. `only` is the shard
    /// that has all its keys, if there is one.
    fn acquire_for_step(
        &mut self,
        caller: &Caller,
        call: &Call<'_>,
        keys: Keys<'_>,
        only: Option<u16>,
    ) -> Result<Stores, Obstacle> {
        let Call { spec, ref command, args, .. } = *call;
        let (is_own, writes) = (only == Some(self.env.id), spec.flags.contains(flags::WRITE));
        let written_bytes = if writes { args.lens().sum() } else { 0 };
        if !(is_own || self.loans.may_borrow() && written_bytes < HEAVY_VALUE_BYTES)
            || only.is_none() && !commands::is_bulk(command) && !fails_only_at_first_write(command)
        {
            return Err(Obstacle::Other);
        }
        let (mode, slots) = (mode_of(spec), self.env.routes.slots(caller.db));
        let mut stores = match only {
            Some(shard)
                if self.acquire_store(shard).is_ok()
                    && self.stamp_if_idle(shard, keys, slots, mode) =>
            {
                Stores::of(shard)
            }
            _ => Stores::new(only, self.acquire_slots(keys, slots, mode)?),
        };
        let (all, db) = (stores.all, Some(caller.db));
        if writes && { all }.any(|it| self.acquired_store(it).is_tight(db, written_bytes as u64))
            || !is_own && self.reads_much(command, caller.db)
            || (only.is_some() || matches!(command, Command::PackedKeys { .. })) && { all }
                .any(|shard| self.is_long_in(shard, command, caller.db))
        {
            return Err(Obstacle::Other);
        }
        if self.store.is_replicated() {
            for (key, _) in keys.iter() {
                self.depend_on(&mut stores.dependency, caller, slots.of(key), mode)?;
            }
        }
        Ok(stores)
    }

    /// Acquires the stores of keys whose slots are unlocked, and stamps those.
    fn acquire_slots(
        &mut self,
        keys: Keys<'_>,
        slots: Slots,
        mode: Mode,
    ) -> Result<ShardSet, Obstacle> {
        let (mut all, mut shards) = ([0; KEYS_PER_OP_MAX], ShardSet::default());
        for (entry, (key, _)) in all.iter_mut().zip(keys.iter()) {
            *entry = slots.of(key);
            shards.insert(self.acquire_store_of(*entry, mode)?);
        }
        let used = all[..keys.len()].iter().map(|slot| (*slot, false));
        self.store.replication().prefetch(&self.env, used, |_| None);
        // Each loan may have advanced the position.
        all[..keys.len()].iter().for_each(|slot| self.stamp(*slot, mode));
        Ok(shards)
    }

    /// Stamps the slots of keys in one store, unless that has locks.
    fn stamp_if_idle(&mut self, shard: u16, keys: Keys<'_>, slots: Slots, mode: Mode) -> bool {
        let position = self.env.mail.order.current();
        let locks = &mut self.acquired_store(shard).participants().locks;
        if locks.is_idle() {
            keys.iter().for_each(|(key, _)| locks.record(slots.of(key), mode, position));
        }
        locks.is_idle()
    }

    /// Plans a blocking command. If one of its keys has something to consume, it runs like its
    /// non-blocking form, whereas a transaction would copy pages for its undo log.
    pub(super) fn plan_pop(&mut self, session: &Session, call: &Call<'_>) -> Plan {
        let slots = self.env.routes.slots(session.db());
        let keys = commands::blocking_keys(&call.command).filter(|keys| {
            self.is_in_order(session)
                && keys.len() <= KEYS_PER_OP_MAX
                && !self.store.replication().spans_logs(keys.iter().map(|it| slots.of(it.0)))
        });
        let caller = &session.caller();
        // Each loan may advance the clock, so all come before the keys are read.
        let acquire =
            |keys| self.acquire_for_step(caller, call, keys, self.only_shard_of(caller.db, keys));
        let Some(Ok(stores)) = keys.map(acquire) else { return Plan::Transaction };
        let ctx = self.env.context_of(caller);
        // Only the command knows what to make of an empty stream, or of a key of another type.
        let mut blocks =
            !(stores.dependency.is_doubtful() || matches!(call.command, Command::ReadStreams(_)));
        for (key, condition) in commands::wait_conditions(&call.command) {
            let engine = self.acquired_store(self.env.routes.shard_of(slots.of(key))).engine();
            let key = engine.hasher().key(session.db(), slots.of(key), key);
            if condition.is_consuming() && condition.available(engine, &key, &ctx) > 0 {
                return Plan::Step(stores);
            }
            blocks &= engine.peek(&key, ctx.now_ms).is_none();
        }
        if blocks && self.env.allowed_routes.direct { Plan::Block } else { Plan::Transaction }
    }

    /// Gives back the stores that a step does not need, if it may take long.
    #[inline]
    pub(super) fn shed_loans_for(
        &mut self,
        call: &Call<'_>,
        only: Option<u16>,
        wire: &mut impl Wire,
    ) {
        if let Some(shard) = only.filter(|_| self.loans.has_any())
            && !commands::is_bulk(&call.command)
            && !self.env.metrics.command_times.is_fast(call.spec, call.args)
        {
            self.shed_loans(shard, wire);
        }
    }

    /// Whether a client's next command may take the current position: everything below the horizon
    /// has been delivered, and so have the client's earlier requests.
    #[inline]
    pub(crate) fn is_in_order(&self, session: &Session) -> bool {
        !self.env.has_undelivered()
            && (session.replies().is_empty()
                || Bug::Overtaking.is_planted()
                || self.env.mail.order.is_ordered(session.pipeline().last_send)
                    && !self.worker.forwarding().has_queue(self.env.id, session.conn()))
    }

    /// Whether a client is blocked on this slot of this node, with a command that uses further
    /// ones.
    #[inline]
    pub(crate) fn is_awaited_slot(&self, slot: u16) -> bool {
        self.has_awaited_slots
            && self.env.node_state.awaited_slots.contains(slot)
            && self.env.routes.is_local(self.env.routes.shard_of(slot))
    }

    /// Whether a command may unblock a client whose own command uses further slots.
    fn may_unblock(&self, proto: Proto, call: &Call<'_>, slots: Slots) -> bool {
        self.has_awaited_slots
            && call.spec.flags.contains(flags::WRITE)
            && !matches!(proto, Proto::Memcached(_))
            && keys_of(&call.command).any(|key| self.is_awaited_slot(slots.of(key)))
    }

    /// Whether a command reads values that are better read in pieces, or sent in place.
    fn reads_much(&mut self, command: &Command<'_>, db: u8) -> bool {
        let (Command::MGet { keys } | Command::BitOp { keys, .. }) = command else { return false };
        let (now_ms, stores) = (self.env.ctx.now_ms, &mut self.acquired_stores());
        commands::has_long_values(stores)
            && commands::value_lengths(stores, keys, db, now_ms).1 > VALUE_BYTES_PER_OP_MAX
    }

    /// Whether an MGET on one shard would decompress so much that it must be spread over turns. One
    /// that is refused because of its length is not spread.
    fn decompresses_much(&mut self, db: u8, command: &Command<'_>, shard: u16) -> bool {
        let (items, raw_bytes) = self.store.engine().compressed();
        let (Command::MGet { keys }, 1..) = (command, items) else { return false };
        let (decompressed, all) = if shard == self.env.id {
            commands::value_lengths(self.store.engine_mut(), keys, db, self.env.ctx.now_ms)
        } else {
            // Assumes that the values on other shards are like this shard's.
            let len = keys.len() * (raw_bytes / items) as usize;
            (len, len)
        };
        decompressed > VALUE_BYTES_PER_OP_MAX
            && self.env.ctx.result_limit.budget().check(all).is_ok()
    }
}

/// Whether a command has too many keys for one step, or uses further ones.
#[inline]
pub(super) fn exceeds_step(command: &Command<'_>, keys: Keys<'_>, slots: Slots) -> bool {
    keys.len() > KEYS_PER_OP_MAX || uses_other_slots(command, slots)
}

/// Whether a command never has anything to undo, although it may write to several stores.
fn fails_only_at_first_write(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::BitOp { .. }
            | Command::PfCountOrMerge { .. }
            | Command::ListMove { .. }
            | Command::MultiPop { .. }
    )
}
