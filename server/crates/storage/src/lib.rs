//! The data directory: the files of the append-only log and of snapshots, and recovery from them.
//!
//! | file | |
//! |---|---|
//! | `current.rs` | the marker that shows when a file of the append-only log is missing |
//! | `direct.rs` | direct I/O for snapshots |
//! | `disk.rs` | file names and operations |
//! | `frame.rs` | writes a frame in pieces |
//! | `history.rs` | the id that shows a cluster whether the append-only log may have lost changes |
//! | `items.rs` | the items that a snapshot has at its end |
//! | `recovery.rs` | reads frames back, and truncates a torn append-only log |
//! | `saved.rs` | named snapshots |
//! | `writer.rs` | appends frames to the append-only log |
//!
//! `engine/src/aof.rs` describes the format.

mod current;
pub mod direct;
pub mod disk;
pub mod frame;
pub mod history;
pub mod items;
pub mod limits;
pub mod recovery;
pub mod saved;
pub mod writer;
