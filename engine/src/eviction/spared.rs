//! Spared items: those that are not evicted while they stay within an allowance.
//!
//! Job data (`memory/job_data.rs`) has an allowance of half the node's memory that is not kept. Unlike
//! a kept database, it has no limit and never causes a write to be rejected:
//!
//! - A spared record that the policy would evict moves to `Queue::Spared` instead. Eviction passes over
//!   that queue, so a flood copies each record once, and the queue is in the order of eviction.
//! - Above the allowance, the *excess* competes like any other item. The head of the queue goes first.
//!   A shard leaves the excess to others that have clearly colder job data.
//! - An engine with nothing else to evict exceeds its quota while the node has memory to free for it.
//!   Only if there is none does it evict spared items.
//!
//! The item limit spares nothing. Databases with a reserve are spared too (`reserves.rs`).

use rand::rngs::SmallRng;

use crate::budget::Budget;
use crate::dataset::Dataset;
use crate::effect::{Effects, JobUsage};
use crate::eviction::evictable::SAMPLE_RUN;
use crate::eviction::policy::kind::Order;
use crate::eviction::policy::{PolicyState, Sparing};
use crate::eviction::reserves::Reserves;
use crate::limits::{AGE_TICKS_MAX, EVICTION_SAMPLES};
use crate::memory::Queue;

/// Job data is spared up to 1/N of the memory that is neither kept nor reserved.
pub const JOB_DATA_SHARE: u64 = 2;
/// How often an engine estimates the age of its coldest job data.
const COLDEST_SAMPLE_MS: u64 = 100;
/// The idle times of two engines count as equal if they differ by up to 1/N plus so many milliseconds.
/// With less, they would disagree while `EvictionEstimate` sees no reason to move memory between them.
const IDLE_ERROR_SHARE: u64 = 3;
const IDLE_ERROR_MS: u64 = 1000;

/// The result of the latest review, and what has happened since.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    reviewed_ms: u64,
    sampled_ms: u64,
    coldest_used_ms: Option<u64>,
    job_bytes: u64,
    /// The job data that this engine may still evict.
    excess_bytes: u64,
    had_reserves: bool,
    /// The usage when a write first exceeded the present quota.
    overdrawn_from_bytes: Option<u64>,
}

impl Allowance {
    /// Notes that a write exceeds the quota. Returns the usage at which the first one did.
    pub(crate) fn begin_overdraft(&mut self, used_bytes: u64) -> u64 {
        *self.overdrawn_from_bytes.get_or_insert(used_bytes)
    }

    /// Notes that usage is within the quota, or that there is a new one.
    pub(crate) fn end_overdraft(&mut self) {
        self.overdrawn_from_bytes = None;
    }

    #[inline(always)]
    pub(crate) fn excess_bytes(&self) -> u64 {
        self.excess_bytes
    }

    #[inline(always)]
    pub(crate) fn reviewed_ms(&self) -> u64 {
        self.reviewed_ms
    }

    /// Decides which job data to spare. Returns what the other engines must know, if anything.
    #[expect(clippy::too_many_arguments, reason = "it takes the other parts one by one")]
    pub(crate) fn review(
        &mut self,
        now_ms: u64,
        dataset: &Dataset,
        policy: &mut PolicyState,
        reserves: &Reserves,
        budget: &Budget,
        rng: &mut SmallRng,
        effects: &impl Effects,
    ) -> Option<JobUsage> {
        self.reviewed_ms = now_ms;
        let node_bytes = budget.limits().sparing_node_bytes;
        let is_enabled = node_bytes > 0 && policy.kind.can_evict_all();
        let bytes = if is_enabled && dataset.index.has_had_job_items() {
            policy.job_bytes(dataset)
        } else {
            0
        };
        policy.sparing = if is_enabled { Sparing::All } else { Sparing::Nothing };
        let had_reserves = std::mem::replace(&mut self.had_reserves, reserves.has_reserves());
        if bytes == 0 && self.job_bytes == 0 && !had_reserves && !reserves.has_reserves() {
            return None;
        }
        if now_ms >= self.sampled_ms + COLDEST_SAMPLE_MS || bytes == 0 {
            self.sampled_ms = now_ms;
            self.coldest_used_ms =
                self.coldest_used_ms(bytes, now_ms, dataset, policy, budget, rng);
        }
        let node_job_bytes = bytes + effects.job_bytes_elsewhere();
        let kept_bytes = policy.kept_bytes(dataset) + effects.kept_bytes_elsewhere();
        let allowed_bytes =
            node_bytes.saturating_sub(kept_bytes + reserves.bytes()) / JOB_DATA_SHARE;
        let excess_bytes = node_job_bytes.saturating_sub(allowed_bytes).min(bytes);
        if excess_bytes > 0 {
            policy.sparing = self.sparing_with_excess(now_ms, dataset, policy, effects);
        }
        self.job_bytes = bytes;
        self.excess_bytes = if policy.sparing == Sparing::All { 0 } else { excess_bytes };
        Some(JobUsage { bytes, coldest_used_ms: self.coldest_used_ms })
    }

