//! Accounts for the memory of a shard's clients and applies backpressure when it runs low.
//!
//! It covers unexecuted requests, queued or unread replies, subscriptions, and large values pinned
//! only for a client. All shards draw on one budget (`client_budget.rs`):
//!
//! - A connection may leave much of it unread, because some clients read only after their last
//!   request. Beyond its [`Allowance`], its next command waits and reading from it stops.
//! - Above the limit, large requests are received one at a time, and the node's heaviest clients
//!   are disconnected if they make no progress.
//! - Near the limit, reads with long replies wait (`results.rs`). Meanwhile clients that read
//!   slowly are disconnected too.

use std::sync::atomic::Ordering::Relaxed;

use velodrome_net::ConnId;

use crate::limits::{
    ADMITTED_MS_MAX, CONNECTIONS_COUNTED_PER_MS, LARGE_RESULT_BYTES, OUTPUT_STALL_BYTES,
};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::client_budget::{Allowance, UnreadReplies};

/// Memory accounting for one shard's clients.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// Used by the sessions, as last counted.
    sessions_bytes: usize,
    /// Total client memory at the last tick.
    pub(crate) bytes: usize,
    /// The one large request that is being received while the others wait.
    admitted: Option<Admitted>,
    /// When the unread replies are counted again, unless many are produced before.
    recount_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Admitted {
    conn: ConnId,
    since_ms: u64,
}

/// How many request bytes a client may have buffered. A client blocked in BLPOP or the like is read
/// from as long as there is memory: its EOF comes after everything it has sent, and must be seen
/// before an element is popped for it.
pub(super) fn input_bytes_max(session: &Session, allowance: Allowance) -> usize {
    match session.is_blocking() && !allowance.is_tight {
        true => allowance.unsent_bytes,
        false => allowance.unparsed_bytes,
    }
}

/// The memory that closing a connection would free. A value that is sent directly from storage
/// takes extra memory only once its key has been overwritten, and is then among the `pinned_bytes`.
/// A long message is freed only with its last subscriber, so each of them answers for all of it.
fn memory_of(session: &Session, pinned_bytes: usize, wire: &impl Wire) -> usize {
    let pinned_bytes = if session.topics().is_some() { usize::MAX } else { pinned_bytes };
    output_of(session, pinned_bytes, wire) + session.memory_bytes()
}

/// The part of that memory which the client frees by reading.
fn output_of(session: &Session, pinned_bytes: usize, wire: &impl Wire) -> usize {
    let copied = wire.buffered_bytes(session.conn());
    copied + (wire.unsent_bytes(session.conn()) - copied).min(pinned_bytes)
}

impl Shard {
    /// The memory that this shard's clients currently use.
    pub(crate) fn client_bytes(&self, wire: &impl Wire) -> usize {
        let cross_shard_bytes = self.env.node_state.cross_shard_bytes.of(self.env.id);
        let pinned = self.store.engine().pinned_bytes() as usize;
        let table_bytes = self.worker.transactions().reply_bytes()
            + self.store.consumers().watch.memory_bytes()
            + self.store.consumers().readers.memory_bytes()
            + self.worker.pubsub().subscriptions.memory_bytes()
            + self.worker.pubsub().on_sentinel_port.memory_bytes()
            + self.env.shared_message_bytes.load(Relaxed)
            + self.env.streams.memory_bytes()
            + self.env.links.lanes_bytes;
        self.client_memory.sessions_bytes
            + table_bytes
            + wire.all_buffered_bytes()
            + cross_shard_bytes
            + pinned
    }

    /// How much each connection may currently buffer.
    pub(crate) fn allowance(&self, wire: &impl Wire) -> Allowance {
        let connections = self.worker.clients().count * self.env.node_state.connection_shards;
        self.env.client_budget.allowance(self.client_bytes(wire), connections)
    }

    /// Whether the node's clients are within their limit.
    fn has_client_memory(&self, wire: &impl Wire) -> bool {
        self.env.client_budget.excess_bytes(self.client_bytes(wire)) == 0
    }

    /// Whether a MULTI queue of this size may take another command.
    pub(crate) fn may_queue(&self, queued_bytes: usize, wire: &impl Wire) -> bool {
        let budget = &self.env.client_budget;
        queued_bytes <= budget.queue_bytes_max()
            && (queued_bytes <= OUTPUT_STALL_BYTES
                || !budget.blames(queued_bytes, self.client_bytes(wire)))
    }

