//! The state that a transaction's future shares with the event loop that polls it.
//!
//! The future never touches the shard. It leaves [`Action`]s here and waits until their results
//! have been filled in.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use smallvec::SmallVec;
use velodrome_commands::{ErrorKind, ExecContext, PairLimits};
use velodrome_config::Consistency;
use velodrome_engine::DatabaseSet;
use velodrome_ids::{GroupId, ShardId, ShardRange, Slot};
use velodrome_metrics::slow_log::Thresholds;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{ArgumentBuffer, Proto};
use velodrome_ring::indexes::IndexEdit;
use velodrome_ring::replication::Member;
use velodrome_scripts::Script;
use velodrome_transactions::{Position, Reply, Source};

use crate::durability::aof::Durability;
use crate::limits::WAIT_GRACE_MS;
use crate::mail::batch::{Caller, Message, Request, Scope, Ticket, TransactionId};
use crate::mail::client::Client;
use crate::mail::distributed::Veto;
use crate::mail::groups::GroupSet;
use crate::mail::routes::Routes;
use crate::mail::step::{Abort, DbKey, Ending, OpResult, Parked, StepResults, TransactionStep};
use crate::pubsub::events::Event;
use crate::transaction::busy::BusyGuard;
use crate::transaction::job::Resolution;
use crate::transaction::reply_size::ReplySize;
use crate::transaction::side_effects::SideEffects;

/// What a future asks of the event loop.
#[derive(Debug)]
pub(crate) enum Action {
    /// Sends an attempt's first steps. They get its position.
    Begin(SmallVec<(ShardId, TransactionStep), 1>),
    /// Runs a further step on a shard of this node.
    Step(ShardId, TransactionStep),
    /// Ends an attempt on a shard of this node.
    End(ShardId, TransactionId, Ending),
    /// Sends any other message, to a shard of any node.
    Send(ShardId, Message),
    /// Runs a command about the connection or the node. The reply is operation `part`.
    Local { part: u32, command: Box<LocalCommand> },
    /// Registers the blocked client on the shards of its keys.
    Park(Parked),
    /// Publishes the side effects of the attempt that commits.
    Commit(SideEffects),
    /// Writes the audit record of an administrative command of `EXEC` or of a script.
    Audit(Option<Arc<Client>>, &'static Spec, Source),
    /// Reserves an entry of the node's log for an attempt, which in a cluster has run in this epoch.
    Reserve { epoch: Option<u32>, stores: u16 },
    /// Answers a request once all entries so far are so durable.
    AwaitLog(Durability, Request),
    /// Has another transaction finish an atomic commit.
    Resolve(Resolution),
    /// Ends the snapshot with this id.
    EndSnapshot(u64),
    /// Lets other work run first.
    Yield,
    /// Waits until the routes or the links may have changed, and renews the [`View`].
    Delay,
    /// Waits until all shards know that writes to the client's slots must be transactions.
    AwaitAnnouncement,
    /// Renews the [`View`] for another attempt.
    Restart,
    /// Restarts before anything else runs, so that an attempt on this shard alone keeps its position.
    RestartAt(Position),
    /// Waits for a [`Wake`]. A client that is not registered with its keys polls.
    WaitForKeys { is_registered: bool },
}

/// A command that only the coordinator's shard can answer.
#[derive(Debug)]
pub(crate) enum LocalCommand {
    /// One that was queued by `MULTI`.
    OnConnection(ArgumentBuffer),
    /// Only reports the client's state, which another thread may have changed.
    ReadClient,
    /// One that a script calls, or could call.
    ForScript { args: ArgumentBuffer, proto: Proto, now_ms: u64 },
    /// The cluster-wide part of a CONFIG SET. The control thread answers; see `Operation::Configure`.
    ConfigureCluster { args: ArgumentBuffer, scope: Scope },
    /// A change of the search indexes, which another thread makes and answers.
    ChangeIndexes(IndexEdit),
    /// Brings the metrics that a question needs up to date. The reply lists the shards of this node that
    /// must be asked for theirs.
    RefreshMetrics { args: ArgumentBuffer, is_in_transaction: bool },
    /// Answers that question, given the replies of the shards that were asked.
    Answer { args: ArgumentBuffer, parts: Vec<Vec<u8>>, proto: Proto },
    /// One whose reply is composed of all shards' parts.
    Compose { args: ArgumentBuffer, parts: Vec<Vec<u8>>, proto: Proto },
}

/// Why a blocked client's transaction goes on.
#[derive(Debug)]
pub(crate) enum Wake {
    /// It was served, or has timed out.
    Reply(Reply),
    /// A key of another node is ready.
    KeyReady,
    /// Its registrations may be lost, so it must try again.
    Retry,
}

/// The shard as an attempt sees it.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) shard: ShardId,
    pub(crate) routes: Arc<Routes>,
    /// The nodes that can be sent to.
    pub(crate) links: Vec<Member>,
    pub(crate) ctx: ExecContext,
    pub(crate) collection_seed: u64,
    pub(crate) pair_limits: PairLimits,
    pub(crate) is_replicated: bool,
    /// This node, once it has joined its cluster.
    pub(crate) member: Option<Member>,
    /// The node's default consistency level.
    pub(crate) consistency: Consistency,
    /// What replies to writes wait for; `None` without the append-only log.
    pub(crate) promise: Option<Durability>,
    /// The eviction policy or kept databases may leave a shard full.
    pub(crate) can_reject_writes: bool,
    pub(crate) kept_databases: DatabaseSet,
    /// The kept databases, if they have reached their limit.
    pub(crate) full_databases: DatabaseSet,
    /// The memory limit is so low that every write is refused.
    pub(crate) is_starved: bool,
    /// `min-replicas-to-write` refuses writes.
    pub(crate) lacks_replicas: bool,
    /// The slow log's thresholds on the client's node.
    pub(crate) thresholds: Thresholds,
    /// How long a transaction may wait for keys that no node serves.
    pub(crate) retry_timeout_ms: u64,
}

