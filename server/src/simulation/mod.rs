//! Deterministic simulation of a node or a cluster, in one thread and from one seed.
//!
//! The shards run their real turns. A seeded scheduler decides which shard runs when, how long
//! message batches stay in mailboxes, where client input is split, and which clients read slowly or
//! are killed. The seed determines everything, so it reproduces any failure.

mod actor;
mod atomicity;
mod bursts;
mod cluster;
pub(crate) mod conversation;
mod conversations;
mod crashes;
mod disk;
mod durability;
mod fairness;
mod foreseen;
mod histories;
mod leftovers;
mod monitors;
mod near_caches;
mod node;
mod order;
mod pubsub;
mod quotas;
mod receiving;
mod scans;
mod seeds;
mod serial_order;
mod stage;
mod tables;
mod together;
mod wire;