    /// Lets the other shards know how much memory each client of this one uses.
    pub(crate) fn report_clients(&mut self, wire: &impl Wire) {
        let pinned_bytes = self.store.engine().pinned_bytes() as usize;
        let clients = self.worker.sessions().map(|session| memory_of(session, pinned_bytes, wire));
        self.client_memory.bytes = self.client_bytes(wire);
        // Output for a slow node counts as one more client, so that no other is blamed for it.
        let clients = clients.chain([self.env.links.lanes_bytes + self.env.streams.memory_bytes()]);
        self.env.client_budget.report(self.client_memory.bytes, clients);
    }

    /// Lets the other shards know of this one's unread replies, if memory is tight. Returns whether it is.
    ///
    /// Only replies that leave without a further read count, or reads would wait for themselves.
    pub(super) fn report_replies(&mut self, wire: &impl Wire) -> bool {
        let now_ms = self.env.ctx.now_ms;
        let produced_bytes = self.env.budget.produced_bytes();
        if !self.env.client_budget.allowance(self.client_bytes(wire) + produced_bytes, 1).is_tight {
            self.env.client_budget.report_replies(UnreadReplies::default());
            self.client_memory.recount_ms = 0;
            return false;
        }
        let interval_ms = (self.worker.clients().count / CONNECTIONS_COUNTED_PER_MS) as u64;
        if now_ms < self.client_memory.recount_ms && produced_bytes < LARGE_RESULT_BYTES {
            return true;
        }
        self.client_memory.recount_ms = now_ms + interval_ms;
        let mut pinned_bytes = self.store.engine().pinned_bytes() as usize;
        let bytes = self.env.links.all.iter().map(|link| link.lane.reply_bytes()).sum();
        let mut replies = UnreadReplies { bytes, largest_bytes: 0 };
        for session in self.worker.sessions() {
            let bytes = output_of(session, pinned_bytes, wire);
            pinned_bytes -= bytes - wire.buffered_bytes(session.conn());
            replies.bytes += bytes;
            if session.replies().is_empty() {
                replies.largest_bytes = replies.largest_bytes.max(bytes);
            }
        }
        self.env.client_budget.report_replies(replies);
        true
    }

    /// Recounts a session's memory.
    pub(crate) fn recount(&mut self, conn: ConnId) {
        let Some(session) = self.worker.session(conn) else { return };
        let bytes = session.memory_bytes();
        let before = std::mem::replace(&mut session.inbound_mut().counted_bytes, bytes);
        self.client_memory.sessions_bytes = self.client_memory.sessions_bytes + bytes - before;
    }

    /// Subtracts a closed session's memory.
    pub(crate) fn discount(&mut self, session: &Session) {
        self.client_memory.sessions_bytes -= session.inbound().counted_bytes;
    }

    /// Resumes reading from a connection once it is back within its allowance.
    pub(crate) fn resume_reading(&mut self, conn: ConnId, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let allowance = self.allowance(wire);
        let Some(session) = self.worker.session(conn) else { return };
        let inbound = session.inbound();
        if inbound.paused
            && !inbound.awaits_memory
            && (inbound.awaits_bytes
                || inbound.pending.len() <= input_bytes_max(session, allowance) / 2)
        {
            let inbound = session.inbound_mut();
            (inbound.paused, inbound.active_ms) = (false, now_ms);
            wire.resume(conn);
        }
    }

    /// Handles more bytes of an incomplete request, of which `received` bytes had already arrived.
    /// If clients are over the memory limit, one large request continues and the others are paused.
    pub(crate) fn throttle_large_request(
        &mut self,
        conn: ConnId,
        received: usize,
        wire: &mut impl Wire,
    ) {
        if self.has_client_memory(wire) || received <= self.allowance(wire).unparsed_bytes {
            return;
        }
        let since_ms = self.env.ctx.now_ms;
        if self.client_memory.admitted.get_or_insert(Admitted { conn, since_ms }).conn == conn {
            return;
        }
        let Some(session) = self.worker.session(conn) else { return };
        session.inbound_mut().awaits_memory = true;
        if !std::mem::replace(&mut session.inbound_mut().paused, true) {
            wire.pause(conn);
        }
    }

