//! Measures p99 latency against the offered rate, in a sustained open loop.
//!
//! Only one server runs at a time: the timers of an idle one would show in another's tail, and a
//! cluster cannot be suspended. So each round restarts and preloads every server.

mod steal;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use self::steal::Disturbances;
use crate::compare::{measure_checked, replicas};
use crate::load::{Metrics, Outcome, Plan, Target};
use crate::protocol::Protocol;
use crate::report::{Axis, Cell, Line, Output, Plot, Record, Table};
use crate::rounds::{Rounds, median};
use crate::server::{Cores, Kind, Server};
use crate::units::{count, seconds};

/// A server is overloaded if its median latency exceeds this. Higher rates are then not measured.
const OVERLOAD_P50_MS: f64 = 20.0;
/// The upper edge of the plot. Under overload, latency only grows with the length of the run.
const PLOTTED_P99_MS_MAX: f64 = 100.0;

#[derive(Args, Debug)]
pub struct Latency {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Servers to compare against [default: all that are installed]
    #[arg(long, value_delimiter = ',')]
    peers: Vec<Kind>,
    /// Omit the three-node cluster, and Valkey with two replicas
    #[arg(long)]
    standalone: bool,
    /// Offered rates, in requests per second
    #[arg(long, value_delimiter = ',', value_parser = count)]
    #[arg(default_value = "100k,200k,400k,600k,800k,1m,1.2m")]
    rates: Vec<u64>,
    /// Number of connections
    #[arg(short, long, default_value_t = 8)]
    connections: usize,
    /// Most requests in flight per connection
    #[arg(short = 'P', long, default_value_t = 256)]
    pipeline: usize,
    /// Send the requests that are due together, once per TIME; their wait counts as latency
    #[arg(long, value_name = "TIME", default_value = "200us", value_parser = seconds)]
    flush_interval: f64,
    /// Number of keys
    #[arg(long, default_value = "1m", value_parser = count)]
    keys: u64,
    /// Duration of one measurement
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = seconds)]
    seconds: f64,
    /// Number of rounds; each round offers every rate once to every server
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Repeat up to N measurements in all, if a hypervisor took CPU time from them
    #[arg(long, value_name = "N", default_value_t = 40)]
    repeats: u32,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

#[derive(Clone, Copy)]
struct Contestant {
    kind: Kind,
    is_replicated: bool,
}

/// One round's p99 latencies in ms, by rate. Infinite where the server was overloaded.
type Curve = Vec<f64>;

impl Latency {
    /// # Errors
    /// If a server fails to start, sends a wrong reply or loses keys.
    pub fn run(&self) -> Result<()> {
        ensure!(self.rates.is_sorted(), "give --rates in ascending order");
        let (plan, contestants) = (self.plan(), self.contestants());
        plan.check(Protocol::Resp)?;
        let mut disturbances = Disturbances::new(self.seconds, self.repeats);
        let rounds = Rounds::measure(self.rounds, contestants.len(), |round, at| {
            eprintln!("round {} of {}, {}", round + 1, self.rounds, contestants[at].name());
            self.measure(&plan, contestants[at], &mut disturbances)
                .with_context(|| contestants[at].name())
        })?;
        let names: Vec<String> = contestants.iter().map(|it| it.name()).collect();
        let mut record = record(&names, &self.rates, &rounds);
        record.notes.extend([self.method(), disturbances.note()]);
        self.output.with_default_html("latency.html").write(&record)
    }

    fn plan(&self) -> Plan {
        Plan {
            connections: self.connections,
            pipeline: self.pipeline,
            flush_interval: Some(self.flush_interval),
            duration: self.seconds,
            cores: vec![self.cores.load_core],
            ..Plan::of(&format!("--keys {} --size 32 --read 0.9", self.keys))
        }
    }

    fn contestants(&self) -> Vec<Contestant> {
        let mut kinds = vec![Kind::Velodrome];
        match self.peers.is_empty() {
            true => kinds.extend(Kind::value_variants().iter().filter(|it| it.is_installed())),
            false => kinds.extend(&self.peers),
        }
        let mut contestants = Vec::new();
        for kind in kinds {
            contestants.push(Contestant { kind, is_replicated: false });
            if !self.standalone && matches!(kind, Kind::Velodrome | Kind::Valkey) {
                contestants.push(Contestant { kind, is_replicated: true });
            }
        }
        contestants
    }

    fn measure(
        &self,
        plan: &Plan,
        contestant: Contestant,
        disturbances: &mut Disturbances,
    ) -> Result<Curve> {
        let server = contestant.start(&self.velodrome, self.cores.server_core, plan)?;
        let mut curve = vec![f64::INFINITY; self.rates.len()];
        for (rate, p99_ms) in self.rates.iter().zip(&mut curve) {
            let outcome =
                disturbances.avoid(|| steal::ticks(self.cores), || offer(plan, &server, *rate))?;
            if outcome.unsent > 0 || outcome.metrics.p50_us / 1e3 > OVERLOAD_P50_MS {
                break;
            }
            *p99_ms = outcome.metrics.p99_us / 1e3;
        }
        Ok(curve)
    }

