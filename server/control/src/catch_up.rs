//! Makes a change to ACL users, functions or primaries reach all nodes before it counts as done.
//!
//! Raft followers learn of a commit some milliseconds after the proposing node. Until then they
//! would honour revoked permissions, miss new functions, and send requests to a node that stops.
//! The wait skips nodes that are down, and ends after [`WAIT_MAX`]: the
//! change is committed, and they apply it when they can.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::local::{LocalNode, RaftContext};
use crate::message::{Request, Response};
use crate::status::WAITING;

const WAIT_MAX: Duration = Duration::from_secs(1);

/// Waits until the other nodes have applied this node's revision of the cluster state.
pub(crate) async fn wait_for_others(local: &Arc<LocalNode>, context: &RaftContext) {
    let cluster = context.machine.cluster();
    let others = cluster.peers(local.node()).filter(|node| !node.is_down);
    let request = || Request::CatchUp { revision: cluster.revision };
    local.broadcast(others, request, WAIT_MAX).join_all().await;
}

/// Responds once the users and functions of this cluster revision are visible to this node's
/// shards.
pub(crate) async fn respond(local: &LocalNode, revision: u64) -> Response {
    let Some(context) = local.context() else { return Response::Failed(WAITING.to_owned()) };
    let applied = context.machine.wait_until(|cluster| cluster.revision >= revision);
    if timeout(WAIT_MAX, applied).await.is_err() {
        return Response::Failed("this node has not applied that revision yet".to_owned());
    }
    local.adopt_users_and_scripts(&context.machine.cluster());
    Response::Done
}
