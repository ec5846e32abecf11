//! The binary `velodrome`: starts a node.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use velodrome_acl::users::LatestUsers;
use velodrome_config::{Action, Config, version};
use velodrome_process::descriptors::DescriptorReserve;
use velodrome_process::failure::{Failure, STOPPED};
use velodrome_process::{logging, privileges, resolver};
use velodrome_server::NodeAllocator;
use velodrome_server::node::{self, Restart};
use velodrome_tls::Certificates;

// mimalloc 2, without transparent huge pages for its own memory: an idle node takes 6 MiB instead
// of 18.
#[global_allocator]
static ALLOCATOR: NodeAllocator = NodeAllocator;

fn main() -> ExitCode {
    if let Some(commit) = velodrome_git_commit::commit!() {
        version::set_commit(commit);
    }
    resolver::use_built_in_sources();
    if let Some(code) = velodrome_cli::run_subcommand(std::env::args_os()) {
        return code;
    }
    velodrome_cli::exit_with_parent();
    let (code, reason) = match start() {
        Ok(()) => (ExitCode::SUCCESS, String::new()),
        Err(stopped) if stopped.code == STOPPED => {
            tracing::info!("{stopped}");
            (ExitCode::SUCCESS, String::new())
        }
        Err(error) => (error.code.into(), format!("velodrome: {error}\n")),
    };
    logging::end(&reason);
    code
}

fn start() -> Result<(), Failure> {
    let mut loaded = Config::load_from_process().map_err(|error| error.to_string())?;
    match &loaded.action {
        Action::Print(text) => {
            print!("{text}");
            return Ok(());
        }
        Action::CheckConfig => {
            check_files(&loaded.config)?;
            print!("{}", loaded.table());
            loaded.warnings.iter().for_each(|warning| eprintln!("velodrome: {warning}"));
            return Ok(());
        }
        Action::Start => {}
    }
    // Only root can raise the hard limit, and the server log starts a thread. The node warns of a
    // shortage once it knows its shards.
    _ = DescriptorReserve::default().raise_limit(loaded.config.maxclients);
    if let Some(user) = &loaded.user {
        loaded.warnings.extend(privileges::run_as(user)?);
    }
    logging::start(loaded.config.log_format, loaded.config.log_level)?;
    loaded.notices.iter().for_each(|notice| tracing::info!("{notice}"));
    loaded.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let file = std::path::absolute(&loaded.file).map(|path| path.display().to_string());
    loaded.file = file.unwrap_or_default();
    match node::run(loaded)? {
        Some(restart) => Err(restart_in_cluster(restart)),
        None => Ok(()),
    }
}

/// Reads the users and certificates, as a start would.
fn check_files(config: &Config) -> Result<(), String> {
    Certificates::default().configure(config)?;
    LatestUsers::of(config)?.get().refuse_exposure(config)
}

/// Re-executes this process as a member of its cluster. Returns only on failure.
fn restart_in_cluster(Restart { variable, value }: Restart) -> Failure {
    logging::end("");
    let args = std::env::args_os().skip(1);
    let error = Command::new("/proc/self/exe").args(args).env(variable, value).exec();
    format!("cannot restart the node to join its cluster: {error}").into()
}
