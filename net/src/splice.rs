//! Sends frozen bytes without copying them: `vmsplice` puts references to their pages into a pipe, and
//! `splice` moves those to the socket.
//!
//! There is no completion notification, and on loopback the kernel uses the pages until the peer has read
//! them. So frozen bytes must never be overwritten, not even after they are dropped; they may only be
//! unmapped. `MSG_ZEROCOPY` has such a notification, but falls back to copying on loopback.
//!
//! This precedes a connection's ordinary send, which takes whatever is left, and so handles errors, full
//! sockets and fairness.

#![allow(unsafe_code)]

use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use rustix::pipe::{
    IoSliceRaw, PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice, vmsplice,
};

use crate::connections::Connection;
use crate::limits::{SEND_SMALL_BYTES_MAX, SPLICE_BYTES_PER_TURN_MAX};
use crate::output::Output;

/// One driver's pipe, and its budget.
#[derive(Default)]
pub(crate) struct Splicer {
    /// It is empty between sends. `None` until it is needed.
    pipe: Option<Pipe>,
    /// The host does not allow these system calls, or a large pipe.
    is_refused: bool,
    turn_bytes: usize,
}

struct Pipe {
    read_end: OwnedFd,
    write_end: OwnedFd,
}

impl Splicer {
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.turn_bytes = 0;
    }

    /// Whether frozen bytes for this connection can go without a copy.
    pub(crate) fn serves(&self, connection: &Connection) -> bool {
        !self.is_refused && connection.output.tls.is_none()
    }

    /// Sends the frozen bytes that are next in a connection's output. No send may be in flight.
    #[inline(never)]
    pub(crate) fn send(&mut self, connection: &mut Connection) {
        if !self.serves(connection) || connection.output.next_frozen().is_none() {
            return;
        }
        let Connection { socket: Some(socket), output, .. } = connection else { return };
        while self.send_next(socket, output) == Some(true) {}
        // If the end of the reply waited for the other connections' splices, the peer would wake up twice.
        connection.send_if_tiny();
    }

    /// Sends a pipeful, after the bytes that precede it. Returns whether the socket has taken all.
    fn send_next(&mut self, socket: &OwnedFd, output: &mut Output) -> Option<bool> {
        let unsent_len = output.unsent_bytes();
        let len_max = match unsent_len {
            ..=SEND_SMALL_BYTES_MAX => unsent_len,
            _ => SPLICE_BYTES_PER_TURN_MAX.saturating_sub(self.turn_bytes),
        };
        let (header, frozen) = output.next_frozen().filter(|_| len_max > 0)?;
        let pipe = self.pipe.take().map_or_else(Pipe::new, Ok);
        let pipe = pipe.inspect_err(|errno| self.is_refused = is_refusal(*errno)).ok()?;
        let sent = match header {
            [] => pipe.send(socket, &frozen[..frozen.len().min(len_max)], unsent_len),
            _ => {
                let flags = SendFlags::MORE | SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
                send(socket, header, flags).map(|count| (count, count == header.len()))
            }
        };
        let (count, is_whole) =
            sent.inspect_err(|errno| self.is_refused = is_refusal(*errno)).ok()?;
        output.advance(count);
        self.turn_bytes += count;
        // Closing it is the cheapest way to drop what is left in it.
        self.pipe = is_whole.then_some(pipe);
        Some(is_whole)
    }
}

fn is_refusal(errno: Errno) -> bool {
    matches!(errno, Errno::PERM | Errno::NOSYS)
}

impl Pipe {
    fn new() -> Result<Self, Errno> {
        let (read_end, write_end) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        // Past `fs.pipe-user-pages-soft`, a pipe has two pages, and copying is cheaper.
        fcntl_setpipe_size(&write_end, SPLICE_BYTES_PER_TURN_MAX)?;
        Ok(Self { read_end, write_end })
    }

    /// Sends the start of `frozen`, which begins `unsent_len` bytes of output. Returns how much the socket
    /// has taken, and whether the pipe is empty again.
    fn send(
        &self,
        socket: &OwnedFd,
        frozen: &[u8],
        unsent_len: usize,
    ) -> Result<(usize, bool), Errno> {
        let slices = [IoSliceRaw::from_slice(frozen)];
        // SAFETY: with the write end of a pipe, `vmsplice` only reads the bytes.
        let len = unsafe { vmsplice(&self.write_end, &slices, SpliceFlags::NONBLOCK)? };
        let mut flags = SpliceFlags::NONBLOCK;
        flags.set(SpliceFlags::MORE, len < unsent_len);
        let count = splice(&self.read_end, None, socket, None, len, flags)?;
        Ok((count, count == len && count > 0))
    }
}
