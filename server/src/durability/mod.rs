//! Persistence: snapshots of all items, and the append-only log of changes since the last one.
//!
//! | file | |
//! |---|---|
//! | `aof/` | the append-only log: its queue, its writer and its threads |
//! | `before_images.rs` | the old values of changed keys, for point-in-time exports |
//! | `export.rs` | the thread behind SYNC |
//! | `last_backup.rs` | the outcome of the last backup |
//! | `positions.rs` | persisted replication positions |
//! | `quiescence.rs` | ends all writes before the last snapshot |
//! | `records.rs` | encoded changes on their way to the disk |
//! | `snapshot/` | when snapshots are written, and their thread |
//!
//! `velodrome_storage` reads and writes the files.

pub(crate) mod aof;
pub(crate) mod before_images;
pub(crate) mod export;
pub(crate) mod last_backup;
pub(crate) mod positions;
pub(crate) mod quiescence;
pub(crate) mod records;
pub(crate) mod snapshot;
