//! The simulated driver of one shard.
//!
//! As with a socket, output to a closed connection is lost. A connection's index is reused only
//! after its closure was reported.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{self, Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use velodrome_control::platform::Socket;
use velodrome_net::{Chunk, CloseReason, ConnId, Event, Waker};

use crate::session::wire::Wire;
use crate::simulation::node::START_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SocketState {
    Open,
    /// Closes once its output has been read.
    Closing,
    Closed,
}

#[derive(Debug)]
struct Connection {
    state: SocketState,
    output: Vec<u8>,
    /// Output is corked. If a shard forgot to uncork it, the client would get no replies.
    corked: bool,
    read_bytes: u64,
    paused: bool,
    notify: bool,
}

#[derive(Debug, Default)]
pub(super) struct SimulatedWire {
    connections: BTreeMap<ConnId, Connection>,
    /// The connections to other nodes that a control thread has opened. `None` once the peer has closed one.
    links: BTreeMap<ConnId, Option<Box<dyn Socket>>>,
    /// The connections that clients have given up.
    abandoned: Vec<ConnId>,
    generation: u32,
    /// Events for the next turn.
    pub(super) events: VecDeque<Event>,
    /// When each timer is due, and its token.
    timers: Vec<(u64, u64)>,
    /// Multiplier for unread bytes, so that a few bytes act like a slow reader's megabyte.
    unread_weight: usize,
    /// The clock, and how far it advances on every read.
    now_ns: Cell<u64>,
    clock_step_ns: u64,
    /// Offset of the wall clock.
    pub(super) wall_offset_ms: i64,
}

impl SimulatedWire {
    pub(super) fn new(unread_weight: usize) -> Self {
        Self { unread_weight, ..Self::default() }
    }

    /// Sets how far the clock advances on every read.
    pub(super) fn with_clock_step(self, clock_step_ns: u64) -> Self {
        Self { clock_step_ns, ..self }
    }

    /// Sets the clock; if `timers` is set, all timers fire.
    pub(super) fn set_time(&mut self, now_ns: u64, timers: bool) {
        self.now_ns.set(now_ns);
        if timers {
            self.events.extend(self.timers.drain(..).map(|(_, token)| Event::Timer { token }));
        }
    }

    /// Sets both clocks, and fires the timers that are due.
    pub(super) fn set_clocks(&mut self, now_ns: u64, wall_ms: u64) {
        self.now_ns.set(now_ns);
        self.wall_offset_ms = wall_ms as i64 - (START_MS + now_ns / 1_000_000) as i64;
        self.fire_due_timers(now_ns);
    }

    /// Fires the timers that are due at `now_ns`.
    pub(super) fn fire_due_timers(&mut self, now_ns: u64) {
        let due = self.timers.extract_if(.., |(due_ns, _)| *due_ns <= now_ns);
        self.events.extend(due.map(|(_, token)| Event::Timer { token }));
    }

    pub(super) fn open(&mut self, conn: ConnId) {
        let state = SocketState::Open;
        let output = Vec::new();
        let fresh = Connection {
            state,
            output,
            corked: false,
            read_bytes: 0,
            paused: false,
            notify: false,
        };
        let before = self.connections.insert(conn, fresh);
        assert!(before.is_none(), "the connection id is unused");
    }

    /// Opens a connection under the lowest free index.
    pub(super) fn open_next(&mut self) -> ConnId {
        let used: Vec<_> = self
            .connections
            .keys()
            .chain(self.unreported_closures())
            .map(|conn| conn.index())
            .collect();
        let index = (0..).find(|index| !used.contains(index)).expect("some are free");
        self.generation += 1;
        let conn = ConnId::new(self.generation, index as u32);
        self.open(conn);
        conn
    }

    /// The connections whose end the shard has yet to learn of.
    fn unreported_closures(&self) -> impl Iterator<Item = &ConnId> {
        self.events.iter().filter_map(|event| match event {
            Event::Closed { conn } => Some(conn),
            _ => None,
        })
    }

