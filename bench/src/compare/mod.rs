//! Compares Velodrome with other servers, or with another build of itself.
//!
//! All servers are started and preloaded up front. Each workload runs on them in turn, and each
//! round starts with a different server, so drift in machine speed affects all alike. Only ratios
//! within one round are meaningful.

mod max_rate;
pub(crate) mod redis_benchmark;
pub mod replicas;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use crate::load::{Metrics, Outcome, Plan, Target};
use crate::protocol::Protocol;
use crate::report::{Cell, Line, Output, Plot, Record, Table};
use crate::rounds::{Rounds, median, ratio_cells, take_turns};
use crate::server::tls::Certificate;
use crate::server::{Cores, Kind, Server};
use crate::units::{count, seconds};

/// A measurement with a higher miss ratio than this, in percent, is invalid.
const MISS_PERCENT_MAX: f64 = 1.0;
/// A rate fails only after this many attempts, because a virtual machine can be paused for a
/// millisecond at any time.
const TRIES: u32 = 5;

#[derive(Args, Debug)]
pub struct Compare {
    /// Servers to compare against [default: all that are installed]
    #[arg(long, value_delimiter = ',')]
    peers: Vec<Kind>,
    /// Path of the velodrome binary; further comma-separated builds are compared with the first
    #[arg(long, value_delimiter = ',', default_value = Kind::Velodrome.program())]
    velodrome: Vec<PathBuf>,
    /// A further velodrome binary, as if it were the last in --velodrome
    #[arg(long, value_name = "PATH", conflicts_with = "two_shards")]
    against: Option<PathBuf>,
    /// Extra flag for velodrome, such as --velodrome-arg=--driver=epoll; repeatable
    #[arg(long, value_name = "FLAG")]
    velodrome_arg: Vec<String>,
    /// Compare against memcached over one of its protocols: text, meta or binary
    #[arg(long, value_name = "PROTOCOL", value_parser = memcached_protocol, conflicts_with = "peers")]
    memcached: Option<Protocol>,
    /// Compare a two-shard node, running on both cores, with a single-shard node and any --peers
    #[arg(long)]
    two_shards: bool,
    /// Compare a three-node cluster with a Redis or Valkey primary that has N replicas; N must be 2
    #[arg(long, value_name = "N", conflicts_with_all = ["memcached", "two_shards", "tls"])]
    replicas: Option<usize>,
    /// Use TLS on all connections, and also measure handshakes
    #[arg(long, conflicts_with_all = ["memcached", "redis_benchmark"])]
    tls: bool,
    /// Run only the workloads whose names contain these words, such as P16 or "GET 32"
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of rounds; each round runs every workload once on every server
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Duration of one measurement
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = seconds)]
    seconds: f64,
    /// Run an open loop at this many requests per second instead of saturating the servers
    #[arg(long, value_parser = count)]
    rate: Option<u64>,
    /// Find the highest rate that each server sustains with a p99 latency below TIME, such as 1ms
    #[arg(long, value_name = "TIME", value_parser = seconds, conflicts_with = "rate")]
    p99: Option<f64>,
    /// Use redis-benchmark as the load generator (GET and SET only)
    #[arg(long, conflicts_with_all = ["rate", "p99"])]
    redis_benchmark: bool,
    /// Multiplier for the number of keys
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

/// A named workload. `GET 32 c50 P16` reads 32-byte values over 50 connections at pipeline depth
/// 16.
struct Load {
    name: String,
    plan: Plan,
    /// Target CPU time per operation, as a fraction of Redis's or Valkey's.
    goal: f64,
}

impl Load {
    /// The target ratio against this kind of server; NaN if there is none.
    fn goal_against(&self, kind: Kind, is_native_protocol: bool) -> f64 {
        match (kind, self.plan.pipeline) {
            (Kind::Redis | Kind::Valkey, _) => self.goal,
            (Kind::Memcached, 1) if is_native_protocol => 0.9,
            (Kind::Memcached, 16) if is_native_protocol => 0.35,
            (Kind::Memcached, 64) if is_native_protocol => 0.2,
            _ => f64::NAN,
        }
    }
}

