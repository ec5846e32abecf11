//! The control plane: a node's control thread replicates the cluster state, detects failures and
//! opens the connections between nodes. Shards receive the results as `ControlEvent`s and never
//! block on this thread.
//!
//! | module | purpose |
//! |---|---|
//! | `bootstrap` | discovers or creates the cluster |
//! | `calls` | keeps a member without state from founding a second cluster |
//! | `raft`, `state_machine`, `raft_log`, `journal` | replicate the cluster state |
//! | `election` | triggers heartbeats and elections |
//! | `voters` | chooses the Raft voters |
//! | `leader` | admits nodes, marks nodes down and plans migrations |
//! | `proposals` | commits what the shards propose |
//! | `balance` | moves primaries off overloaded nodes, or to their clients |
//! | `weights` | places groups by the sizes of the nodes |
//! | `metrics` | broadcasts this node's metrics |
//! | `vitals` | exchanges sickness and lag, and takes a sick node out of the way |
//! | `recovery` | recovers from the loss of a Raft quorum |
//! | `contact`, `unclean` | stop a node before an unclean failover replaces it, and count those failovers |
//! | `name` | names a member that has no `--node-id` |
//! | `gossip` | detects unresponsive nodes |
//! | `probes` | measures the network paths to the other nodes |
//! | `links` | opens connections for the shards |
//! | `port`, `peer`, `message`, `handshake` | RPC between control threads |
//! | `reach`, `relay` | connect to a node that is unreachable at its last address |
//! | `operate`, `capacity`, `catch_up` | execute administrative operations |
//! | `settings` | changes cluster-wide settings, and compares those of the nodes |
//! | `users` | changes the ACL users, also when a node restarts with other settings |
//! | `rotation` | accepts the passwords of all running members, and ends the old one |
//! | `flags` | reports what this node was started with |
//! | `secrets`, `passwords` | sign with the cluster secret and reload it, or stand in for it |
//! | `local` | state shared by this thread's tasks |
//! | `registry` | stores function libraries, scripts and the definitions of search indexes |
//! | `event`, `status`, `features` | interfaces to shards, operators and other releases |
//!
//! Invariants:
//! - Safety never depends on gossip or, without `unclean-failover`, on a clock. Gossip raises
//!   suspicion; Raft decides.
//! - A node that lost its Raft log rejoins with a new Raft id and a new incarnation.
//! - All input is authenticated and length-checked before it is used.

mod balance;
mod bootstrap;
mod calls;
mod capacity;
mod catch_up;
mod contact;
mod election;
mod event;
mod features;
mod flags;
mod gossip;
mod growth;
mod handshake;
mod journal;
mod leader;
mod links;
mod local;
mod message;
mod metrics;
mod name;
mod operate;
mod passwords;
mod peer;
mod port;
mod probes;
mod proposals;
mod raft;
mod raft_log;
mod reach;
mod recovery;
pub mod registry;
mod relay;
#[cfg(test)]
mod released;
mod rotation;
mod secrets;
pub mod settings;
mod state_machine;
pub mod status;
#[cfg(test)]
mod tests;
mod unclean;
mod users;
mod vitals;
mod voters;
mod weights;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc as blocking};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use velodrome_acl::users::LatestUsers;
use velodrome_config::ClusterSecrets;
use velodrome_ids::ShardId;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo, Primaries};
use velodrome_ring::flags::NodeFlags;
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::{ClusterVitals, Vitals};
use velodrome_tls::Certificates;

pub use self::capacity::NodeMemory;
pub use self::event::{ControlEvent, ControlRequest, Operation, Receipt};
pub use self::flags::Durability;
use self::links::Links;
use self::local::{LocalNode, RaftContext, lock};
use self::message::LeaderCommand;
pub use self::name::default_name;
use self::probes::Now;
pub use self::probes::PathQuality;
use self::raft_log::RaftLog;
use self::recovery::RecoveryAction;
use self::registry::{IndexRegistry, ScriptStore};
pub use self::users::Unapplied;

