//! Pins the wire format between shards of different nodes. Nodes of this release and the previous
//! one share a cluster during a rolling upgrade, so it must not change.
//! `server/control-plane/src/features.rs` explains how to extend it.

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
fn wire_format_of_the_previous_release_is_unchanged() {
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
