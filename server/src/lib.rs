//! The server: joins the engine, the network, the ring and the protocols into a node.
//! ARCHITECTURE.md shows the layers of its modules.

mod admin;
mod allocator;
mod cluster;
mod durability;
mod limits;
mod log;
mod mail;
pub mod node;
mod planted;
mod pubsub;
mod request;
mod sentinel;
mod session;
mod shard;
#[cfg(test)]
mod simulation;
mod tracking;
mod transaction;

pub use allocator::lazy_free::NodeAllocator;

// As in the binary. The simulations allocate much, and the C library's allocator is slower.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
