//! Hits, misses and touches, for commands whose steps would record them wrongly.
//!
//! `get` counts a hit or a miss, and it and every write touch the item: they update its recency or
//! frequency. A command of several steps records its access once, and runs the steps `unrecorded`.

use crate::counters::Lookups;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::key::Key;

impl<E: Effects> Engine<E> {
    /// Counts a hit or a miss without touching the item. Returns whether the key exists.
    pub fn count_lookup(&mut self, key: &Key<'_>, now_ms: u64) -> bool {
        let is_hit = self.peek(key, now_ms).is_some();
        self.add_lookups(Lookups { hits: is_hit.into(), misses: (!is_hit).into() });
        is_hit
    }

    /// Touches an item that is about to be written. Unlike `touch`, it leaves the sampling of hot
    /// keys to the write.
    pub fn touch_for_write(&mut self, key: &Key<'_>) {
        self.dataset.find(key).into_iter().for_each(|at| self.mark_used(at));
    }

    /// Runs operations without touching items, and without counting hits or misses.
    #[inline]
    pub fn unrecorded<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> R {
        let was_paused = self.policy.set_paused(true);
        let (result, _) = self.withhold_lookups(run);
        self.policy.set_paused(was_paused);
        result
    }

    /// Runs operations, and returns their hits and misses instead of counting them.
    #[inline]
    pub fn withhold_lookups<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> (R, Lookups) {
        let before = self.counters.lookups();
        let result = run(self);
        let withheld = self.counters.lookups() - before;
        self.counters.add_lookups(Lookups::default() - withheld);
        (result, withheld)
    }

    /// Counts hits and misses that were withheld.
    #[inline]
    pub fn add_lookups(&mut self, lookups: Lookups) {
        self.counters.add_lookups(lookups);
    }
}
