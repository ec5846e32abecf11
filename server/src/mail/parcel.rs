//! A parcel: the requests, answers and notes that one shard sends another in a turn.
//!
//! One parcel per turn and receiver batches the traffic. The receiver sends empty parcels back with
//! its own, so their buffers are reused. Items are processed in the order in which they were added.

use std::collections::VecDeque;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use velodrome_config::Consistency;
use velodrome_data::{Carried, Tail};
use velodrome_engine::Collected;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Keys, Spec};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_ring::replication::Promise;

use crate::limits::PARCEL_CAPACITY_KEPT_BYTES;
use crate::mail::argument_buffer::{ArgumentBuffer, ArgumentRange};
use crate::mail::copies::{GroupMail, Slice};
use crate::mail::entrance::Entrance;
use crate::mail::key_filter::KeyFilter;
use crate::mail::routes::Routes;
use crate::pubsub::Message;
use crate::tracking::waiting::Wanted;
use crate::tracking::{Shared, Stale};

/// The slot of a request that has no key. Nothing may be decided by it.
pub(crate) const NO_SLOT: u16 = 0;

/// Identifies a transaction within the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TransactionId {
    /// The coordinating shard.
    pub(crate) shard: u16,
    /// The index in the coordinator's table.
    pub(crate) place: u32,
    /// Distinguishes the transactions that have used this index.
    pub(crate) serial: u32,
}

/// The slots that a command or transaction touches on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SlotSet {
    /// One slot: a command on one key.
    One(u16),
    /// Several slots, ascending and without duplicates.
    Many(Vec<u16>),
    /// Every slot of the shard: FLUSHALL, DBSIZE and KEYS inside a transaction.
    All,
    /// These slots, and others that a script takes as it goes on. Only within one node.
    Growing(Vec<u16>),
}

impl SlotSet {
    /// The slots of these keys.
    pub(crate) fn of(keys: Keys<'_>) -> Self {
        let mut slots: Vec<u16> = keys.iter().map(|(key, _)| velodrome_ring::slot(key)).collect();
        slots.sort_unstable();
        slots.dedup();
        Self::Many(slots)
    }

    /// The slots that are named; none if it is all of them.
    pub(crate) fn named(&self) -> &[u16] {
        match self {
            Self::One(slot) => std::slice::from_ref(slot),
            Self::Many(slots) | Self::Growing(slots) => slots,
            Self::All => &[],
        }
    }
}

/// Where the asking shard needs an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ticket {
    /// In a connection's queue of replies.
    Reply { conn: ConnId, place: u32 },
    /// As one part of a command that was split over several shards.
    Part { transaction: TransactionId, part: u32 },
    /// As `count` parts of an MGET, one for each value. Only within one node.
    #[serde(skip)]
    Values { transaction: TransactionId, first: u32, count: u16 },
}

impl Ticket {
    /// The transaction that wants the answer, and which of its parts that is.
    pub(crate) fn parts(self) -> Option<(TransactionId, Range<u32>)> {
        let (transaction, first, count) = match self {
            Self::Reply { .. } => return None,
            Self::Part { transaction, part } => (transaction, part, 1),
            Self::Values { transaction, first, count } => (transaction, first, count),
        };
        Some((transaction, first..first.saturating_add(count.into())))
    }
}

/// What another shard needs to know about the client whose command it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Caller {
    /// The client's id, unique within the node.
    pub(crate) client: u64,
    pub(crate) proto: Proto,
    pub(crate) db: u8,
    /// CLIENT NO-TOUCH: reads do not update the recency of keys.
    pub(crate) no_touch: bool,
    /// CLIENT CONSISTENCY: how many copies must agree with what is read or written. Without it, writes
    /// follow the node's setting, and the primary alone answers reads.
    pub(crate) consistency: Option<Consistency>,
    /// Whose keys KEYS, SCAN, DBSIZE and their like concern.
    pub(crate) scope: Scope,
    /// CLIENT COST: the client wants to know how long its commands take.
    pub(crate) curious: bool,
    /// CLIENT TRACKING: the client hears when a key changes that it reads.
    pub(crate) tracks: bool,
    /// The client does not want to hear of what it changes itself.
    pub(crate) no_loop: bool,
}

