//! Lets the server read long input straight into its own memory, instead of copying it from a
//! receive block.
//!
//! Only the server knows where bytes belong, and only once it has parsed their start. So after
//! [`Driver::expect_long_input`](crate::Driver::expect_long_input), a connection alternates:
//!
//! 1. For as long as the server repeats that call, the connection queues here whenever it has input, and
//!    gets `Event::Readable`. The driver does not receive meanwhile, which keeps the stream in order.
//! 2. The driver receives a short *head* into a block, and reports `Event::Received`. It may begin the
//!    next long input. The end of the stream and errors are found in this step.

use std::collections::VecDeque;

use rustix::net::{RecvFlags, recv};

use crate::connections::{ConnId, Connections};
use crate::event::Event;
use crate::limits::{DIRECT_READ_BYTES_MAX, DIRECT_READ_QUANTUM_BYTES};

/// The connections whose input the driver leaves to the server.
#[derive(Default)]
pub(crate) struct DirectReads {
    queued: VecDeque<Reader>,
    /// Those that got `Event::Readable` in this turn, each with the bytes that the server has left.
    reported: Vec<(Reader, usize)>,
}

#[derive(Clone, Copy)]
struct Reader {
    conn: ConnId,
    /// How many more bytes it may read ahead of the others.
    quantum_bytes: usize,
    /// The kernel has reported it readable, so if it has no input, its stream has ended.
    is_ready: bool,
}

impl DirectReads {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.reported.is_empty()
    }

    /// Queues a connection that may have more input than its head. No receive may be in flight.
    pub(crate) fn queue(&mut self, connections: &mut Connections, conn: ConnId) {
        let Some(connection) = connections.get_mut(conn) else { return };
        assert!(!connection.reads_directly && !connection.receiving);
        connection.reads_directly = true;
        let quantum_bytes = DIRECT_READ_QUANTUM_BYTES;
        self.queued.push_back(Reader { conn, quantum_bytes, is_ready: false });
    }

    /// The same for one that has become readable. If it is the only one, it is reported in this turn.
    pub(crate) fn queue_ready(
        &mut self,
        connections: &mut Connections,
        conn: ConnId,
        events: &mut VecDeque<Event>,
    ) {
        let is_only = self.is_empty();
        self.queue(connections, conn);
        let Some(reader) = self.queued.back_mut() else { return };
        reader.is_ready = true;
        let reader = *reader;
        if is_only && self.report(connections, reader, DIRECT_READ_BYTES_MAX, events) > 0 {
            self.queued.clear();
        }
    }

    /// Reports queued connections, up to one turn's bytes. Returns those for which the driver must
    /// wait again.
    pub(crate) fn advance(
        &mut self,
        connections: &mut Connections,
        events: &mut VecDeque<Event>,
    ) -> Vec<ConnId> {
        let mut returned = Vec::new();
        if events.iter().any(|it| matches!(it, Event::Received { .. } | Event::Readable { .. })) {
            // The server has not yet seen all heads, or all reports.
            return returned;
        }
        let mut give_back = |connections: &mut Connections, reader: Reader, needs_head: bool| {
            if let Some(connection) = connections.get_mut(reader.conn) {
                connection.reads_directly = false;
                connection.expects_long_input &= !needs_head;
                returned.push(reader.conn);
            }
        };
        for (reader, unread_len) in self.reported.drain(..).rev() {
            match unread_len == 0 && reader.quantum_bytes > 0 {
                true => self.queued.push_front(reader),
                false => give_back(connections, reader, unread_len > 0),
            }
        }
        let mut left = DIRECT_READ_BYTES_MAX;
        while left > 0
            && let Some(reader) = self.queued.pop_front()
        {
            match self.report(connections, reader, left, events) {
                0 => give_back(connections, reader, reader.is_ready),
                len => left -= len,
            }
        }
        returned
    }

    /// Reports a connection if it has input that the server expects. Returns how much it may read.
    fn report(
        &mut self,
        connections: &mut Connections,
        Reader { conn, quantum_bytes, .. }: Reader,
        len_max: usize,
        events: &mut VecDeque<Event>,
    ) -> usize {
        let Some(connection) = connections.get_mut(conn) else { return 0 };
        let is_wanted = connection.is_receivable() && connection.expects_long_input;
        let socket = connection.socket.as_ref().filter(|_| is_wanted);
        let Some(len @ 1..) = socket.and_then(|it| rustix::io::ioctl_fionread(it).ok()) else {
            return 0;
        };
        connection.expects_long_input = false;
        let len = (len as usize).min(len_max);
        let quantum_bytes = quantum_bytes.saturating_sub(len);
        let reader = Reader { conn, quantum_bytes, is_ready: false };
        self.reported.push((reader, len));
        events.push_back(Event::Readable { conn, len });
        len
    }

    /// Reads from a connection that was reported in this turn. Returns the number of bytes.
    pub(crate) fn read(&mut self, connections: &Connections, conn: ConnId, to: &mut [u8]) -> usize {
        let report = self.reported.iter_mut().find(|(reader, _)| reader.conn == conn);
        let connection = connections.get(conn).filter(|it| it.is_receivable());
        let socket = connection.and_then(|it| it.socket.as_ref());
        let (Some((_, unread_len)), Some(socket)) = (report, socket) else { return 0 };
        // After a failure, the driver's next receive finds the stream ended.
        let Ok((len, _)) = recv(socket, to, RecvFlags::DONTWAIT) else { return 0 };
        *unread_len = unread_len.saturating_sub(len);
        len
    }
}
