//! Cluster-wide settings follow the members' flags, unless an operator has set them.

use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo};
use velodrome_ring::flags::NodeFlags;
use velodrome_ring::replication::Member;
use velodrome_ring::settings::{KEEP_DATABASES, SettingsEdit, Values};

const LIMIT: &str = "keep-memory-max";

fn values([databases, limit]: [&str; 2]) -> Values {
    [(KEEP_DATABASES.into(), databases.into()), (LIMIT.into(), limit.into())].into()
}

/// Starts a node with these flags, and returns it.
fn start(cluster: &mut Cluster, node: u64, flags: [&str; 2]) -> Member {
    let member = Member { node: NodeId(node), incarnation: cluster.revision + 1 };
    cluster.apply(Change::Join(NodeInfo { member, cores: 1, ..NodeInfo::default() }));
    cluster.apply(Change::Flags(member, NodeFlags { shared: values(flags), own: Values::new() }));
    member
}

fn cluster() -> Cluster {
    Cluster::new(Layout { copies: 3, virtual_nodes: 10 })
}

#[track_caller]
fn expect(cluster: &Cluster, expected: [&str; 2]) {
    assert_eq!(cluster.settings.as_ref().unwrap().values(), values(expected));
}

#[test]
fn a_database_is_kept_at_once_and_other_changes_wait_for_all_members() {
    let mut cluster = cluster();
    (1..=3).for_each(|node| _ = start(&mut cluster, node, ["2", "50%"]));
    for node in [1, 2] {
        start(&mut cluster, node, ["10", "30%"]);
        expect(&cluster, ["2,10", "50%"]);
    }
    start(&mut cluster, 3, ["10", "30%"]);
    expect(&cluster, ["10", "30%"]);
}

#[test]
fn a_member_that_is_down_has_not_agreed() {
    for is_forgotten in [false, true] {
        let mut cluster = cluster();
        start(&mut cluster, 1, ["1", "50%"]);
        let member = start(&mut cluster, 2, ["", "30%"]);
        cluster.apply(Change::Down { member, is_down: true });
        start(&mut cluster, 1, ["", "30%"]);
        expect(&cluster, ["1", "50%"]);
        cluster.apply(match is_forgotten {
            true => Change::Forget(member.node),
            false => Change::Down { member, is_down: false },
        });
        expect(&cluster, ["", "30%"]);
    }
}

#[test]
fn a_value_from_an_operator_or_an_earlier_release_wins_until_it_is_unset() {
    for is_from_operator in [false, true] {
        let mut cluster = cluster();
        if is_from_operator {
            start(&mut cluster, 1, ["", "50%"]);
            cluster.apply(Change::Settings(SettingsEdit::Set(values(["1", "20%"]))));
        } else {
            cluster.apply(Change::Settings(SettingsEdit::SetIfAbsent(values(["1", "20%"]))));
        }
        start(&mut cluster, 1, ["2", "30%"]);
        start(&mut cluster, 2, ["3", "30%"]);
        expect(&cluster, ["1", "20%"]);
        cluster.apply(Change::Settings(SettingsEdit::Unset(KEEP_DATABASES.into())));
        expect(&cluster, ["1,2,3", "20%"]);
        cluster.apply(Change::Settings(SettingsEdit::Unset(LIMIT.into())));
        expect(&cluster, ["1,2,3", "30%"]);
    }
}
