//! Sizes of reads and writes, and the numbering of frames.

/// Bytes of the append-only log that are preallocated with zeros at a time.
pub const FILL_BYTES: u64 = 1 << 20;

/// A file of the append-only log ends with a snapshot from this size on. A smaller one is not worth
/// the three fsyncs of its successor.
pub const AOF_FILE_BYTES_MIN: u64 = 16 << 20;

/// Bytes that recovery reads at a time.
pub const READ_BYTES: usize = 4 << 20;

/// The most memory for the keys that were edited during a snapshot, when it is loaded into a running
/// node. It is address space until it is used.
pub const CHANGED_ITEMS_BYTES_MAX: u64 = 16 << 30;

/// A longer frame takes several writes.
pub const WRITE_BYTES_MAX: usize = 8 << 20;

/// Buffer capacity for changes that is kept for reuse.
pub const AOF_BUFFER_KEPT_BYTES: usize = 1 << 20;

/// The size of one direct write of a snapshot. An fsync of the append-only log may queue behind it.
pub const DIRECT_WRITE_BYTES: usize = 128 << 10;

/// When the append-only log is re-enabled, frame numbers continue at the next multiple of this, and
/// a snapshot is started. Frames after such a gap are ignored until that snapshot is complete.
pub const FRAMES_PER_ERA: u64 = 1 << 48;
