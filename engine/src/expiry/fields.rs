//! Expiry of hash fields (`HEXPIRE`).
//!
//! Field expiry times are stored in the hashes, in wall-clock time, as on disk and on the wire. A
//! hint schedules the next check of a hash. Each hash with expiring fields has a hint that is due
//! no later than its earliest field. Stale hints, for removed hashes or superseded times, stay
//! until they are due or until there are too many.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use velodrome_collections::{Edits, Kind, View};

use crate::change::{Effects, NewItem, Source};
use crate::engine::Engine;
use crate::expiry::{DEFERRED_RECHECK_MS, EXPIRY_STEP_ENTRIES, REPLICA_RECHECK_MS};
use crate::key::{Key, KeyHash};
use crate::limits::{EXPIRED_FIELDS_MAX, STEP_ITEMS_MAX, WHEEL_STALE_MAX};
use crate::memory::{Address, Meta};
use crate::ops::{Edit, ValueRef};
use crate::stats::Work;

/// The keyspace event for the removal of expired fields.
pub const FIELDS_EXPIRED: &str = "hexpired";

/// Memory per hint in the B-tree, including its share of unused capacity.
const HINT_BYTES: usize = 32;
/// Retry interval for a hash whose fields could not be removed.
const RETRY_MS: u64 = 1000;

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

