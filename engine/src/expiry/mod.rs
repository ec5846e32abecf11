//! Active expiry: removes expired items.
//!
//! The timing wheel yields the candidates, so expiry never scans live items. Each entry that comes
//! due is looked up in the index: expired items are removed, the others are rescheduled. Invariant:
//! every item with a TTL has a wheel entry with its mark that comes due no later than the tick of
//! its expiry time. Expired items of replica slots are rescheduled until their primary removes
//! them.

mod estimates;
mod fields;
mod overdue;
mod replay;
mod wheel;

pub use estimates::TtlEstimates;
pub use fields::FIELDS_EXPIRED;
pub(crate) use fields::FieldHints;
pub(crate) use overdue::OverdueItems;
pub use replay::ExpiredRun;
pub(crate) use wheel::{Wheel, WheelEntry};

use crate::change::{Cause, Effects};
use crate::engine::Engine;
use crate::expiry::wheel::Mark;
use crate::index::{Index, Tree};
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, STEP_ITEMS_MAX, WHEEL_STALE_MAX};
use crate::memory::{Address, prefetch};
use crate::stats::Work;

/// Wheel entries per expiry step. One entry may match several items.
const EXPIRY_STEP_ENTRIES: usize = STEP_ITEMS_MAX / 16;
/// Interval at which an expired item of a replica slot is rechecked. Usually its primary has
/// removed it by then, but this node may have been promoted.
const REPLICA_RECHECK_MS: u64 = 16_000;
/// Interval at which what [`Effects::may_expire`] has deferred is rechecked.
const DEFERRED_RECHECK_MS: u64 = 10;

/// Keys whose expiry was deferred, to recheck sooner than the wheel's next tick. They also have
/// wheel entries, so those that do not fit here only wait longer.
#[derive(Debug, Default)]
pub(crate) struct DeferredKeys {
    hashes: Vec<KeyHash>,
    due_ms: u64,
}

impl DeferredKeys {
    fn push(&mut self, hash: KeyHash, now_ms: u64) {
        if self.hashes.is_empty() {
            self.due_ms = now_ms + DEFERRED_RECHECK_MS;
        }
        if self.hashes.len() < STEP_ITEMS_MAX / 2 && !self.hashes.contains(&hash) {
            self.hashes.push(hash);
        }
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        (!self.hashes.is_empty()).then_some(self.due_ms)
    }
}

impl<E: Effects> Engine<E> {
    /// Pauses or resumes lazy expiry of keys and fields. Reads still hide expired ones. The caller
    /// pauses active expiry by not calling [`Engine::maintain`].
    pub fn pause_expiry(&mut self, is_paused: bool) {
        self.is_expiry_paused = is_paused;
    }

    /// Whether expired keys stay in memory for now.
    pub fn is_expiry_paused(&self) -> bool {
        self.is_expiry_paused
    }

    /// Removes expired items. Returns whether any wheel entry was due.
    pub(crate) fn expire_step(&mut self, now_ms: u64) -> bool {
        let mut due = Vec::new();
        let on_due = |wheel_entry, mark| due.push((wheel_entry, mark));
        let handled = self.wheel.step(now_ms, EXPIRY_STEP_ENTRIES, on_due);
        // Prefetch the buckets first, then the records, so that the cache misses of many entries
        // overlap.
        for (wheel_entry, _) in &due {
            for_each_tree(&self.index, *wheel_entry, |_, tree| {
                wheel_entry
                    .fragments()
                    .for_each(|fragment| tree.leaf(fragment).0.prefetch_home(fragment));
            });
        }
        let mut candidates = Vec::with_capacity(due.len());
        for (wheel_entry, mark) in due {
            for_each_candidate(&self.index, wheel_entry, |hash, at| {
                self.segments.byte(at, 0).into_iter().for_each(prefetch);
                candidates.push((hash, at, mark));
            });
        }
        let work = Work { entries: handled, items: candidates.len(), ..Work::default() };
        for (hash, at, mark) in candidates {
            self.check_expiry(hash, at, mark, now_ms);
        }
        self.counters.longest_step.record_max(work);
        handled > 0
    }

