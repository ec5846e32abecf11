//! Measures how long a command on a large collection stalls the other clients of its core.

use std::time::Instant;

use anyhow::{Context, Result};
use clap::Args;

use super::client::{Client, max_stall_us};
use super::cpu_ns_when_idle;
use super::peer::WithPeer;
use crate::protocol::encode_line;
use crate::report::{Output, Record, Table};
use crate::rounds::Rounds;
use crate::server::{Server, info_number, query};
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
    #[command(flatten)]
    servers: WithPeer,
    /// Elements in each collection
    #[arg(long, default_value = "500k", value_parser = count)]
    elements: u64,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    #[command(flatten)]
    output: Output,
}

impl LongCommands {
    /// # Errors
    /// If a server fails to start or rejects a request.
    pub fn run(&self) -> Result<()> {
        let servers = self.servers.start()?;
        self.servers.cores.pin_to_load_core()?;
        let preload = preload(self.elements);
        for server in &servers {
            eprintln!("preloading {}", server.name);
            Client::connect(server, 1, 1)?.exchange(&preload, 4)?;
        }

        let times = Rounds::measure(self.rounds, 2, |_, at| {
            let (server, mut times) = (&servers[at], Vec::new());
            // Both are on one core, where the other's background threads would add stalls.
            servers[1 - at].suspend()?;
            for command in COMMANDS {
                if at == 0 {
                    query(server.address(), &[b"CONFIG", b"RESETSTAT"])?;
                }
                let (stall_ms, took_ms) = measure(server, command)?;
                let turn_ms = if at == 0 { longest_turn_ms(server)? } else { f64::NAN };
                times.push([stall_ms, took_ms, turn_ms]);
            }
            servers[1 - at].resume()?;
            Ok(times)
        })?;
        let peer = self.servers.peer.name();
        let columns = ["command", "max stall ms", &peer, "duration ms", &peer, "longest turn ms"];
        let mut table = Table::new(&format!("Commands on {} elements", self.elements), columns);
        for (index, command) in COMMANDS.into_iter().enumerate() {
            let name = command.split(' ').next().unwrap_or(command);
            let medians = (0..5).map(|column| times.median(column % 2, |it| it[index][column / 2]));
            table.named_row(&[name], medians);
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }
}

/// Runs a command once. Returns the longest wait of another client, and the time until the reply
/// has been read, in milliseconds.
fn measure(server: &Server, command: &str) -> Result<(f64, f64)> {
    signals::check()?;
    cpu_ns_when_idle(server)?;
    let (request, started) = (encode_line(command), Instant::now());
    let stall_us =
        max_stall_us(server, &request, 1).with_context(|| format!("{}: {command}", server.name))?;
    Ok((stall_us / 1e3, started.elapsed().as_secs_f64() * 1e3))
}

/// The most CPU time that Velodrome has spent between two polls of its sockets, since its statistics
/// were reset. It covers the work after a reply, and no delay of the client's CPU.
pub(super) fn longest_turn_ms(server: &Server) -> Result<f64> {
    cpu_ns_when_idle(server)?;
    Ok(info_number(server, "turns", "turn_cpu_us_max")? / 1e3)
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
            encode_line(&batch.iter().fold(start.to_owned(), |line, at| line + &element(*at)))
        })
    });
    requests.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Kind;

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
