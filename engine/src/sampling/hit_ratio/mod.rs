//! Hit-ratio curves (miss-ratio curves): how many reads would hit with more or less memory.
//!
//! Under LRU, a read hits if the cache can fit everything accessed since the key's last access: its
//! *reuse distance*. The engine measures that for a sample of the keys, which it keeps tracking
//! after they are evicted (SHARDS: Waldspurger et al., FAST '15). Deleted and expired keys miss at
//! any size. Kept databases hit at any size, and their memory adds to every other key's distance.
//! Reserves and other policies deviate from LRU, so each distance is made to agree with what the read has found.
//!
//! | module | purpose |
//! |---|---|
//! | `stack` | the LRU stack of sampled keys |
//! | `curve` | reads by reuse distance, and the resulting curves |
//! | `prefixes` | memory and reads by key prefix |
//!
//! Keys outside the sample cost one comparison. With few keys, most are sampled, so tracking pauses
//! for the rest of any minute in which it has seen its share of `USES_PER_ROUND_MAX` accesses.

pub(crate) mod curve;
pub(crate) mod prefixes;
mod stack;

use serde::{Deserialize, Serialize};

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::effect::Cause;
use crate::eviction::policy::PolicyState;
use crate::key::KeyHash;
use crate::limits::INDEX_SHARE_BYTES;
use crate::memory::Address;
use crate::sampling::Sampling;
use crate::sampling::hit_ratio::curve::{Curve, Distances, Reads};
use crate::sampling::hit_ratio::prefixes::{Prefix, Prefixes};
use crate::sampling::hit_ratio::stack::Stack;
use crate::stats::{Size, Stats};

const ROUND_MS: u64 = 60_000;
/// Maximum accesses that a single engine tracks per round. Each costs several hundred instructions.
const USES_PER_ROUND_MAX: u32 = 1 << 17;
/// An engine samples at least 1/N as many keys as a single one.
const SAMPLE_SHARE_MAX: usize = 4;
/// Decay of earlier reads per round, for a half-life of ten rounds.
const DECAY: f32 = 0.933;

/// One engine's estimate of its hit ratio at other sizes, from its recent reads. `MEMORY FORECAST`
/// returns it as JSON, so the serialised field names are fixed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HitRatioCurves {
    /// The number of reads behind the estimate, exponentially decayed.
    pub reads: f32,
    /// Of those, the hits.
    pub hits: f32,
    /// Hits by capacity in bytes.
    pub by_bytes: Curve,
    /// Hits by capacity in items.
    pub by_items: Curve,
    /// Current memory usage of the items.
    pub bytes: u64,
    /// Current number of items.
    pub items: u64,
    /// Of those, the items in replica slots. The curves exclude them.
    #[serde(rename = "copies")]
    pub replica_items: u64,
    /// The working set: memory that the accessed keys would take if none had been evicted.
    #[serde(rename = "wanted_bytes")]
    pub working_set_bytes: u64,
    /// The working set in items.
    #[serde(rename = "wanted_items")]
    pub working_set_items: u64,
    /// Memory and reads by key prefix.
    pub prefixes: Vec<Prefix>,
}

/// Tracks the reuse distances of sampled keys.
#[derive(Debug, Default)]
pub(crate) struct ReuseTracker {
    /// The stack's sampling threshold; 0 while tracking is paused.
    threshold: u32,
    uses_per_round: u32,
    uses_left: u32,
    round_ends_ms: u64,
    /// The engine's hits and misses when `reads` was last brought up to date.
    last_hits_and_misses: (u64, u64),
    /// All reads while tracking was not paused, sampled or not.
    reads: Reads,
    stack: Stack,
    by_bytes: Distances,
    by_items: Distances,
    prefixes: Prefixes,
}

impl ReuseTracker {
    /// The tracker of one of several engines. Their curves are merged, so each needs fewer keys and
    /// accesses for the same error.
    pub(crate) fn new(engines: usize) -> Self {
        let share = (engines / 2).clamp(1, SAMPLE_SHARE_MAX);
        let uses_per_round = USES_PER_ROUND_MAX / share as u32;
        Self { stack: Stack::new(share), uses_per_round, ..Self::default() }
    }

