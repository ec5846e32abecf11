//! Chooses the next segment to evacuate.
//!
//! A segment with enough dead bytes is compacted. Otherwise `lru` takes the least recently used
//! segment, which is at the head of one of its queues; the other policies sample. Each choice reads
//! the counters of a few hundred segments and at most `STEP_ITEMS_MAX` records, and frees memory
//! for a segment's worth of writes.
//!
//! A segment should free a share of its size, but never at the cost of items that are in use while
//! much colder ones exist (`PolicyState::evictable_score_max`). Its first records, which are all that is
//! sampled, may well be the hottest of the dataset.

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::eviction::compaction::CompactionDelay;
use crate::eviction::policy::kind::Order;
use crate::eviction::policy::{PolicyState, Sparing};
use crate::eviction::progress::FruitlessWork;
use crate::eviction::reserves::Reserves;
use crate::limits::{
    DUE_SAMPLES_MAX, VICTIM_CANDIDATES_MAX, VICTIM_SAMPLES_MAX, VICTIM_SHORTLIST_MAX,
};
use crate::memory::{Queue, State};
use crate::stats::Work;

/// A segment of which 1/N is dead is compacted before a write is rejected.
pub(crate) const BEFORE_REJECTION_DEAD_SHARE: usize = 256;
/// A segment of which 1/N is dead is compacted before items of another one are evicted.
const COMPACT_SHARE: usize = 4;
/// The least recently used segment must free at least 1/N of its size.
const LRU_RECLAIM_SHARE: usize = 8;
/// A segment chosen by sampling must free at least 1/N of its size.
const SAMPLED_SHARE: usize = 4;

/// The compression of one segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompressionPass {
    /// How many more bytes of hot records may stay raw. Bounding them ensures progress.
    pub(crate) hot_bytes_left: usize,
    pub(crate) saved_bytes: usize,
    /// The engine's evictions before it.
    pub(crate) evicted: u64,
}

/// Which records survive when their segment is evacuated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SurvivalRule {
    /// All of them: the segment is compacted.
    KeepAll,
    /// Items with a higher score than this, and protected items.
    EvictUpTo(u64),
    /// Under `s3fifo`, items used often enough; under `fifo`, none.
    ByUses,
}

/// The segment being evacuated, and the state of the search for the next one.
#[derive(Debug, Default)]
pub(crate) struct Victim {
    /// Stays in state `Evacuating` until all of its records are dead or copied.
    evacuating: Option<(u32, SurvivalRule)>,
    /// Set if the latest evacuation compresses values.
    compression: Option<CompressionPass>,
    /// Segment number at which the next search begins.
    hand: usize,
    /// The latest victim was the least recently used segment, and seemed to have only items in use.
    was_hot: bool,
    /// A survivor did not fit, so another attempt now would fail too.
    is_stuck: bool,
    /// Maintenance evicts nothing, because the memory limit is about to rise.
    is_deferred: bool,
    compaction_delay: Option<CompactionDelay>,
    fruitless: FruitlessWork,
}

impl Victim {
    pub(crate) fn is_active(&self) -> bool {
        self.evacuating.is_some()
    }

    /// Allows another attempt to evacuate, after a survivor did not fit.
    #[inline]
    pub(crate) fn retry(&mut self) {
        self.is_stuck = false;
    }

    /// Keeps the remaining items of the segment being evacuated.
    #[inline]
    pub(crate) fn stop_evicting(&mut self) {
        if let Some((_, rule)) = &mut self.evacuating {
            *rule = SurvivalRule::KeepAll;
        }
    }

    /// Makes the current evacuation compress values, or records its progress.
    pub(crate) fn set_compression(&mut self, pass: CompressionPass) {
        self.compression = Some(pass);
    }

    /// The delay before the next compaction. If there is none, it begins now.
    pub(crate) fn compaction_delay(
        &mut self,
        written_bytes: u64,
        dead_bytes: u64,
        now_ms: u64,
    ) -> &mut CompactionDelay {
        self.compaction_delay.get_or_insert(CompactionDelay::new(written_bytes, dead_bytes, now_ms))
    }

    /// Lets the next compaction begin without a delay.
    pub(crate) fn skip_compaction_delay(&mut self) {
        self.compaction_delay = Some(CompactionDelay::default());
    }

