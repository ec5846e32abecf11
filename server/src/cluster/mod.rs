//! The data plane of a cluster: replication state and links between nodes.
//!
//! The control thread (a separate crate) sends the shards each new cluster state and each
//! authenticated connection. Requests, replies and effects then travel directly from shard to shard
//! and bypass the control thread.

pub(crate) mod callers;
pub(crate) mod coalescing;
pub(crate) mod lag;
pub(crate) mod lane;
pub(crate) mod ledger;
pub(crate) mod links;
mod pieces;
pub(crate) mod replication;
pub(crate) mod shortages;
pub(crate) mod slices;
pub(crate) mod window;

use velodrome_ring::NodeId;

/// A node's id for clients, who expect 40 digits. The first 16 are the id itself.
pub(crate) fn long_id(node: NodeId) -> String {
    format!("{node}{node}{:.8}", node.to_string())
}
