//! The forecast: how many reads would hit with more or less memory.
//!
//! Under LRU a read hits if the cache holds everything that was used since its key was used last: the key's *reuse
//! distance*. The engine measures it for a sample of the keys, which it goes on following after they were evicted
//! (SHARDS: Waldspurger and others, FAST '15). What was deleted or has expired misses at any size.
//!
//! | module | |
//! |---|---|
//! | `stack` | the sampled keys in the order of their use |
//! | `curve` | reads by distance, and the hits that follow from them |
//! | `prefixes` | memory and reads by the beginnings of keys |
//!
//! Keys outside the sample cost one comparison. If there are few keys, most are inside, so the forecast rests for the
//! remainder of a minute in which it has followed `USES_PER_ROUND_MAX` uses.

mod curve;
mod prefixes;
mod stack;

use serde::{Deserialize, Serialize};

pub use curve::Curve;
use curve::{Distances, Reads};
pub use prefixes::Prefix;
use prefixes::Prefixes;
use stack::{Size, Stack};

use crate::change::{Cause, Effects};
use crate::engine::Engine;
use crate::key::{Key, KeyHash};
use crate::memory::Address;
use crate::stats::Stats;

const ROUND_MS: u64 = 60_000;
const USES_PER_ROUND_MAX: u32 = 1 << 17;
/// What a round leaves of the weight of earlier reads: half after ten rounds.
const FADE: f32 = 0.933;

/// What one engine can say about its recent reads.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Forecast {
    /// The reads that it rests on. Older ones count for less than one.
    pub reads: f32,
    /// Those that have hit.
    pub hits: f32,
    /// The hits with room for so many bytes of items.
    pub by_bytes: Curve,
    /// The hits with room for so many items.
    pub by_items: Curve,
    /// What the items take now.
    pub bytes: u64,
    /// How many items there are.
    pub items: u64,
    /// Those that are copies of another node's. The curves leave them out.
    pub copies: u64,
    /// What the keys that were used would take if none had been evicted.
    pub wanted_bytes: u64,
    /// How many these are.
    pub wanted_items: u64,
    /// Memory and reads by the beginnings of keys.
    pub prefixes: Vec<Prefix>,
}

/// What an engine notes for its forecast.
#[derive(Debug, Default)]
pub(crate) struct Forecaster {
    /// The bound of the stack; 0 while the forecast rests.
    bound: u32,
    uses_left: u32,
    round_ends_ms: u64,
    /// The engine's hits and misses when `reads` was last brought up to date.
    counted: (u64, u64),
    /// All reads outside the rests, sampled or not.
    reads: Reads,
    stack: Stack,
    by_bytes: Distances,
    by_items: Distances,
    prefixes: Prefixes,
}

impl Forecaster {
    /// Whether uses of a key with this hash must be noted.
    #[inline(always)]
    pub(crate) fn follows(&self, fragment: u32) -> bool {
        fragment < self.bound
    }

    /// Forgets all reads, as the engine's counters do.
    pub(crate) fn reset(&mut self) {
        self.fade(0.0);
        (self.counted, self.round_ends_ms) = ((0, 0), 0);
    }

    /// Forgets the keys of a store.
    pub(crate) fn flushed(&mut self, store: u8) {
        self.stack.retain(|hash| hash.store != store);
        self.round_ends_ms = 0;
    }

    fn count_reads(&mut self, counters: &Stats) {
        let (hits, misses) =
            core::mem::replace(&mut self.counted, (counters.hits, counters.misses));
        if self.bound > 0 {
            self.reads.add(true, (counters.hits - hits) as f32);
            self.reads.add(false, (counters.misses - misses) as f32);
        }
    }

    fn fade(&mut self, left: f32) {
        let sampled = self.by_bytes.reads_mut().chain(self.by_items.reads_mut());
        let all = sampled.chain(self.prefixes.reads_mut()).chain([&mut self.reads]);
        all.for_each(|reads| reads.fade(left));
    }
}

impl<E: Effects> Engine<E> {
    /// How many of the recent reads would have hit at other sizes, if the policy were LRU.
    pub fn forecast(&mut self) -> Forecast {
        self.forecaster.count_reads(&self.counters);
        let Stats { live_bytes, index_bytes, large_bytes, items, copies, .. } = self.stats();
        let Forecaster { reads, stack, by_bytes, by_items, prefixes, .. } = &self.forecaster;
        Forecast {
            reads: reads.all(),
            hits: reads.hits,
            by_bytes: by_bytes.curve(*reads),
            by_items: by_items.curve(*reads),
            bytes: live_bytes + index_bytes + large_bytes,
            items,
            copies,
            wanted_bytes: stack.total().bytes,
            wanted_items: stack.total().items,
            prefixes: prefixes.report(stack),
        }
    }

