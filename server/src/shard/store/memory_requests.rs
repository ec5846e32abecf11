//! How shards request memory from each other and donate it (see `memory_pool.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_engine::limits::MEMORY_BYTES_MIN;
use velodrome_engine::{Effects, EvictionEstimate, Limits, Policy};
use velodrome_ids::ShardId;
use velodrome_metrics::gauges::Snapshot;

use crate::limits::{
    BACKGROUND_STEPS_PER_TURN_MAX, MEMORY_REQUEST_MS_MAX, MEMORY_WAIT_MS_MAX, TICK_MS,
};
use crate::mail::batch::Message;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::kept;
use crate::shard::memory_pool::{PoolHandle, UnassignedBytes, margin_of};
use crate::shard::store::Store;

/// A shard requests this many steps at once, because it evicts its own items until they arrive. The
/// surplus becomes spare.
const REQUEST_STEPS: u64 = 16;

/// A donor promises at most this many steps, so that several can contribute.
const PROMISED_STEPS_MAX: u64 = 4;

/// The estimate that a shard requests its margin with. It outranks any item on another shard except
/// a busy collection.
const BUSY: EvictionEstimate = EvictionEstimate { idle_ms: 1, ..EvictionEstimate::BEST };

/// A shard's state as a requester and as a donor of memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryRequests {
    /// It had little free memory after the last turn.
    is_short: bool,
    request: Option<MemoryRequest>,
    /// No new request before this time, because the last one got nothing.
    backoff_until_ms: u64,
    /// The requesting shard, and the bytes promised to it.
    promised: Option<(ShardId, u64)>,
    /// The value of what this shard would evict next, and when that was estimated.
    eviction_estimate: Option<EvictionEstimate>,
    estimated_ms: u64,
    waiting: Option<WaitingWrite>,
    /// Until this time, free memory is reserved for a waiting write.
    reserved_until_ms: u64,
    /// The part of its limit that the shard keeps for busy collections and their margin.
    busy_limit_bytes: u64,
    /// Since when the margin has been incomplete without any memory arriving.
    lacks_margin_since_ms: Option<u64>,
    /// Whether it is counted in `Pool::donors`.
    is_donor: bool,
    /// Until this time, its replicas ask their primaries to evict for another shard's kept items.
    donates_until_ms: Option<u64>,
}

impl MemoryRequests {
    fn is_urgent(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.is_urgent)
    }
}

/// A shard's outstanding request for memory.
#[derive(Debug)]
struct MemoryRequest {
    bytes_left: u64,
    since_ms: u64,
    /// A write is waiting, or is about to, so donors give regardless of the value of their items.
    is_urgent: bool,
}

/// A write that waits because its value is larger than the shard's quota.
#[derive(Clone, Copy, Debug)]
struct WaitingWrite {
    len: usize,
    /// When the shard last received memory.
    since_ms: u64,
    /// When the write was last retried. Its client may have disconnected.
    tried_ms: u64,
}

impl Store {
    /// Whether a write is waiting for memory from other shards.
    pub(crate) fn has_waiting_write(&self) -> bool {
        self.memory_requests.waiting.is_some()
    }

    /// Connects the shard to the memory pool and releases the memory that it does not need.
    pub(crate) fn join_memory(&mut self, env: &Env) {
        let memory_bytes = env.node_state.memory_bytes_max.load(Ordering::Relaxed);
        let pool = Arc::clone(&env.node_state.memory_pool);
        let shards = env.node_state.shard_count();
        self.engine.effects_mut().memory =
            PoolHandle::new(pool, self.id, shards as u64, memory_bytes);
        kept::configure(&mut self.engine, env);
        self.spare_memory(env);
    }

    /// Releases memory that this shard does not need, and frees some for a requesting shard.
    /// Returns whether that shard may want more in the next turn.
    pub(crate) fn share_memory(&mut self, env: &mut Env, wire: &impl Wire) -> bool {
        if env.node_state.shard_count() == 1 {
            return false;
        }
        let mut is_donating = false;
        self.memory_requests.donates_until_ms.take_if(|until_ms| env.ctx.now_ms >= *until_ms);
        let requester = self.engine.effects().memory.pool.requester();
        if requester != Some(env.id) && self.memory_requests.request.take().is_some() {
            // Another shard has replaced this one's request, which had got nothing for a while.
            self.memory_requests.backoff_until_ms = env.ctx.now_ms + TICK_MS;
        }
        match requester {
            None => self.memory_requests.promised = None,
            Some(requester) if requester == env.id => self.take_granted_memory(env),
            Some(requester) => is_donating = self.help(env, requester, wire),
        }
        if env.ctx.now_ms >= self.memory_requests.reserved_until_ms {
            self.spare_memory(env);
        }
        self.memory_requests.is_short = self.engine.is_low_on_memory();
        self.count_as_donor();
        is_donating || env.budget.is_paused()
    }