impl View {
    pub(super) fn reaches(&self, shard: ShardId) -> bool {
        self.routes.is_local(shard)
            || self.routes.peer(shard).is_some_and(|peer| self.links.contains(&peer.member))
    }

    pub(super) fn level_of(&self, caller: &Caller) -> Consistency {
        caller.consistency.unwrap_or(self.consistency)
    }

    /// The primaries of these groups in ascending order, each with its groups. `NO_ADDRESS` has those
    /// without one.
    pub(super) fn primaries(&self, groups: GroupSet) -> Vec<(ShardId, GroupSet)> {
        let mut primaries = BTreeMap::<ShardId, GroupSet>::new();
        for group in groups.iter() {
            let shard = self.routes.shard_of(group.first_slot());
            primaries.entry(shard).or_default().add(group);
        }
        primaries.into_iter().collect()
    }

    /// The groups that a shard is the primary of, with their epochs.
    pub(super) fn epochs_of(&self, shard: ShardId) -> Vec<(GroupId, u32)> {
        let groups = GroupId::all().zip(self.routes.cluster.iter().flat_map(|it| &it.groups));
        let own = groups.filter(|(group, _)| self.routes.shard_of(group.first_slot()) == shard);
        own.map(|(group, state)| (group, state.configuration.epoch)).collect()
    }

    /// The shards within a scope that can be reached.
    pub(super) fn shards_within(&self, scope: Scope) -> Vec<ShardId> {
        let shards = self.routes.within(scope, &self.shard).iter().copied();
        shards.filter(|shard| self.reaches(*shard)).collect()
    }
}

/// A script that has yielded, as `SCRIPT KILL` and `FUNCTION STATS` see it.
#[derive(Debug)]
pub(crate) struct LongScript {
    pub(crate) script: Script,
    pub(crate) args: ArgumentBuffer,
    pub(crate) began_ms: u64,
    pub(crate) has_written: bool,
    pub(crate) is_killed: bool,
    pub(crate) busy: Option<BusyGuard>,
}

