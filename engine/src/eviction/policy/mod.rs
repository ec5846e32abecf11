//! Eviction policies: which items are evicted when memory is needed.
//!
//! All policies share one reclaim mechanism. Some give every item a *score* and evict the
//! lowest-scored of a sample (`lfu`, `ttl`, `random` and all `volatile-*` policies). Others scan
//! queues of segments in order (`fifo`, `s3fifo`). `lru` does both.
//!
//! A record's access field belongs to the policy. Every policy accepts any bits in it, so the
//! policy can change at any time; a walk then resets the field of all items.
//!
//! To add a policy, add a variant to `Policy` and to `Policy::ALL` in `kind.rs`. The compiler flags most other
//! matches, but not `can_evict_all` and `walks_queues`. `PolicyState` defines what the access field
//! means: `initial_access` sets it, `on_access` updates it on a hit, and `score` reads it to rank
//! items. Also list the policy in the help text of `eviction` in `server/crates/config/src/settings.rs`.

mod ages;
mod ghost;
pub(crate) mod kind;
mod lfu;
mod lru;
pub(crate) mod s3fifo;

use crate::databases::{DatabaseMap, DatabaseSet};
use crate::dataset::Dataset;
use crate::eviction::policy::ages::AgeWalk;
use crate::eviction::policy::ghost::Ghost;
use crate::eviction::policy::kind::{Order, Policy};
use crate::eviction::policy::lfu::Lfu;
use crate::eviction::policy::lru::Lru;
use crate::memory::{Queue, Record};

/// The current policy and its state.
#[derive(Debug, Default)]
pub(crate) struct PolicyState {
    pub(super) kind: Policy,
    /// Whether there are replica slots, whose items only their primary evicts.
    pub(super) has_replica_slots: bool,
    /// The physical databases of the kept databases.
    kept_physical_dbs: DatabaseSet,
    /// The physical databases of the databases that are within their reserves.
    pub(crate) reserved_physical_dbs: DatabaseSet,
    /// Up to this serial, segments of `Queue::Kept` may have records that are no longer kept.
    pub(super) unkept_serial: u64,
    /// Whether there are replica slots or kept databases, which have queues of their own.
    pub(super) has_protected_queues: bool,
    pub(super) sparing: Sparing,
    /// Whether every item may be evicted, if only as the last resort.
    can_evict_all: bool,
    /// Whether the access field stores clock ticks, which must be kept from wrapping.
    uses_clock: bool,
    /// Accesses are not recorded for now.
    is_paused: bool,
    /// `uses_clock && !is_paused`, so that an access takes one test.
    ticks_on_access: bool,
    pub(super) lru: Lru,
    pub(super) lfu: Lfu,
    pub(super) ghost: Ghost,
    /// Whether memory has ever run short under this policy.
    pub(super) is_full: bool,
    /// The number of the collection for which memory is being freed. It is not evicted for its own
    /// growth.
    pub(super) growing_collection: Option<u32>,
    /// The numbers of the databases whose items are never evicted.
    kept_databases: DatabaseSet,
    age_walk: Option<AgeWalk>,
}

impl PolicyState {
    /// The state for an empty dataset.
    pub(crate) fn new(kind: Policy, kept_databases: DatabaseSet) -> Self {
        let mut state = Self { kept_databases, ..Self::default() };
        state.set(kind);
        state
    }

    /// Changes the policy, and starts a walk that resets the access field of every item.
    pub(crate) fn change(&mut self, kind: Policy) {
        self.set(kind);
        self.age_walk = Some(AgeWalk::for_reset());
    }

    fn set(&mut self, kind: Policy) {
        self.kind = kind;
        self.update_protection();
        self.uses_clock = !matches!(kind.order(), Order::Frequency | Order::Queues);
        self.ticks_on_access = self.uses_clock && !self.is_paused;
        self.is_full = false;
    }

