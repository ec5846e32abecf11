//! The events of a driver, in the order in which they happened.
//!
//! A connection begins with `adopt` or `Connected`. Any number of `Received`, `Readable` and `Sent`
//! follow, and at most one `PeerClosed`. After the server has called `close` or `abort`, there is
//! exactly one `Closed`. `ConnectFailed` also ends a connection. An id is reused only after its last
//! event was taken.

use std::io;
use std::os::fd::OwnedFd;

use crate::buffers::Chunk;
use crate::connections::ConnId;

/// An event reported by a driver.
#[derive(Debug)]
pub enum Event {
    /// A peer connected to `listener`; any driver may adopt the socket.
    Accepted {
        /// The id passed to `listen`.
        listener: u16,
        /// The new connection's socket.
        socket: OwnedFd,
    },
    /// Accepting failed. The driver retries after a pause.
    AcceptFailed {
        /// The cause, for example `EMFILE`.
        error: io::Error,
    },
    /// An outbound connection is ready.
    Connected {
        /// The connection.
        conn: ConnId,
    },
    /// An outbound connection failed, and its id is no longer valid.
    ConnectFailed {
        /// The failed connection.
        conn: ConnId,
        /// The reason.
        error: io::Error,
    },
    /// Bytes arrived.
    Received {
        /// The connection.
        conn: ConnId,
        /// At least one byte, in the order of the stream.
        bytes: Chunk,
    },
    /// Bytes have arrived that `Driver::read` can take until the next poll. Those that it leaves are
    /// received as usual. This happens at most once after each `Driver::expect_long_input`.
    Readable {
        /// The connection.
        conn: ConnId,
        /// How many to read at most; at least one.
        len: usize,
    },
    /// The backlog has fallen to `Limits::output_low_water_bytes`, after being above it or after
    /// `notify_when_sent`.
    Sent {
        /// The connection.
        conn: ConnId,
    },
    /// The peer will send no more. The server sends its last replies and calls `close` or `abort`.
    PeerClosed {
        /// The connection.
        conn: ConnId,
        /// How it ended.
        reason: CloseReason,
    },
    /// The connection has ended after `close` or `abort`, and its id is no longer valid.
    Closed {
        /// The connection.
        conn: ConnId,
    },
    /// A timer set with `set_timer` or `set_alarm` is due.
    Timer {
        /// The token that it was set with.
        token: u64,
    },
    /// Another thread called `wake`.
    Mailbox,
}

/// How a peer ended its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// An orderly end of the stream. Output may still reach the peer.
    End,
    /// A reset, a timeout or another error, with its errno. Unsent output is lost.
    Failed(i32),
}
