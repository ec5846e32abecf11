//! The Raft state machine: the `Cluster`, and each node's Raft id.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout};
use velodrome_ring::replication::Member;

use super::local::lock;
use super::message::{Undecodable, read_optional};
use super::raft::types::{
    Entry, LogId, Payload, Proposal, Snapshot, SnapshotMeta, StoredMembership,
};
use super::raft_log::RaftLog;

/// The replicated state. Clones share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    state: Arc<Mutex<State>>,
    /// Counts the changes that shards must be notified of.
    changes: Arc<watch::Sender<u64>>,
}

#[derive(Clone)]
struct State {
    applied: Option<LogId>,
    membership: StoredMembership,
    cluster: Arc<Cluster>,
    /// A committed state from another node, which this node's Raft log may not have reached.
    ahead: Option<Arc<Cluster>>,
    raft_ids: BTreeMap<NodeId, u64>,
    /// Decommissioned nodes. They cannot rejoin until `Change::Stay` readmits them.
    left: BTreeSet<NodeId>,
    /// Stores the snapshots.
    raft_log: RaftLog,
}

impl StateMachine {
    /// Restores the state from the Raft log's latest snapshot.
    pub(crate) fn new(layout: Layout, raft_log: RaftLog) -> Result<StateMachine, Undecodable> {
        let snapshot = raft_log.snapshot();
        let mut state = State {
            applied: None,
            membership: StoredMembership::default(),
            cluster: Arc::new(Cluster::new(layout)),
            ahead: None,
            raft_ids: BTreeMap::new(),
            left: BTreeSet::new(),
            raft_log,
        };
        if let Some(Snapshot { meta, bytes }) = snapshot {
            state.restore(&meta, &bytes)?;
        }
        let changes = Arc::new(watch::Sender::new(0));
        Ok(StateMachine { state: Arc::new(Mutex::new(state)), changes })
    }

