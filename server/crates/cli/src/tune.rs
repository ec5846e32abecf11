//! `velodrome tune`: checks the host's kernel settings, applies the safe ones, and reverts them.
//!
//! Only `apply` and `undo` change the host's settings.

use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};
use velodrome_net::{Driver, DriverConfig, DriverKind};
use velodrome_tuning::{self as tuning, Finding, IoUring, Outcome, Verdict};

use crate::table::has_colour;
use crate::{Failure, Output, json_done};

const AFTER_HELP: &str = "\
Examples:
  velodrome tune check                 list poor settings, their impact and their fix
  velodrome tune apply --dry-run       show what apply would change
  velodrome tune apply                 apply the safe settings until the next reboot
  velodrome tune undo                  restore the previous values
  velodrome tune systemd --output DIR  write systemd units and a sysctl file to persist them

Exit codes: 0 on success, 1 if an important check or a change fails, 2 if the arguments are invalid.";

#[derive(Parser)]
#[command(
    about = "Check the host's kernel settings, apply the safe ones, or revert them",
    after_help = AFTER_HELP
)]
pub(crate) struct Tune {
    #[command(subcommand)]
    action: Action,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Action {
    /// Print current and recommended settings, with the reason and the command for each change
    Check {
        #[command(flatten)]
        view: Root,
        /// Also explain the settings that are already fine
        #[arg(long)]
        explain: bool,
    },
    /// Apply the safe sysctl and sysfs settings, saving the previous values
    Apply(Change),
    /// Restore the values that apply saved
    Undo(Change),
    /// Print systemd units and a sysctl file for hosts like this one
    Systemd {
        #[command(flatten)]
        view: Root,
        /// Write the files to this directory instead
        #[arg(long, value_name = "DIR")]
        output: Option<PathBuf>,
    },
    /// Print a file for /etc/sysctl.d
    Sysctl(Root),
}

#[derive(Args)]
struct Root {
    /// Use the /proc and /sys under this directory, such as a host's mounted into a container
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

#[derive(Args)]
struct Change {
    #[command(flatten)]
    view: Root,
    /// Only print what would be done
    #[arg(long)]
    dry_run: bool,
    /// File that stores the previous values [default: /var/lib/velodrome/tune.json]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

impl Change {
    fn state(&self) -> PathBuf {
        let standard = || self.view.root.join(tuning::STATE_PATH);
        self.state.clone().unwrap_or_else(standard)
    }
}

pub(crate) fn run(tune: &Tune) -> Result<Output, Failure> {
    let done = |text: String| Output::from(if tune.json { json_done(&text) } else { text });
    match &tune.action {
        Action::Check { view, explain } => Ok(check(tune.json, *explain, &findings(view)?)),
        Action::Apply(change) => {
            let (root, findings) = (&change.view.root, findings(&change.view)?);
            let outcomes = tuning::apply(root, &change.state(), &findings, change.dry_run)?;
            let if_empty = "nothing to set: all safe settings are already applied\n";
            Ok(format_outcomes(tune.json, &outcomes, if_empty))
        }
        Action::Undo(change) => {
            let outcomes = tuning::undo(at(&change.view)?, &change.state(), change.dry_run)?;
            Ok(format_outcomes(tune.json, &outcomes, "nothing to undo\n"))
        }
        Action::Systemd { view, output } => Ok(done(systemd(&findings(view)?, output.as_deref())?)),
        Action::Sysctl(root) => Ok(done(tuning::sysctl_file(&findings(root)?))),
    }
}

/// Returns the root directory, or an error if it contains neither `proc` nor `sys`.
fn at(root: &Root) -> Result<&Path, String> {
    let shown = root.root.display();
    let proc = root.root.join("proc").is_dir() || root.root.join("sys").is_dir();
    if proc { Ok(&root.root) } else { Err(format!("--root {shown}: has neither proc nor sys")) }
}

/// Checks the host that this process runs on.
pub(crate) fn local_findings() -> Result<Vec<Finding>, String> {
    findings(&Root { root: PathBuf::from("/") })
}

fn findings(root: &Root) -> Result<Vec<Finding>, String> {
    let root = at(root)?;
    let is_this_host = root == Path::new("/");
    Ok(tuning::findings(root, if is_this_host { probe() } else { IoUring::NotTried }))
}

/// Tests io_uring by creating the driver that a shard would use.
fn probe() -> IoUring {
    match Driver::new(DriverConfig::default()) {
        Ok(driver) if driver.kind() == DriverKind::IoUring => IoUring::Works,
        Ok(driver) => IoUring::Refused(driver.fallback_reason().unwrap_or_default().to_owned()),
        Err(error) => IoUring::Refused(error.to_string()),
    }
}

fn check(json: bool, explain: bool, findings: &[Finding]) -> Output {
    let is_ok = findings.iter().all(|finding| finding.verdict != Verdict::Important);
    if json {
        return Output(tuning::json(findings), is_ok);
    }
    Output(tuning::table(findings, has_colour(), explain), is_ok)
}

fn format_outcomes(json: bool, outcomes: &[Outcome], empty_message: &str) -> Output {
    let is_ok = !outcomes.iter().any(Outcome::is_failed);
    let text = match (json, outcomes.is_empty()) {
        (true, _) => tuning::outcomes_json(outcomes),
        (false, true) => empty_message.to_owned(),
        (false, false) => tuning::outcomes_table(outcomes),
    };
    Output(text, is_ok)
}

fn systemd(findings: &[Finding], output: Option<&Path>) -> Result<String, String> {
    let binary = std::env::current_exe()
        .map_err(|error| format!("cannot locate this executable: {error}"))?;
    let files = tuning::systemd_files(findings, &binary.to_string_lossy());
    let mut report = String::new();
    for (name, text) in files {
        match output {
            None => report.push_str(&format!("# --- {name}\n{text}\n")),
            Some(dir) => {
                let path = dir.join(name);
                std::fs::create_dir_all(dir)
                    .and_then(|()| std::fs::write(&path, text))
                    .map_err(|error| format!("{}: {error}", path.display()))?;
                report.push_str(&format!("{}\n", path.display()));
            }
        }
    }
    Ok(report)
}
