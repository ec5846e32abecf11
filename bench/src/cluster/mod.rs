//! Measures the overhead of a three-node cluster relative to a standalone node.
//!
//! As in `compare`, all servers run at the same time, measurements alternate between them, and only
//! ratios within one round are meaningful.

pub(crate) mod nodes;
mod ownership;
mod stalls;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use velodrome_net::Address;

use crate::compare::measure_checked;
use crate::load::{Plan, Target};
use crate::protocol::Protocol;
use crate::report::{Cell, Output, Record, Table};
use crate::rounds::{Rounds, take_turns};
use crate::server::process::{cpu_ns, resident_bytes};
use crate::server::{Cores, Kind, POLL_INTERVAL, Server, query, used_bytes};
use crate::signals;
use crate::trace::Trace;
use crate::units::{count, seconds};
use nodes::{endpoints, start_three};
use ownership::Ownership;

const GET: &str = "-c 50 -P 16 --size 32 --read 1";
const SET: &str = "-c 50 -P 16 --size 32 --read 0";
const SET_UNPIPELINED: &str = "-c 1 -P 1 --size 32 --read 0";
const MULTI: &str = "-c 1 -P 1 --size 32 --mix multi";
const JOB_SCRIPT: &str = "-c 1 -P 1 --size 32 --mix job-script";
const TAGGED_JOB_SCRIPT: &str = "-c 1 -P 1 --size 32 --mix tagged-job-script";
/// The memory limit of the nodes that are overfilled.
const FULL_BYTES: u64 = 64 << 20;

#[derive(Args, Debug)]
pub struct Cluster {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// A second velodrome binary; also compare the two builds as standalone nodes
    #[arg(long, value_name = "PATH")]
    against: Option<PathBuf>,
    /// Number of rounds; each round runs every measurement once
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Duration of one measurement
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = seconds)]
    seconds: f64,
    /// How long to measure idle nodes
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = seconds)]
    idle: f64,
    /// Approximate number of keys per primary; the standalone node stores all keys
    #[arg(long, default_value = "500k", value_parser = count)]
    keys: u64,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

/// A workload and its baseline.
struct Row<'a> {
    names: [&'static str; 2],
    /// Compare median latency instead of CPU time.
    by_latency: bool,
    /// The highest ratio we aim for.
    goal: f64,
    sides: Box<Sides<'a>>,
    rounds: Rounds<f64>,
}

/// Builds both sides of a row from the keys owned by the first and the second node.
type Sides<'a> = dyn Fn(&[Arc<Trace>; 2]) -> Result<[Side<'a>; 2]> + 'a;

struct Side<'a> {
    /// Run sequentially.
    loads: Vec<(Target, Plan)>,
    /// The nodes whose CPU time is measured.
    nodes: Vec<&'a Server>,
}

