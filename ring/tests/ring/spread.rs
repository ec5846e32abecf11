//! Tests that busy groups are balanced over the nodes that replicate them.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ids::GroupId;
use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo};
use velodrome_ring::replication::Member;
use velodrome_ring::{GROUP_COUNT, NodeId, spread};

fn cluster_of(nodes: u64) -> Cluster {
    let mut cluster = Cluster::new(Layout { copies: 3, virtual_nodes: 150 });
    cluster.apply(Change::Begin { id: 1, layout: cluster.layout });
    for node in 0..nodes {
        let info = NodeInfo {
            name: node.to_string(),
            member: Member { node: NodeId(node), incarnation: 1 },
            cores: 1,
            ..NodeInfo::default()
        };
        assert!(cluster.apply(Change::Join(info)));
    }
    cluster
}

fn lead(assignments: &[(u16, NodeId)]) -> Change {
    Change::Lead(assignments.iter().map(|&(group, node)| (GroupId::new(group), node)).collect())
}

/// Each node's load and its number of primary groups.
fn loads(cluster: &Cluster, costs_us: &[u64; GROUP_COUNT]) -> BTreeMap<NodeId, (u64, usize)> {
    let mut loads = BTreeMap::new();
    for (group, cost_us) in (0..).zip(costs_us) {
        let node = cluster.placement.group_owners(group)[0];
        let (busy_us, groups) = loads.entry(node).or_insert((0, 0));
        (*busy_us, *groups) = (*busy_us + cost_us, *groups + 1);
    }
    loads
}

#[test]
fn nodes_swap_primaries_until_the_load_is_balanced() {
    let mut rng = SmallRng::seed_from_u64(1);
    for round in 0..30 {
        let mut cluster = cluster_of(rng.random_range(3..9));
        // Some groups are as busy as a hundred others.
        let mut cost_us =
            |_| if rng.random_ratio(1, 40) { rng.random_range(0..100_000) } else { 1000 };
        let costs_us: [u64; GROUP_COUNT] = std::array::from_fn(&mut cost_us);
        let before = loads(&cluster, &costs_us);
        let most = |loads: &BTreeMap<_, (u64, usize)>| loads.values().map(|it| it.0).max();
        for _ in 0..20 {
            let assignments = spread(&cluster.placement, &costs_us);
            assert_eq!(cluster.apply(lead(&assignments)), !assignments.is_empty());
        }
        assert!(spread(&cluster.placement, &costs_us).is_empty(), "balancing converges");
        let after = loads(&cluster, &costs_us);
        // A busy group can only move to one of its replicas, which may also be busy.
        let mean = costs_us.iter().sum::<u64>() / after.len() as u64;
        assert!(
            most(&after) <= most(&before) && most(&after) < Some(mean * 3 / 2),
            "{round}: {after:?}, mean {mean}"
        );
        let groups = |loads: &BTreeMap<_, (u64, usize)>| loads.values().map(|it| it.1).collect();
        let (before, after): (Vec<_>, Vec<_>) = (groups(&before), groups(&after));
        assert_eq!(before, after, "each node keeps its number of primaries");
    }
}

#[test]
fn hottest_group_gets_a_node_almost_to_itself() {
    let mut cluster = cluster_of(3);
    let mut costs_us = [100; GROUP_COUNT];
    costs_us[7] = 900_000;
    // The other groups on its node also have some load.
    let node = cluster.placement.group_owners(7)[0];
    for (group, cost_us) in (0..).zip(&mut costs_us).filter(|(group, _)| *group != 7) {
        if cluster.placement.group_owners(group)[0] == node {
            *cost_us = 1000;
        }
    }
    for _ in 0..20 {
        cluster.apply(lead(&spread(&cluster.placement, &costs_us)));
    }
    let busiest = loads(&cluster, &costs_us)[&cluster.placement.group_owners(7)[0]].0;
    assert!(busiest < 920_000, "{busiest}");
}

#[test]
fn idle_nodes_swap_nothing() {
    let cluster = cluster_of(3);
    let mut costs_us = [0; GROUP_COUNT];
    assert!(spread(&cluster.placement, &costs_us).is_empty());
    costs_us[0] = 40_000;
    assert!(spread(&cluster.placement, &costs_us).is_empty());
    let empty = Cluster::new(cluster.layout);
    assert!(spread(&empty.placement, &[1_000_000; GROUP_COUNT]).is_empty());
}

#[test]
fn many_slightly_busy_groups_are_also_swapped() {
    let cluster = cluster_of(3);
    let busy = cluster.placement.group_owners(0)[0];
    let is_busy = |group| cluster.placement.group_owners(group)[0] == busy;
    let costs_us = std::array::from_fn(|group| if is_busy(group as u16) { 550 } else { 0 });
    let assignments = spread(&cluster.placement, &costs_us);
    let given = assignments.iter().filter(|(group, _)| is_busy(*group)).count();
    assert_eq!((given, assignments.len()), (32, 64));
}
