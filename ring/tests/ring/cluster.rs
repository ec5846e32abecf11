//! Tests of the cluster state: how changes apply, and how groups are assigned to cores.

use std::ops::RangeInclusive;

use velodrome_ids::{GroupId, ShardId, Slot};
use velodrome_ring::cluster::{
    Change, Cluster, GROUP_COUNT, Layout, NodeInfo, Primaries, UserList,
};
use velodrome_ring::limits::USERS_BYTES_MAX;
use velodrome_ring::replication::{Learner, Member, Proposal};
use velodrome_ring::{NodeId, SLOT_COUNT};

pub(crate) fn info(node: u64, incarnation: u64, cores: u16) -> NodeInfo {
    NodeInfo {
        name: format!("node-{node}"),
        member: Member { node: NodeId(node), incarnation },
        peer_address: format!("10.0.0.{node}:7000"),
        client_host: format!("10.0.0.{node}"),
        resp_port: 6379,
        cluster_port: 6379,
        cores,
        ..NodeInfo::default()
    }
}

/// The maximal slot ranges that are served by one core, in order.
fn core_ranges(cluster: &Cluster) -> Vec<(RangeInclusive<Slot>, (NodeId, ShardId))> {
    cluster.ranges_by(|group| {
        let node = group.configuration.primary?.node;
        Some((node, group.core(node)?))
    })
}

/// A cluster whose groups have their initial replicas.
pub(crate) fn cluster(nodes: u64, copies: usize, cores: u16) -> Cluster {
    let mut cluster = Cluster::new(Layout { copies: 1, virtual_nodes: 1 });
    assert!(cluster.apply(Change::Begin { id: 7, layout: Layout { copies, virtual_nodes: 150 } }));
    for node in 1..=nodes {
        assert!(cluster.apply(Change::Join(info(node, 1, cores))));
    }
    let appoint = |group| {
        let owners = cluster.placement.owners(group).iter();
        let copies = owners.map(|node| cluster.nodes[node].info.member).collect();
        (group, Proposal::Appoint { revision: 1, copies })
    };
    let commands = GroupId::all().map(appoint).collect();
    assert!(cluster.apply(Change::Groups(commands)));
    cluster
}

/// The number of primary groups, or of non-primary groups, on each core of `node`.
fn loads(cluster: &Cluster, node: NodeId, primary: bool) -> Vec<usize> {
    let mut loads = vec![0; usize::from(cluster.nodes[&node].info.cores)];
    for group in &cluster.groups {
        let leads = group.configuration.primary.is_some_and(|member| member.node == node);
        if let Some(core) = group.core(node).filter(|_| leads == primary) {
            loads[core.index()] += 1;
        }
    }
    loads
}

fn assert_even(loads: &[usize]) {
    let (least, most) = (loads.iter().min(), loads.iter().max());
    assert!(most.zip(least).is_some_and(|(most, least)| most - least <= 1), "{loads:?}");
}

#[test]
fn standalone_node_divides_all_slots_evenly_over_its_cores() {
    for cores in [1, 3, 16] {
        let cluster = Cluster::alone(info(1, 5, cores));
        assert!(cluster.is_served());
        assert_eq!(core_ranges(&cluster).len(), usize::from(cores));
        assert_even(&loads(&cluster, NodeId(1), true));
        assert_eq!(cluster.group(Slot::FIRST).configuration.epoch, 1);
        assert_eq!(cluster.primary(Slot::new(9)), Some(Member { node: NodeId(1), incarnation: 5 }));
    }
}

#[test]
fn primaries_and_replicas_are_each_divided_evenly_over_cores() {
    let cluster = cluster(3, 2, 4);
    assert!(cluster.is_served());
    for node in (1..=3).map(NodeId) {
        for primary in [true, false] {
            assert_even(&loads(&cluster, node, primary));
        }
        let led = core_ranges(&cluster).into_iter().filter(|(_, (leader, _))| *leader == node);
        assert!(led.map(|(_, (_, core))| core).is_sorted(), "the ranges are in core order");
    }
    let slots: usize = core_ranges(&cluster)
        .into_iter()
        .map(|(range, _)| range.end().index() + 1 - range.start().index())
        .sum();
    assert_eq!(slots, SLOT_COUNT);
    assert_eq!(cluster.peers(NodeId(2)).count(), 2);
}

#[test]
fn group_keeps_its_core_until_the_replica_is_removed() {
    let mut cluster = cluster(3, 2, 4);
    let member = |node, incarnation| Member { node: NodeId(node), incarnation };
    let group =
        GroupId::all().find(|&group| cluster.holders(group).all(|copy| copy.node != NodeId(3)));
    let group = group.expect("a group that node 3 does not replicate");
    let at = group.index();
    let before = cluster.groups[at].clone();
    let primary = before.configuration.primary.expect("appointed");
    let leaver = cluster.holders(group).find(|&copy| copy != primary).expect("two replicas");
    let learner = Learner { member: member(3, 1), replaces: Some(leaver) };
    assert!(cluster.apply(Change::Groups(vec![(group, Proposal::Learn { revision: 2, learner })])));
    assert!(cluster.groups[at].core(NodeId(3)).is_some());
    assert_eq!(cluster.groups[at].core(leaver.node), before.core(leaver.node));
    assert!(cluster.apply(Change::Groups(vec![(group, Proposal::Admit { revision: 3 })])));
    assert_eq!(cluster.groups[at].core(leaver.node), None);
    assert_eq!(cluster.groups[at].core(primary.node), before.core(primary.node));
}

