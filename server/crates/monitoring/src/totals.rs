//! Cluster-wide metrics, aggregated from the reports that each node sends once a second.
//!
//! A [`Report`] is JSON, so that releases can add and remove metrics. It carries counters
//! rather than rates, so a lost report loses no requests, and histograms rather than percentiles, which
//! cannot be merged.

use std::collections::BTreeMap;

use serde::Serialize;
use velodrome_ring::NodeId;

use crate::health::HealthReport;
use crate::sample::{Cores, MetricsReading, Sample};

/// How long a report stays valid if the next one is late.
pub const REPORT_AGE_MS_MAX: u64 = 3_500;

/// What a node sends to the others.
#[derive(Serialize)]
pub struct Report {
    /// Its metrics.
    #[serde(flatten)]
    pub reading: MetricsReading,
    /// Its alerts and its data directory.
    #[serde(flatten)]
    pub health: HealthReport,
}

/// The latest reports of each node that has reported recently.
#[derive(Debug, Default)]
pub struct Totals(BTreeMap<NodeId, Reports>);

/// The last two reports of a node.
#[derive(Debug)]
struct Reports {
    before: MetricsReading,
    latest: MetricsReading,
    /// By the local clock. The timestamps in readings use the sender's clock.
    arrived_ms: u64,
}

impl Totals {
    /// Records new reports and drops the nodes whose reports are stale.
    pub fn update(
        &mut self,
        now_ms: u64,
        reports: impl IntoIterator<Item = (NodeId, MetricsReading)>,
    ) {
        for (node, latest) in reports {
            let before = self.0.remove(&node).map(|reports| reports.latest);
            let before = before.filter(|before| before.at_ms < latest.at_ms);
            let before = before.unwrap_or_else(|| latest.clone());
            self.0.insert(node, Reports { before, latest, arrived_ms: now_ms });
        }
        self.0.retain(|_, reports| now_ms <= reports.arrived_ms + REPORT_AGE_MS_MAX);
    }

    /// Drops a node that is down: the new primaries now count its keys.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// The latest sample of the whole cluster.
    pub fn cluster_sample(&self, now_ms: u64) -> Sample {
        sum(now_ms, self.0.values())
    }

    /// Whether a node has reported that it is about to stop.
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|reports| reports.latest.is_draining)
    }

    /// The microseconds per second that each user's commands take on all nodes.
    pub fn user_us_per_s(&self) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for Reports { before, latest, .. } in self.0.values() {
            for (user, us) in &latest.user_us {
                let added_us = us.saturating_sub(before.user_us.get(user).copied().unwrap_or(0));
                *sums.entry(user.clone()).or_default() +=
                    added_us * 1000 / (latest.at_ms - before.at_ms).max(1);
            }
        }
        sums
    }

    /// One node's contribution to the cluster sample; `None` if it has no recent report.
    pub fn node_sample(&self, node: NodeId) -> Option<Sample> {
        self.0.get(&node).map(|reports| sum(reports.arrived_ms, [reports]))
    }
}

/// Combines the last two reports of each node into one sample, without per-shard metrics.
fn sum<'a>(at_ms: u64, nodes: impl IntoIterator<Item = &'a Reports>) -> Sample {
    let readings: Vec<_> = nodes.into_iter().map(|node| (&node.before, &node.latest)).collect();
    Sample { cores: Cores::default(), ..Sample::from_nodes(at_ms, &readings) }
}

#[cfg(test)]
mod tests {
    use velodrome_metrics::gauges::Snapshot;

    use super::*;

    /// A report from a two-shard node. Each shard has executed `commands` commands with a latency of
    /// `us`.
    fn report(node: u64, at_ms: u64, commands: u64, us: u64) -> (NodeId, MetricsReading) {
        let mut shard =
            Snapshot { published_ms: at_ms, commands, items: 30, ..Snapshot::default() };
        shard.keys[0] = 10;
        shard.total.add(us, commands);
        (
            NodeId(node),
            MetricsReading {
                at_ms,
                memory_max_bytes: 100,
                shards: vec![shard; 2],
                ..Default::default()
            }
            .summed(),
        )
    }

    #[test]
    fn nodes_are_aggregated_despite_clock_skew() {
        let mut totals = Totals::default();
        totals.update(1_000, [report(1, 1_000, 0, 2), report(2, 70_000, 0, 900)]);
        totals.update(2_000, [report(1, 2_000, 490, 2), report(2, 71_000, 10, 900)]);
        let all = totals.cluster_sample(2_000);
        assert_eq!((all.ops, all.items, all.memory_max_bytes), (1_000, 40, 200));
        assert!(all.total.is_some_and(|total| total.p95_us == 2 && total.p99_us > 800));
        assert_eq!(totals.node_sample(NodeId(2)).map(|node| node.ops), Some(20));
    }

    #[test]
    fn a_late_report_causes_no_dip_or_spike_and_a_stale_node_is_dropped() {
        let mut totals = Totals::default();
        let ops = [true, true, false, true, false, false, false, false].into_iter().zip(1..).map(
            |(reports, s)| {
                totals.update(s * 1_000, reports.then(|| report(1, s * 1_000, s * 5, 2)));
                totals.cluster_sample(s * 1_000).ops
            },
        );
        assert_eq!(ops.collect::<Vec<_>>(), [0, 10, 10, 10, 10, 10, 10, 0]);
        assert_eq!(totals.node_sample(NodeId(1)), None);
    }

    #[test]
    fn reports_from_other_releases_are_parsed() {
        let json = r#"{"at_ms":1,"memory_max_bytes":2,"shards":[{"hits":3,"new":4}]}"#;
        assert_eq!(serde_json::from_str::<MetricsReading>(json).unwrap().shards[0].hits, 3);
    }
}
