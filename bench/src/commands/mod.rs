//! Benchmarks single-key and multi-key string commands, other than GET and SET, against another
//! server.
//!
//! Each measurement draws its keys at random from a million, so they miss the CPU caches.

pub mod bloom;
mod client;
pub mod json;
pub mod long;
mod module;
mod numpy;
pub(crate) mod peer;
pub mod search;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use self::client::{Client, max_stall_us};
use self::peer::WithPeer;
use crate::protocol::{encode_line, encode_words};
use crate::report::{Output, Record, Table};
use crate::rounds::Rounds;
use crate::server::process::cpu_ns;
use crate::server::{POLL_INTERVAL, Server};
use crate::units::count;

const VALUE: &[u8] = b"a value with thirty-two bytes...";
/// A rate limiter's transaction, as redis-py's `pipeline()` sends it.
const TRANSACTION: &str = "MULTI INCR EXPIRE EXEC";
/// Single-key commands, with the arguments that follow the key.
const SINGLE_KEY_COMMANDS: &[(&str, &[&[u8]])] = &[
    ("TTL", &[]),
    ("GETRANGE", &[b"4", b"19"]),
    ("APPEND", &[b"more"]),
    ("PUBLISH", &[VALUE]),
    (TRANSACTION, &[]),
];
/// Multi-key commands, with the arguments that follow each key. MSET restores what DEL removed.
const MULTI_KEY_COMMANDS: &[(&str, &[&[u8]])] =
    &[("MGET", &[]), ("EXISTS", &[]), ("DEL", &[]), ("MSET", &[VALUE])];
/// Target CPU time per key for multi-key commands, as a fraction of the peer's.
const GOAL: f64 = 0.5;
/// Keys per measurement, unless a single request has more.
const KEYS_MEASURED: usize = 100_000;
/// Most polls while waiting for a server to finish background work, which is when its CPU use drops
/// below 10 %.
const POLLS_MAX: usize = 100;
/// Approximate number of keys in flight, over up to 50 connections with a pipeline depth of up to
/// 16.
const KEYS_IN_FLIGHT: usize = 8_000;

#[derive(Args, Debug)]
pub struct Commands {
    #[command(flatten)]
    servers: WithPeer,
    /// Keys per request, comma-separated; 1 selects the single-key commands
    #[arg(long, value_delimiter = ',', default_value = "10,100,1k,10k,100k,1", value_parser = count)]
    counts: Vec<u64>,
    /// Number of rounds
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Number of keys to preload into each server
    #[arg(long, default_value = "1m", value_parser = count)]
    keys: u64,
    #[command(flatten)]
    output: Output,
}

/// A command and its number of keys.
#[derive(Clone, Copy)]
struct Request {
    name: &'static str,
    args_after_key: &'static [&'static [u8]],
    keys: usize,
}

/// What a request costs one server in one round.
#[derive(Clone, Copy)]
struct Cost {
    ns_per_key: f64,
    /// The highest latency that another client sees while one such request runs.
    stall_us: f64,
}

impl Commands {
    /// # Errors
    /// If a server fails to start or rejects a request.
    pub fn run(&self) -> Result<()> {
        let fits = |count: &u64| (1..=self.keys).contains(count);
        ensure!(self.counts.iter().all(fits), "--counts must be 1 to --keys");
        let servers = self.servers.start()?;
        self.servers.cores.pin_to_load_core()?;

        let keys: Vec<u64> = (0..self.keys).collect();
        let preload = Request { name: "MSET", args_after_key: &[VALUE], keys: 100 }.encode(&keys);
        for server in &servers {
            eprintln!("preloading {}", server.name);
            Client::connect(server, 1, 1)?.exchange(&preload, 16)?;
        }
        let peer = self.servers.peer.name();
        let columns =
            ["command", "keys", "ns/key", &peer, "ratio", "range", "goal", "max stall µs", &peer];
        let mut table = Table::new(&format!("Commands on {} strings", self.keys), columns);
        for count in self.counts.iter().map(|count| *count as usize) {
            let commands = if count == 1 { SINGLE_KEY_COMMANDS } else { MULTI_KEY_COMMANDS };
            let request = |&(name, args_after_key)| Request { name, args_after_key, keys: count };
            let requests: Vec<Request> = commands.iter().map(request).collect();
            let requests_each = (KEYS_MEASURED.div_ceil(count) + 1).min(keys.len() / count);
            let costs = Rounds::measure(self.rounds, 2, |round, at| {
                let mut rng = SmallRng::seed_from_u64((count * self.rounds + round) as u64);
                let drawn: Vec<u64> =
                    keys.sample(&mut rng, requests_each * count).copied().collect();
                let measure = |it: &Request| it.measure(&servers[at], &it.encode(&drawn));
                requests.iter().map(measure).collect::<Result<Vec<Cost>>>()
            })?;
            let goal = if count > 1 { GOAL } else { f64::NAN };
            for (index, request) in requests.iter().enumerate() {
                let names = [request.name.into(), (count as f64).into()].into_iter();
                let stalls = [0, 1].map(|at| costs.median(at, |it| it[index].stall_us));
                table.row(names.chain(costs.cells(|it| it[index].ns_per_key, goal)).chain(stalls));
            }
            eprintln!("measured requests with {count} keys");
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }
}

impl Request {
    /// Encodes as many requests as it takes to cover `keys`.
    fn encode(self, keys: &[u64]) -> Vec<Vec<u8>> {
        let encode = |keys: &[u64]| {
            if self.name == TRANSACTION {
                return transaction(keys[0]);
            }
            let names: Vec<String> = keys.iter().map(|key| format!("key:{key:020}")).collect();
            let mut words = vec![self.name.as_bytes()];
            for name in &names {
                words.push(name.as_bytes());
                words.extend(self.args_after_key);
            }
            encode_words(&words)
        };
        keys.chunks(self.keys).map(encode).collect()
    }

