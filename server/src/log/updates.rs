//! The cluster states that the shared log has yet to adopt.
//!
//! Each shard receives a state in its own time. The log adopts it once all have, and then hands it to
//! the stores. It does so from the first state with a shared log to the first without one.

use std::collections::VecDeque;
use std::sync::Arc;

use velodrome_ids::ShardId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

/// A cluster state, with this node's incarnation in it.
#[derive(Clone, Debug)]
pub(crate) struct Update {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) me: Member,
}

/// Orders updates: by the incarnations that this process has had, then by the cluster's revision.
type Order = (u32, u64);

#[derive(Debug, Default)]
pub(super) struct Updates {
    queue: VecDeque<(Order, Update)>,
    /// The last that each shard has received.
    received: Vec<(Order, Option<Member>)>,
}

impl Updates {
    pub(super) fn new(shards: usize) -> Self {
        Self { queue: VecDeque::new(), received: vec![Default::default(); shards] }
    }

    /// Notes that a shard has received an update. Returns false if its store adopts that by itself.
    pub(super) fn receive(&mut self, shard: ShardId, update: Update, is_log_in_use: bool) -> bool {
        let ((incarnations, _), me) = self.received[shard.index()];
        let order = (incarnations + u32::from(me != Some(update.me)), update.cluster.revision);
        let is_new = self.received.iter().all(|(other, _)| *other < order);
        self.received[shard.index()] = (order, Some(update.me));
        let is_for_log = is_log_in_use || update.cluster.shares_log() || !self.queue.is_empty();
        if is_new && is_for_log {
            self.queue.push_back((order, update));
        }
        is_for_log
    }

    /// The oldest update, if all shards have it.
    pub(super) fn due(&self) -> Option<&Update> {
        let (order, update) = self.queue.front()?;
        self.received.iter().all(|(other, _)| other >= order).then_some(update)
    }

    pub(super) fn take_due(&mut self) -> Option<Update> {
        self.due()?;
        self.queue.pop_front().map(|(_, update)| update)
    }
}
