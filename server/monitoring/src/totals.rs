//! The figures of the whole cluster, from what each node reports once a second.
//!
//! A report is a [`Reading`] in JSON, so releases may add and drop figures. It has counters instead of rates,
//! so a lost report loses no request, and buckets instead of percentiles, which could not be added up.

use std::collections::BTreeMap;

use velodrome_ring::NodeId;

use crate::sample::{Cores, Reading, Sample};

/// How long a report counts while the next one is late.
const REPORT_AGE_MS_MAX: u64 = 3_500;

/// The nodes that have reported lately.
#[derive(Debug, Default)]
pub struct Totals(BTreeMap<NodeId, Reports>);

/// The last two reports of a node.
#[derive(Debug)]
struct Reports {
    before: Reading,
    latest: Reading,
    /// By this node's clock. Readings go by their sender's.
    arrived_ms: u64,
}

impl Totals {
    /// Takes new reports, and forgets the nodes that have fallen silent.
    pub fn update(&mut self, now_ms: u64, reports: impl IntoIterator<Item = (NodeId, Reading)>) {
        for (node, latest) in reports {
            let before = self.0.remove(&node).map(|reports| reports.latest);
            let before = before.filter(|before| before.at_ms < latest.at_ms);
            let before = before.unwrap_or_else(|| latest.clone());
            self.0.insert(node, Reports { before, latest, arrived_ms: now_ms });
        }
        self.0.retain(|_, reports| now_ms <= reports.arrived_ms + REPORT_AGE_MS_MAX);
    }

    /// Stops counting a node that is down: the others count its keys now.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// The latest second of all nodes together.
    pub fn of_cluster(&self, now_ms: u64) -> Sample {
        sum(now_ms, self.0.values())
    }

    /// A node's part of that; `None` if it does not report.
    pub fn of_node(&self, node: NodeId) -> Option<Sample> {
        self.0.get(&node).map(|reports| sum(reports.arrived_ms, [reports]))
    }
}

fn sum<'a>(at_ms: u64, nodes: impl IntoIterator<Item = &'a Reports>) -> Sample {
    let readings: Vec<_> = nodes.into_iter().map(|node| (&node.before, &node.latest)).collect();
    Sample { cores: Cores::default(), ..Sample::of_nodes(at_ms, &readings) }
}

#[cfg(test)]
mod tests {
    use velodrome_metrics::gauges::Snapshot;

    use super::*;

    /// Of a node with two shards, each of which has run `commands` that took `us`.
    fn report(node: u64, at_ms: u64, commands: u64, us: u64) -> (NodeId, Reading) {
        let mut shard =
            Snapshot { published_ms: at_ms, commands, items: 30, ..Snapshot::default() };
        shard.keys[0] = 10;
        shard.total.add(us, commands);
        (NodeId(node), Reading { at_ms, memory_max_bytes: 100, shards: vec![shard; 2] }.summed())
    }

    #[test]
    fn nodes_add_up_whatever_their_clocks_show() {
        let mut totals = Totals::default();
        totals.update(1_000, [report(1, 1_000, 0, 2), report(2, 70_000, 0, 900)]);
        totals.update(2_000, [report(1, 2_000, 490, 2), report(2, 71_000, 10, 900)]);
        let all = totals.of_cluster(2_000);
        assert_eq!((all.ops, all.items, all.memory_max_bytes), (1_000, 40, 200));
        assert!(all.total.is_some_and(|total| total.p95_us == 2 && total.p99_us > 800));
        assert_eq!(totals.of_node(NodeId(2)).map(|node| node.ops), Some(20));
    }

    #[test]
    fn a_late_report_makes_no_dip_and_no_peak_and_a_silent_node_drops_out() {
        let mut totals = Totals::default();
        let ops = [true, true, false, true, false, false, false, false].into_iter().zip(1..).map(
            |(reports, s)| {
                totals.update(s * 1_000, reports.then(|| report(1, s * 1_000, s * 5, 2)));
                totals.of_cluster(s * 1_000).ops
            },
        );
        assert_eq!(ops.collect::<Vec<_>>(), [0, 10, 10, 10, 10, 10, 10, 0]);
        assert_eq!(totals.of_node(NodeId(1)), None);
    }

    #[test]
    fn reports_of_other_releases_are_understood() {
        let json = r#"{"at_ms":1,"memory_max_bytes":2,"shards":[{"hits":3,"new":4}]}"#;
        assert_eq!(serde_json::from_str::<Reading>(json).unwrap().shards[0].hits, 3);
    }
}
