//! The message batch: all requests, replies and messages that one shard sends to another in a turn.
//!
//! One batch per turn and receiver amortises the cost of crossing cores. Entries are processed in
//! insertion order.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use velodrome_commands::{ItemTransfer, WaitCondition, ZeroCopyValue};
use velodrome_config::Consistency;
use velodrome_engine::LargeRequest;
use velodrome_ids::{GroupId, ShardId, ShardRange, Slot};
use velodrome_metrics::slow_log::Thresholds;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Spec, flags, traits};
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange, Proto};
use velodrome_ring::replication::Promise;
use velodrome_transactions::Reply;

use crate::limits::{BATCH_CAPACITY_KEPT_BYTES, LARGE_BATCH_BYTES_MIN};
use crate::mail::client::{Client, Introduction};
use crate::mail::deferred::DeferredReply;
use crate::mail::distributed::{CommitRequest, LockShards, Read, RemoteStep, Veto};
use crate::mail::groups::GroupSet;
use crate::mail::listener_kind::ListenerKind;
use crate::mail::part::{PartId, PartMessage};
use crate::mail::records::Records;
use crate::mail::replication::{GroupMessage, Slice};
use crate::mail::reply_memory::Charge;
use crate::mail::routes::Routes;
use crate::mail::step::{Ending, Parked, StepResults, TransactionStep};
use crate::mail::waiting::Waited;
use crate::planted::Bug;
use crate::pubsub::counts::{CountChange, CountUpdate};
use crate::pubsub::streams::MessageRun;
use crate::pubsub::{Loss, Publication};
use crate::tracking::{Invalidation, SharedBytes};

/// Placeholder slot of a request without a key. No decision may depend on it.
pub(crate) const NO_SLOT: Slot = Slot::FIRST;

/// Identifies a transaction within the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct TransactionId {
    /// The coordinating shard.
    pub(crate) shard: ShardId,
    /// The index in the coordinator's table.
    pub(crate) table_index: u32,
    /// Distinguishes the transactions that have used this index.
    pub(crate) serial: u32,
}

/// Tells the requesting shard where a reply belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ticket {
    /// An entry in a connection's reply queue.
    Reply { conn: ConnId, reply_index: u32 },
    /// One operation of a transaction.
    TransactionPart { transaction: TransactionId, part: u32 },
}

/// In place of an operation's number: the whole reply of a blocked client that a step has served.
pub(crate) const SERVED_PART: u32 = u32::MAX;

impl Ticket {
    /// The transaction that awaits the reply, and the number of its operation.
    pub(crate) fn transaction_part(self) -> Option<(TransactionId, u32)> {
        match self {
            Self::Reply { .. } => None,
            Self::TransactionPart { transaction, part } => Some((transaction, part)),
        }
    }

    /// The number of the transaction's operation.
    pub(crate) fn part(self) -> Option<u32> {
        self.transaction_part().map(|(_, part)| part)
    }
}

/// The client state that another shard needs to execute the client's command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Caller {
    /// The client's id.
    pub(crate) client: u64,
    pub(crate) proto: Proto,
    pub(crate) db: u8,
    /// CLIENT NO-TOUCH: reads do not update the recency of keys.
    pub(crate) no_touch: bool,
    /// CLIENT CONSISTENCY: how many replicas must confirm a read or write. If unset, writes use the
    /// node's setting and reads are served by the primary without contacting replicas.
    pub(crate) consistency: Option<Consistency>,
    /// The part of the keyspace that KEYS, SCAN, DBSIZE and similar commands cover.
    pub(crate) scope: Scope,
    /// CLIENT COST: measure the execution time of the client's commands.
    pub(crate) reports_cost: bool,
    /// CLIENT TRACKING: send the client invalidations for keys that it has read.
    pub(crate) tracks: bool,
    /// NOLOOP: no invalidations for the client's own writes.
    pub(crate) no_loop: bool,
}

impl Caller {
    /// The caller of work that no client has requested.
    pub(crate) fn internal() -> Self {
        Self { scope: Scope::Node, ..Self::default() }
    }

