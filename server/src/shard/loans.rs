//! Borrowed stores: how a shard uses other shards' keys without waking them.
//!
//! A shard needs its store only during a turn, and lends it while it is in the kernel or asleep.
//! Another shard may take it with one atomic swap, and then owns it until it has sent the batches
//! of its own turn. One thread at a time has a store, so the engine needs no atomics.
//!
//! A borrower runs commands at its own position in the node's order (`mail/order.rs`). So that is
//! moved past all that the store has run, and no batch for the store may be in transit.
//!
//! In a cluster the borrower also replicates, over its own links. It sends what it has changed, and
//! hands the store what other nodes have sent to it (`shard/deliver.rs`).

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use crossbeam_utils::CachePadded;
use velodrome_atomics::{LoanCell, ShardSet, Unavailable};
use velodrome_commands::Engines;
use velodrome_ids::{ShardId, Slot};
use velodrome_net::Waker;

use crate::mail::routes::Routes;
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::consumers::{Consumers, Engine};
use crate::shard::contention::{BorrowingPause, Contention, Tries};
use crate::shard::env::Env;
use crate::shard::store::Store;

/// Where the shards of a node leave their stores.
pub(crate) struct Lending {
    cells: Vec<CachePadded<LoanCell<Store>>>,
    /// The thread of each shard that has had to wait for its store.
    owners: Vec<OnceLock<Thread>>,
    pause: CachePadded<BorrowingPause>,
}

impl Lending {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            cells: (0..shards).map(|_| CachePadded::default()).collect(),
            owners: (0..shards).map(|_| OnceLock::new()).collect(),
            pause: CachePadded::default(),
        }
    }

    #[inline]
    fn cell(&self, shard: ShardId) -> &LoanCell<Store> {
        &self.cells[shard.index()]
    }
}

/// A shard's own store, which is lent between turns.
pub(crate) struct OwnStore(Option<Box<Store>>);

impl OwnStore {
    pub(super) fn new(store: Store) -> Self {
        Self(Some(Box::new(store)))
    }
}

impl Deref for OwnStore {
    type Target = Store;

    #[inline(always)]
    fn deref(&self) -> &Store {
        self.0.as_deref().expect("the store is not lent during a turn")
    }
}

impl DerefMut for OwnStore {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Store {
        self.0.as_deref_mut().expect("the store is not lent during a turn")
    }
}

/// Why a command cannot run at once on the stores of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// This shard's store is in use, or has messages to process first.
    Busy(ShardId),
    /// A transaction has a conflicting lock in this shard's store.
    Locked(ShardId),
    /// It needs another shard's store, but borrowing is paused, or would move its position.
    OutOfReach,
    /// Waiting would not help.
    Other,
}

/// The stores that one shard has borrowed.
pub(crate) struct Loans {
    lending: Arc<Lending>,
    /// Indexed by their owners.
    stores: Vec<Option<Box<Store>>>,
    borrowed: Vec<ShardId>,
    may_borrow: bool,
    /// Only the node's pause forbids it.
    is_paused: bool,
    pub(crate) contention: Contention,
}

impl Loans {
    pub(super) fn new(lending: Arc<Lending>) -> Self {
        Self {
            stores: lending.cells.iter().map(|_| None).collect(),
            lending,
            borrowed: Vec::new(),
            may_borrow: false,
            is_paused: false,
            contention: Contention::default(),
        }
    }

    /// Offers the shard's own store until [`Loans::reclaim`]. Returns the shards to nudge.
    #[inline]
    pub(super) fn lend(&self, own: &mut OwnStore) -> ShardSet {
        let store = own.0.take().expect("the store is lent once");
        self.lending.cell(store.id()).lend(store)
    }

    /// Keeps the shard's own store until its next turn. Returns the shards to nudge.
    pub(super) fn withhold(&self, id: ShardId) -> ShardSet {
        self.lending.cell(id).withhold()
    }

    /// Takes the shard's own store back. If it is on loan, this returns false, and the borrower
    /// will unpark this thread.
    #[inline]
    pub(super) fn reclaim(&mut self, id: ShardId, own: &mut OwnStore) -> bool {
        if own.0.is_none() {
            self.lending.owners[id.index()].get_or_init(std::thread::current);
            own.0 = self.lending.cell(id).recall();
            if own.0.is_none() {
                self.contention.note_conflict();
            }
        }
        own.0.is_some()
    }

    /// Whether a shard's store is lent and not on loan.
    pub(crate) fn is_back(&self, id: ShardId) -> bool {
        self.lending.cell(id).is_filled()
    }

    /// Sets whether stores may be borrowed from now on.
    #[inline]
    pub(crate) fn allow(&mut self, may_borrow: bool, now_ms: u64) {
        self.is_paused = may_borrow && self.lending.pause.is_on(now_ms);
        self.may_borrow = may_borrow && !self.is_paused;
    }

    /// Lets the head of the store queue borrow, until [`Loans::heed_pause`] gets the result.
    pub(super) fn ignore_pause(&mut self) -> Tries {
        self.may_borrow |= self.is_paused;
        self.contention.tries
    }