impl Caller {
    /// The client's id, if it wants to know what its commands cost.
    pub(crate) fn if_curious(&self) -> Option<u64> {
        self.curious.then_some(self.client)
    }
}

/// How much of a cluster a client sees at once. Cluster clients ask each node, or each core, themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scope {
    /// All nodes.
    #[default]
    Cluster,
    /// The node that it is connected to.
    Node,
    /// The core that it is connected to.
    Core,
}

/// A command to run on the receiving shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) ticket: Ticket,
    pub(crate) caller: Caller,
    /// The slot of its key; unused for a command on the whole shard.
    pub(crate) slot: u16,
    pub(crate) args: ArgumentRange,
}

/// Everything that one transaction does on one shard.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// How many shards the log must have together, if the transaction changes several.
    pub(crate) shares: u16,
    pub(crate) args: ArgumentBuffer,
    pub(crate) pieces: Vec<Piece>,
}

impl Batch {
    /// Replaces a piece that reads several values by one piece for each.
    pub(crate) fn split_values(&mut self, at: usize) {
        let whole = self.pieces[at].request;
        let Some((transaction, parts)) = whole.ticket.parts() else { return };
        let words = ArgumentBuffer::of(self.args.get(whole.args));
        let words = words.all();
        let singles = parts.zip(words.slice(1).iter()).map(|(first, key)| {
            let ticket = Ticket::Values { transaction, first, count: 1 };
            let args = self.args.push([words.get(0), key].into_iter());
            let request = Request { ticket, args, slot: velodrome_ring::slot(key), ..whole };
            Piece { request, deed: Deed::Run }
        });
        self.pieces.splice(at..=at, singles);
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) request: Request,
    pub(crate) deed: Deed,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Deed {
    /// Run the arguments as a command.
    Run,
    /// Fetch the item of the key, which is the only argument. The key keeps its item.
    Fetch,
    /// Store an item under that key. The second argument is the command that wants it.
    Put(Carried),
    /// Remove the item of that key, which has been stored under another one.
    Remove,
    /// Fail unless the shard is the primary of exactly these groups, in these epochs.
    CheckPrimary(Vec<(u16, u32)>),
}

impl Deed {
    /// Whether the piece is a command.
    pub(crate) fn runs(&self) -> bool {
        matches!(self, Self::Run)
    }
}

/// Asks for the slots that a transaction needs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Enter {
    pub(crate) transaction: TransactionId,
    pub(crate) slots: SlotSet,
    /// The client whose watched keys must be unchanged.
    pub(crate) watcher: Option<u64>,
    /// What to run at once if this is the last shard that is asked. The slots are released
    /// afterwards, unless `keep` is set.
    pub(crate) batch: Option<Batch>,
    /// Keep the slots after the batch, because another one follows.
    pub(crate) keep: bool,
    /// Which keys of the slots are meant, if they are many. Other nodes are never told.
    #[serde(skip)]
    pub(crate) filter: Option<Arc<KeyFilter>>,
}

/// A part of a shard's quota of items on its way to another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) items: u64,
    /// How often the node's limit had changed when this part was taken. One from an older limit must be
    /// scaled.
    pub(crate) generation: u32,
}

