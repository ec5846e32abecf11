//! Persistence: snapshots of all items, and the append-only log of changes since the last one.
//!
//! | file | |
//! |---|---|
//! | `aof.rs` | the thread that writes the append-only log, and the state shared with it |
//! | `before_images.rs` | the old values of changed keys, for point-in-time exports |
//! | `cursor.rs` | a shard's progress through a snapshot |
//! | `export.rs` | the thread behind SYNC |
//! | `last_backup.rs` | the outcome of the last backup |
//! | `positions.rs` | persisted replication positions |
//! | `records.rs` | encoded changes on their way to the disk |
//! | `snapshot.rs` | the thread that writes snapshots, and the state shared with it |
//!
//! `velodrome_storage` reads and writes the files.

pub(crate) mod aof;
pub(crate) mod before_images;
pub(crate) mod cursor;
pub(crate) mod export;
pub(crate) mod last_backup;
pub(crate) mod positions;
pub(crate) mod records;
pub(crate) mod snapshot;