    /// Ends the delay, because too little memory is dead to compact any.
    #[inline]
    pub(crate) fn end_compaction_delay(&mut self) {
        self.compaction_delay = None;
    }

    #[inline]
    pub(crate) fn fruitless(&self) -> FruitlessWork {
        self.fruitless
    }

    /// Notes that a step of reclaiming has had a result.
    #[inline]
    pub(crate) fn note_progress(&mut self) {
        self.fruitless = FruitlessWork::default();
    }

    /// Counts a step without a result. Returns whether more such steps may follow.
    #[inline]
    pub(crate) fn note_fruitless(
        &mut self,
        step_bytes: u64,
        growth_bytes: u64,
        segment_len: u64,
    ) -> bool {
        self.fruitless.add(step_bytes, growth_bytes, segment_len)
    }

    #[inline(always)]
    pub(crate) fn evacuating(&self) -> Option<(u32, SurvivalRule)> {
        self.evacuating
    }

    #[inline(always)]
    pub(crate) fn compression(&self) -> Option<CompressionPass> {
        self.compression
    }

    #[inline(always)]
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    #[inline(always)]
    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// Ends the evacuation early. `is_stuck` if that is because a survivor does not fit.
    #[inline]
    pub(crate) fn abort_evacuation(&mut self, is_stuck: bool, dataset: &mut Dataset) {
        self.is_stuck |= is_stuck;
        if let Some((number, _)) = self.evacuating.take() {
            dataset.segments.stop_evacuation(number);
        }
    }

    /// Sets whether `maintain` defers eviction, because the memory limit is about to rise.
    pub(crate) fn defer_eviction(&mut self, is_deferred: bool) {
        self.is_deferred = is_deferred;
    }

    /// When the compaction delay ends, if one is active.
    #[inline]
    pub(crate) fn compaction_due_ms(&self, now_ms: u64) -> Option<u64> {
        self.compaction_delay.map(|delay| delay.until_ms()).filter(|until_ms| *until_ms > now_ms)
    }
}

/// How much memory a segment would free if its lowest-scored items were evicted.
#[derive(Clone, Debug)]
struct ReclaimEstimate {
    number: u32,
    used: usize,
    live: usize,
    /// Scores of a sample of its evictable live records.
    scores: Vec<u64>,
    /// Number of live records sampled.
    sample_count: usize,
}

/// A score that one segment's worth of these samples does not exceed. Unlike the index, segments are a
/// sample by size, which many small items do not dominate.
fn cold_score(estimates: &[ReclaimEstimate]) -> u64 {
    let mut scores: Vec<u64> = estimates.iter().flat_map(|it| &it.scores).copied().collect();
    scores.sort_unstable();
    scores.iter().take(VICTIM_SAMPLES_MAX).next_back().copied().unwrap_or(u64::MAX)
}

impl ReclaimEstimate {
    /// Bytes freed if items with a score of at most `cutoff` are evicted.
    fn reclaimable_bytes(&self, cutoff: u64) -> usize {
        let evicted = self.scores.iter().filter(|score| **score <= cutoff).count();
        self.used - self.live + (self.live * evicted).checked_div(self.sample_count).unwrap_or(0)
    }

    /// Raises `cutoff` until at least 1/`share` of the segment is freed.
    fn cutoff_for(&mut self, cutoff: u64, share: usize) -> u64 {
        let target_bytes = self.used / share;
        if self.reclaimable_bytes(cutoff) >= target_bytes || self.scores.is_empty() {
            return cutoff;
        }
        let dead = self.used - self.live;
        let count =
            (target_bytes.saturating_sub(dead) * self.sample_count).div_ceil(self.live.max(1));
        self.scores.sort_unstable();
        cutoff.max(self.scores[count.clamp(1, self.scores.len()) - 1])
    }
}

/// The parts of an engine that one search for a victim reads and changes.
pub(crate) struct VictimSearch<'a> {
    pub(crate) victim: &'a mut Victim,
    pub(crate) dataset: &'a mut Dataset,
    pub(crate) policy: &'a mut PolicyState,
    pub(crate) reserves: &'a Reserves,
    pub(crate) counters: &'a mut Counters,
    pub(crate) rng: &'a mut SmallRng,
    /// Whether there is enough free memory to copy a segment's non-evictable items out of it.
    pub(crate) survivors_fit: bool,
}

