//! All limits of this crate, with the unit in each name. Exceeding one returns a `RingError`.

/// Default number of virtual nodes per node.
pub const VIRTUAL_NODES: u32 = 150;

/// Maximum virtual nodes per node. Each takes 16 bytes, so a full ring takes 64 MiB.
pub const VIRTUAL_NODES_MAX: u32 = 4096;

/// Maximum nodes on one ring.
pub const NODES_MAX: usize = 1024;

/// Maximum replication factor, including the primary.
pub const COPIES_MAX: usize = 7;

/// Maximum cores (shards) per node.
pub const CORES_MAX: usize = 256;

/// Maximum total size of all users' names and rules.
pub const USERS_BYTES_MAX: usize = 1 << 20;

/// The total size of the names and sources of all function libraries, and again of the loaded scripts
/// that outlive a restart.
pub const PROGRAMS_BYTES_MAX: usize = 4 << 20;

/// Maximum number of search indexes.
pub const SEARCH_INDEXES_MAX: usize = 64;

/// The highest epoch; versions have 20 bits for it.
pub const EPOCH_MAX: u32 = (1 << 20) - 1;

/// Maximum number of groups on a node, in percent of the mean.
pub const LOAD_PERCENT_MAX: usize = 105;

/// A node whose CPU load exceeds this percentage of the mean sheds busy groups.
pub const BUSY_PERCENT_MAX: u64 = 120;

/// A node that is busy for fewer microseconds per second than this sheds nothing.
pub const BUSY_US_MIN: u64 = 50_000;

/// Maximum primary swaps in one round of load balancing.
pub const EXCHANGES_MAX: usize = 32;

/// Swaps must reduce the busiest node's load by this percentage of the mean to justify the write
/// pauses that they cause.
pub const RELIEF_PERCENT_MIN: u64 = 5;
