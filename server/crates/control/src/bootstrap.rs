//! The steps by which a node finds, founds, joins and rejoins a cluster. `membership/` decides which one
//! comes next. An error tells the operator what to change.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Primaries};
use velodrome_ring::replication::Member;
use velodrome_ring::settings::SettingsEdit;

use super::handshake::Purpose;
use super::local::{LocalNode, NO_LEADER, RaftContext};
use super::membership::{Caller, Contact, Discovery, NAME_TAKEN, PROBE_INTERVAL};
use super::message::{HAS_LEFT, LeaderCommand, Request, Response};
use super::name::LEFT_MARKER;
use super::participate::Event;
use super::peer::{Peer, connect};
use super::platform::{DataDir, Platform};
use super::raft::Raft;
use super::raft::types::{Proposal, RaftNode};
use super::raft_log::{Owner, RaftLog};
use super::registry::Contents;
use super::state_machine::{self, StateMachine};
use super::{ControlConfig, election, recovery, users};

/// How long a restarting node probes its peers before it tries to rejoin.
const FIRST_DISCOVERY_TIMEOUT: Duration = Duration::from_millis(200);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the leader may take to admit this node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The Raft id of the node that creates the cluster. Other nodes get the index of their join entry,
/// which is never 1 because the first entries of the Raft log are Raft's own.
const FOUNDER: u64 = 1;

/// Loads this node's Raft log from its data directory.
pub(crate) fn load(
    config: &ControlConfig,
    platform: &Arc<dyn Platform>,
) -> Result<Option<RaftLog>, String> {
    let Some(path) = &config.data_dir else { return Ok(None) };
    let loaded = RaftLog::load(config.info.member.node, &DataDir::new(platform.clone(), path));
    loaded.map_err(|error| data_dir_error(config, &error))
}

/// Goes by the members and users in that log, until there is a leader.
pub(crate) fn assume_stored_state(local: &LocalNode, raft_log: &RaftLog) -> Result<(), String> {
    let latest = restore(local, raft_log)?.latest();
    local.set_last_cluster(&latest);
    users::assume(local, &latest);
    Ok(())
}

/// Queries all peers for their cluster.
pub(crate) async fn probe_peers(local: &LocalNode) -> Result<Discovery, String> {
    let probe = async |address: &String| {
        let connected = connect(local, address, local.hello(Purpose::Control)).await;
        (address.clone(), connected.map(|(_, hello)| hello))
    };
    let probes: Vec<_> = local.config.seed_addresses().iter().map(probe).collect();
    let greetings = join_all(probes).await;
    let own = local.hello(Purpose::Control);
    Discovery::of(&own, greetings, local.config.may_found(), has_left_marker(local))
}

/// The first of these callers that responds with a cluster which this node may join.
pub(crate) async fn probe_callers(
    local: &Arc<LocalNode>,
    callers: Vec<Caller>,
) -> Option<(Caller, NodeId)> {
    let needs_proof = local.config.users.settings().protects_default();
    let probe = |caller: Caller| {
        let local = local.clone();
        async move {
            let own = local.hello(Purpose::Control);
            let (_, hello) = connect(&local, &caller.address, own).await.ok()?;
            (hello.cluster != 0 && (hello.knows_password || !needs_proof))
                .then_some((caller, hello.node))
        }
    };
    let mut probes: JoinSet<_> = callers.into_iter().map(probe).collect();
    while let Some(ended) = probes.join_next().await {
        if let Ok(Some(found)) = ended {
            return Some(found);
        }
    }
    None
}

/// Asks the cluster of another node for admission.
pub(crate) async fn join(local: &Arc<LocalNode>, contact: Contact) -> Result<Event, String> {
    let settings = local.config.users.settings();
    if settings.protects_default() {
        let peer = local.peer(contact.node, &contact.address);
        let Some(cluster) = current_state(&peer, local).await else {
            return Ok(Event::NotAdmitted { reason: NO_LEADER.to_owned() });
        };
        users::check_new_member(&settings, &local.advertised_info(), &cluster)?;
    }
    Ok(match ask_leader(local, &contact, join_command(local, None)).await {
        Some(Response::Joined { cluster, member, raft_id }) => {
            tracing::info!("joined the cluster of {}", contact.address);
            Event::Admitted { cluster, member, raft_id }
        }
        Some(Response::NameTaken) => return Err(NAME_TAKEN.to_owned()),
        Some(Response::Failed(reason)) if reason.starts_with(HAS_LEFT) => {
            Event::Barred { reason, by: contact, has_left_marker: has_left_marker(local) }
        }
        Some(Response::Failed(reason)) => Event::NotAdmitted { reason },
        _ => Event::NotAdmitted { reason: format!("{} is not responding", contact.address) },
    })
}

/// Asks the cluster to readmit this node's name. The next join shows whether it has.
pub(crate) async fn ask_to_stay(local: &Arc<LocalNode>, contact: &Contact) {
    ask_leader(local, contact, LeaderCommand::Commit(vec![Change::Stay(local.node())])).await;
}

async fn ask_leader(
    local: &Arc<LocalNode>,
    contact: &Contact,
    command: LeaderCommand,
) -> Option<Response> {
    let request = Request::ToLeader { command, forwarded: false };
    local.peer(contact.node, &contact.address).call_within(JOIN_TIMEOUT, request).await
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
    if let Some(directory) = local.data_dir()
        && let Err(error) = directory.replace(LEFT_MARKER, local.info.name.as_bytes(), 0)
    {
        tracing::warn!(%error, "could not write cluster.left: this node will rejoin if restarted");
    }
}

