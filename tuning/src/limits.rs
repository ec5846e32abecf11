//! All limits of this crate, with the unit in each name.

/// Most shards per node.
pub const SHARDS_MAX: usize = 256;

/// CPU numbers must be below this, the size of the C library's `cpu_set_t`.
pub const CPUS_MAX: usize = 1024;

/// Most bytes read from one file of `/proc` or `/sys`. The longest is `/proc/cpuinfo` with 1024
/// CPUs.
pub const FILE_LEN_MAX: u64 = 4 * 1024 * 1024;

/// Most levels of nested control groups that are read.
pub const CGROUP_DEPTH_MAX: usize = 64;

/// Most network interfaces that are read.
pub const INTERFACES_MAX: usize = 64;

/// Most queues of an interface in one direction, and most interrupts of an interface.
pub const QUEUES_MAX: usize = 2048;

/// Most settings in one record of changes: enough for every CPU's governor and every queue's mask.
pub const CHANGES_MAX: usize = 16_384;

/// Longest record of changes.
pub const RECORD_LEN_MAX: u64 = 16 << 20;

/// Longest value of a setting.
pub const VALUE_LEN_MAX: usize = 4096;

/// Width of a report. Commands are not wrapped and may be longer.
pub const COLUMNS_MAX: usize = 100;
