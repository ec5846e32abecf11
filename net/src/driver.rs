//! One core's event loop, with a single interface over io_uring and the epoll fallback.
//!
//! Both backends report the same events; only `kind` distinguishes them. `poll` enters the kernel
//! once, or not at all if there is no work and it must not block.

use std::io;
use std::os::fd::OwnedFd;

use socket2::SockAddr;

use crate::config::{Address, DriverChoice, DriverConfig, DriverError, DriverKind};
use crate::connections::{ConnId, Connections, Phase};
use crate::epoll::EpollDriver;
use crate::event::Event;
use crate::hub::{Hub, Wait};
use crate::limits::{HEADS_PER_LONG_INPUT, OUTPUT_CORK_BYTES_MAX, OUTPUT_CORK_US_MAX};
use crate::output::SharedBytes;
use crate::sockets;
use crate::timers::{Due, mono_ns};
use crate::uring::UringDriver;
use crate::waker::Waker;

/// The system calls that a host must allow for io_uring.
const SYSTEM_CALLS: &str = "io_uring_setup, io_uring_enter and io_uring_register";

enum Backend {
    Uring(Box<UringDriver>),
    Epoll(Box<EpollDriver>),
}

/// Calls the method on the active backend.
macro_rules! dispatch {
    ($self:ident.$method:ident($($argument:expr),*)) => {
        match &mut $self.backend {
            Backend::Uring(uring) => uring.$method(&mut $self.hub, $($argument),*),
            Backend::Epoll(epoll) => epoll.$method(&mut $self.hub, $($argument),*),
        }
    };
}

/// One core's event loop.
pub struct Driver {
    hub: Hub,
    backend: Backend,
    fallback_reason: Option<String>,
}

impl Driver {
    /// Creates the driver. Call this on the thread that will use it.
    pub fn new(config: DriverConfig) -> Result<Driver, DriverError> {
        let hub = Hub::new(config.limits, config.shed_reply)?;
        let mut fallback_reason = None;
        if config.choice != DriverChoice::Epoll {
            match UringDriver::new(&hub.limits, !config.whole_blocks) {
                Ok(mut uring) => {
                    uring.attach(&hub.waker);
                    let backend = Backend::Uring(Box::new(uring));
                    return Ok(Driver { hub, backend, fallback_reason });
                }
                Err(error) => fallback_reason = Some(unavailable_reason(&error)),
            }
        }
        if config.choice == DriverChoice::IoUring {
            return Err(DriverError::IoUringRefused(fallback_reason.unwrap_or_default()));
        }
        let epoll = EpollDriver::new(&hub)?;
        Ok(Driver { hub, backend: Backend::Epoll(Box::new(epoll)), fallback_reason })
    }

    /// Which driver is in use.
    pub fn kind(&self) -> DriverKind {
        match self.backend {
            Backend::Uring(_) => DriverKind::IoUring,
            Backend::Epoll(_) => DriverKind::Epoll,
        }
    }

    /// Why `Auto` did not choose io_uring, with the system calls to allow.
    pub fn fallback_reason(&self) -> Option<&str> {
        self.fallback_reason.as_deref()
    }

    /// Enables NAPI busy polling: each wait first polls the NIC queues of this driver's connections
    /// for up to `us` microseconds. It has no effect on loopback, which has no such queues.
    ///
    /// # Errors
    /// With epoll, or if the kernel does not support it.
    pub fn enable_busy_poll(&mut self, us: u32) -> io::Result<()> {
        match &mut self.backend {
            Backend::Uring(uring) => uring.enable_busy_poll(us),
            Backend::Epoll(_) => Err(io::Error::other("epoll follows sysctl net.core.busy_poll")),
        }
    }

