//! The load generator: sends requests over many connections and verifies the replies.
//!
//! A closed loop sends a connection's next batch once the previous one has completed. An open loop
//! sends at a fixed rate regardless of the server, and measures latency from the time a request was
//! due, which avoids coordinated omission. `compare` and `suite` use the same flags and code.

mod metrics;
mod requests;
mod schedule;
mod slots;
mod stage;
mod target;
mod worker;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Parser};

pub use metrics::Metrics;
pub use stage::{Outcome, Stage, run};
pub use target::Target;

use self::target::TargetFlags;
use crate::limits::{CONNECTIONS_MAX, PIPELINE_MAX, TEMPLATES_MAX};
use crate::protocol::{Command, Protocol};
use crate::report::{Axis, Line, Output, Plot, Record, Table};
use crate::units::{count, seconds};
use crate::workload::Workload;

#[derive(Args, Debug)]
pub struct Load {
    #[command(flatten)]
    target: TargetFlags,
    #[command(flatten)]
    plan: Plan,
    #[command(flatten)]
    output: Output,
}

/// The flags that define the workload and how it is sent.
#[derive(Args, Clone, Debug)]
pub struct Plan {
    /// Total number of connections, over all threads; with --cluster, to each endpoint
    #[arg(short, long, default_value_t = 10)]
    pub connections: usize,
    /// Number of threads, each with its own event loop
    #[arg(short, long, default_value_t = 1)]
    pub threads: usize,
    /// CPU cores of the threads, in order.
    #[arg(skip)]
    pub cores: Vec<usize>,
    /// Pipeline depth: requests in flight per connection
    #[arg(short = 'P', long, default_value_t = 1)]
    pub pipeline: usize,
    /// Duration of the measurement
    #[arg(short, long, default_value = "30s", value_parser = seconds)]
    pub duration: f64,
    /// Stop after this many requests instead of after --duration
    #[arg(short = 'n', long, value_parser = count)]
    pub requests: Option<u64>,
    /// Run an open loop at this many requests per second; several rates, such as 100k,200k, are
    /// measured in sequence
    #[arg(long, value_delimiter = ',', value_parser = count)]
    pub rate: Vec<u64>,
    /// With --rate, send the requests that are due together, once per TIME, such as 200us; their
    /// wait counts as latency
    #[arg(long, value_name = "TIME", value_parser = seconds, requires = "rate")]
    pub flush_interval: Option<f64>,
    /// Write every key once before measuring
    #[arg(long)]
    pub preload: bool,
    #[command(flatten)]
    pub workload: Workload,
    /// Fail if the server sends no reply for this long
    #[arg(long, default_value = "10s", value_parser = seconds)]
    pub timeout: f64,
    /// Reconnect after a lost connection and continue
    #[arg(long)]
    pub reconnect: bool,
    /// Close and reopen each connection after this many replies
    #[arg(long, value_name = "REPLIES")]
    pub reconnect_after: Option<u64>,
}

impl Plan {
    /// The plan for these flags of `load`. The program's own scenarios are written as flags.
    ///
    /// # Panics
    /// If the flags are invalid.
    pub fn of(flags: &str) -> Plan {
        #[derive(Parser)]
        #[command(no_binary_name = true, args_override_self = true)]
        struct Flags {
            #[command(flatten)]
            plan: Plan,
        }
        Flags::try_parse_from(flags.split_ascii_whitespace()).expect("flags of `load`").plan
    }

    /// Preloads the server if requested, then measures once, or once for each rate.
    ///
    /// # Errors
    /// If the plan is invalid, the server is unreachable, or preloading fails.
    pub fn measure(
        &self,
        target: &Target,
        watch: &mut dyn FnMut(&[Metrics]),
    ) -> Result<Vec<Outcome>> {
        self.check(target.protocol)?;
        if self.preload {
            self.preload(target)?;
        }
        let rates = self.rate.iter().map(|rate| Some(*rate));
        let rates: Vec<_> = if self.rate.is_empty() { vec![None] } else { rates.collect() };
        let measure = |rate| run(self, target, Stage::Measure { rate }, watch);
        rates.into_iter().map(measure).collect()
    }

    /// Measures once, in an open loop if there is a `rate`. Fails if any request does.
    pub(crate) fn measure_once(&self, target: &Target, rate: Option<u64>) -> Result<Outcome> {
        let outcome = run(self, target, Stage::Measure { rate }, &mut |_| {})?;
        outcome.check()?;
        Ok(outcome)
    }

    /// Writes every key once.
    ///
    /// # Errors
    /// If the server is unreachable or rejects a write.
    pub fn preload(&self, target: &Target) -> Result<()> {
        run(self, target, Stage::Preload, &mut |_| {})?.check().context("preloading the server")
    }

    /// Validates the flags, and that `protocol` supports every command in the mix.
    pub(crate) fn check(&self, protocol: Protocol) -> Result<()> {
        let within = |what, value, max| {
            ensure!((1..=max).contains(&value), "--{what} must be 1 to {max}, not {value}");
            Ok(())
        };
        within("connections", self.connections, CONNECTIONS_MAX)?;
        within("threads", self.threads, self.connections)?;
        within("pipeline", self.pipeline, PIPELINE_MAX)?;
        ensure!(
            self.workload.commands.len() <= TEMPLATES_MAX,
            "--command may be given {TEMPLATES_MAX} times at most"
        );
        ensure!(
            protocol == Protocol::Resp || self.workload.templates().is_empty(),
            "--command and --profile work only with the Redis protocol"
        );
        let mix = self.workload.mix();
        let unknown = |command: &Command| mix.has(*command) && !protocol.supports(*command);
        if let Some(command) = Command::ALL.into_iter().find(unknown) {
            bail!("this protocol has no {}; see --mix", command.name());
        }
        Ok(())
    }
}

