//! One io_uring instance: its queues and `io_uring_enter`.
//!
//! The ring is split into submitter and queues only once, because the submitter remembers the
//! registered ring descriptor. Requests that reference memory go through an `unsafe` function whose
//! callers keep that memory alive. All other requests contain only descriptors, integers and
//! static references.

#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, RawFd};
use std::ptr::NonNull;

use io_uring::squeue::Flags;
use io_uring::types::{CancelBuilder, Fd, SubmitArgs, Timespec};
use io_uring::{CompletionQueue, IoUring, SubmissionQueue, Submitter, opcode, squeue};

use crate::connections::ConnId;
use crate::hub::Sleep;
use crate::limits::{COMPLETIONS_MAX, SUBMISSIONS_MAX};

/// `IORING_ENTER_GETEVENTS`: process completions, with or without waiting.
const ENTER_GETEVENTS: u32 = 1 << 0;
/// `IORING_ENTER_EXT_ARG`: the argument is a timeout structure.
const ENTER_EXT_ARG: u32 = 1 << 3;

/// Identifies the source of a completion: a request, or a message from another ring. Packed in 64
/// bits:
///
/// ```text
/// │ kind:8 │ index:24 │ generation:32 │
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// The completion is ignored (cancellations, the initial probe).
    Ignored,
    Receive(ConnId),
    /// A connection has input for a direct read.
    Readable(ConnId),
    Send(ConnId),
    Connect(ConnId),
    /// A listener, by slot.
    Accept(u32),
    /// The eventfd became readable.
    Eventfd,
    /// Another ring woke this one.
    Message,
    /// Waking another ring failed; with the index of that ring's driver.
    Wake(u32),
    /// A timeout that outlasts a sleep, by its index.
    Alarm(u32),
}

impl Token {
    #[inline]
    pub(crate) fn pack(self) -> u64 {
        match self {
            Token::Ignored => 0,
            Token::Receive(conn) => connection(1, conn),
            Token::Send(conn) => connection(2, conn),
            Token::Connect(conn) => connection(3, conn),
            Token::Accept(slot) => 4 << 56 | u64::from(slot),
            Token::Eventfd => 5 << 56,
            Token::Message => 6 << 56,
            Token::Wake(target) => 7 << 56 | u64::from(target),
            Token::Alarm(alarm) => 8 << 56 | u64::from(alarm),
            Token::Readable(conn) => connection(9, conn),
        }
    }

    #[inline]
    pub(crate) fn unpack(user_data: u64) -> Token {
        let index = (user_data >> 32) as u32 & 0xff_ffff;
        let low = user_data as u32;
        match user_data >> 56 {
            1 => Token::Receive(ConnId::new(low, index)),
            2 => Token::Send(ConnId::new(low, index)),
            3 => Token::Connect(ConnId::new(low, index)),
            4 => Token::Accept(low),
            5 => Token::Eventfd,
            6 => Token::Message,
            7 => Token::Wake(low),
            8 => Token::Alarm(low),
            9 => Token::Readable(ConnId::new(low, index)),
            _ => Token::Ignored,
        }
    }
}

#[inline]
fn connection(kind: u64, conn: ConnId) -> u64 {
    kind << 56 | (conn.index() as u64) << 32 | u64::from(conn.generation())
}

/// The result of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) token: Token,
    pub(crate) result: i32,
    pub(crate) flags: u32,
}

impl Completion {
    /// Whether the request stays armed and will complete again.
    #[inline]
    pub(crate) fn more(&self) -> bool {
        io_uring::cqueue::more(self.flags)
    }
}

/// An io_uring, used only by the thread that created it.
pub(crate) struct Ring {
    submitter: ManuallyDrop<Submitter<'static>>,
    sq: ManuallyDrop<SubmissionQueue<'static>>,
    cq: ManuallyDrop<CompletionQueue<'static>>,
    ring: NonNull<IoUring>,
    /// Requests that did not fit into the submission queue.
    overflow: VecDeque<squeue::Entry>,
    /// Number of requests whose last completion has not arrived.
    outstanding: usize,
}