    /// The head's tries do not count, because it repeats them and sends no message.
    pub(super) fn heed_pause(&mut self, before: Tries) {
        self.may_borrow &= !self.is_paused;
        self.contention.tries = before;
    }

    /// Whether the head of the store queue could borrow.
    pub(crate) fn may_head_borrow(&self) -> bool {
        self.may_borrow || self.is_paused
    }

    /// Pauses borrowing for good, or ends a pause.
    #[cfg(test)]
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.lending.pause.set_until(if is_paused { u64::MAX } else { 0 });
    }

    /// Forbids borrowing, and returns whether it was allowed.
    pub(super) fn suspend(&mut self) -> bool {
        std::mem::take(&mut self.may_borrow)
    }

    #[inline]
    pub(crate) fn may_borrow(&self) -> bool {
        self.may_borrow
    }

    /// Borrows another shard's store unless this one has it. That may advance this shard's
    /// position and its clock.
    #[inline]
    pub(super) fn borrow(
        &mut self,
        env: &mut Env,
        own: &mut OwnStore,
        shard: ShardId,
    ) -> Result<(), Obstacle> {
        match self.stores.get(shard.index()) {
            None => Err(Obstacle::Other),
            Some(_) if !self.may_borrow && self.is_paused => Err(Obstacle::OutOfReach),
            Some(_) if !self.may_borrow => Err(Obstacle::Other),
            Some(_) if env.mail.outbox[shard].concerns_store() => Err(Obstacle::Busy(shard)),
            Some(Some(_)) => Ok(()),
            Some(None) => self.begin(env, own, shard),
        }
    }

    #[inline(never)]
    fn begin(&mut self, env: &mut Env, own: &mut Store, shard: ShardId) -> Result<(), Obstacle> {
        let cell = self.lending.cell(shard);
        if has_pending_batches(env, shard) && cell.availability() != Err(Unavailable::Withheld) {
            return Err(self.count_busy(shard));
        }
        let mut store = match cell.borrow() {
            Ok(store) => store,
            Err(Unavailable::Withheld) => return Err(Obstacle::Other),
            Err(Unavailable::Busy) => {
                self.contention.note_conflict();
                return Err(self.count_busy(shard));
            }
        };
        let is_current = store.admits_borrower(env);
        let is_in_order = is_current && self.move_past(env, &store);
        if !is_in_order {
            let mut woken = Woken::default();
            self.put_back(env, store, ShardSet::default(), &mut woken);
            self.wake(env, woken, Waker::wake);
            return Err(if is_current { self.count_busy(shard) } else { Obstacle::Other });
        }
        if store.now_ms() > env.ctx.now_ms {
            env.ctx.now_ms = store.now_ms();
            own.participants().see_time(env.ctx.now_ms);
            self.for_each(|other| other.participants().see_time(env.ctx.now_ms));
        }
        store.participants().see_time(env.ctx.now_ms);
        // What its owner's maintenance has left comes before the borrower's notifications.
        store.publish_events(env);
        self.stores[shard.index()] = Some(store);
        self.borrowed.push(shard);
        self.contention.tries.granted += 1;
        Ok(())
    }

    /// Has another shard's store for one call that runs no command, and so needs no position. Returns
    /// false if the store is in use.
    pub(super) fn inspect(
        &mut self,
        env: &Env,
        shard: ShardId,
        call: impl FnOnce(&mut Store),
    ) -> bool {
        if let Some(store) = self.get_mut(shard) {
            call(store);
            return true;
        }
        let Ok(mut store) = self.lending.cell(shard).borrow() else { return false };
        call(&mut store);
        let mut woken = Woken::default();
        self.put_back(env, store, ShardSet::default(), &mut woken);
        self.wake(env, woken, Waker::wake);
        true
    }

    fn count_busy(&mut self, shard: ShardId) -> Obstacle {
        self.contention.tries.busy += 1;
        Obstacle::Busy(shard)
    }

    /// Moves this shard's position past all that a store has run. Returns false if that store, or
    /// one that this shard has already, would skip a batch.
    fn move_past(&self, env: &mut Env, store: &Store) -> bool {
        if store.position() <= env.mail.order.latest() {
            return !has_pending_batches(env, store.id());
        }
        let horizon = env.mailboxes.draw_number();
        let acquired = [env.id, store.id()];
        if self.borrowed.iter().chain(&acquired).any(|shard| has_pending_batches(env, *shard)) {
            return false;
        }
        env.mail.order.set_horizon(horizon, false);
        env.mail.order.advance();
        true
    }

    /// Has this shard nudged when a busy store may have become available.
    pub(super) fn await_store(&self, env: &Env, shard: ShardId) {
        let is_in_use = self.lending.cell(shard).wait(env.id);
        // The owner lends its store again after it has processed the pending batches.
        let has_pending_batches =
            env.mailboxes.has_store_batches(shard) || env.mail.outbox[shard].concerns_store();
        if !is_in_use && !has_pending_batches {
            env.mailboxes.nudge(env.id, shard);
        }
    }

    /// Whether this shard has borrowed any store.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        !self.borrowed.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.borrowed.len()
    }

    /// A store that this shard has acquired: its `own`, or a borrowed one.
    #[inline(always)]
    pub(super) fn store<'a>(&'a mut self, own: &'a mut Store, shard: ShardId) -> &'a mut Store {
        if shard == own.id() { own } else { self.get_mut(shard).expect("the store is borrowed") }
    }

    /// A borrowed store.
    #[inline]
    pub(super) fn get(&self, shard: ShardId) -> Option<&Store> {
        self.stores.get(shard.index())?.as_deref()
    }

    /// A borrowed store.
    #[inline]
    pub(super) fn get_mut(&mut self, shard: ShardId) -> Option<&mut Store> {
        self.stores.get_mut(shard.index())?.as_deref_mut()
    }

    /// Calls `visit` for each borrowed store.
    pub(super) fn for_each(&mut self, mut visit: impl FnMut(&mut Store)) {
        for shard in &self.borrowed {
            self.stores[shard.index()].iter_mut().for_each(|store| visit(store));
        }
    }

    /// Gives back all stores but `kept`, and wakes the shards that need them. What this shard has
    /// to send must have its position, or the next user's messages could overtake it.
    pub(crate) fn give_back(&mut self, env: &mut Env, kept: Option<ShardId>, wire: &mut impl Wire) {
        let mut borrowed = std::mem::take(&mut self.borrowed);
        let mut woken = Woken::default();
        for &shard in &borrowed {
            if Some(shard) != kept {
                let mut store = self.stores[shard.index()].take().expect("it is borrowed");
                let nudged = store.end_loan(env);
                self.put_back(env, store, nudged, &mut woken);
            }
        }
        borrowed.clear();
        borrowed.extend(kept.filter(|shard| self.get(*shard).is_some()));
        self.borrowed = borrowed;
        // Only now, because a woken thread may preempt this one.
        self.wake(env, woken, |waker| wire.wake(waker));
    }

    /// Ends a loan, and nudges the shards that have waited for it and those in `nudged`.
    #[inline]
    fn put_back(&self, env: &Env, store: Box<Store>, mut nudged: ShardSet, woken: &mut Woken) {
        let id = store.id();
        let returned = self.lending.cell(id).give_back(store);
        if returned.is_recalled {
            woken.recalling.insert(id);
        }
        nudged.merge(returned.waiters);
        if !nudged.is_empty() {
            nudged.for_each(|shard| env.mailboxes.nudge(shard, id));
            woken.nudged.merge(nudged);
        }
    }

    fn wake(&self, env: &Env, woken: Woken, wake: impl FnMut(&Waker)) {
        let parked = woken.recalling.filter_map(|id| self.lending.owners[id.index()].get());
        parked.for_each(Thread::unpark);
        woken.nudged.filter_map(|shard| env.mailboxes.waker(shard)).for_each(wake);
    }

    /// Counts a turn's conflicts.
    #[inline]
    pub(crate) fn end_turn(&mut self, now_ms: u64) {
        // With one other shard, a message makes no third one fail. And a busy job queue, which fails
        // most tries, is a sixth faster if both shards run its scripts.
        if self.stores.len() == 2 {
            self.contention.tries.busy = 0;
        }
        self.contention.end_turn(&self.lending.pause, now_ms);
    }
}

