//! The node's memory for data: one pool, of which each shard accounts for its own quota.
//!
//! Memory that no shard needs is spare. A shard that runs low takes from it immediately, before
//! evicting or rejecting anything. Shards return what they no longer need.
//!
//! When nothing is spare, a shard that is low requests memory. The other shards compare what they
//! would evict next with what the requester would, and those whose items are clearly less valuable
//! evict for it. The node therefore evicts roughly what a single shard with all the memory would.
//! For a value larger than its shard's quota, all other shards free memory. Only one shard requests
//! at a time.
//!
//! A busy collection, such as a queue, may outgrow its shard's quota faster than the others
//! respond. Its shard therefore keeps a margin of free or evictable memory, for which all other
//! shards evict. While much of the margin is missing and another shard has memory to give, the
//! shard pauses its requests. Kept databases and spared job data have such a margin too (`kept.rs`).
//!
//! ```text
//!  requester ── request: bytes, and its eviction estimate ──► other shards
//!      ▲                                                           │ evict
//!      └───────────────────────── granted ◄────────────────────────┘
//! ```
//!
//! A shard gives only what it has freed. The sum of all quotas, spare memory and granted memory
//! therefore never exceeds the node's limit, and no memory is lost.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use velodrome_engine::limits::{DATABASES_MAX, MEMORY_BYTES_MIN};
use velodrome_engine::{EvictionEstimate, JobUsage};
use velodrome_ids::ShardId;

use crate::limits::MEMORY_REQUEST_MS_MAX;

/// The margin for busy collections is their size divided by this, within bounds. It must cover what
/// one turn can write.
const MARGIN_SHARE: u64 = 4;
const MARGIN_BYTES_MIN: u64 = 2 << 20;
const MARGIN_BYTES_MAX: u64 = 16 << 20;

/// The margin for busy collections that need this many bytes.
pub(super) fn margin_of(bytes: u64) -> u64 {
    (bytes / MARGIN_SHARE).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX)
}

/// Memory moves in steps of a shard's fair share divided by this. A shard keeps up to three steps
/// free.
const STEP_SHARE: u64 = 64;
const STEP_BYTES_MIN: u64 = 256 << 10;
const BYTES_BITS: u32 = 48;
const BYTES_MASK: u64 = (1 << BYTES_BITS) - 1;

/// Memory that is assigned to no shard, and the current request for memory.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// Available to any shard.
    pub(super) spare: UnassignedBytes,
    /// Granted to the requester, which has yet to take it.
    pub(super) granted: UnassignedBytes,
    /// `requester + 1: 16 │ bytes not yet promised: 48`; 0 if there is no request.
    request: AtomicU64,
    /// `score: 16 │ idle_ms: 48`: what the requester would evict next.
    estimate: AtomicU64,
    /// When the request was made, or last received memory.
    pub(super) since_ms: AtomicU64,
    /// How many shards could free memory for another shard's busy collection.
    pub(super) donors: AtomicU32,
    /// The memory of the kept databases, as the shards last published it.
    kept_bytes: CachePadded<AtomicU64>,
    /// The memory of the job data, as the shards last published it.
    job_bytes: CachePadded<AtomicU64>,
    /// The memory of each database with a reserve, as the shards last published it.
    physical_db_bytes: CachePadded<[AtomicU64; DATABASES_MAX]>,
    /// By shard.
    job_data: OnceLock<Box<[CachePadded<PublishedJobData>]>>,
    /// The request is for a value that fits only if spared items are evicted.
    pub(super) takes_spared: AtomicBool,
}

/// When a shard's coldest job data was last used, and the quota that its job data needs.
#[derive(Debug, Default)]
struct PublishedJobData {
    /// 0 if there is none.
    coldest_used_ms: AtomicU64,
    needed_bytes: AtomicU64,
}