impl Ring {
    /// Sets up a ring with all features that the driver needs. Fails if one is unavailable.
    pub(crate) fn new() -> io::Result<Ring> {
        let ring = IoUring::builder()
            .setup_cqsize(COMPLETIONS_MAX)
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .dontfork()
            .build(SUBMISSIONS_MAX)?;
        let parameters = ring.params();
        if !(parameters.is_feature_ext_arg()
            && parameters.is_feature_nodrop()
            && parameters.is_feature_submit_stable()
            && parameters.is_feature_skip_cqe_on_success())
        {
            return Err(io::Error::from_raw_os_error(libc::ENOSYS));
        }
        let ring = NonNull::from(Box::leak(Box::new(ring)));
        // SAFETY: the box is leaked, so it lives until `drop` takes it back, after the three halves
        // that borrow it are gone. Nothing else refers to it mutably.
        let (submitter, sq, cq) = unsafe { &mut *ring.as_ptr() }.split();
        let (submitter, sq, cq) =
            (ManuallyDrop::new(submitter), ManuallyDrop::new(sq), ManuallyDrop::new(cq));
        let mut ring = Ring { submitter, sq, cq, ring, overflow: VecDeque::new(), outstanding: 0 };
        // Saves a descriptor lookup per system call. Failure costs only that optimisation.
        let _ = ring.submitter.register_ring_fd();
        Ok(ring)
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.parent().as_raw_fd()
    }

