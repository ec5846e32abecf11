//! The slots of one physical database.
//!
//! Slots are kept in pages of 64. A page is allocated when the first of its slots gets an item and
//! freed with its last item, so an empty directory takes only a few KiB. A slot's bit is set
//! exactly while it has items.
//!
//! Counts, samples and scans exclude replica slots.

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_ids::Slot;

use crate::index::bucket::Entry;
use crate::index::job_items::JobItems;
use crate::index::tree::{Footprint, Tree};
use crate::limits::{FRAGMENT_BITS, SAMPLE_DRAWS_MAX, SLOT_COUNT};

/// Slots per page, one word of the bitmap.
pub(super) const PAGE_SLOTS: usize = 64;
pub(super) const PAGES: usize = SLOT_COUNT / PAGE_SLOTS;

#[derive(Debug)]
struct Page {
    trees: [Tree; PAGE_SLOTS],
    lens: [u32; PAGE_SLOTS],
    /// Number of items with a TTL, by slot.
    ttl_items: [u32; PAGE_SLOTS],
}

/// A bit for each slot.
pub(super) type SlotSet = [u64; PAGES];

/// The index of one physical database.
#[derive(Debug)]
pub(crate) struct Directory {
    pages: [Option<Box<Page>>; PAGES],
    /// Which slots have items.
    filled: SlotSet,
    /// Which slots are replica slots.
    replica_slots: SlotSet,
    /// Number of items by page, excluding replica slots.
    page_lens: [u64; PAGES],
    len: u64,
    ttl_items: u64,
    /// Items in replica slots, and those of them with a TTL. `len` and `ttl_items` include them.
    replica_len: u64,
    replica_ttl_items: u64,
}

impl Directory {
    pub(crate) fn new(replica_slots: SlotSet, footprint: &mut Footprint) -> Box<Self> {
        footprint.fixed_bytes += size_of::<Self>();
        Box::new(Self {
            pages: [const { None }; PAGES],
            filled: [0; PAGES],
            replica_slots,
            page_lens: [0; PAGES],
            len: 0,
            ttl_items: 0,
            replica_len: 0,
            replica_ttl_items: 0,
        })
    }

    /// Sets whether a slot is a replica slot.
    pub(super) fn set_replica(&mut self, slot: Slot, is_replica: bool) {
        if has(&self.replica_slots, slot) == is_replica {
            return;
        }
        let (number, nth) = split(slot);
        self.replica_slots[number] ^= 1 << nth;
        let Some(page) = &self.pages[number] else { return };
        let [items, ttl_items] = [page.lens[nth], page.ttl_items[nth]].map(u64::from);
        if is_replica {
            self.replica_len += items;
            self.replica_ttl_items += ttl_items;
            self.page_lens[number] -= items;
        } else {
            self.replica_len -= items;
            self.replica_ttl_items -= ttl_items;
            self.page_lens[number] += items;
        }
    }

    /// Number of items, excluding replica slots.
    pub(crate) fn len(&self) -> u64 {
        self.len - self.replica_len
    }

    /// Number of items, including replica slots.
    pub(super) fn len_with_replicas(&self) -> u64 {
        self.len
    }

    pub(crate) fn slot_len(&self, slot: Slot) -> u64 {
        let (page, nth) = split(slot);
        self.pages[page].as_ref().map_or(0, |page| u64::from(page.lens[nth]))
    }

    /// Number of items with a TTL, excluding replica slots.
    pub(crate) fn ttl_items(&self) -> u64 {
        self.ttl_items - self.replica_ttl_items
    }

    /// Number of items with a TTL, including replica slots.
    pub(super) fn ttl_items_with_replicas(&self) -> u64 {
        self.ttl_items
    }