fn has_pending_batches(env: &Env, shard: ShardId) -> bool {
    env.mailboxes.has_store_batches(shard) && !Bug::SkippedBatches.is_planted()
}

/// The shards to wake after loans have ended.
#[derive(Clone, Copy, Default)]
struct Woken {
    nudged: ShardSet,
    /// Owners whose threads are parked.
    recalling: ShardSet,
}

/// A shard's own store with those that it has borrowed.
pub(crate) struct AcquiredStores<'a> {
    pub(super) own: &'a mut Store,
    pub(super) loans: &'a mut Loans,
    pub(super) routes: &'a Routes,
}

impl Engines for AcquiredStores<'_> {
    type Effects = Consumers;

    #[inline]
    fn any(&self) -> &Engine {
        self.own.engine()
    }

    fn all(&self) -> impl Iterator<Item = &Engine> {
        let borrowed = self.loans.borrowed.iter().filter_map(|shard| self.loans.get(*shard));
        borrowed.chain([&*self.own]).map(|store| store.engine())
    }

    #[inline]
    fn of(&self, slot: Slot) -> &Engine {
        match self.routes.shard_of(slot) {
            shard if shard == self.own.id() => self.own.engine(),
            shard => self.loans.get(shard).expect("the store is borrowed").engine(),
        }
    }

    #[inline]
    fn of_mut(&mut self, slot: Slot) -> &mut Engine {
        self.loans.store(self.own, self.routes.shard_of(slot)).engine_mut()
    }
}
