//! Recovery when a node has had no Raft leader for a while.
//!
//! If the other nodes have a leader but no longer list this node, it rejoins as a new member. If so
//! many voters restarted without their Raft state that the rest can never elect a leader, the
//! survivors force a new quorum. That is safe because Raft ids are never reused, so the lost voters
//! cannot vote again. The survivors only have to agree on one node: all must respond, and the one
//! with the most up-to-date Raft log, committed or not, continues it as the only voter. A voter
//! that never responds again counts as lost once the operator has forgotten it.
//!
//! A leader that has lost its quorum goes on sending heartbeats, so its followers ask it about that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{LogId, Membership};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

use super::handshake::{Hello, Purpose};
use super::local::{LocalNode, RaftContext, lock};
use super::message::{Request, Response};
use super::reach::{HEAD_START, reach};
use super::state_machine::RaftNode;

/// How long a node may be leaderless before recovery starts. Elections take up to 1 s.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between two diagnoses, and between a follower's queries of its leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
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
#[derive(Clone, Copy)]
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
    let needed = async {
        sleep(LEADER_TIMEOUT).await;
        let mut previous = None;
        loop {
            ask_leader(local, context).await;
            local.shards.set_unreachable(local.unreachable_nodes(context));
            let action = match local.has_leader(context, LEADER_TIMEOUT) {
                true => None,
                false => diagnose(local, context).await,
            };
            // An entry in flight can make each of two survivors seem the most up to date, but not twice.
            match std::mem::replace(&mut previous, action) {
                Some(confirmed) if action == Some(confirmed) => return confirmed,
                _ => sleep(CHECK_INTERVAL).await,
            }
        }
    };
    tokio::select! {
        // Raft stops on a fatal error, and nothing else monitors it.
        _ = metrics.wait_for(|metrics| metrics.running_state.is_err()) => RecoveryAction::Restart,
        action = needed => action,
    }
}

/// Finds out whether the leader whose heartbeats arrive has a quorum. One that cannot reach this node
/// is not asked, because it would take that as a sign of life.
async fn ask_leader(local: &Arc<LocalNode>, context: &RaftContext) {
    let is_heard = local.leader_seen_at().is_some_and(|at| at.elapsed() < CHECK_INTERVAL);
    let leader = context.leader().filter(|(raft_id, _)| is_heard && *raft_id != context.raft_id);
    let mut without_quorum = None;
    if let Some((raft_id, RaftNode { node, address })) = leader {
        let request = Request::State { requester: context.member };
        let response = local.peer(node, &address).call_within(RESPONSE_TIMEOUT, request).await;
        if let Some(Response::State { has_leader: false, .. }) = response {
            without_quorum = Some(raft_id);
        }
    }
    *lock(&local.leader_without_quorum) = without_quorum;
}

