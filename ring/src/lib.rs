//! Sharding and replication: maps a key to its slot, the slot to nodes by consistent hashing, and a
//! node's slots to its cores.
//!
//! Every function is pure: the same arguments give the same result in every run and on every
//! platform. So nodes that agree on the members also agree on the placement.
//!
//! # Stability
//!
//! Everything in this documentation is stable: slots, [`Circle`], [`Placement`], [`spread()`],
//! [`Weight`], [`NodeId`] and [`RingError`]. Later versions keep the names, signatures and trait
//! implementations, and add no variant or public field. The constants in [`limits`] keep their names
//! and types. `tests/ring/api.rs` is a program that uses all of it.
//!
//! The modules `affinity`, `cluster`, `flags`, `indexes`, `logs`, `planner`, `programs`, `replication` and `settings`,
//! and the functions `even_out_cores`, `key_slot` and `Placement::owners`, are the server's internals. They are public
//! only because the server is another crate. They are hidden from this documentation, and any version may change them.

#![forbid(unsafe_code)]

// The modules are listed in reading order, and each imports only from those below it.

// Plans the Raft leader's next cluster changes.
#[doc(hidden)]
pub mod planner;
// When groups go on without a silent node.
mod unclean;
// Which replicas are in sync.
#[doc(hidden)]
pub mod vitals;
// Moves a sole primary to its clients.
#[doc(hidden)]
pub mod affinity;
// Balances primaries over the cores of each node.
mod cores;
// The replicated cluster state.
#[doc(hidden)]
pub mod cluster;
// Merges and splits replication logs.
#[doc(hidden)]
pub mod logs;
// Cluster-wide function libraries and scripts.
#[doc(hidden)]
pub mod programs;
// Their source, by name.
mod texts;
// Cluster-wide definitions of search indexes.
#[doc(hidden)]
pub mod indexes;
// Standbys, which keep a cluster from spreading.
#[doc(hidden)]
pub mod growth;
// Databases whose keys share a slot.
#[doc(hidden)]
pub mod colocation;
// The members' flags, which cluster-wide settings follow.
#[doc(hidden)]
pub mod flags;
// Cluster-wide settings.
#[doc(hidden)]
pub mod settings;
// Balances primaries by measured load.
mod spread;
// Primary-replica replication and failover.
#[doc(hidden)]
pub mod replication;
// Assigns slots to nodes with bounded loads.
mod placement;
// Shares for nodes of different sizes.
mod weights;
// The consistent-hash ring.
mod circle;
// Sets of databases.
mod databases;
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
#[doc(hidden)]
pub use cores::even_out_cores;
#[doc(hidden)]
pub use databases::Databases;
pub use error::RingError;
pub use node::NodeId;
pub use placement::Placement;
#[doc(hidden)]
pub use slot::key_slot;
pub use slot::{GROUP_COUNT, SLOT_COUNT, SLOTS_PER_GROUP, crc16, group_of, hash_tag, slot};
pub use spread::{spread, spread_weighted};
pub use weights::{Weight, Weights};
