//! The transactions that one shard coordinates.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use smallvec::SmallVec;
use velodrome_ids::{ShardId, Slot};
use velodrome_net::ConnId;
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_transactions::{Position, Reply};

use crate::limits::DRAIN_MS_MAX;
use crate::mail::batch::{Request, TransactionId};
use crate::mail::step::Parked;
use crate::transaction::exchange::{Exchange, ExchangeHandle};
use crate::transaction::job::Job;

const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the \
                          dataset. You can either wait the script termination or kill the server in \
                          a hard way using the SHUTDOWN NOSAVE command.";
const STOPPING: &str = "ERR the script was rolled back because the node is shutting down";

/// The transactions in progress, by id.
#[derive(Default)]
pub(crate) struct Transactions {
    entries: Vec<Option<Box<Transaction>>>,
    free: Vec<u32>,
    serial: u32,
    /// Those that can go on, oldest first.
    runnable: VecDeque<TransactionId>,
    /// Those that wait for the routes or the links to change, or for other shards' turns to end.
    delayed: Vec<TransactionId>,
    /// Those that are doing long work, oldest first. Only the first goes on, which bounds the memory
    /// of their unfinished results.
    long_work: VecDeque<TransactionId>,
    pause: PauseSignal,
    /// When blocked clients time out.
    deadlines: BTreeSet<(u64, TransactionId)>,
    /// How many are parked.
    parked: usize,
    /// The memory of the replies that they are assembling.
    reply_bytes: usize,
}

/// The waker of all transactions. The event loop knows what they wait for, so a future uses it only
/// to wake itself, between two steps of long work.
struct PauseSignal {
    is_woken: Arc<Woken>,
    waker: Waker,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Default for PauseSignal {
    fn default() -> Self {
        let is_woken = Arc::<Woken>::default();
        Self { waker: is_woken.clone().into(), is_woken }
    }
}

/// How far a poll has taken a transaction.
pub(crate) enum Polled {
    Ended(Reply),
    /// It needs the results of its actions.
    Waiting,
    /// It is between two steps of long work, and can go on.
    Paused,
    /// Its long work must wait for that of others.
    Queued,
}

/// One transaction, as its shard's event loop sees it.
pub(crate) struct Transaction {
    id: TransactionId,
    pub(crate) job: Rc<Job>,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) recipient: Recipient,
    /// When its request started waiting.
    pub(crate) since_ns: u64,
    pub(crate) blocking: Option<Blocking>,
    /// Its next poll begins another attempt, which needs the current view of the shard.
    pub(crate) is_between_attempts: bool,
    /// It only waits until its changes will last.
    pub(crate) has_committed: bool,
    future: Pin<Box<dyn Future<Output = Reply>>>,
    state: State,
    counted_bytes: usize,
}

/// Who gets a transaction's reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
    /// A client of this shard; `reply_index` is reserved once the transaction has to wait.
    Client { conn: ConnId, reply_index: Option<u32> },
    /// The shard that has forwarded a script or a long command.
    Shard { from: ShardId, request: Request },
    /// It only serves blocked clients, or resolves a commit.
    Nobody,
}

/// Where a transaction begins in the node's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// At the newest position, if this shard can acquire all its stores.
    Now,
    /// At this position, which must be free, if all its keys are on this shard.
    At(Position),
    /// Like `Now`, for a blocking command that is known to find nothing there.
    Parked,
    /// In the batches that leave next.
    Later,
}

/// What a transaction is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Nothing: it is being polled.
    Running,
    /// Its turn.
    Runnable,
    /// Answers to its messages.
    Awaiting,
    /// New routes or links, or the end of other shards' turns.
    Delayed,
    /// The end of other transactions' long work.
    Queued,
    /// A key that becomes ready.
    Parked,
}

/// The state of a blocking command's client.
#[derive(Debug, Default)]
pub(crate) struct Blocking {
    pub(crate) since_ms: u64,
    pub(crate) until_ms: Option<u64>,
    pub(crate) claim: Claim,
    /// The command with which it is registered, and the shards where it is.
    pub(crate) registered: Option<(Parked, SmallVec<ShardId, 2>)>,
    /// The slots whose writers it has told to become transactions.
    pub(crate) announced: SmallVec<Slot, 2>,
    /// The shards, each with its turn, that may send such writes without knowing that.
    pub(crate) unaware_turns: Vec<(ShardId, u64)>,
    /// No shard would tell it of a ready key, so it tries again at every tick.
    pub(crate) must_poll: bool,
    /// Its wait is over, unless it is being served.
    pub(crate) end: Option<WaitEnd>,
}

/// How a blocking command ends that has not been served.
#[derive(Debug)]
pub(crate) enum WaitEnd {
    /// With a null reply.
    Timeout,
    Error(String),
    /// Without a reply. Its connection closes, and has run no later command.
    Close,
}