/// The less frequent messages: transactions, connections and control.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Note {
    /// Asks for slots, optionally with a batch to run.
    Enter(Enter),
    /// Answers [`Note::Enter`]: the slots are held. If `clean` is false, a watched key has changed,
    /// nothing is held and nothing was run.
    Entered { transaction: TransactionId, clean: bool },
    /// Answers [`Note::Enter`]: too much work waits for held slots on the asked shard.
    Crowded { transaction: TransactionId },
    /// Runs a batch under slots that are already held, then releases them unless `keep` is set.
    Run { transaction: TransactionId, batch: Batch, keep: bool },
    /// The item that a transaction has fetched; `None` if the key does not exist.
    Fetched { transaction: TransactionId, part: u32, item: Option<Carried> },
    /// Releases the slots that the transaction holds or waits for. `shares` is that of its batches, or 0
    /// if it has not run.
    Leave { transaction: TransactionId, shares: u16 },
    /// Removes all keys that a client watches.
    Unwatch { watcher: u64 },
    /// What copies of groups tell each other.
    Copies(Vec<GroupMail>),
    /// The sending shard has little memory left for copies of what the receiving one is primary of: it lacks so many
    /// bytes. 0 says that the shortage is over.
    Short { bytes: u64 },
    /// A message for subscribers. `count` is set if the sending shard counts the receivers.
    Message {
        message: Message,
        #[serde(skip)]
        count: Option<u32>,
    },
    /// What clients of the receiving shard must no longer use.
    Stale(Vec<Stale>),
    /// A client that has read keys has disconnected.
    Unread { client: u64 },
    /// Clients of the sending shard want to hear of all keys with these prefixes.
    Prefixes(Vec<Shared>),
    /// The own time of the sending node, which comes before all deadlines.
    Clock { now_ms: u64 },
    /// A primary wants to answer reads without asking the receiving shard, which has copies.
    LeaseWanted { asked_ms: u64 },
    /// Answers [`Note::LeaseWanted`].
    LeaseGiven(Promise),
    /// A client waits for elements of keys that the receiving shard has.
    Await(Wanted),
    /// A client waits no more.
    AwaitNoMore { client: u64 },
    /// There may be something for a client that waits, at this key.
    Called { conn: ConnId, client: u64, key: Shared },
    /// A part of what copies of a group will be told.
    Slice(Slice),
    // New notes for other nodes go here (see `server/control-plane/src/features.rs`).
    // From here on within one node only. Skipped variants must come last: serde numbers the others
    // differently when it reads and when it writes.
    /// Commands for the clients that run MONITOR.
    #[serde(skip)]
    Shown(String),
    /// Answers [`Note::Message`]: so many clients have got it.
    #[serde(skip)]
    Received { number: u32, receivers: u32 },
    /// Client `from` wants `to` to hear that a key has changed; `None` stands for all keys.
    #[serde(skip)]
    Redirected { from: u64, to: u64, key: Option<Arc<[u8]>> },
    /// Answers [`Note::Redirected`]: there is no such client.
    #[serde(skip)]
    RedirectBroken { from: u64, to: u64 },
    /// An accepted socket that the receiving shard will serve.
    #[serde(skip)]
    Adopt { socket: OwnedFd, entrance: Entrance },
    /// Slots have moved between shards.
    #[serde(skip)]
    #[cfg_attr(not(test), expect(dead_code, reason = "the simulation moves slots under load"))]
    Routes(Arc<Routes>),
    /// What a shard of another node sent to the receiving shard, over a connection of the sending
    /// one.
    #[serde(skip)]
    Abroad { from: u16, parcel: Box<Parcel> },
    /// These shards of another node are gone.
    #[serde(skip)]
    Lost(Range<u16>),
    /// Asks for a part of the receiving shard's quota.
    #[serde(skip)]
    QuotaWanted(Quota),
    /// Gives a part of the sending shard's quota away.
    #[serde(skip)]
    QuotaGiven(Quota),
    /// Wakes a shard that may have memory for the sending one, which calls for some.
    #[serde(skip)]
    MemoryWanted,
}

/// A connection's request in a parcel.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Crossing {
    /// The command's row in the table, which the sender has looked up. `None` if a later release has sent a
    /// command that this one lacks.
    #[serde(skip)]
    pub(crate) spec: Option<&'static Spec>,
    /// The place reserved for its reply.
    pub(crate) place: u32,
    pub(crate) args: ArgumentRange,
    /// The slot of its key; unused for a command on the whole shard.
    #[serde(skip)]
    pub(crate) slot: u16,
    /// The value may be so large that room must be made before it is written. For another node: it is so large that
    /// it travels in pieces.
    #[serde(skip)]
    pub(crate) heavy: bool,
}

impl Request {
    /// A request that [`Request::becomes`] fills with each of these `Requests` in turn.
    pub(crate) fn by(run: &Requests) -> Self {
        let ticket = Ticket::Reply { conn: run.conn, place: 0 };
        Self { ticket, caller: run.caller, slot: 0, args: ArgumentRange::default() }
    }

