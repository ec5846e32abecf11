//! Hooks into mimalloc, for active defragmentation and for large replies between shards.

#![allow(unsafe_code)]

use std::ffi::{c_long, c_void};
use std::sync::LazyLock;

use libmimalloc_sys::{
    mi_collect, mi_heap_area_t, mi_heap_get_default, mi_heap_t, mi_heap_visit_blocks,
    mi_option_get, mi_option_set, mi_option_t,
};
use velodrome_engine::HeapPage;

/// `mi_option_purge_delay`, which the bindings do not name: milliseconds until a free page is purged.
const PURGE_DELAY: mi_option_t = 15;

/// The initial capacity of the page list, and its growth factor on each retry.
const PAGES_EXPECTED: usize = 1024;
const PAGES_GROWTH: usize = 8;

/// Buffers are reclaimed when they total 1/64 of the memory limit, and at least the minimum.
/// Reclaiming visits every page of the heap, so it must be rarer on a large node.
const RECLAIM_SHARE: u64 = 64;
const RECLAIM_BYTES_MIN: u64 = 16 << 20;

/// Counts large buffers that this thread allocated and another will free. By itself, mimalloc
/// reuses them only after a hundred further allocations, however large they are.
#[derive(Debug, Default)]
pub(crate) struct RemoteFrees {
    bytes: u64,
}

impl RemoteFrees {
    /// Counts a buffer, and reclaims the earlier ones if that is due.
    #[cold]
    pub(crate) fn add(&mut self, bytes: usize, memory_bytes_max: u64) {
        self.bytes += bytes as u64;
        if self.bytes >= RECLAIM_BYTES_MIN.max(memory_bytes_max / RECLAIM_SHARE) {
            self.bytes = 0;
            // SAFETY: as in `purge`.
            unsafe { mi_collect(false) }
        }
    }
}

/// Returns the free pages of this thread's heap to the system.
pub(super) fn purge() {
    // SAFETY: it takes no pointer, touches no block in use, and may be called on any thread at any time.
    unsafe { mi_collect(true) }
}

/// Sets whether all threads return each page as soon as it is free.
pub(crate) fn purge_at_once(is_on: bool) {
    // SAFETY: it takes no pointer, and the option exists.
    static USUAL_MS: LazyLock<c_long> = LazyLock::new(|| unsafe { mi_option_get(PURGE_DELAY) });
    let usual_ms = *USUAL_MS;
    // SAFETY: the option is one aligned word. Other threads read it whenever they free a page, and
    // either value is right for them.
    unsafe { mi_option_set(PURGE_DELAY, if is_on { usual_ms.min(0) } else { usual_ms }) }
}

/// Lists the pages of this thread's heap that have both used and free blocks.
pub(super) fn partial_pages() -> Vec<HeapPage> {
    let mut capacity = PAGES_EXPECTED;
    loop {
        let mut pages: Vec<HeapPage> = Vec::with_capacity(capacity);
        // SAFETY: the heap is this thread's own. The visitor gets the list that it expects, which outlives the call, and
        // it allocates nothing, so the heap does not change meanwhile.
        unsafe {
            mi_heap_visit_blocks(mi_heap_get_default(), false, Some(visit), (&raw mut pages).cast())
        };
        if pages.len() < pages.capacity() {
            return pages;
        }
        capacity *= PAGES_GROWTH;
    }
}

/// Adds a page to the list if it is partly used. Returns whether the list has capacity for another.
///
/// # Safety
/// `area` must be valid, and `pages` must point to a `Vec<HeapPage>` that is not aliased.
unsafe extern "C" fn visit(
    _: *const mi_heap_t,
    area: *const mi_heap_area_t,
    _: *mut c_void,
    _: usize,
    pages: *mut c_void,
) -> bool {
    // SAFETY: the caller guarantees both.
    let (area, pages) = unsafe { (&*area, &mut *pages.cast::<Vec<HeapPage>>()) };
    let start = area.blocks.addr();
    let used_bytes = area.used * area.full_block_size;
    if used_bytes > 0 && used_bytes < area.reserved {
        let addresses = start..start + area.reserved;
        pages.push(HeapPage { addresses, resident_bytes: area.committed, used_bytes });
    }
    pages.len() < pages.capacity()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_delay_is_the_option_with_its_documented_default() {
        // SAFETY: it takes no pointer, and the option exists.
        assert_eq!(unsafe { mi_option_get(PURGE_DELAY) }, 10);
    }
}