    /// The client's id, if it has enabled CLIENT COST.
    pub(crate) fn cost_client(&self) -> Option<u64> {
        self.reports_cost.then_some(self.client)
    }
}

/// How much of the keyspace a client sees. Cluster clients query each node, or each core,
/// themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scope {
    /// All nodes.
    #[default]
    Cluster,
    /// The node that the client is connected to.
    Node,
    /// The shard that the client is connected to.
    Core,
}

/// A command to run on the receiving shard.
///
/// Only the receiving shard decodes the arguments, so forwarding a GET takes 613 instructions
/// instead of 978.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) ticket: Ticket,
    pub(crate) caller: Caller,
    /// The slot of its key; unused for a command on the whole shard.
    pub(crate) slot: Slot,
    pub(crate) args: ArgumentRange,
}

/// The operations that one transaction executes on one shard.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TransactionBatch {
    /// The wire format has this field.
    pub(crate) unused: u16,
    pub(crate) args: ArgumentBuffer,
    pub(crate) ops: Vec<BatchOp>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BatchOp {
    pub(crate) request: Request,
    pub(crate) kind: OpKind,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OpKind {
    /// Run the arguments as a command.
    Run,
    /// Read the item of the key without removing it. The second argument is the originating command.
    Fetch,
    /// Store an item under the key. The second argument is the originating command.
    Put(ItemTransfer),
    /// Delete the key, whose item has been stored under another key.
    Remove,
    /// Fail unless the shard is the primary of exactly these groups, in these epochs.
    CheckPrimary(Vec<(GroupId, u32)>),
    /// Like `Run`, without counting keyspace hits or misses.
    RunUncounted,
    /// Like `Fetch`, without counting a keyspace hit or miss.
    FetchToMove,
    /// Fail if the arguments, a command of a packed type, would. It changes nothing.
    Trial,
}

/// Takes the place of a message that is no longer sent, because a variant's position is its tag.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Retired {}

/// Registers a blocked client with its keys on another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BlockRequest {
    pub(crate) conn: ConnId,
    pub(crate) client: u64,
    pub(crate) since_ms: u64,
    pub(crate) db: u8,
    pub(crate) keys: Vec<(SharedBytes, WaitCondition)>,
}

/// A portion of the item quota in transit between two shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) items: u64,
    /// How often the node's limit had changed when this portion was taken. A portion from an older
    /// generation must be rescaled.
    pub(crate) generation: u32,
}

