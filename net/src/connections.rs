//! The connections of one driver, in a slab with generational ids.
//!
//! A slot is freed only after the server has taken its last event, so the server never sees two
//! connections with one index.

use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

use crate::limits::{CONNECTIONS_MAX, SEND_PIECES_MAX, SEND_TINY_BYTES_MAX};
use crate::output::{Output, Staged};

/// Identifies a connection of one driver: `generation:32 | index:32`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct ConnId(pub(crate) u64);

impl ConnId {
    /// Builds an id from an index and a generation. For simulated drivers; real ones assign their
    /// own.
    pub fn new(generation: u32, index: u32) -> ConnId {
        ConnId(u64::from(generation) << 32 | u64::from(index))
    }

    /// The slab index. It is below the highest number of connections that were ever open at once.
    #[inline]
    pub fn index(self) -> usize {
        self.0 as u32 as usize
    }

    /// Distinguishes connections that had the same index.
    #[inline]
    pub fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// The state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The slot is in the free list.
    #[default]
    Free,
    /// Outbound, not yet established.
    Connecting,
    /// Established.
    Open,
    /// `close` was called: output is being flushed.
    Closing,
    /// Ended, but kernel requests may still reference it.
    Ending,
    /// Its final event is queued.
    Closed,
}

/// One connection as the drivers see it.
#[derive(Default)]
pub(crate) struct Connection {
    generation: u32,
    pub(crate) phase: Phase,
    /// Whether it is in the hub's dirty list.
    pub(crate) dirty: bool,
    /// Output is corked until this `mono_ns` time; 0 if it is not corked.
    pub(crate) corked_until_ns: u64,
    /// Whether the server wants to receive (has not paused the connection).
    pub(crate) wants_receive: bool,
    /// io_uring: whether a receive, or a poll for a direct read, is armed. epoll: unused.
    pub(crate) receiving: bool,
    /// io_uring: whether to receive at most once per turn, so that a high-volume peer cannot starve
    /// the others.
    pub(crate) throttled: bool,
    /// How many of the next receives take only the head of a direct read.
    pub(crate) heads_left: u8,
    /// Whether the server wants to read the next input itself.
    pub(crate) expects_long_input: bool,
    /// Whether the driver must not receive, because the connection is in `DirectReads`.
    pub(crate) reads_directly: bool,
    /// Whether a send is in flight or waiting for the socket to become writable.
    pub(crate) sending: bool,
    /// Whether `PeerClosed` was reported.
    pub(crate) peer_closed: bool,
    /// Whether an error ended the connection, so that output can no longer be sent.
    pub(crate) broken: bool,
    /// Whether to report `Sent`, because the backlog was above the low-water mark or the server
    /// asked for it.
    pub(crate) notify_sent: bool,
    /// epoll: the events registered with the kernel.
    pub(crate) interest: u32,
    /// Number of in-flight kernel requests that reference this connection.
    pub(crate) requests: u32,
    pub(crate) socket: Option<OwnedFd>,
    pub(crate) output: Output,
}