/// What the coordinator knows of a participant of its attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ParticipantStatus {
    pub(super) shard: ShardId,
    pub(super) has_changes: bool,
    pub(super) changed_groups: GroupSet,
}

impl ParticipantStatus {
    /// Whether it has changes for replicas.
    pub(super) fn has_written(&self) -> bool {
        !self.changed_groups.is_empty()
    }

    /// Whether it has changes for them or for the files.
    pub(super) fn fills_entry(&self) -> bool {
        self.has_changes || self.has_written()
    }
}

/// What is left of a write without locks, some of whose keys had moved. Its next attempt must not
/// repeat the rest.
#[derive(Debug)]
pub(super) struct Remainder {
    /// The indices of the keys that are not written yet.
    pub(super) indices: BTreeSet<u32>,
    /// The count for the others.
    pub(super) sum: i64,
}

/// The state that a transaction's future shares with the event loop.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// The transaction, which gets the results of all its attempts.
    pub(super) id: TransactionId,
    /// The ids by which participants know the current attempt, and the next. They differ, so that a
    /// late message cannot reach a later attempt.
    pub(crate) attempt: TransactionId,
    pub(crate) next_attempt: TransactionId,
    pub(crate) view: View,
    /// The shard's clocks as of the current poll.
    pub(crate) now_ms: u64,
    pub(crate) now_ns: u64,
    /// When the current attempt got its first locks, or began a search.
    pub(crate) began_ns: Option<u64>,
    pub(crate) actions: VecDeque<Action>,
    pub(crate) script: Option<LongScript>,
    pub(crate) wake: Option<Wake>,
    /// The result of [`Action::Reserve`].
    pub(crate) reserved: Option<u64>,
    /// The current attempt may park its client; see [`Action::AwaitAnnouncement`].
    pub(crate) may_park: bool,
    /// The client's state after a command about its connection.
    pub(crate) connection: Option<(Caller, Arc<Client>)>,
    /// For `WAIT`: the groups that the connection may have written.
    pub(crate) written_groups: GroupSet,
    /// For `WAIT`: it ends before its timeout, with this error or with the count so far.
    pub(super) wait_end: Option<Option<String>>,
    /// Its client's node was lost, so it makes no further attempt.
    pub(crate) is_abandoned: bool,
    /// When an attempt was first delayed because a node could not be reached.
    pub(super) delayed_since_ms: Option<u64>,
    /// It has used keys of another node for a tracking client that this shard does not have.
    pub(crate) has_untracked_keys: bool,
    /// The slots whose hits and misses a read without locks has counted before it failed.
    pub(super) counted_slots: BTreeSet<Slot>,
    pub(super) remainder: Option<Box<Remainder>>,
    /// When the current round ends without the results that are missing.
    pub(super) round_until_ms: Option<u64>,
    /// The operations that then get an empty reply. Without any, the attempt is aborted.
    optional_parts: Vec<u32>,
    /// The atomic commit has lacked a vote, so only a quorum is known to have it.
    pub(super) has_inquired: bool,
    pub(super) participants: SmallVec<ParticipantStatus, 2>,
    /// The attempt's position on this node, once its first steps here have ended.
    pub(super) position: Option<Position>,
    /// The time that the attempt sees, once it has its locks.
    pub(crate) clock_ms: Option<u64>,
    pub(super) abort: Option<Abort>,
    /// The error of [`Abort::Vetoed`].
    pub(super) veto: String,
    pub(super) events: Vec<(u32, Event)>,
    pub(super) ready_keys: Vec<(u32, DbKey)>,
    /// The results of the current round. Operations are numbered through all rounds and attempts,
    /// so a late result is recognised.
    results: Vec<Option<OpResult>>,
    first_part: u32,
    missing: usize,
    /// Steps that have not been answered.
    open: usize,
    /// The shards of other nodes that were sent to.
    remote_shards: Vec<ShardId>,
    pub(crate) reply_size: ReplySize,
}