fn memcached_protocol(name: &str) -> Result<Protocol, String> {
    match name {
        "text" => Ok(Protocol::MemcachedText),
        "meta" => Ok(Protocol::MemcachedMeta),
        "binary" => Ok(Protocol::MemcachedBinary),
        _ => Err("expected text, meta or binary".to_owned()),
    }
}

/// A workload with its results.
struct Row {
    load: Load,
    rounds: Rounds<Metrics>,
}

/// All workloads. Those that share a dataset are adjacent.
fn loads(scale: f64) -> Vec<Load> {
    let load = |(operation, size, connections, pipeline, goal)| {
        let keys = match size {
            "100-1000" => 1e7,
            "65536" => 1e4,
            "524288" => 1e3,
            _ => 1e6,
        };
        let mix = match operation {
            "GET" => "--read 1",
            "SET" => "--read 0",
            "MIX" => "--read 0.9",
            _ => "--read 0.9 --draw zipf",
        };
        let keys = ((keys * scale) as u64).max(1);
        let flags = format!("-c {connections} -P {pipeline} --size {size} --keys {keys} {mix}");
        let name = format!("{operation} {size} c{connections} P{pipeline}");
        Load { name, plan: Plan::of(&flags), goal }
    };
    let loads = [
        ("GET", "32", 50, 1, 0.88),
        ("SET", "32", 50, 1, 0.88),
        ("GET", "32", 500, 1, 0.82),
        ("SET", "32", 500, 1, 0.82),
        ("GET", "32", 50, 16, 0.45),
        ("SET", "32", 50, 16, 0.37),
        ("GET", "32", 50, 64, 0.36),
        ("SET", "32", 50, 64, 0.32),
        ("GET", "32", 1, 1, f64::NAN),
        ("GET", "1024", 50, 64, 0.5),
        ("SET", "1024", 50, 64, 0.5),
        ("GET", "65536", 50, 1, 0.95),
        ("SET", "65536", 50, 1, 0.95),
        ("GET", "524288", 50, 1, 0.95),
        ("SET", "524288", 50, 1, 0.95),
        ("MIX", "32", 50, 1, 0.88),
        ("MIX", "32", 50, 16, 0.45),
        ("MIX", "32", 2000, 1, 0.77),
        ("ZIPF", "100-1000", 50, 16, 0.45),
    ];
    loads.map(load).into()
}

/// Whether a workload has both reads and writes.
fn is_mixed(load: &Load) -> bool {
    load.name.starts_with("MIX") || load.name.starts_with("ZIPF")
}

/// The TLS workloads. In the last, each connection does a full handshake and one read, then closes.
fn tls_loads(scale: f64) -> Vec<Load> {
    let is_selected = |load: &Load| {
        !is_mixed(load) && (load.name.ends_with("32 c50 P1") || load.name.ends_with("32 c50 P16"))
    };
    let mut loads: Vec<Load> = loads(scale).into_iter().filter(is_selected).collect();
    let plan = Plan { connections: 8, reconnect_after: Some(1), ..loads[0].plan.clone() };
    loads.push(Load { name: "handshake c8".to_owned(), plan, goal: 1.0 });
    loads
        .into_iter()
        .map(|load| Load { name: format!("TLS {}", load.name), goal: 1.0, ..load })
        .collect()
}

impl Row {
    /// The results that compare the first server with the one at `peer`.
    fn cells(&self, peer: usize, goal: f64) -> Vec<Cell> {
        let metrics: [fn(&Metrics) -> f64; 4] =
            [|it| it.k_per_s, |it| it.p50_us, |it| it.p99_us, |it| it.ns_per_op];
        let both =
            metrics.into_iter().flat_map(|it| [0, peer].map(|at| self.rounds.median(at, it)));
        both.chain(ratio_cells(self.rounds.ratios([0, peer], |it| it.ns_per_op), goal)).collect()
    }
}

