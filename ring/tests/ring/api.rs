//! A program written against the stable API. It must compile unchanged: add to it, but edit nothing.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;

use serde::Serialize;
use serde::de::DeserializeOwned;
use velodrome_ring::{
    Circle, GROUP_COUNT, NodeId, Placement, RingError, SLOT_COUNT, SLOTS_PER_GROUP, Weight,
    Weights, crc16, group_of, hash_tag, limits, slot, slot_point, spread, spread_weighted,
};

/// Compiles only if the type implements the traits, and can be shared between threads.
macro_rules! implements {
    ($type:ty: $($traits:tt)*) => {
        const _: () = {
            const fn check<T: Clone + Debug + Send + Sync + Unpin + 'static + $($traits)*>() {}
            check::<$type>();
        };
    };
}

implements!(Circle: Default);
implements!(NodeId: Copy + Default + Display + Ord + Hash + Serialize + DeserializeOwned);
implements!(Placement: Default + Eq + Serialize + DeserializeOwned);
implements!(RingError: Copy + Eq + std::error::Error);
implements!(Weight: Copy + Eq + Serialize + DeserializeOwned);

type Outcome<T> = Result<T, RingError>;
type Leaders = Vec<(u16, NodeId)>;

#[test]
fn slots() {
    let _: [fn(&[u8]) -> u16; 2] = [slot, crc16];
    let _: fn(&[u8]) -> &[u8] = hash_tag;
    let _: fn(u16) -> u16 = group_of;
    let _: fn(u16) -> u64 = slot_point;
    assert_eq!([SLOT_COUNT, SLOTS_PER_GROUP, GROUP_COUNT], [16_384_usize, 32, 512]);
}

#[test]
fn circle() -> Outcome<()> {
    let _: fn(&str) -> NodeId = NodeId::of_name;
    let _: fn() -> Circle = Circle::new;
    let _: fn(u32) -> Outcome<Circle> = Circle::with_virtual_nodes;
    let _: fn(&mut Circle, NodeId, Option<u16>) -> Outcome<()> = Circle::add;
    let _: fn(&Circle, u64) -> Outcome<NodeId> = Circle::owner;
    let _: fn(&Circle, u64, usize) -> Outcome<Vec<NodeId>> = Circle::owners;
    let _: fn(&Circle) -> &[(u64, NodeId)] = Circle::points;
    let _: fn(&Circle) -> usize = Circle::len;
    let _: fn(&Circle) -> bool = Circle::is_empty;
    let member = (NodeId(1_u64), Some(2_u16));
    let circle = Circle::of(1_u32, [member].into_iter())?;
    assert_eq!(circle.members().next(), Some(member));
    assert_eq!(circle.walk(0_u64).next(), Some(member.0));
    Ok(())
}

#[test]
fn placement() {
    let _: fn(&Placement, &Circle, usize) -> Outcome<Placement> = Placement::rebalance;
    let _: fn(&Placement) -> &[NodeId] = Placement::members;
    let _: fn(&Placement, u16) -> &[NodeId] = Placement::group_owners;
    let _: fn(&Placement, &[u64; GROUP_COUNT]) -> Leaders = spread;
    let _: fn(&Placement, &[u64; GROUP_COUNT], &Weights) -> Leaders = spread_weighted;
    let _: Weights = BTreeMap::from([(NodeId(1), Weight { memory_mib: 1_u32, cores: 1_u16 })]);
}

#[test]
fn errors_match_exhaustively() {
    let _ = |error: RingError| match error {
        RingError::Empty | RingError::TooManyNodes => 0,
        RingError::Duplicate(NodeId(id)) => id,
        RingError::VirtualNodes(count @ 0_u32..) => count.into(),
        RingError::Copies(count @ 0_usize..) => count as u64,
    };
}

#[test]
fn limits() {
    let _: [u32; 3] = [limits::VIRTUAL_NODES, limits::VIRTUAL_NODES_MAX, limits::EPOCH_MAX];
    let _: [u64; 3] = [limits::BUSY_PERCENT_MAX, limits::BUSY_US_MIN, limits::RELIEF_PERCENT_MIN];
    let _: [usize; 7] = [
        limits::NODES_MAX,
        limits::COPIES_MAX,
        limits::CORES_MAX,
        limits::USERS_BYTES_MAX,
        limits::PROGRAMS_BYTES_MAX,
        limits::LOAD_PERCENT_MAX,
        limits::EXCHANGES_MAX,
    ];
}
