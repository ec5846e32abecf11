//! Positions, at which a walk over all items can stop and continue.
//!
//! A *position* orders items by slot, then database, then hash fragment. This order is the same in all
//! engines whose hashers have the same secrets.

use core::ops::Range;

use velodrome_ids::{Slot, SlotRange};

use crate::dataset::Dataset;
use crate::index::{Entry, Tree};
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, FRAGMENT_BITS, SLOT_COUNT};
use crate::memory::Address;

/// One past the highest fragment.
pub(crate) const FRAGMENTS: u32 = 1 << FRAGMENT_BITS;

/// Encodes a position: `slot 14 | db 4 | fragment 28`.
pub(crate) fn position(slot: Slot, db: u8, fragment: u32) -> u64 {
    let tree = u64::from(slot.number()) * DATABASES_MAX as u64 + u64::from(db);
    (tree << FRAGMENT_BITS) + u64::from(fragment)
}

/// The position at which [`Engine::export_range`](crate::Engine::export_range) begins a slot.
#[must_use]
pub fn export_position(slot: Slot) -> u64 {
    position(slot, 0, 0)
}

/// The slot of a position of [`Engine::export_range`](crate::Engine::export_range); [`Slot::END`]
/// after the last one.
#[must_use]
pub fn export_slot(position: u64) -> Slot {
    Slot::new((position / export_position(Slot::new(1))).min(SLOT_COUNT as u64) as u16)
}

/// The hash fragments of one slot and database that a range of positions covers.
pub(crate) struct TreeRange {
    pub(crate) slot: Slot,
    pub(crate) db: u8,
    pub(crate) fragments: Range<u32>,
}

/// The positions `from..until` of `slots`, split by slot and database.
pub(crate) fn split_range(
    slots: SlotRange,
    from: u64,
    until: Option<u64>,
) -> impl Iterator<Item = TreeRange> {
    let end = position(slots.end.min(Slot::END), 0, 0);
    let until = until.map_or(end, |until| until.min(end));
    let from = from.clamp(position(slots.start, 0, 0).min(until), until);
    let trees = from >> FRAGMENT_BITS..until.div_ceil(FRAGMENTS.into());
    trees.map(move |tree| {
        let start = tree << FRAGMENT_BITS;
        let first = from.saturating_sub(start);
        let last = until.saturating_sub(start);
        let slot = tree / DATABASES_MAX as u64;
        let db = tree % DATABASES_MAX as u64;
        let fragments = first as u32..last.min(FRAGMENTS.into()) as u32;
        TreeRange { slot: Slot::new(slot as u16), db: db as u8, fragments }
    })
}

/// One cursor step through a slot's index: appends the `count` entries with the smallest hash
/// fragments from `from` on, in order. Entries that share the last fragment are all included.
/// Returns the next fragment, or `None` at the end.
pub(crate) fn collect(
    tree: &Tree,
    from: u32,
    count: usize,
    entries: &mut Vec<Entry>,
) -> Option<u32> {
    let start = entries.len();
    for (table, end) in tree.leaves(from) {
        let first = entries.len();
        entries.extend(table.iter().filter(|entry| entry.fragment() >= from));
        entries[first..].sort_unstable_by_key(|entry| entry.fragment());
        if entries.len() - start < count {
            continue;
        }
        // Entries with the same fragment stay together, because a cursor cannot separate them.
        let last = entries[start + count - 1].fragment();
        let tied = entries[start + count..].iter().take_while(|it| it.fragment() == last).count();
        let kept = start + count + tied;
        let next = entries.get(kept).map_or(end, |entry| entry.fragment());
        entries.truncate(kept);
        return (next >> FRAGMENT_BITS == 0).then_some(next);
    }
    None
}

impl Dataset {
    /// One step of a walk over all items: about `items_max` of them from the position `from` on, and the
    /// position after them. It goes by physical databases, because databases can be swapped between two steps.
    pub(crate) fn next_items(
        &self,
        from: u64,
        items_max: usize,
    ) -> (Vec<(KeyHash, Address)>, Option<u64>) {
        /// Trees that one step may look up. Most slots of a small dataset have none.
        const TREE_LOOKUPS_MAX: usize = 4096;
        let mut next = None;
        let mut entries = Vec::new();
        for TreeRange { slot, db: physical_db, fragments } in
            split_range(SlotRange::ALL, from, None).take(TREE_LOOKUPS_MAX)
        {
            next = Some(position(slot, physical_db, 0) + u64::from(FRAGMENTS));
            let Some(tree) = self.index.tree(physical_db, slot) else { continue };
            let next_fragment = collect(tree, fragments.start, items_max, &mut entries);
            if entries.is_empty() && next_fragment.is_none() {
                continue;
            }
            let items = entries.iter().map(|entry| {
                (KeyHash { slot, physical_db, fragment: entry.fragment() }, entry.address())
            });
            return (
                items.collect(),
                next_fragment.map(|it| position(slot, physical_db, it)).or(next),
            );
        }
        (Vec::new(), next)
    }
}
