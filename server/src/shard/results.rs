//! Admission for reads whose results may be large.
//!
//! A result counts as client memory only once it is made, and a coordinator or another node makes it
//! later. So such a read reserves the size that it expects until its reply has arrived. Further ones wait
//! while too much is reserved, or while results like theirs exceed `client-memory-max`. A read of one
//! key does not wait for far larger results, because one long `MGET` would then stall all clients.

use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, Spec, flags};
use velodrome_protocol::resp::Args;

use crate::limits::{
    LARGE_RESULT_BYTES, RESULT_BYTES_PER_KEY, RESULT_ERROR_FACTOR, RESULT_RESERVATION_MS_MAX,
    RESULTS_RESUMED_MAX,
};
use crate::mail::batch::makes_calls;
use crate::mail::waiting::Reason;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;

/// The result of a transaction that reads this many keys is expected to be large.
const MANY_KEYS: usize = LARGE_RESULT_BYTES / *RESULT_BYTES_PER_KEY.start();

/// The results that one shard's clients await.
#[derive(Debug, Default)]
pub(crate) struct Results {
    reservations: Vec<Reservation>,
    reserved_bytes: usize,
    /// Recent replies or the stored values are so large that even a read of one key is admitted here.
    pub(crate) are_large: bool,
    has_large_items: bool,
}

#[derive(Debug)]
struct Reservation {
    conn: ConnId,
    reply_index: u32,
    bytes: usize,
    until_ms: u64,
}

impl Results {
    /// What is reserved for results of at most this size.
    fn reserved_up_to(&self, bytes_max: usize) -> usize {
        self.reservations.iter().map(|it| it.bytes).filter(|bytes| *bytes <= bytes_max).sum()
    }
}

impl Shard {
    /// Whether a request may make its result now. If not, it is parked.
    #[inline]
    pub(crate) fn admit_result(
        &mut self,
        session: &mut Session,
        (spec, args): (&Spec, Args<'_>),
        has_one_key: bool,
        wire: &impl Wire,
    ) -> bool {
        let may_be_large = spec.flags.contains(flags::READONLY)
            || makes_calls(spec)
                && (self.results.are_large || keys_read(session, spec, args) >= MANY_KEYS);
        !may_be_large || self.reserve_result(session, (spec, args), has_one_key, wire)
    }

    #[inline(never)]
    fn reserve_result(
        &mut self,
        session: &mut Session,
        (spec, args): (&Spec, Args<'_>),
        has_one_key: bool,
        wire: &impl Wire,
    ) -> bool {
        // Transactions and other commands on one key mostly return a small part of each key.
        let items_bytes = if makes_calls(spec) {
            keys_read(session, spec, args) * *RESULT_BYTES_PER_KEY.start()
        } else if !has_one_key || spec.name == "get" {
            (args.len() - 1) * self.item_bytes(session.db())
        } else {
            0
        };
        let bytes = items_bytes.max(self.env.budget.mean_reply_bytes());
        let is_plain = has_one_key && !makes_calls(spec);
        if bytes < LARGE_RESULT_BYTES {
            return true;
        } else if !self.has_memory_for_result((bytes, is_plain), Some(session), wire) {
            self.park(session, Reason::ResultMemory(bytes.try_into().unwrap_or(u32::MAX)));
            return false;
        }
        let (conn, reply_index) = (session.conn(), session.replies().next_index());
        let until_ms = self.env.ctx.now_ms + RESULT_RESERVATION_MS_MAX;
        self.results.reservations.push(Reservation { conn, reply_index, bytes, until_ms });
        self.results.reserved_bytes += bytes;
        true
    }

    /// Follows the sizes of recent replies. Call it at the start of each turn.
    #[inline]
    pub(super) fn review_replies(&mut self) {
        self.results.are_large = self.results.has_large_items
            || self.env.budget.mean_reply_bytes() >= LARGE_RESULT_BYTES;
    }

    /// Follows the sizes of the stored values, and forgets old replies. Call it at each tick.
    pub(super) fn review_items(&mut self) {
        let engine = self.store.engine();
        self.results.has_large_items =
            engine.stored_bytes() >= engine.stats().items.max(1) * LARGE_RESULT_BYTES as u64;
        self.env.budget.age_replies();
        self.release_answered(None);
    }

    /// Resumes the oldest reads that wait for memory, if there is some.
    #[inline]
    pub(crate) fn resume_results(&mut self, wire: &impl Wire) {
        let expected = |it| if let Reason::ResultMemory(bytes) = it { Some(bytes) } else { None };
        let oldest = self.env.mail.waiting.reasons().find_map(expected);
        if oldest
            .is_some_and(|bytes| self.has_memory_for_result((bytes as usize, false), None, wire))
        {
            let mut left = 0..RESULTS_RESUMED_MAX;
            self.worker.resume(&mut self.env, |it| expected(it).is_some() && left.next().is_some());
        }
    }

    /// The expected size of a value. This shard's items stand for those of all shards and nodes.
    fn item_bytes(&self, db: u8) -> usize {
        let engine = self.store.engine();
        let mean = (engine.database_bytes(db) / engine.len(db).max(1)) as usize;
        mean.clamp(*RESULT_BYTES_PER_KEY.start(), *RESULT_BYTES_PER_KEY.end())
    }

    fn has_memory_for_result(
        &mut self,
        (bytes, has_one_key): (usize, bool),
        current: Option<&Session>,
        wire: &impl Wire,
    ) -> bool {
        let reserved_bytes_max = self.env.client_budget.reserved_bytes_max();
        if self.results.reserved_bytes >= reserved_bytes_max {
            self.release_answered(current);
        }
        let bytes_max = bytes * RESULT_ERROR_FACTOR;
        (self.results.reserved_bytes < reserved_bytes_max
            || has_one_key && self.results.reserved_up_to(bytes_max) < reserved_bytes_max)
            && (!self.env.client_budget.blames(bytes_max, self.client_bytes(wire))
                // The waiting requests themselves may fill the limit, and only running them frees that.
                || self.result_bytes(wire) < reserved_bytes_max)
    }

    /// The memory of this shard's results: expected, being assembled, or unread.
    fn result_bytes(&self, wire: &impl Wire) -> usize {
        self.results.reserved_bytes
            + self.worker.transactions().reply_bytes()
            + wire.all_buffered_bytes()
            + self.store.engine().pinned_bytes() as usize
    }

    /// The `current` connection, whose request is being admitted, is not in the worker's table.
    fn release_answered(&mut self, current: Option<&Session>) {
        let Results { reservations, reserved_bytes, .. } = &mut self.results;
        reservations.retain(|it| {
            let own = current.filter(|session| session.conn() == it.conn);
            let session = own.or_else(|| self.worker.session(it.conn).map(|session| &*session));
            // After a result that was made at once, the next request gets the same index.
            self.env.ctx.now_ms < it.until_ms
                && session.is_some_and(|session| {
                    session.replies().awaits(it.reply_index) && !session.is_blocking()
                })
        });
        *reserved_bytes = reservations.iter().map(|it| it.bytes).sum();
    }
}

/// About how many keys an `EXEC` or a script may read. A script with few arguments is not decoded for that.
#[inline]
fn keys_read(session: &Session, spec: &Spec, args: Args<'_>) -> usize {
    match session.queued() {
        Some(queued) if queued.flags.contains(flags::READONLY) => {
            queued.commands.len().max(queued.slots().count())
        }
        None if args.len() > MANY_KEYS
            && let Ok(Command::Eval { keys, .. }) = spec.decode(args) =>
        {
            keys.len()
        }
        _ => 0,
    }
}