    /// Sets whether `on_access` does nothing. Returns the previous setting.
    #[inline]
    pub(crate) fn set_paused(&mut self, is_paused: bool) -> bool {
        self.ticks_on_access = self.uses_clock && !is_paused;
        core::mem::replace(&mut self.is_paused, is_paused)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Sets whether there are replica slots.
    pub(crate) fn set_has_replica_slots(&mut self, has_replica_slots: bool) {
        self.has_replica_slots = has_replica_slots;
        self.update_protection();
    }

    #[inline]
    pub(crate) fn kept_physical_dbs(&self) -> DatabaseSet {
        self.kept_physical_dbs
    }

    /// The physical databases of which nothing may be evicted now.
    #[inline]
    pub(crate) fn skipped_physical_dbs(&self) -> DatabaseSet {
        self.kept_physical_dbs.union(self.reserved_physical_dbs)
    }

    pub(super) fn set_kept_physical_dbs(&mut self, physical_dbs: DatabaseSet) {
        self.kept_physical_dbs = physical_dbs;
        self.update_protection();
    }

    fn update_protection(&mut self) {
        self.has_protected_queues = self.has_replica_slots || !self.kept_physical_dbs.is_empty();
        self.can_evict_all = self.kind.can_evict_all() && !self.has_protected_queues;
    }

    /// Whether every item outside kept databases may be evicted, so that segments can be evacuated
    /// in the policy's order.
    pub(crate) fn evicts_in_order(&self) -> bool {
        self.kind.can_evict_all() && !self.has_replica_slots
    }

    /// Whether every item may be evicted. This selects the reclaim strategy.
    #[inline]
    pub(crate) fn can_evict_all(&self) -> bool {
        self.can_evict_all
    }

    /// Whether records are evicted one by one, in queue order. With replica slots, all policies
    /// sample instead.
    #[inline]
    pub(crate) fn walks_queues(&self) -> bool {
        self.kind.walks_queues() && !self.has_replica_slots
    }

    /// The access field of a new item, in a dataset of `items` items.
    #[inline]
    pub(crate) fn initial_access(&mut self, items: u64) -> u32 {
        if self.uses_clock {
            return self.lru.tick(items);
        }
        match self.kind.order() {
            Order::Frequency => self.lfu.initial_access(),
            _ => 0,
        }
    }

    /// Whether the access field stores clock ticks, which must be kept from wrapping.
    #[inline]
    pub(crate) fn has_ages(&self) -> bool {
        self.uses_clock
    }

    /// The access field after another access; `None` if it does not change. `access` reads the old
    /// field, which policies with a clock do not need.
    #[inline]
    pub(crate) fn on_access(&mut self, access: impl FnOnce() -> u32, items: u64) -> Option<u32> {
        if self.ticks_on_access {
            return Some(self.lru.tick(items));
        }
        self.count_access(access())
    }

    /// `on_access` for counting policies. A separate function keeps the path for clock-based
    /// policies short.
    #[inline(never)]
    fn count_access(&mut self, access: u32) -> Option<u32> {
        match self.kind.order() {
            _ if self.is_paused => None,
            Order::Frequency => Some(self.lfu.on_access(access)),
            _ => s3fifo::on_access(access),
        }
    }

    /// S3-FIFO's decision for an item at the head of the small queue (`is_new`) or the main queue:
    /// its new access field if it moves to the tail of the main queue, `None` if it is evicted.
    /// Always `None` under other policies.
    pub(crate) fn reinserted(&self, access: u32, is_new: bool) -> Option<u32> {
        match self.kind.order() {
            Order::Queues if is_new => s3fifo::promoted(access),
            Order::Queues => s3fifo::reinserted(access),
            _ => None,
        }
    }

    /// The access field that every item gets after a change of policy.
    pub(crate) fn reset_value(&self) -> u32 {
        match self.kind.order() {
            Order::Frequency => self.lfu.initial_access(),
            Order::Queues => 0,
            _ => self.lru.access_of_age(0),
        }
    }

    /// An item's score. Lower scores are evicted first.
    #[inline]
    pub(crate) fn score(&self, record: Record<'_>) -> u64 {
        let access = record.shape().access();
        match self.kind.order() {
            Order::Frequency => u64::from(self.lfu.counter(access)),
            Order::Expiry => record.expires_at_ms().map_or(u64::MAX, |it| it.get()),
            Order::Recency => self.lru.last_used(access),
            Order::Queues => s3fifo::uses(access).into(),
            Order::Random | Order::Insertion | Order::NoEviction => 0,
        }
    }

    /// The highest score that may be evicted while there are items as cold as `cold`. Those above it are in
    /// use: their age is less than half, or their counter is above that of a new item.
    pub(super) fn evictable_score_max(&self, cold: u64) -> u64 {
        match self.kind.order() {
            Order::Recency => cold.midpoint(self.lru.now()),
            Order::Frequency => cold.max(lfu::COUNTER_START.into()),
            _ => u64::MAX,
        }
    }

    /// Whether an item of a primary slot may be evicted now.
    #[inline]
    pub(crate) fn can_evict(&self, record: Record<'_>) -> bool {
        self.is_evictable(record) && !self.is_growing(record) && !self.is_spared(record)
    }

    #[inline]
    pub(crate) fn is_spared(&self, record: Record<'_>) -> bool {
        self.reserved_physical_dbs.contains(record.shape().physical_db())
            || record.shape().has_extra() && self.sparing.covers(record, || self.score(record))
    }

    /// Whether this is the collection that the current write is adding to, which must not be
    /// evicted to free memory for its own growth.
    #[inline]
    pub(crate) fn is_growing(&self, record: Record<'_>) -> bool {
        self.growing_collection.is_some() && record.large_number() == self.growing_collection
    }

    /// Whether the policy allows evicting an item of a primary slot.
    #[inline]
    pub(crate) fn is_evictable(&self, record: Record<'_>) -> bool {
        let allows_eviction = self.kind != Policy::NoEviction;
        !self.kept_physical_dbs.contains(record.shape().physical_db())
            && (self.kind.can_evict_all() || allows_eviction && record.expires_at_ms().is_some())
    }

    /// Whether an item is used so often that it is not worth compressing.
    pub(crate) fn is_hot(&self, access: u32) -> bool {
        match self.kind.order() {
            Order::Frequency => self.lfu.is_hot(access),
            Order::Queues => s3fifo::uses(access) == s3fifo::USES_MAX,
            _ => self.lru.is_hot(access),
        }
    }

    /// Milliseconds since an item was used, or 0 if the policy does not track that.
    pub(crate) fn idle_ms(&self, access: u32, now_ms: u64) -> u64 {
        if self.uses_clock { self.lru.idle_ms(access, now_ms) } else { 0 }
    }

    /// Whether the next access would share the current tick of the LRU clock.
    pub(crate) fn is_tick_open(&self) -> bool {
        self.lru.is_tick_open()
    }

    /// Passes the current time to the LFU decay clock and the LRU idle-time checkpoints.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.lfu.advance(now_ms);
        self.lru.advance(now_ms);
    }

