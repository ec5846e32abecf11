//! Raft's messages and log entries, as nodes send and store them.
//!
//! They are independent of the Raft library, so that it can change while the formats do not. The order
//! of fields and variants is the encoding, which `released/` pins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Change;

/// A term and its candidate or leader. A term can have several; the greatest supersedes the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LeaderId {
    pub(crate) term: u64,
    /// A Raft id.
    pub(crate) node_id: u64,
}

/// A node's vote. It only ever grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) leader_id: LeaderId,
    /// A quorum has granted it, so that the candidate leads.
    pub(crate) committed: bool,
}

/// Identifies an entry. Of two Raft logs, the one with the greater last id is more up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(crate) leader_id: LeaderId,
    pub(crate) index: u64,
}

/// An entry of the Raft log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) log_id: LogId,
    pub(crate) payload: Payload,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// The first entry of a leader.
    Blank,
    Normal(Proposal),
    Membership(RaftMembership),
}

/// A change to the cluster state.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) change: Change,
    /// With `Change::Join`: the node's existing Raft id. If `None`, its id is the index of this
    /// entry, which is unique.
    pub(crate) raft_id: Option<u64>,
}

/// The nodes that receive the Raft log, and those of them that vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftMembership {
    /// The Raft ids of the voters: one set, or two while a joint consensus replaces one by the other.
    pub(crate) configs: Vec<BTreeSet<u64>>,
    pub(crate) nodes: BTreeMap<u64, RaftNode>,
}

/// A node's id and address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftNode {
    pub(crate) node: NodeId,
    pub(crate) address: String,
}

/// A membership, and the entry that has introduced it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredMembership {
    pub(crate) log_id: Option<LogId>,
    pub(crate) membership: RaftMembership,
}

/// The replicated state after an entry.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) last_membership: StoredMembership,
    /// Tells the chunks of one snapshot from those of another.
    pub(crate) snapshot_id: String,
}

/// A request of the Raft protocol.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Rpc {
    Append(AppendEntriesRequest),
    Vote(VoteRequest),
    Snapshot(InstallSnapshotRequest),
}

/// Without entries, it is a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendEntriesRequest {
    pub(crate) vote: Vote,
    pub(crate) prev_log_id: Option<LogId>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) leader_commit: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendEntriesResponse {
    Success,
    /// The follower has the entries only up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower lacks `prev_log_id`.
    Conflict,
    HigherVote(Vote),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    pub(crate) vote: Vote,
    pub(crate) vote_granted: bool,
    pub(crate) last_log_id: Option<LogId>,
}

/// A chunk of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstallSnapshotRequest {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
    /// This is the last chunk.
    pub(crate) done: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstallSnapshotResponse {
    pub(crate) vote: Vote,
}

/// A chunk does not continue the snapshot that is being received.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotMismatch {
    pub(crate) expect: SnapshotSegmentId,
    pub(crate) got: SnapshotSegmentId,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotSegmentId {
    pub(crate) id: String,
    pub(crate) offset: u64,
}

impl Vote {
    /// The vote that a candidate asks for.
    pub(crate) fn new(term: u64, node_id: u64) -> Vote {
        Vote { leader_id: LeaderId { term, node_id }, committed: false }
    }
}

impl From<Change> for Proposal {
    fn from(change: Change) -> Proposal {
        Proposal { change, raft_id: None }
    }
}

/// Omits the change, which may have password hashes: Raft writes its entries to the debug log.
impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("normal")
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Payload::Blank => formatter.write_str("blank"),
            Payload::Normal(proposal) => write!(formatter, "{proposal}"),
            Payload::Membership(membership) => write!(formatter, "membership:{membership:?}"),
        }
    }
}

impl RaftMembership {
    /// The Raft ids that vote in any configuration.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.configs.iter().flatten().copied().collect()
    }

    /// Whether these nodes are a majority in every configuration.
    pub(crate) fn is_quorum(&self, nodes: &BTreeSet<u64>) -> bool {
        self.configs.iter().all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
    }

    /// Whether the voters that remain can never elect a leader.
    pub(crate) fn is_quorum_lost(&self, lost: &BTreeSet<u64>) -> bool {
        !self.is_quorum(&(&self.voters() - lost))
    }

    /// Whether the other voters could commit an entry. Of a joint consensus, they may know that only
    /// one configuration is left.
    pub(crate) fn has_majority_without(&self, nodes: &BTreeSet<u64>) -> bool {
        let has_majority =
            |voters: &BTreeSet<u64>| voters.difference(nodes).count() > voters.len() / 2;
        self.configs.is_empty() || self.configs.iter().any(has_majority)
    }
}

impl SnapshotMeta {
    pub(crate) fn new(last_log_id: Option<LogId>, last_membership: StoredMembership) -> Self {
        // The state after an entry is the same on every node, so the entry's id identifies the snapshot.
        let snapshot_id = last_log_id.map_or_else(String::new, |LogId { leader_id, index }| {
            format!("{}-{}-{index}", leader_id.term, leader_id.node_id)
        });
        SnapshotMeta { last_log_id, last_membership, snapshot_id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    fn voters(configs: &[&[u64]]) -> RaftMembership {
        let configs = configs.iter().map(|voters| ids(voters)).collect();
        RaftMembership { configs, nodes: BTreeMap::new() }
    }

    #[test]
    fn quorum_is_lost_without_a_majority_in_every_joint_configuration() {
        assert!(!voters(&[&[1, 2, 3]]).is_quorum_lost(&ids(&[1])));
        assert!(voters(&[&[1, 2, 3]]).is_quorum_lost(&ids(&[1, 3])));
        assert!(voters(&[&[1], &[1, 2, 3]]).is_quorum_lost(&ids(&[1])));
        assert!(!voters(&[&[1]]).is_quorum_lost(&ids(&[2, 3])));
    }

    #[test]
    fn a_majority_in_any_configuration_could_take_over() {
        assert!(voters(&[&[1, 2, 3]]).has_majority_without(&ids(&[1, 4])));
        assert!(!voters(&[&[1, 2, 3]]).has_majority_without(&ids(&[1, 2])));
        assert!(!voters(&[&[1]]).has_majority_without(&ids(&[1])));
        assert!(voters(&[&[1, 2, 3], &[3, 4, 5]]).has_majority_without(&ids(&[1, 2, 3])));
    }
}
