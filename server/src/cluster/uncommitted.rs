//! Changes of open transactions. They are replicated only when the transaction ends, so that a
//! replica never has part of one.

use hashbrown::HashSet;
use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::Level;

use crate::cluster::replication::Unavailable;
use crate::mail::batch::TransactionId;
use crate::mail::replication::Change;
use crate::transaction::undo::Undo;

/// A change with its slot, and whether a request caused it (as opposed to expiry or eviction).
pub(crate) type RecordedChange = (u16, Change, bool);

/// What one transaction has changed on a shard.
#[derive(Debug)]
pub(crate) struct OpenTransaction {
    transaction: TransactionId,
    pub(crate) changes: Vec<RecordedChange>,
    slots: HashSet<u16>,
    groups: HashSet<u16>,
    /// The previous values, for rollback.
    pub(crate) undo: Undo,
    /// Groups that it may not change, and why.
    rejected: Vec<(u16, Unavailable)>,
    /// Deferred replies to release once the transaction's changes are replicated.
    pub(crate) replies: Vec<(u64, Level)>,
    /// Another node has become primary of one of its groups, so its outcome is uncertain.
    pub(crate) lost_primary: bool,
}

/// The transactions that have written on a shard and still hold their slot locks.
#[derive(Debug, Default)]
pub(crate) struct Uncommitted(Vec<OpenTransaction>);

impl Uncommitted {
    /// What a transaction has changed so far, if anything.
    pub(crate) fn of(&mut self, transaction: TransactionId) -> Option<&mut OpenTransaction> {
        self.0
            .iter_mut()
            .find(|it| it.transaction == transaction && (it.lost_primary || !it.changes.is_empty()))
    }

    /// The record of a transaction's uncommitted changes, created on first use.
    pub(crate) fn entry(&mut self, transaction: TransactionId) -> &mut OpenTransaction {
        let at = self.0.iter().position(|it| it.transaction == transaction);
        let at = at.unwrap_or_else(|| {
            self.0.push(OpenTransaction {
                transaction,
                changes: Vec::new(),
                slots: HashSet::new(),
                groups: HashSet::new(),
                undo: Undo::default(),
                rejected: Vec::new(),
                replies: Vec::new(),
                lost_primary: false,
            });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    /// The cached decision on whether a transaction may change a group. `None` before its first
    /// attempt.
    pub(crate) fn may_change(
        &self,
        transaction: TransactionId,
        group: u16,
    ) -> Option<Result<(), Unavailable>> {
        let open = self.0.iter().find(|it| it.transaction == transaction)?;
        let rejected = open.rejected.iter().find(|(other, _)| *other == group);
        match rejected {
            Some((_, reason)) => Some(Err(*reason)),
            None => open.groups.contains(&group).then_some(Ok(())),
        }
    }

    /// Records that a transaction may not write to `group`, so that its later writes fail the same
    /// way.
    pub(crate) fn reject(&mut self, transaction: TransactionId, group: u16, reason: Unavailable) {
        self.entry(transaction).rejected.push((group, reason));
    }

    /// Withholds a transaction's writes from replication until it ends, by moving them out of
    /// `recorded`. Expiries and evictions stay there; see `keep_order`. Returns whether anything
    /// was moved.
    pub(crate) fn buffer(
        &mut self,
        transaction: TransactionId,
        recorded: &mut Vec<RecordedChange>,
    ) -> bool {
        if !recorded.iter().any(|(.., is_requested)| *is_requested) {
            return false;
        }
        let open = self.entry(transaction);
        let requested = recorded.extract_if(.., |(.., is_requested)| *is_requested);
        for change in requested {
            open.slots.insert(change.0);
            open.groups.insert(group_of(change.0));
            open.changes.push(change);
        }
        true
    }

    /// Preserves the order of changes within each slot: a change that follows an uncommitted one is
    /// buffered with it.
    pub(crate) fn keep_order(&mut self, recorded: &mut Vec<RecordedChange>) {
        for open in &mut self.0 {
            let later = recorded.extract_if(.., |(slot, ..)| open.slots.contains(slot));
            open.changes.extend(later);
        }
    }

    /// Removes a transaction that has ended.
    pub(crate) fn take(&mut self, transaction: TransactionId) -> Option<OpenTransaction> {
        let at = self.0.iter().position(|it| it.transaction == transaction)?;
        Some(self.0.swap_remove(at))
    }

    pub(crate) fn has_group(&self, group: u16) -> bool {
        self.0.iter().any(|open| open.groups.contains(&group))
    }

    /// Discards all uncommitted changes to a group of which this node is no longer the primary.
    /// Returns the undo logs of the affected transactions.
    pub(crate) fn abort_group(&mut self, group: u16) -> impl Iterator<Item = &mut Undo> {
        let affected = self.0.iter_mut().filter(move |it| it.groups.contains(&group));
        affected.map(move |open| {
            open.lost_primary = true;
            // Keep the group closed to this transaction even if this node becomes primary again.
            open.rejected.push((group, Unavailable::Retry));
            open.groups.remove(&group);
            open.slots.retain(|slot| group_of(*slot) != group);
            open.changes.retain(|(slot, ..)| group_of(*slot) != group);
            &mut open.undo
        })
    }
}