    #[inline]
    pub(crate) fn becomes(&mut self, conn: ConnId, crossing: &Crossing) {
        self.ticket = Ticket::Reply { conn, place: crossing.place };
        (self.slot, self.args) = (crossing.slot, crossing.args);
    }
}

/// Says that the next `count` requests of a parcel belong to one connection.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Requests {
    pub(crate) conn: ConnId,
    pub(crate) caller: Caller,
    pub(crate) count: u32,
}

/// Requests of one connection that run together, and their positions in the parcel.
pub(crate) type Run = (Requests, Range<usize>);

/// An answer to a connection's request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) place: u32,
    /// Where its bytes end in the parcel's `replies`.
    pub(crate) end: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Item {
    /// The next entries of the parcel's `requests`, all from one connection.
    Requests(Requests),
    /// The next `count` entries of the parcel's `answers`, all for one connection.
    Answers { conn: ConnId, count: u32 },
    /// An answer to a transaction, or one with a large value. Its part of `replies` ends at `end`.
    Answer { ticket: Ticket, end: u32, tail: Option<Tail> },
    /// A less frequent message.
    Note(Box<Note>),
}

impl Item {
    /// Whether the item only moves quota.
    pub(crate) fn is_quota(&self) -> bool {
        let Item::Note(note) = self else { return false };
        matches!(**note, Note::QuotaWanted(_) | Note::QuotaGiven(_) | Note::MemoryWanted)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Parcel {
    /// The arguments of the requests.
    pub(crate) args: ArgumentBuffer,
    /// The bytes of all answers.
    #[serde(with = "serde_bytes")]
    pub(crate) replies: Vec<u8>,
    /// How many bytes of `replies` have been processed.
    #[serde(skip)]
    pub(crate) answered: usize,
    pub(crate) items: VecDeque<Item>,
    /// Requests and answers are stored apart from `items`, so that a cache line on its way to
    /// another core holds two requests or eight answers.
    pub(crate) requests: Vec<Crossing>,
    /// Large requests in the buffers that received them, so that their values are not copied. Each
    /// has its position in `requests`, in ascending order.
    #[serde(skip)]
    attached: VecDeque<(usize, Collected)>,
    pub(crate) answers: Vec<Answer>,
    /// Empty parcels on their way back. Without them a shard that sends more than it receives would
    /// run out.
    #[serde(skip)]
    pub(crate) empties: Vec<Parcel>,
    /// How many entries of `requests` and `answers` have been taken.
    #[serde(skip)]
    requests_taken: usize,
    /// Since when its requests have waited. Clocks of other nodes differ, so it is not sent there.
    #[serde(skip)]
    pub(crate) since_ns: u64,
    #[serde(skip)]
    answers_taken: usize,
}

impl Parcel {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    #[inline]
    pub(crate) fn push_request(&mut self, conn: ConnId, caller: Caller, request: Crossing) {
        self.requests.push(request);
        match self.items.back_mut() {
            Some(Item::Requests(it)) if it.conn == conn && it.caller == caller => it.count += 1,
            _ => self.items.push_back(Item::Requests(Requests { conn, caller, count: 1 })),
        }
    }

    /// Attaches the buffer that holds the arguments of the next request. Returns `None` if they do
    /// not lie in `collected`.
    pub(crate) fn attach(&mut self, args: Args<'_>, collected: Collected) -> Option<ArgumentRange> {
        let range = self.args.push_within(args, collected.as_bytes())?;
        self.attached.push_back((self.requests.len(), collected));
        Some(range)
    }

    /// The attached buffer of a request, if it has one.
    #[inline]
    pub(crate) fn attached(&self, at: usize) -> Option<&Collected> {
        let find = || self.attached.iter().find(|it| it.0 == at).map(|it| &it.1);
        if self.requests[at].heavy { find() } else { None }
    }

    /// The arguments of the request at this position.
    #[inline]
    pub(crate) fn args_of(&self, at: usize) -> Args<'_> {
        let range = self.requests[at].args;
        match self.attached(at) {
            Some(collected) => self.args.get_within(range, collected.as_bytes()),
            None => self.args.get(range),
        }
    }

    /// Removes the attached buffer of a request that has been taken.
    pub(crate) fn take_attached(&mut self) -> Option<Collected> {
        let served = |it: &mut (usize, Collected)| it.0 < self.requests_taken;
        self.attached.pop_front_if(served).map(|it| it.1)
    }

    /// Adds an answer. Its bytes are those appended to `replies` since the previous answer.
    #[inline]
    pub(crate) fn push_answer(&mut self, ticket: Ticket, tail: Option<Tail>) {
        let end = self.replies.len() as u32;
        let Ticket::Reply { conn: to, place } = ticket else {
            return self.items.push_back(Item::Answer { ticket, end, tail });
        };
        if tail.is_some() {
            return self.items.push_back(Item::Answer { ticket, end, tail });
        }
        self.answers.push(Answer { place, end });
        match self.items.back_mut() {
            Some(Item::Answers { conn, count }) if *conn == to => *count += 1,
            _ => self.items.push_back(Item::Answers { conn: to, count: 1 }),
        }
    }

    /// The arguments of the next request if it is a heavy one.
    pub(crate) fn next_heavy(&self) -> Option<Args<'_>> {
        self.requests[self.requests_taken].heavy.then(|| self.args_of(self.requests_taken))
    }

