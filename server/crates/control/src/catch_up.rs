//! Makes a change to ACL users, functions, settings or primaries reach all nodes before it counts as
//! done.
//!
//! Raft followers learn of a commit some milliseconds after the proposing node. Until then they
//! would honour revoked permissions, miss new functions, and send requests to a node that stops.
//! The wait skips nodes that are down, and ends after [`WAIT_MAX`]: the
//! change is committed, and they apply it when they can.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use velodrome_ids::ShardId;

use crate::event::{ControlEvent, Receipt};
use crate::local::{LocalNode, RaftContext};
use crate::message::{Request, Response};
use crate::status::WAITING;

const WAIT_MAX: Duration = Duration::from_secs(1);

/// Waits until the other nodes have applied this node's revision of the cluster state. Returns whether
/// they all have, except those that are down or have yet to join.
pub(crate) async fn wait_for_others(local: &Arc<LocalNode>, context: &RaftContext) -> bool {
    let cluster = context.machine.cluster();
    let others = cluster.peers(local.node()).filter(|node| !node.is_down);
    let request = || Request::CatchUp { revision: cluster.revision };
    let responses = local.broadcast(others, request, WAIT_MAX).join_all().await;
    responses.iter().all(|response| match response {
        Some(Response::Failed(reason)) => reason == WAITING,
        response => response.is_some(),
    })
}

/// Responds once the users, functions and settings of this cluster revision are in effect on this
/// node's shards.
pub(crate) async fn respond(local: &LocalNode, revision: u64) -> Response {
    let Some(context) = local.context() else { return Response::Failed(WAITING.to_owned()) };
    let applied = async {
        context.machine.wait_until(|cluster| cluster.revision >= revision).await;
        let cluster = context.machine.cluster();
        if local.shards_cluster().is_some() {
            local.adopt_registries(&cluster);
        }
        // Each shard must apply settings itself, and an idle one lends its store with the old ones.
        let (open, mut closed) = mpsc::channel(1);
        for shard in ShardId::all(local.shards.count().into()) {
            let (cluster, receipt) = (cluster.clone(), Receipt { _open: open.clone() });
            local.shards.notify(shard, ControlEvent::Settings { cluster, receipt });
        }
        drop(open);
        closed.recv().await;
    };
    match timeout(WAIT_MAX, applied).await {
        Ok(()) => Response::Done,
        Err(_) => Response::Failed("this node has not applied that revision yet".to_owned()),
    }
}
