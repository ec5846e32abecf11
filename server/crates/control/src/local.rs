//! The state of this node that the control thread's tasks share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use velodrome_config::ClusterSecrets;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeInfo, NodeState};
use velodrome_ring::replication::Member;
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::ClusterVitals;

use super::flags::{Durability, LoadedAof};
use super::handshake::{Hello, Process, Purpose};
use super::lag::Lag;
use super::membership::{Membership, Now, Setup};
use super::message::{LeaderCommand, Request, Response};
use super::participate::{Action, Event};
use super::passwords::PeerPasswords;
use super::peer::Peer;
use super::platform::{Bug, DataDir, Platform};
use super::probes::Probes;
use super::raft::Raft;
use super::raft::types::{Proposal, RaftNode};
use super::raft_log::RaftLog;
use super::secrets::Keys;
use super::state_machine::StateMachine;
use super::unclean::UncleanFailovers;
use super::{ControlConfig, Shards, election, recovery};
use crate::event::ControlRequest;
use crate::features::Features;
use crate::status::Build;
use crate::vitals::Reports;

/// Why a request for the leader fails during an election, or without a quorum.
pub(crate) const NO_LEADER: &str = "no leader at the moment";

/// The timeout for committing a change.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an operator's change is tried again, which outlasts an election.
const RETRY_TIME: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Why such a change fails if a leader may have received it.
const UNCONFIRMED: &str =
    "no leader has confirmed the change, which may or may not be committed: try again";

pub(crate) struct LocalNode {
    pub(crate) config: ControlConfig,
    pub(crate) platform: Arc<dyn Platform>,
    secrets: Mutex<ClusterSecrets>,
    pub(crate) process: Process,
    pub(crate) shards: Arc<dyn Shards>,
    /// This node's configured details; see `advertised_info`. Its incarnation is in the
    /// `RaftContext`.
    pub(crate) info: NodeInfo,
    discovered: Mutex<Discovered>,
    membership: Mutex<Membership<RaftContext>>,
    /// The queue of the task that performs its actions.
    actions: mpsc::UnboundedSender<Vec<Action>>,
    /// The latest state that has this node, or that of its Raft log after a restart.
    last_cluster: Mutex<Option<Arc<Cluster>>>,
    /// The state that the shards were sent last.
    shards_cluster: Mutex<Option<Arc<Cluster>>>,
    /// When the peer port was opened.
    started_at: Instant,
    pub(crate) passwords: Mutex<PeerPasswords>,
    /// What this node reports of its `requirepass` and `aclfile`.
    pub(crate) user_records: Mutex<Values>,
    /// The lowest since this process started.
    pub(crate) lowest_durability: Mutex<Durability>,
    pub(crate) boot_id: Option<String>,
    /// Empty if the node has started without the append-only log.
    pub(crate) loaded_aof: OnceLock<LoadedAof>,
    /// Held while this node's flags are committed.
    pub(crate) report_lock: tokio::sync::Mutex<()>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    contacts: Mutex<BTreeMap<NodeId, Contact>>,
    /// What each peer ran when this node last connected to it.
    builds: Mutex<BTreeMap<NodeId, Build>>,
    /// Raft ids that have announced a permanent shutdown. Known only to the leader.
    retired: Mutex<BTreeSet<u64>>,
    /// Nodes that the operator declared permanently lost while no leader could commit that.
    abandoned: Mutex<BTreeSet<NodeId>>,
    /// The queue of the task that serves the shards.
    pub(crate) requests: mpsc::Sender<ControlRequest>,
    /// When the last Raft message from a leader arrived.
    leader_seen: Mutex<Option<Instant>>,
    /// The Raft id of a leader that has said that it has no quorum, when it was last asked.
    pub(crate) leader_without_quorum: Mutex<Option<u64>>,
    /// When this process last started an election.
    campaigned: Mutex<Option<Instant>>,
    pub(crate) lag: Arc<Lag>,
    /// Orders SCRIPT FLUSH (write lock) after script loads (read lock), which SCRIPT LOAD commits
    /// in the background.
    pub(crate) script_load_lock: tokio::sync::RwLock<()>,
    /// Wakes the leader when gossip reports a change, or a node is sick.
    pub(crate) suspicion: Notify,
    pub(crate) probes: Mutex<Probes>,
    pub(crate) vitals: Mutex<Reports>,
    pub(crate) unclean_failovers: Mutex<UncleanFailovers>,
}

