//! Keeps replies within `client-memory-max`, on the node that produces them.
//!
//! A reply counts from when it is produced until it has left the node. While memory is short, a read
//! looks at its keys first, and waits if its [`ReplyClass`] is too large. Other requests go on. A read
//! of another node's client also waits while the link is behind, or while that node is short of memory.
//!
//! | read | waits |
//! |---|---|
//! | of this shard's client, or a transaction from another node | in the table of waiting requests |
//! | a forwarded command | with the locks of its keys, which keep its place in its pipeline |
//!
//! A transaction produces its reply in a later turn, so only a few may be under way: those with large
//! replies up to a number of bytes, and the others up to a window that grows while their replies
//! are short. Clients that keep the memory by reading slowly are closed (`client_memory.rs`).

use std::collections::{BTreeMap, VecDeque};

use smallvec::SmallVec;
use velodrome_commands as commands;
use velodrome_commands::limits::SMALL_REPLY_BYTES;
use velodrome_ids::{ShardId, ShardRange};
use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, SearchCommand, Spec};
use velodrome_protocol::resp::Args;

use crate::allocator::mimalloc::purge_at_once;
use crate::cluster::links::Link;
use crate::limits::{
    LARGE_RESULT_BYTES, MEASURED_KEYS_MAX, REPLY_POLL_MS, RESULT_RESERVATION_MS_MAX,
    RESULTS_RESUMED_MAX, RESULTS_WINDOW_MIN,
};
use crate::mail::batch::TransactionId;
use crate::mail::reply_memory::{ReplyClass, ReplyNeed};
use crate::mail::waiting::Reason;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::{Work, keys_of};
use crate::transaction::participant::LockedRequest;
use crate::transaction::table::State;

/// Stands for the length of a reply that is known only once its command has run.
const UNKNOWN_BYTES: usize = SMALL_REPLY_BYTES;

/// The reads of one shard that wait for memory, or have yet to produce their replies.
#[derive(Debug)]
pub(crate) struct Results {
    /// Memory may be short, so reads must ask before they run. Otherwise the output budget of a turn
    /// is limit enough.
    pub(crate) is_checked: bool,
    /// This shard has told the allocator to keep no free pages, because memory was short.
    is_purging: bool,
    /// Forwarded commands that have their locks, oldest first. No queue is empty.
    locked: BTreeMap<ReplyNeed, VecDeque<LockedRequest>>,
    reservations: Vec<Reservation>,
    /// The sum of those for large replies.
    large_bytes: usize,
    /// How many others there are, for replies of medium or unknown length, and how many there may be.
    medium_count: usize,
    window: usize,
}

/// A read that has started, and has not produced its reply.
#[derive(Debug)]
struct Reservation {
    producer: Producer,
    bytes: usize,
    until_ms: u64,
}

#[derive(Clone, Copy, Debug)]
enum Producer {
    Transaction(TransactionId),
    /// Other shards of this node run a script or parts, and cannot delay them.
    Shard {
        conn: ConnId,
        reply_index: u32,
    },
}

/// The reads that one shard could start at some moment.
struct Capacity {
    /// The largest class for which the node has memory.
    node: ReplyClass,
    /// The addresses of other nodes, each with the largest class that its link takes.
    links: SmallVec<(ShardRange, ReplyClass), 8>,
    may_reserve_medium: bool,
    may_reserve_large: bool,
}

impl Default for Results {
    fn default() -> Self {
        Self {
            is_checked: false,
            is_purging: false,
            locked: BTreeMap::new(),
            reservations: Vec::new(),
            large_bytes: 0,
            medium_count: 0,
            window: RESULTS_WINDOW_MIN,
        }
    }
}

impl Results {
    /// Whether a read that may become a transaction must ask before it runs.
    #[inline]
    pub(crate) fn checks_transactions(&self) -> bool {
        self.is_checked || self.limits_transactions()
    }

    /// Makes a forwarded command wait, which has its locks.
    pub(crate) fn push_locked(&mut self, need: ReplyNeed, read: LockedRequest) {
        self.locked.entry(need).or_default().push_back(read);
    }

    #[inline]
    fn limits_transactions(&self) -> bool {
        self.medium_count >= self.window || self.large_bytes > 0
    }

    fn reserve(&mut self, reservation: Reservation) {
        self.count(reservation.bytes);
        self.reservations.push(reservation);
    }

    /// Keeps the reservations that are still needed. Returns how many places in the window that frees.
    fn retain(&mut self, is_needed: impl FnMut(&Reservation) -> bool) -> usize {
        let mut reservations = std::mem::take(&mut self.reservations);
        let before = self.medium_count;
        reservations.retain(is_needed);
        (self.large_bytes, self.medium_count) = (0, 0);
        reservations.iter().for_each(|it| self.count(it.bytes));
        self.reservations = reservations;
        before - self.medium_count
    }

