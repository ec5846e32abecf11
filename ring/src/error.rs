//! Errors of this crate. All are caused by the caller, and each message states the fix.

use std::{error, fmt};

use crate::limits::{COPIES_MAX, NODES_MAX, VIRTUAL_NODES_MAX};
use crate::node::NodeId;

/// Why the ring rejected a request. The message states what is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingError {
    /// The ring has no nodes, so nothing has an owner.
    Empty,
    /// The node is already on the ring.
    Duplicate(NodeId),
    /// The number of virtual nodes is 0 or above `VIRTUAL_NODES_MAX`.
    VirtualNodes(u32),
    /// The ring already has `NODES_MAX` nodes.
    TooManyNodes,
    /// The replication factor is 0 or above `COPIES_MAX`.
    Copies(usize),
}

impl error::Error for RingError {}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            RingError::Empty => f.write_str("the ring has no nodes: add one with Circle::add"),
            RingError::Duplicate(node) => {
                write!(f, "node {node} is on the ring already: add another")
            }
            RingError::VirtualNodes(count) => {
                write!(f, "virtual nodes per node must be 1 to {VIRTUAL_NODES_MAX}, not {count}")
            }
            RingError::TooManyNodes => {
                write!(f, "the ring supports at most {NODES_MAX} nodes")
            }
            RingError::Copies(count) => {
                write!(f, "the replication factor must be 1 to {COPIES_MAX}, not {count}")
            }
        }
    }
}
