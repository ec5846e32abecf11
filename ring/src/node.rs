//! Node ids.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::mix::hash_bytes;

/// The id of a node. It survives restarts and is never given to another node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The id of the node with this name (`--node-id`), the same on every platform. Two names
    /// collide with a probability of 2⁻⁶⁴; `Circle::add` then rejects the second node.
    #[must_use]
    pub fn of_name(name: &str) -> NodeId {
        NodeId(hash_bytes(name.as_bytes()))
    }
}

/// Formats the id as sixteen hexadecimal digits.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_derived_from_names() {
        assert_eq!(NodeId::of_name("a"), NodeId::of_name("a"));
        assert_ne!(NodeId::of_name("a"), NodeId::of_name("b"));
        assert_eq!(NodeId(255).to_string(), "00000000000000ff");
    }
}
