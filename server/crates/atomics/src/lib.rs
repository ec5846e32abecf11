//! The lock-free protocols between the shards of a node.
//!
//! In this crate's tests the atomics are loom's, so each test covers all interleavings of its
//! threads, and the reorderings of weakly ordered CPUs such as ARM64.

mod duty;
mod inbox;
mod loan;
mod order;
mod outcomes;
mod ring;
mod shard_set;
mod turns;

#[cfg(not(test))]
use std::sync::atomic;

pub use duty::Duty;
pub use inbox::{Body, Inboxes, Letter, Port};
pub use loan::{LoanCell, Returned, Unavailable};
#[cfg(test)]
use loom::sync::atomic;
pub use outcomes::Outcomes;
pub use ring::{Record, Reservation, Ring};
pub use shard_set::{AtomicShardSet, ShardSet};
pub use turns::TurnCounter;
