//! A shard's part in the transactions that have locks on it.
//!
//! Their writes go to the engine at once, but the effects stay in a [`Journal`]. At commit, the
//! append-only log, replicas, `WATCH` and client tracking get them all together. At rollback, the
//! old items are restored and nobody hears of anything.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;
use velodrome_commands::{LongPacked, Removal, Reversal};
use velodrome_engine::{Change as EngineChange, Effect, Lookups};
use velodrome_ids::{GroupId, ShardId, Slot};
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_ring::replication::Weight;
use velodrome_search::Scan;
use velodrome_transactions::{LockSet, Locks, Mode, Position, Undo};

use crate::cluster::replication::{Groups, Unavailable};
use crate::mail::batch::{Request, TransactionId};
use crate::mail::distributed::CommitId;
use crate::mail::groups::GroupSet;
use crate::mail::replication::Change;
use crate::mail::step::{DbKey, OpResult, StepResults, TransactionStep};
use crate::pubsub::events::Event;
use crate::tracking::{Reader, ReaderLimits};
use crate::transaction::parts::LockedPart;
use crate::transaction::sweep::{Swap, Sweep, SweptBytes};

/// The reply to a transaction whose locks another node has refused.
pub(crate) const CROWDED: &str =
    "TRYAGAIN Too many commands are waiting for a transaction on this key; try again";

/// The error for a transaction that does not fit, even with its overdraft.
pub(crate) const TOO_LARGE: &str = "OOM the transaction was rolled back because it writes too much beyond \
                                    'maxmemory': write less at a time";

/// The reply to a part of a transaction whose keys have just moved.
pub(crate) const MOVES: &str =
    "TRYAGAIN The keys of the transaction are moving to another node; try again";

/// The locks of one shard, and the transactions that hold them or wait for them.
#[derive(Debug, Default)]
pub(crate) struct Participants {
    pub(crate) locks: Locks<LockWaiter>,
    by_id: HashMap<TransactionId, Box<Participant>>,
    /// The transactions whose steps continue in this turn, and in the next.
    running: VecDeque<TransactionId>,
    paused: Vec<TransactionId>,
    /// The journal of the transaction whose operation runs now.
    active: Option<Box<Journal>>,
    /// Locks were released, so waiters may be next.
    has_released: bool,
    /// Locks were released since [`Participants::take_has_unlocked`].
    has_unlocked: bool,
    /// The latest time with which anything has run on this shard.
    latest_ms: u64,
    /// An ended participant, kept for its memory.
    spare: Option<Box<Participant>>,
}

/// What waits for locks.
#[derive(Debug)]
pub(crate) enum LockWaiter {
    /// A command that is not part of a transaction.
    Request { from: ShardId, request: Request, args: ArgumentBuffer },
    /// A part of a split command.
    Part(Box<LockedPart>),
    /// The next step of this transaction.
    Step(TransactionId),
    /// The snapshot, whose next slot has uncommitted changes.
    Snapshot,
    /// The running step of this transaction, a search, whose next slot has uncommitted changes.
    Search(TransactionId),
}

/// A [`LockWaiter::Request`] that has got its locks.
#[derive(Debug)]
pub(crate) struct LockedRequest {
    pub(crate) position: Position,
    pub(crate) from: ShardId,
    pub(crate) request: Request,
    pub(crate) args: ArgumentBuffer,
}

