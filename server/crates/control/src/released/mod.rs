//! Pins the formats that control threads send and store. Nodes of this release and the previous one
//! share a cluster during a rolling upgrade, so they must not change. `features.rs` explains how to
//! extend them.

mod check;

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster};
use velodrome_ring::colocation::Colocation;
use velodrome_ring::programs::Programs;

use super::gossip::GossipId;
use super::message::{Request, Response};
use super::raft_log::Record;

const RELEASED: &str = include_str!("released.txt");

fn check<T: Serialize + for<'a> Deserialize<'a> + Debug>(name: &str) -> usize {
    check::check(RELEASED, name, |value: &T| format!("{value:?}"))
}

#[test]
fn formats_of_the_previous_release_are_unchanged() {
    let checked = [
        check::<Request>("request"),
        check::<Response>("response"),
        check::<Record>("record"),
        check::<Change>("change"),
        // These fields follow the bytes, so an old snapshot has none of them.
        check::check(RELEASED, "snapshot", |value: &(Cluster, BTreeMap<NodeId, u64>)| {
            let later_fields = format!(
                ", weights: {{}}, primaries: None, settings: None, indexes: None, logs: None, flags: None, \
                 growth: None, colocation: {:?}",
                Colocation::default()
            );
            format!("{value:?}").replace(&later_fields, "")
        }),
        check::<GossipId>("gossip"),
        check::<Programs>("programs"),
    ];
    assert_eq!(checked.iter().sum::<usize>(), RELEASED.lines().count());
}
