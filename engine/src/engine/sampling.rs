//! Recording accesses to items, and the reports that are made from their samples.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::eviction::policy::kind::Order;
use crate::eviction::policy::s3fifo;
use crate::key::{Key, KeyHash};
use crate::limits::{DATABASES_MAX, FRAGMENT_BITS};
use crate::memory::Address;
use crate::sampling::accesses::Access;
use crate::sampling::hit_ratio::HitRatioCurves;
use crate::sampling::top_keys::BigKey;
use crate::sampling::top_keys::hot::HotKeys;

impl<E: Effects> Engine<E> {
    /// Milliseconds since the key was last accessed, as for `OBJECT IDLETIME`, if the policy tracks
    /// that. Does not count as an access.
    pub fn idle_ms(&self, key: &Key<'_>, now_ms: u64) -> Option<u64> {
        let access = self.dataset.segments.record(self.dataset.find(key)?).shape().access();
        Some(self.policy.idle_ms(access, now_ms))
    }

    /// Whether `maintain` must be called within a second, for the idle time of the next access.
    pub fn needs_clock(&self) -> bool {
        self.policy.is_tick_open()
    }

    /// The key's logarithmic LFU counter, as for `OBJECT FREQ`. Does not count as an access.
    pub fn frequency(&self, key: &Key<'_>) -> Option<u32> {
        let access = self.dataset.segments.record(self.dataset.find(key)?).shape().access();
        Some(self.policy.lfu().counter(access))
    }

    /// Backdates the key's last access, if the policy tracks that: by at most `AGE_TICKS_MAX`.
    pub fn set_idle_ms(&mut self, key: &Key<'_>, idle_ms: u64, now_ms: u64) {
        if let Some(at) = self.dataset.find(key).filter(|_| self.policy.has_ages()) {
            self.policy.advance(now_ms);
            let access = self.policy.lru().access_at(now_ms.saturating_sub(idle_ms));
            self.dataset.segments.record_mut(at).set_access(access);
        }
    }

    /// Sets the key's LFU counter, if the policy has one.
    pub fn set_frequency(&mut self, key: &Key<'_>, counter: u8) {
        if let Some(at) = self.dataset.find(key).filter(|_| self.policy.kind().counts_uses()) {
            self.dataset
                .segments
                .record_mut(at)
                .set_access(self.policy.lfu().access_of(counter.into()));
        }
    }

    /// Records a read of the item at `at` for the eviction policy, here and on replicas.
    #[inline(always)]
    pub(super) fn mark_read(&mut self, at: Address) {
        match self.sampling.count_read() {
            true => self.mark_and_share(at),
            false => self.mark_used(at),
        }
    }

    #[cold]
    fn mark_and_share(&mut self, at: Address) {
        let before = self.dataset.segments.record(at).shape().access();
        self.mark_used(at);
        self.sampling.share_read(at, before, &self.dataset, &self.policy, &mut self.rng);
    }

    /// Whether [`Engine::take_accesses`] should be called before its time.
    #[inline]
    pub fn are_accesses_due(&self, changes: u64) -> bool {
        self.sampling.are_accesses_due(changes)
    }

    /// The reads to share, by slot. The first call starts to collect them; call it several times a
    /// second from then on. `changes` counts all that replicas have been sent.
    pub fn take_accesses(&mut self, changes: u64, now_ms: u64) -> Vec<Access> {
        let memory_bytes = self.budget.limits().memory_bytes_max
            + self.effects.spare_bytes() / self.budget.engines();
        let is_tight = self.accounted_bytes() > memory_bytes / 2
            || self.budget.limits().items_max.is_some()
            || self.counters.evicted() > 0;
        self.sampling.take_shared_reads(changes, is_tight, now_ms, &self.dataset, &self.policy)
    }

    /// Repeats another node's read. If two keys have its hash, it may count for the other.
    pub fn repeat_access(&mut self, access: Access) {
        let db = (access.0 >> 40) as u8 % DATABASES_MAX as u8;
        let counter = (access.0 >> 32) as u8;
        let fragment = access.0 as u32 % (1 << FRAGMENT_BITS);
        let hash = KeyHash {
            slot: access.slot(),
            physical_db: self.dataset.hasher().physical_db(db),
            fragment,
        };
        let Some(at) = self.dataset.index.find(hash, |_| true) else { return };
        let counter = self
            .policy
            .counter_of(self.dataset.segments.record(at).shape().access())
            .max(counter.into());
        let access = match self.policy.kind().order() {
            Order::Frequency => self.policy.lfu().access_of(counter),
            Order::Queues => counter.min(s3fifo::USES_MAX),
            _ => return self.mark_used(at),
        };
        self.dataset.segments.record_mut(at).set_access(access);
    }

    /// How many of the recent reads would have hit at other sizes, if the policy were LRU.
    pub fn hit_ratio_curves(&mut self) -> HitRatioCurves {
        let stats = self.stats();
        self.sampling.curves(&stats, &self.dataset, &self.policy, &self.counters)
    }

    /// Records a write or other non-read access for the hit-ratio curves, if the key is sampled.
    #[inline(always)]
    pub(super) fn track_access(&mut self, key: &Key<'_>, now_ms: u64) {
        if self.sampling.is_tracked(key.fragment) {
            self.track_sampled(key.hash(), key.bytes, false, now_ms);
        }
    }

    /// Tracks an access to a sampled key. Takes the key's fields, because passing its address would
    /// spill it to the stack.
    #[cold]
    #[inline(never)]
    fn track_sampled(&mut self, hash: KeyHash, key: &[u8], is_read: bool, now_ms: u64) {
        self.sampling.track(
            hash,
            key,
            is_read,
            now_ms,
            &self.dataset,
            &self.policy,
            &self.counters,
        );
    }

    /// Tracks a read that is sampled for reuse distances or for hot keys. One function for both
    /// reduces register pressure on other reads.
    #[cold]
    #[inline(never)]
    pub(super) fn sample_read(&mut self, hash: KeyHash, key: &[u8], now_ms: u64) {
        if self.sampling.is_tracked(hash.fragment) {
            self.track_sampled(hash, key, true, now_ms);
        }
        if let Some(weight) = self.sampling.sample_hot_read(hash, key, now_ms, &self.dataset) {
            self.expand_if_hot(hash, weight, now_ms);
        }
    }

    /// Records an access to the item at `at` for the eviction policy, such as its LRU clock or LFU
    /// counter.
    #[inline(always)]
    pub(super) fn mark_used(&mut self, at: Address) {
        let access = || self.dataset.segments.record(at).shape().access();
        if let Some(access) = self.policy.on_access(access, self.dataset.index.items()) {
            self.dataset.segments.record_mut(at).set_access(access);
        }
    }

    /// Up to `count` keys with the most accesses in the last minute, hottest first. Only keys with
    /// at least a hundredth of all accesses are included.
    pub fn hot_keys(&mut self, count: usize, now_ms: u64) -> HotKeys {
        self.sampling.hot_keys(count, now_ms, &self.dataset)
    }

    /// Up to `count` keys whose items take the most memory, biggest first, excluding replica slots.
    pub fn big_keys(&self, count: usize, now_ms: u64) -> Vec<BigKey> {
        self.sampling.big_keys(count, now_ms, &self.dataset)
    }

    /// Memory that an item takes: its record, its share of the index and a large value's mapping.
    pub fn item_bytes(&self, key: &Key<'_>, now_ms: u64) -> Option<u64> {
        let at = self.dataset.find(key)?;
        (!self.dataset.segments.record(at).is_expired(now_ms)).then(|| self.dataset.bytes_at(at))
    }
}
