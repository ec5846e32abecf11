//! JSON reports for operators: the cluster's status and a key's location.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use velodrome_config::version;
use velodrome_ids::{GroupId, ShardId, Slot};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT, Group, NodeState, Primaries};
use velodrome_ring::colocation::database_slot;
use velodrome_ring::planner::Progress;
use velodrome_ring::replication::Configuration;
use velodrome_ring::vitals::{ClusterVitals, SyncState, Vitals};

/// The cluster as a node sees it.
#[derive(Serialize, Deserialize)]
pub struct Status {
    /// The cluster id, in hex.
    pub id: String,
    /// Incremented by every cluster change.
    pub revision: u64,
    /// Raft's term.
    pub term: u64,
    /// The name of Raft's leader.
    pub leader: Option<String>,
    /// The name of the reporting node.
    pub this_node: String,
    /// The number of replication groups.
    pub groups: usize,
    /// Groups that do not match the target placement yet, including those counted below.
    pub groups_misplaced: usize,
    /// Groups that lack a live primary or a live majority of their replicas.
    pub groups_unserved: usize,
    /// Groups whose writes fail because too many of their live replicas are sick.
    #[serde(default)]
    pub groups_unwritable: usize,
    /// Groups that are being synchronised to a new replica.
    pub groups_copying: usize,
    /// Groups whose primary is about to move.
    pub groups_moving: usize,
    /// The cluster's `--primaries`.
    pub primaries: Primaries,
    /// The name of the primary of all groups, while primaries are together.
    pub primary: Option<String>,
    /// Why some nodes are standbys.
    pub standby_reason: Option<String>,
    /// The colocated databases, each with the name of its primary.
    #[serde(default)]
    pub colocated: BTreeMap<u8, Option<String>>,
    /// The databases whose requests wait while their keys move.
    #[serde(default)]
    pub closed: Vec<u8>,
    /// All members, by name.
    pub nodes: Vec<NodeStatus>,
}

impl Status {
    /// Which majority the cluster lacks, if any. It goes on without that once a failed node is forgotten.
    #[must_use]
    pub fn lost_majority(&self) -> Option<&'static str> {
        match self.leader {
            None => Some("The cluster has no Raft leader."),
            Some(_) => {
                (self.groups_unserved > 0).then_some("Some keys lack a majority of their replicas.")
            }
        }
    }
}

/// A member.
#[derive(Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// Its id, derived from the name.
    pub id: String,
    /// Increases each time that the node restarts.
    pub incarnation: u64,
    /// Its address for other nodes.
    pub peer_address: String,
    /// Its address for Redis clients.
    pub client_address: String,
    /// How many shards it has.
    pub cores: u16,
    /// Its availability zone, if configured.
    pub zone: Option<String>,
    /// `up`, `down`, `sick`, `recovering`, `leaving` or `handing over`.
    pub state: String,
    /// `in sync`, or why its replicas are not.
    pub sync: Option<String>,
    /// The age of the oldest write that it lacks.
    #[serde(default)]
    pub lag_ms: u64,
    /// Whether it is the Raft leader.
    pub is_leader: bool,
    /// Whether it is a Raft voter.
    pub is_voter: bool,
    /// Whether it only forwards requests, until it replaces a lost replica.
    #[serde(default)]
    pub is_standby: bool,
    /// Groups that the node is primary of.
    pub primaries: usize,
    /// Groups that it has a replica of, including primaries.
    #[serde(rename = "copies")]
    pub replicas: usize,
    /// Groups that it is synchronising as a learner.
    pub learning: usize,
    /// Its release, such as `0.4.0`. `None` until the reporting node has reached it.
    pub version: Option<String>,
    /// The git commit of its binary, if `version` is known.
    pub commit: Option<String>,
}

impl NodeStatus {
    /// Why the node's replicas could not complete a quorum now, if they could not.
    #[must_use]
    pub fn sync_problem(&self) -> Option<String> {
        let sync = self.sync.as_deref().filter(|it| *it != SyncState::InSync.name())?;
        Some(match sync == SyncState::Lagging.name() {
            true => format!("{:.1} s behind", self.lag_ms as f64 / 1000.0),
            false => sync.to_owned(),
        })
    }
}

/// What a node runs. The handshake carries this, so its fields never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    version: String,
    commit: String,
}

impl Build {
    pub(crate) fn own() -> Build {
        Build { version: version::NUMBER.to_owned(), commit: version::commit().to_owned() }
    }

    /// The release with its commit, as in [`version::text`].
    pub(crate) fn text(&self) -> String {
        format!("{} ({})", self.version, self.commit)
    }
}