    /// Estimates when the coldest job data that this engine could evict was last used, if other engines
    /// need to know.
    fn coldest_used_ms(
        &self,
        job_bytes: u64,
        now_ms: u64,
        dataset: &Dataset,
        policy: &PolicyState,
        budget: &Budget,
        rng: &mut SmallRng,
    ) -> Option<u64> {
        if job_bytes == 0 || budget.engines() == 1 || policy.kind.order() != Order::Recency {
            return None;
        }
        // A few large collections among many strings are found only through their values.
        let mut found: Vec<_> = (0..SAMPLE_RUN).filter_map(|_| dataset.large.sample(rng)).collect();
        found.retain(|at| !dataset.index.is_replica(dataset.hash_at(*at).slot));
        for _ in 0..EVICTION_SAMPLES / 4 {
            let kept = policy.skipped_physical_dbs();
            dataset.index.sample(rng, kept, SAMPLE_RUN, |_, at| found.push(at));
        }
        let records = found.into_iter().map(|at| dataset.segments.record(at));
        let jobs = records.filter(|it| it.is_job_data() && policy.is_evictable(*it));
        let idle_ms = jobs.map(|it| policy.idle_ms(it.shape().access(), now_ms)).max()?;
        Some(now_ms.saturating_sub(idle_ms))
    }

    /// While there is an excess, job data is still spared if some is clearly colder: at the head of
    /// `Queue::Spared`, or in another engine.
    fn sparing_with_excess(
        &self,
        now_ms: u64,
        dataset: &Dataset,
        policy: &PolicyState,
        effects: &impl Effects,
    ) -> Sparing {
        if policy.kind.order() != Order::Recency {
            return Sparing::Nothing;
        }
        let idle_ms = now_ms.saturating_sub(effects.coldest_job_elsewhere_ms().unwrap_or(now_ms));
        let as_cold_ms = (idle_ms - idle_ms / IDLE_ERROR_SHARE).saturating_sub(IDLE_ERROR_MS);
        let as_cold = (as_cold_ms > 0).then(|| policy.lru.last_used_by(now_ms - as_cold_ms));
        let Some(head) =
            dataset.segments.oldest_of(Queue::Spared).map(|it| dataset.segments.segment(it))
        else {
            return as_cold.map_or(Sparing::Nothing, Sparing::Above);
        };
        // The scores of the oldest items rise, because their ages are clamped.
        let score_min = policy.lru.now() - u64::from(AGE_TICKS_MAX);
        match as_cold {
            Some(score) if score < head.mean_access_tick() => Sparing::All,
            // The first jobs after a pause share a segment with much older items.
            _ => Sparing::Above(head.newest.min(as_cold.unwrap_or(u64::MAX)).max(score_min)),
        }
    }

    /// Counts removed job data towards the excess, so that no more than that is evicted.
    #[inline]
    pub(crate) fn reduce_excess(&mut self, bytes: u64, policy: &mut PolicyState) {
        let excess_bytes = &mut self.excess_bytes;
        if *excess_bytes > 0 {
            *excess_bytes = excess_bytes.saturating_sub(bytes);
            if *excess_bytes == 0 {
                policy.sparing = Sparing::All;
            }
        }
    }

    /// Memory of the spared items at the latest review, including replica slots.
    #[inline]
    pub(crate) fn spared_bytes(&self, dataset: &Dataset, policy: &PolicyState) -> u64 {
        self.job_bytes.saturating_sub(self.excess_bytes) + policy.reserved_bytes(dataset)
    }
}
