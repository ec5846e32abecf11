//! What survives a restart: snapshots of all items, and the log of what has changed since.
//!
//! | file | |
//! |---|---|
//! | `handover.rs` | a shard's end of the log, and what waits for it |
//! | `log.rs` | the thread that writes the log, and what shards share with it |
//! | `snapshot.rs` | the thread that writes snapshots, and what shards share with it |
//! | `standings.rs` | how far the copies of a cluster's slots are |
//!
//! `velodrome_storage` reads and writes the files.

pub(crate) mod handover;
pub(crate) mod log;
pub(crate) mod records;
pub(crate) mod snapshot;
pub(crate) mod standings;