impl Compare {
    /// # Errors
    /// If a server fails to start, sends a wrong reply or loses keys.
    pub fn run(&self) -> Result<()> {
        let mut loads = if self.tls { tls_loads(self.scale) } else { loads(self.scale) };
        let contains_words =
            |name: &str, words: &String| format!("{name} ").contains(&format!("{words} "));
        loads.retain(|load| {
            let is_selected =
                self.only.is_empty() || self.only.iter().any(|it| contains_words(&load.name, it));
            is_selected && !(self.redis_benchmark && is_mixed(load))
        });
        ensure!(
            !loads.is_empty() && self.rounds > 0,
            "nothing to compare; see --only and --rounds"
        );
        if let Some(replicas) = self.replicas {
            ensure!(replicas == 2, "--replicas must be 2; omit it to compare standalone servers");
            ensure!(
                self.peers.iter().all(|it| matches!(it, Kind::Redis | Kind::Valkey)),
                "with --replicas, --peers must be redis or valkey"
            );
            // The goals are those of standalone servers.
            loads.iter_mut().for_each(|load| load.goal = f64::NAN);
        }
        for load in &mut loads {
            (load.plan.duration, load.plan.cores) = (self.seconds, vec![self.cores.load_core]);
        }
        let certificate = self.tls.then(Certificate::new).transpose()?;
        let record = match self.p99 {
            Some(p99) => self.max_rates(&loads, p99 * 1e6, certificate.as_ref())?,
            None => self.rounds(loads, certificate.as_ref())?,
        };
        self.output.write(&record)
    }

    /// Starts and preloads all servers. The server under test comes first.
    fn servers(&self, load: &Load, tls: Option<&Certificate>) -> Result<Vec<(Kind, Server)>> {
        let installed = Kind::value_variants().iter().copied().filter(|kind| kind.is_installed());
        let peers = match self.memcached.is_none()
            && self.peers.is_empty()
            && self.velodrome.len() == 1
            && self.against.is_none()
            && !self.two_shards
        {
            true if self.tls || self.replicas.is_some() => {
                installed.filter(|it| matches!(it, Kind::Redis | Kind::Valkey)).collect()
            }
            true => {
                installed.filter(|kind| !self.redis_benchmark || *kind != Kind::Memcached).collect()
            }
            false if self.memcached.is_some() => vec![Kind::Memcached],
            false => self.peers.clone(),
        };
        let builds = self.velodrome.iter().chain(&self.against).enumerate();
        let builds = builds.map(|(at, program)| (format!("build {}", at + 1), program.clone()));
        let mut builds: Vec<(String, PathBuf)> = builds.collect();
        if builds.len() == 1 {
            builds[0].0 = "velodrome".to_owned();
        }
        if self.two_shards {
            builds =
                ["two shards", "one shard"].map(|it| (it.to_owned(), builds[0].1.clone())).into();
        }
        let builds = builds.into_iter().map(|(name, program)| (Kind::Velodrome, name, program));
        let peers = peers.into_iter().map(|kind| (kind, kind.name(), kind.program().into()));
        let mut servers = Vec::new();
        for (kind, name, program) in builds.chain(peers) {
            let flags = if kind == Kind::Velodrome { &self.velodrome_arg[..] } else { &[] };
            let has_two = self.two_shards && servers.is_empty();
            let cores = [self.cores.server_core, self.cores.load_core];
            let cores = if has_two { &cores[..] } else { &cores[..1] };
            let server = match (self.memcached, tls) {
                (Some(it), _) => {
                    Server::start_with_protocol(it, &name, kind, &program, cores, flags)?
                }
                (_, Some(it)) => Server::start_with_tls(it, &name, kind, &program, cores, flags)?,
                (None, None) if self.replicas.is_some() => {
                    replicas::start(&name, kind, &program, self.cores.server_core, flags)?
                }
                (None, None) => Server::start(&name, kind, &program, cores, flags)?,
            };
            eprintln!("preloading {name} with {} keys", load.plan.workload.keys);
            if self.redis_benchmark {
                redis_benchmark::preload(&server, load, self.cores.load_core)?;
            } else {
                Plan { reconnect_after: None, ..load.plan.clone() }
                    .preload(&Target::of(&server))?;
            }
            if self.replicas.is_some() && kind != Kind::Velodrome {
                replicas::await_sync(&server)?;
            }
            servers.push((kind, server));
        }
        ensure!(servers.len() > 1, "no server to compare with is installed; see --peers");
        Ok(servers)
    }

