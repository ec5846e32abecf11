//! The io_uring driver: one ring, and normally one system call per turn.
//!
//! Each turn returns receive blocks to the kernel, queues a send for every connection with output,
//! enters the kernel once, and turns completions into events. A connection counts its in-flight
//! requests, and nothing that they reference is freed before their final completion.

mod receive_ring;
mod requests;
mod ring;

use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use io_uring::types::{Napi, Timespec};
use socket2::SockAddr;

use self::receive_ring::{GROUP, ReceiveRing};
use self::requests::{Headers, SendMode, raw_fd};
use self::ring::{Completion, Ring, Token};
use crate::connections::{ConnId, Phase};
use crate::event::{CloseReason, Event};
use crate::hub::{Hub, Sleep, Wait};
use crate::limits::{
    DROP_ROUNDS_MAX, HEAD_BYTES, Limits, RECEIVE_PIECE_BYTES, SEND_BLOCKING_BYTES_MAX,
    SEND_SLEEP_US_MAX, SEND_SMALL_BYTES_MAX, SEND_TINY_BYTES_MAX, TINY_SEND_SLEEP_US_MAX,
};
use crate::send_budget::SendBudget;
use crate::sockets;
use crate::timers::Due;
use crate::waker::Waker;

/// The longest sleep after tiny sends, and after others.
const ALARMS_US: [u64; 2] = [TINY_SEND_SLEEP_US_MAX, SEND_SLEEP_US_MAX];
static ALARMS: [Timespec; 2] = [
    Timespec::new().nsec(ALARMS_US[0] as u32 * 1000),
    Timespec::new().nsec(ALARMS_US[1] as u32 * 1000),
];

/// The io_uring driver of one core.
pub(crate) struct UringDriver {
    ring: Ring,
    /// Declared after `ring`, so that it is dropped when the kernel no longer reads it.
    receive_ring: ReceiveRing,
    headers: Headers,
    /// Connections that stopped receiving because no block was free.
    starved: Vec<ConnId>,
    /// Throttled connections, which get one receive per turn.
    throttled: Vec<ConnId>,
    /// Drivers that this one has woken, by the index in `Token::Wake`.
    targets: Vec<Waker>,
    /// Number of sends queued since the last system call that will complete within the next one,
    /// and the length of the longest.
    sends: u32,
    longest_send_bytes: usize,
    send_budget: SendBudget,
    /// Whether a bulk send was deferred to the next turn.
    send_deferred: bool,
    /// Which of the `ALARMS` are in flight.
    has_alarm: [bool; 2],
}

impl UringDriver {
    /// Sets up the ring, and runs one request to make sure that the kernel really supports it.
    pub(crate) fn new(limits: &Limits, incremental: bool) -> io::Result<UringDriver> {
        let mut ring = Ring::new()?;
        ring.nop();
        ring.enter(Sleep::Forever, 1)?;
        let probe = ring.next_completion();
        if probe.is_none_or(|completion| completion.result < 0) {
            return Err(io::Error::from_raw_os_error(libc::ENOSYS));
        }
        let receive_ring = ReceiveRing::new(ring.submitter(), limits, incremental)?;
        Ok(UringDriver {
            ring,
            receive_ring,
            headers: Headers::default(),
            starved: Vec::new(),
            throttled: Vec::new(),
            targets: Vec::new(),
            sends: 0,
            longest_send_bytes: 0,
            send_budget: SendBudget::FULL,
            send_deferred: false,
            has_alarm: [false; 2],
        })
    }

    /// Registers this ring with its waker and polls the waker's eventfd, so that other threads can
    /// wake the driver.
    pub(crate) fn attach(&mut self, waker: &Waker) {
        waker.set_ring(self.ring.fd());
        self.ring.watch_readable(waker.eventfd().as_raw_fd(), Token::Eventfd);
    }

    pub(crate) fn enable_busy_poll(&mut self, us: u32) -> io::Result<()> {
        let registered =
            self.ring.submitter().register_napi(&mut Napi::new().set_busy_poll_timeout(us));
        registered
            .map_err(|error| io::Error::new(error.kind(), format!("it needs Linux 6.9: {error}")))
    }

