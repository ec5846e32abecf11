//! What a group waits for once most of its replicas have gone silent, restarted or been forgotten.

use velodrome_ids::{GroupId, Slot};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo};
use velodrome_ring::flags::{COMPLETE_AOF, NodeFlags, UNCLEAN_CONFIRMED};
use velodrome_ring::planner::{Planner, REPLACE_AFTER_MS};
use velodrome_ring::replication::{Learner, Member, Proposal, Version};
use velodrome_ring::settings::{SettingsEdit, UNCLEAN_FAILOVER};

use self::Fate::{Empty, Forgotten, Outdated, Rebooted, Running, Silent, Unaware};
use self::Outcome::{Clean, Unclean, Waits};

/// What has become of a replica's node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Running,
    /// Down for longer than any timeout.
    Silent,
    /// The same, and it was cut off before it heard of the setting.
    Unaware,
    /// It has returned with all that it has acknowledged.
    Rebooted,
    /// It has returned with a snapshot, or with a log whose end a reboot may have lost.
    Outdated,
    /// It has returned without.
    Empty,
    Forgotten,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Waits,
    Clean,
    /// It is served again, and the planner has reported a possible loss.
    Unclean,
}

/// What becomes of a group whose replicas meet these fates. The first is its primary.
fn outcome(fates: &[Fate], is_durable: bool, setting: &str) -> Outcome {
    let layout = Layout { copies: fates.len(), virtual_nodes: 150 };
    let mut cluster = Cluster::new(layout);
    let member = |node: usize, incarnation| Member { node: NodeId(node as u64), incarnation };
    let join =
        |member| Change::Join(NodeInfo { member, cores: 1, is_durable, ..NodeInfo::default() });
    cluster.apply(Change::Begin { id: 1, layout });
    let values = [(UNCLEAN_FAILOVER.to_owned(), setting.to_owned())];
    cluster.apply(Change::Settings(SettingsEdit::Set(values.into())));
    (0..7).for_each(|node| _ = cluster.apply(join(member(node, 1))));
    let report = |cluster: &mut Cluster, member, complete_since: u64| {
        let mut flags = NodeFlags::default();
        flags.own.insert(COMPLETE_AOF.into(), format!("{complete_since} any"));
        let since = cluster.unclean_failover_since();
        flags.own.extend(since.map(|it| (UNCLEAN_CONFIRMED.into(), it.to_string())));
        cluster.apply(Change::Flags(member, flags));
    };
    for node in (0..7).filter(|node| fates.get(*node) != Some(&Unaware)) {
        report(&mut cluster, member(node, 1), 1);
    }
    let copies = (0..fates.len()).map(|node| member(node, 1)).collect();
    cluster
        .apply(Change::Groups(vec![(GroupId::FIRST, Proposal::Appoint { revision: 1, copies })]));
    let mut reports = Vec::new();
    for (node, fate) in fates.iter().enumerate() {
        let (former, next) = (member(node, 1), member(node, 2));
        match fate {
            Running => reports.push((former, Version::new(2, 9))),
            Silent | Unaware => _ = cluster.apply(Change::Down { member: former, is_down: true }),
            Rebooted | Outdated | Empty => {
                cluster.apply(join(next));
                report(&mut cluster, next, if *fate == Outdated { 2 } else { 1 });
                reports.push((next, if *fate == Empty { Version(0) } else { Version::new(2, 9) }));
            }
            Forgotten => _ = cluster.apply(Change::Forget(former.node)),
        }
    }
    let (mut planner, mut is_lost) = (Planner::new(7, REPLACE_AFTER_MS), false);
    for now_ms in (0..10 * REPLACE_AFTER_MS).step_by(10_000) {
        let plan = planner.plan_groups(now_ms, &cluster, [GroupId::FIRST].into_iter());
        is_lost |= !plan.lost.is_empty();
        plan.changes.into_iter().for_each(|change| _ = cluster.apply(change));
        let epoch = cluster.groups[0].configuration.epoch;
        let report =
            |&(copy, position)| (GroupId::FIRST, Proposal::Report { epoch, copy, position });
        cluster.apply(Change::Groups(reports.iter().map(report).collect()));
    }
    match (cluster.primary(Slot::FIRST).is_some_and(|it| cluster.is_live(it)), is_lost) {
        (false, _) => Waits,
        (true, false) => Clean,
        (true, true) => Unclean,
    }
}

