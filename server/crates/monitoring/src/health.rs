//! A node's health: its alerts and what they were derived from.
//!
//! One thread updates it once a second. `doctor`, `/alerts`, `/metrics`, the dashboard and the
//! other nodes only read it, so they cannot disagree.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use velodrome_config::Config;
use velodrome_metrics::gauges::Snapshot;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;

use crate::alerts::KeptUsage;
use crate::alerts::{Alert, Alerts, Second, Transition};
use crate::backup::BackupStatus;
use crate::failovers::Failovers;
use crate::observation::{Observation, Persistence};
use crate::queues::eviction_problem;
use crate::sample::{MetricsReading, Sample};

/// The health of a node, and what it knows of the others.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The time of the latest update, by the clock of [`MetricsReading::at_ms`].
    pub at_ms: u64,
    /// The input of that update.
    pub observation: Observation,
    /// This node's alerts.
    pub alerts: Alerts,
    /// The firing alerts of all nodes, the most urgent first. Those about the whole cluster appear
    /// once. Empty on a standalone node.
    pub cluster_alerts: Vec<Alert>,
    /// The failovers that this node has seen.
    pub failovers: Failovers,
    /// What the other nodes that are up have recently reported.
    pub peers: BTreeMap<NodeId, HealthReport>,
    /// Workers have fetched jobs through this node.
    has_workers: bool,
}

/// What a node sends to the others about its health.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    /// Its firing alerts.
    pub alerts: Vec<Alert>,
    /// `None` without a data directory.
    pub persistence: Option<Persistence>,
    /// What it knows of the last backup.
    pub backup: BackupStatus,
    /// Workers have fetched jobs through it.
    pub has_workers: bool,
}

/// The reply to GAUGES.
#[derive(Serialize, Deserialize)]
pub struct GaugesReply {
    /// The metrics of each shard.
    #[serde(flatten)]
    pub reading: MetricsReading,
    /// The node's alerts.
    pub diagnosis: Diagnosis,
}

/// What `doctor` reports.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Diagnosis {
    /// As in [`Health::at_ms`].
    pub at_ms: u64,
    /// The name of the reporting node.
    pub node: String,
    /// The firing alerts of all nodes, and this node's faults whose alerts are still delayed or disabled.
    pub alerts: Vec<Alert>,
    /// The cluster has job queues.
    #[serde(default)]
    pub has_queues: bool,
}

impl Health {
    /// Evaluates the second between two readings. Returns the alerts that fired or resolved.
    pub fn update(
        &mut self,
        (before, now): (&MetricsReading, &MetricsReading),
        observation: Observation,
        (cluster, me): (&Cluster, NodeId),
        config: &Config,
    ) -> Vec<Transition> {
        // An isolated node would blame the others.
        if !observation.lacks_leader && cluster.id != 0 {
            self.failovers.update(now.at_ms, cluster);
        }
        let [sum_before, sum] = [before, now].map(|it| Snapshot::sum(it.shards.iter().copied()));
        self.has_workers = sum.queue_reads > 0;
        let second = Second {
            has_queues: self.has_queues(),
            sample: &Sample::between(before, now),
            errors: sum.errors.since(&sum_before.errors),
            queue_problem: eviction_problem(&sum, config),
            kept_usage: KeptUsage::of(&sum, config, now.memory_max_bytes),
            observation: &observation,
            failovers: &self.failovers,
            thresholds: config.alert_thresholds(),
            min_replicas_to_write: config.min_replicas_to_write,
            node: cluster
                .nodes
                .get(&me)
                .filter(|_| cluster.nodes.len() > 1)
                .map(|it| &*it.info.name),
            slowest_primary_disk: self.slowest_primary_disk(cluster),
        };
        let transitions = self.alerts.evaluate(&second);
        (self.at_ms, self.observation) = (now.at_ms, observation);
        transitions
    }

    /// Takes the reports of the other nodes, and merges their alerts with those of node `me`.
    pub fn merge(&mut self, cluster: &Cluster, me: NodeId, peers: BTreeMap<NodeId, HealthReport>) {
        let (own, mut all) = (self.report(), Vec::<Alert>::new());
        for (id, report) in [(&me, &own)].into_iter().chain(&peers) {
            for alert in &report.alerts {
                if !alert.is_about_cluster() {
                    let node = cluster.nodes.get(id).map(|it| it.info.name.clone());
                    all.push(Alert { node, ..alert.clone() });
                } else if all.iter().all(|known| known.name != alert.name) {
                    all.push(alert.clone());
                }
            }
        }
        all.sort_by_key(Alert::rank);
        (self.cluster_alerts, self.peers) = (all, peers);
    }

    /// What this node sends to the others.
    pub fn report(&self) -> HealthReport {
        let alerts = self.alerts.active().cloned().collect();
        let Observation { persistence, backup, .. } = &self.observation;
        HealthReport {
            alerts,
            persistence: persistence.clone(),
            backup: backup.clone(),
            has_workers: self.has_workers,
        }
    }

    fn slowest_primary_disk<'a>(&self, cluster: &'a Cluster) -> Option<(&'a str, u64)> {
        let disks = self.peers.iter().filter_map(|(id, report)| {
            let node = cluster.nodes.get(id).filter(|it| cluster.is_primary(it.info.member))?;
            let disk = report.persistence.as_ref().filter(|it| it.has_aof)?;
            Some((&*node.info.name, disk.slowest_write_us))
        });
        disks.max_by_key(|(_, write_us)| *write_us)
    }

    /// Queues look up missing keys all the time, so that the hit ratio says nothing about the cache.
    fn has_queues(&self) -> bool {
        self.has_workers || self.peers.values().any(|it| it.has_workers)
    }

    /// Everything that is wrong, for the `doctor` of this node, whose name is `node`.
    pub fn diagnosis(&self, node: &str) -> Diagnosis {
        let mut alerts = self.cluster_alerts.clone();
        for alert in self.alerts.active().chain(self.alerts.pending()) {
            let is_listed = |it: &Alert| {
                it.name == alert.name && it.node.as_deref().is_none_or(|it| it == node)
            };
            if !alerts.iter().any(is_listed) {
                alerts.push(alert.clone());
            }
        }
        alerts.sort_by_key(Alert::rank);
        Diagnosis {
            at_ms: self.at_ms,
            node: node.to_owned(),
            alerts,
            has_queues: self.has_queues(),
        }
    }
}
