//! A shard's background maintenance.
//!
//! Every turn does a little expiry, eviction and freeing of memory. Ten times a second, while there
//! are clients, a tick finds idle and stuck connections, balances quotas and publishes the shard's
//! metrics.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering;

use velodrome_data::memcached_expiry_time;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_metrics::gauges::Snapshot;
use velodrome_net::ConnId;
use velodrome_protocol::memcached::Expiry;
use velodrome_protocol::resp::Args;

use crate::limits::{
    BACKGROUND_STEPS_PER_TURN_MAX, HANDSHAKE_MS_MAX, OUTPUT_BYTES_MAX, OUTPUT_BYTES_PER_TURN_MAX,
    OUTPUT_SLOW_BYTES, OUTPUT_SLOW_MS_MAX, RECLAIM_STEPS_PER_TURN_MAX, RECLAIM_TURNS_MAX,
    STUCK_MS_MIN, UNREAD_WARN_MS,
};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;

/// Smaller differences between wall time and node time are noise: the clocks run at the same rate
/// but cannot be read at the same instant.
const WALL_STEP_MS_MIN: u64 = 10;
/// A wall clock step of at least this much triggers a snapshot, to rewrite the expiry times on
/// disk.
const WALL_STEP_MS_SNAPSHOT: u64 = 1000;

impl Shard {
    /// Expires, evicts, compacts and frees within a turn's budget. Returns whether there is more to
    /// do now, and when work is next due.
    pub(crate) fn maintain(&mut self, wire: &impl Wire) -> (bool, Option<u64>) {
        if self.budget.should_defer_maintenance() {
            return (true, None);
        }
        let now_ms = self.ctx.now_ms;
        if self.pausing() {
            // Nothing expires or is evicted during CLIENT PAUSE.
            return (false, Some(self.sessions.pause.until_ms));
        }
        let was_pending = self.budget.has_pending_maintenance();
        if was_pending {
            self.budget.begin_maintenance(wire.now_ns());
        }
        let mut progress = self.engine.maintain(now_ms, 1);
        if progress.more && !was_pending {
            self.budget.begin_maintenance(wire.now_ns());
        }
        for _ in 1..BACKGROUND_STEPS_PER_TURN_MAX {
            if !progress.more || self.budget.slice_expired() {
                break;
            }
            progress = self.engine.maintain(now_ms, 1);
            self.budget.check_time(wire.now_ns());
        }
        self.budget.end_maintenance(progress.more);
        if self.needs_snapshot && !self.engine.is_correcting_expiries() {
            self.needs_snapshot = false;
            self.node_state.snapshots.iter().for_each(|snapshots| snapshots.restart());
        }
        // While the data is loading, the limit is temporarily higher.
        let has_memory_work = !self.node_state.is_loading() && self.share_memory(wire);
        (progress.more || has_memory_work, progress.next_due_ms)
    }

    /// Frees memory for a large value that is about to be written, within a turn's budget. If it
    /// returns false, the write waits for the next turn. The number of such turns is limited,
    /// because other writes may keep taking the freed memory.
    #[inline]
    pub(crate) fn has_room(&mut self, value_len: usize) -> bool {
        value_len < HEAVY_VALUE_BYTES || self.make_room(value_len)
    }

    #[cold]
    fn make_room(&mut self, value_len: usize) -> bool {
        let now_ms = self.ctx.now_ms;
        let awaits_memory = self.awaits_room(value_len);
        let is_freed = !awaits_memory
            && self.engine.prepare_large_write(value_len, now_ms, RECLAIM_STEPS_PER_TURN_MAX);
        self.reclaim_turns =
            if is_freed { 0 } else { self.reclaim_turns + u32::from(!awaits_memory) };
        if self.reclaim_turns == RECLAIM_TURNS_MAX {
            self.reclaim_turns = 0;
            return true;
        }
        if !is_freed {
            self.keep_memory();
            self.budget.end_slice();
        }
        is_freed
    }

    /// [`Shard::has_room`] for the value in a request from another shard or a transaction.
    pub(crate) fn has_room_for(&mut self, args: Args<'_>) -> bool {
        self.has_room(value_len_of(args))
    }

    /// Resumes the commands that CLIENT PAUSE delayed, once it is over.
    pub(crate) fn end_pause(&mut self) {
        if self.sessions.pause.until_ms == 0 || self.sessions.pause.until_ms > self.ctx.now_ms {
            return;
        }
        self.sessions.pause.until_ms = 0;
        self.resume_held();
    }

    /// Retries delayed commands.
    pub(crate) fn resume_held(&mut self) {
        let delayed: Vec<_> = self.sessions().filter(|s| s.is_delayed).map(|s| s.conn).collect();
        for conn in delayed {
            if let Some(session) = self.session(conn) {
                session.is_delayed = false;
                self.wake(conn);
            }
        }
    }