/// Capacity of the queue of requests from shards. Further ones are dropped.
const REQUESTS_MAX: usize = 1024;
/// Capacity of the queue of proposal batches. Shards resend lost proposals.
const PROPOSALS_MAX: usize = 256;
/// How long to batch cluster changes into one event.
const BATCH_DELAY: Duration = Duration::from_millis(1);
/// How long to wait for Raft to shut down when the node stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The configuration of the control thread.
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// This node, without its incarnation. A port of 0 in `peer_address` is replaced by the one
    /// that the OS assigns.
    pub info: NodeInfo,
    /// The addresses that the peer port binds to.
    pub listen: Vec<IpAddr>,
    /// No client address was configured, so it may be derived from peer connections.
    pub is_host_guessed: bool,
    /// The port for connections from other nodes; 0 lets the OS choose.
    pub peer_port: u16,
    /// `--peers`: all nodes that form the cluster together. This node may be among them.
    pub peers: Vec<String>,
    /// `--join`: nodes of an existing cluster.
    pub join: Vec<String>,
    /// The shared cluster secret.
    pub secrets: ClusterSecrets,
    /// The file from which it is reloaded.
    pub secret_file: Option<PathBuf>,
    /// The cluster-wide settings that this node was started with.
    pub flags: NodeFlags,
    /// Encrypts connections between nodes.
    pub certificates: Option<Arc<Certificates>>,
    /// The directory in which the Raft log is persisted.
    pub data_dir: Option<PathBuf>,
    /// This node's ACL users. Those of the node that creates a cluster become the cluster's.
    pub users: Arc<LatestUsers>,
    /// This node's functions and scripts. Those of the node that creates a cluster become the
    /// cluster's.
    pub scripts: Arc<ScriptStore>,
    /// The same for the definitions of search indexes.
    pub indexes: Arc<IndexRegistry>,
    /// Used only by the node that creates the cluster.
    pub layout: Layout,
    /// Likewise.
    pub primaries: Primaries,
    /// How long a node may be down before its replicas are rebuilt on other nodes.
    pub replace_after_ms: u64,
    /// How often a node is probed by gossip.
    pub probe_interval: Duration,
}

/// The control thread's interface to this node's shards.
pub trait Shards: Send + Sync {
    /// The number of shards.
    fn count(&self) -> u16;

    /// Sends an event to a shard. Never blocks.
    fn notify(&self, shard: ShardId, event: ControlEvent);

    /// Reports the nodes that are unreachable while there is no leader to mark them down.
    fn set_unreachable(&self, nodes: BTreeSet<NodeId>);

    /// Examines this node, several times a second. `raft_write_time` is how long the current write to
    /// the Raft log has taken.
    fn sample_vitals(&self, raft_write_time: Duration) -> Vitals;

    /// Stores the latest vitals of all nodes.
    fn set_vitals(&self, vitals: Arc<ClusterVitals>);

    /// Each group's CPU time on this node since startup, in microseconds.
    fn costs_us(&self) -> Vec<u64>;

    /// By database: the writing transactions across groups that this node has run.
    fn cross_group_writes(&self) -> Vec<u64>;

    /// This node's metrics, in an encoding that every release can read.
    fn metrics(&self) -> Vec<u8>;

    /// Stores the metrics received from another node.
    fn record_metrics(&self, node: NodeId, metrics: Vec<u8>);

    /// A node's memory usage according to its latest metrics. `None` if there are none, or if all
    /// its keys are evictable.
    fn memory_of(&self, node: NodeId) -> Option<NodeMemory>;

    /// A node's memory limit in bytes, according to its latest metrics.
    fn memory_limit_of(&self, node: NodeId) -> Option<u64>;

    /// The requests that a node has received from its clients, according to its latest metrics.
    fn requests_of(&self, node: NodeId) -> Option<u64>;

    /// What a crash would leave of the acknowledged writes, under the current settings.
    fn durability(&self) -> Durability;

    /// Empties the script cache, for a `SCRIPT FLUSH` on another node.
    fn flush_scripts(&self);

    /// The settings to compare with those of other nodes.
    fn settings(&self) -> Values;