/// The queues of the control thread's main task.
pub(crate) struct Queues {
    pub(crate) requests: mpsc::Sender<ControlRequest>,
    pub(crate) actions: mpsc::UnboundedSender<Vec<Action>>,
}

/// What this thread has observed about a peer.
#[derive(Clone, Copy, Default)]
struct Contact {
    /// The resolved address of its peer port.
    location: Option<SocketAddr>,
    /// When it last sent something on a control connection.
    last_seen: Option<Instant>,
    /// When it last sent a request as a member of this node's cluster, metrics included.
    heard_at: Option<Instant>,
    /// When the latest request was sent that it has answered. The times above can be far later than its
    /// messages, if those have waited in a socket while this process was suspended.
    answered_at: Option<Instant>,
    /// Gossip considers it down.
    is_suspect: bool,
}

/// What this node has learned by connecting to peers.
#[derive(Default)]
struct Discovered {
    /// The node that responded at each address.
    nodes: BTreeMap<String, NodeId>,
    /// The address that each member has last given as its own.
    announced: BTreeMap<NodeId, String>,
    /// The host name under which `--peers` lists this node. Unlike its IP address, the name is
    /// stable.
    own_name: Option<String>,
    /// The source address of its connections to peers.
    own_ip: Option<IpAddr>,
}

/// This node's membership in a cluster, with its running Raft instance.
#[derive(Clone)]
pub(crate) struct RaftContext {
    pub(crate) cluster: u128,
    /// Until this process has been admitted, it has the incarnation of an earlier one.
    pub(crate) member: Member,
    pub(crate) raft_id: u64,
    pub(crate) raft: Raft,
    pub(crate) machine: StateMachine,
    pub(crate) raft_log: RaftLog,
    /// The expected initial cluster size, if this node created the cluster.
    pub(crate) nodes_expected: usize,
}

impl LocalNode {
    /// `cluster` is that of the stored Raft log, or 0.
    pub(crate) fn new(
        config: ControlConfig,
        platform: Arc<dyn Platform>,
        info: NodeInfo,
        shards: Arc<dyn Shards>,
        Queues { requests, actions }: Queues,
        cluster: u128,
    ) -> LocalNode {
        let setup = Setup {
            name: info.name.clone(),
            node: info.member.node,
            may_found: config.may_found(),
            addresses: config.seed_addresses().to_vec(),
            data_dir: config.data_dir.clone(),
            random: platform.random(),
        };
        LocalNode {
            secrets: Mutex::new(config.secrets.clone()),
            passwords: Mutex::new(PeerPasswords::new(&config.users.get())),
            config,
            process: Process { started_wall_ms: platform.wall_ms(), random: platform.random() },
            shards,
            info,
            discovered: Mutex::default(),
            membership: Mutex::new(Membership::new(setup, cluster)),
            actions,
            last_cluster: Mutex::default(),
            shards_cluster: Mutex::default(),
            started_at: Instant::now(),
            user_records: Mutex::default(),
            lowest_durability: Mutex::new(Durability::Synced),
            boot_id: platform.boot_id(),
            loaded_aof: OnceLock::new(),
            report_lock: tokio::sync::Mutex::default(),
            peers: Mutex::default(),
            contacts: Mutex::default(),
            builds: Mutex::default(),
            retired: Mutex::default(),
            abandoned: Mutex::default(),
            requests,
            leader_seen: Mutex::default(),
            leader_without_quorum: Mutex::default(),
            campaigned: Mutex::default(),
            lag: Arc::default(),
            script_load_lock: tokio::sync::RwLock::default(),
            suspicion: Notify::new(),
            probes: Mutex::default(),
            vitals: Mutex::default(),
            unclean_failovers: Mutex::default(),
            platform,
        }
    }