impl Cluster {
    /// # Errors
    /// If a node fails to start or to join the cluster, or sends a wrong reply.
    pub fn run(&self) -> Result<()> {
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        let (core, two_cores) =
            (&[self.cores.server_core][..], [self.cores.server_core, self.cores.load_core]);
        let start = |name: &str, binary: &Path, cores: &[usize], flags: &[String]| {
            Server::start(name, Kind::Velodrome, binary, cores, flags)
        };
        let standalone = &start("standalone", &self.velodrome, core, &[])?;
        let [one, two, three] = &start_three(&self.velodrome, [self.cores.server_core; 3], &[])?;
        let columns =
            ["measured", "baseline", "unit", "measured", "baseline", "ratio", "range", "goal"];
        let mut table = Table::new("Three-node cluster", columns);
        self.idle([one, two, three, standalone])?.into_iter().for_each(|row| table.row(row));

        eprintln!("preloading the nodes");
        let all_keys = shuffled_keys(3 * self.keys);
        let mut ownership = Ownership::new([one, two], all_keys.clone())?;
        let [keys_of_one, keys_of_two] =
            &ownership.keys.each_ref().map(|keys| retain_requested(keys));
        self.preload(one, keys_of_one)?;
        self.preload(two, keys_of_two)?;
        self.preload(standalone, keys_of_one)?;
        self.preload(standalone, keys_of_two)?;

        // The third node is a replica for all these keys and the primary for none.
        let items = (keys_of_one.keys.len() + keys_of_two.keys.len()) as f64;
        let item_bytes = [used_bytes(three)? / items, used_bytes(standalone)? / items];
        table.row(single_row(["item on a replica", "standalone"], "bytes", item_bytes));
        let filled = [resident_mib(three)?, resident_mib(standalone)?];
        table.row(single_row(["node with all keys", "standalone"], "MiB", filled));

        let port_per_core = ["--port-per-core".to_owned()];
        let two_shards = &start("two shards", &self.velodrome, &two_cores, &port_per_core)?;
        let other = self.against.as_ref();
        let other = other.map(|binary| start("other build", binary, core, &[]));
        let other = other.transpose()?;
        for server in [three, standalone, two_shards].into_iter().chain(&other) {
            self.preload(server, &all_keys)?;
        }

        // The same workload on two servers, using the keys that one node owns.
        let both = |names, goal, servers: [_; 2], node: usize, flags| {
            Row::new(names, goal, move |keys| {
                Ok(servers.map(|to| self.side(to, &keys[node], flags, &[to])))
            })
        };
        // A transaction and a SET through one node, wherever their keys are.
        let all_keys = &all_keys;
        let transaction = |name, goal, flags| Row {
            by_latency: true,
            ..Row::new([name, "SET of any key at QUORUM"], goal, move |_| {
                Ok([flags, SET_UNPIPELINED].map(|flags| self.side(two, all_keys, flags, &[two])))
            })
        };
        let unpipelined = ["SET at QUORUM, no pipelining", "standalone"];
        let mut rows = vec![
            Row::new(["GET, forwarded", "GET on the primary"], 2.5, |[keys, _]| {
                Ok([two, one].map(|to| self.side(to, keys, GET, &[one, two])))
            }),
            both(["GET on the primary", "standalone"], 1.03, [two, standalone], 1, GET),
            both(["SET at ONE, two replicas", "standalone"], 2.0, [one, standalone], 0, SET),
            both(["SET at QUORUM, two replicas", "standalone"], 2.0, [two, standalone], 1, SET),
            Row {
                by_latency: true,
                ..both(unpipelined, f64::NAN, [two, standalone], 1, SET_UNPIPELINED)
            },
            transaction("MULTI on two keys, no tag", 3.0, MULTI),
            transaction("job script, no tag", f64::NAN, JOB_SCRIPT),
            transaction("job script, one tag", f64::NAN, TAGGED_JOB_SCRIPT),
            Row::new(["GET, two shards, port per core", "one shard"], 1.15, |[keys, _]| {
                let sharded = self.shard_by_shard(two_shards, keys)?;
                Ok([sharded, self.side(standalone, keys, GET, &[standalone])])
            }),
        ];
        if let Some(other) = &other {
            rows.push(both(["GET, standalone", "other build"], 1.02, [standalone, other], 0, GET));
            rows.push(both(["SET, standalone", "other build"], 1.02, [standalone, other], 0, SET));
        }
        for round in 0..self.rounds {
            for row in &mut rows {
                let measured = ownership.measure_while_stable(|keys| row.measure(keys, round));
                let result = measured.with_context(|| row.names.join(" vs "))?;
                let (name, subject, baseline) = (row.names[0], result[0], result[1]);
                eprintln!(
                    "round {} of {}, {name}: {subject:.0}, {baseline:.0}",
                    round + 1,
                    self.rounds
                );
                row.rounds.push(result);
            }
        }
        for Row { names: [name, baseline], by_latency, goal, rounds, .. } in rows {
            let unit = if by_latency { "p50 µs" } else { "ns/op" };
            table.named_row(&[name, baseline, unit], rounds.cells(|it| *it, goal));
        }
        table.row(self.retained_items()?);
        self.stalls()?.into_iter().for_each(|row| table.row(row));
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }

