//! Commands on several shards: MSET, EXEC, RENAME and others, and WATCH.
//!
//! The client's own shard coordinates. It asks the others to hold the slots, sends each its part of
//! the commands, and combines their answers into one reply.

pub(crate) mod combine;
pub(crate) mod evaluation;
pub(crate) mod exec;
pub(crate) mod gather;
pub(crate) mod holds;
pub(crate) mod planner;
mod slot_bits;
pub(crate) mod sweep;
pub(crate) mod undo;
pub(crate) mod watch;
pub(crate) mod work;

use std::collections::VecDeque;

use velodrome_ring::replication::Member;

use crate::mail::batch::TransactionId;
use crate::session::MultiQueue;
use crate::transaction::gather::{Gathers, KeyspaceCommand};
use crate::transaction::holds::Holds;
use crate::transaction::sweep::Sweep;
use crate::transaction::work::{Running, Work};

/// The transactions that a shard coordinates or takes part in.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// The held slots and the work that waits for them.
    pub(crate) holds: Holds<Work>,
    /// The transactions of this shard's own clients.
    pub(crate) gathers: Gathers,
    /// Batches that run on this shard.
    pub(crate) running: VecDeque<Running>,
    /// Commands in progress that look at every item: KEYS and KEYTREE.
    pub(crate) sweeps: VecDeque<Sweep>,
    /// Commands whose current round needed no other shard, and which can continue at once.
    pub(crate) rounds_over: VecDeque<TransactionId>,
    /// Commands on all keys of the cluster that wait until every group has a primary again.
    pub(crate) keyspace_retries: Vec<KeyspaceCommand>,
    /// The empty queue of an earlier MULTI, kept for its memory.
    pub(crate) spare_queue: Option<Box<MultiQueue>>,
    /// Transactions that have run a round here, and will run another or leave. Only the log needs to know.
    pub(crate) unfinished: Vec<TransactionId>,
    pub(crate) stage: Stage,
    /// The latest transactions whose nodes seemed to be gone.
    pub(crate) abandoned: VecDeque<(Member, TransactionId)>,
    /// The transaction to which the command belongs that runs now, and whether another round of it may follow here.
    pub(crate) part: Option<(TransactionId, bool)>,
}

/// How the command that runs now belongs to a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Whatever it changes is all that must last.
    #[default]
    Alone,
    /// Another round follows, and needs its answer.
    GoesOn,
    /// The transaction may have changed something here before.
    Ends,
    /// It may have changed something on other shards, too.
    EndsTogether,
}

impl Transactions {
    /// Whether there are steps that follow soon, here or on another shard.
    pub(crate) fn are_under_way(&self) -> bool {
        self.gathers.len() > 0 || self.holds.grows()
    }

    /// Whether a transaction has run only some of its commands here.
    pub(crate) fn is_amid(&self) -> bool {
        !self.unfinished.is_empty() || self.running.front().is_some_and(Running::has_begun)
    }
}