impl Connection {
    pub(crate) fn accepts_output(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Connecting)
    }

    /// Whether the server wants input, and the peer may still send some.
    pub(crate) fn is_receivable(&self) -> bool {
        self.wants_receive && self.phase == Phase::Open && !self.peer_closed
    }

    pub(crate) fn has_hung_up(&self) -> bool {
        if self.peer_closed || !self.accepts_output() {
            return true;
        }
        let Some(socket) = self.socket.as_ref().filter(|_| !self.wants_receive) else {
            return false;
        };
        let mut polled = [PollFd::new(socket, PollFlags::RDHUP)];
        poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Sends the output now if it is at most `SEND_TINY_BYTES_MAX`. The driver's next flush sends the
    /// rest of a partial write, and reports errors.
    pub(crate) fn send_if_tiny(&mut self) {
        if self.phase == Phase::Open
            && !self.sending
            && self.output.unsent_bytes() <= SEND_TINY_BYTES_MAX
            && let Some(Ok(count)) = self.send_staged(SEND_TINY_BYTES_MAX)
        {
            self.output.advance(count);
        }
    }

    /// Sends up to `bytes_max` of the output with one system call. Returns `None` if there is none.
    pub(crate) fn send_staged(&mut self, bytes_max: usize) -> Option<Result<usize, Errno>> {
        let socket = self.socket.as_ref()?;
        match self.output.stage(bytes_max) {
            Staged::Nothing => None,
            Staged::Bytes(bytes) => {
                Some(retry_on_intr(|| send(socket, bytes, SendFlags::NOSIGNAL)))
            }
            Staged::Pieces(pieces) => {
                let mut vectors = [IoSlice::new(&[]); SEND_PIECES_MAX];
                let mut count = 0;
                for (vector, slice) in vectors.iter_mut().zip(pieces.slices()) {
                    *vector = IoSlice::new(slice);
                    count += 1;
                }
                Some(retry_on_intr(|| {
                    let mut control = SendAncillaryBuffer::default();
                    sendmsg(socket, &vectors[..count], &mut control, SendFlags::NOSIGNAL)
                }))
            }
        }
    }
}

pub(crate) struct Connections {
    slots: Vec<Connection>,
    free: Vec<u32>,
    connections_max: u32,
}

impl Connections {
    pub(crate) fn new(connections_max: u32) -> Connections {
        Connections { slots: Vec::new(), free: Vec::new(), connections_max }
    }

    /// Adds a connection in `phase`. Fails, closing the socket, if the connection limit is reached.
    pub(crate) fn insert(&mut self, socket: OwnedFd, phase: Phase) -> io::Result<ConnId> {
        if self.len() >= self.connections_max.min(CONNECTIONS_MAX) as usize {
            let message = format!("at most {} connections", self.connections_max);
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, message));
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Connection { generation: 1, ..Connection::default() });
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        assert!(slot.phase == Phase::Free);
        slot.phase = phase;
        slot.wants_receive = true;
        slot.throttled = true;
        slot.socket = Some(socket);
        Ok(ConnId::new(slot.generation, index))
    }

    /// The connection, or `None` if the id is no longer valid.
    #[inline]
    pub(crate) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Connection> {
        let slot = self.slots.get_mut(conn.index())?;
        (slot.generation == conn.generation() && slot.phase != Phase::Free).then_some(slot)
    }

    /// The connection, or `None` if the id is no longer valid.
    #[inline]
    pub(crate) fn get(&self, conn: ConnId) -> Option<&Connection> {
        let slot = self.slots.get(conn.index())?;
        (slot.generation == conn.generation() && slot.phase != Phase::Free).then_some(slot)
    }

    /// Frees the slot after the last event was taken. The id is then invalid.
    pub(crate) fn release(&mut self, conn: ConnId) {
        let slot = self.get_mut(conn).expect("a connection is released only once");
        assert!(slot.phase == Phase::Closed && slot.requests == 0);
        let generation = slot.generation.wrapping_add(1);
        *slot = Connection { generation, ..Connection::default() };
        self.free.push(conn.index() as u32);
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket() -> OwnedFd {
        rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).unwrap()
    }

    #[test]
    fn a_reused_index_has_a_new_generation() {
        let mut connections = Connections::new(1);
        let first = connections.insert(socket(), Phase::Open).unwrap();
        assert!(connections.insert(socket(), Phase::Open).is_err(), "the limit is one");
        connections.get_mut(first).unwrap().phase = Phase::Closed;
        connections.release(first);
        let second = connections.insert(socket(), Phase::Open).unwrap();
        assert_eq!(first.index(), second.index());
        assert_ne!(first, second);
        assert!(connections.get_mut(first).is_none());
        assert!(connections.get(second).is_some());
        assert_eq!(connections.len(), 1);
    }
}
