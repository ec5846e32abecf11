//! Tests the bounds on placements for 1 to 32 nodes and many seeds.
//!
//! The busiest primary has at most 1.05 times the mean, or one group more than the mean. A join or a
//! leave moves at most 1/N + 3 % of the slots, where N is the larger number of nodes.
//!
//! Some values are fixed, because nodes with different builds must agree on who owns a slot.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ring::limits::VIRTUAL_NODES;
use velodrome_ring::{
    Circle, NodeId, Placement, RingError, SLOT_COUNT, SLOTS_PER_GROUP, group_of, slot_point,
};

const SLOTS: f64 = SLOT_COUNT as f64;
const GROUP: f64 = SLOTS_PER_GROUP as f64;

/// The owners of a slot, with its primary first.
fn owners(placement: &Placement, slot: u16) -> &[NodeId] {
    placement.group_owners(group_of(slot))
}

fn primary(placement: &Placement, slot: u16) -> NodeId {
    owners(placement, slot)[0]
}

fn place(circle: &Circle, replicas: usize) -> Result<Placement, RingError> {
    Placement::default().rebalance(circle, replicas)
}

/// The same ring after a node has left.
fn without(circle: &Circle, leaver: NodeId) -> Circle {
    let others = circle.members().filter(|(node, _)| *node != leaver);
    Circle::of(VIRTUAL_NODES, others).expect("fewer nodes than before")
}

fn slots() -> impl Iterator<Item = u16> {
    0..SLOT_COUNT as u16
}

fn circle_of(rng: &mut SmallRng, nodes: usize) -> Circle {
    let mut circle = Circle::new();
    (0..nodes).for_each(|_| circle.add(NodeId(rng.random()), None).expect("a new node"));
    circle
}

/// The most slots that one node is the primary of, relative to the mean.
fn busiest(placement: &Placement) -> f64 {
    let members = placement.members().iter();
    let led = |node| slots().filter(|&slot| primary(placement, slot) == node).count();
    let most = members.map(|&node| led(node)).max().expect("nodes");
    most as f64 * placement.members().len() as f64 / SLOTS
}

/// The share of slots whose primary differs.
fn moved(old: &Placement, new: &Placement) -> f64 {
    slots().filter(|&slot| primary(old, slot) != primary(new, slot)).count() as f64 / SLOTS
}

/// The number of rows in CLUSTER SLOTS: runs of slots with the same primary.
fn rows(placement: &Placement) -> usize {
    1 + slots()
        .skip(1)
        .filter(|&slot| primary(placement, slot) != primary(placement, slot - 1))
        .count()
}

fn assert_distinct(placement: &Placement, replicas: usize) {
    for slot in slots() {
        let owners = owners(placement, slot);
        let different: BTreeSet<&NodeId> = owners.iter().collect();
        assert_eq!(
            (owners.len(), different.len()),
            (replicas, replicas),
            "slot {slot}: {owners:?}"
        );
    }
}

/// Grows a cluster to 32 nodes and shrinks it to one again.
#[test]
fn joins_and_leaves_keep_the_bounds() {
    let mut worst = [(0f64, f64::MIN); 33];
    for seed in 0..8 {
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        let replicas = 1 + seed as usize % 3;
        let mut circle = circle_of(&mut rng, 1);
        let mut placement = place(&circle, replicas).expect("a node");
        for step in 2..=63 {
            if step <= 32 {
                circle.add(NodeId(rng.random()), None).expect("a new node");
            } else {
                let leaver = rng.random_range(0..circle.len());
                let (leaver, _) = circle.members().nth(leaver).expect("a member");
                circle = without(&circle, leaver);
            }
            let next = placement.rebalance(&circle, replicas).expect("a node");
            assert_distinct(&next, replicas.min(circle.len()));
            let nodes = placement.members().len().max(circle.len());
            let (load, excess) = (busiest(&next), moved(&placement, &next) - 1.0 / nodes as f64);
            let load_max = 1.05f64.max(1.0 + GROUP * circle.len() as f64 / SLOTS);
            assert!(load <= load_max, "{nodes} nodes: the busiest has {load:.4} of the mean");
            assert!(excess <= 0.03, "{nodes} nodes: 1/N {excess:+.4} of the slots moved");
            worst[nodes] = (worst[nodes].0.max(load), worst[nodes].1.max(excess));
            placement = next;
        }
    }
    for nodes in [2, 3, 4, 5, 8, 16, 32] {
        let (load, excess) = worst[nodes];
        println!("{nodes:2} nodes: busiest {load:.4} of the mean, moved at most 1/N {excess:+.4}");
    }
}

#[test]
fn three_nodes_have_few_rows() {
    let (mut sum, mut most) = (0, 0);
    for seed in 0..40 {
        let circle = circle_of(&mut SmallRng::seed_from_u64(seed), 3);
        let placement = place(&circle, 1).expect("nodes");
        assert!(busiest(&placement) <= 1.05, "seed {seed}");
        let rows = rows(&placement);
        assert!(rows <= 350, "seed {seed}: {rows} rows");
        (sum, most) = (sum + rows, most.max(rows));
    }
    println!("3 nodes: {} rows on average, {most} at most", sum / 40);
}

