//! The gate decides whether a request may run now, without locks, in the stores of its keys.
//!
//! A request states its [`Needs`], and gets a [`Permit`] or an [`Obstacle`]. Outside `shard/`, only a
//! permit leads to another shard's store. It holds until this shard next sends its batches. A new rule
//! for all requests belongs in [`Shard::enter`], whatever their command or origin.

use velodrome_atomics::ShardSet;
use velodrome_ids::{GroupId, LogId, ShardId, Slot};
use velodrome_transactions::{LockSet, Mode};

use crate::cluster::replication::ReadStatus;
use crate::limits::{CLUSTER_LOCK_PATIENCE_MS, LOCK_PATIENCE_MS};
use crate::mail::batch::Caller;
use crate::mail::store_queue::Awaited;
use crate::mail::waiting::{Reason, Waited, Waiter};
use crate::planted::Bug;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::loans::{AcquiredStores, Obstacle};
use crate::shard::store::Store;

/// What a command, an `EXEC` or a call of a script needs in order to run at once.
pub(crate) struct Needs<A, S> {
    accesses: A,
    reach: Reach,
    /// What its transaction depends on already.
    dependency: Dependency,
    size: S,
    /// It may be rolled back, and so stamps its slots itself, when it commits.
    is_tentative: bool,
}

/// One thing that a request uses.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Slot(Slot, Mode),
    /// All slots of this shard. In a cluster, only a sole primary may read them without locks.
    Whole(ShardId, Mode),
    /// This shard's store, for a transaction that takes locks there, or for no key at all.
    Store(ShardId),
}

/// The stores in which a request can run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Any,
    /// Any that has no blocked clients, because the request would not serve them there.
    Unawaited,
    /// Only this shard's. A loan would move the position of the request, or copy a large value.
    Own,
}

/// How much a request does with its keys as they are.
pub(crate) enum Size {
    /// It cannot run out of memory half way.
    Atomic,
    /// It writes up to this many bytes in several pieces.
    Grows(u64),
    /// It would stall the owners of its stores, so it must run in time slices.
    Long,
}

/// The right to run a request in some stores.
#[derive(Clone, Copy, Default)]
pub(crate) struct Permit {
    first: Option<ShardId>,
    others: ShardSet,
    pub(crate) dependency: Dependency,
}

/// One store of a [`Permit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StorePermit(ShardId);

/// What replicas must confirm of a request. Nothing on a standalone node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dependency {
    /// The replication log, a slot in it that the request has used, and that slot's store.
    pub(crate) log: Option<(LogId, Slot, StorePermit)>,
    /// It may have seen what no quorum has.
    pub(crate) is_doubtful: bool,
    /// The bits that are set in some of its slots, and those that are clear in some.
    slot_bits: (u16, u16),
}

impl Shard {
    /// Acquires a request's stores, and then checks its size, memory and replicas. Its slots are stamped
    /// with the current position.
    #[inline(always)]
    pub(crate) fn enter(
        &mut self,
        caller: &Caller,
        needs: Needs<impl Iterator<Item = Access> + Clone, impl FnOnce(&mut Self, Permit) -> Size>,
    ) -> Result<Permit, Obstacle> {
        let Needs { accesses, reach, dependency, size, is_tentative } = needs;
        let mut permit = Permit::depending_on(dependency);
        // The slot of a request with one key was prefetched with its batch.
        let is_prefetched = accesses.size_hint().1 == Some(1);
        for access in accesses.clone() {
            let shard = match access {
                Access::Slot(slot, _) => self.env.routes.shard_of(slot),
                Access::Whole(shard, _) | Access::Store(shard) => shard,
            };
            if shard != self.env.id {
                self.borrow_within(reach, shard)?;
            }
            let store = self.loans.store(&mut self.store, shard);
            match access {
                Access::Slot(slot, mode) if store.is_unlocked(slot, mode) => {
                    if !is_prefetched {
                        store.prefetch_slot(slot, mode == Mode::Exclusive);
                    }
                }
                Access::Whole(..) if store.participants().locks.is_idle() => {}
                Access::Slot(..) | Access::Whole(..) => return Err(Obstacle::Locked(shard)),
                Access::Store(_) => {}
            }
            permit.add(StorePermit(shard));
        }
        // Each loan may have advanced the position and the clock, so all that depends on them follows here.
        let fits = match size(self, permit) {
            Size::Atomic => true,
            Size::Grows(bytes) => !self.is_tight(permit, caller.db, bytes),
            Size::Long => false,
        };
        if !fits {
            return Err(Obstacle::Other);
        }
        let (position, only) = (self.env.mail.order.current(), permit.only());
        for access in accesses {
            let (slot, mode) = match access {
                Access::Slot(slot, mode) => (slot, mode),
                Access::Whole(shard, mode) => {
                    let (env, store) = self.env_and_store(StorePermit(shard));
                    store.participants().locks.record_set(&LockSet::whole(mode), position);
                    if store.is_replicated() {
                        permit.dependency = permit.dependency.and_all(env, store, caller, mode)?;
                    }
                    continue;
                }
                Access::Store(_) => continue,
            };
            let at = only.unwrap_or_else(|| StorePermit(self.env.routes.shard_of(slot)));
            let (env, store) = self.env_and_store(at);
            if !is_tentative {
                store.participants().locks.record(slot, mode, position);
            }
            if store.is_replicated() {
                permit.dependency = permit.dependency.and(env, store, caller, (slot, mode))?;
            }
        }
        Ok(permit)
    }

