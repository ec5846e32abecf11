//! What a shard needs from its driver: sending, events and time. The simulation implements it too.

use std::io;
use std::os::fd::OwnedFd;

use velodrome_control::platform::Socket;
use velodrome_net::{ConnId, Driver, Event, SharedBytes, Waker, mono_ns};
use velodrome_process::clock::{boot_ns, thread_cpu_ns, wall_ms};

/// The connections of one shard.
pub(crate) trait Wire {
    /// Monotonic time in nanoseconds, to measure durations.
    fn now_ns(&self) -> u64;
    /// Wall time in milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;
    /// The thread's CPU time in nanoseconds.
    fn cpu_ns(&self) -> u64;
    /// The next event since the last turn.
    fn next_event(&mut self) -> Option<Event>;
    /// Takes over an accepted socket, encrypted if there is a `session`.
    fn adopt(&mut self, socket: OwnedFd, session: Option<rustls::Connection>)
    -> io::Result<ConnId>;
    /// The same for a link that the control thread has opened.
    fn adopt_link(
        &mut self,
        socket: Box<dyn Socket>,
        session: Option<rustls::Connection>,
    ) -> io::Result<ConnId> {
        self.adopt(socket.into_fd()?, session)
    }
    /// The verified certificate of a TLS client that has sent bytes.
    fn peer_certificate(&self, conn: ConnId) -> Option<&[u8]>;
    /// Stops accepting connections.
    fn stop_listening(&mut self);
    /// How many connections there are.
    fn connections(&self) -> usize;
    /// Requests one [`Event::Timer`].
    fn set_timer(&mut self, in_ms: u64, token: u64);
    /// The same, in place of the previous alarm.
    fn set_alarm(&mut self, in_ms: u64, token: u64);
    /// Wakes another shard if it sleeps.
    fn wake(&mut self, waker: &Waker);
    /// Chooses whether to receive small amounts at a time or everything available.
    fn throttle_receives(&mut self, throttled: bool);
    /// Asks for [`Event::Readable`] in place of most of the long argument that the connection is sending.
    fn expect_long_input(&mut self, conn: ConnId);
    /// Reads the input of an [`Event::Readable`], and returns its length.
    fn read(&mut self, conn: ConnId, to: &mut [u8]) -> usize;
    /// The buffer for replies to this connection; `None` if it is closed.
    fn output(&mut self, conn: ConnId) -> Option<&mut Vec<u8>>;
    /// Sends a large value or message from where it is, after everything appended so far.
    fn send_shared(&mut self, conn: ConnId, value: SharedBytes);
    /// Sends bytes without copying them, after everything appended so far.
    fn send_bytes(&mut self, conn: ConnId, bytes: Vec<u8>);
    /// Sends short output at once, ahead of the other connections'.
    fn expedite(&mut self, conn: ConnId);
    /// Delays sending, because more output will follow soon: within `us_max`, or else the driver's default.
    fn cork(&mut self, conn: ConnId, us_max: Option<u64>);
    /// Sends corked output.
    fn uncork(&mut self, conn: ConnId);
    /// Bytes that the peer has not read yet.
    fn unsent_bytes(&self, conn: ConnId) -> usize;
    /// The part of `unsent_bytes` that was copied to this peer's buffer rather than shared with
    /// storage.
    fn buffered_bytes(&self, conn: ConnId) -> usize;
    /// Bytes buffered for all peers, including empty buffers.
    fn all_buffered_bytes(&self) -> usize;
    /// Frees the empty buffers of a connection that has nothing to send.
    fn trim(&mut self, conn: ConnId);
    /// Bytes that the peer has read since it connected.
    fn sent_total(&self, conn: ConnId) -> u64;
    /// Requests an event for when the peer has read most of its output.
    fn notify_when_sent(&mut self, conn: ConnId);
    /// Stops reading from the peer.
    fn pause(&mut self, conn: ConnId);
    /// Resumes reading from the peer.
    fn resume(&mut self, conn: ConnId);
    /// Whether either side has closed the connection, even if reading is paused.
    fn has_hung_up(&self, conn: ConnId) -> bool;
    /// Closes the connection after its output has been sent.
    fn close(&mut self, conn: ConnId);
    /// Closes the connection at once and discards unsent output.
    fn abort(&mut self, conn: ConnId);
}

