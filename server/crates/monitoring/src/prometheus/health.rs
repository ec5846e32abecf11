//! The alerts as metrics, and the measurements behind them.

use velodrome_metrics::gauges::Snapshot;
use velodrome_ring::SLOT_COUNT;
use velodrome_ring::vitals::SyncState;

use super::family::Families;
use super::{Scrape, if_known, seconds};
use crate::alerts::kinds::KINDS;
use crate::observation::{Observation, Persistence};

pub(super) fn add(all: &mut Families, scrape: &Scrape<'_>, sum: &Snapshot) {
    let alerts = KINDS.iter().map(|kind| {
        let is_firing = scrape.health.alerts.active().any(|alert| alert.name == kind.name);
        let labels =
            vec![("alert", kind.name.to_owned()), ("severity", kind.severity.name().to_owned())];
        (labels, f64::from(is_firing))
    });
    all.gauge("velodrome_alert_firing", "Whether a built-in alert is firing on the node")
        .series(alerts);
    let errors = |label: &'static str| {
        sum.errors
            .by_code()
            .map(move |(code, count)| (vec![(label, code.to_owned())], count as f64))
    };
    all.counter("velodrome_errors_total", "Error replies by their code").series(errors("code"));
    if scrape.config.metrics_redis_names {
        all.counter("redis_errors_total", "Error replies by their code").series(errors("err"));
    }
    let observation = &scrape.health.observation;
    add_cluster(all, scrape);
    add_network(all, observation);
    if let Some(persistence) = &observation.persistence {
        add_persistence(all, persistence);
    }
}

fn add_cluster(all: &mut Families, Scrape { cluster, health, .. }: &Scrape<'_>) {
    let Observation { awaits_cluster, lacks_leader, versions, .. } = &health.observation;
    let help =
        "Slots that lack a live primary, or a majority of replicas that are live and not sick";
    let unserved = if *awaits_cluster { SLOT_COUNT } else { cluster.unserved_slots };
    all.gauge("velodrome_slots_unserved", help).set(unserved as u64);
    let help =
        "Lowest number of replicas of any key that are live and not sick, including the primary";
    all.gauge("velodrome_replicas_min", help).set(cluster.replicas_min as u64);
    all.gauge("velodrome_replicas_wanted", "The cluster's replication factor")
        .set(cluster.replicas_wanted as u64);
    let replicas = health.observation.replicas.iter();
    let replicas: Vec<_> = replicas.map(|(name, it)| (vec![("node", name.clone())], *it)).collect();
    all.gauge("velodrome_replica_in_sync", "Whether a node's replicas could complete a quorum")
        .each(&replicas, |(state, _)| (*state == SyncState::InSync).into());
    all.gauge("velodrome_replica_lag_seconds", "Age of the oldest write that a node lacks")
        .each(&replicas, |(_, lag)| lag.age_ms as f64 / 1000.0);
    all.gauge("velodrome_has_leader", "Whether the node is standalone or has a Raft leader")
        .set((!(*awaits_cluster || *lacks_leader)).into());
    all.counter("velodrome_failovers_total", "Failovers that the node has seen, planned or not")
        .set(health.failovers.count());
    let help =
        "Failovers of groups that may have lost acknowledged writes, counted on the Raft leader";
    all.counter("velodrome_unclean_failovers_total", help)
        .set(health.observation.unclean_failovers);
    let versions = versions.iter().map(|(node, version)| {
        (vec![("node", node.clone()), ("version", version.to_owned())], 1.0)
    });
    let help = "Version and commit of each node that is up, in labels; always 1";
    all.gauge("velodrome_node_version", help).series(versions);
}

/// The worst of the paths to the other nodes, so that the series do not multiply with the nodes.
fn add_network(all: &mut Families, observation: &Observation) {
    let paths = || observation.paths.iter();
    let help = "Nodes that are up, and that the node cannot reach directly";
    all.gauge("velodrome_links_down", help).set(paths().filter(|it| it.is_silent).count() as u64);
    let help = "Fraction of recent round trips to other nodes that failed, from 0 to 1";
    all.gauge("velodrome_packet_loss_ratio", help).set_f64(observation.packet_loss().1);
    let round_trip_us = paths().filter_map(|path| path.round_trip_us).max().unwrap_or(0);
    all.gauge("velodrome_round_trip_seconds", "Round-trip time to the farthest other node")
        .set_f64(seconds(round_trip_us));
    let skew_ms = paths().filter_map(|path| path.clock_offset_ms).map(i64::unsigned_abs).max();
    all.gauge("velodrome_clock_skew_seconds", "Largest difference to the clock of another node")
        .set_f64(skew_ms.unwrap_or(0) as f64 / 1000.0);
}

fn add_persistence(all: &mut Families, persistence: &Persistence) {
    all.gauge("velodrome_disk_size_bytes", "Size of the disk of the data directory")
        .series(if_known(persistence.disk.map(|disk| disk.size_bytes)));
    all.gauge("velodrome_disk_free_bytes", "Free space on the disk of the data directory")
        .series(if_known(persistence.disk.map(|disk| disk.free_bytes)));
    let help = "Slowest write to the append-only log or the Raft log in the last second";
    all.gauge("velodrome_disk_write_seconds", help).set_f64(seconds(persistence.slowest_write_us));
    let help = "Whether the append-only log cannot be written, so that writes are rejected";
    all.gauge("velodrome_aof_unwritable", help).set(persistence.is_aof_unwritable.into());
    all.gauge("velodrome_snapshot_failed", "Whether the last snapshot could not be written")
        .set(persistence.has_snapshot_failed.into());
}
