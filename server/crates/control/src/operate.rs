//! Executes administrative operations on the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeState, Primaries};
use velodrome_ring::indexes::IndexEdit;
use velodrome_ring::programs::ProgramEdit;
use velodrome_ring::replication::Member;

use super::local::{LocalNode, RaftContext};
use super::message::Request;
use super::platform::Bug;
use super::{capacity, catch_up, recovery, settings, users, vitals};
use crate::event::Operation;
use crate::status::{MAJORITY_LOSS, RaftStatus, WAITING, leave_plan, status, with_unreachable};

/// How long to wait for a committed change to be applied on this node.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a survivor to learn that a node is lost.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an operation waits for Raft to start.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The leader marks an unresponsive node down within this time.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(3);
const DETECTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(crate) const NOT_APPLIED: &str =
    "the change is committed, but this node has not applied it yet";

/// Executes an administrative operation: cluster status, failover, decommissioning, or a change to
/// settings, ACL users, scripts or search indexes. An error states the fix.
pub(crate) async fn run(
    local: &Arc<LocalNode>,
    operation: Operation,
) -> Result<SimpleReply, String> {
    let context = wait_for_raft(local).await.ok_or_else(|| match local.waits_for() {
        Some(reason) if operation == Operation::Status => format!("{reason}; {WAITING}"),
        _ => WAITING.to_owned(),
    })?;
    let is_rejoining = local.member().is_none();
    let unresponsive = match operation == Operation::Status && !is_rejoining {
        true => vitals::refresh(local, &context).await,
        false => BTreeSet::new(),
    };
    let cluster = match is_rejoining {
        true => context.machine.latest(),
        false => context.machine.cluster(),
    };
    let has_leader = local.has_leader(&context, recovery::LEADER_TIMEOUT);
    let text = match operation {
        Operation::Status => {
            let leader = context.raft.leader().filter(|_| has_leader);
            let is_running = |node: &NodeId| {
                let heard_at = local.heard_at(*node);
                !has_leader && heard_at.is_some_and(|at| at.elapsed() < recovery::LEADER_TIMEOUT)
            };
            let raft_status = RaftStatus {
                term: context.raft.vote().leader_id.term,
                leader: leader.map(|(_, at)| at.node),
                voters: context.machine.voters(),
                builds: local.builds(),
                vitals: local.vitals(),
                unresponsive,
                running: cluster.nodes.keys().copied().filter(is_running).collect(),
            };
            let shown = match is_rejoining {
                true => as_seen_before_rejoining(local, &cluster).await,
                false => with_unreachable(&cluster, &local.unreachable_nodes(&context)),
            };
            status(&shown, context.member.node, &raft_status)
        }
        Operation::Failover { node } => fail_over(local, &context, &cluster, &node).await?,
        Operation::SwitchMaster { node } => {
            return fail_over(local, &context, &cluster, &node).await.map(|_| SimpleReply::Ok);
        }
        Operation::Leave { node, dry_run } => {
            let node = find_node(&cluster, &node)?;
            let leaving_node = node.info.member.node;
            let cluster = match dry_run {
                true => cluster.clone(),
                false => wait_for_failure_detection(local, &context, leaving_node).await,
            };
            check_leave(&cluster, leaving_node)?;
            capacity::check(local, &cluster, Change::Leave(leaving_node)).await?;
            if dry_run {
                return Ok(SimpleReply::Text(leave_plan(&cluster, node)));
            }
            commit(local, &context, Change::Leave(leaving_node)).await?;
            describe_leave(&cluster, node)
        }
        Operation::Stay { node } if context.machine.has_left(NodeId::of_name(&node)) => {
            commit(local, &context, Change::Stay(NodeId::of_name(&node))).await?;
            format!("node {node} may rejoin: start it if it is not running")
        }
        Operation::Stay { node } => {
            let node = find_node(&cluster, &node)?;
            if !node.is_leaving {
                return Err(format!("node {} is not leaving", node.info.name));
            }
            commit(local, &context, Change::Stay(node.info.member.node)).await?;
            format!("node {} stays, and gets its groups back", node.info.name)
        }
        Operation::Forget { .. } if is_rejoining && local.platform.is_planted(Bug::LateForget) => {
            return Err(WAITING.to_owned());
        }
        Operation::Forget { node } => {
            let state = find_node(&cluster, &node)?;
            let (node, name) = (state.info.member.node, &state.info.name);
            // Without a leader, the cluster state says nothing about who is running now.
            let is_down = has_leader && state.is_down;
            let greeting = recovery::greet(local, node, &state.info.peer_address);
            if node == local.node() || !is_down && greeting.await.is_some() {
                return Err(format!("node {name} is running: let it leave, or stop it first"));
            }
            if commit_while_led(local, &context, Change::Forget(node)).await {
                format!("node {name} is no longer a member")
            } else {
                abandon(local, &cluster, node).await;
                format!(
                    "the remaining nodes will recover without {name} if they can. {MAJORITY_LOSS}"
                )
            }
        }
        Operation::Primaries(primaries) => {
            set_primaries(local, &context, &cluster, primaries).await?
        }
        Operation::Replicas(replicas) => settings::set_replicas(local, &context, replicas).await?,
        Operation::Settings => settings::report(local, &cluster).await,
        Operation::Configure(values) => {
            return settings::configure(local, &context, values).await.map(|()| SimpleReply::Ok);
        }
        Operation::Unset { parameter } => settings::unset(local, &context, &parameter).await?,
        Operation::Rewrite { is_cluster_wide } => {
            let rewritten = settings::rewrite(local, &cluster, is_cluster_wide).await;
            return rewritten.map(|()| SimpleReply::Ok);
        }
        Operation::Users(edit) => return users::edit(local, &context, edit).await,
        Operation::ChangeScripts(change, done) => {
            return change_scripts(local, &context, change).await.map(|()| done);
        }
        Operation::ChangeIndexes(edit) => {
            return change_indexes(local, &context, edit).await.map(|()| SimpleReply::Ok);
        }
    };
    Ok(SimpleReply::Text(text))
}