    /// A store for a participant of a transaction, or for bookkeeping about a client.
    #[inline]
    pub(crate) fn enter_store(&mut self, shard: ShardId) -> Option<StorePermit> {
        self.enter(&Caller::internal(), Needs::of([Access::Store(shard)])).ok()?.only()
    }

    /// This shard's own store, for what runs there at the position of its batch.
    #[inline]
    pub(crate) fn own_store(&self) -> StorePermit {
        StorePermit(self.env.id)
    }

    #[inline(always)]
    pub(crate) fn store_of(&mut self, at: StorePermit) -> &mut Store {
        self.loans.store(&mut self.store, at.0)
    }

    #[inline(always)]
    pub(crate) fn env_and_store(&mut self, at: StorePermit) -> (&mut Env, &mut Store) {
        (&mut self.env, self.loans.store(&mut self.store, at.0))
    }

    /// The engines of a request that has a permit, by slot.
    #[inline]
    pub(crate) fn engines_of(&mut self, _: &Permit) -> AcquiredStores<'_> {
        AcquiredStores { own: &mut self.store, loans: &mut self.loans, routes: &self.env.routes }
    }

    /// What a request that may join the store queue waits for there. `None` if it goes on with locks.
    ///
    /// A coordinator's locks would be the next obstacle for the requests behind it. Without the wait
    /// for their release, a busy job queue would never return to borrowing.
    #[cold]
    pub(crate) fn wait_out(&mut self, obstacle: Obstacle, waited: &mut Waited) -> Option<Awaited> {
        let (now_ms, id) = (self.env.ctx.now_ms, self.env.id);
        let patience_ms =
            if self.store.is_replicated() { CLUSTER_LOCK_PATIENCE_MS } else { LOCK_PATIENCE_MS };
        let queue = &mut self.env.mail.store_queue;
        waited.has_queued = true;
        match obstacle {
            _ if !self.loans.may_head_borrow() => None,
            Obstacle::Busy(_) | Obstacle::OutOfReach if !queue.is_trying() => Some(Awaited::Head),
            Obstacle::Busy(shard) => queue.stall(now_ms).then(|| {
                self.loans.await_store(&self.env, shard);
                Awaited::Store(shard)
            }),
            Obstacle::Locked(shard)
                if now_ms < *waited.since_ms.get_or_insert(now_ms) + patience_ms =>
            {
                self.store_of(StorePermit(shard)).watch_locks(id);
                Some(Awaited::Lock(shard))
            }
            Obstacle::Locked(_) | Obstacle::OutOfReach | Obstacle::Other => None,
        }
    }

    /// Makes a client's request wait in the table, to be admitted again later.
    pub(crate) fn park(&mut self, session: &mut Session, reason: Reason) {
        session.park(reason);
        self.env.mail.waiting.push(reason, Waiter::Session(session.conn()));
    }

    #[inline]
    fn borrow_within(&mut self, reach: Reach, shard: ShardId) -> Result<(), Obstacle> {
        if self.restricted {
            return Err(Obstacle::Other);
        } else if reach == Reach::Own {
            return Err(Obstacle::OutOfReach);
        }
        let store = self.borrow(shard)?;
        let is_awaited = reach == Reach::Unawaited && !store.consumers().waiters.is_empty();
        if is_awaited { Err(Obstacle::Other) } else { Ok(()) }
    }

    /// Near the memory limit, only a coordinator can admit or refuse a write as a whole.
    #[inline(always)]
    fn is_tight(&mut self, permit: Permit, db: u8, bytes: u64) -> bool {
        let own = self.own_store();
        self.store.is_tight(Some(db), bytes)
            || permit.only() != Some(own)
                && permit.stores().any(|at| self.store_of(at).is_tight(Some(db), bytes))
    }
}

impl<A: Iterator<Item = Access> + Clone> Needs<A, fn(&mut Shard, Permit) -> Size> {
    /// The needs of a short request that can run in any store.
    #[inline(always)]
    pub(crate) fn of(accesses: impl IntoIterator<IntoIter = A>) -> Self {
        let (accesses, dependency) = (accesses.into_iter(), Dependency::default());
        Self {
            accesses,
            reach: Reach::Any,
            dependency,
            size: |_, _| Size::Atomic,
            is_tentative: false,
        }
    }

