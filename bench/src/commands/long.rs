//! Measures how long a command on a large collection stalls the other clients of its core.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rustix::thread::{CpuSet, sched_setaffinity};
use velodrome_protocol::resp::encode_command;

use super::client::{Client, max_stall_us};
use super::cpu_ns_when_idle;
use crate::compare::median;
use crate::report::{Cell, Output, Record, Table};
use crate::server::{Cores, Kind, Server, query};
use crate::signals;
use crate::units::count;

/// The commands, in order. The first does no work, so its stall is the host's. The last one removes
/// half of what the one before it stores.
const COMMANDS: [&str; 10] = [
    "BLPOP absent 0.5",
    "HGETALL hash",
    "SMEMBERS set",
    "LRANGE list 0 -1",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "SORT list",
    "GEOSEARCH points FROMLONLAT 5 5 BYRADIUS 2000 km ASC",
    "SINTERSTORE result set set",
    "ZUNIONSTORE result 2 sorted set WEIGHTS 1 0",
    "ZREMRANGEBYSCORE result -inf (0",
];
/// Elements that one request adds to a collection.
const BATCH_LEN: usize = 500;

#[derive(Args, Debug)]
pub struct LongCommands {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Server to compare against
    #[arg(long, default_value = "valkey")]
    peer: Kind,
    /// Elements in each collection
    #[arg(long, default_value = "500k", value_parser = count)]
    elements: u64,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

impl LongCommands {
    /// # Errors
    /// If a server fails to start or rejects a request.
    pub fn run(&self) -> Result<()> {
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        let start = |name, kind, program| {
            Server::start(name, kind, program, &[self.cores.server_core], &[])
        };
        let velodrome = start("velodrome", Kind::Velodrome, &self.velodrome)?;
        let servers = [velodrome, start("peer", self.peer, Path::new(self.peer.program()))?];
        let mut core = CpuSet::new();
        core.set(self.cores.load_core);
        sched_setaffinity(None, &core).context("cannot run on --load-core")?;
        let preload = preload(self.elements);
        for server in &servers {
            eprintln!("preloading {}", server.name);
            Client::connect(server, 1, 1)?.exchange(&preload, 4)?;
        }

        // By command, then by column.
        let mut samples = COMMANDS.map(|_| [const { Vec::new() }; 5]);
        for round in 0..self.rounds {
            for (command, samples) in COMMANDS.iter().zip(&mut samples) {
                query(servers[0].address(), &[b"CONFIG", b"RESETSTAT"])?;
                for at in [round % 2, 1 - round % 2] {
                    // Both are on one core, where the other's background threads would add stalls.
                    servers[1 - at].suspend()?;
                    let (stall_ms, took_ms) = measure(&servers[at], command)?;
                    servers[1 - at].resume()?;
                    samples[at].push(stall_ms);
                    samples[2 + at].push(took_ms);
                }
                samples[4].push(longest_turn_ms(&servers[0])?);
            }
        }
        let peer = self.peer.name();
        let columns = ["command", "max stall ms", &peer, "duration ms", &peer, "longest turn ms"];
        let mut table = Table::new(&format!("Commands on {} elements", self.elements), columns);
        for (command, samples) in COMMANDS.into_iter().zip(samples) {
            let name = command.split(' ').next().unwrap_or(command);
            let medians = samples.map(|column| Cell::from(median(column.into_iter())));
            table.row([name.into()].into_iter().chain(medians));
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }
}

/// Runs a command once. Returns the longest wait of another client, and the time until the reply
/// has been read, in milliseconds.
fn measure(server: &Server, command: &str) -> Result<(f64, f64)> {
    signals::check()?;
    cpu_ns_when_idle(server)?;
    let (request, started) = (encode(command), Instant::now());
    let stall_us =
        max_stall_us(server, &request, 1).with_context(|| format!("{}: {command}", server.name))?;
    Ok((stall_us / 1e3, started.elapsed().as_secs_f64() * 1e3))
}

/// The most CPU time that Velodrome has spent between two polls of its sockets, since its statistics
/// were reset. It covers the work after a reply, and no delay of the client's CPU.
pub(super) fn longest_turn_ms(server: &Server) -> Result<f64> {
    cpu_ns_when_idle(server)?;
    let info = query(server.address(), &[b"INFO", b"turns"])?;
    let us = info.lines().find_map(|line| line.strip_prefix("turn_cpu_us_max:"));
    Ok(us.context("INFO has no turn_cpu_us_max")?.parse::<f64>()? / 1e3)
}

/// The requests that fill the collections. Scores are spread evenly around 0.
fn preload(elements: u64) -> Vec<Vec<u8>> {
    let numbers: Vec<u64> = (0..elements).collect();
    let scrambled = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
    let degrees = |bits: u64| (bits % 4096) as f64 / 409.6;
    let point = |at| format!("{} {}", degrees(scrambled(at)), degrees(scrambled(at) >> 12));
    let adds: [(&str, &dyn Fn(u64) -> String); 5] = [
        ("HSET hash", &|at| format!(" member:{at} value:{at}")),
        ("SADD set", &|at| format!(" member:{at}")),
        ("RPUSH list", &|at| format!(" {}", scrambled(at))),
        ("ZADD sorted", &|at| format!(" {} member:{at}", scrambled(at) as i64 - (1 << 23))),
        ("GEOADD points", &|at| format!(" {} member:{at}", point(at))),
    ];
    let requests = adds.into_iter().flat_map(|(start, element)| {
        numbers.chunks(BATCH_LEN).map(move |batch| {
            encode(&batch.iter().fold(start.to_owned(), |line, at| line + &element(*at)))
        })
    });
    requests.collect()
}

fn encode(line: &str) -> Vec<u8> {
    let mut request = Vec::new();
    encode_command(&mut request, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_runs_and_the_last_removes_half() {
        let kind = Kind::Redis;
        if !kind.is_installed() {
            return println!("skipped: {} is not installed", kind.program());
        }
        let server = Server::start("it", kind, kind.program().as_ref(), &[0], &[]).unwrap();
        Client::connect(&server, 1, 1).unwrap().exchange(&preload(1000), 4).unwrap();
        for command in COMMANDS {
            measure(&server, command).unwrap();
        }
        let script = b"return 'tenths:' .. math.floor(redis.call('ZCARD', 'result') / 100 + 0.5)";
        let left = query(server.address(), &[b"EVAL", script, b"0"]).unwrap();
        assert!(left.contains("tenths:5"), "{left}");
    }
}
