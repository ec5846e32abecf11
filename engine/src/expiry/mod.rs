//! Active expiry: removes expired items.
//!
//! The timing wheel yields the candidates, so expiry never scans live items. Each entry that comes
//! due is looked up in the index: expired items are removed, the others are rescheduled. Invariant:
//! every item with a TTL has a wheel entry with its mark that comes due no later than the tick of
//! its expiry time. Expired items of replica slots are rescheduled until their primary removes
//! them.

pub(crate) mod estimates;
pub(crate) mod fields;
mod loaded;
mod overdue;
mod wheel;

use core::num::NonZeroU64;

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::expiry::fields::FieldHints;
use crate::expiry::loaded::LoadedExpiries;
use crate::expiry::overdue::OverdueItems;
use crate::expiry::wheel::{Mark, Wheel, WheelEntry};
use crate::index::Index;
use crate::index::Tree;
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, EXPIRES_AT_MS_MAX, STEP_ITEMS_MAX, WHEEL_STALE_MAX};
use crate::memory::{Address, ScheduledExpiry, prefetch};
use crate::stats::Work;

/// Wheel entries per expiry step. One entry may match several items.
pub(crate) const EXPIRY_STEP_ENTRIES: usize = STEP_ITEMS_MAX / 16;
/// Interval at which an expired item of a replica slot is rechecked. Usually its primary has
/// removed it by then, but this node may have been promoted.
pub(crate) const REPLICA_RECHECK_MS: u64 = 16_000;
/// Interval at which what `Effects::may_expire` has deferred is rechecked.
pub(crate) const DEFERRED_RECHECK_MS: u64 = 10;

/// When each key and hash field must be checked for expiry.
pub(crate) struct Expiry {
    wheel: Wheel,
    field_hints: FieldHints,
    deferred_keys: DeferredKeys,
    overdue: OverdueItems,
    loaded: LoadedExpiries,
    /// Reads hide expired keys and fields, but do not remove them.
    is_expiry_paused: bool,
    /// Offset of the system's wall clock from the engine's clock; positive if the wall clock is ahead.
    wall_offset_ms: i64,
}

/// An item that a due entry of the wheel may refer to.
#[derive(Clone, Copy)]
pub(crate) struct DueItem {
    pub(crate) hash: KeyHash,
    pub(crate) at: Address,
    mark: Mark,
}

impl Expiry {
    pub(crate) fn new() -> Self {
        Self {
            wheel: Wheel::new(),
            field_hints: FieldHints::default(),
            deferred_keys: DeferredKeys::default(),
            overdue: OverdueItems::default(),
            loaded: LoadedExpiries::default(),
            is_expiry_paused: false,
            wall_offset_ms: 0,
        }
    }

