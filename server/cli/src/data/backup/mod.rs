//! `cluster backup` and `cluster restore`.
//!
//! A backup is a directory, or a prefix in a bucket, with one RDB file. Users, scripts and the definitions of search
//! indexes are auxiliary fields in it, so its checksum covers everything, and Redis's tools can read it.
//! A *series* has one backup in each subdirectory that is named after a time.
//!
//! | file | job |
//! |---|---|
//! | `create.rs` | takes backups, once or on a schedule, and reports the outcome to the node |
//! | `restore.rs`, `users.rs` | loads a backup, and names what that changes |
//! | `contents.rs` | verifies a backup |
//! | `location.rs`, `series.rs` | where backups are, and the names of those in a series |
//! | `s3.rs`, `aws.rs` | the S3 protocol, and its settings |
//! | `recognise.rs` | lets a node and the other tools tell a backup from a data directory |

pub(crate) mod aws;
pub(super) mod contents;
pub(crate) mod create;
pub(super) mod location;
pub(crate) mod recognise;
pub(crate) mod restore;
mod s3;
mod series;
mod users;

/// The name of the file in a backup's directory.
pub const BACKUP_FILE: &str = "backup.rdb";