    /// Takes up to `count_max` of the next requests and adds them to `taken`, grouped by
    /// connection. A heavy request is only taken as the first one.
    pub(crate) fn take_requests(&mut self, count_max: usize, taken: &mut Vec<Run>) {
        let first = self.requests_taken;
        while self.requests_taken - first < count_max
            && let Some(Item::Requests(all)) = self.items.front_mut()
        {
            let start = self.requests_taken;
            let count = (all.count as usize).min(first + count_max - start);
            let offered = self.requests[start..start + count].iter().enumerate();
            let heavy = |(at, it): (usize, &Crossing)| it.heavy && start + at > first;
            let end =
                offered.clone().find(|it| heavy(*it)).map_or(start + count, |it| start + it.0);
            if end == start {
                break;
            }
            taken.push((*all, start..end));
            self.requests_taken = end;
            all.count -= (end - start) as u32;
            if all.count > 0 {
                break;
            }
            self.items.pop_front();
        }
    }

    /// Puts back the requests that were taken last, from position `first` on.
    #[cold]
    pub(crate) fn put_back(&mut self, taken: &[Run], first: usize) {
        for (run, range) in taken.iter().rev().filter(|(_, range)| range.end > first) {
            let count = (range.end - range.start.max(first)) as u32;
            self.items.push_front(Item::Requests(Requests { count, ..*run }));
        }
        self.requests_taken = first;
    }

    /// Takes the next `count` answers.
    pub(crate) fn take_answers(&mut self, count: u32) -> Range<usize> {
        let start = self.answers_taken;
        self.answers_taken += count as usize;
        start..self.answers_taken
    }

    /// The place and the bytes of an answer that was taken.
    #[inline]
    pub(crate) fn answer(&mut self, at: usize) -> (u32, &[u8]) {
        let Answer { place, end } = self.answers[at];
        (place, self.next_answer(end))
    }

    /// The bytes of the current answer, which end at `end`.
    #[inline]
    pub(crate) fn next_answer(&mut self, end: u32) -> &[u8] {
        let start = std::mem::replace(&mut self.answered, end as usize);
        &self.replies[start..self.answered]
    }

    /// Removes everything but answers.
    pub(crate) fn keep_answers(&mut self) {
        self.items.retain(|item| matches!(item, Item::Answers { .. } | Item::Answer { .. }));
        self.requests.clear();
        self.args.clear(PARCEL_CAPACITY_KEPT_BYTES);
    }

    /// Empties the parcel for its next use.
    pub(crate) fn clear(&mut self) {
        self.args.clear(PARCEL_CAPACITY_KEPT_BYTES);
        self.replies.clear();
        self.replies.shrink_to(PARCEL_CAPACITY_KEPT_BYTES);
        self.requests.clear();
        self.requests.shrink_to(PARCEL_CAPACITY_KEPT_BYTES / size_of::<Crossing>());
        self.answers.clear();
        self.answers.shrink_to(PARCEL_CAPACITY_KEPT_BYTES / size_of::<Answer>());
        (self.answered, self.requests_taken, self.answers_taken) = (0, 0, 0);
        self.items.clear();
    }
}