impl Exchange {
    pub(crate) fn new(id: TransactionId, view: View) -> Self {
        Self {
            id,
            attempt: id,
            next_attempt: id,
            now_ms: view.ctx.now_ms,
            view,
            now_ns: 0,
            began_ns: None,
            actions: VecDeque::new(),
            script: None,
            wake: None,
            reserved: None,
            may_park: false,
            connection: None,
            written_groups: GroupSet::default(),
            wait_end: None,
            is_abandoned: false,
            delayed_since_ms: None,
            has_untracked_keys: false,
            counted_slots: BTreeSet::new(),
            remainder: None,
            round_until_ms: None,
            optional_parts: Vec::new(),
            has_inquired: false,
            participants: SmallVec::new(),
            position: None,
            clock_ms: None,
            abort: None,
            veto: String::new(),
            events: Vec::new(),
            ready_keys: Vec::new(),
            results: Vec::new(),
            first_part: 0,
            missing: 0,
            open: 0,
            remote_shards: Vec::new(),
            reply_size: ReplySize::default(),
        }
    }

    /// Rolls the current attempt back when it is next polled; the client gets this error.
    pub(crate) fn refuse(&mut self, text: &'static str) {
        self.abort.get_or_insert(Abort::Refused(text));
    }

    /// Forgets the previous attempt.
    pub(super) fn begin_attempt(&mut self) {
        assert!(self.participants.is_empty(), "the previous attempt has ended everywhere");
        (self.position, self.clock_ms, self.began_ns) = (None, None, None);
        (self.attempt, self.abort, self.script, self.open) = (self.next_attempt, None, None, 0);
        self.events.clear();
        self.ready_keys.clear();
        self.remote_shards.clear();
        self.end_time_limit();
        self.begin_round();
        self.reply_size = ReplySize::default();
    }

    /// Forgets the results of the previous round.
    pub(super) fn begin_round(&mut self) {
        self.first_part = self.first_part.wrapping_add(self.results.len() as u32);
        self.results.clear();
        self.missing = 0;
    }

    /// Numbers another operation of this round.
    pub(super) fn add_part(&mut self) -> Ticket {
        self.results.push(None);
        self.missing += 1;
        let part = self.first_part.wrapping_add(self.results.len() as u32 - 1);
        Ticket::TransactionPart { transaction: self.id, part }
    }

    /// Takes the result of this round's operation at `index`.
    pub(super) fn take_result(&mut self, index: usize) -> OpResult {
        self.results[index].take().expect("the round is over, and a result is taken once")
    }

    /// The replies of the current round.
    pub(super) fn replies(&self) -> impl Iterator<Item = &[u8]> {
        self.results.iter().filter_map(|result| match result {
            Some(OpResult::Reply { bytes, .. }) => Some(&bytes[..]),
            _ => None,
        })
    }

    /// Begins a round that only the loss of its own receivers cuts short.
    pub(super) fn begin_lone_round(&mut self) {
        self.remote_shards.clear();
        self.abort = None;
        self.begin_round();
    }

    /// Takes the replies of such a round to `count` requests; `None` for those lost or never sent.
    pub(super) fn take_lone_replies(&mut self, count: usize) -> Vec<Option<Vec<u8>>> {
        let reply_at = |index| match self.results.get_mut(index).and_then(Option::take) {
            Some(OpResult::Reply { bytes, .. }) => Some(bytes),
            _ => None,
        };
        let replies = (0..count).map(reply_at).collect();
        self.begin_lone_round();
        replies
    }

    /// Ends a `WAIT` as if its time were up. A round that has just begun still gets its counts.
    pub(crate) fn end_wait(&mut self, error: Option<String>) {
        self.wait_end.get_or_insert(error);
        self.round_until_ms = self.round_until_ms.map(|it| it.min(self.now_ms + WAIT_GRACE_MS));
    }

    /// Whether the current round has a time limit that has passed.
    pub(crate) fn is_round_overdue(&self, now_ms: u64) -> bool {
        self.round_until_ms.is_some_and(|until_ms| until_ms <= now_ms)
    }

