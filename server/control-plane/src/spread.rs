//! Spreads the work over the nodes: the leader asks all of them what their groups cost, and lets others lead some groups
//! of a node that has too much to do.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT};
use velodrome_ring::limits::CORES_MAX;
use velodrome_ring::planner::Progress;
use velodrome_ring::{NodeId, spread};

use super::local::{Local, Seat};
use super::message::{Request, Response};
use crate::features::Features;

/// How long the costs of groups are counted before any of them moves.
const PERIOD: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });
/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// What the groups had cost their primaries at some time.
struct Reading {
    revision: u64,
    at: Instant,
    costs_us: [u64; GROUP_COUNT],
}

/// Looks from time to time whether a node has too much to do.
pub(crate) async fn spread_work(local: &Arc<Local>, seat: &Seat) {
    let mut before = None;
    loop {
        tokio::time::sleep(PERIOD).await;
        let cluster = seat.machine.cluster();
        let now = match is_calm(local, &cluster) {
            true => read(local, &cluster).await,
            false => None,
        };
        if let (Some(before), Some(now)) = (&before, &now)
            && let Some(wishes) = wishes(&cluster, before, now)
        {
            let groups = wishes.len();
            tracing::info!(
                groups,
                "a node has too much to do: others exchange groups of keys with it"
            );
            if let Err(error) = seat.write(Change::Lead(wishes).into()).await {
                tracing::debug!(%error, "the work could not be spread");
            }
        }
        before = now;
    }
}

/// Whether all nodes serve, and nothing moves.
fn is_calm(local: &Local, cluster: &Cluster) -> bool {
    let mut nodes = cluster.nodes.values();
    let members = cluster.nodes.values().map(|node| node.info.member);
    nodes.all(|node| !node.is_down && !node.is_yielding && !node.is_leaving)
        && Progress::of(cluster) == Progress::default()
        && local.all_know(members, Features::COSTS)
}

/// Asks each node what the groups cost that it is primary of.
async fn read(local: &Arc<Local>, cluster: &Cluster) -> Option<Reading> {
    let mut reading =
        Reading { revision: cluster.revision, at: Instant::now(), costs_us: [0; GROUP_COUNT] };
    for node in cluster.nodes.values() {
        let member = node.info.member;
        let costs_us = match member.node == local.node() {
            true => local.shards.costs_us(),
            false => {
                let peer = local.peer(member.node, &node.info.peer_address);
                match timeout(PATIENCE, peer.call(Request::Costs)).await {
                    Ok(Ok(Response::Costs(costs_us))) => costs_us,
                    _ => return None,
                }
            }
        };
        for ((sum_us, cost_us), group) in
            reading.costs_us.iter_mut().zip(costs_us).zip(&cluster.groups)
        {
            if group.configuration.primary == Some(member) {
                *sum_us = cost_us;
            }
        }
    }
    Some(reading)
}

/// Who shall lead other groups than before, if that is worth it.
fn wishes(cluster: &Cluster, before: &Reading, now: &Reading) -> Option<Vec<(u16, NodeId)>> {
    // If anything has moved meanwhile, other nodes have counted.
    if before.revision != now.revision || now.revision != cluster.revision {
        return None;
    }
    let took_us = now.at.duration_since(before.at).as_micros().max(1) as u64;
    let costs = before.costs_us.iter().zip(&now.costs_us);
    let mut a_second = [0; GROUP_COUNT];
    for (cost, (before_us, now_us)) in a_second.iter_mut().zip(costs) {
        let spent_us = now_us.saturating_sub(*before_us).min(took_us * CORES_MAX as u64);
        *cost = spent_us * 1_000_000 / took_us;
    }
    Some(spread(&cluster.placement, &a_second)).filter(|wishes| !wishes.is_empty())
}