    /// Counts an item of `slot` that gained or lost a TTL.
    pub(crate) fn count_ttl(&mut self, slot: Slot, has: bool) {
        let (page, nth) = split(slot);
        let page = self.pages[page].as_mut().expect("a slot with items has a page");
        let replica_len = u64::from(self::has(&self.replica_slots, slot));
        if has {
            page.ttl_items[nth] += 1;
            self.ttl_items += 1;
            self.replica_ttl_items += replica_len;
        } else {
            page.ttl_items[nth] -= 1;
            self.ttl_items -= 1;
            self.replica_ttl_items -= replica_len;
        }
    }

    /// The tables of a slot.
    #[inline]
    pub(crate) fn tree(&self, slot: Slot) -> Option<&Tree> {
        let (page, nth) = split(slot);
        self.pages[page].as_ref().map(|page| &page.trees[nth])
    }

    #[inline]
    pub(super) fn tree_mut(&mut self, slot: Slot) -> Option<&mut Tree> {
        let (page, nth) = split(slot);
        self.pages[page].as_mut().map(|page| &mut page.trees[nth])
    }

    /// Adds an entry; it must not exist yet.
    pub(crate) fn insert(&mut self, slot: Slot, entry: Entry, footprint: &mut Footprint) {
        let (number, nth) = split(slot);
        let page = self.pages[number].get_or_insert_with(|| {
            footprint.fixed_bytes += size_of::<Page>();
            let trees = core::array::from_fn(|_| Tree::empty());
            Box::new(Page { trees, lens: [0; PAGE_SLOTS], ttl_items: [0; PAGE_SLOTS] })
        });
        page.trees[nth].insert(entry, footprint);
        page.lens[nth] += 1;
        self.len += 1;
        if has(&self.replica_slots, slot) {
            self.replica_len += 1;
        } else {
            self.page_lens[number] += 1;
        }
        self.filled[number] |= 1 << nth;
    }

