//! What the reply to a step or a direct transaction waits for: the append-only log, and replicas.
//!
//! Neither holds a lock meanwhile, so later commands see what a failover may yet drop. That is safe
//! within a replication log: it loses only its latest changes, together with all that have read from
//! them, and their replies wait too. Logs fail over independently, so a command may depend on one at
//! most. It may write to that log, and read from others whatever a quorum has.

use velodrome_atomics::ShardSet;
use velodrome_ring::group_of;
use velodrome_transactions::Mode;

use crate::mail::batch::Caller;
use crate::planted::Bug;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::replication::Receipt;
use crate::shard::store::replies::Confirms;

/// What replicas must confirm of a command. Nothing on a standalone node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dependency {
    /// The log, which is a group's or the shared one, and a slot in it that the command has used.
    log: Option<(u16, u16)>,
    /// It may have seen what no quorum has.
    is_doubtful: bool,
    /// The bits that are set in some of its slots, and those that are clear in some.
    slot_bits: (u16, u16),
}

impl Dependency {
    pub(super) fn exists(self) -> bool {
        self.log.is_some()
    }

    pub(super) fn is_doubtful(self) -> bool {
        self.is_doubtful
    }

    fn spans_groups(self) -> bool {
        group_of(self.slot_bits.0 & self.slot_bits.1) != 0
    }
}

/// What a reply waits for, in the store of `shard`.
pub(crate) struct Deferral {
    pub(super) shard: u16,
    pub(super) receipt: Receipt,
}

impl Shard {
    /// Whether writes to these slots might need an atomic commit, by the time that a forwarded request runs.
    #[inline]
    pub(crate) fn spans_groups(&self, slots: impl Iterator<Item = u16>) -> bool {
        let mut groups = slots.map(group_of);
        self.env.routes.is_clustered()
            && groups.next().is_some_and(|first| groups.any(|group| group != first))
    }

    /// Checks that a command may use a slot of an acquired store as far as replication is concerned,
    /// and notes what it depends on.
    #[inline]
    pub(crate) fn depend_on(
        &mut self,
        dependency: &mut Dependency,
        caller: &Caller,
        slot: u16,
        mode: Mode,
    ) -> Result<(), Obstacle> {
        if !self.store.is_replicated() {
            return Ok(());
        }
        let store = self.loans.store(&mut self.store, self.env.routes.shard_of(slot));
        if !store.may_use(&mut self.env, caller, slot, mode)
            || self.env.routes.colocation.closed().contains(caller.db)
        {
            return Err(Obstacle::Other);
        }
        dependency.slot_bits = (dependency.slot_bits.0 | slot, dependency.slot_bits.1 | !slot);
        let is_sure = caller.consistency.is_none()
            && (store.is_settled(&self.env, slot) || Bug::UnconfirmedRead.is_planted());
        dependency.is_doubtful |= !is_sure;
        let is_final = is_sure && mode == Mode::Shared;
        let log = store.replication().log_of(group_of(slot));
        let is_allowed = is_final || dependency.log.get_or_insert((log, slot)).0 == log;
        if is_allowed || Bug::TwoDependencies.is_planted() { Ok(()) } else { Err(Obstacle::Other) }
    }

    /// Ends a step or a direct transaction that may have written to these stores.
    #[inline]
    pub(crate) fn end_direct(
        &mut self,
        written: ShardSet,
        dependency: Dependency,
        caller: &Caller,
    ) -> Option<Deferral> {
        let (mut only_reads, mut has_logged) = (true, false);
        for shard in written {
            let store = self.loans.store(&mut self.store, shard);
            if dependency.exists() {
                only_reads &=
                    !store.consumers().recorded.iter().any(|(.., is_requested)| *is_requested);
                store.follow(&mut self.env);
            }
            has_logged |= store.count_changes(&mut self.env);
            self.adopt_touched_keys(shard);
        }
        if !has_logged && !dependency.exists() {
            return None;
        }
        if dependency.spans_groups() && !only_reads {
            self.env.cross_group_writes[usize::from(caller.db)] += 1;
        }
        let slot = dependency.log.map(|(_, slot)| slot);
        let group = slot.filter(|_| !only_reads || dependency.is_doubtful).map(group_of);
        let confirms = if only_reads { Confirms::Reads } else { Confirms::Changes };
        let receipt = self.store.receipt(&self.env, caller, (confirms, group), has_logged);
        let shard = slot.map_or(self.env.id, |slot| self.env.routes.shard_of(slot));
        (!receipt.is_empty()).then_some(Deferral { shard, receipt })
    }
}
