//! Socket options and calls, the same for both drivers.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};

use crate::limits::KEEPALIVE_PROBES_MAX;

/// Enables `TCP_NODELAY` and, unless `keepalive_s` is 0, keepalive. A dead peer is noticed after
/// twice that time. Unix sockets need neither.
pub(crate) fn prepare(socket: impl AsFd, keepalive_s: u16) -> io::Result<()> {
    let socket = SockRef::from(&socket);
    if !matches!(socket.domain()?, Domain::IPV4 | Domain::IPV6) {
        return Ok(());
    }
    socket.set_tcp_nodelay(true)?;
    if keepalive_s == 0 {
        return Ok(());
    }
    let interval_s = (u32::from(keepalive_s) / KEEPALIVE_PROBES_MAX).max(1);
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(keepalive_s.into()))
        .with_interval(Duration::from_secs(interval_s.into()))
        .with_retries(KEEPALIVE_PROBES_MAX);
    socket.set_tcp_keepalive(&keepalive)
}

/// Sets non-blocking mode. Open connections are non-blocking with both drivers, because io_uring
/// ignores `O_NONBLOCK` for sends and receives. It needs a blocking socket only to connect.
pub(crate) fn set_nonblocking(socket: impl AsFd) -> io::Result<()> {
    SockRef::from(&socket).set_nonblocking(true)
}

/// A socket that can connect to `address`.
pub(crate) fn open_for(address: &SockAddr) -> io::Result<OwnedFd> {
    Ok(Socket::new(address.domain(), Type::STREAM, None)?.into())
}

/// The pending error of a socket after a connect.
pub(crate) fn take_error(socket: impl AsFd) -> io::Result<()> {
    SockRef::from(&socket).take_error()?.map_or(Ok(()), Err)
}

/// Keeps the last segment back until the socket is closed, so that it carries the FIN. A pool then
/// finds the connection closed before it can send another request on it.
pub(crate) fn cork_until_close(socket: impl AsFd) {
    // On failure, as for a Unix socket, the end follows separately.
    let _ = SockRef::from(&socket).set_tcp_cork(true);
}

/// Sends what a cork holds back, with the FIN. Closing a socket that has unread input would discard it.
pub(crate) fn end_output(socket: impl AsFd) {
    // It fails only if the peer is gone.
    let _ = SockRef::from(&socket).shutdown(std::net::Shutdown::Write);
}

/// Makes the next close send a reset, so that the kernel discards unsent data.
pub(crate) fn reset_on_close(socket: impl AsFd) {
    // On failure the socket is closed normally.
    let _ = SockRef::from(&socket).set_linger(Some(Duration::ZERO));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tcp_sockets_get_their_options_and_unix_sockets_none() {
        let tcp = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        prepare(&tcp, 0).unwrap();
        assert!(tcp.tcp_nodelay().unwrap() && !tcp.keepalive().unwrap());
        for seconds in [1, 300, 32_767] {
            prepare(&tcp, seconds).unwrap();
            assert!(tcp.keepalive().unwrap());
            assert_eq!(tcp.tcp_keepalive_time().unwrap(), Duration::from_secs(seconds.into()));
        }
        prepare(Socket::new(Domain::UNIX, Type::STREAM, None).unwrap(), 300).unwrap();
    }

    #[test]
    fn set_nonblocking_may_be_repeated() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        assert!(!socket.nonblocking().unwrap());
        for _ in 0..2 {
            set_nonblocking(&socket).unwrap();
            assert!(socket.nonblocking().unwrap());
        }
    }
}