    /// Updates the offset of the wall clock from node time.
    pub(crate) fn wall_clock_is(&mut self, wall_offset_ms: i64) {
        let step_ms = wall_offset_ms.saturating_sub(self.ctx.wall_offset_ms);
        // Loading converts all expiry times with the offset at startup; they are corrected
        // afterwards.
        if step_ms.unsigned_abs() < WALL_STEP_MS_MIN || self.node_state.is_loading() {
            return;
        }
        self.ctx.wall_offset_ms = wall_offset_ms;
        self.engine.effects_mut().wall_offset_ms = wall_offset_ms;
        self.engine.on_clock_step(step_ms);
        if step_ms.unsigned_abs() >= WALL_STEP_MS_SNAPSHOT {
            tracing::info!(
                shard = self.id,
                ahead_ms = wall_offset_ms,
                "system clock stepped; TTLs are unchanged"
            );
            self.needs_snapshot = true;
        }
    }

    /// memcached `flush_all`: removes all items in database 0, now or later.
    pub(crate) fn flush_at(&mut self, at: Expiry) {
        let now_ms = self.ctx.now_ms;
        self.flush_at_ms =
            Some(memcached_expiry_time(at, &self.ctx).map_or(now_ms, NonZeroU64::get));
        self.flush_if_due();
    }

    fn flush_if_due(&mut self) {
        if self.flush_at_ms.take_if(|at_ms| *at_ms <= self.ctx.now_ms).is_some() {
            self.engine.flush(Some(0));
        }
    }

    /// Whether there are clients to check or metrics to publish.
    pub(crate) fn wants_ticks(&self) -> bool {
        self.sessions.count > 0
            || self.served_other_shard
            || self.flush_at_ms.is_some()
            || self.engine.pinned_bytes() > 0
            || !self.links.is_empty()
            || self.has_retries()
            || self.transactions.are_under_way()
            || self.engine.effects().readers.needs_cleanup()
            || !self.is_published()
    }

    /// Whether the published memory usage is current. A shard without clients still expires and
    /// frees items, and other shards request its memory only if they can see that it has some.
    fn is_published(&self) -> bool {
        let published = &self.node_state.gauges[usize::from(self.id)];
        published.accounted_bytes.load(Ordering::Relaxed) == self.engine.accounted_bytes()
            && published.items.load(Ordering::Relaxed) == self.engine.stats().items
    }

