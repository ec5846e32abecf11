//! Keeps a member that has lost its state from founding a second cluster.
//!
//! Its `--peers` may list only itself, or only nodes that have lost theirs too. So members keep
//! *calling* a node that they have no connection to (`calls.rs`). One without a cluster waits for such a
//! call before it founds one, and joins the caller. One that is called too late stops.
//!
//! None of that must happen to a namesake from another cluster that has taken over the address. Only a
//! cluster that was founded after the caller last heard from its member can be the second one.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;

/// A caller that has stopped calling is forgotten after this long.
const CALL_MEMORY: Duration = Duration::from_millis(2500);
const CALLERS_MAX: usize = 16;

/// What a member says about the node that it connects to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    /// The member that it wants to reach.
    pub(crate) node: NodeId,
    /// The cluster lists that member at the address that was called.
    pub(crate) is_at_address: bool,
    /// The caller's own peer address.
    pub(crate) from: String,
    /// For how long it has not heard from that member.
    pub(crate) silence_ms: u64,
}

impl Call {
    /// Whether a node without a cluster should follow it.
    pub(super) fn is_for(&self, node: NodeId) -> bool {
        self.node == node || self.is_at_address
    }

    /// Whether this node has got into another cluster since the caller last heard from it.
    pub(super) fn finds_second(&self, node: NodeId, cluster: u128, wall_ms: u64) -> bool {
        self.node == node && age_ms(cluster, wall_ms).is_some_and(|age| age < self.silence_ms)
    }
}

/// A member that has called this node while it had no cluster.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Caller {
    pub(crate) name: String,
    pub(crate) address: String,
}

/// The callers, each with the time of its last call.
#[derive(Default)]
pub(super) struct Callers(Vec<(Caller, Duration)>);

impl Callers {
    pub(super) fn add(&mut self, now: Duration, caller: Caller) {
        self.0.retain(|(other, at)| other.name != caller.name && now < *at + CALL_MEMORY);
        if self.0.len() < CALLERS_MAX {
            self.0.push((caller, now));
        }
    }

    /// Counts these members, and no others, as having called.
    pub(super) fn expect(&mut self, now: Duration, members: Vec<Caller>) {
        self.0 = members.into_iter().map(|caller| (caller, now)).collect();
    }

    /// Counts a request as a further call, because a connected member does not call again.
    pub(super) fn renew(&mut self, now: Duration, name: &str) {
        if let Some((_, at)) = self.0.iter_mut().find(|(caller, _)| caller.name == name) {
            *at = now;
        }
    }

    pub(super) fn recent(&self, now: Duration) -> Vec<Caller> {
        let recent = self.0.iter().filter(|(_, at)| now < *at + CALL_MEMORY);
        recent.map(|(caller, _)| caller.clone()).collect()
    }
}

/// The id of a new cluster: the time, and 64 random bits.
pub(super) fn new_cluster_id(wall_ms: u64, random: u64) -> u128 {
    u128::from(wall_ms) << 64 | u128::from(random.max(1))
}

/// How long ago a cluster was founded. Up to release 0.3.0, all bits of its id were random.
pub(crate) fn age_ms(cluster: u128, wall_ms: u64) -> Option<u64> {
    let founded_ms = Some((cluster >> 64) as u64).filter(|ms| ms >> 44 == 0)?;
    Some(wall_ms.saturating_sub(founded_ms))
}
