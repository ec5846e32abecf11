//! What the reply to a step or a direct transaction waits for: the append-only log, and replicas.
//!
//! Neither holds a lock meanwhile, so later commands see what a failover may yet drop. That is safe
//! within a replication log: it loses only its latest changes, together with all that have read from
//! them, and their replies wait too. Logs fail over independently, so a command may depend on one at
//! most. It may write to that log, and read from others whatever a quorum has.

use velodrome_ring::group_of;
use velodrome_sync::ShardSet;
use velodrome_transactions::Mode;

use crate::mail::batch::Caller;
use crate::mail::groups::SHARED_LOG;
use crate::planted::Bug;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::store::replies::Acknowledgements;

/// What replicas must confirm of a command. Nothing on a standalone node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dependency {
    /// The log, which is a group's or the shared one, and a slot in it that the command has used.
    log: Option<(u16, u16)>,
    /// It may have seen what no quorum has.
    is_doubtful: bool,
}

impl Dependency {
    pub(super) fn exists(self) -> bool {
        self.log.is_some()
    }

    pub(super) fn is_doubtful(self) -> bool {
        self.is_doubtful
    }
}

/// What a reply waits for, in the store of `shard`.
pub(crate) struct Deferral {
    pub(super) shard: u16,
    pub(super) acks: Acknowledgements,
}

impl Shard {
    /// Whether writes to these slots need an atomic commit.
    #[inline]
    pub(crate) fn spans_logs(&self, slots: impl Iterator<Item = u16>) -> bool {
        !self.store.shares_log() && self.spans_groups(slots)
    }

    /// Whether they might, by the time that a forwarded request runs.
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
        if !store.may_use(&mut self.env, caller, slot, mode) {
            return Err(Obstacle::Other);
        }
        let is_sure = caller.consistency.is_none()
            && (store.is_settled(&self.env, slot) || Bug::UnconfirmedRead.is_planted());
        dependency.is_doubtful |= !is_sure;
        let is_final = is_sure && mode == Mode::Shared;
        let log = if store.shares_log() { SHARED_LOG } else { group_of(slot) };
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
        let awaits_log = has_logged && self.store.awaits_log();
        if !awaits_log && !dependency.exists() {
            return None;
        }
        let (log, slot) = dependency.log.unzip();
        let log = log.filter(|_| !only_reads || dependency.is_doubtful);
        let acks = Acknowledgements::new(
            log,
            self.env.level_for(caller, only_reads),
            only_reads,
            awaits_log,
        );
        let shard = slot.map_or(self.env.id, |slot| self.env.routes.shard_of(slot));
        (acks.count() > 0).then_some(Deferral { shard, acks })
    }
}
