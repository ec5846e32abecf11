//! The command line of `velodrome-bench`.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use velodrome_bench::capacity::Capacity;
use velodrome_bench::cluster::Cluster;
use velodrome_bench::collections::Collections;
use velodrome_bench::commands::Commands;
use velodrome_bench::commands::bloom::Bloom;
use velodrome_bench::commands::json::Json;
use velodrome_bench::commands::long::LongCommands;
use velodrome_bench::commands::search::Search;
use velodrome_bench::compare::Compare;
use velodrome_bench::density::{Density, DensityCase};
use velodrome_bench::durability::Durability;
use velodrome_bench::latency::Latency;
use velodrome_bench::load::Load;
use velodrome_bench::micro::Micro;
use velodrome_bench::report::Report;
use velodrome_bench::scale::Scale;
use velodrome_bench::signals;
use velodrome_bench::suite::Suite;
use velodrome_bench::trace::Replay;
use velodrome_bench::web::Web;

/// The same allocator as in a node, so that measurements in this process apply to nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Load generator and benchmarks for Velodrome, Redis, Valkey, memcached, Dragonfly and Pogocache
#[derive(Parser)]
#[command(name = "velodrome-bench", version, max_term_width = 100)]
enum Command {
    /// Generate load on a running server, verify every reply, and report throughput and latency
    Load(Box<Load>),
    /// Benchmark Velodrome against the installed Redis, Valkey, memcached, Dragonfly and
    /// Pogocache
    Compare(Box<Compare>),
    /// Plot p99 latency against the offered rate, for one node and three, against the installed
    /// servers
    ///
    /// Takes about a quarter of an hour. Writes the plot to latency.html, or to the file given with
    /// --html.
    Latency(Latency),
    /// Measure throughput and p99 latency on 1 to N cores, against the installed servers
    ///
    /// Runs GET, SET, MGET, transactions and scripts on Velodrome and on each of Valkey, Redis,
    /// memcached, Dragonfly and Pogocache that is installed. Writes plots to scale.html, or to the
    /// file given with --html. To use only some of the machine's CPUs, run it under taskset.
    Scale(Box<Scale>),
    /// Benchmark MGET, DEL and other string commands, with up to 100,000 keys, against another
    /// server
    Commands(Commands),
    /// Measure how long HGETALL, SORT and other commands on large collections stall other clients
    Stalls(LongCommands),
    /// Benchmark lists, sets, hashes, sorted sets and streams against another server
    Collections(Collections),
    /// Measure the CPU time and memory of JSON documents, against strings and against Redis
    Json(Json),
    /// Measure the CPU time of a Bloom filter, against Redis
    Bloom(Bloom),
    /// Measure the CPU time of vector search against NumPy, and its impact on other clients
    Search(Search),
    /// Measure the overhead of a three-node cluster relative to a standalone node
    Cluster(Cluster),
    /// Benchmark the append-only log (AOF), restarts and snapshots against Redis
    Durability(Durability),
    /// Benchmark one node in scenarios such as mass expiry, eviction and slow clients
    Suite(Suite),
    /// Measure the impact of an HTTP flood on a node's Redis clients
    Web(Web),
    /// Replay a recorded trace under each eviction policy and report miss ratios
    Trace(Replay),
    /// Measure the memory overhead per item
    Density(Density),
    /// Measure items per GiB and the hit ratio, with and without a dictionary, against Valkey and
    /// memcached
    Capacity(Capacity),
    /// Regenerate the tables and plots in PERFORMANCE.md from the records it references
    Report(Report),
    #[command(hide = true)]
    Weigh(DensityCase),
    #[command(hide = true)]
    Micro(Micro),
}

fn main() -> ExitCode {
    let command = Command::parse_from(normalise_args(std::env::args_os()));
    let result = signals::watch().map_err(Into::into).and_then(|()| match command {
        Command::Load(it) => it.run(),
        Command::Compare(it) => it.run(),
        Command::Latency(it) => it.run(),
        Command::Scale(it) => it.run(),
        Command::Commands(it) => it.run(),
        Command::Stalls(it) => it.run(),
        Command::Collections(it) => it.run(),
        Command::Json(it) => it.run(),
        Command::Bloom(it) => it.run(),
        Command::Search(it) => it.run(),
        Command::Cluster(it) => it.run(),
        Command::Durability(it) => it.run(),
        Command::Suite(it) => it.run(),
        Command::Web(it) => it.run(),
        Command::Trace(it) => it.run(),
        Command::Density(it) => it.run(),
        Command::Capacity(it) => it.run(),
        Command::Report(it) => it.run(),
        Command::Weigh(it) => it.run(),
        Command::Micro(it) => it.run(),
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("velodrome-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Accepts the flags of older load generators: `-url` for `--url`, and no command for `load`.
fn normalise_args(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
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
    fn clap_definition_is_valid() {
        Command::command().debug_assert();
    }

    #[test]
    fn accepts_single_dash_flags_and_an_implicit_load_command() {
        let check = |before: &str, after: &str| {
            let found = normalise_args(before.split(' ').map(OsString::from));
            assert_eq!(found.join(&OsString::from(" ")), after);
        };
        check("b -url h:1 -c 10 -d 30s", "b load --url h:1 -c 10 -d 30s");
        check("b load -keys=5 -size 9 -read 0.7", "b load --keys=5 --size 9 --read 0.7");
        check("b compare --rounds 3", "b compare --rounds 3");
        check("b --help", "b --help");
    }
}