    /// Notes a use of a key that is no read.
    #[inline(always)]
    pub(crate) fn note_use(&mut self, key: &Key<'_>, now_ms: u64) {
        if self.forecaster.follows(key.fragment) {
            self.follow(key.hash(), key.bytes, false, now_ms);
        }
    }

    /// Notes a use of a sampled key. Takes the parts of the key, because its address would force it into memory.
    #[cold]
    #[inline(never)]
    fn follow(&mut self, hash: KeyHash, key: &[u8], is_read: bool, now_ms: u64) {
        if self.is_copy(hash.slot) {
            return;
        }
        let bytes = self.live_at(hash, now_ms).map(|at| self.bytes_at(at));
        let Forecaster { stack, by_bytes, by_items, prefixes, .. } = &mut self.forecaster;
        if is_read {
            let is_hit = bytes.is_some();
            let distance = stack.distance(hash, is_hit, now_ms).or_else(|| {
                // It came unseen, from the disk for one. All we know is that today's size was enough.
                let bytes = self.segments.totals().live_bytes + self.large.bytes();
                is_hit.then(|| Size { items: self.index.own_items(), bytes })
            });
            by_bytes.add(distance.map(|it| it.bytes), is_hit, stack.weight());
            by_items.add(distance.map(|it| it.items), is_hit, stack.weight());
        }
        match bytes {
            Some(bytes) => stack.push(hash, bytes, || prefixes.number_of(key)),
            None if is_read => {}
            // DEL of an evicted key would have removed it from a larger cache.
            None => stack.remove(hash),
        }
        let forecaster = &mut self.forecaster;
        forecaster.bound = forecaster.stack.bound();
        forecaster.uses_left -= 1;
        if forecaster.uses_left == 0 {
            forecaster.count_reads(&self.counters);
            forecaster.bound = 0;
        }
    }

    /// Notes a read of a sampled key, or one that the hot keys sample. One function for both spares other reads registers.
    #[cold]
    #[inline(never)]
    pub(crate) fn sample_read(&mut self, hash: KeyHash, key: &[u8], now_ms: u64) {
        if self.forecaster.follows(hash.fragment) {
            self.follow(hash, key, true, now_ms);
        }
        let Some(weight) = self.hot_keys.due() else { return };
        // A sample of keys would overlook a prefix of few hot ones.
        if self.forecaster.bound > 0 {
            let is_hit = self.live_at(hash, now_ms).is_some();
            self.forecaster.prefixes.count(key, is_hit, weight as f32);
        }
        self.hot_keys.sample(hash, key, now_ms);
    }

    /// Notes that the item at `at` goes, even while the forecast rests.
    #[inline(always)]
    pub(crate) fn note_removal(&mut self, hash: KeyHash, at: Address, cause: Cause) {
        let stack = &mut self.forecaster.stack;
        if hash.fragment < stack.bound() {
            match cause {
                Cause::Evicted => stack.evict(hash, self.segments.record(at).deadline_ms()),
                Cause::Deleted | Cause::Expired => stack.remove(hash),
            }
        }
    }

    /// Begins the forecast's next round when that is due.
    #[inline]
    pub(crate) fn tend_forecast(&mut self, now_ms: u64) {
        if now_ms >= self.forecaster.round_ends_ms {
            self.begin_round(now_ms);
        }
    }

    #[cold]
    #[inline(never)]
    fn begin_round(&mut self, now_ms: u64) {
        let (forecaster, index) = (&mut self.forecaster, &self.index);
        forecaster.count_reads(&self.counters);
        // An idle cache keeps what it knows.
        if forecaster.uses_left < USES_PER_ROUND_MAX {
            forecaster.fade(FADE);
        }
        let is_here = |hash: KeyHash| {
            let has_slot = index.directory(hash.store).is_some_and(|it| it.slot_len(hash.slot) > 0);
            has_slot && !index.is_copy(hash.slot)
        };
        forecaster.stack.tidy(is_here, now_ms);
        forecaster.prefixes.tidy(&mut forecaster.stack);
        forecaster.bound = forecaster.stack.bound();
        (forecaster.uses_left, forecaster.round_ends_ms) = (USES_PER_ROUND_MAX, now_ms + ROUND_MS);
    }
}

const _: () = assert!(stack::BYTES + 2 * curve::BYTES + prefixes::BYTES <= 64_000);
