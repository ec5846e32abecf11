//! Named scenarios, each on its own node. They show what clients see while keys expire, memory is
//! full or the index grows, and how long the node's turns take meanwhile.

use std::collections::HashMap;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::load::{Metrics, Plan, Target, raise_fd_limit};
use crate::protocol::encode_line;
use crate::report::{Cell, Output, Record, Table};
use crate::server::{Kind, Server, query};
use crate::units::seconds;

#[derive(Args, Debug)]
pub struct Suite {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Extra flag for velodrome, such as --velodrome-arg=--driver=epoll; repeatable
    #[arg(long, value_name = "FLAG")]
    velodrome_arg: Vec<String>,
    /// Run only these scenarios
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Duration of each measurement [default: set by the scenario]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    seconds: Option<f64>,
    /// Multiplier for the number of keys
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// CPU cores for the node; only two-shard scenarios use the second
    #[arg(long, value_delimiter = ',', default_value = "0,1")]
    server_cores: Vec<usize>,
    /// CPU core for the load generator
    #[arg(long, default_value_t = 1)]
    load_core: usize,
    #[command(flatten)]
    output: Output,
}

/// A disturbance that runs concurrently with the workload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disturbance {
    Nothing,
    /// A client requests many values and reads none of them.
    StalledReader,
    /// FLUSHALL, while the load is running.
    Flush,
}

/// A scenario keeps its name, so that old and new records can be compared.
struct Scenario {
    name: &'static str,
    description: &'static str,
    shards: usize,
    max_memory: &'static str,
    /// Flags of `velodrome-bench load`, appended to [`DEFAULT_LOAD`].
    load: &'static str,
    disturbance: Disturbance,
}

const DEFAULT_LOAD: &str = "-c 50 --keys 1m --size 32 --read 1 -d 5s";

const fn scenario(name: &'static str, description: &'static str, load: &'static str) -> Scenario {
    Scenario {
        name,
        description,
        shards: 1,
        max_memory: "4gb",
        load,
        disturbance: Disturbance::Nothing,
    }
}

const SCENARIOS: &[Scenario] = &[
    scenario("get-32-p1", "reads of 32 bytes", "--preload"),
    scenario("set-32-p1", "writes of 32 bytes", "--preload --read 0"),
    scenario("get-32-p16", "reads, pipeline 16", "--preload -P 16"),
    scenario("set-32-p16", "writes, pipeline 16", "--preload -P 16 --read 0"),
    Scenario {
        shards: 2,
        ..scenario("cross-shard-p16", "reads, two shards, 50 % cross-shard", "--preload -P 16")
    },
    scenario("get-32-c5000", "reads over 5000 connections", "--preload -c 5000"),
    scenario("multi-key", "MGET and MSET of ten keys", "--preload --mix mget,mset"),
    scenario(
        "large-values",
        "values of 1 MiB, 90 % reads",
        "--preload -c 8 --keys 64 --size 1mib --read 0.9",
    ),
    Scenario {
        disturbance: Disturbance::StalledReader,
        ..scenario(
            "slow-reader",
            "reads while one client stalls",
            "--preload --keys 10k --size 16kib",
        )
    },
    scenario(
        "reconnect-storm",
        "a new connection every 10 reads",
        "--preload --reconnect-after 10",
    ),
    scenario("idle", "one read per second", "--preload -c 1 --keys 10 --rate 1 -d 20s"),
    scenario("ttl-churn", "50 % writes with a TTL of 1 to 3 s", "-P 16 --read 0.5 --ttl 1s-3s"),
    scenario(
        "expiry-5m",
        "reads while 5 million keys expire",
        "--preload -P 16 --keys 5m --ttl 15s -d 20s",
    ),
    Scenario {
        max_memory: "64mb",
        ..scenario(
            "eviction-churn",
            "50 % writes, dataset ten times the memory limit",
            "--preload -P 16 --draw zipf --size 100-1000 --read 0.5",
        )
    },
    scenario("overwrites", "overwrites of 50-150 bytes", "--preload -P 16 --size 50-150 --read 0"),
    Scenario {
        max_memory: "144mib",
        ..scenario(
            "overwrite-limit",
            "overwrites of 50-150 bytes at the memory limit",
            "--preload -P 16 --size 50-150 --read 0",
        )
    },
    scenario("index-growth", "new keys only", "-P 16 --keys 50m --draw sequential --read 0"),
    Scenario {
        disturbance: Disturbance::Flush,
        ..scenario(
            "flushall-20m",
            "reads while 20 million keys are flushed",
            "--preload -P 16 --keys 20m",
        )
    },
    Scenario {
        max_memory: "256mb",
        ..scenario(
            "large-churn",
            "50 % writes of 0.5-2 MiB, with eviction",
            "--preload -c 4 --keys 400 --size 512kib-2mib --read 0.5",
        )
    },
];

