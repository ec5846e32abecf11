//! Simulates replication under faults, and checks the clients' histories.
//!
//! `VELODROME_SEED=n` replays one seed and prints its events. `VELODROME_SEEDS=n` runs that many, from
//! the given one on.

use std::ops::Range;
use std::panic::{RefUnwindSafe, catch_unwind};

// The real source, compiled with fault injection enabled.
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../src/replication/mod.rs"]
mod replication;

#[allow(dead_code, unreachable_pub)]
#[path = "../../src/logs.rs"]
mod logs;

mod cluster;
mod history;
mod regrouping;
mod scenarios;

use cluster::Cluster;
use replication::{Fault, Level, plant};
use velodrome_ring::{NodeId, limits};

const FAULT_PHASE_MS: u64 = 2500;
const RECOVERY_MS: u64 = 2000;
const SEEDS: u64 = 500;
const FAULT_SEEDS: u64 = 6000;

/// Each with a seed that has detected it.
const FAULTS: [(Fault, u64); 8] = [
    (Fault::EarlyReport, 896),
    (Fault::DirtyRead, 23),
    (Fault::NoSeal, 64),
    (Fault::NoFence, 492),
    (Fault::EarlyAdmission, 32),
    (Fault::EarlyAck, 6),
    (Fault::LeastAdvanced, 0),
    (Fault::KeptTail, 31),
];

/// Runs one seed. Returns how many operations were confirmed, or what went wrong.
fn run(seed: u64, prepare: impl Fn(&mut Cluster)) -> Result<usize, String> {
    let mut cluster = Cluster::new(seed);
    prepare(&mut cluster);
    cluster.run_until(FAULT_PHASE_MS);
    cluster.heal();
    cluster.run_until(FAULT_PHASE_MS + RECOVERY_MS);
    let recovered = cluster.operations.len();
    cluster.run_until(cluster.now_ms + 500);
    cluster.stop_clients();
    cluster.run_until(cluster.now_ms + 500);
    if cluster.trace {
        cluster.operations.iter().for_each(|operation| println!("{operation:?}"));
    }
    history::check(&cluster.operations)?;
    let served = |operation: &&history::Operation| {
        operation.returned.is_some() && operation.level != Level::One
    };
    if cluster.operations[recovered..].iter().filter(served).count() < 10 {
        return Err(format!("no progress after the faults ended: {:?}", cluster.configuration));
    }
    let mut replicas =
        cluster.configuration.copies.iter().map(|replica| &cluster.nodes[replica.node.0 as usize]);
    let first = replicas.next().expect("a group has replicas");
    if let Some(other) = replicas.find(|other| other.store != first.store) {
        return Err(format!("{:?} and {:?} differ", first.member, other.member));
    }
    Ok(cluster.operations.iter().filter(served).count())
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

fn seeds() -> Range<u64> {
    let first = number("VELODROME_SEED");
    let count = number("VELODROME_SEEDS").unwrap_or(if first.is_some() { 1 } else { SEEDS });
    first.unwrap_or(0)..first.unwrap_or(0) + count
}

/// Runs all seeds, each on a cluster customised by `prepare`.
fn run_all(name: &str, prepare: impl Fn(u64, &mut Cluster) + RefUnwindSafe) {
    let (seeds, mut operations) = (seeds(), 0);
    for seed in seeds.clone() {
        let prepare = |cluster: &mut Cluster| {
            cluster.trace = seeds.end == seeds.start + 1;
            prepare(seed, cluster);
        };
        match catch_unwind(|| run(seed, prepare)) {
            Ok(Ok(count)) => operations += count,
            failed => panic!("replay with VELODROME_SEED={seed}: {failed:?}"),
        }
    }
    println!("{name}: seeds {seeds:?}: {operations} operations confirmed");
}

#[test]
fn histories_are_linearizable_under_faults() {
    run_all("failures", |_, _| {});
}

/// No confirmed write is lost if the replicas logged it before the power loss.
#[test]
fn histories_are_linearizable_across_a_cluster_wide_power_loss() {
    run_all("blackouts", |seed, cluster| {
        cluster.power_loss_ms = Some(100 + seed * 37 % (FAULT_PHASE_MS - 100));
    });
}

/// The seeds that search for a fault. The one that detected it last comes first, which only saves
/// time.
fn fault_seeds(likely: u64) -> impl Iterator<Item = u64> {
    [likely].into_iter().chain(0..FAULT_SEEDS)
}

/// The first seed that detects a fault.
fn first_failure(likely: u64, prepare: fn(&mut Cluster)) -> Option<u64> {
    let passes = |seed| matches!(catch_unwind(|| run(seed, prepare)), Ok(Ok(_)));
    fault_seeds(likely).find(|&seed| !passes(seed))
}

#[test]
fn injected_faults_are_detected() {
    let amnesia = first_failure(57, |cluster| cluster.amnesia = true);
    println!("Amnesia: {amnesia:?}");
    let stale_clocks = first_failure(5534, |cluster| cluster.stale_clocks = true);
    println!("Stale clocks: {stale_clocks:?}");
    let mut missed = Vec::new();
    for (fault, likely) in FAULTS {
        plant(Some(fault));
        let seed = first_failure(likely, |_| {});
        println!("{fault:?}: {seed:?}");
        if seed.is_none() {
            missed.push(fault);
        }
    }
    plant(None);
    assert!(missed.is_empty(), "no seed detected {missed:?}");
    assert!(amnesia.is_some() && stale_clocks.is_some());
}
