//! LRU: the least recently used item is evicted first.
//!
//! In a small dataset the access clock ticks on every access, so that no two accesses share a tick.
//! In a large one it ticks about 4096 times per turnover (as many accesses as there are items). At
//! that rate, the 20 bits of the record's access field last for hundreds of turnovers. A tick also ends
//! after a second, because all its accesses report one idle time.
//!
//! Under a memory limit, the oldest segment of new items is evacuated first. Items accessed since
//! it was written are copied to queues by age class, so that those segments also contain items that
//! become evictable together.

use crate::limits::{AGE_TICKS_MAX, IDLE_CHECKPOINTS_MAX};
use crate::memory::ACCESS_BITS;

const CLOCK_MASK: u64 = (1 << ACCESS_BITS) - 1;
/// Ticks per turnover (as many accesses as there are items), as a power of two.
const TURNOVER_TICKS_BITS: u32 = 12;
/// An item is hot for this many ticks after an access.
const HOT_TICKS: u32 = 64;
/// Ticks between two walks over all ages.
const WALK_TICKS: u64 = 1 << (ACCESS_BITS - 2);
/// A checkpoint this close to the previous one replaces it. No tick lasts longer.
const CHECKPOINT_GAP_MS: u64 = 1000;
/// Two checkpoints closer to each other than 1/N of their age are merged.
const CHECKPOINT_MERGE_SHARE: u64 = 6;
/// The length of the ticks before the first, which only backdated items have.
const EARLY_TICK_MS: u64 = 1000;

/// The access clock.
#[derive(Debug, Default)]
pub(crate) struct Lru {
    ticks: u64,
    accesses_left: u64,
    /// The time of the first checkpoint ever.
    started_ms: Option<u64>,
    /// Tick at which the last walk over all ages began.
    last_walk_tick: u64,
    /// The age at which items were recently evicted.
    horizon: u64,
    /// Pairs of tick and wall time, precise to a sixth of their age or better.
    checkpoints: Vec<(u64, u64)>,
}

impl Lru {
    /// Whether it is time for the scan that clamps all ages before the LRU clock wraps. If so,
    /// records it as started.
    pub(crate) fn walk_is_due(&mut self) -> bool {
        let due = self.ticks - self.last_walk_tick >= WALK_TICKS;
        if due {
            self.last_walk_tick = self.ticks;
        }
        due
    }

    /// The access field of an item of this age.
    pub(crate) fn access_of_age(&self, age: u32) -> u32 {
        (self.ticks.wrapping_sub(u64::from(age)) & CLOCK_MASK) as u32
    }

    /// The access field of an item that was last used at about this time.
    pub(crate) fn access_at(&self, at_ms: u64) -> u32 {
        let at = self.checkpoints.partition_point(|checkpoint| checkpoint.1 < at_ms);
        let age = match self.started_ms {
            Some(started_ms) if at_ms < started_ms => {
                self.ticks + (started_ms - at_ms).div_ceil(EARLY_TICK_MS)
            }
            _ => self.checkpoints.get(at).map_or(0, |checkpoint| self.ticks - checkpoint.0),
        };
        self.access_of_age(age.min(AGE_TICKS_MAX.into()) as u32)
    }

    /// The highest `last_used` of the items that have certainly not been used after this time.
    pub(crate) fn last_used_by(&self, at_ms: u64) -> u64 {
        let earlier = self.checkpoints.partition_point(|checkpoint| checkpoint.1 <= at_ms);
        let tick = earlier.checked_sub(1).map_or(0, |at| self.checkpoints[at].0);
        tick + (1 << ACCESS_BITS)
    }

    /// Counts one access on the LRU clock and returns the value to store in the item's access
    /// field. The more `items` there are, the more accesses share a tick.
    #[inline]
    pub(crate) fn tick(&mut self, items: u64) -> u32 {
        if self.accesses_left == 0 {
            self.ticks += 1;
            self.accesses_left = items >> TURNOVER_TICKS_BITS;
        } else {
            self.accesses_left -= 1;
        }
        (self.ticks & CLOCK_MASK) as u32
    }

    /// Ticks since `access`.
    #[inline]
    pub(crate) fn age(&self, access: u32) -> u32 {
        (self.ticks.wrapping_sub(u64::from(access)) & CLOCK_MASK) as u32
    }

    /// Whether the item was used in the last 1/64 of a turnover.
    pub(crate) fn is_hot(&self, access: u32) -> bool {
        self.age(access) < HOT_TICKS
    }

    /// The tick of the last use. Starts half the clock's range above zero, so that it cannot be
    /// negative.
    pub(crate) fn last_used(&self, access: u32) -> u64 {
        self.ticks + (1 << ACCESS_BITS) - u64::from(self.age(access))
    }

    /// The current tick, on the scale of `last_used`.
    #[inline]
    pub(crate) fn now(&self) -> u64 {
        self.ticks + (1 << ACCESS_BITS)
    }

    /// Records that items last accessed at `tick` are being evicted now.
    pub(crate) fn set_horizon(&mut self, tick: u64) {
        self.horizon = self.now().saturating_sub(tick);
    }