    /// Accepts connections from a listening socket. Events refer to it as `listener`.
    pub fn listen(&mut self, socket: OwnedFd, listener: u16) -> io::Result<()> {
        sockets::set_nonblocking(&socket)?;
        let slot = self.hub.listeners.insert(socket, listener)?;
        match &mut self.backend {
            Backend::Uring(uring) => uring.arm_accept(&mut self.hub, slot),
            Backend::Epoll(epoll) => epoll.watch_listener(&mut self.hub, slot)?,
        }
        Ok(())
    }

    /// Stops accepting and closes all listening sockets.
    /// The file of a Unix socket stays; the caller must remove it.
    pub fn stop_listening(&mut self) {
        dispatch!(self.stop_listening())
    }

    /// Takes ownership of an accepted socket, sets its options and starts receiving. Fails, closing
    /// the socket, if the connection limit is reached or an option cannot be set.
    pub fn adopt(&mut self, socket: OwnedFd) -> io::Result<ConnId> {
        sockets::set_nonblocking(&socket)?;
        sockets::prepare(&socket, self.hub.limits.keepalive_s)?;
        let conn = self.hub.connections.insert(socket, Phase::Open)?;
        self.resume(conn);
        Ok(conn)
    }

    /// Like [`Driver::adopt`], but with TLS. A `session` in mid-handshake continues from there.
    /// Non-TLS input ends the peer's stream. The connection fails if the handshake takes longer
    /// than `Limits::handshake_ms`.
    pub fn adopt_encrypted(
        &mut self,
        socket: OwnedFd,
        session: rustls::Connection,
    ) -> io::Result<ConnId> {
        let conn = self.adopt(socket)?;
        self.hub.encrypt(conn, session);
        Ok(conn)
    }

    /// The peer's certificate in DER, if it has presented one. It is verified once the connection
    /// has received any bytes.
    pub fn peer_certificate(&self, conn: ConnId) -> Option<&[u8]> {
        self.hub.connections.get(conn)?.output.tls.as_ref()?.peer_certificate()
    }

    /// Starts an outbound connection; `Connected` or `ConnectFailed` follows. Output may be
    /// appended at once and is sent after connecting. Fails if the connection or file descriptor
    /// limit is reached.
    pub fn connect(&mut self, to: &Address) -> io::Result<ConnId> {
        let to = match to {
            Address::Tcp(address) => SockAddr::from(*address),
            Address::Unix(path) => SockAddr::unix(path)?,
        };
        dispatch!(self.connect(to))
    }

    /// Like [`Driver::connect`], but with TLS. Output is sent after the handshake.
    pub fn connect_encrypted(
        &mut self,
        to: &Address,
        session: rustls::Connection,
    ) -> io::Result<ConnId> {
        let conn = self.connect(to)?;
        self.hub.encrypt(conn, session);
        Ok(conn)
    }

    /// Sends queued output, waits as requested, and collects events. Does not wait if events are
    /// already pending.
    pub fn poll(&mut self, wait: Wait) -> io::Result<()> {
        dispatch!(self.poll(wait))?;
        self.hub.drive_handshakes();
        Ok(())
    }

    /// Whether [`Driver::next_event`] has anything to return.
    #[inline]
    pub fn has_events(&self) -> bool {
        !self.hub.events.is_empty()
    }

    /// Takes the next event. Take all of them before the next `poll`.
    #[inline]
    pub fn next_event(&mut self) -> Option<Event> {
        let event = self.hub.events.pop_front()?;
        if let Event::Closed { conn } | Event::ConnectFailed { conn, .. } = event {
            self.hub.connections.release(conn);
        }
        Some(event)
    }

    /// The buffer for reply bytes, which are sent at the next `poll`. `None` if the connection is
    /// closing or gone.
    #[inline]
    pub fn output(&mut self, conn: ConnId) -> Option<&mut Vec<u8>> {
        self.hub.writable(conn).map(|connection| &mut connection.output.queued)
    }

