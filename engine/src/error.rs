//! Errors of the engine. Each message names the cause and the remedy.
//!
//! A rejected operation changes no key, but items may have been evicted in the attempt.

/// Why an operation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The key exceeds the maximum key length.
    #[error("key of {len} bytes is longer than the {max} bytes allowed; shorten it")]
    KeyTooLong {
        /// Length of the key.
        len: usize,
        /// Longest key allowed.
        max: usize,
    },
    /// The value is longer than the limit, or than a shard's whole memory.
    #[error(
        "value of {len} bytes is longer than the {max} bytes allowed; split it or raise the limit"
    )]
    ItemTooLong {
        /// Length of the value.
        len: usize,
        /// Longest value allowed.
        max: usize,
    },
    /// The collection would exceed what the append-only log can store, or a shard's whole memory.
    #[error(
        "collection of {len} bytes is longer than the {max} bytes allowed; divide it among several keys"
    )]
    CollectionTooLong {
        /// Length of the collection.
        len: usize,
        /// Longest collection allowed.
        max: usize,
    },
    /// Memory is full, and nothing is left to evict.
    #[error("cannot allocate {needed} bytes within a limit of {limit}; raise the memory limit")]
    OutOfMemory {
        /// Bytes the operation needs.
        needed: u64,
        /// The engine's memory limit.
        limit: u64,
    },
    /// The node's kept databases have reached their limit.
    #[error("kept databases have reached their limit of {limit} bytes; delete keys or raise it")]
    KeptDatabasesFull {
        /// Their limit in bytes.
        limit: u64,
    },
    /// The item limit is reached, and no item may be evicted.
    #[error("limit of {items_max} items reached and none is evictable; raise the item limit")]
    TooManyItems {
        /// The engine's item limit.
        items_max: u64,
    },
    /// The value is not a 64-bit integer in decimal.
    #[error("value is not an integer or out of range; store a decimal integer first")]
    NotAnInteger,
    /// The sum does not fit into 64 bits.
    #[error("increment or decrement would overflow; use a smaller step")]
    Overflow,
}

/// Why an engine could not be created or reconfigured.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The memory limit is too low for a shard.
    #[error("memory limit of {memory_bytes} bytes is below the {min} a shard needs; raise it")]
    MemoryTooSmall {
        /// The limit that was requested.
        memory_bytes: u64,
        /// The lowest limit possible.
        min: u64,
    },
    /// The segment length is not a power of two within the bounds.
    #[error("segment length {segment_len} must be a power of two from {min} to {max}")]
    SegmentLen {
        /// The length that was requested.
        segment_len: usize,
        /// The shortest length allowed.
        min: usize,
        /// The longest length allowed.
        max: usize,
    },
    /// The address space is smaller than the memory limit, or too large to address.
    #[error(
        "address space of {address_space_bytes} bytes must be between the memory limit and {max}"
    )]
    AddressSpace {
        /// The length that was requested.
        address_space_bytes: u64,
        /// The largest address space possible.
        max: u64,
    },
    /// The memory limit was raised above the address space reserved at the start.
    #[error(
        "memory limit of {memory_bytes} bytes exceeds the {max} bytes of reserved address space; \
         lower it, or restart with it"
    )]
    BeyondAddressSpace {
        /// The limit that was requested.
        memory_bytes: u64,
        /// The highest limit possible.
        max: u64,
    },
    /// The kernel's pages are larger than a segment may be.
    #[error("the kernel's page size is {page_len} bytes; use a kernel with at most {max}")]
    PageLen {
        /// The kernel's page size.
        page_len: usize,
        /// The largest one supported.
        max: usize,
    },
    /// The item limit is zero.
    #[error("the item limit must be at least 1; omit it for no limit")]
    NoItems,
    /// The address space could not be reserved.
    #[error("cannot reserve {bytes} bytes of address space: {cause}; check ulimit -v")]
    Reserve {
        /// The length that was requested.
        bytes: u64,
        /// The system's error.
        cause: std::io::Error,
    },
}