    fn count(&mut self, bytes: usize) {
        if bytes < LARGE_RESULT_BYTES {
            self.medium_count += 1;
        } else {
            self.large_bytes = self.large_bytes.saturating_add(bytes);
        }
    }
}

impl Capacity {
    fn admits(&self, need: ReplyNeed) -> bool {
        let link = self.links.iter().find(|(addresses, _)| addresses.contains(need.to));
        let may_reserve = match need.class {
            ReplyClass::Small => true,
            ReplyClass::Medium => self.may_reserve_medium,
            ReplyClass::Large | ReplyClass::Huge => self.may_reserve_large,
        };
        need.class <= self.node
            && link.is_none_or(|(_, class)| need.class <= *class)
            && (may_reserve || !need.is_delayed)
    }
}

impl Shard {
    /// About how much memory the reply to a command takes on its way to shard `to`. Keys in stores that
    /// this shard does not have at the moment make it unknown.
    pub(crate) fn reply_len(
        &self,
        to: ShardId,
        db: u8,
        spec: &Spec,
        command: &Command<'_>,
    ) -> usize {
        match command {
            Command::Keys { .. } | Command::KeyTree(_) => {
                return (self.env.client_budget.turn_output_bytes_max() / 2)
                    .max(LARGE_RESULT_BYTES);
            }
            Command::Eval { .. }
            | Command::Scan(_)
            | Command::Search(SearchCommand::Search { .. }) => {
                return UNKNOWN_BYTES;
            }
            _ if !commands::returns_data(spec, command) => return 0,
            _ => {}
        }
        let mut keys = 0;
        let mut measured = 0;
        let mut bytes = 0_usize;
        for key in keys_of(command) {
            keys += 1;
            if keys <= MEASURED_KEYS_MAX
                && let Some(store) = self.acquired_store(self.env.routes.shard_of_key(db, key))
            {
                // A shared value takes memory once its key is overwritten, and a link copies it.
                let engine = store.engine();
                let now_ms = self.env.ctx.now_ms;
                let shares_values = self.env.routes.is_local(to) && engine.pinned_bytes() == 0;
                let len = commands::reply_len(engine, command, (db, key), now_ms, shares_values);
                (measured, bytes) = (measured + 1, bytes.saturating_add(len));
            }
        }
        match measured == keys {
            true => bytes,
            false => (bytes / measured.max(1)).saturating_mul(keys).max(UNKNOWN_BYTES),
        }
    }

