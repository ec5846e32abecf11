//! The sub-command `velodrome top`: what a node does right now.
//!
//! On a terminal it fills the screen until `q` is pressed. Elsewhere it prints a line a second.
//!
//! Exit codes: 0 if ended by the user, 1 if the node refuses, 2 for invalid arguments and if no node
//! answers.

mod feed;
mod lists;
mod screen;
mod sizes;
mod view;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use velodrome_monitoring::sample::Sample;
use velodrome_monitoring::sizes::Sizes;

use crate::connection::Node;
use crate::table::{bytes, number};
use crate::top::feed::Feed;
use crate::{Stop, finish};

/// Lines between two headings, where there is no terminal.
const LINES_PER_HEADING: usize = 20;

const AFTER_HELP: &str = "\
On the screen, ? shows the keys. Where standard output is no terminal, a line is printed each second.
With --json it is a JSON object with all figures, those of each core too:
  velodrome top --once --json | jq .cores.cpu

Exit code: 0, or 1 when the node refuses, or 2 when the arguments are not understood or no node
answers.";

#[derive(Parser)]
#[command(
    about = "Shows what a node does right now: its cores, commands, hot keys, clients and slow log",
    after_help = AFTER_HELP
)]
pub(super) struct Top {
    /// Print the figures of one second, and end
    #[arg(long)]
    once: bool,
    /// Print the hit ratio that more or less memory would give, and which keys are worth theirs
    #[arg(long)]
    sizes: bool,
    /// Print JSON, one object a line
    #[arg(long)]
    json: bool,
    /// Seconds between two looks at the node
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    interval: u16,
    #[command(flatten)]
    node: Node,
}

/// Runs the sub-command.
pub(super) fn run(top: &Top) -> ExitCode {
    finish("top", if top.sizes { tell_sizes(top) } else { carry_out(top).map(|()| String::new()) })
}

fn tell_sizes(top: &Top) -> Result<String, Stop> {
    let sizes = top.node.open()?.read(&["MEMORY", "FORECAST"], Sizes::of_reply)?;
    Ok(if top.json { serde_json::to_string(&sizes)? + "\n" } else { sizes::report(&sizes) })
}

fn carry_out(top: &Top) -> Result<(), Stop> {
    let interval = Duration::from_secs(top.interval.into());
    let feed = Feed::open(&top.node)?;
    if io::stdout().is_terminal() && !top.once && !top.json {
        return screen::show(&top.node, feed, interval);
    }
    print_lines(top, feed, interval)
}

/// Prints a line each interval, until nobody reads them.
fn print_lines(top: &Top, mut feed: Feed, interval: Duration) -> Result<(), Stop> {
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
    "      ops/s   hits  p99 with waiting  evicted/s     memory        keys  clients";

fn line(sample: &Sample) -> String {
    format!(
        "{:>11} {:>6} {:>17} {:>10} {:>10} {:>11} {:>8}",
        number(sample.ops),
        hits(sample),
        sample.total.map_or("-".into(), |latency| micros(latency.p99_us)),
        number(sample.evicted),
        bytes(sample.memory_bytes),
        number(sample.items),
        number(sample.connections)
    )
}

/// The share of reads that found their key.
fn hits(sample: &Sample) -> String {
    match sample.hits + sample.misses {
        0 => "-".into(),
        reads => format!("{:.1} %", sample.hits as f64 * 100.0 / reads as f64),
    }
}

fn micros(us: u64) -> String {
    match us {
        0..10_000 => format!("{us} µs"),
        10_000..10_000_000 => format!("{} ms", us / 1000),
        _ => format!("{} s", us / 1_000_000),
    }
}
