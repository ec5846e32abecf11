//! Expiry after a promotion.
//!
//! A replica leaves expired items to its primary, and checks them again only after `REPLICA_RECHECK_MS`.
//! After a downtime that can be most of its items. If it is promoted meanwhile, it searches for them.

use crate::expiry::{DEFERRED_RECHECK_MS, Expiry, REPLICA_RECHECK_MS};

/// A primary that runs has removed an item this long after its expiry time.
const OVERDUE_MS: u64 = 2000;

/// The search for items that expired while their slots were replica slots.
#[derive(Debug, Default)]
pub(crate) struct OverdueItems {
    /// Until this time, overdue items wait for their next check.
    postponed_until_ms: u64,
    /// The position at which the search continues (see `dataset/positions.rs`), if there is one.
    from: Option<u64>,
    due_ms: u64,
}

impl OverdueItems {
    /// Notes that an item of a replica slot, which expired at `expired_ms`, is checked again later.
    pub(super) fn postpone(&mut self, expired_ms: u64, now_ms: u64) {
        if expired_ms + OVERDUE_MS <= now_ms {
            self.postponed_until_ms = now_ms + REPLICA_RECHECK_MS;
        }
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.from.map(|_| self.due_ms)
    }
}

impl Expiry {
    /// Where the search for overdue items continues, if it is due.
    #[inline]
    pub(crate) fn overdue_position(&self, now_ms: u64) -> Option<u64> {
        self.overdue.from.filter(|_| self.overdue.due_ms <= now_ms)
    }

    /// Pauses the search, because an item may not expire yet.
    pub(crate) fn defer_overdue(&mut self, now_ms: u64) {
        self.overdue.due_ms = now_ms + DEFERRED_RECHECK_MS;
    }

    /// Moves the search to `position`; `None` ends it.
    pub(crate) fn continue_overdue_at(&mut self, position: Option<u64>) {
        self.overdue.from = position;
    }

    /// Lets maintenance remove the keys and hash fields that have waited for another primary.
    pub(crate) fn expire_after_promotion(&mut self, now_ms: u64) {
        self.field_hints.start_sweep();
        if now_ms < self.overdue.postponed_until_ms {
            self.overdue.from = Some(0);
            self.overdue.due_ms = now_ms;
        }
    }
}
