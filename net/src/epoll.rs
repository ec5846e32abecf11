//! The epoll driver: level-triggered events, with system calls to receive and send.
//!
//! It is the fallback where io_uring is unavailable, and behaves identically. A send is attempted
//! immediately; only the remainder of a partial write waits for the socket to become writable.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvFlags, recv};
use rustix::time::Timespec;
use socket2::{SockAddr, SockRef};

use crate::buffers::{BlockWriter, Blocks};
use crate::connections::{ConnId, Connection, Phase};
use crate::event::{CloseReason, Event};
use crate::hub::{Hub, Sleep, Wait};
use crate::limits::{
    HEAD_BYTES, READY_EVENTS_MAX, RECEIVE_BYTES_PER_TURN_MAX, RECEIVE_BYTES_THROTTLED_MAX,
    SEND_SMALL_BYTES_MAX,
};
use crate::send_budget::SendBudget;
use crate::sockets;
use crate::timers::Due;

/// The data of an epoll event: `kind:8 | index:24 | generation:32`, like the tokens of io_uring.
const CONNECTION: u64 = 0;
const LISTENER: u64 = 1 << 56;
const EVENTFD: u64 = 2 << 56;

/// The epoll driver of one core.
pub(crate) struct EpollDriver {
    epoll: OwnedFd,
    writer: BlockWriter,
    /// This turn's remaining receive budget.
    receive_left: usize,
    send_budget: SendBudget,
    /// The first event that found the receive budget exhausted. It is served first in the next
    /// turn.
    first_starved: Option<u64>,
    ready: Vec<epoll::Event>,
}

