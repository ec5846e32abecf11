//! Corrects expiry times that were loaded from disk when the wall clock is stepped.
//!
//! An engine runs on a monotonic clock, so TTLs are unaffected by changes to the system clock. But
//! files store expiry times in wall-clock time. If the clock is wrong when they are loaded, as on a
//! machine that boots in 1970, items expire too late or too early. So a loaded item is flagged
//! until it gets a new TTL, and its expiry time is corrected when the clock is stepped.

use crate::change::{Change, Effect, Effects, shifted};
use crate::databases::DatabaseMap;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::KeyHash;
use crate::limits::STEP_ITEMS_MAX;
use crate::memory::Address;
use crate::stats::Work;

/// Items corrected per step. Their wheel entries fit in the reserve that writes leave free.
const CORRECTED_ITEMS_MAX: usize = STEP_ITEMS_MAX / 16;
/// Bytes to reserve before a step if the wheel has no margin to grow.
const WHEEL_RESERVE_BYTES: usize = 64;

/// State of the walk over all items that a clock step starts.
#[derive(Debug, Default)]
pub(crate) struct LoadedExpiries {
    /// Whether any item may have a loaded expiry time.
    has_any: bool,
    /// The position at which the walk continues (see `replay.rs`); `None` if no walk is active.
    from: Option<u64>,
    /// The clock step that this walk corrects, and further steps since it began.
    step_ms: i64,
    pending_step_ms: i64,
}

impl LoadedExpiries {
    /// Starts a pass that corrects loaded expiry times for the pending clock step, if there is one.
    fn begin(&mut self) {
        self.step_ms = core::mem::take(&mut self.pending_step_ms);
        self.from = (self.step_ms != 0).then_some(0);
    }
}

impl<E: Effects> Engine<E> {
    /// Replays an effect loaded from disk. Its expiry time must already be converted to the
    /// engine's clock, using the current offset.
    ///
    /// # Errors
    /// Those of `set`.
    pub fn load(&mut self, effect: &Effect<'_>, now_ms: u64) -> Result<(), EngineError> {
        self.apply(effect, now_ms)?;
        if let Change::Written { key, expires_at_ms: Some(_), .. }
        | Change::ExpirySet { key, expires_at_ms: Some(_) } = effect.change
        {
            let found = self.find(&self.key_of_effect(effect.db, effect.slot, key));
            found.into_iter().for_each(|at| self.segments.record_mut(at).set_loaded());
            self.loaded.has_any = true;
        }
        Ok(())
    }

    /// Assigns the physical databases to their databases, once all items are loaded. Until then each database
    /// has the physical database of its own number, so that effects from disk reach the physical database that they name.
    pub fn load_database_map(&mut self, databases: DatabaseMap) {
        self.hasher.databases = databases;
        self.find_kept_stores(databases);
    }

    /// Handles a step of the system clock by `by_ms`, backwards if negative. `maintain` corrects
    /// the loaded expiry times incrementally, and suspends active expiry until it is done.
    pub fn on_clock_step(&mut self, by_ms: i64) {
        self.wall_offset_ms = self.wall_offset_ms.saturating_add(by_ms);
        if self.loaded.has_any {
            self.loaded.pending_step_ms = self.loaded.pending_step_ms.saturating_add(by_ms);
            if !self.is_correcting_expiries() {
                self.loaded.begin();
            }
        }
    }

    /// Whether some loaded expiry times are still to be corrected.
    pub fn is_correcting_expiries(&self) -> bool {
        self.loaded.from.is_some()
    }

    /// Corrects the expiry times of a few items. Returns whether there was anything to do.
    pub(crate) fn correct_step(&mut self, now_ms: u64) -> bool {
        let Some(from) = self.loaded.from else { return false };
        // Earlier expiry times leave stale entries in the wheel.
        if self.sweep_step() {
            return true;
        }
        if !self.has_margin() {
            // If this fails too, the wheel exceeds the limit.
            let _ = self.reserve_with_overdraft(WHEEL_RESERVE_BYTES, now_ms);
        }
        let (items, next) = self.next_items(from, CORRECTED_ITEMS_MAX);
        items.iter().for_each(|(hash, at)| self.correct(*hash, *at, now_ms));
        let work = Work { items: items.len(), ..Work::default() };
        self.counters.longest_step.record_max(work);
        match next {
            Some(_) => self.loaded.from = next,
            None => self.loaded.begin(),
        }
        true
    }

