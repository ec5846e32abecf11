//! The control plane: a node's control thread replicates the cluster state, detects failures and
//! opens the connections between nodes. Shards receive the results as `ControlEvent`s and never
//! block on this thread.
//!
//! | module | purpose |
//! |---|---|
//! | `membership` | decides which cluster this node is in: a state machine without I/O |
//! | `participate`, `bootstrap`, `member` | perform its actions: discover, found, join and serve |
//! | `calls` | calls members without state, and removed ones, so that they found no second cluster |
//! | `raft`, `state_machine`, `raft_log`, `journal` | replicate the cluster state |
//! | `lag` | extends timeouts while disks or the network are slow |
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
//! | `name` | names a member that has no `--node-id`, and resolves conflicts of names |
//! | `gossip` | detects unresponsive nodes |
//! | `probes` | measures the network paths to the other nodes |
//! | `links` | opens connections for the shards |
//! | `port`, `peer`, `message`, `handshake` | RPC between control threads |
//! | `rejections` | limits the warnings about rejected nodes |
//! | `reach`, `relay` | connect to a node that is unreachable at its last address |
//! | `operate`, `capacity`, `catch_up` | execute administrative operations |
//! | `settings` | changes cluster-wide settings, and compares those of the nodes |
//! | `users` | changes the ACL users, also when a node restarts with other settings |
//! | `rotation` | accepts the passwords of all running members, and ends the old one |
//! | `flags` | reports what this node was started with |
//! | `secrets`, `passwords` | sign with the cluster secret and reload it, or stand in for it |
//! | `platform` | clocks, sockets, files and threads, which the tests simulate |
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
mod lag;
mod leader;
mod links;
mod local;
mod member;
mod membership;
mod message;
mod metrics;
mod name;
mod operate;
mod participate;
mod passwords;
mod peer;
pub mod platform;
mod port;
mod probes;
mod proposals;
mod raft;
mod raft_log;
mod reach;
mod recovery;
pub mod registry;
mod rejections;
mod relay;
#[cfg(test)]
mod released;
mod rotation;
mod secrets;
pub mod settings;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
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
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use velodrome_acl::users::LatestUsers;
use velodrome_config::ClusterSecrets;
use velodrome_ids::ShardId;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, Layout, NodeInfo, Primaries};
use velodrome_ring::flags::NodeFlags;
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::{ClusterVitals, Vitals};
use velodrome_tls::Certificates;

pub use self::capacity::NodeMemory;
pub use self::event::{ControlEvent, ControlRequest, Operation, SettingsGuard};
pub use self::flags::{Durability, LoadedAof};
use self::local::{LocalNode, Queues, lock};
pub use self::name::default_name;
use self::participate::{Action, Event, Participant};
use self::platform::{Datagrams, Listener, Pending, Platform};
use self::probes::Now;
pub use self::probes::PathQuality;
use self::registry::{IndexRegistry, ScriptRegistry};
pub use self::users::Unapplied;

/// Capacity of the queue of requests from shards. Further ones are dropped.
const REQUESTS_MAX: usize = 1024;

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
    /// No `--node-id` was given, so the node may take another name.
    pub is_name_derived: bool,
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
    pub scripts: Arc<ScriptRegistry>,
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

impl ControlConfig {
    fn may_found(&self) -> bool {
        self.join.is_empty()
    }

    /// Where this node looks for its cluster.
    fn seed_addresses(&self) -> &[String] {
        if self.may_found() { &self.peers } else { &self.join }
    }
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

    /// Stops this node, and starts it again under this name.
    fn restart_as(&self, name: String);

    /// Called when the node has left the cluster on request, or with an error that explains why it
    /// can never join and what to change.
    fn on_exit(&self, outcome: Result<(), String>);
}

