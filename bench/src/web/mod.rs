//! Measures the impact of an HTTP flood on Redis clients.
//!
//! The node runs at a fifth of its peak throughput. In every other measurement its HTTP port is
//! also flooded and `/metrics` is scraped once per second. The shard and the HTTP thread share one
//! core, which is the worst case. CPU time is that of the shard only.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::limits::REPLY_WAIT_MAX;
use crate::load::{Plan, Stage, Target, run};
use crate::report::{Output, Record, Table};
use crate::rounds::{Rounds, median, take_turns};
use crate::server::port::ReservedPort;
use crate::server::process::cpu_ns_of;
use crate::server::{Cores, Kind, Server, query};
use crate::units::seconds;

const MIX: &str = "-c 50 -P 1 --size 100 --read 0.9 --keys 100k";
/// The request rate, as a fraction of peak throughput.
const LOAD_FRACTION: f64 = 0.2;
/// HTTP connections that send requests back to back.
const FLOODERS: usize = 32;
const SCRAPE_EVERY: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub struct Web {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Number of rounds; each round measures once with the flood and once without
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Duration of one measurement
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = seconds)]
    seconds: f64,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    /// CPU time of the shard per command.
    cpu_ns: f64,
    /// The p99 latency of GET as reported by the node, including queueing.
    p99_us: f64,
    http_per_s: f64,
}

impl Web {
    /// # Errors
    /// If the node fails to start or sends a wrong reply.
    pub fn run(&self) -> Result<()> {
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        let http_port = ReservedPort::new()?;
        let (http, core) = (http_port.address(), self.cores.server_core);
        let flags = [format!("--http-port={}", http.port())];
        let node = &Server::start("node", Kind::Velodrome, &self.velodrome, &[core], &flags)?;
        let plan =
            Plan { duration: self.seconds, cores: vec![self.cores.load_core], ..Plan::of(MIX) };
        let target = Target::of(node);
        plan.preload(&target)?;
        let peak = run(&plan, &target, Stage::Measure { rate: None }, &mut |_| {})?.metrics.k_per_s;
        let rate = (peak * 1000.0 * LOAD_FRACTION) as u64;
        eprintln!("peak throughput {peak:.0}k/s; measuring at {}k/s", rate / 1000);

        let mut rounds = Rounds::default();
        for round in 0..self.rounds {
            // The flooded node is the first contestant, but the quiet one begins.
            let samples =
                take_turns(round + 1, 2, |at| self.measure(node, &plan, rate, http, at == 0))?;
            let (flooded, baseline) = (samples[0], samples[1]);
            eprintln!("round {} of {}: {baseline:.0?}, {flooded:.0?}", round + 1, self.rounds);
            rounds.push(samples);
        }
        let columns = ["metric", "unit", "flooded", "quiet", "ratio", "range", "goal"];
        let mut table = Table::new("Redis clients during an HTTP flood", columns);
        table.named_row(&["CPU time of the shard", "ns/op"], rounds.cells(|it| it.cpu_ns, 1.1));
        table.named_row(&["p99 of GET on the node", "µs"], rounds.cells(|it| it.p99_us, 1.5));
        let per_s = median(rounds.of(0).map(|flooded| flooded.http_per_s));
        eprintln!("HTTP throughput during the flood: {per_s:.0}/s");
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }

    /// Sends commands at `rate`, and floods the HTTP port if `is_flooded`.
    fn measure(
        &self,
        node: &Server,
        plan: &Plan,
        rate: u64,
        http: SocketAddr,
        is_flooded: bool,
    ) -> Result<Sample> {
        query(node.address(), &[b"CONFIG", b"RESETSTAT"])?;
        let (stop, completed) = (&AtomicBool::new(false), &AtomicU64::new(0));
        let shard_ns = || cpu_ns_of(node.pid(), "shard-").context("the node has exited");
        thread::scope(|threads| {
            if is_flooded {
                for _ in 0..FLOODERS {
                    threads.spawn(move || {
                        flood(http, "/cache/key:1", Duration::ZERO, stop, completed)
                    });
                }
                threads.spawn(move || flood(http, "/metrics", SCRAPE_EVERY, stop, completed));
            }
            let before_ns = shard_ns();
            let outcome = plan.measure_once(&Target::of(node), Some(rate));
            let after_ns = shard_ns();
            stop.store(true, Ordering::Relaxed);
            let (outcome, spent_ns) = (outcome?, after_ns? - before_ns?);
            Ok(Sample {
                cpu_ns: spent_ns as f64 / outcome.completed as f64,
                p99_us: p99_us(http)?,
                http_per_s: completed.load(Ordering::Relaxed) as f64 / self.seconds,
            })
        })
    }
}

/// The p99 latency of GET as reported by the node, including queueing.
fn p99_us(http: SocketAddr) -> Result<f64> {
    let mut stream = TcpStream::connect(http)?;
    stream.set_read_timeout(Some(REPLY_WAIT_MAX))?;
    stream.write_all(b"GET /latency HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) =
        response.split_once("\r\n\r\n").context("invalid HTTP response from /latency")?;
    let response: Value = serde_json::from_str(body)?;
    let commands = response["commands"].as_array().context("/latency has no list of commands")?;
    let get = commands.iter().find(|command| command["name"] == "get");
    get.and_then(|get| get["total"]["p99Us"].as_f64()).context("/latency has no p99 for GET")
}

/// Requests `path` in a loop until `stop` is set.
fn flood(http: SocketAddr, path: &str, pause: Duration, stop: &AtomicBool, completed: &AtomicU64) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let mut buffer = vec![0; 1 << 20];
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut stream) = TcpStream::connect(http) else { continue };
        // Without a timeout, a hung node would block the benchmark forever.
        if stream.set_read_timeout(Some(REPLY_WAIT_MAX)).is_err() {
            continue;
        }
        while !stop.load(Ordering::Relaxed) {
            let sent = stream.write_all(request.as_bytes());
            if sent.is_err() || !matches!(stream.read(&mut buffer), Ok(1..)) {
                break;
            }
            completed.fetch_add(1, Ordering::Relaxed);
            thread::sleep(pause);
        }
    }
}
