//! A connection's requests that have not run, and the backpressure on them.

use velodrome_metrics::waits::Backlog;

use crate::session::parser::Parser;
use crate::session::received::Received;

/// The receiving side of a connection, which `shard/input.rs` drives.
#[derive(Debug, Default)]
pub(crate) struct Inbound {
    pub(crate) parser: Parser,
    /// Received bytes that have not been executed: an incomplete request, or requests for a later
    /// turn.
    pub(crate) pending: Received,
    /// When the pending bytes started waiting.
    pub(crate) leftover: Backlog,
    /// Its place in the order in which connections are served.
    pub(crate) due_ns: u64,
    /// The time that its requests have taken in this turn, as far as it is measured.
    pub(crate) used_ns: u64,
    /// Its position among this turn's inputs.
    pub(crate) input: Option<usize>,
    /// It is in the shard's backlog.
    pub(crate) in_backlog: bool,
    /// The pending bytes are an incomplete request.
    pub(crate) awaits_bytes: bool,
    /// Reading from the socket is paused.
    pub(crate) paused: bool,
    /// Reading is paused until another connection's large request is done.
    pub(crate) awaits_memory: bool,
    /// The peer does not read its replies.
    pub(crate) output_stalled: bool,
    pub(crate) active_ms: u64,
    /// Its memory usage, as last counted by the shard.
    pub(crate) counted_bytes: usize,
    /// The deadline for the next command's keys to be served.
    pub(crate) waits_until_ms: Option<u64>,
}
