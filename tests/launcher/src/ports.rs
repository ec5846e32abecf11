//! Ports for tests that run in parallel.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use socket2::{Domain, Socket, Type};

/// Returns an unused port. It is below the ephemeral range (32,768), so the kernel cannot assign it
/// to an outgoing connection before the server binds it.
pub fn free_port() -> u16 {
    static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes start at different ports. The stride leaves space for a cluster,
    // which also binds the following ports.
    let first = std::process::id().wrapping_mul(97);
    let ports = std::iter::repeat_with(|| {
        let port = first.wrapping_add(ATTEMPTS.fetch_add(1, Relaxed).wrapping_mul(41)) % 20_000;
        11_000 + u16::try_from(port).expect("below 20,000")
    });
    ports.take(20_000).find(|port| is_free(*port)).expect("a free port")
}

/// The socket must not listen. A child that another test is spawning has a copy of it until its `exec`,
/// and would accept connections and keep the server from binding.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).expect("an option of TCP");
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into()).is_ok()
}
