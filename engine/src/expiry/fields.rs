//! Expiry of hash fields (`HEXPIRE`).
//!
//! Field expiry times are stored in the hashes, in wall-clock time, as on disk and on the wire. A
//! hint schedules the next check of a hash. Each hash with expiring fields has a hint that is due
//! no later than its earliest field. Stale hints, for removed hashes or superseded times, stay
//! until they are due or until there are too many.

use core::ops::Bound::{Excluded, Unbounded};
use std::collections::BTreeSet;

use velodrome_collections::{Kind, View};

use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::dataset::new_item::{NewItem, Source};
use crate::expiry::Expiry;
use crate::key::KeyHash;
use crate::limits::{STEP_ITEMS_MAX, WHEEL_STALE_MAX};
use crate::stats::Work;

/// The keyspace event for the removal of expired fields.
pub const FIELDS_EXPIRED: &str = "hexpired";
/// Memory per hint in the B-tree, including its share of unused capacity.
const HINT_BYTES: usize = 32;

/// A due time, and the key hash to check then.
type Hint = (u64, KeyHash);

/// The schedule of hashes to check, in wall-clock time.
///
/// The expiry times themselves are in the rows, so other hashes need no extra byte and the first
/// HEXPIRE rewrites nothing. Being wall-clock times, they follow changes of the system clock.
#[derive(Debug, Default)]
pub(crate) struct FieldHints {
    hints: BTreeSet<Hint>,
    /// Number of hints after the last sweep.
    len_after_sweep: usize,
    /// Position of the current sweep.
    sweep_cursor: Option<Hint>,
}

impl FieldHints {
    pub(crate) fn bytes(&self) -> usize {
        self.hints.len() * HINT_BYTES
    }

    /// The hash of each hint, in the order in which they are due.
    pub(super) fn hashes(&self) -> impl DoubleEndedIterator<Item = KeyHash> + ExactSizeIterator {
        self.hints.iter().map(|(_, hash)| *hash)
    }

    /// Lets a sweep give each hint the time of its hash's earliest field.
    pub(super) fn start_sweep(&mut self) {
        self.sweep_cursor = (!self.hints.is_empty()).then(Hint::default);
    }

    /// When the next hint is due.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.hints.first().map(|(due_ms, _)| *due_ms)
    }
}

impl Expiry {
    /// Schedules a check of a hash's fields, in wall-clock time.
    pub(crate) fn add_hint(&mut self, hash: KeyHash, due_ms: u64) {
        self.field_hints.hints.insert((due_ms, hash));
    }

    /// Takes the next hash whose fields are due for a check.
    #[inline]
    pub(crate) fn pop_due_hint(&mut self, wall_ms: u64) -> Option<KeyHash> {
        if self.field_hints.next_due_ms()? > wall_ms {
            return None;
        }
        self.field_hints.hints.pop_first().map(|(_, hash)| hash)
    }

    /// Lets `sweep_fields_step` give each hint the time of its hash's earliest field.
    pub(crate) fn start_field_sweep(&mut self) {
        self.field_hints.start_sweep();
    }

    /// Converts engine time to wall-clock time, which clients and files use.
    #[inline]
    pub(crate) fn wall_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.wall_offset_ms)
    }

    /// When the next field may expire, in the engine's time.
    #[inline]
    pub(super) fn fields_due_ms(&self) -> Option<u64> {
        let due_ms = self.field_hints.next_due_ms()?;
        Some(due_ms.saturating_add_signed(self.wall_offset_ms.saturating_neg()))
    }

    /// Schedules field expiry for a hash that is about to be written with these bytes.
    #[inline(never)]
    pub(crate) fn schedule_field_expiry(
        &mut self,
        item: &NewItem<'_>,
        flat: &[u8],
        dataset: &Dataset,
    ) {
        let next_ms = match &item.value {
            Source::Collection(collection) => collection.view().next_expiry_ms(),
            _ => View::flat(Kind::Hash, 0, flat).next_expiry_ms(),
        };
        if next_ms.is_some() {
            let before_ms = item.found.and_then(|at| dataset.next_field_ms(at));
            self.reschedule_field_expiry(item.key.hash(), before_ms, next_ms);
        }
    }

    /// Schedules an active-expiry check of a hash if its earliest field expiry time moved from
    /// `before_ms` to an earlier `next_ms`, or is new.
    #[inline]
    pub(crate) fn reschedule_field_expiry(
        &mut self,
        hash: KeyHash,
        before_ms: Option<u64>,
        next_ms: Option<u64>,
    ) {
        if let Some(next_ms) = next_ms
            && before_ms.is_none_or(|before_ms| next_ms < before_ms)
        {
            self.field_hints.hints.insert((next_ms, hash));
        }
    }

    /// Garbage-collects a few stale entries of the field expiry schedule, once it has doubled in
    /// size since the last sweep. Returns whether it did anything.
    #[inline]
    pub(crate) fn sweep_fields_step(
        &mut self,
        now_ms: u64,
        dataset: &Dataset,
        counters: &mut Counters,
    ) -> bool {
        let FieldHints { hints, len_after_sweep, sweep_cursor } = &self.field_hints;
        if sweep_cursor.is_none() && hints.len() <= 2 * len_after_sweep + WHEEL_STALE_MAX as usize {
            return false;
        }
        let from = sweep_cursor.map_or(Unbounded, Excluded);
        let next: Vec<Hint> =
            hints.range((from, Unbounded)).take(STEP_ITEMS_MAX).copied().collect();
        for hint in &next {
            let next_ms = dataset.next_hint_ms(hint.1);
            let awaits_primary = dataset.index.is_replica(hint.1.slot)
                && next_ms.is_some_and(|next_ms| next_ms <= self.wall_ms(now_ms));
            if next_ms != Some(hint.0) && !awaits_primary {
                let hints = &mut self.field_hints.hints;
                hints.remove(hint);
                hints.extend(next_ms.map(|next_ms| (next_ms, hint.1)));
            }
        }
        counters.record_step(Work { items: next.len(), ..Work::default() });
        self.field_hints.sweep_cursor = next.last().copied();
        if next.is_empty() {
            self.field_hints.len_after_sweep = self.field_hints.hints.len();
        }
        true
    }
}
