//! The leader commits the sizes of the nodes, by which groups are then placed.

use std::time::Duration;

use velodrome_ring::cluster::{Change, Cluster};
use velodrome_ring::{NodeId, Weight, Weights};

use super::local::{LocalNode, RaftContext};
use super::metrics;

/// A new size must last this long, so that raising `maxmemory` on one node after the other moves no data.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// Memory limits that differ by no more than this percentage count as equal.
const TOLERANCE_PERCENT: u64 = 10;

/// Keeps the committed weights in line with the nodes' memory limits and cores.
pub(crate) async fn maintain(local: &LocalNode, context: &RaftContext) {
    let (mut differs_for, mut weighed_nodes) = (Duration::ZERO, Vec::new());
    loop {
        tokio::time::sleep(metrics::PERIOD).await;
        let cluster = context.machine.cluster();
        let Some(weights) = measure(&cluster, |it| local.shards.memory_limit_of(it)) else {
            continue;
        };
        let has_new_node = cluster.nodes.keys().any(|node| !weighed_nodes.contains(node));
        let differs = !are_alike(&weights, &cluster.weights);
        differs_for = if differs { differs_for + metrics::PERIOD } else { Duration::ZERO };
        if differs && (has_new_node || differs_for >= SETTLE_TIME) {
            tracing::info!("placing groups by the memory and the cores of the nodes");
            if context.write(local, Change::Weigh(weights).into()).await.is_err() {
                continue;
            }
        }
        weighed_nodes = cluster.nodes.keys().copied().collect();
    }
}

/// The sizes of the members; empty if they are all alike, and `None` while one is unknown.
fn measure(cluster: &Cluster, memory_limit_of: impl Fn(NodeId) -> Option<u64>) -> Option<Weights> {
    let weights = cluster.nodes.iter().map(|(node, state)| {
        let reported_mib =
            memory_limit_of(*node).map(|bytes| u32::try_from(bytes >> 20).unwrap_or(u32::MAX));
        let memory_mib = reported_mib.or(cluster.weights.get(node).map(|it| it.memory_mib))?;
        Some((*node, Weight { memory_mib, cores: state.info.cores }))
    });
    let weights: Weights = weights.collect::<Option<_>>()?;
    let smallest = weights.values().min_by_key(|it| it.memory_mib)?;
    let is_uniform = weights.values().all(|it| is_alike(it, smallest));
    Some(if is_uniform { Weights::new() } else { weights })
}

fn are_alike(measured: &Weights, committed: &Weights) -> bool {
    measured.is_empty() == committed.is_empty()
        && measured
            .iter()
            .all(|(node, it)| committed.get(node).is_some_and(|other| is_alike(it, other)))
}

fn is_alike(one: &Weight, other: &Weight) -> bool {
    let difference_mib = u64::from(one.memory_mib.abs_diff(other.memory_mib));
    one.cores == other.cores
        && difference_mib * 100
            <= u64::from(one.memory_mib.min(other.memory_mib)) * TOLERANCE_PERCENT
}
