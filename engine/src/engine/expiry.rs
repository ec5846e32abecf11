//! Removal of the keys and hash fields that `Expiry` finds due.

use velodrome_collections::{Edits, Kind};

use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::engine::ops::collection::Edit;
use crate::expiry::fields::FIELDS_EXPIRED;
use crate::expiry::{DEFERRED_RECHECK_MS, DueItem, EXPIRY_STEP_ENTRIES, REPLICA_RECHECK_MS};
use crate::key::{Key, KeyHash};
use crate::limits::{EXPIRED_FIELDS_MAX, STEP_ITEMS_MAX};
use crate::memory::{Address, Meta};
use crate::stats::Work;

/// Retry interval for a hash whose fields could not be removed.
const RETRY_MS: u64 = 1000;

impl<E: Effects> Engine<E> {
    /// Removes some of a hash's expired fields. Returns how many; 0 only if there are none, or if
    /// they cannot be removed now. A replica waits for its primary to remove them.
    pub fn expire_fields(&mut self, key: &Key<'_>, now_ms: u64) -> usize {
        self.try_expire_fields(key, now_ms).unwrap_or(0)
    }

    /// `expire_fields`, with `None` if [`Effects::may_expire`] has deferred the removal.
    fn try_expire_fields(&mut self, key: &Key<'_>, now_ms: u64) -> Option<usize> {
        let found = self
            .dataset
            .find(key)
            .filter(|_| !self.is_replica(key.slot) && !self.expiry.is_expiry_paused());
        let Some(at) = found.filter(|at| !self.dataset.segments.record(*at).is_expired(now_ms))
        else {
            return Some(0);
        };
        let wall_ms = self.expiry.wall_ms(now_ms);
        let mut edits = Edits::new(Kind::Hash);
        let mut count = 0;
        self.dataset.with_hash_view(at, |fields| {
            let expired = fields.expired(wall_ms, EXPIRED_FIELDS_MAX);
            count = expired.len();
            expired.into_iter().for_each(|field| edits.remove(field));
        });
        if count == 0 {
            return Some(0);
        }
        if !self.effects.may_expire(key.slot, now_ms) {
            return None;
        }
        let edit =
            Edit { kind: Kind::Hash, bytes: edits.as_bytes(), adds: false, source_version: None };
        self.effects.set_event_names(&[FIELDS_EXPIRED]);
        let removed = self.edit_found(key, Some(at), Meta::default(), &edit, now_ms);
        self.effects.set_event_names(&[]);
        let count = if removed.is_ok() { count } else { 0 };
        self.counters.expired_fields += count as u64;
        Some(count)
    }

    /// Removes all expired fields in one step, except in replica slots. It follows a replay.
    pub fn remove_all_expired_fields(&mut self, now_ms: u64) {
        self.expiry.start_field_sweep();
        while self.expiry.sweep_fields_step(now_ms, &self.dataset, &mut self.counters) {}
        while self.expire_fields_step(now_ms) {}
    }

    /// Removes expired fields of a few hashes. Returns whether any hint was due.
    pub(super) fn expire_fields_step(&mut self, now_ms: u64) -> bool {
        let wall_ms = self.expiry.wall_ms(now_ms);
        let mut hints = 0;
        let mut fields = 0;
        while hints < EXPIRY_STEP_ENTRIES && fields < EXPIRED_FIELDS_MAX {
            let Some(hash) = self.expiry.pop_due_hint(wall_ms) else { break };
            hints += 1;
            if self.is_replica(hash.slot) {
                self.expiry.add_hint(hash, wall_ms + REPLICA_RECHECK_MS);
                continue;
            }
            let db = self.dataset.hasher().database(hash.physical_db);
            let found = self.dataset.addresses_of(hash).into_iter();
            let names: Vec<_> =
                found.map(|at| self.dataset.segments.record(at).key().to_vec()).collect();
            let expire = |name: &Vec<u8>| {
                self.try_expire_fields(&self.dataset.hasher().key(db, hash.slot, name), now_ms)
            };
            let removed: Option<usize> = names.iter().map(expire).sum();
            fields += removed.unwrap_or(0);
            if let Some(next_ms) = self.dataset.next_hint_ms(hash) {
                let next_ms = match removed {
                    None => wall_ms + DEFERRED_RECHECK_MS,
                    Some(0) if next_ms <= wall_ms => wall_ms + RETRY_MS,
                    Some(_) => next_ms,
                };
                self.expiry.add_hint(hash, next_ms);
            }
        }
        let work = Work { entries: hints, items: fields, ..Work::default() };
        self.counters.record_step(work);
        hints > 0
    }

