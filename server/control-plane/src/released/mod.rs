//! What the control threads of the release before send and store, byte by byte. Nodes of both releases form one
//! cluster, so none of this may change: `features.rs` says how to add to it.

mod check;

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster};
use velodrome_ring::programs::Programs;

use super::gossip::Known;
use super::log::Record;
use super::message::{Request, Response};

const RELEASED: &str = include_str!("released.txt");

fn check<T: Serialize + for<'a> Deserialize<'a> + Debug>(name: &str) -> usize {
    check::check(RELEASED, name, |value: &T| format!("{value:?}"))
}

#[test]
fn the_bytes_of_the_release_before_keep_their_meaning() {
    let checked = [
        check::<Request>("request"),
        check::<Response>("response"),
        check::<Record>("record"),
        check::<Change>("change"),
        check::<(Cluster, BTreeMap<NodeId, u64>)>("snapshot"),
        check::<Known>("gossip"),
        check::<Programs>("programs"),
    ];
    assert_eq!(checked.iter().sum::<usize>(), RELEASED.lines().count());
}