    /// Sends all requests but the last at full speed to measure CPU time, then the last on its own
    /// to measure how long it stalls other clients.
    fn measure(self, server: &Server, requests: &[Vec<u8>]) -> Result<Cost> {
        let (last, rest) =
            requests.split_last().filter(|(_, rest)| !rest.is_empty()).context("too few --keys")?;
        let in_flight = (KEYS_IN_FLIGHT / self.keys).max(1);
        let pipeline = in_flight.min(16);
        let replies = self.name.split(' ').count();
        let mut client = Client::connect(server, (in_flight / pipeline).min(50), replies)?;
        let ns_per_key =
            client.cpu_ns_each(server, rest, pipeline).context(self.name)? / self.keys as f64;
        Ok(Cost { ns_per_key, stall_us: max_stall_us(server, last, replies)? })
    }
}

/// Encodes [`TRANSACTION`] for counter `number`.
fn transaction(number: u64) -> Vec<u8> {
    let key = format!("hits:{number:020}");
    ["MULTI", &format!("INCR {key}"), &format!("EXPIRE {key} 600"), "EXEC"]
        .map(encode_line)
        .concat()
}

/// The server's CPU time once it has finished background work, such as freeing memory.
pub(crate) fn cpu_ns_when_idle(server: &Server) -> Result<u64> {
    let spent_ns = || cpu_ns(server.pid()).context("the server exited");
    let mut last_ns = spent_ns()?;
    for _ in 0..POLLS_MAX {
        std::thread::sleep(POLL_INTERVAL);
        let before_ns = std::mem::replace(&mut last_ns, spent_ns()?);
        if u128::from(last_ns.saturating_sub(before_ns)) < POLL_INTERVAL.as_nanos() / 10 {
            break;
        }
    }
    Ok(last_ns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::{Kind, query};

    #[test]
    fn sends_each_request_once_and_fails_on_an_error_reply() {
        let kind = Kind::Redis;
        if !kind.is_installed() {
            return println!("skipped: {} is not installed", kind.program());
        }
        let server = Server::start("it", kind, kind.program().as_ref(), &[0], &[]).unwrap();
        let keys: Vec<u64> = (0..10_000).collect();
        let measure = |name, args_after_key| {
            let request = Request { name, args_after_key, keys: 10 };
            request.measure(&server, &request.encode(&keys))
        };
        assert!(measure("MSET", &[VALUE]).unwrap().stall_us > 0.0);
        let info = query(server.address(), &[b"INFO", b"keyspace", b"commandstats"]).unwrap();
        assert!(info.contains("keys=10000,") && info.contains("mset:calls=1000,"), "{info}");
        let transaction = Request { name: TRANSACTION, args_after_key: &[], keys: 1 };
        transaction.measure(&server, &transaction.encode(&keys)).unwrap();
        let info = query(server.address(), &[b"INFO", b"keyspace"]).unwrap();
        assert!(info.contains("keys=20000,expires=10000,"), "{info}");
        let error = format!("{:#}", measure("GET", &[]).err().unwrap());
        assert!(error.contains("wrong number of arguments"), "{error}");
    }
}
