//! Whether a client is idle, slow or stuck, from what it has sent and read at each tick.

use crate::limits::{
    HANDSHAKE_MS_MAX, OUTPUT_SLOW_BYTES, OUTPUT_SLOW_MS_MAX, PROGRESS_BYTES_MIN, STUCK_MS_MIN,
    STUCK_TICKS_MIN, UNREAD_WARN_MS,
};
use crate::session::Session;
use crate::session::wire::Wire;

impl Session {
    /// Updates the clocks, and returns how many bytes the peer has read since the last tick.
    pub(crate) fn record_progress(&mut self, now_ms: u64, wire: &impl Wire) -> u64 {
        let unsent = wire.unsent_bytes(self.conn);
        // A closed connection has no total.
        let read_bytes = wire.sent_total(self.conn).saturating_sub(self.sent_total);
        self.sent_total += read_bytes;
        let stalled_since_ms = self.slow_since_ms.filter(|_| read_bytes == 0);
        self.slow_since_ms = (unsent > 0).then(|| stalled_since_ms.unwrap_or(now_ms));
        let last = self.progress.filter(|(_, total)| self.sent_total < total + PROGRESS_BYTES_MIN);
        self.slow_ticks = if last.is_some() { self.slow_ticks.saturating_add(1) } else { 0 };
        self.progress = (unsent > 0).then(|| last.unwrap_or((now_ms, self.sent_total)));
        if self.waits_for_server() || !self.replies.is_empty() || unsent > 0 || read_bytes > 0 {
            self.profile.busy_ms = now_ms;
        }
        let profile = &mut self.profile;
        profile.unread_bytes = unsent;
        profile.unread_since_ms = (unsent > 0).then(|| profile.unread_since_ms.unwrap_or(now_ms));
        read_bytes
    }

    /// Whether it waits for messages instead of sending requests.
    pub(crate) fn is_listening(&self) -> bool {
        self.profile.is_monitor || self.topics.is_some()
    }

    /// Why the session has timed out, if it has.
    pub(crate) fn timeout(&self, now_ms: u64, timeout_ms: u64) -> Option<&'static str> {
        let since = |then_ms: u64| now_ms.saturating_sub(then_ms);
        let is_slow = self.slow_since_ms.is_some_and(|it| since(it) > OUTPUT_SLOW_MS_MAX);
        let may_idle = self.is_listening() || self.profile.is_http;
        let idle_ms = self.idle_ms(now_ms);
        let may_stay = self.user.is_some() || self.profile.is_on_sentinel_port;
        if is_slow && self.profile.unread_bytes > OUTPUT_SLOW_BYTES && self.topics.is_none() {
            Some("unread output for too long")
        } else if !may_stay && since(self.inbound.active_ms) > HANDSHAKE_MS_MAX {
            Some("no authentication in time")
        } else if timeout_ms > 0 && idle_ms > timeout_ms && !may_idle {
            Some("idle")
        } else {
            None
        }
    }

    /// Closes a connection that is leaving, unless it has been active within `quiet_ms`: then the next reply does.
    pub(crate) fn leave_if_idle(&mut self, now_ms: u64, quiet_ms: u64, wire: &mut impl Wire) {
        if self.is_leaving && self.idle_ms(now_ms) >= quiet_ms && self.is_at_rest() {
            self.close();
            wire.close(self.conn);
        }
    }

    pub(crate) fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.inbound.active_ms.max(self.profile.busy_ms))
    }

    /// Whether the client has kept memory for too long without progress. Reading is not enough for
    /// one that receives pushes: it must catch up, because backpressure cannot stop them.
    pub(crate) fn is_stuck(&self, now_ms: u64) -> bool {
        let receives_pushes = self.topics.is_some() || self.profile.has_tracked;
        let since_ms = match receives_pushes {
            true => self.profile.unread_since_ms,
            false => self.slow_since_ms.filter(|_| self.slow_ticks >= STUCK_TICKS_MIN),
        };
        since_ms.is_some_and(|it| now_ms >= it + STUCK_MS_MIN) || self.is_stuck_mid_request(now_ms)
    }

    /// Whether the client is stuck, or reads so little that it would keep its memory for long.
    pub(crate) fn reads_slowly(&self, now_ms: u64) -> bool {
        self.is_stuck(now_ms)
            || self.slow_ticks >= STUCK_TICKS_MIN
                && self.progress.is_some_and(|(at_ms, _)| now_ms >= at_ms + STUCK_MS_MIN)
    }

    /// Whether the client is in the middle of a request or transaction, and has sent nothing for
    /// too long although the shard is reading from it.
    pub(crate) fn is_stuck_mid_request(&self, now_ms: u64) -> bool {
        let is_mid_request = !self.inbound.pending.is_empty() || self.queued.is_some();
        is_mid_request
            && !self.waits_for_server()
            && now_ms >= self.inbound.active_ms + STUCK_MS_MIN
    }

    fn waits_for_server(&self) -> bool {
        self.inbound.paused || self.inbound.in_backlog || self.is_stalled()
    }

    /// Updates the statistics for CLIENT LIST.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.profile.activity.total.output_bytes = self.sent_total;
        self.profile.activity.tick(now_ms);
        self.free_watch_count();
    }

    /// Returns true once, when its commands have waited for long because it does not read.
    pub(crate) fn take_unread_warning(&mut self, now_ms: u64) -> bool {
        self.inbound.output_stalled
            && self.slow_since_ms.is_some_and(|since_ms| now_ms >= since_ms + UNREAD_WARN_MS)
            && !std::mem::replace(&mut self.warned_unread, true)
    }
}
