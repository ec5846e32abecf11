//! Whether a command may read or change its keys on this shard: memory, primaries and replicas.

use velodrome_config::Consistency;
use velodrome_ids::{GroupId, Slot, SlotRange};
use velodrome_protocol::command::{Command, Spec, flags};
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

/// What a request would do with a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// A read that only a lease can vouch for, because nothing confirms it afterwards.
    LeasedRead,
    /// A read that the replicas confirm afterwards, unless the primary has a lease.
    ConfirmedRead,
    /// A write, which `grows` if it needs memory on the replicas.
    Write { grows: bool },
}

impl Intent {
    /// The most that any command would do in this mode, without locks.
    #[inline]
    pub(crate) fn of_mode(mode: Mode) -> Self {
        match mode {
            Mode::Shared => Self::LeasedRead,
            Mode::Exclusive => Self::Write { grows: true },
        }
    }

    /// A write that is part of this command, or else moves a key to another slot.
    pub(crate) fn write_of(spec: Option<&Spec>) -> Self {
        Self::Write { grows: spec.is_some_and(|it| it.flags.contains(flags::DENYOOM)) }
    }
}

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

    /// Whether a slot's replicas allow a use of it here and now. Every route asks this.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        env: &mut Env,
        caller: &Caller,
        slot: Slot,
        intent: Intent,
    ) -> Result<(), Unavailable> {
        let group = slot.group();
        let is_served = match intent {
            Intent::LeasedRead => self.serves(env, slot) && self.is_leased(env, group),
            Intent::ConfirmedRead => {
                self.serves(env, slot)
                    || caller.consistency == Some(Consistency::One)
                        && self.serves_from_replica(env, caller, slot)
            }
            Intent::Write { .. } if self.ledger().is_in_doubt(slot) => false,
            Intent::Write { grows } => {
                self.may_change_group(env, group, env.level_of(caller))?;
                return if grows {
                    self.check_replica_memory(env, caller.db, group)
                } else {
                    Ok(())
                };
            }
        };
        if is_served { Ok(()) } else { Err(Unavailable::Retry) }
    }

    /// The same for all slots of a command.
    pub(crate) fn admit_command(
        &mut self,
        env: &mut Env,
        request: &Request,
        (spec, command): (&Spec, &Command<'_>),
    ) -> Result<(), Unavailable> {
        if !self.replication.is_enabled() {
            return Ok(());
        }
        let Request { ticket, caller, slot, .. } = request;
        let intent = match ticket {
            _ if spec.flags.contains(flags::WRITE) => Intent::write_of(Some(spec)),
            // A lease comes soon, or another primary. A part of a transaction cannot wait for that.
            Ticket::Reply { .. } if caller.consistency.is_none() => Intent::LeasedRead,
            _ => Intent::ConfirmedRead,
        };
        let slots = slots_in(command, *slot, env.routes.slots(caller.db));
        slots.into_iter().try_for_each(|slot| self.admit(env, caller, slot, intent))
    }

    /// Whether the routes lead to this store for a slot. Always true on a standalone node, whose
    /// shards never disagree on routes.
    #[inline]
    pub(crate) fn owns(&self, env: &Env, slot: Slot) -> bool {
        env.routes.cluster.is_none() || env.routes.shard_of(slot) == self.id
    }

    /// Whether this store owns a slot, no prepared change to it is in doubt, and no unclean failover
    /// may have given it to another node. The routes can name a store before it is promoted, and until
    /// then its engine neither lists nor counts the slot's keys.
    #[inline]
    pub(super) fn serves(&self, env: &Env, slot: Slot) -> bool {
        self.owns(env, slot)
            && !self.engine.is_replica(slot)
            && !self.ledger().is_in_doubt(slot)
            && !env.is_cut_off()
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
    fn may_change_group(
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
