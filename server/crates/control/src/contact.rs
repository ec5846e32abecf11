//! Confirms to the shards that no unclean failover can have replaced this node.
//!
//! While `unclean-failover` is in effect, the Raft majority takes over from a node that has been down
//! for long. That node must have stopped serving by then, so its shards serve only for
//! [`CONTACT_MS_MAX`] after each confirmation. One needs:
//! - responses from so many voters that the others could form no Raft majority;
//! - all entries of their Raft logs, which then include every committed change;
//! - no entry that marks this node down. The wait before a takeover therefore has yet to begin.
//!
//! [`CONTACT_MS_MAX`]: velodrome_ring::planner::CONTACT_MS_MAX

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use velodrome_ids::ShardId;

use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response};
use super::raft::types::RaftNode;
use crate::event::ControlEvent;

const INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long entries that a voter already has may take to arrive here.
const CATCH_UP_TIME: Duration = Duration::from_millis(250);

/// Sends the confirmations, for as long as the setting is in effect.
pub(crate) async fn confirm(local: Arc<LocalNode>, context: RaftContext) {
    loop {
        context.machine.wait_until(|it| it.requires_contact(local.node())).await;
        let (next, at_ns) = (Instant::now() + INTERVAL, local.platform.boot_ns());
        if knows_all_commits(&local, &context).await
            && let latest = context.machine.latest()
            && latest.is_live(context.member)
        {
            for shard in ShardId::all(local.shards.count().into()) {
                local.shards.notify(shard, ControlEvent::Contact { at_ns, seals: latest.seals() });
            }
        }
        sleep_until(next).await;
    }
}

/// Whether this node's Raft log has every entry that was committed before the call.
async fn knows_all_commits(local: &Arc<LocalNode>, context: &RaftContext) -> bool {
    let membership = context.raft.membership();
    let mut calls = JoinSet::new();
    for id in membership.voters().into_iter().filter(|id| *id != context.raft_id) {
        let Some(RaftNode { node, address }) = membership.nodes.get(&id) else { continue };
        let (peer, raft_log) = (local.peer(*node, address), context.raft_log.clone());
        let request = Request::State { requester: context.member };
        calls.spawn(async move {
            // With any other response, it runs no Raft, and so is part of no majority.
            let response = peer.call_within(RESPONSE_TIMEOUT, request).await?;
            let Response::State { last_log, .. } = response else { return Some(id) };
            if last_log > raft_log.last() {
                sleep(CATCH_UP_TIME).await;
            }
            (last_log <= raft_log.last()).then_some(id)
        });
    }
    let mut reached = BTreeSet::from([context.raft_id]);
    while membership.has_majority_without(&reached) {
        let Some(ended) = calls.join_next().await else { return false };
        reached.extend(ended.ok().flatten());
    }
    true
}