impl<E: Effects> Engine<E> {
    /// Converts engine time to wall-clock time, which clients and files use.
    fn wall_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.wall_offset_ms)
    }

    /// When the next field may expire, in the engine's time.
    pub(crate) fn fields_due_ms(&self) -> Option<u64> {
        let due_ms = self.field_hints.next_due_ms()?;
        Some(due_ms.saturating_add_signed(self.wall_offset_ms.saturating_neg()))
    }

    /// Schedules field expiry for a hash that is about to be written with these bytes.
    #[inline(never)]
    pub(crate) fn schedule_field_expiry(&mut self, item: &NewItem<'_>, flat: &[u8]) {
        let next_ms = match &item.value {
            Source::Collection(collection) => collection.view().next_expiry_ms(),
            _ => View::flat(Kind::Hash, 0, flat).next_expiry_ms(),
        };
        if next_ms.is_some() {
            let before_ms = item.found.and_then(|at| self.next_field_ms(at));
            self.reschedule_field_expiry(item.key.hash(), before_ms, next_ms);
        }
    }

    /// Schedules an active-expiry check of a hash if its earliest field expiry time moved from
    /// `before_ms` to an earlier `next_ms`, or is new.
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

    /// When the first field of the hash at this address expires.
    pub(crate) fn next_field_ms(&self, at: Address) -> Option<u64> {
        self.with_hash_view(at, |fields| fields.next_expiry_ms()).flatten()
    }

    /// Calls `read` with a view of the item at this address, if it is a hash.
    fn with_hash_view<T>(&self, at: Address, read: impl FnOnce(&View<'_>) -> T) -> Option<T> {
        let item = self.item(at);
        (item.tag == Kind::Hash.tag()).then(|| match item.value {
            ValueRef::Collection(collection) => read(&collection.view()),
            short => read(&View::flat(Kind::Hash, 0, &short.as_bytes())),
        })
    }

    /// Removes some of a hash's expired fields. Returns how many; 0 only if there are none, or if
    /// they cannot be removed now. A replica waits for its primary to remove them.
    pub fn expire_fields(&mut self, key: &Key<'_>, now_ms: u64) -> usize {
        self.try_expire_fields(key, now_ms).unwrap_or(0)
    }

    /// `expire_fields`, with `None` if [`Effects::may_expire`] has deferred the removal.
    fn try_expire_fields(&mut self, key: &Key<'_>, now_ms: u64) -> Option<usize> {
        let found = self.find(key).filter(|_| !self.is_replica(key.slot) && !self.is_expiry_paused);
        let Some(at) = found.filter(|at| !self.segments.record(*at).is_expired(now_ms)) else {
            return Some(0);
        };
        let wall_ms = self.wall_ms(now_ms);
        let mut edits = Edits::new(Kind::Hash);
        let mut count = 0;
        self.with_hash_view(at, |fields| {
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
        self.field_hints.start_sweep();
        while self.sweep_fields_step(now_ms) {}
        while self.expire_fields_step(now_ms) {}
    }

    /// Removes expired fields of a few hashes. Returns whether any hint was due.
    pub(crate) fn expire_fields_step(&mut self, now_ms: u64) -> bool {
        let wall_ms = self.wall_ms(now_ms);
        let mut hints = 0;
        let mut fields = 0;
        while hints < EXPIRY_STEP_ENTRIES && fields < EXPIRED_FIELDS_MAX {
            let due = self.field_hints.hints.first().filter(|(due_ms, _)| *due_ms <= wall_ms);
            let Some((_, hash)) = due.copied() else { break };
            self.field_hints.hints.pop_first();
            hints += 1;
            if self.is_replica(hash.slot) {
                self.field_hints.hints.insert((wall_ms + REPLICA_RECHECK_MS, hash));
                continue;
            }
            let db = self.hasher.database(hash.physical_db);
            let found = self.addresses_of(hash).into_iter();
            let names: Vec<_> = found.map(|at| self.segments.record(at).key().to_vec()).collect();
            let expire = |name: &Vec<u8>| {
                self.try_expire_fields(&self.hasher.key(db, hash.slot, name), now_ms)
            };
            let removed: Option<usize> = names.iter().map(expire).sum();
            fields += removed.unwrap_or(0);
            if let Some(next_ms) = self.next_hint_ms(hash) {
                let next_ms = match removed {
                    None => wall_ms + DEFERRED_RECHECK_MS,
                    Some(0) if next_ms <= wall_ms => wall_ms + RETRY_MS,
                    Some(_) => next_ms,
                };
                self.field_hints.hints.insert((next_ms, hash));
            }
        }
        let work = Work { entries: hints, items: fields, ..Work::default() };
        self.counters.longest_step.record_max(work);
        hints > 0
    }

    /// The items with this key hash. There is almost always at most one.
    pub(super) fn addresses_of(&self, hash: KeyHash) -> Vec<Address> {
        let mut found = Vec::new();
        self.index.find(hash, |at| {
            found.push(at);
            false
        });
        found
    }

    /// The earliest field expiry time among the Redis hashes whose key has this `KeyHash`.
    pub(super) fn next_hint_ms(&self, hash: KeyHash) -> Option<u64> {
        self.addresses_of(hash).into_iter().filter_map(|at| self.next_field_ms(at)).min()
    }

    /// Garbage-collects a few stale entries of the field expiry schedule, once it has doubled in
    /// size since the last sweep. Returns whether it did anything.
    pub(crate) fn sweep_fields_step(&mut self, now_ms: u64) -> bool {
        let FieldHints { hints, len_after_sweep, sweep_cursor } = &self.field_hints;
        if sweep_cursor.is_none() && hints.len() <= 2 * len_after_sweep + WHEEL_STALE_MAX as usize {
            return false;
        }
        let from = sweep_cursor.map_or(Unbounded, Excluded);
        let next: Vec<Hint> =
            hints.range((from, Unbounded)).take(STEP_ITEMS_MAX).copied().collect();
        for hint in &next {
            let next_ms = self.next_hint_ms(hint.1);
            let awaits_primary = self.is_replica(hint.1.slot)
                && next_ms.is_some_and(|next_ms| next_ms <= self.wall_ms(now_ms));
            if next_ms != Some(hint.0) && !awaits_primary {
                let hints = &mut self.field_hints.hints;
                hints.remove(hint);
                hints.extend(next_ms.map(|next_ms| (next_ms, hint.1)));
            }
        }
        self.counters.longest_step.record_max(Work { items: next.len(), ..Work::default() });
        self.field_hints.sweep_cursor = next.last().copied();
        if next.is_empty() {
            self.field_hints.len_after_sweep = self.field_hints.hints.len();
        }
        true
    }
}
