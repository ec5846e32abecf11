//! Memory while data is loaded from disk.
//!
//! The files record what was evicted, so loading must not evict anything else. It may need more memory
//! than the data ever had at one time, and in other engines than before. So the caller loads without a
//! limit, and then gives each engine what it needs.

use crate::compression::settings::DictionaryMode;
use crate::databases::DatabaseMap;
use crate::effect::{Change, Effect, Effects, shifted};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::KeyHash;
use crate::limits::STEP_ITEMS_MAX;
use crate::memory::Address;
use crate::stats::Work;

/// A segment is compacted if 1/N of it is dead: while more data follows, and at the end.
const DEAD_SHARE: usize = 8;
const DEAD_SHARE_AT_END: usize = 1024;
/// Items corrected per step. Their wheel entries fit in the reserve that writes leave free.
const CORRECTED_ITEMS_MAX: usize = STEP_ITEMS_MAX / 16;
/// Bytes to reserve before a step if the wheel has no margin to grow.
const WHEEL_RESERVE_BYTES: usize = 64;

impl<E: Effects> Engine<E> {
    /// [`Engine::load`] without evicting or rejecting anything. The memory limit only decides when
    /// values are compressed.
    ///
    /// # Errors
    /// If a key or value is too long, or the address space is exhausted.
    pub fn load_beyond_limit(
        &mut self,
        effect: &Effect<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        if self.compression.dictionary_mode() == DictionaryMode::NearLimit {
            self.compress_ahead(effect.added_len(), now_ms);
        }
        self.without_memory_limit(|engine| engine.load(effect, now_ms))
    }

    /// The lowest memory limit under which nothing is evicted, once all dead records are compacted.
    pub fn limit_for_items(&self) -> u64 {
        self.limit_for_usage() - self.dataset.segments.totals().dead_bytes()
    }

    /// Memory that copying records takes for a moment.
    pub fn working_bytes(&self) -> u64 {
        2 * self.dataset.segments.segment_len() as u64
    }

    /// The highest memory limit that this engine accepts.
    pub fn address_space_bytes(&self) -> u64 {
        self.budget.address_space_bytes()
    }

    /// Frees all that was flushed or removed. No record moves.
    pub fn free_removed(&mut self) {
        while self.dataset.index.is_draining() {
            self.dataset.drain_step(&mut self.counters);
        }
        while self.dataset.large.is_retiring() && self.free_large_step() > 0 {}
    }

    /// Compacts sparse segments until [`Engine::limit_for_usage`] is at most `bytes`. It evicts nothing.
    pub fn compact_sparse(&mut self, bytes: u64, now_ms: u64) {
        self.compact_segments(bytes, DEAD_SHARE, now_ms);
    }

    /// Like [`Engine::compact_sparse`], for nearly all segments with dead records, and for the
    /// index. It may copy all data.
    pub fn compact_fully(&mut self, bytes: u64, now_ms: u64) {
        self.compact_segments(bytes, DEAD_SHARE_AT_END, now_ms);
        while self.limit_for_usage() > bytes
            && (self.expiry.sweep_step(&mut self.dataset, &mut self.counters)
                || self.dataset.compact_index_step(&mut self.counters))
        {}
    }

    fn compact_segments(&mut self, bytes: u64, dead_share: usize, now_ms: u64) {
        let dead_min = self.dataset.segments.segment_len() / dead_share;
        self.without_memory_limit(|engine| {
            for _ in 0..engine.dataset.segments.count() {
                engine.free_removed();
                if engine.limit_for_usage() <= bytes || !engine.compact_whole(dead_min, now_ms) {
                    break;
                }
            }
        });
    }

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
            let found = self.dataset.find(&self.dataset.key_of_effect(effect.db, effect.slot, key));
            found.into_iter().for_each(|at| self.dataset.segments.record_mut(at).set_loaded());
            self.expiry.note_loaded();
        }
        Ok(())
    }

    /// Assigns the physical databases to their databases, once all items are loaded. Until then each database
    /// has the physical database of its own number, so that effects from disk reach the physical
    /// database that they name.
    pub fn load_database_map(&mut self, databases: DatabaseMap) {
        self.dataset.set_databases(databases);
        self.find_kept_physical_dbs(databases);
    }

    /// Handles a step of the system clock by `by_ms`, backwards if negative. `maintain` corrects
    /// the loaded expiry times incrementally, and suspends active expiry until it is done.
    pub fn on_clock_step(&mut self, by_ms: i64) {
        self.expiry.on_clock_step(by_ms);
    }

    /// Whether some loaded expiry times are still to be corrected.
    pub fn is_correcting_expiries(&self) -> bool {
        self.expiry.is_correcting_expiries()
    }

    /// Corrects the expiry times of a few items. Returns whether there was anything to do.
    pub(super) fn correct_step(&mut self, now_ms: u64) -> bool {
        let Some(from) = self.expiry.correction_position() else { return false };
        // Earlier expiry times leave stale entries in the wheel.
        if self.expiry.sweep_step(&mut self.dataset, &mut self.counters) {
            return true;
        }
        if !self.has_margin() {
            // If this fails too, the wheel exceeds the limit.
            let _ = self.reserve_with_overdraft(WHEEL_RESERVE_BYTES, now_ms);
        }
        let (items, next) = self.dataset.next_items(from, CORRECTED_ITEMS_MAX);
        items.iter().for_each(|(hash, at)| self.correct(*hash, *at, now_ms));
        let work = Work { items: items.len(), ..Work::default() };
        self.counters.record_step(work);
        self.expiry.continue_correction_at(next);
        true
    }

    /// Adjusts the item's expiry time for the wall-clock step, if that time was loaded from disk.
    fn correct(&mut self, hash: KeyHash, at: Address, now_ms: u64) {
        let record = self.dataset.segments.record(at);
        let loaded = record.scheduled_expiry().filter(|it| it.is_loaded());
        let before_ms = loaded.map(|it| it.expires_at_ms);
        let Some(expires_at_ms) =
            shifted(before_ms, self.expiry.corrected_step_ms().saturating_neg())
        else {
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
    use crate::config::Config;
    use crate::engine::ops::set::{ExpiryUpdate, Write};
    use crate::item::ValueRef;
    use crate::key::KeyHasher;
    use crate::version::Version;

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