    #[inline(always)]
    pub(crate) fn within(self, reach: Reach) -> Self {
        Self { reach, ..self }
    }

    /// For a transaction with an undo log, which has this dependency so far.
    #[inline(always)]
    pub(crate) fn tentative(self, dependency: Dependency) -> Self {
        Self { dependency, is_tentative: true, ..self }
    }

    /// `size` may look at the request's keys, because it is called once their stores are acquired.
    #[inline(always)]
    pub(crate) fn sized<S: FnOnce(&mut Shard, Permit) -> Size>(self, size: S) -> Needs<A, S> {
        let Self { accesses, reach, dependency, is_tentative, .. } = self;
        Needs { accesses, reach, dependency, size, is_tentative }
    }
}

impl Permit {
    /// A permit without stores.
    #[inline(always)]
    pub(crate) fn depending_on(dependency: Dependency) -> Self {
        Self { dependency, ..Self::default() }
    }

    #[inline(always)]
    pub(crate) fn add(&mut self, StorePermit(shard): StorePermit) {
        if *self.first.get_or_insert(shard) != shard {
            self.others.insert(shard);
        }
    }

    /// The store that has all keys, if there is one.
    #[inline(always)]
    pub(crate) fn only(&self) -> Option<StorePermit> {
        self.first.filter(|_| self.others.is_empty()).map(StorePermit)
    }

    #[inline]
    pub(crate) fn stores(&self) -> impl Iterator<Item = StorePermit> + use<> {
        self.first.into_iter().chain(self.others).map(StorePermit)
    }

    /// The store of a shard that the request has asked for.
    #[inline(always)]
    pub(crate) fn store(&self, shard: ShardId) -> StorePermit {
        debug_assert!(self.stores().any(|it| it.0 == shard), "shard {shard} was not needed");
        StorePermit(shard)
    }

    /// The part for these of its shards.
    #[inline(always)]
    pub(crate) fn narrowed(&self, shards: impl IntoIterator<Item = ShardId>) -> Self {
        let mut part = Self::default();
        shards.into_iter().for_each(|shard| part.add(self.store(shard)));
        part
    }
}

impl StorePermit {
    /// The shard that owns the store.
    #[inline(always)]
    pub(crate) fn shard(self) -> ShardId {
        self.0
    }
}

impl Dependency {
    pub(crate) fn spans_groups(self) -> bool {
        Slot::new(self.slot_bits.0 & self.slot_bits.1).group() != GroupId::FIRST
    }

    /// Adds all slots of a store, if they are read in the shared log.
    #[cold]
    fn and_all(
        mut self,
        env: &Env,
        store: &Store,
        caller: &Caller,
        mode: Mode,
    ) -> Result<Self, Obstacle> {
        let ReadStatus { leased_until_ms, confirmed } =
            store.replication().read_status(env, GroupId::FIRST);
        let may_read = mode == Mode::Shared
            && env.routes.are_together()
            && store.replication().leads_log()
            && env.ctx.now_ms < leased_until_ms
            && !env.is_cut_off()
            && !store.ledger().has_any_doubt()
            && env.routes.colocation.closed().is_empty();
        if !may_read {
            return Err(Obstacle::Other);
        }
        if caller.consistency.is_some() || confirmed < Some(env.log.latest_entry()) {
            // The shared log treats all slots alike.
            self.log.get_or_insert((LogId::SHARED, Slot::FIRST, StorePermit(store.id())));
            self.is_doubtful = true;
        }
        Ok(self)
    }

    /// Adds a slot, if its replicas allow the access now. `request/confirm.rs` explains why a request may
    /// depend on one replication log only.
    #[inline]
    fn and(
        mut self,
        env: &mut Env,
        store: &mut Store,
        caller: &Caller,
        (slot, mode): (Slot, Mode),
    ) -> Result<Self, Obstacle> {
        self.slot_bits = (self.slot_bits.0 | slot.number(), self.slot_bits.1 | !slot.number());
        let is_sure = caller.consistency.is_none()
            && (store.is_settled(env, slot)
                || Bug::UnconfirmedRead.is_planted() && store.may_use(env, caller, slot, mode));
        if !env.routes.colocation.closed().is_empty() {
            return Err(Obstacle::Other);
        } else if is_sure && mode == Mode::Shared {
            return Ok(self);
        }
        self.is_doubtful |= !is_sure;
        let log = store.replication().log_of(slot.group());
        let is_one_log = self.log.get_or_insert((log, slot, StorePermit(store.id()))).0 == log
            || Bug::TwoDependencies.is_planted();
        if is_one_log && store.may_use(env, caller, slot, mode) {
            Ok(self)
        } else {
            Err(Obstacle::Other)
        }
    }
}