    /// Waits for a connection on a listener, unless it does already. A multishot accept would take a whole burst.
    pub(crate) fn arm_accept(&mut self, hub: &mut Hub, slot: usize) {
        if let Some(listener) = hub.listeners.get_mut(slot)
            && !listener.armed
        {
            listener.armed = true;
            self.ring.await_readable(listener.socket.as_raw_fd(), Token::Accept(slot as u32));
        }
    }

    pub(crate) fn stop_listening(&mut self, hub: &mut Hub) {
        for slot in hub.listeners.slots() {
            match hub.listeners.get_mut(slot) {
                Some(listener) if listener.armed => {
                    listener.stopping = true;
                    self.ring.cancel(Token::Accept(slot as u32));
                }
                Some(_) => hub.listeners.remove(slot),
                None => {}
            }
        }
    }

    pub(crate) fn connect(&mut self, hub: &mut Hub, to: SockAddr) -> io::Result<ConnId> {
        let socket = sockets::open_for(&to)?;
        let fd = socket.as_raw_fd();
        let conn = hub.connections.insert(socket, Phase::Connecting)?;
        self.headers.connect(&mut self.ring, Token::Connect(conn), fd, to);
        hub.connections.get_mut(conn).expect("just inserted").requests += 1;
        Ok(conn)
    }

    /// Starts to receive, unless a receive is already armed, or the connection is paused or ended.
    pub(crate) fn arm_receive(&mut self, hub: &mut Hub, conn: ConnId) {
        let Some(connection) = hub.connections.get_mut(conn) else { return };
        if !connection.is_receivable() || connection.receiving || connection.reads_directly {
            return;
        }
        let fd = raw_fd(connection).expect("the socket is open");
        connection.receiving = true;
        connection.requests += 1;
        if connection.expects_long_input {
            self.ring.await_readable(fd, Token::Readable(conn));
        } else if connection.heads_left > 0 {
            connection.heads_left -= 1;
            self.ring.receive_once(fd, GROUP, HEAD_BYTES, Token::Receive(conn));
        } else if connection.throttled {
            self.ring.receive_once(fd, GROUP, RECEIVE_PIECE_BYTES, Token::Receive(conn));
        } else {
            self.ring.receive(fd, GROUP, Token::Receive(conn));
        }
    }

    /// Cancels the receive in flight, whose completion arms the next.
    pub(crate) fn restart_receive(&mut self, conn: ConnId) {
        self.ring.cancel(Token::Receive(conn));
    }

    pub(crate) fn pause(&mut self, hub: &mut Hub, conn: ConnId) {
        let Some(connection) = hub.connections.get_mut(conn) else { return };
        if connection.wants_receive && connection.receiving {
            self.ring.cancel(Token::Receive(conn));
        }
        (connection.wants_receive, connection.throttled) = (false, true);
    }

    /// Ends a connection and cancels its in-flight requests.
    pub(crate) fn end(&mut self, hub: &mut Hub, conn: ConnId, reset: bool) {
        let Some(connection) = hub.begin_end(conn, reset) else { return };
        if connection.requests == 0 {
            hub.finish(conn);
        } else {
            self.ring.cancel_all_of(raw_fd(connection).expect("open until finished"));
        }
    }

    /// Wakes another driver if it sleeps: with `IORING_OP_MSG_RING` if it has a ring, otherwise
    /// through its eventfd.
    pub(crate) fn wake(&mut self, target: &Waker) {
        if !target.notify() {
            return;
        }
        let Some(ring) = target.ring() else {
            return target.signal();
        };
        let existing = self.targets.iter().position(|existing| existing.same_target(target));
        let index = existing.unwrap_or_else(|| {
            self.targets.push(target.clone());
            self.targets.len() - 1
        });
        self.ring.message(ring, Token::Wake(index as u32));
    }

