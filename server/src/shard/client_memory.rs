//! Accounts for the memory of a shard's clients and applies backpressure when it runs low.
//!
//! It covers unexecuted requests, queued or unread replies, and large values pinned only for a
//! client. Each shard gets an equal part of `--client-memory-max`:
//!
//! - Up to half of it, a connection may have any amount of unread replies, because some clients
//!   read only after their last request. It may buffer [`INPUT_STALL_BYTES`] of requests, or any
//!   amount while it is blocked.
//! - Above half, each connection gets an equal share. Beyond that share its next command waits and
//!   reading from it stops.
//! - Above the limit, large requests are received one at a time, and clients that exceed their
//!   share and make no progress are disconnected.

use velodrome_net::ConnId;

use crate::limits::{
    ADMITTED_MS_MAX, CLIENT_SHARES, GATHERED_BYTES_ALWAYS, INPUT_STALL_BYTES, OUTPUT_STALL_BYTES,
    STUCK_MS_MIN,
};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;

/// Memory accounting for one shard's clients.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// Used by the sessions, as last counted.
    sessions_bytes: usize,
    /// Total client memory at the last tick.
    pub(crate) bytes: usize,
    /// The one large request that is being received while the others wait.
    admitted: Option<Admitted>,
}

#[derive(Clone, Copy, Debug)]
struct Admitted {
    conn: ConnId,
    since_ms: u64,
}

/// How much a connection may buffer before it must wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// Unread replies; beyond this the next command waits.
    pub(crate) unsent_bytes: usize,
    /// Unexecuted requests; beyond this, reading from the connection stops.
    pub(crate) unparsed_bytes: usize,
    /// Memory is low, so replies expected from other shards count as well.
    pub(crate) is_tight: bool,
}

impl Allowance {
    /// How many request bytes this client may have buffered. A client blocked in BLPOP or the like
    /// is read from as long as there is memory: its EOF comes after everything it has sent, and
    /// must be seen before an element is popped for it.
    pub(crate) fn input_bytes_max(&self, session: &Session) -> usize {
        if session.is_blocking && !self.is_tight { self.unsent_bytes } else { self.unparsed_bytes }
    }
}

impl Shard {
    /// The memory that this shard's clients currently use.
    pub(crate) fn client_bytes(&self, wire: &impl Wire) -> usize {
        let cross_shard_bytes = self.env.node_state.cross_shard_bytes.of(self.env.id);
        let pinned = self.store.engine.pinned_bytes() as usize;
        let table_bytes = self.worker.transactions.reply_bytes()
            + self.store.engine.effects().watch.memory_bytes()
            + self.store.engine.effects().readers.memory_bytes()
            + self.worker.pubsub.subscriptions.memory_bytes()
            + self.env.links.lanes_bytes;
        self.client_memory.sessions_bytes
            + table_bytes
            + wire.all_buffered_bytes()
            + cross_shard_bytes
            + pinned
    }

    /// How much each connection may currently buffer.
    pub(crate) fn allowance(&self, wire: &impl Wire) -> Allowance {
        let bytes_max = self.env.client_bytes_max();
        let is_tight = self.client_bytes(wire) as u64 > bytes_max / 2;
        if !is_tight {
            let unsent_bytes = self.env.unread_bytes_max();
            return Allowance { unsent_bytes, unparsed_bytes: INPUT_STALL_BYTES, is_tight };
        }
        let share = (bytes_max / CLIENT_SHARES) as usize / self.worker.sessions.count.max(1);
        Allowance {
            unsent_bytes: share.min(OUTPUT_STALL_BYTES),
            unparsed_bytes: share.min(INPUT_STALL_BYTES),
            is_tight,
        }
    }

    /// Whether a partly assembled reply of `current_len` bytes may grow by `more`. A small one
    /// always may, a large one only while there is memory for it.
    pub(crate) fn may_gather(&self, current_len: usize, more: usize, wire: &impl Wire) -> bool {
        current_len + more <= GATHERED_BYTES_ALWAYS
            || (self.client_bytes(wire) + more) as u64 <= self.env.client_bytes_max()
            || current_len + more <= self.allowance(wire).unsent_bytes
    }

    /// Disconnects a client that has fallen too far behind the replies from other shards, which
    /// reply to every request in flight however large the result. Large values from this node are
    /// sent without copying.
    pub(crate) fn close_if_flooded(&self, session: &Session, is_local: bool, wire: &mut impl Wire) {
        let conn = session.conn;
        let unsent = if is_local { wire.buffered_bytes(conn) } else { wire.unsent_bytes(conn) };
        let bytes = unsent + session.replies.ready_bytes();
        if self.env.is_flood(bytes) {
            tracing::warn!(
                bytes,
                peer = session.profile.peer,
                "closed a client whose unread replies exceed the limit: pipeline fewer large replies"
            );
            wire.abort(conn);
        }
    }

    /// Recounts a session's memory.
    pub(crate) fn recount(&mut self, conn: ConnId) {
        let Some(session) = self.worker.session(conn) else { return };
        let bytes = session.memory_bytes();
        let before = std::mem::replace(&mut session.counted_bytes, bytes);
        self.client_memory.sessions_bytes = self.client_memory.sessions_bytes + bytes - before;
    }

    /// Subtracts a closed session's memory.
    pub(crate) fn discount(&mut self, session: &Session) {
        self.client_memory.sessions_bytes -= session.counted_bytes;
    }