    /// Publishes whether this shard could free memory for other shards' busy collections.
    fn count_as_donor(&mut self) {
        let memory = &self.engine.effects().memory;
        let kept_bytes = memory.min_bytes().max(self.memory_requests.busy_limit_bytes);
        let is_donor = self.engine.limits().memory_bytes_max >= kept_bytes + memory.step_bytes()
            && (self.engine.can_evict_unspared() || self.has_evictable_replicas());
        match (std::mem::replace(&mut self.memory_requests.is_donor, is_donor), is_donor) {
            (false, true) => _ = memory.pool.donors.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = memory.pool.donors.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }

    #[inline]
    fn spare_memory(&mut self, env: &Env) {
        let step_bytes = self.engine.effects().memory.step_bytes();
        let kept_bytes = (self.engine.accounted_bytes() + 2 * step_bytes).max(MEMORY_BYTES_MIN);
        let kept_bytes = kept_bytes.max(self.memory_requests.busy_limit_bytes);
        let surplus_bytes = self.engine.limits().memory_bytes_max.saturating_sub(kept_bytes);
        if surplus_bytes >= step_bytes && env.node_state.shard_count() > 1 {
            self.give_memory(surplus_bytes, |memory| &memory.pool.spare);
        }
    }

    /// Lowers this shard's limit by `bytes` of free memory. Returns false if the node's limit has
    /// changed.
    #[cold]
    fn give_memory(&mut self, bytes: u64, to: impl Fn(&PoolHandle) -> &UnassignedBytes) -> bool {
        let before = *self.engine.limits();
        let memory_bytes_max = before.memory_bytes_max - bytes;
        if self.engine.set_limits(Limits { memory_bytes_max, ..before }).is_err() {
            return false;
        }
        let memory = &self.engine.effects().memory;
        let is_given = to(memory).add(memory.generation, bytes);
        if !is_given {
            // This shard will receive the new limit shortly.
            self.engine.set_limits(before).expect("the previous limits were valid");
        }
        is_given
    }

    fn gain_memory(&mut self, bytes: u64) {
        let mut limits = *self.engine.limits();
        limits.memory_bytes_max += bytes;
        if self.engine.set_limits(limits).is_err() {
            // The engine cannot address more memory.
            self.engine.effects().memory.give(bytes);
        }
    }

    /// Requests memory if this shard is busy and low on memory, and the pool has none spare.
    #[inline]
    pub(crate) fn request_memory_if_low(&mut self, env: &mut Env) {
        let needed = self.needed_quota(env.ctx.now_ms);
        if needed.is_some() || self.memory_requests.busy_limit_bytes > 0 {
            self.keep_margin(env, needed);
        }
        if self.memory_requests.is_short && env.budget.is_busy() {
            self.request_some_memory(env);
        }
    }

    /// The quota that busy collections, kept items or spared ones need, and the margin on top of it.
    #[inline]
    fn needed_quota(&self, now_ms: u64) -> Option<(u64, u64)> {
        let for_staying = || kept::needed_quota(&self.engine, self.is_replicated(), now_ms);
        if kept::is_enabled(&self.engine) {
            return for_staying();
        }
        let for_busy = self.engine.limit_for_busy_collections(now_ms).map(|it| (it, margin_of(it)));
        if self.engine.effects().memory.shards == 1 || self.engine.spared_bytes() == 0 {
            return for_busy;
        }
        for_busy.into_iter().chain(for_staying()).max_by_key(|(bytes, margin)| bytes + margin)
    }

    /// Whether the owner would request memory, or collect some, if it had a turn now.
    pub(super) fn has_memory_to_request(&self, env: &Env) -> bool {
        let now_ms = env.ctx.now_ms;
        let requests = &self.memory_requests;
        let memory = &self.engine.effects().memory;
        let available_bytes = self.engine.limits().memory_bytes_max + memory.spare_bytes();
        let lacks_margin = |(bytes, margin): (u64, u64)| bytes + margin > available_bytes;
        let is_short = memory.spare_bytes() == 0 && self.engine.is_low_on_memory();
        // One shard requests at a time, unless another would have to reject writes.
        let may_request = || memory.pool.requester().is_none() || !self.engine.can_evict_unspared();
        let is_due = |request: &MemoryRequest| {
            memory.pool.granted.bytes(memory.generation) > 0
                || now_ms >= request.since_ms + MEMORY_REQUEST_MS_MAX
        };
        let is_ready = || is_short && now_ms >= requests.backoff_until_ms && may_request();
        requests.request.as_ref().map_or_else(is_ready, is_due)
            || self.needed_quota(now_ms).is_some_and(lacks_margin)
    }

    /// Requests the missing part of the margin for busy collections, and pauses requests if much is
    /// missing.
    #[inline(never)]
    fn keep_margin(&mut self, env: &mut Env, needed: Option<(u64, u64)>) {
        let can_request = env.node_state.shard_count() > 1
            && self.engine.policy() != Policy::NoEviction
            && !env.node_state.is_replaying();
        let (needed_bytes, margin_bytes) = needed.filter(|_| can_request).unwrap_or((0, 0));
        // Keep more than the margin, so that requests are less frequent.
        self.memory_requests.busy_limit_bytes = needed_bytes + margin_bytes + margin_bytes / 2;
        let now_ms = env.ctx.now_ms;
        let memory = &self.engine.effects().memory;
        let available_bytes = self.engine.limits().memory_bytes_max + memory.spare_bytes();
        let shortfall_bytes = (needed_bytes + margin_bytes).saturating_sub(available_bytes);
        let has_donors =
            memory.pool.donors.load(Ordering::Relaxed) > u32::from(self.memory_requests.is_donor);
        let mut must_wait = false;
        if shortfall_bytes > 0 && has_donors {
            let since_ms = *self.memory_requests.lacks_margin_since_ms.get_or_insert(now_ms);
            let within_timeout = now_ms < since_ms + MEMORY_WAIT_MS_MAX;
            let may_request = within_timeout || now_ms >= self.memory_requests.backoff_until_ms;
            if may_request && !self.memory_requests.is_urgent() {
                self.call(env, shortfall_bytes + margin_bytes / 2, BUSY, true);
            }
            must_wait = within_timeout && shortfall_bytes > margin_bytes / 4;
        } else {
            self.memory_requests.lacks_margin_since_ms = None;
        }
        env.budget.set_paused(must_wait);
        self.engine.defer_eviction(must_wait);
    }

    #[cold]
    fn request_some_memory(&mut self, env: &mut Env) {
        let memory = &self.engine.effects().memory;
        let step_bytes = memory.step_bytes();
        let has_spare = memory.spare_bytes() > 0;
        let must_wait = self.memory_requests.request.is_some()
            || env.ctx.now_ms < self.memory_requests.backoff_until_ms
            || env.node_state.is_replaying();
        if must_wait || has_spare {
            return;
        }
        // A shard that cannot evict anything would have to reject writes.
        let estimate = self.outlook(env).unwrap_or(EvictionEstimate::BEST);
        self.call(env, REQUEST_STEPS * step_bytes, estimate, false);
    }

    /// Requests memory, unless another shard is already requesting.
    fn call(&mut self, env: &mut Env, bytes: u64, estimate: EvictionEstimate, is_urgent: bool) {
        let id = env.id;
        let since_ms = env.ctx.now_ms;
        if self.engine.effects().memory.pool.begin_request(id, bytes, estimate, since_ms) {
            self.memory_requests.request =
                Some(MemoryRequest { bytes_left: bytes, since_ms, is_urgent });
            // Wake the other shards, which sleep if they have no clients.
            env.other_shards().for_each(|shard| env.send(shard, Message::MemoryRequest));
        }
    }

    /// Takes the memory granted to this shard. The request ends when it is satisfied or the grants
    /// stop.
    fn take_granted_memory(&mut self, env: &Env) {
        let now_ms = env.ctx.now_ms;
        let memory = &self.engine.effects().memory;
        let bytes = memory.pool.granted.take(memory.generation, u64::MAX);
        let mut request = self.memory_requests.request.take();
        if let Some(request) = request.as_mut().filter(|_| bytes > 0) {
            request.bytes_left = request.bytes_left.saturating_sub(bytes);
            request.since_ms = now_ms;
            memory.pool.since_ms.store(now_ms, Ordering::Relaxed);
            self.memory_requests.waiting.iter_mut().for_each(|waiting| waiting.since_ms = now_ms);
        }
        let is_active = |request: &MemoryRequest| {
            request.bytes_left > 0 && now_ms < request.since_ms + MEMORY_REQUEST_MS_MAX
        };
        if !request.as_ref().is_some_and(is_active) {
            memory.pool.end_request(env.id);
            if request.take().is_some_and(|request| request.bytes_left > 0) {
                self.memory_requests.backoff_until_ms = now_ms + TICK_MS;
            }
        }
        self.memory_requests.request = request;
        if bytes > 0 {
            self.memory_requests.lacks_margin_since_ms = None;
            self.gain_memory(bytes);
        }
    }

    /// Frees memory for a requesting shard if the items here are less valuable than its own.
    /// Returns whether they are and it still needs memory.
    #[cold]
    fn help(&mut self, env: &mut Env, requester: ShardId, wire: &impl Wire) -> bool {
        let memory = &self.engine.effects().memory;
        let step_bytes = memory.step_bytes();
        let mut min_bytes = memory.min_bytes();
        // Busy collections are evicted only for a write that would otherwise be rejected.
        if memory.pool.estimate() != EvictionEstimate::BEST {
            min_bytes = min_bytes.max(self.memory_requests.busy_limit_bytes);
        }
        let donatable_bytes = self.engine.limits().memory_bytes_max.saturating_sub(min_bytes);
        if memory.pool.estimate() == BUSY && donatable_bytes > 0 && self.has_evictable_replicas() {
            // This outlasts the requester's backoff.
            self.memory_requests.donates_until_ms = Some(env.ctx.now_ms + 3 * TICK_MS);
        }
        let promised = self.memory_requests.promised.take().filter(|(to, _)| *to == requester);
        let mut bytes = promised.map_or(0, |(_, bytes)| bytes);
        if bytes == 0 && donatable_bytes > 0 && self.yields(env, step_bytes) {
            let pool = &self.engine.effects().memory.pool;
            bytes = pool.promise(requester, (PROMISED_STEPS_MAX * step_bytes).min(donatable_bytes));
        }
        let target_bytes = bytes.min(donatable_bytes);
        if target_bytes == 0 {
            return false;
        }
        env.budget.begin_maintenance(wire.now_ns());
        let mut free = 0;
        for _ in 0..BACKGROUND_STEPS_PER_TURN_MAX {
            if self.must_give_spared() {
                self.engine.free_spared_for_other_shards(target_bytes, env.ctx.now_ms);
            }
            free = self.engine.free_for_other_shards(target_bytes, env.ctx.now_ms, 1);
            env.budget.check_time(wire.now_ns());
            if free == target_bytes || env.budget.slice_expired() {
                break;
            }
        }
        if free > 0 && self.give_memory(free, |memory| &memory.pool.granted) {
            bytes -= free;
        }
        self.memory_requests.promised = (bytes > 0).then_some((requester, bytes));
        true
    }

    /// Whether this shard has a step of free memory, or would evict items less valuable than the
    /// requester's. For kept items, a replica also gives what compaction would free.
    fn yields(&mut self, env: &Env, step_bytes: u64) -> bool {
        let requester_estimate = self.engine.effects().memory.pool.estimate();
        self.engine.free_for_other_shards(step_bytes, env.ctx.now_ms, 0) == step_bytes
            || self.outlook(env).is_some_and(|own| own.is_clearly_below(&requester_estimate))
            || self.must_give_spared()
            || requester_estimate == BUSY
                && self.has_evictable_replicas()
                && self.engine.replica_headroom() >= 2 * step_bytes.cast_signed()
    }

    /// Whether the requester's write would be rejected unless this shard evicts spared items.
    fn must_give_spared(&self) -> bool {
        self.engine.effects().memory.pool.takes_spared.load(Ordering::Relaxed)
            && self.engine.can_evict_any()
            && !self.engine.can_evict_unspared()
    }

    /// Whether the primaries of its replicas would evict to make room for other shards' kept or spared
    /// items.
    fn has_evictable_replicas(&self) -> bool {
        self.is_replicated()
            && (kept::is_beside_cache(&self.engine) || kept::has_spared_items(&self.engine))
            && self.engine.cache_items() > 0
    }

    /// The memory that those primaries should free now.
    pub(super) fn bytes_to_donate(&self) -> u64 {
        match self.memory_requests.donates_until_ms {
            Some(_) => PROMISED_STEPS_MAX * self.engine.effects().memory.step_bytes(),
            None => 0,
        }
    }

    /// The value of what this shard would evict next, recomputed at most ten times a second.
    fn outlook(&mut self, env: &Env) -> Option<EvictionEstimate> {
        let now_ms = env.ctx.now_ms;
        if now_ms >= self.memory_requests.estimated_ms + TICK_MS {
            self.memory_requests.estimated_ms = now_ms;
            self.memory_requests.eviction_estimate = self.engine.eviction_estimate(now_ms);
        }
        self.memory_requests.eviction_estimate
    }

    /// Whether a write must wait for other shards to free memory, because its value is larger than
    /// this shard's quota.
    pub(crate) fn awaits_room(&mut self, env: &mut Env, value_len: usize) -> bool {
        let shortfall_bytes = self.engine.shortfall_for(value_len);
        if shortfall_bytes == 0 || env.node_state.shard_count() == 1 {
            self.memory_requests.waiting.take_if(|waiting| waiting.len == value_len);
            return false;
        }
        let now_ms = env.ctx.now_ms;
        let memory = &self.engine.effects().memory;
        let spare_bytes = memory.pool.spare.take(memory.generation, shortfall_bytes);
        if spare_bytes > 0 {
            self.gain_memory(spare_bytes);
        }
        // On a busy machine, turns may be far apart.
        let waiting =
            self.memory_requests.waiting.filter(|it| now_ms < it.tried_ms + MEMORY_WAIT_MS_MAX);
        let since_ms = waiting.map_or(now_ms, |waiting| waiting.since_ms);
        let shortfall_bytes = shortfall_bytes - spare_bytes;
        if shortfall_bytes == 0
            || now_ms >= since_ms + MEMORY_WAIT_MS_MAX
            || !self.can_others_free(env, shortfall_bytes)
        {
            self.memory_requests.waiting = None;
            return false;
        }
        self.memory_requests.waiting =
            Some(WaitingWrite { len: value_len, since_ms, tried_ms: now_ms });
        if !self.memory_requests.is_urgent() {
            self.call(env, shortfall_bytes, EvictionEstimate::BEST, true);
        }
        let effects = self.engine.effects();
        let quota_bytes = self.engine.limits().memory_bytes_max + shortfall_bytes;
        if self.memory_requests.is_urgent() && effects.overdraft_bytes_max(quota_bytes) == 0 {
            effects.memory.pool.takes_spared.store(true, Ordering::Relaxed);
        }
        true
    }

    /// Reserves the free memory for a write that is waiting for more.
    pub(super) fn keep_memory(&mut self, env: &Env) {
        self.memory_requests.reserved_until_ms = env.ctx.now_ms + MEMORY_REQUEST_MS_MAX;
    }

    /// Whether the other shards could free this much, judging by their published metrics.
    fn can_others_free(&self, env: &Env, bytes: u64) -> bool {
        let policy = self.engine.policy();
        let min_bytes = self.engine.effects().memory.min_bytes();
        let reclaimable_bytes = |it: Snapshot| {
            let evictable: u64 = match policy {
                Policy::NoEviction => 0,
                _ if policy.can_reject_writes() => it.expires.iter().sum(),
                _ => it.keys.iter().sum(),
            };
            let unkept_bytes = it.accounted_bytes.saturating_sub(it.kept_bytes);
            let evictable_bytes = unkept_bytes as f64 * evictable as f64 / it.items.max(1) as f64;
            let free = it.quota_bytes.saturating_sub(it.accounted_bytes) + evictable_bytes as u64;
            free.min(it.quota_bytes.saturating_sub(min_bytes))
        };
        let others = env.other_shards().map(|it| env.node_state.gauges[it.index()].snapshot());
        others.map(reclaimable_bytes).sum::<u64>() >= bytes
    }
}
