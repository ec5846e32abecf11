//! Adapts openraft, whose types are used nowhere else: `types.rs` has the messages and entries that nodes
//! send and store.
//!
//! Pre-vote and leadership transfer stay off, because release 0.4.0 has no messages for them. The
//! simulation also runs that release's openraft (`released/`).

mod chunks;
mod convert;
#[cfg(feature = "simulation")]
mod either;
mod network;
mod node;
#[cfg(feature = "simulation")]
mod released;
mod storage;
pub(crate) mod types;

use std::collections::{BTreeMap, BTreeSet};

#[cfg(feature = "simulation")]
pub(crate) use self::either::Raft;
#[cfg(not(feature = "simulation"))]
pub(crate) use self::node::Raft;
use self::types::{RaftMembership, RaftNode, Vote};

/// How long a follower may take to persist an append. openraft calls this its heartbeat interval.
const APPEND_MS_MAX: u64 = 4000;
/// How long a vote that was canvassed before may take.
const VOTE_MS_MAX: u64 = 500;
/// Voters reject candidates for this long after a heartbeat.
pub(crate) const LEADER_LEASE_MS: u64 = 600;
/// A snapshot is taken after this many Raft log entries.
const ENTRIES_PER_SNAPSHOT: u64 = 500;
/// Why a write has failed.
const DEPOSED: &str = "the leader has changed: the change may or may not be committed; try again";

/// What decides on heartbeats and elections.
pub(crate) struct View {
    pub(crate) vote: Vote,
    pub(crate) is_leader: bool,
    pub(crate) membership: RaftMembership,
}

/// A change to the Raft membership.
#[derive(Debug)]
pub(crate) enum MembershipChange {
    /// Adds learners, or changes addresses.
    SetNodes(BTreeMap<u64, RaftNode>),
    /// A former voter stays on as a learner.
    SetVoters(BTreeSet<u64>),
    RemoveLearners(BTreeSet<u64>),
}