    /// Adjusts the item's expiry time for the wall-clock step, if that time was loaded from disk.
    fn correct(&mut self, hash: KeyHash, at: Address, now_ms: u64) {
        let record = self.segments.record(at);
        let loaded = record.scheduled_expiry().filter(|it| it.is_loaded());
        let before_ms = loaded.map(|it| it.expires_at_ms);
        let Some(expires_at_ms) = shifted(before_ms, self.loaded.step_ms.saturating_neg()) else {
            return;
        };
        // An expiry time after the year 2109 needs a longer record, and is not worth correcting.
        if record.shape().with_expiry(Some(expires_at_ms)) == record.shape() {
            self.correct_at(hash, at, expires_at_ms, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use core::num::NonZeroU64;

    use velodrome_ids::Slot;

    use super::*;
    use crate::change::Version;
    use crate::config::Config;
    use crate::key::KeyHasher;
    use crate::ops::{ExpiryUpdate, ValueRef, Write};

    const HOUR_MS: u64 = 3_600_000;
    const STEP_MS: u64 = HOUR_MS / 100;
    /// One minute after boot on a machine without a real-time clock.
    const BOOT_MS: u64 = 60_000;
    const TODAY_MS: u64 = 1_800_000_000_000;

    #[test]
    fn a_clock_step_corrects_loaded_expiry_times_but_not_new_ttls() {
        let config = Config::for_memory(8 << 20, KeyHasher::new([1, 2]), |_| Slot::new(7));
        let mut engine = Engine::new(config, ()).expect("starts");
        let hasher = engine.hasher().clone();
        for number in 0..1000_u64 {
            // The first hundred have expired while the node was down.
            let expires_at_ms = NonZeroU64::new(TODAY_MS - HOUR_MS + number * STEP_MS);
            let key = &number.to_be_bytes()[..];
            let value = ValueRef::Inline(b"5");
            let change = Change::Written { key, value, expires_at_ms, client_flags: 0, tag: 0 };
            let effect = Effect { slot: Slot::new(7), db: 0, version: Version(number), change };
            engine.load(&effect, BOOT_MS).expect("fits");
        }
        let expiry = ExpiryUpdate::At(NonZeroU64::new(BOOT_MS + HOUR_MS).expect("later"));
        let write = Write { expiry, ..Write::plain(b"new") };
        engine.set(&hasher.key(0, Slot::new(7), b"new"), write, BOOT_MS).expect("stores");
        let counter = 200_u64.to_be_bytes();
        engine.increment(&hasher.key(0, Slot::new(7), &counter), 1, BOOT_MS).expect("counts");
        let old = 300_u64.to_be_bytes();
        let new = hasher.key(0, Slot::new(7), b"renamed");
        engine.rename(&hasher.key(0, Slot::new(7), &old), &new, BOOT_MS).expect("fits");
        // The clock is stepped to an hour off, then stepped again before all items have been
        // corrected.
        let step_ms = (TODAY_MS - BOOT_MS) as i64;
        engine.on_clock_step(step_ms - HOUR_MS as i64);
        engine.maintain(BOOT_MS, 10);
        engine.on_clock_step(HOUR_MS as i64);
        assert!(engine.is_correcting_expiries());
        while engine.maintain(BOOT_MS, 100).more {}
        assert!(!engine.is_correcting_expiries());
        let left_ms = |name: &[u8]| {
            let found = engine.peek(&hasher.key(0, Slot::new(7), name), BOOT_MS);
            found.map(|item| item.expires_at_ms.expect("all have a TTL").get() - BOOT_MS)
        };
        assert_eq!(left_ms(b"new"), Some(HOUR_MS));
        assert_eq!(left_ms(&counter), Some(HOUR_MS), "an incremented item is corrected");
        assert_eq!(
            left_ms(b"renamed"),
            Some(300 * STEP_MS - HOUR_MS),
            "a renamed item is corrected"
        );
        for number in (0..1000_u64).filter(|number| *number != 300) {
            let expected_ms = (number * STEP_MS).checked_sub(HOUR_MS).filter(|ms| *ms > 0);
            assert_eq!(left_ms(&number.to_be_bytes()), expected_ms, "{number}");
        }
    }
}
