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

use rand::RngExt;

use crate::change::Effects;
use crate::databases::DatabaseSet;
use crate::engine::Engine;
use crate::eviction::PROTECTED_DEAD_SHARE;
use crate::eviction::policy::Order;
use crate::eviction::victim::{SAMPLE_RUN, SurvivalRule};
use crate::index::Directory;
use crate::limits::{
    AGE_TICKS_MAX, EVICTION_SAMPLES, INDEX_SHARE_BYTES, STEP_BYTES_MAX, STEP_ITEMS_MAX,
};
use crate::memory::{Queue, Record, State};

/// Job data is spared up to 1/N of the memory that is neither kept nor reserved.
pub const JOB_DATA_SHARE: u64 = 2;
/// How often an engine estimates the age of its coldest job data.
const COLDEST_SAMPLE_MS: u64 = 100;
/// The idle times of two engines count as equal if they differ by up to 1/N plus so many milliseconds.
/// With less, they would disagree while `EvictionEstimate` sees no reason to move memory between them.
const IDLE_ERROR_SHARE: u64 = 3;
const IDLE_ERROR_MS: u64 = 1000;

/// An engine's job data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobUsage {
    /// Its memory.
    pub bytes: u64,
    /// When the coldest of it was last used, if that is known.
    pub coldest_used_ms: Option<u64>,
}

/// Which job data is spared at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sparing {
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

impl<E: Effects> Engine<E> {
    /// Applies new limits or a new policy.
    pub(crate) fn restart_sparing(&mut self) {
        self.allowance.overdrawn_from_bytes = None;
        self.review_sparing(self.segments.now_ms);
    }

    /// Reviews at most once a millisecond, and only if there is job data or a reserve.
    #[inline]
    pub(crate) fn maintain_sparing(&mut self, now_ms: u64) {
        if (self.index.has_had_job_items() || self.has_reserves())
            && now_ms != self.allowance.reviewed_ms
        {
            self.review_sparing(now_ms);
        }
    }

    /// Publishes this engine's job data, and decides which of it to spare.
    #[inline(never)]
    pub(super) fn review_sparing(&mut self, now_ms: u64) {
        self.allowance.reviewed_ms = now_ms;
        if self.has_reserves() {
            self.review_reserves();
        }
        let node_bytes = self.limits.sparing_node_bytes;
        let is_enabled = node_bytes > 0 && self.policy.kind.can_evict_all();
        let bytes = if is_enabled && self.index.has_had_job_items() { self.job_bytes() } else { 0 };
        self.policy.sparing = if is_enabled { Sparing::All } else { Sparing::Nothing };
        let had_reserves = std::mem::replace(
            &mut self.allowance.had_reserves,
            !self.reserves.physical_dbs.is_empty(),
        );
        if bytes == 0 && self.allowance.job_bytes == 0 && !had_reserves && !self.has_reserves() {
            return;
        }
        if now_ms >= self.allowance.sampled_ms + COLDEST_SAMPLE_MS || bytes == 0 {
            self.allowance.sampled_ms = now_ms;
            self.allowance.coldest_used_ms = self.coldest_used_ms(bytes, now_ms);
        }
        let node_job_bytes = bytes + self.effects.job_bytes_elsewhere();
        let kept_bytes = self.kept_bytes() + self.effects.kept_bytes_elsewhere();
        let allowed_bytes =
            node_bytes.saturating_sub(kept_bytes + self.reserves.bytes()) / JOB_DATA_SHARE;
        let excess_bytes = node_job_bytes.saturating_sub(allowed_bytes).min(bytes);
        if excess_bytes > 0 {
            self.policy.sparing = self.sparing_with_excess(now_ms);
        }
        let is_over_limit = self.is_over_limit();
        let allowance = &mut self.allowance;
        allowance.job_bytes = bytes;
        allowance.excess_bytes = if self.policy.sparing == Sparing::All { 0 } else { excess_bytes };
        if !is_over_limit {
            allowance.overdrawn_from_bytes = None;
        }
        let own = JobUsage { bytes, coldest_used_ms: allowance.coldest_used_ms };
        self.effects.publish_job_usage(own, self.limit_for_job_bytes(self.spared_bytes()));
    }

    /// Estimates when the coldest job data that this engine could evict was last used, if other engines
    /// need to know.
    fn coldest_used_ms(&mut self, job_bytes: u64, now_ms: u64) -> Option<u64> {
        if job_bytes == 0 || self.engines == 1 || self.policy.kind.order() != Order::Recency {
            return None;
        }
        // A few large collections among many strings are found only through their values.
        let mut found: Vec<_> =
            (0..SAMPLE_RUN).filter_map(|_| self.large.sample(&mut self.rng)).collect();
        found.retain(|at| !self.is_replica(self.hash_at(*at).slot));
        for _ in 0..EVICTION_SAMPLES / 4 {
            let kept = self.policy.skipped_physical_dbs();
            self.index.sample(&mut self.rng, kept, SAMPLE_RUN, |_, at| found.push(at));
        }
        let records = found.into_iter().map(|at| self.segments.record(at));
        let jobs = records.filter(|it| it.is_job_data() && self.policy.is_evictable(*it));
        let idle_ms = jobs.map(|it| self.policy.idle_ms(it.shape().access(), now_ms)).max()?;
        Some(now_ms.saturating_sub(idle_ms))
    }