/// Everything other than forwarded requests and their replies: transactions, replication, pub/sub,
/// client tracking and control.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Was a request for slot locks.
    Retired0(Retired),
    /// Was the grant of such a request.
    Retired1(Retired),
    /// Was its refusal.
    Retired2(Retired),
    /// Runs a batch as a transaction by itself.
    Run {
        transaction: TransactionId,
        batch: TransactionBatch,
        unused_flag: bool,
        /// Its offset from the position of the message batch, within a node.
        #[serde(skip)]
        offset: u32,
    },
    /// The item that a transaction has fetched; `None` if the key does not exist.
    Fetched { transaction: TransactionId, part: u32, item: Option<ItemTransfer> },
    /// Was the release of slot locks.
    Retired5(Retired),
    /// Removes all keys that a client watches.
    Unwatch { watcher: u64 },
    /// Replication traffic, by group.
    Replication(Vec<GroupMessage>),
    /// The sender is running out of memory for its replicas of the receiver's groups and lacks
    /// `bytes`. 0 ends the shortage.
    MemoryShortage { bytes: u64 },
    /// Was the predecessor of [`Message::Messages`].
    Retired9(Retired),
    /// Client-side caching invalidations for clients of the receiving shard.
    Invalidate(Vec<Invalidation>),
    /// A tracking client has disconnected.
    StopTracking { client: u64 },
    /// Was the predecessor of [`Message::Prefixes`].
    Retired12(Retired),
    /// The sending node's clock. It precedes any expiry time on the link.
    Clock { now_ms: u64 },
    /// A primary requests a read lease from a shard that replicates its groups.
    LeaseRequest { requested_ms: u64 },
    /// Reply to [`Message::LeaseRequest`].
    LeaseGrant(Promise),
    /// A client is blocked on keys of the receiving shard.
    Block(BlockRequest),
    /// The client is no longer blocked.
    Unblock { client: u64 },
    /// A key that the client is blocked on may be ready.
    KeyReady { conn: ConnId, client: u64, key: SharedBytes },
    /// Part of a large collection, sent ahead of the replication message that writes it.
    Slice(Slice),
    /// Locks and operations of a distributed transaction.
    RemoteStep(RemoteStep),
    /// Locks of a distributed transaction on shards of the receiver's node.
    LockShards(LockShards),
    /// Reply to both, from each shard: the groups that the transaction has changed there so far.
    StepEnded { transaction: TransactionId, outcome: Result<GroupSet, Veto> },
    /// A phase of an atomic commit.
    Commit(CommitRequest),
    /// Ends a distributed transaction on the receiver.
    Finish { transaction: TransactionId, commits: bool },
    /// The sender has locks for this attempt. If that is over, the reply is [`Message::Finish`].
    Probe { transaction: TransactionId },
    /// Was the predecessor of [`Message::AskCountsVersion`].
    Retired26(Retired),
    /// Was the reply to that.
    Retired27(Retired),
    /// Was the predecessor of [`Message::Records`].
    Retired28(Retired),
    /// A Sentinel client on this host has been given the address of the receiver's node.
    Referral { host: IpAddr },
    /// A script for the cache of the receiver's node.
    Script {
        #[serde(with = "serde_bytes")]
        source: Vec<u8>,
    },
    /// The client of a script or an `EXEC` in this batch, and in later ones.
    Client(Introduction),
    /// What the sender's node wants recorded of the requests in this batch, and in later ones.
    Thresholds(Thresholds),
    /// What requests of the receiver's clients have left for its statistics and logs.
    Records(Records),
    /// [`ForwardedRequest::core`] of each request, as the last entry of their batch.
    Cores(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Reads of items that the receiver replicates, as `velodrome_engine::Access`.
    Accesses(Vec<u64>),
    /// Asks a replica for an fsync, for a `WAITAOF` on this core of the sender's node.
    Fsync { core: ShardId, id: u64 },
    /// Reply to [`Message::Fsync`].
    Fsynced { id: u64 },
    /// Reads keys of any shards of the receiver's node without locks.
    Read(Read),
    /// Pub/sub messages from another node.
    Messages(MessageRun),
    /// Reply to [`Message::Messages`]: all below this number have arrived.
    MessagesTaken { next: u64 },
    /// The sender may have discarded messages and subscriber counts of the receiver.
    RepeatMessages,
    /// The subscribers on the sender's node.
    SubscriberCounts(CountUpdate),
    /// Asks for the version of the receiver's subscriber counts.
    AskCountsVersion { asked_ms: u64 },
    /// Reply to [`Message::AskCountsVersion`], for shard 0 of the asking node.
    CountsVersion { asked_ms: u64, version: u64 },
    /// Asks for a reply once the receiver has processed the sender's earlier messages.
    Echo(u64),
    /// Reply to [`Message::Echo`].
    Echoed(u64),
    /// The prefixes that clients of the sending shard track in broadcast mode. With `is_late`, they may
    /// have cached keys whose changes the receiver has not reported.
    Prefixes { prefixes: Vec<SharedBytes>, is_late: bool },
    /// The sending shard has clients that run MONITOR for the whole cluster.
    Monitoring,
    /// Output for clients that run MONITOR.
    Monitor(String),
    /// An invalidation that client `from` redirects to client `to`. `None` invalidates all keys, and
    /// an empty list only announces the redirection.
    RedirectInvalidation { from: u64, to: u64, keys: Option<Vec<SharedBytes>> },
    /// Reply to [`Message::RedirectInvalidation`]: the target client does not exist.
    RedirectBroken { from: u64, to: u64 },
    /// A transaction of this connection has published, and a [`Message::Receipt`] will follow.
    AwaitReceipt(ConnId),
    /// The other nodes have this connection's messages; see `pubsub/receipts.rs`.
    Receipt(ConnId),
    // Add new inter-node messages here (see `server/crates/control/src/features.rs`).
    // The variants below never leave the node. Skipped variants must come last, because serde
    // numbers the others differently when serialising and deserialising.
    /// Locks and operations of a transaction whose coordinator is on this node.
    #[serde(skip)]
    Step(TransactionStep),
    /// Reply to [`Message::Step`].
    #[serde(skip)]
    StepResults(StepResults),
    /// A large value among the results of a part, which follow.
    #[serde(skip)]
    PartValue { id: PartId, value: ZeroCopyValue },
    /// A forwarded script has committed, and its reply waits for an fsync.
    #[serde(skip)]
    ScriptCommitted { conn: ConnId, reply_index: u32 },
    /// Ends a transaction on the receiver.
    #[serde(skip)]
    End { transaction: TransactionId, ending: Ending },
    /// A queued command about the connection, which runs once the session is not in use.
    #[serde(skip)]
    OnConnection { transaction: TransactionId, part: u32, args: ArgumentBuffer },
    /// A client of this node is blocked on keys of the receiver.
    #[serde(skip)]
    Park(Parked),
    /// Asks whether a blocked client may be served. If so, it cannot time out until the release.
    #[serde(skip)]
    Claim { blocked: TransactionId, ticket: Ticket, is_servable: bool },
    /// Ends a claim, with the client's reply if it was served.
    #[serde(skip)]
    Release { blocked: TransactionId, reply: Option<Reply> },
    /// The reply to a forwarded request, if it is too long to copy into the batch.
    #[serde(skip)]
    LongReply { conn: ConnId, reply_index: u32, reply: Reply, charge: Box<Charge> },
    /// A reply that has its acknowledgements, for its [`DeferredReply::sender`].
    #[serde(skip)]
    DecidedReply(Box<DeferredReply>),
    /// For shard 0: the sender's subscriptions have changed. The reply leaves once other nodes know.
    #[serde(skip)]
    SubscriptionsChanged { changes: Vec<CountChange>, reply: Option<(Ticket, Vec<u8>)> },
    /// The clients that have subscribed by this time may have missed messages.
    #[serde(skip)]
    MessagesLost { until_ms: u64, loss: Loss },
    /// A pub/sub message from a shard of this node. `count` is set if the sender is counting receivers.
    #[serde(skip)]
    Publish { publication: Publication, count: Option<u32> },
    /// Reply to [`Message::Publish`]: the number of subscribers that received it.
    #[serde(skip)]
    Published { number: u32, receivers: u32 },
    /// An accepted socket that the receiving shard will serve.
    #[serde(skip)]
    Adopt { socket: OwnedFd, listener: ListenerKind },
    /// Slots have moved between shards.
    #[serde(skip)]
    #[cfg_attr(not(test), expect(dead_code, reason = "the simulation moves slots under load"))]
    Routes(Arc<Routes>),
    /// A batch from a remote shard that arrived on one of the sender's links but is addressed to
    /// the receiver.
    #[serde(skip)]
    Remote { from: ShardId, batch: Box<MessageBatch> },
    /// The remote shards at these addresses have become unreachable.
    #[serde(skip)]
    NodeLost(ShardRange),
    /// Requests part of the receiver's item quota.
    #[serde(skip)]
    QuotaRequest(Quota),
    /// Transfers part of the sender's item quota.
    #[serde(skip)]
    QuotaGrant(Quota),
    /// Wakes a shard that may be able to give memory to the sender.
    #[serde(skip)]
    MemoryRequest,
    /// A script for the receiver's store queue, alone in a batch.
    #[serde(skip)]
    QueuedScript(Box<MessageBatch>),
}

