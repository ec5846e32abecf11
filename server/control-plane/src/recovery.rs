//! Recovery when a node has had no Raft leader for a while.
//!
//! If the other nodes have a leader but no longer list this node, it rejoins as a new member. If so
//! many voters restarted without their Raft state that the rest can never elect a leader, the
//! survivors force a new quorum. That is safe because Raft ids are never reused, so the lost voters
//! cannot vote again. The survivors only have to agree on one node: all must respond, and the one
//! with the most up-to-date Raft log continues it as the only voter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{LogId, Membership};
use tokio::time::timeout;
use velodrome_ring::replication::Member;

use super::handshake::Purpose;
use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response};
use super::reach::{HEAD_START, PeerConnection, reach};
use super::state_machine::RaftNode;

/// How long a node may be leaderless before recovery starts. Elections take up to 1 s.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps a crash-looping Raft from monopolising the thread.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// How a node without a leader recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryAction {
    /// This node is no longer a member: rejoin as a new one.
    Rejoin,
    /// Continue without the voters that lost their Raft state.
    ForceQuorum,
    /// Raft has stopped unexpectedly: restart it.
    Restart,
}

/// The result of querying a peer.
enum PeerState {
    /// It is running, but has no Raft state.
    NoState,
    Member {
        last_log: Option<LogId<u64>>,
        has_leader: bool,
        knows_requester: bool,
    },
    Unreachable,
}

/// Monitors Raft, and returns the recovery action once Raft has crashed or a missing leader
/// requires one.
pub(crate) async fn wait_until_needed(
    local: &Arc<LocalNode>,
    context: &RaftContext,
) -> RecoveryAction {
    let mut metrics = context.raft.metrics();
    loop {
        // Raft stops on a fatal error, and nothing else monitors it.
        let has_ended = metrics.wait_for(|metrics| metrics.running_state.is_err());
        if timeout(LEADER_TIMEOUT, has_ended).await.is_ok() {
            return RecoveryAction::Restart;
        }
        local.shards.set_unreachable(local.unreachable_nodes(context));
        if !local.has_leader(context, LEADER_TIMEOUT)
            && let Some(action) = diagnose(local, context).await
        {
            return action;
        }
    }
}

/// Queries the other Raft members to find out why this node has no leader. Returns `None` if it
/// should keep waiting.
async fn diagnose(local: &Arc<LocalNode>, context: &RaftContext) -> Option<RecoveryAction> {
    let membership = context.raft.metrics().borrow().membership_config.membership().clone();
    let others: BTreeMap<u64, RaftNode> = membership
        .nodes()
        .filter(|&(&raft_id, _)| raft_id != context.raft_id)
        .map(|(&raft_id, node)| (raft_id, node.clone()))
        .collect();
    // The smaller node id wins ties.
    let own = (context.raft_log.last(), Reverse(local.node()));
    let (mut lost, mut is_most_up_to_date, mut all_reachable) = (BTreeSet::new(), true, true);
    for (raft_id, node) in others {
        match query_peer(local, context, &node).await {
            PeerState::NoState => _ = lost.insert(raft_id),
            PeerState::Member { has_leader: true, knows_requester, .. } => {
                return (!knows_requester).then_some(RecoveryAction::Rejoin);
            }
            PeerState::Member { last_log, .. } => {
                is_most_up_to_date &= own > (last_log, Reverse(node.node));
            }
            PeerState::Unreachable if local.is_abandoned(node.node) => _ = lost.insert(raft_id),
            PeerState::Unreachable => all_reachable = false,
        }
    }
    let can_force_quorum =
        is_most_up_to_date && all_reachable && is_quorum_lost(&membership, &lost);
    can_force_quorum.then_some(RecoveryAction::ForceQuorum)
}

/// Whether the remaining voters can never elect a leader.
fn is_quorum_lost(membership: &Membership<u64, RaftNode>, lost: &BTreeSet<u64>) -> bool {
    let too_few = |voters: &BTreeSet<u64>| voters.difference(lost).count() < voters.len() / 2 + 1;
    membership.get_joint_config().iter().any(too_few)
}

