//! A limit of requests a second.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use velodrome_protocol::command::{Spec, flags};

const SECOND_NS: u64 = 1_000_000_000;

/// So many requests a second, of which a second's worth may come at once. Clones count together, on any thread.
#[derive(Clone, Debug)]
pub struct Rate {
    /// The limit.
    pub per_s: NonZeroU32,
    /// When the requests so far would be done if they had come evenly.
    paid_until_ns: Arc<AtomicU64>,
}

impl Rate {
    /// `None` for 0, which means no limit.
    pub fn new(per_s: u32) -> Option<Rate> {
        Some(Rate { per_s: NonZeroU32::new(per_s)?, paid_until_ns: Arc::default() })
    }

    /// Counts a request, unless it is one too many.
    pub fn admits(&self, now_ms: u64) -> bool {
        let (now_ns, each_ns) = (now_ms * 1_000_000, SECOND_NS / u64::from(self.per_s.get()));
        let pay = |until_ns: u64| {
            Some(until_ns.max(now_ns) + each_ns).filter(|until_ns| *until_ns <= now_ns + SECOND_NS)
        };
        self.paid_until_ns.fetch_update(Relaxed, Relaxed, pay).is_ok()
    }

    /// Whether a user's limit may refuse this command. Without SELECT or MULTI the rest of a pipeline would do harm, and
    /// operators must be able to lift a limit.
    pub fn concerns(spec: &Spec) -> bool {
        let is_spared =
            ["connection", "transaction", "admin"].iter().any(|it| spec.in_category(it));
        !is_spared && !spec.flags.contains(flags::NO_AUTH)
    }
}

impl PartialEq for Rate {
    fn eq(&self, other: &Rate) -> bool {
        self.per_s == other.per_s
    }
}

impl Eq for Rate {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_may_come_at_once_and_a_pause_saves_up_no_more() {
        let rate = Rate::new(100).unwrap();
        let admitted = |now_ms| (0..1000).filter(|_| rate.clone().admits(now_ms)).count();
        assert_eq!([5000, 5000, 5250, 4000, 60_000].map(admitted), [100, 0, 25, 0, 100]);
    }
}
