//! What the reply to a step or a direct transaction waits for: the append-only log, and replicas.
//!
//! Neither holds a lock meanwhile, so later commands see what a failover may yet drop. That is safe
//! within a group: it loses only its latest changes, together with all that have read from them, and
//! their replies wait too. Groups fail over independently, so a command may depend on one at most. It
//! may write to that group, and read from others whatever a quorum has.

use velodrome_ring::cluster::SLOTS_PER_GROUP;
use velodrome_ring::group_of;
use velodrome_sync::ShardSet;
use velodrome_transactions::Mode;

use crate::cluster::replication::Groups;
use crate::mail::batch::Caller;
use crate::planted::Bug;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::store::replies::Acknowledgements;

/// The group whose replicas must confirm a command. There is none on a standalone node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dependency(Option<u16>);

impl Dependency {
    pub(super) fn exists(self) -> bool {
        self.0.is_some()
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
        if !store.may_use(&self.env, caller, slot, mode) {
            return Err(Obstacle::Other);
        }
        let is_final = mode == Mode::Shared
            && caller.consistency.is_none()
            && (store.is_settled(&self.env, group_of(slot))
                || key.is_some_and(|key| store.has_latest(&self.env, slot, key))
                || Bug::UnconfirmedRead.is_planted());
        let is_allowed = is_final || *dependency.0.get_or_insert(group_of(slot)) == group_of(slot);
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
        if let Some(group) = dependency.0 {
            return self.replicate_direct(group, caller);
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

    /// Replicates what has changed in a group as one change.
    #[inline(never)]
    fn replicate_direct(&mut self, group: u16, caller: &Caller) -> Option<Deferral> {
        let shard = self.env.routes.shard_of(group * SLOTS_PER_GROUP as u16);
        self.adopt_touched_keys(shard);
        let store = self.loans.store(&mut self.store, shard);
        let acks = store.acknowledgements(&mut self.env, caller, |store, env| {
            let is_final = caller.consistency.is_none() && store.is_settled(env, group);
            if is_final { Groups::new() } else { Groups::from_slice(&[group]) }
        });
        (acks.count() > 0).then_some(Deferral { shard, acks })
    }
}
