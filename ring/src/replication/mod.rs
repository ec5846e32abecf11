//! Primary-replica replication with quorum acknowledgement and failover.
//!
//! Everything here is a state machine without I/O. It takes the time, messages and requests, and
//! returns `Action`s. The unit of replication is a log: one replica set and one sequence of
//! effects, for one group or for all (`crate::logs`). In public names, `copy` means replica.
//!
//! ```text
//!   clients ──► Primary ── Append (effects, barrier) ──► Follower
//!                  ▲  ◄─── Ack (position, barrier) ───────┘
//!                  │ assigns roles
//!            Configuration ◄── Proposals, in Raft commit order
//! ```
//!
//! Invariants:
//! - An epoch has at most one primary. Its writes are numbered without gaps.
//! - A replica that has promised an epoch ignores messages from lower ones.
//! - A replica acknowledges only what its store has applied (`Replica::decline`,
//!   `Replica::rewind`).
//! - A position is the last epoch in which a replica was fully synchronised, and its last effect.
//!   The highest position among any N − W + 1 replicas includes every write that W replicas
//!   acknowledged.
//! - A restarted node is a new `Member`. It does not count towards a quorum until it is fully
//!   synchronised, even if it recovered its data from the append-only log, whose tail may be
//!   missing.
//! - A store that is halfway through a full resynchronisation may have half of a transaction. Its
//!   replica becomes primary only if no other that has reported is as advanced (`Replica::configure`).
//!   The primary orders resynchronisations so that one is, unless that one has failed too.
//! - No other primary is elected while a primary has a lease (`lease`). Cancel any pending handover
//!   before deposing a primary, because replicas do not wait for lease expiry during a handover.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::NodeId;
use crate::limits::EPOCH_MAX;

mod backlog;
mod configuration;
pub(crate) mod fault;
mod follower;
mod lease;
mod primary;
mod replica;
mod version;

pub use backlog::BacklogPool;
pub use configuration::{Configuration, Learner, Proposal};
#[cfg(test)]
pub use fault::{Fault, plant};
pub use lease::{LEASE_MARGIN_MS, LEASE_MS, Leases, Promise};
pub use primary::{Outcome, Refusal};
pub use replica::Replica;
use version::SEQ_MAX;
pub use version::Version;

/// Maximum effects in a backlog, unless it has memory from the [`BacklogPool`]. A replica that lags
/// further needs a full resynchronisation.
pub const BACKLOG_EFFECTS_MAX: usize = if cfg!(test) { 12 } else { 2 * 1024 };
/// The same in bytes. The latest effect is retained even if it is larger.
pub const BACKLOG_BYTES_MAX: usize = if cfg!(test) { 60 } else { 64 * 1024 };
/// Maximum effects that a follower retains for other replicas: enough to cover those in flight if
/// it is promoted.
pub const BACKLOG_EFFECTS_KEPT: usize = if cfg!(test) { 6 } else { 16 };
/// Maximum effects in one message.
pub const APPEND_EFFECTS_MAX: usize = if cfg!(test) { 4 } else { 512 };
/// Maximum bytes of effects in one message, unless a single effect is larger.
pub const APPEND_BYTES_MAX: usize = if cfg!(test) { 20 } else { 32 * 1024 };
/// Maximum requests that wait for acknowledgements. Further ones are rejected.
pub const WAITING_MAX: usize = if cfg!(test) { 16 } else { 64 * 1024 };
/// The heartbeat interval of an active primary.
pub const BEAT_MS: u64 = 50;
/// The heartbeat interval of an idle primary.
///
/// Liveness comes from the links, so it can be long: an idle node of three uses 0.5 % of a CPU
/// instead of 1.0 %.
pub const QUIET_BEAT_MS: u64 = 1000;
/// Effects and ranges are retransmitted after this long without progress.
pub const RESEND_MS: u64 = 200;
/// How long a full resynchronisation may wait for other replicas to catch up first.
const RESYNC_DELAY_MS_MAX: u64 = 5000;
/// Effects of at least this size extend the timeouts.
pub const LONG_EFFECT_BYTES: usize = if cfg!(test) { 1000 } else { 1024 * 1024 };
/// The minimum transfer rate assumed for such an effect.
pub const BYTES_PER_MS_MIN: usize = if cfg!(test) { 1 } else { 16 * 1024 };
/// A replica that has been unresponsive for this long is not expected to acknowledge a write.
pub const SILENCE_MS_MAX: u64 = 1000;
/// How long a primary without a majority still accepts writes at `Level::One`.
pub const ISOLATION_MS_MAX: u64 = 2000;
/// How long a request waits for acknowledgements before its outcome is uncertain.
pub const WAIT_MS_MAX: u64 = 1000;
/// How long a replica waits for the configuration of a primary that it already follows.
pub const UNLISTED_MS_MAX: u64 = 2000;
/// How long a handover pauses writes until the next primary has caught up.
pub const DRAIN_MS_MAX: u64 = 50;
/// How long it then keeps them paused until Raft has committed the handover, which takes an fsync
/// on a majority of the voters.
pub const SEAL_MS_MAX: u64 = 2000;
/// How long writes are accepted between two handover attempts.
pub const DRAIN_AGAIN_MS: u64 = 500;

/// The size of an effect, for the limits on backlogs and messages.
pub trait Weight {
    /// The effect's size in memory, which approximates its encoded size.
    fn bytes(&self) -> usize;
}

/// Loads memory into the CPU cache; see [`Replica::prefetch`].
pub trait Prefetch<E> {
    /// Prefetches a part of a replica's state.
    fn state<T>(state: &T);
    /// Prefetches what dropping an effect touches.
    fn effect(effect: &E);
}

