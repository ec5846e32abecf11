//! Consistent hashing: a hash ring with virtual nodes.
//!
//! The ring has 2⁶⁴ positions. Each node has `virtual_nodes` points on it, and a position belongs
//! to the node of the first point at or after it, clockwise. Point `i` of a node is
//! `mix(mix(id) ^ mix(i))` (see `mix.rs`), so the ring depends only on its members, not on the
//! order in which they joined.
//!
//! Slots are spaced evenly around the ring, in order. Adjacent slots therefore mostly share a node,
//! which keeps the reply to CLUSTER SLOTS short.

use std::collections::BTreeMap;

use crate::error::RingError;
use crate::limits::{NODES_MAX, VIRTUAL_NODES, VIRTUAL_NODES_MAX};
use crate::mix::mix;
use crate::node::NodeId;
use crate::slot::SLOT_COUNT;

/// The position of `slot` on the hash ring.
#[must_use]
pub fn slot_point(slot: u16) -> u64 {
    debug_assert!(usize::from(slot) < SLOT_COUNT);
    u64::from(slot) << 50
}

/// A consistent-hash ring.
#[derive(Clone, Debug)]
pub struct Circle {
    virtual_nodes: u32,
    /// The nodes with their zones.
    members: BTreeMap<NodeId, Option<u16>>,
    points: Vec<(u64, NodeId)>,
}

impl Default for Circle {
    fn default() -> Circle {
        Circle { virtual_nodes: VIRTUAL_NODES, members: BTreeMap::new(), points: Vec::new() }
    }
}

impl Circle {
    /// An empty ring with `VIRTUAL_NODES` points per node.
    #[must_use]
    pub fn new() -> Circle {
        Circle::default()
    }

    /// An empty ring with `count` points per node. Returns `VirtualNodes` if `count` is 0 or above
    /// `VIRTUAL_NODES_MAX`.
    pub fn with_virtual_nodes(count: u32) -> Result<Circle, RingError> {
        if !(1..=VIRTUAL_NODES_MAX).contains(&count) {
            return Err(RingError::VirtualNodes(count));
        }
        Ok(Circle { virtual_nodes: count, ..Circle::default() })
    }

    /// A ring of these nodes and their zones. Fails like `add`.
    pub fn of(
        virtual_nodes: u32,
        members: impl Iterator<Item = (NodeId, Option<u16>)>,
    ) -> Result<Circle, RingError> {
        let mut circle = Circle::with_virtual_nodes(virtual_nodes)?;
        for (node, zone) in members {
            circle.add(node, zone)?;
        }
        Ok(circle)
    }

    /// Adds `node` to the ring. Nodes in the same `zone` share a failure domain; a node without a
    /// zone is its own failure domain. An error (`Duplicate` or `TooManyNodes`) leaves the ring
    /// unchanged.
    pub fn add(&mut self, node: NodeId, zone: Option<u16>) -> Result<(), RingError> {
        if self.members.contains_key(&node) {
            return Err(RingError::Duplicate(node));
        }
        if self.members.len() == NODES_MAX {
            return Err(RingError::TooManyNodes);
        }
        self.members.insert(node, zone);
        let node_hash = mix(node.0);
        let point = |index| (mix(node_hash ^ mix(u64::from(index))), node);
        self.points.extend((0..self.virtual_nodes).map(point));
        self.points.sort_unstable();
        Ok(())
    }

    /// The node that `point` belongs to. Returns `Empty` if there is none.
    pub fn owner(&self, point: u64) -> Result<NodeId, RingError> {
        self.walk(point).next().ok_or(RingError::Empty)
    }

    /// The preference list of `point`: the first `count` distinct nodes clockwise from it, starting
    /// with its owner, or all nodes if there are fewer. Returns `Empty` if there are none.
    pub fn owners(&self, point: u64, count: usize) -> Result<Vec<NodeId>, RingError> {
        if self.is_empty() {
            return Err(RingError::Empty);
        }
        let owner_count = count.min(self.len());
        let mut owners = Vec::with_capacity(owner_count);
        let mut walk = self.walk(point);
        while owners.len() < owner_count {
            match walk.next() {
                Some(node) if !owners.contains(&node) => owners.push(node),
                Some(_) => {}
                None => break,
            }
        }
        Ok(owners)
    }

    /// Iterates clockwise from `point`, once around the hash ring, yielding the node of each
    /// virtual node. Nodes repeat.
    pub fn walk(&self, point: u64) -> impl Iterator<Item = NodeId> + '_ {
        let start = self.points.partition_point(|&(position, _)| position < point);
        let (before, after) = self.points.split_at(start);
        after.iter().chain(before).map(|&(_, node)| node)
    }

    /// The virtual nodes in ring order, as hash value and owning node.
    #[must_use]
    pub fn points(&self) -> &[(u64, NodeId)] {
        &self.points
    }

    /// The nodes and their zones, sorted by id.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, Option<u16>)> + '_ {
        self.members.iter().map(|(&node, &zone)| (node, zone))
    }

    /// Number of nodes on the ring.
    #[must_use]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the ring has no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }
}
