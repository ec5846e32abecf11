//! Scans, random keys, and the keys of a slot.
//!
//! A scan proceeds slot by slot, and within a slot by ascending hash fragment. So a key that exists
//! throughout a scan is visited exactly once, even if other keys are added or removed and tables
//! grow. Keys that share slot and fragment are always visited together.

use rand::RngExt;
use velodrome_ids::Slot;

use crate::dataset::positions::collect;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::index::Entry;
use crate::item::Item;
use crate::limits::{FRAGMENT_BITS, RANDOM_TRIES_MAX, SCAN_ITEMS_MAX, SLOT_COUNT};
use crate::memory::Address;

/// The mean sampling key of an engine with one item; about a thirtieth of the integer range.
const SAMPLING_KEY_SCALE: f64 = (1_u64 << 58) as f64;

/// Where to continue a scan. 0 is the start. A cursor means the same on every shard.
///
/// `slot << 28 | fragment`: the first slot and fragment not visited yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(pub u64);

impl Cursor {
    /// The beginning of a slot.
    #[must_use]
    pub fn at(slot: usize) -> Self {
        Self::new(slot, 0)
    }

    fn new(slot: usize, fragment: u32) -> Self {
        Self(((slot as u64) << FRAGMENT_BITS) | u64::from(fragment))
    }

    /// The first slot not visited completely; `SLOT_COUNT` or more after the last one.
    #[must_use]
    pub fn slot(self) -> usize {
        usize::try_from(self.0 >> FRAGMENT_BITS).unwrap_or(SLOT_COUNT)
    }

    pub(super) fn fragment(self) -> u32 {
        (self.0 & ((1 << FRAGMENT_BITS) - 1)) as u32
    }
}

impl<E: Effects> Engine<E> {
    /// Visits about `count` live items of `db`, starting at `cursor`, each with the memory that it
    /// takes. Returns where to continue, or `None` at the end. Any number is accepted as a cursor.
    pub fn scan(
        &mut self,
        db: u8,
        cursor: Cursor,
        count: usize,
        now_ms: u64,
        visit: &mut dyn FnMut(&[u8], &Item<'_>, u64),
    ) -> Option<Cursor> {
        self.scan_until(db, (cursor, SLOT_COUNT), count, now_ms, visit)
    }

    /// Like [`Engine::scan`], but the scan ends before `end_slot`.
    pub fn scan_until(
        &mut self,
        db: u8,
        (cursor, end_slot): (Cursor, usize),
        count: usize,
        now_ms: u64,
        visit: &mut dyn FnMut(&[u8], &Item<'_>, u64),
    ) -> Option<Cursor> {
        let count = count.clamp(1, SCAN_ITEMS_MAX);
        let directory = self.dataset.directory(db)?;
        let mut entries = Vec::with_capacity(2 * count);
        let mut next = None;
        for slot in directory.slots(cursor.slot()).take_while(|slot| slot.index() < end_slot) {
            let from = if slot.index() == cursor.slot() { cursor.fragment() } else { 0 };
            let first = entries.len();
            let fragment = collect(directory.tree(slot)?, from, count - first, &mut entries);
            self.dataset.prefetch_records(&entries[first..]);
            if entries.len() >= count {
                let after = Cursor::at(slot.index() + 1);
                next = Some(fragment.map_or(after, |fragment| Cursor::new(slot.index(), fragment)));
                break;
            }
        }
        entries.into_iter().for_each(|entry| self.visit_live(entry, now_ms, visit));
        next.filter(|next| next.slot() < end_slot)
    }

    fn visit_live(&self, entry: Entry, now_ms: u64, visit: &mut dyn FnMut(&[u8], &Item<'_>, u64)) {
        let at = entry.address();
        let record = self.dataset.segments.record(at);
        if !record.is_expired(now_ms) {
            visit(record.key(), &self.dataset.item(at), self.dataset.bytes_at(at));
        }
    }

    /// A random live key of `db`. All keys are about equally likely.
    pub fn random_key(&mut self, db: u8, now_ms: u64) -> Option<&[u8]> {
        let directory = self.dataset.index.directory(self.dataset.hasher().physical_db(db))?;
        let mut found = None;
        for _ in 0..RANDOM_TRIES_MAX {
            let segments = &self.dataset.segments;
            directory.sample(&mut self.rng, 1, |_, entry| {
                let expired = segments.record(entry.address()).is_expired(now_ms);
                found = (!expired).then(|| entry.address());
            });
            if found.is_some() {
                break;
            }
        }
        // Nearly all items have expired, so take the first live one after a random position.
        let start = self.rng.random_range(0..SLOT_COUNT);
        let found = found
            .or_else(|| self.first_live(db, start, now_ms))
            .or_else(|| self.first_live(db, 0, now_ms))?;
        Some(self.dataset.segments.record(found).key())
    }

    /// A random number below `count`, which must not be 0.
    pub fn random_below(&mut self, count: u64) -> u64 {
        self.rng.random_range(0..count)
    }

    /// Draws this shard's ticket for weighted random sampling across shards. The lowest ticket
    /// wins, so a shard wins with a probability proportional to its number of items in `db`.
    pub fn sampling_key(&mut self, db: u8) -> u64 {
        // The minimum of `len` independent, exponentially distributed variables.
        let drawn: f64 = self.rng.random();
        let earliest = -(1.0 - drawn).ln() / self.len(db).max(1) as f64;
        (earliest * SAMPLING_KEY_SCALE) as u64
    }

    /// The first live item among a few hundred, starting at slot `from`.
    fn first_live(&self, db: u8, from: usize, now_ms: u64) -> Option<Address> {
        let directory = self.dataset.directory(db)?;
        let mut entries = Vec::new();
        for slot in directory.slots(from) {
            collect(directory.tree(slot)?, 0, SCAN_ITEMS_MAX, &mut entries);
            if entries.len() >= SCAN_ITEMS_MAX {
                break;
            }
        }
        let live =
            |entry: &&Entry| !self.dataset.segments.record(entry.address()).is_expired(now_ms);
        entries.iter().find(live).map(|entry| entry.address())
    }

    /// Visits up to `count_max` keys of a slot, in index order.
    pub fn slot_keys(
        &self,
        db: u8,
        slot: Slot,
        count_max: usize,
        now_ms: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) {
        let Some(tree) = self.dataset.index.tree(self.dataset.hasher().physical_db(db), slot)
        else {
            return;
        };
        let mut entries = Vec::new();
        collect(tree, 0, count_max, &mut entries);
        for entry in entries.into_iter().take(count_max) {
            self.visit_live(entry, now_ms, &mut |key, _, _| visit(key));
        }
    }
}