    /// Runs one turn: submits sends and receives, waits in `io_uring_enter`, and turns completions
    /// and due timers into events.
    pub(crate) fn poll(&mut self, hub: &mut Hub, wait: Wait) -> io::Result<()> {
        self.restart_starved(hub);
        for conn in std::mem::take(&mut self.throttled) {
            self.arm_receive(hub, conn);
        }
        if !hub.direct_reads.is_empty() {
            for conn in hub.direct_reads.advance(&mut hub.connections, &mut hub.events) {
                self.arm_receive(hub, conn);
            }
        }
        self.send_deferred = false;
        hub.flush(|hub, conn| self.send(hub, conn, SendMode::NonBlocking));
        let mut sleep =
            if self.send_deferred { Sleep::Never } else { self.cap_after_sends(hub.sleep(wait)) };
        if sleep != Sleep::Never && !hub.waker.park() {
            sleep = Sleep::Never;
        }
        let entered = if sleep != Sleep::Never || self.ring.has_work() {
            // Our own sends complete within the system call, so they must not end the wait.
            let min_completions = 1 + self.sends;
            (self.sends, self.longest_send_bytes, self.send_budget) = (0, 0, SendBudget::FULL);
            self.ring.enter(sleep, min_completions)
        } else {
            Ok(())
        };
        if hub.waker.unpark() {
            hub.events.push_back(Event::Mailbox);
        }
        entered?;
        if !self.headers.is_empty() && self.ring.is_drained() {
            self.headers.clear();
        }
        while let Some(completion) = self.ring.next_completion() {
            self.complete(hub, completion);
        }
        self.fire_timers(hub);
        Ok(())
    }

    /// Returns free blocks to the kernel's provided-buffer ring, and re-arms the receives that
    /// failed with `ENOBUFS`.
    fn restart_starved(&mut self, hub: &mut Hub) {
        // Offer only a few blocks until a connection is starved, and again while receives are
        // throttled.
        if hub.throttle_receives || !self.starved.is_empty() {
            self.receive_ring.throttle(hub.throttle_receives);
        }
        if self.receive_ring.offer_free() && !self.starved.is_empty() {
            for conn in std::mem::take(&mut self.starved) {
                self.arm_receive(hub, conn);
            }
        }
    }

    /// Sends a connection's output. Ends a connection that is closing once everything is sent.
    fn send(&mut self, hub: &mut Hub, conn: ConnId, mode: SendMode) {
        let Some(connection) = hub.connections.get_mut(conn) else { return };
        if connection.broken {
            connection.output.discard_all();
        }
        let nonblocking = mode == SendMode::NonBlocking;
        let unsent_len = connection.output.unsent_bytes();
        let bytes_max = match mode {
            SendMode::NonBlocking => self.send_budget.bytes_max(unsent_len),
            SendMode::UntilWritable => Some(SEND_BLOCKING_BYTES_MAX),
        };
        let Some(bytes_max) = bytes_max else {
            self.send_deferred = true;
            return hub.mark_dirty(conn);
        };
        let staged_len = self.headers.send(&mut self.ring, conn, connection, mode, bytes_max);
        if unsent_len > SEND_SMALL_BYTES_MAX && nonblocking {
            // More may have to be sent afterwards, so the completion of this send ends the wait.
            self.send_budget.spend(staged_len);
        } else if staged_len > 0 {
            // A closing connection depends on this completion, so it must end the wait.
            if nonblocking && connection.phase != Phase::Closing {
                self.sends += 1;
                self.longest_send_bytes = self.longest_send_bytes.max(staged_len);
            }
        } else if connection.phase == Phase::Closing {
            self.end(hub, conn, false);
        }
    }

    /// Caps the sleep after sends. A send that completes within the system call does not end the
    /// wait, even if it was partial and the rest must still be sent.
    fn cap_after_sends(&mut self, sleep: Sleep) -> Sleep {
        let alarm = usize::from(self.longest_send_bytes > SEND_TINY_BYTES_MAX);
        if self.sends == 0 || sleep <= Sleep::For(Duration::from_micros(ALARMS_US[alarm])) {
            return sleep;
        }
        // One timer serves many sleeps. One for each takes 4 % of a request at light load.
        if !std::mem::replace(&mut self.has_alarm[alarm], true) {
            self.ring.alarm(&ALARMS[alarm], Token::Alarm(alarm as u32));
        }
        Sleep::Forever
    }

    fn fire_timers(&mut self, hub: &mut Hub) {
        while let Some(due) = hub.take_due() {
            match due {
                Due::Accept(slot) => self.arm_accept(hub, slot),
                Due::Linger(conn) => self.end(hub, conn, true),
                Due::Token(_) => {}
            }
        }
    }

