//! The operator sub-commands of the `velodrome` binary. Without a sub-command, the binary runs a node.

mod api_key;
mod busy_primary;
mod cluster;
mod colocate;
mod connection;
mod data;
mod doctor;
mod hot_transactions;
mod keys;
mod local;
mod memory_advice;
mod ready;
mod rollout;
mod settings;
mod table;
mod top;
mod tune;
mod workload;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Arg, ArgAction, Parser};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use velodrome_process::failure::{Failure, UNUSABLE};

pub use crate::data::backup::BACKUP_FILE;
pub use crate::data::backup::recognise::check_data_dir;
pub use crate::data::files::newest::DataFile;
pub use crate::data::in_process::{export_rdb, import_files};
use crate::table::{has_colour, with_colours_only, without_escapes};

/// The exit code for invalid arguments and for an unreachable node.
const EXIT_USAGE: u8 = 2;
/// The sub-commands that colour their output on a terminal.
const COLOURED: [&str; 2] = ["velodrome doctor", "velodrome tune"];
/// The variable in which `velodrome local` passes its PID to the nodes, which must not outlive it.
const PARENT_PID_VAR: &str = "VELODROME_LOCAL_PARENT";

/// Runs the sub-command named by the first argument after the program name. Returns `None` if that is
/// not a sub-command, in which case the caller starts a node.
#[must_use]
pub fn run_subcommand(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let mut args: Vec<OsString> = args.into_iter().skip(1).collect();
    // `help data import` is `data import --help`.
    if args.len() > 1 && args[0] == "help" {
        args.remove(0);
        args.push("--help".into());
    }
    let name = args.first()?.to_str()?.to_owned();
    // The program name shown in help and error messages.
    args[0] = format!("velodrome {name}").into();
    let outcome = match name.as_str() {
        "api-key" => parse_and_run(&args, api_key::run),
        "cluster" => parse_and_run(&args, cluster::run),
        "data" => parse_and_run(&args, data::run),
        "doctor" => parse_and_run(&args, doctor::run),
        "keys" => parse_and_run(&args, keys::run),
        "local" => parse_and_run(&args, local::run),
        "ready" => parse_and_run(&args, ready::run),
        "top" => parse_and_run(&args, top::run),
        "tune" => parse_and_run(&args, tune::run),
        _ => return None,
    };
    Some(outcome.unwrap_or_else(|Failure { code, text }| {
        eprintln!("velodrome {name}: {}", without_escapes(&text));
        print_json_error(&args, &text, code);
        code.into()
    }))
}

/// What a sub-command prints, and whether it exits with success.
struct Output(String, bool);

impl From<String> for Output {
    fn from(text: String) -> Self {
        Self(text, true)
    }
}

fn parse_and_run<A: Parser, O: Into<Output>>(
    args: &[OsString],
    run: fn(&A) -> Result<O, Failure>,
) -> Result<ExitCode, Failure> {
    let mut command = A::command().max_term_width(100).disable_help_subcommand(true);
    // A sub-command without a JSON format of its own gets its text wrapped.
    let is_text = command.get_arguments().all(|argument| argument.get_id() != "json");
    if is_text {
        let flag = Arg::new("json").long("json").action(ArgAction::SetTrue).global(true);
        command = command.arg(flag.help("Print JSON"));
    }
    let wraps = is_text && wants_json(args);
    let is_coloured = COLOURED.iter().any(|name| args[0] == *name) && has_colour();
    let matches = command.try_get_matches_from(args);
    let code = match matches.and_then(|matches| A::from_arg_matches(&matches)) {
        Ok(args) => {
            let Output(text, is_ok) = run(&args)?.into();
            let text = if wraps { json_done(&text) } else { text };
            match is_coloured {
                true => _ = io::stdout().write_all(with_colours_only(&text).as_bytes()),
                false => print(&text),
            }
            u8::from(!is_ok)
        }
        Err(error) => {
            let _ = error.print();
            // `--help` goes to standard output and is not an error.
            if !error.use_stderr() {
                return Ok(ExitCode::SUCCESS);
            }
            let text = error.to_string();
            let cause = text.split("\n\n").next().unwrap_or_default();
            print_json_error(args, cause.trim_start_matches("error: "), EXIT_USAGE);
            EXIT_USAGE
        }
    };
    Ok(code.into())
}

/// Whether the arguments have `--json`, even if they are invalid.
fn wants_json(args: &[OsString]) -> bool {
    args.iter().take_while(|arg| *arg != "--").any(|arg| arg == "--json")
}

/// The JSON for a result that is only a message.
fn json_done(text: &str) -> String {
    format!("{}\n", serde_json::json!({ "done": text.trim_end() }))
}

/// Prints a failure to standard output too, if that is expected to be JSON.
fn print_json_error(args: &[OsString], text: &str, code: u8) {
    if wants_json(args) {
        print(&format!("{}\n", serde_json::json!({ "error": text, "code": code })));
    }
}

/// If `velodrome local` started this process, arranges for it to terminate when that parent exits.
pub fn exit_with_parent() {
    let parent =
        std::env::var(PARENT_PID_VAR).ok().and_then(|pid| Pid::from_raw(pid.parse().ok()?));
    if let Some(parent) = parent {
        let bound = set_parent_process_death_signal(Some(Signal::TERM));
        if bound.is_err() || getppid() != Some(parent) {
            std::process::exit(1);
        }
    }
}

fn usage_error(text: impl Into<String>) -> Failure {
    Failure::new(EXIT_USAGE, text.into())
}

/// The failure for an input file that cannot be read.
fn unreadable(name: impl Display) -> impl Fn(io::Error) -> Failure {
    move |error| usage_error(format!("{name}: {error}"))
}

/// The failure for a backup, an export or a data directory that cannot be used.
fn unusable(name: impl Display) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(UNUSABLE, format!("{name}: {error}"))
}

/// Prints to standard output, where no key or other text of a client may control the terminal. A closed pipe is not an
/// error.
fn print(text: &str) {
    let _ = io::stdout().write_all(without_escapes(text).as_bytes());
}