#[test]
fn silent_replicas_are_waited_for_unless_unclean_failovers_are_allowed() {
    // The outcomes by default, and with the setting on.
    let cases: [(&[Fate], bool, [Outcome; 2]); 24] = [
        (&[Silent, Running, Running], false, [Clean, Clean]),
        (&[Silent, Silent, Running], false, [Waits, Unclean]),
        (&[Silent, Silent, Silent], true, [Waits, Unclean]),
        (&[Silent, Empty, Running], false, [Waits, Unclean]),
        (&[Silent, Empty, Running], true, [Waits, Unclean]),
        (&[Silent, Forgotten, Running], true, [Waits, Unclean]),
        (&[Silent, Rebooted, Running], true, [Clean, Clean]),
        (&[Silent, Rebooted, Rebooted], true, [Clean, Clean]),
        (&[Silent, Silent, Rebooted], true, [Waits, Unclean]),
        (&[Empty, Empty, Running], false, [Unclean, Unclean]),
        (&[Forgotten, Empty, Rebooted], true, [Unclean, Unclean]),
        // The primary has every write.
        (&[Running, Silent, Silent], false, [Clean, Unclean]),
        (&[Silent, Silent, Silent, Running, Running], false, [Waits, Unclean]),
        (&[Silent, Running], true, [Clean, Clean]),
        (&[Silent], true, [Waits, Unclean]),
        (&[Silent, Outdated, Outdated], true, [Waits, Unclean]),
        (&[Silent, Outdated, Running], true, [Waits, Unclean]),
        (&[Outdated, Outdated, Outdated], true, [Clean, Clean]),
        (&[Unaware, Silent, Running], false, [Waits, Waits]),
        (&[Unaware], false, [Waits, Waits]),
        (&[Silent, Running], false, [Clean, Clean]),
        (&[Running, Silent], false, [Clean, Clean]),
        (&[Silent, Silent], false, [Waits, Unclean]),
        // A pure cache.
        (&[Silent], false, [Unclean, Unclean]),
    ];
    for (fates, is_durable, expected) in cases {
        let outcomes = ["auto", "yes"].map(|setting| outcome(fates, is_durable, setting));
        assert_eq!(outcomes, expected, "{fates:?}, durable: {is_durable}");
    }
    assert_eq!(outcome(&[Silent], false, "no"), Waits);
}

/// Two of four replicas restart while a learner is about to replace a third, which leaves.
#[test]
fn a_learner_replaces_a_lost_replica_first() {
    let layout = Layout { copies: 4, virtual_nodes: 150 };
    let mut cluster = Cluster::new(layout);
    let member = |node: NodeId, incarnation| Member { node, incarnation };
    let join = |member| Change::Join(NodeInfo { member, cores: 1, ..NodeInfo::default() });
    let propose = |proposal| Change::Groups(vec![(GroupId::FIRST, proposal)]);
    cluster.apply(Change::Begin { id: 1, layout });
    (0..5).for_each(|node| _ = cluster.apply(join(member(NodeId(node), 1))));
    let leaver = member(NodeId(4), 1);
    cluster.apply(Change::Leave(leaver.node));
    let targets: Vec<_> =
        cluster.placement.owners(GroupId::FIRST).iter().map(|it| member(*it, 1)).collect();
    let copies = vec![targets[0], targets[1], targets[2], leaver];
    assert!(cluster.apply(propose(Proposal::Appoint { revision: 1, copies })));
    let learner = Learner { member: targets[3], replaces: Some(leaver) };
    assert!(cluster.apply(propose(Proposal::Learn { revision: 2, learner })));

    targets[1..3].iter().for_each(|it| _ = cluster.apply(join(member(it.node, 2))));
    let plan =
        Planner::new(5, REPLACE_AFTER_MS).plan_groups(0, &cluster, [GroupId::FIRST].into_iter());
    plan.changes.into_iter().for_each(|change| _ = cluster.apply(change));
    let next = cluster.groups[0].configuration.next_copies().expect("it has a learner");
    assert_eq!((next.iter().filter(|it| cluster.is_live(**it)).count(), next.len()), (3, 4));
}