fn has_left_marker(local: &LocalNode) -> bool {
    local.data_dir().is_some_and(|directory| matches!(directory.read(LEFT_MARKER), Ok(Some(_))))
}

/// Founds a cluster with this node as its only member. That many `others` will join.
pub(crate) async fn found(
    local: &Arc<LocalNode>,
    cluster: u128,
    others: usize,
) -> Result<RaftContext, String> {
    let mut context = start_anew(local, cluster, local.info.member, FOUNDER).await?;
    context.nodes_expected = others + 1;
    let info = local.advertised_info();
    let node = RaftNode { node: local.node(), address: info.peer_address.clone() };
    // The only voter waits for nothing but its disk.
    let failed = |error: String| {
        tracing::debug!(error, "could not commit the first entries");
        "could not create the cluster, because cluster.log was not written in time: check the disk \
         of --data-dir"
            .to_owned()
    };
    let founded = timeout(JOIN_TIMEOUT, context.raft.found(node)).await;
    founded.unwrap_or_else(|elapsed| Err(elapsed.to_string())).map_err(failed)?;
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
    ];
    changes.extend(local.config.scripts.get().edits().map(Change::EditPrograms));
    changes.extend(local.config.indexes.get().edits().map(Change::Indexes));
    // The users come last, so that `resume` can tell from them that the founding was complete.
    changes.push(Change::Users(local.config.users.get().to_cluster()));
    context.write_all(local, changes).await.map_err(failed)?;
    local.set_last_cluster(&context.machine.cluster());
    tracing::info!("created a new cluster");
    Ok(context)
}

/// Starts Raft with an empty log, which is persisted in the data directory if there is one.
pub(crate) async fn start_anew(
    local: &Arc<LocalNode>,
    cluster: u128,
    member: Member,
    raft_id: u64,
) -> Result<RaftContext, String> {
    let (owner, directory) = (Owner { node: local.node(), cluster, raft_id }, local.data_dir());
    let raft_log = RaftLog::create(owner, directory.as_ref());
    let raft_log = raft_log.map_err(|error| data_dir_error(&local.config, &error))?;
    if let Some(directory) = directory {
        // There is one only if the node has been readmitted.
        _ = directory.remove(LEFT_MARKER);
    }
    start_raft(local, member, raft_log).await
}

fn data_dir_error(config: &ControlConfig, error: &std::io::Error) -> String {
    let directory = config.data_dir.as_deref().unwrap_or(Path::new("")).display();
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
    let raft = Raft::start(local, &raft_log, &machine).await?;
    let context =
        RaftContext { cluster, member, raft_id, raft, machine, raft_log, nodes_expected: 0 };
    tokio::spawn(election::run(local.clone(), context.clone()));
    Ok(context)
}

/// Starts Raft with the log of an earlier incarnation, and asks the others whether this node is still a
/// member.
pub(crate) async fn resume(local: &Arc<LocalNode>, raft_log: RaftLog) -> Result<Event, String> {
    let mut context = start_raft(local, local.info.member, raft_log).await?;
    let latest = context.machine.latest();
    let is_alone = context.raft_id == FOUNDER && latest.peers(local.node()).next().is_none();
    if is_alone && latest.is_new() && latest.users.revision == 0 {
        return Ok(Event::HalfFounded(context));
    }
    if let Some(own) = latest.nodes.get(&local.node()) {
        context.member = own.info.member;
    }
    local.call_members(&latest);
    if recovery::was_forgotten(local, &context, &latest).await {
        return Ok(Event::Forgotten(context));
    }
    tracing::info!("waiting for the other nodes of the cluster");
    Ok(Event::Running(context))
}

/// Rejoins as a new incarnation, under this node's existing Raft id.
pub(crate) async fn rejoin(local: &Arc<LocalNode>, context: RaftContext) -> Result<Event, String> {
    let discover = discover(local);
    tokio::pin!(discover);
    // Probe before rejoining, to learn the address at which peers reach this node.
    if let Ok(reason) = timeout(FIRST_DISCOVERY_TIMEOUT, &mut discover).await {
        return Err(reason);
    }
    let member = tokio::select! {
        member = ask_until_admitted(local, context.raft_id) => member?,
        action = recovery::wait_until_needed(local, &context) => {
            return Ok(Event::NeedsRecovery(action));
        }
        reason = discover => return Err(reason),
    };
    Ok(Event::Running(RaftContext { member, ..context }))
}

/// Probes all addresses periodically. Returns only on an error that the operator must fix.
async fn discover(local: &LocalNode) -> String {
    loop {
        if let Err(reason) = probe_peers(local).await {
            return reason;
        }
        sleep(DISCOVERY_INTERVAL).await;
    }
}

async fn ask_until_admitted(local: &Arc<LocalNode>, raft_id: u64) -> Result<Member, String> {
    loop {
        match local.send_to_leader(join_command(local, Some(raft_id)), false).await {
            Response::Joined { member, .. } => return Ok(member),
            Response::NameTaken => return Err(NAME_TAKEN.to_owned()),
            other => tracing::debug!(?other, "rejoin failed; retrying"),
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Erases this node's Raft state, whose Raft id is never reused. Returns the other members.
pub(crate) async fn erase(local: &LocalNode, context: &RaftContext) -> Vec<Caller> {
    // Erase first: shutdown waits for the Raft log, which may be blocked on a full disk.
    if let Err(error) = context.raft_log.erase().await {
        tracing::error!("{}", data_dir_error(&local.config, &error));
    }
    context.raft.shutdown().await;
    local.forget_cluster();
    let latest = context.machine.latest();
    let members = latest.peers(local.node()).map(|state| &state.info);
    members.map(|it| Caller { name: it.name.clone(), address: it.peer_address.clone() }).collect()
}