/// One transaction on one shard.
#[derive(Debug, Default)]
pub(crate) struct Participant {
    state: State,
    /// Its steps, oldest first. Only a remote coordinator's has more than one.
    pub(crate) steps: VecDeque<PendingStep>,
    /// `None` while it is active.
    journal: Option<Box<Journal>>,
    pub(crate) undo: Undo,
    /// The time at which it runs.
    pub(crate) now_ms: Option<u64>,
    /// Its locks are in the table. One that runs without interruption never needs them there.
    pub(crate) is_registered: bool,
    /// The groups that must confirm that what it has read is current.
    pub(crate) doubtful: Groups,
    /// The weight of its operations since it last paused.
    pub(crate) slice_ops: usize,
    /// Bytes that it has written beyond the memory limit.
    pub(crate) overdraft_bytes: u64,
    /// One of its writes has failed for lack of memory, even beyond the limit.
    pub(crate) has_lacked_memory: bool,
    /// Its keyspace hits and misses, which count at commit.
    pub(crate) lookups: Lookups,
    /// The error for all that follows, because its changes here had to be undone.
    pub(crate) failure: Option<&'static str>,
    /// Its coordinator spells operations as commands, and leaves notifications and blocked clients
    /// to this shard.
    pub(crate) speaks_commands: bool,
    /// One of its groups has changed its primary, or has changed under its locks.
    has_void_locks: bool,
    /// Its changes are in prepared records with this id.
    pub(crate) prepared: Option<CommitId>,
    /// When a distributed transaction's coordinator on another node first sent it a step.
    pub(crate) enlisted_ms: Option<u64>,
    /// It has got or used its transaction's clock.
    pub(crate) has_clock: bool,
}

/// What a participant is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    /// It waits for its next step, or for its end.
    #[default]
    Idle,
    /// Its first step waits for locks.
    Locking,
    /// Its first step has its locks.
    Running,
}

/// A step that has not ended.
#[derive(Debug)]
pub(crate) struct PendingStep {
    pub(crate) step: TransactionStep,
    pub(crate) next_op: usize,
    pub(crate) results: StepResults,
    /// The current operation, if it looks at every key.
    pub(crate) sweep: Option<Box<Sweep>>,
    /// The current operation, if it scans a search index.
    pub(crate) scan: Option<Box<(Scan, SweptBytes)>>,
    /// The current operation, if it is `SWAPDB` in a cluster.
    pub(crate) swap: Option<Box<Swap>>,
    /// The current operation, if it is long and has paused.
    pub(crate) long: Option<LongOperation>,
    /// Bytes of its replies so far.
    pub(crate) reply_bytes: usize,
    /// Its operations are spelt as commands.
    pub(crate) is_spelt: bool,
    /// It is refused as a whole if it needs memory that its shard lacks.
    pub(crate) needs_admission: bool,
    /// It ends with a commit.
    pub(crate) commits: bool,
}

/// A command on thousands of elements of one key, or on a long packed value.
#[derive(Debug)]
pub(crate) enum LongOperation {
    Read,
    Removal { removal: Removal, began_ns: u64 },
    Packed { work: Box<LongPacked>, began_ns: u64 },
}

impl PendingStep {
    /// Whether a step that is over may commit: no further round can follow, and no notification has
    /// to be published under its locks.
    pub(crate) fn can_commit(&self) -> bool {
        let StepResults { results, events, ready_keys, end, .. } = &self.results;
        self.step.may_commit
            && end.is_none()
            && events.is_empty()
            && ready_keys.is_empty()
            && !results.iter().any(|(_, result)| matches!(result, OpResult::LongValues))
    }

    pub(crate) fn new(step: TransactionStep) -> Self {
        Self {
            results: StepResults::new(step.transaction),
            step,
            next_op: 0,
            sweep: None,
            scan: None,
            swap: None,
            long: None,
            reply_bytes: 0,
            is_spelt: false,
            needs_admission: false,
            commits: false,
        }
    }
}

/// A transaction's locks on a shard, and the effects that it has not committed.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) position: Position,
    /// The locks that were granted.
    pub(crate) locks: LockSet,
    /// The current operation may remove expired items and fields, because undo covers its key.
    pub(crate) may_expire: bool,
    /// Only filled while somebody consumes effects.
    entries: Vec<Entry>,
    entries_bytes: usize,
    /// What its recorded changes add to the data of a replica.
    pub(crate) added_bytes: usize,
    has_written: bool,
    /// How many of its effects count as changes.
    pub(crate) changes: u64,
    /// Keys of its slots that were evicted, by physical database, each with the number of entries before that.
    evicted: BTreeMap<(u8, Box<[u8]>), usize>,
    pub(crate) events: Vec<Event>,
    pub(crate) ready_keys: Vec<DbKey>,
    /// What the running operation has for the undo log.
    pub(crate) reversals: Vec<Reversal>,
    /// Keys that tracking clients have read after its first write. They are registered after the
    /// earlier writes have been committed, which would end their tracking.
    pub(crate) reads: BTreeMap<Box<[u8]>, Vec<(Reader, ReaderLimits)>>,
    /// The groups that it has changed, and those that have refused it.
    changed_groups: GroupSet,
    refusals: Vec<(GroupId, Unavailable)>,
}

