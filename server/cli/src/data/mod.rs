//! `velodrome data`: imports, exports and backs up data, and inspects or repairs a data directory offline.

pub(crate) mod backup;
mod directory;
mod export;
mod failover;
mod files;
mod follow;
mod import;
pub(crate) mod in_process;
mod keyspace;
mod memcached;
mod progress;
mod rdb;
mod redis;
mod replication;
mod sink;
mod target;
mod verify;

use std::path::PathBuf;

use clap::{Parser, Subcommand};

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
        directory: PathBuf,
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
        Action::Verify { directory } => match backup::file_in(directory) {
            Some(path) => Ok(format!("the backup is complete: {}\n", backup::verify(&path)?)),
            None => directory::verify(directory),
        },
        Action::Dump { directory } => return directory::dump(directory),
        Action::Repair { directory } => directory::repair(directory),
    }?;
    Ok(if data.json { json_done(&text) } else { text })
}
