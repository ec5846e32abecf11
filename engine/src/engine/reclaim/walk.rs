//! Scans segments record by record. Each record is either removed or copied out.
//!
//! A segment being evacuated is scanned from start to end. `fifo` and `s3fifo` scan their queues of
//! segments in the same way, without choosing a victim, so they always know the oldest item, under
//! both an item limit and a memory limit. Each record is visited once per pass.

use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::eviction::policy::Sparing;
use crate::eviction::policy::kind::Order;
use crate::eviction::victim::{SurvivalRule, VictimSearch};
use crate::key::KeyHash;
use crate::limits::{PREFETCH_WALK_ITEMS_MIN, STEP_BYTES_MAX, STEP_ITEMS_MAX};
use crate::memory::{Address, Queue, Shape};
use crate::stats::Work;

/// Steps that may pass without an eviction before some other item is evicted instead.
const STEPS_PER_EVICTION_MAX: usize = 8;

/// What happened to a record during the walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WalkOutcome {
    Removed,
    Copied,
    /// It belonged to a flushed slot or database.
    Discarded,
    /// It is protected and there is no space to copy it to, so the walk stops before it.
    Blocked,
    /// It is in `Queue::Spared` and no excess is left, so it stays at the head of that queue.
    Spared,
}

fn is_within_step_budget(work: &Work) -> bool {
    work.items < STEP_ITEMS_MAX && work.bytes < STEP_BYTES_MAX
}

