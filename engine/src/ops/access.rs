//! Hits, misses and touches, for commands whose steps would record them wrongly.
//!
//! `get` counts a hit or a miss, and it and every write touch the item: they update its recency or
//! frequency. A command of several steps records its access once, and runs the steps `unrecorded`.

use core::ops::{Add, Sub};

use crate::change::Effects;
use crate::engine::Engine;
use crate::key::Key;

/// A number of hits and of misses. The arithmetic wraps, so differences may be negative.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lookups {
    /// Lookups that have found their key.
    pub hits: u64,
    /// Those that have not.
    pub misses: u64,
}

impl Add for Lookups {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        let hits = self.hits.wrapping_add(other.hits);
        Self { hits, misses: self.misses.wrapping_add(other.misses) }
    }
}

impl Sub for Lookups {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        let hits = self.hits.wrapping_sub(other.hits);
        Self { hits, misses: self.misses.wrapping_sub(other.misses) }
    }
}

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
        self.find(key).into_iter().for_each(|at| self.mark_used(at));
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
        let before = self.lookups();
        let result = run(self);
        let withheld = self.lookups() - before;
        self.lookups_offset = self.lookups_offset - withheld;
        (result, withheld)
    }

    /// Counts hits and misses that were withheld.
    #[inline]
    pub fn add_lookups(&mut self, lookups: Lookups) {
        self.lookups_offset = self.lookups_offset + lookups;
    }

    /// The hits and misses that are reported.
    #[inline]
    pub(crate) fn lookups(&self) -> Lookups {
        Lookups { hits: self.counters.hits, misses: self.counters.misses } + self.lookups_offset
    }
}
