//! Reads for replicas, so that a promoted one evicts about what its primary would.
//!
//! A random sample of all reads is shared. Once memory is tight, so is each read that is *news*, at a
//! limited rate: one that changes an item's counter, or under LRU its first in an *epoch*. That ends
//! when a replica has seen changes and reads of half as many items as there are, so an item that is
//! in use never becomes one of the oldest there.

use rand::RngExt;
use velodrome_ids::Slot;

use crate::change::Effects;
use crate::engine::Engine;
use crate::eviction::policy::{Order, s3fifo};
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, FRAGMENT_BITS};
use crate::memory::Address;

/// One of this many reads is shared in any case.
const SAMPLE_SHARE: u64 = 128;
/// The rate limit of news, and the largest burst.
const NEWS_PER_MS: u64 = 5;
const NEWS_MAX: u64 = 32 << 10;
const EPOCH_CHANGES_MIN: u64 = 1024;
const EPOCH_MS_MAX: u64 = 10_000;
/// This many accesses are worth a message. Beyond the second number, they are dropped.
const BATCH_LEN: usize = 256;
const PENDING_MAX: usize = 8192;

/// A read, by the hash of its key: `slot:16 | db:8 | counter:8 | fragment:32`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Access(pub u64);

impl Access {
    /// The slot of its key.
    pub fn slot(self) -> Slot {
        Slot::from_low_bits(self.0 >> 48)
    }
}

/// The reads that are yet to be shared.
#[derive(Debug, Default)]
pub(crate) struct Accesses {
    /// The reads until the next that is looked at. From 0, that is never.
    countdown: u64,
    /// Of those that are looked at for news, how many precede the next sample.
    until_sample: u64,
    wants_news: bool,
    /// The part of the burst that is used up, as of this time.
    news: u64,
    taken_ms: u64,
    /// The LRU tick at which the epoch began. It ends at a number of changes, or at a time.
    epoch_tick: u64,
    epoch_end: u64,
    epoch_end_ms: u64,
    pending: Vec<Access>,
}

impl<E: Effects> Engine<E> {
    /// Records a read of the item at `at` for the eviction policy, here and on replicas.
    #[inline(always)]
    pub(crate) fn mark_read(&mut self, at: Address) {
        self.accesses.countdown = self.accesses.countdown.wrapping_sub(1);
        match self.accesses.countdown {
            0 => self.mark_and_share(at),
            _ => self.mark_used(at),
        }
    }

    #[cold]
    fn mark_and_share(&mut self, at: Address) {
        let before = self.segments.record(at).shape().access();
        self.mark_used(at);
        let after = self.segments.record(at).shape().access();
        let accesses = &mut self.accesses;
        let is_news = before != after
            && (!self.policy.has_ages()
                || self.policy.lru.last_used(before) <= accesses.epoch_tick);
        if accesses.wants_news && !is_news && accesses.until_sample > 0 {
            accesses.countdown = 1;
            accesses.until_sample = accesses.until_sample - 1;
        } else {
            accesses.news += u64::from(accesses.wants_news && is_news);
            self.queue_access(at, after);
        }
    }

    #[inline(never)]
    fn queue_access(&mut self, at: Address, access: u32) {
        let KeyHash { slot, physical_db, fragment } = self.hash_at(at);
        let db = self.hasher.database(physical_db);
        let counter = self.counter_of(access);
        let is_wanted = !(self.is_replica(slot)
            || self.policy.kept_physical_dbs().contains(physical_db)
            || self.policy.is_paused());
        let accesses = &mut self.accesses;
        if is_wanted && accesses.pending.len() < PENDING_MAX {
            let high = u32::from(slot.number()) << 16 | u32::from(db) << 8 | counter;
            accesses.pending.push(Access(u64::from(high) << 32 | u64::from(fragment)));
        }
        accesses.wants_news &= accesses.news < NEWS_MAX;
        accesses.until_sample = self.rng.random_range(1..2 * SAMPLE_SHARE);
        accesses.countdown = if accesses.wants_news { 1 } else { accesses.until_sample };
    }

    /// Whether [`Engine::take_accesses`] should be called before its time.
    #[inline]
    pub fn are_accesses_due(&self, changes: u64) -> bool {
        changes > self.accesses.epoch_end || self.accesses.pending.len() >= BATCH_LEN
    }

    /// The reads to share, by slot. The first call starts to collect them; call it several times a
    /// second from then on. `changes` counts all that replicas have been sent.
    pub fn take_accesses(&mut self, changes: u64, now_ms: u64) -> Vec<Access> {
        let memory_bytes = self.limits.memory_bytes_max + self.effects.spare_bytes() / self.engines;
        let is_tight = self.accounted_bytes() > memory_bytes / 2
            || self.limits.items_max.is_some()
            || self.evictions.iter().any(|count| *count > 0);
        let accesses = &mut self.accesses;
        let mut taken = core::mem::take(&mut accesses.pending);
        accesses.epoch_end = accesses.epoch_end.saturating_sub(taken.len() as u64);
        if changes > accesses.epoch_end || now_ms >= accesses.epoch_end_ms {
            accesses.epoch_end = changes + (self.index.items() / 2).max(EPOCH_CHANGES_MIN);
            accesses.epoch_tick = self.policy.lru.now();
            accesses.epoch_end_ms = now_ms + EPOCH_MS_MAX;
        }
        let elapsed_ms = now_ms.saturating_sub(core::mem::replace(&mut accesses.taken_ms, now_ms));
        accesses.news = accesses.news.saturating_sub(elapsed_ms.saturating_mul(NEWS_PER_MS));
        accesses.wants_news = is_tight && accesses.news < NEWS_MAX;
        accesses.countdown = match self.policy.kind.order() {
            Order::Insertion | Order::Random | Order::Expiry | Order::NoEviction => 0,
            _ if accesses.wants_news => 1,
            _ if (1..2 * SAMPLE_SHARE).contains(&accesses.countdown) => accesses.countdown,
            _ => SAMPLE_SHARE,
        };
        taken.sort_unstable();
        taken.dedup();
        taken
    }

    /// Repeats another node's read. If two keys have its hash, it may count for the other.
    pub fn repeat_access(&mut self, access: Access) {
        let db = (access.0 >> 40) as u8 % DATABASES_MAX as u8;
        let counter = (access.0 >> 32) as u8;
        let fragment = access.0 as u32 % (1 << FRAGMENT_BITS);
        let hash =
            KeyHash { slot: access.slot(), physical_db: self.hasher.physical_db(db), fragment };
        let Some(at) = self.index.find(hash, |_| true) else { return };
        let counter =
            self.counter_of(self.segments.record(at).shape().access()).max(counter.into());
        let access = match self.policy.kind.order() {
            Order::Frequency => self.policy.lfu.access_of(counter),
            Order::Queues => counter.min(s3fifo::USES_MAX),
            _ => return self.mark_used(at),
        };
        self.segments.record_mut(at).set_access(access);
    }

    /// The counter in an access field, if the policy has one.
    fn counter_of(&self, access: u32) -> u32 {
        match self.policy.kind.order() {
            Order::Frequency => self.policy.lfu.counter(access),
            Order::Queues => s3fifo::uses(access),
            _ => 0,
        }
    }
}
