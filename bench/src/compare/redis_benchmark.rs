//! Drives redis-benchmark as an alternative load generator. It is widely installed and can send any
//! command.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Load;
use crate::load::Metrics;
use crate::server::{Server, process::total_cpu_ns};

/// Requests per measurement, multiplied by the pipeline depth up to a maximum. They keep a core
/// busy for a few seconds.
const REQUESTS: u64 = 100_000;
const REQUESTS_FACTOR_MAX: u64 = 16;

/// Writes most of the keys, with the names that redis-benchmark uses.
pub(super) fn preload(server: &Server, load: &Load, core: usize) -> Result<()> {
    let requests = load.plan.workload.keys * 2;
    run(server, core, &flags_of(load, 64, requests, "set")).map(drop)
}

pub(super) fn measure(server: &Server, load: &Load, core: usize) -> Result<Metrics> {
    let pipeline = load.plan.pipeline as u64;
    let requests = REQUESTS * pipeline.min(REQUESTS_FACTOR_MAX);
    let test = if load.name.starts_with("GET") { "get" } else { "set" };
    measure_costs(server, core, requests, &flags_of(load, pipeline, requests, test))
}

/// Runs redis-benchmark with `flags`, which must send `requests` requests, and measures the
/// server's CPU time.
pub(crate) fn measure_costs(
    server: &Server,
    core: usize,
    requests: u64,
    flags: &str,
) -> Result<Metrics> {
    let cpu_ns = || total_cpu_ns(&server.pids()).context("the server exited");
    let before_ns = cpu_ns()?;
    let found = run(server, core, flags)?;
    let spent_ns = cpu_ns()?.saturating_sub(before_ns);
    Ok(Metrics { ns_per_op: spent_ns as f64 / requests as f64, ..found })
}

fn flags_of(load: &Load, pipeline: u64, requests: u64, test: &str) -> String {
    let (keys, size) = (load.plan.workload.keys, load.plan.workload.size.end());
    let connections = load.plan.connections;
    format!("-c {connections} -P {pipeline} -n {requests} -r {keys} -d {size} -t {test}")
}

/// Runs redis-benchmark on a core. `flags` may end with a command.
pub(crate) fn run(server: &Server, core: usize, flags: &str) -> Result<Metrics> {
    let port = server.address().port();
    let flags = format!("-c {core} redis-benchmark -h 127.0.0.1 -p {port} --csv {flags}");
    let output = Command::new("taskset").args(flags.split(' ')).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "redis-benchmark failed: {text}{errors}");
    parse_csv(&text)
        .with_context(|| format!("cannot parse the output of redis-benchmark: {text:?}"))
}

/// Parses the line of `"test","rps","avg","min","p50","p95","p99","max"`. Times are in
/// milliseconds.
fn parse_csv(csv: &str) -> Option<Metrics> {
    let fields = csv.lines().last()?.split("\",\"").skip(1).map(|field| field.trim_matches('"'));
    let fields: Vec<f64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [per_s, _, _, p50_ms, _, p99_ms, max_ms] = fields[..] else { return None };
    Some(Metrics {
        k_per_s: per_s / 1000.0,
        p50_us: p50_ms * 1000.0,
        p99_us: p99_ms * 1000.0,
        max_us: max_ms * 1000.0,
        ..Metrics::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_csv_output() {
        let head = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\",\
                    \"p95_latency_ms\",\"p99_latency_ms\",\"max_latency_ms\"";
        let line = "\"GET\",\"200000.50\",\"3.8\",\"0.2\",\"2.25\",\"7.5\",\"7.5\",\"7.625\"";
        let found = parse_csv(&format!("{head}\n{line}\n")).unwrap();
        assert_eq!((found.k_per_s, found.p50_us, found.max_us), (200.0005, 2250.0, 7625.0));
        assert!(parse_csv(head).is_none() && parse_csv("ERR unknown command").is_none());
    }
}