    /// Runs every workload on every server `--rounds` times, rotating the order of the servers.
    fn rounds(&self, loads: Vec<Load>, tls: Option<&Certificate>) -> Result<Record> {
        let row = |load| Row { load, rounds: Rounds::default() };
        let mut rows: Vec<Row> = loads.into_iter().map(row).collect();
        let mut names = Vec::new();
        // The value size determines the dataset. Start fresh servers for each size, so that only
        // one dataset is in memory at a time.
        let size = |row: &Row| row.load.plan.workload.size.clone();
        for group in rows.chunk_by_mut(|one, other| size(one) == size(other)) {
            let servers = self.servers(&group[0].load, tls)?;
            for round in 0..self.rounds {
                for Row { load, rounds } in &mut *group {
                    let results =
                        take_turns(round, servers.len(), |at| self.measure(load, &servers[at].1))?;
                    let summary = servers.iter().zip(&results);
                    let summary = summary
                        .map(|(it, results)| format!("{} {:.0}k/s", it.1.name, results.k_per_s));
                    let summary = summary.collect::<Vec<_>>().join(", ");
                    eprintln!("round {} of {}, {}: {summary}", round + 1, self.rounds, load.name);
                    rounds.push(results);
                }
            }
            names = servers.iter().map(|(kind, server)| (*kind, server.name.clone())).collect();
        }
        Ok(record(&names, &rows, self.memcached.is_some()))
    }

    fn measure(&self, load: &Load, server: &Server) -> Result<Metrics> {
        if self.redis_benchmark {
            return redis_benchmark::measure(server, load, self.cores.load_core);
        }
        Ok(measure(load, server, self.rate)?.metrics)
    }

    /// Finds every server's highest rate with a p99 below `p99_us`, once in each round. Reports the
    /// median search with all its steps, and the ratios to the last server.
    fn max_rates(&self, loads: &[Load], p99_us: f64, tls: Option<&Certificate>) -> Result<Record> {
        let title = format!("Highest rate with a p99 below {p99_us} µs");
        let columns =
            ["load", "server"].into_iter().chain(Metrics::COLUMNS).chain(["ratio", "range"]);
        let (mut table, mut record) = (Table::new(&title, columns), Record::new());
        for load in loads {
            let servers = self.servers(load, tls)?;
            let search = |_, at: usize| Search::run(load, &servers[at].1, p99_us);
            let rounds = Rounds::measure(self.rounds, servers.len(), search)?;
            let mut lines = Vec::new();
            for (at, (_, server)) in servers.iter().enumerate() {
                let ratios = rounds.ratios([at, servers.len() - 1], |it| it.highest as f64);
                let [ratio, range, _] = ratio_cells(ratios, f64::NAN);
                let mut searches: Vec<&Search> = rounds.of(at).collect();
                searches.sort_by_key(|it| it.highest);
                let Search { highest, tried } = searches[self.rounds / 2];
                let at = tried.iter().find(|(rate, _)| rate == highest);
                let unknown = Metrics::COLUMNS.map(|_| Cell::from(f64::NAN));
                let cells = at.map_or(unknown, |(_, metrics)| metrics.cells());
                let cells = cells.into_iter().chain([ratio, range]);
                table.named_row(&[&load.name, &server.name], cells);
                let points =
                    tried.iter().rev().map(|(rate, it)| (*rate as f64 / 1000.0, it.p99_us));
                lines.push(Line { name: server.name.clone(), points: points.collect() });
            }
            let title = format!("p99 latency vs throughput, {}", load.name);
            record.plots.push(Plot::new(&title, "thousand requests/s", "µs", lines));
        }
        record.tables.push(table);
        Ok(record)
    }
}

/// One search for the highest rate with a low p99.
struct Search {
    highest: u64,
    /// By descending rate.
    tried: Vec<(u64, Metrics)>,
}

impl Search {
    fn run(load: &Load, server: &Server, p99_us: f64) -> Result<Search> {
        let mut tried = Vec::new();
        let throughput = 1e3 * measure(load, server, None)?.metrics.k_per_s;
        let highest = max_rate::search(throughput, |rate| {
            let (metrics, passes) = best_of_tries(load, server, rate, p99_us)?;
            eprintln!("{}, {} at {rate}/s: p99 {:.0} µs", load.name, server.name, metrics.p99_us);
            tried.push((rate, metrics));
            Ok(passes)
        })?;
        Ok(Search { highest, tried })
    }
}

