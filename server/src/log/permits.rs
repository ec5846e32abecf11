//! Lets a thread begin to write without taking the log's mutex.
//!
//! The log *offers* the levels at which it takes writes. A writer counts itself and then reads the offer.
//! The log withdraws the offer and then reads the count. So a handover sees every writer that has not
//! seen the handover.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicIsize, AtomicU64};

use velodrome_ring::replication::Level;

/// The consistency levels of writes.
pub(super) const LEVELS: [Level; 3] = [Level::One, Level::Quorum, Level::All];
/// An offer lasts this long, because replicas fall silent without an event.
const OFFER_MS: u64 = 5;

/// Whether writes may begin, for each of [`LEVELS`].
pub(super) type Permit = [bool; LEVELS.len()];

#[derive(Debug, Default)]
pub(super) struct Permits {
    /// The threads that may write, and the stores that have uncommitted changes.
    writers: AtomicIsize,
    /// When the offer ends, above a bit for each level.
    offer: AtomicU64,
}

impl Permits {
    /// Counts a writer, and returns the current offer.
    pub(super) fn take(&self, now_ms: u64) -> Permit {
        self.add_writers(1);
        let offer = self.offer.load(SeqCst);
        std::array::from_fn(|at| offer >> at & 1 == 1 && now_ms < offer >> LEVELS.len())
    }

    pub(super) fn add_writers(&self, count: isize) {
        assert!(
            count == 0 || self.writers.fetch_add(count, SeqCst) + count >= 0,
            "each was added first"
        );
    }

    /// Replaces the offer. The caller has the mutex.
    pub(super) fn offer(&self, now_ms: u64, permit: Permit) {
        let offer = permit.iter().rfold(now_ms + OFFER_MS, |bits, it| bits << 1 | u64::from(*it));
        if self.offer.load(Relaxed) != offer {
            self.offer.store(offer, SeqCst);
        }
    }

    /// Withdraws the offer, and returns whether there are writers. The caller has the mutex.
    pub(super) fn withdraw(&self) -> bool {
        self.offer.store(0, SeqCst);
        self.writers.load(SeqCst) > 0
    }
}
