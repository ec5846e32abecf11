//! The command line of `velodrome-bench`.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use velodrome_bench::cluster::Cluster;
use velodrome_bench::collections::Collections;
use velodrome_bench::commands::Commands;
use velodrome_bench::compare::Compare;
use velodrome_bench::density::{Density, Weigh};
use velodrome_bench::durability::Durability;
use velodrome_bench::load::Load;
use velodrome_bench::micro::Micro;
use velodrome_bench::report::Report;
use velodrome_bench::signals;
use velodrome_bench::suite::Suite;
use velodrome_bench::trace::Replay;
use velodrome_bench::web::Web;

/// The same allocator as in a node, so that measurements in this process apply to nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Generates load for caches and measures them: Velodrome, Redis, Valkey, memcached, Dragonfly
#[derive(Parser)]
#[command(name = "velodrome-bench", version, max_term_width = 100)]
enum Command {
    /// Sends requests to a server, checks every answer, and reports throughput and latency
    Load(Box<Load>),
    /// Starts Velodrome and the installed Redis, Valkey, memcached and Dragonfly, and compares them
    Compare(Box<Compare>),
    /// Measures MGET, DEL and other commands on strings beside another server, with up to 100,000 keys
    Commands(Commands),
    /// Measures commands on lists, sets, hashes, sorted sets and streams beside other servers
    Collections(Collections),
    /// Starts three nodes, and measures what the cluster costs beside a node alone
    Cluster(Cluster),
    /// Measures what a log and snapshots cost, beside Redis with its AOF
    Durability(Durability),
    /// Measures a node in many scenarios: expiry, full memory, slow clients
    Suite(Suite),
    /// Measures what Redis clients feel while a node's HTTP port is flooded
    Web(Web),
    /// Replays a recorded trace with every eviction policy and reports the miss rates
    Trace(Replay),
    /// Measures the memory that an item takes in addition to its key and value
    Density(Density),
    /// Updates the tables and plots of PERFORMANCE.md from the records it names
    Report(Report),
    #[command(hide = true)]
    Weigh(Weigh),
    #[command(hide = true)]
    Micro(Micro),
}

fn main() -> ExitCode {
    let command = Command::parse_from(familiar(std::env::args_os()));
    let ended = signals::watch().map_err(Into::into).and_then(|()| match command {
        Command::Load(it) => it.run(),
        Command::Compare(it) => it.run(),
        Command::Commands(it) => it.run(),
        Command::Collections(it) => it.run(),
        Command::Cluster(it) => it.run(),
        Command::Durability(it) => it.run(),
        Command::Suite(it) => it.run(),
        Command::Web(it) => it.run(),
        Command::Trace(it) => it.run(),
        Command::Density(it) => it.run(),
        Command::Report(it) => it.run(),
        Command::Weigh(it) => it.run(),
        Command::Micro(it) => it.run(),
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("velodrome-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Accepts the flags of older load generators: `-url` for `--url`, and no command for `load`.
fn familiar(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    const WORDS: [&str; 4] = ["-url", "-keys", "-size", "-read"];
    let mut args: Vec<OsString> = args.into_iter().collect();
    for arg in &mut args {
        let name = arg.to_str().and_then(|text| text.split('=').next()).unwrap_or_default();
        if WORDS.contains(&name) {
            *arg = format!("-{}", arg.to_string_lossy()).into();
        }
    }
    let is_flag = |arg: &OsString| {
        let arg = arg.to_string_lossy();
        arg.starts_with('-') && !["-h", "--help", "-V", "--version"].contains(&&*arg)
    };
    if args.get(1).is_some_and(is_flag) {
        args.insert(1, "load".into());
    }
    args
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Command::command().debug_assert();
    }

    #[test]
    fn flags_of_older_load_generators_are_understood() {
        let check = |before: &str, after: &str| {
            let found = familiar(before.split(' ').map(OsString::from));
            assert_eq!(found.join(&OsString::from(" ")), after);
        };
        check("b -url h:1 -c 10 -d 30s", "b load --url h:1 -c 10 -d 30s");
        check("b load -keys=5 -size 9 -read 0.7", "b load --keys=5 --size 9 --read 0.7");
        check("b compare --rounds 3", "b compare --rounds 3");
        check("b --help", "b --help");
    }
}