/// A client request that is forwarded to the shard that owns its key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    /// The command's entry in the command table, as looked up by the sender. `None` if a newer
    /// release sent a command that this one lacks.
    #[serde(skip)]
    pub(crate) spec: Option<&'static Spec>,
    /// The entry reserved for its reply in the connection's reply queue.
    pub(crate) reply_index: u32,
    pub(crate) args: ArgumentRange,
    /// The slot of its key; unused for a command on the whole shard.
    #[serde(skip)]
    pub(crate) slot: Slot,
    /// For a local shard: its offset from the position of the batch.
    #[serde(skip)]
    pub(crate) offset: u32,
    /// For a local shard: the value may be so large that memory must be freed before it is written.
    /// For a remote shard: the request is sent in chunks.
    #[serde(skip)]
    pub(crate) is_large: bool,
    /// For a remote shard: the core of its node that has the key, unless it is that shard's own.
    #[serde(skip)]
    pub(crate) core: Option<u8>,
}

impl ForwardedRequest {
    #[inline]
    pub(crate) fn needs_client(&self) -> bool {
        self.spec.is_some_and(makes_calls)
    }
}

/// Whether a command is a script or `EXEC`, whose calls are checked and recorded for its client.
#[inline]
pub(crate) fn makes_calls(spec: &Spec) -> bool {
    !spec.routes_by_key && (spec.flags.contains(flags::RUNS_SCRIPT) || spec.has(traits::RUNS_QUEUE))
}