    pub(crate) fn data_dir(&self) -> Option<DataDir> {
        self.config.data_dir.as_deref().map(|path| DataDir::new(self.platform.clone(), path))
    }

    pub(crate) fn node(&self) -> NodeId {
        self.info.member.node
    }

    pub(crate) fn secrets(&self) -> ClusterSecrets {
        lock(&self.secrets).clone()
    }

    pub(crate) fn set_secrets(&self, secrets: ClusterSecrets) {
        *lock(&self.secrets) = secrets;
    }

    /// The keys of the cluster secrets. `binding` is empty for messages that belong to no connection.
    pub(crate) fn keys(&self, binding: &[u8]) -> Keys {
        Keys::new(lock(&self.secrets).keys(), binding)
    }

    pub(crate) fn has_secret(&self) -> bool {
        lock(&self.secrets).keys().any(|key| !key.is_empty())
    }

    pub(crate) fn nonce(&self) -> [u8; 16] {
        (u128::from(self.platform.random()) << 64 | u128::from(self.platform.random()))
            .to_le_bytes()
    }

    /// This node's details as advertised to peers, with the address at which they can reach it.
    pub(crate) fn advertised_info(&self) -> NodeInfo {
        let mut info = self.info.clone();
        let Discovered { own_name, own_ip, .. } = &*lock(&self.discovered);
        let listens =
            |ip: &IpAddr| self.config.listen.iter().any(|it| it == ip || it.is_unspecified());
        let port = info.peer_address.rsplit(':').next().and_then(|port| port.parse().ok());
        if let Some((ip, port)) = own_ip.filter(listens).zip(port) {
            info.peer_address = SocketAddr::new(ip, port).to_string();
            if self.config.is_host_guessed {
                info.client_host = ip.to_string();
            }
        }
        if let Some(name) = own_name {
            info.peer_address.clone_from(name);
        }
        info
    }

    /// Records which node responded at `address`, and the source address of that connection.
    pub(crate) fn record_discovery(&self, address: &str, other: &Hello, own_ip: IpAddr) {
        let mut discovered = lock(&self.discovered);
        discovered.nodes.insert(address.to_owned(), other.node);
        if other.process != self.process {
            // Prefer a non-loopback address.
            if discovered.own_ip.is_none_or(|ip| ip.is_loopback()) {
                discovered.own_ip = Some(own_ip);
            }
        } else if is_hostname(address) {
            discovered.own_name = Some(address.to_owned());
        }
    }

    /// Records the address that a member gives as its own. A member that has moved needs a leader
    /// to commit that, and must first be reachable to elect one, or to learn of it.
    pub(crate) fn record_announcement(&self, node: NodeId, address: &str) {
        if self.is_member(node) {
            lock(&self.discovered).announced.insert(node, address.to_owned());
        }
    }

    /// Candidate addresses for a node that is no longer at `address`: the one that it has announced,
    /// and those in `--peers` and `--join` that are not known to belong to other nodes.
    pub(crate) fn other_addresses(&self, node: NodeId, address: &str) -> Vec<String> {
        let discovered = lock(&self.discovered);
        let may_belong_to_node = |other: &&String| {
            *other != address && discovered.nodes.get(*other).is_none_or(|it| *it == node)
        };
        let configured = self.config.peers.iter().chain(&self.config.join);
        let announced = discovered.announced.get(&node).filter(|it| *it != address);
        let candidates: BTreeSet<_> =
            configured.filter(may_belong_to_node).chain(announced).collect();
        candidates.into_iter().cloned().collect()
    }