/// An effect, with what its consumers need to know about its command.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The physical database that its database had at the time; the transaction may swap it later.
    pub(crate) physical_db: u8,
    pub(crate) change: Change,
    /// The client, if it wants no invalidations for its own writes.
    pub(crate) writer: Option<Reader>,
    pub(crate) skips_watchers: bool,
}

impl Participants {
    /// Whether no transaction takes part here and no command waits.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.locks.is_idle() && self.by_id.is_empty()
    }

    /// Whether an effect may concern a transaction.
    #[inline]
    pub(crate) fn has_locks(&self) -> bool {
        self.active.is_some() || !self.locks.is_idle()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_released || !self.running.is_empty()
    }

    pub(crate) fn get(&mut self, id: TransactionId) -> Option<&mut Participant> {
        self.by_id.get_mut(&id).map(Box::as_mut)
    }

    /// Takes a participant out, to run or to end it.
    pub(crate) fn take(&mut self, id: TransactionId) -> Option<Box<Participant>> {
        self.by_id.remove(&id)
    }

    pub(crate) fn put(&mut self, id: TransactionId, participant: Box<Participant>) {
        assert!(self.by_id.insert(id, participant).is_none(), "it was taken out");
    }

    /// A participant without locks.
    pub(crate) fn create(&mut self, position: Position) -> Box<Participant> {
        let mut participant = self.spare.take().unwrap_or_default();
        participant.journal.get_or_insert_default().position = position;
        participant
    }

    /// Releases the locks of a participant that has committed or rolled back.
    pub(crate) fn retire(&mut self, mut participant: Box<Participant>) {
        if participant.is_registered {
            self.release(participant.journal().position);
        }
        let mut journal = participant.journal.take().expect("no operation runs");
        *journal = Journal::default();
        let mut undo = participant.undo;
        let mut steps = participant.steps;
        undo.clear();
        steps.clear();
        *participant =
            Participant { journal: Some(journal), undo, steps, ..Participant::default() };
        self.spare = Some(participant);
    }

    pub(crate) fn release(&mut self, position: Position) {
        self.locks.release(position);
        self.has_released |= self.locks.waiting() > 0;
        self.has_unlocked = true;
    }

    /// Whether locks were released since the last call.
    #[inline]
    pub(crate) fn take_has_unlocked(&mut self) -> bool {
        std::mem::take(&mut self.has_unlocked)
    }

    /// The next waiter that gets its locks.
    pub(crate) fn next_granted(&mut self) -> Option<(Position, LockWaiter)> {
        let granted = self.has_released.then(|| self.locks.next_granted()).flatten();
        self.has_released = granted.is_some();
        granted
    }

    /// Enters the locks of a participant into the table before anything else may run.
    pub(crate) fn register(&mut self, id: TransactionId) {
        if let Some(participant) = self.by_id.get_mut(&id) {
            participant.register(id, &mut self.locks);
        }
    }

    /// Lets a participant's step continue in the next turn.
    pub(crate) fn resume_later(&mut self, id: TransactionId) {
        self.paused.push(id);
    }

    pub(crate) fn next_running(&mut self) -> Option<TransactionId> {
        self.running.pop_front()
    }

    pub(crate) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Notes a clock with which commands are about to run.
    #[inline]
    pub(crate) fn see_time(&mut self, now_ms: u64) {
        self.latest_ms = self.latest_ms.max(now_ms);
    }

    /// Notes that an expired key was removed, which a write does without asking.
    #[cold]
    pub(crate) fn expired(&mut self, slot: Slot) {
        self.locks.record_expiry(slot, self.latest_ms);
    }

    pub(crate) fn begin_turn(&mut self, now_ms: u64) {
        self.see_time(now_ms);
        self.running.extend(self.paused.drain(..));
    }

    /// The participants for which `is_wanted` holds, in the order of their positions.
    pub(crate) fn ids(
        &self,
        is_wanted: impl Fn(TransactionId, &Participant) -> bool,
    ) -> Vec<TransactionId> {
        let wanted = self.by_id.iter().filter(|(id, participant)| is_wanted(**id, participant));
        let mut ids: Vec<_> = wanted.map(|(id, it)| (it.journal().position, *id)).collect();
        ids.sort_unstable_by_key(|(position, id)| (*position, id.shard, id.serial));
        ids.into_iter().map(|(_, id)| id).collect()
    }

    /// Directs the following effects to a participant's journal.
    pub(crate) fn activate(&mut self, participant: &mut Participant) {
        assert!(self.active.is_none(), "operations do not nest");
        self.active = participant.journal.take();
    }

    pub(crate) fn deactivate(&mut self, participant: &mut Participant) {
        participant.journal = self.active.take();
    }

    #[inline]
    pub(crate) fn active(&mut self) -> Option<&mut Journal> {
        self.active.as_deref_mut()
    }

    /// Whether an expired item of this slot may be removed. A transaction that has the slot may
    /// have seen it, and its clock stands still.
    pub(crate) fn may_expire(&mut self, slot: Slot, now_ms: u64) -> bool {
        let may_expire = match self.active.as_deref() {
            Some(journal) if journal.locks.covers(slot, Mode::Shared) => journal.may_expire,
            _ => !self.locks.is_held(slot),
        };
        if may_expire {
            self.locks.record_expiry(slot, now_ms);
        }
        may_expire
    }

    /// Tells the transactions that have a key's slot that the key was evicted.
    pub(crate) fn evicted(&mut self, physical_db: u8, slot: Slot, key: &[u8]) {
        let is_held = self.locks.is_held(slot);
        let others = self.by_id.values_mut().take_while(|_| is_held);
        let journals = others.filter_map(|it| it.journal.as_deref_mut());
        for journal in journals.chain(self.active.as_deref_mut()) {
            if journal.locks.covers(slot, Mode::Shared) {
                journal.evicted.insert((physical_db, key.into()), journal.entries.len());
            }
        }
    }

    /// Keeps the transactions that have locks in a group from committing across groups.
    pub(crate) fn void_locks(&mut self, group: GroupId) {
        for participant in self.by_id.values_mut() {
            let locks = &participant.journal().locks;
            participant.has_void_locks |= locks.whole_mode().is_some()
                || locks.slots().iter().any(|(slot, _)| slot.group() == group);
        }
    }

    /// Whether a transaction has uncommitted changes in a group.
    pub(crate) fn has_changed(&self, group: GroupId) -> bool {
        self.by_id.values().any(|it| it.journal().decision(group) == Some(Ok(())))
    }

    /// Whether a transaction has uncommitted changes for replicas.
    #[inline]
    pub(crate) fn has_any_changed(&self) -> bool {
        self.by_id.values().any(|it| !it.journal().changed_groups.is_empty())
    }

    /// The first slot from this one on that may have uncommitted changes.
    pub(crate) fn first_uncommitted_slot(&self, from: Slot) -> Option<Slot> {
        let journals = self.by_id.values().map(|it| it.journal()).filter(|it| it.has_written);
        let first_of = |journal: &Journal| match journal.locks.whole_mode() {
            Some(Mode::Exclusive) => Some(from),
            _ => {
                let mut slots = journal.locks.slots().iter();
                slots.find(|it| it.0 >= from && it.1 == Mode::Exclusive).map(|it| it.0)
            }
        };
        journals.filter_map(first_of).min()
    }
}

