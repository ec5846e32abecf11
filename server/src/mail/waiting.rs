//! The requests of one shard that wait before they run, from its own clients and from other nodes.
//!
//! To add a reason, add a variant to [`Reason`] that names its bound and what ends the wait. Park
//! the request with `Shard::park`, and call `Worker::resume` when the wait may be over. A resumed
//! request is admitted again from the start, so resuming too often is harmless. Every tick resumes
//! all. Replies that wait for an fsync or a quorum have run, and stay with their `Receipt`.
//! Scripts that wait for stores have a queue of their own (`store_queue.rs`).

use hashbrown::HashSet;
use velodrome_ids::{ShardId, ShardRange};
use velodrome_net::ConnId;

use crate::mail::batch::MessageBatch;
use crate::mail::reply_memory::ReplyNeed;

/// Why a request has not run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// There is no memory for its reply. It ends as clients read theirs, or are closed because they
    /// do not (`shard/results.rs`).
    ReplyMemory(ReplyNeed),
    /// `CLIENT PAUSE`, a throttle, a slow disk, a closed database, or a node that is joining. It lasts
    /// as long as that does; a client of a joining node is refused after `JOIN_WAIT_MS_MAX`.
    Restriction,
    /// Too many large writes await their quorum. One of their replies ends it.
    LargeWrites,
    /// No reachable node serves its keys. New routes or links end it, or the node's retry timeout.
    Primary,
    /// It may publish, and another node is behind with this shard's messages, or may lack its connection's
    /// earlier ones. That node's acknowledgement ends the wait, or the loss of its link.
    Messages,
    /// It is slow, and other shards have enough such work from this one. Their replies end the wait, or a tick.
    Shards,
}

/// How one request has waited for stores.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Waited {
    /// It has been sent to the store queue, and so has no position.
    pub(crate) has_queued: bool,
    /// When it first met a lock.
    pub(crate) since_ms: Option<u64>,
}

/// Where a waiting request is.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// It is the next in this connection's input.
    Session(ConnId),
    /// It is alone in a batch from the shard at this address.
    Forwarded(ShardId, Box<MessageBatch>),
}

/// The table of waiting requests, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    entries: Vec<(Reason, Waiter)>,
    /// The remote connections with a restricted request. Their later ones must wait behind it.
    restricted_conns: HashSet<(ShardId, ConnId)>,
    restricted_bytes: usize,
    /// The keys of those requests may have another primary now.
    have_moved: bool,
}

impl Reason {
    /// Whether the wait can be long, so that `INFO` and `CLIENT LIST` show the client as blocked.
    pub(crate) fn is_long(self) -> bool {
        !matches!(self, Self::ReplyMemory(_) | Self::Shards)
    }
}

impl Waiting {
    pub(crate) fn push(&mut self, reason: Reason, waiter: Waiter) {
        self.entries.push((reason, waiter));
    }

    /// Adds a request of another node's connection that must not be overtaken.
    pub(crate) fn push_restricted(&mut self, from: ShardId, conn: ConnId, batch: MessageBatch) {
        self.restricted_bytes += memory_bytes_of(&batch);
        self.restricted_conns.insert((from, conn));
        self.push(Reason::Restriction, Waiter::Forwarded(from, Box::new(batch)));
    }

    #[inline]
    pub(crate) fn reasons(&self) -> impl Iterator<Item = Reason> {
        self.entries.iter().map(|(reason, _)| *reason)
    }

    #[inline]
    pub(crate) fn has_restricted(&self) -> bool {
        !self.restricted_conns.is_empty()
    }

    pub(crate) fn is_restricted(&self, from: ShardId, conn: ConnId) -> bool {
        self.restricted_conns.contains(&(from, conn))
    }

    pub(crate) fn restricted_bytes(&self) -> usize {
        self.restricted_bytes
    }

    pub(crate) fn mark_moved(&mut self) {
        self.have_moved = self.has_restricted();
    }

    /// Takes the requests that are due, except for those of [`Waiting::push_restricted`].
    pub(crate) fn take(&mut self, mut is_due: impl FnMut(Reason) -> bool) -> Vec<Waiter> {
        let due = self.entries.extract_if(.., |it| restricted(it).is_none() && is_due(it.0));
        due.map(|(_, waiter)| waiter).collect()
    }

    /// Takes all of those, unless a restriction that `is_in_force` would only delay them again.
    pub(super) fn take_restricted(
        &mut self,
        is_in_force: bool,
    ) -> Vec<(ShardId, Box<MessageBatch>)> {
        if is_in_force && !self.have_moved {
            return Vec::new();
        }
        (self.restricted_conns, self.restricted_bytes, self.have_moved) = Default::default();
        let all = self.entries.extract_if(.., |it| restricted(it).is_some());
        let unpack = |(_, it)| {
            if let Waiter::Forwarded(from, batch) = it { Some((from, batch)) } else { None }
        };
        all.filter_map(unpack).collect()
    }

    pub(super) fn discard_from(&mut self, addresses: ShardRange) {
        self.entries
            .retain(|it| !matches!(&it.1, Waiter::Forwarded(from, _) if addresses.contains(*from)));
        self.restricted_conns.retain(|(from, _)| !addresses.contains(*from));
        self.restricted_bytes =
            self.entries.iter().filter_map(restricted).map(memory_bytes_of).sum();
    }
}

fn restricted(entry: &(Reason, Waiter)) -> Option<&MessageBatch> {
    if let (Reason::Restriction, Waiter::Forwarded(_, batch)) = entry { Some(batch) } else { None }
}

/// With about as much again as the batch itself for its small allocations.
fn memory_bytes_of(batch: &MessageBatch) -> usize {
    batch.args.len_bytes() + 2 * size_of::<MessageBatch>()
}
