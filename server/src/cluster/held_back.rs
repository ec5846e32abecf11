//! Changes of open transactions. They are replicated only when the transaction ends, so that a
//! replica never has part of one.

use hashbrown::HashSet;
use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::Level;

use crate::cluster::copies::Obstacle;
use crate::mail::copies::Change;
use crate::mail::parcel::TransactionId;
use crate::transaction::undo::Undo;

/// A change with its slot, and whether a request caused it (as opposed to expiry or eviction).
pub(crate) type Recorded = (u16, Change, bool);

/// What one transaction has changed on a shard.
#[derive(Debug)]
pub(crate) struct Unfinished {
    transaction: TransactionId,
    pub(crate) changes: Vec<Recorded>,
    slots: HashSet<u16>,
    groups: HashSet<u16>,
    /// The previous values, for rollback.
    pub(crate) undo: Undo,
    /// Groups that it may not change, and why.
    refused: Vec<(u16, Obstacle)>,
    /// Deferred replies to release once the transaction's changes are replicated.
    pub(crate) answers: Vec<(u64, Level)>,
    /// Another node has become primary of one of its groups, so its outcome is uncertain.
    pub(crate) is_torn: bool,
}

/// The transactions that have written on a shard and still hold their slot locks.
#[derive(Debug, Default)]
pub(crate) struct HeldBack(Vec<Unfinished>);

impl HeldBack {
    /// What a transaction has changed so far, if anything.
    pub(crate) fn of(&mut self, transaction: TransactionId) -> Option<&mut Unfinished> {
        self.0
            .iter_mut()
            .find(|it| it.transaction == transaction && (it.is_torn || !it.changes.is_empty()))
    }

    pub(crate) fn entry(&mut self, transaction: TransactionId) -> &mut Unfinished {
        let at = self.0.iter().position(|it| it.transaction == transaction);
        let at = at.unwrap_or_else(|| {
            self.0.push(Unfinished {
                transaction,
                changes: Vec::new(),
                slots: HashSet::new(),
                groups: HashSet::new(),
                undo: Undo::default(),
                refused: Vec::new(),
                answers: Vec::new(),
                is_torn: false,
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
    ) -> Option<Result<(), Obstacle>> {
        let unfinished = self.0.iter().find(|it| it.transaction == transaction)?;
        let refused = unfinished.refused.iter().find(|(other, _)| *other == group);
        match refused {
            Some((_, obstacle)) => Some(Err(*obstacle)),
            None => unfinished.groups.contains(&group).then_some(Ok(())),
        }
    }

    pub(crate) fn refuse(&mut self, transaction: TransactionId, group: u16, why: Obstacle) {
        self.entry(transaction).refused.push((group, why));
    }

    /// Moves the changes that the transaction requested out of `recorded`. Expiries and evictions
    /// stay there; see `keep_order`. Returns whether anything was moved.
    pub(crate) fn set_aside(
        &mut self,
        transaction: TransactionId,
        recorded: &mut Vec<Recorded>,
    ) -> bool {
        if !recorded.iter().any(|(.., is_asked)| *is_asked) {
            return false;
        }
        let unfinished = self.entry(transaction);
        let asked = recorded.extract_if(.., |(.., is_asked)| *is_asked);
        for change in asked {
            unfinished.slots.insert(change.0);
            unfinished.groups.insert(group_of(change.0));
            unfinished.changes.push(change);
        }
        true
    }

    /// Preserves the order of changes within each slot: a change that follows an uncommitted one is
    /// buffered with it.
    pub(crate) fn keep_order(&mut self, recorded: &mut Vec<Recorded>) {
        for unfinished in &mut self.0 {
            let later = recorded.extract_if(.., |(slot, ..)| unfinished.slots.contains(slot));
            unfinished.changes.extend(later);
        }
    }

    /// Removes a transaction that has ended.
    pub(crate) fn take(&mut self, transaction: TransactionId) -> Option<Unfinished> {
        let at = self.0.iter().position(|it| it.transaction == transaction)?;
        Some(self.0.swap_remove(at))
    }

    pub(crate) fn has_group(&self, group: u16) -> bool {
        self.0.iter().any(|unfinished| unfinished.groups.contains(&group))
    }

    /// Discards all uncommitted changes to a group of which this node is no longer the primary.
    /// Returns the undo logs of the affected transactions.
    pub(crate) fn tear(&mut self, group: u16) -> impl Iterator<Item = &mut Undo> {
        let torn = self.0.iter_mut().filter(move |it| it.groups.contains(&group));
        torn.map(move |unfinished| {
            unfinished.is_torn = true;
            // Keep the group closed to this transaction even if this node becomes primary again.
            unfinished.refused.push((group, Obstacle::Later));
            unfinished.groups.remove(&group);
            unfinished.slots.retain(|slot| group_of(*slot) != group);
            unfinished.changes.retain(|(slot, ..)| group_of(*slot) != group);
            &mut unfinished.undo
        })
    }
}
