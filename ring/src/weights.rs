//! Placement on nodes of different sizes: replicas in proportion to memory, and primaries in
//! proportion to cores.
//!
//! Groups keep their owners until a node has `LOAD_PERCENT_MAX` of the relative load of another one
//! that could take a group from it. Zones take precedence, and no node has a group twice, so a very
//! large node may stay below its share.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::LOAD_PERCENT_MAX;
use crate::node::NodeId;

/// The size of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weight {
    /// Its memory limit.
    pub memory_mib: u32,
    /// Its number of shards.
    pub cores: u16,
}

/// The sizes of the nodes; empty while they are all alike.
pub type Weights = BTreeMap<NodeId, Weight>;

/// How many groups each node has, relative to its size.
pub(crate) struct Loads(BTreeMap<NodeId, Load>);

#[derive(Clone, Copy)]
struct Load {
    groups: u64,
    size: u64,
}

impl Loads {
    /// No groups on these nodes. One that has no weight yet counts as the smallest.
    pub(crate) fn new(
        nodes: impl Iterator<Item = NodeId>,
        weights: &Weights,
        size_of: fn(&Weight) -> u32,
    ) -> Self {
        let smallest = weights.values().map(size_of).min().unwrap_or(1);
        let size = |node| u64::from(weights.get(&node).map_or(smallest, size_of).max(1));
        Self(nodes.map(|node| (node, Load { groups: 0, size: size(node) })).collect())
    }

    pub(crate) fn add(&mut self, node: NodeId) {
        self.load_mut(node).groups += 1;
    }

    /// The node that would have the lowest relative load with one more group.
    pub(crate) fn lightest(&self, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        nodes.min_by(|one, other| {
            let (one, other) = (self.0[one], self.0[other]);
            ((one.groups + 1) * other.size).cmp(&((other.groups + 1) * one.size))
        })
    }

    /// Moves one group off `from` if that is overloaded compared with one of `nodes`. Returns its new
    /// node. Each move lowers the higher of two relative loads, so repeated moves come to an end.
    pub(crate) fn shed(
        &mut self,
        from: NodeId,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        let to = self.lightest(nodes)?;
        let (giver, taker) = (self.0[&from], self.0[&to]);
        if giver.groups * taker.size * 100
            <= (taker.groups + 1) * giver.size * LOAD_PERCENT_MAX as u64
        {
            return None;
        }
        self.load_mut(from).groups -= 1;
        self.add(to);
        Some(to)
    }

    fn load_mut(&mut self, node: NodeId) -> &mut Load {
        self.0.get_mut(&node).expect("the node is a member")
    }
}
