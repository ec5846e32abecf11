//! Requests that reference user memory: sends and connects.
//!
//! The sent bytes belong to a connection's output queue, which neither frees nor moves them before
//! the request completes. Headers are kept here until the kernel has copied them at submission.

#![allow(unsafe_code)]

use std::os::fd::RawFd;
use std::ptr;

use io_uring::opcode;
use io_uring::types::Fd;
use socket2::SockAddr;

use super::ring::{Ring, Token};
use crate::connections::{ConnId, Connection};
use crate::limits::SEND_PIECES_MAX;
use crate::output::Staged;

/// What a send does if the socket buffer is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendMode {
    /// It fails at once with EAGAIN, so it always completes within the system call.
    NonBlocking,
    /// It completes once some bytes have been written.
    UntilWritable,
}

/// The header of a vectored send. Boxed, because it points into itself.
struct MsgHeader {
    header: libc::msghdr,
    slices: [libc::iovec; SEND_PIECES_MAX],
}

/// Headers that the kernel has not copied yet.
#[derive(Default)]
#[expect(clippy::vec_box, reason = "their addresses must stay stable while the lists grow")]
pub(crate) struct Headers {
    messages: Vec<Box<MsgHeader>>,
    addresses: Vec<Box<SockAddr>>,
}

impl Headers {
    /// Frees all headers. Call only when the ring is drained.
    pub(crate) fn clear(&mut self) {
        self.messages.clear();
        self.addresses.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.addresses.is_empty()
    }

    /// Queues a send of up to `bytes_max` staged bytes. Returns their number, 0 if there are none.
    pub(crate) fn send(
        &mut self,
        ring: &mut Ring,
        conn: ConnId,
        connection: &mut Connection,
        mode: SendMode,
        bytes_max: usize,
    ) -> usize {
        let Some(socket) = raw_fd(connection) else { return 0 };
        let token = Token::Send(conn);
        let flags = match mode {
            // With a non-blocking send, a lightly loaded turn enters the kernel once instead of
            // twice.
            SendMode::NonBlocking => libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT,
            SendMode::UntilWritable => libc::MSG_NOSIGNAL,
        };
        let staged_len;
        let entry = match connection.output.stage(bytes_max) {
            Staged::Nothing => return 0,
            Staged::Bytes(bytes) => {
                staged_len = bytes.len();
                let len = staged_len as u32;
                opcode::Send::new(Fd(socket), bytes.as_ptr(), len).flags(flags).build()
            }
            Staged::Pieces(pieces) => {
                staged_len = pieces.slices().map(<[u8]>::len).sum();
                let message = self.message(pieces.slices());
                opcode::SendMsg::new(Fd(socket), message).flags(flags as u32).build()
            }
        };
        // SAFETY: staged bytes do not change until `advance`, which the completion calls. A
        // connection's output is discarded only when it has no requests left. The message header is
        // kept until the ring is drained.
        unsafe { ring.queue_with_memory(entry, token) };
        connection.sending = true;
        connection.requests += 1;
        staged_len
    }

    fn message<'a>(&mut self, slices: impl Iterator<Item = &'a [u8]>) -> *const libc::msghdr {
        let empty = libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 };
        // SAFETY: all zeroes is an empty message header.
        let header: libc::msghdr = unsafe { std::mem::zeroed() };
        let mut message = Box::new(MsgHeader { header, slices: [empty; SEND_PIECES_MAX] });
        for (slot, slice) in message.slices.iter_mut().zip(slices) {
            slot.iov_base = slice.as_ptr().cast_mut().cast();
            slot.iov_len = slice.len();
            message.header.msg_iovlen += 1;
        }
        message.header.msg_iov = message.slices.as_mut_ptr();
        let header: *const libc::msghdr = &message.header;
        self.messages.push(message);
        header
    }

    /// Queues a connect.
    pub(crate) fn connect(&mut self, ring: &mut Ring, token: Token, fd: RawFd, to: SockAddr) {
        let to = Box::new(to);
        let entry = opcode::Connect::new(Fd(fd), to.as_ptr().cast(), to.len()).build();
        self.addresses.push(to);
        // SAFETY: the kernel copies the address at submission, and it is kept until the ring is
        // drained.
        unsafe { ring.queue_with_memory(entry, token) };
    }
}

pub(crate) fn raw_fd(connection: &Connection) -> Option<RawFd> {
    use std::os::fd::AsRawFd;
    connection.socket.as_ref().map(AsRawFd::as_raw_fd)
}