    /// Whether expired keys stay in memory for now.
    pub fn is_expiry_paused(&self) -> bool {
        self.expiry.is_expiry_paused()
    }

    /// Removes expired items. Returns whether any wheel entry was due.
    pub(super) fn expire_step(&mut self, now_ms: u64) -> bool {
        let mut due = Vec::new();
        let entries = self.expiry.take_due(&mut due, now_ms, &self.dataset);
        let work = Work { entries, items: due.len(), ..Work::default() };
        for item in due {
            self.check_expiry(item, now_ms);
        }
        self.counters.record_step(work);
        entries > 0
    }

    /// Removes an expired item. An unexpired item is rescheduled if the entry was its newest.
    fn check_expiry(&mut self, item: DueItem, now_ms: u64) {
        let DueItem { hash, at, .. } = item;
        let record = self.dataset.segments.record(at);
        // Another entry in this step may have removed it already.
        if record.shape().is_dead() {
            return;
        }
        let Some(scheduled_expiry) = record.scheduled_expiry() else { return };
        let may_remove = scheduled_expiry.expires_at_ms.get() <= now_ms
            && !self.dataset.index.is_replica(hash.slot);
        if !(may_remove && self.expire_or_defer(hash, at, now_ms)) {
            self.expiry.reschedule(item, scheduled_expiry, now_ms, &mut self.dataset);
        }
    }

    /// Removes the expired item at `at` if it may expire now. Returns whether it did.
    fn expire_or_defer(&mut self, hash: KeyHash, at: Address, now_ms: u64) -> bool {
        let may_expire = self.effects.may_expire(hash.slot, now_ms);
        if may_expire {
            self.remove(hash, at, Cause::Expired, None);
        } else {
            self.expiry.defer(hash, now_ms);
        }
        may_expire
    }

    /// Rechecks the keys whose expiry was deferred. Returns whether they were due.
    pub(super) fn expire_deferred_step(&mut self, now_ms: u64) -> bool {
        let Some(hashes) = self.expiry.take_deferred(now_ms) else { return false };
        for hash in hashes {
            for at in self.dataset.addresses_of(hash) {
                if self.dataset.segments.record(at).is_expired(now_ms)
                    && !self.is_replica(hash.slot)
                {
                    self.expire_or_defer(hash, at, now_ms);
                }
            }
        }
        true
    }

    /// Removes the expired ones among a few items. Returns whether the search was due.
    pub(super) fn expire_overdue_step(&mut self, now_ms: u64) -> bool {
        let Some(from) = self.expiry.overdue_position(now_ms) else {
            return false;
        };
        let (items, next) = self.dataset.next_items(from, STEP_ITEMS_MAX / 4);
        self.counters.record_step(Work { items: items.len(), ..Work::default() });
        for (hash, at) in items {
            let is_due =
                !self.is_replica(hash.slot) && self.dataset.segments.record(at).is_expired(now_ms);
            if is_due && !self.expire_or_defer(hash, at, now_ms) {
                self.expiry.defer_overdue(now_ms);
                return true;
            }
        }
        self.expiry.continue_overdue_at(next);
        true
    }
}
