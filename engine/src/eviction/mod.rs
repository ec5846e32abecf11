//! What to evict: the policies, the items that they pass over, and the search for victims.
//!
//! These parts only decide. `engine/reclaim/` removes and moves the items.

mod compaction;
pub(crate) mod estimate;
mod evictable;
pub(crate) mod items;
pub(crate) mod policy;
mod progress;
mod queues;
pub(crate) mod reserves;
pub(crate) mod spared;
pub(crate) mod victim;
