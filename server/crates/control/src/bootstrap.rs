//! Bootstrap: how a node discovers its cluster, or creates one.
//!
//! Nodes that start together must never form two clusters. A cluster is therefore created only when
//! *all* expected peers report that they belong to none, and only by the node with the smallest id.
//! The others wait until a peer belongs to a cluster, and join it. The peers may all have lost their
//! state while other members have not, so a founder also gives those the time to call (`calls.rs`).

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use velodrome_ring::cluster::{Change, Cluster, Primaries};
use velodrome_ring::replication::Member;
use velodrome_ring::settings::SettingsEdit;

use super::calls::{self, CALL_WAIT, Caller};
use super::handshake::{Hello, Purpose};
use super::local::{LocalNode, NO_LEADER, RaftContext, lock};
use super::message::{HAS_LEFT, LeaderCommand, Request, Response};
use super::name::{self, LEFT_MARKER};
use super::peer::{Peer, connect};
use super::raft_log::{Owner, RaftLog};
use super::registry::Contents;
use super::state_machine::{self, Proposal, RaftNode, StateMachine};
use super::{election, raft, recovery, users};

/// The interval between probes of the peers.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a restarting node probes its peers before it tries to rejoin.
const FIRST_DISCOVERY_TIMEOUT: Duration = Duration::from_millis(200);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for its configured peers, before it joins a caller instead. That may be of
/// another cluster, whose dead member had this address.
const PEERS_FIRST: Duration = Duration::from_secs(2);
/// How long the leader may take to admit this node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The Raft id of the node that creates the cluster. Other nodes get the index of their join entry,
/// which is never 1 because the first entries of the Raft log are Raft's own.
const FOUNDER: u64 = 1;

pub(crate) const NAME_TAKEN: &str =
    "another running node has the name of this one: give each node its own --node-id";

/// Joins or creates a cluster, or rejoins the one in the recovered Raft log `found`.
///
/// # Errors
/// Returns a message that tells the operator what to change.
pub(crate) async fn join_or_create(
    local: &Arc<LocalNode>,
    found: Option<RaftLog>,
) -> Result<RaftContext, String> {
    let may_create = local.config.join.is_empty();
    let addresses = if may_create { &local.config.peers } else { &local.config.join };
    if let Some(raft_log) = found
        && let Some(context) = resume(local, raft_log, addresses).await?
    {
        return Ok(context);
    }
    let (callers_from, mut followed) = (Instant::now() + PEERS_FIRST, None);
    loop {
        let mut discovery = probe_peers(local, addresses).await?;
        let may_follow_callers = match discovery {
            Discovery::Cluster(_) => false,
            Discovery::Waiting(Some(_)) => Instant::now() >= callers_from,
            _ => may_create || Instant::now() >= callers_from,
        };
        if may_follow_callers && let Some(found) = probe_callers(local, &mut followed).await {
            discovery = found;
        }
        let state = match discovery {
            Discovery::Cluster(members) => {
                let mut error = String::new();
                for (address, member) in members {
                    match join(local, &address, &member).await? {
                        Ok(context) => return Ok(context),
                        Err(reason) => error = reason,
                    }
                }
                format!(
                    "the cluster has not admitted this node yet: {error}. At a member, `velodrome \
                     cluster status` names any node to start or to forget"
                )
            }
            // Its cluster no longer calls it, but may still serve.
            Discovery::NoCluster { .. } if may_create && has_left(local) => format!(
                "this node has left its cluster: run `velodrome cluster stay {}` there and restart \
                 it with --join, or delete {LEFT_MARKER} in its data directory to found a new one",
                local.info.name
            ),
            Discovery::NoCluster { others } if may_create => {
                if local.started_at.elapsed() >= CALL_WAIT {
                    return create_cluster(local, others).await;
                }
                sleep_until(local.started_at + CALL_WAIT).await;
                continue;
            }
            Discovery::Waiting(Some(problem)) => problem,
            _ => format!("waiting for other nodes: {}", addresses.join(", ")),
        };
        if lock(&local.waits_for).replace(state.clone()).as_ref() != Some(&state) {
            tracing::warn!("{state}");
        }
        sleep(PROBE_INTERVAL).await;
    }
}

enum Discovery {
    /// These peers belong to a cluster.
    Cluster(Vec<(String, Hello)>),
    /// All peers responded, none belongs to a cluster, and this node has the smallest id.
    NoCluster { others: usize },
    /// Another node will create the cluster, or a peer is unusable for this reason.
    Waiting(Option<String>),
}

