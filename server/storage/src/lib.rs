//! The data directory: the files of the append-only log and of snapshots, and recovery from them.
//!
//! | file | |
//! |---|---|
//! | `direct.rs` | the files of snapshots, past the system's page cache |
//! | `disk.rs` | the files themselves |
//! | `recovery.rs` | files into frames, and the end of a log that was interrupted |
//! | `saved.rs` | snapshots that a user has given a name |
//! | `writer.rs` | frames into files |
//!
//! `engine/src/log.rs` describes the bytes.

pub mod direct;
pub mod disk;
pub mod limits;
pub mod recovery;
pub mod saved;
pub mod writer;
