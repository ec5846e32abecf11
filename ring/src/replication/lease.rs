//! Read leases, which let a primary serve reads without contacting its replicas.
//!
//! A replica grants a lease by promising not to help elect another primary for a fixed time. While
//! a majority's leases are valid, no other primary can exist, so the primary's data is current. One
//! lease between two shards covers all groups that they share, including idle ones.
//!
//! ```text
//!   primary   requests ├──────── uses the lease ────────┤
//!   replica               grants ├────────── honours it ──────────┤ may report
//! ```
//!
//! Invariants:
//! - The primary measures the lease from its request, the replica from its grant, each on its own
//!   clock. The clocks may have any offset, but their drift must be small.
//! - A lease granted after the replica has reported its position guarantees nothing. A grant
//!   therefore carries the number of ended epochs known to the replica, and is invalid for a
//!   primary that knows of fewer.
//! - A primary that is handing over gives up its lease, so replicas need not wait for it to expire.
//! - Only reads rely on leases. Writes depend on no clock.

use serde::{Deserialize, Serialize};
use velodrome_ids::ShardId;

use super::Member;
use super::fault::{Fault, planted};

/// How long a replica honours a lease. Detecting a failed primary takes longer than this anyway.
pub const LEASE_MS: u64 = if cfg!(test) { 300 } else { 900 };
/// How much earlier the primary stops using a lease, to allow for millisecond rounding and clock
/// drift.
pub const LEASE_MARGIN_MS: u64 = LEASE_MS / 9;

/// A lease grant: a replica's reply to a primary's lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// When the primary sent the request, on its own clock.
    pub asked_ms: u64,
    /// The number of ended epochs, over all groups, known to the replica.
    pub seals: u64,
}

/// The leases that one shard has granted and received.
#[derive(Debug, Default)]
pub struct Leases {
    /// The number of ended epochs, over all groups, known to this shard.
    seals: u64,
    /// The holder and expiry of each lease that this shard has granted.
    granted: Vec<(Member, u64)>,
    received: Vec<ReceivedLease>,
}

/// A lease granted by another shard.
#[derive(Debug)]
struct ReceivedLease {
    grantor: ShardId,
    until_ms: u64,
    /// A newer grant, as `(seals, until_ms)`, that becomes valid once this shard knows of that many
    /// ended epochs.
    pending: Option<(u64, u64)>,
}

impl Leases {
    /// Records that the shard has adopted a cluster state in which `seals` epochs have ended.
    pub fn configure(&mut self, seals: u64) {
        self.seals = self.seals.max(seals);
        self.received.iter_mut().for_each(|received| received.activate(self.seals));
    }

    /// Grants a read lease to the primary `to`: until it expires, this shard takes no part in an
    /// election that replaces `to`.
    pub fn promise(&mut self, now_ms: u64, to: Member, asked_ms: u64) -> Promise {
        self.granted.retain(|&(other, until_ms)| other != to && until_ms > now_ms);
        self.granted.push((to, now_ms + LEASE_MS));
        Promise { asked_ms, seals: self.seals }
    }

    /// The expiry time of the read lease granted to `to`.
    #[must_use]
    pub fn kept_until_ms(&self, to: Member) -> u64 {
        self.granted.iter().find(|(member, _)| *member == to).map_or(0, |(_, until_ms)| *until_ms)
    }

    /// Records a lease received from the shard at address `grantor`.
    pub fn take(&mut self, now_ms: u64, grantor: ShardId, promise: Promise) {
        let margin_ms = if planted(Fault::NoMargin) { 0 } else { LEASE_MARGIN_MS };
        let since_ms =
            if planted(Fault::LateCount) { now_ms } else { promise.asked_ms.min(now_ms) };
        let until_ms = since_ms + LEASE_MS - margin_ms;
        let seals = if planted(Fault::OutdatedPromise) { 0 } else { promise.seals };
        let known = self.received.iter_mut().find(|received| received.grantor == grantor);
        let received = match known {
            Some(received) => received,
            None => self.received.push_mut(ReceivedLease { grantor, until_ms: 0, pending: None }),
        };
        received.pending = Some((seals, until_ms));
        received.activate(self.seals);
    }

    /// The expiry time of the read lease received from the shard at address `grantor`.
    #[must_use]
    pub fn lasts_until_ms(&self, grantor: ShardId) -> u64 {
        self.received
            .iter()
            .find(|received| received.grantor == grantor)
            .map_or(0, |received| received.until_ms)
    }
}

impl ReceivedLease {
    fn activate(&mut self, known_seals: u64) {
        if let Some((_, until_ms)) = self.pending.take_if(|(seals, _)| *seals <= known_seals) {
            self.until_ms = self.until_ms.max(until_ms);
        }
    }
}