    /// Delays a connection's queued output because more will follow soon, like `TCP_CORK`. Ends
    /// with `uncork` or `close`, or `OUTPUT_CORK_US_MAX` after the first call.
    pub fn cork(&mut self, conn: ConnId) {
        self.cork_for(conn, OUTPUT_CORK_US_MAX);
    }

    /// Like `cork`, with another time limit.
    pub fn cork_for(&mut self, conn: ConnId, us_max: u64) {
        if let Some(connection) = self.hub.connections.get_mut(conn)
            && connection.corked_until_ns == 0
            && connection.phase == Phase::Open
            && connection.output.unsent_bytes() <= OUTPUT_CORK_BYTES_MAX
        {
            connection.corked_until_ns = mono_ns() + us_max * 1000;
        }
    }

    /// Ends `cork`: the next poll sends the queued output.
    pub fn uncork(&mut self, conn: ConnId) {
        if let Some(connection) = self.hub.connections.get_mut(conn) {
            connection.corked_until_ns = 0;
        }
    }

    /// Queues shared bytes without a copy, in order with `output`. Returns false if the connection
    /// is gone.
    pub fn send_shared(&mut self, conn: ConnId, bytes: SharedBytes) -> bool {
        let connection = self.hub.writable(conn);
        connection.map(|connection| connection.output.push_shared(bytes)).is_some()
    }

    /// Queues owned bytes without a copy, in order with `output`. Returns false if the connection
    /// is gone.
    pub fn send_bytes(&mut self, conn: ConnId, bytes: Vec<u8>) -> bool {
        let connection = self.hub.writable(conn);
        connection.map(|connection| connection.output.push_bytes(bytes)).is_some()
    }

    /// Sends a connection's output at once, instead of at the next `poll`. It has no effect on
    /// more than 16 KiB, or while the socket is full.
    pub fn expedite(&mut self, conn: ConnId) {
        if let Some(connection) = self.hub.writable(conn) {
            connection.send_if_tiny();
        }
    }

    /// Unsent bytes, excluding shared ones; 0 for an invalid id.
    #[inline]
    pub fn unsent_bytes(&self, conn: ConnId) -> usize {
        self.hub.connections.get(conn).map_or(0, |c| c.output.unsent_copied_bytes())
    }

    /// Unsent shared bytes; 0 for an invalid id.
    pub fn unsent_shared_bytes(&self, conn: ConnId) -> usize {
        let output = self.hub.connections.get(conn).map(|c| &c.output);
        output.map_or(0, |output| output.unsent_bytes() - output.unsent_copied_bytes())
    }

    /// Total bytes written to this connection's socket. Used to detect a stalled peer.
    pub fn sent_total(&self, conn: ConnId) -> u64 {
        self.hub.connections.get(conn).map_or(0, |c| c.output.sent_total())
    }

    /// Requests one `Event::Sent` when the backlog is at or below the low-water mark.
    pub fn notify_when_sent(&mut self, conn: ConnId) {
        if let Some(connection) = self.hub.writable(conn) {
            connection.notify_sent = true;
        }
    }

    /// Stops receiving. Bytes that have already been received are still reported.
    pub fn pause(&mut self, conn: ConnId) {
        dispatch!(self.pause(conn))
    }

    /// Has the connection's next input reported as `Readable`, so that the server can
    /// [`read`](Driver::read) it without a copy. Call it again after each event, for as long as that
    /// input goes on. It has no effect with TLS.
    pub fn expect_long_input(&mut self, conn: ConnId) {
        let connection = self.hub.connections.get_mut(conn);
        let Some(connection) = connection.filter(|it| it.output.tls.is_none()) else { return };
        connection.expects_long_input = true;
        let heads_left = std::mem::replace(&mut connection.heads_left, HEADS_PER_LONG_INPUT);
        if let (0, true, Backend::Uring(uring)) =
            (heads_left, connection.receiving, &mut self.backend)
        {
            uring.restart_receive(conn);
        }
    }