/// Queries all peers for their cluster.
async fn probe_peers(local: &Arc<LocalNode>, addresses: &[String]) -> Result<Discovery, String> {
    let probe = |address: &String| {
        let (local, address) = (local.clone(), address.clone());
        tokio::spawn(async move {
            let response = connect(&local, &address, local.hello(Purpose::Control)).await;
            (address, response.map(|(_, hello)| hello))
        })
    };
    let attempts: Vec<_> = addresses.iter().map(probe).collect();
    let (mut responses, mut rejected, mut unreachable) = (Vec::new(), Vec::new(), Vec::new());
    let mut lists_self = false;
    for attempt in attempts {
        match attempt.await {
            // The list may include this node.
            Ok((address, Ok(hello))) if hello.process == local.process => {
                if std::mem::replace(&mut lists_self, true) {
                    return Err(format!(
                        "--peers has this node twice, also as {address}: list each node once, \
                         with its peer port"
                    ));
                }
            }
            Ok((address, Ok(hello))) => responses.push((address, hello)),
            Ok((address, Err(error))) if error.is_permanent() => {
                rejected.push(format!("node {address} cannot be used: {error}"));
            }
            Ok((address, Err(error))) => {
                let cure = match local.config.join.is_empty() {
                    true => "remove it from --peers on all nodes",
                    false => "give --join a running member",
                };
                unreachable.push(format!(
                    "waiting for node {address}: {error}. Start it as a member or, if it is known \
                     to be stopped for good, {cure}"
                ));
            }
            Err(error) => unreachable.push(error.to_string()),
        }
    }
    let own_id = local.node();
    let own = local.hello(Purpose::Control);
    if responses.iter().any(|(_, other)| name::must_yield(&own, other)) {
        return Err(NAME_TAKEN.to_owned());
    }
    let members: Vec<_> =
        responses.iter().filter(|(_, other)| other.cluster != 0).cloned().collect();
    let Some((_, first)) = members.first() else {
        // If most peers reject this node, it is the misconfigured one and exits. Otherwise the
        // rejecting peer does.
        if rejected.len() > responses.len() {
            return Err(rejected.swap_remove(0));
        }
        let problem = rejected.first().or(unreachable.first()).cloned();
        if problem.is_some() || responses.iter().any(|(_, other)| other.node <= own_id) {
            return Ok(Discovery::Waiting(problem));
        }
        return Ok(Discovery::NoCluster { others: responses.len() });
    };
    if members.iter().any(|(_, other)| other.cluster != first.cluster) {
        return Err("the peers belong to different clusters: check --peers and --join".to_owned());
    }
    Ok(Discovery::Cluster(members))
}

/// Queries the members that have called this node. `None` if there are none. The one that this node
/// has `followed` counts for as long as it has a cluster, because a join can outlast a call.
async fn probe_callers(local: &Arc<LocalNode>, followed: &mut Option<Caller>) -> Option<Discovery> {
    let callers = calls::callers(local);
    let name = callers.first().map(|caller| caller.name.clone());
    let needs_proof = local.config.users.settings().protects_default();
    let probe = |caller: Caller| {
        let local = local.clone();
        async move {
            let own = local.hello(Purpose::Control);
            let (_, hello) = connect(&local, &caller.address, own).await.ok()?;
            (hello.cluster != 0 && (hello.knows_password || !needs_proof))
                .then_some((caller, hello))
        }
    };
    let mut probes: JoinSet<_> = callers.into_iter().chain(followed.take()).map(probe).collect();
    while let Some(ended) = probes.join_next().await {
        if let Ok(Some((caller, hello))) = ended {
            let address = followed.insert(caller).address.clone();
            return Some(Discovery::Cluster(vec![(address, hello)]));
        }
    }
    let name = name?;
    Some(Discovery::Waiting(Some(format!(
        "the cluster of node {name} has a member at this address: restart this node with --join and \
         the address of {name}, or run velodrome cluster forget there"
    ))))
}

/// Joins the cluster of another node. The inner error is transient; the outer one is fatal.
async fn join(
    local: &Arc<LocalNode>,
    address: &str,
    member: &Hello,
) -> Result<Result<RaftContext, String>, String> {
    let peer = local.peer(member.node, address);
    let call = |command| {
        peer.clone().call_within(JOIN_TIMEOUT, Request::ToLeader { command, forwarded: false })
    };
    let settings = local.config.users.settings();
    if settings.protects_default() {
        let Some(cluster) = current_state(&peer, local).await else {
            return Ok(Err(NO_LEADER.to_owned()));
        };
        users::check_new_member(&settings, &local.advertised_info(), &cluster)?;
    }
    let (cluster, member, raft_id) = match call(join_command(local, None)).await {
        Some(Response::Joined { cluster, member, raft_id }) => (cluster, member, raft_id),
        Some(Response::NameTaken) => return Err(NAME_TAKEN.to_owned()),
        Some(Response::Failed(reason)) => {
            if reason.starts_with(HAS_LEFT) && is_new(local) {
                if local.was_removed.load(Ordering::Relaxed) {
                    // It was down or cut off when its removal ended.
                    write_left_marker(local);
                    return Ok(Err(reason));
                }
                // An earlier node with this name has left; this is a fresh one, so readmit the
                // name.
                call(LeaderCommand::Commit(vec![Change::Stay(local.node())])).await;
            }
            return Ok(Err(reason));
        }
        _ => return Ok(Err(format!("{address} is not responding"))),
    };
    let raft_log = create_raft_log(local, cluster, raft_id)?;
    if let Some(directory) = &local.config.data_dir {
        _ = fs::remove_file(directory.join(LEFT_MARKER));
    }
    tracing::info!("joined the cluster of {address}");
    start_raft(local, member, raft_log).await.map(Ok)
}

