//! Sizes of reads and writes, and the numbering of frames.

/// Zeros that are written ahead of the log at a time.
pub const FILL_BYTES: u64 = 1 << 20;

/// Bytes of the log that are read at a time.
pub const READ_BYTES: usize = 4 << 20;

/// Buffer capacity for changes that is kept for reuse.
pub const LOG_BUFFER_KEPT_BYTES: usize = 1 << 20;

/// Bytes of a snapshot that the disk gets at once. The log's syncs wait behind them.
pub const DIRECT_WRITE_BYTES: usize = 128 << 10;

/// A log that was off for a while goes on with the next multiple of this, and begins with a snapshot. What comes
/// after such a gap does not count until that is complete.
pub const FRAMES_PER_ERA: u64 = 1 << 48;