    /// Reads what `Event::Readable` has reported. Returns the number of bytes, which is 0 if the
    /// connection has been paused or closed since.
    pub fn read(&mut self, conn: ConnId, to: &mut [u8]) -> usize {
        self.hub.direct_reads.read(&self.hub.connections, conn, to)
    }

    /// Whether the peer has closed its side, or the connection is closing. A paused connection
    /// reports no `PeerClosed`, so in that case this polls the socket.
    pub fn has_hung_up(&self, conn: ConnId) -> bool {
        self.hub.connections.get(conn).is_none_or(|connection| connection.has_hung_up())
    }

    /// Caps the bytes received per turn at what one turn can copy. Used while large requests are
    /// being buffered.
    pub fn throttle_receives(&mut self, throttled: bool) {
        self.hub.throttle_receives = throttled;
    }

    /// Resumes receiving.
    pub fn resume(&mut self, conn: ConnId) {
        let connection = self.hub.connections.get_mut(conn);
        let Some(connection) = connection.filter(|it| it.phase == Phase::Open) else { return };
        connection.wants_receive = true;
        match &mut self.backend {
            Backend::Uring(uring) => uring.arm_receive(&mut self.hub, conn),
            Backend::Epoll(epoll) => epoll.update_interest(&mut self.hub, conn),
        }
    }

    /// Closes the connection after all queued output has been written, or after
    /// `Limits::linger_ms`. Bytes that arrive from now on are dropped.
    pub fn close(&mut self, conn: ConnId) {
        if self.hub.begin_close(conn) {
            self.end(conn, false);
        }
    }

    /// Closes the connection at once. Queued output is dropped and the peer sees a reset.
    pub fn abort(&mut self, conn: ConnId) {
        self.end(conn, true);
    }

    fn end(&mut self, conn: ConnId, reset: bool) {
        dispatch!(self.end(conn, reset))
    }

    /// Frees the empty output buffers of an idle connection.
    pub fn trim(&mut self, conn: ConnId) {
        if let Some(connection) = self.hub.connections.get_mut(conn) {
            connection.output.trim();
            self.hub.update_backlog(conn);
        }
    }

    /// Sets a one-shot timer for a `mono_ns` time.
    pub fn set_timer(&mut self, at_mono_ns: u64, token: u64) {
        self.hub.timers.set(at_mono_ns, Due::Token(token));
    }

    /// Sets the driver's one alarm: a timer that replaces the previous one, if that is pending.
    pub fn set_alarm(&mut self, at_mono_ns: u64, token: u64) {
        self.hub.timers.set_alarm(at_mono_ns, token);
    }

    /// A handle that wakes this driver from any thread.
    pub fn waker(&self) -> Waker {
        self.hub.waker.clone()
    }

    /// Wakes another driver. If both use io_uring, this needs no extra system call.
    pub fn wake(&mut self, target: &Waker) {
        match &mut self.backend {
            Backend::Uring(uring) => uring.wake(target),
            Backend::Epoll(_) => target.wake(),
        }
    }

    /// Number of connections, including those that are closing.
    pub fn connections(&self) -> usize {
        self.hub.connections.len()
    }

    /// Memory used by all output queues, as of the last `poll`.
    pub fn output_bytes(&self) -> usize {
        self.hub.output_bytes
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Backend::Uring(uring) = &mut self.backend
            && !uring.quiesce(&mut self.hub)
        {
            // The kernel may still use these buffers, so leaking them is the only safe choice.
            std::mem::forget(std::mem::replace(&mut self.hub.connections, Connections::new(0)));
        }
    }
}

fn unavailable_reason(error: &io::Error) -> String {
    format!(
        "io_uring is refused ({error}): it needs Linux 6.1 or newer, and you must allow the system \
         calls {SYSTEM_CALLS} (a container's seccomp profile, or sysctl kernel.io_uring_disabled=0)"
    )
}