impl Request {
    /// The connection of a whole request, and the index of its reply.
    pub(crate) fn reply_place(&self) -> (ConnId, u32) {
        let Ticket::Reply { conn, reply_index } = self.ticket else {
            unreachable!("it is no part of a transaction")
        };
        (conn, reply_index)
    }

    /// A request template for consecutive forwarded requests of one connection;
    /// [`Request::reuse_for`] fills it in for each.
    pub(crate) fn for_run(run: &RequestRun) -> Self {
        let ticket = Ticket::Reply { conn: run.conn, reply_index: 0 };
        Self { ticket, caller: run.caller, slot: NO_SLOT, args: ArgumentRange::default() }
    }

    /// Overwrites this template with the reply index, slot and arguments of the next forwarded
    /// request.
    #[inline]
    pub(crate) fn reuse_for(&mut self, conn: ConnId, request: &ForwardedRequest) {
        self.ticket = Ticket::Reply { conn, reply_index: request.reply_index };
        (self.slot, self.args) = (request.slot, request.args);
    }
}

/// Marks the next `count` requests of a batch as belonging to one connection.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RequestRun {
    pub(crate) conn: ConnId,
    pub(crate) caller: Caller,
    pub(crate) count: u32,
}

/// Requests of one connection that execute together, and their indices in the batch.
pub(crate) type TakenRun = (RequestRun, Range<usize>);

/// Locates the reply to a forwarded request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplySpan {
    pub(crate) reply_index: u32,
    /// End offset of the reply in the batch's `reply_bytes`.
    pub(crate) end: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum BatchEntry {
    /// The next elements of the batch's `requests`, all from one connection.
    Requests(RequestRun),
    /// The next `count` elements of the batch's `reply_spans`, all for one connection.
    Replies { conn: ConnId, count: u32 },
    /// A reply to a transaction, or one with a large value. It ends at offset `end` of
    /// `reply_bytes`.
    SingleReply { ticket: Ticket, end: u32, tail: Option<ZeroCopyValue> },
    /// Boxed, because messages are large and comparatively rare.
    Message(Box<Message>),
    /// Its commands or results end at offset `end` of `reply_bytes`. It never leaves the node.
    #[serde(skip)]
    Part { message: PartMessage, end: u32 },
}

