//! The cluster as Sentinel clients see it: every node is a Sentinel, one node is the master, and the
//! others are its replicas.
//!
//! Nodes exchange nothing to agree on this. Each derives it from the cluster state, and publishes
//! the differences between two states to its own subscribers.
//!
//! | module | job |
//! |---|---|
//! | `topology` | which node is the master, and which nodes are down |
//! | `addresses` | where a client reaches each node |
//! | `events` | `+switch-master` and the other messages about a change |
//! | `referrals` | which connections have come through Sentinel |
//!
//! `admin/sentinel.rs` has the commands, and `shard/worker/sentinel.rs` acts on changes.

pub(crate) mod addresses;
pub(crate) mod events;
pub(crate) mod referrals;
pub(crate) mod topology;
