//! Changes on their way from a shard to the disk.

use velodrome_engine::{DatabaseMap, Effect, LongWrite, aof};

use crate::limits::LARGE_COLLECTION_BYTES;

/// The records of a frame. Large collections are encoded later, by the thread that writes the
/// frame.
#[derive(Debug, Default)]
pub(crate) struct Records {
    bytes: Vec<u8>,
    /// Each with its offset in `bytes`.
    large: Vec<(usize, LongWrite)>,
}

impl Records {
    #[inline]
    pub(crate) fn push(&mut self, effect: &Effect<'_>) {
        match LongWrite::of(effect, LARGE_COLLECTION_BYTES) {
            Some(write) => self.large.push((self.bytes.len(), write)),
            None => aof::push_effect(effect, &mut self.bytes),
        }
    }

    pub(crate) fn push_database_map(&mut self, databases: &DatabaseMap) {
        aof::push_database_map(databases, &mut self.bytes);
    }

    /// The encoded AOF records, for appending metadata records.
    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// The approximate size of these records in an AOF frame.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.large.iter().map(|(_, write)| write.value_len()).sum::<usize>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.large.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.large.clear();
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        if self.large.is_empty() {
            return self.bytes;
        }
        let (mut all, mut rest) = (Vec::with_capacity(self.len()), &self.bytes[..]);
        for (at, write) in &self.large {
            let before = at + rest.len() - self.bytes.len();
            all.extend_from_slice(&rest[..before]);
            rest = &rest[before..];
            aof::push_effect(&write.effect(), &mut all);
        }
        all.extend_from_slice(rest);
        all
    }
}

impl From<Vec<u8>> for Records {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, large: Vec::new() }
    }
}
