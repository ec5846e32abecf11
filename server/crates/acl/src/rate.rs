//! Request rate limiting, by the generic cell rate algorithm (GCRA).

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use velodrome_protocol::command::{Spec, flags};

const SECOND_NS: u64 = 1_000_000_000;

/// A limit on requests per second, with a burst of one second's worth. Clones share the limit
/// across threads.
#[derive(Clone, Debug)]
pub struct RateLimit {
    /// The limit.
    pub per_s: NonZeroU32,
    /// When the requests so far would have finished if they had arrived evenly at the limit.
    theoretical_arrival_ns: Arc<AtomicU64>,
}

impl RateLimit {
    /// A limit of `per_s` requests per second. `None` for 0, which means no limit.
    pub fn new(per_s: u32) -> Option<RateLimit> {
        Some(RateLimit { per_s: NonZeroU32::new(per_s)?, theoretical_arrival_ns: Arc::default() })
    }

    /// Counts a request, or returns false if it exceeds the limit.
    pub fn try_acquire(&self, now_ms: u64) -> bool {
        let (now_ns, interval_ns) = (now_ms * 1_000_000, SECOND_NS / u64::from(self.per_s.get()));
        let advance = |until_ns: u64| {
            Some(until_ns.max(now_ns) + interval_ns)
                .filter(|until_ns| *until_ns <= now_ns + SECOND_NS)
        };
        self.theoretical_arrival_ns.try_update(Relaxed, Relaxed, advance).is_ok()
    }

    /// Whether a user's rate limit applies to this command. Rejecting SELECT or MULTI would make
    /// the rest of a pipeline harmful, and operators must be able to lift a limit.
    pub fn applies_to(spec: &Spec) -> bool {
        let is_exempt =
            ["connection", "transaction", "admin"].iter().any(|it| spec.in_category(it));
        !is_exempt && !spec.flags.contains(flags::NO_AUTH)
    }
}

impl PartialEq for RateLimit {
    fn eq(&self, other: &RateLimit) -> bool {
        self.per_s == other.per_s
    }
}

impl Eq for RateLimit {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_of_one_second_and_no_more_after_a_pause() {
        let rate = RateLimit::new(100).unwrap();
        let admitted = |now_ms| (0..1000).filter(|_| rate.clone().try_acquire(now_ms)).count();
        assert_eq!([5000, 5000, 5250, 4000, 60_000].map(admitted), [100, 0, 25, 0, 100]);
    }
}