/// One incarnation of a node. Every restart begins a new one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Increases whenever the node starts.
    pub incarnation: u64,
}

impl Member {
    /// Whether this is a later incarnation of the same node.
    #[must_use]
    pub fn follows(self, earlier: Member) -> bool {
        self.node == earlier.node && self.incarnation > earlier.incarnation
    }
}

/// The replication position of a replica, comparable to Redis's replication id and offset. If it is
/// persisted with the store, the next incarnation resumes from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The last epoch in which the replica was fully synchronised, and its last effect.
    pub position: Version,
    /// The store mixes two histories, because a full resynchronisation was in progress.
    pub is_mixed: bool,
}

/// The consistency level: how many replicas must have what a request wrote or read before it
/// completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Only the primary.
    One,
    /// A majority of the replica set.
    Quorum,
    /// The whole replica set.
    All,
    /// This many replicas besides the primary, as Redis's `WAIT` counts them.
    Copies(usize),
}

/// Work for the caller, to be executed in order and before the next call to the replica.
#[derive(Clone, Debug)]
pub enum Action<E> {
    /// Send a message. Delivery is best-effort.
    Send(Member, Message<E>),
    /// Send `Message::Range` with the items that follow cursor `after` in the store as it is now.
    SendRange {
        /// The receiver.
        to: Member,
        /// The message's `epoch`.
        epoch: u32,
        /// The message's `seq`.
        seq: u64,
        /// The message's `after`.
        after: u64,
    },
    /// Apply an effect to the store.
    Apply(Version, E),
    /// Replace the store's items between cursors `after` and `until` by these. An `until` of `None`
    /// means the end of the store.
    Replace {
        /// The cursor before the range.
        after: u64,
        /// The last cursor of the range.
        until: Option<u64>,
        /// The only items in the range.
        items: Vec<(Version, E)>,
    },
    /// Remove all items: this node no longer replicates the group.
    Clear,
    /// Complete the request with this ticket.
    Answer(u64, Outcome),
    /// Propose a change to Raft. Delivery is best-effort.
    Propose(Proposal),
}

/// The effects in one message. Writes are spread over many groups, so there is usually one.
pub type Effects<E> = SmallVec<(Version, E), 1>;

/// A message between the replicas of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Message<E> {
    /// Primary to replica: new effects, or none for a heartbeat.
    Append {
        /// The primary's epoch.
        epoch: u32,
        /// The primary's position when its epoch began, if others can continue from it.
        origin: Option<Version>,
        /// The oldest effect in the primary's backlog. A replica that needs earlier ones must
        /// resynchronise in full.
        oldest: u64,
        /// The effects, without gaps.
        effects: Effects<E>,
        /// The highest read barrier that the primary has sent. The acknowledgement echoes it.
        barrier: u64,
    },
    /// Primary to replica: all items in one range of the store, during a full resynchronisation.
    Range {
        /// The primary's epoch.
        epoch: u32,
        /// The last effect that these items include.
        seq: u64,
        /// The cursor before the range.
        after: u64,
        /// The last cursor of the range, or none if the store ends here.
        until: Option<u64>,
        /// The items.
        items: Vec<(Version, E)>,
    },
    /// Replica to primary: the replica's progress.
    Ack {
        /// The primary's epoch.
        epoch: u32,
        /// The latest configuration revision that the replica has seen.
        revision: u64,
        /// The last effect that the replica applied.
        seq: u64,
        /// Whether the replica is fully synchronised up to `seq`.
        complete: bool,
        /// The highest barrier that the replica received.
        barrier: u64,
        /// Requests the range after this cursor.
        range: Option<u64>,
    },
}

impl<E> Message<E> {
    /// Whether the receiver's store changes.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        match self {
            Message::Append { effects, .. } => !effects.is_empty(),
            Message::Range { .. } => true,
            Message::Ack { .. } => false,
        }
    }

    /// Whether it is a range of a full resynchronisation, or requests one.
    #[must_use]
    pub fn resynchronises(&self) -> bool {
        matches!(self, Message::Range { .. } | Message::Ack { range: Some(_), .. })
    }

    /// The effects and items in the message.
    pub fn changes(&self) -> impl Iterator<Item = &E> + Clone {
        let changes = match self {
            Message::Append { effects, .. } => &effects[..],
            Message::Range { items, .. } => items,
            Message::Ack { .. } => &[],
        };
        changes.iter().map(|(_, change)| change)
    }

    /// Mutable access to the effects and items in the message.
    pub fn changes_mut(&mut self) -> impl Iterator<Item = &mut E> {
        let changes = match self {
            Message::Append { effects, .. } => &mut effects[..],
            Message::Range { items, .. } => items,
            Message::Ack { .. } => &mut [],
        };
        changes.iter_mut().map(|(_, change)| change)
    }

    /// The approximate total size of the effects and items in the message.
    #[must_use]
    pub fn bytes(&self) -> usize
    where
        E: Weight,
    {
        self.changes().map(Weight::bytes).sum()
    }

    /// Validates a received message: whether its epoch and sequence number are in range, which
    /// `Replica::receive` requires.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let last = if let Message::Range { seq, .. } = self { *seq } else { 0 };
        self.epoch() <= EPOCH_MAX && last <= SEQ_MAX
    }

    fn epoch(&self) -> u32 {
        match *self {
            Message::Append { epoch, .. }
            | Message::Range { epoch, .. }
            | Message::Ack { epoch, .. } => epoch,
        }
    }
}

/// The write quorum for this replication factor.
fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}
