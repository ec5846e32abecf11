//! The messages between a transaction's coordinator and the shards of its own node.
//!
//! ```text
//! coordinator ── Step: locks, operations ──► participant
//!             ◄──────── StepResults ────────              any number of times
//!             ── End: commit or roll back ─►
//! ```

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use velodrome_collections::steps::SHORT_ROWS_MAX;
use velodrome_commands::{Failure, ItemTransfer, Operation, Output, ZeroCopyValue};
use velodrome_engine::LargeRequest;
use velodrome_ids::{GroupId, ShardId, Slot};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, FindKeys, KeySpec, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange};
use velodrome_transactions::{LockSet, Position};

use crate::mail::batch::{Caller, Request, Ticket, TransactionId};
use crate::mail::groups::GroupSet;
use crate::pubsub::events::Event;

/// A key with its database.
pub(crate) type DbKey = (u8, Box<[u8]>);

/// Locks for one shard to take, and operations to run under them.
#[derive(Debug)]
pub(crate) struct TransactionStep {
    pub(crate) transaction: TransactionId,
    pub(crate) order: Order,
    /// Locks that the transaction does not have yet.
    pub(crate) locks: LockSet,
    /// The client whose watched keys must be unchanged.
    pub(crate) watcher: Option<u64>,
    /// The transaction's clock. `None` until its first locks are granted.
    pub(crate) now_ms: Option<u64>,
    pub(crate) rollback: Rollback,
    /// It may wait for its locks. Otherwise a conflict aborts the attempt.
    pub(crate) may_wait: bool,
    /// The participant commits at once, unless that has further consequences.
    pub(crate) may_commit: bool,
    pub(crate) args: ArgumentBuffer,
    /// The buffer that has the bytes of `args`, if the step is one command that is too large to copy.
    pub(crate) received: Option<LargeRequest>,
    pub(crate) ops: Vec<Op>,
}

impl TransactionStep {
    /// The arguments of one of its operations.
    pub(crate) fn args_of(&self, op: &Op) -> Args<'_> {
        match &self.received {
            Some(received) => self.args.get_within(op.request.args, received.as_bytes()),
            None => self.args.get(op.request.args),
        }
    }

    /// How much work the operation at `index` is, counting about one for each key or pair.
    pub(crate) fn weight_of(&self, index: usize) -> usize {
        (self.args_of(&self.ops[index]).len() / 2).max(1)
    }

    /// How many keys it writes, if it is a part of a command like `MSET` or `DEL` with very many.
    pub(crate) fn bulk_writes(&self) -> Option<usize> {
        let spec = self.ops.first()?.spec.filter(|spec| spec.flags.contains(flags::WRITE))?;
        let [KeySpec { find: FindKeys::ToEnd { step: args_per_key }, .. }] = spec.keys else {
            return None;
        };
        let args: usize = self.ops.iter().map(|op| self.args_of(op).len()).sum();
        Some(args / args_per_key).filter(|keys| *keys > SHORT_ROWS_MAX)
    }

    /// Whether it needs nothing of its shard but the store, so that a borrower can run it.
    pub(crate) fn needs_only_store(&self) -> bool {
        let is_on_keys =
            |spec: &Spec| spec.touches_keys() && !spec.keys.is_empty() || spec.name == "watch";
        let is_light = |op: &Op| match &op.task {
            _ if op.request.caller.reports_cost => false,
            Task::Run => op.spec.is_some_and(is_on_keys),
            Task::Apply(operation) => operation.stored_len() < HEAVY_VALUE_BYTES,
            Task::FindReady { .. } => true,
            Task::CheckPrimary(_) => false,
        };
        self.locks.whole_mode().is_none()
            && self.received.is_none()
            && self.args.len_bytes() < HEAVY_VALUE_BYTES
            && self.ops.iter().all(is_light)
    }

    /// A step without locks or operations.
    pub(crate) fn new(transaction: TransactionId) -> Self {
        Self {
            transaction,
            order: Order::Offset(0),
            locks: LockSet::default(),
            watcher: None,
            now_ms: None,
            rollback: Rollback::Never,
            may_wait: true,
            may_commit: false,
            args: ArgumentBuffer::default(),
            received: None,
            ops: Vec::new(),
        }
    }
}

/// Where a step stands in the node's serial order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The transaction begins, at this offset from the position of the batch that carries the step.
    Offset(u32),
    /// The transaction has this position already.
    At(Position),
}

/// When a participant may abort the transaction instead of failing one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Rollback {
    /// Also if one of its keys was evicted while it was locked.
    AlsoForEviction,
    /// If it cannot go on: a key is not served, or it has grown too large.
    IfStuck,
    /// Never: it has done something that cannot be undone, or its coordinator cannot restart.
    Never,
}

/// One operation of a step.
#[derive(Debug)]
pub(crate) struct Op {
    /// Its ticket numbers it within the transaction.
    pub(crate) request: Request,
    /// The command that it is part of; `None` if a later release sent one that this one lacks.
    pub(crate) spec: Option<&'static Spec>,
    /// The shard that has the client, which receives its invalidations.
    pub(crate) client_shard: ShardId,
    /// Its duration is reported.
    pub(crate) is_timed: bool,
    /// Its keyspace hits and misses count. Not so for a read that only prepares a write.
    pub(crate) counts_lookups: bool,
    pub(crate) task: Task,
}