/// This node's Raft instance, which is briefly missing while it starts from an existing Raft log.
async fn wait_for_raft(local: &LocalNode) -> Option<RaftContext> {
    let since = Instant::now();
    while local.context().is_none() && local.has_raft_state() && since.elapsed() < START_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    local.context()
}

/// Commits a change that may be repeated. The next operation on this node normally sees it.
async fn commit(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    change: Change,
) -> Result<(), String> {
    let revision = local.commit_retrying(context, change).await?;
    // The change is committed, however long this node takes.
    _ = timeout(APPLY_TIMEOUT, context.machine.wait_until(|it| it.revision >= revision)).await;
    Ok(())
}

/// Like `commit`, but gives up once the cluster is known to have no leader. Returns whether it succeeded.
async fn commit_while_led(local: &Arc<LocalNode>, context: &RaftContext, change: Change) -> bool {
    let leader_is_lost = async {
        while local.has_leader(context, recovery::LEADER_TIMEOUT) {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = leader_is_lost => false,
        committed = commit(local, context, change) => committed.is_ok(),
    }
}

/// The cluster state once the nodes that stay respond or are marked down. A leave could otherwise end
/// before that, with a dead node as one of two replicas or as the only voter.
async fn wait_for_failure_detection(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    leaving_node: NodeId,
) -> Arc<Cluster> {
    let detected = async {
        while vitals::refresh(local, context).await.iter().any(|it| *it != leaving_node) {
            sleep(DETECTION_POLL_INTERVAL).await;
        }
    };
    _ = timeout(DETECTION_TIMEOUT, detected).await;
    context.machine.cluster()
}

/// Rejects a leave after which no node would be left, or keys would lack a live majority of their replicas.
fn check_leave(cluster: &Cluster, node: NodeId) -> Result<(), String> {
    let staying = || cluster.peers(node).filter(|it| !it.is_leaving);
    let replicas = staying().count().min(cluster.layout.copies);
    if replicas == 0 {
        return Err("this is the last node of the cluster: just stop it".to_owned());
    }
    let up = staying().filter(|it| !it.is_down).count();
    let has_live_replicas = cluster.nodes.get(&node).is_some_and(|it| !it.is_down);
    match staying().find(|it| it.is_down) {
        Some(down) if up <= replicas / 2 && has_live_replicas => Err(format!(
            "node {} is down, so too few replicas would be left: start it or forget it first",
            down.info.name
        )),
        _ => Ok(()),
    }
}

/// The reply to a leave that has begun.
fn describe_leave(cluster: &Cluster, node: &NodeState) -> String {
    let text = format!("node {} migrates its groups away and then leaves", node.info.name);
    match cluster.peers(node.info.member.node).find(|it| it.is_down && !it.is_replaced) {
        Some(down) => format!(
            "{text}. Node {} is down, so that may wait until it returns or is replaced",
            down.info.name
        ),
        None => text,
    }
}

/// The cluster for the status of a restarted node, which serves no group and knows no primary.
async fn as_seen_before_rejoining(local: &Arc<LocalNode>, latest: &Cluster) -> Arc<Cluster> {
    let unreachable = recovery::unreachable_in(local, latest).await;
    let mut shown = latest.clone();
    for (node, state) in &mut shown.nodes {
        state.is_down = unreachable.contains(node);
    }
    shown.groups.iter_mut().for_each(|group| group.configuration.primary = None);
    Arc::new(shown)
}

/// Makes a node hand over its primaries. Describes the outcome.
async fn fail_over(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    cluster: &Cluster,
    node: &str,
) -> Result<String, String> {
    let node = find_node(cluster, node)?;
    let (member, name) = (node.info.member, &node.info.name);
    let is_replica = cluster.sole_primary().is_some_and(|it| it.member != member);
    if !is_replica && !can_hand_over(cluster, member) {
        return Err(format!(
            "no other node has live replicas of the groups that {name} serves, and can take them \
             now; one that was sick or has handed over must wait for a minute"
        ));
    }
    commit(local, context, Change::Yield { member, is_yielding: true }).await?;
    let then = match cluster.is_together() {
        true => "stays a replica",
        false => "gets them back after a minute",
    };
    Ok(format!("node {name} hands over its primaries, and {then}"))
}

/// Tells all survivors that a node is lost, because any of them may be the one that must recover.
/// One that is restarting misses that, so it is repeated until the node is forgotten or has returned.
async fn abandon(local: &Arc<LocalNode>, cluster: &Arc<Cluster>, lost: NodeId) {
    let is_new = !local.is_abandoned(lost);
    local.abandon(lost);
    announce_loss(local, cluster, lost).await;
    if !is_new {
        return;
    }
    let (local, cluster) = (local.clone(), cluster.clone());
    tokio::spawn(async move {
        let address = &cluster.nodes[&lost].info.peer_address;
        while recovery::greet(&local, lost, address).await.is_none() && local.is_abandoned(lost) {
            announce_loss(&local, &cluster, lost).await;
            sleep(ABANDON_TIMEOUT).await;
        }
    });
}

async fn announce_loss(local: &Arc<LocalNode>, cluster: &Cluster, lost: NodeId) {
    let survivors = cluster.peers(local.node()).filter(|state| state.info.member.node != lost);
    local.broadcast(survivors, || Request::Abandon(lost), ABANDON_TIMEOUT).join_all().await;
}

/// Sets where primaries are placed. Describes the outcome.
async fn set_primaries(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    cluster: &Cluster,
    primaries: Primaries,
) -> Result<String, String> {
    commit(local, context, Change::Primaries(primaries)).await?;
    let replicas = cluster.layout.copies;
    Ok(match primaries {
        Primaries::Spread => "the primaries are spread over all nodes".to_owned(),
        Primaries::Together => {
            format!("one node has all primaries while there are at most {replicas} nodes")
        }
    })
}

/// Changes the functions or scripts cluster-wide. Live nodes have applied the change when this
/// returns.
async fn change_scripts(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    change: ProgramEdit,
) -> Result<(), String> {
    let _guard = match change {
        ProgramEdit::LoadScript { .. } => Some(local.script_load_lock.read().await),
        ProgramEdit::FlushScripts => {
            drop(local.script_load_lock.write().await);
            None
        }
        _ => None,
    };
    let cluster = context.machine.cluster();
    if !cluster.programs.has_applied(&change) {
        cluster.programs.clone().apply(change.clone())?;
        local.commit_retrying(context, Change::EditPrograms(change.clone())).await?;
        let applied = context.machine.wait_until(|cluster| cluster.programs.has_applied(&change));
        timeout(APPLY_TIMEOUT, applied).await.map_err(|_| NOT_APPLIED)?;
    }
    local.config.scripts.sync_from(&context.machine.cluster().programs);
    catch_up::wait_for_others(local, context).await;
    // The scripts of EVAL are not in the cluster state. By now, those that were in flight have arrived.
    if change == ProgramEdit::FlushScripts {
        let others = cluster.peers(local.node()).filter(|state| !state.is_down);
        local.broadcast(others, || Request::FlushScripts, APPLY_TIMEOUT).join_all().await;
    }
    Ok(())
}

/// Changes the search indexes cluster-wide. Live nodes have applied the change when this returns.
async fn change_indexes(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    edit: IndexEdit,
) -> Result<(), String> {
    settings::commit(local, context, Change::Indexes(edit.clone())).await?;
    // If another node's change came first, this one had no effect, and fails again here.
    context.machine.cluster().indexes.clone().unwrap_or_default().edit(edit)
}

/// Whether another live replica could serve a group that this node is the primary of, or may have
/// been until the election that is in progress.
pub(crate) fn can_hand_over(cluster: &Cluster, member: Member) -> bool {
    cluster.groups.iter().map(|group| &group.configuration).any(|group| {
        group.primary.is_none_or(|primary| primary == member)
            && group.copies.contains(&member)
            && group.copies.iter().any(|it| *it != member && cluster.may_be_primary(*it))
    })
}

fn find_node<'a>(cluster: &'a Cluster, query: &str) -> Result<&'a NodeState, String> {
    let is_match =
        |node: &&NodeState| node.info.name == query || node.info.member.node.to_string() == query;
    cluster.nodes.values().find(is_match).ok_or_else(|| {
        let known: Vec<&str> = cluster.nodes.values().map(|node| node.info.name.as_str()).collect();
        format!("no node '{query}': the nodes are {}", known.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use velodrome_ids::GroupId;
    use velodrome_ring::cluster::{Layout, NodeInfo};
    use velodrome_ring::replication::{Proposal, Version};

    use super::*;

    #[test]
    fn a_leave_needs_a_live_majority_of_the_remaining_replicas() {
        // The last node is down.
        let leave = |nodes: u64, leaving| {
            let member = |node| Member { node: NodeId(node), incarnation: 1 };
            let mut cluster = Cluster::new(Layout { copies: 3, virtual_nodes: 1 });
            for node in 1..=nodes {
                let (name, member) = (format!("n{node}"), member(node));
                let info = NodeInfo { name, member, cores: 1, ..NodeInfo::default() };
                cluster.apply(Change::Join(info));
            }
            cluster.apply(Change::Down { member: member(nodes), is_down: true });
            let node = &cluster.nodes[&NodeId(leaving)];
            check_leave(&cluster, NodeId(leaving)).map(|()| describe_leave(&cluster, node))
        };
        assert!(leave(1, 1).unwrap_err().contains("last node"));
        assert!(leave(3, 1).unwrap_err().contains("node n3 is down"));
        assert!(leave(3, 3).unwrap().ends_with("leaves"));
        assert!(leave(4, 1).unwrap().contains("Node n4 is down"));
    }

    #[test]
    fn a_handover_lasts_until_the_next_primary_is_elected() {
        let [old, next] = [1, 2].map(|node| Member { node: NodeId(node), incarnation: 1 });
        let info = |member| NodeInfo { member, cores: 1, ..NodeInfo::default() };
        let mut cluster = Cluster::alone(info(next));
        cluster.apply(Change::Join(info(old)));
        let proposals = [
            Proposal::Appoint { revision: 1, copies: vec![old, next] },
            Proposal::Seal { revision: 2 },
            Proposal::Report { epoch: 3, copy: next, position: Version::default() },
        ];
        let is_unfinished = proposals.map(|proposal| {
            assert!(cluster.apply(Change::Groups(vec![(GroupId::FIRST, proposal)])));
            can_hand_over(&cluster, old)
        });
        assert_eq!(is_unfinished, [true, true, false]);
    }
}