/// Returns the first measurement that sent every request with a p99 below `p99_us`, and `true`. If
/// none did, returns the one with the lowest p99, and `false`.
fn best_of_tries(load: &Load, server: &Server, rate: u64, p99_us: f64) -> Result<(Metrics, bool)> {
    let mut best = Metrics { p99_us: f64::MAX, ..Metrics::default() };
    for _ in 0..TRIES {
        let outcome = measure(load, server, Some(rate))?;
        if outcome.metrics.p99_us < best.p99_us {
            best = outcome.metrics;
        }
        if outcome.unsent == 0 && outcome.metrics.p99_us < p99_us {
            return Ok((outcome.metrics, true));
        }
    }
    Ok((best, false))
}

fn measure(load: &Load, server: &Server, rate: Option<u64>) -> Result<Outcome> {
    let measured = measure_checked(&load.plan, &Target::of(server), rate);
    measured.with_context(|| format!("{} on {}", load.name, server.name))
}

/// Measures once. Fails if the results are invalid because a reply was wrong or keys are missing.
pub(crate) fn measure_checked(plan: &Plan, target: &Target, rate: Option<u64>) -> Result<Outcome> {
    let outcome = plan.measure_once(target, rate)?;
    let missing = outcome.metrics.miss_percent;
    ensure!(
        missing < MISS_PERCENT_MAX,
        "{missing:.1} % of the reads missed; the server has lost keys"
    );
    Ok(outcome)
}

/// One table for each other server, and a plot of throughput by pipeline depth.
fn record(servers: &[(Kind, String)], rows: &[Row], as_memcached: bool) -> Record {
    let mut record = Record::new();
    for (peer, (kind, name)) in servers.iter().enumerate().skip(1) {
        let columns = ["k/s", "p50 µs", "p99 µs", "ns/op"].into_iter().flat_map(|it| [it, name]);
        let columns = ["load"].into_iter().chain(columns).chain(["ns/op ratio", "range", "goal"]);
        let mut table = Table::new(&format!("{} vs {name}", servers[0].1), columns);
        for row in rows {
            let goal = row.load.goal_against(*kind, as_memcached);
            table.named_row(&[&row.load.name], row.cells(peer, goal));
        }
        record.tables.push(table);
    }
    let line = |(server, (_, name)): (usize, &(Kind, String))| {
        let reads = rows.iter().filter(|row| row.load.name.starts_with("GET 32 c50 "));
        let k_per_s = |row: &Row| median(row.rounds.of(server).map(|it| it.k_per_s));
        let point = |row: &Row| (row.load.plan.pipeline as f64, k_per_s(row));
        Line { name: name.clone(), points: reads.map(point).collect() }
    };
    let lines: Vec<Line> = servers.iter().enumerate().map(line).collect();
    if !lines[0].points.is_empty() {
        let (x, y) = ("pipeline depth", "thousand requests/s");
        record.plots.push(Plot::new("Reads of 32 bytes over 50 connections", x, y, lines));
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_computed_per_round() {
        // In each round both servers are twice as slow as in the last. The ratio must not change.
        let metrics =
            |ns_per_op| Metrics { ns_per_op, k_per_s: 1e3 / ns_per_op, ..Metrics::default() };
        let mut rounds = Rounds::default();
        for slow in [1.0, 2.0, 4.0] {
            rounds.push(vec![metrics(500.0 * slow), metrics(1000.0 * slow)]);
        }
        let rows = vec![Row { load: loads(1.0).swap_remove(4), rounds }];
        let servers =
            [(Kind::Velodrome, "velodrome".to_owned()), (Kind::Redis, "redis".to_owned())];
        let record = record(&servers, &rows, false);
        let text = record.tables[0].to_string();
        assert!(text.contains("| GET 32 c50 P16 |   1 | 0.500 |"), "{text}");
        assert!(text.contains("|  1000 |  2000 |       0.500 | 0.50..0.50 | 0.450 |"), "{text}");
    }

    #[test]
    fn workload_names_are_unique() {
        let names: std::collections::HashSet<_> =
            loads(1.0).into_iter().map(|it| it.name).collect();
        assert_eq!(names.len(), loads(0.1).len());
    }
}