    /// Closes a client's end. What the shard still sends is lost.
    pub(super) fn abandon(&mut self, conn: ConnId) {
        self.events.push_back(Event::PeerClosed { conn, reason: CloseReason::End });
        self.abandoned.push(conn);
    }

    /// Turns what has arrived over the links into events.
    pub(super) fn receive_from_links(&mut self) {
        let mut context = Context::from_waker(task::Waker::noop());
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        for (&conn, link) in &mut self.links {
            let Connection { state, paused, .. } = self.connections[&conn];
            while let Some(socket) = link.as_mut().filter(|_| state == SocketState::Open && !paused)
            {
                let mut received = ReadBuf::uninit(&mut buffer);
                if Pin::new(socket).poll_read(&mut context, &mut received).is_pending() {
                    break;
                }
                self.events.push_back(match received.filled() {
                    [] => {
                        *link = None;
                        Event::PeerClosed { conn, reason: CloseReason::End }
                    }
                    bytes => Event::Received { conn, bytes: Chunk::copied(bytes) },
                });
            }
        }
    }

    /// Sends the output of the links, and reports those that have closed. So it does for abandoned clients.
    pub(super) fn send_to_links(&mut self) {
        let mut context = Context::from_waker(task::Waker::noop());
        let mut links = std::mem::take(&mut self.links);
        links.retain(|&conn, link| {
            let bytes = self.take(conn, usize::MAX);
            if let Some(socket) = link {
                // A broken connection ends the input too.
                let written = Pin::new(socket).poll_write(&mut context, &bytes);
                assert!(matches!(written, Poll::Ready(_)), "the network takes any amount");
            }
            !self.report_if_closed(conn)
        });
        self.links = links;
        for conn in std::mem::take(&mut self.abandoned) {
            self.take(conn, usize::MAX);
            if !self.report_if_closed(conn) {
                self.abandoned.push(conn);
            }
        }
    }

    /// Removes a connection that has closed, and tells the shard. Returns whether it had closed.
    pub(super) fn report_if_closed(&mut self, conn: ConnId) -> bool {
        let is_closed = self.reap(conn);
        if is_closed {
            self.events.push_back(Event::Closed { conn });
        }
        is_closed
    }

    /// Whether the shard reads from this peer.
    pub(super) fn is_reading(&self, conn: ConnId) -> bool {
        self.connections.get(&conn).is_some_and(|c| c.state == SocketState::Open && !c.paused)
    }

    /// Lets the peer read at most `len_max` bytes of its replies.
    pub(super) fn take(&mut self, conn: ConnId, len_max: usize) -> Vec<u8> {
        let Some(connection) = self.connections.get_mut(&conn) else { return Vec::new() };
        if connection.corked || connection.output.is_empty() {
            return Vec::new();
        }
        let len = connection.output.len().min(len_max);
        connection.read_bytes += len as u64;
        let bytes = connection.output.drain(..len).collect();
        if connection.state == SocketState::Closing && connection.output.is_empty() {
            connection.state = SocketState::Closed;
        }
        bytes
    }

    /// Removes the connection if it has closed, and returns whether it had.
    pub(super) fn reap(&mut self, conn: ConnId) -> bool {
        let is_closed = self.connections.get(&conn).is_some_and(|c| c.state == SocketState::Closed);
        if is_closed {
            self.connections.remove(&conn);
        }
        is_closed
    }

    /// Emits `Sent` for each drained connection for which the shard requested it.
    pub(super) fn report_sent(&mut self) {
        for (conn, connection) in &mut self.connections {
            if connection.notify && connection.output.is_empty() {
                connection.notify = false;
                self.events.push_back(Event::Sent { conn: *conn });
            }
        }
    }

    /// Whether the connection exists.
    pub(super) fn contains(&self, conn: ConnId) -> bool {
        self.connections.contains_key(&conn)
    }

    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }
}

impl Wire for SimulatedWire {
    fn now_ns(&self) -> u64 {
        self.now_ns.set(self.now_ns.get() + self.clock_step_ns);
        self.now_ns.get()
    }