impl EpollDriver {
    pub(crate) fn new(hub: &Hub) -> io::Result<EpollDriver> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let data = EventData::new_u64(EVENTFD);
        epoll::add(&epoll, hub.waker.eventfd(), data, EventFlags::IN)?;
        let limits = &hub.limits;
        let blocks = Blocks::new(limits.receive_blocks, limits.receive_block_bytes as usize)?;
        let ready = Vec::with_capacity(READY_EVENTS_MAX);
        Ok(EpollDriver {
            epoll,
            writer: BlockWriter::new(blocks),
            receive_left: usize::MAX,
            send_budget: SendBudget::FULL,
            first_starved: None,
            ready,
        })
    }

    pub(crate) fn watch_listener(&mut self, hub: &mut Hub, slot: usize) -> io::Result<()> {
        let Some(listener) = hub.listeners.get_mut(slot) else { return Ok(()) };
        if !listener.armed {
            let data = EventData::new_u64(LISTENER | slot as u64);
            epoll::add(&self.epoll, &listener.socket, data, EventFlags::IN)?;
            listener.armed = true;
        }
        Ok(())
    }

    pub(crate) fn stop_listening(&mut self, hub: &mut Hub) {
        for slot in hub.listeners.slots() {
            self.unwatch_listener(hub, slot);
            hub.listeners.remove(slot);
        }
    }

    fn unwatch_listener(&mut self, hub: &mut Hub, slot: usize) {
        if let Some(listener) = hub.listeners.get_mut(slot)
            && listener.armed
        {
            listener.armed = false;
            let _ = epoll::delete(&self.epoll, &listener.socket);
        }
    }

    pub(crate) fn connect(&mut self, hub: &mut Hub, to: SockAddr) -> io::Result<ConnId> {
        let socket = sockets::open_for(&to)?;
        sockets::set_nonblocking(&socket)?;
        let started = SockRef::from(&socket).connect(&to);
        let conn = hub.connections.insert(socket, Phase::Connecting)?;
        match started {
            Ok(()) => self.connected(hub, conn),
            Err(error) if error.raw_os_error() == Some(Errno::INPROGRESS.raw_os_error()) => {
                self.update_interest(hub, conn);
            }
            Err(error) => hub.connect_failed(conn, error),
        }
        Ok(conn)
    }

    pub(crate) fn pause(&mut self, hub: &mut Hub, conn: ConnId) {
        if let Some(connection) = hub.connections.get_mut(conn) {
            connection.wants_receive = false;
            self.update_interest(hub, conn);
        }
    }

    /// Ends a connection at once.
    pub(crate) fn end(&mut self, hub: &mut Hub, conn: ConnId, reset: bool) {
        let Some(connection) = hub.begin_end(conn, reset) else { return };
        connection.sending = false;
        self.update_interest(hub, conn);
        hub.finish(conn);
    }

    /// Runs one turn: flushes output, waits in `epoll_wait`, and serves ready sockets and due
    /// timers.
    pub(crate) fn poll(&mut self, hub: &mut Hub, wait: Wait) -> io::Result<()> {
        if !hub.direct_reads.is_empty() {
            hub.direct_reads.advance(&mut hub.connections, &mut hub.events);
        }
        hub.flush(|hub, conn| self.send(hub, conn));
        let mut sleep = hub.sleep(wait);
        if sleep != Sleep::Never && !hub.waker.park() {
            sleep = Sleep::Never;
        }
        let mut ready = std::mem::take(&mut self.ready);
        ready.clear();
        let spare = rustix::buffer::spare_capacity(&mut ready);
        let waited = epoll::wait(&self.epoll, spare, timeout(sleep).as_ref());
        if hub.waker.unpark() {
            hub.events.push_back(Event::Mailbox);
        }
        self.receive_left =
            if hub.throttle_receives { RECEIVE_BYTES_THROTTLED_MAX } else { usize::MAX };
        self.send_budget = SendBudget::FULL;
        // epoll keeps reporting ready sockets in the same order, so without rotation the last ones
        // would starve.
        let first = ready.iter().position(|event| Some(event.data.u64()) == self.first_starved);
        ready.rotate_left(first.unwrap_or(0));
        self.first_starved = None;
        for event in &ready {
            if self.receive_left == 0 {
                self.first_starved.get_or_insert(event.data.u64());
            }
            self.dispatch(hub, event.data.u64(), event.flags);
        }
        self.ready = ready;
        self.fire_timers(hub);
        match waited {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn dispatch(&mut self, hub: &mut Hub, data: u64, flags: EventFlags) {
        match data & (0xff << 56) {
            LISTENER => self.accept(hub, data as u32 as usize),
            EVENTFD => hub.waker.drain(),
            _ => self.ready(hub, ConnId::new(data as u32, (data >> 32) as u32), flags),
        }
    }

    /// Updates a connection's epoll interest set if it has changed.
    pub(crate) fn update_interest(&mut self, hub: &mut Hub, conn: ConnId) {
        let Some(connection) = hub.connections.get_mut(conn) else { return };
        let interest = interest_of(connection);
        let registered = EventFlags::from_bits_retain(connection.interest);
        if interest == registered {
            return;
        }
        let index = (conn.index() as u64) << 32;
        let data = EventData::new_u64(CONNECTION | index | u64::from(conn.generation()));
        let socket = connection.socket.as_ref().expect("open until finished").as_fd();
        let result = if interest.is_empty() {
            epoll::delete(&self.epoll, socket)
        } else if registered.is_empty() {
            epoll::add(&self.epoll, socket, data, interest)
        } else {
            epoll::modify(&self.epoll, socket, data, interest)
        };
        connection.interest = interest.bits();
        // The kernel is out of memory or watches, so this connection can no longer be served.
        if let Err(error) = result
            && !interest.is_empty()
        {
            connection.interest = 0;
            self.fail(hub, conn, error);
        }
    }

    fn fire_timers(&mut self, hub: &mut Hub) {
        while let Some(due) = hub.take_due() {
            match due {
                Due::Accept(slot) if self.watch_listener(hub, slot).is_err() => {
                    hub.accept_failed(slot, Errno::NOMEM);
                }
                Due::Linger(conn) => self.end(hub, conn, true),
                Due::Accept(_) | Due::Token(_) => {}
            }
        }
    }

    /// Handles a connection's readiness event: completes a connect, or sends and receives.
    fn ready(&mut self, hub: &mut Hub, conn: ConnId, flags: EventFlags) {
        let Some(connection) = hub.connections.get(conn) else { return };
        if connection.phase == Phase::Connecting {
            return self.connect_done(hub, conn);
        }
        let failed = flags.intersects(EventFlags::ERR | EventFlags::HUP);
        if connection.sending && (flags.contains(EventFlags::OUT) || failed) {
            self.send(hub, conn);
        }
        if flags.contains(EventFlags::IN) || failed {
            self.receive(hub, conn);
        }
    }

    /// Reads the result of a non-blocking connect from `SO_ERROR` and reports it.
    fn connect_done(&mut self, hub: &mut Hub, conn: ConnId) {
        let connection = hub.connections.get(conn).expect("checked by the caller");
        match sockets::take_error(connection.socket.as_ref().expect("open until finished")) {
            Ok(()) => self.connected(hub, conn),
            Err(error) => hub.connect_failed(conn, error),
        }
    }

    fn connected(&mut self, hub: &mut Hub, conn: ConnId) {
        hub.connected(conn);
        self.update_interest(hub, conn);
    }

    /// Reads from a socket until it is drained or the turn's receive budget is spent.
    fn receive(&mut self, hub: &mut Hub, conn: ConnId) {
        let mut budget = RECEIVE_BYTES_PER_TURN_MAX;
        while budget > 0 && self.receive_left > 0 {
            let Some(connection) = hub.connections.get_mut(conn) else { return };
            let should_receive = connection.is_receivable() && !connection.reads_directly;
            let Some(socket) = connection.socket.as_ref().filter(|_| should_receive) else {
                return;
            };
            if connection.expects_long_input {
                return hub.direct_reads.queue_ready(&mut hub.connections, conn, &mut hub.events);
            }
            let is_head = connection.heads_left > 0;
            let filled = self.writer.fill(|free| {
                let len = if is_head { free.len().min(HEAD_BYTES) } else { free.len() };
                retry_on_intr(|| recv(socket, &mut free[..len], RecvFlags::empty()))
                    .map(|(count, _)| count)
                    .map_err(Into::into)
            });
            // Chunks pin every block. The socket stays readable, so the next turn retries.
            let Some(filled) = filled else { return };
            match filled {
                Ok((bytes, _)) if bytes.is_empty() => {
                    hub.peer_closed(conn, CloseReason::End);
                    return self.update_interest(hub, conn);
                }
                Ok((bytes, offered)) => {
                    let count = bytes.len();
                    budget = budget.saturating_sub(count);
                    self.receive_left = self.receive_left.saturating_sub(count);
                    connection.heads_left -= u8::from(is_head);
                    hub.received(conn, bytes);
                    if is_head && count == offered.min(HEAD_BYTES) {
                        hub.direct_reads.queue(&mut hub.connections, conn);
                    }
                    if is_head || count < offered {
                        return;
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    let error = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                    return self.fail(hub, conn, error);
                }
            }
        }
    }

    /// Sends until the socket is full or the turn's budget is spent. Ends a closing connection once
    /// its output is flushed.
    fn send(&mut self, hub: &mut Hub, conn: ConnId) {
        loop {
            let Some(connection) = hub.connections.get_mut(conn) else { return };
            if connection.broken {
                connection.output.discard_all();
            }
            let unsent_len = connection.output.unsent_bytes();
            let Some(bytes_max) = self.send_budget.bytes_max(unsent_len) else {
                // The socket is writable, so the next wait returns immediately.
                connection.sending = true;
                return self.update_interest(hub, conn);
            };
            let sent = connection.send_staged(bytes_max);
            if unsent_len > SEND_SMALL_BYTES_MAX
                && let Some(Ok(count)) = sent
            {
                self.send_budget.spend(count);
            }
            match sent {
                None => {
                    connection.sending = false;
                    if connection.phase == Phase::Closing {
                        return self.end(hub, conn, false);
                    }
                    return self.update_interest(hub, conn);
                }
                Some(Ok(count)) => hub.record_sent(conn, count),
                Some(Err(Errno::AGAIN | Errno::NOBUFS)) => {
                    connection.sending = true;
                    return self.update_interest(hub, conn);
                }
                Some(Err(error)) => return self.fail(hub, conn, error),
            }
        }
    }

    /// Handles a socket error: drops the connection's output and reports `PeerClosed`, or ends the
    /// connection if it was already closing.
    fn fail(&mut self, hub: &mut Hub, conn: ConnId, error: Errno) {
        if let Some(connection) = hub.connections.get_mut(conn) {
            connection.sending = false;
            connection.output.discard_all();
        }
        hub.update_backlog(conn);
        if hub.peer_closed(conn, CloseReason::Failed(error.raw_os_error())) {
            return self.end(hub, conn, false);
        }
        self.update_interest(hub, conn);
    }

    fn accept(&mut self, hub: &mut Hub, slot: usize) {
        if let Err(error) = hub.accept_some(slot) {
            self.unwatch_listener(hub, slot);
            hub.accept_failed(slot, error);
        }
    }
}

/// The epoll interest set that a connection needs.
fn interest_of(connection: &Connection) -> EventFlags {
    let mut interest = EventFlags::empty();
    let open = connection.phase == Phase::Open;
    if open && connection.wants_receive && !connection.peer_closed && !connection.broken {
        interest |= EventFlags::IN;
    }
    if connection.sending || connection.phase == Phase::Connecting {
        interest |= EventFlags::OUT;
    }
    interest
}

/// The timeout for `epoll_wait`, which has millisecond resolution. Rounds up, so that the deadline
/// has passed when the wait returns.
fn timeout(sleep: Sleep) -> Option<Timespec> {
    let millis = match sleep {
        Sleep::Forever => return None,
        Sleep::Never => 0,
        Sleep::For(duration) => duration.as_nanos().div_ceil(1_000_000).min(1 << 30) as i64,
    };
    Some(Timespec { tv_sec: millis / 1000, tv_nsec: millis % 1000 * 1_000_000 })
}