/// Queries another member's Raft state: its last log entry, and whether it has a leader.
async fn query_peer(local: &Arc<LocalNode>, context: &RaftContext, node: &RaftNode) -> PeerState {
    let attempt = reach(local, node.node, &node.address, Purpose::Control, HEAD_START);
    match timeout(RESPONSE_TIMEOUT, attempt).await {
        Ok(Ok(PeerConnection { hello, .. })) if hello.cluster == 0 => return PeerState::NoState,
        Ok(Ok(_)) => {}
        _ => return PeerState::Unreachable,
    }
    let request = Request::State { requester: context.member };
    let peer = local.peer(node.node, &node.address);
    match timeout(RESPONSE_TIMEOUT, peer.call(request)).await {
        Ok(Ok(Response::State { last_log, has_leader, knows_requester })) => {
            PeerState::Member { last_log, has_leader, knows_requester }
        }
        _ => PeerState::Unreachable,
    }
}

/// Responds to `Request::State` from a node that has no leader.
pub(crate) fn state(local: &LocalNode, context: &RaftContext, requester: Member) -> Response {
    Response::State {
        last_log: context.raft_log.last(),
        has_leader: local.has_leader(context, LEADER_TIMEOUT),
        knows_requester: context.machine.cluster().is_member(requester),
    }
}

/// Continues the Raft log with this node as the only voter.
pub(crate) async fn force_quorum(
    local: &Arc<LocalNode>,
    context: &RaftContext,
) -> Result<RaftContext, String> {
    tracing::error!("Raft state lost on a majority of voters; recovering from this node's state");
    stop(local, context).await;
    let membership = context.raft.metrics().borrow().membership_config.clone();
    let nodes: BTreeMap<u64, RaftNode> =
        membership.membership().nodes().map(|(&raft_id, node)| (raft_id, node.clone())).collect();
    context.raft_log.force_single_voter(nodes);
    start(local, context).await
}

/// Restarts Raft from its existing state.
pub(crate) async fn restart(
    local: &Arc<LocalNode>,
    context: &RaftContext,
) -> Result<RaftContext, String> {
    let reason = context.raft.metrics().borrow().running_state.clone().err();
    tracing::error!(?reason, "Raft stopped unexpectedly; restarting it");
    stop(local, context).await;
    tokio::time::sleep(RESTART_DELAY).await;
    start(local, context).await
}

/// Stops Raft, which must precede any change to the Raft log. Requests from peers fail meanwhile
/// and are retried.
async fn stop(local: &LocalNode, context: &RaftContext) {
    local.set_context(None);
    let _ = context.raft.shutdown().await;
}

/// Starts a new Raft instance on the existing Raft log and state machine.
async fn start(local: &Arc<LocalNode>, context: &RaftContext) -> Result<RaftContext, String> {
    let (raft_log, machine) = (context.raft_log.clone(), context.machine.clone());
    let raft =
        super::raft::start(local, context.cluster, context.raft_id, raft_log, machine).await?;
    let context = RaftContext { raft, ..context.clone() };
    tokio::spawn(super::election::run(local.clone(), context.clone()));
    local.set_context(Some(context.clone()));
    Ok(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_lost_without_a_majority_in_every_joint_configuration() {
        let ids = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let is_quorum_lost = |voters: &[&[u64]], lost: &[u64]| {
            let configs = voters.iter().map(|voters| ids(voters)).collect();
            is_quorum_lost(&Membership::new(configs, None), &ids(lost))
        };
        assert!(!is_quorum_lost(&[&[1, 2, 3]], &[1]));
        assert!(is_quorum_lost(&[&[1, 2, 3]], &[1, 3]));
        assert!(is_quorum_lost(&[&[1], &[1, 2, 3]], &[1]));
        assert!(!is_quorum_lost(&[&[1]], &[2, 3]));
    }
}
