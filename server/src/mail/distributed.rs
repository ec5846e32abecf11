//! The messages of distributed transactions.
//!
//! ```text
//! coordinator ── RemoteStep, or LockShards ─► participant on another node
//!             ◄──── replies, StepEnded ─────
//!             ── Validate, Prepare ─────────► any participant
//!             ── Finish ────────────────────►
//!             ── Inquire, Settle, Forget ───► the current primaries of the written groups
//! ```

use serde::{Deserialize, Serialize};
use velodrome_config::Consistency;
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_ring::replication::Member;
use velodrome_transactions::{LockSet, Mode};

use crate::mail::batch::{Caller, Ticket, TransactionBatch, TransactionId};
use crate::mail::groups::GroupSet;
use crate::mail::routes::Routes;
use crate::mail::step::{Abort, Rollback};
use crate::mail::waiting::Waited;

/// Locks for a shard of another node to take, and operations to run under them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RemoteStep {
    pub(crate) transaction: TransactionId,
    pub(crate) stage: RemoteStage,
    pub(crate) locks: RemoteLocks,
    /// It may wait for its locks. Otherwise a conflict aborts the attempt.
    pub(crate) may_wait: bool,
    /// The client whose watched keys must be unchanged.
    pub(crate) watcher: Option<u64>,
    /// The transaction's clock, if it has been read.
    pub(crate) now_ms: Option<u64>,
    pub(crate) rollback: Rollback,
    /// The transaction has written before, so a full shard no longer refuses it.
    pub(crate) is_admitted: bool,
    pub(crate) batch: TransactionBatch,
}

/// Where a [`RemoteStep`] stands among the steps for its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RemoteStage {
    First,
    /// It fails unless the shard still has the locks of the earlier ones.
    Further,
    /// It is the whole transaction, is within one group, and commits at once.
    Only,
}

/// Requests locks on shards of one node, all at one position, and waits for them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LockShards {
    pub(crate) transaction: TransactionId,
    pub(crate) watcher: Option<u64>,
    /// By the shard's number on its node.
    pub(crate) locks: Vec<(ShardId, RemoteLocks)>,
}

/// One node's part of a read without locks (`transaction/validated_read.rs`). The answer is the version of
/// its keys as a bulk string, another with their age in nanoseconds,
/// and the command's reply; or an error if it takes locks after all.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) ticket: Ticket,
    pub(crate) caller: Caller,
    /// An `MGET` or `EXISTS`.
    pub(crate) args: ArgumentBuffer,
    /// Only the version is wanted.
    pub(crate) is_validation: bool,
    #[serde(skip)]
    pub(crate) waited: Waited,
}

/// The cluster revision, the sum of some keys' slot versions, and how many of the keys exist. Within a
/// revision, slot versions only grow, so the keys are unchanged for as long as this is. The count shows
/// a key that has expired without being removed.
pub(crate) type KeysVersion = [u64; 3];

/// A [`LockSet`] on the wire. `true` stands for an exclusive lock.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RemoteLocks {
    slots: Vec<(Slot, bool)>,
    whole: Option<bool>,
}

impl From<&LockSet> for RemoteLocks {
    fn from(locks: &LockSet) -> Self {
        let slots = locks.slots().iter().map(|(slot, mode)| (*slot, *mode == Mode::Exclusive));
        let whole = locks.whole_mode().map(|mode| mode == Mode::Exclusive);
        Self { slots: slots.collect(), whole }
    }
}

impl From<RemoteLocks> for LockSet {
    fn from(RemoteLocks { slots, whole }: RemoteLocks) -> Self {
        let locks: Self = slots.into_iter().map(|(slot, it)| (slot, Mode::of(it))).collect();
        locks.with_whole(whole.map(Mode::of))
    }
}

/// An [`Abort`] on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Veto {
    Conflict,
    Evicted,
    Unserved,
    WatchedKeyChanged,
    /// The client gets this error.
    Refused(String),
}

impl From<Abort> for Veto {
    fn from(abort: Abort) -> Self {
        match abort {
            Abort::TooLate | Abort::Conflict => Self::Conflict,
            Abort::Evicted => Self::Evicted,
            Abort::Unserved | Abort::NodeLost | Abort::Vetoed => Self::Unserved,
            Abort::WatchedKeyChanged => Self::WatchedKeyChanged,
            Abort::Refused(text) => Self::Refused(text.into()),
        }
    }
}

/// Identifies an attempt of a transaction on all nodes, and through their restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CommitId {
    pub(crate) coordinator: Member,
    /// As the coordinator knows it.
    pub(crate) attempt: TransactionId,
}

impl CommitId {
    /// The id of its participants on node `me`.
    pub(crate) fn participant(self, me: Member, routes: &Routes) -> Option<TransactionId> {
        if self.coordinator == me {
            return Some(self.attempt);
        }
        let peer = routes.peer_of(self.coordinator)?;
        let shard = peer.addresses.checked_address_of(self.attempt.shard)?;
        Some(TransactionId { shard, ..self.attempt })
    }
}

/// A transaction that is committed atomically, with all groups that it writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) id: CommitId,
    pub(crate) groups: GroupSet,
}

/// One phase of a commit, for one shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CommitRequest {
    pub(crate) id: CommitId,
    pub(crate) phase: Phase,
    /// For [`Phase::Prepare`], all written groups; otherwise those that the receiver must serve.
    pub(crate) groups: GroupSet,
    pub(crate) ticket: Ticket,
    pub(crate) consistency: Option<Consistency>,
}

/// What a [`CommitRequest`] asks for. The reply is a [`Vote`], once a quorum has confirmed it, or
/// an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// Confirms that the participant still has its locks, and that what it has read is current.
    Validate,
    /// Replicates the participant's changes as prepared records.
    Prepare,
    /// Reports the groups' records. A group without one can never get one afterwards.
    Inquire,
    /// Applies or discards the prepared changes.
    Settle { commits: bool },
    /// Lets the records be removed, because all groups have committed. It has no reply.
    Forget,
}

/// What a shard's groups know of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    /// All have done what was asked, or have a prepared record.
    Yes,
    /// One has committed it.
    Committed,
    /// One has no record of it, and never will.
    No,
}

impl Vote {
    pub(crate) fn reply(self) -> &'static [u8] {
        match self {
            Self::Yes => b"+YES\r\n",
            Self::Committed => b"+COMMITTED\r\n",
            Self::No => b"+NO\r\n",
        }
    }

    /// `None` for an error.
    pub(crate) fn of_reply(reply: &[u8]) -> Option<Self> {
        [Self::Yes, Self::Committed, Self::No].into_iter().find(|vote| vote.reply() == reply)
    }
}
