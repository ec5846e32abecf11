//! Conversions between our Raft types and openraft's.

use super::types::{
    Entry, LeaderId, LogId, Payload, Proposal, RaftMembership, RaftNode, Snapshot, SnapshotMeta,
    StoredMembership, Vote,
};

openraft::declare_raft_types!(
    /// The types that openraft works with.
    pub(crate) Types:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = RaftNode,
);

// Not openraft's aliases: an `impl From` for one of those conflicts with blanket ones in other crates.
pub(super) type OpenVote = openraft::Vote<OpenLeaderId>;
pub(super) type OpenLogId = openraft::LogId<OpenLeaderId>;
pub(super) type OpenEntry =
    openraft::Entry<OpenLeaderId, openraft::EntryPayload<Proposal, OpenMembership>>;
pub(super) type OpenStoredMembership = openraft::StoredMembership<OpenLeaderId, OpenMembership>;
pub(super) type OpenSnapshotMeta = openraft::SnapshotMeta<OpenLeaderId, OpenMembership>;
pub(super) type OpenSnapshot = openraft::Snapshot<OpenLeaderId, OpenMembership, Vec<u8>>;
type OpenLeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
type OpenMembership = openraft::Membership<u64, RaftNode>;

impl From<OpenLeaderId> for LeaderId {
    fn from(OpenLeaderId { term, node_id }: OpenLeaderId) -> Self {
        LeaderId { term, node_id }
    }
}

impl From<LeaderId> for OpenLeaderId {
    fn from(LeaderId { term, node_id }: LeaderId) -> Self {
        OpenLeaderId { term, node_id }
    }
}

impl From<OpenVote> for Vote {
    fn from(vote: OpenVote) -> Self {
        Vote { leader_id: vote.leader_id.into(), committed: vote.committed }
    }
}

impl From<Vote> for OpenVote {
    fn from(vote: Vote) -> Self {
        OpenVote { leader_id: vote.leader_id.into(), committed: vote.committed }
    }
}

impl From<OpenLogId> for LogId {
    fn from(id: OpenLogId) -> Self {
        LogId { leader_id: id.leader_id.into(), index: id.index }
    }
}

impl From<LogId> for OpenLogId {
    fn from(id: LogId) -> Self {
        OpenLogId::new(id.leader_id.into(), id.index)
    }
}

impl From<OpenEntry> for Entry {
    fn from(entry: OpenEntry) -> Self {
        let payload = match entry.payload {
            openraft::EntryPayload::Blank => Payload::Blank,
            openraft::EntryPayload::Normal(proposal) => Payload::Normal(proposal),
            openraft::EntryPayload::Membership(it) => Payload::Membership((&it).into()),
        };
        Entry { log_id: entry.log_id.into(), payload }
    }
}

impl From<Entry> for OpenEntry {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => openraft::EntryPayload::Blank,
            Payload::Normal(proposal) => openraft::EntryPayload::Normal(proposal),
            Payload::Membership(it) => openraft::EntryPayload::Membership(it.into()),
        };
        OpenEntry { log_id: entry.log_id.into(), payload }
    }
}

impl From<&OpenMembership> for RaftMembership {
    fn from(membership: &OpenMembership) -> Self {
        RaftMembership {
            configs: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(raft_id, node)| (*raft_id, node.clone())).collect(),
        }
    }
}

impl From<RaftMembership> for OpenMembership {
    fn from(mut membership: RaftMembership) -> Self {
        // Another node has sent it. A voter without an address is merely unreachable.
        for raft_id in membership.voters() {
            membership.nodes.entry(raft_id).or_default();
        }
        OpenMembership::new(membership.configs, membership.nodes).expect("each voter has a node")
    }
}

impl From<StoredMembership> for OpenStoredMembership {
    fn from(stored: StoredMembership) -> Self {
        OpenStoredMembership::new(stored.log_id.map(Into::into), stored.membership.into())
    }
}

impl From<&OpenSnapshotMeta> for SnapshotMeta {
    fn from(meta: &OpenSnapshotMeta) -> Self {
        let last_membership = StoredMembership {
            log_id: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
        };
        SnapshotMeta::new(meta.last_log_id.map(Into::into), last_membership)
    }
}

impl From<Snapshot> for OpenSnapshot {
    fn from(Snapshot { meta, bytes }: Snapshot) -> Self {
        let meta = OpenSnapshotMeta {
            last_log_id: meta.last_log_id.map(Into::into),
            last_membership: meta.last_membership.into(),
        };
        OpenSnapshot { meta, snapshot: bytes }
    }
}
