//! State and policy shared by both backends. The backends only move bytes; the connection lifecycle
//! is implemented here, so that they behave identically.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};

use crate::buffers::{BlockWriter, Blocks, Chunk};
use crate::connections::{ConnId, Connection, Connections, Phase};
use crate::direct_reads::DirectReads;
use crate::event::{CloseReason, Event};
use crate::limits::{ACCEPT_PAUSE_MS, ACCEPTS_PER_TURN_MAX, Limits, OUTPUT_CORK_BYTES_MAX};
use crate::listeners::{Listeners, is_out_of_descriptors, is_transient};
use crate::sockets;
use crate::timers::{Due, Timers, mono_ns};
use crate::tls::{Handshakes, Tls};
use crate::waker::Waker;

/// How long `poll` may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Do not wait.
    Now,
    /// Wait until a `mono_ns` time, or indefinitely.
    Until(Option<u64>),
}

/// How long a driver may sleep in the kernel. A shorter sleep compares as less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum Sleep {
    Never,
    For(Duration),
    Forever,
}

/// State shared by the drivers.
pub(crate) struct Hub {
    pub(crate) limits: Limits,
    pub(crate) connections: Connections,
    pub(crate) listeners: Listeners,
    pub(crate) timers: Timers,
    pub(crate) events: VecDeque<Event>,
    /// Connections with output that was not yet passed to the kernel.
    dirty: Vec<ConnId>,
    /// The earliest time at which corked output must be sent.
    corked_until_ns: Option<u64>,
    pub(crate) direct_reads: DirectReads,
    handshakes: Handshakes,
    /// Blocks for decrypted bytes, allocated on first use.
    decrypted: Option<BlockWriter>,
    pub(crate) waker: Waker,
    /// Whether the bytes received per turn are capped at what one turn can copy.
    pub(crate) throttle_receives: bool,
    /// Memory used by all output queues.
    pub(crate) output_bytes: usize,
}

impl Hub {
    pub(crate) fn new(limits: Limits, shed_reply: Vec<u8>) -> io::Result<Hub> {
        Ok(Hub {
            connections: Connections::new(limits.connections_max),
            listeners: Listeners::new(shed_reply),
            timers: Timers::default(),
            events: VecDeque::new(),
            dirty: Vec::new(),
            corked_until_ns: None,
            direct_reads: DirectReads::default(),
            handshakes: Handshakes::default(),
            decrypted: None,
            waker: Waker::new()?,
            throttle_receives: false,
            output_bytes: 0,
            limits,
        })
    }

    /// Opens an outbound connection that has been established, and reports it.
    pub(crate) fn connected(&mut self, conn: ConnId) {
        let connection = self.connections.get_mut(conn).expect("checked by the caller");
        let socket = connection.socket.as_ref().expect("open until finished");
        // Ignore errors: a socket without these options still works.
        let _ = sockets::prepare(socket, self.limits.keepalive_s);
        connection.phase = Phase::Open;
        self.events.push_back(Event::Connected { conn });
        self.mark_dirty(conn);
    }

