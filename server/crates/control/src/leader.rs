//! The Raft leader's duties: admitting nodes, marking nodes down, and committing
//! the planner's changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeInfo};
use velodrome_ring::planner::{Planner, Progress};

use super::handshake::{Hello, Process, Purpose};
use super::local::{LocalNode, NO_LEADER, RaftContext, lock};
use super::message::{HAS_LEFT, LeaderCommand, Response};
use super::peer::connect;
use super::raft::types::Proposal;
use super::{balance, growth, recovery, voters, weights};

/// The interval of the leader's periodic checks, unless an event wakes it earlier.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// A node that gossip suspects is marked down after being unresponsive to the leader for this long.
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(1);
/// After this long a node is marked down regardless of gossip, which can miss a failure.
const DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader that has had no quorum acknowledgement for this long makes no decisions.
const QUORUM_LOSS_MAX: Duration = Duration::from_secs(1);
/// How long to wait for an existing process that still uses a joining node's name.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
const RETIRE_ATTEMPTS: usize = 20;

/// Executes a request that only the Raft leader can: admitting a node, committing cluster changes,
/// or removing a voter.
pub(crate) async fn execute(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    command: LeaderCommand,
) -> Result<Response, String> {
    // Each attempt would leave an entry for a forced quorum to commit, and the survivors compare their
    // Raft logs to decide which of them forces one.
    if !local.has_leader(context, recovery::LEADER_TIMEOUT) {
        return Err(NO_LEADER.to_owned());
    }
    match command {
        LeaderCommand::Join { info, process, raft_id } => {
            join(local, context, info, process, raft_id).await
        }
        LeaderCommand::Commit(changes) => {
            context.write_all(local, changes).await.map(|()| Response::Done)
        }
        LeaderCommand::Apply(change) => {
            context.write(local, change.into()).await?;
            Ok(Response::Applied { revision: context.machine.cluster().revision })
        }
        LeaderCommand::Retire { raft_id } => {
            local.retire(raft_id);
            // Another membership change may be in progress.
            for _ in 0..RETIRE_ATTEMPTS {
                if voters::reconcile(local, context).await.is_ok() {
                    return Ok(Response::Done);
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            voters::reconcile(local, context).await.map(|()| Response::Done)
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
) -> Result<Response, String> {
    if context.machine.has_left(info.member.node) {
        return Err(format!("{HAS_LEFT}; `velodrome cluster stay {}` takes it back", info.name));
    }
    // A namesake without Raft state gives way to a node that has some (`name.rs`).
    let is_rival =
        |other: Hello| other.process != process && (other.cluster != 0 || raft_id.is_none());
    if greeting_of(local, context, info.member.node).await.is_some_and(is_rival) {
        return Ok(Response::NameTaken);
    }
    let (mut member, name) = (info.member, info.name.clone());
    let index = context.write(local, Proposal { change: Change::Join(info), raft_id }).await?;
    if member.incarnation == 0 {
        member.incarnation = index;
    }
    tracing::info!("node {name} joins the cluster");
    Ok(Response::Joined { cluster: context.cluster, member, raft_id: raft_id.unwrap_or(index) })
}

/// The greeting of the process that is running as this member, if there is one.
async fn greeting_of(local: &LocalNode, context: &RaftContext, node: NodeId) -> Option<Hello> {
    let address = context.machine.cluster().nodes.get(&node)?.info.peer_address.clone();
    if node == local.node() {
        return Some(local.hello(Purpose::Control));
    }
    let connected =
        timeout(NAME_CHECK_TIMEOUT, connect(local, &address, local.hello(Purpose::Control))).await;
    let (_, hello) = connected.ok()?.ok()?;
    (hello.node == node).then_some(hello)
}

/// Performs the leader's duties whenever this node is the leader.
pub(crate) async fn serve(local: Arc<LocalNode>, context: RaftContext) {
    while context.raft.wait_until_leading(true).await.is_ok() {
        tracing::info!("this node is now the Raft leader");
        // Run these concurrently: a slow membership change must not delay failover.
        tokio::select! {
            () = voters::maintain(&local, &context) => {}
            () = maintain_groups(&local, &context) => {}
            () = balance::balance_load(&local, &context) => {}
            () = balance::follow_clients(&local, &context) => {}
            () = growth::report_busy(&local, &context) => {}
            () = weights::maintain(&local, &context) => {}
            () = allow_shared_log(&local, &context) => {}
            _ = context.raft.wait_until_leading(false) => {}
        }
        tracing::info!("this node is no longer the Raft leader");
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
        let due = Instant::now() + TICK_INTERVAL;
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            () = local.suspicion.notified() => {}
            _ = changes.changed() => {}
        }
        // This process was suspended, so it has yet to read what the others have sent.
        if due.elapsed() > SUSPECT_TIMEOUT / 2 {
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    }
}

/// Lets the logs of a sole primary merge.
async fn allow_shared_log(local: &Arc<LocalNode>, context: &RaftContext) {
    loop {
        context
            .machine
            .wait_until(|it| it.is_together() && it.logs.is_none() && !it.is_new())
            .await;
        if let Err(error) = context.write(local, Change::AllowSharedLog.into()).await {
            tracing::debug!(%error, "could not allow a shared replication log");
        }
        tokio::time::sleep(TICK_INTERVAL).await;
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
    if local.abdicates() || !local.has_leader(context, QUORUM_LOSS_MAX) {
        return;
    }
    let cluster = context.machine.cluster();
    let mut changes = health_changes(local, &cluster, term.since);
    // A new cluster becomes ready with its first replicas, and must survive a failure by then.
    let awaits_voters = cluster.is_new() && !voters::are_complete(context, &cluster);
    let vitals = local.vitals();
    if (term.settled_revision != Some(cluster.revision) || vitals.has_sick()) && !awaits_voters {
        term.planner.observe(vitals);
        let plan = term.planner.plan(term.since.elapsed().as_millis() as u64, &cluster);
        let groups = lock(&local.unclean_failovers).record(&cluster, &plan.lost);
        if groups > 0 {
            tracing::error!(
                groups,
                "unclean failover: too few replicas survive, so acknowledged writes may be lost"
            );
        }
        // The planner's timers matter only while a change is in progress.
        let is_settled = plan.changes.is_empty()
            && !cluster.needs_regrouping()
            && cluster.nodes.values().all(|node| !node.is_down && !node.is_yielding)
            && Progress::of(&cluster) == Progress::default();
        term.settled_revision = is_settled.then_some(cluster.revision);
        changes.extend(plan.changes);
    }
    if let Err(error) = context.write_all(local, changes).await {
        tracing::warn!(%error, "could not commit a cluster change");
    }
}

/// The changes for nodes that went down, came back, or will never return.
fn health_changes(local: &LocalNode, cluster: &Cluster, since: Instant) -> Vec<Change> {
    let mut changes = Vec::new();
    for node in cluster.nodes.values() {
        let member = node.info.member;
        let (last_seen, is_suspect) = local.health(member.node);
        // Until this node led, the others had only their vitals to send it. A node that it has never
        // seen gets a full timeout to respond.
        let heard_before_term = local.heard_at(member.node).map(|at| at.min(since));
        let silence =
            last_seen.map(|at| heard_before_term.unwrap_or(at).max(at)).unwrap_or(since).elapsed();
        let is_down = match node.is_down {
            false => silence > if is_suspect { SUSPECT_TIMEOUT } else { DOWN_TIMEOUT },
            true => last_seen.is_none_or(|at| at.elapsed() > SUSPECT_TIMEOUT / 2),
        };
        if is_down != node.is_down {
            let state = if is_down { "is down" } else { "is up again" };
            tracing::warn!("node {} {state}", node.info.name);
            changes.push(Change::Down { member, is_down });
        }
        // Its process has ended, and its keys with it. The node at its address has another name
        // now.
        let has_successor = || {
            let mut others = cluster.peers(member.node).filter(|it| !it.is_down).map(|it| &it.info);
            !node.info.is_durable
                && others.any(|it| {
                    it.peer_address == node.info.peer_address
                        && it.member.incarnation > member.incarnation
                })
        };
        if node.is_down && (local.is_abandoned(member.node) || has_successor()) {
            changes.push(Change::Forget(member.node));
        }
    }
    changes
}