    /// The peer addresses of live members that could relay a connection to `node`. Empty if gossip
    /// considers `node` down.
    pub(crate) fn relays_to(&self, node: NodeId) -> Vec<String> {
        let Some(context) = self.context() else { return Vec::new() };
        if self.health(node).1 {
            return Vec::new();
        }
        let cluster = context.machine.cluster();
        let live = cluster.peers(self.node()).filter(|state| !state.is_down);
        let relays = live.map(|state| state.info.member.node).filter(|relay| *relay != node);
        relays.filter_map(|relay| self.address_of(relay)).collect()
    }

    /// The address of a member's peer port.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        let cluster = self.context()?.machine.cluster();
        let state = cluster.nodes.get(&node)?;
        let location = self.location(node).map(|location| location.to_string());
        Some(location.unwrap_or_else(|| state.info.peer_address.clone()))
    }

    /// The handshake greeting that this node sends on a new peer connection.
    pub(crate) fn hello(&self, purpose: Purpose) -> Hello {
        let membership = lock(&self.membership);
        Hello {
            name: self.info.name.clone(),
            node: self.node(),
            process: self.process,
            cluster: membership.cluster_id(),
            purpose,
            wall_ms: self.platform.wall_ms(),
            nonce: self.nonce(),
            features: Features::SUPPORTED,
            build: Build::own(),
            call: None,
            required: Features::REQUIRED,
            founder: membership.founder(),
            knows_password: false,
        }
    }

    /// Records what a peer runs.
    pub(crate) fn record_build(&self, other: &Hello) {
        lock(&self.builds).insert(other.node, other.build.clone());
    }

    /// What the peers run, as far as this node has reached them.
    pub(crate) fn builds(&self) -> BTreeMap<NodeId, Build> {
        lock(&self.builds).clone()
    }

    /// Reports an event to the membership's state machine. Its actions follow in another task.
    pub(crate) fn step(&self, event: Event) {
        let now = Now { uptime: self.started_at.elapsed(), wall_ms: self.platform.wall_ms() };
        let actions = lock(&self.membership).step(now, event);
        if !actions.is_empty() {
            // It fails only while the node stops.
            _ = self.actions.send(actions);
        }
    }

    /// The id of the cluster for which this node has Raft state, or 0.
    pub(crate) fn cluster_id(&self) -> u128 {
        lock(&self.membership).cluster_id()
    }

    /// Why this node has not joined or founded a cluster yet.
    pub(crate) fn waits_for(&self) -> Option<String> {
        lock(&self.membership).waits_for().map(str::to_owned)
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn state_name(&self) -> &'static str {
        lock(&self.membership).state_name()
    }

    /// The running Raft node, also of a restarted node that has not rejoined yet.
    pub(crate) fn context(&self) -> Option<RaftContext> {
        lock(&self.membership).raft().cloned()
    }

    /// The same, once the cluster has admitted this process.
    pub(crate) fn member(&self) -> Option<RaftContext> {
        let membership = lock(&self.membership);
        membership.raft().filter(|_| membership.is_member()).cloned()
    }

    /// Drops what this node knows of the cluster whose Raft log it has erased.
    pub(crate) fn forget_cluster(&self) {
        (*lock(&self.last_cluster), *lock(&self.shards_cluster)) = (None, None);
        lock(&self.passwords).leave();
    }

    pub(crate) fn last_cluster(&self) -> Option<Arc<Cluster>> {
        lock(&self.last_cluster).clone()
    }

    /// Whether a node is in that state.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.last_cluster().is_some_and(|cluster| cluster.nodes.contains_key(&node))
    }

    pub(crate) fn set_last_cluster(&self, cluster: &Arc<Cluster>) {
        lock(&self.passwords).update(&cluster.users);
        *lock(&self.last_cluster) = Some(cluster.clone());
    }

    /// `None` until this node serves.
    pub(crate) fn shards_cluster(&self) -> Option<Arc<Cluster>> {
        lock(&self.shards_cluster).clone()
    }

    pub(crate) fn set_shards_cluster(&self, cluster: &Arc<Cluster>) {
        *lock(&self.shards_cluster) = Some(cluster.clone());
    }

    /// Makes sure that this node has a connection to each other member, or keeps calling it.
    pub(crate) fn call_members(self: &Arc<LocalNode>, cluster: &Cluster) {
        for NodeState { info, .. } in cluster.peers(self.node()) {
            self.peer(info.member.node, &info.peer_address);
        }
    }

    /// Whether this node has a Raft log, even if Raft is not running on it.
    pub(crate) fn has_raft_state(&self) -> bool {
        self.cluster_id() != 0
    }

    /// The connection to another node.
    pub(crate) fn peer(self: &Arc<LocalNode>, node: NodeId, address: &str) -> Peer {
        let mut peers = lock(&self.peers);
        if peers.get(&node).is_none_or(|peer| peer.address != address) {
            peers.insert(node, Peer::new(self.clone(), node, address.to_owned()));
        }
        peers[&node].clone()
    }

    /// Sends a request to each of these nodes. Dropping the result cancels the requests.
    pub(crate) fn broadcast<'a>(
        self: &Arc<LocalNode>,
        nodes: impl Iterator<Item = &'a NodeState>,
        request: impl Fn() -> Request,
        time_limit: Duration,
    ) -> JoinSet<Option<Response>> {
        let peers = nodes.map(|state| self.peer(state.info.member.node, &state.info.peer_address));
        peers.map(|peer| peer.call_within(time_limit, request())).collect()
    }

    /// Makes the cluster's ACL users, functions, scripts and search indexes visible to this node's shards.
    pub(crate) fn adopt_registries(&self, cluster: &Cluster) {
        self.config.users.apply_cluster_list(&cluster.users);
        self.config.scripts.sync_from(&cluster.programs);
        self.config.indexes.sync_from(cluster.indexes.as_ref().unwrap_or(&Default::default()));
    }

    /// Drops the state and connections of nodes that are no longer members.
    pub(crate) fn retain_members(&self, is_member: impl Fn(NodeId) -> bool) {
        lock(&self.peers).retain(|&node, _| is_member(node));
        lock(&self.contacts).retain(|&node, _| is_member(node));
        lock(&self.discovered).announced.retain(|&node, _| is_member(node));
        lock(&self.builds).retain(|&node, _| is_member(node));
        lock(&self.abandoned).retain(|&node| is_member(node));
    }

    /// Records the resolved address of a node's peer port.
    pub(crate) fn set_location(&self, node: NodeId, location: SocketAddr) {
        lock(&self.contacts).entry(node).or_default().location = Some(location);
    }

    /// The resolved address of a node's peer port, if known.
    pub(crate) fn location(&self, node: NodeId) -> Option<SocketAddr> {
        lock(&self.contacts).get(&node)?.location
    }

    /// The other nodes that this one has reached, members or not.
    pub(crate) fn located_peers(&self) -> Vec<RaftNode> {
        let contacts = lock(&self.contacts);
        let others = contacts.iter().filter(|(node, _)| **node != self.node());
        let located = |(&node, contact): (&NodeId, &Contact)| {
            Some(RaftNode { node, address: contact.location?.to_string() })
        };
        others.filter_map(located).collect()
    }

    /// Records that a node has just sent something.
    pub(crate) fn record_contact(&self, node: NodeId) {
        lock(&self.contacts).entry(node).or_default().last_seen = Some(Instant::now());
        lock(&self.abandoned).remove(&node);
    }

    /// Records a request from a member of this node's cluster.
    pub(crate) fn record_heard(&self, node: NodeId) {
        lock(&self.contacts).entry(node).or_default().heard_at = Some(Instant::now());
    }

    pub(crate) fn heard_at(&self, node: NodeId) -> Option<Instant> {
        lock(&self.contacts).get(&node)?.heard_at
    }

    /// Records the response to a request of that time.
    pub(crate) fn record_answer(&self, node: NodeId, sent_at: Instant) {
        let mut contacts = lock(&self.contacts);
        let answered_at = &mut contacts.entry(node).or_default().answered_at;
        *answered_at = Some(sent_at).max(*answered_at);
    }

    pub(crate) fn answered_at(&self, node: NodeId) -> Option<Instant> {
        lock(&self.contacts).get(&node)?.answered_at
    }

    /// Records that a leader has sent entries or a heartbeat.
    pub(crate) fn leader_seen(&self) {
        *lock(&self.leader_seen) = Some(Instant::now());
    }

    /// When the last Raft message from a leader arrived.
    pub(crate) fn leader_seen_at(&self) -> Option<Instant> {
        *lock(&self.leader_seen)
    }

    /// Records that this node starts an election.
    pub(crate) fn record_campaign(&self) {
        *lock(&self.campaigned) = Some(Instant::now());
    }

    /// Whether this node has had a live leader during the last `within`. Raft itself keeps
    /// reporting the last known leader indefinitely.
    pub(crate) fn has_leader(&self, context: &RaftContext, within: Duration) -> bool {
        if self.platform.is_planted(Bug::RestoredLeader)
            && context.raft.vote().leader_id.node_id == context.raft_id
            && lock(&self.campaigned).is_none()
            && self.member().is_none()
        {
            return true;
        }
        let within = self.lag.extend(within);
        let leader = context.raft.leader_id();
        if leader == Some(context.raft_id) && !self.abdicates() {
            return match context.raft.since_quorum() {
                Some(silence) => silence < within,
                // It has just been elected.
                None => lock(&self.campaigned).is_some_and(|at| at.elapsed() < election::PATIENCE),
            };
        }
        lock(&self.leader_seen).is_some_and(|leader_seen| leader_seen.elapsed() < within)
            && lock(&self.leader_without_quorum).is_none_or(|it| Some(it) != leader)
    }

    pub(crate) fn vitals(&self) -> Arc<ClusterVitals> {
        lock(&self.vitals).current()
    }

    /// Whether this node is sick, and leaves Raft's leadership to the others.
    pub(crate) fn abdicates(&self) -> bool {
        lock(&self.vitals).abdicates()
    }

    /// Records whether gossip considers a node down.
    pub(crate) fn set_suspect(&self, node: NodeId, is_suspect: bool) {
        lock(&self.contacts).entry(node).or_default().is_suspect = is_suspect;
        self.suspicion.notify_one();
    }

    /// When a node last contacted this thread, and whether gossip considers it down.
    pub(crate) fn health(&self, node: NodeId) -> (Option<Instant>, bool) {
        if node == self.node() {
            return (Some(Instant::now()), false);
        }
        let contact = lock(&self.contacts).get(&node).copied().unwrap_or_default();
        (contact.last_seen, contact.is_suspect)
    }

    /// The nodes that gossip considers down and that are silent, while there is no leader to mark them
    /// down. Gossip alone is not enough: it can take a minute to correct a false suspicion.
    pub(crate) fn unreachable_nodes(&self, context: &RaftContext) -> BTreeSet<NodeId> {
        if self.has_leader(context, recovery::LEADER_TIMEOUT) {
            return BTreeSet::new();
        }
        let (contacts, vitals) = (lock(&self.contacts), lock(&self.vitals));
        let suspects = contacts.iter().filter(|(_, it)| it.is_suspect).map(|(node, _)| *node);
        suspects.filter(|node| !vitals.has_reported(*node, recovery::LEADER_TIMEOUT)).collect()
    }

    /// Marks a Raft id as permanently stopped, so that it is removed from the voters.
    pub(crate) fn retire(&self, raft_id: u64) {
        lock(&self.retired).insert(raft_id);
    }

    /// The Raft ids that have announced a permanent shutdown.
    pub(crate) fn retired(&self) -> BTreeSet<u64> {
        lock(&self.retired).clone()
    }

    /// Accepts the operator's assertion that a node will never return with its Raft state.
    pub(crate) fn abandon(&self, node: NodeId) {
        lock(&self.abandoned).insert(node);
    }

    /// Whether the operator has declared this node permanently lost.
    pub(crate) fn is_abandoned(&self, node: NodeId) -> bool {
        lock(&self.abandoned).contains(&node)
    }

    /// Commits a change through the current leader.
    pub(crate) async fn commit(self: &Arc<LocalNode>, change: Change) -> Result<(), String> {
        match self.send_to_leader(LeaderCommand::Commit(vec![change]), false).await {
            Response::Done => Ok(()),
            Response::Failed(reason) => Err(reason),
            _ => Err("unexpected response from the Raft leader".to_owned()),
        }
    }

    /// Commits a change that may be repeated, also through a change of leader. Returns a cluster
    /// revision that includes it.
    pub(crate) async fn commit_retrying(
        self: &Arc<LocalNode>,
        context: &RaftContext,
        change: Change,
    ) -> Result<u64, String> {
        let (since, mut failure) = (Instant::now(), NO_LEADER);
        while since.elapsed() < self.lag.extend(RETRY_TIME) {
            // A leader without a quorum would keep the entry, and might commit it much later.
            if self.has_leader(context, recovery::LEADER_TIMEOUT) {
                match self.send_to_leader(LeaderCommand::Apply(change.clone()), false).await {
                    Response::Applied { revision } => return Ok(revision),
                    Response::Failed(reason) if reason == NO_LEADER => {}
                    response => {
                        tracing::debug!(?response, "could not commit a change; retrying");
                        failure = UNCONFIRMED;
                    }
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Err(failure.to_owned())
    }

    /// Executes a command if this node is the leader, and otherwise forwards it to the leader.
    pub(crate) async fn send_to_leader(
        self: &Arc<LocalNode>,
        command: LeaderCommand,
        forwarded: bool,
    ) -> Response {
        if let LeaderCommand::Join { info, .. } = &command {
            self.record_announcement(info.member.node, &info.peer_address);
        }
        let failed = |reason: &str| Response::Failed(reason.to_owned());
        let Some(context) = self.context() else { return failed("this node has not joined yet") };
        let Some((leader, leader_node)) = context.raft.leader() else { return failed(NO_LEADER) };
        if leader == context.raft_id {
            let executed = super::leader::execute(self, &context, command).await;
            return executed.unwrap_or_else(Response::Failed);
        }
        if forwarded {
            return failed("the leader has just changed");
        }
        let request = Request::ToLeader { command, forwarded: true };
        let peer = self.peer(leader_node.node, &leader_node.address);
        tokio::select! {
            response = peer.call(request) => response.unwrap_or_else(|error| {
                Response::Failed(format!("the leader cannot be reached: {error}"))
            }),
            () = tokio::time::sleep(self.lag.extend(COMMIT_TIMEOUT)) => failed("the leader is not responding"),
            // Fail early: waiting on a stalled leader would delay proposals that the new one needs.
            () = context.raft.wait_until_deposed(leader) => failed("the leader has just changed"),
        }
    }
}

impl RaftContext {
    /// Commits an entry, if this node is the leader. Returns its index.
    pub(crate) async fn write(&self, local: &LocalNode, proposal: Proposal) -> Result<u64, String> {
        let written = timeout(local.lag.extend(COMMIT_TIMEOUT), self.raft.write(proposal)).await;
        let timed_out = "too few nodes are reachable: the change may or may not be committed";
        written.or(Err(timed_out))?
    }

    /// Commits these changes in order, up to the first failure.
    pub(crate) async fn write_all(
        &self,
        local: &LocalNode,
        list: Vec<Change>,
    ) -> Result<(), String> {
        for change in list {
            self.write(local, change.into()).await?;
        }
        Ok(())
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether an address has a host name that other machines can resolve, rather than an IP address or
/// `localhost`.
fn is_hostname(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let is_ip = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !is_ip && !host.eq_ignore_ascii_case("localhost")
}
