//! Benchmarks collection commands and scripts against another server: CPU time, with
//! redis-benchmark as the client, and memory.
//!
//! Each collection has a million elements, so most commands miss the CPU caches.

mod overhead;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::commands::peer::WithPeer;
use crate::compare::redis_benchmark::{measure_costs, run};
use crate::report::{Output, Record, Table};
use crate::rounds::Rounds;
use crate::server::Server;
use crate::units::count;

/// Each command with its target CPU time as a fraction of Valkey's. `#` stands for a random number
/// below the element count, `NAMES` for the 50 fields of a small hash, and `SCORES` for as many
/// members with fractional scores.
const COMMANDS: &[(&str, f64)] = &[
    ("SADD set #", 0.85),
    ("SISMEMBER set #", 0.85),
    ("SRANDMEMBER set 10", 0.85),
    ("SADD tags NAMES", 0.85),
    ("HSET hash # value", 0.85),
    ("HGET hash #", 0.85),
    ("HMGET record NAMES", 0.85),
    ("HPEXPIREAT record 4102444800000 FIELDS 50 NAMES", 0.85),
    ("ZADD sorted # #", 0.6),
    ("ZADD board SCORES", 0.85),
    ("ZSCORE sorted #", 0.85),
    ("ZMSCORE ties # # # # # # # #", 0.85),
    ("ZMSCORE ranking NAMES", 0.85),
    ("ZINCRBY sorted 1 #", 0.85),
    ("ZRANK sorted #", 0.6),
    ("ZRANGEBYSCORE sorted # +inf LIMIT 0 100", 0.6),
    ("ZRANGE fractions 0 99 WITHSCORES", 0.6),
    ("ZREVRANGE sorted 0 4 WITHSCORES", 0.85),
    ("ZSCAN sorted 0", 0.85),
    ("ZSCAN ties 0", 0.85),
    ("RPUSH list #", 0.6),
    ("BRPOPLPUSH list list 1", 0.85),
    ("LPOP list", 0.6),
    ("LRANGE list 0 99", 0.6),
    ("XADD stream * field #", 0.6),
    ("XACK stream group #-0", 0.85),
    ("XAUTOCLAIM claims claims worker 0 0", 0.85),
    ("XREAD COUNT 10 STREAMS stream 0", 0.85),
    ("INCRBYFLOAT sum# 0.25", 0.85),
    ("PFADD visitors# #", 0.85),
    ("PFCOUNT visitors", 0.85),
    ("PFMERGE merged visitors", 0.85),
    ("PFCOUNT merged visitors", 0.85),
    ("BITOP XOR bits lock# lock# lock#", 0.85),
    ("BITFIELD counters INCRBY u8 0 1 INCRBY u8 60000 1", 0.85),
    ("SETBIT flags 100000 1", 0.85),
    ("HSCAN hash 0 COUNT 100", 0.85),
    ("SORT tags BY weight* GET data*", 0.85),
    ("DBSIZE", 0.85),
    ("INFO turns clients", 0.85),
    ("CLIENT LIST ID 1", 0.85),
    ("CONFIG SET hz 10", 0.85),
    ("SCAN 0 COUNT 500", 0.85),
    (EXTEND_LOCK_SCRIPT, 0.7),
];
/// A script that extends a lock if the client owns it: GET, compare, PEXPIRE. It contains no
/// spaces, because spaces separate arguments.
const EXTEND_LOCK_SCRIPT: &str = "EVAL return(redis.call('get',KEYS[1])==ARGV[1]and(redis.call('pexpire',KEYS[1],ARGV[2]))or(0)) \
                       1 lock# token 900000";
/// The commands that preload the collections. `PAIRS` stands for those fields with values, and `RANKED`
/// for four times as many with scores.
const PRELOAD_COMMANDS: &[&str] = &[
    "SET lock# token",
    "SADD set #",
    "SADD tags NAMES",
    "HSET hash # value",
    "HSET record PAIRS",
    "ZADD sorted # #",
    "ZADD fractions #.25 #",
    "ZADD ties 0 #",
    "ZADD ranking RANKED",
    "RPUSH list #",
    "XADD stream * field #",
    "XADD claims MAXLEN 10 * job #",
    "XGROUP CREATE claims claims 0",
    "XREADGROUP GROUP claims worker STREAMS claims >",
    "PFADD visitors #",
];
/// Preload requests per element. Random numbers repeat, so one request each would leave gaps.
const PRELOADS_PER_ELEMENT: u64 = 3;

