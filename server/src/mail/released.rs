//! Pins the wire format between shards of different nodes. Nodes of this release and the previous
//! one share a cluster during a rolling upgrade, so it must not change.
//! `server/crates/control/src/features.rs` explains how to extend it.

#[path = "../../crates/control/src/released/check.rs"]
mod check;

use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use super::batch::{BatchEntry, Message, MessageBatch, OpKind};

const RELEASED: &str = include_str!("released.txt");

fn check<T: Serialize + for<'a> Deserialize<'a> + Debug>(name: &str) -> usize {
    // Those fields are never encoded.
    check::check(RELEASED, name, |value: &T| {
        format!("{value:?}").replace(", confirmation: None, shared: None", "")
    })
}

#[test]
fn wire_format_of_the_previous_release_is_unchanged() {
    let checked = [
        check::<BatchEntry>("item"),
        check::<Message>("note"),
        check::<OpKind>("deed"),
        check::check(RELEASED, "parcel", |batch: &MessageBatch| {
            let MessageBatch { args, reply_bytes: replies, entries: items, requests, .. } = batch;
            format!("{args:?} {replies:?} {items:?} {}", requests[0].reply_index)
        }),
    ];
    assert_eq!(checked.iter().sum::<usize>(), RELEASED.lines().count());
}