    /// Removes an entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, slot: Slot, entry: Entry, footprint: &mut Footprint) -> bool {
        let (number, nth) = split(slot);
        let Some(page) = &mut self.pages[number] else { return false };
        if !page.trees[nth].remove(entry, footprint) {
            return false;
        }
        page.lens[nth] -= 1;
        let emptied = page.lens[nth] == 0;
        self.len -= 1;
        if has(&self.replica_slots, slot) {
            self.replica_len -= 1;
        } else {
            self.page_lens[number] -= 1;
        }
        if emptied {
            self.empty_slot(number, nth, footprint);
        }
        true
    }

    /// Marks slot `nth` of page `number` as empty, and frees the page if all its slots are empty.
    fn empty_slot(&mut self, number: usize, nth: usize, footprint: &mut Footprint) {
        self.filled[number] &= !(1 << nth);
        if self.filled[number] == 0 {
            self.pages[number] = None;
            footprint.fixed_bytes -= size_of::<Page>();
        }
    }

    /// Detaches all tables of a slot at once. The footprint still counts them.
    pub(crate) fn take_slot(&mut self, slot: Slot, footprint: &mut Footprint) -> Option<Tree> {
        let (number, nth) = split(slot);
        let page = self.pages[number].as_mut()?;
        let len = u64::from(core::mem::take(&mut page.lens[nth]));
        let ttl_items = u64::from(core::mem::take(&mut page.ttl_items[nth]));
        let tree = core::mem::replace(&mut page.trees[nth], Tree::empty());
        self.len -= len;
        self.ttl_items -= ttl_items;
        if has(&self.replica_slots, slot) {
            self.replica_len -= len;
            self.replica_ttl_items -= ttl_items;
        } else {
            self.page_lens[number] -= len;
        }
        self.empty_slot(number, nth, footprint);
        (len > 0).then_some(tree)
    }

    /// The first slot with items, starting at `slot`.
    pub(crate) fn next_filled(&self, slot: usize) -> Option<Slot> {
        next(slot, |page| self.filled.get(page).copied())
    }

    /// The first non-empty primary slot, starting at `slot`.
    fn next_primary(&self, slot: usize) -> Option<Slot> {
        next(slot, |page| Some(self.filled.get(page)? & !self.replica_slots[page]))
    }

    /// The non-empty primary slots, starting at `slot`.
    pub(crate) fn slots(&self, slot: usize) -> impl Iterator<Item = Slot> {
        core::iter::successors(self.next_primary(slot), |slot| self.next_primary(slot.index() + 1))
    }

    /// The slot of item number `at`, counting slot by slot.
    fn slot_of(&self, mut at: u64) -> Slot {
        let mut number = 0;
        while at >= self.page_lens[number] {
            at -= self.page_lens[number];
            number += 1;
        }
        let page = self.pages[number].as_ref().expect("a page with items exists");
        let nth = nth_of(&page.lens, self.replica_slots[number], &mut at)
            .expect("the page has as many items as were counted");
        Slot::from_index(number * PAGE_SLOTS + nth)
    }

    /// The slot of item number `at` among those that are not job data, counting slot by slot.
    pub(super) fn slot_beside_jobs(&self, jobs: Option<&JobItems>, mut at: u64) -> Slot {
        let Some(jobs) = jobs else { return self.slot_of(at) };
        let mut number = 0;
        while let Some(rest) = at.checked_sub(self.page_lens[number] - jobs.in_page(number)) {
            at = rest;
            number += 1;
        }
        let page = self.pages[number].as_ref().expect("a page with items exists");
        let lens =
            core::array::from_fn(|it| page.lens[it] - jobs.in_slot(number * PAGE_SLOTS + it));
        let nth = nth_of(&lens, self.replica_slots[number], &mut at)
            .expect("the page has as many items as were counted");
        Slot::from_index(number * PAGE_SLOTS + nth)
    }

    /// The slot of item number `at` among those with a TTL, counting slot by slot.
    pub(crate) fn slot_of_ttl_item(&self, mut at: u64) -> Slot {
        let pages = self.pages.iter().enumerate();
        let mut pages = pages.filter_map(|(number, page)| Some((number, page.as_ref()?)));
        let found = pages.find_map(|(number, page)| {
            let nth = nth_of(&page.ttl_items, self.replica_slots[number], &mut at)?;
            Some(Slot::from_index(number * PAGE_SLOTS + nth))
        });
        found.expect("the TTL count matches the slots")
    }

    /// Visits up to `count` entries of neighbouring slots. The first slot is random, weighted by
    /// its number of items.
    pub(crate) fn sample(
        &self,
        rng: &mut SmallRng,
        count: usize,
        mut visit: impl FnMut(Slot, Entry),
    ) {
        if self.len() == 0 {
            return;
        }
        let mut left = count;
        let mut slot = self.slot_of(rng.random_range(0..self.len()));
        for _ in 0..count {
            self.sample_slot(rng, slot, left, |entry| {
                visit(slot, entry);
                left -= 1;
            });
            let next = self.next_primary(slot.index() + 1).or_else(|| self.next_primary(0));
            let Some(next) = next.filter(|_| left > 0) else { break };
            slot = next;
        }
    }

    /// Visits up to `count` neighbouring entries in one table of a slot.
    pub(crate) fn sample_slot(
        &self,
        rng: &mut SmallRng,
        slot: Slot,
        count: usize,
        visit: impl FnMut(Entry),
    ) {
        let Some(tree) = self.tree(slot) else { return };
        let (table, _) = tree.leaf(rng.random_range(0..1 << FRAGMENT_BITS));
        let cell_count = table.sampling_cells();
        if cell_count == 0 {
            return;
        }
        // Start at an occupied cell. Continuing from a free cell would favour the first entry of
        // each bucket, because entries fill buckets from the front.
        let mut draw = || rng.random_range(0..cell_count);
        let occupied =
            (0..SAMPLE_DRAWS_MAX).map(|_| draw()).find(|cell| table.get(*cell).is_some());
        let start = occupied.unwrap_or_else(draw);
        let entries = (start..cell_count).chain(0..start).filter_map(|cell| table.get(cell));
        entries.take(count).for_each(visit);
    }

    /// Detaches the tables of the first non-empty page, up to 64 of them.
    pub(crate) fn take_page(&mut self, footprint: &mut Footprint) -> Option<Vec<Tree>> {
        let number = self.filled.iter().position(|word| *word != 0)?;
        let page = self.pages[number].take()?;
        footprint.fixed_bytes -= size_of::<Page>();
        self.filled[number] = 0;
        Some(page.trees.into_iter().collect())
    }
}