impl VictimSearch<'_> {
    /// Chooses a segment and starts to evacuate it: one with enough dead bytes, otherwise one with
    /// low-scored items. Returns whether there is one.
    pub(crate) fn choose_victim(&mut self) -> bool {
        let candidates = self.candidates();
        let Some((most_dead, dead)) = self.most_dead(&candidates) else { return false };
        if dead * COMPACT_SHARE >= self.dataset.segments.segment_len() {
            return self.evacuate(most_dead, SurvivalRule::KeepAll);
        }
        match self.policy.kind.order() {
            Order::Recency if self.policy.evicts_in_order() => {
                self.choose_lru() || self.choose_sampled(candidates, most_dead)
            }
            Order::Random if self.policy.evicts_in_order() => self.choose_random(candidates),
            _ => self.choose_sampled(candidates, most_dead),
        }
    }

    fn choose_random(&mut self, mut candidates: Vec<u32>) -> bool {
        candidates
            .retain(|number| !self.policy.is_passed_over(*number, self.dataset, self.reserves));
        if candidates.is_empty() {
            return false;
        }
        let number = candidates[self.rng.random_range(0..candidates.len())];
        self.evacuate(number, SurvivalRule::EvictUpTo(u64::MAX))
    }

    /// Chooses the least recently used segment. In a row of segments whose items are in use, it declines
    /// every other time, so that no write waits until all of them are copied.
    ///
    /// On a recorded trace, the miss ratio is then 0.008 above that of exact LRU; choosing the
    /// segment that frees the most memory makes it 0.017.
    fn choose_lru(&mut self) -> bool {
        let heads = Queue::ALL
            .into_iter()
            .filter_map(|queue| self.policy.evictable_head(queue, self.dataset, self.reserves));
        let is_eligible = |number: &u32| {
            let segment = self.dataset.segments.segment(*number);
            // A segment of survivors may take long to fill. It must be evictable while half full,
            // or its old items would outlive all others.
            let survivors = segment.queue != Queue::New && segment.live > 0;
            segment.state == State::Sealed || segment.state == State::Open && survivors
        };
        let age = |number: &u32| self.dataset.segments.segment(*number).mean_access_tick();
        let Some(number) = heads.filter(is_eligible).min_by_key(age) else { return false };
        let segment = *self.dataset.segments.segment(number);
        if segment.state == State::Open {
            self.dataset.segments.seal(segment.queue);
        }
        let mut work = Work::default();
        let mut estimate = self.estimate(number, DUE_SAMPLES_MAX, &mut work);
        self.counters.record_step(work);
        // Records that are spared or became kept here must move once, which frees nothing. A write
        // must not wait for all of them.
        let protects = !self.policy.can_evict_all() || self.policy.is_sparing(self.dataset);
        if protects && estimate.scores.is_empty() && self.rng.random() {
            return false;
        }
        self.policy.lru.set_horizon(segment.mean_access_tick());
        let score_max = self.policy.evictable_score_max(segment.mean_access_tick());
        let cutoff = estimate.cutoff_for(segment.newest, LRU_RECLAIM_SHARE).min(score_max);
        let is_hot = estimate.reclaimable_bytes(cutoff) < estimate.used / LRU_RECLAIM_SHARE
            && cutoff == score_max;
        let declines = is_hot && self.victim.was_hot;
        self.victim.was_hot = is_hot && !declines;
        !declines && self.evacuate(number, SurvivalRule::EvictUpTo(cutoff))
    }

    /// Samples for the segment that frees the most memory by evicting low-scored items. With
    /// protected items, it must free enough to justify the copying.
    fn choose_sampled(&mut self, mut shortlist: Vec<u32>, most_dead: u32) -> bool {
        let mut work = Work::default();
        let cutoff = self.policy.cutoff(&mut work, self.dataset, self.rng);
        // Compare the oldest segments, some others at random, and the one with the most dead bytes.
        // Segments of protected queues have little to evict, unless their items have lost their
        // protection.
        shortlist.sort_unstable_by_key(|number| {
            let segment = self.dataset.segments.segment(*number);
            (segment.queue.is_protected(), segment.serial)
        });
        let others = shortlist.split_off(shortlist.len().min(VICTIM_SHORTLIST_MAX / 2));
        for _ in 1..VICTIM_SHORTLIST_MAX / 2 {
            let random_index = (!others.is_empty()).then(|| self.rng.random_range(0..others.len()));
            shortlist.extend(random_index.map(|at| others[at]));
        }
        shortlist.push(most_dead);
        let is_sparing = self.policy.is_sparing(self.dataset);
        if is_sparing {
            shortlist.retain(|it| {
                self.dataset.segments.segment(*it).queue != Queue::Spared
                    || !self.policy.is_passed_over(*it, self.dataset, self.reserves)
            });
        }
        let estimates = shortlist.into_iter();
        let estimates: Vec<_> =
            estimates.map(|sample| self.estimate(sample, VICTIM_SAMPLES_MAX, &mut work)).collect();
        let score_max = self.policy.evictable_score_max(cold_score(&estimates));
        let cutoff = cutoff.min(score_max);
        // Beside protected queues, a segment that is mostly evictable qualifies regardless of scores.
        let can_evict_all = self.policy.can_evict_all();
        let has_protected_queues = self.policy.has_protected_queues;
        let worthwhile = |sample: &ReclaimEstimate| {
            can_evict_all && (!is_sparing || sample.scores.iter().any(|it| *it <= score_max))
                || sample.reclaimable_bytes(cutoff) * SAMPLED_SHARE >= sample.used
                || has_protected_queues && sample.reclaimable_bytes(u64::MAX) * 2 >= sample.used
        };
        let gain =
            |it: &ReclaimEstimate| (it.reclaimable_bytes(cutoff), it.reclaimable_bytes(score_max));
        let best = estimates.into_iter().filter(worthwhile).max_by_key(gain);
        self.counters.record_step(work);
        let Some(mut best) = best else { return false };
        let cutoff = best.cutoff_for(cutoff, SAMPLED_SHARE).min(score_max);
        self.evacuate(best.number, SurvivalRule::EvictUpTo(cutoff))
    }

    /// Starts to evict from the head of `Queue::Spared`, if there is an excess. If most of its items have
    /// been used again or are reserved, it declines every other time, so that no write waits until
    /// all are copied.
    pub(crate) fn choose_excess(&mut self) -> bool {
        let Sparing::Above(score_max) = self.policy.sparing else { return false };
        let head = self.dataset.segments.oldest_of(Queue::Spared).filter(|_| self.survivors_fit);
        let Some(number) = head else { return false };
        let has_alternative =
            self.policy.has_other_items(self.dataset) || self.reserves.has_reserves();
        if !self.frees_enough(number, score_max) && has_alternative && self.rng.random() {
            return false;
        }
        while self.dataset.segments.segment(number).state == State::Open {
            self.dataset.segments.seal(Queue::Spared);
        }
        self.evacuate(number, SurvivalRule::EvictUpTo(score_max))
    }

    /// Whether a sample shows that evicting up to `cutoff` from a segment is worth the copying.
    fn frees_enough(&mut self, number: u32, cutoff: u64) -> bool {
        let mut work = Work::default();
        let estimate = self.estimate(number, DUE_SAMPLES_MAX, &mut work);
        self.counters.record_step(work);
        estimate.reclaimable_bytes(cutoff) >= estimate.used / LRU_RECLAIM_SHARE
    }

    /// Compacts the segment with the most dead bytes, if it has at least `dead_min`.
    pub(crate) fn compact_most_dead(&mut self, dead_min: usize) -> bool {
        let candidates = self.candidates();
        match self.most_dead(&candidates) {
            Some((number, dead)) if dead >= dead_min => {
                self.evacuate(number, SurvivalRule::KeepAll)
            }
            _ => false,
        }
    }

    /// Seals an open or spare segment with at least `dead_min` dead bytes, so that it can be
    /// compacted.
    pub(crate) fn compact_unsealed(&mut self, dead_min: usize) -> bool {
        let mut queues = Queue::ALL.into_iter();
        let dead = |queue: &Queue| self.dataset.segments.dead_unsealed(*queue) >= dead_min;
        let Some(queue) = queues.find(dead).filter(|_| self.survivors_fit) else { return false };
        let Some(number) = self.dataset.segments.seal(queue) else { return false };
        let segment = self.dataset.segments.segment(number);
        if segment.state == State::Sealed && segment.dead() >= dead_min {
            self.evacuate(number, SurvivalRule::KeepAll);
        }
        true
    }

    /// Starts to compact any segment that would free even a little memory.
    pub(crate) fn compact_any(&mut self) -> bool {
        let dead_min = self.dataset.segments.segment_len() / BEFORE_REJECTION_DEAD_SHARE;
        self.compact_most_dead(dead_min) || self.compact_unsealed(dead_min)
    }

    /// Closes a segment that is still being written and starts to evict its items. Used when no
    /// full segment is left to evict from. Returns whether there was one.
    pub(crate) fn seal_last(&mut self) -> bool {
        let mut queues = Queue::ALL.into_iter().rev();
        let sealed = queues.find_map(|queue| self.dataset.segments.seal(queue));
        let Some(number) = sealed else { return false };
        if self.dataset.segments.segment(number).state == State::Sealed {
            self.evacuate(number, SurvivalRule::EvictUpTo(u64::MAX));
        }
        true
    }

    /// Starts to empty the sealed segment `number` so that it can be freed. `rule` decides which
    /// items are copied out and which are evicted. Always returns true.
    pub(crate) fn evacuate(&mut self, number: u32, rule: SurvivalRule) -> bool {
        debug_assert!(!self.victim.is_active(), "only one segment is evacuated at a time");
        self.policy.is_full = true;
        self.victim.compression = None;
        self.dataset.segments.start_evacuation(number);
        self.victim.evacuating = Some((number, rule));
        self.victim.is_stuck = false;
        true
    }

    /// The next few hundred sealed segments to consider for eviction or compaction; none if there
    /// is no memory to copy their non-evictable items to.
    fn candidates(&mut self) -> Vec<u32> {
        let count = self.dataset.segments.count();
        let hand = self.victim.hand;
        if !self.survivors_fit {
            return Vec::new();
        }
        // The segment at the head of a scanned queue will soon be free anyway.
        let is_walked = |number: u32| {
            let queue = self.dataset.segments.segment(number).queue;
            self.policy.walks_queues()
                && self.policy.evictable_head(queue, self.dataset, self.reserves) == Some(number)
        };
        let numbers = (hand..count).chain(0..hand.min(count)).map(|number| number as u32);
        let sealed = numbers.filter(|number| {
            self.dataset.segments.segment(*number).state == State::Sealed && !is_walked(*number)
        });
        let found: Vec<u32> = sealed.take(VICTIM_CANDIDATES_MAX).collect();
        if found.len() == VICTIM_CANDIDATES_MAX {
            self.victim.hand = found[VICTIM_CANDIDATES_MAX - 1] as usize;
        }
        found
    }

    /// The segment with the most dead bytes, and their number.
    fn most_dead(&self, candidates: &[u32]) -> Option<(u32, usize)> {
        let dead = |number: &u32| (*number, self.dataset.segments.segment(*number).dead());
        candidates.iter().map(dead).max_by_key(|(_, dead)| *dead)
    }

    /// Samples the first `samples_max` records of a segment, to estimate how much memory evicting
    /// from it would free.
    fn estimate(&self, number: u32, samples_max: usize, work: &mut Work) -> ReclaimEstimate {
        let segment = self.dataset.segments.segment(number);
        let mut scores = Vec::with_capacity(samples_max);
        let mut sample_count = 0;
        for (at, record) in
            self.dataset.segments.records(number, segment.front as usize).take(samples_max)
        {
            work.items += 1;
            if !record.shape().is_dead() {
                sample_count += 1;
                scores.extend(
                    self.policy
                        .can_evict_at(at, record, self.dataset)
                        .then(|| self.policy.score(record)),
                );
            }
        }
        let used = (segment.used - segment.front) as usize;
        ReclaimEstimate { number, used, live: segment.live as usize, scores, sample_count }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cutoff_rises_until_enough_is_freed() {
        let estimate = |live, scores: &[u64]| {
            let sample_count = scores.len();
            let scores = scores.to_vec();
            ReclaimEstimate { number: 1, used: 1000, live, scores, sample_count }
        };
        assert_eq!(estimate(900, &[99, 98, 97, 9]).reclaimable_bytes(25), 325);
        assert_eq!(estimate(900, &[8, 9, 9, 99]).cutoff_for(25, 4), 25);
        assert_eq!(estimate(1000, &[94, 92, 93, 91]).cutoff_for(25, 4), 91);
        assert_eq!(estimate(1000, &[94, 92, 93, 91]).cutoff_for(25, 2), 92);
    }
}
