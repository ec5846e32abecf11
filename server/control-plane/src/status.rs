//! What operators are told: the state of the cluster, and where a key is. Both are JSON.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT, NodeState, group_of};
use velodrome_ring::planner::Progress;
use velodrome_ring::replication::Configuration;

/// The cluster as a node sees it.
#[derive(Serialize, Deserialize)]
pub struct Status {
    /// The identity of the cluster, in hex.
    pub id: String,
    /// Rises with every change of the cluster.
    pub revision: u64,
    /// Raft's term.
    pub term: u64,
    /// The name of Raft's leader.
    pub leader: Option<String>,
    /// The name of the node that tells this.
    pub this_node: String,
    /// How many groups of slots there are.
    pub groups: usize,
    /// Groups that are not yet where they shall be, including those below.
    pub groups_misplaced: usize,
    /// Groups that have no primary at the moment.
    pub groups_unserved: usize,
    /// Groups that are being copied to another node.
    pub groups_copying: usize,
    /// Groups whose primary is about to move.
    pub groups_moving: usize,
    /// All members, by name.
    pub nodes: Vec<NodeStatus>,
}

/// A member.
#[derive(Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// Its identity, which follows from the name.
    pub id: String,
    /// Rises each time that it comes back without its memory.
    pub incarnation: u64,
    /// Where other nodes reach it.
    pub peer_address: String,
    /// Where clients of Redis reach it.
    pub client_address: String,
    /// How many shards it has.
    pub cores: u16,
    /// Where it stands, if it says so.
    pub zone: Option<String>,
    /// `up`, `down`, `leaving` or `handing over`.
    pub state: String,
    /// Whether it leads Raft.
    pub is_leader: bool,
    /// Whether it votes in Raft.
    pub is_voter: bool,
    /// Groups that the node is primary of.
    pub primaries: usize,
    /// Groups that it has a copy of, those above included.
    pub copies: usize,
    /// Groups that it is copying.
    pub learning: usize,
}

/// Where a key is.
#[derive(Serialize, Deserialize)]
pub struct Location {
    /// The key.
    pub key: String,
    /// Its slot.
    pub slot: u16,
    /// The group of that slot.
    pub group: u16,
    /// None while another primary is being chosen.
    pub primary: Option<Place>,
    /// All nodes with a copy, the primary included.
    pub copies: Vec<Place>,
}

/// A node that has a key.
#[derive(Serialize, Deserialize)]
pub struct Place {
    /// Its name.
    pub node: String,
    /// Where clients of Redis reach it.
    pub client_address: String,
    /// The core that has the key.
    pub core: Option<u16>,
    /// As in [`NodeStatus`].
    pub state: String,
}

/// What a node says that has not found its cluster.
pub const WAITING: &str = "this node is still waiting for its cluster: see its log";

/// What Raft knows; nothing for a node alone.
#[derive(Debug, Default)]
pub struct Council {
    /// Its term.
    pub term: u64,
    /// Its leader.
    pub leader: Option<NodeId>,
    /// Who votes.
    pub voters: Vec<NodeId>,
}

/// The cluster as it looks while some nodes are silent: they are down and serve nothing. The members may have agreed
/// on something else, as nobody can decide anything without a leader.
pub fn seen(cluster: &Arc<Cluster>, silent: &BTreeSet<NodeId>) -> Arc<Cluster> {
    if silent.is_empty() {
        return cluster.clone();
    }
    let mut seen = Cluster::clone(cluster);
    for (node, state) in &mut seen.nodes {
        state.is_down |= silent.contains(node);
    }
    for group in &mut seen.groups {
        group.configuration.primary.take_if(|primary| silent.contains(&primary.node));
    }
    Arc::new(seen)
}

/// The state of the cluster, as node `me` sees it.
pub fn status(cluster: &Cluster, me: NodeId, council: &Council) -> String {
    let name = |node: NodeId| cluster.nodes.get(&node).map(|state| state.info.name.clone());
    let count = |wanted: &dyn Fn(&Configuration) -> bool| {
        cluster.groups.iter().filter(|group| wanted(&group.configuration)).count()
    };
    let nodes = cluster.nodes.values().map(|state| {
        let info = &state.info;
        let member = info.member;
        NodeStatus {
            name: info.name.clone(),
            id: member.node.to_string(),
            incarnation: member.incarnation,
            peer_address: info.peer_address.clone(),
            client_address: client_address(state),
            cores: info.cores,
            zone: info.zone.clone(),
            state: state_of(state).into(),
            is_leader: council.leader == Some(member.node),
            is_voter: council.voters.contains(&member.node),
            primaries: count(&|group| group.primary == Some(member)),
            copies: count(&|group| group.copies.contains(&member)),
            learning: count(&|group| group.new_member() == Some(member)),
        }
    });
    let mut nodes: Vec<NodeStatus> = nodes.collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    let progress = Progress::of(cluster);
    json(&Status {
        id: format!("{:032x}", cluster.id),
        revision: cluster.revision,
        term: council.term,
        leader: council.leader.and_then(name),
        this_node: name(me).unwrap_or_default(),
        groups: cluster.groups.len(),
        groups_misplaced: progress.misplaced,
        groups_unserved: count(&|group| group.primary.is_none()),
        groups_copying: progress.learning,
        groups_moving: progress.moving,
        nodes,
    })
}

/// Where a key is.
pub fn locate(cluster: &Cluster, key: &[u8]) -> String {
    let slot = velodrome_ring::slot(key);
    let group = cluster.group(slot);
    let place = |node: NodeId| {
        let state = cluster.nodes.get(&node)?;
        Some(Place {
            node: state.info.name.clone(),
            client_address: client_address(state),
            core: group.core(node),
            state: state_of(state).into(),
        })
    };
    json(&Location {
        key: String::from_utf8_lossy(key).into_owned(),
        slot,
        group: group_of(slot),
        primary: group.configuration.primary.and_then(|member| place(member.node)),
        copies: group.configuration.copies.iter().filter_map(|copy| place(copy.node)).collect(),
    })
}

/// What would go where if a node left.
pub fn without(cluster: &Cluster, leaver: &NodeState) -> String {
    let mut after = cluster.clone();
    after.apply(Change::Leave(leaver.info.member.node));
    let percent = |groups: usize| format!("{:.1} %", groups as f64 * 100.0 / GROUP_COUNT as f64);
    let gains = cluster.nodes.values().filter_map(|state| {
        let node = state.info.member.node;
        let owners = |of: &Cluster, group| of.placement.group_owners(group).to_vec();
        let groups = || 0..GROUP_COUNT as u16;
        let copies = groups().filter(|&it| {
            owners(&after, it).contains(&node) && !owners(cluster, it).contains(&node)
        });
        let leads = |of: &Cluster, group| owners(of, group).first() == Some(&node);
        let primaries = groups().filter(|&it| leads(&after, it) && !leads(cluster, it));
        let (copies, primaries) = (copies.count(), primaries.count());
        (copies + primaries > 0).then(|| {
            let name = &state.info.name;
            format!(
                "node {name} gets copies of {} of the keys, and serves {} more",
                percent(copies),
                percent(primaries)
            )
        })
    });
    let gains: Vec<String> = gains.collect();
    match gains.is_empty() {
        true => format!("node {} has nothing that others do not have", leaver.info.name),
        false => gains.join("\n"),
    }
}

fn client_address(state: &NodeState) -> String {
    let (host, port) = (&state.info.client_host, state.info.resp_port);
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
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
