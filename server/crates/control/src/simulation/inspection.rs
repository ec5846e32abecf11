//! What a simulation asks of a control thread, beside what a node does.

use std::collections::BTreeSet;

use velodrome_ring::NodeId;
use velodrome_ring::replication::Member;

use crate::ControlHandle;

/// The states of the membership in which a process can be for a while. `Admitted` waits for nothing.
pub const MEMBERSHIP_STATES: [&str; 11] = [
    "Loading",
    "Discovering",
    "Joining",
    "Founding",
    "Checking",
    "Rejoining",
    "Member",
    "Recovering",
    "Erasing",
    "Left",
    "Ended",
];

impl ControlHandle {
    /// The name of the state of its membership.
    pub fn membership_state(&self) -> &'static str {
        self.local.state_name()
    }

    /// This process, once the cluster has admitted it.
    pub fn member(&self) -> Option<Member> {
        self.local.member().map(|context| context.member)
    }

    /// Why this node has not joined or founded a cluster yet.
    pub fn waits_for(&self) -> Option<String> {
        self.local.waits_for()
    }

    /// The names of the members that its status lists.
    pub fn member_names(&self) -> Vec<String> {
        let latest = self.local.context().map(|context| context.machine.latest());
        latest.iter().flat_map(|it| it.nodes.values()).map(|it| it.info.name.clone()).collect()
    }

    /// The term of its vote, while Raft runs.
    pub fn raft_term(&self) -> Option<u64> {
        self.local.context().map(|context| context.raft.vote().leader_id.term)
    }

    /// Stops its Raft node, as a fatal error of the library would.
    pub async fn fail_raft(self) {
        if let Some(context) = self.local.context() {
            context.raft.shutdown().await;
        }
    }

    /// The Raft voters, if this node takes itself for their leader.
    pub fn voters_if_leading(&self) -> Option<BTreeSet<NodeId>> {
        let context = self.local.context().filter(|it| it.raft.leader_id() == Some(it.raft_id))?;
        Some(context.machine.voters().into_iter().collect())
    }
}
