//! What shards tell each other: each turn sends at most one parcel to every other shard. What other threads tell them,
//! and they other threads, is news.

pub(crate) mod abroad;
pub(crate) mod argument_buffer;
pub(crate) mod copies;
pub(crate) mod entrance;
pub(crate) mod held;
pub(crate) mod key_filter;
pub(crate) mod mailbox;
pub(crate) mod news;
pub(crate) mod parcel;
pub(crate) mod pool;
#[cfg(test)]
mod released;
pub(crate) mod routes;

use std::collections::VecDeque;

use crate::allocator::RemoteFrees;
use crate::mail::parcel::Parcel;
use crate::mail::pool::ParcelPool;

/// One shard's parcels.
#[derive(Debug)]
pub(crate) struct Mail {
    /// What this turn will send, by receiver. The parcel to the shard itself is processed in the
    /// same turn.
    pub(crate) outbox: Vec<Parcel>,
    /// Empty parcels whose buffers will be reused.
    pub(crate) pool: ParcelPool,
    /// Buffers of replies that are too long for that, and are freed by their receivers.
    pub(crate) remote_frees: RemoteFrees,
    /// A shard that has not caught up with long replies, and until when its requests may wait for that.
    pub(crate) lagging: Option<(u16, u64)>,
    /// Parcels from other shards that did not fit into this turn, oldest first.
    pub(crate) undelivered: VecDeque<(u16, Parcel)>,
    /// Requests sent to other shards and not answered yet.
    pub(crate) unanswered: usize,
}

impl Mail {
    pub(crate) fn new(id: u16, shards: usize) -> Self {
        Self {
            outbox: (0..shards).map(|_| Parcel::default()).collect(),
            pool: ParcelPool::new(id, shards),
            remote_frees: RemoteFrees::default(),
            lagging: None,
            undelivered: VecDeque::new(),
            unanswered: 0,
        }
    }

    /// Makes sure that there is a parcel for this address. A sibling may know it earlier than this
    /// shard.
    pub(crate) fn reach(&mut self, address: u16) {
        let len = self.outbox.len().max(usize::from(address) + 1);
        self.outbox.resize_with(len, Parcel::default);
    }

    /// Counts answers. Other nodes' are not counted, since none of them may slow this one down.
    pub(crate) fn answered(&mut self, by_sibling: bool, count: u32) {
        self.unanswered -= if by_sibling { count as usize } else { 0 };
    }
}
