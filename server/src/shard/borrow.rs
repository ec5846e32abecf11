//! A shard as a lender and as a borrower; `loans.rs` describes the mechanism.

use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;

use crate::mail::batch::TransactionId;
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::store::Store;
use crate::shard::store::handover::Alarms;

impl Shard {
    /// Whether this shard takes part in lending. One that is paused, monitored or loading must see
    /// its commands.
    #[inline]
    pub(crate) fn shares_stores(&self) -> bool {
        self.env.allowed_routes.borrow && !self.restricted
    }

    /// Whether a borrower would overtake what waits here: a message to this shard, a request that is
    /// being retried, or a large value on its way to a replica.
    #[inline]
    fn could_be_overtaken(&self) -> bool {
        self.env.has_undelivered()
            || self.store.is_replicated()
                && (self.env.links.lanes_bytes > 0
                    || self.worker.forwarding().has_queues() && !Bug::LentWithRetries.is_planted())
    }

    /// Lends the store between two turns. Without `alarms` it is kept.
    pub(crate) fn lend_store(&mut self, alarms: Option<Alarms>, wire: &mut impl Wire) {
        debug_assert!(!self.env.log.has_changes(), "a borrower's entry would come first");
        let waiters = match alarms.filter(|_| self.shares_stores() && !self.could_be_overtaken()) {
            Some(alarms) => {
                self.store.begin_lending(&self.env, alarms);
                self.loans.lend(&mut self.store)
            }
            None => self.loans.withhold(self.env.id),
        };
        self.nudge(waiters, wire);
    }

    /// Takes the store back for a turn. If this returns false, its borrower will unpark the thread.
    #[inline]
    pub(crate) fn reclaim_store(&mut self) -> bool {
        self.loans.reclaim(self.env.id, &mut self.store)
    }

    /// Makes these shards retry what has waited for this one.
    #[inline]
    pub(crate) fn nudge(&self, shards: ShardSet, wire: &mut impl Wire) {
        if !shards.is_empty() {
            shards.for_each(|shard| self.env.mailboxes.nudge(shard, self.env.id));
            shards.filter_map(|shard| self.env.mailboxes.waker(shard)).for_each(|it| wire.wake(it));
        }
    }

    /// A shard's store for prefetching or replication; requests go through the gate. A loan may advance
    /// the position and the clock.
    #[inline]
    pub(super) fn borrow(&mut self, shard: ShardId) -> Result<&mut Store, Obstacle> {
        if shard != self.env.id {
            self.loans.borrow(&mut self.env, &mut self.store, shard)?;
        }
        Ok(self.loans.store(&mut self.store, shard))
    }

    /// A shard's store, if it is this one's, or borrowed.
    #[inline]
    pub(super) fn acquired_store(&self, shard: ShardId) -> Option<&Store> {
        if shard == self.env.id { Some(&*self.store) } else { self.loans.get(shard) }
    }

    /// Whether a shard's store is this one's, or borrowed.
    pub(crate) fn has_store(&self, shard: ShardId) -> bool {
        shard == self.env.id || self.loans.get(shard).is_some()
    }

    /// Enters the locks of a transaction that has to wait into the tables of all stores that this shard has.
    pub(crate) fn register_locks(&mut self, attempt: TransactionId) {
        self.store.participants().register(attempt);
        self.loans.for_each(|store| store.participants().register(attempt));
    }

    /// Takes over the serving of clients that a command has unblocked in a borrowed store.
    #[inline]
    pub(crate) fn adopt_touched_keys(&mut self, shard: ShardId) {
        let store = self.loans.get_mut(shard);
        if let Some(store) = store.filter(|store| store.consumers().waiters.is_touched()) {
            let keys = store.consumers_mut().waiters.take_touched();
            self.store.consumers_mut().waiters.touch(keys);
        }
    }

    /// Gives back the stores that a command, which may take long, does not need.
    #[cold]
    pub(crate) fn shed_loans(&mut self, needed: ShardId, wire: &mut impl Wire) {
        if self.loans.has_any() && !self.env.mail.outbox.has_local() {
            self.collect_entry();
            self.loans.give_back(&mut self.env, Some(needed), wire);
        }
    }
}
