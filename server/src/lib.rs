//! The server: connects the engine, the network, the ring and the protocols to a node.
//! ARCHITECTURE.md says what each module is for.

mod admin;
mod allocator;
mod cluster;
mod durability;
mod limits;
mod mail;
pub mod node;
mod pubsub;
mod request;
mod session;
mod shard;
#[cfg(test)]
mod simulation;
mod tracking;
mod transaction;