impl Pool {
    /// The spare memory, whichever limit it belongs to.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare.0.load(Relaxed) & BYTES_MASK
    }

    /// The shard that is requesting memory.
    #[inline]
    pub(super) fn requester(&self) -> Option<ShardId> {
        Self::requester_of(self.request.load(Acquire))
    }

    pub(super) fn requester_of(word: u64) -> Option<ShardId> {
        ((word >> BYTES_BITS) as u16).checked_sub(1).map(ShardId::new)
    }

    /// Starts a shard's request for memory, unless another shard has one. That request is displaced
    /// if it has received nothing for a while, or if its shard could evict its own items and this
    /// one cannot.
    pub(super) fn begin_request(
        &self,
        shard: ShardId,
        bytes: u64,
        estimate: EvictionEstimate,
        now_ms: u64,
    ) -> bool {
        let word = self.request.load(Relaxed);
        let is_taken = Self::requester_of(word).is_some_and(|requester| requester != shard);
        let since_ms = self.since_ms.load(Relaxed);
        let requester_bits = (u64::from(shard.number()) + 1) << BYTES_BITS;
        let has_priority = estimate.score == u16::MAX && self.estimate().score < u16::MAX;
        let must_yield = is_taken && !has_priority && now_ms < since_ms + MEMORY_REQUEST_MS_MAX;
        if must_yield
            || self.request.compare_exchange(word, requester_bits, Relaxed, Relaxed).is_err()
        {
            return false;
        }
        let estimate = u64::from(estimate.score) << BYTES_BITS | estimate.idle_ms.min(BYTES_MASK);
        self.estimate.store(estimate, Relaxed);
        self.takes_spared.store(false, Relaxed);
        self.since_ms.store(now_ms, Relaxed);
        self.request.store(requester_bits | bytes.min(BYTES_MASK), Release);
        true
    }

    pub(super) fn end_request(&self, shard: ShardId) {
        let ended = |word| (Self::requester_of(word) == Some(shard)).then_some(0);
        let _ = self.request.try_update(Relaxed, Relaxed, ended);
    }

    /// The eviction score and idle time of what the shard requesting memory would evict next.
    pub(super) fn estimate(&self) -> EvictionEstimate {
        let word = self.estimate.load(Relaxed);
        EvictionEstimate { score: (word >> BYTES_BITS) as u16, idle_ms: word & BYTES_MASK }
    }

    /// Commits a donor shard to up to `bytes_max` of the outstanding memory request, and returns
    /// the amount.
    pub(super) fn promise(&self, requester: ShardId, bytes_max: u64) -> u64 {
        take_tagged(&self.request, requester.number() + 1, bytes_max)
    }
}

/// Takes up to `bytes_max` from a word `tag: 16 │ bytes: 48` if it has this tag, and returns the amount.
fn take_tagged(word: &AtomicU64, tag: u16, bytes_max: u64) -> u64 {
    let rest = |word| {
        let bytes = UnassignedBytes::bytes_of(word, tag).filter(|bytes| *bytes > 0)?;
        Some(word - bytes.min(bytes_max))
    };
    word.try_update(Relaxed, Relaxed, rest).map_or(0, |word| (word & BYTES_MASK).min(bytes_max))
}

/// `generation 16 │ bytes 48`: only shards that know the node's latest limit may change it.
#[derive(Debug, Default)]
pub(super) struct UnassignedBytes(AtomicU64);

impl UnassignedBytes {
    pub(super) fn bytes_of(word: u64, generation: u16) -> Option<u64> {
        (word >> BYTES_BITS == u64::from(generation)).then_some(word & BYTES_MASK)
    }

    #[inline]
    pub(super) fn bytes(&self, generation: u16) -> u64 {
        Self::bytes_of(self.0.load(Relaxed), generation).unwrap_or(0)
    }

    /// Takes up to `bytes_max` of unassigned memory, and returns how much it took: nothing if the
    /// node's limit has changed since `generation`.
    pub(super) fn take(&self, generation: u16, bytes_max: u64) -> u64 {
        take_tagged(&self.0, generation, bytes_max)
    }

    /// Adds unassigned memory. Returns false if the node's limit has changed since `generation`.
    pub(super) fn add(&self, generation: u16, bytes: u64) -> bool {
        let more = |word| Self::bytes_of(word, generation).map(|_| word + bytes);
        self.0.try_update(Relaxed, Relaxed, more).is_ok()
    }

    /// Rescales the unassigned memory for a new `maxmemory`. Only the first shard to see the limit
    /// does so, because that advances the generation.
    pub(super) fn scale(&self, generation: u16, scale: &Scale) {
        let next = u64::from(generation.wrapping_add(1)) << BYTES_BITS;
        let scaled = |word| Some(next | scale.apply(Self::bytes_of(word, generation)?));
        let _ = self.0.try_update(Relaxed, Relaxed, scaled);
    }
}