#[test]
fn replicas_are_spread_over_as_many_zones_as_possible() {
    for seed in 0..6 {
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut circle = Circle::new();
        let mut placement: Option<Placement> = None;
        for step in 0..16 {
            if step < 9 {
                let zone = Some(rng.random_range(0..4)).filter(|&zone| zone > 0);
                circle.add(NodeId(rng.random()), zone).expect("a new node");
            } else {
                let (leaver, _) = circle.members().next().expect("a member");
                circle = without(&circle, leaver);
            }
            let next = match &placement {
                None => place(&circle, 3),
                Some(placement) => placement.rebalance(&circle, 3),
            }
            .expect("a node");
            assert_distinct(&next, circle.len().min(3));
            // A node without a zone is a zone of its own.
            let zones = |owners: &[NodeId]| {
                let members = circle.members().filter(|(node, _)| owners.contains(node));
                let zones = members.map(|(node, zone)| zone.ok_or(node));
                zones.collect::<BTreeSet<_>>().len()
            };
            let expected = zones(next.members()).min(3);
            assert!(slots().all(|slot| zones(owners(&next, slot)) == expected));
            assert!(busiest(&next) <= 1.05);
            placement = Some(next);
        }
    }
}

#[test]
fn unchanged_ring_moves_nothing() {
    let circle = circle_of(&mut SmallRng::seed_from_u64(1), 12);
    let placement = place(&circle, 3).expect("nodes");
    assert_eq!(placement.rebalance(&circle, 3), Ok(placement));
}

#[test]
fn replicas_with_capacity_are_promoted_when_a_primary_leaves() {
    let mut circle = circle_of(&mut SmallRng::seed_from_u64(2), 10);
    let old = place(&circle, 3).expect("nodes");
    let leaver = old.members()[4];
    circle = without(&circle, leaver);
    let new = old.rebalance(&circle, 3).expect("nodes");
    let orphans: Vec<u16> = slots().filter(|&slot| primary(&old, slot) == leaver).collect();
    let promoted = |&&slot: &&u16| owners(&old, slot).contains(&primary(&new, slot));
    let share = orphans.iter().filter(promoted).count() as f64 / orphans.len() as f64;
    println!("{share:.4} of {} slots have a replica promoted", orphans.len());
    assert!(share > 0.95);
}

#[test]
fn rejects_an_empty_ring_and_invalid_replication_factors() {
    let mut circle = Circle::new();
    assert_eq!(place(&circle, 1), Err(RingError::Empty));
    circle.add(NodeId(1), None).expect("a new node");
    assert_eq!(place(&circle, 0), Err(RingError::Copies(0)));
    assert_eq!(place(&circle, 8), Err(RingError::Copies(8)));
    let single = place(&circle, 3).expect("fewer nodes than replicas is not an error");
    assert_eq!(owners(&single, 0), [NodeId(1)]);
}

/// A checksum of the whole placement, so that every moved slot is noticed.
fn fingerprint(values: impl Iterator<Item = u64>) -> u64 {
    values.fold(0, |sum: u64, value| sum.rotate_left(7).wrapping_mul(31).wrapping_add(value))
}

/// Slots whose owners and cores are written out, so that a failure can be understood.
const SAMPLE: [u16; 7] = [0, 1, 2, 100, 5061, 12182, 16383];

#[test]
fn golden_values_hold_on_every_platform() {
    assert_eq!(NodeId::of_name("node-1"), NodeId(0x94a9_d409_86da_123d));
    assert_eq!([0, 1, 16383].map(slot_point), [0, 1 << 50, 0xfffc_0000_0000_0000]);
    let mut circle = Circle::new();
    (1..=5).for_each(|id| circle.add(NodeId(id), None).expect("a new node"));
    let nearest = SAMPLE.map(|slot| circle.owner(slot_point(slot)).expect("nodes").0);
    assert_eq!(nearest, [3, 3, 3, 1, 2, 4, 3]);
    let placement = place(&circle, 3).expect("nodes");
    assert_eq!(SAMPLE.map(|slot| primary(&placement, slot).0), [3, 3, 3, 1, 2, 2, 3]);
    let all = (0..SLOT_COUNT as u16).flat_map(|slot| owners(&placement, slot).to_vec());
    assert_eq!(fingerprint(all.map(|node| node.0)), 0xa1c8_63b0_ad81_6cc4);
    let mut grown = circle.clone();
    grown.add(NodeId(6), None).expect("a new node");
    let placement = placement.rebalance(&grown, 3).expect("nodes");
    assert_eq!(SAMPLE.map(|slot| primary(&placement, slot).0), [3, 3, 3, 6, 2, 2, 3]);
    let all = (0..SLOT_COUNT as u16).flat_map(|slot| owners(&placement, slot).to_vec());
    assert_eq!(fingerprint(all.map(|node| node.0)), 0xeaa2_4c5c_a33b_92a9);
}
