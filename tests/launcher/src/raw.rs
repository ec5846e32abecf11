//! A raw connection to a node. It does not know the protocol, so the tests compare exact bytes.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::wait::TIMEOUT;

/// A TCP connection with a timeout on every read and write.
pub struct RawClient(TcpStream);

impl RawClient {
    /// Connects to a node.
    pub fn connect(address: SocketAddr) -> RawClient {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT).expect("the node listens");
        RawClient::from_stream(stream)
    }

    /// Wraps a connected socket.
    pub fn from_stream(stream: TcpStream) -> RawClient {
        stream.set_nodelay(true).expect("a socket option");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a timeout");
        RawClient(stream)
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
    pub fn shutdown_write(&mut self) {
        self.0.shutdown(Shutdown::Write).expect("a connected socket");
    }

    /// Sends bytes from a separate thread, then shuts down the write half.
    pub fn send_in_background(&mut self, bytes: Vec<u8>) {
        let mut stream = self.0.try_clone().expect("a descriptor");
        std::thread::spawn(move || {
            stream.write_all(&bytes).expect("the node accepts the bytes");
            stream.shutdown(Shutdown::Write).expect("a connected socket");
        });
    }

    /// Expects exactly these bytes next.
    pub fn expect(&mut self, expected: &[u8]) {
        let actual = self.read(expected.len());
        assert_eq!(actual.escape_ascii().to_string(), expected.escape_ascii().to_string());
    }

    /// Reads the next `len` bytes; fewer if the node closes the connection.
    pub fn read(&mut self, len: usize) -> Vec<u8> {
        let mut actual = Vec::with_capacity(len);
        (&mut self.0).take(len as u64).read_to_end(&mut actual).expect("bytes in time");
        actual
    }

    /// Reads the next line without its CRLF; empty if the node has closed the connection.
    pub fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let byte = self.read(1);
            if byte.is_empty() {
                break;
            }
            line.extend(byte);
        }
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    /// Expects these bytes, followed by the connection closing.
    pub fn expect_then_close(&mut self, expected: &[u8]) {
        let mut actual = Vec::new();
        // If the client was still sending, the last bytes are followed by a reset.
        let end = self.0.read_to_end(&mut actual);
        assert_eq!(actual.escape_ascii().to_string(), expected.escape_ascii().to_string());
        let reset = |error: &std::io::Error| error.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(end.as_ref().err().is_none_or(reset), "{end:?}");
    }

    /// Waits until the node closes the connection, discarding any output.
    pub fn wait_for_close(&mut self) {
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
