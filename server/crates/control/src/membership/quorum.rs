//! Decides how a node recovers that has had no Raft leader for a while.
//!
//! If the other nodes have a leader but no longer list this node, it rejoins as a new member. If so
//! many voters restarted without their Raft state that the rest can never elect a leader, the
//! survivors force a new quorum. That is safe because Raft ids are never reused, so the lost voters
//! cannot vote again. The survivors only have to agree on one node: all must respond, and the one
//! with the most up-to-date Raft log, committed or not, continues it as the only voter. A voter
//! that never responds again counts as lost once the operator has forgotten it.
//!
//! A node whose disk was full may have acted on entries that no survivor's Raft log has. It restarts
//! first, because its shards cannot return to an earlier state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use velodrome_ring::NodeId;

use crate::raft::types::{LogId, RaftMembership};

/// How a node without a leader recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryAction {
    /// This node is no longer a member: rejoin as a new one.
    Rejoin,
    /// Continue without the voters that lost their Raft state.
    ForceQuorum,
    /// Raft has stopped unexpectedly: restart it.
    Restart,
    /// The shards have seen a state that a forced quorum may lose.
    RestartProcess,
}

/// The result of querying a peer.
#[derive(Clone, Copy)]
pub(crate) enum PeerState {
    /// It is running, but has no Raft state.
    NoState,
    Member {
        last_log: Option<LogId>,
        has_leader: bool,
        knows_requester: bool,
    },
    Unreachable,
    /// It is unreachable, and the operator has declared it permanently lost.
    Abandoned,
}

impl PeerState {
    /// Whether its cluster has gone on without a restarted node, whose Raft log ends at `own_log`.
    pub(crate) fn has_forgotten(&self, own_log: Option<LogId>) -> bool {
        let leader_of = |log: Option<LogId>| log.map(|last| last.leader_id);
        matches!(*self, PeerState::Member { last_log, has_leader: true, knows_requester: false }
            if leader_of(last_log) > leader_of(own_log))
    }
}

/// What a node without a leader knows.
pub(crate) struct Diagnosis {
    pub(crate) node: NodeId,
    pub(crate) raft_id: u64,
    pub(crate) last_log: Option<LogId>,
    pub(crate) membership: RaftMembership,
    /// The state of each other node in that membership and, if it lacks this node, of any other known one.
    pub(crate) peers: BTreeMap<NodeId, PeerState>,
    /// The members' Raft ids in the applied state, and after all entries of the Raft log.
    pub(crate) applied: BTreeMap<NodeId, u64>,
    pub(crate) latest: BTreeMap<NodeId, u64>,
    /// See `StateMachine::is_ahead_of_log`.
    pub(crate) is_ahead_of_log: bool,
}

impl Diagnosis {
    /// `None` if the node should keep waiting.
    pub(crate) fn recovery(&self) -> Option<RecoveryAction> {
        let is_listed = self.membership.nodes.contains_key(&self.raft_id);
        // A new member may be removed again before its Raft log has reached its own admission.
        let is_unknown = |peer: &PeerState| {
            matches!(peer, PeerState::Member { has_leader: true, knows_requester: false, .. })
        };
        if !is_listed && (self.last_log.is_none() || self.peers.values().any(is_unknown)) {
            return Some(RecoveryAction::Rejoin);
        }
        // The smaller node id wins ties.
        let own = (self.last_log, Reverse(self.node));
        let (mut lost, mut is_most_up_to_date, mut all_reachable) = (BTreeSet::new(), true, true);
        let nodes = self.membership.nodes.iter().map(|(raft_id, it)| (*raft_id, it.node));
        for (raft_id, node) in nodes.filter(|(raft_id, _)| *raft_id != self.raft_id) {
            let is_removed = !self.applied.contains_key(&node) && !self.latest.contains_key(&node);
            // Its node has rejoined under another id or was removed, and the voters have yet to follow.
            if is_removed || self.latest.get(&node) > Some(&raft_id) {
                lost.insert(raft_id);
            }
            match self.peers[&node] {
                PeerState::NoState | PeerState::Abandoned => _ = lost.insert(raft_id),
                PeerState::Member { has_leader: true, knows_requester, .. } => {
                    return (!knows_requester).then_some(RecoveryAction::Rejoin);
                }
                // That is this node's former Raft id, which is still a voter.
                PeerState::Member { .. } if is_listed && node == self.node => {}
                PeerState::Member { last_log, .. } => {
                    is_most_up_to_date &= own > (last_log, Reverse(node));
                }
                PeerState::Unreachable => all_reachable &= is_removed,
            }
        }
        if !all_reachable || !self.membership.is_quorum_lost(&lost) {
            return None;
        }
        if is_listed && self.is_ahead_of_log {
            return Some(RecoveryAction::RestartProcess);
        }
        let action = if is_listed { RecoveryAction::ForceQuorum } else { RecoveryAction::Rejoin };
        is_most_up_to_date.then_some(action)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{RaftNode, Vote};

    /// Raft node 2 has restarted empty as node 9, and the leader was lost while it exchanged them.
    #[test]
    fn a_survivor_is_not_outranked_by_its_own_former_raft_id() {
        let [leader, node, other] = [1, 2, 3].map(NodeId);
        let log = |index| Some(LogId { leader_id: Vote::new(1, 1).leader_id, index });
        let with_log = |index| PeerState::Member {
            last_log: log(index),
            has_leader: false,
            knows_requester: false,
        };
        let nodes = [(1, leader), (2, node), (3, other), (9, node)]
            .map(|(raft_id, node)| (raft_id, RaftNode { node, address: String::new() }));
        let raft_ids = BTreeMap::from([(leader, 1), (node, 9), (other, 3)]);
        let diagnosis = Diagnosis {
            node,
            raft_id: 9,
            last_log: log(12),
            membership: RaftMembership {
                configs: vec![[1, 2, 3].into(), [1, 3, 9].into()],
                nodes: nodes.into(),
            },
            peers: [(leader, PeerState::NoState), (node, with_log(12)), (other, with_log(11))]
                .into(),
            applied: raft_ids.clone(),
            latest: raft_ids,
            is_ahead_of_log: false,
        };
        assert_eq!(diagnosis.recovery(), Some(RecoveryAction::ForceQuorum));
    }

    /// The founder has restarted empty, was admitted as Raft node 9, and has only the first entry.
    #[test]
    fn a_node_whose_log_ends_before_its_admission_rejoins_once_it_is_forgotten() {
        let (node, other) = (NodeId(1), NodeId(2));
        let last_log = Some(LogId { leader_id: Vote::new(0, 1).leader_id, index: 0 });
        let recovery = |state| {
            let nodes = [(1, RaftNode { node, address: String::new() })].into();
            let itself = PeerState::Member { last_log, has_leader: false, knows_requester: false };
            let diagnosis = Diagnosis {
                node,
                raft_id: 9,
                last_log,
                membership: RaftMembership { configs: vec![[1].into()], nodes },
                peers: [(node, itself), (other, state)].into(),
                applied: BTreeMap::new(),
                latest: BTreeMap::new(),
                is_ahead_of_log: false,
            };
            diagnosis.recovery()
        };
        let led =
            |knows_requester| PeerState::Member { last_log, has_leader: true, knows_requester };
        assert_eq!(recovery(led(false)), Some(RecoveryAction::Rejoin));
        assert_eq!(recovery(led(true)), None);
        assert_eq!(recovery(PeerState::Unreachable), None);
    }
}
