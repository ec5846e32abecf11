//! Typed ids of slots, groups, replication logs and shards, so that none is taken for another.
//!
//! ```text
//!   key ─► Slot ─► GroupId ─► LogId
//!           └────► ShardId, through the routing table
//! ```
//!
//! Each is printed, serialised and laid out in memory as its `u16`. Deserialising checks no bound:
//! the code that accepts a message or a file does, with `checked` or `is_valid`.

#![forbid(unsafe_code)]

mod group;
mod log;
mod number;
mod range;
mod shard;
mod slot;

pub use group::{GROUP_COUNT, GroupId, SLOTS_PER_GROUP};
pub use log::LogId;
pub use shard::{ShardId, ShardRange};
pub use slot::{SLOT_COUNT, Slot, SlotRange};
