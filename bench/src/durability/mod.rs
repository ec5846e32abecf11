//! Benchmarks persistence against Redis: write throughput with the append-only log (AOF), restart
//! time with a large dataset, and the impact of a snapshot on clients.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tempfile::TempDir;

use crate::limits::LOAD_WAIT_MAX;
use crate::load::{Plan, Target};
use crate::report::{Output, Record, Table};
use crate::rounds::{Rounds, median};
use crate::server::process::cpu_ns_of;
use crate::server::{Cores, Kind, Server, poll_until, query};
use crate::units::{count, seconds};

const KINDS: [Kind; 2] = [Kind::Velodrome, Kind::Redis];
const MODES: [&str; 3] = ["off", "everysec", "always"];
/// With `everysec`, pipelining exposes the CPU cost of the AOF. With `always`, many clients share
/// each fsync (group commit).
const PIPELINE: &str = "-c 50 -P 16 --size 32 --read 0 --keys 1m";
const SINGLE: &str = "-c 50 -P 1 --size 32 --read 0 --keys 1m";
/// Half of the commands during a snapshot are writes, so that a fork incurs copy-on-write.
const SNAPSHOT_WORKLOAD: &str = "-c 50 -P 1 --size 100 --read 0.5";
/// The request rate during a snapshot, as a fraction of peak throughput.
const LOAD_FRACTION: f64 = 0.2;
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args, Debug)]
pub struct Durability {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Directory for the servers' data; it should be on a real disk
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of one measurement
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = seconds)]
    seconds: f64,
    /// Number of keys for the restart and snapshot benchmarks
    #[arg(long, default_value = "5m", value_parser = count)]
    keys: u64,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

/// Client-visible latency and resource use during one measurement.
#[derive(Clone, Copy, Debug)]
struct Impact {
    /// CPU time of the serving threads per command.
    cpu_ns: f64,
    /// The p99 latency of SET, as reported by the server.
    p99_us: f64,
    /// Peak memory of the server and its child processes.
    mib: f64,
}

impl Durability {
    /// # Errors
    /// If a server fails to start or sends a wrong reply.
    pub fn run(&self) -> Result<()> {
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        let tables = vec![self.writes()?, self.restarts()?, self.snapshots()?];
        self.output.write(&Record { tables, ..Record::new() })
    }

    fn plan(&self, flags: &str) -> Plan {
        Plan { duration: self.seconds, cores: vec![self.cores.load_core], ..Plan::of(flags) }
    }

    /// Starts a server that stores its data in `data_dir`. `mode` is an `appendfsync` policy, or
    /// `off` for no AOF.
    fn start(&self, kind: Kind, mode: &str, data_dir: &Path) -> Result<Server> {
        let data_dir = fs::canonicalize(data_dir)?.display().to_string();
        let program =
            if kind == Kind::Velodrome { &self.velodrome } else { Path::new(kind.program()) };
        let flags = storage_flags(kind, mode, &data_dir);
        Server::start(name_of(kind), kind, program, &[self.cores.server_core], &flags)
    }

    fn data_dir(&self) -> Result<TempDir> {
        TempDir::with_prefix_in("velodrome-bench-", &self.dir).context("--dir")
    }

    /// Measures SET throughput with `appendfsync` `everysec` and `always`, and with the AOF off.
    fn writes(&self) -> Result<Table> {
        let columns = ["AOF", "load", "velodrome k/s", "redis k/s", "ratio", "vs AOF off"];
        let mut table = Table::new("SET with the append-only log", columns);
        for (mode, load, flags) in
            [(MODES[1], "50 clients, pipeline 16", PIPELINE), (MODES[2], "50 clients", SINGLE)]
        {
            let modes = [MODES[0], mode];
            // Indexed by mode, then server. Runs are interleaved so that noise affects all alike.
            let rates = Rounds::measure(self.rounds, 4, |_, at| {
                let data_dir = self.data_dir()?;
                let server = self.start(KINDS[at % 2], modes[at / 2], data_dir.path())?;
                Ok(self.plan(flags).measure_once(&Target::of(&server), None)?.metrics.k_per_s)
            })?;
            let ratio = |pair| median(rates.ratios(pair, |rate| *rate));
            for (mode, at) in modes.into_iter().zip([0, 2]) {
                let [own, other] = [at, at + 1].map(|at| median(rates.of(at).copied()));
                eprintln!("{mode}, {load}: {own:.0}k/s, Redis {other:.0}k/s");
                table.named_row(&[mode, load], [own, other, ratio([at, at + 1]), ratio([at, 0])]);
            }
        }
        Ok(table)
    }

    /// Measures how long a killed server takes to serve requests again.
    fn restarts(&self) -> Result<Table> {
        let title = format!("Seconds to load {} keys from the append-only log", self.keys);
        let mut table = Table::new(&title, ["server", "seconds"]);
        for kind in KINDS {
            let data_dir = self.data_dir()?;
            let server = self.start(kind, MODES[1], data_dir.path())?;
            let mut plan = self.plan(PIPELINE);
            plan.workload.keys = self.keys;
            plan.preload(&Target::of(&server))?;
            // Writes from the last second may not be on disk yet.
            thread::sleep(Duration::from_secs(2));
            drop(server);
            let mut times = Vec::new();
            for _ in 0..self.rounds {
                let started = Instant::now();
                let server = self.start(kind, MODES[1], data_dir.path())?;
                let is_serving = || Ok(query(server.address(), &[b"PING"]).is_ok());
                ensure!(poll_until(LOAD_WAIT_MAX, is_serving)?, "timed out loading the AOF");
                times.push(started.elapsed().as_secs_f64());
            }
            let time = median(times.into_iter());
            eprintln!("{} loads {} keys in {time:.2} s", name_of(kind), self.keys);
            table.row([name_of(kind).into(), time.into()]);
        }
        Ok(table)
    }

