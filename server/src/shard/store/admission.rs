//! Whether a command may read or change its keys on this shard: memory, primaries and replicas.

use velodrome_config::Consistency;
use velodrome_ids::{GroupId, Slot, SlotRange};
use velodrome_protocol::command::{Command, Route, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::replication::{Level, Refusal, SILENCE_MS_MAX};
use velodrome_transactions::Mode;

use crate::cluster::replication::{Groups, Unavailable};
use crate::limits::TIGHT_BYTES;
use crate::mail::batch::{Caller, Request, Ticket};
use crate::shard::env::Env;
use crate::shard::kept;
use crate::shard::store::Store;
use crate::transaction::job::slots_in;

const NO_QUORUM: &str = "NOQUORUM Too few replicas of this key are reachable; nothing was written";

const ISOLATED: &str = "ISOLATED This node cannot reach the other nodes; nothing was written";

const BUSY: &str =
    "TRYAGAIN Too many writes are waiting for replicas of this key; nothing was written";

impl Store {
    /// Whether writing this many bytes in several pieces might fail half way for lack of memory.
    /// Without `db`, they may go to any database.
    #[inline]
    pub(crate) fn is_tight(&self, db: Option<u8>, bytes: u64) -> bool {
        let engine = &self.engine;
        let limits = self.engine.limits();
        let available = || limits.memory_bytes_max + engine.effects().memory.spare_bytes();
        engine.policy().can_reject_writes()
            && (limits.items_max.is_some()
                || engine.accounted_bytes() + bytes + TIGHT_BYTES > available())
            || kept::is_enabled(engine) && kept::is_tight(engine, db, bytes)
            || bytes > self.replicable_bytes_max
    }

    /// Whether a multi-key command must run as a transaction, which is admitted or refused whole.
    pub(crate) fn needs_admission(&self, db: u8, spec: &Spec, args: Args<'_>) -> bool {
        spec.flags.contains(flags::WRITE)
            && (self.can_reject_writes() || self.is_replicated())
            && self.is_tight(Some(db), args.iter().map(|arg| arg.len() as u64).sum())
    }

    /// Whether the memory limit is below the node's minimum and nothing may be evicted. As in
    /// Redis, all writes are refused then.
    pub(crate) fn is_starved(&self, env: &Env) -> bool {
        self.engine.policy().can_reject_writes() && self.is_below_minimum(env)
    }

    /// Whether its changes go to replicas or to a file, so that replies may have to wait for those.
    #[inline]
    pub(crate) fn records_changes(&self) -> bool {
        self.records_changes
    }

    /// Whether a request may read or change its keys here and now.
    #[inline]
    pub(crate) fn may_run(
        &mut self,
        env: &mut Env,
        request: &Request,
        (spec, command): (&Spec, &Command<'_>),
    ) -> Result<(), Unavailable> {
        if !self.replication.is_enabled() {
            return Ok(());
        }
        let slots = env.routes.slots(request.caller.db);
        if let Route::Key(key) = command.route() {
            debug_assert_eq!(request.slot, slots.of(key), "{}", spec.full_name);
        }
        if !spec.flags.contains(flags::WRITE) {
            let consistency = request.caller.consistency;
            let may_be_old = consistency == Some(Consistency::One);
            let is_whole = matches!(request.ticket, Ticket::Reply { .. });
            // A lease comes soon, or another primary. A part of a command cannot wait, so the replicas are asked.
            let is_sure = |slot: Slot| {
                !is_whole || consistency.is_some() || self.is_leased(env, slot.group())
            };
            let serves = |slot| {
                self.serves(env, slot) && is_sure(slot)
                    || may_be_old && self.serves_from_replica(env, &request.caller, slot)
            };
            let served = match command.route() {
                Route::Key(_) => serves(request.slot),
                Route::Keys(keys) => keys.iter().all(|(key, _)| serves(slots.of(key))),
                Route::Slot(slot) => serves(slot),
                _ => true,
            };
            return if served { Ok(()) } else { Err(Unavailable::Retry) };
        }
        let slots = slots_in(command, request.slot, slots);
        if slots.iter().any(|slot| self.ledger().is_in_doubt(*slot)) {
            return Err(Unavailable::Retry);
        }
        slots
            .iter()
            .try_for_each(|slot| self.may_write_group(env, spec, slot.group(), &request.caller))
    }

    /// Whether this shard may run a write command on a group now, and the group's replicas have memory for it.
    pub(crate) fn may_write_group(
        &mut self,
        env: &mut Env,
        spec: &Spec,
        group: GroupId,
        caller: &Caller,
    ) -> Result<(), Unavailable> {
        self.may_change_group(env, group, env.level_of(caller))?;
        match spec.flags.contains(flags::DENYOOM) {
            true => self.check_replica_memory(env, caller.db, group),
            false => Ok(()),
        }
    }

    /// Whether any command could use a slot of a replicated store now. If not, [`Store::may_run`]
    /// decides for each.
    pub(crate) fn may_use(
        &mut self,
        env: &mut Env,
        caller: &Caller,
        slot: Slot,
        mode: Mode,
    ) -> bool {
        let group = slot.group();
        self.serves(env, slot)
            && match mode {
                Mode::Shared => self.is_leased(env, group),
                Mode::Exclusive => {
                    self.may_start_changing(env, group, env.level_of(caller)).is_ok()
                        && self.check_replica_memory(env, caller.db, group).is_ok()
                }
            }
    }

    /// Whether the routes lead to this store for a slot. Always true on a standalone node, whose
    /// shards never disagree on routes.
    #[inline]
    pub(crate) fn owns(&self, env: &Env, slot: Slot) -> bool {
        env.routes.cluster.is_none() || env.routes.shard_of(slot) == self.id
    }

    /// Whether this store owns a slot, no prepared change to it is in doubt, and no unclean failover
    /// may have given it to another node.
    #[inline]
    pub(super) fn serves(&self, env: &Env, slot: Slot) -> bool {
        self.owns(env, slot) && !self.ledger().is_in_doubt(slot) && !env.is_cut_off()
    }

    /// [`Self::note_reads`] for a command that has listed or counted the keys in a range of slots. It must
    /// be retried unless this store serves all those that the routes give it.
    pub(crate) fn note_range_read(
        &self,
        env: &Env,
        caller: &Caller,
        slots: SlotRange,
        groups: &mut Groups,
    ) -> Result<(), Unavailable> {
        for slot in slots.iter().filter(|slot| self.is_replicated() && self.owns(env, *slot)) {
            if !self.serves(env, slot) {
                return Err(Unavailable::Retry);
            }
            if groups.last() != Some(&slot.group()) {
                self.note_reads(env, caller, &[slot], groups);
            }
        }
        Ok(())
    }

    /// Whether this shard answers reads of a slot with its replica: the primary is gone, or farther away than wanted.
    #[cold]
    pub(crate) fn serves_from_replica(&self, env: &Env, caller: &Caller, slot: Slot) -> bool {
        let may_stand_in = env.reads_nearest(caller) || !env.reaches(env.routes.shard_of(slot));
        may_stand_in && self.replica_of(env, slot) == Some(self.id)
    }

    /// Whether this shard may write to a group now. The first write of a transaction decides for all of its others.
    pub(super) fn may_change_group(
        &mut self,
        env: &mut Env,
        group: GroupId,
        level: Level,
    ) -> Result<(), Unavailable> {
        if let Some(decided) = self.participants().active().and_then(|it| it.decision(group)) {
            return decided;
        }
        let decided = self.may_start_changing(env, group, level);
        if let (Some(journal), Err(reason)) = (self.participants().active(), decided) {
            journal.refuse(group, reason);
        }
        decided
    }

    fn may_start_changing(
        &mut self,
        env: &mut Env,
        group: GroupId,
        level: Level,
    ) -> Result<(), Unavailable> {
        let now_ms = env.ctx.now_ms;
        match self.replication.prepare(env, group, level) {
            Ok(()) if env.is_cut_off() => Err(Unavailable::Error(ISOLATED)),
            Ok(()) => Ok(()),
            Err(Refusal::NotPrimary | Refusal::Moving) => Err(Unavailable::Retry),
            // The other replicas have not answered the new primary yet.
            Err(Refusal::NoQuorum | Refusal::Isolated)
                if now_ms < self.replication.promoted_ms + SILENCE_MS_MAX =>
            {
                Err(Unavailable::Retry)
            }
            Err(Refusal::NoQuorum) => Err(Unavailable::Error(NO_QUORUM)),
            Err(Refusal::Isolated) => Err(Unavailable::Error(ISOLATED)),
            Err(Refusal::Busy) => Err(Unavailable::Error(BUSY)),
        }
    }
}