/// Queries the other Raft members to find out why this node has no leader. Returns `None` if it
/// should keep waiting.
async fn diagnose(local: &Arc<LocalNode>, context: &RaftContext) -> Option<RecoveryAction> {
    let membership = context.raft.metrics().borrow().membership_config.membership().clone();
    let others = || membership.nodes().filter(|(raft_id, _)| **raft_id != context.raft_id);
    // The smaller node id wins ties.
    let own = (context.raft_log.last(), Reverse(local.node()));
    let (mut lost, mut is_most_up_to_date, mut all_reachable) = (BTreeSet::new(), true, true);
    let states = query_peers(local, context, others().map(|(_, it)| it.clone()).collect()).await;
    let (applied, latest) = (context.machine.raft_ids(), context.machine.latest_raft_ids());
    for (&raft_id, node) in others() {
        let is_removed = !applied.contains_key(&node.node) && !latest.contains_key(&node.node);
        // Its node has rejoined under another id or was removed, and the voters have yet to follow.
        if is_removed || latest.get(&node.node) > Some(&raft_id) {
            lost.insert(raft_id);
        }
        match states[&node.node] {
            PeerState::NoState => _ = lost.insert(raft_id),
            PeerState::Member { has_leader: true, knows_requester, .. } => {
                return (!knows_requester).then_some(RecoveryAction::Rejoin);
            }
            PeerState::Member { last_log, .. } => {
                is_most_up_to_date &= own > (last_log, Reverse(node.node));
            }
            PeerState::Unreachable if local.is_abandoned(node.node) => _ = lost.insert(raft_id),
            PeerState::Unreachable => all_reachable &= is_removed,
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

/// Whether the cluster has gone on without this restarted node, whose Raft log ends in the state
/// `latest`. It must find out before it votes, because a forgotten majority would elect a leader of
/// its own.
pub(crate) async fn was_forgotten(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    latest: &Cluster,
) -> bool {
    let leader_of = |log: Option<LogId<u64>>| log.map(|last| last.leader_id);
    let states = query_peers(local, context, peers_in(local, latest)).await;
    states.into_values().any(|state| {
        matches!(state, PeerState::Member { last_log, has_leader: true, knows_requester: false }
            if leader_of(last_log) > leader_of(context.raft_log.last()))
    })
}

/// The members that do not respond. For a node that has not rejoined, and so takes no part in gossip.
pub(crate) async fn unreachable_in(local: &Arc<LocalNode>, latest: &Cluster) -> BTreeSet<NodeId> {
    let mut greetings = JoinSet::new();
    for RaftNode { node, address } in peers_in(local, latest) {
        let local = local.clone();
        greetings
            .spawn(async move { greet(&local, node, &address).await.is_none().then_some(node) });
    }
    greetings.join_all().await.into_iter().flatten().collect()
}

fn peers_in(local: &LocalNode, cluster: &Cluster) -> Vec<RaftNode> {
    let infos = cluster.peers(local.node()).map(|state| &state.info);
    infos.map(|it| RaftNode { node: it.member.node, address: it.peer_address.clone() }).collect()
}

/// Connects to a node, and returns its greeting if it is running.
pub(crate) async fn greet(local: &Arc<LocalNode>, node: NodeId, address: &str) -> Option<Hello> {
    let attempt = reach(local, node, address, Purpose::Control, HEAD_START);
    Some(timeout(RESPONSE_TIMEOUT, attempt).await.ok()?.ok()?.hello)
}

/// Queries these nodes concurrently.
async fn query_peers(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    nodes: Vec<RaftNode>,
) -> BTreeMap<NodeId, PeerState> {
    let mut queries = JoinSet::new();
    for node in nodes {
        let (local, requester) = (local.clone(), context.member);
        queries.spawn(async move { (node.node, query_peer(&local, requester, &node).await) });
    }
    queries.join_all().await.into_iter().collect()
}

/// Queries another member's Raft state: its last log entry, and whether it has a leader.
async fn query_peer(local: &Arc<LocalNode>, requester: Member, node: &RaftNode) -> PeerState {
    match greet(local, node.node, &node.address).await {
        Some(hello) if hello.cluster == 0 => return PeerState::NoState,
        Some(_) => {}
        None => return PeerState::Unreachable,
    }
    let request = Request::State { requester };
    let peer = local.peer(node.node, &node.address);
    match peer.call_within(RESPONSE_TIMEOUT, request).await {
        Some(Response::State { last_log, has_leader, knows_requester }) => {
            PeerState::Member { last_log, has_leader, knows_requester }
        }
        _ => PeerState::Unreachable,
    }
}

/// Responds to `Request::State` from a node that has no leader.
pub(crate) fn state(local: &LocalNode, context: &RaftContext, requester: Member) -> Response {
    let has_leader = local.has_leader(context, LEADER_TIMEOUT);
    Response::State {
        last_log: context.raft_log.last(),
        has_leader,
        knows_requester: has_leader && context.machine.latest().is_member(requester),
    }
}

/// Carries out a recovery action. Returns the new Raft instance; `None` if the node must rejoin.
pub(crate) async fn recover(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    action: RecoveryAction,
) -> Result<Option<RaftContext>, String> {
    match action {
        RecoveryAction::Rejoin => {
            super::bootstrap::forget_cluster(local, context).await;
            return Ok(None);
        }
        RecoveryAction::ForceQuorum => {
            tracing::error!(
                "Raft state lost on a majority of voters; recovering from this node's state"
            );
            stop(local, context).await;
            let membership = context.raft.metrics().borrow().membership_config.clone();
            let nodes =
                membership.nodes().map(|(&raft_id, node)| (raft_id, node.clone())).collect();
            context.raft_log.force_single_voter(nodes);
        }
        RecoveryAction::Restart => {
            let reason = context.raft.metrics().borrow().running_state.clone().err();
            tracing::error!(?reason, "Raft stopped unexpectedly; restarting it");
            stop(local, context).await;
            sleep(RESTART_DELAY).await;
        }
    }
    let raft = super::raft::start(local, &context.raft_log, &context.machine).await?;
    let context = RaftContext { raft, ..context.clone() };
    tokio::spawn(super::election::run(local.clone(), context.clone()));
    local.set_context(Some(context.clone()));
    Ok(Some(context))
}

/// Stops Raft, which must precede any change to the Raft log. Requests from peers fail meanwhile
/// and are retried.
async fn stop(local: &LocalNode, context: &RaftContext) {
    local.set_context(None);
    let _ = context.raft.shutdown().await;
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
