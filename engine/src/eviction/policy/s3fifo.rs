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
const USES_TO_PROMOTE: u32 = 2;
pub(crate) const USES_MAX: u32 = 3;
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
pub(crate) fn on_access(access: u32) -> Option<u32> {
    (uses(access) < USES_MAX).then(|| uses(access) + 1)
}

/// The access field of an item that moves from the small queue to the main one; `None` if it does
/// not move.
pub(crate) fn promoted(access: u32) -> Option<u32> {
    (uses(access) >= USES_TO_PROMOTE).then_some(0)
}

/// The access field of an item that is reinserted into the main queue; `None` if it is evicted.
pub(crate) fn reinserted(access: u32) -> Option<u32> {
    uses(access).checked_sub(1)
}

/// The size of S3-FIFO's small queue for a cache capacity of `all` bytes or items.
pub(crate) fn small_share(all: u64) -> u64 {
    all / SMALL_SHARE
}

/// Whether S3-FIFO evicts from the main queue next: the small queue is empty, or the main queue
/// exceeds its share of the capacity `all`.
pub(crate) fn is_main_due(small: u64, main: u64, all: u64) -> bool {
    small == 0 || main > all - small_share(all)
}

/// The size of S3-FIFO's ghost queue for a cache of `all` bytes or items.
pub(crate) fn ghost_share(all: u64) -> u64 {
    all * GHOST_TENTHS / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_counts_decide_promotion_and_reinsertion() {
        assert_eq!(
            [on_access(0), on_access(2), on_access(3), on_access(7)],
            [Some(1), Some(3), None, None]
        );
        assert_eq!([promoted(1), promoted(2), promoted(3)], [None, Some(0), Some(0)]);
        assert_eq!([reinserted(0), reinserted(1), reinserted(3)], [None, Some(0), Some(2)]);
        assert_eq!([is_main_due(10, 90, 100), is_main_due(9, 91, 100)], [false, true]);
        assert!(is_main_due(0, 5, 100));
    }
}