    fn method(&self) -> String {
        let Latency { connections, pipeline, keys, seconds, rounds, .. } = self;
        format!(
            "90 % reads of {keys} keys with 32-byte values, for {seconds} s at each rate; rounds: \
             {rounds}. Up to {pipeline} requests in flight on each of {connections} connections, \
             flushed every {:.0} µs. Each server has one CPU, which its replicas share. ∞ or an \
             empty cell: overloaded.",
            self.flush_interval * 1e6
        )
    }
}

impl Contestant {
    fn name(self) -> String {
        self.kind.name() + if self.is_replicated { ", 3 nodes" } else { "" }
    }

    /// Starts and preloads the server.
    fn start(self, velodrome: &Path, core: usize, plan: &Plan) -> Result<Server> {
        let (name, kind) = (self.name(), self.kind);
        let program = if kind == Kind::Velodrome { velodrome } else { Path::new(kind.program()) };
        let server = match self.is_replicated {
            true => replicas::start(&name, kind, program, core, &[])?,
            // With the text protocol, memcached takes three times as long for pipelined reads.
            false if kind == Kind::Memcached => {
                let meta = Protocol::MemcachedMeta;
                Server::start_with_protocol(meta, &name, kind, program, &[core], &[])?
            }
            false => Server::start(&name, kind, program, &[core], &[])?,
        };
        plan.preload(&Target::of(&server))?;
        if self.is_replicated && kind != Kind::Velodrome {
            replicas::await_sync(&server)?;
        }
        Ok(server)
    }
}

fn offer(plan: &Plan, server: &Server, rate: u64) -> Result<Outcome> {
    let outcome = measure_checked(plan, &Target::of(server), Some(rate))?;
    let Metrics { p50_us, p99_us, cores, .. } = outcome.metrics;
    eprintln!("{rate:>9}/s: p50 {p50_us:.0} µs, p99 {p99_us:.0} µs, {cores:.2} cores");
    Ok(outcome)
}

fn record(names: &[String], rates: &[u64], rounds: &Rounds<Curve>) -> Record {
    let samples = |server, rate: usize| rounds.of(server).map(move |curve| curve[rate]);
    let columns = ["k/s"].into_iter().chain(names.iter().map(String::as_str));
    let mut table = Table::new("p99 latency in ms by offered rate: median (best..worst)", columns);
    for (at, rate) in rates.iter().enumerate() {
        let cells = (0..names.len()).map(|server| summary(samples(server, at)));
        table.row([Cell::from(*rate as f64 / 1e3)].into_iter().chain(cells));
    }
    let line = |(server, name): (usize, &String)| {
        let mut points = Vec::new();
        for (at, rate) in rates.iter().enumerate() {
            let p99_ms = median(samples(server, at));
            points.push((*rate as f64, p99_ms.min(PLOTTED_P99_MS_MAX)));
            if p99_ms.is_infinite() {
                break;
            }
        }
        Line { name: name.clone(), points }
    };
    let plot = Plot::new(
        "p99 latency by offered rate, on one CPU",
        "requests per second",
        &format!("p99 in ms, cut off at {PLOTTED_P99_MS_MAX}"),
        names.iter().enumerate().map(line).collect(),
    );
    let plots = vec![Plot { x_axis: Axis::Linear, ..plot }];
    Record { tables: vec![table], plots, ..Record::new() }
}

/// The median and the range of the rounds; empty if the server was overloaded in all.
fn summary(samples: impl Iterator<Item = f64> + Clone) -> Cell {
    let best = samples.clone().fold(f64::INFINITY, f64::min);
    if best.is_infinite() {
        return "".into();
    }
    let worst = samples.clone().fold(0.0, f64::max);
    let [median, best, worst] = [median(samples), best, worst].map(|ms| match ms {
        f64::INFINITY => "∞".to_owned(),
        10.0.. => format!("{ms:.0}"),
        _ => format!("{ms:.2}"),
    });
    Cell::Text(format!("{median} ({best}..{worst})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overloaded_rounds_count_towards_the_median() {
        let over = f64::INFINITY;
        let curves = [[0.5, 0.7, 0.9, over], [0.4, over, over, over], [0.6, 12.0, over, over]];
        let rounds = Rounds::measure(3, 1, |round, _| Ok(curves[round].to_vec())).unwrap();
        let record = record(&["velodrome".to_owned()], &[1000, 2000, 3000, 4000], &rounds);
        let cells: Vec<_> = record.tables[0].rows.iter().map(|row| row[1].to_string()).collect();
        assert_eq!(cells, ["0.50 (0.40..0.60)", "12 (0.70..∞)", "∞ (0.90..∞)", ""]);
        assert_eq!(record.plots[0].lines[0].points, [(1e3, 0.5), (2e3, 12.0), (3e3, 100.0)]);
    }
}