/// The location of a key.
#[derive(Serialize, Deserialize)]
pub struct Location {
    /// The key.
    pub key: String,
    /// Its slot.
    pub slot: Slot,
    /// The group of that slot.
    pub group: GroupId,
    /// `None` during a failover.
    pub primary: Option<ReplicaLocation>,
    /// All replicas, including the primary.
    #[serde(rename = "copies")]
    pub replicas: Vec<ReplicaLocation>,
}

/// A node that has a replica of a key.
#[derive(Serialize, Deserialize)]
pub struct ReplicaLocation {
    /// Its name.
    pub node: String,
    /// Its address for Redis clients.
    pub client_address: String,
    /// The core that has the key.
    pub core: Option<ShardId>,
    /// As in [`NodeStatus`].
    pub state: String,
}

/// The error of a node that has not joined its cluster yet.
pub const WAITING: &str = "this node is still waiting for its cluster: see the server log";

/// The `sync` of a restarted node that counts as down until there is a leader to admit it.
pub const REJOINING: &str = "waiting to rejoin";

/// How long a new client waits for this node to join its cluster, before it gets [`WAITING`].
pub const JOIN_WAIT_MS_MAX: u64 = 2000;

/// What it costs to forget nodes while the cluster has no Raft leader.
pub const MAJORITY_LOSS: &str = "Going on without a majority can lose acknowledged writes and \
    changes to users and functions, and loses all keys that have no replica on a remaining node. \
    Erase the data directory of a forgotten node before it starts again.";

/// What only the control thread knows of the cluster; empty on a standalone node.
#[derive(Debug, Default)]
pub struct RaftStatus {
    /// The current term.
    pub term: u64,
    /// The current leader.
    pub leader: Option<NodeId>,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// What the other nodes run.
    pub builds: BTreeMap<NodeId, Build>,
    /// What the nodes report.
    pub vitals: Arc<ClusterVitals>,
    /// The nodes that are not marked down, and have not responded just now.
    pub unresponsive: BTreeSet<NodeId>,
    /// While there is no leader: the nodes that have just sent a request, even if they count as down.
    pub running: BTreeSet<NodeId>,
}

/// The cluster state with the `unreachable` nodes shown as down and serving nothing. This is a
/// local view that may differ from the committed state, since nothing can be committed without a
/// leader.
pub fn with_unreachable(cluster: &Arc<Cluster>, unreachable: &BTreeSet<NodeId>) -> Arc<Cluster> {
    if unreachable.is_empty() {
        return cluster.clone();
    }
    let mut with_unreachable = Cluster::clone(cluster);
    for (node, state) in &mut with_unreachable.nodes {
        state.is_down |= unreachable.contains(node);
    }
    for group in &mut with_unreachable.groups {
        group.configuration.primary.take_if(|primary| unreachable.contains(&primary.node));
    }
    Arc::new(with_unreachable)
}

/// The state of the cluster, as node `me` sees it.
pub fn status(cluster: &Cluster, me: NodeId, raft: &RaftStatus) -> String {
    let name = |node: NodeId| cluster.nodes.get(&node).map(|state| state.info.name.clone());
    let count = |predicate: &dyn Fn(&Configuration) -> bool| {
        cluster.groups.iter().filter(|group| predicate(&group.configuration)).count()
    };
    let groups_unserved = cluster.unserved_groups();
    let nodes = cluster.nodes.values().map(|state| {
        let info = &state.info;
        let member = info.member;
        let build = match member.node == me {
            true => Some(Build::own()),
            false => raft.builds.get(&member.node).cloned(),
        };
        let (version, commit) = build.map(|build| (build.version, build.commit)).unzip();
        let sync = match raft.vitals.state_of(cluster, member.node) {
            _ if state.is_down && raft.running.contains(&member.node) => REJOINING,
            SyncState::InSync if raft.unresponsive.contains(&member.node) => "unresponsive",
            SyncState::Resynchronising if groups_unserved > 0 => "waiting for a primary",
            state => state.name(),
        };
        let has_data = |group: &&Group| {
            group.configuration.copies.contains(&member)
                || cluster.members_with_data(group).any(|it| it == member)
        };
        NodeStatus {
            name: info.name.clone(),
            id: member.node.to_string(),
            incarnation: member.incarnation,
            peer_address: info.peer_address.clone(),
            client_address: state.info.client_address(state.info.resp_port),
            cores: info.cores,
            zone: info.zone.clone(),
            state: state_with_vitals(cluster, state, &raft.vitals).into(),
            sync: Some(sync.into()),
            lag_ms: raft.vitals.lag_of(cluster, member).age_ms,
            is_leader: raft.leader == Some(member.node),
            is_voter: raft.voters.contains(&member.node),
            is_standby: cluster.is_standby(member.node),
            primaries: count(&|group| group.primary == Some(member)),
            replicas: cluster.groups.iter().filter(has_data).count(),
            learning: count(&|group| group.new_member() == Some(member)),
            version,
            commit,
        }
    });
    let mut nodes: Vec<NodeStatus> = nodes.collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    let progress = Progress::of(cluster);
    let primary_of = |db| name(cluster.primary(database_slot(db))?.node);
    json(&Status {
        id: format!("{:032x}", cluster.id),
        revision: cluster.revision,
        term: raft.term,
        leader: raft.leader.and_then(name),
        this_node: name(me).unwrap_or_default(),
        groups: cluster.groups.len(),
        groups_misplaced: progress.misplaced,
        groups_unserved,
        groups_unwritable: raft.vitals.unwritable_groups(cluster),
        groups_copying: progress.learning,
        groups_moving: progress.moving,
        primaries: cluster.primaries.unwrap_or_default(),
        primary: cluster.sole_primary().map(|info| info.name.clone()),
        standby_reason: cluster.standby_reason(),
        colocated: cluster.colocation.colocated().iter().map(|db| (db, primary_of(db))).collect(),
        closed: cluster.colocation.closed().iter().collect(),
        nodes,
    })
}

