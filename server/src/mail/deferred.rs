//! Replies that are deferred until the write has reached the append-only log or enough replicas.

use std::collections::VecDeque;

use smallvec::SmallVec;
use velodrome_commands::ZeroCopyValue;
use velodrome_ids::{GroupId, ShardId, ShardRange};
use velodrome_protocol::resp::Proto;
use velodrome_ring::replication::{Outcome, Version};

use crate::mail::batch::{Request, Ticket};
use crate::mail::reply_memory::Charge;

pub(crate) const UNCERTAIN: &str =
    "UNCERTAIN Too few replicas acknowledged the command in time: it may or may not persist";

/// The deferred replies of one shard.
#[derive(Debug, Default)]
pub(crate) struct DeferredReplies {
    /// Indexed by reply id.
    entries: Vec<Option<DeferredReply>>,
    /// Free ids, reused in FIFO order so that ids mostly ascend.
    free: VecDeque<u32>,
    local_count: usize,
}

/// A reply and the acknowledgements that it waits for.
#[derive(Debug)]
pub(crate) struct DeferredReply {
    /// Address of the requesting shard.
    pub(crate) to: ShardId,
    /// The shard that must send it. Its link carries the request's records, which the reply must not overtake.
    pub(crate) sender: Option<ShardId>,
    pub(crate) ticket: Ticket,
    pub(crate) proto: Proto,
    pub(crate) bytes: SmallVec<u8, 16>,
    pub(crate) tail: Option<ZeroCopyValue>,
    /// Large values within `bytes`, in a reply to a client of this node.
    pub(crate) values: Vec<(usize, ZeroCopyValue)>,
    /// Counts a long reply as client memory.
    pub(crate) charge: Option<Box<Charge>>,
    /// Outstanding acknowledgements: one per group, plus one for the append-only log.
    pub(crate) pending_acks: u32,
    /// At least one acknowledgement will never arrive.
    pub(crate) uncertain: bool,
    /// The error that replaces the reply if the outcome is uncertain.
    pub(crate) uncertain_error: &'static str,
    /// For WAIT and WAITAOF, whose replies are written when they are sent.
    pub(crate) counted: Option<Box<Counted>>,
    /// This is the complete reply to a client of this shard.
    pub(crate) is_local: bool,
}

/// What the reply to `WAIT` or `WAITAOF` counts.
#[derive(Debug)]
pub(crate) struct Counted {
    /// The most replicas that it can report.
    pub(crate) replicas_max: usize,
    pub(crate) replicas_wanted: usize,
    pub(crate) until_ms: u64,
    /// The positions of groups when the wait began. `WAIT` needs only those with a replica that lagged.
    pub(crate) positions: Vec<(GroupId, Version)>,
    pub(crate) shared_position: Option<Version>,
    /// It is for `WAITAOF`, which reports whether this submission to the append-only log is durable.
    pub(crate) reports_fsync: bool,
    pub(crate) submission: Option<u64>,
}

impl DeferredReply {
    /// An empty reply to shard `to`, which waits for one acknowledgement.
    #[inline]
    pub(crate) fn new(to: ShardId, request: &Request) -> Self {
        Self {
            to,
            sender: None,
            ticket: request.ticket,
            proto: request.caller.proto,
            bytes: SmallVec::new(),
            tail: None,
            values: Vec::new(),
            charge: None,
            pending_acks: 1,
            uncertain: false,
            uncertain_error: UNCERTAIN,
            counted: None,
            is_local: false,
        }
    }

    /// Replaces it by an error.
    pub(crate) fn fail(&mut self, error: &'static str) {
        (self.uncertain, self.uncertain_error) = (true, error);
    }

    /// Whether it is a whole reply to a client of this shard. Parts are counted by their transaction.
    #[inline]
    pub(crate) fn is_for_client_of(&self, shard: ShardId) -> bool {
        self.to == shard && matches!(self.ticket, Ticket::Reply { .. })
    }
}

impl DeferredReplies {
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.len() == self.free.len()
    }

    /// The number of replies for this shard's own clients. They do not count as work outstanding on
    /// other shards.
    pub(crate) fn local_count(&self) -> usize {
        self.local_count
    }

    /// Defers a reply in the store of `shard`, and returns its id.
    #[inline]
    pub(crate) fn defer(&mut self, shard: ShardId, mut reply: DeferredReply) -> u64 {
        reply.is_local = reply.is_for_client_of(shard);
        self.local_count += usize::from(reply.is_local);
        let index = self.free.pop_front().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() as u32 - 1
        });
        self.entries[index as usize] = Some(reply);
        u64::from(index)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut DeferredReply> {
        self.entries.get_mut(id as usize)?.as_mut()
    }

    /// Records one acknowledgement, or its failure. Returns the reply once none is outstanding.
    #[inline]
    pub(crate) fn acknowledge(&mut self, id: u64, outcome: Outcome) -> Option<DeferredReply> {
        let reply = self.get_mut(id)?;
        reply.pending_acks -= 1;
        reply.uncertain |= outcome == Outcome::Uncertain;
        if reply.pending_acks > 0 {
            return None;
        }
        let reply = self.entries[id as usize].take()?;
        self.local_count -= usize::from(reply.is_local);
        self.free.push_back(id as u32);
        if self.free.len() == self.entries.len() {
            // Restart at index 0: the first entries are the most likely to be in the CPU cache.
            self.free.clear();
            self.entries.clear();
        }
        Some(reply)
    }

    /// The ids of the replies to `WAIT` and `WAITAOF` from these shards, in ascending order.
    pub(crate) fn waits_of(&self, shards: ShardRange) -> Vec<u64> {
        let is_wait = |it: &DeferredReply| it.counted.is_some() && shards.contains(it.to);
        let waits = (0..).zip(&self.entries).filter(|(_, it)| it.as_ref().is_some_and(is_wait));
        waits.map(|(id, _)| id).collect()
    }
}
