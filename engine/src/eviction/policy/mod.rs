//! Eviction policies: which items are evicted when memory is needed.
//!
//! All policies share one reclaim mechanism. Some give every item a *score* and evict the
//! lowest-scored of a sample (`lfu`, `ttl`, `random` and all `volatile-*` policies). Others scan
//! queues of segments in order (`fifo`, `s3fifo`). `lru` does both.
//!
//! A record's access field belongs to the policy. Every policy accepts any bits in it, so the
//! policy can change at any time; a walk then resets the field of all items.
//!
//! To add a policy, add a variant to `Policy` and to `Policy::ALL`. The compiler flags most other
//! matches, but not `can_evict_all` and `walks_queues`. `PolicyState` defines what the access field
//! means: `initial_access` sets it, `on_access` updates it on a hit, and `score` reads it to rank
//! items. Also list the policy in the help text of `eviction` in `server/crates/config/src/settings.rs`.

mod ghost;
mod lfu;
mod lru;
pub(super) mod s3fifo;

use ghost::Ghost;
use lfu::Lfu;
use lru::Lru;

use crate::databases::DatabaseSet;
use crate::eviction::spared::Sparing;
use crate::memory::Record;

/// Which items are evicted when a limit is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Policy {
    /// The least recently used item.
    #[default]
    Lru,
    /// The least frequently used item, by a logarithmic counter that decays.
    Lfu,
    /// The item written first.
    Fifo,
    /// A random item.
    Random,
    /// The item that expires soonest. Items without a TTL are evicted last.
    Ttl,
    /// New items enter a small queue, and those that are used again move to the main one.
    S3Fifo,
    /// No item is evicted. A write that does not fit is rejected.
    NoEviction,
    /// The least recently used item with a TTL.
    VolatileLru,
    /// The least frequently used item with a TTL.
    VolatileLfu,
    /// A random item with a TTL.
    VolatileRandom,
    /// The item that expires soonest. Items without a TTL are never evicted.
    VolatileTtl,
}

/// The criterion by which a policy ranks items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Last access.
    Recency,
    /// Access frequency.
    Frequency,
    /// Insertion order.
    Insertion,
    /// Random choice.
    Random,
    /// Expiry time.
    Expiry,
    /// S3-FIFO: insertion order and access count. Its small queue is `Queue::New`, and its main
    /// queue `Queue::Survivors`.
    Queues,
    /// No item is evicted.
    NoEviction,
}

impl Policy {
    /// Every policy.
    pub const ALL: [Self; 11] = [
        Self::Lru,
        Self::Lfu,
        Self::Fifo,
        Self::Random,
        Self::Ttl,
        Self::S3Fifo,
        Self::NoEviction,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
    ];

    #[inline]
    pub(crate) fn order(self) -> Order {
        match self {
            Self::Lru | Self::VolatileLru => Order::Recency,
            Self::Lfu | Self::VolatileLfu => Order::Frequency,
            Self::Fifo => Order::Insertion,
            Self::Random | Self::VolatileRandom => Order::Random,
            Self::Ttl | Self::VolatileTtl => Order::Expiry,
            Self::S3Fifo => Order::Queues,
            Self::NoEviction => Order::NoEviction,
        }
    }

    /// Whether every item may be evicted, with or without a TTL.
    pub(crate) fn can_evict_all(self) -> bool {
        use Policy::{Fifo, Lfu, Lru, Random, S3Fifo, Ttl};
        matches!(self, Lru | Lfu | Fifo | Random | Ttl | S3Fifo)
    }

    /// Whether writes may be rejected because no evictable item is left.
    pub fn can_reject_writes(self) -> bool {
        !self.can_evict_all()
    }

    /// Whether the policy evicts from the head of FIFO queues (`fifo`, `s3fifo`) rather than by
    /// score.
    pub(crate) fn walks_queues(self) -> bool {
        matches!(self, Self::Fifo | Self::S3Fifo)
    }

    /// Whether the policy tracks access frequency, which `OBJECT FREQ` reports.
    pub fn counts_uses(self) -> bool {
        self.order() == Order::Frequency
    }

