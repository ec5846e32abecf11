//! Placement: assigns each slot a primary and replicas on distinct nodes, by consistent hashing
//! with bounded loads.
//!
//! Slots are placed in groups of `SLOTS_PER_GROUP`. A group stays where it is unless its node left,
//! a bound is violated, or the ring assigns it to a joining node. Each placement derives from the
//! previous one, so placements must be stored rather than recomputed. These bounds hold:
//!
//! - No node is the primary of more than 1.05 times the mean, or of one group more than the mean.
//!   On a plain ring the busiest of many nodes has 1.07 to 1.12 times the mean.
//! - When one of N nodes joins or leaves, at most about 1/N of the groups change primary.
//! - The replicas of a group are in different zones, or cover every zone if there are fewer zones.
//!
//! Replicas are also spread evenly, as far as the zone constraint permits. Nodes of different sizes
//! get different shares instead (`weights.rs`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use velodrome_ids::GroupId;

use crate::circle::{Circle, slot_point};
use crate::error::RingError;
use crate::limits::{COPIES_MAX, LOAD_PERCENT_MAX};
use crate::node::NodeId;
use crate::slot::GROUP_COUNT;
use crate::weights::{Loads, Weights};

/// The target slot assignment: the primary and replica nodes of every replication group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Sorted by id.
    members: Vec<NodeId>,
    /// The owners of each group, with its primary first.
    owners: Vec<Vec<NodeId>>,
}

/// An empty placement, in which no slot has owners.
impl Default for Placement {
    fn default() -> Placement {
        Placement { members: Vec::new(), owners: vec![Vec::new(); GROUP_COUNT] }
    }
}

impl Placement {
    /// The placement after nodes joined or left. Each group gets `replicas` distinct owners,
    /// including the primary, or all nodes if there are fewer. Returns `Empty` for an empty ring
    /// and `Copies` for an invalid replication factor.
    pub fn rebalance(&self, circle: &Circle, replicas: usize) -> Result<Placement, RingError> {
        if !(1..=COPIES_MAX).contains(&replicas) {
            return Err(RingError::Copies(replicas));
        }
        if circle.is_empty() {
            return Err(RingError::Empty);
        }
        let mut draft = Draft::new(circle, self);
        draft.fill(1);
        draft.fill(replicas.min(circle.len()));
        Ok(Placement { members: draft.zones.into_keys().collect(), owners: draft.owners })
    }

    /// Like [`Placement::rebalance`], for nodes of different sizes.
    pub(crate) fn rebalance_weighted(
        &self,
        circle: &Circle,
        replicas: usize,
        weights: &Weights,
    ) -> Result<Placement, RingError> {
        let by_ring = self.rebalance(circle, replicas)?;
        if weights.is_empty() {
            return Ok(by_ring);
        }
        let mut draft = Draft::new(circle, if self.members.is_empty() { &by_ring } else { self });
        draft.fill_by_memory(replicas.min(circle.len()), weights);
        draft.lead_by_cores(weights);
        Ok(Placement { members: draft.zones.into_keys().collect(), owners: draft.owners })
    }

    /// The nodes, sorted by id.
    #[must_use]
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// The owners of `group`, with its primary first.
    #[must_use]
    pub fn group_owners(&self, group: u16) -> &[NodeId] {
        self.owners(GroupId::new(group))
    }

    /// [`Placement::group_owners`] with the server's type for groups.
    #[doc(hidden)]
    #[must_use]
    pub fn owners(&self, group: GroupId) -> &[NodeId] {
        &self.owners[group.index()]
    }

    /// The node that is the primary of all groups, if there is one.
    pub(crate) fn sole_primary(&self) -> Option<NodeId> {
        let node = self.owners.first()?.first()?;
        self.owners.iter().all(|owners| owners.first() == Some(node)).then_some(*node)
    }

    /// Makes `node` the primary of all groups that it owns. Returns whether anything changed.
    pub(crate) fn lead_all(&mut self, node: NodeId) -> bool {
        GroupId::all().fold(false, |any, group| any | self.lead(group, node))
    }

    /// Makes `node` the primary of `group` if it is one of the owners. Returns whether anything
    /// changed.
    pub(crate) fn lead(&mut self, group: GroupId, node: NodeId) -> bool {
        let Some(owners) = self.owners.get_mut(group.index()) else { return false };
        let Some(at) = owners.iter().position(|owner| *owner == node) else { return false };
        owners[..=at].rotate_right(1);
        at > 0
    }
}

/// A placement that is being built.
struct Draft<'a> {
    circle: &'a Circle,
    previous: &'a Placement,
    zones: BTreeMap<NodeId, Option<u16>>,
    zone_count: usize,
    owners: Vec<Vec<NodeId>>,
    /// Number of groups that each node owns so far.
    loads: BTreeMap<NodeId, usize>,
}