#[derive(Args, Debug)]
pub struct Collections {
    #[command(flatten)]
    servers: WithPeer,
    /// Run only the commands that start with one of these prefixes
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of elements per collection
    #[arg(long, default_value = "1m", value_parser = count)]
    elements: u64,
    /// Number of requests per measurement
    #[arg(long, default_value = "500k", value_parser = count)]
    requests: u64,
    /// Pipeline depth: requests in flight per connection
    #[arg(short = 'P', long, default_value_t = 16)]
    pipeline: usize,
    #[command(flatten)]
    output: Output,
}

impl Collections {
    /// # Errors
    /// If a server fails to start or sends a wrong reply.
    pub fn run(&self) -> Result<()> {
        let commands: Vec<_> = COMMANDS.iter().filter(|(name, _)| self.is_selected(name)).collect();
        ensure!(
            !commands.is_empty() && self.rounds > 0,
            "nothing to compare; see --only and --rounds"
        );
        let servers = self.servers.start()?;
        servers.iter().try_for_each(|server| self.preload(server))?;
        let peer = self.servers.peer.name();
        let title =
            format!("ns/op of commands on {} elements, pipeline {}", self.elements, self.pipeline);
        let columns = ["command", "velodrome", &peer, "ratio", "range", "goal"];
        let mut table = Table::new(&title, columns);
        for (command, goal) in commands {
            let costs =
                Rounds::measure(self.rounds, 2, |_, at| self.measure(&servers[at], command))?;
            let is_script = *command == EXTEND_LOCK_SCRIPT;
            let name = if is_script { "EVAL: GET, compare, PEXPIRE" } else { command };
            let cells = costs.cells(|ns| *ns, *goal);
            eprintln!("{command}: {}", cells[2]);
            table.named_row(&[&name.replace('#', "N")], cells);
        }
        let mut tables = vec![table];
        if self.only.is_empty() {
            tables.push(overhead::table(&peer, || self.servers.start())?);
        }
        self.output.write(&Record { tables, ..Record::new() })
    }

    fn is_selected(&self, command: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|start| command.starts_with(start.as_str()))
    }

    fn preload(&self, server: &Server) -> Result<()> {
        let name = &server.name;
        // Preload only the keys that the selected commands use.
        let key = |command: &'static str| {
            command.split(' ').find(|word| word.starts_with(char::is_lowercase)).unwrap_or_default()
        };
        let is_used = |preload: &&&'static str| {
            COMMANDS.iter().any(|(it, _)| self.is_selected(it) && it.contains(key(preload)))
        };
        for command in PRELOAD_COMMANDS.iter().filter(is_used) {
            let requests =
                if command.contains('#') { self.elements * PRELOADS_PER_ELEMENT } else { 1 };
            eprintln!("preloading {name}: {command}");
            let flags = self.flags(command, requests.min(64) as usize, requests);
            run(server, self.servers.cores.load_core, &flags)
                .with_context(|| format!("{name}: {command}"))?;
        }
        Ok(())
    }

    /// Runs `command` with redis-benchmark and returns the server's CPU nanoseconds per request.
    fn measure(&self, server: &Server, command: &str) -> Result<f64> {
        let flags = self.flags(command, self.pipeline, self.requests);
        let result = measure_costs(server, self.servers.cores.load_core, self.requests, &flags);
        Ok(result.with_context(|| format!("{}: {command}", server.name))?.ns_per_op)
    }

    fn flags(&self, command: &str, pipeline: usize, requests: u64) -> String {
        let elements = self.elements;
        let fields = |value: &str| {
            (0..50).map(|n| format!("field:{n}{value}")).collect::<Vec<_>>().join(" ")
        };
        let scores: Vec<_> = (0..50).map(|n| format!("{} {n}", f64::from(n).sqrt())).collect();
        let ranked: Vec<_> = (0..200).map(|n| format!("{n}.5 field:{n}")).collect();
        let command = command
            .replace("RANKED", &ranked.join(" "))
            .replace('#', "__rand_int__")
            .replace(" SCORES", &format!(" {}", scores.join(" ")))
            .replace("PAIRS", &fields(" value"))
            .replace("NAMES", &fields(""));
        format!("-c 50 -P {pipeline} -n {requests} -r {elements} {command}")
    }
}