    #[inline]
    fn complete(&mut self, hub: &mut Hub, completion: Completion) {
        match completion.token {
            Token::Receive(conn) => self.received(hub, conn, completion),
            Token::Readable(conn) => self.readable(hub, conn),
            Token::Send(conn) => self.sent(hub, conn, completion.result),
            Token::Accept(slot) => self.accepted(hub, slot as usize),
            Token::Connect(conn) => self.connected(hub, conn, completion.result),
            Token::Eventfd => {
                hub.waker.drain();
                if !completion.more() {
                    self.attach(&hub.waker);
                }
            }
            // The message has already done its work by ending the sleep.
            Token::Message | Token::Ignored => {}
            Token::Alarm(alarm) => self.has_alarm[alarm as usize] = false,
            Token::Wake(target) => self.targets[target as usize].signal(),
        }
    }

    /// Handles a receive completion: reports the bytes, EOF or error, and re-arms the receive if it
    /// has ended.
    fn received(&mut self, hub: &mut Hub, conn: ConnId, completion: Completion) {
        let result = completion.result;
        if result > 0 {
            let bytes = self.receive_ring.take(completion.flags, result as usize);
            hub.received(conn, bytes);
        } else {
            self.receive_ring.discard(completion.flags);
        }
        if completion.more() {
            return;
        }
        let connection = hub.connections.get_mut(conn).expect("kept while requests are in flight");
        connection.receiving = false;
        connection.requests -= 1;
        if connection.phase == Phase::Ending {
            return self.finish_if_idle(hub, conn);
        }
        match -result {
            libc::ENOBUFS => {
                // A high-volume peer would exhaust the blocks again before other connections get
                // any.
                connection.throttled = true;
                self.starved.push(conn);
            }
            libc::ECANCELED | libc::EINTR | libc::EAGAIN => self.arm_receive(hub, conn),
            error if error > 0 => self.on_peer_closed(hub, conn, CloseReason::Failed(error)),
            0 => self.on_peer_closed(hub, conn, CloseReason::End),
            _ if connection.heads_left > 0 && result as usize >= HEAD_BYTES => {
                hub.direct_reads.queue(&mut hub.connections, conn);
            }
            _ if connection.throttled && io_uring::cqueue::sock_nonempty(completion.flags) => {
                self.throttled.push(conn);
            }
            _ => {
                connection.throttled = false;
                self.arm_receive(hub, conn);
            }
        }
    }

    /// Handles the end of the wait for a direct read. After a failure, the next receive finds the cause.
    fn readable(&mut self, hub: &mut Hub, conn: ConnId) {
        let connection = hub.connections.get_mut(conn).expect("kept while requests are in flight");
        connection.receiving = false;
        connection.requests -= 1;
        match connection.phase {
            Phase::Ending => self.finish_if_idle(hub, conn),
            _ => hub.direct_reads.queue_ready(&mut hub.connections, conn, &mut hub.events),
        }
    }

    /// Handles a send completion; `result` is the byte count or a negated errno.
    fn sent(&mut self, hub: &mut Hub, conn: ConnId, result: i32) {
        let connection = hub.connections.get_mut(conn).expect("kept while requests are in flight");
        connection.sending = false;
        connection.requests -= 1;
        if connection.phase == Phase::Ending {
            return self.finish_if_idle(hub, conn);
        }
        let mut full = false;
        match -result {
            error if error <= 0 => hub.record_sent(conn, result as usize),
            libc::EAGAIN => full = true,
            libc::EINTR | libc::ECANCELED | libc::ENOBUFS => {}
            error => {
                connection.output.discard_all();
                hub.update_backlog(conn);
                return self.on_peer_closed(hub, conn, CloseReason::Failed(error));
            }
        }
        self.send_remaining(hub, conn, full);
    }

