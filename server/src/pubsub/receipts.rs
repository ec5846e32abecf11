//! Keeps a connection's messages in order when they leave from different shards or nodes.
//!
//! A plain `PUBLISH` leaves from its client's shard, but the messages of a script or `EXEC` leave from
//! the shard that runs it. Each shard has streams of its own, so a later message could overtake on
//! its way to a third node. A request that may publish from another shard than the last one therefore
//! waits for a *receipt*: the news that all linked nodes have acknowledged the earlier messages.

use std::collections::VecDeque;

use hashbrown::HashMap;
use smallvec::SmallVec;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_ring::replication::Member;

use crate::limits::RECEIPT_WAIT_MS_MAX;

/// The shard from which messages leave, as their client's shard sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Own,
    Other,
}

/// What a connection's messages in transit mean for its next ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transit {
    /// They have left from this shard, so further ones can follow them without a receipt.
    FromOwnShard,
    AwaitsReceipt,
}

/// A receipt that this shard owes to a connection of shard `to`.
#[derive(Debug)]
pub(crate) struct Owed {
    pub(crate) to: ShardId,
    pub(crate) conn: ConnId,
    /// For each node, the number below which it must acknowledge this shard's messages.
    pub(crate) ends: SmallVec<(Member, u64), 4>,
}

#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// This shard's connections that have published to other nodes, each with when that is forgotten.
    in_transit: HashMap<ConnId, (Transit, u64)>,
    /// Oldest first, which is the order in which they become due.
    pub(crate) owed: VecDeque<Owed>,
}

impl Receipts {
    #[inline]
    pub(crate) fn transit_of(&self, conn: ConnId) -> Option<Transit> {
        self.in_transit.get(&conn).map(|it| it.0)
    }

    pub(crate) fn record(&mut self, now_ms: u64, conn: ConnId, transit: Transit) {
        self.in_transit.insert(conn, (transit, now_ms + RECEIPT_WAIT_MS_MAX));
    }

    /// Takes the receipt for a connection. A late one does not cover messages that have left since.
    pub(crate) fn take(&mut self, conn: ConnId) {
        if self.transit_of(conn) == Some(Transit::AwaitsReceipt) {
            self.in_transit.remove(&conn);
        }
    }

    /// Ends the waits for receipts that were lost with a node or a link.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.in_transit.retain(|_, (_, until_ms)| now_ms < *until_ms);
    }
}