impl Participant {
    pub(crate) fn state(&self) -> State {
        self.state
    }

    pub(crate) fn set_state(&mut self, next: State) {
        let is_valid = matches!(
            (self.state, next),
            (State::Idle, State::Locking | State::Running)
                | (State::Running, State::Idle)
                | (State::Locking, State::Running)
        );
        assert!(is_valid, "a participant cannot go from {:?} to {next:?}", self.state);
        self.state = next;
    }

    pub(crate) fn journal(&self) -> &Journal {
        self.journal.as_ref().expect("no operation of it runs")
    }

    pub(crate) fn journal_mut(&mut self) -> &mut Journal {
        self.journal.as_mut().expect("no operation of it runs")
    }

    /// Whether it has all its changes, and its locks have kept all other writers out.
    pub(crate) fn is_intact(&self) -> bool {
        self.failure.is_none() && !self.has_void_locks && self.steps.is_empty()
    }

    /// Enters the locks that it took while the table was empty.
    pub(crate) fn register(&mut self, id: TransactionId, locks: &mut Locks<LockWaiter>) {
        if !std::mem::replace(&mut self.is_registered, true) && !self.journal().locks.is_empty() {
            let Journal { position, locks: held, .. } = self.journal();
            let granted = locks.acquire(*position, held.clone(), LockWaiter::Step(id));
            assert!(granted.is_some(), "nothing else has run since it took them");
        }
    }
}

