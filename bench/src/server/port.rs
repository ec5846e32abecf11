//! Chooses the ports of the servers that are measured.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use socket2::{Domain, Socket, Type};

/// A free loopback port, which the kernel gives to no other socket while this exists. A server can still
/// bind it, with `SO_REUSEADDR`.
///
/// Its socket never listens. A child that another thread is spawning has a copy of it until its `exec`,
/// and would accept the connections that are meant for the server.
pub(crate) struct ReservedPort {
    address: SocketAddr,
    _socket: Socket,
}

impl ReservedPort {
    pub(crate) fn new() -> Result<ReservedPort> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        let address = socket.local_addr()?.as_socket().context("the socket has no IP address")?;
        Ok(ReservedPort { address, _socket: socket })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_reserved_port_refuses_connections_until_a_server_listens() {
        let port = ReservedPort::new().unwrap();
        assert!(TcpStream::connect(port.address()).is_err());
        let _server = TcpListener::bind(port.address()).unwrap();
        assert!(TcpStream::connect(port.address()).is_ok());
    }
}