    fn wall_ms(&self) -> u64 {
        (START_MS + self.now_ns.get() / 1_000_000).saturating_add_signed(self.wall_offset_ms)
    }

    fn cpu_ns(&self) -> u64 {
        0
    }

    fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    fn adopt(&mut self, _: OwnedFd, _: Option<rustls::Connection>) -> io::Result<ConnId> {
        unreachable!("simulated clients have no sockets")
    }

    fn adopt_link(
        &mut self,
        socket: Box<dyn Socket>,
        _: Option<rustls::Connection>,
    ) -> io::Result<ConnId> {
        let conn = self.open_next();
        self.links.insert(conn, Some(socket));
        Ok(conn)
    }

    fn peer_certificate(&self, _: ConnId) -> Option<&[u8]> {
        None
    }

    fn stop_listening(&mut self) {}

    fn connections(&self) -> usize {
        self.connections.len() + self.unreported_closures().count()
    }

    fn set_timer(&mut self, in_ms: u64, token: u64) {
        let due_ns = self.now_ns.get().saturating_add(in_ms.saturating_mul(1_000_000));
        assert!(self.timers.iter().all(|it| it.1 != token), "stale timers would pile up");
        self.timers.push((due_ns, token));
    }

    fn set_alarm(&mut self, in_ms: u64, token: u64) {
        self.timers.retain(|it| it.1 != token);
        self.set_timer(in_ms, token);
    }

    fn wake(&mut self, _: &Waker) {}

    fn throttle_receives(&mut self, _: bool) {}

    fn expect_long_input(&mut self, _: ConnId) {}

    fn read(&mut self, _: ConnId, _: &mut [u8]) -> usize {
        unreachable!("simulated input is always received, as with TLS")
    }

    fn output(&mut self, conn: ConnId) -> Option<&mut Vec<u8>> {
        let connection = self.connections.get_mut(&conn)?;
        (connection.state == SocketState::Open).then_some(&mut connection.output)
    }

    fn send_shared(&mut self, conn: ConnId, value: velodrome_net::SharedBytes) {
        if let Some(output) = self.output(conn) {
            output.extend_from_slice((*value).as_ref());
        }
    }

    fn send_bytes(&mut self, conn: ConnId, bytes: Vec<u8>) {
        if let Some(output) = self.output(conn) {
            output.extend(bytes);
        }
    }

    /// Simulated sends take no time, so their order makes no difference.
    fn expedite(&mut self, _: ConnId) {}

    fn cork(&mut self, conn: ConnId, _: Option<u64>) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.corked = connection.state == SocketState::Open;
        }
    }

    fn uncork(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.corked = false;
        }
    }

    fn unsent_bytes(&self, conn: ConnId) -> usize {
        self.connections.get(&conn).map_or(0, |c| c.output.len() * self.unread_weight)
    }

    fn buffered_bytes(&self, conn: ConnId) -> usize {
        self.unsent_bytes(conn)
    }

    fn all_buffered_bytes(&self) -> usize {
        self.connections.values().map(|c| c.output.len() * self.unread_weight).sum()
    }

    fn trim(&mut self, _: ConnId) {}

    fn sent_total(&self, conn: ConnId) -> u64 {
        self.connections.get(&conn).map_or(0, |connection| connection.read_bytes)
    }

    fn notify_when_sent(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.notify = true;
        }
    }

    fn pause(&mut self, conn: ConnId) {
        let connection = self.connections.get_mut(&conn).expect("only open connections are paused");
        connection.paused = true;
    }

    fn has_hung_up(&self, conn: ConnId) -> bool {
        self.connections.get(&conn).is_none_or(|connection| connection.state != SocketState::Open)
    }

    fn resume(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.paused = false;
        }
    }

    fn close(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(&conn)
            && connection.state == SocketState::Open
        {
            connection.corked = false;
            connection.state = if connection.output.is_empty() {
                SocketState::Closed
            } else {
                SocketState::Closing
            };
        }
    }

    fn abort(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.state = SocketState::Closed;
            connection.output.clear();
        }
    }
}
