//! What the planner does about nodes that are up, but sick or behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use velodrome_ids::GroupId;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo, Primaries};
use velodrome_ring::planner::{Planner, YIELD_MS_MAX};
use velodrome_ring::replication::{Member, Proposal, Version};
use velodrome_ring::vitals::{LAG_MS_MAX, Lag, Sickness, Vitals};

/// Three nodes with a shared log, whose primary is node 0.
struct World {
    cluster: Cluster,
    planner: Planner,
    vitals: BTreeMap<Member, Vitals>,
}

fn member(node: u64) -> Member {
    Member { node: NodeId(node), incarnation: 1 }
}

impl World {
    fn new() -> Self {
        let layout = Layout { copies: 3, virtual_nodes: 150 };
        let mut cluster = Cluster::new(layout);
        let info = |node: u64| NodeInfo {
            name: node.to_string(),
            member: member(node),
            cores: 1,
            ..NodeInfo::default()
        };
        let first = [
            Change::Begin { id: 1, layout },
            Change::Primaries(Primaries::Together),
            Change::AllowSharedLog,
        ];
        first
            .into_iter()
            .chain((0..3).map(info).map(Change::Join))
            .for_each(|it| _ = cluster.apply(it));
        let mut world =
            Self { cluster, planner: Planner::new(3, u64::MAX), vitals: BTreeMap::new() };
        assert_eq!(world.plan(0), Some(0));
        world
    }

    fn set_sick(&mut self, node: u64, is_sick: bool) {
        self.vitals.entry(member(node)).or_default().sickness =
            is_sick.then_some(Sickness::DiskHung);
    }

    fn set_lag(&mut self, (primary, node): (u64, u64), age_ms: u64) {
        self.vitals
            .entry(member(primary))
            .or_default()
            .lags
            .insert(member(node), Lag { age_ms, ..Lag::default() });
    }

    /// Commits a plan, and returns the primary.
    fn plan(&mut self, now_ms: u64) -> Option<u64> {
        self.planner.observe(Arc::new(self.vitals.clone().into_iter().collect()));
        self.planner
            .plan(now_ms, &self.cluster)
            .changes
            .into_iter()
            .for_each(|it| _ = self.cluster.apply(it));
        self.cluster.first_configuration().primary.map(|it| it.node.0)
    }

    fn yields(&self, node: u64) -> bool {
        self.cluster.nodes[&NodeId(node)].is_yielding
    }
}

#[test]
fn a_sick_primary_is_deposed_once_a_quorum_is_in_sync_without_it() {
    let mut world = World::new();
    world.set_sick(0, true);
    world.set_lag((0, 2), LAG_MS_MAX + 1);
    assert_eq!((world.plan(1), world.yields(0)), (Some(0), false));
    world.set_lag((0, 2), LAG_MS_MAX);
    world.set_sick(1, true);
    assert_eq!((world.plan(2), world.yields(0)), (Some(0), false));
    world.set_sick(1, false);
    assert_eq!((world.plan(3), world.yields(0)), (None, true));
    assert_eq!(world.cluster.first_configuration().wanted, None, "replicas wait for its lease");
}

#[test]
fn a_node_yields_until_it_has_been_healthy_for_a_minute() {
    let mut world = World::new();
    let steps = [
        (true, true),
        (true, true),
        (false, true),
        (false, true),
        (true, true),
        (false, true),
        (false, true),
        (false, false),
    ];
    for (step, (is_sick, yields)) in (0..).zip(steps) {
        world.set_sick(1, is_sick);
        assert_eq!(
            (world.plan(step * YIELD_MS_MAX / 2), world.yields(1)),
            (Some(0), yields),
            "{step}"
        );
    }
}

#[test]
fn a_handover_and_its_clients_avoid_a_replica_that_lags() {
    let mut world = World::new();
    world.set_lag((0, 1), 12_000);
    world.set_lag((2, 1), 12_000);
    world.cluster.apply(Change::Yield { member: member(0), is_yielding: true });
    world.plan(1);
    let log = world.cluster.first_configuration().clone();
    assert_eq!(log.wanted, Some(member(2)));
    world
        .cluster
        .apply(Change::Groups(vec![(GroupId::FIRST, Proposal::Seal { revision: log.revision })]));
    assert_eq!(world.cluster.unserved_groups(), 0, "requests only wait");
    for copy in [0, 2].map(member) {
        let report = Proposal::Report { epoch: log.epoch + 1, copy, position: Version::default() };
        world.cluster.apply(Change::Groups(vec![(GroupId::FIRST, report)]));
    }
    assert_eq!(world.plan(2), Some(2));
    assert_eq!(world.cluster.sole_primary().map(|it| it.member), Some(member(2)));
}
