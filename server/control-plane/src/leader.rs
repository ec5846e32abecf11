//! The Raft leader's duties: admitting nodes, choosing voters, marking nodes down, and committing
//! the planner's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::{Instant, timeout};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeInfo};
use velodrome_ring::planner::{Planner, Progress};

use super::balance;
use super::handshake::{Process, Purpose};
use super::local::{LocalNode, RaftContext};
use super::message::{HAS_LEFT, LeaderCommand, Response};
use super::peer::connect;
use super::state_machine::{Proposal, RaftNode};

/// Maximum number of voters. More would slow down every commit without a useful gain in safety.
const VOTERS_MAX: usize = 5;
/// The interval of the leader's periodic checks, unless an event wakes it earlier.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// A node that gossip suspects is marked down after being unresponsive to the leader for this long.
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(1);
/// After this long a node is marked down regardless of gossip, which can miss a failure.
const DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader that has had no quorum acknowledgement for this long makes no decisions.
const QUORUM_LOSS_MS_MAX: u64 = 1000;
/// A new node may become a voter once it lags by at most this many entries.
const LAG_MAX: u64 = 100;
/// How long to wait for an existing process that still uses a joining node's name.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
const RETIRE_ATTEMPTS: usize = 20;
/// The timeout for a Raft membership change.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(2);

type Metrics = RaftMetrics<u64, RaftNode>;