    /// The connection, if it accepts output. It is then marked for the next flush.
    #[inline]
    pub(crate) fn writable(&mut self, conn: ConnId) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(conn)?;
        if !connection.accepts_output() {
            return None;
        }
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(conn);
        }
        Some(connection)
    }

    /// Marks a connection for the next flush.
    pub(crate) fn mark_dirty(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(conn)
            && !connection.dirty
        {
            connection.dirty = true;
            self.dirty.push(conn);
        }
    }

    /// Calls `send` for each uncorked connection that has output and no send in flight.
    pub(crate) fn flush(&mut self, mut send: impl FnMut(&mut Hub, ConnId)) {
        let mut sendable = self.take_sendable();
        for &conn in &sendable {
            let Some(connection) = self.connections.get(conn) else { continue };
            if connection.phase != Phase::Connecting && !connection.sending {
                send(self, conn);
            }
            self.update_backlog(conn);
        }
        // The next turn reuses the allocation.
        sendable.clear();
        sendable.append(&mut self.dirty);
        self.dirty = sendable;
    }

    /// The connections to flush now. Corked ones stay dirty for a later turn.
    fn take_sendable(&mut self) -> Vec<ConnId> {
        let Self { connections, dirty, corked_until_ns, .. } = self;
        let (mut now_ns, mut first_ns) = (None, u64::MAX);
        let mut corked = Vec::new();
        dirty.retain(|conn| {
            let Some(connection) = connections.get_mut(*conn) else { return false };
            let until_ns = connection.corked_until_ns;
            if until_ns > 0 {
                if until_ns > *now_ns.get_or_insert_with(mono_ns)
                    && connection.output.unsent_bytes() <= OUTPUT_CORK_BYTES_MAX
                {
                    first_ns = first_ns.min(until_ns);
                    corked.push(*conn);
                    return false;
                }
                connection.corked_until_ns = 0;
            }
            connection.dirty = false;
            true
        });
        *corked_until_ns = (first_ns != u64::MAX).then_some(first_ns);
        std::mem::replace(dirty, corked)
    }

    /// Reports received bytes. They are dropped if the server has closed the connection or a send
    /// failure was reported, which can overtake bytes that arrived before the peer's reset.
    #[inline]
    pub(crate) fn received(&mut self, conn: ConnId, bytes: Chunk) {
        let live = |c: &&Connection| c.phase == Phase::Open && !c.peer_closed;
        let Some(connection) = self.connections.get(conn).filter(live) else { return };
        if connection.output.tls.is_some() {
            return self.decrypt(conn, &bytes);
        }
        self.events.push_back(Event::Received { conn, bytes });
    }

    /// Enables TLS on a new connection.
    pub(crate) fn encrypt(&mut self, conn: ConnId, session: rustls::Connection) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let tls = connection.output.tls.insert(Box::new(Tls::new(session)));
        if tls.is_handshaking() {
            let until_ns = mono_ns() + self.limits.handshake_ms * 1_000_000;
            self.handshakes.deadlines.push_back((until_ns, conn));
        }
        // The session may already have received something.
        self.decrypt(conn, &[]);
    }

    /// Decrypts `bytes` and reports the plaintext.
    fn decrypt(&mut self, conn: ConnId, mut bytes: &[u8]) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let Some(tls) = &mut connection.output.tls else { return };
        if !tls.has_answered_hello() {
            if !bytes.is_empty() && tls.buffer_hello(bytes) {
                self.handshakes.hellos.push_back(conn);
            }
            return;
        }
        loop {
            let blocks = self.decrypted.as_mut();
            let decrypted =
                blocks.and_then(|blocks| blocks.fill(|free| Ok(tls.decrypt(&mut bytes, free))));
            let Some(Ok((plain, offered))) = decrypted else {
                // No blocks are allocated yet, or all are full. The old ones are freed with their
                // last chunk.
                let Limits { receive_blocks, receive_block_bytes, .. } = self.limits;
                match Blocks::new(receive_blocks, receive_block_bytes as usize) {
                    Ok(blocks) => self.decrypted = Some(BlockWriter::new(blocks)),
                    Err(_) => {
                        self.peer_closed(conn, CloseReason::Failed(Errno::NOMEM.raw_os_error()));
                        return;
                    }
                }
                continue;
            };
            let is_drained = plain.len() < offered;
            if !plain.is_empty() {
                self.events.push_back(Event::Received { conn, bytes: plain });
            }
            if is_drained {
                break;
            }
        }
        // There may be handshake messages to send, or output that was waiting for the handshake.
        let (is_eof, has_output) = (tls.is_eof(), !connection.output.is_empty());
        if is_eof {
            self.peer_closed(conn, CloseReason::End);
        }
        if has_output {
            self.mark_dirty(conn);
        }
    }

    /// Times out stalled handshakes, and answers one ClientHello if the rate limit allows.
    pub(crate) fn drive_handshakes(&mut self) {
        if self.handshakes.next_at().is_none() {
            return;
        }
        let now_ns = mono_ns();
        while let Some((until_ns, conn)) = self.handshakes.deadlines.front().copied() {
            let tls = self.connections.get(conn).and_then(|c| c.output.tls.as_ref());
            let in_progress = tls.is_some_and(|tls| tls.is_handshaking());
            if in_progress && until_ns > now_ns {
                break;
            }
            self.handshakes.deadlines.pop_front();
            if in_progress {
                self.peer_closed(conn, CloseReason::Failed(Errno::TIMEDOUT.raw_os_error()));
            }
        }
        if (self.events.is_empty() || now_ns >= self.handshakes.paused_until_ns)
            && let Some(conn) = self.handshakes.hellos.pop_front()
            && let Some(connection) = self.connections.get_mut(conn)
            && let Some(tls) = &mut connection.output.tls
        {
            tls.answer_hello();
            self.decrypt(conn, &[]);
            let done_ns = mono_ns();
            self.handshakes.paused_until_ns = done_ns + (done_ns - now_ns);
        }
    }

    /// Records that `count` bytes of a connection's output were written.
    #[inline]
    pub(crate) fn record_sent(&mut self, conn: ConnId, count: usize) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        connection.output.advance(count);
        self.update_backlog(conn);
    }

    /// Updates a connection's memory accounting, and reports `Sent` when its backlog has fallen to
    /// the low-water mark.
    #[inline]
    pub(crate) fn update_backlog(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let output = &mut connection.output;
        output.limit_growth();
        let memory = output.memory_bytes();
        self.output_bytes = self.output_bytes + memory - output.accounted_bytes;
        output.accounted_bytes = memory;
        let is_below_low_water = output.unsent_bytes() <= self.limits.output_low_water_bytes;
        if !is_below_low_water {
            connection.notify_sent = true;
        } else if connection.notify_sent {
            connection.notify_sent = false;
            if connection.accepts_output() {
                self.events.push_back(Event::Sent { conn });
            }
        }
    }

    /// Reports, once, that the peer ended the stream or the connection broke. Returns whether the
    /// driver should end the connection now.
    pub(crate) fn peer_closed(&mut self, conn: ConnId, reason: CloseReason) -> bool {
        let Some(connection) = self.connections.get_mut(conn) else { return false };
        if matches!(reason, CloseReason::Failed(_)) {
            connection.broken = true;
        }
        if connection.phase == Phase::Open && !connection.peer_closed {
            connection.peer_closed = true;
            self.events.push_back(Event::PeerClosed { conn, reason });
        }
        connection.phase == Phase::Closing && connection.broken
    }

    /// Begins `close`: ignores further input and lets the output drain. Returns true if there is
    /// nothing to drain.
    pub(crate) fn begin_close(&mut self, conn: ConnId) -> bool {
        let Some(connection) = self.connections.get_mut(conn) else { return false };
        match connection.phase {
            Phase::Connecting => return true,
            Phase::Open => {}
            _ => return false,
        }
        connection.phase = Phase::Closing;
        connection.corked_until_ns = 0;
        connection.wants_receive = false;
        if let Some(tls) = &mut connection.output.tls {
            tls.close();
        }
        let drained = connection.output.is_empty() && !connection.sending;
        if drained || connection.broken {
            return true;
        }
        if let Some(socket) = &connection.socket {
            sockets::cork_until_close(socket);
        }
        let linger_ns = self.limits.linger_ms * 1_000_000;
        self.timers.set(mono_ns() + linger_ns, Due::Linger(conn));
        self.mark_dirty(conn);
        false
    }

    /// Marks a connection as ended. Returns `None` if it already was.
    pub(crate) fn begin_end(&mut self, conn: ConnId, reset: bool) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(conn)?;
        if matches!(connection.phase, Phase::Ending | Phase::Closed) {
            return None;
        }
        match &connection.socket {
            Some(socket) if reset => sockets::reset_on_close(socket),
            Some(socket) if connection.phase == Phase::Closing => sockets::end_output(socket),
            _ => {}
        }
        connection.phase = Phase::Ending;
        connection.wants_receive = false;
        connection.output.discard_queued();
        Some(connection)
    }

    /// Closes the socket of an ended connection that the kernel no longer uses, and reports it.
    pub(crate) fn finish(&mut self, conn: ConnId) {
        self.close_socket(conn, Phase::Ending);
        self.events.push_back(Event::Closed { conn });
    }

    /// Reports a failed outbound connection. Its id is invalid once the event is taken.
    pub(crate) fn connect_failed(&mut self, conn: ConnId, error: io::Error) {
        self.close_socket(conn, Phase::Connecting);
        self.events.push_back(Event::ConnectFailed { conn, error });
    }

    /// Closes the socket of a connection in `phase` and frees its output buffers.
    fn close_socket(&mut self, conn: ConnId, phase: Phase) {
        let connection = self.connections.get_mut(conn).expect("a socket is closed only once");
        assert!(connection.phase == phase && connection.requests == 0);
        connection.phase = Phase::Closed;
        connection.socket = None;
        connection.output.discard_all();
        self.output_bytes -= std::mem::take(&mut connection.output.accounted_bytes);
    }

    /// Accepts a few connections, so that a burst of them does not hold up those that are open.
    pub(crate) fn accept_some(&mut self, slot: usize) -> Result<(), Errno> {
        let Some(listener) = self.listeners.get_mut(slot) else { return Ok(()) };
        for _ in 0..ACCEPTS_PER_TURN_MAX {
            match accept_with(&listener.socket, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK) {
                Ok(socket) => {
                    self.events.push_back(Event::Accepted { listener: listener.id, socket })
                }
                Err(Errno::AGAIN) => break,
                Err(error) if is_transient(error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Handles a failed accept: sheds pending connections if descriptors are exhausted, then pauses
    /// the listener until `Due::Accept` fires.
    pub(crate) fn accept_failed(&mut self, slot: usize, error: Errno) {
        if self.listeners.get_mut(slot).is_none() {
            return;
        }
        if is_out_of_descriptors(error) {
            self.listeners.shed(slot);
        }
        self.timers.set(mono_ns() + ACCEPT_PAUSE_MS * 1_000_000, Due::Accept(slot));
        self.events.push_back(Event::AcceptFailed { error: error.into() });
    }

    /// How long the driver may sleep, given pending events and the next timer.
    pub(crate) fn sleep(&self, wait: Wait) -> Sleep {
        let Wait::Until(until_mono_ns) = wait else { return Sleep::Never };
        if !self.events.is_empty() {
            return Sleep::Never;
        }
        let deadlines =
            [until_mono_ns, self.timers.next_at(), self.corked_until_ns, self.handshakes.next_at()];
        let Some(next) = deadlines.into_iter().flatten().min() else { return Sleep::Forever };
        match next.saturating_sub(mono_ns()) {
            0 => Sleep::Never,
            left => Sleep::For(Duration::from_nanos(left)),
        }
    }

    /// Takes the next internal timer that is due and not stale. The server's timers become events.
    pub(crate) fn take_due(&mut self) -> Option<Due> {
        self.timers.next_at()?;
        let now_ns = mono_ns();
        loop {
            match self.timers.take_due(now_ns)? {
                Due::Token(token) => self.events.push_back(Event::Timer { token }),
                Due::Linger(conn)
                    if self.connections.get(conn).is_none_or(|c| c.phase != Phase::Closing) => {}
                due => return Some(due),
            }
        }
    }
}