    /// Saves the wanted settings to the configuration file, if there is one. It blocks.
    ///
    /// # Errors
    /// Says why the file is unchanged.
    fn rewrite_config(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<(), String>;

    /// Called when the node has left the cluster on request, or with an error that explains why it
    /// can never join and what to change.
    fn on_exit(&self, outcome: Result<(), String>);
}

/// The running control thread.
pub struct Control {
    local: Arc<LocalNode>,
    runtime: Handle,
    stop: Arc<Notify>,
    thread: JoinHandle<()>,
}

/// A non-blocking handle through which shards send requests to the control thread.
#[derive(Clone)]
pub struct ControlHandle {
    local: Arc<LocalNode>,
    runtime: Handle,
}

/// What the control thread knows about the health of this node.
#[derive(Debug, Default)]
pub struct ControlHealth {
    /// The node is a member, and has no contact with a Raft leader.
    pub lacks_leader: bool,
    /// The slowest write to the Raft log since the last report, in microseconds.
    pub slowest_write_us: u64,
    /// The network paths to the other nodes.
    pub paths: Vec<(NodeId, PathQuality)>,
    /// The version and commit of the other nodes that this one has reached.
    pub versions: BTreeMap<NodeId, String>,
    /// The failovers of groups that may have lost writes, which this node has decided as Raft leader.
    pub unclean_failovers: u64,
    /// The number of groups that have had one in the last 10 minutes.
    pub recently_unclean_groups: usize,
    /// The cluster state while groups lack a primary. Unlike the shards', it has the reported positions.
    pub election: Option<Arc<Cluster>>,
}

impl ControlHandle {
    /// Reports the node's health, without waiting for the control thread.
    #[must_use]
    pub fn take_health(&self) -> ControlHealth {
        let Some(context) = self.local.context() else { return ControlHealth::default() };
        let paths = lock(&self.local.probes).qualities(Now::read());
        let unclean = lock(&self.local.unclean_failovers);
        ControlHealth {
            election: Some(context.machine.cluster()).filter(|it| !it.is_served()),
            unclean_failovers: unclean.count(),
            recently_unclean_groups: unclean.recent_groups(),
            lacks_leader: !self.local.has_leader(&context, recovery::LEADER_TIMEOUT),
            slowest_write_us: context.raft_log.take_slowest_write_us(),
            paths,
            versions: self.local.builds().iter().map(|(node, it)| (*node, it.text())).collect(),
        }
    }

    /// Sends a request to the control thread.
    ///
    /// # Errors
    /// Returns the request if the queue is full.
    pub fn send(&self, request: ControlRequest) -> Result<(), ControlRequest> {
        self.local.requests.try_send(request).map_err(mpsc::error::TrySendError::into_inner)
    }

    /// Runs an administrative operation. `on_done` is called with the result on the control thread;
    /// an error states the fix.
    pub fn submit_operation(
        &self,
        operation: Operation,
        on_done: Box<dyn FnOnce(Result<SimpleReply, String>) + Send>,
    ) {
        let local = self.local.clone();
        self.runtime.spawn(async move { on_done(operate::run(&local, operation).await) });
    }
}

/// Whether a data directory is that of a cluster's member.
#[must_use]
pub fn has_raft_log(data_dir: &Path) -> bool {
    data_dir.join(journal::FILE).exists()
}

/// Starts the control thread. Returns once the peer port is listening.
///
/// # Errors
/// Returns a one-line message for the operator.
pub fn start(setup: ControlConfig, shards: Arc<dyn Shards>) -> Result<Control, String> {
    let failed = |error| format!("the control thread could not start: {error}");
    let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let ports = runtime.block_on(Ports::bind(&setup))?;
    let mut info = setup.info.clone();
    info.member.incarnation = 0;
    if let Some(host) = info.peer_address.strip_suffix(":0") {
        info.peer_address = format!("{host}:{}", ports.number);
    }
    let (requests, request_rx) = mpsc::channel(REQUESTS_MAX);
    let local = Arc::new(LocalNode::new(setup, info, shards, requests)?);
    let recovered = bootstrap::load(&local)?;
    let stop = Arc::new(Notify::new());
    let handle = runtime.handle().clone();
    let task = run(local.clone(), ports, recovered, request_rx, stop.clone());
    let thread = std::thread::Builder::new().name("control".to_owned());
    let thread = thread.spawn(move || runtime.block_on(task)).map_err(failed)?;
    Ok(Control { local, runtime: handle, stop, thread })
}

impl Control {
    /// A handle for the shards.
    #[must_use]
    pub fn handle(&self) -> ControlHandle {
        ControlHandle { local: self.local.clone(), runtime: self.runtime.clone() }
    }

    /// Starts joining the cluster. Call once the shards have loaded their data.
    pub fn start_joining(&self) {
        self.local.is_loaded.notify_one();
    }