/// Executes a request that only the Raft leader can: admitting a node, committing cluster changes,
/// or removing a voter.
pub(crate) async fn execute(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    command: LeaderCommand,
) -> Response {
    match command {
        LeaderCommand::Join { info, process, raft_id } => {
            join(local, context, info, process, raft_id).await
        }
        LeaderCommand::Commit(changes) => {
            for change in changes {
                if let Err(error) = context.write(change.into()).await {
                    return Response::Failed(error.to_string());
                }
            }
            Response::Done
        }
        LeaderCommand::Retire { raft_id } => {
            local.retire(raft_id);
            let mut outcome = reconcile_voters(local, context).await;
            // Another membership change may be in progress.
            for _ in 0..RETIRE_ATTEMPTS {
                if outcome.is_ok() {
                    return Response::Done;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
                outcome = reconcile_voters(local, context).await;
            }
            outcome.map_or_else(Response::Failed, |()| Response::Done)
        }
    }
}

/// Admits a node to the cluster, unless it was decommissioned or another running process has its
/// name. A new node's Raft id and incarnation are the index of its join entry in the Raft log.
async fn join(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    info: NodeInfo,
    process: Process,
    raft_id: Option<u64>,
) -> Response {
    if context.machine.has_left(info.member.node) {
        return Response::Failed(format!(
            "{HAS_LEFT}; `velodrome cluster stay {}` takes it back",
            info.name
        ));
    }
    let known =
        context.machine.cluster().nodes.get(&info.member.node).map(|node| node.info.clone());
    if let Some(known) = known {
        let other = match known.member.node == local.node() {
            true => Some(local.process),
            false => {
                match timeout(
                    NAME_CHECK_TIMEOUT,
                    connect(local, &known.peer_address, Purpose::Control),
                )
                .await
                {
                    Ok(Ok((_, hello))) if hello.node == info.member.node => Some(hello.process),
                    _ => None,
                }
            }
        };
        if other.is_some_and(|other| other != process) {
            return Response::NameTaken;
        }
    }
    let (mut member, name) = (info.member, info.name.clone());
    match context.write(Proposal { change: Change::Join(info), raft_id }).await {
        Ok(index) => {
            if member.incarnation == 0 {
                member.incarnation = index;
            }
            tracing::info!("node {name} joins the cluster");
            Response::Joined { cluster: context.cluster, member, raft_id: raft_id.unwrap_or(index) }
        }
        Err(error) => Response::Failed(error.to_string()),
    }
}

/// Performs the leader's duties whenever this node is the leader.
pub(crate) async fn serve(local: Arc<LocalNode>, context: RaftContext) {
    let mut metrics = context.raft.server_metrics();
    // Fails only when Raft has stopped.
    while metrics.wait_for(|metrics| metrics.state.is_leader()).await.is_ok() {
        tracing::info!("this node is now the Raft leader");
        // Run these concurrently: a slow membership change must not delay failover.
        tokio::select! {
            () = maintain_voters(&local, &context) => {}
            () = maintain_groups(&local, &context) => {}
            () = balance::balance_load(&local, &context) => {}
            _ = metrics.wait_for(|metrics| !metrics.state.is_leader()) => {}
        }
        tracing::info!("this node is no longer the Raft leader");
    }
}

/// Keeps the Raft membership in line with the cluster's members while this node is the leader.
async fn maintain_voters(local: &LocalNode, context: &RaftContext) {
    let mut changes = context.machine.changes();
    loop {
        if let Err(error) = reconcile_voters(local, context).await {
            tracing::debug!(error, "could not change the Raft voters");
        }
        let _ = timeout(TICK_INTERVAL, changes.changed()).await;
    }
}

/// Runs failure detection and the planner periodically, and whenever gossip or the cluster state
/// changes.
async fn maintain_groups(local: &Arc<LocalNode>, context: &RaftContext) {
    let mut changes = context.machine.changes();
    let mut term = Term {
        since: Instant::now(),
        planner: Planner::new(context.nodes_expected, local.config.replace_after_ms),
        settled_revision: None,
    };
    loop {
        tick(local, context, &mut term).await;
        tokio::select! {
            () = tokio::time::sleep(TICK_INTERVAL) => {}
            () = local.suspicion.notified() => {}
            _ = changes.changed() => {}
        }
    }
}

/// The leader's state for one term.
struct Term {
    since: Instant,
    planner: Planner,
    /// The cluster revision for which the planner had nothing left to do.
    settled_revision: Option<u64>,
}

/// One round of the Raft leader's checks: marks nodes down or up, and commits the planner's
/// failovers and migrations. Does nothing without a recent quorum acknowledgement.
async fn tick(local: &Arc<LocalNode>, context: &RaftContext, term: &mut Term) {
    let since_quorum_ms = context.raft.metrics().borrow().millis_since_quorum_ack;
    if since_quorum_ms.is_some_and(|since_quorum_ms| since_quorum_ms > QUORUM_LOSS_MS_MAX) {
        return;
    }
    let cluster = context.machine.cluster();
    let mut changes = health_changes(local, &cluster, term.since);
    if term.settled_revision != Some(cluster.revision) {
        let plan = term.planner.plan(term.since.elapsed().as_millis() as u64, &cluster);
        if !plan.lost.is_empty() {
            let groups = plan.lost.len();
            tracing::error!(groups, "too few replicas survive: the latest writes may be lost");
        }
        // The planner's timers matter only while a change is in progress.
        let is_settled = plan.changes.is_empty()
            && cluster.nodes.values().all(|node| !node.is_down && !node.is_yielding)
            && Progress::of(&cluster) == Progress::default();
        term.settled_revision = is_settled.then_some(cluster.revision);
        changes.extend(plan.changes);
    }
    for change in changes {
        if let Err(error) = context.write(change.into()).await {
            tracing::warn!(%error, "could not commit a cluster change");
            return;
        }
    }
}

/// The changes for nodes that went down, came back, or were abandoned by the operator.
fn health_changes(local: &LocalNode, cluster: &Cluster, since: Instant) -> Vec<Change> {
    let mut changes = Vec::new();
    for node in cluster.nodes.values() {
        let member = node.info.member;
        let (last_seen, is_suspect) = local.health(member.node);
        // A new leader gives every node a full timeout to respond.
        let silence = last_seen.unwrap_or(since).elapsed();
        let is_down = match node.is_down {
            false => silence > if is_suspect { SUSPECT_TIMEOUT } else { DOWN_TIMEOUT },
            true => last_seen.is_none() || silence > SUSPECT_TIMEOUT / 2,
        };
        if is_down != node.is_down {
            let state = if is_down { "is down" } else { "is up again" };
            tracing::warn!("node {} {state}", node.info.name);
            changes.push(Change::Down { member, is_down });
        }
        if node.is_down && local.is_abandoned(member.node) {
            changes.push(Change::Forget(member.node));
        }
    }
    changes
}

/// Reconciles the Raft membership with the cluster's members, one step at a time.
async fn reconcile_voters(local: &LocalNode, context: &RaftContext) -> Result<(), String> {
    let cluster = context.machine.cluster();
    let raft_ids = context.machine.raft_ids();
    for _ in 0..4 {
        let metrics = context.raft.metrics().borrow().clone();
        let Some((step, retain)) = next_step(&metrics, &cluster, &raft_ids, &local.retired())
        else {
            return Ok(());
        };
        tracing::debug!(?step, "changing the Raft membership");
        let change = context.raft.change_membership(step, retain);
        let changed = timeout(VOTERS_TIMEOUT, change).await;
        let changed = changed.map_err(|_| "too few nodes are reachable".to_owned())?;
        changed.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// The next Raft membership change, and whether removed voters stay on as learners.
fn next_step(
    metrics: &Metrics,
    cluster: &Cluster,
    raft_ids: &BTreeMap<NodeId, u64>,
    retired: &BTreeSet<u64>,
) -> Option<(ChangeMembers<u64, RaftNode>, bool)> {
    let membership = metrics.membership_config.membership();
    let desired: BTreeMap<u64, RaftNode> = raft_ids
        .iter()
        .filter(|(_, raft_id)| !retired.contains(raft_id))
        .filter_map(|(&node, &raft_id)| {
            let address = cluster.nodes.get(&node)?.info.peer_address.clone();
            Some((raft_id, RaftNode { node, address }))
        })
        .collect();
    let is_new = |(raft_id, node): &(&u64, &RaftNode)| membership.get_node(raft_id) != Some(node);
    let new: BTreeMap<_, _> =
        desired.iter().filter(is_new).map(|(&id, node)| (id, node.clone())).collect();
    if !new.is_empty() {
        return Some((ChangeMembers::SetNodes(new), true));
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let chosen = choose_voters(metrics, &voters, &desired, cluster);
    if chosen != voters {
        return Some((ChangeMembers::ReplaceAllVoters(chosen), true));
    }
    let removed = membership.nodes().map(|(&raft_id, _)| raft_id);
    let removed: BTreeSet<u64> =
        removed.filter(|id| !desired.contains_key(id) && !voters.contains(id)).collect();
    (!removed.is_empty()).then_some((ChangeMembers::RemoveNodes(removed), true))
}

/// Chooses an odd number of voters, since an even number tolerates no more failures. Live nodes are
/// preferred. A voter that has lost its Raft state stays a voter until another node is ready to
/// replace it.
fn choose_voters(
    metrics: &Metrics,
    voters: &BTreeSet<u64>,
    desired: &BTreeMap<u64, RaftNode>,
    cluster: &Cluster,
) -> BTreeSet<u64> {
    let is_ready = |raft_id: &u64| {
        let replicated = metrics.replication.as_ref().and_then(|all| all.get(raft_id).copied());
        let matched = replicated.flatten().map_or(0, |log_id| log_id.index);
        matched > 0 && matched + LAG_MAX >= metrics.last_log_index.unwrap_or_default()
    };
    let mut candidates: Vec<(bool, bool, bool, bool, u64)> = Vec::new();
    for &raft_id in voters.union(&desired.keys().copied().collect()) {
        let state = desired.get(&raft_id).and_then(|node| cluster.nodes.get(&node.node));
        let is_up = state.is_some_and(|state| !state.is_down && !state.is_leaving);
        let is_voter = voters.contains(&raft_id);
        if is_voter || is_up && is_ready(&raft_id) {
            let is_leader = raft_id == metrics.id && is_up;
            candidates.push((!is_leader, !is_up, state.is_none(), !is_voter, raft_id));
        }
    }
    candidates.sort_unstable();
    let odd = |count: usize| count.saturating_sub(1) / 2 * 2 + 1;
    let members = desired.len().clamp(1, VOTERS_MAX);
    let count = odd(members).min(odd(candidates.len()));
    candidates.into_iter().take(count).map(|(.., raft_id)| raft_id).collect()
}