    /// Whether a key with this hash fragment is in the sample.
    #[inline(always)]
    pub(crate) fn is_sampled(&self, fragment: u32) -> bool {
        fragment < self.threshold
    }

    /// Clears all read counts, along with the engine's counters.
    pub(crate) fn reset(&mut self) {
        self.decay(0.0);
        self.last_hits_and_misses = (0, 0);
        self.round_ends_ms = 0;
    }

    /// Drops the keys of a flushed physical database.
    pub(crate) fn on_flush(&mut self, physical_db: u8) {
        self.stack.retain(|hash| hash.physical_db != physical_db);
        self.round_ends_ms = 0;
    }

    /// Adds the engine's hits and misses since the last call to the read totals, unless tracking is
    /// paused.
    fn count_reads(&mut self, counters: &Counters) {
        let gets = counters.gets();
        let (hits, misses) =
            core::mem::replace(&mut self.last_hits_and_misses, (gets.hits, gets.misses));
        if self.threshold > 0 {
            self.reads.add(true, (gets.hits - hits) as f32);
            self.reads.add(false, (gets.misses - misses) as f32);
        }
    }

    fn decay(&mut self, factor: f32) {
        let sampled = self.by_bytes.reads_mut().chain(self.by_items.reads_mut());
        let all = sampled.chain(self.prefixes.reads_mut()).chain([&mut self.reads]);
        all.for_each(|reads| reads.decay(factor));
    }
}

const _: () = assert!(stack::BYTES + 2 * curve::BYTES + prefixes::BYTES <= 64 << 10);

impl Sampling {
    /// The hit-ratio curves of an engine whose current totals are `stats`.
    pub(crate) fn curves(
        &mut self,
        stats: &Stats,
        dataset: &Dataset,
        policy: &PolicyState,
        counters: &Counters,
    ) -> HitRatioCurves {
        self.reuse_tracker.count_reads(counters);
        let Stats { live_bytes, index_bytes, large_bytes, items, replica_items, .. } = *stats;
        let working_set = self.reuse_tracker.stack.total().plus(policy.kept_size(dataset));
        let ReuseTracker { reads, stack, by_bytes, by_items, prefixes, .. } = &self.reuse_tracker;
        HitRatioCurves {
            reads: reads.all(),
            hits: reads.hits,
            by_bytes: by_bytes.curve(*reads),
            by_items: by_items.curve(*reads),
            bytes: live_bytes + index_bytes + large_bytes,
            items,
            replica_items,
            working_set_bytes: working_set.bytes,
            working_set_items: working_set.items,
            prefixes: prefixes.report(stack, &self.biggest_items(0, dataset).collect::<Vec<_>>()),
        }
    }

    /// Records the reuse distance of a read, and moves the key to the top of the LRU stack.
    #[expect(clippy::too_many_arguments, reason = "a struct would spill the key on every access")]
    pub(crate) fn track(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        is_read: bool,
        now_ms: u64,
        dataset: &Dataset,
        policy: &PolicyState,
        counters: &Counters,
    ) {
        if dataset.index.is_replica(hash.slot)
            || policy.kept_physical_dbs().contains(hash.physical_db)
        {
            return;
        }
        let bytes = dataset.find_live_by_hash(hash, now_ms).map(|at| dataset.bytes_at(at));
        let ReuseTracker { stack, by_bytes, by_items, prefixes, .. } = &mut self.reuse_tracker;
        if is_read {
            let cached = || cached_size(dataset);
            let is_hit = bytes.is_some();
            let distance = stack.distance(hash, is_hit, now_ms);
            let distance = distance.map(|it| it.plus(policy.kept_size(dataset)));
            let distance = if is_hit {
                // A key that was inserted untracked, for example from disk, has no distance.
                Some(distance.map_or_else(cached, |it| it.combine(cached(), u64::min)))
            } else {
                let reserved = || stack.cached_before(hash, policy.reserved_physical_dbs);
                distance.map(|it| it.plus(reserved()).combine(cached(), u64::max))
            };
            by_bytes.add(distance.map(|it| it.bytes), is_hit, stack.weight());
            by_items.add(distance.map(|it| it.items), is_hit, stack.weight());
        }
        match bytes {
            Some(bytes) => stack.push(hash, bytes, || prefixes.number_of(key)),
            None if is_read => {}
            // A miss on a write: deleting an evicted key would have removed it from a larger cache
            // too.
            None => stack.remove(hash),
        }
        let reuse_tracker = &mut self.reuse_tracker;
        reuse_tracker.threshold = reuse_tracker.stack.threshold();
        reuse_tracker.uses_left -= 1;
        if reuse_tracker.uses_left == 0 {
            reuse_tracker.count_reads(counters);
            reuse_tracker.threshold = 0;
        }
    }