    /// Continues with queued output, or ends a connection that was only flushing.
    #[inline]
    fn send_remaining(&mut self, hub: &mut Hub, conn: ConnId, full: bool) {
        let Some(connection) = hub.connections.get(conn) else { return };
        let is_bulk = connection.output.unsent_bytes() > SEND_SMALL_BYTES_MAX;
        if is_bulk && !full {
            // Connections that wait for their first send go before this one.
            hub.mark_dirty(conn);
        } else if !connection.output.is_empty() {
            // The last send was partial, so the socket may still be full.
            self.send(hub, conn, SendMode::UntilWritable);
        } else if connection.phase == Phase::Closing {
            self.end(hub, conn, false);
        }
    }

    fn on_peer_closed(&mut self, hub: &mut Hub, conn: ConnId, reason: CloseReason) {
        if hub.peer_closed(conn, reason) {
            self.end(hub, conn, false);
        }
    }

    /// Closes an ending connection's socket once it has no io_uring request in flight.
    fn finish_if_idle(&mut self, hub: &mut Hub, conn: ConnId) {
        if hub.connections.get(conn).is_some_and(|c| c.requests == 0) {
            hub.finish(conn);
        }
    }

    /// Handles the completion of an outbound connect.
    fn connected(&mut self, hub: &mut Hub, conn: ConnId, result: i32) {
        let connection = hub.connections.get_mut(conn).expect("kept while requests are in flight");
        connection.requests -= 1;
        if connection.phase == Phase::Ending {
            return self.finish_if_idle(hub, conn);
        }
        if result < 0 {
            return hub.connect_failed(conn, io::Error::from_raw_os_error(-result));
        }
        let socket = connection.socket.as_ref().expect("the socket is open");
        if let Err(error) = sockets::set_nonblocking(socket) {
            return hub.connect_failed(conn, error);
        }
        hub.connected(conn);
        self.arm_receive(hub, conn);
    }

    /// Takes the connections of a listener that has become readable, and waits for more.
    fn accepted(&mut self, hub: &mut Hub, slot: usize) {
        let Some(listener) = hub.listeners.get_mut(slot) else { return };
        listener.armed = false;
        if listener.stopping {
            return hub.listeners.remove(slot);
        }
        match hub.accept_some(slot) {
            Ok(()) => self.arm_accept(hub, slot),
            Err(error) => hub.accept_failed(slot, error),
        }
    }

    /// Cancels all in-flight requests. Returns false if some do not complete.
    pub(crate) fn quiesce(&mut self, hub: &mut Hub) -> bool {
        hub.waker.set_ring(-1);
        self.ring.cancel_everything();
        for _ in 0..DROP_ROUNDS_MAX {
            let timeout = Duration::from_millis(10);
            let entered = self.ring.enter(Sleep::For(timeout), 1);
            while self.ring.next_completion().is_some() {}
            if entered.is_err() {
                return false;
            }
            if self.ring.outstanding() == 0 {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleeping_ring_is_woken_by_a_message() {
        let limits = Limits::default();
        let (mut one, mut other) = match (Ring::new(), UringDriver::new(&limits, true)) {
            (Ok(_), Ok(other)) => (UringDriver::new(&limits, true).unwrap(), other),
            (Err(error), _) | (_, Err(error)) => {
                return println!("skipped: io_uring refused: {error}");
            }
        };
        let (mut hub, waker) = (Hub::new(limits, Vec::new()).unwrap(), Waker::new().unwrap());
        waker.set_ring(other.ring.fd());
        assert!(waker.park());
        one.wake(&waker);
        one.poll(&mut hub, Wait::Now).unwrap();
        let mode = Duration::from_secs(30);
        other.ring.enter(Sleep::For(mode), 1).unwrap();
        let completion = other.ring.next_completion().expect("the message");
        assert_eq!(completion.token, Token::Message);
        assert!(waker.unpark());
    }

    #[test]
    fn requests_beyond_the_queue_capacity_all_complete() {
        let Ok(mut ring) = Ring::new() else {
            return println!("skipped: io_uring refused");
        };
        let count = 3 * crate::limits::COMPLETIONS_MAX as usize;
        (0..count).for_each(|_| ring.nop());
        let mut completed = 0;
        while completed < count {
            ring.enter(Sleep::Forever, 1).unwrap();
            while ring.next_completion().is_some() {
                completed += 1;
            }
        }
        assert_eq!(ring.outstanding(), 0);
        assert!(!ring.has_work());
    }
}
