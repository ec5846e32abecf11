//! What the reply to a step or a direct transaction waits for: the append-only log, and replicas.
//!
//! Neither holds a lock meanwhile, so later commands see what a failover may yet drop. That is safe
//! within a replication log: it loses only its latest changes, together with all that have read from
//! them, and their replies wait too. Logs fail over independently, so a command may depend on one at
//! most. It may write to that log, and read from others whatever a quorum has.

use velodrome_ids::Slot;

use crate::mail::batch::Caller;
use crate::shard::Shard;
use crate::shard::gate::{Permit, StorePermit};
use crate::shard::replication::Receipt;
use crate::shard::store::replies::Confirms;

/// What a reply waits for, in one of its stores.
pub(crate) struct Deferral {
    pub(super) at: StorePermit,
    pub(super) receipt: Receipt,
}

impl Shard {
    /// Whether writes to these slots might need an atomic commit, by the time that a forwarded request runs.
    #[inline]
    pub(crate) fn spans_groups(&self, slots: impl Iterator<Item = Slot>) -> bool {
        let mut groups = slots.map(Slot::group);
        self.env.routes.is_clustered()
            && groups.next().is_some_and(|first| groups.any(|group| group != first))
    }

    /// Ends a step or a direct transaction that may have written to these stores.
    #[inline]
    pub(crate) fn end_direct(&mut self, written: Permit, caller: &Caller) -> Option<Deferral> {
        let (dependency, mut only_reads, mut has_logged) = (written.dependency, true, false);
        for at in written.stores() {
            let (env, store) = self.env_and_store(at);
            if dependency.log.is_some() {
                only_reads &= !store.consumers().recorded.iter().any(|change| change.is_requested);
                store.log_changes(env);
            }
            has_logged |= store.count_changes(env);
            self.adopt_touched_keys(at.shard());
        }
        if !has_logged && dependency.log.is_none() {
            return None;
        }
        if dependency.spans_groups() && !only_reads {
            self.env.cross_group_writes[usize::from(caller.db)] += 1;
        }
        let slot = dependency.log.map(|(_, slot, _)| slot);
        let group = slot.filter(|_| !only_reads || dependency.is_doubtful).map(Slot::group);
        let confirms = if only_reads { Confirms::Reads } else { Confirms::Changes };
        let receipt = self.store.receipt(&self.env, caller, (confirms, group), has_logged);
        let at = dependency.log.map_or(self.own_store(), |(.., at)| at);
        (!receipt.is_empty()).then_some(Deferral { at, receipt })
    }
}