    pub(crate) fn submitter(&self) -> &Submitter<'static> {
        &self.submitter
    }

    fn parent(&self) -> &IoUring {
        // SAFETY: the ring lives until `drop`, and besides the split halves there are only shared
        // references to it.
        unsafe { self.ring.as_ref() }
    }

    /// Number of requests that the kernel has not finished.
    pub(crate) fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// Receives into blocks of `group` until it is cancelled, the stream ends, or no block is free.
    pub(crate) fn receive(&mut self, socket: RawFd, group: u16, token: Token) {
        self.queue(opcode::RecvMulti::new(Fd(socket), group).build(), token);
    }

    /// Receives once, up to `len_max` bytes.
    pub(crate) fn receive_once(&mut self, fd: RawFd, group: u16, len_max: usize, token: Token) {
        let entry = opcode::Recv::new(Fd(fd), std::ptr::null_mut(), len_max as u32);
        let entry = entry.buf_group(group).build().flags(squeue::Flags::BUFFER_SELECT);
        self.queue(entry, token);
    }

    pub(crate) fn await_readable(&mut self, fd: RawFd, token: Token) {
        self.queue(opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).build(), token);
    }

    pub(crate) fn watch_readable(&mut self, fd: RawFd, token: Token) {
        let entry = opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).multi(true).build();
        self.queue(entry, token);
    }

    pub(crate) fn cancel(&mut self, token: Token) {
        self.queue(opcode::AsyncCancel::new(token.pack()).build(), Token::Ignored);
    }

    /// Cancels every request on a descriptor.
    pub(crate) fn cancel_all_of(&mut self, fd: RawFd) {
        let entry = opcode::AsyncCancel2::new(CancelBuilder::fd(Fd(fd)).all()).build();
        self.queue(entry, Token::Ignored);
    }

    pub(crate) fn cancel_everything(&mut self) {
        self.queue(opcode::AsyncCancel2::new(CancelBuilder::any()).build(), Token::Ignored);
    }

    /// Completes after this time, and then ends a sleep whatever that waits for.
    pub(crate) fn alarm(&mut self, after: &'static Timespec, token: Token) {
        self.queue(opcode::Timeout::new(after).build(), token);
    }

    pub(crate) fn nop(&mut self) {
        self.queue(opcode::Nop::new().build(), Token::Ignored);
    }

    /// Wakes another ring. It completes on this ring, as `failure`, only if that fails.
    pub(crate) fn message(&mut self, ring: RawFd, failure: Token) {
        let entry = opcode::MsgRingData::new(Fd(ring), 0, Token::Message.pack(), None).build();
        let entry = entry.flags(Flags::SKIP_SUCCESS).user_data(failure.pack());
        self.push(entry);
    }

    fn queue(&mut self, entry: squeue::Entry, token: Token) {
        self.outstanding += 1;
        self.push(entry.user_data(token.pack()));
    }

    /// Queues a request that references memory.
    ///
    /// # Safety
    /// Headers that it points to (message, slices, addresses) must stay valid until `is_drained`.
    /// Bytes to send must stay valid until its completion was taken.
    pub(crate) unsafe fn queue_with_memory(&mut self, entry: squeue::Entry, token: Token) {
        self.queue(entry, token);
    }

    fn push(&mut self, entry: squeue::Entry) {
        if self.sq.is_full() {
            self.sq.sync();
            if self.sq.is_full() {
                let _ = self.submitter.submit();
                self.sq.sync();
            }
        }
        // SAFETY: this function is private. Requests that reference memory come through
        // `queue_with_memory`, whose callers guarantee that the memory stays valid.
        if !self.overflow.is_empty() || unsafe { self.sq.push(&entry) }.is_err() {
            self.overflow.push_back(entry);
        }
    }

    /// Moves overflowed requests into the submission queue until it is full.
    fn push_overflow(&mut self) {
        while let Some(entry) = self.overflow.front() {
            // SAFETY: see `push`; the memory of the request stays valid until its completion.
            if unsafe { self.sq.push(entry) }.is_err() {
                return;
            }
            self.overflow.pop_front();
        }
    }

    /// Whether the kernel has consumed every queued request.
    pub(crate) fn is_drained(&self) -> bool {
        self.overflow.is_empty() && self.sq.is_empty()
    }

    /// Whether a system call has anything to do: requests to submit or completions to fetch.
    pub(crate) fn has_work(&mut self) -> bool {
        self.sq.sync();
        !self.is_drained() || self.sq.taskrun() || self.sq.cq_overflow()
    }

    /// The one system call: submits everything and sleeps until there are `min_completions`
    /// completions.
    pub(crate) fn enter(&mut self, sleep: Sleep, min_completions: u32) -> io::Result<()> {
        self.sq.sync();
        self.push_overflow();
        self.sq.sync();
        let timeout;
        let mut args = SubmitArgs::new();
        let min_completions = match sleep {
            Sleep::Never => 0,
            Sleep::Forever => min_completions,
            Sleep::For(duration) => {
                timeout = Timespec::from(duration);
                args = args.timespec(&timeout);
                min_completions
            }
        };
        let (submit, flags) = (self.sq.len() as u32, ENTER_GETEVENTS | ENTER_EXT_ARG);
        // SAFETY: the argument is the structure that EXT_ARG requires, and it lives for the whole
        // call. The callers of `queue_with_memory` keep the memory of submitted requests valid.
        let entered = unsafe { self.submitter.enter(submit, min_completions, flags, Some(&args)) };
        self.sq.sync();
        match entered {
            Ok(_) => Ok(()),
            Err(error) => match error.raw_os_error() {
                // A timeout, a signal, or completions that must be taken first.
                Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// Takes the next completion that has been fetched.
    #[inline]
    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        let entry = match self.cq.next() {
            Some(entry) => entry,
            None => {
                self.cq.sync();
                self.cq.next()?
            }
        };
        let (result, flags) = (entry.result(), entry.flags());
        let completion = Completion { token: Token::unpack(entry.user_data()), result, flags };
        if !matches!(completion.token, Token::Message | Token::Wake(_)) && !completion.more() {
            self.outstanding -= 1;
        }
        Some(completion)
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // SAFETY: each half is dropped once, before the ring that it borrows, and not used again.
        // The ring came from a leaked box, which is taken back once.
        unsafe {
            ManuallyDrop::drop(&mut self.cq);
            ManuallyDrop::drop(&mut self.sq);
            ManuallyDrop::drop(&mut self.submitter);
            drop(Box::from_raw(self.ring.as_ptr()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_token_round_trips() {
        let conn = ConnId::new(0xffff_fffe, 0xff_fffe);
        for token in [
            Token::Ignored,
            Token::Receive(conn),
            Token::Readable(conn),
            Token::Send(conn),
            Token::Connect(ConnId::new(1, 0)),
            Token::Accept(63),
            Token::Eventfd,
            Token::Message,
            Token::Wake(7),
            Token::Alarm(1),
        ] {
            assert_eq!(Token::unpack(token.pack()), token);
        }
    }
}
