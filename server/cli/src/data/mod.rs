//! `velodrome data`: imports data into a node, and inspects or repairs a data directory offline.

mod directory;
mod follow;
mod import;
mod memcached;
mod rdb;
mod redis;
mod target;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::finish;

const AFTER_HELP: &str = "\
Stop the node before running verify, dump or repair on its directory. `dump` prints one JSON object
per line: the items of the latest snapshot, then the changes in the append-only log.

Exit codes: 0 on success, 1 if keys were rejected, 2 if the arguments are invalid or a server is
unreachable, 3 if the directory is in use, 4 if data is lost, 5 if the directory is unreadable.";

#[derive(Parser)]
#[command(
    about = "Import keys from Redis or memcached; verify, dump or repair a data directory",
    after_help = AFTER_HELP
)]
pub(super) struct Data {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    Import(Box<import::Import>),
    /// Check the snapshot and the append-only log in a data directory for lost data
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

pub(super) fn run(data: &Data) -> ExitCode {
    finish(
        "data",
        match &data.action {
            Action::Import(import) => import::execute(import),
            Action::Verify { directory } => {
                directory::execute(directory::Action::Verify, directory)
            }
            Action::Dump { directory } => directory::execute(directory::Action::Dump, directory),
            Action::Repair { directory } => {
                directory::execute(directory::Action::Repair, directory)
            }
        },
    )
}