    /// The policy's name in Velodrome.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lru => "lru",
            Self::Lfu => "lfu",
            Self::Fifo => "fifo",
            Self::Random => "random",
            Self::Ttl => "ttl",
            Self::S3Fifo => "s3fifo",
            Self::NoEviction => "noeviction",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// The name that Redis uses, or Velodrome's own if Redis lacks the policy.
    pub fn redis_name(self) -> &'static str {
        match self {
            Self::Lru => "allkeys-lru",
            Self::Lfu => "allkeys-lfu",
            Self::Random => "allkeys-random",
            other => other.name(),
        }
    }

    /// Parses a policy by its Velodrome or Redis name, case-insensitively.
    pub fn from_name(name: &str) -> Option<Self> {
        let is = |policy: &Self| {
            name.eq_ignore_ascii_case(policy.name())
                || name.eq_ignore_ascii_case(policy.redis_name())
        };
        let s3fifo = name.eq_ignore_ascii_case("s3-fifo").then_some(Self::S3Fifo);
        Self::ALL.into_iter().find(is).or(s3fifo)
    }
}

/// The current policy and its state.
#[derive(Debug, Default)]
pub(crate) struct PolicyState {
    pub(crate) kind: Policy,
    /// Whether there are replica slots, whose items only their primary evicts.
    pub(crate) has_replica_slots: bool,
    /// The physical databases of the kept databases.
    kept_physical_dbs: DatabaseSet,
    /// The physical databases of the databases that are within their reserves.
    pub(super) reserved_physical_dbs: DatabaseSet,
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
    pub(crate) lru: Lru,
    pub(crate) lfu: Lfu,
    pub(crate) ghost: Ghost,
    /// Whether memory has ever run short under this policy.
    pub(super) is_full: bool,
    /// The number of the collection for which memory is being freed. It is not evicted for its own
    /// growth.
    pub(super) growing_collection: Option<u32>,
}

impl PolicyState {
    /// The state for an empty dataset.
    pub(crate) fn new(kind: Policy) -> Self {
        let mut state = Self::default();
        state.set(kind);
        state
    }

    /// Changes the policy.
    pub(crate) fn set(&mut self, kind: Policy) {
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

    pub(super) fn is_paused(&self) -> bool {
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
    pub(super) fn reinserted(&self, access: u32, is_new: bool) -> Option<u32> {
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
    pub(super) fn is_spared(&self, record: Record<'_>) -> bool {
        self.reserved_physical_dbs.contains(record.shape().physical_db())
            || record.shape().has_extra() && self.sparing.covers(record, || self.score(record))
    }

    /// Whether this is the collection that the current write is adding to, which must not be
    /// evicted to free memory for its own growth.
    #[inline]
    pub(super) fn is_growing(&self, record: Record<'_>) -> bool {
        self.growing_collection.is_some() && record.large_number() == self.growing_collection
    }

    /// Whether the policy allows evicting an item of a primary slot.
    #[inline]
    pub(super) fn is_evictable(&self, record: Record<'_>) -> bool {
        let allows_eviction = self.kind != Policy::NoEviction;
        !self.kept_physical_dbs.contains(record.shape().physical_db())
            && (self.kind.can_evict_all() || allows_eviction && record.expires_at_ms().is_some())
    }

    /// Whether an item is used so often that it is not worth compressing.
    pub(super) fn is_hot(&self, access: u32) -> bool {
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

    /// Passes the current time to the LFU decay clock and the LRU idle-time checkpoints.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.lfu.advance(now_ms);
        self.lru.advance(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for policy in Policy::ALL {
            assert_eq!(Policy::from_name(policy.name()), Some(policy));
            assert_eq!(Policy::from_name(policy.redis_name()), Some(policy));
            assert_eq!(Policy::from_name(&policy.name().to_uppercase()), Some(policy));
        }
        assert_eq!(Policy::from_name("S3-FIFO"), Some(Policy::S3Fifo));
        assert_eq!(Policy::from_name("best"), None);
    }
}
