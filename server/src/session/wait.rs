//! Why a connection's next command waits before admission.
//!
//! Only a command that is being run begins a wait, and none runs during one. So every transition
//! leads from or to `Wait::None`, and whatever ends a wait must wake the connection. New reasons
//! belong in `mail/waiting.rs`.
//!
//! Draining, unread output and closing are not variants: they can begin during any wait, and
//! outlast it.

use crate::limits::REPLIES_WAITING_MAX;
use crate::mail::batch::TransactionId;
use crate::mail::waiting::Reason;
use crate::session::Session;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// An explicit tag, because every request reads it: a niche would have to be decoded.
#[repr(u8)]
pub(super) enum Wait {
    None,
    /// The current command has not run, and waits for all earlier replies.
    Replies,
    /// It has not run, and is in its shard's table of waiting requests.
    Parked(Reason),
    /// It runs as this transaction; see `transaction/runtime/pipelining.rs`.
    Transaction {
        id: TransactionId,
        is_blocking: bool,
    },
}

impl Session {
    /// Whether the connection's next command must wait.
    #[inline]
    pub(crate) fn is_stalled(&self) -> bool {
        let awaits_replies = match self.wait {
            Wait::None => self.is_draining,
            Wait::Replies => true,
            Wait::Parked(_) | Wait::Transaction { .. } => return true,
        };
        awaits_replies && !self.replies.is_empty()
            || self.inbound.output_stalled
            || self.closing
            || self.replies.len() >= REPLIES_WAITING_MAX
    }

    /// Whether the current command has not run, and will be tried again.
    #[inline]
    pub(crate) fn must_retry(&self) -> bool {
        matches!(self.wait, Wait::Replies | Wait::Parked(_))
    }

    /// Makes the next command wait for all earlier replies, because it could overtake their
    /// requests. Returns false if it already waits for them.
    pub(crate) fn drain(&mut self) -> bool {
        self.wait != Wait::Replies && !std::mem::replace(&mut self.is_draining, true)
    }

    /// Lets the next command go on without those replies, because the positions of their requests are final.
    pub(crate) fn end_drain(&mut self) {
        self.is_draining = false;
    }

    pub(crate) fn wait_for_replies(&mut self) {
        self.begin_wait(Wait::Replies);
        self.is_draining = false;
    }

    /// Makes a command that cannot run at once wait for the earlier replies, if it was to run ahead of
    /// them (`write_order.rs`). A failover could otherwise keep it and lose those.
    #[inline]
    pub(crate) fn wait_if_ahead(&mut self) -> bool {
        let waits = self.pipeline.write_order.runs_ahead() && !self.replies.is_empty();
        if waits {
            self.wait_for_replies();
        }
        waits
    }

    /// Also ends draining.
    #[inline]
    pub(crate) fn end_wait_for_replies(&mut self) {
        self.is_draining = false;
        if self.wait == Wait::Replies {
            self.wait = Wait::None;
        }
    }

    pub(crate) fn park(&mut self, reason: Reason) {
        self.begin_wait(Wait::Parked(reason));
    }

    pub(crate) fn parked_for(&self) -> Option<Reason> {
        if let Wait::Parked(reason) = self.wait { Some(reason) } else { None }
    }

    pub(crate) fn is_delayed(&self) -> bool {
        matches!(self.wait, Wait::Parked(reason) if reason.is_long())
    }

    /// Returns whether its command was parked.
    pub(crate) fn unpark(&mut self) -> bool {
        let is_parked = matches!(self.wait, Wait::Parked(_));
        if is_parked {
            self.wait = Wait::None;
        }
        is_parked
    }

    pub(crate) fn wait_for_transaction(&mut self, id: TransactionId, is_blocking: bool) {
        self.begin_wait(Wait::Transaction { id, is_blocking });
        self.pipeline.ran_transaction = true;
    }

    pub(crate) fn transaction(&self) -> Option<TransactionId> {
        if let Wait::Transaction { id, .. } = self.wait { Some(id) } else { None }
    }

    pub(crate) fn is_blocking(&self) -> bool {
        matches!(self.wait, Wait::Transaction { is_blocking: true, .. })
    }

    /// Lets the next command go on. `CLIENT CACHING` has applied to the whole transaction.
    pub(crate) fn end_transaction(&mut self) {
        debug_assert!(self.transaction().is_some(), "{:?}", self.wait);
        self.wait = Wait::None;
        self.end_caching();
    }

    fn begin_wait(&mut self, wait: Wait) {
        debug_assert_eq!(self.wait, Wait::None, "a command began {wait:?} during a wait");
        self.wait = wait;
    }
}
