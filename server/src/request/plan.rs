//! Where a client's request runs.
//!
//! A short command runs as one step if the gate permits that (`shard/gate.rs`). It never waits for a
//! store. Otherwise the command is forwarded if one shard has all its keys, and is a transaction if not.

use std::iter;

use smallvec::SmallVec;
use velodrome_commands::{self as commands, Engines};
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys, Route, Spec, flags};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_transactions::Call;

use crate::limits::{KEYS_PER_OP_MAX, VALUE_BYTES_PER_OP_MAX};
use crate::mail::batch::Caller;
use crate::planted::Bug;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::{Access, Needs, Permit, Reach, Size};
use crate::shard::loans::Obstacle;
use crate::shard::parsed::LocatedKey;
use crate::shard::store::maintenance::value_len_of;
use crate::transaction::clients::covers_nodes;
use crate::transaction::job::{
    cluster_wide_count, keys_of, locks_of, mode_of, slots_of, uses_other_slots,
};

/// How a request runs.
pub(super) enum Plan {
    /// At once and without locks.
    Step(Permit),
    /// On the shard of its keys, which may be this one, in the order of the batches.
    Forward {
        shard: ShardId,
        slot: Slot,
    },
    /// In one part for each shard of its keys if it can be split, else as a transaction.
    Scatter,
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
            session.profile_mut().has_blocked |= command.block_ms().is_some();
            return Plan::Transaction;
        }
        if command.block_ms().is_some() {
            session.profile_mut().has_blocked = true;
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
            Route::Connection if !covers_nodes(command, &session.caller(), &self.env.routes) => {
                Plan::Connection
            }
            Route::Connection if !session.replies().is_empty() => {
                session.wait_for_replies();
                Plan::Wait
            }
            Route::AllShards | Route::Connection => {
                session.end_wait_for_replies();
                Plan::Transaction
            }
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
        // The owner frees memory for a large value, and takes it over without a copy.
        let is_heavy = !is_own
            && args.len() > 2
            && value_len_of(args) >= HEAVY_VALUE_BYTES
            && value_len_of(args) > self.store.engine().inline_len_max();
        if is_heavy || !self.is_in_order(session) {
            return Plan::Forward { shard, slot };
        }
        match self
            .enter(&session.caller(), Needs::of(iter::once(Access::Slot(slot, mode_of(spec)))))
        {
            Ok(permit) => {
                if !is_own {
                    self.loans.contention.count_foreign_keys(1);
                }
                Plan::Step(permit)
            }
            Err(Obstacle::Busy(_)) => {
                self.loans.contention.count_foreign_keys(1);
                Plan::Forward { shard, slot }
            }
            Err(_) => Plan::Forward { shard, slot },
        }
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
        let only = self.only_shard_of(session.db(), keys);
        if only.is_some_and(|shard| self.decompresses_much(session.db(), command, shard)) {
            return Plan::Transaction;
        }
        let may_enter = self.is_in_order(session) && (only.is_some() || self.loans.may_borrow());
        let entered = match may_enter {
            true => self.enter_step(&session.caller(), call, keys, Reach::Any),
            false => Err(Obstacle::Other),
        };
        match (entered, only) {
            (Ok(permit), _) => Plan::Step(permit),
            _ if spans_groups => Plan::Transaction,
            (_, Some(shard))
                if !(shard == self.env.id
                    && self.is_long_in(self.own_store(), command, session.db())) =>
            {
                Plan::Forward { shard, slot: slots.of(keys.key(0)) }
            }
            (_, Some(_)) => Plan::Transaction,
            (_, None) => Plan::Scatter,
        }
    }

    /// Passes the gate with a command on several keys, if it is short and has nothing to undo.
    pub(super) fn enter_step(
        &mut self,
        caller: &Caller,
        Call { spec, command, args, .. }: &Call<'_>,
        keys: Keys<'_>,
        reach: Reach,
    ) -> Result<Permit, Obstacle> {
        let (mode, slots, db) = (mode_of(spec), self.env.routes.slots(caller.db), caller.db);
        let written_bytes = spec.flags.contains(flags::WRITE).then(|| args.lens().sum::<usize>());
        let may_span_stores = commands::is_bulk(command) || fails_only_at_first_write(command);
        if keys.len() > KEYS_PER_OP_MAX
            || !may_span_stores && self.only_shard_of(db, keys).is_none()
        {
            return Err(Obstacle::Other);
        }
        // Filled in place, because `collect` would copy all of it.
        let mut all = SmallVec::<Slot, KEYS_PER_OP_MAX>::new();
        for (key, _) in keys.iter() {
            all.push(slots.of(key));
        }
        self.store.replication().prefetch(&self.env, all.iter().map(|it| (*it, false)), |_| None);
        let size = |shard: &mut Self, permit: Permit| {
            let is_long = shard.is_long(permit, command, db)
                || permit.only() != Some(shard.own_store())
                    && shard.reads_much(permit, command, db);
            match written_bytes {
                _ if is_long => Size::Long,
                Some(bytes) => Size::Grows(bytes as u64),
                None => Size::Atomic,
            }
        };
        let reach = if written_bytes < Some(HEAVY_VALUE_BYTES) { reach } else { Reach::Own };
        let needs = Needs::of(all.iter().map(|slot| Access::Slot(*slot, mode)));
        self.enter(caller, needs.within(reach).sized(size))
    }

    /// Plans a blocking command. If one of its keys has something to consume, it runs like its
    /// non-blocking form, whereas a transaction would copy pages for its undo log.
    pub(super) fn plan_pop(&mut self, session: &Session, call: &Call<'_>) -> Plan {
        let slots = self.env.routes.slots(session.db());
        let keys = commands::blocking_keys(&call.command).filter(|_| self.is_in_order(session));
        let caller = &session.caller();
        let entered = keys.map(|keys| self.enter_step(caller, call, keys, Reach::Any));
        let Some(Ok(permit)) = entered else { return Plan::Transaction };
        let ctx = self.env.context_of(caller);
        // Only the command knows what to make of an empty stream, or of a key of another type.
        let mut blocks =
            !(permit.dependency.is_doubtful || matches!(call.command, Command::ReadStreams(_)));
        let engines = self.engines_of(&permit);
        for awaited @ (key, condition) in &commands::wait_conditions(&call.command) {
            let slot = slots.of(key);
            let engine = engines.of(slot);
            let key = engine.hasher().key(session.db(), slot, key);
            let promised = engine.effects().waiters.promised(caller, awaited, ctx.now_ms);
            if condition.is_consuming() && condition.available(engine, &key, &ctx) > promised {
                return Plan::Step(permit);
            }
            blocks &= promised > 0 || engine.peek(&key, ctx.now_ms).is_none();
        }
        if blocks && self.env.allowed_routes.direct { Plan::Block } else { Plan::Transaction }
    }

    /// Gives back the stores that a step does not need, if it may take long.
    #[inline]
    pub(super) fn shed_loans_for(
        &mut self,
        call: &Call<'_>,
        permit: &Permit,
        wire: &mut impl Wire,
    ) {
        if let Some(at) = permit.only().filter(|_| self.loans.has_any())
            && !commands::is_bulk(&call.command)
            && !self.env.metrics.command_times.is_fast(call.spec, call.args)
        {
            self.shed_loans(at.shard(), wire);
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
    pub(crate) fn is_awaited_slot(&self, slot: Slot) -> bool {
        self.has_awaited_slots
            && self.env.node_state.awaited_slots.contains(slot)
            && self.env.routes.is_local(self.env.routes.shard_of(slot))
    }

    /// Whether a command may unblock a client whose own command uses further slots.
    pub(super) fn may_unblock(&self, proto: Proto, call: &Call<'_>, slots: Slots) -> bool {
        self.has_awaited_slots
            && call.spec.flags.contains(flags::WRITE)
            && !matches!(proto, Proto::Memcached(_))
            && keys_of(&call.command).any(|key| self.is_awaited_slot(slots.of(key)))
    }

    /// Whether a command reads values that are better read in pieces, or sent in place.
    fn reads_much(&mut self, permit: Permit, command: &Command<'_>, db: u8) -> bool {
        let (Command::MGet { keys } | Command::BitOp { keys, .. }) = command else { return false };
        let (now_ms, stores) = (self.env.ctx.now_ms, &mut self.engines_of(&permit));
        commands::has_long_values(stores)
            && commands::value_lengths(stores, keys, db, now_ms).1 > VALUE_BYTES_PER_OP_MAX
    }

    /// Whether an MGET on one shard would decompress so much that it must be spread over turns. One
    /// that is refused because of its length is not spread.
    fn decompresses_much(&mut self, db: u8, command: &Command<'_>, shard: ShardId) -> bool {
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