    #[inline]
    pub(crate) fn ghost_mut(&mut self) -> &mut Ghost {
        &mut self.ghost
    }

    /// Changes which databases are kept. `protect_kept` must follow.
    pub(crate) fn set_kept_databases(&mut self, databases: DatabaseSet) {
        self.kept_databases = databases;
    }

    /// Protects the large collection with this number while memory is freed for its growth.
    #[inline]
    pub(crate) fn set_growing_collection(&mut self, number: Option<u32>) {
        self.growing_collection = number;
    }

    /// Follows a large value to its new number.
    pub(crate) fn on_renumbered(&mut self, old: u32, new: u32) {
        if self.growing_collection == Some(old) {
            self.growing_collection = Some(new);
        }
    }

    /// Lets reserved items be evicted, until the reserves are reviewed.
    pub(crate) fn suspend_reserves(&mut self) {
        self.reserved_physical_dbs = DatabaseSet::NONE;
    }

    /// Lets job data be evicted, until the result is passed to `resume_sparing`.
    pub(crate) fn suspend_sparing(&mut self) -> Sparing {
        core::mem::take(&mut self.sparing)
    }

    /// Spares job data as before, unless an eviction has meanwhile ended the excess.
    pub(crate) fn resume_sparing(&mut self, sparing: Sparing) {
        if self.sparing == Sparing::Nothing {
            self.sparing = sparing;
        }
    }

    #[inline(always)]
    pub(crate) fn kind(&self) -> Policy {
        self.kind
    }

    #[inline(always)]
    pub(crate) fn has_replica_slots(&self) -> bool {
        self.has_replica_slots
    }

    #[inline(always)]
    pub(crate) fn has_protected_queues(&self) -> bool {
        self.has_protected_queues
    }

    #[inline(always)]
    pub(crate) fn sparing(&self) -> Sparing {
        self.sparing
    }

    #[inline(always)]
    pub(crate) fn growing_collection(&self) -> Option<u32> {
        self.growing_collection
    }

    #[inline(always)]
    pub(crate) fn kept_databases(&self) -> DatabaseSet {
        self.kept_databases
    }

    #[inline(always)]
    pub(crate) fn lru(&self) -> &Lru {
        &self.lru
    }

    #[inline(always)]
    pub(crate) fn lfu(&self) -> &Lfu {
        &self.lfu
    }

    #[inline(always)]
    pub(crate) fn ghost(&self) -> &Ghost {
        &self.ghost
    }

    /// The counter in an access field, if the policy has one.
    pub(crate) fn counter_of(&self, access: u32) -> u32 {
        match self.kind.order() {
            Order::Frequency => self.lfu.counter(access),
            Order::Queues => s3fifo::uses(access),
            _ => 0,
        }
    }

    /// Protects the physical databases that `map` assigns to the kept ones. Returns whether they have changed.
    pub(crate) fn protect_kept(&mut self, map: DatabaseMap, dataset: &mut Dataset) -> bool {
        let physical_dbs: DatabaseSet =
            self.kept_databases.iter().map(|db| map.physical_db(db)).collect();
        if physical_dbs == self.kept_physical_dbs() {
            return false;
        }
        if self.kept_physical_dbs().iter().any(|physical_db| !physical_dbs.contains(physical_db)) {
            while dataset.segments.seal(Queue::Kept).is_some() {}
            self.unkept_serial = dataset.segments.serial();
        }
        self.set_kept_physical_dbs(physical_dbs);
        true
    }

    /// Frees one chunk of the S3-FIFO ghost queue if it is not in use. Returns whether it did.
    #[inline]
    pub(crate) fn ghost_step(&mut self, dataset: &Dataset) -> bool {
        let is_needed = self.kind == Policy::S3Fifo && dataset.index.items() > 0;
        !is_needed && self.ghost.free_step()
    }
}

/// Which job data is spared at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sparing {
    /// There is no allowance, or an excess that the policy evicts in the right order by itself.
    #[default]
    Nothing,
    /// There is an excess, and the coldest job data has scores up to this one.
    Above(u64),
    /// There is no excess, or other engines have colder job data.
    All,
}

impl Sparing {
    #[inline]
    pub(super) fn covers(self, record: Record<'_>, score: impl FnOnce() -> u64) -> bool {
        match self {
            Self::Nothing => false,
            Self::Above(score_max) => record.is_job_data() && score() > score_max,
            Self::All => record.is_job_data(),
        }
    }
}
