//! Bootstrap: how a node discovers its cluster, or creates one.
//!
//! Nodes that start together must never form two clusters. A cluster is therefore created only when
//! *all* expected peers report that they belong to none, and only by the node with the smallest id.
//! The others wait until a peer belongs to a cluster, and join it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use velodrome_ring::cluster::Change;
use velodrome_ring::replication::Member;

use super::handshake::{Hello, Purpose};
use super::local::{Local, Seat, bare};
use super::log::{Log, Owner};
use super::machine::{Machine, Proposal, RaftNode};
use super::message::{HAS_LEFT, Order, Request, Response};
use super::peer::connect;
use super::raft;
use super::recovery::{self, Remedy};

/// The interval between probes of the peers.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a restarting node probes its peers before it tries to rejoin.
const SEARCH_FIRST: Duration = Duration::from_millis(200);
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
/// How long the leader may take to admit this node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The Raft id of the node that creates the cluster. Other nodes get the index of their join entry,
/// which is never 1 because the first entries of the Raft log are Raft's own.
const FOUNDER: u64 = 1;

/// The marker file in the data directory of a node that has left its cluster.
const LEFT: &str = "cluster.left";

const NAME_TAKEN: &str =
    "another running node has the name of this one: give each node its own --node-id";

/// Joins or creates a cluster, or rejoins the one in the recovered Raft log `found`.
///
/// # Errors
/// Returns a message that tells the operator what to change.
pub(crate) async fn enter(local: &Arc<Local>, found: Option<(Owner, Log)>) -> Result<Seat, String> {
    let founds = local.setup.join.is_empty();
    let addresses = if founds { &local.setup.peers } else { &local.setup.join };
    let addresses: Vec<String> = addresses.iter().map(|address| bare(address).to_owned()).collect();
    if let Some((owner, log)) = found
        && let Some(seat) = resume(local, owner, log, &addresses).await?
    {
        return Ok(seat);
    }
    let mut told = String::new();
    loop {
        let (found, trouble) = look(local, &addresses).await?;
        match found {
            Found::Cluster(members) => {
                let mut refusal = None;
                for (address, member) in members {
                    match join(local, &address, &member).await? {
                        Ok(seat) => return Ok(seat),
                        Err(reason) => refusal = Some(reason),
                    }
                }
                if let Some(reason) = refusal.filter(|reason| *reason != told) {
                    tracing::warn!("the cluster has not admitted this node yet: {reason}");
                    told = reason;
                }
            }
            Found::Nobody { others } if founds => return begin(local, others + 1).await,
            Found::Nobody { .. } | Found::Waiting => {
                let others = addresses.join(", ");
                let state = trouble.unwrap_or_else(|| format!("waiting for other nodes: {others}"));
                if told != state {
                    tracing::warn!("{state}");
                    told = state;
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

enum Found {
    /// These peers belong to a cluster.
    Cluster(Vec<(String, Hello)>),
    /// All peers responded, none belongs to a cluster, and this node has the smallest id.
    Nobody { others: usize },
    /// Some peers did not respond, or another node will create the cluster.
    Waiting,
}

/// Queries all peers for their cluster. Also returns the error of one unusable peer, if any.
async fn look(local: &Arc<Local>, addresses: &[String]) -> Result<(Found, Option<String>), String> {
    let attempts: Vec<_> = addresses
        .iter()
        .cloned()
        .map(|address| {
            let local = local.clone();
            tokio::spawn(async move {
                let answer = connect(&local, &address, Purpose::Control).await;
                (address, answer.map(|(_, hello)| hello))
            })
        })
        .collect();
    let (mut answers, mut refused, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    let mut is_named = false;
    for attempt in attempts {
        match attempt.await {
            // The list may include this node.
            Ok((address, Ok(hello))) if hello.process == local.process => {
                if std::mem::replace(&mut is_named, true) {
                    return Err(format!(
                        "--peers has this node twice, also as {address}: list each node once, \
                         with its peer port"
                    ));
                }
            }
            Ok((address, Ok(hello))) => answers.push((address, hello)),
            Ok((address, Err(refusal))) if refusal.is_lasting() => {
                refused.push(format!("node {address} cannot be used: {refusal}"));
            }
            Ok((address, Err(refusal))) => {
                silent.push(format!("waiting for node {address}: {refusal}"));
            }
            Err(error) => silent.push(error.to_string()),
        }
    }
    let own = local.node();
    // Of two nodes with the same name, the one that started later exits.
    if answers.iter().any(|(_, other)| other.node == own && other.process < local.process) {
        return Err(NAME_TAKEN.to_owned());
    }
    let members: Vec<_> = answers.iter().filter(|(_, other)| other.cluster != 0).cloned().collect();
    let Some((_, first)) = members.first() else {
        // If most peers reject this node, it is the misconfigured one and exits. Otherwise the
        // rejecting peer does.
        let trouble = refused.first().or(silent.first()).cloned();
        if refused.len() > answers.len() {
            return Err(refused.swap_remove(0));
        }
        let is_first = answers.iter().all(|(_, other)| own < other.node);
        let found = silent.is_empty() && refused.is_empty() && is_first;
        return Ok((
            if found { Found::Nobody { others: answers.len() } } else { Found::Waiting },
            trouble,
        ));
    };
    if members.iter().any(|(_, other)| other.cluster != first.cluster) {
        return Err("the peers belong to different clusters: check --peers and --join".to_owned());
    }
    Ok((Found::Cluster(members), None))
}

/// Joins the cluster of another node. The inner error is transient; the outer one is fatal.
async fn join(
    local: &Arc<Local>,
    address: &str,
    member: &Hello,
) -> Result<Result<Seat, String>, String> {
    let order = Order::Join { info: local.introduction(), process: local.process, raft_id: None };
    let request = Request::Lead { order, passed_on: false };
    let peer = local.peer(member.node, address);
    let (cluster, member, raft_id) = match timeout(JOIN_TIMEOUT, peer.call(request)).await {
        Ok(Ok(Response::Joined { cluster, member, raft_id })) => (cluster, member, raft_id),
        Ok(Ok(Response::NameTaken)) => return Err(NAME_TAKEN.to_owned()),
        Ok(Ok(Response::Failed(reason))) => {
            if reason.starts_with(HAS_LEFT) && is_new(local) {
                // An earlier node with this name has left; this is a fresh one, so readmit the
                // name.
                let order = Order::Commit(vec![Change::Stay(local.node())]);
                let _ = timeout(JOIN_TIMEOUT, peer.call(Request::Lead { order, passed_on: false }))
                    .await;
            }
            return Ok(Err(reason));
        }
        _ => return Ok(Err(format!("{address} is not responding"))),
    };
    let log = create_log(local, cluster, raft_id)?;
    local.setup.data_dir.iter().for_each(|folder| _ = fs::remove_file(folder.join(LEFT)));
    tracing::info!("joined the cluster of {address}");
    sit_down(local, cluster, raft_id, member, log).await.map(Ok)
}

/// Records that this node has left its cluster, so that it stays out if a supervisor restarts it.
pub(crate) fn note_leaving(local: &Local) {
    if let Some(folder) = &local.setup.data_dir
        && let Err(error) = fs::write(folder.join(LEFT), "")
    {
        tracing::warn!(%error, "could not write cluster.left: this node will rejoin if restarted");
    }
}

/// Whether this node has a data directory without the `LEFT_MARKER` file. Without a data directory
/// this is unknown.
fn is_new(local: &Local) -> bool {
    local.setup.data_dir.as_ref().is_some_and(|folder| !folder.join(LEFT).exists())
}

/// Creates a cluster with this node as its only member.
async fn begin(local: &Arc<Local>, nodes_expected: usize) -> Result<Seat, String> {
    let random = || {
        getrandom::u64()
            .map_err(|error| format!("the system random number generator failed: {error}"))
    };
    let cluster = u128::from(random()?) << 64 | u128::from(random()?.max(1));
    let log = create_log(local, cluster, FOUNDER)?;
    let mut seat = sit_down(local, cluster, FOUNDER, local.info.member, log).await?;
    seat.nodes_expected = nodes_expected;
    let info = local.introduction();
    let node = RaftNode { node: local.node(), address: info.peer_address.clone() };
    let begun = seat.raft.initialize(BTreeMap::from([(FOUNDER, node)])).await;
    begun.map_err(|error| format!("could not create the cluster: {error}"))?;
    let failed = |error: std::io::Error| format!("could not create the cluster: {error}");
    let leads =
        seat.raft.wait(Some(JOIN_TIMEOUT)).current_leader(FOUNDER, "cluster creation").await;
    leads.map_err(|error| failed(std::io::Error::other(error.to_string())))?;
    let beginning = Change::Begin { id: cluster, layout: local.setup.layout };
    seat.write(beginning.into()).await.map_err(failed)?;
    let join = Proposal { change: Change::Join(info), raft_id: Some(FOUNDER) };
    seat.member.incarnation = seat.write(join).await.map_err(failed)?;
    let users = Change::Users(local.setup.users.get().to_cluster());
    seat.write(users.into()).await.map_err(failed)?;
    for lesson in local.setup.programs.get().lessons() {
        seat.write(Change::Teach(lesson).into()).await.map_err(failed)?;
    }
    tracing::info!("created a new cluster");
    Ok(seat)
}

/// Creates an empty Raft log, persisted in the data directory if there is one.
fn create_log(local: &Local, cluster: u128, raft_id: u64) -> Result<Log, String> {
    let owner = Owner { node: local.node(), cluster, raft_id };
    Log::create(owner, local.setup.data_dir.as_deref()).map_err(|error| unusable(local, &error))
}

fn unusable(local: &Local, error: &std::io::Error) -> String {
    let folder = local.setup.data_dir.as_deref().unwrap_or(Path::new("")).display();
    format!("the data directory {folder} cannot be used: {error}")
}

/// Starts Raft on this log.
async fn sit_down(
    local: &Arc<Local>,
    cluster: u128,
    raft_id: u64,
    member: Member,
    log: Log,
) -> Result<Seat, String> {
    let machine = Machine::new(local.setup.layout, log.clone());
    let machine =
        machine.map_err(|error| format!("the cluster's state cannot be read: {error}"))?;
    local.belong_to(cluster);
    let raft = raft::start(local, cluster, raft_id, log.clone(), machine.clone()).await?;
    Ok(Seat { cluster, member, raft_id, raft, machine, log, nodes_expected: 0 })
}

/// Loads this node's Raft log from its data directory.
///
/// # Errors
/// Returns a message that tells the operator what to change.
pub(crate) fn load(local: &Local) -> Result<Option<(Owner, Log)>, String> {
    let Some(folder) = local.setup.data_dir.as_deref() else { return Ok(None) };
    let found = Log::load(local.node(), folder).map_err(|error| unusable(local, &error))?;
    local.belong_to(found.as_ref().map_or(0, |(owner, _)| owner.cluster));
    Ok(found)
}

/// Resumes from the Raft log of an earlier incarnation. The node's keys may not have survived, so
/// it rejoins as a new incarnation. Returns `None` if the cluster has removed it meanwhile.
async fn resume(
    local: &Arc<Local>,
    owner: Owner,
    log: Log,
    addresses: &[String],
) -> Result<Option<Seat>, String> {
    let Owner { cluster, raft_id, .. } = owner;
    let mut seat = sit_down(local, cluster, raft_id, local.info.member, log).await?;
    if let Some(own) = seat.machine.cluster().nodes.get(&local.node()) {
        seat.member = own.info.member;
    }
    tracing::info!("waiting for the other nodes of the cluster");
    // Start voting first: no node can rejoin until there is a leader.
    local.take_seat(Some(seat.clone()));
    let search = search(local, addresses);
    tokio::pin!(search);
    // Probe before rejoining, to learn the address at which peers reach this node.
    if let Ok(reason) = timeout(SEARCH_FIRST, &mut search).await {
        return Err(reason);
    }
    loop {
        let remedy = tokio::select! {
            member = come_back(local, raft_id) => {
                return Ok(Some(Seat { member: member?, ..seat }));
            }
            remedy = recovery::needed(local, &seat) => remedy,
            reason = &mut search => return Err(reason),
        };
        match remedy {
            Remedy::Continue => seat = recovery::continue_alone(local, &seat).await?,
            Remedy::Restart => seat = recovery::restart(local, &seat).await?,
            Remedy::Join => {
                give_up(local, &seat).await;
                return Ok(None);
            }
        }
    }
}

/// Probes all addresses periodically. Returns only on an error that the operator must fix.
async fn search(local: &Arc<Local>, addresses: &[String]) -> String {
    loop {
        if let Err(reason) = look(local, addresses).await {
            return reason;
        }
        tokio::time::sleep(SEARCH_PAUSE).await;
    }
}

/// Erases this node's Raft state. Its Raft id is never reused.
pub(crate) async fn give_up(local: &Local, seat: &Seat) {
    local.take_seat(None);
    // Erase first: shutdown waits for the Raft log, which may be blocked on a full disk.
    seat.log.erase();
    let _ = seat.raft.shutdown().await;
    local.belong_to(0);
}

/// Rejoins under this node's existing Raft id.
async fn come_back(local: &Arc<Local>, raft_id: u64) -> Result<Member, String> {
    loop {
        let (info, process) = (local.introduction(), local.process);
        let order = Order::Join { info, process, raft_id: Some(raft_id) };
        match local.lead(order, false).await {
            Response::Joined { member, .. } => return Ok(member),
            Response::NameTaken => return Err(NAME_TAKEN.to_owned()),
            other => tracing::debug!(?other, "rejoin failed; retrying"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
