//! Follows the cluster state, to find the failovers and the nodes that fail repeatedly.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use utoipa::ToSchema;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

/// Failovers to keep.
const RECENT_MAX: usize = 100;
/// The groups of one node may fail over at different times within this period.
const FAILOVER_MS_MAX: u64 = 10_000;
/// How long a node's failures are remembered.
pub(crate) const FAILURE_MEMORY_MS: u64 = 120_000;

/// Replicas were promoted because their primary failed or handed over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// When this node noticed it, as Unix time in milliseconds.
    pub at_ms: u64,
    /// The name of the former primary.
    pub from: String,
}

/// The failovers and node failures that this node has seen since it started.
#[derive(Clone, Debug, Default)]
pub struct Failovers {
    /// The latest primary of each group.
    primaries: Vec<Option<Member>>,
    nodes: BTreeMap<NodeId, NodeRecord>,
    recent: VecDeque<Failover>,
    count: u64,
}

#[derive(Clone, Debug)]
struct NodeRecord {
    name: String,
    /// Its incarnation; `None` while it is down.
    live: Option<Member>,
    failures_ms: Vec<u64>,
}

impl Failovers {
    /// Compares the cluster state with the previous one.
    pub(crate) fn update(&mut self, at_ms: u64, cluster: &Cluster) {
        self.find_failures(at_ms, cluster);
        self.primaries.resize(cluster.groups.len(), None);
        for (known, group) in self.primaries.iter_mut().zip(&cluster.groups) {
            let Some(primary) = group.configuration.primary else { continue };
            let Some(former) = known.replace(primary).filter(|it| *it != primary) else { continue };
            let Some(state) = cluster.nodes.get(&former.node) else { continue };
            let is_rebalance = cluster.is_live(former) && !state.is_yielding;
            let is_same =
                |it: &Failover| it.from == state.info.name && at_ms < it.at_ms + FAILOVER_MS_MAX;
            if !is_rebalance && !self.recent.iter().any(is_same) {
                self.recent.push_front(Failover { at_ms, from: state.info.name.clone() });
                self.recent.truncate(RECENT_MAX);
                self.count += 1;
            }
        }
    }

    /// The latest failovers, newest first.
    pub fn recent(&self) -> impl Iterator<Item = &Failover> {
        self.recent.iter()
    }

    /// The number of all failovers.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// How often each node has recently gone down or restarted, by name.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (&str, usize)> {
        self.nodes.values().map(|node| (node.name.as_str(), node.failures_ms.len()))
    }

    fn find_failures(&mut self, at_ms: u64, cluster: &Cluster) {
        self.nodes.retain(|id, _| cluster.nodes.contains_key(id));
        for (id, state) in &cluster.nodes {
            let live = (!state.is_down).then_some(state.info.member);
            let new =
                || NodeRecord { name: state.info.name.clone(), live, failures_ms: Vec::new() };
            let node = self.nodes.entry(*id).or_insert_with(new);
            node.failures_ms.retain(|failed_ms| at_ms < failed_ms + FAILURE_MEMORY_MS);
            if std::mem::replace(&mut node.live, live).is_some_and(|before| Some(before) != live) {
                node.failures_ms.push(at_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ring::cluster::{Change, NodeInfo};

    use super::*;

    #[test]
    fn a_failure_counts_once_and_a_rebalance_is_no_failover() {
        let member = |node, incarnation| Member { node: NodeId(node), incarnation };
        let info = |member: Member| NodeInfo {
            name: format!("n{}", member.node.0),
            member,
            cores: 1,
            ..NodeInfo::default()
        };
        let (mut cluster, mut failovers) =
            (Cluster::alone(info(member(1, 1))), Failovers::default());
        cluster.apply(Change::Join(info(member(2, 1))));
        failovers.update(0, &cluster);
        cluster.groups[0].configuration.primary = Some(member(2, 1));
        failovers.update(1_000, &cluster);
        assert_eq!(failovers.count(), 0);

        cluster.apply(Change::Down { member: member(1, 1), is_down: true });
        for group in [1, 2] {
            cluster.groups[group].configuration.primary = Some(member(2, 1));
            failovers.update(1_000 + 1_000 * group as u64, &cluster);
        }
        assert!(failovers.recent().eq([&Failover { at_ms: 2_000, from: "n1".into() }]));

        // The first restart ends the failure above. The second is too quick for the node to be down.
        for incarnation in [2, 3] {
            cluster.apply(Change::Join(info(member(1, incarnation))));
            failovers.update(2_000 + 1_000 * incarnation, &cluster);
        }
        assert!(failovers.failures().eq([("n1", 2), ("n2", 0)]));
        failovers.update(5_000 + FAILURE_MEMORY_MS, &cluster);
        assert!(failovers.failures().all(|(_, count)| count == 0));
    }
}