    /// Runs the periodic checks.
    pub(crate) fn tick(&mut self, wire: &mut impl Wire) {
        self.served_other_shard = false;
        if !self.pausing() {
            self.flush_if_due();
        }
        self.check_links(wire);
        self.ask_for_leases();
        self.retry_detours();
        self.close_hung_up_waiters(wire);
        self.retry_waits(false);
        self.refuse_overdue_locks(wire);
        if self.node_state.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_final()) {
            self.transactions.abort_long_scripts(self.ctx.now_ms);
        }
        let newly_sent_bytes = |session: &Session| {
            // A closed connection has no total.
            wire.sent_total(session.conn).saturating_sub(session.sent_total)
        };
        self.sessions.output_bytes += self.sessions().map(newly_sent_bytes).sum::<u64>();
        let unread_bytes_max =
            OUTPUT_BYTES_MAX.max(self.unread_bytes_max() + OUTPUT_BYTES_PER_TURN_MAX);
        let overdue: Vec<ConnId> = self
            .sessions
            .by_conn
            .iter_mut()
            .flatten()
            .filter_map(|session| {
                let limits = (unread_bytes_max, self.config.timeout_ms);
                close_reason(session, self.ctx.now_ms, limits, wire).map(|reason| (session, reason))
            })
            .map(|(session, reason)| {
                tracing::debug!(
                    client = session.id,
                    peer = session.profile.peer,
                    why = reason,
                    "closed"
                );
                session.conn
            })
            .collect();
        overdue.into_iter().for_each(|conn| wire.abort(conn));
        for session in self.sessions.by_conn.iter_mut().flatten() {
            session.profile.activity.total.output_bytes = session.sent_total;
            session.profile.activity.tick(self.ctx.now_ms);
        }
        self.tell_unread(wire);
        self.wake_unstalled(wire);
        self.admit(wire);
        self.shed(wire);
        // A lower quota would evict.
        if !self.node_state.is_loading() && !self.pausing() {
            self.balance_quota();
        }
        self.engine.effects_mut().readers.cleanup_step();
        self.metrics.command_times.tick();
        self.sessions.memory.bytes = self.client_bytes(wire);
        self.publish();
    }

    /// Warns, once per client, about clients whose commands are stalled because they do not read
    /// their replies.
    fn tell_unread(&mut self, wire: &impl Wire) {
        let now_ms = self.ctx.now_ms;
        let (mut clients, mut first) = (0, None);
        for session in self.sessions.by_conn.iter_mut().flatten() {
            let is_stalled = session.output_stalled
                && session
                    .slow_since_ms
                    .is_some_and(|since_ms| now_ms >= since_ms + UNREAD_WARN_MS);
            if is_stalled && !session.warned_unread {
                session.warned_unread = true;
                clients += 1;
                first
                    .get_or_insert((session.profile.peer.clone(), wire.unsent_bytes(session.conn)));
            }
        }
        if let Some((peer, unread_bytes)) = first {
            tracing::warn!(
                clients,
                peer,
                unread_bytes,
                "clients do not read their replies, so their next commands wait: read replies \
                 while pipelining, or raise client-memory-max"
            );
        }
    }

    /// Resumes clients that were stalled while buffer memory was low.
    fn wake_unstalled(&mut self, wire: &impl Wire) {
        let stall_bytes = self.allowance(wire).unsent_bytes;
        let unstalled: Vec<ConnId> = self
            .sessions()
            .filter(|session| session.output_stalled)
            .map(|session| session.conn)
            .filter(|conn| wire.unsent_bytes(*conn) <= stall_bytes)
            .collect();
        unstalled.into_iter().for_each(|conn| self.sent(conn));
    }

    /// Publishes this shard's metrics to the rest of the node.
    pub(crate) fn publish(&mut self) {
        let snapshot = Snapshot {
            // The HTTP thread's connections do not count as clients.
            sessions: self.sessions().filter(|session| !session.profile.is_http).count() as u64,
            accepted: self.sessions.accepted,
            rejected: self.sessions.rejected,
            blocked: (self.sessions().filter(|it| it.is_delayed).count()
                + self.transactions.parked()) as u64,
            tracking: self.tracking.len() as u64,
            tracked_keys: self.engine.effects().readers.len() as u64,
            watching: self.sessions().filter(|session| !session.watching.is_empty()).count() as u64,
            commands: self.metrics.calls.sum(),
            client_bytes: self.sessions.memory.bytes as u64,
            input_bytes: self.sessions.input_bytes,
            output_bytes: self.sessions.output_bytes,
            turns: self.metrics.turns,
            waiting: self.engine.effects().transactions.locks.waiting() as u64,
            gathers: (self.transactions.len() - self.transactions.parked()) as u64,
            replicated_effects: self.replication.effects,
            unconfirmed_effects: self.replication.unconfirmed(),
            crossed: self.metrics.cross_shard_commands,
            queued_us: self.metrics.command_times.queued_ns / 1000,
            cpu_us: self.metrics.poll_times.cpu_ns / 1000,
            total: self.metrics.command_times.latencies.total,
            executed: self.metrics.command_times.latencies.executed,
            ..Snapshot::from_engine(&self.engine)
        };
        let gauges = &self.node_state.gauges[usize::from(self.id)];
        gauges.publish(&snapshot, self.ctx.now_ms);
        gauges.publish_commands(&self.metrics.calls, &self.metrics.command_times);
    }
}

/// Why a session must be closed, if it must.
fn close_reason(
    session: &mut Session,
    now_ms: u64,
    (unread_bytes_max, timeout_ms): (usize, u64),
    wire: &impl Wire,
) -> Option<&'static str> {
    let unsent = wire.unsent_bytes(session.conn);
    session.profile.unread_bytes = unsent;
    let sent_total = wire.sent_total(session.conn);
    if unsent == 0 || sent_total != session.sent_total {
        session.slow_since_ms = (unsent > 0).then_some(now_ms);
        session.sent_total = sent_total;
    }
    let slow_ms = session.slow_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
    let idle_ms = now_ms.saturating_sub(session.active_ms);
    let is_waiting = session.paused || !session.replies.is_empty() || unsent > 0;
    let is_waiting = is_waiting || session.is_monitor || session.topics.is_some();
    // A single reply may be of any size, but the next is written only after most of it has been
    // read.
    if wire.buffered_bytes(session.conn) > unread_bytes_max && slow_ms >= STUCK_MS_MIN {
        Some("unread output above its limit")
    } else if unsent > OUTPUT_SLOW_BYTES && slow_ms > OUTPUT_SLOW_MS_MAX {
        Some("unread output for too long")
    } else if session.user.is_none() && idle_ms > HANDSHAKE_MS_MAX {
        Some("no authentication in time")
    } else if timeout_ms > 0 && idle_ms > timeout_ms && !is_waiting && !session.profile.is_http {
        Some("idle")
    } else {
        None
    }
}

/// Length of the value that a request for one key writes. Requests without a value return some
/// small number.
#[inline]
pub(crate) fn value_len_of(args: Args<'_>) -> usize {
    args.iter().skip(2).take(2).map(<[u8]>::len).max().unwrap_or(0)
}