impl Journal {
    /// Records an effect of the running operation; `entry` is needed if effects have consumers.
    pub(crate) fn record(&mut self, entry: Option<Entry>) {
        self.has_written = true;
        if let Some(entry) = entry {
            self.entries_bytes += entry.change.bytes();
            self.entries.push(entry);
        }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.has_written
    }

    pub(crate) fn entries_bytes(&self) -> usize {
        self.entries_bytes
    }

    /// Whether any key of its slots was evicted.
    pub(crate) fn has_evictions(&self) -> bool {
        !self.evicted.is_empty()
    }

    pub(crate) fn was_evicted(&self, physical_db: u8, key: &[u8]) -> bool {
        self.evicted.contains_key(&(physical_db, Box::from(key)))
    }

    /// The evicted keys, each with its physical database.
    pub(crate) fn evicted_keys(&self) -> impl Iterator<Item = &(u8, Box<[u8]>)> {
        self.evicted.keys()
    }

    /// The effects to commit. Those on keys that were evicted afterwards are left out, because
    /// consumers have had the eviction already.
    pub(crate) fn effects(&self) -> impl Iterator<Item = (&Entry, Effect<'_>)> {
        self.entries.iter().enumerate().flat_map(move |(at, entry)| {
            let stands = move |effect: &Effect<'_>| {
                let is_exempt = self.evicted.is_empty()
                    || matches!(
                        effect.change,
                        EngineChange::Flushed | EngineChange::Swapped { .. }
                    );
                let key = || (entry.physical_db, Box::from(effect.key().unwrap_or_default()));
                is_exempt || self.evicted.get(&key()).is_none_or(|before| at >= *before)
            };
            entry.change.effects().filter(stands).map(move |effect| (entry, effect))
        })
    }

    /// Forgets all effects, because they were undone.
    pub(crate) fn discard(&mut self) {
        let position = self.position;
        let locks = std::mem::take(&mut self.locks);
        *self = Self { position, locks, ..Self::default() };
    }

    /// Whether it may change a group, if that has been decided. Its first write decides for all.
    pub(crate) fn decision(&self, group: GroupId) -> Option<Result<(), Unavailable>> {
        let refusal = self.refusals.iter().find(|(other, _)| *other == group);
        refusal.map(|it| Err(it.1)).or(self.changed_groups.contains(group).then_some(Ok(())))
    }

    /// Records that a group has refused its first write.
    pub(crate) fn refuse(&mut self, group: GroupId, reason: Unavailable) {
        self.refusals.push((group, reason));
    }

    /// Records that a slot's group has uncommitted changes.
    pub(crate) fn changed_slot(&mut self, slot: Slot) {
        if self.decision(slot.group()).is_none() {
            self.changed_groups.add(slot.group());
        }
    }

    pub(crate) fn changed_groups(&self) -> GroupSet {
        self.changed_groups
    }
}