    /// CPU time and memory of idle nodes: the maximum over the three cluster nodes, and the value
    /// for the last node, which is standalone.
    fn idle(&self, nodes: [&Server; 4]) -> Result<[[Cell; 8]; 2]> {
        eprintln!("measuring idle nodes for {} s", self.idle);
        let cpu_ns = || nodes.iter().map(|node| total_cpu_ns(&[node])).collect::<Result<Vec<_>>>();
        let (before, started) = (cpu_ns()?, Instant::now());
        while started.elapsed().as_secs_f64() < self.idle {
            signals::check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        let (after, took_ns) = (cpu_ns()?, started.elapsed().as_nanos() as f64);
        let spent_ns = before.iter().zip(after).map(|(before, after)| after - before);
        let percent = spent_ns.map(|ns| ns as f64 / took_ns * 100.0);
        let mib = nodes.iter().map(|node| resident_mib(node));
        let max_and_standalone =
            |metrics: Vec<f64>| [metrics[..3].iter().copied().fold(0.0, f64::max), metrics[3]];
        let names = ["idle node", "standalone"];
        Ok([
            single_row(names, "CPU %", max_and_standalone(percent.collect())),
            single_row(names, "MiB", max_and_standalone(mib.collect::<Result<_>>()?)),
        ])
    }

    /// The memory limit divided by the number of items retained once the cache is full.
    fn retained_items(&self) -> Result<[Cell; 8]> {
        eprintln!("overfilling the cluster and a standalone node");
        let limit = format!("--max-memory={FULL_BYTES}");
        let core = self.cores.server_core;
        let [one, ..] = &start_three(&self.velodrome, [core; 3], &[&limit])?;
        let standalone =
            &Server::start("full node", Kind::Velodrome, &self.velodrome, &[core], &[limit])?;
        // Keys and values together take twice the memory limit.
        let keys = &shuffled_keys(FULL_BYTES / 40);
        let bytes_per_item = |node: &Server| {
            self.preload(node, keys)?;
            let items = query(node.address(), &[b"CLUSTER", b"STATS"])?;
            let items: serde_json::Value = serde_json::from_str(&items)?;
            let items = items["nodes"].as_array().into_iter().flatten();
            let items: u64 = items.filter_map(|node| node["items"].as_u64()).sum();
            anyhow::Ok(FULL_BYTES as f64 / items as f64)
        };
        let result = [bytes_per_item(one)?, bytes_per_item(standalone)?];
        let mut row = single_row(["memory limit per retained item", "standalone"], "bytes", result);
        // The cluster should retain at least 92 % as many items as a standalone node.
        row[7] = (1.0 / 0.92).into();
        Ok(row)
    }

    /// How long a key is unavailable for writes while a node joins or leaves.
    fn stalls(&self) -> Result<[[Cell; 8]; 2]> {
        eprintln!("adding and removing a fourth node");
        let keys = &shuffled_keys(self.keys);
        let preload = |node: &Server| self.preload(node, keys);
        let cores = [self.cores.server_core, self.cores.load_core];
        let stalls = stalls::measure(&self.velodrome, cores, preload)?;
        let row =
            |name, stall| single_row([name, "steady state"], "p99 ms", [stall, stalls.steady]);
        Ok([
            row("write stall during a join", stalls.join),
            row("write stall during a leave", stalls.leave),
        ])
    }

    /// A load generator run that replays `keys` against a local RESP port, pinned to `core`.
    fn load(&self, port: u16, keys: &Arc<Trace>, flags: &str, core: usize) -> (Target, Plan) {
        let address = Address::Tcp((Ipv4Addr::LOCALHOST, port).into());
        let mut plan = Plan { duration: self.seconds, cores: vec![core], ..Plan::of(flags) };
        plan.workload.trace = Some(keys.clone());
        (Target::at(address, Protocol::Resp), plan)
    }

    /// Writes all keys.
    fn preload(&self, to: &Server, keys: &Arc<Trace>) -> Result<()> {
        let (target, plan) = self.load(to.address().port(), keys, SET, self.cores.load_core);
        plan.preload(&target).with_context(|| to.name.clone())
    }

    /// One side of a comparison: sends the workload to `to` and measures the CPU time of `nodes`.
    fn side<'a>(
        &self,
        to: &Server,
        keys: &Arc<Trace>,
        flags: &str,
        nodes: &[&'a Server],
    ) -> Side<'a> {
        let load = self.load(to.address().port(), keys, flags, self.cores.load_core);
        Side { loads: vec![load], nodes: nodes.to_vec() }
    }

