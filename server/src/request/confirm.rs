//! What the reply to a step or a direct transaction waits for: the append-only log, and replicas.
//!
//! Neither holds a lock meanwhile, so later commands see what a failover may yet drop. That is safe
//! within a replication log: it loses only its latest changes, together with all that have read from
//! them, and their replies wait too. Logs fail over independently, so a command may depend on one at
//! most. It may write to that log, and read from others whatever a quorum has.

use velodrome_ring::group_of;
use velodrome_ring::replication::Level;
use velodrome_sync::ShardSet;
use velodrome_transactions::Mode;

use crate::cluster::replication::Groups;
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
    /// and notes what it depends on. `key` is given if it uses no other key of that slot.
    #[inline]
    pub(crate) fn depend_on(
        &mut self,
        dependency: &mut Dependency,
        caller: &Caller,
        (slot, key): (u16, Option<&[u8]>),
        mode: Mode,
    ) -> Result<(), Obstacle> {
        if !self.store.is_replicated() {
            return Ok(());
        }
        let store = self.loans.store(&mut self.store, self.env.routes.shard_of(slot));
        if !store.may_use(&mut self.env, caller, slot, mode) {
            return Err(Obstacle::Other);
        }
        let has_latest = |key| mode == Mode::Shared && store.has_latest(&self.env, slot, key);
        let is_sure = caller.consistency.is_none()
            && (store.is_settled(&self.env, slot)
                || key.is_some_and(has_latest)
                || Bug::UnconfirmedRead.is_planted());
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
        mut written: ShardSet,
        dependency: Dependency,
        caller: &Caller,
    ) -> Option<Deferral> {
        match dependency.log {
            Some((SHARED_LOG, slot)) => {
                return self.append_direct(written, slot, dependency.is_doubtful, caller);
            }
            Some((_, slot)) => return self.replicate_direct(slot, caller),
            None => {}
        }
        let mut has_logged = false;
        for shard in written {
            has_logged |= self.loans.store(&mut self.store, shard).count_changes(&mut self.env);
            self.adopt_touched_keys(shard);
        }
        let awaits_log = has_logged && self.store.awaits_log();
        if awaits_log {
            // The reply waits in this shard's store, so that must be in the same frame of the log.
            written.insert(self.env.id);
        }
        if has_logged && written.count() > 1 {
            let id = self.worker.transactions_mut().unused_id(self.env.id);
            for shard in written {
                let store = self.loans.store(&mut self.store, shard);
                store.end_aof_transaction(&self.env, id, written.count() as u16);
            }
        }
        awaits_log.then(|| Deferral { shard: self.env.id, acks: Acknowledgements::of_log() })
    }

    /// Adds what has changed to this thread's entry of the shared log.
    #[inline(never)]
    fn append_direct(
        &mut self,
        written: ShardSet,
        slot: u16,
        is_doubtful: bool,
        caller: &Caller,
    ) -> Option<Deferral> {
        let (mut only_reads, mut has_logged) = (true, false);
        for shard in written {
            self.adopt_touched_keys(shard);
            let store = self.loans.store(&mut self.store, shard);
            only_reads &=
                !store.consumers().recorded.iter().any(|(.., is_requested)| *is_requested);
            store.follow(&mut self.env);
            has_logged |= store.count_changes(&mut self.env);
        }
        let is_final = only_reads && !is_doubtful;
        let level = if is_final { Level::One } else { self.env.level_for(caller, only_reads) };
        let awaits_log = has_logged && self.store.awaits_log();
        let acks = Acknowledgements::of_shared_log(level, only_reads, awaits_log);
        (acks.count() > 0).then(|| Deferral { shard: self.env.routes.shard_of(slot), acks })
    }

    /// Replicates what has changed in a group as one change.
    #[inline(never)]
    fn replicate_direct(&mut self, slot: u16, caller: &Caller) -> Option<Deferral> {
        let (shard, group) = (self.env.routes.shard_of(slot), group_of(slot));
        self.adopt_touched_keys(shard);
        let store = self.loans.store(&mut self.store, shard);
        let acks = store.acknowledgements(&mut self.env, caller, |store, env| {
            let is_final = caller.consistency.is_none() && store.is_settled(env, slot);
            if is_final { Groups::new() } else { Groups::from_slice(&[group]) }
        });
        (acks.count() > 0).then_some(Deferral { shard, acks })
    }
}
