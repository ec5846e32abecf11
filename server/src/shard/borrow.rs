//! A shard as a lender and as a borrower; `loans.rs` describes the mechanism.

use velodrome_atomics::ShardSet;
use velodrome_transactions::Mode;

use crate::limits::{CLUSTER_LOCK_PATIENCE_MS, LOCK_PATIENCE_MS, STORE_RETRIES_MAX};
use crate::planted::Bug;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::{AcquiredStores, Obstacle};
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

    /// Borrows a shard's store unless it is this one's. That may advance position and clock.
    #[inline]
    pub(crate) fn acquire_store(&mut self, shard: u16) -> Result<(), Obstacle> {
        if shard == self.env.id {
            return Ok(());
        }
        self.loans.borrow(&mut self.env, &mut self.store, shard)
    }

    /// Acquires a slot's store, if the slot may be used without a lock. Returns its shard.
    #[inline]
    pub(crate) fn acquire_store_of(&mut self, slot: u16, mode: Mode) -> Result<u16, Obstacle> {
        let shard = self.env.routes.shard_of(slot);
        self.acquire_store(shard)?;
        let store = self.acquired_store(shard);
        store.prefetch_slot(slot, mode == Mode::Exclusive);
        store.is_unlocked(slot, mode).then_some(shard).ok_or(Obstacle::Locked(shard))
    }

    /// Records an access without a lock to a slot whose store this shard has acquired.
    #[inline]
    pub(crate) fn stamp(&mut self, slot: u16, mode: Mode) {
        let position = self.env.mail.order.current();
        let store = self.acquired_store(self.env.routes.shard_of(slot));
        store.participants().locks.record(slot, mode, position);
    }

    /// A store that this shard has acquired.
    #[inline]
    pub(crate) fn acquired_store(&mut self, shard: u16) -> &mut Store {
        self.loans.store(&mut self.store, shard)
    }

    /// All stores that this shard has acquired.
    #[inline]
    pub(crate) fn acquired_stores(&mut self) -> AcquiredStores<'_> {
        AcquiredStores { own: &mut self.store, loans: &mut self.loans, routes: &self.env.routes }
    }

    /// Makes a store that this shard has acquired the current one while `run` runs. Calls do not
    /// nest.
    #[inline(always)]
    pub(crate) fn with_store<R>(&mut self, shard: u16, run: impl FnOnce(&mut Self) -> R) -> R {
        debug_assert_eq!(self.store.id(), self.env.id);
        let is_borrowed = shard != self.env.id;
        if is_borrowed {
            self.loans.swap(shard, &mut self.store);
        }
        let result = run(self);
        if is_borrowed {
            self.loans.swap(shard, &mut self.store);
        }
        result
    }

    /// Takes over the serving of clients that a command has unblocked in a borrowed store.
    #[inline]
    pub(crate) fn adopt_touched_keys(&mut self, shard: u16) {
        let store = self.loans.get_mut(shard);
        if let Some(store) = store.filter(|store| store.consumers().waiters.is_touched()) {
            let keys = store.consumers_mut().waiters.take_touched();
            self.store.consumers_mut().waiters.touch(keys);
        }
    }

    /// Gives back the stores that a command, which may take long, does not need.
    #[cold]
    pub(crate) fn shed_loans(&mut self, needed: u16, wire: &mut impl Wire) {
        if self.loans.has_any() && !self.env.mail.outbox.has_local() {
            self.collect_entry();
            self.loans.give_back(&mut self.env, Some(needed), wire);
        }
    }

    /// Makes a client's request wait until an obstacle may be gone. Returns false if it has waited
    /// enough, and must go by message.
    ///
    /// Messages would be the next obstacle for other shards, and a coordinator's locks for other
    /// transactions. Without this wait, a loaded node would never return to borrowing.
    #[cold]
    pub(crate) fn postpone(&mut self, session: &mut Session, obstacle: Obstacle) -> bool {
        let (now_ms, id) = (self.env.ctx.now_ms, self.env.id);
        let patience_ms =
            if self.store.is_replicated() { CLUSTER_LOCK_PATIENCE_MS } else { LOCK_PATIENCE_MS };
        let retries_max = STORE_RETRIES_MAX + self.env.node_state.shard_count();
        let waited = &mut session.inbound_mut().waited;
        let shard = match obstacle {
            _ if !self.loans.may_borrow() => return false,
            Obstacle::Busy(shard) if usize::from(waited.retries) < retries_max => {
                waited.retries += 1;
                self.loans.await_store(&self.env, shard);
                shard
            }
            Obstacle::Locked(shard)
                if now_ms < *waited.since_ms.get_or_insert(now_ms) + patience_ms =>
            {
                waited.retries = 0;
                self.acquired_store(shard).watch_locks(id);
                shard
            }
            _ => return false,
        };
        session.wait_for_store();
        self.worker.clients_mut().awaiting_stores.push((session.conn(), shard));
        true
    }
}
