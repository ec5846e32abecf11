//! `cluster backup` and `cluster restore`.
//!
//! A backup is a directory, or a prefix in a bucket, with one RDB file. Users, settings, scripts and the definitions of search
//! indexes are auxiliary fields in it, so its checksum covers everything, and Redis's tools can read it.
//! A *series* has one backup in each subdirectory that is named after a time.
//!
//! | file | job |
//! |---|---|
//! | `create.rs` | takes backups, once or on a schedule, and reports the outcome to the node |
//! | `cluster.rs` | finds another node when the given one is down |
//! | `restore.rs`, `users.rs`, `settings.rs` | loads a backup, and names what that changes |
//! | `capacity.rs` | estimates whether a backup fits its target |
//! | `contents.rs` | verifies a backup |
//! | `location.rs`, `series.rs` | where backups are, and which of a series are restored and deleted |
//! | `s3.rs`, `endpoint.rs`, `credentials.rs`, `http.rs` | the S3 protocol, a bucket's URL, who signs the requests, and the HTTP client |
//! | `recognise.rs` | lets a node and the other tools tell a backup from a data directory |

mod capacity;
mod cluster;
pub(super) mod contents;
pub(crate) mod create;
mod credentials;
pub(crate) mod endpoint;
mod http;
pub(super) mod location;
pub(crate) mod recognise;
pub(crate) mod restore;
mod s3;
mod series;
mod settings;
mod users;

/// The name of the file in a backup's directory.
pub const BACKUP_FILE: &str = "backup.rdb";
