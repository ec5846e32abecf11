//! Events that other threads send to a shard.

use std::os::fd::OwnedFd;
use std::sync::mpsc::Sender;

use velodrome_protocol::resp::SimpleReply;

use crate::mail::batch::Ticket;
use crate::mail::listener_kind::ListenerKind;

/// An event from another thread.
#[derive(Debug)]
pub(crate) enum ShardEvent {
    /// From the control thread.
    Control(velodrome_control::ControlEvent),
    /// A node has reported its memory limit for the first time, or has changed it.
    MemoryLimits,
    /// A new connection to an address that CONFIG SET has added.
    Accepted(OwnedFd, ListenerKind),
    /// A new connection from the HTTP thread or an export, which speak RESP on it.
    Client(OwnedFd),
    /// A new connection from the import of Redis's files. It may run commands while the node loads.
    Importer(OwnedFd),
    /// The next part of the reply to SYNC.
    Export { ticket: Ticket, client: u64, part: ExportPart },
    /// The result of an operation that a client requested. An error explains how to fix the cause.
    Reply { ticket: Ticket, outcome: Result<SimpleReply, String> },
    /// The node will stop, so a client's SHUTDOWN has no reply.
    NoReply { ticket: Ticket },
}

/// A part of the reply to SYNC.
#[derive(Debug)]
pub(crate) enum ExportPart {
    /// The export goes on when it gets a permit, and ends if the sender is dropped.
    Bytes(Vec<u8>, Sender<()>),
    /// The bytes that end a complete file.
    End(Vec<u8>),
    Failed,
}
