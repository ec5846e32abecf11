//! Configures the C library's allocator, which Zstandard uses.

#![allow(unsafe_code)]

/// Makes large blocks go back to the system when they are freed. By default glibc raises this
/// threshold, and a thread that has trained a dictionary then keeps 6 MiB for good.
pub(crate) fn unmap_large_blocks() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, and locks the allocator itself.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}
