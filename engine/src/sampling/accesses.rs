//! Reads for replicas, so that a promoted one evicts about what its primary would.
//!
//! A random sample of all reads is shared. Once memory is tight, so is each read that is *news*, at a
//! limited rate: one that changes an item's counter, or under LRU its first in an *epoch*. That ends
//! when a replica has seen changes and reads of half as many items as there are, so an item that is
//! in use never becomes one of the oldest there.

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_ids::Slot;

use crate::dataset::Dataset;
use crate::eviction::policy::PolicyState;
use crate::eviction::policy::kind::Order;
use crate::key::KeyHash;
use crate::memory::Address;
use crate::sampling::Sampling;

/// One of this many reads is shared in any case.
const SAMPLE_SHARE: u64 = 128;
/// The rate limit of news, and the largest burst.
const NEWS_PER_MS: u64 = 5;
const NEWS_MAX: u64 = 32 << 10;
const EPOCH_CHANGES_MIN: u64 = 1024;
const EPOCH_MS_MAX: u64 = 10_000;
/// `BATCH_LEN` accesses are worth a message. Those beyond `PENDING_MAX` are dropped.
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
    /// Reads until the next one that is considered for sharing; 0 if none is.
    countdown: u64,
    /// How many reads that are checked for news precede the next sample.
    until_sample: u64,
    wants_news: bool,
    /// How much of the burst of news is used up, as of `taken_ms`.
    news: u64,
    taken_ms: u64,
    /// The LRU tick at which the epoch began. It ends at a number of changes, or at a time.
    epoch_tick: u64,
    epoch_end: u64,
    epoch_end_ms: u64,
    pending: Vec<Access>,
}

impl Sampling {
    /// Counts a read. Returns whether the caller must pass it to `share_read`.
    #[inline(always)]
    pub(crate) fn count_read(&mut self) -> bool {
        self.accesses.countdown = self.accesses.countdown.wrapping_sub(1);
        self.accesses.countdown == 0
    }

    /// Shares the read of the item at `at` if it is news or a sample. Its access field was `before`.
    pub(crate) fn share_read(
        &mut self,
        at: Address,
        before: u32,
        dataset: &Dataset,
        policy: &PolicyState,
        rng: &mut SmallRng,
    ) {
        let after = dataset.segments.record(at).shape().access();
        let accesses = &mut self.accesses;
        let is_news = before != after
            && (!policy.has_ages() || policy.lru().last_used(before) <= accesses.epoch_tick);
        if accesses.wants_news && !is_news && accesses.until_sample > 0 {
            accesses.countdown = 1;
            accesses.until_sample -= 1;
        } else {
            accesses.news += u64::from(accesses.wants_news && is_news);
            self.queue_access(at, after, dataset, policy, rng);
        }
    }

    #[inline(never)]
    fn queue_access(
        &mut self,
        at: Address,
        access: u32,
        dataset: &Dataset,
        policy: &PolicyState,
        rng: &mut SmallRng,
    ) {
        let KeyHash { slot, physical_db, fragment } = dataset.hash_at(at);
        let db = dataset.hasher().database(physical_db);
        let counter = policy.counter_of(access);
        let is_wanted = !(dataset.index.is_replica(slot)
            || policy.kept_physical_dbs().contains(physical_db)
            || policy.is_paused());
        let accesses = &mut self.accesses;
        if is_wanted && accesses.pending.len() < PENDING_MAX {
            let high = u32::from(slot.number()) << 16 | u32::from(db) << 8 | counter;
            accesses.pending.push(Access(u64::from(high) << 32 | u64::from(fragment)));
        }
        accesses.wants_news &= accesses.news < NEWS_MAX;
        accesses.until_sample = rng.random_range(1..2 * SAMPLE_SHARE);
        accesses.countdown = if accesses.wants_news { 1 } else { accesses.until_sample };
    }

    /// Whether `Engine::take_accesses` should be called before its time.
    #[inline]
    pub(crate) fn are_accesses_due(&self, changes: u64) -> bool {
        changes > self.accesses.epoch_end || self.accesses.pending.len() >= BATCH_LEN
    }

    /// The reads to share, by slot. News is collected from now on if memory `is_tight`.
    pub(crate) fn take_shared_reads(
        &mut self,
        changes: u64,
        is_tight: bool,
        now_ms: u64,
        dataset: &Dataset,
        policy: &PolicyState,
    ) -> Vec<Access> {
        let accesses = &mut self.accesses;
        let mut taken = core::mem::take(&mut accesses.pending);
        accesses.epoch_end = accesses.epoch_end.saturating_sub(taken.len() as u64);
        if changes > accesses.epoch_end || now_ms >= accesses.epoch_end_ms {
            accesses.epoch_end = changes + (dataset.index.items() / 2).max(EPOCH_CHANGES_MIN);
            accesses.epoch_tick = policy.lru().now();
            accesses.epoch_end_ms = now_ms + EPOCH_MS_MAX;
        }
        let elapsed_ms = now_ms.saturating_sub(core::mem::replace(&mut accesses.taken_ms, now_ms));
        accesses.news = accesses.news.saturating_sub(elapsed_ms.saturating_mul(NEWS_PER_MS));
        accesses.wants_news = is_tight && accesses.news < NEWS_MAX;
        accesses.countdown = match policy.kind().order() {
            Order::Insertion | Order::Random | Order::Expiry | Order::NoEviction => 0,
            _ if accesses.wants_news => 1,
            _ if (1..2 * SAMPLE_SHARE).contains(&accesses.countdown) => accesses.countdown,
            _ => SAMPLE_SHARE,
        };
        taken.sort_unstable();
        taken.dedup();
        taken
    }
}
