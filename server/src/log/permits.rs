//! Lets a thread begin to write, or reserve an entry, without taking the log's mutex.
//!
//! The log *offers* the levels at which it takes writes. A writer counts itself and then reads the offer.
//! For a handover, the log withdraws the offer and then reads the count. So a handover sees every writer
//! that has not seen the handover.
//!
//! Likewise a coordinator takes its place in the ring and then reads the epoch, while a primary that is
//! deposed withdraws the epoch and then waits until the ring is empty.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, fence};

use velodrome_ring::replication::Level;

/// The consistency levels of writes.
pub(super) const LEVELS: [Level; 3] = [Level::One, Level::Quorum, Level::All];
/// An offer lasts this long, because replicas fall silent without an event.
const OFFER_MS: u64 = 5;

/// Whether writes may begin, for each of [`LEVELS`].
pub(super) type Permit = [bool; LEVELS.len()];

/// Which transactions may reserve an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reservations {
    /// All transactions of a standalone node, which has no shared log.
    Standalone,
    /// No transaction, because this node is not the shared log's primary.
    Refused,
    /// The transactions that have run in this epoch, of which this node is the primary.
    Epoch(u32),
}

#[derive(Debug, Default)]
pub(super) struct Permits {
    /// The threads that may write, and the stores that have uncommitted changes.
    writers: AtomicIsize,
    /// When the offer ends, above a bit for each level.
    offer: AtomicU64,
    /// A handover is wanted, which waits for the writers.
    are_awaited: AtomicBool,
    /// The [`Reservations`]: 0, 1, or 2 more than the epoch.
    reservations: AtomicU64,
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

    /// Whether the log must learn of the end of a write that has changed nothing.
    pub(super) fn are_awaited(&self) -> bool {
        self.are_awaited.load(SeqCst)
    }

    pub(super) fn set_awaited(&self, are_awaited: bool) {
        self.are_awaited.store(are_awaited, SeqCst);
    }

    pub(super) fn reservations(&self) -> Reservations {
        match self.reservations.load(SeqCst) {
            0 => Reservations::Standalone,
            1 => Reservations::Refused,
            code => Reservations::Epoch((code - 2) as u32),
        }
    }

    /// The same, after the caller has taken its place in the ring.
    pub(super) fn confirm_reservations(&self) -> Reservations {
        fence(SeqCst);
        self.reservations()
    }

    pub(super) fn set_reservations(&self, reservations: Reservations) {
        let code = match reservations {
            Reservations::Standalone => 0,
            Reservations::Refused => 1,
            Reservations::Epoch(epoch) => u64::from(epoch) + 2,
        };
        self.reservations.store(code, SeqCst);
    }

    /// Withdraws the offer, and returns whether there are writers. The caller has the mutex.
    pub(super) fn withdraw(&self) -> bool {
        self.offer.store(0, SeqCst);
        self.writers.load(SeqCst) > 0
    }
}
