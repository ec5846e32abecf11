//! The sub-command `velodrome tune`: checks the host, applies safe settings, and undoes them.
//!
//! Exit codes: 0 if all is well, 1 if something important is off or could not be done, 2 for
//! invalid arguments. Only `apply` and `undo` change anything.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use velodrome_net::{Driver, DriverConfig, DriverKind};
use velodrome_tuning::{self as tuning, Finding, IoUring, Outcome, Verdict};

use crate::table::has_colour;
use crate::{Stop, judge};

const AFTER_HELP: &str = "\
Examples:
  velodrome tune check                 what is set badly, why it matters, how to change it
  velodrome tune apply --dry-run       what apply would set
  velodrome tune apply                 sets it until the next start of the host
  velodrome tune undo                  restores what was there before
  velodrome tune systemd --output DIR  units and a sysctl file, to keep it

Exit code: 0, or 1 when something important is off or could not be done, or 2 when the arguments
are not understood.";

#[derive(Parser)]
#[command(
    about = "Looks at the host a node is to run on, sets what is safe, and undoes it",
    after_help = AFTER_HELP
)]
pub(crate) struct Tune {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Print what the host has, what a node wants, why, and the command that changes it
    Check {
        #[command(flatten)]
        view: View,
        /// Also explain the settings that are already fine
        #[arg(long)]
        explain: bool,
    },
    /// Set what is safe to set: sysctls and sysfs files; the previous values are kept
    Apply {
        #[command(flatten)]
        change: Change,
    },
    /// Restore what was there before apply
    Undo {
        #[command(flatten)]
        change: Change,
    },
    /// Print a systemd unit for hosts like this one, or write it with the sysctl file
    Systemd {
        #[command(flatten)]
        view: Root,
        /// Write the files into this folder
        #[arg(long, value_name = "DIR")]
        output: Option<PathBuf>,
    },
    /// Print a file for /etc/sysctl.d
    Sysctl {
        #[command(flatten)]
        view: Root,
    },
}

#[derive(Args)]
struct Root {
    /// The host whose /proc and /sys stand under this folder, as a container may see its own
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

#[derive(Args)]
struct View {
    #[command(flatten)]
    at: Root,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct Change {
    #[command(flatten)]
    view: View,
    /// Only print what would be done
    #[arg(long)]
    dry_run: bool,
    /// Where previous values are kept [default: /var/lib/velodrome/tune.json]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

impl Change {
    fn state(&self) -> PathBuf {
        let standard = || self.view.at.root.join(tuning::STATE_PATH);
        self.state.clone().unwrap_or_else(standard)
    }
}

/// Runs the sub-command.
pub(crate) fn run(tune: &Tune) -> ExitCode {
    judge("tune", carry_out(&tune.task).map_err(Stop::from))
}

/// Returns what to print and whether all is well.
fn carry_out(task: &Task) -> Result<(String, bool), String> {
    match task {
        Task::Check { view, explain } => Ok(check(view, *explain, &findings(&view.at)?)),
        Task::Apply { change } => {
            let (root, state) = (&change.view.at.root, change.state());
            let findings = findings(&change.view.at)?;
            let outcomes = tuning::apply(root, &state, &findings, change.dry_run)?;
            Ok(told(change, &outcomes, "nothing to set: what is safe to set is as wanted\n"))
        }
        Task::Undo { change } => {
            at(&change.view.at)?;
            let outcomes = tuning::undo(&change.view.at.root, &change.state(), change.dry_run)?;
            Ok(told(change, &outcomes, "nothing to undo\n"))
        }
        Task::Systemd { view, output } => systemd(&findings(view)?, output.as_deref()),
        Task::Sysctl { view } => Ok((tuning::sysctl_file(&findings(view)?), true)),
    }
}

/// The folder with the host's files, or an error if it does not exist.
fn at(root: &Root) -> Result<&Path, String> {
    let shown = root.root.display();
    let proc = root.root.join("proc").is_dir() || root.root.join("sys").is_dir();
    if proc { Ok(&root.root) } else { Err(format!("--root {shown}: has neither proc nor sys")) }
}

/// The findings about this machine.
pub(crate) fn findings_here() -> Result<Vec<Finding>, String> {
    findings(&Root { root: PathBuf::from("/") })
}

fn findings(root: &Root) -> Result<Vec<Finding>, String> {
    let root = at(root)?;
    let here = root == Path::new("/");
    Ok(tuning::findings(root, if here { probe() } else { IoUring::NotTried }))
}

/// Creates the same io_uring driver as a shard, and drops it.
fn probe() -> IoUring {
    match Driver::new(DriverConfig::default()) {
        Ok(driver) if driver.kind() == DriverKind::IoUring => IoUring::Works,
        Ok(driver) => IoUring::Refused(driver.fallback_reason().unwrap_or_default().to_owned()),
        Err(error) => IoUring::Refused(error.to_string()),
    }
}

fn check(view: &View, explain: bool, findings: &[Finding]) -> (String, bool) {
    let good = findings.iter().all(|finding| finding.verdict != Verdict::Important);
    if view.json {
        return (tuning::json(findings), good);
    }
    (tuning::table(findings, has_colour(), explain), good)
}

fn told(change: &Change, outcomes: &[Outcome], nothing: &str) -> (String, bool) {
    let good = !outcomes.iter().any(Outcome::is_failed);
    let text = match (change.view.json, outcomes.is_empty()) {
        (true, _) => tuning::outcomes_json(outcomes),
        (false, true) => nothing.to_owned(),
        (false, false) => tuning::outcomes_table(outcomes),
    };
    (text, good)
}

fn systemd(findings: &[Finding], output: Option<&Path>) -> Result<(String, bool), String> {
    let binary = std::env::current_exe().map_err(|error| format!("this program: {error}"))?;
    let files = tuning::systemd_files(findings, &binary.to_string_lossy());
    let mut told = String::new();
    for (name, text) in files {
        match output {
            None => told.push_str(&format!("# --- {name}\n{text}\n")),
            Some(folder) => {
                let path = folder.join(name);
                std::fs::create_dir_all(folder)
                    .and_then(|()| std::fs::write(&path, text))
                    .map_err(|error| format!("{}: {error}", path.display()))?;
                told.push_str(&format!("{}\n", path.display()));
            }
        }
    }
    Ok((told, true))
}
