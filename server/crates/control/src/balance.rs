//! Load balancing: the leader collects each group's CPU time from all nodes and moves primaries off
//! an overloaded node, or off an overloaded core. Primaries that are together follow their clients
//! instead.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior};
use velodrome_ids::GroupId;
use velodrome_ring::affinity::Affinity;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT};
use velodrome_ring::limits::CORES_MAX;
use velodrome_ring::planner::Progress;
use velodrome_ring::vitals::SyncState;
use velodrome_ring::{NodeId, even_out_cores, spread_weighted};

use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response};

/// The sampling interval: load is measured for this long before any primary moves.
const PERIOD: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });
/// How long a node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Each group's cumulative CPU time on its primary at one instant.
struct LoadSample {
    revision: u64,
    at: Instant,
    costs_us: [u64; GROUP_COUNT],
}

/// Periodically checks for an overloaded node and rebalances primaries.
pub(crate) async fn balance_load(local: &Arc<LocalNode>, context: &RaftContext) {
    let (mut before, mut evened_for) = (None, None);
    loop {
        tokio::time::sleep(PERIOD).await;
        let cluster = context.machine.cluster();
        if cluster.is_together() {
            (before, evened_for) = (None, None);
            continue;
        }
        // Only once for these nodes, or it would undo the swaps by measured load below.
        let nodes = Some((cluster.placement.members().to_vec(), cluster.weights.clone()));
        if is_stable(&cluster) && evened_for != nodes {
            let assignments = even_out_cores(&cluster);
            if assignments.is_empty()
                || context.write(local, Change::Lead(assignments).into()).await.is_ok()
            {
                evened_for = nodes;
            }
        }
        let now = if is_stable(&cluster) { sample_load(local, &cluster).await } else { None };
        if let (Some(before), Some(now)) = (&before, &now)
            && let Some(assignments) = assignments(&cluster, before, now)
        {
            let groups = assignments.len();
            tracing::info!(groups, "a node is overloaded: swapping primaries with other nodes");
            if let Err(error) = context.write(local, Change::Lead(assignments).into()).await {
                tracing::debug!(%error, "could not rebalance primaries");
            }
        }
        before = now;
    }
}

/// Periodically checks whether a sole primary should move to the node that most clients use.
pub(crate) async fn follow_clients(local: &LocalNode, context: &RaftContext) {
    let (since, mut affinity) = (Instant::now(), Affinity::default());
    let mut ticker = tokio::time::interval(PERIOD);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let now_ms = ticker.tick().await.duration_since(since).as_millis() as u64;
        let cluster = context.machine.cluster();
        let Some(primary) = cluster.sole_primary() else { continue };
        let is_placed = Progress::of(&cluster) == Progress::default();
        let is_in_sync = |node| {
            !cluster.is_standby(node)
                && local.vitals().state_of(&cluster, node) == SyncState::InSync
        };
        let candidates = cluster
            .nodes
            .iter()
            .filter(|(node, it)| is_placed && !it.is_yielding && is_in_sync(**node));
        let requests =
            candidates.filter_map(|(node, _)| Some((*node, local.shards.requests_of(*node)?)));
        if let Some(node) = affinity.sample(now_ms, primary.member.node, requests.collect()) {
            let name = &cluster.nodes[&node].info.name;
            tracing::info!("node {name} receives most requests: making it the primary");
            let assignments = GroupId::all().map(|group| (group, node)).collect();
            if let Err(error) = context.write(local, Change::Lead(assignments).into()).await {
                tracing::debug!(%error, "could not move the primary");
            }
        }
    }
}

/// Whether all nodes are serving, and no migration is in progress.
fn is_stable(cluster: &Cluster) -> bool {
    let mut nodes = cluster.nodes.values();
    nodes.all(|node| !node.is_down && !node.is_yielding && !node.is_leaving)
        && Progress::of(cluster) == Progress::default()
}

/// Queries each node for the CPU time of the groups that it is the primary of.
async fn sample_load(local: &Arc<LocalNode>, cluster: &Cluster) -> Option<LoadSample> {
    let mut sample =
        LoadSample { revision: cluster.revision, at: Instant::now(), costs_us: [0; GROUP_COUNT] };
    for node in cluster.nodes.values() {
        let member = node.info.member;
        let costs_us = match member.node == local.node() {
            true => local.shards.costs_us(),
            false => {
                let peer = local.peer(member.node, &node.info.peer_address);
                match peer.call_within(RESPONSE_TIMEOUT, Request::Costs).await? {
                    Response::Costs(costs_us) => costs_us,
                    _ => return None,
                }
            }
        };
        for ((sum_us, cost_us), group) in
            sample.costs_us.iter_mut().zip(costs_us).zip(&cluster.groups)
        {
            if group.configuration.primary == Some(member) {
                *sum_us = cost_us;
            }
        }
    }
    Some(sample)
}

/// The primary reassignments that even out the CPU load measured between two samples, if any are
/// worthwhile.
fn assignments(
    cluster: &Cluster,
    before: &LoadSample,
    now: &LoadSample,
) -> Option<Vec<(GroupId, NodeId)>> {
    // If the cluster changed in between, the two samples may come from different primaries.
    if before.revision != now.revision || now.revision != cluster.revision {
        return None;
    }
    let took_us = now.at.duration_since(before.at).as_micros().max(1) as u64;
    let costs = before.costs_us.iter().zip(&now.costs_us);
    let mut per_second = [0; GROUP_COUNT];
    for (cost, (before_us, now_us)) in per_second.iter_mut().zip(costs) {
        let spent_us = now_us.saturating_sub(*before_us).min(took_us * CORES_MAX as u64);
        *cost = spent_us * 1_000_000 / took_us;
    }
    let assignments = spread_weighted(&cluster.placement, &per_second, &cluster.weights);
    let typed = assignments.iter().map(|&(group, node)| (GroupId::new(group), node));
    (!assignments.is_empty()).then(|| typed.collect())
}