/// The node's own statistics on its turns: fields of INFO, and the columns for them.
const TURNS: [(&str, &str); 2] =
    [("turn_cpu_us_p99", "turn p99 µs"), ("turn_cpu_us_p9999", "turn p99.99 µs")];

impl Scenario {
    fn plan(&self) -> Plan {
        Plan::of(&format!("{DEFAULT_LOAD} {}", self.load))
    }
}

impl Suite {
    /// # Errors
    /// If a node fails to start or sends a wrong reply.
    pub fn run(&self) -> Result<()> {
        let names: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        if let Some(name) = self.only.iter().find(|name| !names.contains(&name.as_str())) {
            bail!("unknown scenario `{name}`; expected one of {}", names.join(", "));
        }
        raise_fd_limit(10_000);
        let turns = TURNS.map(|(_, column)| column);
        let columns = ["scenario", "description"].into_iter().chain(Metrics::COLUMNS).chain(turns);
        let mut table = Table::new("Single-node scenarios", columns);
        let is_selected =
            |name: &str| self.only.is_empty() || self.only.iter().any(|it| it == name);
        for scenario in SCENARIOS.iter().filter(|scenario| is_selected(scenario.name)) {
            eprintln!("{}: {}", scenario.name, scenario.description);
            let cells = self.measure(scenario).with_context(|| scenario.name.to_owned())?;
            table.named_row(&[scenario.name, scenario.description], cells);
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }

    fn measure(&self, scenario: &Scenario) -> Result<Vec<Cell>> {
        let mut flags = vec![format!("--max-memory={}", scenario.max_memory)];
        flags.extend(self.velodrome_arg.iter().cloned());
        let cores = self.server_cores.get(..scenario.shards);
        let cores = cores
            .with_context(|| format!("this scenario needs {} --server-cores", scenario.shards))?;
        let server = Server::start("velodrome", Kind::Velodrome, &self.velodrome, cores, &flags)?;
        let (node, target) = (server.address(), Target::of(&server));

        let mut plan = scenario.plan();
        plan.cores = vec![self.load_core];
        plan.duration = self.seconds.unwrap_or(plan.duration);
        plan.workload.keys = ((plan.workload.keys as f64 * self.scale) as u64).max(1);
        if std::mem::take(&mut plan.preload) {
            plan.preload(&target)?;
        }
        query(node, &[b"CONFIG", b"RESETSTAT"])?;
        let stalled = match scenario.disturbance {
            Disturbance::StalledReader => Some(stall(node)?),
            _ => None,
        };
        let flush = (scenario.disturbance == Disturbance::Flush).then(|| flush_soon(node));
        let outcomes = plan.measure(&target, &mut |_| {})?;
        drop(stalled);
        flush.map_or(Ok(()), |flush| flush.join().expect("the FLUSHALL thread does not panic"))?;

        let outcome = outcomes.last().expect("there is at least one measurement");
        outcome.check()?;
        let info = query(node, &[b"INFO", b"turns"])?;
        let info: HashMap<&str, &str> =
            info.lines().filter_map(|line| line.split_once(':')).collect();
        let turn = |(field, _): (&str, &str)| info.get(field)?.parse::<f64>().ok();
        let turns = TURNS.map(|it| Cell::from(turn(it).unwrap_or(f64::NAN)));
        Ok(outcome.metrics.cells().into_iter().chain(turns).collect())
    }
}

/// A client that requests 200 values and reads none of them until it is dropped.
fn stall(node: SocketAddr) -> Result<TcpStream> {
    let get = |number| encode_line(&format!("GET key:{number:020}"));
    let mut stream = TcpStream::connect(node)?;
    stream.write_all(&(0..200_u32).flat_map(get).collect::<Vec<u8>>())?;
    Ok(stream)
}

/// Sends FLUSHALL from another thread after 200 ms, once the load is running.
fn flush_soon(node: SocketAddr) -> JoinHandle<Result<()>> {
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(200));
        query(node, &[b"FLUSHALL"]).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_have_unique_names_and_valid_flags() {
        for (index, scenario) in SCENARIOS.iter().enumerate() {
            assert!(scenario.plan().workload.keys > 0);
            assert!(SCENARIOS[..index].iter().all(|other| other.name != scenario.name));
        }
    }
}