    /// Measures CPU time, p99 latency and memory during BGSAVE, against a baseline without it.
    fn snapshots(&self) -> Result<Table> {
        let columns = ["server", "metric", "unit", "snapshot", "baseline", "ratio"];
        let mut table = Table::new("Impact of a snapshot", columns);
        for kind in KINDS {
            let data_dir = self.data_dir()?;
            let server = self.start(kind, MODES[1], data_dir.path())?;
            let mut plan = self.plan(SNAPSHOT_WORKLOAD);
            plan.workload.keys = self.keys;
            plan.preload(&Target::of(&server))?;
            let peak = plan.measure_once(&Target::of(&server), None)?.metrics.k_per_s;
            let rate = (peak * 1000.0 * LOAD_FRACTION) as u64;
            let (mut baseline, mut saving) = (Vec::new(), Vec::new());
            for _ in 0..self.rounds {
                baseline.push(measure_impact(&plan, &server, rate, false)?);
                saving.push(measure_impact(&plan, &server, rate, true)?);
            }
            let mut row = |name: &str, unit: &str, metric: fn(&Impact) -> f64| {
                let [with, without] =
                    [&saving, &baseline].map(|all| median(all.iter().map(metric)));
                let ratio =
                    median(saving.iter().zip(&baseline).map(|(a, b)| metric(a) / metric(b)));
                eprintln!("{}, {name}: {with:.0} {unit} instead of {without:.0}", name_of(kind));
                table.named_row(&[name_of(kind), name, unit], [with, without, ratio]);
            };
            row("CPU time of the serving threads", "ns/op", |it| it.cpu_ns);
            row("p99 of SET on the server", "µs", |it| it.p99_us);
            row("memory", "MiB", |it| it.mib);
        }
        Ok(table)
    }
}

fn storage_flags(kind: Kind, mode: &str, data_dir: &str) -> Vec<String> {
    let mut flags = vec![if kind == Kind::Velodrome { "--data-dir" } else { "--dir" }, data_dir];
    if mode != MODES[0] {
        // Redis needs `--appendonly yes`; Velodrome takes the flag without a value.
        let yes = (kind != Kind::Velodrome).then_some("yes");
        flags.extend(["--appendonly"].into_iter().chain(yes).chain(["--appendfsync", mode]));
    }
    flags.into_iter().map(str::to_owned).collect()
}

fn name_of(kind: Kind) -> &'static str {
    if kind == Kind::Velodrome { "velodrome" } else { kind.program() }
}

/// Sends commands at `rate`. With `saves`, the server writes snapshots back to back meanwhile.
fn measure_impact(plan: &Plan, server: &Server, rate: u64, saves: bool) -> Result<Impact> {
    let (node, pid, is_done, bytes) =
        (server.address(), server.pid(), AtomicBool::new(false), AtomicU64::new(0));
    query(node, &[b"CONFIG", b"RESETSTAT"])?;
    // Redis serves clients on its main thread.
    let cpu = || cpu_ns_of(pid, "shard").filter(|ns| *ns > 0).or(cpu_ns_of(pid, "redis-server"));
    let before = cpu().context("the server has exited")?;
    let outcome = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                bytes.fetch_max(memory_bytes(pid), Ordering::Relaxed);
                if saves {
                    // BGSAVE fails while the previous snapshot is still being written.
                    let _ = query(node, &[b"BGSAVE"]);
                }
                thread::sleep(MEMORY_SAMPLE_INTERVAL);
            }
        });
        let outcome = plan.measure_once(&Target::of(server), Some(rate));
        is_done.store(true, Ordering::Relaxed);
        outcome
    })?;
    let cpu_ns = (cpu().context("the server has exited")? - before) as f64;
    let impact = Impact {
        cpu_ns: cpu_ns / outcome.completed as f64,
        p99_us: p99_of_set(node)?,
        mib: bytes.into_inner() as f64 / f64::from(1 << 20),
    };
    let persistence = || query(node, &[b"INFO", b"persistence"]);
    poll_until(Duration::MAX, || Ok(!persistence()?.contains("rdb_bgsave_in_progress:1")))?;
    Ok(impact)
}

fn p99_of_set(node: SocketAddr) -> Result<f64> {
    let info = query(node, &[b"INFO", b"latencystats"])?;
    let line = info.lines().find_map(|line| line.strip_prefix("latency_percentiles_usec_set:"));
    let p99 = line.and_then(|line| line.split(',').find_map(|part| part.strip_prefix("p99=")));
    Ok(p99.context("INFO latencystats has no p99 for SET")?.parse()?)
}

/// The proportional set size (PSS) of a process and its children, so shared pages count once.
fn memory_bytes(pid: u32) -> u64 {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let children = children.unwrap_or_default();
    let children = children.split_ascii_whitespace().filter_map(|child| child.parse().ok());
    let pss_bytes = |pid: u32| -> Option<u64> {
        let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
        Some(line.split_ascii_whitespace().next()?.parse::<u64>().ok()? * 1024)
    };
    std::iter::once(pid).chain(children).filter_map(pss_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_spaces_stays_one_argument() {
        assert_eq!(storage_flags(Kind::Velodrome, "off", "/a b"), ["--data-dir", "/a b"]);
        assert_eq!(
            storage_flags(Kind::Redis, "always", "/a b"),
            ["--dir", "/a b", "--appendonly", "yes", "--appendfsync", "always"]
        );
    }
}
