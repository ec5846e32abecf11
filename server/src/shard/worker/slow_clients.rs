//! Disconnects clients that are idle, or that leave too much output unread.

use std::sync::atomic::Ordering;

use velodrome_config::OutputLimit;

use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;

impl Worker {
    /// Records each connection's progress since the last tick, and closes those that are overdue.
    pub(crate) fn close_overdue(&mut self, env: &Env, wire: &mut impl Wire) {
        let now_ms = env.ctx.now_ms;
        for session in self.sessions.by_conn.iter_mut().flatten() {
            self.sessions.output_bytes += session.record_progress(now_ms, wire);
            let OutputLimit { soft_bytes, soft_s, .. } = output_limit_of(env, session);
            let is_over = soft_bytes > 0 && unread_bytes(session, wire) as u64 >= soft_bytes;
            let since_ms = &mut session.profile_mut().over_soft_limit_since_ms;
            *since_ms = is_over.then(|| since_ms.unwrap_or(now_ms));
            if since_ms.is_some_and(|since_ms| now_ms > since_ms + u64::from(soft_s) * 1000) {
                close_for_output(env, session, wire);
            } else if let Some(why) = session.timeout(now_ms, env.config.timeout_ms) {
                let client = session.id();
                let peer = &session.profile().peer;
                tracing::debug!(client, peer, why, "closed");
                wire.abort(session.conn());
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
    let bytes = match session.topics() {
        Some(_) => unread_bytes(session, wire),
        None => wire.buffered_bytes(session.conn()) + session.replies().ready_bytes(),
    };
    let hard_bytes = env.config.output_limits.pubsub.hard_bytes;
    if hard_bytes > 0 && bytes as u64 >= hard_bytes || env.is_flood(bytes) {
        close_for_output(env, session, wire);
    }
}

/// Closes a connection that has fallen too far behind the replies from other shards, which reply
/// to every request in flight however large the result. Large values from this node are sent
/// without copying.
pub(crate) fn close_if_flooded(env: &Env, session: &Session, is_local: bool, wire: &mut impl Wire) {
    let conn = session.conn();
    let unsent = if is_local { wire.buffered_bytes(conn) } else { wire.unsent_bytes(conn) };
    let bytes = unsent + session.replies().ready_bytes();
    if env.is_flood(bytes) {
        tracing::warn!(
            bytes,
            peer = session.profile().peer,
            "closed a client whose unread replies exceed the limit: pipeline fewer large replies"
        );
        wire.abort(conn);
    }
}

#[inline]
fn output_limit_of(env: &Env, session: &Session) -> OutputLimit {
    let limits = &env.config.output_limits;
    if session.topics().is_some() { limits.pubsub } else { limits.normal }
}

pub(super) fn unread_bytes(session: &Session, wire: &impl Wire) -> usize {
    wire.unsent_bytes(session.conn()) + session.replies().ready_bytes()
}

#[cold]
fn close_for_output(env: &Env, session: &Session, wire: &mut impl Wire) {
    // The HTTP thread's connections serve many clients each.
    if session.profile().is_http || wire.output(session.conn()).is_none() {
        return;
    }
    tracing::warn!(
        client = session.id(),
        peer = session.profile().peer,
        unread_bytes = unread_bytes(session, wire),
        "closed a client that has exceeded client-output-buffer-limit"
    );
    env.node_state.client_usage.output_limit_disconnections.fetch_add(1, Ordering::Relaxed);
    wire.abort(session.conn());
}
