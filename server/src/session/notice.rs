//! A connection's `MOVING` notice. `shard/worker/moving.rs` decides who gets one.

use velodrome_protocol::command::EndpointType;

use crate::session::Session;
use crate::session::output::push;
use crate::session::wire::Wire;

/// How far a connection is with its notice.
#[derive(Debug, Default)]
pub(crate) enum Notice {
    #[default]
    Unwanted,
    /// The client has sent `CLIENT MAINT_NOTIFICATIONS ON`.
    Wanted(EndpointType),
    /// It will precede the reply to the next request.
    Due(Box<Moving>),
    Sent,
}

/// The fields of a `MOVING` message.
#[derive(Debug)]
pub(crate) struct Moving {
    pub(crate) sequence: u64,
    pub(crate) ttl_s: u64,
    /// `None` sends the client to the address that it was configured with.
    pub(crate) address: Option<String>,
}

impl Session {
    /// Sends a notice now.
    pub(crate) fn notify(&mut self, moving: &Moving, wire: &mut impl Wire) {
        self.profile.notice = Notice::Sent;
        push(self, wire, |out| {
            out.push(4);
            out.bulk_str("MOVING");
            out.integer(moving.sequence as i64);
            out.integer(moving.ttl_s as i64);
            match &moving.address {
                Some(address) => out.bulk_str(address),
                None => out.null(),
            }
        });
    }

    /// Sends a notice once another request arrives, so that the client reads it with the reply.
    pub(crate) fn notify_at_next_request(&mut self, moving: Moving) {
        self.profile.notice = Notice::Due(Box::new(moving));
        self.profile.needs_preparation = true;
    }

    /// Sends the notice that has waited for a request, if there is one.
    pub(crate) fn send_due_notice(&mut self, wire: &mut impl Wire) {
        match std::mem::take(&mut self.profile.notice) {
            Notice::Due(moving) => self.notify(&moving, wire),
            other => self.profile.notice = other,
        }
    }

    /// Whether the client has been told to move, or will be with its next reply.
    pub(crate) fn is_moving(&self) -> bool {
        matches!(self.profile.notice, Notice::Due(_) | Notice::Sent)
    }

    /// Whether the connection has state that a new one would lack, or may get some while a notice is
    /// on its way, because it has had some before.
    pub(crate) fn is_stateful(&self) -> bool {
        self.is_listening()
            || self.db() != 0
            || self.queued.is_some()
            || self.profile.has_watched
            || self.profile.has_blocked
            || self.profile.has_tracked
    }
}