#[test]
fn restarted_node_without_persistence_has_no_replicas() {
    let mut cluster = cluster(3, 3, 4);
    let placement = cluster.placement.clone();
    assert!(!cluster.apply(Change::Join(info(2, 1, 4))), "nothing new");
    assert!(cluster.apply(Change::Join(info(2, 2, 2))));
    assert_eq!(cluster.placement, placement);
    assert!(GroupId::all().all(|group| cluster.holders(group).count() == 2));
    assert!(cluster.groups.iter().all(|group| group.core(NodeId(2)).is_none()));
    assert_eq!(cluster.groups[0].configuration.copies.len(), 3);
}

#[test]
fn leaving_and_replaced_nodes_get_no_groups() {
    let mut cluster = cluster(4, 3, 1);
    let wanted = |cluster: &Cluster, node| cluster.placement.members().contains(&NodeId(node));
    let member = Member { node: NodeId(2), incarnation: 1 };
    assert!(!cluster.apply(Change::Replace(member)), "it is not down");
    assert!(cluster.apply(Change::Down { member, is_down: true }) && wanted(&cluster, 2));
    assert!(cluster.apply(Change::Replace(member)) && !wanted(&cluster, 2));
    assert!(cluster.apply(Change::Down { member, is_down: false }) && wanted(&cluster, 2));
    assert!(!cluster.apply(Change::Stay(NodeId(3))), "it is not leaving");
    assert!(cluster.apply(Change::Leave(NodeId(3))) && !wanted(&cluster, 3));
    assert!(cluster.apply(Change::Stay(NodeId(3))) && wanted(&cluster, 3));
    assert!(cluster.apply(Change::Leave(NodeId(3))) && !wanted(&cluster, 3));
    assert!(cluster.apply(Change::Forget(NodeId(3))) && !cluster.nodes.contains_key(&NodeId(3)));
    for node in [1, 2, 4] {
        cluster.apply(Change::Leave(NodeId(node)));
    }
    assert!(wanted(&cluster, 4), "the last node keeps its groups");
}

/// Changes come from the network and may contain anything.
#[test]
fn invalid_changes_have_no_effect() {
    let mut cluster = cluster(2, 2, 1);
    let before = cluster.clone();
    let seal = Proposal::Seal { revision: 2 };
    for change in [
        Change::Begin { id: 8, layout: before.layout },
        Change::Join(info(9, 1, 0)),
        Change::Leave(NodeId(9)),
        Change::Forget(NodeId(9)),
        Change::Groups(vec![(GroupId::from_index(GROUP_COUNT), seal)]),
        Change::Groups(vec![(
            GroupId::FIRST,
            Proposal::Appoint { revision: 2, copies: Vec::new() },
        )]),
    ] {
        assert!(!cluster.apply(change));
    }
    assert_eq!(Cluster { revision: before.revision, ..cluster }, before);
}

#[test]
fn user_changes_are_compare_and_set() {
    let mut cluster = cluster(3, 3, 2);
    let list = |revision, rules: &str| UserList {
        revision,
        rules: [("ann".to_owned(), rules.to_owned())].into(),
    };
    assert!(cluster.apply(Change::Users(list(1, "on"))));
    assert!(!cluster.apply(Change::Users(list(1, "off"))), "the revision is stale");
    assert!(!cluster.apply(Change::Users(list(2, &"x".repeat(USERS_BYTES_MAX)))));
    assert_eq!(cluster.users, list(1, "on"));
    assert!(cluster.apply(Change::Users(list(2, "off"))));
}

#[test]
fn primaries_are_together_only_while_nodes_do_not_outnumber_replicas() {
    for (nodes, copies) in (1..=6).flat_map(|nodes| (1..=5).map(move |copies| (nodes, copies))) {
        let spread = cluster(nodes, copies, 2);
        let mut together = Cluster::new(spread.layout);
        together.apply(Change::Begin { id: 7, layout: spread.layout });
        together.apply(Change::Primaries(Primaries::Together));
        (1..=nodes).rev().for_each(|node| _ = together.apply(Change::Join(info(node, 1, 2))));
        let primary = together.sole_primary().map(|it| it.member.node);
        assert_eq!(primary, (nodes <= copies as u64).then_some(NodeId(1)), "the first by name");
        if primary.is_some() {
            together.apply(Change::Primaries(Primaries::Spread));
        }
        assert_eq!(together.placement, spread.placement, "{nodes} nodes, {copies} replicas");
    }
}
