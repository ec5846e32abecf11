//! `velodrome top`: live metrics of a node.
//!
//! On a terminal it runs full-screen until `q` is pressed. Otherwise it prints one line per interval.

mod databases;
mod feed;
mod lists;
mod screen;
mod sizes;
mod view;

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::Parser;
use velodrome_config::human::{bytes, duration};
use velodrome_monitoring::sample::{Latency, Sample};
use velodrome_monitoring::sizes::SizingReport;

use crate::Failure;
use crate::connection::NodeOptions;
use crate::table::number;
use crate::top::feed::Feed;

/// Lines between repeated headings in line mode.
const LINES_PER_HEADING: usize = 20;

const AFTER_HELP: &str = "\
Press ? for the key bindings. If standard output is not a terminal, one line is printed per interval.
With --json, each line is a JSON object with all metrics, including those of each shard (`cores`):
  velodrome top --once --json | jq .cores.cpu

Exit codes: 0 on success, 1 if the node rejects the request, 2 if the arguments are invalid or the
node is unreachable.";

#[derive(Parser)]
#[command(
    about = "Show live metrics of a node: shards, commands, hot keys, clients and the slow log",
    after_help = AFTER_HELP
)]
pub(super) struct Top {
    /// Print one sample and exit
    #[arg(long)]
    once: bool,
    /// Print the predicted hit ratio at other memory limits, and memory and hits by key prefix
    #[arg(long)]
    sizes: bool,
    /// Print the memory, reserve, hits and evictions of each database
    #[arg(long, conflicts_with = "sizes")]
    databases: bool,
    /// Print JSON, one object per line
    #[arg(long)]
    json: bool,
    /// Refresh interval in seconds
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    interval: u16,
    #[command(flatten)]
    node: NodeOptions,
}

pub(super) fn run(top: &Top) -> Result<String, Failure> {
    if top.sizes {
        let sizes =
            top.node.open()?.call_with(&["MEMORY", "FORECAST"], SizingReport::from_reply)?;
        return Ok(match top.json {
            true => serde_json::to_string(&sizes)? + "\n",
            false => sizes::report(&sizes),
        });
    }
    if top.databases {
        let databases = databases::query(&mut top.node.open()?)?;
        return Ok(match top.json {
            true => serde_json::to_string(&databases)? + "\n",
            false => databases::report(&databases),
        });
    }
    let interval = Duration::from_secs(top.interval.into());
    let feed = Feed::open(&top.node)?;
    match io::stdout().is_terminal() && !top.once && !top.json {
        true => screen::show(&top.node, feed, interval)?,
        false => print_lines(top, feed, interval)?,
    }
    Ok(String::new())
}

/// Prints one line per interval until standard output is closed.
fn print_lines(top: &Top, mut feed: Feed, interval: Duration) -> Result<(), Failure> {
    for count in 0.. {
        std::thread::sleep(interval);
        let sample = feed.sample()?;
        let line = match top.json {
            true => format!("{}\n", serde_json::to_string(&sample)?),
            false if count % LINES_PER_HEADING == 0 => format!("{HEADING}\n{}\n", line(&sample)),
            false => format!("{}\n", line(&sample)),
        };
        if io::stdout().write_all(line.as_bytes()).is_err() || top.once {
            break;
        }
    }
    Ok(())
}

const HEADING: &str =
    "      ops/s   hits        p99 (cause)  evicted/s     memory        keys  clients";

fn line(sample: &Sample) -> String {
    format!(
        "{:>11} {:>6} {:>18} {:>10} {:>10} {:>11} {:>8}",
        number(sample.ops),
        hits(sample),
        p99_with_cause(sample),
        number(sample.evicted),
        bytes(sample.memory_bytes),
        number(sample.items),
        number(sample.connections)
    )
}

/// Formats the hit ratio.
fn hits(sample: &Sample) -> String {
    match sample.hits + sample.misses {
        0 => "-".into(),
        reads => format!("{:.1} %", sample.hits as f64 * 100.0 / reads as f64),
    }
}

fn p99(latency: Option<Latency>) -> String {
    latency.map_or("-".into(), |latency| micros(latency.p99_us))
}

/// The p99 of all requests, with what the slow ones have mostly waited for.
fn p99_with_cause(sample: &Sample) -> String {
    match sample.delays.first() {
        Some(delay) => format!("{} ({})", p99(sample.total), delay.cause.name()),
        None => p99(sample.total),
    }
}

fn micros(us: u64) -> String {
    match us {
        0..10_000 => format!("{us} µs"),
        _ => duration(us / 1000),
    }
}