    /// Memory of the wheel and of the schedule of hash fields.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.wheel.bytes() + self.field_hints.bytes()
    }

    pub(crate) fn wheel_entries(&self) -> u64 {
        self.wheel.entries()
    }

    /// When the next check is due.
    #[inline]
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        let due_ms = [
            self.wheel.next_due_ms(),
            self.deferred_keys.next_due_ms(),
            self.fields_due_ms(),
            self.overdue.next_due_ms(),
        ];
        due_ms.into_iter().flatten().min()
    }

    /// Schedules an early recheck of a key that may not expire yet.
    pub(crate) fn defer(&mut self, hash: KeyHash, now_ms: u64) {
        self.deferred_keys.push(hash, now_ms);
    }

    /// The deferred keys, if their recheck is due.
    #[inline]
    pub(crate) fn take_deferred(&mut self, now_ms: u64) -> Option<Vec<KeyHash>> {
        let is_due = self.deferred_keys.next_due_ms()? <= now_ms;
        is_due.then(|| core::mem::take(&mut self.deferred_keys.hashes))
    }

    #[inline(always)]
    pub(crate) fn is_expiry_paused(&self) -> bool {
        self.is_expiry_paused
    }

    /// Pauses or resumes lazy expiry of keys and fields.
    pub(crate) fn pause_expiry(&mut self, is_paused: bool) {
        self.is_expiry_paused = is_paused;
    }

    /// Ensures that the timing wheel has an entry for this expiry time. An existing entry that
    /// comes due no later suffices: the item is checked then and rescheduled if necessary.
    #[inline]
    pub(crate) fn schedule_expiry(
        &mut self,
        hash: KeyHash,
        previous: Option<ScheduledExpiry>,
        expires_at_ms: Option<NonZeroU64>,
        now_ms: u64,
    ) -> Option<ScheduledExpiry> {
        let latest = NonZeroU64::new(EXPIRES_AT_MS_MAX).expect("not zero");
        let expires_at_ms = expires_at_ms?.min(latest);
        if let Some(old) = previous
            && old.expires_at_ms <= expires_at_ms
        {
            return Some(old.with_time(expires_at_ms));
        }
        let mark = self.wheel.push(WheelEntry::of(hash), expires_at_ms.get(), now_ms);
        Some(ScheduledExpiry { expires_at_ms, mark })
    }

    /// Advances the wheel by one step, and lists the items that its due entries may refer to. Returns the
    /// number of entries.
    #[inline]
    pub(crate) fn take_due(
        &mut self,
        candidates: &mut Vec<DueItem>,
        now_ms: u64,
        dataset: &Dataset,
    ) -> usize {
        let mut due = Vec::new();
        let on_due = |wheel_entry, mark| due.push((wheel_entry, mark));
        let handled = self.wheel.step(now_ms, EXPIRY_STEP_ENTRIES, on_due);
        // Prefetch the buckets first, then the records, so that the cache misses of many entries
        // overlap.
        for (wheel_entry, _) in &due {
            for_each_tree(&dataset.index, *wheel_entry, |_, tree| {
                wheel_entry
                    .fragments()
                    .for_each(|fragment| tree.leaf(fragment).0.prefetch_home(fragment));
            });
        }
        candidates.reserve_exact(due.len());
        for (wheel_entry, mark) in due {
            for_each_candidate(&dataset.index, wheel_entry, |hash, at| {
                dataset.segments.byte(at, 0).into_iter().for_each(prefetch);
                candidates.push(DueItem { hash, at, mark });
            });
        }
        handled
    }

    /// Schedules the next check of an item that stays, if the due entry was its newest.
    pub(crate) fn reschedule(
        &mut self,
        item: DueItem,
        scheduled_expiry: ScheduledExpiry,
        now_ms: u64,
        dataset: &mut Dataset,
    ) {
        let DueItem { hash, at, mark } = item;
        let mut due_ms = scheduled_expiry.expires_at_ms.get();
        let is_replica = dataset.index.is_replica(hash.slot);
        if due_ms <= now_ms {
            if is_replica {
                self.overdue.postpone(due_ms, now_ms);
            }
            due_ms = now_ms + if is_replica { REPLICA_RECHECK_MS } else { DEFERRED_RECHECK_MS };
        }
        if scheduled_expiry.is_marked(mark) {
            let mark = self.wheel.push(WheelEntry::of(hash), due_ms, now_ms);
            dataset.segments.record_mut(at).set_mark(mark);
        }
    }

    /// Drops stale wheel entries once there are half as many of them as live ones. Returns whether
    /// it did anything.
    #[inline]
    pub(crate) fn sweep_step(&mut self, dataset: &mut Dataset, counters: &mut Counters) -> bool {
        let ttl_items = dataset.index.ttl_items();
        if self.wheel.entries() <= ttl_items + ttl_items / 2 + WHEEL_STALE_MAX {
            return false;
        }
        let index = &dataset.index;
        let segments = &mut dataset.segments;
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
        counters.record_step(Work { items: entries, entries, ..Work::default() });
        true
    }
}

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
