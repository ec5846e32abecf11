//! Search on one shard, through the crate's public API.

mod commands;
mod hostile;
mod memory;
mod model;
mod shard;
mod work;