impl<E: Effects> Engine<E> {
    /// Lends the parts that choose a segment and start to evacuate it.
    pub(super) fn victim_search(&mut self) -> VictimSearch<'_> {
        VictimSearch {
            survivors_fit: self.survivors_fit(),
            victim: &mut self.victim,
            dataset: &mut self.dataset,
            policy: &mut self.policy,
            reserves: &self.reserves,
            counters: &mut self.counters,
            rng: &mut self.rng,
        }
    }

    /// Prefetches the index entries of the records that the next step will scan.
    ///
    /// This cuts the time of compaction by 20 % and of evicting writes by 8 %. Prefetching in every
    /// scan would save those writes 14 %, but add 119 instructions to each.
    pub(super) fn prefetch_walk(&self) {
        let Some((number, _)) = self.victim.evacuating() else { return };
        if self.dataset.index.items() < PREFETCH_WALK_ITEMS_MIN {
            return;
        }
        let front = self.dataset.segments.segment(number).front as usize;
        let is_near = |at: Address| self.dataset.segments.locate(at).1 < front + STEP_BYTES_MAX;
        let ahead = self.dataset.segments.records(number, front).take(STEP_ITEMS_MAX);
        let live = ahead.take_while(|(at, _)| is_near(*at)).filter(|(_, it)| !it.shape().is_dead());
        let hashes: Vec<KeyHash> = live.map(|(at, _)| self.dataset.hash_at(at)).collect();
        self.dataset.index.prefetch(hashes.iter().copied());
    }

    /// One bounded step of eviction or compaction: evicts or relocates up to `scan_bytes` of
    /// records, from the segment being evacuated or from the head of a FIFO queue. Returns whether
    /// there were any.
    pub(super) fn walk(&mut self, scan_bytes: usize, now_ms: u64) -> bool {
        if self.policy.can_evict_all() && !self.compression.has_dictionary() && !self.has_reserves()
        {
            return self.walk_records::<true>(scan_bytes, now_ms);
        }
        let has_records = self.victim.is_active()
            || self.start_compressing()
            || self.policy.walks_queues() && !self.victim.is_stuck() && self.can_evict_any();
        has_records && self.walk_records::<false>(scan_bytes, now_ms)
    }

    /// With `SIMPLE`, no item is protected, reserved or compressed.
    #[inline(always)]
    fn walk_records<const SIMPLE: bool>(&mut self, scan_bytes: usize, now_ms: u64) -> bool {
        if self.dataset.large.is_retiring() {
            return false;
        }
        let mut work = Work::default();
        let mut scanned = 0;
        while scanned < scan_bytes && is_within_step_budget(&work) {
            let Some((at, rule)) = self.next_to_walk(&mut work) else { break };
            let shape = self.dataset.segments.record(at).shape();
            scanned += shape.len();
            let outcome = self.evacuate_record::<SIMPLE>(at, shape, rule, &mut work, now_ms);
            if matches!(outcome, WalkOutcome::Blocked | WalkOutcome::Spared) {
                self.victim.abort_evacuation(outcome == WalkOutcome::Blocked, &mut self.dataset);
                break;
            }
            if !shape.is_plain() && self.dataset.large.is_retiring() {
                break;
            }
        }
        self.counters.record_step(work);
        work.items > 0
    }

    /// Evicts one item in FIFO or S3-FIFO order. Returns false if a bounded scan found none.
    pub(super) fn evict_in_queue_order(&mut self, now_ms: u64) -> bool {
        if self.policy.only_growing_collection_queued(&self.dataset) {
            return false;
        }
        for _ in 0..STEPS_PER_EVICTION_MAX {
            let mut work = Work::default();
            let mut outcome = None;
            while is_within_step_budget(&work) && outcome != Some(WalkOutcome::Removed) {
                let Some(at) = self.policy.next_in_queue_order(
                    &mut work,
                    &mut self.dataset,
                    &self.reserves,
                    &self.budget,
                ) else {
                    break;
                };
                let shape = self.dataset.segments.record(at).shape();
                let rule = SurvivalRule::ByUses;
                outcome = Some(self.evacuate_record::<false>(at, shape, rule, &mut work, now_ms));
            }
            self.counters.record_step(work);
            if outcome == Some(WalkOutcome::Removed) || is_within_step_budget(&work) {
                return outcome == Some(WalkOutcome::Removed);
            }
        }
        false
    }

    /// The next record to consider for eviction, and the rule that decides whether it survives. It
    /// comes from the segment being evacuated or else, under `fifo` and `s3fifo`, from the head of
    /// a queue.
    #[inline(always)]
    fn next_to_walk(&mut self, work: &mut Work) -> Option<(Address, SurvivalRule)> {
        let Some((number, rule)) = self.victim.evacuating() else {
            let is_queue_order = self.policy.walks_queues()
                && !self.policy.only_growing_collection_queued(&self.dataset);
            return is_queue_order
                .then(|| {
                    self.policy.next_in_queue_order(
                        work,
                        &mut self.dataset,
                        &self.reserves,
                        &self.budget,
                    )
                })?
                .map(|at| (at, SurvivalRule::ByUses));
        };
        if self.dataset.segments.segment(number).live > 0 {
            return self.dataset.segments.skip_dead(number, work).map(|at| (at, rule));
        }
        work.items += 1;
        self.victim.abort_evacuation(false, &mut self.dataset);
        None
    }

    /// Evicts, copies or discards the live record at the front of its segment.
    #[inline(always)]
    fn evacuate_record<const SIMPLE: bool>(
        &mut self,
        at: Address,
        shape: Shape,
        rule: SurvivalRule,
        work: &mut Work,
        now_ms: u64,
    ) -> WalkOutcome {
        let len = shape.len();
        let record = self.dataset.segments.record(at);
        let hash = self.dataset.hash_at(at);
        let is_primary = SIMPLE || !(self.policy.has_replica_slots() && self.is_replica(hash.slot));
        let expired = is_primary && record.is_expired(now_ms);
        let can_evict = SIMPLE || is_primary && self.policy.is_evictable(record);
        let score = self.policy.score(record);
        let (number, offset) = self.dataset.segments.locate(at);
        let queue = self.dataset.segments.segment(number).queue;
        // The record ends up dead here in every case, because a survivor is accounted at its new
        // address.
        self.dataset.segments.set_front(number, offset + len);
        if self.dataset.is_retired(hash, at) {
            // Its database or slot was flushed, but the drain has not reached this record yet.
            self.dataset.discard_flushed(at);
            return WalkOutcome::Discarded;
        }
        let expired = expired && self.effects.may_expire(hash.slot, now_ms);
        let access = match rule {
            _ if expired => None,
            SurvivalRule::KeepAll => Some(shape.access()),
            _ if !can_evict => Some(shape.access()),
            SurvivalRule::EvictUpTo(cutoff) => (score > cutoff).then_some(shape.access()),
            SurvivalRule::ByUses => self.policy.reinserted(shape.access(), queue == Queue::New),
        };
        if let Some(access) = access {
            let is_kept = !SIMPLE && self.policy.kept_physical_dbs().contains(hash.physical_db);
            let compresses = !SIMPLE && rule == SurvivalRule::KeepAll && !is_kept;
            let compressed = if is_primary { Queue::Compressed } else { Queue::CompressedReplicas };
            if compresses && self.compress_out((hash, at), compressed, score, work) {
                return WalkOutcome::Copied;
            }
            let source_queue = match queue {
                _ if is_kept => Queue::Kept,
                _ if queue.is_compressed() => compressed,
                _ if !is_primary => Queue::Replicas,
                Queue::Spared
                    if rule == SurvivalRule::KeepAll
                        && self.policy.may_be_spared(at, &self.dataset) =>
                {
                    queue
                }
                _ if rule == SurvivalRule::ByUses || queue.is_reserved() => Queue::Survivors,
                _ => queue,
            };
            if self.copy_out((hash, at), source_queue, access, score) {
                work.bytes += len;
                return WalkOutcome::Copied;
            }
        }
        if !expired && !can_evict {
            self.dataset.segments.set_front(number, offset);
            return WalkOutcome::Blocked;
        }
        if (shape.has_extra() || !SIMPLE && self.has_reserves() && !expired)
            && let Some(outcome) = self.spare((hash, at), rule, work)
        {
            return outcome;
        }
        if self.policy.growing_collection().is_some() && self.requeue_growing(at, hash, queue) {
            work.bytes += len;
            return WalkOutcome::Copied;
        }
        if self.policy.kind().order() == Order::Queues && !expired && queue == Queue::New {
            self.add_to_ghost(hash, len as u64);
        }
        if !SIMPLE {
            self.reserves.count_against_reserve(
                hash.physical_db,
                at,
                &self.dataset,
                &mut self.policy,
            );
        }
        self.unlink(hash, at, if expired { Cause::Expired } else { Cause::Evicted }, None);
        // Records in the front are never reused, so skip the free list.
        self.dataset.segments.mark_dead(at, number, len);
        WalkOutcome::Removed
    }

    /// Keeps the record at `at` in `Queue::Spared` instead of evicting it, if it is spared.
    #[inline(never)]
    fn spare(
        &mut self,
        (hash, at): (KeyHash, Address),
        rule: SurvivalRule,
        work: &mut Work,
    ) -> Option<WalkOutcome> {
        let record = self.dataset.segments.record(at);
        if !self.policy.is_spared(record) {
            return None;
        }
        let shape = record.shape();
        let score = self.policy.score(record);
        let has_ended =
            !matches!(self.policy.sparing(), Sparing::Above(_)) && rule != SurvivalRule::KeepAll;
        let (number, offset) = self.dataset.segments.locate(at);
        if has_ended
            && self.dataset.segments.queue_of(at) == Queue::Spared
            && self.policy.is_passed_over(number, &self.dataset, &self.reserves)
        {
            self.dataset.segments.set_front(number, offset);
            return Some(WalkOutcome::Spared);
        }
        work.bytes += shape.len();
        let is_copied = self.copy_out((hash, at), Queue::Spared, shape.access(), score);
        is_copied.then_some(WalkOutcome::Copied)
    }

    /// Copies a record that survives eviction or compaction to the tail of a queue, and points the
    /// index to it. Returns false if no queue has space. A separate function keeps the eviction
    /// path short.
    #[inline(never)]
    fn copy_out(
        &mut self,
        (hash, at): (KeyHash, Address),
        source_queue: Queue,
        access: u32,
        score: u64,
    ) -> bool {
        let len = self.dataset.segments.record(at).shape().len();
        let Some(to) = self.append_survivor(at, source_queue, score, len) else { return false };
        self.dataset.segments.copy(at, to, len);
        self.dataset.segments.record_mut(to).set_access(access);
        self.dataset.update_references(hash, at, to);
        true
    }

    /// Allocates `len` bytes for the survivor at `at`, in a segment that then reflects its age.
    #[inline]
    pub(super) fn append_survivor(
        &mut self,
        at: Address,
        source_queue: Queue,
        score: u64,
        len: usize,
    ) -> Option<Address> {
        let origin_serial =
            self.dataset.segments.segment(self.dataset.segments.locate(at).0).origin_serial;
        let queue = self.queue_for_survivor(source_queue, score, len)?;
        match self.policy.kind().order() {
            Order::Recency => self.dataset.segments.stamp(queue, score),
            Order::Insertion => self.dataset.segments.inherit_origin(queue, origin_serial),
            _ => {}
        }
        self.counters.copied_bytes += len as u64;
        Some(self.dataset.segments.append(
            queue,
            self.dataset.segments.record(at).shape().physical_db(),
            len,
        ))
    }

    /// Spares the collection that the current write is adding to, which must not be evicted to free
    /// memory for its own growth. If the record at `at` is that collection, moves it to the tail of
    /// an eviction queue and returns true.
    #[cold]
    #[inline(never)]
    fn requeue_growing(&mut self, at: Address, hash: KeyHash, from: Queue) -> bool {
        let record = self.dataset.segments.record(at);
        let len = record.shape().len();
        let order = self.policy.kind().order();
        // Under `s3fifo`, promote it to the main queue. If it were alone in the small queue, that
        // queue could be picked for eviction forever.
        let is_promoted = order == Order::Queues && from == Queue::New;
        let queue = if is_promoted { Queue::Survivors } else { Queue::New };
        if !self.policy.is_growing(record) || !self.ensure_space(queue, len, 0) {
            return false;
        }
        if order == Order::Recency {
            self.dataset.segments.stamp(queue, self.policy.lru().now());
        }
        let to = self.dataset.segments.append(queue, hash.physical_db, len);
        self.dataset.segments.copy(at, to, len);
        self.dataset.update_references(hash, at, to);
        true
    }
}
