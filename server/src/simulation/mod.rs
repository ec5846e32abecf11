//! Deterministic simulation of a node or a cluster, in one thread and from one seed.
//!
//! The shards run their real turns. A seeded scheduler decides which shard runs when, how long
//! message batches stay in mailboxes, where client input is split, and which clients read slowly or
//! are killed. The seed determines everything, so it reproduces any failure.

mod actor;
mod atomicity;
mod bursts;
mod cluster;
mod contract;
mod costs;
mod crashes;
mod disk;
mod fairness;
mod harness;
mod histories;
mod homes;
mod large_requests;
mod leaks;
mod log_ring;
mod long_commands;
mod model_client;
mod monitors;
mod near_caches;
mod node;
mod order;
mod pubsub;
mod questions;
mod quotas;
mod replays;
mod reply_queue;
mod route_swaps;
mod scans;
mod scripted;
mod search;
mod seeds;
mod slot_atomicity;
pub(crate) mod test_client;
mod watches;
mod whole_node;
mod wire;
