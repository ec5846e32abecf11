//! The sub-command `velodrome data`: brings data into a node, and looks at what one has left on disk.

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
Stop the node before you look at its directory. `dump` prints one JSON object a line: first the items
of the last snapshot, then the changes since.

Exit code: 0, or 1 when keys were refused, 2 when the arguments are not understood or no server
answers, 3 when a node uses the directory, 4 when data is lost, 5 when the directory cannot be read.";

#[derive(Parser)]
#[command(
    about = "Copies keys from another cache, and checks what a stopped node has left on disk",
    after_help = AFTER_HELP
)]
pub(super) struct Data {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    Import(Box<import::Import>),
    /// Read a data directory, and tell whether something is missing
    Verify {
        directory: PathBuf,
    },
    /// Print everything in a data directory
    Dump {
        directory: PathBuf,
    },
    /// Remove everything from the first lost change on, so that a node can start
    Repair {
        directory: PathBuf,
    },
}

/// Runs the sub-command.
pub(super) fn run(data: &Data) -> ExitCode {
    finish(
        "data",
        match &data.task {
            Task::Import(import) => import::carry_out(import),
            Task::Verify { directory } => directory::carry_out(directory::Task::Verify, directory),
            Task::Dump { directory } => directory::carry_out(directory::Task::Dump, directory),
            Task::Repair { directory } => directory::carry_out(directory::Task::Repair, directory),
        },
    )
}