impl<'a> Draft<'a> {
    fn new(circle: &'a Circle, previous: &'a Placement) -> Draft<'a> {
        let zones: BTreeMap<_, _> = circle.members().collect();
        let zoneless = zones.values().filter(|zone| zone.is_none()).count();
        let shared: BTreeSet<u16> = zones.values().flatten().copied().collect();
        Draft {
            circle,
            previous,
            zone_count: zoneless + shared.len(),
            owners: vec![Vec::new(); GROUP_COUNT],
            loads: zones.keys().map(|&node| (node, 0)).collect(),
            zones,
        }
    }

    /// Adds owners to every group until it has `replicas`.
    fn fill(&mut self, replicas: usize) {
        let (circle, previous) = (self.circle, self.previous);
        let (all, nodes) = (GROUP_COUNT * replicas, circle.len());
        let load_max = (all * LOAD_PERCENT_MAX / 100 / nodes).max(all.div_ceil(nodes));

        // A joining node takes the groups that the ring assigns to it, but only from nodes above
        // the mean. Otherwise more than 1/N of the groups would move. All other groups keep their
        // owners.
        let mut remaining: BTreeMap<NodeId, usize> = self.zones.keys().map(|&n| (n, 0)).collect();
        for node in previous.owners.iter().flat_map(|owners| owners.iter().take(replicas)) {
            remaining.entry(*node).and_modify(|count| *count += 1);
        }
        for group in GroupId::all() {
            let before = previous.owners(group).iter().copied().take(replicas);
            let mut joined =
                circle.owners(group_point(group), replicas).expect("the ring has nodes");
            joined.retain(|node| !previous.members.contains(node));
            match before.clone().next_back().and_then(|loser| remaining.get_mut(&loser)) {
                Some(count) if *count <= all / nodes => joined.clear(),
                Some(count) if !joined.is_empty() => *count -= 1,
                _ => {}
            }
            self.offer(group, replicas, load_max, joined.into_iter().chain(before));
        }

        // The remaining groups go to a node that already has a replica, or else clockwise to the
        // first node with spare capacity. The primary of the preceding group is preferred, which
        // keeps slot ranges long.
        for group in GroupId::all() {
            let before = previous.owners(group);
            let neighbour = group.index().checked_sub(1).map(|left| self.owners[left][0]);
            let existing = neighbour.filter(|node| before.contains(node)).into_iter();
            let existing = existing.chain(before.iter().copied());
            self.offer(group, replicas, load_max, existing.chain(circle.walk(group_point(group))));
            while self.owners[group.index()].len() < replicas {
                let eligible = self.loads.iter().filter(|(node, _)| self.may_own(group, **node));
                let least_loaded = eligible.min_by_key(|(_, load)| **load).map(|(node, _)| *node);
                self.assign(group, least_loaded.expect("there are enough nodes"));
            }
        }
    }

    /// Gives every group `replicas` owners: its previous ones, unless they have left or are overloaded.
    fn fill_by_memory(&mut self, replicas: usize, weights: &Weights) {
        let (previous, nodes) = (self.previous, self.zones.keys().copied().collect::<Vec<_>>());
        let mut loads = Loads::new(nodes.iter().copied(), weights, |it| it.memory_mib);
        for group in GroupId::all() {
            self.offer(group, replicas, GROUP_COUNT, previous.owners(group).iter().copied());
            self.owners[group.index()].iter().for_each(|node| loads.add(*node));
        }
        for group in GroupId::all() {
            while self.owners[group.index()].len() < replicas {
                let eligible = nodes.iter().copied().filter(|node| self.may_own(group, *node));
                let node = loads.lightest(eligible).expect("there are enough nodes");
                self.owners[group.index()].push(node);
                loads.add(node);
            }
        }
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            // Followers go first, because a primary's move also takes a handover.
            for (at, group) in
                (0..replicas).rev().flat_map(|at| (0..GROUP_COUNT).map(move |it| (at, it)))
            {
                let from = self.owners[group].remove(at);
                let zone_count = |with: NodeId| {
                    self.count_zones(self.owners[group].iter().copied().chain([with]))
                };
                let is_eligible = |node: &NodeId| {
                    !self.owners[group].contains(node) && zone_count(*node) >= zone_count(from)
                };
                let to = loads.shed(from, nodes.iter().copied().filter(is_eligible));
                has_moved |= to.is_some();
                self.owners[group].insert(at, to.unwrap_or(from));
            }
        }
    }

    /// Chooses each group's primary among its owners.
    fn lead_by_cores(&mut self, weights: &Weights) {
        let mut loads = Loads::new(self.zones.keys().copied(), weights, |it| it.cores.into());
        self.owners.iter().for_each(|owners| loads.add(owners[0]));
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for owners in &mut self.owners {
                if let Some(to) = loads.shed(owners[0], owners[1..].iter().copied()) {
                    owners.sort_by_key(|owner| *owner != to);
                    has_moved = true;
                }
            }
        }
    }

    /// The number of failure domains among these nodes.
    fn count_zones(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        let domains = nodes.map(|node| self.zones[&node].ok_or(node));
        domains.collect::<BTreeSet<_>>().len()
    }

    /// Assigns `group` to the eligible `nodes` that own fewer than `load_max` groups, in order,
    /// until it has `replicas` owners.
    fn offer(
        &mut self,
        group: GroupId,
        replicas: usize,
        load_max: usize,
        nodes: impl Iterator<Item = NodeId>,
    ) {
        for node in nodes {
            if self.owners[group.index()].len() == replicas {
                return;
            }
            let has_capacity = self.loads.get(&node).is_some_and(|&load| load < load_max);
            if has_capacity && self.may_own(group, node) {
                self.assign(group, node);
            }
        }
    }

    /// Whether `node` is not yet an owner of `group` and adds a new zone, or all zones are already
    /// covered.
    fn may_own(&self, group: GroupId, node: NodeId) -> bool {
        let owners = &self.owners[group.index()];
        let zone = self.zones[&node];
        let in_same_zone = |owner| zone.is_some() && self.zones[owner] == zone;
        !owners.contains(&node)
            && (owners.len() >= self.zone_count || !owners.iter().any(in_same_zone))
    }

    fn assign(&mut self, group: GroupId, node: NodeId) {
        self.owners[group.index()].push(node);
        *self.loads.get_mut(&node).expect("the node is a member") += 1;
    }
}

/// A group's position on the ring is that of its first slot.
fn group_point(group: GroupId) -> u64 {
    slot_point(group.first_slot().number())
}
