//! LFU: the least frequently used item is evicted first.
//!
//! ```text
//! access field   minutes:rest | counter:8
//! ```
//!
//! The counter is a Morris counter, as in Redis. It starts at 5, is incremented with a probability
//! that falls as it grows (a million accesses saturate it), and decays by one per idle minute.

use crate::memory::ACCESS_BITS;

const COUNTER_BITS: u32 = 8;
const COUNTER_MAX: u32 = (1 << COUNTER_BITS) - 1;
const MINUTES_MASK: u32 = (1 << (ACCESS_BITS - COUNTER_BITS)) - 1;
/// Start value of a new item, so that it is not evicted before it can be used.
pub(super) const COUNTER_START: u32 = 5;
/// The counter after about a hundred accesses.
const COUNTER_HOT: u32 = 10;
/// Like Redis's `lfu-log-factor`: a higher value lets the counter distinguish larger access counts.
const LOG_FACTOR: u32 = 10;
const MINUTE_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct Lfu {
    minutes: u32,
    rng_state: u32,
}

impl Lfu {
    /// The access field of a new item.
    pub(crate) fn initial_access(&self) -> u32 {
        self.access_of(COUNTER_START)
    }

    /// The access field of an item that has this counter now.
    pub(crate) fn access_of(&self, counter: u32) -> u32 {
        (self.minutes << COUNTER_BITS) | counter
    }

    /// The access field after another access.
    pub(crate) fn on_access(&mut self, access: u32) -> u32 {
        let counter = self.counter(access);
        let beyond = counter.saturating_sub(COUNTER_START);
        let rises = self.next_random().is_multiple_of(beyond * LOG_FACTOR + 1);
        self.access_of((counter + u32::from(rises)).min(COUNTER_MAX))
    }

    /// How often the item was used, on the counter's logarithmic scale.
    pub(crate) fn counter(&self, access: u32) -> u32 {
        let idle = self.minutes.wrapping_sub(access >> COUNTER_BITS) & MINUTES_MASK;
        (access & COUNTER_MAX).saturating_sub(idle)
    }

    /// Whether the item was used about a hundred times lately.
    pub(crate) fn is_hot(&self, access: u32) -> bool {
        self.counter(access) >= COUNTER_HOT
    }

    /// Updates the minute clock by which LFU counters decay.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.minutes = (now_ms / MINUTE_MS) as u32 & MINUTES_MASK;
    }

    /// A cheap random number (xorshift; its state must not be zero).
    fn next_random(&mut self) -> u32 {
        let mut rng_state = self.rng_state | 1;
        rng_state ^= rng_state << 13;
        rng_state ^= rng_state >> 17;
        rng_state ^= rng_state << 5;
        self.rng_state = rng_state.wrapping_add(0x9e37_79b8);
        rng_state >> 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_grows_logarithmically_and_decays() {
        let mut lfu = Lfu::default();
        lfu.advance(1_800_000_000_000);
        let mut access = lfu.initial_access();
        assert_eq!(lfu.counter(access), 5);
        let mut after = Vec::new();
        for uses in 1..=100_000 {
            access = lfu.on_access(access);
            if [100, 1000, 100_000].contains(&uses) {
                after.push(lfu.counter(access));
            }
        }
        // Redis documents 10, 18 and 142 for this factor.
        assert!((8..=14).contains(&after[0]), "{after:?}");
        assert!((14..=26).contains(&after[1]), "{after:?}");
        assert!((120..=165).contains(&after[2]), "{after:?}");
        lfu.advance(1_800_000_000_000 + 10 * MINUTE_MS);
        assert_eq!(lfu.counter(access), after[2] - 10);
        assert_eq!(lfu.on_access(access) >> COUNTER_BITS, lfu.minutes);
    }

    #[test]
    fn any_access_field_is_a_valid_lfu_counter() {
        let mut lfu = Lfu::default();
        for access in (0..1 << ACCESS_BITS).step_by(97) {
            assert!(lfu.counter(access) <= COUNTER_MAX);
            assert!(lfu.on_access(access) < 1 << ACCESS_BITS);
        }
    }
}
