//! The Raft state machine: the `Cluster`, and each node's Raft id.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::{Arc, Mutex};

use openraft::storage::RaftStateMachine;
use openraft::{
    Entry, EntryPayload, LogId, LogIdOptionExt, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StorageIOError, StoredMembership,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout};

use super::local::lock;
use super::message::{Undecodable, read_optional};
use super::raft_log::RaftLog;

openraft::declare_raft_types!(
    /// The types that openraft works with.
    pub(crate) Types:
        D = Proposal,
        R = bool,
        NodeId = u64,
        Node = RaftNode,
);

/// The payload of a Raft log entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) change: Change,
    /// With `Change::Join`: the node's existing Raft id. If `None`, its id is the index of this
    /// entry, which is unique.
    pub(crate) raft_id: Option<u64>,
}

impl From<Change> for Proposal {
    fn from(change: Change) -> Proposal {
        Proposal { change, raft_id: None }
    }
}

/// A node's id and address, as stored in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftNode {
    pub(crate) node: NodeId,
    pub(crate) address: String,
}

/// The replicated state. Clones share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    state: Arc<Mutex<State>>,
    /// Counts the changes that shards must be notified of.
    changes: Arc<watch::Sender<u64>>,
}

#[derive(Clone)]
struct State {
    applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, RaftNode>,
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
        if let Some(Snapshot { meta, snapshot }) = snapshot {
            state.restore(&meta, snapshot.get_ref())?;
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

    /// The Raft ids of the members in that state.
    pub(crate) fn latest_raft_ids(&self) -> BTreeMap<NodeId, u64> {
        self.latest_state().raft_ids
    }

    fn latest_state(&self) -> State {
        let mut state = lock(&self.state).clone();
        for entry in state.raft_log.entries_from(state.applied.next_index()) {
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
        let membership = state.membership.membership();
        let votes = |id: &u64| membership.get_joint_config().iter().all(|ids| ids.contains(id));
        let nodes = membership.nodes().filter(|(id, _)| votes(id));
        nodes.map(|(_, at)| at.node).collect()
    }

    /// Whether a Raft id is a voter in any configuration of the joint consensus.
    pub(crate) fn needs_vote_of(&self, raft_id: u64) -> bool {
        lock(&self.state).membership.voter_ids().any(|it| it == raft_id)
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
    fn restore(
        &mut self,
        meta: &SnapshotMeta<u64, RaftNode>,
        snapshot: &[u8],
    ) -> Result<(), Undecodable> {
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
    fn apply(&mut self, entry: Entry<Types>) -> bool {
        self.applied = Some(entry.log_id);
        let Proposal { mut change, raft_id } = match entry.payload {
            EntryPayload::Normal(proposal) => proposal,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                return false;
            }
            EntryPayload::Blank => return false,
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

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, RaftNode>), StorageError<u64>> {
        let state = lock(&self.state);
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<bool>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
        I::IntoIter: Send,
    {
        let changed: Vec<bool> = {
            let mut state = lock(&self.state);
            entries.into_iter().map(|entry| state.apply(entry)).collect()
        };
        if changed.contains(&true) {
            self.changes.send_modify(|count| *count += 1);
        }
        Ok(changed)
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, RaftNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let saved = {
            let mut state = lock(&self.state);
            state
                .restore(meta, snapshot.get_ref())
                .map_err(|error| StorageIOError::read_snapshot(Some(meta.signature()), &error))?;
            state.raft_log.save_snapshot(&Snapshot { meta: meta.clone(), snapshot })
        };
        self.changes.send_modify(|count| *count += 1);
        // The leader takes the response for a promise that this node has these entries after a crash.
        let outcome = saved.await;
        outcome
            .map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), &error).into())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError<u64>> {
        Ok(lock(&self.state).raft_log.snapshot())
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError<u64>> {
        let state = lock(&self.state);
        let bytes = state.encode();
        let meta = SnapshotMeta {
            last_log_id: state.applied,
            last_membership: state.membership.clone(),
            // The state after an entry is the same on every node, so the entry's id identifies the
            // snapshot.
            snapshot_id: state.applied.map_or_else(String::new, |applied| applied.to_string()),
        };
        let snapshot = Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) };
        // It need not be durable yet: the file keeps the entries until a later record purges them.
        drop(state.raft_log.save_snapshot(&snapshot));
        Ok(snapshot)
    }
}