/// How a change of the node's limit scales each quota. Every shard keeps `min`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scale {
    min: u64,
    /// The old and the new limit, less the minimums of all shards.
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Scale {
    pub(crate) fn new(shards: u64, min: u64, from: u64, to: u64) -> Self {
        let above_min = |total: u64| total.saturating_sub(shards * min);
        Self { min, from: above_min(from), to: above_min(to) }
    }

    /// Scales an amount by the ratio of the new limit to the old. The amount must not include a
    /// shard's minimum; quota in transit between shards does not.
    pub(crate) fn apply(&self, amount: u64) -> u64 {
        let scaled = u128::from(amount) * u128::from(self.to) / u128::from(self.from.max(1));
        scaled as u64
    }

    /// Scales a shard's quota to the node's new limit. The per-shard minimum is not scaled.
    pub(super) fn quota(&self, quota: u64) -> u64 {
        self.min + self.apply(quota.saturating_sub(self.min))
    }
}

/// A shard's handle to the pool.
#[derive(Debug, Default)]
pub(crate) struct PoolHandle {
    pub(super) pool: Arc<Pool>,
    /// How many times the node's limit had changed when the shard's quota was set.
    pub(crate) generation: u16,
    /// The node's limit divided evenly among the shards.
    pub(crate) fair_share_bytes: u64,
    /// The node's limit, and the number of its shards.
    pub(crate) node_bytes: u64,
    pub(crate) shards: u64,
    /// The node has too little memory to limit the cluster (`replica_memory.rs`).
    pub(super) is_undersized: bool,
    /// This shard's parts of the pool's `kept_bytes`, `job_bytes` and `physical_db_bytes`.
    published_kept_bytes: u64,
    published_job_bytes: u64,
    published_physical_db_bytes: [u64; DATABASES_MAX],
    shard: usize,
}

impl PoolHandle {
    /// The handle of one of `shards` shards, which share `node_bytes`.
    pub(super) fn new(pool: Arc<Pool>, shard: ShardId, shards: u64, node_bytes: u64) -> Self {
        pool.job_data.get_or_init(|| (0..shards).map(|_| CachePadded::default()).collect());
        let shard = shard.index();
        let fair_share_bytes = node_bytes / shards;
        Self { pool, fair_share_bytes, node_bytes, shards, shard, ..Self::default() }
    }

    /// Publishes the memory of this shard's kept items.
    #[inline]
    pub(super) fn publish_kept_bytes(&mut self, bytes: u64) {
        publish(&self.pool.kept_bytes, &mut self.published_kept_bytes, bytes);
    }

    /// The memory of the other shards' kept items.
    pub(super) fn kept_bytes_elsewhere(&self) -> u64 {
        self.pool.kept_bytes.load(Relaxed).saturating_sub(self.published_kept_bytes)
    }

    pub(super) fn publish_job_usage(&mut self, usage: JobUsage, needed_bytes: u64) {
        publish(&self.pool.job_bytes, &mut self.published_job_bytes, usage.bytes);
        if let Some(own) = self.pool.job_data.get().and_then(|all| all.get(self.shard)) {
            own.coldest_used_ms.store(usage.coldest_used_ms.unwrap_or(0), Relaxed);
            own.needed_bytes.store(needed_bytes, Relaxed);
        }
    }

    pub(super) fn exchange_physical_db_bytes(&mut self, physical_db: u8, bytes: u64) -> u64 {
        let total = &self.pool.physical_db_bytes[usize::from(physical_db)];
        publish(total, &mut self.published_physical_db_bytes[usize::from(physical_db)], bytes);
        total.load(Relaxed).saturating_sub(bytes)
    }

    fn job_data_elsewhere(&self) -> impl Iterator<Item = &PublishedJobData> {
        let all = self.pool.job_data.get().into_iter().flatten().enumerate();
        all.filter(|(shard, _)| *shard != self.shard).map(|(_, it)| &**it)
    }

    pub(super) fn job_bytes_elsewhere(&self) -> u64 {
        self.pool.job_bytes.load(Relaxed).saturating_sub(self.published_job_bytes)
    }

    pub(super) fn coldest_job_elsewhere_ms(&self) -> Option<u64> {
        let used_ms = self.job_data_elsewhere().map(|it| it.coldest_used_ms.load(Relaxed));
        used_ms.filter(|it| *it > 0).min()
    }

    /// The quotas that the other shards need for their spared items.
    pub(super) fn needed_elsewhere_bytes(&self) -> u64 {
        let needed = self.job_data_elsewhere().map(|it| it.needed_bytes.load(Relaxed));
        needed.map(|it| it.max(self.min_bytes())).sum()
    }

