//! Lua's allocator, and the memory limit of scripts.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::c_void;
use std::ptr;

/// The memory limit shared by all scripts of a shard.
pub(crate) const MEMORY_BYTES_MAX: usize = 256 << 20;
/// Lua's own message for a failed allocation.
pub(crate) const NO_MEMORY: &str = "not enough memory";

/// Lua stores nothing wider than a pointer or a double.
const ALIGNMENT: usize = 8;

/// Counts the memory of Lua's objects and of [`super::Buffer`]s.
#[derive(Debug, Default)]
pub(super) struct Heap {
    used_bytes: Cell<usize>,
    /// If set, allocations beyond the limit fail, and Lua raises an error.
    is_enforced: Cell<bool>,
}

impl Heap {
    #[inline]
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    #[inline]
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.used_bytes().saturating_add(bytes) <= MEMORY_BYTES_MAX
    }

    /// Updates the memory usage of scripts for a block resized from `old_bytes` to `new_bytes`.
    #[inline]
    pub(super) fn account(&self, old_bytes: usize, new_bytes: usize) {
        self.used_bytes.set(self.used_bytes() - old_bytes + new_bytes);
    }

    /// Enables or disables the scripts' memory limit, and returns the previous setting.
    #[inline]
    pub(super) fn enforce(&self, is_enforced: bool) -> bool {
        self.is_enforced.replace(is_enforced)
    }

    /// Allocates, resizes or frees a block, as `lua_Alloc` specifies.
    ///
    /// # Safety
    /// `block` is null, or came from this function with `old_len` bytes.
    #[inline]
    pub(super) unsafe fn reallocate(
        &self,
        block: *mut c_void,
        old_len: usize,
        new_len: usize,
    ) -> *mut c_void {
        // SAFETY: the block was allocated with this layout, or is null and has no length.
        let old = unsafe { Layout::from_size_align_unchecked(old_len, ALIGNMENT) };
        if new_len == 0 {
            if !block.is_null() {
                // SAFETY: as above.
                unsafe { alloc::dealloc(block.cast(), old) };
                self.account(old_len, 0);
            }
            return ptr::null_mut();
        }
        if new_len > old_len && self.is_enforced.get() && !self.fits(new_len - old_len) {
            return ptr::null_mut();
        }
        let Ok(new) = Layout::from_size_align(new_len, ALIGNMENT) else { return ptr::null_mut() };
        // SAFETY: as above, and the new layout is valid and not empty.
        let moved = unsafe {
            if block.is_null() {
                alloc::alloc(new)
            } else {
                alloc::realloc(block.cast(), old, new_len)
            }
        };
        if moved.is_null() {
            alloc::handle_alloc_error(new);
        }
        self.account(old_len, new_len);
        moved.cast()
    }
}