    /// Resumes large requests: all of them if there is free memory, otherwise one at a time. A
    /// client that blocks the others by making no progress loses its turn or, if it is to blame for
    /// the shortage, its connection.
    pub(crate) fn resume_large_requests(&mut self, wire: &mut impl Wire) {
        if self.has_client_memory(wire) {
            self.client_memory.admitted = None;
            let waiting = self.worker.conns(|it| it.inbound().awaits_memory);
            return waiting.into_iter().for_each(|conn| self.unthrottle(conn, wire));
        }
        let Some(Admitted { conn, since_ms }) = self.client_memory.admitted else {
            return self.admit_next(wire);
        };
        let now_ms = self.env.ctx.now_ms;
        let Some(session) = self.worker.session(conn).filter(|it| it.inbound().awaits_bytes) else {
            return self.admit_next(wire);
        };
        let slow = session.is_stuck_mid_request(now_ms) || now_ms >= since_ms + ADMITTED_MS_MAX;
        let bytes = session.memory_bytes();
        if !(slow && self.worker.sessions().any(|it| it.inbound().awaits_memory)) {
            return;
        }
        if !self.env.client_budget.may_close(bytes, self.client_bytes(wire)) {
            return self.admit_next(wire);
        }
        tracing::warn!("closed a client that sends too slowly while client-memory-max is reached");
        wire.abort(conn);
        self.worker.clients_mut().evicted += 1;
    }

    /// Called after a connection's requests have run. If it was the admitted one, admits the next.
    #[inline]
    pub(crate) fn end_large_request(&mut self, conn: ConnId, wire: &mut impl Wire) {
        if self.client_memory.admitted.is_some_and(|it| it.conn == conn) {
            self.admit_next(wire);
        }
    }

    /// Admits the large request that has received the most bytes.
    fn admit_next(&mut self, wire: &mut impl Wire) {
        let waiting = self.worker.sessions().filter(|it| it.inbound().awaits_memory);
        let next = waiting.max_by_key(|it| it.inbound().pending.len()).map(Session::conn);
        self.client_memory.admitted =
            next.map(|conn| Admitted { conn, since_ms: self.env.ctx.now_ms });
        next.into_iter().for_each(|conn| self.unthrottle(conn, wire));
    }

    fn unthrottle(&mut self, conn: ConnId, wire: &mut impl Wire) {
        if let Some(session) = self.worker.session(conn) {
            session.inbound_mut().awaits_memory = false;
        }
        self.resume_reading(conn, wire);
    }

    /// When memory is low, frees the buffers of idle connections. When it is exhausted, closes the
    /// stuck connections that are to blame, and while reads wait for it, slow readers; heaviest first.
    pub(crate) fn shed(&mut self, wire: &mut impl Wire) {
        let allowance = self.allowance(wire);
        if !allowance.is_tight {
            return;
        }
        self.worker.sessions().for_each(|session| wire.trim(session.conn()));
        let budget = &self.env.client_budget;
        let own_bytes = self.client_bytes(wire);
        let now_ms = self.env.ctx.now_ms;
        let wanted_bytes = budget.wanted_bytes(now_ms);
        let mut excess = budget.excess_bytes(own_bytes).max(wanted_bytes);
        if excess == 0 {
            return;
        }
        let pinned_bytes = self.store.engine().pinned_bytes() as usize;
        let is_to_blame = |session: &Session, bytes| {
            session.is_stuck(now_ms) && budget.may_close(bytes, own_bytes)
                || wanted_bytes > 0
                    && session.reads_slowly(now_ms)
                    && output_of(session, pinned_bytes, wire) > allowance.unparsed_bytes
        };
        let mut slow: Vec<(usize, ConnId)> = self
            .worker
            .sessions()
            .filter(|session| !session.profile().no_evict)
            .map(|session| (memory_of(session, pinned_bytes, wire), session))
            .filter(|(bytes, it)| *bytes > allowance.unparsed_bytes && is_to_blame(it, *bytes))
            .map(|(bytes, session)| (bytes, session.conn()))
            .collect();
        slow.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, conn) in slow {
            if excess == 0 {
                return;
            }
            tracing::warn!(
                bytes,
                "closed a client that makes no progress while client-memory-max is reached"
            );
            wire.abort(conn);
            self.worker.clients_mut().evicted += 1;
            excess = excess.saturating_sub(bytes);
        }
    }
}