    /// The smallest amount of memory that moves between shards at a time.
    #[inline]
    pub(super) fn step_bytes(&self) -> u64 {
        (self.fair_share_bytes / STEP_SHARE).max(STEP_BYTES_MIN)
    }

    /// The memory quota that a shard always keeps.
    pub(super) fn min_bytes(&self) -> u64 {
        MEMORY_BYTES_MIN.max(2 * self.step_bytes())
    }

    /// The pool's spare memory.
    #[inline]
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.pool.spare.bytes(self.generation)
    }

    /// Takes `requested_bytes` or one step, whichever is more, up to `bytes_max`. Returns how much was
    /// available.
    pub(crate) fn take(&self, requested_bytes: u64, bytes_max: u64) -> u64 {
        let requested_bytes = requested_bytes.max(self.step_bytes()).min(bytes_max);
        self.pool.spare.take(self.generation, requested_bytes)
    }

    /// Returns memory to the pool. Fails if the node's limit has changed.
    pub(crate) fn give(&self, bytes: u64) -> bool {
        self.pool.spare.add(self.generation, bytes)
    }

    /// Rescales the pool after a change of the node's memory limit.
    pub(crate) fn scale(&mut self, scale: &Scale, fair_share_bytes: u64) {
        self.pool.spare.scale(self.generation, scale);
        self.pool.granted.scale(self.generation, scale);
        (self.generation, self.fair_share_bytes) =
            (self.generation.wrapping_add(1), fair_share_bytes);
    }
}

/// Replaces a shard's part of a sum. All shards read the sum, so it is written only if it changes.
#[inline]
fn publish(sum: &AtomicU64, published_bytes: &mut u64, bytes: u64) {
    let before = std::mem::replace(published_bytes, bytes);
    if bytes != before {
        sum.fetch_add(bytes.wrapping_sub(before), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl PoolHandle {
        /// All memory that is assigned to no shard.
        pub(crate) fn unassigned_bytes(&self) -> u64 {
            self.spare_bytes() + self.pool.granted.bytes(self.generation)
        }
    }

    const MIB: u64 = 1 << 20;

    #[test]
    pub(super) fn only_current_generation_takes_unassigned_memory() {
        let pool = Arc::<Pool>::default();
        let [mut one, mut other] =
            [0, 1].map(ShardId::new).map(|it| PoolHandle::new(pool.clone(), it, 2, 128 * MIB));
        assert!(one.give(10 * MIB) && pool.granted.add(0, 4 * MIB));
        assert_eq!((other.take(1, u64::MAX), other.take(5 * MIB, MIB)), (MIB, MIB));
        let scale = Scale::new(2, MEMORY_BYTES_MIN, 128 * MIB, 66 * MIB);
        one.scale(&scale, 33 * MIB);
        assert_eq!((one.spare_bytes(), one.unassigned_bytes()), (4 * MIB, 6 * MIB));
        assert_eq!((other.unassigned_bytes(), other.take(1, MIB), other.give(MIB)), (0, 0, false));
        other.scale(&scale, 33 * MIB);
        assert_eq!(other.take(50 * MIB, u64::MAX), 4 * MIB, "all there is, scaled once");
    }

    #[test]
    pub(super) fn one_request_at_a_time_and_promises_do_not_exceed_it() {
        let pool = Pool::default();
        let estimate = EvictionEstimate { score: 7, idle_ms: 9 };
        let [first, second] = [0, 1].map(ShardId::new);
        assert!(pool.begin_request(first, 10, estimate, 1000));
        assert!(!pool.begin_request(second, 10, estimate, 1000 + MEMORY_REQUEST_MS_MAX - 1));
        assert_eq!((pool.requester(), pool.estimate()), (Some(first), estimate));
        assert_eq!(
            [pool.promise(second, 6), pool.promise(first, 6), pool.promise(first, 6)],
            [0, 6, 4]
        );
        assert_eq!((pool.promise(first, 6), pool.requester()), (0, Some(first)));
        assert!(
            pool.begin_request(second, 10, estimate, 1000 + MEMORY_REQUEST_MS_MAX),
            "the first has stalled"
        );
        pool.end_request(first);
        assert_eq!(pool.requester(), Some(second));
        pool.end_request(second);
        assert_eq!(pool.requester(), None);
    }
}
