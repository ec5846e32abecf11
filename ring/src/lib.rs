//! Sharding and replication: maps a key to its slot, the slot to nodes by consistent hashing, and a
//! node's slots to its cores.
//!
//! Every function is pure: the same arguments give the same result in every run and on every
//! platform. So nodes that agree on the members also agree on the placement.
//!
//! The modules are listed in reading order, and each imports only from those below it.

#![forbid(unsafe_code)]

// Plans the Raft leader's next cluster changes.
pub mod planner;
// Balances primaries over the cores of each node.
mod cores;
// The replicated cluster state.
pub mod cluster;
// Cluster-wide function libraries and scripts.
pub mod programs;
// Balances primaries by measured load.
mod spread;
// Primary-replica replication and failover.
pub mod replication;
// Assigns slots to nodes with bounded loads.
mod placement;
// Shares for nodes of different sizes.
mod weights;
// The consistent-hash ring.
mod circle;
// Error types.
mod error;
// Node ids.
mod node;
// The hash function for points on the ring.
mod mix;
// Maps keys to slots, as Redis Cluster does.
mod slot;
// All limits of this crate.
pub mod limits;

pub use circle::{Circle, slot_point};
pub use cores::even_out_cores;
pub use error::RingError;
pub use node::NodeId;
pub use placement::Placement;
pub use slot::{GROUP_COUNT, SLOT_COUNT, SLOTS_PER_GROUP, crc16, group_of, hash_tag, slot};
pub use spread::{spread, spread_weighted};
pub use weights::{Weight, Weights};
