//! Keeps published messages away from nodes without subscribers.
//!
//! A shard that publishes asks the other nodes whether they have any. One that has none promises to stay
//! so for [`PROMISE_MS`], and delays its next `SUBSCRIBE` until then. A message that is published after a
//! subscription was confirmed is therefore always sent. Like a lease, the promise counts from the time of
//! the question, so a slow network shortens it but cannot break it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

const PROMISE_MS: u64 = 100;
/// Allows for the age of a shard's clock, which is read once a turn.
const MARGIN_MS: u64 = 20;
/// A node promises nothing for this long after a `SUBSCRIBE`, so that clients which subscribe for one
/// reply at a time are not delayed again.
const QUIET_MS_MIN: u64 = 60_000;

/// What a shard knows about the subscribers of another node.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    next_question_ms: u64,
    none_until_ms: u64,
}

impl Interest {
    /// Whether the node may have subscribers.
    pub(crate) fn is_possible(&self, now_ms: u64) -> bool {
        now_ms >= self.none_until_ms
    }

    /// Whether to ask the node now, which is then assumed to happen.
    pub(crate) fn should_ask(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms >= self.next_question_ms;
        if is_due {
            self.next_question_ms = now_ms + PROMISE_MS / 2;
        }
        is_due
    }

    pub(crate) fn record_promise(&mut self, asked_ms: u64) {
        self.none_until_ms =
            asked_ms.saturating_add(PROMISE_MS).min(self.next_question_ms + PROMISE_MS);
    }
}

/// This node's promises. Each side writes its own time before it reads the other's, so a promise and a
/// subscription cannot miss each other.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    promised_until_ms: AtomicU64,
    refused_until_ms: AtomicU64,
}

impl Silence {
    /// Promises that there will be no subscribers, unless there are or recently were some.
    pub(crate) fn promise(&self, now_ms: u64, has_subscribers: impl Fn() -> bool) -> bool {
        let is_quiet = || now_ms >= self.refused_until_ms.load(SeqCst);
        if !is_quiet() || has_subscribers() {
            return false;
        }
        self.promised_until_ms.fetch_max(now_ms + PROMISE_MS + MARGIN_MS, SeqCst);
        is_quiet()
    }

    /// Stops further promises, because a client wants to subscribe. Returns whether the last has ended.
    pub(crate) fn end(&self, now_ms: u64) -> bool {
        self.refused_until_ms.fetch_max(now_ms + QUIET_MS_MIN, SeqCst);
        now_ms >= self.promised_until_ms.load(SeqCst)
    }
}
