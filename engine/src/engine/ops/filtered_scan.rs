//! A scan that passes over most keys after one look at their first bytes.
//!
//! It reads whole tables in any order, and sorts only the matches of the last one. Its cursors are those of
//! `scan.rs`.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::engine::ops::scan::Cursor;
use crate::index::Entry;
use crate::item::Item;

/// What a key with the prefix costs, where any other costs 1.
pub const CANDIDATE_UNITS: usize = 16;
/// Records are prefetched this far ahead, in batches of tables with at least so many entries.
const PREFETCH_DISTANCE: usize = 24;
const BATCH_ENTRIES: usize = 1024;

/// What a filtered scan looks for, and how far it may still go.
pub struct Search<'a> {
    /// Only keys that begin with this are candidates.
    pub prefix: &'a [u8],
    /// Whether a candidate matches.
    pub matches: &'a dyn Fn(&[u8], &Item<'_>) -> bool,
    /// The scan ends once this is 0.
    pub wanted: usize,
    /// It also ends with the table in which it has spent `units_max`.
    pub units: usize,
    /// See `units`.
    pub units_max: usize,
}

/// The hash fragments `from..end` of a slot, which a scan reads from one table.
struct TableRange {
    slot: usize,
    from: u32,
    end: u32,
}

impl<E: Effects> Engine<E> {
    /// Visits the matching keys of `db` from `cursor` to `end_slot`. Returns where to continue, or
    /// `None` at the end.
    pub fn scan_filtered(
        &self,
        db: u8,
        (cursor, end_slot): (Cursor, usize),
        search: &mut Search<'_>,
        now_ms: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Option<Cursor> {
        let directory = self.dataset.directory(db)?;
        let slots = directory.slots(cursor.slot()).take_while(|it| it.index() < end_slot);
        let mut tables = slots.filter_map(|slot| Some((slot, directory.tree(slot)?))).flat_map(
            |(slot, tree)| {
                let from = if slot.index() == cursor.slot() { cursor.fragment() } else { 0 };
                tree.leaves(from)
                    .map(move |(table, end)| (table, TableRange { slot: slot.index(), from, end }))
            },
        );
        let mut entries = Vec::new();
        let mut ends = Vec::new();
        let mut found = Vec::<Entry>::new();
        loop {
            entries.clear();
            for (table, range) in tables.by_ref() {
                entries.extend(table.iter().filter(|entry| entry.fragment() >= range.from));
                ends.push((entries.len(), range));
                if entries.len() >= BATCH_ENTRIES {
                    break;
                }
            }
            ends.first()?;
            self.dataset.prefetch_records(&entries[..entries.len().min(PREFETCH_DISTANCE)]);
            let mut start = 0;
            for (len, TableRange { slot, mut end, .. }) in ends.drain(..) {
                for at in std::mem::replace(&mut start, len)..len {
                    let ahead = at + PREFETCH_DISTANCE;
                    self.dataset.prefetch_records(entries.get(ahead..=ahead).unwrap_or_default());
                    if self.is_match(entries[at], search, now_ms) {
                        found.push(entries[at]);
                    }
                }
                if found.len() > search.wanted {
                    found.sort_unstable_by_key(|entry| entry.fragment());
                    // A cursor cannot separate entries with the same fragment.
                    let last = found[search.wanted.max(1) - 1].fragment();
                    let kept = found.partition_point(|entry| entry.fragment() <= last);
                    end = found.get(kept).map_or(end, |entry| entry.fragment());
                    found.truncate(kept);
                }
                search.wanted = search.wanted.saturating_sub(found.len());
                found
                    .drain(..)
                    .for_each(|entry| visit(self.dataset.segments.record(entry.address()).key()));
                if search.wanted == 0 || search.units >= search.units_max {
                    // The end of a slot's last table carries into the next slot.
                    let next = Cursor(Cursor::at(slot).0 + u64::from(end));
                    return (next.slot() < end_slot).then_some(next);
                }
            }
        }
    }

    #[inline]
    fn is_match(&self, entry: Entry, search: &mut Search<'_>, now_ms: u64) -> bool {
        let record = self.dataset.segments.record(entry.address());
        let key = record.key();
        // Most keys differ within a few bytes, which is sooner than a call of `memcmp` returns.
        let is_candidate = key.len() >= search.prefix.len()
            && search.prefix.iter().zip(key).all(|(one, other)| one == other);
        search.units += if is_candidate { CANDIDATE_UNITS } else { 1 };
        is_candidate
            && !record.is_expired(now_ms)
            && (search.matches)(key, &self.dataset.item(entry.address()))
    }
}