/// The running control thread.
pub struct Control {
    local: Arc<LocalNode>,
    runtime: Handle,
    stop: Arc<Notify>,
    /// The end of the thread.
    end: Pending<'static, ()>,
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
        let paths = lock(&self.local.probes).qualities(Now::read(&*self.local.platform));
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
pub async fn start(
    setup: ControlConfig,
    platform: Arc<dyn Platform>,
    shards: Arc<dyn Shards>,
) -> Result<Control, String> {
    let stop = Arc::new(Notify::new());
    let (sender, opened) = oneshot::channel();
    let opening = open(setup, platform.clone(), shards, stop.clone());
    let main = async {
        match opening.await {
            Ok((local, task)) => {
                _ = sender.send(Ok((local, Handle::current())));
                task.await;
            }
            Err(reason) => _ = sender.send(Err(reason)),
        }
    };
    let end = platform.spawn_event_loop("control", Box::pin(main));
    let Ok(opened) = opened.await else {
        let error = end.await.expect_err("it reports before it ends");
        return Err(format!("the control thread could not start: {error}"));
    };
    let (local, runtime) = opened?;
    Ok(Control { local, runtime, stop, end })
}

/// Binds the peer port and loads the Raft log. Returns the node, and the task that runs it until `stop`.
async fn open(
    setup: ControlConfig,
    platform: Arc<dyn Platform>,
    shards: Arc<dyn Shards>,
    stop: Arc<Notify>,
) -> Result<(Arc<LocalNode>, impl Future<Output = ()> + Send), String> {
    let ports = Ports::bind(&setup, &*platform).await?;
    let mut info = setup.info.clone();
    info.member.incarnation = 0;
    if let Some(host) = info.peer_address.strip_suffix(":0") {
        info.peer_address = format!("{host}:{}", ports.number);
    }
    let (requests, request_rx) = mpsc::channel(REQUESTS_MAX);
    let (actions, steps) = mpsc::unbounded_channel();
    let stored = bootstrap::load(&setup, &platform)?;
    let cluster = stored.as_ref().map_or(0, |raft_log| raft_log.owner().cluster);
    let queues = Queues { requests, actions };
    let local = Arc::new(LocalNode::new(setup, platform, info, shards, queues, cluster));
    if let Some(raft_log) = &stored {
        bootstrap::assume_stored_state(&local, raft_log)?;
    }
    let participant =
        Participant { local: local.clone(), gossip: ports.gossip, stored, requests: request_rx };
    Ok((local, run(participant, steps, ports.listeners, stop)))
}

impl Control {
    /// A handle for the shards.
    #[must_use]
    pub fn handle(&self) -> ControlHandle {
        ControlHandle { local: self.local.clone(), runtime: self.runtime.clone() }
    }

    /// Starts joining the cluster. Call once the shards have loaded their data.
    pub fn start_joining(&self, aof: Option<LoadedAof>) {
        if let Some(aof) = aof {
            self.local.loaded_aof.get_or_init(|| aof);
        }
        let local = self.local.clone();
        self.runtime.spawn(async move { local.step(Event::Loaded) });
    }

    /// Hands this node's primaries over to other nodes, then gives up its vote. Waits for that, up
    /// to `time_limit`.
    pub async fn hand_over(&self, time_limit: Duration) {
        let local = self.local.clone();
        let task = self.runtime.spawn(async move { member::hand_over(&local).await });
        if timeout(time_limit, task).await.is_err() {
            tracing::warn!("stopping before all groups have moved: the rest will fail over");
        }
    }

    /// Stops the thread, and waits for its end.
    pub async fn stop(self) {
        self.stop.notify_one();
        if let Err(error) = self.end.await {
            tracing::error!(%error, "the control thread has failed");
        }
    }
}

/// The sockets of the peer port. Gossip uses the same port number for UDP.
struct Ports {
    number: u16,
    listeners: Vec<Box<dyn Listener>>,
    gossip: Arc<dyn Datagrams>,
}

impl Ports {
    /// Binds the peer port for TCP and UDP. An OS-assigned TCP port may be in use for UDP, so this
    /// retries a few times.
    async fn bind(setup: &ControlConfig, platform: &dyn Platform) -> Result<Ports, String> {
        let retries = if setup.peer_port == 0 { 15 } else { 0 };
        for _ in 0..retries {
            if let Ok(ports) = Ports::try_bind(setup, platform).await {
                return Ok(ports);
            }
        }
        Ports::try_bind(setup, platform).await
    }

    async fn try_bind(setup: &ControlConfig, platform: &dyn Platform) -> Result<Ports, String> {
        let mut number = setup.peer_port;
        let mut listeners = Vec::new();
        let mut gossip = None;
        for &host in &setup.listen {
            let address = SocketAddr::new(host, number);
            let failed = |error: std::io::Error| {
                format!("{address}: {error}: choose another port for nodes with --peer-port")
            };
            let listener = platform.listen(address).await.map_err(failed)?;
            number = listener.port();
            listeners.push(listener);
            if gossip.is_none() {
                let socket = platform.bind(SocketAddr::new(host, number)).await;
                gossip = Some(socket.map_err(failed)?.into());
            }
        }
        let gossip = gossip.ok_or("the peer port has no address to listen on: check --bind")?;
        Ok(Ports { number, listeners, gossip })
    }
}

/// The main function of the control thread.
async fn run(
    participant: Participant,
    steps: mpsc::UnboundedReceiver<Vec<Action>>,
    listeners: Vec<Box<dyn Listener>>,
    stop: Arc<Notify>,
) {
    let (local, mut tasks) = (participant.local.clone(), JoinSet::new());
    tasks.spawn(secrets::reload(local.clone()));
    for listener in listeners {
        tasks.spawn(port::serve(local.clone(), listener));
    }
    tokio::select! {
        () = stop.notified() => {}
        () = participant.run(steps) => {}
    }
    if let Some(context) = local.context() {
        local.step(Event::Stopped);
        participate::stop_raft(&context).await;
    }
}
