//! When a cluster with one primary spreads, and when its further nodes are standbys.

use velodrome_ring::cluster::{Change, Cluster, Primaries};
use velodrome_ring::colocation::{MoveEnd, Relocated};
use velodrome_ring::settings::{COLOCATE_DATABASES, SettingsEdit};
use velodrome_ring::{Databases, NodeId};

use crate::cluster::{cluster, info};

fn busy(list: &str) -> Change {
    Change::Busy(Databases::parse(list))
}

fn join(node: u64) -> Change {
    Change::Join(info(node, 1, 1))
}

fn down(node: u64, is_down: bool) -> Change {
    Change::Down { member: info(node, 1, 1).member, is_down }
}

fn colocate(list: &str) -> Change {
    Change::Settings(SettingsEdit::Set([(COLOCATE_DATABASES.into(), list.into())].into()))
}

fn moved(generation: u32, end: MoveEnd) -> Change {
    Change::Relocated(Relocated { generation, end })
}

/// Three nodes with one primary, after these changes.
fn after(changes: &[Change]) -> Cluster {
    let mut cluster = cluster(3, 3, 1);
    cluster.apply(Change::Primaries(Primaries::Together));
    changes.iter().for_each(|change| _ = cluster.apply(change.clone()));
    cluster
}

#[test]
fn a_cluster_spreads_only_for_a_further_node_and_without_a_busy_database() {
    let replace = Change::Replace(info(2, 1, 1).member);
    let cases: [(&[Change], bool, &[u64]); 13] = [
        (&[busy(""), join(4)], false, &[1, 2, 3, 4]),
        (&[busy(""), join(4), busy("1"), down(4, true)], false, &[1, 2, 3, 4]),
        (&[busy(""), down(2, true), join(4)], true, &[1, 3, 4]),
        (&[busy(""), Change::Leave(NodeId(2)), join(4)], true, &[1, 3, 4]),
        (&[busy(""), down(2, true), join(4), down(2, false)], false, &[1, 2, 3, 4]),
        (&[busy("1"), down(2, true), join(4), down(2, false)], true, &[1, 3, 4]),
        (&[busy("1"), join(4), down(2, true)], true, &[1, 2, 3]),
        (&[busy("1"), join(4), down(2, true), replace], true, &[1, 3, 4]),
        (&[busy("1"), join(4), Change::Replicas(4)], true, &[1, 2, 3, 4]),
        (&[busy("1"), join(4), Change::Primaries(Primaries::Spread)], false, &[1, 2, 3, 4]),
        (&[busy("1"), join(4), colocate("1")], true, &[1, 2, 3]),
        (&[busy("1"), join(4), colocate("1"), moved(1, MoveEnd::Synced)], false, &[1, 2, 3, 4]),
        // The Raft log of release 0.2.0.
        (&[down(2, true), join(4)], false, &[1, 2, 3, 4]),
    ];
    for (changes, is_together, placed) in cases {
        let cluster = after(changes);
        let members: Vec<u64> = cluster.placement.members().iter().map(|it| it.0).collect();
        assert_eq!((cluster.is_together(), &members[..]), (is_together, placed), "{changes:?}");
    }
}

#[test]
fn fewer_replicas_leave_a_busy_cluster_its_primary() {
    let cluster = after(&[busy("1"), Change::Replicas(1)]);
    assert_eq!(
        (cluster.sole_primary(), cluster.standbys().count()),
        (after(&[]).sole_primary(), 2)
    );
}

#[test]
fn a_move_without_memory_turns_back_and_ignores_earlier_reports() {
    let mut cluster = after(&[busy(""), colocate("1"), moved(1, MoveEnd::OutOfMemory)]);
    assert!(!cluster.apply(moved(1, MoveEnd::Synced)) && cluster.colocation.closed().contains(1));
    assert!(cluster.apply(moved(2, MoveEnd::Synced)));
    assert!(cluster.colocation.closed().is_empty() && cluster.colocation.colocated().is_empty());
}
