//! The outcomes of waits in a log, as two offsets that any number of threads read.

use crate::atomic::AtomicU64;
use crate::atomic::Ordering::{Acquire, Release};

/// Each outcome covers all waits up to its offset. Offsets go on after a failure, so a later success
/// passes the waits that have failed, and a failure takes precedence. A reader that is late may
/// therefore see a success as a failure, but never the reverse.
#[derive(Debug, Default)]
pub struct Outcomes {
    confirmed: AtomicU64,
    failed: AtomicU64,
}

impl Outcomes {
    /// Ends the waits up to an offset. A failure must be published before any later success.
    #[inline]
    pub fn publish(&self, offset: u64, is_confirmed: bool) {
        let reached = if is_confirmed { &self.confirmed } else { &self.failed };
        reached.fetch_max(offset, Release);
    }

    /// Whether the wait at an offset is confirmed; `None` if it is not over.
    #[inline]
    pub fn of(&self, offset: u64) -> Option<bool> {
        // In this order, so that a success shows the failures before it.
        let confirmed = self.confirmed.load(Acquire);
        match offset <= self.failed.load(Acquire) {
            true => Some(false),
            false => (offset <= confirmed).then_some(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::*;

    #[test]
    fn a_later_success_does_not_confirm_a_wait_that_has_failed() {
        loom::model(|| {
            let outcomes = Arc::new(Outcomes::default());
            let publisher = thread::spawn({
                let outcomes = outcomes.clone();
                move || [(1, false), (2, true)].map(|(at, is_ok)| outcomes.publish(at, is_ok))
            });
            assert_ne!(outcomes.of(1), Some(true));
            assert_ne!(outcomes.of(2), Some(false));
            publisher.join().unwrap();
            assert_eq!([1, 2, 3].map(|at| outcomes.of(at)), [Some(false), Some(true), None]);
        });
    }
}