    /// About how much memory the reply to an `EXEC` of these commands takes.
    pub(crate) fn exec_reply_len<'a>(
        &self,
        to: ShardId,
        db: u8,
        calls: impl Iterator<Item = (&'static Spec, Args<'a>)>,
    ) -> usize {
        let len_of = |(spec, args): (&Spec, Args<'_>)| match spec.decode(args) {
            // The later commands read another database.
            Ok(Command::Select { .. }) => UNKNOWN_BYTES,
            Ok(command) => self.reply_len(to, db, spec, &command),
            Err(_) => 0,
        };
        calls.map(len_of).fold(0, usize::saturating_add)
    }

    /// Parks a client's command if its reply must wait for memory, and returns whether it does.
    #[inline(never)]
    pub(crate) fn parks_read(
        &mut self,
        session: &mut Session,
        (spec, command): (&Spec, &Command<'_>),
        is_delayed: bool,
        wire: &impl Wire,
    ) -> bool {
        let own_bytes = self.client_bytes(wire);
        let fresh_bytes = self.env.budget.produced_bytes();
        if !is_delayed
            && self.env.client_budget.largest_reply(own_bytes, fresh_bytes) == ReplyClass::Huge
        {
            return false;
        }
        let len = self.reply_len(self.env.id, session.db(), spec, command);
        self.parks_reply(session, len, is_delayed, wire)
    }

    /// Parks a client if a reply of about `len` bytes must wait for memory. Returns whether it does.
    pub(crate) fn parks_reply(
        &mut self,
        session: &mut Session,
        len: usize,
        is_delayed: bool,
        wire: &impl Wire,
    ) -> bool {
        let Some(need) = self.unmet_need(self.env.id, (len, is_delayed), Some(session), wire)
        else {
            return false;
        };
        self.park(session, Reason::ReplyMemory(need));
        true
    }

    /// What a read with a reply of about `len` bytes for shard `to` must wait for, if anything.
    /// `current` is its connection, if that is this shard's.
    pub(crate) fn unmet_need(
        &mut self,
        to: ShardId,
        (len, is_delayed): (usize, bool),
        current: Option<&Session>,
        wire: &impl Wire,
    ) -> Option<ReplyNeed> {
        let need = ReplyNeed { to, class: self.env.client_budget.class_of_reply(len), is_delayed };
        if need.class == ReplyClass::Small {
            return None;
        }
        if is_delayed && self.results.limits_transactions() {
            self.release_produced(current);
        }
        if !self.results.locked.contains_key(&need)
            && self.capacity(self.env.budget.produced_bytes(), wire).admits(need)
        {
            return None;
        }
        self.results.is_checked = true;
        Some(need)
    }

    /// What the reply to a forwarded command on this shard's keys must wait for, if anything.
    pub(crate) fn unmet_need_of(
        &mut self,
        (from, db): (ShardId, u8),
        (spec, command): (&Spec, &Command<'_>),
        wire: &impl Wire,
    ) -> Option<ReplyNeed> {
        if !self.results.checks_transactions() {
            return None;
        }
        let len = self.reply_len(from, db, spec, command);
        let is_long = commands::is_long(self.store.engine(), command, db, self.env.ctx.now_ms);
        self.unmet_need(from, (len, is_long), None, wire)
    }

    /// Whether a forwarded command may have to wait, so that the shard of its keys must decide.
    #[inline(never)]
    pub(crate) fn may_lack_memory(
        &self,
        to: ShardId,
        (spec, command): (&Spec, &Command<'_>),
        wire: &impl Wire,
    ) -> bool {
        let need = ReplyNeed { to, class: ReplyClass::Huge, is_delayed: false };
        commands::returns_data(spec, command)
            && !(self.results.locked.is_empty()
                && self.capacity(self.env.budget.produced_bytes(), wire).admits(need))
    }

    /// Takes a reservation for a transaction that has not ended with its first poll.
    pub(crate) fn reserve_for_transaction(&mut self, id: TransactionId) {
        let transaction = self.worker.transaction(id);
        if transaction.has_committed || transaction.state() == State::Parked {
            return;
        }
        let job = transaction.job.clone();
        let to = job.client_shard;
        let db = job.caller.db;
        let bytes = match (&job.work, job.command()) {
            (Work::Exec { queued, .. }, _) => self.exec_reply_len(to, db, queued.calls()),
            (_, Some((spec, command))) => self.reply_len(to, db, spec, &command),
            (_, None) => 0,
        };
        if bytes >= SMALL_REPLY_BYTES {
            self.reserve(Producer::Transaction(id), bytes);
        }
    }

    /// Takes a reservation for a client's script or split command that is about to go to other shards.
    pub(crate) fn reserve_for_other_shards(&mut self, session: &Session) {
        let conn = session.conn();
        let reply_index = session.replies().next_index();
        self.reserve(Producer::Shard { conn, reply_index }, UNKNOWN_BYTES);
    }

    fn reserve(&mut self, producer: Producer, bytes: usize) {
        let until_ms = self.env.ctx.now_ms + RESULT_RESERVATION_MS_MAX;
        self.results.reserve(Reservation { producer, bytes, until_ms });
    }

    /// Ends the reservations of the reads that have their replies, or wait for something else for
    /// long. The `current` connection, whose request is being admitted, is not in the worker's table.
    fn release_produced(&mut self, current: Option<&Session>) {
        let worker = &mut self.worker;
        let now_ms = self.env.ctx.now_ms;
        let released = self.results.retain(|it| match it.producer {
            Producer::Transaction(id) => worker.transactions_mut().get(id).is_some_and(|running| {
                !(running.has_committed
                    || matches!(running.state(), State::Parked | State::Delayed))
                    && (now_ms < it.until_ms || running.state() == State::Queued)
            }),
            Producer::Shard { conn, reply_index } => {
                let own = current.filter(|session| session.conn() == conn);
                let session = own.or_else(|| worker.session(conn).map(|session| &*session));
                now_ms < it.until_ms && session.is_some_and(|it| it.replies().awaits(reply_index))
            }
        });
        // The window grows before it is reached, because a parked pipeline takes further batches.
        self.results.window += released;
        self.results.window = self.results.window.min(self.window_max());
    }

    /// How many replies like the latest ones fit into the output budget of a turn.
    fn window_max(&self) -> usize {
        let mean_bytes = self.env.budget.mean_reply_bytes();
        let bytes = if mean_bytes < LARGE_RESULT_BYTES { SMALL_REPLY_BYTES } else { mean_bytes };
        (self.env.client_budget.turn_output_bytes_max() / bytes).max(1)
    }

    /// Lets the oldest parked reads try again that could start now.
    #[cold]
    pub(super) fn resume_reads(&mut self, wire: &impl Wire) {
        self.release_produced(None);
        let capacity = self.capacity(0, wire);
        let mut left = 0..RESULTS_RESUMED_MAX;
        self.worker.resume(&mut self.env, |reason| {
            matches!(reason, Reason::ReplyMemory(need) if capacity.admits(need))
                && left.next().is_some()
        });
    }

    /// Takes the oldest forwarded command that could start now. It still has its locks.
    pub(crate) fn next_locked_read(&mut self, wire: &impl Wire) -> Option<LockedRequest> {
        let capacity = self.capacity(self.env.budget.produced_bytes(), wire);
        let due = self.results.locked.iter_mut().filter(|(need, _)| capacity.admits(**need));
        let (&need, queue) = due.min_by_key(|(_, queue)| queue[0].position)?;
        let next = queue.pop_front();
        if queue.is_empty() {
            self.results.locked.remove(&need);
        }
        next
    }

    /// Drops the commands that have come from these shards, whose clients get an error.
    pub(super) fn discard_locked_reads(&mut self, addresses: ShardRange) {
        let lost = self.results.locked.extract_if(.., |need, _| addresses.contains(need.to));
        for read in lost.flat_map(|(_, queue)| queue) {
            self.store.participants().release(read.position);
        }
    }

    /// Decides whether the next turn checks its reads, and returns when it is due for them. Call it
    /// once a turn has sent its replies.
    #[inline]
    pub(crate) fn review_replies(&mut self, wire: &mut impl Wire) -> Option<u64> {
        if self.results.is_checked || self.env.budget.produced_bytes() >= LARGE_RESULT_BYTES {
            self.review_reply_memory(wire)
        } else {
            None
        }
    }

    #[inline(never)]
    fn review_reply_memory(&mut self, wire: &mut impl Wire) -> Option<u64> {
        let now_ms = self.env.ctx.now_ms;
        let is_tight = self.report_replies(wire);
        self.release_produced(None);
        let capacity = self.capacity(0, wire);
        let accepted = self.env.client_budget.largest_remote_reply(self.client_bytes(wire));
        self.env.links.all.iter_mut().for_each(|link| link.limit_replies(accepted, wire));
        let has_waiters = self.waiting_needs().next().is_some();
        // This node cannot see which of its clients' reads wait on other nodes.
        let may_wait_elsewhere = accepted < ReplyClass::Large
            && !capacity.links.is_empty()
            && self.env.mail.remote_outstanding > 0;
        if may_wait_elsewhere || self.waiting_needs().any(|it| it.class > capacity.node) {
            self.env.client_budget.record_waiting_read(now_ms);
        }
        let is_behind = capacity.links.iter().any(|(_, class)| *class < ReplyClass::Huge);
        let is_short = accepted < ReplyClass::Huge;
        self.results.is_checked = is_tight || is_short || is_behind || has_waiters;
        if is_tight {
            // The buffers of sent replies would otherwise stay resident in the heap of every shard.
            self.results.is_purging = true;
            purge_at_once(true);
        }
        if self.waiting_needs().any(|it| capacity.admits(it)) {
            self.resume_reads(wire);
            Some(now_ms)
        } else {
            // No event says that another shard's clients have read their replies.
            (has_waiters || is_short).then_some(now_ms + REPLY_POLL_MS)
        }
    }

    /// Shrinks a window that is not used, and forgets the lengths of old replies. Call it at each tick.
    pub(super) fn age_results(&mut self) {
        if !self.results.is_checked && std::mem::take(&mut self.results.is_purging) {
            purge_at_once(false);
        }
        self.env.budget.age_replies();
        self.release_produced(None);
        let is_used = 2 * self.results.medium_count >= self.results.window;
        let window = if is_used { self.results.window } else { self.results.window / 2 };
        self.results.window = window.max(RESULTS_WINDOW_MIN).min(self.window_max());
    }

    fn waiting_needs(&self) -> impl Iterator<Item = ReplyNeed> {
        let need_of = |it| if let Reason::ReplyMemory(need) = it { Some(need) } else { None };
        self.results
            .locked
            .keys()
            .copied()
            .chain(self.env.mail.waiting.reasons().filter_map(need_of))
    }

    /// What could start after this turn has produced `fresh_bytes`, which no other count has yet.
    fn capacity(&self, fresh_bytes: usize, wire: &impl Wire) -> Capacity {
        let budget = &self.env.client_budget;
        let window_bytes = budget.turn_output_bytes_max().max(LARGE_RESULT_BYTES);
        let limit_of = |link: &Link| {
            let class = link.largest_reply(fresh_bytes, window_bytes, wire);
            Some((self.env.routes.peer_of(link.peer)?.addresses, class))
        };
        Capacity {
            node: budget.largest_reply(self.client_bytes(wire), fresh_bytes),
            // Replies leave over the newest link to their node.
            links: self.env.links.all.iter().rev().filter_map(limit_of).collect(),
            may_reserve_medium: self.results.medium_count < self.results.window,
            may_reserve_large: self.results.large_bytes < window_bytes,
        }
    }
}
