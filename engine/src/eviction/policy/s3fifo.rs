//! S3-FIFO: new items enter a small queue, and those that are used again move to the main one.
//!
//! ```text
//!                    ┌────────────┐ used twice  ┌───────────────┐ used: once more round
//!  new ─────────────►│ small  10% ├────────────►│ main      90% ├──┐
//!                    └─────┬──────┘             └───▲───┬───▲───┘  │
//!                          ▼ else                   │   │   └──────┘
//!                    ghost: keys only ──────────────┘   ▼ else
//!                           written again              gone
//! ```
//!
//! After Yang et al., "FIFO queues are all you need for cache eviction" (SOSP 2023), with the
//! threshold of libCacheSim. The access field counts at most three uses, so hits write a record at
//! most three times.

/// Uses after which a new item moves to the main queue.
const USES_TO_STAY: u32 = 2;
const USES_MAX: u32 = 3;
/// The small queue gets 1/N of the capacity.
const SMALL_SHARE: u64 = 10;
/// Capacity of the ghost queue, in tenths of the cache's capacity.
const GHOST_TENTHS: u64 = 9;

/// The number of uses in an access field.
#[inline]
pub(crate) fn uses(access: u32) -> u32 {
    access & USES_MAX
}

/// The access field after another access; `None` if it does not change.
#[inline]
pub(crate) fn used(access: u32) -> Option<u32> {
    (uses(access) < USES_MAX).then(|| uses(access) + 1)
}

/// The access field of an item that moves from the small queue to the main one; `None` if it does
/// not move.
pub(crate) fn promoted(access: u32) -> Option<u32> {
    (uses(access) >= USES_TO_STAY).then_some(0)
}

/// The access field of an item that is reinserted into the main queue; `None` if it is evicted.
pub(crate) fn again(access: u32) -> Option<u32> {
    uses(access).checked_sub(1)
}

/// The small queue's share of `all`.
pub(crate) fn small_of(all: u64) -> u64 {
    all / SMALL_SHARE
}

/// Whether the main queue is due for eviction, rather than the small one.
pub(crate) fn main_pays(small: u64, main: u64, all: u64) -> bool {
    small == 0 || main > all - small_of(all)
}

/// The ghost queue's share of `all`.
pub(crate) fn ghost_of(all: u64) -> u64 {
    all * GHOST_TENTHS / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_counts_decide_promotion_and_reinsertion() {
        assert_eq!([used(0), used(2), used(3), used(7)], [Some(1), Some(3), None, None]);
        assert_eq!([promoted(1), promoted(2), promoted(3)], [None, Some(0), Some(0)]);
        assert_eq!([again(0), again(1), again(3)], [None, Some(0), Some(2)]);
        assert_eq!([main_pays(10, 90, 100), main_pays(9, 91, 100)], [false, true]);
        assert!(main_pays(0, 5, 100));
    }
}
