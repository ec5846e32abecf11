//! Changes on their way from a shard to the disk.

use std::borrow::Cow;

use velodrome_engine::{DatabaseMap, Effect, LongValue, aof};
use velodrome_storage::frame::Payload;

use crate::limits::{
    DISK_QUEUE_BYTES_MAX, DISK_QUEUE_BYTES_MIN, DISK_QUEUE_SHARE, SLICED_VALUE_BYTES,
};

/// One store's part of an entry, with the files that it goes to.
#[derive(Debug)]
pub(crate) struct Buffer {
    pub(crate) records: Records,
    /// For the append-only log: how many times that had been enabled.
    pub(crate) era: Option<u64>,
    /// For the snapshot with this id.
    pub(crate) snapshot: Option<u64>,
}

/// How many bytes of changes may wait for a file before writes are delayed.
pub(crate) fn queued_bytes_max(memory_bytes_max: u64) -> u64 {
    (memory_bytes_max / DISK_QUEUE_SHARE).clamp(DISK_QUEUE_BYTES_MIN, DISK_QUEUE_BYTES_MAX)
}

/// The records of a frame. Large values are only referenced, and read by the thread that writes the
/// frame.
#[derive(Clone, Debug, Default)]
pub(crate) struct Records {
    bytes: Vec<u8>,
    /// Each with the offset in `bytes` at which it belongs.
    values: Vec<(usize, LongValue)>,
    values_len: usize,
}

impl Records {
    #[inline]
    pub(crate) fn push(&mut self, effect: &Effect<'_>) {
        match effect.long_value(SLICED_VALUE_BYTES) {
            Some(value) => {
                aof::push_effect_head(effect, &mut self.bytes);
                self.push_value(value);
            }
            None => aof::push_effect(effect, &mut self.bytes),
        }
    }

    /// Continues the last record with the flat form of a value.
    pub(crate) fn push_value(&mut self, value: LongValue) {
        self.values_len += value.flat_len();
        self.values.push((self.bytes.len(), value));
    }

    pub(crate) fn push_database_map(&mut self, databases: &DatabaseMap) {
        aof::push_database_map(databases, &mut self.bytes);
    }

    /// The encoded AOF records, for appending metadata records.
    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// The size of these records in an AOF frame.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.values_len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Its emptied buffer, for reuse.
    pub(crate) fn into_buffer(mut self) -> Vec<u8> {
        self.bytes.clear();
        self.bytes
    }

    /// A contiguous copy.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.len());
        self.append_to(&mut all);
        all
    }

    #[inline]
    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        match self.values.is_empty() {
            true => out.extend_from_slice(&self.bytes),
            false => self.pieces().for_each(|piece| out.extend_from_slice(&piece)),
        }
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        if self.values.is_empty() { self.bytes } else { self.to_bytes() }
    }
}

impl Payload for Records {
    fn len_bytes(&self) -> usize {
        self.len()
    }

    fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let mut start = 0;
        let last = self.values.last().map_or(0, |(at, _)| *at);
        let with_values = self.values.iter().flat_map(move |(at, value)| {
            let before = &self.bytes[std::mem::replace(&mut start, *at)..*at];
            std::iter::once(Cow::Borrowed(before)).chain(value.pieces())
        });
        with_values.chain([Cow::Borrowed(&self.bytes[last..])])
    }
}

impl From<Vec<u8>> for Records {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use velodrome_collections::{Collection, Kind, Row, flat};
    use velodrome_engine::{Change, LargeValue, ValueRef, Version};
    use velodrome_ids::Slot;

    use super::*;

    #[test]
    fn large_values_are_referenced_and_encoded_like_others() {
        let bytes: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
        let string = Arc::new(LargeValue::of(&bytes).unwrap());
        let rows = flat(Kind::Sorted, bytes.chunks(8).map(|name| Row::scored(name, 1.0)));
        let sorted = Arc::new(Collection::read(Kind::Sorted, 1, &rows));
        let mut records = Records::default();
        let mut expected = Vec::new();
        for (value, tag) in [
            (ValueRef::Large(&string), 0),
            (ValueRef::Collection(&sorted), Kind::Sorted.tag()),
            (ValueRef::Inline(b"short"), 0),
        ] {
            let change =
                Change::Written { key: b"k", value, expires_at_ms: None, client_flags: 3, tag };
            let effect = Effect { slot: Slot::new(1), db: 0, version: Version(7), change };
            records.push(&effect);
            aof::push_effect(&effect, &mut expected);
        }
        assert!(records.bytes.len() < 100, "a large value was copied");
        assert!(records.len() == expected.len() && records.to_bytes() == expected);
    }
}
