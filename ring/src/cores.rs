//! Balances primaries over the cores of each node.
//!
//! A group keeps its core for as long as a node has it, so the choice of primaries decides how
//! evenly the cores are loaded. Two nodes swap primaries: their totals stay, and no data moves.

use std::collections::BTreeMap;

use velodrome_ids::GroupId;

use crate::cluster::Cluster;
use crate::limits::BUSY_PERCENT_MAX;
use crate::node::NodeId;
use crate::slot::GROUP_COUNT;

/// The primary reassignments that even out the number of groups that each core leads. There are none
/// unless a core exceeds `BUSY_PERCENT_MAX` of its node's mean, or while replicas are missing.
#[must_use]
pub fn even_out_cores(cluster: &Cluster) -> Vec<(GroupId, NodeId)> {
    let Some(mut leaders) = Leaders::of(cluster).filter(Leaders::is_uneven) else {
        return Vec::new();
    };
    let before = leaders.primaries.clone();
    // Each swap lowers the sum of the squared loads, so the loop ends.
    while (0..GROUP_COUNT).filter(|group| leaders.swap(*group)).count() > 0 {}
    let assignments = GroupId::all().zip(leaders.primaries).zip(before);
    assignments
        .filter(|((_, now), before)| now != before)
        .map(|(assignment, _)| assignment)
        .collect()
}

struct Leaders<'a> {
    cluster: &'a Cluster,
    /// By group.
    primaries: Vec<NodeId>,
    /// The number of groups that each core of each node leads.
    loads: BTreeMap<NodeId, Vec<i64>>,
}

impl<'a> Leaders<'a> {
    fn of(cluster: &'a Cluster) -> Option<Self> {
        let loads = cluster.nodes.iter().map(|(node, it)| (*node, vec![0; it.info.cores.into()]));
        let mut leaders = Self { cluster, primaries: Vec::new(), loads: loads.collect() };
        for (group, state) in GroupId::all().zip(&cluster.groups) {
            let owners = cluster.placement.owners(group);
            owners.iter().try_for_each(|owner| state.core(*owner).map(drop))?;
            leaders.primaries.push(*owners.first()?);
            *leaders.load(owners[0], group.index()) += 1;
        }
        Some(leaders)
    }

    fn is_uneven(&self) -> bool {
        self.loads.values().any(|cores| {
            let limit =
                cores.iter().sum::<i64>() * BUSY_PERCENT_MAX as i64 / 100 / cores.len() as i64;
            cores.iter().any(|load| *load > limit + 1)
        })
    }

    /// Exchanges `given` for a group of one of its other owners, if that evens out their cores.
    fn swap(&mut self, given: usize) -> bool {
        let (giver, placement) = (self.primaries[given], &self.cluster.placement);
        for taken in 0..GROUP_COUNT {
            let taker = self.primaries[taken];
            let owns =
                |node, group: usize| placement.owners(GroupId::from_index(group)).contains(&node);
            if taker != giver
                && owns(taker, given)
                && owns(giver, taken)
                && self.gain(giver, given, taken) + self.gain(taker, taken, given) > 0
            {
                for (node, from, to) in [(giver, given, taken), (taker, taken, given)] {
                    *self.load(node, from) -= 1;
                    *self.load(node, to) += 1;
                }
                self.primaries.swap(given, taken);
                return true;
            }
        }
        false
    }

    /// Half of what a node's squared loads fall by if it leads group `to` instead of `from`.
    fn gain(&mut self, node: NodeId, from: usize, to: usize) -> i64 {
        match self.cluster.groups[from].core(node) == self.cluster.groups[to].core(node) {
            true => 0,
            false => *self.load(node, from) - *self.load(node, to) - 1,
        }
    }

    /// The load of the core that has `group` on `node`.
    fn load(&mut self, node: NodeId, group: usize) -> &mut i64 {
        let core = self.cluster.groups[group].core(node).expect("owners have replicas");
        &mut self.loads.get_mut(&node).expect("owners are members")[core.index()]
    }
}
