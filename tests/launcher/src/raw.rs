//! A raw connection to a node. It does not know the protocol, so the tests compare exact bytes.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::wait::DEADLINE;

/// A TCP connection with a timeout on every read and write.
pub struct Peer(TcpStream);

impl Peer {
    /// Connects to a node.
    pub fn connect(address: SocketAddr) -> Peer {
        let stream = TcpStream::connect_timeout(&address, DEADLINE).expect("the node listens");
        Peer::of(stream)
    }

    /// Wraps a connected socket.
    pub fn of(stream: TcpStream) -> Peer {
        stream.set_nodelay(true).expect("a socket option");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        stream.set_write_timeout(Some(DEADLINE)).expect("a timeout");
        Peer(stream)
    }

    /// Sends all of these bytes.
    pub fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the node accepts the bytes");
    }

    /// Sends bytes that the node may reject by closing the connection.
    pub fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.write_all(bytes)
    }

    /// Shuts down the write half; reading remains possible.
    pub fn shut_down_sending(&mut self) {
        self.0.shutdown(Shutdown::Write).expect("a connected socket");
    }

    /// Sends bytes from a separate thread, then shuts down the write half.
    pub fn send_beside(&mut self, bytes: Vec<u8>) {
        let mut stream = self.0.try_clone().expect("a descriptor");
        std::thread::spawn(move || {
            stream.write_all(&bytes).expect("the node accepts the bytes");
            stream.shutdown(Shutdown::Write).expect("a connected socket");
        });
    }

    /// Expects exactly these bytes next.
    pub fn expect(&mut self, expected: &[u8]) {
        let found = self.take(expected.len());
        assert_eq!(found.escape_ascii().to_string(), expected.escape_ascii().to_string());
    }

    /// Reads the next `len` bytes; fewer if the node closes the connection.
    pub fn take(&mut self, len: usize) -> Vec<u8> {
        let mut found = Vec::with_capacity(len);
        (&mut self.0).take(len as u64).read_to_end(&mut found).expect("bytes in time");
        found
    }

    /// Reads the next line without its CRLF; empty if the node has closed the connection.
    pub fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let byte = self.take(1);
            if byte.is_empty() {
                break;
            }
            line.extend(byte);
        }
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    /// Expects these bytes, followed by the connection closing.
    pub fn expect_last(&mut self, expected: &[u8]) {
        let mut found = Vec::new();
        // If the client was still sending, the last bytes are followed by a reset.
        let end = self.0.read_to_end(&mut found);
        assert_eq!(found.escape_ascii().to_string(), expected.escape_ascii().to_string());
        let reset = |error: &std::io::Error| error.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(end.as_ref().err().is_none_or(reset), "{end:?}");
    }

    /// Waits until the node closes the connection, discarding any output.
    pub fn wait_for_end(&mut self) {
        let end = std::io::copy(&mut self.0, &mut std::io::sink());
        let reset = |error: &std::io::Error| error.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(end.as_ref().err().is_none_or(reset), "{end:?}");
    }
}

/// Encodes a request as an array of bulk strings.
pub fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend(format!("${}\r\n", arg.len()).into_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Encodes a bulk string.
pub fn bulk(value: &[u8]) -> Vec<u8> {
    let mut bytes = format!("${}\r\n", value.len()).into_bytes();
    bytes.extend_from_slice(value);
    bytes.extend_from_slice(b"\r\n");
    bytes
}
