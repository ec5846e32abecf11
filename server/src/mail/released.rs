//! What the shards of the release before send to other nodes, byte by byte. Nodes of both releases form one cluster,
//! so none of this may change: `server/control-plane/src/features.rs` says how to add to it.

#[path = "../../control-plane/src/released/check.rs"]
mod check;

use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use super::parcel::{Deed, Item, Note, Parcel};

const RELEASED: &str = include_str!("released.txt");

fn check<T: Serialize + for<'a> Deserialize<'a> + Debug>(name: &str) -> usize {
    check::check(RELEASED, name, |value: &T| format!("{value:?}"))
}

#[test]
fn the_bytes_of_the_release_before_keep_their_meaning() {
    let checked = [
        check::<Item>("item"),
        check::<Note>("note"),
        check::<Deed>("deed"),
        check::check(RELEASED, "parcel", |parcel: &Parcel| {
            let Parcel { args, replies, items, requests, .. } = parcel;
            format!("{args:?} {replies:?} {items:?} {}", requests[0].place)
        }),
    ];
    assert_eq!(checked.iter().sum::<usize>(), RELEASED.lines().count());
}
