//! Sizes of reads and writes, and the numbering of frames.

/// Bytes of the append-only log that are preallocated with zeros at a time.
pub const FILL_BYTES: u64 = 1 << 20;

/// Bytes that recovery reads at a time.
pub const READ_BYTES: usize = 4 << 20;

/// A longer frame takes several writes.
pub const WRITE_BYTES_MAX: usize = 8 << 20;

/// Buffer capacity for changes that is kept for reuse.
pub const AOF_BUFFER_KEPT_BYTES: usize = 1 << 20;

/// The size of one direct write of a snapshot. An fsync of the append-only log may queue behind it.
pub const DIRECT_WRITE_BYTES: usize = 128 << 10;

/// When the append-only log is re-enabled, frame numbers continue at the next multiple of this, and
/// a snapshot is started. Frames after such a gap are ignored until that snapshot is complete.
pub const FRAMES_PER_ERA: u64 = 1 << 48;
