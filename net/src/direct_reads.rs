//! Lets the server read long input straight into its own memory, instead of copying it from a
//! receive block.
//!
//! Only the server knows where bytes belong, and only once it has parsed their start. So after
//! [`Driver::expect_long_input`](crate::Driver::expect_long_input), a connection alternates:
//!
//! 1. The driver receives a short *head* into a block, and reports `Event::Received`.
//! 2. If the head is full, the connection queues here. From a later turn on it gets
//!    `Event::Readable`, for as long as the server reads all of that.
//!
//! The driver does not receive in step 2, which keeps the stream in order. The end of the stream
//! and errors are found in step 1.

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
        self.queued.push_back(Reader { conn, quantum_bytes: DIRECT_READ_QUANTUM_BYTES });
    }

    /// Reports queued connections, up to one turn's bytes. Returns those from which the driver must
    /// receive again.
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
        for (reader, unread_len) in self.reported.drain(..).rev() {
            match unread_len == 0 && reader.quantum_bytes > 0 {
                true => self.queued.push_front(reader),
                false => returned.push(reader.conn),
            }
        }
        let mut left = DIRECT_READ_BYTES_MAX;
        while left > 0
            && let Some(Reader { conn, quantum_bytes }) = self.queued.pop_front()
        {
            let connection = connections.get(conn).filter(|it| it.is_receivable());
            let socket = connection.and_then(|it| it.socket.as_ref());
            let Some(len @ 1..) = socket.and_then(|it| rustix::io::ioctl_fionread(it).ok()) else {
                returned.push(conn);
                continue;
            };
            let len = (len as usize).min(DIRECT_READ_BYTES_MAX);
            left = left.saturating_sub(len);
            let quantum_bytes = quantum_bytes.saturating_sub(len);
            self.reported.push((Reader { conn, quantum_bytes }, len));
            events.push_back(Event::Readable { conn, len });
        }
        for conn in &returned {
            if let Some(connection) = connections.get_mut(*conn) {
                connection.reads_directly = false;
            }
        }
        returned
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
