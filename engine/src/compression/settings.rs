//! The settings of compression.

use crate::compression::codec::Codec;

/// Which values are compressed, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The codec.
    pub codec: Codec,
    /// Only values longer than this are compressed.
    pub threshold_bytes: usize,
}

impl Default for Compression {
    /// No compression; the threshold is 1 KiB once a codec is set.
    fn default() -> Self {
        Self { codec: Codec::None, threshold_bytes: 1024 }
    }
}

impl Compression {
    pub(super) fn effective_threshold(self) -> usize {
        if self.codec == Codec::None { usize::MAX } else { self.threshold_bytes }
    }
}

/// When short values are compressed with a dictionary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DictionaryMode {
    /// Never. Compressed values stay readable.
    #[default]
    Off,
    /// Instead of being evicted, or before writes are rejected.
    NearLimit,
    /// For tests: when they are written, however short, and even if they grow.
    Always,
}