    /// Stops waiting for the results of the current round.
    pub(crate) fn end_round(&mut self) {
        if self.optional_parts.is_empty() {
            self.abort = Some(Abort::Unserved);
        }
        for part in std::mem::take(&mut self.optional_parts) {
            self.fill(part, OpResult::reply(Vec::new()));
        }
        self.round_until_ms = None;
    }

    /// Forgets the time limit of a round that is over.
    pub(super) fn end_time_limit(&mut self) {
        self.round_until_ms = None;
        self.optional_parts.clear();
    }

    /// Replaces a result that was taken.
    pub(super) fn put_back(&mut self, index: usize, result: OpResult) {
        self.results[index] = Some(result);
    }

    /// The index of an operation within the current round.
    pub(super) fn index_of(&self, part: u32) -> usize {
        part.wrapping_sub(self.first_part) as usize
    }

    /// Stops waiting for the operations of a round that is not sent yet, and returns their number.
    pub(super) fn hold_round(&mut self) -> usize {
        std::mem::take(&mut self.missing)
    }

    pub(super) fn resume_round(&mut self, held: usize) {
        self.missing += held;
    }

    /// Records that a step or a lock request awaits its answer from this shard. Returns whether it
    /// is the attempt's first there.
    pub(super) fn open(&mut self, shard: ShardId) -> bool {
        let is_first = self.participants.iter().all(|it| it.shard != shard);
        if is_first {
            self.participants.push(ParticipantStatus { shard, ..ParticipantStatus::default() });
        }
        self.open += 1;
        is_first
    }

    /// Queues a message, and remembers a receiver whose node may be lost.
    pub(super) fn send(&mut self, to: ShardId, message: Message) {
        if !self.view.routes.is_local(to) && !self.remote_shards.contains(&to) {
            self.remote_shards.push(to);
        }
        self.actions.push_back(Action::Send(to, message));
    }

    /// Lets the round wait for these operations only this long.
    pub(super) fn make_optional(&mut self, parts: impl Iterator<Item = u32>, wait_ms: u64) {
        self.round_until_ms = Some(self.now_ms + wait_ms);
        self.optional_parts.extend(parts);
    }

    /// Whether all answers that the future waits for have arrived.
    pub(crate) fn is_answered(&self) -> bool {
        self.open == 0 && (self.missing == 0 || self.abort.is_some())
    }

    /// Whether this operation belongs to the current round and has no result yet.
    pub(crate) fn awaits(&self, part: u32) -> bool {
        matches!(self.results.get(self.index_of(part)), Some(None))
    }

    /// Stores the result of an operation, or an error if it is too large, unless it is not awaited.
    pub(crate) fn fill(&mut self, part: u32, mut result: OpResult) {
        if !self.awaits(part) {
            return;
        }
        let size = &mut self.reply_size;
        let limit = self.view.ctx.result_limit;
        match &result {
            OpResult::Reply { bytes, value, .. }
                if let Err(over) = size.add_reply(bytes, value.as_ref(), limit) =>
            {
                result = OpResult::reply(Reply::of(Proto::Resp2, |out| over.write(out)).bytes);
            }
            OpResult::Output(Ok(output))
                if let Err(over) = size.add_items(output.len_bytes(), limit) =>
            {
                result = OpResult::Output(Err(over.into()));
            }
            _ => {}
        }
        self.put_back(self.index_of(part), result);
        self.missing -= 1;
    }

    /// Takes what a participant has reported.
    pub(crate) fn take_report(&mut self, from: ShardId, mut report: StepResults) {
        report.results.drain(..).for_each(|(part, result)| self.fill(part, result));
        self.events.append(&mut report.events);
        self.ready_keys.append(&mut report.ready_keys);
        match report.end {
            None => {}
            Some(Err(abort)) => self.answer(Err(abort)),
            Some(Ok(end)) => {
                // Once all declared locks are held, no shard has seen a later time than this.
                self.clock_ms = self.clock_ms.max(Some(end.now_ms));
                self.position = Some(end.position);
                // The loss of a node ends an attempt before its other steps are answered.
                for participant in self.participants.iter_mut().filter(|it| it.shard == from) {
                    (participant.has_changes, participant.changed_groups) =
                        (end.has_changes, end.changed_groups);
                }
                self.participants.retain(|it| it.shard != from || !end.has_committed);
                self.answer(Ok(()));
            }
        }
    }