    /// The current cluster state.
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        lock(&self.state).newest()
    }

    /// The applied state as in a snapshot, if it is of a later revision.
    pub(crate) fn encode_if_after(&self, revision: u64) -> Option<Vec<u8>> {
        Some(lock(&self.state)).filter(|it| it.cluster.revision > revision).map(|it| it.encode())
    }

    /// Makes another node's applied state the current one, until this node's has caught up.
    pub(crate) fn run_ahead(&self, snapshot: &[u8]) -> Result<(), Undecodable> {
        let current = self.cluster();
        let other = decode(snapshot)?;
        if other.id == current.id && other.revision > current.revision {
            lock(&self.state).ahead = Some(other);
            self.changes.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    /// The cluster state with all entries of the Raft log, committed or not. It is all that a node
    /// knows after a restart until there is a leader, and what a forced quorum would commit. Shards
    /// must never act on it.
    pub(crate) fn latest(&self) -> Arc<Cluster> {
        self.latest_state().newest()
    }

    /// Whether this node knows of committed entries that its Raft log lacks: another node's state, or
    /// the admission of this `member`.
    pub(crate) fn is_ahead_of_log(&self, member: Member) -> bool {
        let mut latest = self.latest_state();
        let logged = latest.newest().nodes.get(&member.node).map(|it| it.info.member);
        latest.ahead.is_some() || logged.is_some_and(|it| it < member)
    }

    /// The Raft ids of the members in that state.
    pub(crate) fn latest_raft_ids(&self) -> BTreeMap<NodeId, u64> {
        self.latest_state().raft_ids
    }

    fn latest_state(&self) -> State {
        let mut state = lock(&self.state).clone();
        for entry in state.raft_log.entries(state.applied.map_or(0, |it| it.index + 1)..) {
            state.apply(entry);
        }
        state
    }

    /// The Raft ids of the members.
    pub(crate) fn raft_ids(&self) -> BTreeMap<NodeId, u64> {
        lock(&self.state).raft_ids.clone()
    }

    /// Whether a node has been decommissioned.
    pub(crate) fn has_left(&self, node: NodeId) -> bool {
        lock(&self.state).left.contains(&node)
    }

    /// The nodes that are voters in every configuration of the joint consensus.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        let state = lock(&self.state);
        let membership = &state.membership.membership;
        let votes = |id: &u64| membership.configs.iter().all(|ids| ids.contains(id));
        let nodes = membership.nodes.iter().filter(|(id, _)| votes(id));
        nodes.map(|(_, at)| at.node).collect()
    }

    /// Whether a Raft id is a voter in any configuration of the joint consensus.
    pub(crate) fn needs_vote_of(&self, raft_id: u64) -> bool {
        lock(&self.state).membership.membership.voters().contains(&raft_id)
    }

    /// Subscribes to changes of the cluster state.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Waits until the cluster state meets a condition.
    pub(crate) async fn wait_until(&self, condition: impl Fn(&Cluster) -> bool) {
        // Cannot fail: this machine owns the sender.
        let _ = self.changes().wait_for(|_| condition(&self.cluster())).await;
    }

    /// The last entry that was applied, and the membership after it.
    pub(crate) fn applied(&self) -> (Option<LogId>, StoredMembership) {
        let state = lock(&self.state);
        (state.applied, state.membership.clone())
    }

    /// Applies the next committed entry.
    pub(crate) fn apply_entry(&self, entry: Entry) {
        let has_changed = lock(&self.state).apply(entry);
        if has_changed {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Adds a snapshot of the applied state to the Raft log.
    pub(crate) fn take_snapshot(&self) -> Snapshot {
        let state = lock(&self.state);
        let meta = SnapshotMeta::new(state.applied, state.membership.clone());
        let snapshot = Snapshot { meta, bytes: state.encode() };
        // It need not be durable yet: the file keeps the entries until a later record purges them.
        drop(state.raft_log.save_snapshot(snapshot.clone()));
        snapshot
    }

    pub(crate) fn last_snapshot(&self) -> Option<Snapshot> {
        lock(&self.state).raft_log.snapshot()
    }

    /// Replaces the state by that in the leader's snapshot.
    pub(crate) async fn install(&self, snapshot: Snapshot) -> io::Result<()> {
        let saved = {
            let mut state = lock(&self.state);
            state.restore(&snapshot.meta, &snapshot.bytes).map_err(io::Error::other)?;
            state.raft_log.save_snapshot(snapshot)
        };
        self.changes.send_modify(|count| *count += 1);
        // The leader takes the response for a promise that this node has these entries after a crash.
        saved.await
    }
}

impl State {
    fn newest(&mut self) -> Arc<Cluster> {
        self.ahead.take_if(|ahead| ahead.revision <= self.cluster.revision);
        self.ahead.as_ref().unwrap_or(&self.cluster).clone()
    }

    /// The content of a Raft snapshot.
    fn encode(&self) -> Vec<u8> {
        let cluster = &*self.cluster;
        postcard::to_vec(&(
            cluster,
            &self.raft_ids,
            &self.left,
            &cluster.programs,
            &cluster.weights,
            &cluster.primaries,
            &cluster.settings,
            &cluster.indexes,
            &cluster.logs,
            &cluster.flags,
            (cluster.growth, cluster.colocation),
        ))
        .expect("it is plain data")
    }

    /// Replaces the state by that in a Raft snapshot.
    fn restore(&mut self, meta: &SnapshotMeta, snapshot: &[u8]) -> Result<(), Undecodable> {
        let ((mut cluster, raft_ids), rest) =
            postcard::take_from_bytes::<(Cluster, BTreeMap<_, _>)>(snapshot)?;
        let (left, mut rest) = read_optional(rest)?;
        (cluster.programs, rest) = read_optional(rest)?;
        (cluster.weights, rest) = read_optional(rest)?;
        (cluster.primaries, rest) = read_optional(rest)?;
        (cluster.settings, rest) = read_optional(rest)?;
        (cluster.indexes, rest) = read_optional(rest)?;
        (cluster.logs, rest) = read_optional(rest)?;
        (cluster.flags, rest) = read_optional(rest)?;
        (cluster.growth, cluster.colocation) = read_optional(rest)?.0;
        (self.cluster, self.raft_ids, self.left) = (Arc::new(cluster), raft_ids, left);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    /// Applies an entry. Returns whether the cluster has changed.
    fn apply(&mut self, entry: Entry) -> bool {
        self.applied = Some(entry.log_id);
        let Proposal { mut change, raft_id } = match entry.payload {
            Payload::Normal(proposal) => proposal,
            Payload::Membership(membership) => {
                self.membership = StoredMembership { log_id: Some(entry.log_id), membership };
                return false;
            }
            Payload::Blank => return false,
        };
        if let Change::Join(info) = &mut change {
            if info.member.incarnation == 0 {
                info.member.incarnation = entry.log_id.index;
            }
            self.raft_ids.insert(info.member.node, raft_id.unwrap_or(entry.log_id.index));
        }
        // Copy-on-write: clones the state if a shard still references the previous one.
        let cluster = Arc::make_mut(&mut self.cluster);
        match &change {
            Change::Forget(node) if cluster.nodes.get(node).is_some_and(|it| it.is_leaving) => {
                self.left.insert(*node);
            }
            Change::Stay(node) => _ = self.left.remove(node),
            Change::Join(info) => _ = self.left.remove(&info.member.node),
            _ => {}
        }
        let changed = cluster.apply(change);
        self.raft_ids.retain(|node, _| cluster.nodes.contains_key(node));
        changed
    }
}

/// The cluster state in another node's snapshot.
pub(crate) fn decode(snapshot: &[u8]) -> Result<Arc<Cluster>, Undecodable> {
    let machine = StateMachine::new(Layout { copies: 1, virtual_nodes: 1 }, RaftLog::default())?;
    lock(&machine.state).restore(&SnapshotMeta::default(), snapshot)?;
    Ok(machine.cluster())
}