    /// The age class of a survivor, out of `classes`; 0 is the most recently used.
    pub(crate) fn class(&self, last_used: u64, classes: u64) -> u64 {
        let age = self.now().saturating_sub(last_used);
        (age * classes / self.horizon.max(1)).min(classes - 1)
    }

    /// Whether the next access would share the current tick.
    pub(crate) fn is_tick_open(&self) -> bool {
        self.accesses_left > 0
    }

    /// Records the wall time of the current tick.
    pub(super) fn advance(&mut self, now_ms: u64) {
        let tick = self.ticks;
        let len = self.checkpoints.len();
        if len > 0 && self.checkpoints[len - 1].0 == tick {
            if now_ms >= self.checkpoints[len - 1].1 + CHECKPOINT_GAP_MS {
                self.accesses_left = 0;
            }
            return;
        }
        if len > 1 && now_ms.saturating_sub(self.checkpoints[len - 2].1) < CHECKPOINT_GAP_MS {
            self.checkpoints[len - 1] = (tick, now_ms);
            return;
        }
        if len == IDLE_CHECKPOINTS_MAX {
            self.thin_checkpoints(now_ms);
        }
        self.started_ms.get_or_insert(now_ms);
        self.checkpoints.push((tick, now_ms));
    }

    /// Drops checkpoints whose neighbours are close enough for their age.
    fn thin_checkpoints(&mut self, now_ms: u64) {
        let mut kept: Vec<(u64, u64)> = Vec::with_capacity(IDLE_CHECKPOINTS_MAX);
        for (index, checkpoint) in self.checkpoints.iter().enumerate() {
            let next = self.checkpoints.get(index + 1);
            let near = kept.last().zip(next).is_some_and(|(before, next)| {
                (next.1 - before.1) * CHECKPOINT_MERGE_SHARE <= now_ms.saturating_sub(next.1)
            });
            if !near {
                kept.push(*checkpoint);
            }
        }
        if kept.len() == IDLE_CHECKPOINTS_MAX {
            kept.remove(0);
        }
        self.checkpoints = kept;
    }

    /// Milliseconds since the access, approximately.
    pub(super) fn idle_ms(&self, access: u32, now_ms: u64) -> u64 {
        let early_ticks = u64::from(self.age(access)).saturating_sub(self.ticks);
        if let Some(started_ms) = self.started_ms.filter(|_| early_ticks > 0) {
            return now_ms.saturating_sub(started_ms) + early_ticks * EARLY_TICK_MS;
        }
        let tick = self.ticks.saturating_sub(u64::from(self.age(access)));
        let at = self.checkpoints.partition_point(|checkpoint| checkpoint.0 < tick);
        self.checkpoints.get(at).map_or(0, |checkpoint| now_ms.saturating_sub(checkpoint.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_dataset_ticks_on_every_access_and_ages_wrap() {
        let mut lru = Lru::default();
        let first = lru.tick(100);
        for _ in 0..1 << 18 {
            lru.tick(100);
        }
        assert_eq!(lru.age(first), 1 << 18);
        lru.ticks += 1 << (ACCESS_BITS - 1);
        assert_eq!(lru.age(first), (1 << (ACCESS_BITS - 1)) + (1 << 18));
    }

    #[test]
    fn a_large_dataset_ticks_rarely() {
        let mut lru = Lru::default();
        for _ in 0..1 << 20 {
            lru.tick(1 << 20);
        }
        assert!((4000..4200).contains(&lru.ticks), "{}", lru.ticks);
    }

    #[test]
    fn survivors_are_classified_by_age() {
        let mut lru = Lru { ticks: 1000, ..Lru::default() };
        lru.set_horizon(lru.now() - 300);
        let class = |age| lru.class(lru.now() - age, 3);
        assert_eq!([class(0), class(99), class(100), class(299), class(900)], [0, 0, 1, 2, 2]);
    }

    #[test]
    fn idle_times_are_within_tolerance() {
        let mut lru = Lru::default();
        for second in 0..10_000 {
            lru.ticks = second * 3;
            lru.advance(second * 1000);
            assert!(lru.checkpoints.len() <= IDLE_CHECKPOINTS_MAX);
        }
        let now_ms = 10_000_000;
        for second in [9_999, 9_990, 9_900, 5_000, 10] {
            let want = now_ms - second * 1000;
            let have = lru.idle_ms(second as u32 * 3, now_ms);
            assert!(have <= want && have + want / 4 + 1000 >= want, "{have} of {want}");
        }
    }

    #[test]
    fn an_access_is_backdated_even_to_before_the_start() {
        let mut lru = Lru::default();
        for second in 100..=110 {
            lru.tick(1);
            lru.advance(second * 1000);
        }
        let idle_ms = |at_ms| lru.idle_ms(lru.access_at(at_ms), 110_000);
        assert_eq!([104_000, 0, 200_000].map(idle_ms), [6000, 110_000, 0]);
    }

    #[test]
    fn a_tick_keeps_its_first_timestamp() {
        let mut lru = Lru::default();
        for (tick, now_ms) in [(1, 0), (1, 400), (2, 500), (2, 9000)] {
            lru.ticks = tick;
            lru.advance(now_ms);
        }
        assert_eq!([2, 1].map(|access| lru.idle_ms(access, 10_000)), [9500, 10_000]);
    }
}