    /// Sends each of two shards the requests for its own keys, one shard at a time. The load
    /// generator runs on the idle shard's core, so both are measured alike on a two-core host.
    fn shard_by_shard<'a>(&self, node: &'a Server, keys: &Arc<Trace>) -> Result<Side<'a>> {
        let mut cores = [self.cores.server_core, self.cores.load_core];
        // Shards are assigned to cores in ascending order.
        cores.sort_unstable();
        let loads =
            endpoints(node)?.into_iter().zip(cores.into_iter().rev()).map(|(endpoint, core)| {
                self.load(endpoint.port, &endpoint.requests_for(keys), GET, core)
            });
        Ok(Side { loads: loads.collect(), nodes: vec![node] })
    }
}

impl<'a> Row<'a> {
    fn new(
        names: [&'static str; 2],
        goal: f64,
        sides: impl Fn(&[Arc<Trace>; 2]) -> Result<[Side<'a>; 2]> + 'a,
    ) -> Row<'a> {
        Row { names, by_latency: false, goal, sides: Box::new(sides), rounds: Rounds::default() }
    }

    /// Measures both sides.
    fn measure(&self, keys: &[Arc<Trace>; 2], round: usize) -> Result<Vec<f64>> {
        let sides = (self.sides)(keys)?;
        take_turns(round, 2, |side| sides[side].measure(self.by_latency))
    }
}

impl Side<'_> {
    /// CPU time per request in nanoseconds, or the median latency in microseconds.
    fn measure(&self, by_latency: bool) -> Result<f64> {
        let (before_ns, mut completed, mut p50_us) = (total_cpu_ns(&self.nodes)?, 0, 0.0);
        for (target, plan) in &self.loads {
            let outcome = measure_checked(plan, target, None)?;
            completed += outcome.completed;
            p50_us = outcome.metrics.p50_us;
        }
        let spent_ns = total_cpu_ns(&self.nodes)? - before_ns;
        Ok(if by_latency { p50_us } else { spent_ns as f64 / completed as f64 })
    }
}

/// `count` distinct keys, requested in random order.
fn shuffled_keys(count: u64) -> Arc<Trace> {
    let keys = (0..count).map(|number| format!("key:{number:020}").into_bytes());
    let keys: Vec<_> = keys.map(Vec::into_boxed_slice).collect();
    let mut requests: Vec<u32> = (0..keys.len() as u32).collect();
    requests.shuffle(&mut SmallRng::seed_from_u64(1));
    Arc::new(Trace { keys, requests, sizes: Vec::new() })
}

/// Drops the keys that are never requested, so that preloading does not write them.
fn retain_requested(all: &Trace) -> Arc<Trace> {
    let keys: Vec<_> = all.requests.iter().map(|it| all.keys[*it as usize].clone()).collect();
    Arc::new(Trace { requests: (0..keys.len() as u32).collect(), keys, sizes: Vec::new() })
}

/// A row for a single measurement, which has no range.
fn single_row([name, baseline]: [&str; 2], unit: &str, [subject, other]: [f64; 2]) -> [Cell; 8] {
    let [subject, other, ratio] = [subject, other, subject / other].map(Cell::from);
    [name.into(), baseline.into(), unit.into(), subject, other, ratio, "".into(), f64::NAN.into()]
}

/// Total CPU time of these nodes so far.
fn total_cpu_ns(nodes: &[&Server]) -> Result<u64> {
    nodes.iter().map(|node| cpu_ns(node.pid())).sum::<Option<u64>>().context("a node has exited")
}

fn resident_mib(node: &Server) -> Result<f64> {
    let bytes = resident_bytes(node.pid()).context("a node has exited")?;
    Ok(bytes as f64 / f64::from(1 << 20))
}