    /// Takes the end of a step on another node.
    pub(crate) fn take_step_end(&mut self, from: ShardId, outcome: Result<GroupSet, Veto>) {
        let outcome = outcome.map_err(|veto| match veto {
            Veto::Conflict => Abort::Conflict,
            Veto::Evicted => Abort::Evicted,
            Veto::Unserved => Abort::Unserved,
            Veto::WatchedKeyChanged => Abort::WatchedKeyChanged,
            Veto::Refused(text) if ErrorKind::of(text.as_bytes()) == ErrorKind::Delayed => {
                Abort::Delayed
            }
            Veto::Refused(text) => {
                self.veto = text;
                Abort::Vetoed
            }
        });
        let participant = self.participants.iter_mut().find(|it| it.shard == from);
        if let Some((participant, groups)) = participant.zip(outcome.ok()) {
            participant.changed_groups = groups;
        }
        self.answer(outcome.map(|_| ()));
    }

    /// Records the answer to a step or a lock request.
    pub(crate) fn answer(&mut self, outcome: Result<(), Abort>) {
        // Another node may answer twice.
        self.open = self.open.saturating_sub(1);
        self.abort = self.abort.or(outcome.err());
    }

    /// Aborts the attempt if it involves one of these shards. Returns whether it does.
    pub(crate) fn lose(&mut self, shards: ShardRange) -> bool {
        let is_involved = self.remote_shards.iter().any(|shard| shards.contains(*shard));
        if is_involved {
            self.abort = Some(Abort::NodeLost);
            if self.participants.iter().any(|it| shards.contains(it.shard)) {
                self.open = 0;
            }
        }
        is_involved
    }
}

/// A handle to an [`Exchange`].
#[derive(Clone, Debug)]
pub(crate) struct ExchangeHandle(Rc<RefCell<Exchange>>);

impl ExchangeHandle {
    pub(crate) fn new(exchange: Exchange) -> Self {
        Self(Rc::new(RefCell::new(exchange)))
    }

    /// The exchange. It must be dropped before the future waits.
    #[inline]
    pub(crate) fn get(&self) -> RefMut<'_, Exchange> {
        self.0.borrow_mut()
    }

    pub(crate) fn next_action(&self) -> Option<Action> {
        self.get().actions.pop_front()
    }

    pub(super) fn push(&self, action: Action) {
        self.get().actions.push_back(action);
    }

    /// Hands the queued actions to the event loop, which polls again once they are answered.
    pub(super) async fn flush(&self) {
        let mut has_waited = false;
        let wait = |_: &mut Context<'_>| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        };
        poll_fn(wait).await;
    }

    /// Queues an action, and flushes.
    pub(super) fn perform(&self, action: Action) -> impl Future<Output = ()> {
        self.push(action);
        self.flush()
    }

    /// Aborts the attempt. It never returns, because [`Self::unless_aborted`] drops its caller.
    pub(super) async fn abort<T>(&self, abort: Abort) -> T {
        self.get().abort = Some(abort);
        std::future::pending().await
    }

    /// Runs an attempt until it ends or is aborted.
    pub(super) async fn unless_aborted<T>(&self, run: impl Future<Output = T>) -> Result<T, Abort> {
        let mut run = std::pin::pin!(run);
        let abort = || self.get().abort.map_or(Poll::Pending, |abort| Poll::Ready(Err(abort)));
        poll_fn(|context| match abort() {
            Poll::Pending => match run.as_mut().poll(context) {
                Poll::Ready(output) => Poll::Ready(Ok(output)),
                Poll::Pending => abort(),
            },
            aborted => aborted,
        })
        .await
    }
}