    /// Hands this node's primaries over to other nodes, then gives up its vote. Blocks until done
    /// or until `time_limit` has passed.
    pub fn hand_over(&self, time_limit: Duration) {
        let (done, is_done) = blocking::channel();
        let local = self.local.clone();
        self.runtime.spawn(async move {
            hand_over(&local).await;
            // The receiver is gone after a timeout.
            let _ = done.send(());
        });
        if is_done.recv_timeout(time_limit).is_err() {
            tracing::warn!("stopping before all groups have moved: the rest will fail over");
        }
    }

    /// Stops and joins the thread.
    pub fn stop(self) {
        self.stop.notify_one();
        if self.thread.join().is_err() {
            tracing::error!("the control thread panicked");
        }
    }
}

/// The sockets of the peer port. Gossip uses the same port number for UDP.
struct Ports {
    number: u16,
    listeners: Vec<TcpListener>,
    gossip: Arc<UdpSocket>,
}

impl Ports {
    /// Binds the peer port for TCP and UDP. An OS-assigned TCP port may be in use for UDP, so this
    /// retries a few times.
    async fn bind(setup: &ControlConfig) -> Result<Ports, String> {
        let retries = if setup.peer_port == 0 { 15 } else { 0 };
        for _ in 0..retries {
            if let Ok(ports) = Ports::try_bind(setup).await {
                return Ok(ports);
            }
        }
        Ports::try_bind(setup).await
    }

