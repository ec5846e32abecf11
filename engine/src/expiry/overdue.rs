//! Expiry after a promotion.
//!
//! A replica leaves expired items to its primary, and checks them again only after `REPLICA_RECHECK_MS`.
//! After a downtime that can be most of its items. If it is promoted meanwhile, it searches for them.

use crate::change::Effects;
use crate::engine::Engine;
use crate::expiry::{DEFERRED_RECHECK_MS, REPLICA_RECHECK_MS};
use crate::limits::STEP_ITEMS_MAX;
use crate::stats::Work;

/// A primary that runs has removed an item this long after its expiry time.
const OVERDUE_MS: u64 = 2000;

/// The search for items that expired while their slots were replica slots.
#[derive(Debug, Default)]
pub(crate) struct OverdueItems {
    /// Until this time, overdue items wait for their next check.
    postponed_until_ms: u64,
    /// The position at which the search continues (see `change/replay.rs`), if there is one.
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

impl<E: Effects> Engine<E> {
    /// Lets maintenance remove the keys and hash fields that have waited for another primary.
    pub(crate) fn expire_after_promotion(&mut self, now_ms: u64) {
        self.field_hints.start_sweep();
        if now_ms < self.overdue.postponed_until_ms {
            self.overdue.from = Some(0);
            self.overdue.due_ms = now_ms;
        }
    }

    /// Removes the expired ones among a few items. Returns whether the search was due.
    pub(crate) fn expire_overdue_step(&mut self, now_ms: u64) -> bool {
        let Some(from) = self.overdue.from.filter(|_| self.overdue.due_ms <= now_ms) else {
            return false;
        };
        let (items, next) = self.next_items(from, STEP_ITEMS_MAX / 4);
        self.counters.longest_step.record_max(Work { items: items.len(), ..Work::default() });
        for (hash, at) in items {
            let is_due = !self.is_replica(hash.slot) && self.segments.record(at).is_expired(now_ms);
            if is_due && !self.expire_or_defer(hash, at, now_ms) {
                self.overdue.due_ms = now_ms + DEFERRED_RECHECK_MS;
                return true;
            }
        }
        self.overdue.from = next;
        true
    }
}