/// The cluster state of a member that has a leader.
async fn current_state(peer: &Peer, local: &LocalNode) -> Option<Arc<Cluster>> {
    let call = |request| peer.clone().call_within(JOIN_TIMEOUT, request);
    let state = call(Request::State { requester: local.info.member }).await?;
    let Response::State { has_leader: true, .. } = state else { return None };
    let Response::Committed(snapshot) = call(Request::Committed { after: 0 }).await? else {
        return None;
    };
    state_machine::decode(&snapshot?).ok()
}

fn join_command(local: &LocalNode, raft_id: Option<u64>) -> LeaderCommand {
    LeaderCommand::Join { info: local.advertised_info(), process: local.process, raft_id }
}

/// Records that this node has left its cluster, so that it stays out if a supervisor restarts it.
pub(crate) fn write_left_marker(local: &LocalNode) {
    if let Some(directory) = &local.config.data_dir
        && let Err(error) = fs::write(directory.join(LEFT_MARKER), &local.info.name)
    {
        tracing::warn!(%error, "could not write cluster.left: this node will rejoin if restarted");
    }
}

fn has_left(local: &LocalNode) -> bool {
    local.config.data_dir.as_ref().is_some_and(|directory| directory.join(LEFT_MARKER).exists())
}

/// Whether this node is known never to have been decommissioned: it has a data directory without
/// the `LEFT_MARKER` file.
fn is_new(local: &LocalNode) -> bool {
    local.config.data_dir.is_some() && !has_left(local)
}

/// Creates a cluster with this node as its only member. That many `others` will join.
async fn create_cluster(local: &Arc<LocalNode>, others: usize) -> Result<RaftContext, String> {
    let cluster = calls::new_cluster_id()?;
    let raft_log = create_raft_log(local, cluster, FOUNDER)?;
    let mut context = start_raft(local, local.info.member, raft_log).await?;
    context.nodes_expected = others + 1;
    let info = local.advertised_info();
    let node = RaftNode { node: local.node(), address: info.peer_address.clone() };
    let initialised = context.raft.initialize(BTreeMap::from([(FOUNDER, node)])).await;
    let failed = |error: String| format!("could not create the cluster: {error}");
    initialised.map_err(|error| failed(error.to_string()))?;
    let elected =
        context.raft.wait(Some(JOIN_TIMEOUT)).current_leader(FOUNDER, "cluster creation").await;
    elected.map_err(|error| failed(error.to_string()))?;
    let mut changes = vec![Change::Begin { id: cluster, layout: local.config.layout }];
    if local.config.primaries == Primaries::Together {
        let no_settings = Change::Settings(SettingsEdit::Set(Default::default()));
        changes.extend([
            Change::Primaries(Primaries::Together),
            Change::AllowSharedLog,
            no_settings,
        ]);
    }
    context.write_all(local, changes).await.map_err(failed)?;
    let join = Proposal { change: Change::Join(info), raft_id: Some(FOUNDER) };
    context.member.incarnation = context.write(local, join).await.map_err(failed)?;
    let mut changes = vec![
        Change::Flags(context.member, local.config.flags.clone()),
        Change::Busy(Default::default()),
        Change::Users(local.config.users.get().to_cluster()),
    ];
    changes.extend(local.config.scripts.get().edits().map(Change::EditPrograms));
    changes.extend(local.config.indexes.get().edits().map(Change::Indexes));
    context.write_all(local, changes).await.map_err(failed)?;
    local.set_last_cluster(&context.machine.cluster());
    tracing::info!("created a new cluster");
    Ok(context)
}

/// Creates an empty Raft log, persisted in the data directory if there is one.
fn create_raft_log(local: &LocalNode, cluster: u128, raft_id: u64) -> Result<RaftLog, String> {
    let owner = Owner { node: local.node(), cluster, raft_id };
    RaftLog::create(owner, local.config.data_dir.as_deref())
        .map_err(|error| data_dir_error(local, &error))
}

fn data_dir_error(local: &LocalNode, error: &std::io::Error) -> String {
    let directory = local.config.data_dir.as_deref().unwrap_or(Path::new("")).display();
    format!("the data directory {directory} cannot be used: {error}")
}