/// Whether a transaction may serve a blocked client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Claim {
    /// No: it is running its command, or has its reply.
    #[default]
    Busy,
    Free,
    /// One is serving it, so it can neither time out nor try again.
    Claimed,
}

impl Transaction {
    /// A transaction that is about to be polled.
    pub(crate) fn new(
        id: TransactionId,
        job: Rc<Job>,
        exchange: ExchangeHandle,
        recipient: Recipient,
        future: Pin<Box<dyn Future<Output = Reply>>>,
    ) -> Self {
        Self {
            id,
            job,
            exchange,
            recipient,
            since_ns: 0,
            blocking: None,
            is_between_attempts: false,
            has_committed: false,
            future,
            state: State::Running,
            counted_bytes: 0,
        }
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Whether it is a `WAIT` or `WAITAOF` in a cluster.
    pub(crate) fn awaits_replicas(&self) -> bool {
        self.blocking.is_none() && self.is_blocked() && self.exchange.get().view.is_replicated
    }

    /// Whether it may wait for ever, and has read nothing that its reply will contain.
    pub(crate) fn is_blocked(&self) -> bool {
        match &self.blocking {
            Some(blocking) => {
                matches!(self.state, State::Parked | State::Delayed)
                    && blocking.claim != Claim::Claimed
            }
            None => {
                self.job.command().is_some_and(|(spec, _)| matches!(spec.name, "wait" | "waitaof"))
            }
        }
    }
}

impl Transactions {
    /// How many are in progress, blocked clients included.
    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(crate) fn parked(&self) -> usize {
        self.parked
    }

    /// Whether any waits for something that comes soon.
    pub(crate) fn are_under_way(&self) -> bool {
        self.len() > self.parked + self.delayed.len()
    }

    /// Whether one of those may write.
    pub(crate) fn has_writer(&self) -> bool {
        let mut all = self.entries.iter().flatten();
        all.any(|it| !matches!(it.state, State::Parked | State::Delayed) && it.job.may_write())
    }

    pub(crate) fn has_runnable(&self) -> bool {
        !self.runnable.is_empty()
    }