    /// While there is an excess, job data is still spared if some is clearly colder: at the head of
    /// `Queue::Spared`, or in another engine.
    fn sparing_with_excess(&self, now_ms: u64) -> Sparing {
        if self.policy.kind.order() != Order::Recency {
            return Sparing::Nothing;
        }
        let idle_ms =
            now_ms.saturating_sub(self.effects.coldest_job_elsewhere_ms().unwrap_or(now_ms));
        let as_cold_ms = (idle_ms - idle_ms / IDLE_ERROR_SHARE).saturating_sub(IDLE_ERROR_MS);
        let as_cold = (as_cold_ms > 0).then(|| self.policy.lru.last_used_by(now_ms - as_cold_ms));
        let Some(head) = self.segments.oldest_of(Queue::Spared).map(|it| self.segments.segment(it))
        else {
            return as_cold.map_or(Sparing::Nothing, Sparing::Above);
        };
        // The scores of the oldest items rise, because their ages are clamped.
        let score_min = self.policy.lru.now() - u64::from(AGE_TICKS_MAX);
        match as_cold {
            Some(score) if score < head.mean_access_tick() => Sparing::All,
            // The first jobs after a pause share a segment with much older items.
            _ => Sparing::Above(head.newest.min(as_cold.unwrap_or(u64::MAX)).max(score_min)),
        }
    }

    /// Counts removed job data towards the excess, so that no more than that is evicted.
    #[inline]
    pub(crate) fn reduce_excess(&mut self, bytes: u64) {
        let excess_bytes = &mut self.allowance.excess_bytes;
        if *excess_bytes > 0 {
            *excess_bytes = excess_bytes.saturating_sub(bytes);
            if *excess_bytes == 0 {
                self.policy.sparing = Sparing::All;
            }
        }
    }

    /// Whether any item of a primary slot may be spared.
    #[inline]
    pub(super) fn is_sparing(&self) -> bool {
        self.is_sparing_jobs() || self.has_reserves() && self.reserved_items() > 0
    }

    #[inline]
    fn is_sparing_jobs(&self) -> bool {
        self.policy.sparing != Sparing::Nothing
            && self.index.has_had_job_items()
            && self.index.job_items(self.policy.skipped_physical_dbs()).0 > 0
    }

    /// Memory of the spared items at the latest review, including replica slots.
    #[inline]
    pub fn spared_bytes(&self) -> u64 {
        self.allowance.job_bytes.saturating_sub(self.allowance.excess_bytes) + self.reserved_bytes()
    }

    /// The numbers of job data items that are certain to be spared: in primary slots, and in all.
    pub(crate) fn spared_items(&self) -> (u64, u64) {
        match self.policy.sparing {
            Sparing::All => self.index.job_items(self.policy.skipped_physical_dbs()),
            Sparing::Above(_) | Sparing::Nothing => (0, 0),
        }
    }

    /// Number of items that are neither kept nor certain to be spared, including replica slots.
    pub fn cache_items(&self) -> u64 {
        self.unkept_items() - self.reserved_items() - self.spared_items().1
    }

    /// Whether any item may be evicted without resorting to spared ones.
    #[inline]
    pub fn can_evict_unspared(&self) -> bool {
        match self.is_sparing() {
            true => self.allowance.excess_bytes > 0 || self.has_other_items(),
            false => self.can_evict_any(),
        }
    }

    /// Whether a primary slot has an item that is neither kept, reserved, spared job data nor growing.
    fn has_other_items(&self) -> bool {
        let kept = self.policy.skipped_physical_dbs();
        let spares_jobs = self.is_sparing_jobs();
        let others =
            self.evictable_items() - if spares_jobs { self.index.job_items(kept).0 } else { 0 };
        let growing = self.policy.growing_collection.and_then(|it| self.large.record_address(it));
        let is_other = |at| {
            let record = self.segments.record(at);
            let is_spared =
                spares_jobs && record.is_job_data() || kept.contains(record.shape().physical_db());
            !is_spared && self.policy.is_evictable(record)
        };
        others > u64::from(growing.is_some_and(is_other))
    }

    /// Estimates the lowest memory limit that has room for the spared and the kept items. `None` if
    /// nothing is spared.
    #[inline]
    pub fn limit_for_spared_items(&self) -> Option<u64> {
        let bytes = self.spared_bytes();
        (bytes > 0).then(|| self.limit_for_job_bytes(bytes))
    }

    fn limit_for_job_bytes(&self, bytes: u64) -> u64 {
        let shares = self.index.items() * INDEX_SHARE_BYTES as u64;
        let overhead = self.large.bytes() - self.large.value_bytes() + self.reserve_bytes();
        bytes + self.kept_item_bytes() + self.index_bytes().saturating_sub(shares) + overhead
    }