impl Wire for Driver {
    #[inline]
    fn now_ns(&self) -> u64 {
        boot_ns()
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn cpu_ns(&self) -> u64 {
        thread_cpu_ns()
    }

    #[inline]
    fn next_event(&mut self) -> Option<Event> {
        Driver::next_event(self)
    }

    fn adopt(
        &mut self,
        socket: OwnedFd,
        session: Option<rustls::Connection>,
    ) -> io::Result<ConnId> {
        match session {
            None => Driver::adopt(self, socket),
            Some(session) => Driver::adopt_encrypted(self, socket, session),
        }
    }

    fn peer_certificate(&self, conn: ConnId) -> Option<&[u8]> {
        Driver::peer_certificate(self, conn)
    }

    fn stop_listening(&mut self) {
        Driver::stop_listening(self);
    }

    fn connections(&self) -> usize {
        Driver::connections(self)
    }

    fn set_timer(&mut self, in_ms: u64, token: u64) {
        let at_ns = mono_ns().saturating_add(in_ms.saturating_mul(1_000_000));
        Driver::set_timer(self, at_ns, token);
    }

    fn set_alarm(&mut self, in_ms: u64, token: u64) {
        Driver::set_alarm(self, mono_ns().saturating_add(in_ms.saturating_mul(1_000_000)), token);
    }

    fn wake(&mut self, waker: &Waker) {
        Driver::wake(self, waker);
    }

    fn throttle_receives(&mut self, throttled: bool) {
        Driver::throttle_receives(self, throttled);
    }

    fn expect_long_input(&mut self, conn: ConnId) {
        Driver::expect_long_input(self, conn);
    }

    fn read(&mut self, conn: ConnId, to: &mut [u8]) -> usize {
        Driver::read(self, conn, to)
    }

    #[inline]
    fn output(&mut self, conn: ConnId) -> Option<&mut Vec<u8>> {
        Driver::output(self, conn)
    }

    fn send_shared(&mut self, conn: ConnId, value: SharedBytes) {
        Driver::send_shared(self, conn, value);
    }

    fn send_bytes(&mut self, conn: ConnId, bytes: Vec<u8>) {
        Driver::send_bytes(self, conn, bytes);
    }

    fn expedite(&mut self, conn: ConnId) {
        Driver::expedite(self, conn);
    }

    fn cork(&mut self, conn: ConnId, us_max: Option<u64>) {
        match us_max {
            Some(us_max) => self.cork_for(conn, us_max),
            None => Driver::cork(self, conn),
        }
    }

    fn uncork(&mut self, conn: ConnId) {
        Driver::uncork(self, conn);
    }

    #[inline]
    fn unsent_bytes(&self, conn: ConnId) -> usize {
        Driver::unsent_bytes(self, conn) + Driver::unsent_shared_bytes(self, conn)
    }

    fn buffered_bytes(&self, conn: ConnId) -> usize {
        Driver::unsent_bytes(self, conn)
    }

    fn all_buffered_bytes(&self) -> usize {
        Driver::output_bytes(self)
    }

    fn trim(&mut self, conn: ConnId) {
        Driver::trim(self, conn);
    }

    fn sent_total(&self, conn: ConnId) -> u64 {
        Driver::sent_total(self, conn)
    }

    fn notify_when_sent(&mut self, conn: ConnId) {
        Driver::notify_when_sent(self, conn);
    }

    fn pause(&mut self, conn: ConnId) {
        Driver::pause(self, conn);
    }

    fn has_hung_up(&self, conn: ConnId) -> bool {
        Driver::has_hung_up(self, conn)
    }

    fn resume(&mut self, conn: ConnId) {
        Driver::resume(self, conn);
    }

    fn close(&mut self, conn: ConnId) {
        Driver::close(self, conn);
    }

    fn abort(&mut self, conn: ConnId) {
        Driver::abort(self, conn);
    }
}
