//! Events that other threads send to a shard.

use std::os::fd::OwnedFd;

use velodrome_protocol::resp::Done;

use crate::mail::parcel::Ticket;

/// An event from another thread.
#[derive(Debug)]
pub(crate) enum News {
    /// From the control thread.
    Control(velodrome_control::News),
    /// A new connection from the HTTP thread, which speaks RESP on it.
    Client(OwnedFd),
    /// The result of an operation that a client requested. An error explains how to fix the cause.
    Answer { ticket: Ticket, outcome: Result<Done, String> },
}
