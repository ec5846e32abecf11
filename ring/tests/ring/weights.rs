//! Placement on nodes of different sizes, and the balance of a node's cores.

use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo};
use velodrome_ring::planner::Planner;
use velodrome_ring::replication::Member;
use velodrome_ring::{GROUP_COUNT, NodeId, Weight, even_out_cores, spread_weighted};

/// A served cluster of durable nodes, each given as memory, cores and zone.
fn cluster_of(nodes: &[(u32, u16, Option<&str>)]) -> Cluster {
    let layout = Layout { copies: 3, virtual_nodes: 150 };
    let mut cluster = Cluster::new(layout);
    cluster.apply(Change::Begin { id: 1, layout });
    for (number, (_, cores, zone)) in (0..).zip(nodes) {
        cluster.apply(join(number, 1, *cores, *zone));
    }
    Planner::new(nodes.len(), 1_000)
        .plan(0, &cluster)
        .changes
        .into_iter()
        .for_each(|it| _ = cluster.apply(it));
    cluster
}

fn join(number: u64, incarnation: u64, cores: u16, zone: Option<&str>) -> Change {
    let (member, zone) = (Member { node: NodeId(number), incarnation }, zone.map(str::to_owned));
    Change::Join(NodeInfo { member, cores, zone, is_durable: true, ..NodeInfo::default() })
}

fn weighed(nodes: &[(u32, u16, Option<&str>)]) -> Cluster {
    let mut cluster = cluster_of(nodes);
    let weights =
        (0..).zip(nodes).map(|(at, it)| (NodeId(at), Weight { memory_mib: it.0, cores: it.1 }));
    cluster.apply(Change::Weigh(weights.collect()));
    cluster
}

fn owners(cluster: &Cluster) -> impl Iterator<Item = &[NodeId]> {
    (0..GROUP_COUNT as u16).map(|group| cluster.placement.group_owners(group))
}

/// Asserts how many groups each node has among the first `depth` owners, within 6 %.
#[track_caller]
fn assert_shares(cluster: &Cluster, depth: usize, expected: &[usize]) {
    let count = |node| owners(cluster).filter(|it| it[..depth].contains(node)).count();
    let found: Vec<usize> = cluster.nodes.keys().map(count).collect();
    let is_near =
        |(found, expected): (&usize, &usize)| found.abs_diff(*expected) <= expected * 6 / 100 + 1;
    assert!(found.iter().zip(expected).all(is_near), "{found:?} instead of {expected:?}");
}

#[test]
fn replicas_follow_memory_and_primaries_follow_cores() {
    let cluster =
        weighed(&[(100, 2, None), (200, 2, None), (200, 4, None), (300, 4, None), (400, 4, None)]);
    assert_shares(&cluster, 3, &[128, 256, 256, 384, 512]);
    assert_shares(&cluster, 1, &[64, 64, 128, 128, 128]);
}

#[test]
fn a_huge_node_has_each_group_once() {
    let cluster = weighed(&[(9_000, 1, None), (100, 1, None), (100, 1, None), (100, 1, None)]);
    assert_shares(&cluster, 3, &[512, 341, 341, 341]);
}

#[test]
fn zones_take_precedence_over_weights() {
    let zones =
        [(100, 1, Some("a")), (400, 1, Some("b")), (100, 1, Some("b")), (100, 1, Some("c"))];
    assert_shares(&weighed(&zones), 3, &[512, 410, 102, 512]);
}

#[test]
fn a_restart_moves_nothing_and_a_leave_little_more_than_its_groups() {
    let sizes: Vec<_> = (0..8).map(|at| (100 + 100 * (at % 2), 4, None)).collect();
    let mut cluster = weighed(&sizes);
    let before = cluster.clone();
    cluster.apply(join(1, 2, 4, None));
    assert_eq!(cluster.placement, before.placement);
    cluster.apply(Change::Leave(NodeId(0)));
    let added = owners(&cluster)
        .zip(owners(&before))
        .map(|(now, before)| now.iter().filter(|it| !before.contains(it)).count());
    let left = owners(&before).filter(|it| it.contains(&NodeId(0))).count();
    assert!(added.sum::<usize>() <= left * 5 / 4);
}

#[test]
fn a_node_with_more_cores_is_not_overloaded_by_its_share() {
    let cluster = weighed(&[(100, 8, None), (100, 2, None), (100, 2, None)]);
    let costs_us = std::array::from_fn(|group| 1_000 + group as u64 % 7 * 300);
    assert_eq!(spread_weighted(&cluster.placement, &costs_us, &cluster.weights), []);
}

#[test]
fn cores_of_durable_nodes_lead_about_equally_many_groups() {
    for count in [3, 5, 9, 12] {
        let mut cluster = cluster_of(&vec![(100, 8, None); count]);
        let loads = |cluster: &Cluster, node: NodeId| {
            let mut loads = [0; 8];
            for (_, group) in owners(cluster).zip(&cluster.groups).filter(|(it, _)| it[0] == node) {
                loads[group.core(node).unwrap().index()] += 1;
            }
            loads
        };
        let before = cluster.clone();
        cluster.apply(Change::Lead(even_out_cores(&before)));
        for node in cluster.nodes.keys() {
            let (before, now) = (loads(&before, *node), loads(&cluster, *node));
            let sum: usize = now.iter().sum();
            assert_eq!(sum, before.iter().sum());
            assert!(
                now.iter().all(|load| *load <= sum * 12 / 80 + 2),
                "{count} nodes: {now:?}, before {before:?}"
            );
        }
    }
}
