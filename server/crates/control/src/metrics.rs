//! Each node broadcasts its metrics, so that any node can show the whole cluster.
//!
//! Metrics do not count as a heartbeat: a node that the leader cannot reach would otherwise flap
//! once a second.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::local::{LocalNode, RaftContext};
use super::message::Request;

pub(crate) const PERIOD: Duration = Duration::from_secs(1);

/// Broadcasts this node's metrics once a second. Losses are harmless: the next broadcast supersedes
/// them.
pub(crate) async fn broadcast(local: Arc<LocalNode>, context: RaftContext) {
    let mut ticker = tokio::time::interval(PERIOD);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticker.tick().await;
        let (metrics, cluster) = (local.shards.metrics(), context.machine.cluster());
        let others = cluster.peers(local.node()).filter(|node| !node.is_down);
        local.broadcast(others, || Request::Metrics(metrics.clone()), PERIOD).detach_all();
    }
}