    /// Resumes reading from a connection once it is back within its allowance.
    pub(crate) fn resume_reading(&mut self, conn: ConnId, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let allowance = self.allowance(wire);
        let Some(session) = self.worker.session(conn) else { return };
        if session.paused
            && !session.awaits_memory
            && (session.awaits_bytes
                || session.pending.len() <= allowance.input_bytes_max(session) / 2)
        {
            session.paused = false;
            session.active_ms = now_ms;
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
        let has_memory = self.client_bytes(wire) as u64 <= self.env.client_bytes_max();
        if has_memory || received <= self.allowance(wire).unparsed_bytes {
            return;
        }
        let since_ms = self.env.ctx.now_ms;
        if self.client_memory.admitted.get_or_insert(Admitted { conn, since_ms }).conn == conn {
            return;
        }
        let Some(session) = self.worker.session(conn) else { return };
        session.awaits_memory = true;
        if !session.paused {
            session.paused = true;
            wire.pause(conn);
        }
    }

    /// Resumes large requests: all of them if there is free memory, otherwise one at a time. A
    /// client that blocks the others by making no progress is disconnected.
    pub(crate) fn admit(&mut self, wire: &mut impl Wire) {
        if self.client_bytes(wire) as u64 <= self.env.client_bytes_max() {
            self.client_memory.admitted = None;
            let waiting: Vec<ConnId> =
                self.worker.sessions().filter(|it| it.awaits_memory).map(|it| it.conn).collect();
            return waiting.into_iter().for_each(|conn| self.unthrottle(conn, wire));
        }
        let Some(Admitted { conn, since_ms }) = self.client_memory.admitted else {
            return self.admit_next(wire);
        };
        let now_ms = self.env.ctx.now_ms;
        let Some(session) = self.worker.session(conn).filter(|it| it.awaits_bytes) else {
            return self.admit_next(wire);
        };
        let slow = session.is_stuck_mid_request(now_ms) || now_ms >= since_ms + ADMITTED_MS_MAX;
        if slow && self.worker.sessions().any(|it| it.awaits_memory) {
            tracing::warn!(
                "closed a client that sends too slowly while client-memory-max is reached"
            );
            wire.abort(conn);
            self.worker.sessions.evicted += 1;
        }
    }

    /// Called after a large request has run. If it was the admitted one, admits the next.
    pub(crate) fn end_large_request(&mut self, conn: ConnId, wire: &mut impl Wire) {
        if self.client_memory.admitted.is_some_and(|it| it.conn == conn) {
            self.admit_next(wire);
        }
    }

    /// Admits the large request that has received the most bytes.
    fn admit_next(&mut self, wire: &mut impl Wire) {
        let waiting = self.worker.sessions().filter(|it| it.awaits_memory);
        let next = waiting.max_by_key(|session| session.pending.len()).map(|session| session.conn);
        self.client_memory.admitted =
            next.map(|conn| Admitted { conn, since_ms: self.env.ctx.now_ms });
        next.into_iter().for_each(|conn| self.unthrottle(conn, wire));
    }

    fn unthrottle(&mut self, conn: ConnId, wire: &mut impl Wire) {
        if let Some(session) = self.worker.session(conn) {
            session.awaits_memory = false;
        }
        self.resume_reading(conn, wire);
    }

    /// Bytes by which the admitted request may exceed the limit while it makes progress.
    fn admitted_bytes(&self) -> usize {
        let now_ms = self.env.ctx.now_ms;
        let find_session =
            |it: Admitted| self.worker.sessions().find(|session| session.conn == it.conn);
        let admitted = self
            .client_memory
            .admitted
            .and_then(find_session)
            .filter(|it| !it.is_stuck_mid_request(now_ms));
        admitted.map_or(0, |session| session.pending.memory_bytes())
    }

    /// When memory is low, frees the buffers of idle connections. When it is exhausted, closes the
    /// stuck connections that use the most.
    pub(crate) fn shed(&mut self, wire: &mut impl Wire) {
        let allowance = self.allowance(wire);
        if !allowance.is_tight {
            return;
        }
        self.worker.sessions().for_each(|session| wire.trim(session.conn));
        let allowed = self.env.client_bytes_max().saturating_add(self.admitted_bytes() as u64);
        let mut excess = (self.client_bytes(wire) as u64).saturating_sub(allowed);
        if excess == 0 {
            return;
        }
        let now_ms = self.env.ctx.now_ms;
        let stuck = |session: &&Session| {
            let stuck = session.slow_since_ms.is_some_and(|it| now_ms >= it + STUCK_MS_MIN);
            stuck || session.is_stuck_mid_request(now_ms)
        };
        let pinned = self.store.engine.pinned_bytes() as usize;
        let memory_of = |session: &Session| {
            // A value sent directly from storage takes extra memory only once its key has been
            // overwritten.
            let copied = wire.buffered_bytes(session.conn);
            let replaced = (wire.unsent_bytes(session.conn) - copied).min(pinned);
            copied + replaced + session.memory_bytes()
        };
        let mut slow: Vec<(usize, ConnId)> = self
            .worker
            .sessions()
            .filter(stuck)
            .map(|session| (memory_of(session), session.conn))
            .filter(|(bytes, _)| *bytes > allowance.unparsed_bytes)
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
            self.worker.sessions.evicted += 1;
            excess = excess.saturating_sub(bytes as u64);
        }
    }
}