    pub(crate) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// The id for the next transaction, which [`Transactions::insert`] must then be given.
    pub(crate) fn next_id(&mut self, shard: ShardId) -> TransactionId {
        let table_index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            (self.entries.len() - 1) as u32
        });
        self.serial = self.serial.wrapping_add(1);
        TransactionId { shard, table_index, serial: self.serial }
    }

    /// The id for another attempt of a transaction.
    pub(crate) fn next_attempt(&mut self, id: TransactionId) -> TransactionId {
        self.serial = self.serial.wrapping_add(1);
        TransactionId { serial: self.serial, ..id }
    }

    /// The transaction whose current attempt this is.
    pub(crate) fn of_attempt(&self, attempt: TransactionId) -> Option<TransactionId> {
        let transaction = self.entries.get(attempt.table_index as usize)?.as_deref()?;
        (transaction.exchange.get().attempt == attempt).then_some(transaction.id)
    }

    pub(crate) fn insert(&mut self, transaction: Transaction) {
        let id = transaction.id;
        let until_ms = transaction.blocking.as_ref().and_then(|it| it.until_ms);
        self.deadlines.extend(until_ms.map(|until_ms| (until_ms, id)));
        self.entries[id.table_index as usize] = Some(Box::new(transaction));
    }

    /// Runs a transaction's future until it waits or pauses.
    pub(crate) fn poll(&mut self, id: TransactionId) -> Polled {
        let transaction =
            self.entries[id.table_index as usize].as_mut().expect("it is in progress");
        assert_eq!(transaction.state, State::Running);
        let PauseSignal { is_woken, waker } = &self.pause;
        is_woken.0.store(false, Ordering::Relaxed);
        let polled = transaction.future.as_mut().poll(&mut Context::from_waker(waker));
        let is_first = self.long_work.front() == Some(&id);
        if polled.is_pending() && is_woken.0.load(Ordering::Relaxed) {
            self.long_work.extend((!is_first).then_some(id));
            return if self.long_work[0] == id { Polled::Paused } else { Polled::Queued };
        }
        if is_first {
            self.long_work.pop_front();
            if let Some(&next) = self.long_work.front() {
                self.set_state(next, State::Runnable);
            }
        }
        match polled {
            Poll::Ready(reply) => Polled::Ended(reply),
            Poll::Pending => Polled::Waiting,
        }
    }

    pub(crate) fn remove(&mut self, id: TransactionId) -> Box<Transaction> {
        let transaction = self.entries[id.table_index as usize].take().expect("it is in progress");
        assert_eq!(transaction.state, State::Running);
        if let Some(until_ms) = transaction.blocking.as_ref().and_then(|it| it.until_ms) {
            self.deadlines.remove(&(until_ms, id));
        }
        self.reply_bytes -= transaction.counted_bytes;
        self.free.push(id.table_index);
        transaction
    }

    /// The transaction with this id, if it is still in progress.
    pub(crate) fn get(&mut self, id: TransactionId) -> Option<&mut Transaction> {
        self.entries.get_mut(id.table_index as usize)?.as_deref_mut().filter(|it| it.id == id)
    }

    fn iter(&self) -> impl Iterator<Item = (TransactionId, &Transaction)> {
        self.entries.iter().flatten().map(|it| (it.id, &**it))
    }

    /// The ids of those for which `is_wanted` holds.
    pub(crate) fn ids(&self, is_wanted: impl Fn(&Transaction) -> bool) -> Vec<TransactionId> {
        self.iter().filter(|(_, it)| is_wanted(it)).map(|(id, _)| id).collect()
    }

    pub(crate) fn set_state(&mut self, id: TransactionId, next: State) {
        let transaction = self.get(id).expect("it is in progress");
        let before = std::mem::replace(&mut transaction.state, next);
        let is_valid = match next {
            State::Running => before == State::Runnable,
            State::Runnable => before != State::Runnable,
            State::Awaiting | State::Delayed | State::Queued | State::Parked => {
                before == State::Running
            }
        };
        assert!(is_valid, "a transaction cannot go from {before:?} to {next:?}");
        self.parked += usize::from(next == State::Parked);
        self.parked -= usize::from(before == State::Parked);
        match next {
            State::Runnable => self.runnable.push_back(id),
            State::Delayed => self.delayed.push(id),
            State::Running | State::Awaiting | State::Queued | State::Parked => {}
        }
    }

    /// Changes what a transaction knows, if it is still in progress. Then recounts its memory, and
    /// makes it runnable if it has all its answers.
    pub(crate) fn update(&mut self, id: TransactionId, change: impl FnOnce(&mut Exchange)) {
        let Some(transaction) = self.get(id) else { return };
        let mut exchange = transaction.exchange.get();
        change(&mut exchange);
        let (bytes, is_answered) = (exchange.reply_size.copied_bytes(), exchange.is_answered());
        drop(exchange);
        let before = std::mem::replace(&mut transaction.counted_bytes, bytes);
        let is_runnable = is_answered && transaction.state == State::Awaiting;
        self.reply_bytes = self.reply_bytes + bytes - before;
        if is_runnable {
            self.set_state(id, State::Runnable);
        }
    }

    /// The next transaction to poll.
    pub(crate) fn next_runnable(&mut self) -> Option<TransactionId> {
        let id = self.runnable.pop_front()?;
        self.set_state(id, State::Running);
        Some(id)
    }

    /// Makes the delayed transactions runnable.
    pub(crate) fn resume_delayed(&mut self) {
        for id in std::mem::take(&mut self.delayed) {
            self.set_state(id, State::Runnable);
        }
    }

    /// When the next blocked client times out.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(until_ms, _)| *until_ms)
    }

    /// Takes a blocked client whose time is up.
    pub(crate) fn take_overdue(&mut self, now_ms: u64) -> Option<TransactionId> {
        self.next_deadline_ms().filter(|until_ms| *until_ms <= now_ms)?;
        self.deadlines.pop_first().map(|(_, id)| id)
    }

    /// The script that has run longest on this shard: its name, its request, and for how many
    /// milliseconds.
    pub(crate) fn running_script(&self, now_ms: u64) -> Option<(Rc<str>, ArgumentBuffer, u64)> {
        let running = self.iter().filter_map(|(_, transaction)| {
            let exchange = transaction.exchange.get();
            let it = exchange.script.as_ref()?;
            let took_ms = now_ms.saturating_sub(it.began_ms);
            Some((it.script.name.clone(), ArgumentBuffer::of(it.args.all()), took_ms))
        });
        running.max_by_key(|(.., took_ms)| *took_ms)
    }

    /// SCRIPT KILL and FUNCTION KILL. Returns whether this shard runs any.
    pub(crate) fn kill_scripts(&mut self, functions: bool) -> Result<bool, &'static str> {
        let mut has_any = false;
        for (_, transaction) in self.iter() {
            match &mut transaction.exchange.get().script {
                Some(it) if it.script.is_function() != functions => {}
                Some(it) if it.has_written => return Err(UNKILLABLE),
                Some(it) => (has_any, it.is_killed) = (true, true),
                None => {}
            }
        }
        Ok(has_any)
    }

    /// Rolls back the scripts that keep the last snapshot from finishing.
    pub(crate) fn abort_long_scripts(&mut self, now_ms: u64) {
        for (_, transaction) in self.iter() {
            let mut exchange = transaction.exchange.get();
            if exchange.script.as_ref().is_some_and(|it| now_ms > it.began_ms + DRAIN_MS_MAX) {
                exchange.refuse(STOPPING);
            }
        }
    }
}
