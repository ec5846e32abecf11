//! How many items of each slot are job data (`memory/job_data.rs`). With these counts, eviction finds
//! the other items of a physical database however few they are.

use velodrome_ids::Slot;

use crate::index::directory::{PAGE_SLOTS, PAGES};
use crate::limits::SLOT_COUNT;

/// The counts of one physical database. They are allocated with its first such item.
#[derive(Debug)]
pub(super) struct JobItems {
    by_slot: Vec<u32>,
    /// By page of slots and in total, excluding replica slots.
    by_page: [u64; PAGES],
    len: u64,
    len_with_replicas: u64,
}

impl JobItems {
    pub(super) fn new() -> Box<Self> {
        let by_slot = vec![0; SLOT_COUNT];
        let by_page = [0; PAGES];
        Box::new(Self { by_slot, by_page, len: 0, len_with_replicas: 0 })
    }

    /// Adds `count` items to a slot; a negative one removes them.
    #[inline]
    pub(super) fn add(&mut self, slot: Slot, is_replica: bool, count: i32) {
        let slot = slot.index() % SLOT_COUNT;
        self.by_slot[slot] = self.by_slot[slot].wrapping_add_signed(count);
        self.len_with_replicas = self.len_with_replicas.wrapping_add_signed(count.into());
        if !is_replica {
            let page = &mut self.by_page[slot / PAGE_SLOTS];
            *page = page.wrapping_add_signed(count.into());
            self.len = self.len.wrapping_add_signed(count.into());
        }
    }

    /// Removes all items of a slot, and returns their number.
    pub(super) fn take(&mut self, slot: Slot, is_replica: bool) -> i32 {
        let count = self.by_slot[slot.index()].cast_signed();
        if count != 0 {
            self.add(slot, is_replica, -count);
        }
        count
    }

    pub(super) fn in_slot(&self, slot: usize) -> u32 {
        self.by_slot[slot]
    }

    /// The number in a page of slots, excluding replica slots.
    pub(super) fn in_page(&self, page: usize) -> u64 {
        self.by_page[page]
    }

    /// The number in the physical database, excluding replica slots.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn len_with_replicas(&self) -> u64 {
        self.len_with_replicas
    }
}