impl Message {
    /// Whether it may read or change the receiver's store, so that no borrower may overtake it.
    fn concerns_store(&self) -> bool {
        !matches!(
            self,
            Self::StepResults(_)
                | Self::PartValue { .. }
                | Self::ScriptCommitted { .. }
                | Self::Claim { .. }
                | Self::Release { .. }
                | Self::Publish { .. }
                | Self::Published { .. }
                | Self::SubscriptionsChanged { .. }
                | Self::MessagesLost { .. }
                | Self::AwaitReceipt(_)
                | Self::Receipt(_)
                | Self::Invalidate(_)
                | Self::Records(_)
                | Self::DecidedReply(_)
                | Self::Adopt { .. }
                | Self::MemoryRequest
                | Self::QueuedScript(_)
        )
    }
}

impl BatchEntry {
    /// Whether the entry only rebalances quota or memory.
    pub(crate) fn is_quota(&self) -> bool {
        let BatchEntry::Message(message) = self else { return false };
        matches!(
            **message,
            Message::QuotaRequest(_) | Message::QuotaGrant(_) | Message::MemoryRequest
        )
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct MessageBatch {
    /// The arguments of the requests.
    pub(crate) args: ArgumentBuffer,
    /// The encoded replies, and the bytes of parts, back to back.
    #[serde(with = "serde_bytes")]
    pub(crate) reply_bytes: Vec<u8>,
    /// How many bytes of `reply_bytes` have been processed.
    #[serde(skip)]
    pub(crate) reply_bytes_taken: usize,
    /// Counts long replies as client memory while they are on their way.
    #[serde(skip)]
    pub(crate) charge: Option<Box<Charge>>,
    pub(crate) entries: VecDeque<BatchEntry>,
    /// Requests and replies are stored outside `entries`, so that each cache line that crosses
    /// cores carries two requests or eight replies.
    pub(crate) requests: Vec<ForwardedRequest>,
    /// The receive buffers of large requests, moved here to avoid copying their values. Each is
    /// paired with its index in `requests`, in ascending order.
    #[serde(skip)]
    attached: VecDeque<(usize, LargeRequest)>,
    /// The clients whose scripts or `EXEC` are among the requests.
    #[serde(skip)]
    pub(crate) clients: Vec<Arc<Client>>,
    /// The sender's thresholds for recording a command, if the sender is another node.
    #[serde(skip)]
    pub(crate) thresholds: Option<Thresholds>,
    pub(crate) reply_spans: Vec<ReplySpan>,
    /// How many elements of `requests` have been taken.
    #[serde(skip)]
    requests_taken: usize,
    /// When the requests were queued. Not sent to other nodes, whose clocks differ.
    #[serde(skip)]
    pub(crate) queued_ns: u64,
    /// How long its only request has waited for stores.
    #[serde(skip)]
    pub(crate) waited: Waited,
    #[serde(skip)]
    replies_taken: usize,
    #[serde(skip)]
    has_store_message: bool,
}

impl MessageBatch {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether anything in it may read or change the receiver's store.
    #[inline]
    pub(crate) fn concerns_store(&self) -> bool {
        self.has_store_message || !self.requests.is_empty()
    }

    /// Whether its replies are so long that their receiver must not fall behind with them.
    #[inline]
    pub(crate) fn is_large(&self) -> bool {
        self.reply_bytes.len() >= LARGE_BATCH_BYTES_MIN
    }

    /// Whether it has only requests that hold no locks, so that a delay affects their own clients alone.
    pub(crate) fn has_only_requests(&self) -> bool {
        self.entries.iter().all(|entry| match entry {
            BatchEntry::Requests(_) => true,
            BatchEntry::Message(message) => matches!(**message, Message::Read(_)),
            BatchEntry::Replies { .. }
            | BatchEntry::SingleReply { .. }
            | BatchEntry::Part { .. } => false,
        })
    }

    /// Lets the receiver admit a client's request, and check and record its calls.
    pub(crate) fn add_client(&mut self, client: Arc<Client>) {
        if self.clients.last().is_none_or(|last| !Arc::ptr_eq(last, &client)) {
            self.clients.push(client);
        }
    }

    pub(crate) fn push_message(&mut self, message: Message) {
        self.has_store_message |= message.concerns_store();
        self.entries.push_back(BatchEntry::Message(Box::new(message)));
    }

    /// Adds a message whose bytes were appended to `reply_bytes` since the previous reply or part.
    #[inline]
    pub(crate) fn push_part(&mut self, message: PartMessage) {
        self.has_store_message |= message.concerns_store() && !Bug::OvertakenPart.is_planted();
        self.entries.push_back(BatchEntry::Part { message, end: self.reply_bytes.len() as u32 });
    }

    /// Puts a message before all else in a batch for another node.
    pub(crate) fn prepend_message(&mut self, message: Message) {
        self.entries.push_front(BatchEntry::Message(Box::new(message)));
    }

    /// The last entry, if it is a message.
    #[inline]
    pub(crate) fn last_message_mut(&mut self) -> Option<&mut Message> {
        if let BatchEntry::Message(it) = self.entries.back_mut()? { Some(it) } else { None }
    }

    /// Adds a forwarded request. Consecutive requests of one connection share a batch entry.
    #[inline]
    pub(crate) fn push_request(&mut self, conn: ConnId, caller: Caller, request: ForwardedRequest) {
        self.requests.push(request);
        match self.entries.back_mut() {
            Some(BatchEntry::Requests(it)) if it.conn == conn && it.caller == caller => {
                it.count += 1
            }
            _ => {
                self.entries.push_back(BatchEntry::Requests(RequestRun { conn, caller, count: 1 }))
            }
        }
    }

    /// Adds a request that has been sent before. `offset` is as in [`ForwardedRequest`].
    pub(crate) fn push_again(
        &mut self,
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
        offset: u32,
    ) {
        let (conn, reply_index) = request.reply_place();
        let slot = request.slot;
        let spec = Some(spec);
        let args = self.args.push_received(args);
        // Never chunked: its client may not wait for the reply, so its next request would overtake it.
        let forwarded =
            ForwardedRequest { spec, reply_index, args, slot, offset, is_large: false, core: None };
        self.push_request(conn, request.caller, forwarded);
    }

    /// Moves a large request's receive buffer into the batch, so that its arguments are not copied.
    /// Call before pushing the request. Returns `None` if they are not all within the buffer.
    pub(crate) fn attach(&mut self, args: Args<'_>, buffer: LargeRequest) -> Option<ArgumentRange> {
        let range = self.args.push_within(args, buffer.as_bytes())?;
        self.attached.push_back((self.requests.len(), buffer));
        Some(range)
    }

    /// The receive buffer that was moved into the batch with the large request at index `at`, if
    /// any.
    #[inline]
    pub(crate) fn attached(&self, at: usize) -> Option<&LargeRequest> {
        let find = || self.attached.iter().find(|it| it.0 == at).map(|it| &it.1);
        if self.requests[at].is_large { find() } else { None }
    }

    /// The arguments of the request at index `at`.
    #[inline]
    pub(crate) fn args_of(&self, at: usize) -> Args<'_> {
        let range = self.requests[at].args;
        match self.attached(at) {
            Some(buffer) => self.args.get_within(range, buffer.as_bytes()),
            None => self.args.get(range),
        }
    }

    /// Removes the attached buffer of a request that has been taken.
    pub(crate) fn take_attached(&mut self) -> Option<LargeRequest> {
        let is_taken = |it: &mut (usize, LargeRequest)| it.0 < self.requests_taken;
        self.attached.pop_front_if(is_taken).map(|it| it.1)
    }

    /// Adds a reply that consists of the bytes appended to `reply_bytes` since the previous one.
    #[inline]
    pub(crate) fn push_reply(&mut self, ticket: Ticket, tail: Option<ZeroCopyValue>) {
        let end = self.reply_bytes.len() as u32;
        let (Ticket::Reply { conn: to, reply_index }, None) = (ticket, &tail) else {
            return self.entries.push_back(BatchEntry::SingleReply { ticket, end, tail });
        };
        self.reply_spans.push(ReplySpan { reply_index, end });
        match self.entries.back_mut() {
            Some(BatchEntry::Replies { conn, count }) if *conn == to => *count += 1,
            _ => self.entries.push_back(BatchEntry::Replies { conn: to, count: 1 }),
        }
    }

    /// The arguments of the next request, if it is large.
    pub(crate) fn next_large(&self) -> Option<Args<'_>> {
        self.requests[self.requests_taken].is_large.then(|| self.args_of(self.requests_taken))
    }

