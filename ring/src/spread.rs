//! Balances primaries by the CPU load of their groups, not only by count.
//!
//! An overloaded node swaps primaries with others: it gives up a busy group and takes an idle one
//! that it already replicates. Each node keeps the number of primaries that the placement gave it,
//! and no data moves.

use std::collections::BTreeMap;

use crate::limits::{BUSY_PERCENT_MAX, BUSY_US_MIN, EXCHANGES_MAX, RELIEF_PERCENT_MIN};
use crate::node::NodeId;
use crate::placement::Placement;
use crate::slot::GROUP_COUNT;
use crate::weights::Weights;

/// Load balancing: the primary reassignments that bring every node's load close to the mean.
/// `costs_us` is each group's CPU time on its primary, in microseconds per second.
#[must_use]
pub fn spread(placement: &Placement, costs_us: &[u64; GROUP_COUNT]) -> Vec<(u16, NodeId)> {
    spread_weighted(placement, costs_us, &Weights::new())
}

/// Like [`spread`], but compares the nodes' loads per core.
#[must_use]
pub fn spread_weighted(
    placement: &Placement,
    costs_us: &[u64; GROUP_COUNT],
    weights: &Weights,
) -> Vec<(u16, NodeId)> {
    let cores = |node: NodeId| weights.get(&node).map_or(1, |it| u64::from(it.cores.max(1)));
    let (node_count, all_cores) = (
        placement.members().len() as u64,
        placement.members().iter().map(|node| cores(*node)).sum::<u64>(),
    );
    // What the load would be on a node of the mean size.
    let scaled = |us: u64, node: NodeId| us * all_cores / (node_count * cores(node));
    let groups = || 0..GROUP_COUNT as u16;
    let mut primaries: BTreeMap<NodeId, Vec<u16>> =
        placement.members().iter().map(|&node| (node, Vec::new())).collect();
    for group in groups() {
        let Some(primary) = placement.group_owners(group).first() else { return Vec::new() };
        primaries.entry(*primary).or_default().push(group);
    }
    let cost_us = |group: &u16| costs_us[usize::from(*group)];
    let busy_us =
        |(node, groups): (&NodeId, &Vec<u16>)| scaled(groups.iter().map(cost_us).sum(), *node);
    let most_us = |primaries: &BTreeMap<_, _>| primaries.iter().map(busy_us).max().unwrap_or(0);
    let (mean_us, before_us) =
        (costs_us.iter().sum::<u64>() / primaries.len() as u64, most_us(&primaries));
    for _ in 0..EXCHANGES_MAX {
        let busiest =
            primaries.iter().map(|(&node, groups)| (busy_us((&node, groups)), node)).max();
        let Some((most_us, busiest)) = busiest else { break };
        if most_us < BUSY_US_MIN || most_us * 100 <= mean_us * BUSY_PERCENT_MAX {
            break;
        }
        let mut best = (most_us, busiest, 0, 0);
        for (&other, groups) in primaries.iter().filter(|(node, _)| **node != busiest) {
            let other_us = busy_us((&other, groups));
            let owns = |node, group| placement.group_owners(group).contains(&node);
            let taken: Vec<u16> = groups.iter().copied().filter(|it| owns(busiest, *it)).collect();
            for &given in primaries[&busiest].iter().filter(|given| owns(other, **given)) {
                for &taken in &taken {
                    // The load of the busier node after the swap.
                    let relief_us = cost_us(&given).saturating_sub(cost_us(&taken));
                    let after_us = (most_us - scaled(relief_us, busiest))
                        .max(other_us + scaled(relief_us, other));
                    best = best.min((after_us, other, given, taken));
                }
            }
        }
        let (after_us, other, given, taken) = best;
        if after_us == most_us {
            break;
        }
        for (node, from, to) in [(busiest, given, taken), (other, taken, given)] {
            let groups = primaries.entry(node).or_default().iter_mut();
            groups.filter(|group| **group == from).for_each(|group| *group = to);
        }
    }
    if before_us.saturating_sub(most_us(&primaries)) * 100 < mean_us * RELIEF_PERCENT_MIN {
        return Vec::new();
    }
    let assignments =
        primaries.into_iter().flat_map(|(node, it)| it.into_iter().map(move |it| (it, node)));
    assignments
        .filter(|(group, node)| placement.group_owners(*group).first() != Some(node))
        .collect()
}
