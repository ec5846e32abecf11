//! The terms of replication that requests, stores and the node's log have in common.

use smallvec::SmallVec;
use velodrome_ids::GroupId;
use velodrome_ring::replication::Member;

use crate::mail::routes::Routes;

/// The groups that one request touches.
pub(crate) type Groups = SmallVec<GroupId, 8>;

/// Why a command cannot run on this shard now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// The key will be served again shortly, here or elsewhere: retry internally.
    Retry,
    /// Reply to the client with this error.
    Error(&'static str),
}

/// Whether a replica of a group is down or has restarted, so that no write reaches consistency `all`.
pub(crate) fn lacks_replica(routes: &Routes, group: GroupId) -> bool {
    routes.cluster.as_ref().is_some_and(|cluster| {
        let replicas = &cluster.groups[group.index()].configuration.copies;
        replicas.iter().any(|it| !cluster.is_member(*it) || cluster.nodes[&it.node].is_down)
    })
}

/// A request for the primary's items from a position of its export on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RangeRequest {
    pub(crate) to: Member,
    pub(crate) epoch: u32,
    pub(crate) from: u64,
}

/// What a primary's reads depend on, in the shared log or in a group's own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadStatus {
    /// No other replica can become primary before this time.
    pub(crate) leased_until_ms: u64,
    /// A quorum has all entries up to this number. `None` until one has joined this primary.
    pub(crate) confirmed: Option<u64>,
}

impl ReadStatus {
    /// The status of reads that depend on no replica.
    pub(crate) const FINAL: Self = Self { leased_until_ms: u64::MAX, confirmed: Some(u64::MAX) };
}
