//! Simulates a whole node in one thread from one seed.
//!
//! The shards run their real turns. A seeded scheduler decides which shard runs when, how long
//! parcels stay in mailboxes, where the clients' bytes are split, who reads slowly and who is
//! killed. Everything depends on the seed, so a failure can be repeated with it.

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
