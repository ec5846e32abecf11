//! When replication logs merge and split, and when they must not.

use velodrome_ids::GroupId;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT, Layout, NodeInfo, Primaries};
use velodrome_ring::planner::{Planner, SEALED_MS_MAX};
use velodrome_ring::replication::{Configuration, Member, Proposal, Version};

/// The position at which the primary, node 1, stops.
const END: u64 = 9;

struct World {
    cluster: Cluster,
    planner: Planner,
    now_ms: u64,
}

fn member(node: u64) -> Member {
    Member { node: NodeId(node), incarnation: 1 }
}

impl World {
    /// Three nodes with one primary, whose groups are sealed for a split or else for a merge.
    fn sealed(splits: bool) -> Self {
        let layout = Layout { copies: 3, virtual_nodes: 20 };
        let mut cluster = Cluster::new(layout);
        cluster.apply(Change::Begin { id: 1, layout });
        cluster.apply(Change::Primaries(Primaries::Together));
        if splits {
            cluster.apply(Change::AllowSharedLog);
        }
        let mut world = Self { cluster, planner: Planner::new(3, u64::MAX), now_ms: 0 };
        (1..=3).for_each(|node| world.join(node));
        world.plan(0);
        assert!(world.cluster.is_served() && world.cluster.shares_log() == splits);
        match splits {
            true => world.join(4),
            false => _ = world.cluster.apply(Change::AllowSharedLog),
        }
        world.plan(0);
        assert!(world.all(|it| it.regrouping_primary() == Some(member(1))));
        world.propose(|_, it| Proposal::Seal { revision: it.revision });
        world
    }

    fn join(&mut self, node: u64) {
        let (name, member) = (node.to_string(), member(node));
        self.cluster.apply(Change::Join(NodeInfo {
            name,
            member,
            cores: 2,
            ..NodeInfo::default()
        }));
    }

    fn plan(&mut self, after_ms: u64) {
        self.now_ms += after_ms;
        for change in self.planner.plan(self.now_ms, &self.cluster).changes {
            self.cluster.apply(change);
        }
    }

    fn propose(&mut self, proposal: impl Fn(GroupId, &Configuration) -> Proposal) {
        let groups = GroupId::all().zip(&self.cluster.groups);
        let all = groups.map(|(at, group)| (at, proposal(at, &group.configuration))).collect();
        self.cluster.apply(Change::Groups(all));
    }

    /// A node reports that it is at the end of all logs but that of the group `lagging`.
    fn report(&mut self, node: u64, lagging: Option<GroupId>) {
        self.propose(|group, it| {
            let position = Version::new(2, END - u64::from(Some(group) == lagging));
            Proposal::Report { epoch: it.epoch, copy: member(node), position }
        });
    }

    fn all(&self, holds: impl Fn(&Configuration) -> bool) -> bool {
        self.cluster.groups.iter().all(|group| holds(&group.configuration))
    }

    /// Checks that the regrouping is given up for an ordinary election.
    fn assert_cancelled(&mut self) {
        assert!(self.cluster.needs_regrouping() && self.all(|it| it.primary.is_none()));
        [0, SEALED_MS_MAX].into_iter().for_each(|after_ms| self.plan(after_ms));
        [2, 3].into_iter().for_each(|node| self.report(node, None));
        assert!(self.cluster.needs_regrouping() && self.cluster.is_served());
    }
}

#[test]
fn logs_merge_once_every_replica_is_at_every_end() {
    let mut world = World::sealed(false);
    let sealed = world.cluster.first_configuration().clone();
    for node in [2, 1, 3] {
        assert!(!world.cluster.shares_log());
        world.report(node, None);
    }
    assert!(world.cluster.shares_log() && world.all(|it| it.primary == Some(member(1))));
    assert!(world.all(|it| it.epoch > sealed.epoch && it.revision > sealed.revision));
}

#[test]
fn logs_do_not_merge_on_different_majorities() {
    let mut world = World::sealed(false);
    for (node, lagging) in
        [(1, None), (2, Some(GroupId::new(7))), (3, Some(GroupId::from_index(GROUP_COUNT - 1)))]
    {
        world.report(node, lagging);
    }
    world.assert_cancelled();
}

#[test]
fn a_log_splits_once_its_primary_and_a_majority_are_at_its_end() {
    let mut world = World::sealed(true);
    for (node, lagging) in [(1, None), (2, Some(GroupId::FIRST)), (3, None)] {
        assert!(world.cluster.shares_log());
        world.report(node, lagging);
    }
    assert!(!world.cluster.shares_log() && world.all(|it| it.primary == Some(member(1))));
}

#[test]
fn a_log_does_not_split_with_an_uncommitted_entry() {
    let mut world = World::sealed(true);
    for (node, lagging) in [(2, Some(GroupId::FIRST)), (3, Some(GroupId::FIRST)), (1, None)] {
        world.report(node, lagging);
    }
    world.assert_cancelled();
}

#[test]
fn a_log_does_not_split_without_its_primary() {
    let mut world = World::sealed(true);
    [2, 3].into_iter().for_each(|node| world.report(node, None));
    world.cluster.apply(Change::Down { member: member(1), is_down: true });
    world.assert_cancelled();
}
