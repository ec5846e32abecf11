//! The batches that a shard assembles during a turn.

use std::ops::{Index, IndexMut};

use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;

use crate::mail::batch::MessageBatch;

/// One batch for each receiver address. It remembers which were written, so that sending costs
/// nothing for idle shards.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    batches: Vec<MessageBatch>,
    local_count: usize,
    /// The local shards whose batches may have entries.
    written: ShardSet,
}

impl Outbox {
    /// An outbox for a node with this many shards.
    pub(crate) fn new(local_count: usize) -> Self {
        let batches = (0..local_count).map(|_| MessageBatch::default()).collect();
        Self { batches, local_count, written: ShardSet::default() }
    }

    /// Grows to cover `address`. Another local shard may learn of a new address before this one.
    pub(crate) fn cover(&mut self, address: ShardId) {
        let len = self.batches.len().max(address.index() + 1);
        self.batches.resize_with(len, MessageBatch::default);
    }

    /// The batch for an address, unless that is not covered yet.
    pub(crate) fn get_mut(&mut self, address: ShardId) -> Option<&mut MessageBatch> {
        (address.index() < self.batches.len()).then(|| &mut self[address])
    }

    /// Whether there is anything for a shard of this node.
    #[inline]
    pub(crate) fn has_local(&self) -> bool {
        !self.written.is_empty() && { self.written }.any(|shard| !self[shard].is_empty())
    }

    /// The local shards whose batches may have entries.
    pub(crate) fn written(&self) -> ShardSet {
        self.written
    }

    /// Records that all local batches have been taken.
    pub(crate) fn mark_taken(&mut self) {
        debug_assert!(!self.has_local());
        self.written = ShardSet::default();
    }

    /// Frees the buffers of empty batches.
    pub(super) fn free_idle_buffers(&mut self) {
        for batch in self.batches.iter_mut().filter(|batch| batch.is_empty()) {
            *batch = MessageBatch::default();
        }
    }

    /// How many batches have entries.
    #[cfg(test)]
    pub(crate) fn unsent(&self) -> usize {
        self.batches.iter().filter(|batch| !batch.is_empty()).count()
    }
}

impl Index<ShardId> for Outbox {
    type Output = MessageBatch;

    #[inline]
    fn index(&self, address: ShardId) -> &MessageBatch {
        &self.batches[address.index()]
    }
}

impl IndexMut<ShardId> for Outbox {
    #[inline]
    fn index_mut(&mut self, address: ShardId) -> &mut MessageBatch {
        if address.index() < self.local_count {
            self.written.insert(address);
        }
        &mut self.batches[address.index()]
    }
}
