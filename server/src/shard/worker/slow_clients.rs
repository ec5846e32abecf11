//! Disconnects clients that are idle, or that leave too much output unread.

use std::sync::atomic::Ordering;

use velodrome_config::OutputLimit;

use crate::limits::{HANDSHAKE_MS_MAX, OUTPUT_SLOW_BYTES, OUTPUT_SLOW_MS_MAX};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;

impl Worker {
    /// Records each connection's progress since the last tick, and closes those that are overdue.
    pub(crate) fn close_overdue(&mut self, env: &Env, wire: &mut impl Wire) {
        let now_ms = env.ctx.now_ms;
        for session in self.sessions.by_conn.iter_mut().flatten() {
            self.sessions.output_bytes += record_progress(session, now_ms, wire);
            let OutputLimit { soft_bytes, soft_s, .. } = output_limit_of(env, session);
            let is_over = soft_bytes > 0 && unread_bytes(session, wire) as u64 >= soft_bytes;
            let since_ms = &mut session.profile.over_soft_limit_since_ms;
            *since_ms = is_over.then(|| since_ms.unwrap_or(now_ms));
            if since_ms.is_some_and(|since_ms| now_ms > since_ms + u64::from(soft_s) * 1000) {
                close_for_output(env, session, wire);
            } else if let Some(why) = timeout_of(session, now_ms, env.config.timeout_ms) {
                tracing::debug!(client = session.id, peer = session.profile.peer, why, "closed");
                wire.abort(session.conn);
            }
        }
    }
}

/// Closes a connection whose replies have reached the hard limit of its class.
#[inline]
pub(crate) fn enforce_output_limit(env: &Env, session: &Session, wire: &mut impl Wire) {
    let hard_bytes = output_limit_of(env, session).hard_bytes;
    if hard_bytes > 0 && unread_bytes(session, wire) as u64 >= hard_bytes {
        close_for_output(env, session, wire);
    }
}

/// The same after a pub/sub message or an invalidation. Backpressure cannot stop these, so they
/// are bounded even without a limit.
pub(super) fn enforce_push_limit(env: &Env, session: &Session, wire: &mut impl Wire) {
    let bytes = wire.buffered_bytes(session.conn) + session.replies.ready_bytes();
    let hard_bytes = env.config.output_limits.pubsub.hard_bytes;
    if hard_bytes > 0 && bytes as u64 >= hard_bytes || env.is_flood(bytes) {
        close_for_output(env, session, wire);
    }
}

/// Closes a connection that has fallen too far behind the replies from other shards, which reply
/// to every request in flight however large the result. Large values from this node are sent
/// without copying.
pub(crate) fn close_if_flooded(env: &Env, session: &Session, is_local: bool, wire: &mut impl Wire) {
    let conn = session.conn;
    let unsent = if is_local { wire.buffered_bytes(conn) } else { wire.unsent_bytes(conn) };
    let bytes = unsent + session.replies.ready_bytes();
    if env.is_flood(bytes) {
        tracing::warn!(
            bytes,
            peer = session.profile.peer,
            "closed a client whose unread replies exceed the limit: pipeline fewer large replies"
        );
        wire.abort(conn);
    }
}

#[inline]
fn output_limit_of(env: &Env, session: &Session) -> OutputLimit {
    let limits = &env.config.output_limits;
    if session.topics.is_some() { limits.pubsub } else { limits.normal }
}

fn unread_bytes(session: &Session, wire: &impl Wire) -> usize {
    wire.unsent_bytes(session.conn) + session.replies.ready_bytes()
}

#[cold]
fn close_for_output(env: &Env, session: &Session, wire: &mut impl Wire) {
    // The HTTP thread's connections serve many clients each.
    if session.profile.is_http || wire.output(session.conn).is_none() {
        return;
    }
    tracing::warn!(
        client = session.id,
        peer = session.profile.peer,
        unread_bytes = unread_bytes(session, wire),
        "closed a client that has exceeded client-output-buffer-limit"
    );
    env.node_state.client_usage.output_limit_disconnections.fetch_add(1, Ordering::Relaxed);
    wire.abort(session.conn);
}

/// Updates a session's clocks, and returns how many bytes its peer has read since the last tick.
fn record_progress(session: &mut Session, now_ms: u64, wire: &impl Wire) -> u64 {
    let unsent = wire.unsent_bytes(session.conn);
    // A closed connection has no total.
    let read_bytes = wire.sent_total(session.conn).saturating_sub(session.sent_total);
    session.sent_total += read_bytes;
    let stalled_since_ms = session.slow_since_ms.filter(|_| read_bytes == 0);
    session.slow_since_ms = (unsent > 0).then(|| stalled_since_ms.unwrap_or(now_ms));
    let is_waiting =
        session.is_stalled() || session.paused || session.in_backlog || !session.replies.is_empty();
    if is_waiting || unsent > 0 || read_bytes > 0 {
        session.profile.busy_ms = now_ms;
    }
    let profile = &mut session.profile;
    profile.unread_bytes = unsent;
    profile.unread_since_ms = (unsent > 0).then(|| profile.unread_since_ms.unwrap_or(now_ms));
    read_bytes
}

/// Why a session has timed out, if it has.
fn timeout_of(session: &Session, now_ms: u64, timeout_ms: u64) -> Option<&'static str> {
    let since = |then_ms: u64| now_ms.saturating_sub(then_ms);
    let is_slow = session.slow_since_ms.is_some_and(|it| since(it) > OUTPUT_SLOW_MS_MAX);
    let is_listening = session.is_monitor || session.topics.is_some();
    let idle_ms = since(session.active_ms.max(session.profile.busy_ms));
    if is_slow && session.profile.unread_bytes > OUTPUT_SLOW_BYTES && session.topics.is_none() {
        Some("unread output for too long")
    } else if session.user.is_none() && since(session.active_ms) > HANDSHAKE_MS_MAX {
        Some("no authentication in time")
    } else if timeout_ms > 0 && idle_ms > timeout_ms && !is_listening && !session.profile.is_http {
        Some("idle")
    } else {
        None
    }
}