    /// Takes up to `count_max` of the next requests and adds them to `taken`, grouped by
    /// connection. A large request is taken only if it is the first.
    pub(crate) fn take_requests(&mut self, count_max: usize, taken: &mut Vec<TakenRun>) {
        let first = self.requests_taken;
        while self.requests_taken - first < count_max
            && let Some(BatchEntry::Requests(run)) = self.entries.front_mut()
        {
            let start = self.requests_taken;
            let count = (run.count as usize).min(first + count_max - start);
            let is_large = |(it, at): (&ForwardedRequest, usize)| it.is_large && at > first;
            let large = self.requests[start..start + count].iter().zip(start..).position(is_large);
            let end = start + large.unwrap_or(count);
            if end == start {
                break;
            }
            taken.push((*run, start..end));
            self.requests_taken = end;
            run.count -= (end - start) as u32;
            if run.count > 0 {
                break;
            }
            self.entries.pop_front();
        }
    }

    /// Undoes `take_requests` for the requests from index `first` on.
    #[cold]
    pub(crate) fn put_back(&mut self, taken: &[TakenRun], first: usize) {
        for (run, range) in taken.iter().rev().filter(|(_, range)| range.end > first) {
            let count = (range.end - range.start.max(first)) as u32;
            self.entries.push_front(BatchEntry::Requests(RequestRun { count, ..*run }));
        }
        self.requests_taken = first;
    }

