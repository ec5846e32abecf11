//! Watches for the loss of the Raft leader, queries the other nodes about it, and restarts Raft.
//! `membership/quorum.rs` decides what follows from their answers.
//!
//! A leader that has lost its quorum goes on sending heartbeats, so its followers ask it about that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

use super::handshake::{Hello, Purpose};
use super::local::{LocalNode, RaftContext, lock};
use super::membership::{Diagnosis, PeerState, RecoveryAction};
use super::message::{Request, Response};
use super::platform::Bug;
use super::raft::Raft;
use super::raft::types::RaftNode;
use super::reach::{HEAD_START, reach};

/// How long a node may be leaderless before recovery starts. Elections take up to 1 s.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between two diagnoses, and between a follower's queries of its leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Keeps a crash-looping Raft from monopolising the thread.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// Monitors Raft, and returns the recovery action once Raft has crashed or a missing leader
/// requires one.
pub(crate) async fn wait_until_needed(
    local: &Arc<LocalNode>,
    context: &RaftContext,
) -> RecoveryAction {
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
            // It must precede another node's forced quorum, which waits for a second diagnosis.
            if action == Some(RecoveryAction::RestartProcess) {
                return RecoveryAction::RestartProcess;
            }
            // An entry in flight can make each of two survivors seem the most up to date, but not twice.
            match std::mem::replace(&mut previous, action) {
                Some(confirmed) if action == Some(confirmed) => return confirmed,
                _ => sleep(CHECK_INTERVAL).await,
            }
        }
    };
    tokio::select! {
        // Raft stops on a fatal error, and nothing else monitors it.
        reason = context.raft.wait_until_stopped() => {
            tracing::error!(reason, "Raft stopped unexpectedly; restarting it");
            RecoveryAction::Restart
        }
        action = needed => action,
    }
}

/// Finds out whether the leader whose heartbeats arrive has a quorum. One that cannot reach this node
/// is not asked, because it would take that as a sign of life.
async fn ask_leader(local: &Arc<LocalNode>, context: &RaftContext) {
    let is_heard = local.leader_seen_at().is_some_and(|at| at.elapsed() < CHECK_INTERVAL);
    let leader =
        context.raft.leader().filter(|(raft_id, _)| is_heard && *raft_id != context.raft_id);
    let mut without_quorum = None;
    if let Some((raft_id, RaftNode { node, address })) = leader {
        let request = Request::State { requester: context.member };
        let response = local.peer(node, &address).call_within(RESPONSE_TIMEOUT, request).await;
        if let Some(Response::State { has_leader: false, .. }) = response {
            without_quorum = Some(raft_id);
        }
    }
    if !local.platform.is_planted(Bug::TrustedHeartbeats) {
        *lock(&local.leader_without_quorum) = without_quorum;
    }
}

/// Queries the other Raft members to find out why this node has no leader. Returns `None` if it
/// should keep waiting.
async fn diagnose(local: &Arc<LocalNode>, context: &RaftContext) -> Option<RecoveryAction> {
    let membership = context.raft.membership();
    let others = membership.nodes.iter().filter(|(raft_id, _)| **raft_id != context.raft_id);
    let mut asked: Vec<RaftNode> = others.map(|(_, it)| it.clone()).collect();
    // The beginning of a Raft log may list only nodes that are long gone.
    if !membership.nodes.contains_key(&context.raft_id) {
        let mut known = local.located_peers();
        known.retain(|it| asked.iter().all(|other| other.node != it.node));
        asked.extend(known);
    }
    let last_log = context.raft_log.last();
    let peers = query_peers(local, context, asked).await;
    let diagnosis = Diagnosis {
        node: local.node(),
        raft_id: context.raft_id,
        last_log,
        membership,
        peers,
        applied: context.machine.raft_ids(),
        latest: context.machine.latest_raft_ids(),
        is_ahead_of_log: context.machine.is_ahead_of_log(context.member),
    };
    diagnosis.recovery()
}

/// Whether the cluster has gone on without this restarted node, whose Raft log ends in the state
/// `latest`. It must find out before it votes, because a forgotten majority would elect a leader of
/// its own.
pub(crate) async fn was_forgotten(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    latest: &Cluster,
) -> bool {
    let states = query_peers(local, context, peers_in(local, latest)).await;
    states.values().any(|state| state.has_forgotten(context.raft_log.last()))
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
    let unreachable = || match local.is_abandoned(node.node) {
        true => PeerState::Abandoned,
        false => PeerState::Unreachable,
    };
    match greet(local, node.node, &node.address).await {
        Some(hello) if hello.cluster == 0 => return PeerState::NoState,
        Some(_) => {}
        None => return unreachable(),
    }
    let request = Request::State { requester };
    let peer = local.peer(node.node, &node.address);
    match peer.call_within(RESPONSE_TIMEOUT, request).await {
        Some(Response::State { last_log, has_leader, knows_requester }) => {
            PeerState::Member { last_log, has_leader, knows_requester }
        }
        _ => unreachable(),
    }
}

/// Responds to `Request::State` from a node that has no leader.
pub(crate) fn state(local: &LocalNode, context: &RaftContext, requester: Member) -> Response {
    // A leader that was deposed must not keep its followers patient.
    let has_leader =
        local.has_leader(context, LEADER_TIMEOUT) && context.raft.leader_id().is_some();
    Response::State {
        last_log: context.raft_log.last(),
        has_leader,
        knows_requester: has_leader && context.machine.latest().is_member(requester),
    }
}

/// Replaces the Raft node. Requests from peers fail meanwhile, and are retried.
pub(crate) async fn restart_raft(
    local: &Arc<LocalNode>,
    context: RaftContext,
    forces_quorum: bool,
) -> Result<RaftContext, String> {
    // It must precede any change to the Raft log.
    context.raft.shutdown().await;
    if forces_quorum {
        tracing::error!(
            "Raft state lost on a majority of voters; recovering from this node's state"
        );
        context.raft_log.force_single_voter(context.raft.membership().nodes);
    } else {
        sleep(RESTART_DELAY).await;
    }
    let raft = Raft::start(local, &context.raft_log, &context.machine).await?;
    let context = RaftContext { raft, ..context };
    tokio::spawn(super::election::run(local.clone(), context.clone()));
    Ok(context)
}
