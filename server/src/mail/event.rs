//! Events that other threads send to a shard.

use std::os::fd::OwnedFd;

use velodrome_protocol::resp::SimpleReply;

use crate::mail::batch::Ticket;

/// An event from another thread.
#[derive(Debug)]
pub(crate) enum ShardEvent {
    /// From the control thread.
    Control(velodrome_control::ControlEvent),
    /// A new connection from the HTTP thread, which speaks RESP on it.
    Client(OwnedFd),
    /// The result of an operation that a client requested. An error explains how to fix the cause.
    Reply { ticket: Ticket, outcome: Result<SimpleReply, String> },
}