    /// `reclaim_step` while items are spared.
    pub(super) fn reclaim_beside_spared(&mut self, now_ms: u64) -> bool {
        let has_others = self.has_other_items();
        let has_excess = self.allowance.excess_bytes > 0 && !self.only_growing_collection_left();
        has_excess && self.choose_excess()
            || (has_others || has_excess)
                && (self.reclaim_by_policy(now_ms) || self.reclaim_by_item(now_ms))
            // Samples may miss the few items that are not spared, but not for ever.
            || has_others
            || self.compact_most_dead(self.segments.segment_len() / PROTECTED_DEAD_SHARE as usize)
            || self.overdraft_bytes_max(0) == 0
                && (self.compact_any() || self.is_over_limit() && self.evict_spared(now_ms))
    }

    /// Starts to evict from the head of `Queue::Spared`, if there is an excess. If most of its items have
    /// been used again or are reserved, it declines every other time, so that no write waits until all are copied.
    fn choose_excess(&mut self) -> bool {
        let Sparing::Above(score_max) = self.policy.sparing else { return false };
        let head = self.segments.oldest_of(Queue::Spared).filter(|_| self.survivors_fit());
        let Some(number) = head else { return false };
        let has_alternative = self.has_other_items() || self.has_reserves();
        if !self.frees_enough(number, score_max) && has_alternative && self.rng.random() {
            return false;
        }
        while self.segments.segment(number).state == State::Open {
            self.segments.seal(Queue::Spared);
        }
        self.evacuate(number, SurvivalRule::EvictUpTo(score_max))
    }

    /// One bounded step of evicting about `bytes` from the head of `Queue::Spared`, which sampling rarely
    /// finds. Returns whether there is an excess to evict.
    pub(super) fn evict_excess(&mut self, bytes: u64, now_ms: u64) -> bool {
        self.review_sparing(now_ms);
        matches!(self.policy.sparing, Sparing::Above(_))
            && (self.victim.is_active() || self.choose_excess())
            && self.walk((bytes as usize).min(STEP_BYTES_MAX), now_ms)
    }

    /// Lets a write of `bytes` exceed the quota instead of evicting spared items, if the node is about to
    /// free that memory elsewhere. Returns whether it may.
    pub(super) fn overdraw_for_spared(&mut self, bytes: u64) -> bool {
        let used_bytes = self.accounted_bytes();
        let from_bytes = *self.allowance.overdrawn_from_bytes.get_or_insert(used_bytes);
        if !self.is_sparing()
            || used_bytes.saturating_sub(from_bytes) >= self.overdraft_bytes_max(bytes)
        {
            return false;
        }
        self.ceiling = self.ceiling.max(used_bytes + bytes + self.reserve_bytes());
        true
    }

    /// How far writes may exceed the quota; 0 if the node cannot find `bytes` more for this engine.
    fn overdraft_bytes_max(&self, bytes: u64) -> u64 {
        let kept = self.policy.skipped_physical_dbs();
        let (jobs, jobs_with_replicas) = self.index.job_items(kept);
        let replicas =
            self.unkept_items() - self.reserved_items() - self.index.count(kept, Directory::len);
        // The primaries of replica slots evict when this engine reports a shortage.
        let needed_bytes = match replicas > jobs_with_replicas - jobs {
            true => self.limit_for_job_bytes(self.spared_bytes()),
            false => {
                self.accounted_bytes().max(self.limits.memory_bytes_max) + self.reserve_bytes()
            }
        };
        self.effects.overdraft_bytes_max(needed_bytes + bytes)
    }

    /// One bounded step of [`Engine::free_for_other_shards`] that may evict spared items.
    pub fn free_spared_for_other_shards(&mut self, bytes: u64, now_ms: u64) {
        if self.unneeded_bytes() < bytes && !self.reclaim_step(now_ms) {
            // Evicting frees nothing until a segment has enough dead records to be compacted.
            let target = self.stored_bytes().saturating_sub(bytes - self.unneeded_bytes());
            for _ in 0..STEP_ITEMS_MAX / EVICTION_SAMPLES {
                if self.stored_bytes() <= target || !self.evict_spared(now_ms) {
                    break;
                }
            }
        }
    }

    /// The last resort: evicts the coldest item, or one of the coldest, although it is spared job data. Returns
    /// whether there was one.
    pub(super) fn evict_spared(&mut self, now_ms: u64) -> bool {
        self.is_sparing_jobs() && self.evict_unreserved(now_ms)
    }

    /// `evict_one` for the item limit, which only takes reserved items if there are no others.
    pub(crate) fn evict_any_one(&mut self, now_ms: u64) -> bool {
        self.evict_unreserved(now_ms) || {
            self.policy.reserved_physical_dbs = DatabaseSet::NONE;
            let has_evicted = self.evict_unreserved(now_ms);
            self.review_reserves();
            has_evicted
        }
    }

    fn evict_unreserved(&mut self, now_ms: u64) -> bool {
        let sparing = core::mem::take(&mut self.policy.sparing);
        let has_evicted = self.evict_one(now_ms);
        // Unless that has ended the excess.
        if self.policy.sparing == Sparing::Nothing {
            self.policy.sparing = sparing;
        }
        has_evicted
    }
}