    async fn try_bind(setup: &ControlConfig) -> Result<Ports, String> {
        let mut number = setup.peer_port;
        let mut listeners = Vec::new();
        let mut gossip = None;
        for &host in &setup.listen {
            let address = SocketAddr::new(host, number);
            let failed = |error: std::io::Error| {
                format!("{address}: {error}: choose another port for nodes with --peer-port")
            };
            let listener = TcpListener::bind(address).await.map_err(failed)?;
            number = listener.local_addr().map_err(failed)?.port();
            listeners.push(listener);
            if gossip.is_none() {
                let socket = UdpSocket::bind(SocketAddr::new(host, number)).await;
                gossip = Some(Arc::new(socket.map_err(failed)?));
            }
        }
        let gossip = gossip.ok_or("the peer port has no address to listen on: check --bind")?;
        Ok(Ports { number, listeners, gossip })
    }
}

/// The main function of the control thread.
async fn run(
    local: Arc<LocalNode>,
    ports: Ports,
    recovered: Option<RaftLog>,
    requests: mpsc::Receiver<ControlRequest>,
    stop: Arc<Notify>,
) {
    let mut tasks = JoinSet::new();
    tasks.spawn(secrets::reload(local.clone()));
    for listener in ports.listeners {
        tasks.spawn(port::serve(local.clone(), listener));
    }
    let mut second_cluster = local.second_cluster.subscribe();
    let outcome = tokio::select! {
        () = stop.notified() => None,
        outcome = participate(&local, &ports.gossip, recovered, requests) => Some(outcome),
        Ok(error) = second_cluster.wait_for(Option::is_some) => error.clone().map(Err),
    };
    let context = local.context();
    if let Some(outcome) = outcome {
        // There is nothing to hand over.
        local.set_context(None);
        local.shards.on_exit(outcome);
        stop.notified().await;
    }
    if let Some(context) = context {
        // Shutdown waits for the Raft log, which may be blocked on a full disk. Dropping the
        // runtime stops Raft anyway.
        let _ = timeout(SHUTDOWN_TIMEOUT, context.raft.shutdown()).await;
    }
    local.set_context(None);
}

/// Joins the cluster and serves it until the node leaves or hits a fatal error. The error tells the
/// operator what to change.
async fn participate(
    local: &Arc<LocalNode>,
    gossip: &Arc<UdpSocket>,
    mut recovered: Option<RaftLog>,
    mut requests: mpsc::Receiver<ControlRequest>,
) -> Result<(), String> {
    local.is_loaded.notified().await;
    loop {
        let bootstrap = bootstrap::join_or_create(local, recovered.take());
        tokio::pin!(bootstrap);
        let mut context = loop {
            tokio::select! {
                context = &mut bootstrap => break context?,
                // Discard shard requests until there is a cluster.
                Some(_) = requests.recv() => {}
            }
        };
        local.set_context(Some(context.clone()));
        loop {
            let Some(action) = serve(local, &context, gossip, &mut requests).await else {
                bootstrap::write_left_marker(local);
                bootstrap::forget_cluster(local, &context).await;
                return Ok(());
            };
            if action == RecoveryAction::Rejoin {
                tracing::warn!("this node was removed from the cluster: rejoining as a new member");
            }
            let Some(next) = recovery::recover(local, &context, action).await? else { break };
            context = next;
        }
    }
}

/// The control thread's main loop while this node is a member: runs the leader, gossip and metrics
/// tasks, sends the shards each new cluster state, and handles their requests. Returns the recovery
/// that the node needs, or `None` once it was decommissioned and all its groups have migrated.
async fn serve(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    gossip: &Arc<UdpSocket>,
    requests: &mut mpsc::Receiver<ControlRequest>,
) -> Option<RecoveryAction> {
    let mut tasks = JoinSet::new();
    tasks.spawn(leader::serve(local.clone(), context.clone()));
    tasks.spawn(gossip::run(local.clone(), context.clone(), gossip.clone()));
    tasks.spawn(metrics::broadcast(local.clone(), context.clone()));
    tasks.spawn(vitals::report(local.clone(), context.clone()));
    tasks.spawn(contact::confirm(local.clone(), context.clone()));
    let (proposals, proposed) = mpsc::channel(PROPOSALS_MAX);
    tasks.spawn(proposals::commit(local.clone(), proposed));
    let mut links = Links::new(local.clone(), context.clone());
    let mut changes = context.machine.changes();
    changes.mark_changed();
    let recovery = recovery::wait_until_needed(local, context);
    tokio::pin!(recovery);
    let settings = users::apply_settings(local, context);
    tokio::pin!(settings);
    let (mut has_applied_settings, mut is_leaving) = (false, false);
    loop {
        tokio::select! {
            () = &mut settings, if !has_applied_settings => {
                has_applied_settings = true;
                tasks.spawn(flags::maintain(local.clone(), context.clone()));
                tasks.spawn(users::maintain_passwords(local.clone(), context.clone()));
                changes.mark_changed();
            }
            action = &mut recovery => match action {
                RecoveryAction::Rejoin if is_leaving => return None,
                action => return Some(action),
            },
            Ok(()) = changes.changed() => {
                // Coalesce a burst of changes into one event.
                tokio::time::sleep(BATCH_DELAY).await;
                changes.mark_unchanged();
                let cluster = context.machine.cluster();
                match cluster.nodes.get(&local.node()) {
                    Some(own) if own.info.member > context.member => {
                        return Some(RecoveryAction::Rejoin);
                    }
                    Some(own) => is_leaving = own.is_leaving,
                    None if is_leaving => return None,
                    None => {}
                }
                if cluster.is_member(context.member) {
                    local.set_last_cluster(&cluster);
                    local.call_members(&cluster);
                }
                // An earlier state may have users that were revoked since, or lack this node's password.
                if !has_applied_settings {
                    continue;
                }
                local.set_shards_cluster(&cluster);
                local.adopt_registries(&cluster);
                for shard in ShardId::all(local.shards.count().into()) {
                    local.shards.notify(shard, ControlEvent::Cluster { cluster: cluster.clone(), me: context.member });
                }
                links.sync_members(&cluster);
                local.retain_members(|node| cluster.nodes.contains_key(&node));
            }
            Some(request) = requests.recv() => match request {
                // Dropping is safe: shards resend lost proposals.
                ControlRequest::Propose(batch) => _ = proposals.try_send(batch),
                ControlRequest::LinkLost { peer, link } => links.lost(peer, link),
                ControlRequest::Relocated(report) => _ = tokio::spawn(growth::open(local.clone(), report)),
            },
        }
    }
}

/// Moves this node's primaries away, then gives up its vote if its Raft state will not survive the
/// process.
async fn hand_over(local: &Arc<LocalNode>) {
    let Some(context) = local.context().filter(|it| !it.is_rejoining) else { return };
    lock(&local.vitals).end_recovery();
    let yields = Change::Yield { member: context.member, is_yielding: true };
    if let Err(error) = local.commit(yields).await {
        tracing::warn!(error, "could not hand over this node's primaries");
    }
    context.machine.wait_until(|cluster| !operate::can_hand_over(cluster, context.member)).await;
    // Until the others know the new primaries, they send requests here.
    catch_up::wait_for_others(local, &context).await;
    // With a data directory, the node votes again after a restart.
    if local.config.data_dir.is_none() {
        local.send_to_leader(LeaderCommand::Retire { raft_id: context.raft_id }, false).await;
    }
}