    /// Takes the next `count` replies and returns their indices.
    pub(crate) fn take_replies(&mut self, count: u32) -> Range<usize> {
        let start = self.replies_taken;
        self.replies_taken += count as usize;
        start..self.replies_taken
    }

    /// Consumes the reply at index `at`. Returns its index in the connection's reply queue and its
    /// encoded bytes.
    #[inline]
    pub(crate) fn reply(&mut self, at: usize) -> (u32, &[u8]) {
        let ReplySpan { reply_index, end } = self.reply_spans[at];
        (reply_index, self.next_reply(end))
    }

    /// Consumes the bytes of the next reply, which ends at offset `end`.
    #[inline]
    pub(crate) fn next_reply(&mut self, end: u32) -> &[u8] {
        let start = std::mem::replace(&mut self.reply_bytes_taken, end as usize);
        &self.reply_bytes[start..self.reply_bytes_taken]
    }

    /// Removes everything except replies.
    pub(crate) fn retain_replies(&mut self) {
        self.entries.retain(|entry| {
            matches!(entry, BatchEntry::Replies { .. } | BatchEntry::SingleReply { .. })
        });
        self.requests.clear();
        self.clients.clear();
        self.args.clear(BATCH_CAPACITY_KEPT_BYTES);
    }

    /// About how much memory it takes with its buffers.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.args.memory_bytes()
            + self.reply_bytes.capacity()
            + self.requests.capacity() * size_of::<ForwardedRequest>()
            + self.entries.capacity() * size_of::<BatchEntry>()
    }

    /// Empties the batch for reuse.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.args.clear(BATCH_CAPACITY_KEPT_BYTES);
        self.charge = None;
        self.reply_bytes.clear();
        self.reply_bytes.shrink_to(BATCH_CAPACITY_KEPT_BYTES);
        self.requests.clear();
        self.requests.shrink_to(BATCH_CAPACITY_KEPT_BYTES / size_of::<ForwardedRequest>());
        self.reply_spans.clear();
        self.reply_spans.shrink_to(BATCH_CAPACITY_KEPT_BYTES / size_of::<ReplySpan>());
        (self.reply_bytes_taken, self.requests_taken, self.replies_taken) = (0, 0, 0);
        self.entries.clear();
        self.clients.clear();
        (self.has_store_message, self.waited) = Default::default();
    }
}