/// The state machine as of the Raft log's snapshot.
fn restore(local: &LocalNode, raft_log: &RaftLog) -> Result<StateMachine, String> {
    StateMachine::new(local.config.layout, raft_log.clone())
        .map_err(|error| format!("the cluster's state cannot be read: {error}"))
}

/// Starts Raft with the given Raft log.
async fn start_raft(
    local: &Arc<LocalNode>,
    member: Member,
    raft_log: RaftLog,
) -> Result<RaftContext, String> {
    let Owner { cluster, raft_id, .. } = raft_log.owner();
    let machine = restore(local, &raft_log)?;
    local.set_cluster_id(cluster);
    let raft = raft::start(local, &raft_log, &machine).await?;
    let context = RaftContext {
        cluster,
        member,
        is_rejoining: false,
        raft_id,
        raft,
        machine,
        raft_log,
        nodes_expected: 0,
    };
    tokio::spawn(election::run(local.clone(), context.clone()));
    Ok(context)
}

/// Loads this node's Raft log from its data directory.
///
/// # Errors
/// Returns a message that tells the operator what to change.
pub(crate) fn load(local: &LocalNode) -> Result<Option<RaftLog>, String> {
    let Some(directory) = local.config.data_dir.as_deref() else { return Ok(None) };
    let recovered =
        RaftLog::load(local.node(), directory).map_err(|error| data_dir_error(local, &error))?;
    if let Some(raft_log) = &recovered {
        local.set_cluster_id(raft_log.owner().cluster);
        let latest = restore(local, raft_log)?.latest();
        local.set_last_cluster(&latest);
        users::assume(local, &latest);
    }
    Ok(recovered)
}

/// Resumes from the Raft log of an earlier incarnation. The node's keys may not have survived, so
/// it rejoins as a new incarnation. Returns `None` if the cluster has removed it meanwhile.
async fn resume(
    local: &Arc<LocalNode>,
    raft_log: RaftLog,
    addresses: &[String],
) -> Result<Option<RaftContext>, String> {
    let mut context = start_raft(local, local.info.member, raft_log).await?;
    let latest = context.machine.latest();
    if let Some(own) = latest.nodes.get(&local.node()) {
        context.member = own.info.member;
    }
    context.is_rejoining = true;
    local.call_members(&latest);
    if recovery::was_forgotten(local, &context, &latest).await {
        tracing::warn!("this node was removed from the cluster: rejoining as a new member");
        forget_cluster(local, &context).await;
        return Ok(None);
    }
    tracing::info!("waiting for the other nodes of the cluster");
    // Start voting first: no node can rejoin until there is a leader.
    local.set_context(Some(context.clone()));
    let discover = discover(local, addresses);
    tokio::pin!(discover);
    // Probe before rejoining, to learn the address at which peers reach this node.
    if let Ok(reason) = timeout(FIRST_DISCOVERY_TIMEOUT, &mut discover).await {
        return Err(reason);
    }
    loop {
        let action = tokio::select! {
            member = rejoin(local, context.raft_id) => {
                return Ok(Some(RaftContext { member: member?, is_rejoining: false, ..context }));
            }
            action = recovery::wait_until_needed(local, &context) => action,
            reason = &mut discover => return Err(reason),
        };
        let Some(recovered) = recovery::recover(local, &context, action).await? else {
            return Ok(None);
        };
        context = recovered;
    }
}

/// Probes all addresses periodically. Returns only on an error that the operator must fix.
async fn discover(local: &Arc<LocalNode>, addresses: &[String]) -> String {
    loop {
        if let Err(reason) = probe_peers(local, addresses).await {
            return reason;
        }
        sleep(DISCOVERY_INTERVAL).await;
    }
}

/// Erases this node's Raft state. Its Raft id is never reused.
pub(crate) async fn forget_cluster(local: &LocalNode, context: &RaftContext) {
    local.set_context(None);
    local.was_removed.store(true, Ordering::Relaxed);
    // Erase first: shutdown waits for the Raft log, which may be blocked on a full disk.
    context.raft_log.erase();
    let _ = context.raft.shutdown().await;
    calls::expect_from(local, &context.machine.latest());
    local.set_cluster_id(0);
}

/// Rejoins under this node's existing Raft id.
async fn rejoin(local: &Arc<LocalNode>, raft_id: u64) -> Result<Member, String> {
    loop {
        match local.send_to_leader(join_command(local, Some(raft_id)), false).await {
            Response::Joined { member, .. } => return Ok(member),
            Response::NameTaken => return Err(NAME_TAKEN.to_owned()),
            other => tracing::debug!(?other, "rejoin failed; retrying"),
        }
        sleep(PROBE_INTERVAL).await;
    }
}