    /// Removes an expired item. An unexpired item is rescheduled if the entry was its newest.
    fn check_expiry(&mut self, hash: KeyHash, at: Address, mark: Mark, now_ms: u64) {
        let record = self.segments.record(at);
        // Another entry in this step may have removed it already.
        if record.shape().is_dead() {
            return;
        }
        let Some(scheduled_expiry) = record.scheduled_expiry() else { return };
        let mut due_ms = scheduled_expiry.expires_at_ms.get();
        let is_replica = self.index.is_replica(hash.slot);
        if due_ms <= now_ms {
            if !is_replica && self.expire_or_defer(hash, at, now_ms) {
                return;
            }
            if is_replica {
                self.overdue.postpone(due_ms, now_ms);
            }
            due_ms = now_ms + if is_replica { REPLICA_RECHECK_MS } else { DEFERRED_RECHECK_MS };
        }
        if scheduled_expiry.is_marked(mark) {
            let mark = self.wheel.push(WheelEntry::of(hash), due_ms, now_ms);
            self.segments.record_mut(at).set_mark(mark);
        }
    }

    /// Removes the expired item at `at` if it may expire now. Returns whether it did.
    fn expire_or_defer(&mut self, hash: KeyHash, at: Address, now_ms: u64) -> bool {
        let may_expire = self.effects.may_expire(hash.slot, now_ms);
        if may_expire {
            self.remove(hash, at, Cause::Expired, None);
        } else {
            self.deferred_keys.push(hash, now_ms);
        }
        may_expire
    }

    /// Rechecks the keys whose expiry was deferred. Returns whether they were due.
    pub(crate) fn expire_deferred_step(&mut self, now_ms: u64) -> bool {
        if self.deferred_keys.next_due_ms().is_none_or(|due_ms| due_ms > now_ms) {
            return false;
        }
        for hash in core::mem::take(&mut self.deferred_keys.hashes) {
            for at in self.addresses_of(hash) {
                if self.segments.record(at).is_expired(now_ms) && !self.is_replica(hash.slot) {
                    self.expire_or_defer(hash, at, now_ms);
                }
            }
        }
        true
    }

    /// Drops stale wheel entries once there are half as many of them as live ones. Returns whether
    /// it did anything.
    pub(crate) fn sweep_step(&mut self) -> bool {
        let ttl_items = self.index.ttl_items();
        if self.wheel.entries() <= ttl_items + ttl_items / 2 + WHEEL_STALE_MAX {
            return false;
        }
        let index = &self.index;
        let segments = &mut self.segments;
        let entries = self.wheel.sweep(STEP_ITEMS_MAX, |wheel_entry, old, new| {
            let mut kept = false;
            for_each_candidate(index, wheel_entry, |_, at| {
                if segments.record(at).scheduled_expiry().is_some_and(|it| it.is_marked(old)) {
                    segments.record_mut(at).set_mark(new);
                    kept = true;
                }
            });
            kept
        });
        self.counters.longest_step.record_max(Work { items: entries, entries, ..Work::default() });
        true
    }
}

/// Visits the items that a wheel entry may refer to: those in its slot whose fragments start with
/// its prefix.
fn for_each_candidate(
    index: &Index,
    wheel_entry: WheelEntry,
    mut visit: impl FnMut(KeyHash, Address),
) {
    for_each_tree(index, wheel_entry, |physical_db, tree| {
        for fragment in wheel_entry.fragments() {
            let hash = KeyHash { slot: wheel_entry.slot, physical_db, fragment };
            tree.find(fragment, |at| {
                visit(hash, at);
                false
            });
        }
    });
}

/// Visits the tree of an entry's slot in each physical database.
fn for_each_tree(index: &Index, wheel_entry: WheelEntry, mut visit: impl FnMut(u8, &Tree)) {
    for physical_db in 0..DATABASES_MAX as u8 {
        if let Some(tree) = index.tree(physical_db, wheel_entry.slot) {
            visit(physical_db, tree);
        }
    }
}