impl Op {
    /// One that runs a command by a function call. No other shard hears of it, so it needs no ticket of its own.
    #[inline]
    pub(crate) fn direct(
        (caller, client_shard): (Caller, ShardId),
        slot: Slot,
        spec: Option<&'static Spec>,
    ) -> Self {
        let transaction = TransactionId { shard: ShardId::FIRST, table_index: u32::MAX, serial: 0 };
        let ticket = Ticket::TransactionPart { transaction, part: 0 };
        let request = Request { ticket, caller, slot, args: ArgumentRange::default() };
        Self { request, spec, client_shard, is_timed: false, counts_lookups: true, task: Task::Run }
    }
}

/// What an operation does.
#[derive(Debug)]
pub(crate) enum Task {
    /// Runs the request's arguments as a command.
    Run,
    /// Applies a part of a multi-key command.
    Apply(Operation<'static>),
    /// Finds the blocked clients that a key can serve, apart from those with these ids.
    FindReady { key: DbKey, skipped: Vec<u64> },
    /// Fails unless the shard is the primary of exactly these groups, in these epochs.
    CheckPrimary(Vec<(GroupId, u32)>),
}

/// The result of an operation.
#[derive(Debug)]
pub(crate) enum OpResult {
    /// A command's reply.
    Reply { bytes: Vec<u8>, value: Option<ZeroCopyValue>, took_ns: u64 },
    /// The values of this `MGET` are too long to copy, and must be read one by one.
    LongValues,
    /// The item of a long read, from which the coordinator writes the reply.
    Snapshot(ItemTransfer),
    /// The result of [`Task::Apply`].
    Output(Result<Output, Failure>),
    /// `has_more` if the key has further waiters.
    Ready { clients: Vec<Parked>, has_more: bool },
}

impl OpResult {
    /// A reply without a large value.
    pub(crate) fn reply(bytes: Vec<u8>) -> Self {
        Self::Reply { bytes, value: None, took_ns: 0 }
    }
}

/// What a step has produced since its last report. Each entry has the number of its operation.
#[derive(Debug)]
pub(crate) struct StepResults {
    pub(crate) transaction: TransactionId,
    pub(crate) results: Vec<(u32, OpResult)>,
    /// Keyspace notifications, which the coordinator publishes in order at commit.
    pub(crate) events: Vec<(u32, Event)>,
    /// Changed keys that clients are blocked on.
    pub(crate) ready_keys: Vec<(u32, DbKey)>,
    /// `None` while the step goes on.
    pub(crate) end: Option<Result<StepEnd, Abort>>,
}

impl StepResults {
    pub(crate) fn new(transaction: TransactionId) -> Self {
        let results = Vec::new();
        let events = Vec::new();
        let ready_keys = Vec::new();
        Self { transaction, results, events, ready_keys, end: None }
    }
}

/// A participant's state after a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepEnd {
    pub(crate) position: Position,
    /// The clock with which it ran.
    pub(crate) now_ms: u64,
    /// The transaction has changes here for the append-only log or for replicas.
    pub(crate) has_changes: bool,
    /// The groups that it has changed here.
    pub(crate) changed_groups: GroupSet,
    /// It has committed, and expects nothing more.
    pub(crate) has_committed: bool,
}

/// Why an attempt of a transaction ends without a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    /// It needs a slot that a later command has used already.
    TooLate,
    /// It needs a lock that another has, and may not wait because it has locks on several nodes.
    Conflict,
    /// One of its keys was evicted.
    Evicted,
    /// A key is not served at the moment.
    Unserved,
    WatchedKeyChanged,
    /// The link to a node that takes part has closed.
    NodeLost,
    /// The client gets this error.
    Refused(&'static str),
    /// The client gets the error that another node has sent.
    Vetoed,
}

/// How a transaction ends on a participant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    Commit {
        /// The reserved entry that keeps its changes together with those of the others.
        entry: Option<u64>,
        /// Is answered once the log and enough replicas have the changes.
        acknowledgement: Option<Request>,
    },
    RollBack,
}

impl Ending {
    /// The end of an attempt whose outcome nobody waits to have acknowledged.
    pub(crate) fn of(commits: bool) -> Self {
        if commits { Self::Commit { entry: None, acknowledgement: None } } else { Self::RollBack }
    }
}

/// The command with which a client of this node is blocked.
#[derive(Debug)]
pub(crate) struct BlockedCommand {
    /// The transaction that waits, on the client's shard.
    pub(crate) transaction: TransactionId,
    pub(crate) caller: Caller,
    pub(crate) args: ArgumentBuffer,
}

impl BlockedCommand {
    pub(crate) fn decode(&self) -> (&'static Spec, Command<'_>) {
        let spec = Spec::lookup_valid(self.args.all()).expect("it has run before");
        (spec, spec.decode(self.args.all()).expect("it has run before"))
    }
}

/// A blocked client, as all shards that own its keys share it.
#[derive(Clone, Debug)]
pub(crate) struct Parked(pub(crate) Arc<BlockedCommand>);