    /// Samples a read for the hot keys and the prefixes, if it was selected. Returns how many reads
    /// it stands for.
    pub(crate) fn sample_hot_read(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        now_ms: u64,
        dataset: &Dataset,
    ) -> Option<u32> {
        let weight = self.hot_keys.sample_weight()?;
        // Sample by access here: sampling by key would miss a prefix with a few hot keys.
        if self.reuse_tracker.threshold > 0 {
            let is_hit = dataset.find_live_by_hash(hash, now_ms).is_some();
            self.reuse_tracker.prefixes.count(key, is_hit, weight as f32);
        }
        self.sample_hot_key(hash, key, now_ms);
        Some(weight)
    }

    /// Tracks the removal of the item at `at`, even while tracking is paused.
    #[inline(always)]
    pub(crate) fn track_removal(
        &mut self,
        hash: KeyHash,
        at: Address,
        cause: Cause,
        dataset: &Dataset,
    ) {
        let stack = &mut self.reuse_tracker.stack;
        if hash.fragment < stack.threshold() {
            match cause {
                Cause::Evicted => stack.evict(hash, dataset.segments.record(at).expires_at_ms()),
                Cause::Deleted | Cause::Expired => stack.remove(hash),
            }
        }
    }

    /// Begins the next tracking round when it is due.
    #[inline]
    pub(crate) fn maintain_reuse_tracker(
        &mut self,
        now_ms: u64,
        dataset: &Dataset,
        counters: &Counters,
    ) {
        if now_ms >= self.reuse_tracker.round_ends_ms {
            self.begin_round(now_ms, dataset, counters);
        }
    }

    /// Starts the next minute of hit-ratio tracking: decays old counts, prunes keys that are gone,
    /// and resumes sampling if it was paused.
    #[cold]
    #[inline(never)]
    fn begin_round(&mut self, now_ms: u64, dataset: &Dataset, counters: &Counters) {
        let reuse_tracker = &mut self.reuse_tracker;
        let index = &dataset.index;
        reuse_tracker.count_reads(counters);
        // An idle cache keeps its estimate.
        if reuse_tracker.uses_left < reuse_tracker.uses_per_round {
            reuse_tracker.decay(DECAY);
        }
        let is_present = |hash: KeyHash| {
            let has_slot =
                index.directory(hash.physical_db).is_some_and(|it| it.slot_len(hash.slot) > 0);
            has_slot && !index.is_replica(hash.slot)
        };
        reuse_tracker.stack.prune(is_present, now_ms);
        reuse_tracker.prefixes.prune(&mut reuse_tracker.stack);
        reuse_tracker.threshold = reuse_tracker.stack.threshold();
        reuse_tracker.uses_left = reuse_tracker.uses_per_round;
        reuse_tracker.round_ends_ms = now_ms + ROUND_MS;
    }
}

/// The items of all databases, excluding replica slots.
fn cached_size(dataset: &Dataset) -> Size {
    let items = dataset.index.primary_items();
    let bytes = dataset.segments.totals().live_bytes + dataset.large.bytes();
    let item_bytes = bytes as f64 / dataset.index.items().max(1) as f64 + INDEX_SHARE_BYTES as f64;
    Size { items, bytes: (item_bytes * items as f64) as u64 }
}
