//! A client that sends pre-encoded requests and checks replies only for errors.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use velodrome_protocol::resp::ReplyParser;

use super::cpu_ns_when_idle;
use crate::limits::REPLY_WAIT_MAX;
use crate::protocol::encode_words;
use crate::server::Server;
use crate::signals;

pub(super) struct Client {
    connections: Vec<TcpStream>,
    read_buffer: Vec<u8>,
    /// Replies per request: more than one for a transaction.
    replies_per_request: usize,
}

impl Client {
    pub(super) fn connect(
        server: &Server,
        connections: usize,
        replies_per_request: usize,
    ) -> Result<Client> {
        let connect = |_| {
            let stream = TcpStream::connect(server.address())?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(REPLY_WAIT_MAX))?;
            Ok(stream)
        };
        let connections = (0..connections).map(connect).collect::<Result<_>>()?;
        Ok(Client { connections, read_buffer: vec![0; 256 << 10], replies_per_request })
    }

    /// Sends `requests` in batches of `pipeline`, round-robin over the connections. A connection
    /// gets its next batch once the previous one is complete.
    pub(super) fn exchange(&mut self, requests: &[Vec<u8>], pipeline: usize) -> Result<()> {
        let count = self.connections.len();
        let mut in_flight = vec![0; count];
        let batches = requests.chunks(pipeline).chain(std::iter::repeat_n(&[][..], count));
        for (at, batch) in (0..count).cycle().zip(batches) {
            self.receive(at, std::mem::replace(&mut in_flight[at], batch.len()))?;
            self.connections[at].write_all(&batch.concat())?;
        }
        Ok(())
    }

    /// Like [`Self::exchange`]. Returns the server's CPU time per request.
    pub(super) fn cpu_ns_each(
        &mut self,
        server: &Server,
        requests: &[Vec<u8>],
        pipeline: usize,
    ) -> Result<f64> {
        signals::check()?;
        let before_ns = cpu_ns_when_idle(server)?;
        self.exchange(requests, pipeline).with_context(|| server.name.clone())?;
        Ok((cpu_ns_when_idle(server)? - before_ns) as f64 / requests.len() as f64)
    }

    /// Sends one request on the first connection, and returns its encoded reply.
    pub(super) fn call(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        self.connections[0].write_all(request)?;
        self.receive(0, 1)
    }

    fn receive(&mut self, at: usize, requests: usize) -> Result<Vec<u8>> {
        let mut pending_replies = requests * self.replies_per_request;
        let (mut parser, mut bytes, mut start) = (ReplyParser::new(), Vec::new(), 0);
        while pending_replies > 0 {
            let Some(skipped) = parser.skip(&bytes[start..]).map_err(|error| anyhow!("{error}"))?
            else {
                let len = self.connections[at].read(&mut self.read_buffer)?;
                ensure!(len > 0, "the server closed a connection");
                bytes.extend_from_slice(&self.read_buffer[..len]);
                continue;
            };
            let reply = &bytes[start..start + skipped.consumed];
            ensure!(!reply.starts_with(b"-"), "the server replied {}", reply.escape_ascii());
            (start, pending_replies) = (start + reply.len(), pending_replies - 1);
        }
        Ok(bytes)
    }

    /// Whether the first connection is readable.
    fn has_reply(&self) -> Result<bool> {
        let stream = &self.connections[0];
        stream.set_nonblocking(true)?;
        let peeked = stream.peek(&mut [0]);
        stream.set_nonblocking(false)?;
        Ok(!peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    }
}

/// Measures head-of-line blocking: sends one request while a second client issues GETs until the
/// reply starts to arrive. Returns the highest GET latency.
pub(super) fn max_stall_us(server: &Server, request: &[u8], replies: usize) -> Result<f64> {
    let (mut one, mut other) =
        (Client::connect(server, 1, replies)?, Client::connect(server, 1, 1)?);
    let mut read_us = |number: u32| {
        let started = Instant::now();
        let read = encode_words(&[b"GET", format!("other:{number}").as_bytes()]);
        other.exchange(&[read], 1).map(|()| started.elapsed().as_secs_f64() * 1e6)
    };
    // After this the server has accepted both connections.
    read_us(0)?;
    one.connections[0].write_all(request)?;
    let (mut longest_us, started) = (0.0_f64, Instant::now());
    for number in 1.. {
        longest_us = longest_us.max(read_us(number)?);
        if one.has_reply()? || started.elapsed() > REPLY_WAIT_MAX {
            break;
        }
    }
    one.receive(0, 1)?;
    Ok(longest_us)
}
