//! Predicts throughput on several cores from what `velodrome-bench scale` has measured on one.
//!
//! Only the record's single-shard rows are inputs. Its rows for two shards check the model.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::machine::{Costs, Counts};
use super::{Popularity, Run, WORKLOADS, pipeline};

/// The directory with the `velodrome-bench scale` record that PERFORMANCE.md shows.
const RECORDS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/records/intel-xeon-2cpu-linux-7.3");
/// The record's `--connections-per-core`.
const CLIENTS_PER_SHARD: usize = 25;
/// A forwarded request is copied, and decoded by both shards.
const FORWARDED_BYTE_NS: u64 = 6;
/// A forwarded script is also placed and timed by both. With its bytes, that takes 3.2 µs in a
/// profile of two shards.
const FORWARDED_SCRIPT_NS: u64 = 2_400;
/// For each of the workloads: its table in the record, and its pipeline depth.
const ROWS: [(&str, u32); WORKLOADS.len()] = [
    ("get", 1),
    ("get", 16),
    ("set", 16),
    ("mget-10", 1),
    ("mget-100", 1),
    ("multi", 1),
    ("lock-script", 16),
    ("two-key-script", 1),
    ("job-script", 1),
];

/// A row of the record, converted from requests to pipelines.
struct Measured {
    pipelines_per_s: f64,
    server_ns: f64,
    generator_ns: f64,
}

fn scale_record() -> Value {
    let mut paths = std::fs::read_dir(RECORDS).unwrap().map(|entry| entry.unwrap().path());
    let path = paths.find(|path| path.to_string_lossy().ends_with("-scale.json")).unwrap();
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn measured(workload: &str, cores: u32) -> Measured {
    let (title, depth) = ROWS[WORKLOADS.iter().position(|it| *it == workload).unwrap()];
    let (depth, cores) = (f64::from(depth), f64::from(cores));
    let record = scale_record();
    let table =
        record["tables"].as_array().unwrap().iter().find(|it| it["title"] == title).unwrap();
    let is_wanted = |row: &&Value| row[0] == depth && row[1] == cores && row[2] == "velodrome";
    let row = table["rows"].as_array().unwrap().iter().find(is_wanted).unwrap();
    let cell = |name: &str| {
        let column = table["columns"].as_array().unwrap().iter().position(|it| it == name);
        row[column.unwrap()].as_f64().unwrap()
    };
    let pipelines_per_s = 1e3 * cell("k/s") / depth;
    Measured {
        pipelines_per_s,
        server_ns: cell("ns/op") * depth,
        generator_ns: 1e7 * cell("load CPU %") / pipelines_per_s,
    }
}

/// The costs with which one simulated shard takes the measured CPU time. The kernel's share is
/// what a GET costs beyond a pipelined one.
fn calibrated(workload: &'static str) -> Costs {
    let socket_ns = measured("get", 1).server_ns - measured("get-16", 1).server_ns / 16.0;
    let Counts { pipelines, commands, .. } = Run::saturated(workload, 1).counts();
    let commands_ns = (measured(workload, 1).server_ns - socket_ns) * pipelines as f64;
    let command_ns = (commands_ns / commands as f64) as u64;
    let forward_ns = forward_ns(workload);
    Costs { socket_ns: socket_ns as u64, command_ns, forward_ns, generator_ns: None }
}

/// What it costs to forward a request, or one key's part of it.
fn forward_ns(workload: &str) -> u64 {
    let request = &pipeline(workload, Popularity::Uniform, &mut SmallRng::seed_from_u64(1))[0];
    let parts = if request.starts_with("MGET") { request.matches(' ').count() } else { 1 };
    let script_ns = if request.starts_with("EVAL") { FORWARDED_SCRIPT_NS } else { 0 };
    Costs::NOMINAL.forward_ns + FORWARDED_BYTE_NS * (request.len() / parts) as u64 + script_ns
}

fn pipelines_per_s(run: Run) -> f64 {
    let Counts { pipelines, elapsed_ns, .. } = run.counts();
    1e9 * pipelines as f64 / elapsed_ns as f64
}

#[test]
fn two_shards_that_share_a_cpu_with_the_load_are_predicted_within_a_quarter() {
    let is_off = |workload: &&'static str| {
        let generator_ns = Some(measured(workload, 1).generator_ns as u64);
        let predicted = pipelines_per_s(Run {
            clients: 2 * CLIENTS_PER_SHARD,
            pause_ns: 0,
            pipelines: 2_000,
            costs: Costs { generator_ns, ..calibrated(workload) },
            ..Run::saturated(workload, 2)
        });
        let ratio = predicted / measured(workload, 2).pipelines_per_s;
        println!("{workload:9} 2 shards: {ratio:.2} of the measured throughput");
        (ratio - 1.0).abs() > 0.25
    };
    let off: Vec<_> = WORKLOADS.into_iter().filter(is_off).collect();
    assert!(off.is_empty(), "mispredicted: {off:?}");
}

#[test]
fn more_shards_are_predicted_to_be_faster() {
    let is_slower = |workload: &&'static str| {
        let costs = calibrated(workload);
        let rates = [1, 4, 16, 64].map(|shards| {
            pipelines_per_s(Run { costs, pipelines: 3_200, ..Run::saturated(workload, shards) })
        });
        let speed_ups = rates.map(|rate| rate / rates[0]);
        println!("{workload:9} 1, 4, 16 and 64 shards: {speed_ups:.1?} times one shard");
        !rates.is_sorted()
    };
    let slower: Vec<_> = WORKLOADS.into_iter().filter(is_slower).collect();
    assert!(slower.is_empty(), "slower with more shards: {slower:?}");
}