impl Outcome {
    /// Returns an error if any request failed, which invalidates the results.
    pub fn check(&self) -> Result<()> {
        let first_error = self.first_error.as_deref().unwrap_or_default();
        ensure!(self.failed == 0, "{} requests failed; the first: {first_error}", self.failed);
        Ok(())
    }
}

impl Load {
    /// # Errors
    /// If the server cannot be reached, or a request failed.
    pub fn run(&self) -> Result<()> {
        let target = self.target.target()?;
        raise_fd_limit((self.plan.connections * target.endpoints().len()) as u64);
        let outcomes = self.plan.measure(&target, &mut |seconds| {
            let (second, Some(it)) = (seconds.len(), seconds.last()) else { return };
            let (rate, p50, p99) = (it.k_per_s, it.p50_us, it.p99_us);
            eprintln!("{second:>4} s: {rate:.1}k/s, p50 {p50:.0} µs, p99 {p99:.0} µs");
        })?;
        // Figures about nothing but errors would mislead.
        outcomes.iter().filter(|it| it.failed >= it.completed).try_for_each(Outcome::check)?;
        self.output.write(&self.record(&outcomes))?;
        for outcome in &outcomes {
            if outcome.unsent > 0 {
                eprintln!(
                    "overloaded: {} requests were due but could not be sent; lower --rate",
                    outcome.unsent
                );
            }
        }
        outcomes.iter().try_for_each(Outcome::check)
    }

    /// Builds the report: results per rate and command, and throughput and latency plots.
    fn record(&self, outcomes: &[Outcome]) -> Record {
        let mut table = Table::new("Load", ["load"].into_iter().chain(Metrics::COLUMNS));
        let mut record = Record::new();
        let rates = self.plan.rate.iter().map(|rate| format!("{rate}/s"));
        let mut curves = Vec::new();
        for (name, outcome) in rates.chain(["all".to_owned()]).zip(outcomes) {
            table.named_row(&[&name], outcome.metrics.cells());
            for (command, metrics) in &outcome.commands {
                table.named_row(&[&self.plan.workload.name_of(*command)], metrics.cells());
            }
            record.plots.extend(over_time(&name, &outcome.seconds));
            curves.push(Line { name, points: outcome.percentiles.clone() });
        }
        record.tables.push(table);
        let line = |name: &str, metric: fn(&Metrics) -> f64| {
            let points = outcomes.iter().map(|it| (it.metrics.k_per_s, metric(&it.metrics)));
            Line { name: name.to_owned(), points: points.collect() }
        };
        let lines = vec![line("p50", |it| it.p50_us), line("p99", |it| it.p99_us)];
        let by_load = Plot::new("Latency vs throughput", "thousand requests/s", "µs", lines);
        let by_percentile = Plot {
            x_axis: Axis::Nines,
            ..Plot::new("Latency by percentile", "percentile", "µs", curves)
        };
        record.plots.splice(..0, [by_load, by_percentile]);
        record
    }
}

/// Throughput, latency and the server's resource use, second by second.
fn over_time(name: &str, seconds: &[Metrics]) -> Vec<Plot> {
    let line = |name: &str, metric: fn(&Metrics) -> f64| {
        let points = seconds.iter().enumerate().map(|(at, it)| (at as f64 + 1.0, metric(it)));
        Line { name: name.to_owned(), points: points.collect() }
    };
    let plot =
        |what: &str, unit: &str, lines| Plot::new(&format!("{what}, {name}"), "s", unit, lines);
    vec![
        plot("Throughput", "thousand requests/s", vec![line("requests", |it| it.k_per_s)]),
        plot(
            "Latency",
            "µs",
            vec![
                line("p50", |it| it.p50_us),
                line("p99", |it| it.p99_us),
                line("p99.9", |it| it.p999_us),
                line("max", |it| it.max_us),
            ],
        ),
        plot("Server CPU time", "ns/op", vec![line("server", |it| it.ns_per_op)]),
        plot("Server RSS", "MiB", vec![line("server", |it| it.mib)]),
    ]
}

/// Raises the file descriptor limit. If that fails, opening the connections reports the error.
pub fn raise_fd_limit(connections: u64) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let found = getrlimit(Resource::Nofile);
    let needed = (connections + 256).min(found.maximum.unwrap_or(u64::MAX));
    if found.current.is_some_and(|current| current < needed) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(needed), ..found });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_plans_are_rejected_with_the_flag_name() {
        let check = |flags: &str, protocol, expected: &str| {
            let error = Plan::of(flags).check(protocol).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check("-c 0", Protocol::Resp, "--connections must be");
        check("-t 11", Protocol::Resp, "--threads must be 1 to 10");
        check("-P 0", Protocol::Resp, "--pipeline");
        check("--mix mset", Protocol::MemcachedText, "no mset");
        check("--mix job-script", Protocol::MemcachedMeta, "no job-script");
        check("--mix incr", Protocol::Http, "no incr");
        check("--profile sessions", Protocol::Http, "only with the Redis protocol");
    }
}
