//! A pool of empty message batches, each reused by the shard that allocated it.
//!
//! A shard may send more than it receives. If receivers kept the batches that they drained, the
//! sender would allocate every batch and the receiver would free it.

use crate::limits::{FREE_BATCHES_PER_SHARD_MAX, RETURN_BATCHES_MAX};
use crate::mail::batch::MessageBatch;

#[derive(Debug, Default)]
pub(crate) struct BatchPool {
    id: u16,
    free: Vec<MessageBatch>,
    /// Batches to return, by originating shard.
    to_return: Vec<Vec<MessageBatch>>,
}

impl BatchPool {
    pub(crate) fn new(id: u16, shards: usize) -> Self {
        Self { id, free: Vec::new(), to_return: (0..shards).map(|_| Vec::new()).collect() }
    }

    /// Returns an empty batch.
    pub(crate) fn take(&mut self) -> MessageBatch {
        self.free.pop().unwrap_or_default()
    }

    /// Piggybacks the empty batches that belong to shard `to` on a batch addressed to it.
    pub(crate) fn attach_returns(&mut self, batch: &mut MessageBatch, to: u16) {
        batch.recycled.append(&mut self.to_return[usize::from(to)]);
    }

    /// Recycles a processed batch from shard `from`, and reclaims the empty batches that it
    /// carried.
    pub(crate) fn recycle(&mut self, from: u16, mut batch: MessageBatch) {
        self.free.append(&mut batch.recycled);
        let free_max = FREE_BATCHES_PER_SHARD_MAX * self.to_return.len();
        let (list, max) = match from == self.id {
            true => (&mut self.free, free_max),
            false => (&mut self.to_return[usize::from(from)], RETURN_BATCHES_MAX),
        };
        if list.len() < max {
            list.push(batch);
        }
        self.free.truncate(free_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_batches_return_to_their_sender_and_the_pool_is_bounded() {
        let (mut requester, mut responder) = (BatchPool::new(0, 2), BatchPool::new(1, 2));
        for _ in 0..100 {
            responder.recycle(0, requester.take());
        }
        let mut reply = responder.take();
        responder.attach_returns(&mut reply, 0);
        assert_eq!(reply.recycled.len(), RETURN_BATCHES_MAX);
        assert!(responder.to_return[0].is_empty());
        requester.recycle(1, reply);
        assert_eq!(requester.free.len(), RETURN_BATCHES_MAX.min(2 * FREE_BATCHES_PER_SHARD_MAX));
        assert!(requester.to_return[1].len() == 1 && requester.to_return[1][0].recycled.is_empty());
        for _ in 0..100 {
            requester.recycle(0, MessageBatch::default());
        }
        assert_eq!(requester.free.len(), 2 * FREE_BATCHES_PER_SHARD_MAX);
    }
}