/// The location of a key, as JSON.
pub fn locate(cluster: &Cluster, db: u8, key: &[u8]) -> String {
    let slot = cluster.colocation.slots(db).of(key);
    let group = cluster.group(slot);
    let location_of = |node: NodeId| {
        let state = cluster.nodes.get(&node)?;
        Some(ReplicaLocation {
            node: state.info.name.clone(),
            client_address: state.info.client_address(state.info.resp_port),
            core: group.core(node),
            state: state_of(state).into(),
        })
    };
    let Configuration { primary, copies, .. } = &group.configuration;
    json(&Location {
        key: String::from_utf8_lossy(key).into_owned(),
        slot,
        group: slot.group(),
        primary: primary.and_then(|member| location_of(member.node)),
        replicas: copies.iter().filter_map(|replica| location_of(replica.node)).collect(),
    })
}

/// Describes which nodes would receive the groups of `leaver`.
pub fn leave_plan(cluster: &Cluster, leaving_node: &NodeState) -> String {
    let mut after = cluster.clone();
    after.apply(Change::Leave(leaving_node.info.member.node));
    let percent = |groups: usize| format!("{:.1} %", groups as f64 * 100.0 / GROUP_COUNT as f64);
    let gained = |has: &dyn Fn(&[NodeId]) -> bool| {
        let has_in = |state: &Cluster, group| has(state.placement.owners(group));
        GroupId::all().filter(|&it| has_in(&after, it) && !has_in(cluster, it)).count()
    };
    let gains = cluster.nodes.values().filter_map(|state| {
        let node = state.info.member.node;
        let replicas = gained(&|owners| owners.contains(&node));
        let primaries = gained(&|owners| owners.first() == Some(&node));
        (replicas + primaries > 0).then(|| {
            let name = &state.info.name;
            format!(
                "node {name} gets replicas of {} of the keys, and becomes primary for {} more",
                percent(replicas),
                percent(primaries)
            )
        })
    });
    let gains: Vec<String> = gains.collect();
    let plan = match gains.is_empty() {
        true => format!("no data would move if node {} left", leaving_node.info.name),
        false => gains.join("\n"),
    };
    match after.nodes.values().filter(|state| !state.is_leaving).count() {
        ..3 => format!(
            "{plan}\nwarning: automatic failover needs three nodes: afterwards, the loss of a node can stop all writes"
        ),
        _ => plan,
    }
}

/// A node that has been sick yields for another minute. That matters only if others yield too.
fn state_with_vitals(cluster: &Cluster, state: &NodeState, vitals: &ClusterVitals) -> &'static str {
    let member = state.info.member;
    match vitals.of(member).filter(|_| !state.is_down && !state.is_leaving) {
        Some(Vitals { sickness: Some(_), .. }) => "sick",
        Some(Vitals { is_recovering: true, .. }) if state.is_yielding => {
            if cluster.peers(member.node).any(|it| it.is_yielding) { "recovering" } else { "up" }
        }
        _ => state_of(state),
    }
}

fn state_of(state: &NodeState) -> &'static str {
    match state {
        NodeState { is_down: true, .. } => "down",
        NodeState { is_leaving: true, .. } => "leaving",
        NodeState { is_yielding: true, .. } => "handing over",
        _ => "up",
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("names, numbers and lists are JSON")
}