/// The slot that contains item number `at`, counting through the primary slots. Subtracts the items
/// of the preceding slots from `at`.
fn nth_of(lens: &[u32; PAGE_SLOTS], replica_slots: u64, at: &mut u64) -> Option<usize> {
    lens.iter().enumerate().position(|(nth, len)| {
        let len = if replica_slots >> nth & 1 == 0 { u64::from(*len) } else { 0 };
        let found = *at < len;
        *at -= if found { 0 } else { len };
        found
    })
}

/// The first slot from `slot` on whose bit is set in the words that `word` returns.
fn next(slot: usize, word: impl Fn(usize) -> Option<u64>) -> Option<Slot> {
    let mut number = slot / PAGE_SLOTS;
    let mut bits = word(number)? & (u64::MAX << (slot % PAGE_SLOTS));
    while bits == 0 {
        number += 1;
        bits = word(number)?;
    }
    Some(Slot::from_index(number * PAGE_SLOTS + bits.trailing_zeros() as usize))
}

/// Whether a slot is in the set.
#[inline]
pub(super) fn has(set: &SlotSet, slot: Slot) -> bool {
    let (number, nth) = split(slot);
    set[number] >> nth & 1 == 1
}

/// A slot's page, and its position there. Slots were validated when their keys were created.
#[inline]
fn split(slot: Slot) -> (usize, usize) {
    debug_assert!(slot.is_valid());
    (slot.index() / PAGE_SLOTS % PAGES, slot.index() % PAGE_SLOTS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Address;
    use rand::SeedableRng;

    fn entry(i: u64) -> Entry {
        Entry::new(Address(i), (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 36) as u32)
    }

    #[test]
    fn item_counts_slot_bitmap_and_memory_track_inserts_and_removals() {
        let mut footprint = Footprint::reserve(16 << 20).expect("reserves");
        let mut directory = Directory::new([0; PAGES], &mut footprint);
        let empty = footprint.fixed_bytes;
        assert!(empty <= 16 << 10, "{empty}");
        let slots = [0, 63, 64, 9000, 16383].map(Slot::new);
        for i in 0..500 {
            directory.insert(slots[i % 5], entry(i as u64), &mut footprint);
        }
        assert_eq!((directory.len(), directory.slot_len(slots[2])), (500, 100));
        assert!(directory.slots(0).eq(slots));
        for i in 0..500 {
            assert!(directory.remove(slots[i % 5], entry(i as u64), &mut footprint));
        }
        assert_eq!((directory.len(), directory.next_filled(0)), (0, None));
        assert_eq!(footprint.fixed_bytes, empty);
    }

    #[test]
    fn sampling_weighs_slots_by_their_items() {
        let mut footprint = Footprint::reserve(16 << 20).expect("reserves");
        let mut directory = Directory::new([0; PAGES], &mut footprint);
        (0..9000).for_each(|i| directory.insert(Slot::new(7), entry(i), &mut footprint));
        (0..1000)
            .for_each(|i| directory.insert(Slot::new(i as u16 * 16), entry(i), &mut footprint));
        let mut rng = SmallRng::seed_from_u64(1);
        let mut heavy = 0;
        for _ in 0..2000 {
            directory.sample(&mut rng, 1, |slot, _| heavy += u32::from(slot == Slot::new(7)));
        }
        assert!((1700..1900).contains(&heavy), "{heavy}");
    }
}
