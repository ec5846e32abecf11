//! Message passing between shards. A shard collects what it sends in one `MessageBatch` for each
//! receiver, itself included. Other threads notify shards with `ShardEvent`s.

pub(crate) mod batch;
pub(crate) mod client;
mod codec;
pub(crate) mod deferred;
pub(crate) mod distributed;
pub(crate) mod endpoint;
pub(crate) mod event;
mod flat;
pub(crate) mod groups;
pub(crate) mod listener_kind;
pub(crate) mod mailbox;
pub(crate) mod order;
pub(crate) mod outbox;
pub(crate) mod packed_exec;
pub(crate) mod part;
pub(crate) mod records;
#[cfg(test)]
mod released;
pub(crate) mod remote;
pub(crate) mod replication;
pub(crate) mod reply_memory;
pub(crate) mod routes;
pub(crate) mod step;
pub(crate) mod store_queue;
pub(crate) mod waiting;

use std::collections::VecDeque;

use velodrome_ids::{ShardId, ShardRange};
use velodrome_transactions::Position;

use crate::allocator::mimalloc::RemoteFrees;
use crate::limits::EMPTY_BATCHES_BYTES_MAX;
use crate::mail::batch::MessageBatch;
use crate::mail::order::OrderCursor;
use crate::mail::outbox::Outbox;
use crate::mail::records::RemoteRecords;
use crate::mail::store_queue::StoreQueue;
use crate::mail::waiting::Waiting;

/// A batch that has been received.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) from: ShardId,
    /// Its place in the node's serial order; `None` if it comes from another node.
    pub(crate) position: Option<Position>,
    pub(crate) batch: Box<MessageBatch>,
}

/// One shard's messaging state.
#[derive(Debug, Default)]
pub(crate) struct Mail {
    /// The batches that this turn will send, by receiver address. The batch addressed to this shard
    /// is processed in the same turn.
    pub(crate) outbox: Outbox,
    /// Empty batches whose buffers are reused.
    #[expect(clippy::vec_box, reason = "deliveries take them by pointer")]
    empty_batches: Vec<Box<MessageBatch>>,
    empty_batches_bytes: usize,
    /// Reply buffers that are too large to reuse and are freed by their receivers.
    pub(crate) remote_frees: RemoteFrees,
    /// A shard that has fallen behind on large replies, and the deadline until which its requests
    /// may be delayed.
    pub(crate) lagging: Option<(ShardId, u64)>,
    /// The batches below the horizon that have not been processed, in their serial order.
    pub(crate) undelivered: VecDeque<Delivery>,
    /// Batches from other nodes, which are processed after the next horizon.
    pub(crate) remote: Vec<Delivery>,
    /// Batches from other nodes that have arrived here for other shards of this node.
    pub(crate) for_stores: Vec<(ShardId, Delivery)>,
    pub(crate) waiting: Waiting,
    pub(crate) store_queue: StoreQueue,
    pub(crate) records: RemoteRecords,
    pub(crate) order: OrderCursor,
    /// The shard's clock when it drew the last horizon.
    pub(crate) horizon_ms: u64,
    /// Requests forwarded to local shards that have no reply yet.
    pub(crate) outstanding: usize,
    /// About how many requests to other nodes have none. Some replies never come, so each tick
    /// replaces it by the number of replies that connections wait for.
    pub(crate) remote_outstanding: usize,
}

impl Mail {
    pub(crate) fn new(shards: usize) -> Self {
        Self { outbox: Outbox::new(shards), ..Self::default() }
    }

    #[inline]
    pub(crate) fn take_empty_batch(&mut self) -> Box<MessageBatch> {
        let Some(batch) = self.empty_batches.pop() else { return Box::default() };
        self.empty_batches_bytes -= batch.memory_bytes();
        batch
    }

    /// Keeps the buffers of a batch that has been processed.
    #[inline]
    pub(crate) fn recycle(&mut self, mut batch: Box<MessageBatch>) {
        if self.empty_batches_bytes + batch.memory_bytes() <= EMPTY_BATCHES_BYTES_MAX {
            batch.clear();
            self.empty_batches_bytes += batch.memory_bytes();
            self.empty_batches.push(batch);
        }
    }

    /// Frees the buffers of empty batches. Call it at each tick: they come from the heaps of other
    /// shards, where each would keep a page of deleted data resident.
    pub(crate) fn free_idle_buffers(&mut self) {
        self.outbox.free_idle_buffers();
        self.empty_batches.clear();
        self.empty_batches_bytes = 0;
    }

    /// Delivers the restricted requests of other nodes again, before all later ones.
    #[cold]
    pub(crate) fn resume_restricted(&mut self, is_in_force: bool) {
        if self.undelivered.is_empty() {
            let due = self.waiting.take_restricted(is_in_force).into_iter();
            self.remote
                .splice(..0, due.map(|(from, batch)| Delivery { from, position: None, batch }));
        }
    }

    /// Drops what these shards of another node have sent and this one has not processed.
    pub(crate) fn discard_from(&mut self, addresses: ShardRange) {
        let stays = |delivery: &Delivery| !addresses.contains(delivery.from);
        self.undelivered.retain(stays);
        self.remote.retain(stays);
        self.waiting.discard_from(addresses);
        self.store_queue.discard_from(addresses);
        self.for_stores.retain(|(_, delivery)| stays(delivery));
    }

    /// Subtracts received replies from the outstanding forwarded requests. Requests to other nodes
    /// are not counted, so that a slow node cannot apply backpressure to this one.
    pub(crate) fn count_replies(&mut self, from_local_shard: bool, count: u32) {
        if from_local_shard {
            self.outstanding -= count as usize;
        } else {
            self.remote_outstanding = self.remote_outstanding.saturating_sub(count as usize);
        }
    }
}
