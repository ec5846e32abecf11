//! `velodrome data`: imports, exports and backs up data, and inspects or repairs a data directory offline.

pub(crate) mod backup;
mod cutover;
mod destination;
mod directory;
mod export;
mod failover;
pub(crate) mod files;
mod findings;
mod follow;
mod hold;
mod import;
pub(crate) mod in_process;
mod incompatible;
mod indexes;
mod interruption;
mod items;
mod keyspace;
mod live_export;
mod memcached;
mod point_in_time;
mod primaries;
mod progress;
mod rdb;
mod redis;
mod replicas;
mod replication;
mod server;
mod sink;
mod survey;
mod target;
mod topology;
mod verify;
mod workers;

use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
use velodrome_process::failure::IN_USE;

use self::backup::contents::Contents;
use self::backup::endpoint::S3Options;
use self::backup::location::Location;
use self::backup::recognise::{backup_at, require_no_backup};
use crate::{Failure, json_done};

const AFTER_HELP: &str = "\
Stop the node before running verify, dump or repair on its directory. `dump` prints one JSON object
per line: the items of the latest snapshot, then the changes in the append-only log.

Exit codes: 0 on success, 1 if keys were skipped, rejected, evicted or different, 2 if the arguments are invalid
or a server is unreachable, 3 if the directory is in use, 4 if data is lost, 5 if the directory is
unreadable or has no data.";

#[derive(Parser)]
#[command(
    about = "Import keys from Redis or memcached, or export them; verify, dump or repair a data directory",
    after_help = AFTER_HELP
)]
pub(super) struct Data {
    #[command(subcommand)]
    action: Action,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Action {
    Import(Box<import::Import>),
    Export(Box<export::Export>),
    /// Check a data directory or a backup for lost data
    Verify {
        /// A directory; for a backup also s3://BUCKET/PREFIX, or - for standard input
        location: PathBuf,
        #[command(flatten)]
        s3: S3Options,
    },
    /// Print the contents of a data directory as JSON lines
    Dump {
        directory: PathBuf,
    },
    /// Truncate the append-only log at the first lost change, so that a node can start
    Repair {
        directory: PathBuf,
    },
}

pub(super) fn run(data: &Data) -> Result<String, Failure> {
    let text = match &data.action {
        Action::Import(import) => import::execute(import),
        Action::Export(export) => export::execute(export),
        Action::Verify { location, s3 } => verify_location(location, s3),
        Action::Dump { directory } => {
            return require_no_backup(directory).and_then(|()| directory::dump(directory));
        }
        Action::Repair { directory } => {
            require_no_backup(directory).and_then(|()| directory::repair(directory))
        }
    }?;
    Ok(if data.json { json_done(&text) } else { text })
}

/// Verifies a backup or a data directory, or both if a node has been started on a backup.
fn verify_location(path: &Path, s3: &S3Options) -> Result<String, Failure> {
    let location = Location::parse(path)?;
    if matches!(location, Location::Path(_)) && backup_at(path).is_none() {
        return require_no_backup(path).and_then(|()| directory::verify(path));
    }
    let backup = location.find(s3)?;
    let text = format!("the backup is complete: {}, in {backup}\n", Contents::verify(&backup)?);
    match directory::has_data(path).then(|| directory::verify(path)) {
        None => Ok(text),
        Some(Err(Failure { code: IN_USE, .. })) => {
            Ok(text + "the files of the node that uses this directory were not checked\n")
        }
        Some(own) => Ok(format!("{text}a node has its own data here too, and {}", own?)),
    }
}
